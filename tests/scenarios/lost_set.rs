//! The operator declares an erasure set lost after it has lost its drives.

use std::time::Duration;

use basalt_engine::seam::Random;
use basalt_engine::sim::SimDisk;
use basalt_engine::units::{Epoch, Key, Keyspace, SetIndex};
use basalt_jobs::Jobs;
use basalt_sets::format::epoch;
use basalt_store::{Deletion, List, VersionName};
use basalt_world::node::Growth;
use basalt_world::processes;
use basalt_world::scripted::{BUCKET, ScriptedCluster, Setting, tell};
use bytes::Bytes;

const SECOND: Duration = Duration::from_secs(1);
const KEYS: usize = 16;
/// The sizes of the objects before and after the loss.
const OLD: usize = 70_000;
const NEW: usize = 200;
const LONG_VALUE: &[u8] = &[7; 20_000];

fn keys() -> impl Iterator<Item = String> {
    (0..KEYS).map(|key| key.to_string())
}

fn set_of(cluster: &ScriptedCluster, key: &str) -> usize {
    cluster.store().registers().place(BUCKET, key.as_bytes()).set.0.into()
}

async fn set_value(cluster: &ScriptedCluster, name: &str, value: Option<&'static [u8]>) {
    let values = cluster.store().values();
    let before = values.get_for_update(name).await.unwrap();
    values.update(before, value.map(Bytes::from_static)).await.unwrap();
}

async fn fill(cluster: &ScriptedCluster) {
    cluster.pass(5 * SECOND).await;
    let buckets = cluster.store().buckets();
    buckets.create("empty").await.unwrap();
    buckets.set_setting(BUCKET, "tags", Some("tags".into())).await.unwrap();
    set_value(cluster, "test/kept", Some(LONG_VALUE)).await;
    for key in keys() {
        cluster.put(&key, OLD).await.unwrap();
    }
}

fn lose(cluster: &ScriptedCluster, set: usize) {
    cluster.machine.places[set].iter().for_each(|place| place.unmount());
}

fn give_up(cluster: &ScriptedCluster, set: usize) {
    cluster.shared.observer.forget_history();
    cluster.machine.places[set].iter().for_each(|place| place.set_given_up.set(true));
}

async fn listed(cluster: &ScriptedCluster) -> basalt_store::Result<usize> {
    let (bucket, prefix) = (BUCKET.to_owned(), Bytes::new());
    let list = List { bucket, prefix, delimiter: None, after: None, limit: 1000 };
    Ok(cluster.store().lister().list(list).await?.entries.len())
}

/// Fails if records are unavailable, and panics if they are wrong.
async fn check_records(cluster: &ScriptedCluster) -> basalt_store::Result<()> {
    let store = cluster.store();
    assert_eq!(store.values().get("test/deleted").await?, None);
    assert!(store.values().list("test/").await? == [("kept".to_owned(), LONG_VALUE.into())]);
    assert!(store.buckets().list().await?.iter().any(|bucket| bucket.name == BUCKET));
    assert_eq!(store.buckets().setting(BUCKET, "tags").await?, Some("tags".into()));
    Ok(())
}

async fn check_recovered(cluster: &ScriptedCluster, lost: &[usize]) {
    let kept: Vec<_> = keys().filter(|key| !lost.contains(&set_of(cluster, key))).collect();
    assert_eq!(listed(cluster).await, Ok(kept.len()));
    for key in kept {
        cluster.read(&key, 1, OLD).await.unwrap();
    }
    check_writable(cluster).await;
}

async fn check_writable(cluster: &ScriptedCluster) {
    check_records(cluster).await.unwrap();
    for key in keys() {
        cluster.put(&key, NEW).await.unwrap();
        cluster.read(&key, 1, NEW).await.unwrap();
    }
    assert_eq!(listed(cluster).await, Ok(KEYS));
    cluster.store().buckets().delete("empty").await.unwrap();
    let sets = cluster.store().sets().clone();
    assert!(!sets.indexes().any(|set| epoch::lacks_records(sets.epoch(set))));
}

