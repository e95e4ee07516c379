//! Scenarios of one key that no drive can read, and of the background work that goes on around it.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use basalt_cluster::workers::rebalance::moved::RebalanceTotals;
use basalt_engine::Error as DriveError;
use basalt_engine::request::{Reply, Request};
use basalt_engine::units::{DriveIndex, Key, Keyspace, SetIndex};
use basalt_jobs::{Jobs, LifecyclePass, TierSweep};
use basalt_sets::rules::lifecycle::{Expiration, Rule, Rules, Transition, TransitionTime};
use basalt_store::{
    List, ListUploads, Listed, ListedUpload, NewUpload, TierRequest, Versioning,
    VersioningExclusions,
};
use basalt_world::mailbox::{SimHost, Tamper};
use basalt_world::node::Growth;
use basalt_world::scripted::{BUCKET, ScriptedCluster, Setting, Whole, tell};
use bytes::Bytes;
use futures_util::FutureExt;

use super::many_versions::replication_rules;

const SECOND: Duration = Duration::from_secs(1);
const SET: SetIndex = SetIndex(0);
const KEYS: usize = 24;
const FAILURE: DriveError = DriveError::Unavailable { reason: "the index page is corrupt" };

fn name(number: usize) -> String {
    format!("logs/{number:03}")
}

/// Fails reads of the keys of one keyspace that begin with a name and, with `fails_pages`, every page that has one.
#[derive(Default)]
struct Corrupt {
    keys: RefCell<Option<(Keyspace, String)>>,
    fails_pages: bool,
}

impl Corrupt {
    fn hits(&self, key: &Key) -> bool {
        let is_among = |(space, name): &(Keyspace, String)| {
            key.space() == *space && key.name().starts_with(name.as_bytes())
        };
        self.keys.borrow().as_ref().is_some_and(is_among)
    }
}

impl Tamper for Corrupt {
    fn early(&self, request: &Request) -> Option<Reply> {
        matches!(request, Request::Digest { key, .. } if self.hits(key))
            .then_some(Reply::Failed(FAILURE))
    }

    fn reply(&self, _: &SimHost, _: DriveIndex, mut reply: Reply) -> Reply {
        if let Reply::Listed(page) = &mut reply {
            for entry in page.entries.iter_mut().filter(|entry| self.hits(&entry.key)) {
                if self.fails_pages {
                    return Reply::Failed(FAILURE);
                }
                // The listing has to read the key by itself.
                entry.slots.iter_mut().for_each(|slot| slot.certified = false);
            }
        }
        reply
    }
}

fn in_both_ways(growth: Growth, story: impl AsyncFn(&ScriptedCluster, &Corrupt) + Copy + 'static) {
    for fails_pages in [false, true] {
        let corrupt = Rc::new(Corrupt { fails_pages, ..Corrupt::default() });
        let setting = Setting { growth, tamper: Some(corrupt.clone()), ..Setting::default() };
        tell(1, setting, async move |cluster: &ScriptedCluster| {
            cluster.pass(10 * SECOND).await;
            Box::pin(story(cluster, &corrupt)).await;
        });
    }
}

async fn objects(story: &ScriptedCluster) -> Vec<Bytes> {
    let (bucket, prefix) = (BUCKET.to_owned(), Bytes::new());
    let list = List { bucket, prefix, delimiter: None, after: None, limit: 1000 };
    let entries = story.store().lister().list(list).await.expect("they are listed").entries;
    let key = |entry| match entry {
        Listed::Object(object) => object.key,
        Listed::CommonPrefix(prefix) => prefix,
    };
    entries.into_iter().map(key).collect()
}

async fn uploads(story: &ScriptedCluster) -> Vec<Bytes> {
    let (bucket, prefix) = (BUCKET.to_owned(), Bytes::new());
    let list = ListUploads { bucket, prefix, delimiter: None, after: None, limit: 1000 };
    let entries = story.store().uploads().list(list).await.expect("they are listed").entries;
    let key = |entry| match entry {
        ListedUpload::Upload(upload) => upload.key,
        ListedUpload::CommonPrefix(prefix) => prefix,
    };
    entries.into_iter().map(key).collect()
}

