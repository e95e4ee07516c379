//! Degraded sets under load, with production timers: each scenario breaks a cluster in one way while clients keep
//! working, and checks the result before they stop. The clients' histories are checked as in every run.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use basalt_cluster::workers::purge::PAUSE;
use basalt_engine::request::{DriveStatus, Reply, Request};
use basalt_engine::seam::{Clock, Spawn};
use basalt_engine::sim::{Prng, SimDisk};
use basalt_engine::units::{DriveIndex, Key, Keyspace, SetIndex};
use basalt_net::quorum::Quorums;
use basalt_store::{Deletion, Error};
use bytes::Bytes;

use super::convergence::come_to_rest;
use super::mailbox::{Tamper, Wire};
use super::nemesis::Nemesis;
use super::scripted::{BUCKET, ScriptedCluster};
use super::{LINKS_STAND, Options, REST_MAX, Ran, client, make_buckets, processes, run_script};

const SECOND: Duration = Duration::from_secs(1);
const SET: SetIndex = SetIndex(0);
const OBJECTS: usize = 30;
const OBJECT_BYTES: usize = 20_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scenario {
    /// A node misses writes and returns.
    Heal,
    /// Up to half of the drives are restored from a snapshot.
    Restore,
    /// One small drive is offline for half an hour, while more is written and deleted than the others hold.
    Outage,
}

/// Runs one seed. Panics if a guarantee is violated.
pub fn run(seed: u64, scenario: Scenario, tamper: Option<Rc<dyn Tamper>>) -> Ran {
    let mut prng = Prng::new(seed ^ 0xde9_0000);
    let options = options(scenario, &mut prng);
    run_script(
        seed,
        prng,
        options,
        tamper,
        Quorums::of,
        async move |world, machine, shared, _, mut prng| {
            let story = Rc::new(ScriptedCluster { world, machine, shared });
            let mut nemesis = Nemesis::idle(&story, prng.fork());
            nemesis.start(false).await;
            make_buckets(&story.shared).await;
            story.store().buckets().create(BUCKET).await.expect("a sound cluster makes buckets");
            let load = Load::start(&story, &mut prng);
            match scenario {
                Scenario::Heal => heal(&story, &load, &mut prng).await,
                Scenario::Restore => restore(&story, &load, &mut prng).await,
                Scenario::Outage => outage(&story, &mut prng).await,
            }
            load.stop(&story).await;
            come_to_rest(&story.world, &story.shared, &story.machine).await;
            client(0, &story.world, &mut prng, &story.shared).read_all().await;
            story.shared.note_judged(story.shared.observer.verdict().1);
        },
    )
}

fn options(scenario: Scenario, prng: &mut Prng) -> Options {
    let mut options = Options::draw_cluster(prng);
    let (nodes, drives) = match scenario {
        Scenario::Heal => [(4, 4), (4, 4), (4, 8), (3, 6)][prng.index(4)],
        Scenario::Restore => {
            [(2, 4), (2, 4), (1, 4), (4, 4), (2, 2), (3, 6), (3, 3)][prng.index(7)]
        }
        Scenario::Outage => [(1, 4), (4, 4), (3, 3)][prng.index(3)],
    };
    options.shape(nodes, 1, drives, drives as u8 / 2);
    (options.wire, options.slow_disks) = (Wire::sound(), false);
    options.purge_pause = Some(PAUSE);
    options.lost_after = basalt_store::LOST_AFTER;
    let workload = &mut options.workload;
    (workload.clients, workload.keys, workload.bytes_max) = (3, 10, 20_000);
    (workload.pause, workload.reduced_redundancy) = (SECOND, false);
    if scenario == Scenario::Outage {
        workload.pause = 20 * SECOND;
        (workload.weights.versions, workload.weights.multipart) = (0, 0);
        options.segments = 30;
        options.eviction.tombstones = 100;
    }
    options
}

/// Clients that send requests until they are stopped.
struct Load {
    is_paused: Cell<bool>,
    is_stopped: Cell<bool>,
    running: Cell<usize>,
}

impl Load {
    fn start(story: &ScriptedCluster, prng: &mut Prng) -> Rc<Self> {
        let clients = story.shared.options.clients;
        let load = Rc::new(Self {
            is_paused: false.into(),
            is_stopped: false.into(),
            running: clients.into(),
        });
        for number in 0..clients {
            let (mut client, load) =
                (client(number, &story.world, prng, &story.shared), load.clone());
            story.world.spawn(async move {
                while !load.is_stopped.get() {
                    client.pause().await;
                    if !load.is_paused.get() {
                        client.operate().await;
                    }
                }
                load.running.update(|count| count - 1);
            });
        }
        load
    }

    async fn stop(&self, story: &ScriptedCluster) {
        self.is_stopped.set(true);
        while self.running.get() > 0 {
            story.pass(SECOND).await;
        }
    }