#[test]
#[ignore = "slow"]
fn any_set_is_replaced_while_the_others_serve() {
    for (nodes, sets, lost) in [(1, 2, &[0][..]), (4, 3, &[2]), (8, 2, &[1]), (2, 4, &[0, 2])] {
        tell(1, Setting { nodes, sets, cores: 2, ..Setting::default() }, async move |cluster| {
            fill(cluster).await;
            lost.iter().for_each(|set| lose(cluster, *set));
            lost.iter().for_each(|set| give_up(cluster, *set));
            let key = keys().find(|key| !lost.contains(&set_of(cluster, key))).unwrap();
            for _ in 0..60 {
                cluster.put(&key, OLD).await.unwrap();
                check_records(cluster).await.unwrap();
                cluster.pass(SECOND / 5).await;
            }
            check_recovered(cluster, lost).await;
        });
    }
}

/// Only the lost set and the last one have the changes, so the other two would be a quorum without them.
#[test]
fn the_new_set_and_an_outdated_one_never_hide_a_change() {
    tell(2, Setting { sets: 3, ..Setting::default() }, async |cluster| {
        let places = &cluster.machine.places;
        cluster.pass(5 * SECOND).await;
        set_value(cluster, "test/deleted", Some(b"secret")).await;
        places[1].iter().for_each(|place| place.unplug());
        set_value(cluster, "test/deleted", None).await;
        set_value(cluster, "test/kept", Some(LONG_VALUE)).await;
        cluster.store().buckets().set_setting(BUCKET, "tags", Some("tags".into())).await.unwrap();
        lose(cluster, 0);
        places[1].iter().for_each(|place| place.plug_in());
        give_up(cluster, 0);
        await_epoch(cluster, 0, epoch::lacks_records).await;

        places[2].iter().for_each(|place| place.unplug());
        cluster.pass(5 * SECOND).await;
        cluster.store().values().get("test/kept").await.unwrap_err();
        cluster.store().values().list("test/k").await.unwrap_err();
        places[2].iter().for_each(|place| place.plug_in());
        cluster.pass(10 * SECOND).await;
        places[2].iter().for_each(|place| place.unplug());
        check_records(cluster).await.unwrap();
    });
}

async fn await_epoch(cluster: &ScriptedCluster, set: u16, is_reached: impl Fn(Epoch) -> bool) {
    for _ in 0..30_000 {
        if is_reached(cluster.store().sets().epoch(SetIndex(set))) {
            return;
        }
        cluster.pass(SECOND / 1000).await;
    }
    panic!("set {set} did not reach the epoch");
}

#[test]
#[ignore = "slow"]
fn the_replacement_continues_after_a_power_cut() {
    for seed in 0..12 {
        tell(seed, Setting { nodes: 2, sets: 3, ..Setting::default() }, async move |cluster| {
            fill(cluster).await;
            lose(cluster, 0);
            give_up(cluster, 0);
            let (set, term, within_ms) =
                [(1, 1, 20), (1, 2, 20), (2, 3, 600), (0, 3, 2000)][seed as usize % 4];
            await_epoch(cluster, set, |epoch| epoch::term(epoch) >= term).await;
            cluster.pass(Duration::from_millis(cluster.world.random_u64() % within_ms)).await;
            (0..2).for_each(|node| processes::kill(&cluster.machine, &cluster.shared, node, true));
            cluster.start(&cluster.machine).await;
            cluster.pass(15 * SECOND).await;
            check_recovered(cluster, &[0]).await;
        });
    }
}

