//! The drives of a replaced node are healed with one decode of each object. The set's nodes and cores share the
//! decodes, and none of the other nodes is required.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::Error;
use basalt_engine::request::{Reply, Request};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{BLOCK_BYTES, DriveIndex, SetIndex};
use basalt_world::mailbox::{SimHost, Tamper};
use basalt_world::node::Machine;
use basalt_world::processes;
use basalt_world::scripted::{ScriptedCluster, Setting, tell};

const SET: SetIndex = SetIndex(0);
/// Four nodes with two drives each, coded 4+4: the set can lose the new node and one more.
const NODES: usize = 4;
const DRIVES: usize = 8;
const CORES: usize = 3;
const NEW_NODE: usize = 3;
const OBJECTS: usize = 96;
const SETTLE: Duration = Duration::from_secs(10);

/// Some sizes put the shards in extents, and the others in the journal.
fn size(object: usize) -> usize {
    if object.is_multiple_of(4) { 272 << 10 } else { 16 << 10 }
}

/// Counts the bytes of shards that drives return, and the shards that they receive.
#[derive(Default)]
struct Traffic {
    read_bytes: Cell<usize>,
    shards: Cell<usize>,
    /// Keeps the healing workers from finding their keys.
    fails_scans: Cell<bool>,
}

impl Tamper for Traffic {
    fn request(&self, _host: &SimHost, _drive: DriveIndex, request: Request) -> Request {
        if matches!(request, Request::StageSeal { .. } | Request::StageSmall { .. }) {
            self.shards.update(|shards| shards + 1);
        }
        request
    }

