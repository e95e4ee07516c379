//! Background work continues while some nodes cannot reach each other.

use std::time::Duration;

use basalt_cluster::health::testing::damage_shard;
use basalt_config::pacing::UploadExpiry;
use basalt_engine::request::{Reply, Request};
use basalt_engine::seam::{Clock, Random};
use basalt_engine::sim::{check_seeds, scaled};
use basalt_engine::units::{DriveIndex, Key, Keyspace, SetIndex};
use basalt_store::{Condition, Deletion, Error, NewUpload, Store};
use basalt_world::node::{Growth, Machine};
use basalt_world::processes;
use basalt_world::scripted::{BUCKET, ScriptedCluster, Setting, put_on, tell};
use bytes::Bytes;

const MINUTE: Duration = Duration::from_secs(60);
/// The interval of the workers in the seeded runs.
const PERIOD: Duration = Duration::from_secs(5);
const NODES: usize = 4;
const KEYS: usize = 12;
const BYTES: usize = 70_000;

#[test]
fn uploads_expire_while_the_first_node_reaches_only_the_second() {
    for frames in [false, true] {
        tell(1, Setting { nodes: 4, frames, ..Setting::default() }, async |cluster| {
            let upload_expiry = Some(UploadExpiry { age: MINUTE, interval: MINUTE });
            let machine = Machine { upload_expiry, ..cluster.machine.clone() };
            (0..4).for_each(|node| processes::kill(&machine, &cluster.shared, node, false));
            cluster.start(&machine).await;
            cluster.pass(MINUTE).await;

            let (uploads, key) =
                (cluster.shared.serving()[1].stores[0].uploads(), Bytes::from("key"));
            let id = uploads.create(BUCKET, &key, NewUpload::default()).await.unwrap();
            for other in [2, 3] {
                machine.wires.fleet.network.block((0, other), true);
            }
            cluster.pass(4 * MINUTE).await;
            assert_eq!(uploads.abort(BUCKET, &key, &id).await, Err(Error::NoSuchUpload));
        });
    }
}

#[test]
fn every_worker_makes_progress_under_one_way_partitions() {
    check_seeds("every_worker_makes_progress_under_one_way_partitions", scaled(8), |seed| {
        let setting = Setting {
            nodes: NODES,
            frames: seed % 2 == 1,
            purge_pause: Some(PERIOD),
            growth: Growth { sets: 1, after: PERIOD },
            ..Setting::default()
        };
        tell(seed, setting, async |cluster| {
            for key in 0..KEYS {
                cluster.put(&key.to_string(), BYTES).await.unwrap();
            }
            cluster.upload("parts", 3, BYTES).await;
            let upload_expiry = Some(UploadExpiry { age: PERIOD, interval: PERIOD });
            let machine =
                Machine { upload_expiry, compare_interval: PERIOD, ..cluster.machine.clone() };
            (0..NODES).for_each(|node| processes::kill(&machine, &cluster.shared, node, false));
            cluster.start(&machine).await;

            let store = partition(cluster);
            check_growth(cluster, &store).await;
            check_repair(cluster, &store).await;
            check_cleanup(cluster, &store).await;
        });
    });
}

/// Blocks one direction of some links for good. Returns the store of a node that keeps all its links.
fn partition(cluster: &ScriptedCluster) -> Store {
    let below = |bound: usize| cluster.world.random_u64() as usize % bound;
    let spared = below(NODES);
    let others = Vec::from_iter((0..NODES).filter(|node| *node != spared));
    for _ in 0..=below(3) {
        let from = below(others.len());
        let to = (from + 1 + below(others.len() - 1)) % others.len();
        cluster.machine.wires.fleet.network.block((others[from], others[to]), true);
    }
    cluster.shared.serving()[spared].stores[0].clone()
}

async fn await_work(cluster: &ScriptedCluster, worker: &str, is_done: impl AsyncFn() -> bool) {
    let began = cluster.world.now();
    while !is_done().await {
        assert!(cluster.world.now().since(began) < 10 * MINUTE, "{worker} does not finish");
        cluster.pass(PERIOD).await;
    }
}

