//! Runs whose faults stay within the contract of `docs/reference/guarantees.md`. Clients never
//! retry, and any failed or overdue request fails the seed.
//!
//! Nodes use the production peer connections and timers, over links of limited bandwidth.

pub mod checked_restarts;
mod clients;
pub mod contention;
pub mod lost_drives;
pub mod node_faults;
mod requests;

use std::rc::Rc;

use basalt_engine::level::FeatureLevel;
use basalt_engine::sim::Prng;
use basalt_store::{Versioning, VersioningExclusions};

use crate::mailbox::Tamper;
use crate::scripted::{BUCKET, ScriptedCluster, Setting, tell};
use crate::{LINKS_STAND, OptionsReporter, Ran};

/// The bandwidth of each healthy connection, in bytes per second.
const BANDWIDTH: u64 = 100_000_000;

/// Nodes, erasure sets, and the drives and parity of each set.
type Shape = (usize, usize, usize, u8);

/// 4x4, 4x1, 3x2, 8x1, 8x2 and 6x8 with their default parity, 3x1, and 4x4 with `EC:8`.
const SHAPES: [Shape; 9] = [
    (4, 1, 16, 4),
    (4, 1, 4, 2),
    (3, 1, 6, 3),
    (8, 1, 8, 4),
    (4, 1, 16, 4),
    (8, 1, 16, 4),
    (6, 3, 16, 4),
    (3, 1, 3, 1),
    (4, 1, 16, 8),
];

/// Runs `script` on the shape that the seed selects. Every second bucket keeps versions.
fn run_on_shape(
    seed: u64,
    shapes: &[Shape],
    tamper: Option<Rc<dyn Tamper>>,
    script: impl AsyncFnOnce(&ScriptedCluster, Prng) -> Ran + 'static,
) -> Ran {
    let mut prng = Prng::new(seed ^ 0xc047_0000);
    let shape @ (nodes, sets, drives, parity) = shapes[(seed % shapes.len() as u64) as usize];
    let (cores, is_node_by_node, is_versioned) = (1 + prng.index(2), prng.coin(), prng.coin());
    let _reporter = OptionsReporter(format!(
        "shape {shape:?}, {cores} cores, node by node: {is_node_by_node}, versioned: {is_versioned}"
    ));
    let setting = Setting {
        nodes,
        cores,
        sets,
        drives,
        parity,
        is_node_by_node,
        tamper,
        frames: true,
        segments: 1_000,
        admitted_bytes_max: 256 << 20,
        mends: false,
        first_level: FeatureLevel::NEWEST,
        ..Setting::default()
    };
    tell(seed, setting, async move |cluster| {
        let streams = &cluster.machine.wires.fleet.network.streams;
        (0..nodes).for_each(|node| streams.limit_bandwidth(node, BANDWIDTH));
        cluster.pass(LINKS_STAND).await;
        if is_versioned {
            let (buckets, none) = (cluster.store().buckets(), VersioningExclusions::default());
            let enabled = buckets.set_versioning(BUCKET, Versioning::Enabled, none).await;
            enabled.expect("a healthy cluster enables versioning");
        }
        script(cluster, prng).await
    })
}