    fn reply(&self, _host: &SimHost, _drive: DriveIndex, reply: Reply) -> Reply {
        let bytes = match &reply {
            Reply::Run(run) => run.checksums.len() * BLOCK_BYTES,
            Reply::Small(shard) => shard.bytes.len(),
            Reply::Scanned { .. } if self.fails_scans.get() => {
                return Reply::Failed(Error::Unavailable { reason: "scans fail in this test" });
            }
            _ => 0,
        };
        self.read_bytes.update(|read| read + bytes);
        reply
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Trouble {
    None,
    /// The objects are written while the node is offline, so none is settled.
    WrittenDegraded,
    /// The first node stops once healing is under way.
    Dies,
    Hangs,
    /// The first node has the message version of release 0.2.0.
    OlderRelease,
}

#[derive(Debug)]
struct Healed {
    /// Bytes that were read, in percent of the objects' size.
    read_percent: usize,
    /// By node and core.
    decodes: BTreeMap<(usize, usize), usize>,
}

fn replace_node(seed: u64, trouble: Trouble) -> Healed {
    let traffic = Rc::new(Traffic::default());
    let setting = Setting {
        nodes: NODES,
        cores: CORES,
        drives: DRIVES,
        parity: 4,
        frames: seed.is_multiple_of(2) || trouble == Trouble::OlderRelease,
        tamper: Some(traffic.clone()),
        ..Setting::default()
    };
    tell(seed, setting, async move |cluster| {
        let ScriptedCluster { world, machine, shared } = cluster;
        if trouble == Trouble::OlderRelease {
            (0..NODES).for_each(|node| processes::kill(machine, shared, node, false));
            cluster.start(&Machine { has_older_node: true, ..machine.clone() }).await;
        }
        cluster.pass(SETTLE).await;
        if trouble == Trouble::WrittenDegraded {
            machine.places_of(NEW_NODE).for_each(|place| place.unplug());
            cluster.pass(SETTLE).await;
        }
        for object in 0..OBJECTS {
            cluster.put(&object.to_string(), size(object)).await.unwrap();
        }
        cluster.pass(SETTLE).await;

        let store = shared.serving()[1].stores[0].clone();
        let before = store.sets().map(SET).drives;
        traffic.read_bytes.set(0);
        traffic.shards.set(0);
        for place in machine.places_of(NEW_NODE) {
            place.exchange();
            place.plug_in();
        }
        let new_members = || {
            let (now, before) = (store.sets().map(SET).drives, &before);
            let positions = machine.positions_of(NEW_NODE).map(|(_, drive)| usize::from(drive.0));
            positions.map(move |at| (now[at].drive != before[at].drive).then_some(now[at]))
        };
        if trouble == Trouble::WrittenDegraded {
            // The workers do not wait for the second drive, and would finish this small backlog before it joins.
            traffic.fails_scans.set(true);
            let have_joined = async || new_members().all(|member| member.is_some());
            cluster.await_work("joining", SETTLE, have_joined).await;
            traffic.fails_scans.set(false);
        }
        if matches!(trouble, Trouble::Dies | Trouble::Hangs) {
            while traffic.shards.get() < OBJECTS / 4 {
                cluster.pass(Duration::from_micros(500)).await;
            }
            assert!(traffic.shards.get() < OBJECTS, "most of the work is left");
            match trouble {
                Trouble::Dies => processes::kill(machine, shared, 0, true),
                _ => processes::pause(machine, world, 0, Duration::from_secs(3600)),
            }
        }
        let is_healed = async || new_members().all(|member| member.is_some_and(|it| it.voting));
        cluster.await_work("healing", Duration::from_secs(60), is_healed).await;
        assert_eq!(store.sets().voting_drives(SET), DriveSet::all(DRIVES));
        let stored: usize = (0..OBJECTS).map(size).sum();
        let read_percent = 100 * traffic.read_bytes.get() / stored;

        // Four drives are left, so each read needs both new ones.
        [0, 2].into_iter().for_each(|node| processes::kill(machine, shared, node, false));
        cluster.pass(SETTLE).await;
        for object in 0..OBJECTS {
            ScriptedCluster::read_on(&store, &object.to_string(), 1, size(object)).await.unwrap();
        }
        Healed { read_percent, decodes: shared.observer.decodes.take() }
    })
}

impl Healed {
    fn decodes_on(&self, node: usize) -> usize {
        self.decodes.iter().filter(|((on, _), _)| *on == node).map(|(_, count)| count).sum()
    }
}

#[test]
#[ignore = "slow"]
fn each_object_is_decoded_once_and_all_nodes_and_cores_share_the_work() {
    for (seed, trouble) in [(1, Trouble::None), (2, Trouble::None), (3, Trouble::WrittenDegraded)] {
        let healed = replace_node(seed, trouble);
        assert!((100..=110).contains(&healed.read_percent), "{healed:?}");
        assert_eq!(healed.decodes.len(), NODES * CORES, "{healed:?}");
        let busiest_core = healed.decodes.values().max().unwrap();
        assert!(*busiest_core <= OBJECTS / 5, "{healed:?}");
        assert!((0..NODES).all(|node| healed.decodes_on(node) <= OBJECTS * 2 / 5), "{healed:?}");
    }
}

#[test]
#[ignore = "slow"]
fn a_node_that_dies_or_hangs_costs_only_the_decodes_in_flight() {
    for (seed, trouble) in [(1, Trouble::Dies), (2, Trouble::Hangs), (3, Trouble::Hangs)] {
        let healed = replace_node(seed, trouble);
        assert!(healed.read_percent <= 115, "{healed:?}");
        assert!((1..NODES).all(|node| healed.decodes_on(node) >= OBJECTS / 6), "{healed:?}");
    }
}

#[test]
fn the_other_nodes_take_the_share_of_one_with_an_older_release() {
    let healed = replace_node(1, Trouble::OlderRelease);
    assert!(healed.read_percent <= 110, "{healed:?}");
    assert_eq!(healed.decodes_on(0), 0);
    assert!((1..NODES).all(|node| healed.decodes_on(node) >= OBJECTS / 6), "{healed:?}");
}