#[test]
fn expiry_skips_an_unreadable_key_and_retries_it_later() {
    in_both_ways(Growth::default(), async |story: &ScriptedCluster, corrupt: &Corrupt| {
        for number in 0..KEYS {
            story.put(&name(number), 100).await.expect("it is written");
        }
        let (store, expiration) = (story.store(), Some(Expiration::DateMs(0)));
        let rules = Rules(vec![Rule { is_enabled: true, expiration, ..Rule::default() }]);
        store.buckets().set_rules(BUCKET, Some(&rules)).await.expect("rules are set");
        let pass = async || {
            let mut pass = LifecyclePass::begin(&store.lifecycle(), BUCKET)
                .await
                .expect("it begins")
                .expect("by rules");
            while !pass.step(&async |_, _| ()).await.expect("a page is done").is_last {}
        };
        corrupt.keys.replace(Some((Keyspace::Objects, name(7))));
        pass().await;
        corrupt.keys.take();
        assert_eq!(objects(story).await, [name(7)]);
        assert!(store.lifecycle().expiry_counts().failures > 0);
        pass().await;
        assert_eq!(objects(story).await.len(), 0);
    });
}

#[test]
fn the_upload_sweep_skips_an_unreadable_upload_and_retries_it_later() {
    for space in [Keyspace::Uploads, Keyspace::Parts] {
        in_both_ways(Growth::default(), async move |story: &ScriptedCluster, corrupt: &Corrupt| {
            let store = story.store();
            for key in (0..KEYS).map(name).map(Bytes::from) {
                let id = store.uploads().create(BUCKET, &key, NewUpload::default()).await;
                let (id, mut body) = (id.expect("it begins"), Whole::new("part".into()));
                store
                    .uploads()
                    .put_part(BUCKET, &key, &id, 1, 4, &mut body)
                    .await
                    .expect("it is stored");
            }
            let sweeper = store.for_records();
            corrupt.keys.replace(Some((space, name(7))));
            sweeper.uploads().sweep(SET, Duration::ZERO).await.expect("the sweep ends");
            corrupt.keys.take();
            assert_eq!(uploads(story).await, [name(7)]);
            sweeper.uploads().sweep(SET, Duration::ZERO).await.expect("the sweep ends");
            assert_eq!(uploads(story).await.len(), 0);
        });
    }
}

#[test]
fn a_rebalance_skips_an_unreadable_key_and_retries_it_later() {
    let growth = Growth { sets: 1, after: 3600 * SECOND };
    in_both_ways(growth, async |story: &ScriptedCluster, corrupt: &Corrupt| {
        for number in 0..KEYS {
            story.put(&name(number), 100).await.expect("it is written");
        }
        story.pass(3 * SECOND).await;
        story.restart().await;
        story.pass(10 * SECOND).await;
        let mover = story.store().for_records();
        mover.rebalancer().begin_moves().await.expect("it begins");
        let opening = mover.registers().current_assignment().await.expect("it is read");
        mover.rebalancer().open_move(&opening, &opening.moves()[0]).await.expect("it opens");
        let open = mover.registers().current_assignment().await.expect("it is read");
        mover.rebalancer().move_logs(&open.moves()[0], |_| ()).await.expect("they move");
        let has_moved = |name: &String| mover.registers().place(BUCKET, name.as_bytes()).set != SET;
        let moved: Vec<String> = (0..KEYS).map(name).filter(has_moved).collect();
        let follow = async || {
            let (mut ended, mut left) = (0, 0);
            for _ in 0..3 {
                let followed = mover
                    .rebalancer()
                    .rebalance_payloads(SET, |_| ())
                    .await
                    .expect("the walk ends");
                assert_eq!(
                    followed.failed + followed.unread,
                    u64::from(corrupt.keys.borrow().is_some())
                );
                (ended, left) = (ended + followed.ended, followed.seals - followed.ended);
            }
            (ended as usize, left)
        };
        corrupt.keys.replace(Some((Keyspace::Objects, moved[1].clone())));
        assert_eq!(follow().await, (moved.len() - 1, 1));
        corrupt.keys.take();
        assert_eq!(follow().await, (1, 0));
    });
}

