//! Stories of one key with many versions. Each is told at two sizes, and counts what the drives are asked to do.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::record::GivenId;
use basalt_engine::request::{Reply, Request};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DriveIndex, SetIndex};
use basalt_server::lifecycle::{Noncurrent, Rule, Rules};
use basalt_server::object::{
    Condition, Deletion, Exempt, ListVersions, ListedVersion, Original, Pass, Versioning,
};
use basalt_tests::world::mailbox::{SimHost, Tamper};
use basalt_tests::world::node::Growth;
use basalt_tests::world::story::{BUCKET, Setting, Story, tell};
use bytes::Bytes;

const SECOND: Duration = Duration::from_secs(1);
const SET: SetIndex = SetIndex(0);

/// Requests to drives, and the rows that their listings answer with.
#[derive(Default)]
struct Work {
    requests: Cell<u64>,
    rows: Cell<u64>,
}

impl Tamper for Work {
    fn request(&self, _: &SimHost, _: DriveIndex, request: Request) -> Request {
        self.requests.update(|requests| requests + 1);
        request
    }

    fn reply(&self, _: &SimHost, _: DriveIndex, reply: Reply) -> Reply {
        if let Reply::Listed(page) = &reply {
            self.rows.update(|rows| rows + page.entries.len() as u64);
        }
        reply
    }
}

fn assert_linear<T: 'static>(
    sizes: (u32, usize),
    prepare: impl AsyncFn(&Story, u32) -> T + Copy + 'static,
    work: impl AsyncFn(&Story, u32, T) + Copy + 'static,
) {
    assert_linear_in(|work| work.requests.get() + work.rows.get(), sizes, prepare, work);
}

/// Four times the versions may take five times the `work`; work that grows with their square takes sixteen times.
fn assert_linear_in<T: 'static>(
    measure: fn(&Work) -> u64,
    (few, added_sets): (u32, usize),
    prepare: impl AsyncFn(&Story, u32) -> T + Copy + 'static,
    work: impl AsyncFn(&Story, u32, T) + Copy + 'static,
) {
    let [less, more] = [few, 4 * few].map(|versions| {
        let (counted, growth) =
            (Rc::new(Work::default()), Growth { sets: added_sets, after: 3600 * SECOND });
        let tamper: Option<Rc<dyn Tamper>> = Some(counted.clone());
        tell(1, Setting { growth, tamper, ..Setting::default() }, async move |story: &Story| {
            story.pass(10 * SECOND).await;
            let store = story.store();
            let enabled = store.set_versioning(BUCKET, Versioning::Enabled, Exempt::default());
            enabled.await.expect("versioning is enabled");
            let prepared = Box::pin(prepare(story, versions)).await;
            story.pass(3 * SECOND).await;
            let before = measure(&counted);
            Box::pin(work(story, versions, prepared)).await;
            measure(&counted) - before
        })
    });
    assert!(more <= 5 * less, "{few} versions take {less}, and four times as many take {more}");
}

/// Lists a few versions at a time.
async fn listed(story: &Story, key: &str) -> Vec<ListedVersion> {
    let (mut entries, mut after) = (Vec::new(), None);
    loop {
        let (bucket, prefix) = (BUCKET.to_owned(), Bytes::from(key.to_owned()));
        let list = ListVersions { bucket, prefix, delimiter: None, after, limit: 5 };
        let listing = story.store().list_versions(list).await.expect("versions are listed");
        entries.extend(listing.entries);
        after = listing.next;
        if after.is_none() {
            return entries;
        }
    }
}

/// Writes the versions of a key, adds a set and opens the move that takes the key there.
async fn begin_move(story: &Story, versions: u32) -> String {
    let opened = async || {
        story.restart().await;
        story.pass(10 * SECOND).await;
        let mover = story.store().for_records();
        mover.begin_moves().await.expect("it begins");
        let opening = mover.present_assignment().await.expect("it is read");
        mover.open_move(&opening, &opening.moves()[0]).await.expect("it opens");
    };
    let mut names = ["a", "b", "c", "d"].into_iter();
    for name in names.clone() {
        for _ in 0..versions {
            story.put(name, 100).await.expect("it is written");
        }
    }
    story.pass(3 * SECOND).await;
    opened().await;
    let name = names.find(|name| story.store().place(BUCKET, name.as_bytes()).set != SET);
    name.expect("one of them moves").to_owned()
}