#[test]
fn old_drives_that_return_are_neither_used_nor_changed() {
    for returning in [1, 4] {
        tell(3, Setting { nodes: 2, sets: 2, ..Setting::default() }, async move |cluster| {
            fill(cluster).await;
            let places = &cluster.machine.places[0][..returning];
            let old: Vec<SimDisk> = places.iter().filter_map(|place| place.disk()).collect();
            lose(cluster, 0);
            give_up(cluster, 0);
            cluster.pass(15 * SECOND).await;
            check_recovered(cluster, &[0]).await;

            old.iter().for_each(SimDisk::record);
            places.iter().for_each(|place| place.mount());
            let key = keys().find(|key| set_of(cluster, key) == 0).unwrap();
            for _ in 0..2 {
                for _ in 0..10 {
                    cluster.read(&key, 1, OLD).await.unwrap_err();
                    cluster.pass(SECOND).await;
                }
                assert_eq!(cluster.read(&key, 1, NEW).await.is_ok(), returning == 1);
                assert!(old.iter().all(|disk| disk.recorded() == 0));
                cluster.restart().await;
            }
        });
    }
}

#[test]
fn a_set_is_not_given_up_until_every_drive_is_marked() {
    tell(4, Setting { sets: 2, ..Setting::default() }, async |cluster| {
        fill(cluster).await;
        lose(cluster, 1);
        let (marked, others) = cluster.machine.places[1].split_at(2);
        marked.iter().for_each(|place| place.set_given_up.set(true));
        others.iter().for_each(|place| place.hasty_operator.set(true));
        cluster.pass(30 * SECOND).await;
        listed(cluster).await.unwrap_err();
        others.iter().for_each(|place| place.mount());
        cluster.pass(20 * SECOND).await;
        check_recovered(cluster, &[]).await;
    });
}

#[test]
fn no_set_is_given_up_if_the_remaining_sets_may_lack_records() {
    tell(5, Setting { sets: 3, ..Setting::default() }, async |cluster| {
        fill(cluster).await;
        for set in 0..2 {
            lose(cluster, set);
            give_up(cluster, set);
        }
        cluster.pass(15 * SECOND).await;
        listed(cluster).await.unwrap_err();
        cluster.machine.places[1].iter().for_each(|place| place.mount());
        cluster.pass(15 * SECOND).await;
        check_recovered(cluster, &[0]).await;
    });
}

#[test]
fn a_pool_that_is_added_afterwards_survives_a_second_loss() {
    let growth = Growth { sets: 1, after: Duration::ZERO };
    tell(6, Setting { sets: 2, growth, ..Setting::default() }, async |cluster| {
        fill(cluster).await;
        for _ in 0..2 {
            cluster.machine.places[0].iter().for_each(|place| place.empty());
            give_up(cluster, 0);
            cluster.pass(15 * SECOND).await;
            cluster.restart().await;
            cluster.pass(20 * SECOND).await;
        }
        check_writable(cluster).await;
    });
}

/// Moves the added set's keys to it, and leaves their data on the first set.
async fn move_keys(cluster: &ScriptedCluster) {
    let store = cluster.store().for_records();
    store.rebalancer().begin_moves().await.unwrap();
    let begun = store.registers().current_assignment().await.unwrap();
    store.rebalancer().open_move(&begun, &begun.moves()[0]).await.unwrap();
    let open = store.registers().current_assignment().await.unwrap();
    store.rebalancer().move_logs(&open.moves()[0], |_| ()).await.unwrap();
}