    /// Pauses the clients until their writes are settled. Only settled objects survive the loss of
    /// half of the drives.
    async fn pause_until_settled(&self, story: &ScriptedCluster) {
        self.is_paused.set(true);
        story.pass(5 * SECOND).await;
    }
}

fn names(prefix: &str) -> impl Iterator<Item = String> {
    (0..OBJECTS).map(move |number| format!("{prefix}/{number}"))
}

async fn put_all(story: &ScriptedCluster, prefix: &str, bytes: usize) {
    for name in names(prefix) {
        story.put(&name, bytes).await.expect("a write quorum is online");
    }
}

async fn delete(story: &ScriptedCluster, name: &str) {
    let deletion = Deletion::of(Bytes::from(name.to_owned()));
    story.store().objects().delete(BUCKET, &deletion).await.expect("a write quorum is online");
}

async fn restart(story: &ScriptedCluster, nodes: &[usize]) {
    nodes
        .iter()
        .for_each(|node| processes::launch(&story.machine, &story.shared, &story.world, *node));
    processes::all_serve(&story.shared, &story.world, REST_MAX).await;
}

async fn heal(story: &Rc<ScriptedCluster>, load: &Rc<Load>, prng: &mut Prng) {
    const HEALED_WITHIN: Duration = Duration::from_secs(15);
    // The writer of an object with a manifest never settles it, so some key is always unsettled.
    story.upload("tagged", 18, 100).await;
    let (tagger, tagging) = (story.clone(), load.clone());
    story.world.spawn(async move {
        let key = Bytes::from_static(b"tagged");
        for number in (0..).take_while(|_| !tagging.is_paused.get()) {
            let tags = vec![("n".to_owned(), format!("{number}"))];
            tagger
                .store()
                .objects()
                .set_tags(BUCKET, &key, None, &tags)
                .await
                .expect("a write quorum is online");
            tagger.pass(SECOND / 5).await;
        }
    });
    let node = 1 + prng.index(story.machine.nodes() - 1);
    processes::kill(&story.machine, &story.shared, node, prng.coin());
    story.pass(2 * SECOND).await;
    put_all(story, "missed", OBJECT_BYTES).await;
    story.pass(15 * SECOND).await;
    restart(story, &[node]).await;
    story.pass(HEALED_WITHIN).await;

    let bucket = story.store().buckets().get(BUCKET).await.expect("it exists").incarnation;
    for set_position in story.machine.positions_of(node) {
        let drive = story.shared.hosts()[&set_position].1.drive().expect("the drive is online");
        for name in names("missed") {
            let key = Key::new(Keyspace::Objects, bucket, name.as_bytes());
            let reply = drive.handle(Request::Digest { key, payload: false }).await;
            let is_healed = matches!(&reply, Reply::Digest(digest)
                if digest.slots.iter().any(|slot| slot.settled && slot.has_shards));
            assert!(is_healed, "{name} is not healed after {HEALED_WITHIN:?} of load: {reply:?}");
        }
    }
    load.pause_until_settled(story).await;
}

async fn restore(story: &ScriptedCluster, load: &Load, prng: &mut Prng) {
    const CURRENT_WITHIN: Duration = Duration::from_secs(60);
    let (machine, shared) = (&story.machine, &story.shared);
    let node = prng.index(machine.nodes());
    let half = machine.places[0].len() / 2;
    let positions: Vec<(SetIndex, DriveIndex)> = machine.positions_of(node).take(half).collect();
    let disk = |(set, position)| machine.place(set, position).disk().expect("it was formatted");
    put_all(story, "changed", OBJECT_BYTES).await;
    put_all(story, "deleted", OBJECT_BYTES).await;
    story.pass(prng.duration(SECOND..4 * SECOND)).await;
    let snapshots: Vec<SimDisk> =
        positions.iter().map(|set_position| snapshot(&disk(*set_position), prng)).collect();

    put_all(story, "changed", OBJECT_BYTES + 1).await;
    put_all(story, "new", OBJECT_BYTES).await;
    for name in names("deleted") {
        delete(story, &name).await;
    }
    if prng.below(4) == 0 {
        // The tombstones are purged meanwhile.
        load.is_paused.set(true);
        story.pass(4 * PAUSE).await;
    }
    load.pause_until_settled(story).await;
    let hosts = shared.hosts();
    processes::kill(machine, shared, node, false);
    for (set_position, snapshot) in positions.iter().zip(&snapshots) {
        shared.observer.excuse(hosts[set_position].1.drive().expect("it was online").id());
        disk(*set_position).swap(snapshot);
    }
    restart(story, &[node]).await;
    load.is_paused.set(false);

    let deadline = story.world.now().plus(CURRENT_WITHIN);
    loop {
        let muster = story.store().for_records().membership().count_quorum(SET).await;
        let unavailable = read_on(story, node).await;
        if unavailable == 0 && muster.missing == 0 {
            break;
        }
        assert!(story.world.now() < deadline, "not healed after {CURRENT_WITHIN:?}: {muster:?}");
        story.pass(SECOND).await;
    }
    story.put("afterwards", OBJECT_BYTES).await.expect("all drives vote again");

    // With two nodes, the restored drives form a read quorum. Stop the other node to check that
    // they now answer correctly on their own.
    if machine.nodes() == 2 {
        load.pause_until_settled(story).await;
        processes::kill(machine, shared, 1 - node, false);
        story.pass(2 * SECOND).await;
        assert_eq!(read_on(story, node).await, 0, "the healed drives cannot serve alone");
        restart(story, &[1 - node]).await;
        story.pass(LINKS_STAND).await;
    }
}

