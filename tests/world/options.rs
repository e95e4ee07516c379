//! Run parameters drawn from the seed: the numbers of nodes, drives and clients, the workload and
//! the faults.

use std::rc::Rc;
use std::time::Duration;

use basalt_cluster::workers::eviction::Limits;
use basalt_engine::level::FeatureLevel;
use basalt_engine::sim::{Prng, WallSkew};
use basalt_engine::units::SetIndex;

use super::clients::{Weights, Workload};
use super::decommission::Scenario;
use super::mailbox::Wire;
use super::nemesis::Fault;
use super::node::Growth;
use super::overflow::FullSets;

/// Everything that a seed draws before a run begins.
#[derive(Clone, Debug)]
pub struct Options {
    pub nodes: usize,
    pub sets: usize,
    pub drives: usize,
    pub parity: u8,
    pub cores: usize,
    pub workload: Workload,
    pub faults: Vec<Fault>,
    pub strikes: usize,
    pub strike_interval: Duration,
    pub wire: Wire,
    pub slow_disks: bool,
    /// The capacity of a drive, in segments.
    pub segments: u64,
    /// Whether faults are also injected during the first start.
    pub shaky_start: bool,
    /// How far the wall clocks of each node are off.
    pub skews: Vec<WallSkew>,
    /// Whether nodes use the production peer connections over byte streams instead of the link
    /// model.
    pub frames: bool,
    pub growth: Growth,
    /// See [`super::processes::Spread::split`].
    pub split: Option<(SetIndex, usize)>,
    pub decommission: Option<Scenario>,
    pub reshape: Option<super::reshape::Scenario>,
    /// See [`super::node::Machine::widening_interval`].
    pub widening_interval: Option<Duration>,
    pub full_sets: Option<Rc<FullSets>>,
    /// Whether operators declare the drive of every empty location as permanently lost.
    pub hasty_operators: bool,
    pub first_level: FeatureLevel,
    /// See [`super::node::Machine::purge_pause`].
    pub purge_pause: Option<Duration>,
    pub eviction: Limits,
    /// See [`super::node::Machine::lost_after`].
    pub lost_after: Duration,
}

impl Options {
    pub fn draw(prng: &mut Prng) -> Self {
        let drives = [1, 2, 3, 4, 4, 4, 5, 6, 8, 16][prng.index(10)];
        let parity = match drives {
            1 => 0,
            2 | 3 => 1,
            4 | 5 => [1, 2, 2][prng.index(3)],
            6 | 8 => [2, 3][prng.index(2)],
            _ => 4,
        };
        let faults = match prng.below(8) {
            0 => Vec::new(),
            _ => {
                let chance = [150_000, 300_000, 600_000][prng.index(3)];
                Fault::ALL.into_iter().filter(|_| prng.chance(chance)).collect()
            }
        };
        Self {
            nodes: 1,
            sets: if drives <= 6 && prng.below(6) == 0 { 2 } else { 1 },
            drives,
            parity,
            cores: 1 + prng.index(4),
            workload: draw_workload(prng),
            faults,
            strikes: 1 + prng.index(6),
            strike_interval: Duration::from_millis([30, 300, 2_000][prng.index(3)]),
            wire: draw_wire(prng),
            slow_disks: prng.below(5) == 0,
            segments: 60,
            shaky_start: false,
            skews: vec![WallSkew::default()],
            frames: false,
            growth: Growth::default(),
            split: None,
            decommission: None,
            reshape: None,
            widening_interval: None,
            full_sets: None,
            hasty_operators: false,
            eviction: Limits::default(),
            lost_after: Duration::from_secs(20),
            first_level: [FeatureLevel::Initial, FeatureLevel::NEWEST]
                [Prng::new(prng.clone().next_u64()).index(2)],
            purge_pause: [None, Some(500), Some(500), Some(2_000), Some(2_000)]
                [prng.clone().index(5)]
            .map(Duration::from_millis),
        }
    }

    /// Makes the clients send compressible bodies to a deployment that may compress from its start.
    pub fn compress(&mut self) {
        (self.workload.is_compressible, self.first_level) = (true, FeatureLevel::NEWEST);
        self.workload.bytes_max = self.workload.bytes_max.max(700_000);
        self.workload.weights.put += 4;
        self.workload.weights.get += 4;
        self.workload.weights.multipart += 1;
        self.purge_pause.get_or_insert(Duration::from_secs(2));
    }