#[test]
fn versions_move_to_a_new_pool() {
    assert_linear((15, 1), begin_move, async |story: &Story, versions, name: String| {
        let mover = story.store().for_records();
        let open = mover.present_assignment().await.expect("it is read");
        mover.move_logs(&open.moves()[0], |_| ()).await.expect("they move");
        while mover.follow_logs(SET, |_| ()).await.expect("payload follows").seals > 0 {}
        assert_eq!(listed(story, &name).await.len() as u32, versions);
        assert_eq!(story.read(&name, 1, 100).await, Ok(()));
    });
}

#[test]
fn versions_are_listed_and_force_deleted_while_they_move() {
    assert_linear((15, 1), begin_move, async |story: &Story, versions, name: String| {
        assert_eq!(listed(story, &name).await.len() as u32, versions);
        let (store, key) = (story.store(), Bytes::from(name.clone()));
        store.delete_folder(BUCKET, &key, &|_, _| ()).await.expect("all are removed");
        assert_eq!(listed(story, &name).await.len(), 0);
    });
}

/// Versions that keep the ids and times that they have in another store.
async fn replicate(story: &Story, versions: u32) {
    for number in 0..u64::from(versions) {
        let id = format!("00000000-0000-4000-8000-{number:012}");
        let id = GivenId::new(id.as_bytes()).expect("a UUID is an id");
        let (store, key) = (story.store(), Bytes::from_static(b"key"));
        let original = Original { id, modified_ms: 1000 + number };
        store.put_marker_replica(BUCKET, &key, original).await.expect("it is stored");
    }
}

#[test]
fn replicas_arrive() {
    let nothing = async |_: &Story, _: u32| ();
    assert_linear((100, 0), nothing, async |story: &Story, versions, ()| {
        replicate(story, versions).await;
        assert_eq!(listed(story, "key").await.len() as u32, versions);
    });
}

#[test]
fn replicas_are_force_deleted() {
    assert_linear((100, 0), replicate, async |story: &Story, _, ()| {
        let (store, key) = (story.store(), Bytes::from_static(b"key"));
        store.delete_folder(BUCKET, &key, &|_, _| ()).await.expect("all are removed");
        assert_eq!(listed(story, "key").await.len(), 0);
    });
}

#[test]
fn replicas_expire() {
    assert_linear((100, 0), replicate, async |story: &Story, _, ()| {
        let (store, noncurrent) = (story.store(), Some(Noncurrent { days: 0, newer: 1 }));
        let rules = Rules(vec![Rule { is_enabled: true, noncurrent, ..Rule::default() }]);
        store.set_rules(BUCKET, Some(&rules)).await.expect("rules are set");
        let mut pass = Pass::begin(&store, BUCKET).await.expect("it begins").expect("by rules");
        while !pass.step(&async |_, _| ()).await.expect("a page is done").is_last {}
        assert_eq!(listed(story, "key").await.len(), 2);
    });
}

#[test]
fn pending_replication_is_looked_for_after_each_write() {
    let nothing = async |_: &Story, _: u32| ();
    assert_linear((100, 0), nothing, async |story: &Story, versions, ()| {
        let (store, key) = (story.store(), Bytes::from_static(b"key"));
        let bucket = store.bucket(BUCKET).await.expect("it is there");
        for _ in 0..versions {
            story.put("key", 0).await.expect("it is written");
            assert_eq!(store.debts(&bucket, &key).await.map(|debts| debts.len()), Ok(0));
        }
    });
}

/// Each version has more parts than a record lists, so it has a manifest. Each sweep lists the versions that are left, a
/// thousand in a request, and reads no manifest a second time.
#[test]
fn parts_of_removed_versions_are_released() {
    let upload = async |story: &Story, versions: u32| {
        for _ in 0..versions {
            story.upload("key", 20, 100).await;
        }
    };
    let requests = |work: &Work| work.requests.get();
    assert_linear_in(requests, (12, 0), upload, async |story: &Story, _, ()| {
        let (store, mut shards) = (story.store(), 0);
        for entry in listed(story, "key").await.into_iter().rev() {
            let ListedVersion::Version { object, name, .. } = entry else { unreachable!() };
            let (version, condition) = (Some(name), Condition::None);
            let deletion = Deletion { key: object.key, version, condition, may_govern: false };
            store.delete(BUCKET, &deletion).await.expect("it is removed");
            let sweeper = store.for_records();
            let released = sweeper.release_relocated(SET, DriveSet::all(4), None).await;
            shards += released.expect("all drives answer").shards;
        }
        assert!(shards > 0);
    });
}
