//! Scenarios of one key with many versions. Each runs at two sizes, and counts what the drives are asked to do.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::record::ExternalVersionId;
use basalt_engine::request::{Reply, Request};
use basalt_engine::sim::Latency;
use basalt_engine::units::{DriveIndex, SetIndex};
use basalt_jobs::{Jobs, LifecyclePass};
use basalt_sets::rules::lifecycle::{NoncurrentExpiry, Rule, Rules};
use basalt_sets::rules::replication::{self, TargetId, Targets};
use basalt_store::{
    Condition, Deletion, ListVersions, ListedVersion, ReplicaOrigin, Stamps, Versioning,
    VersioningExclusions,
};
use basalt_world::mailbox::{SimHost, Tamper};
use basalt_world::node::Growth;
use basalt_world::scripted::{BUCKET, ScriptedCluster, Setting, tell};
use bytes::Bytes;

const SECOND: Duration = Duration::from_secs(1);
const SET: SetIndex = SetIndex(0);

/// Counts the requests to drives, and the rows in their listing replies.
#[derive(Default)]
struct Work {
    all: Cell<u64>,
    /// Only the reads of small payloads, such as manifests.
    reads: Cell<u64>,
}

impl Tamper for Work {
    fn request(&self, _: &SimHost, _: DriveIndex, request: Request) -> Request {
        self.all.update(|all| all + 1);
        self.reads.update(|reads| reads + u64::from(matches!(request, Request::ReadSmall { .. })));
        request
    }

    fn reply(&self, _: &SimHost, _: DriveIndex, reply: Reply) -> Reply {
        if let Reply::Listed(page) = &reply {
            self.all.update(|all| all + page.entries.len() as u64);
        }
        reply
    }
}

fn assert_linear<T: 'static>(
    sizes: (u32, usize),
    prepare: impl AsyncFn(&ScriptedCluster, u32) -> T + Copy + 'static,
    work: impl AsyncFn(&ScriptedCluster, u32, T) + Copy + 'static,
) {
    assert_linear_in(|work| work.all.get(), sizes, prepare, work);
}

/// Four times the versions may take five times the `work`; work that grows with their square takes sixteen times.
fn assert_linear_in<T: 'static>(
    measure: fn(&Work) -> u64,
    (few, added_sets): (u32, usize),
    prepare: impl AsyncFn(&ScriptedCluster, u32) -> T + Copy + 'static,
    work: impl AsyncFn(&ScriptedCluster, u32, T) + Copy + 'static,
) {
    let [less, more] = [few, 4 * few].map(|versions| {
        let (counted, growth) =
            (Rc::new(Work::default()), Growth { sets: added_sets, after: 3600 * SECOND });
        let tamper: Option<Rc<dyn Tamper>> = Some(counted.clone());
        // After a stall a drive is backed off, and each write takes a second round at any number of versions.
        let latency = Latency { slow_ppm: 0, ..Latency::default() };
        tell(
            1,
            Setting { growth, tamper, latency, ..Setting::default() },
            async move |story: &ScriptedCluster| {
                story.pass(10 * SECOND).await;
                let store = story.store();
                let buckets = store.buckets();
                let enabled = buckets.set_versioning(
                    BUCKET,
                    Versioning::Enabled,
                    VersioningExclusions::default(),
                );
                enabled.await.expect("versioning is enabled");
                let prepared = Box::pin(prepare(story, versions)).await;
                story.pass(3 * SECOND).await;
                let before = measure(&counted);
                Box::pin(work(story, versions, prepared)).await;
                measure(&counted) - before
            },
        )
    });
    assert!(more <= 5 * less, "{few} versions take {less}, and four times as many take {more}");
}

/// Lists a few versions at a time.
async fn listed(story: &ScriptedCluster, key: &str) -> Vec<ListedVersion> {
    let (mut entries, mut after) = (Vec::new(), None);
    loop {
        let (bucket, prefix) = (BUCKET.to_owned(), Bytes::from(key.to_owned()));
        let list = ListVersions { bucket, prefix, delimiter: None, after, limit: 5 };
        let listing =
            story.store().lister().list_versions(list).await.expect("versions are listed");
        entries.extend(listing.entries);
        after = listing.next;
        if after.is_none() {
            return entries;
        }
    }
}