/// The keys are on the added set, and their data is still on the first.
#[test]
fn either_set_of_a_rebalance_can_be_given_up() {
    for lost in 0..2 {
        let growth = Growth { sets: 1, after: 50 * SECOND };
        tell(7, Setting { growth, ..Setting::default() }, async move |cluster| {
            fill(cluster).await;
            cluster.restart().await;
            cluster.pass(10 * SECOND).await;
            let store = cluster.store().for_records();
            move_keys(cluster).await;

            lose(cluster, lost);
            give_up(cluster, lost);
            cluster.pass(15 * SECOND).await;
            let kept = keys().filter(|key| set_of(cluster, key) != lost).count();
            assert_eq!(listed(cluster).await, Ok(kept));
            for key in keys() {
                let is_intact = lost == 1 && set_of(cluster, &key) == 0;
                assert_eq!(cluster.read(&key, 1, OLD).await.is_ok(), is_intact);
            }
            if lost == 1 {
                let pass =
                    store.rebalancer().rebalance_payloads(SetIndex(0), |_| ()).await.unwrap();
                assert_eq!((pass.bytes, pass.failed), (0, (KEYS - kept) as u64), "{pass:?}");
            }
            cluster.machine.places[1][0].exchange();
            cluster.pass(40 * SECOND).await;
            assert_eq!(store.membership().count_quorum(SetIndex(1)).await.missing, 0);
            check_writable(cluster).await;
        });
    }
}

/// A set is added at the first restart. The purge is fast, and only the test rebalances.
fn with_fast_purge() -> Setting {
    let growth = Growth { sets: 1, after: 3600 * SECOND };
    Setting { growth, purge_pause: Some(SECOND), ..Setting::default() }
}

async fn replace_added_set(cluster: &ScriptedCluster) {
    lose(cluster, 1);
    give_up(cluster, 1);
    cluster.pass(15 * SECOND).await;
}

async fn delete(cluster: &ScriptedCluster, key: &str) {
    let deletion = Deletion::of(Bytes::from(key.to_owned()));
    cluster.store().objects().delete(BUCKET, &deletion).await.unwrap();
}

/// Waits until the added set has no record of a deleted key.
async fn await_purge(cluster: &ScriptedCluster, key: &str) {
    let store = cluster.store().for_records();
    let incarnation = store.buckets().get(BUCKET).await.unwrap().incarnation;
    let key = Key::new(Keyspace::Objects, incarnation, key.as_bytes());
    let is_purged = async || {
        let read = store.registers().read_key_here(SetIndex(1), &key).await;
        read.is_ok_and(|read| read.head().is_none())
    };
    cluster.await_work("the purge", 120 * SECOND, is_purged).await;
}

/// Returns how many forwarding records a pass over the first set deletes, and how many fail.
async fn release_data(cluster: &ScriptedCluster) -> (usize, usize) {
    let rebalancer = cluster.store().for_records().rebalancer();
    let pass = rebalancer.rebalance_payloads(SetIndex(0), |_| ()).await.unwrap();
    (pass.ended as usize, pass.failed as usize)
}

#[test]
fn deleting_a_lost_object_frees_its_data_on_the_source() {
    tell(7, with_fast_purge(), async |cluster| {
        fill(cluster).await;
        cluster.restart().await;
        cluster.pass(10 * SECOND).await;
        move_keys(cluster).await;
        let lost: Vec<_> = keys().filter(|key| set_of(cluster, key) == 1).collect();
        delete(cluster, &lost[0]).await;
        replace_added_set(cluster).await;
        assert_eq!(release_data(cluster).await, (0, lost.len()));

        let (_, deleted) = lost.split_last().unwrap();
        for key in &deleted[1..] {
            delete(cluster, key).await;
        }
        let by_version =
            Deletion { version: Some(VersionName::Null), ..Deletion::of(lost[0].clone().into()) };
        cluster.store().objects().delete(BUCKET, &by_version).await.unwrap();
        // The purge overtakes the rebalance.
        let mut others = (KEYS..1000).map(|key| key.to_string());
        let other = others.find(|key| set_of(cluster, key) == 1).unwrap();
        cluster.put(&other, NEW).await.unwrap();
        delete(cluster, &other).await;
        await_purge(cluster, &other).await;

        assert_eq!(release_data(cluster).await, (deleted.len(), 1));
        assert_eq!(listed(cluster).await, Ok(KEYS - lost.len()));
    });
}