#[test]
#[ignore = "slow"]
fn data_moves_and_failures_are_counted_while_keys_cannot_be_taken_over() {
    const BYTES: usize = 20_000;
    for (is_decommission, damaged) in [(false, "logs/01"), (true, "logs/007"), (true, "logs/01")] {
        let corrupt = Rc::new(Corrupt::default());
        let growth = Growth { sets: 1, after: 15 * SECOND };
        let setting = Setting { growth, tamper: Some(corrupt.clone()), ..Setting::default() };
        tell(1, setting, async move |story: &ScriptedCluster| {
            for number in 0..KEYS {
                story.put(&name(number), BYTES).await.unwrap();
            }
            story.restart().await;
            story.pass(10 * SECOND).await;
            corrupt.keys.replace(Some((Keyspace::Objects, damaged.to_owned())));
            let store = story.store();
            if is_decommission {
                store.rebalancer().start_decommission(0..1).await.unwrap();
            }
            for number in 0..60 {
                story.put(&format!("new/{}", number % 8), number).await.unwrap();
                story.read(&format!("new/{}", number % 8), 1, number).await.unwrap();
                story.pass(SECOND).await;
            }
            let totals = async || {
                let store = story.store();
                let assignment = store.registers().current_assignment().await.unwrap();
                RebalanceTotals::read(&store, SET, &assignment).await.unwrap()
            };
            let stalled = totals().await;
            let moved = (0..KEYS)
                .map(name)
                .filter(|name| store.registers().place(BUCKET, name.as_bytes()).set != SET);
            let (stuck, others): (Vec<_>, Vec<_>) =
                moved.partition(|name| name.starts_with(damaged));
            assert!(!stuck.is_empty() && !others.is_empty());
            for name in &others {
                let key = Bytes::from(name.clone());
                let object = store.objects().object(BUCKET, &key, None, false).await.unwrap();
                assert_eq!(object.record.payload(0).set, 1, "{name}");
            }
            assert_eq!(stalled.failed_logs, stuck.len() as u64);
            if stuck.len() == 1 {
                assert_eq!(stalled.failed_payloads, 0);
                assert!(stalled.bytes >= (others.len() * BYTES) as u64, "{stalled:?}");
            }

            corrupt.keys.take();
            story.restart().await;
            assert_eq!(objects(story).await.len(), KEYS + 8);
            story.pass(90 * SECOND).await;
            let ended = totals().await;
            assert_eq!((ended.failed_logs, ended.failed_payloads, ended.failed_bytes), (0, 0, 0));
            assert_eq!(story.store().sets().removed().contains(SET), is_decommission);
            for number in 0..KEYS {
                story.read(&name(number), 1, BYTES).await.unwrap();
            }
        });
    }
}

#[test]
fn replication_of_existing_versions_skips_an_unreadable_key_and_retries_it_later() {
    in_both_ways(Growth::default(), async |story: &ScriptedCluster, corrupt: &Corrupt| {
        let store = story.store();
        let buckets = store.buckets();
        let enabled =
            buckets.set_versioning(BUCKET, Versioning::Enabled, VersioningExclusions::default());
        enabled.await.expect("versioning is enabled");
        for number in 0..KEYS {
            story.put(&name(number), 100).await.expect("it is written");
        }
        store
            .replication_queue()
            .set_rules(BUCKET, Some(&replication_rules()))
            .await
            .expect("rules are set");
        let bucket = store.buckets().get(BUCKET).await.expect("it is there");
        let walk = async || {
            let store = store.for_records();
            while store
                .replication()
                .catch_up_with_rules(SetIndex(0), &bucket)
                .await
                .expect("a page is done")
            {}
            corrupt.keys.take();
            let mut unmarked = Vec::new();
            for key in (0..KEYS).map(name).map(Bytes::from) {
                if store
                    .replication()
                    .pending_versions(&bucket, &key)
                    .await
                    .expect("they are read")
                    .is_empty()
                {
                    unmarked.push(key);
                }
            }
            (unmarked, store.replication_queue().is_catching_up(&bucket).await.expect("it is read"))
        };
        corrupt.keys.replace(Some((Keyspace::Objects, name(7))));
        assert_eq!(walk().await, (vec![name(7).into()], true));
        story.pass(61 * SECOND).await;
        assert_eq!(walk().await, (Vec::new(), false));
    });
}