/// Writes the versions of a key, adds a set and opens the move that takes the key there.
async fn begin_move(story: &ScriptedCluster, versions: u32) -> String {
    let opened = async || {
        story.restart().await;
        story.pass(10 * SECOND).await;
        let mover = story.store().for_records();
        mover.rebalancer().begin_moves().await.expect("it begins");
        let opening = mover.registers().current_assignment().await.expect("it is read");
        mover.rebalancer().open_move(&opening, &opening.moves()[0]).await.expect("it opens");
    };
    let mut names = ["a", "b", "c", "d"].into_iter();
    for name in names.clone() {
        for _ in 0..versions {
            story.put(name, 100).await.expect("it is written");
        }
    }
    story.pass(3 * SECOND).await;
    opened().await;
    let name =
        names.find(|name| story.store().registers().place(BUCKET, name.as_bytes()).set != SET);
    name.expect("one of them moves").to_owned()
}

#[test]
#[ignore = "slow"]
fn versions_move_to_a_new_pool() {
    assert_linear((15, 1), begin_move, async |story: &ScriptedCluster, versions, name: String| {
        let mover = story.store().for_records();
        let open = mover.registers().current_assignment().await.expect("it is read");
        mover.rebalancer().move_logs(&open.moves()[0], |_| ()).await.expect("they move");
        while mover
            .rebalancer()
            .rebalance_payloads(SET, |_| ())
            .await
            .expect("payload follows")
            .seals
            > 0
        {}
        assert_eq!(listed(story, &name).await.len() as u32, versions);
        assert_eq!(story.read(&name, 1, 100).await, Ok(()));
    });
}

#[test]
fn versions_are_listed_and_force_deleted_while_they_move() {
    assert_linear((15, 1), begin_move, async |story: &ScriptedCluster, versions, name: String| {
        assert_eq!(listed(story, &name).await.len() as u32, versions);
        let (store, key) = (story.store(), Bytes::from(name.clone()));
        store
            .objects()
            .delete_folder(BUCKET, &key, &async |_| true, &|_, _| ())
            .await
            .expect("all are removed");
        assert_eq!(listed(story, &name).await.len(), 0);
    });
}

/// Versions that keep the ids and times that they have in another store.
async fn replicate(story: &ScriptedCluster, versions: u32) {
    for number in 0..u64::from(versions) {
        let id = format!("00000000-0000-4000-8000-{number:012}");
        let id = ExternalVersionId::new(id.as_bytes()).expect("a UUID is an id");
        let (store, key) = (story.store(), Bytes::from_static(b"key"));
        let original =
            ReplicaOrigin { id, modified_ms: 1000 + number, stamps: Stamps::default(), etag: None };
        store.objects().put_marker_replica(BUCKET, &key, original).await.expect("it is stored");
    }
}

#[test]
#[ignore = "slow"]
fn storing_replicas_takes_linear_work() {
    let nothing = async |_: &ScriptedCluster, _: u32| ();
    assert_linear((100, 0), nothing, async |story: &ScriptedCluster, versions, ()| {
        replicate(story, versions).await;
        assert_eq!(listed(story, "key").await.len() as u32, versions);
    });
}

#[test]
#[ignore = "slow"]
fn replicas_are_force_deleted() {
    assert_linear((100, 0), replicate, async |story: &ScriptedCluster, _, ()| {
        let (store, key) = (story.store(), Bytes::from_static(b"key"));
        store
            .objects()
            .delete_folder(BUCKET, &key, &async |_| true, &|_, _| ())
            .await
            .expect("all are removed");
        assert_eq!(listed(story, "key").await.len(), 0);
    });
}

#[test]
#[ignore = "slow"]
fn replicas_expire() {
    assert_linear((100, 0), replicate, async |story: &ScriptedCluster, _, ()| {
        let (store, noncurrent) = (story.store(), Some(NoncurrentExpiry { days: 0, newer: 1 }));
        let rules = Rules(vec![Rule { is_enabled: true, noncurrent, ..Rule::default() }]);
        store.buckets().set_rules(BUCKET, Some(&rules)).await.expect("rules are set");
        let mut pass = LifecyclePass::begin(&store.lifecycle(), BUCKET)
            .await
            .expect("it begins")
            .expect("by rules");
        while !pass.step(&async |_, _| ()).await.expect("a page is done").is_last {}
        assert_eq!(listed(story, "key").await.len(), 2);
    });
}

/// Everything is sent to one target.
pub(crate) fn replication_rules() -> replication::Rules {
    replication::Rules(vec![replication::Rule {
        id: "all".to_owned(),
        is_enabled: true,
        priority: 1,
        prefix: String::new(),
        tags: Vec::new(),
        arn: "arn:minio:replication::00000001:target".to_owned(),
        target: TargetId::parse("1").expect("it is a number"),
        class: None,
        sends_markers: true,
        sends_removals: true,
        sends_existing: true,
        sends_changes_of_replicas: true,
        hands_on_before_ms: None,
        recreations: None,
    }])
}

