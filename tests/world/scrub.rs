//! A node is cut off or killed, and its drive has bit rot. Its scrub must finish a pass without peers, and
//! harm no object. Scrubbing is then disabled, so the findings of that one pass must lead to healing.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use basalt_cluster::runner::{self, Runner};
use basalt_engine::drive::ScrubRate;
use basalt_engine::level::FeatureLevel;
use basalt_engine::seam::Spawn;
use basalt_engine::sim::Prng;
use basalt_engine::units::BLOCK_BYTES;

use super::bit_rot::{payload_blocks, what_is_wrong};
use super::node::Machine;
use super::node_failure::{self, DETECTION, Failure};
use super::scripted::{ScriptedCluster, Setting, tell};
use super::{Ran, processes};

const NODES: usize = 4;
/// The objects' keys and part counts. No record references the parts of the largest one directly,
/// so the drive needs its peers to find their object.
const OBJECTS: [(&str, u32); 4] = [("one", 1), ("other", 1), ("few", 3), ("many", 24)];
const BYTES: usize = 140_000;
const ROTTEN_BITS: usize = 12;
/// The scrub rate, with a much shorter pass than production's week.
const RATE: ScrubRate = ScrubRate { bytes_per_second: 64 << 20, pass: Duration::from_secs(20) };
const WORK_MAX: Duration = Duration::from_secs(180);

pub fn run(seed: u64) -> Ran {
    let mut prng = Prng::new(seed);
    let (frames, first_level) = (prng.coin(), FeatureLevel::NEWEST);
    let setting = Setting { nodes: NODES, frames, first_level, ..Setting::default() };
    tell(seed, setting, async move |cluster| {
        let (shared, world) = (&cluster.shared, &cluster.world);
        for (key, parts) in OBJECTS {
            match parts {
                1 => cluster.put(key, BYTES).await.expect("no fault yet"),
                _ => cluster.upload(key, parts, BYTES).await,
            }
        }
        // Restart without the background scrub and drive comparison, so that only the scrub started
        // below can find the corruption.
        let machine = &Machine { mends: false, ..cluster.machine.clone() };
        (0..NODES).for_each(|node| processes::kill(machine, shared, node, false));
        cluster.start(machine).await;
        await_health(cluster).await;

        let node = prng.index(NODES);
        let disk = machine.places[0][node].disk().expect("it was formatted");
        let blocks = payload_blocks(world, &disk).await.expect("the drive is healthy");
        for _ in 0..ROTTEN_BITS {
            disk.rot(blocks[prng.index(blocks.len())], prng.index(BLOCK_BYTES * 8));
        }
        let failure = node_failure::fail(machine, shared, world, node);
        cluster.pass(DETECTION).await;
        if failure == Failure::Killed {
            node_failure::recover(machine, shared, world).await;
        }
        scrub_once(cluster, node).await;
        cluster.pass(WORK_MAX).await;
        read_all(cluster, (node + 1) % NODES).await;

        node_failure::recover(machine, shared, world).await;
        cluster.pass(DETECTION).await;
        await_health(cluster).await;
        read_all(cluster, node).await;
        cluster.ran(1)
    })
}

async fn scrub_once(cluster: &ScriptedCluster, node: usize) {
    let node = cluster.shared.serving()[node].clone();
    let (core, drive) = node.hosts.values().next().expect("each node has one drive");
    let (runner, rate) = (Runner::new(core.clone()), Rc::new(Cell::new(Some(RATE))));
    let current = Rc::clone(&rate);
    let setting = runner::Setting::new(move || current.get());
    core.spawn(drive.clone().scrub(&runner, node.stores[0].for_records(), setting));
    let progress = || runner.statuses()[0].progress;
    cluster.await_work("the scrub", WORK_MAX, async || progress().last_pass.is_some()).await;
    assert!(progress().processed > 0, "the scrub has found no corrupt shard");
    rate.set(None);
}

/// Waits until every record is settled and every shard is intact.
async fn await_health(cluster: &ScriptedCluster) {
    let is_healthy = async || {
        let wrong = what_is_wrong(&cluster.world, &cluster.machine, &cluster.shared).await;
        tracing::debug!(?wrong, "waiting for healing");
        wrong.is_empty()
    };
    cluster.await_work("healing", WORK_MAX, is_healthy).await;
}

async fn read_all(cluster: &ScriptedCluster, node: usize) {
    let store = cluster.shared.serving()[node].stores[0].clone();
    for (key, parts) in OBJECTS {
        assert_eq!(ScriptedCluster::read_on(&store, key, parts, BYTES).await, Ok(()), "{key}");
    }
}
