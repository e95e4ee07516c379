//! Overwrites on four nodes whose drives stay 90 % full, while one node at a time loses power or is
//! cut off one way. No request may fail.

use std::cell::Cell;
use std::time::Duration;

use basalt_engine::request::{Reply, Request};
use basalt_engine::seam::Random;
use basalt_engine::subset::DriveSet;
use basalt_engine::units::SetIndex;
use futures_util::future::{join, join_all};

use super::processes;
use super::scripted::{ScriptedCluster, Setting, tell};

const CLIENTS: usize = 4;
const FAULTS: usize = 3;
const SECOND: Duration = Duration::from_secs(1);

pub fn run(seed: u64) {
    let setting = Setting { nodes: 4, segments: 48, ..Setting::default() };
    tell(seed, setting, async move |cluster| {
        let size_of = |key: usize| 1 + key * 7919 % [60_000, 300_000][seed as usize % 2];
        let put = async |key: usize| {
            let written = cluster.put(&key.to_string(), size_of(key)).await;
            assert_eq!(written, Ok(()), "at {} %", fill_percent(cluster).await);
        };
        let mut keys = 0;
        while fill_percent(cluster).await < 90 {
            put(keys).await;
            keys += 1;
        }
        // Objects take twice the space while a node is offline, so clients write less then.
        let pause = Cell::new(Some(SECOND));
        let client = async |number| {
            while let Some(pause) = pause.get() {
                put(cluster.world.random_u64() as usize % (keys / CLIENTS) * CLIENTS + number)
                    .await;
                cluster.pass(pause).await;
            }
        };
        let faults = async {
            for _ in 0..FAULTS {
                pause.set(Some(SECOND * 60 / keys as u32));
                cluster.pass(10 * SECOND).await;
                pause.set(Some(8 * SECOND));
                inject_fault(cluster).await;
            }
            pause.set(None);
        };
        join(join_all((0..CLIENTS).map(client)), faults).await;
        for key in 0..keys {
            assert_eq!(cluster.read(&key.to_string(), 1, size_of(key)).await, Ok(()), "key {key}");
        }
    });
}

/// Cuts the power of one node, or blocks its traffic to node 0, for five seconds. Node 0 is spared
/// because it serves the clients.
async fn inject_fault(cluster: &ScriptedCluster) {
    let ScriptedCluster { machine, shared, world } = cluster;
    let (node, network) = (1 + world.random_u64() as usize % 3, &machine.wires.fleet.network);
    match world.random_u64().is_multiple_of(2) {
        true => processes::kill(machine, shared, node, true),
        false => network.block((node, 0), true),
    }
    cluster.pass(5 * SECOND).await;
    network.block((node, 0), false);
    processes::launch_if_down(machine, shared, world, node);
    processes::all_serve(shared, world, 60 * SECOND).await;
    cluster.pass(10 * SECOND).await;
}

/// The used capacity of the fullest drive, in percent.
async fn fill_percent(cluster: &ScriptedCluster) -> u64 {
    let replies = cluster
        .store()
        .sets()
        .poll(SetIndex(0), DriveSet::all(4), SECOND, || Request::Status)
        .await;
    let fills = replies.into_iter().filter_map(|(_, reply)| match reply {
        Reply::Status(it) => Some((it.capacity_bytes - it.free_bytes) * 100 / it.capacity_bytes),
        _ => None,
    });
    fills.max().expect("a drive answers")
}