async fn all_drives(cluster: &ScriptedCluster, request: Request, test: fn(Reply) -> bool) -> bool {
    for (_, host) in cluster.shared.hosts().values() {
        if !test(host.clone().handle(request.clone()).await) {
            return false;
        }
    }
    true
}

async fn check_growth(cluster: &ScriptedCluster, store: &Store) {
    let is_copied = async || {
        store.values().records().refresh_members().await.is_ok()
            && store.sets().record_members().source == 2
    };
    await_work(cluster, "record-sync", is_copied).await;
    let is_balanced = async || {
        let assignment = store.registers().current_assignment().await;
        assignment.is_ok_and(|it| it.counts()[0] == it.counts()[1] && it.moves().is_empty())
    };
    await_work(cluster, "rebalance", is_balanced).await;
    for key in 0..KEYS {
        ScriptedCluster::read_on(store, &key.to_string(), 1, BYTES).await.unwrap();
    }
}

async fn check_repair(cluster: &ScriptedCluster, store: &Store) {
    // Nodes that have lost links write too few shards, or fail and leave orphans.
    for key in 0..KEYS {
        let writer = cluster.shared.serving()[key % NODES].stores[0].clone();
        drop(put_on(&writer, BUCKET, &key.to_string(), BYTES).await);
    }
    // Only its own drive lists a corrupt shard.
    let is_in_first_set = |key: &String| store.registers().place(BUCKET, key.as_bytes()).set.0 == 0;
    let keys = (0..KEYS).map(|key| key.to_string()).filter(is_in_first_set);
    for (drive, key) in (0..NODES as u8).zip(keys) {
        put_on(store, BUCKET, &key, BYTES).await.unwrap();
        cluster.pass(PERIOD).await;
        damage_shard(store, BUCKET, &key, DriveIndex(drive)).await;
    }
    // The workers keep writing system keys.
    let is_healed = |reply| match reply {
        Reply::Scanned { entries, .. } => {
            entries.iter().all(|it| it.key.space() == Keyspace::System)
        }
        _ => false,
    };
    let pending = Request::Unsettled { after: None, limit: 1000 };
    await_work(cluster, "healing", async || all_drives(cluster, pending.clone(), is_healed).await)
        .await;

    let now_ms = store.runtime().wall().0;
    let is_compared = async || {
        let schedule = store.repair().comparison_pass(SetIndex(0)).await;
        schedule.is_ok_and(|schedule| schedule.finished_ms > Some(now_ms))
    };
    await_work(cluster, "comparison", is_compared).await;
}

async fn check_cleanup(cluster: &ScriptedCluster, store: &Store) {
    let abandoned = Bytes::from("abandoned");
    let id = store.uploads().create(BUCKET, &abandoned, NewUpload::default()).await.unwrap();
    let names = Vec::from_iter((0..KEYS).map(|key| key.to_string()).chain(["parts".to_owned()]));
    for name in &names {
        let (key, condition) = (Bytes::from(name.clone()), Condition::None);
        let deletion = Deletion { key, version: None, condition, may_bypass_governance: false };
        store.objects().delete(BUCKET, &deletion).await.unwrap();
    }
    cluster.pass(4 * PERIOD).await;
    assert_eq!(store.uploads().abort(BUCKET, &abandoned, &id).await, Err(Error::NoSuchUpload));

    let bucket = store.buckets().get(BUCKET).await.unwrap().incarnation;
    for name in &names {
        let key = Key::new(Keyspace::Objects, bucket, name.as_bytes());
        let digest = Request::Digest { key, payload: false };
        let is_gone = |reply| matches!(reply, Reply::Digest(digest) if digest.slots.is_empty());
        await_work(cluster, "purge", async || all_drives(cluster, digest.clone(), is_gone).await)
            .await;
    }
    let is_swept =
        |reply| matches!(reply, Reply::Status(it) if it.payload_bytes < BYTES as u64 / 2);
    await_work(cluster, "a sweep", async || all_drives(cluster, Request::Status, is_swept).await)
        .await;
}