/// A tier that refuses one object: the first that it is asked about.
#[derive(Default)]
struct Refusing {
    objects: BTreeMap<String, Bytes>,
    refused: Option<String>,
}

impl Refusing {
    fn answer(&mut self, trip: TierRequest) -> Result<Bytes, String> {
        match trip {
            TierRequest::Check => {}
            TierRequest::Send { name, .. } | TierRequest::Remove { name }
                if *self.refused.get_or_insert(name.clone()) == name =>
            {
                return Err("access denied".to_owned());
            }
            TierRequest::Send { name, bytes, .. } => drop(self.objects.insert(name, bytes)),
            TierRequest::Remove { name } => drop(self.objects.remove(&name)),
            TierRequest::Find { name } => {
                return Ok(self.objects.get(&name).map(|it| it.slice(..1)).unwrap_or_default());
            }
            TierRequest::Fetch { name, span } => {
                return Ok(self.objects[&name].slice(span.start as usize..span.end as usize));
            }
        }
        Ok(Bytes::new())
    }
}

#[test]
fn transitions_and_the_tier_sweep_go_on_after_an_object_that_the_tier_refuses() {
    // More than a page of the sweep.
    const OBJECTS: usize = 40;
    tell(1, Setting::default(), async |story: &ScriptedCluster| {
        story.pass(10 * SECOND).await;
        let (store, tier) =
            (story.store().for_records(), Rc::new(RefCell::new(Refusing::default())));
        let remote = Rc::clone(&tier);
        store.payload_io().set_tier_transport(Rc::new(move |_, trip| {
            std::future::ready(remote.borrow_mut().answer(trip)).boxed_local()
        }));
        for number in 0..OBJECTS {
            story.put(&name(number), 100).await.expect("it is written");
        }
        let pass = async |rule: Rule| {
            let rules = Rules(vec![Rule { is_enabled: true, ..rule }]);
            store.buckets().set_rules(BUCKET, Some(&rules)).await.expect("rules are set");
            let mut pass = LifecyclePass::begin(&store.lifecycle(), BUCKET)
                .await
                .expect("it begins")
                .expect("by rules");
            while !pass.step(&async |_, _| ()).await.expect("a page is done").is_last {}
            tier.borrow().objects.len()
        };
        let sweep = async || {
            let mut sweep = TierSweep::begin(&store.tiering(), "COLD")
                .await
                .expect("it begins")
                .expect("with work");
            while !sweep.step().await.expect("a page is done") {}
            tier.borrow().objects.len()
        };
        let transition =
            Some(Transition { when: TransitionTime::Days(0), tier: "COLD".to_owned() });
        let to_tier = Rule { transition, ..Rule::default() };
        assert_eq!(pass(to_tier.clone()).await, OBJECTS - 1);
        tier.borrow_mut().refused = Some(String::new());
        assert_eq!(pass(to_tier).await, OBJECTS);

        pass(Rule { expiration: Some(Expiration::DateMs(0)), ..Rule::default() }).await;
        tier.borrow_mut().refused = None;
        assert_eq!(sweep().await, 1);
        tier.borrow_mut().refused = Some(String::new());
        assert_eq!(sweep().await, 0);
    });
}