#[test]
#[ignore = "slow"]
fn finding_and_recording_pending_replication_takes_linear_work() {
    let nothing = async |_: &ScriptedCluster, _: u32| ();
    assert_linear((100, 0), nothing, async |story: &ScriptedCluster, versions, ()| {
        let (store, key) = (story.store(), Bytes::from_static(b"key"));
        store
            .replication_queue()
            .set_rules(BUCKET, Some(&replication_rules()))
            .await
            .expect("rules are set");
        let (bucket, none) =
            (store.buckets().get(BUCKET).await.expect("it is there"), Targets::new());
        for _ in 0..versions / 4 {
            for size in 1..=4 {
                story.put("key", size).await.expect("it is written");
            }
            let debts =
                store.replication().pending_versions(&bucket, &key).await.expect("they are read");
            assert_eq!(debts.iter().map(|debt| debt.size).collect::<Vec<_>>(), [1, 2, 3, 4]);
            for debt in &debts {
                let replication = store.replication();
                let sent = replication.record_replication(
                    (&bucket, &key),
                    debt,
                    (&debt.pending, &none),
                    false,
                );
                sent.await.expect("it is noted");
            }
        }
    });
}

/// Each version has more parts than a record lists, so it has a manifest. Each removal triggers a
/// check of its parts.
#[test]
#[ignore = "slow"]
fn parts_of_removed_versions_are_released() {
    let upload = async |story: &ScriptedCluster, versions: u32| {
        for _ in 0..versions {
            story.upload("key", 20, 100).await;
        }
    };
    assert_linear_in(
        |work| work.reads.get(),
        (12, 0),
        upload,
        async |story: &ScriptedCluster, _, ()| {
            let hosts = story.machine.wires.fleet.hosts(0).expect("it runs");
            let payloads = || -> usize {
                hosts.values().filter_map(|(_, host)| Some(host.drive()?.payload_count())).sum()
            };
            let before = payloads();
            for entry in listed(story, "key").await.into_iter().skip(1).step_by(2) {
                let ListedVersion::Version { object, name, .. } = entry else { unreachable!() };
                let (version, condition) = (Some(name), Condition::None);
                let deletion =
                    Deletion { key: object.key, version, condition, may_bypass_governance: false };
                story.store().objects().delete(BUCKET, &deletion).await.expect("it is removed");
            }
            story.pass(100 * SECOND).await;
            assert_eq!(payloads(), before / 2);
        },
    );
}

/// The cache of one core knows nothing of what the other one has written and removed.
#[test]
#[ignore = "slow"]
fn the_latest_replica_is_current_whichever_core_has_written_or_removed_others() {
    tell(1, Setting { cores: 2, ..Setting::default() }, async |story: &ScriptedCluster| {
        story.pass(10 * SECOND).await;
        let (stores, key) = (story.shared.serving()[0].stores.clone(), Bytes::from_static(b"key"));
        let buckets = stores[0].buckets();
        let enabled =
            buckets.set_versioning(BUCKET, Versioning::Enabled, VersioningExclusions::default());
        enabled.await.expect("versioning is enabled");
        let current_ms = async || {
            let is_latest = |entry| match entry {
                ListedVersion::Version { object, is_latest: true, .. } => Some(object.modified_ms),
                _ => None,
            };
            listed(story, "key").await.into_iter().find_map(is_latest)
        };
        let mut stored = BTreeMap::new();
        for (step, modified_ms) in (0..60).map(|step| (step, 1000 + step as u64 * 37 % 61)) {
            let id = format!("00000000-0000-4000-8000-{step:012}");
            let original = ReplicaOrigin {
                id: ExternalVersionId::new(id.as_bytes()).expect("a UUID"),
                modified_ms,
                stamps: Stamps::default(),
                etag: None,
            };
            let (store, other) = (&stores[step / 3 % 2], &stores[1 - step / 3 % 2]);
            let put = store
                .objects()
                .put_marker_replica(BUCKET, &key, original)
                .await
                .expect("it is stored");
            let again = other
                .objects()
                .put_marker_replica(BUCKET, &key, original)
                .await
                .expect("it is found");
            assert_eq!((put.was_absent, again.was_absent), (false, true), "step {step}");
            stored.insert(modified_ms, put.version);
            if step % 4 == 3 {
                let (_, version) = stored.pop_last().expect("one was just stored");
                let (key, condition) = (key.clone(), Condition::None);
                let deletion = Deletion { key, version, condition, may_bypass_governance: false };
                other
                    .objects()
                    .remove_replica(BUCKET, &deletion, None)
                    .await
                    .expect("it is removed");
            }
            assert_eq!(current_ms().await, stored.keys().last().copied(), "step {step}");
        }
        assert_eq!(listed(story, "key").await.len(), stored.len());
    });
}