/// The disk as a power cut would leave it now.
fn snapshot(disk: &SimDisk, prng: &mut Prng) -> SimDisk {
    disk.record();
    disk.take_recording().image_at(0, prng.next_u64())
}

/// Reads the objects of [`restore`] on a node. Old data is a failure; returns how many reads were refused.
async fn read_on(story: &ScriptedCluster, node: usize) -> usize {
    let store = story.shared.nodes.borrow()[node].as_ref().expect("it serves").stores[0].clone();
    let mut unavailable = 0;
    for (prefix, size) in
        [("changed", Some(OBJECT_BYTES + 1)), ("new", Some(OBJECT_BYTES)), ("deleted", None)]
    {
        for name in names(prefix) {
            let found = match store.objects().head(BUCKET, &Bytes::from(name.clone()), None).await {
                Ok(info) => Some(info.size as usize),
                Err(Error::NoSuchKey) => None,
                Err(Error::Unavailable { .. }) => {
                    unavailable += 1;
                    continue;
                }
                Err(error) => panic!("{name}: {error}"),
            };
            assert_eq!(found, size, "node {node} serves old data for {name}");
            if let Some(size) = size {
                unavailable +=
                    usize::from(ScriptedCluster::read_on(&store, &name, 1, size).await.is_err());
            }
        }
    }
    unavailable
}

/// The status of every online drive.
async fn statuses(story: &ScriptedCluster) -> Vec<DriveStatus> {
    let mut statuses = Vec::new();
    for drive in story.shared.hosts().values().filter_map(|(_, host)| host.drive()) {
        match drive.handle(Request::Status).await {
            Reply::Status(status) => statuses.push(*status),
            other => panic!("an online drive has no status: {other:?}"),
        }
    }
    statuses
}

async fn outage(story: &ScriptedCluster, prng: &mut Prng) {
    const WRITES: usize = 600;
    const LIVE: usize = 5;
    /// The limit on a drive's key count at the end. Each write leaves a tombstone, which is purged
    /// within three passes of the purge worker, so fewer than half of them may remain.
    const KEYS_MAX: u64 = WRITES as u64 / 2;
    /// The limit on a drive's shards after each write: more than a whole copy of every live object.
    /// Successful writes alone prove too little, because eviction also frees deleted objects.
    const PAYLOAD_BYTES_MAX: u64 = 3_000_000;
    let places = &story.machine.places[0];
    let place = &places[prng.index(places.len())];
    put_all(story, "deleted", OBJECT_BYTES).await;
    put_all(story, "kept", OBJECT_BYTES).await;
    story.pass(3 * SECOND).await;
    place.unplug();
    story.pass(3 * SECOND).await;
    for name in names("deleted") {
        delete(story, &name).await;
    }
    for number in 0..WRITES {
        for name in [format!("churn/{number}"), "overwritten".to_owned()] {
            let written = story.put(&name, 100_000).await;
            written
                .unwrap_or_else(|error| panic!("write {number} with one drive offline: {error}"));
        }
        if number >= LIVE {
            delete(story, &format!("churn/{}", number - LIVE)).await;
        }
        story.pass(3 * SECOND).await;
        for DriveStatus { payload_bytes, free_bytes, .. } in statuses(story).await {
            tracing::debug!(number, payload_bytes, free_bytes, "drive usage during the outage");
            assert!(
                payload_bytes < PAYLOAD_BYTES_MAX,
                "space is not freed: a drive has {payload_bytes} bytes of shards at write {number}"
            );
        }
    }
    for status in statuses(story).await {
        assert!(status.keys < KEYS_MAX, "tombstones pile up: a drive has {} keys", status.keys);
    }

    place.plug_in();
    let deadline = story.world.now().plus(60 * SECOND);
    loop {
        let is_healed =
            story.store().for_records().membership().count_quorum(SET).await.missing == 0;
        for store in story.shared.serving().iter().map(|node| &node.stores[0]) {
            for name in names("deleted") {
                let found = store.objects().head(BUCKET, &Bytes::from(name.clone()), None).await;
                assert_eq!(found.err(), Some(Error::NoSuchKey), "{name} is back");
            }
        }
        if is_healed {
            break;
        }
        assert!(story.world.now() < deadline, "the drive that returned is not healed");
        story.pass(SECOND).await;
    }
    for name in names("kept") {
        story.read(&name, 1, OBJECT_BYTES).await.expect("it was never deleted");
    }
}