    /// As [`Self::draw`], for two to four nodes.
    pub fn draw_cluster(prng: &mut Prng) -> Self {
        let mut options = Self::draw(prng);
        let quiet = options.faults.is_empty();
        options.nodes = 2 + prng.index(3);
        let (drives, parity) = [
            (2, 1),
            (3, 1),
            (4, 2),
            (4, 2),
            (4, 1),
            (5, 2),
            (6, 3),
            (8, 4),
            (8, 3),
            (12, 4),
            (16, 4),
        ][prng.index(11)];
        (options.drives, options.parity) = (drives, parity);
        options.sets = if drives <= 6 && prng.below(4) == 0 { 2 } else { 1 };
        options.cores = [1, 1, 2, 3][prng.index(4)];
        if !quiet {
            let chance = [300_000, 600_000][prng.index(2)];
            let more = Fault::OF_CLUSTERS.into_iter().filter(|_| prng.chance(chance));
            options.faults.extend(more);
            options.shaky_start = prng.below(4) == 0;
        }
        let skew = |_| match prng.below(3) {
            0 => WallSkew::default(),
            _ => WallSkew {
                offset_ms: prng.below(280_000) as i64 - 140_000,
                drift_ppm: prng.below(2_000) as i64 - 1_000,
            },
        };
        options.skews = (0..options.nodes).map(skew).collect();
        options.frames = prng.below(4) == 0;
        options
    }

    /// Sets are added, and keys move to them while clients work.
    pub fn grow(&mut self, prng: &mut Prng) {
        let sets = 1 + prng.index(2);
        (self.sets, self.growth.sets) = (1 + prng.index(2) + sets, sets);
        self.growth.after = prng.duration(Duration::from_millis(1)..Duration::from_secs(8));
    }

    /// Makes clients delete and rewrite a few keys repeatedly, with purges in between.
    pub fn churn(&mut self) {
        self.purge_pause = Some(Duration::from_millis(160));
        self.workload.operations = 30;
        self.workload.keys = self.workload.keys.min(4);
        self.workload.clients = self.workload.clients.max(3);
        self.workload.pause = Duration::from_millis(300);
        self.workload.bytes_max = self.workload.bytes_max.min(70_000);
        self.workload.weights.delete = 12;
        self.strike_interval = Duration::from_secs(2);
    }

    /// Sets a fixed topology without clock skew.
    pub fn shape(&mut self, nodes: usize, sets: usize, drives: usize, parity: u8) {
        (self.nodes, self.sets, self.drives, self.parity) = (nodes, sets, drives, parity);
        self.skews = vec![WallSkew::default(); nodes];
    }
}

impl Options {
    /// The number of drives per set that may fail once every object is settled.
    pub(super) fn survivable(&self) -> usize {
        match self.workload.reduced_redundancy {
            true => self.parity.min(1).into(),
            false => self.parity.into(),
        }
    }
}

fn draw_workload(prng: &mut Prng) -> Workload {
    let mut weight = |most: u64| prng.below(most + 1);
    let weights = Weights {
        put: 4 + weight(6),
        put_conditional: weight(4),
        delete: 1 + weight(3),
        get: 3 + weight(4),
        head: weight(2),
        list: weight(2),
        multipart: weight(1),
        bucket: weight(1),
        versions: 2 * weight(2),
        copy_in_place: 2,
    };
    Workload {
        clients: 1 + prng.index(5),
        operations: 4 + prng.index(16),
        keys: [1, 2, 4, 8, 10][prng.index(5)],
        pause: Duration::from_millis([1, 20, 500][prng.index(3)]),
        bytes_max: [COPY, COPY, 70_000, 700_000, 4 << 20][prng.index(5)],
        rest_max: Duration::ZERO,
        rereads_samples: false,
        training: None,
        reads_in_groups: false,
        is_compressible: false,
        reduced_redundancy: prng.coin(),
        upload_expiry: None,
        moves_yield: prng.clone().coin(),
        weights,
    }
}

const COPY: u64 = basalt_engine::record::COPY_BYTES_MAX;

fn draw_wire(prng: &mut Prng) -> Wire {
    match prng.below(3) {
        0 => Wire::sound(),
        1 => Wire {
            delay: Duration::from_micros(1)..Duration::from_millis(2),
            slow_ppm: 10_000,
            slow: Duration::from_millis(1)..Duration::from_millis(80),
            ..Wire::sound()
        },
        _ => Wire {
            delay: Duration::from_micros(1)..Duration::from_micros(300),
            slow_ppm: 30_000,
            slow: Duration::from_millis(1)..Duration::from_secs(2),
            ..Wire::sound()
        },
    }
}
