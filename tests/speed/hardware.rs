//! Clusters of nodes with four NVMe drives and a 100 GbE card each, coded 12+4.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use basalt_cluster::supervisor::Sizes;
use basalt_engine::level::FeatureLevel;
use basalt_engine::request::Request;
use basalt_engine::seam::Clock;
use basalt_engine::sim::{Bandwidth, Latency};
use basalt_engine::units::{DriveIndex, SetIndex};
use basalt_world::mailbox::{SimHost, Tamper};
use basalt_world::scripted::{ScriptedCluster, Setting, tell};

pub(crate) const MIB: usize = 1 << 20;
pub(crate) const MS: Duration = Duration::from_millis(1);
pub(crate) const LINK_BYTES_PER_SECOND: u64 = 12_500_000_000;
pub(crate) const DRIVE: Bandwidth =
    Bandwidth { read: 7_000_000_000, write: 3_000_000_000, overhead_bytes: 0 };
pub(crate) const DRIVES_PER_NODE: usize = 4;
/// The bytes of all shards, for each byte of an object.
pub(crate) const EXPANSION: f64 = 16.0 / 12.0;

pub(crate) fn drive() -> Latency {
    let micros = |from, to| Duration::from_micros(from)..Duration::from_micros(to);
    Latency {
        read: micros(60, 200),
        write: micros(15, 100),
        flush: micros(50, 500),
        slow_ppm: 0,
        bandwidth: Some(DRIVE),
        ..Latency::default()
    }
}

/// The memory and credit are the defaults of a node with 4 GiB for each core.
pub(crate) fn setting(nodes: usize) -> Setting {
    Setting {
        nodes,
        cores: 4,
        frames: true,
        sets: nodes * DRIVES_PER_NODE / 16,
        drives: 16,
        parity: 4,
        admitted_bytes_max: 224 << 20,
        credit_bytes: ((448 << 20) / 12 / nodes as u32).max(4 << 20),
        sizes: Sizes { memory_bytes: 1 << 30, journal_blocks: None, segment_blocks: None },
        mends: false,
        segments: 20_000,
        latency: drive(),
        has_instant_processors: true,
        first_level: FeatureLevel::NEWEST,
        ..Setting::default()
    }
}

/// Runs `story` once all nodes are connected.
pub(crate) fn run<T: 'static>(
    setting: Setting,
    story: impl AsyncFnOnce(&ScriptedCluster) -> T + 'static,
) -> T {
    let seed = std::env::var("BASALT_SEED").map_or(1, |seed| seed.parse().unwrap());
    tell(seed, setting, async move |cluster| {
        set_links(cluster, LINK_BYTES_PER_SECOND);
        cluster.pass(1_000 * MS).await;
        story(cluster).await
    })
}

pub(crate) fn set_links(cluster: &ScriptedCluster, bytes_per_second: u64) {
    for node in 0..cluster.machine.nodes() {
        cluster.machine.wires.fleet.network.install_card(node, bytes_per_second);
    }
}

/// The keys of uploads that [`Staged`] leaves out begin with this. Their shards must have one run.
pub(crate) const UNCOUNTED: &str = "uncounted";

/// Counts the bytes of large shards that reach each drive.
#[derive(Default)]
pub(crate) struct Staged(RefCell<BTreeMap<(SetIndex, DriveIndex), u64>>);

impl Staged {
    pub(crate) fn counted_in(setting: Setting) -> (Rc<Self>, Setting) {
        let staged = Rc::new(Self::default());
        (staged.clone(), Setting { tamper: Some(staged), ..setting })
    }

    pub(crate) fn on(&self, set: u16, drive: u8) -> u64 {
        self.0.borrow().get(&(SetIndex(set), DriveIndex(drive))).copied().unwrap_or(0)
    }

    pub(crate) fn on_set(&self, set: u16) -> u64 {
        (0..16).map(|drive| self.on(set, drive)).sum()
    }
}

impl Tamper for Staged {
    fn request(&self, host: &SimHost, drive: DriveIndex, request: Request) -> Request {
        match &request {
            Request::StageWhole { key, .. } if key.name().starts_with(UNCOUNTED.as_bytes()) => {}
            Request::StageWrite { buffer, .. } | Request::StageWhole { buffer, .. } => {
                let bytes = buffer.length_blocks().bytes();
                *self.0.borrow_mut().entry((host.set(), drive)).or_default() += bytes;
            }
            _ => {}
        }
        request
    }
}

/// Waits until `done` has reached `bytes`, and returns the time that this took.
pub(crate) async fn time_until(
    cluster: &ScriptedCluster,
    bytes: u64,
    done: impl Fn() -> u64,
) -> Duration {
    let began = cluster.world.now();
    while done() < bytes {
        let waited = cluster.world.now().since(began);
        assert!(waited < 120_000 * MS, "{} of {bytes} bytes", done());
        cluster.pass(MS / 5).await;
    }
    cluster.world.now().since(began)
}
