//! Fault injection. Faults and their times are drawn from the seed, within an erasure set's fault
//! tolerance.
//!
//! One or all nodes can be killed, paused, partitioned and restarted any number of times, since all
//! their durable state is on their drives.
//!
//! Crashes, power cuts, pauses and temporary outages may hit any drive at any time. A fault that
//! destroys a drive's contents may come at any time too, but hits one drive of a set: that is what
//! the acknowledgement of a PUT promises to survive. A write that is not acknowledged yet may be
//! lost with it; see [`super::invariants`]. Once everything is settled, as many drives of a set as
//! it has parity are damaged at once ([`harm_settled`]).

mod disks;

use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::seam::Clock;
use basalt_engine::sim::{Prng, SimDisk, SimRuntime, WallSkew};
use basalt_engine::units::{BLOCK_BYTES, DriveIndex, SetIndex};

use super::bit_rot::payload_blocks;
use super::clients::Shared;
use super::mailbox::{Wire, Wires};
use super::node::{JOURNAL_START, Machine, SEGMENTS_START};
use super::scripted::ScriptedCluster;
use super::streams::Weather;
use super::{LINKS_STAND, processes};

pub use self::disks::harm_settled;

/// The kinds of injected fault.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// All nodes lose power.
    PowerCut,
    Kill,
    Unplug,
    Hang,
    FlushFailure,
    WriteError,
    /// Blocks of payload cannot be read.
    Unreadable,
    /// Bits of payload change.
    Rot,
    /// The drive is replaced by an empty one.
    Exchange,
    /// The drive is overwritten with foreign files.
    Overwrite,
    /// Messages are lost for a while.
    Loss,
    /// A write to a segment is acknowledged and never lands, or lands elsewhere.
    LostWrite,
    MisdirectedWrite,
    /// A write to the journal is acknowledged and never lands.
    LostJournalWrite,
    /// Bits flip in a journal block that is at least a few seconds old.
    JournalRot,
    /// Bits change in a copy of the superblock.
    SuperblockRot,
    /// Wall clocks jump and drift independently.
    Clocks,
    /// One node loses power, or is killed, and restarts later.
    PowerCutOne,
    KillOne,
    /// One node is stopped for up to half a minute.
    Pause,
    /// One node is stopped for minutes, which exceeds the grace period for orphans.
    Standstill,
    /// Storage calls of one drive hang until all faults are cleared.
    Stuck,
    /// Traffic between two nodes is blocked in one or both directions.
    Partition,
    /// A node's inbound traffic, outbound traffic, or both are blocked.
    Isolate,
    /// Connections between two nodes break.
    CutLink,
    /// Traffic between two nodes is delayed.
    SlowLink,
    /// Any number of drives of a set temporarily return corrupt data.
    Misread,
    /// Nodes restart before some drives of a set are mounted. Those drives appear later, intact.
    LateMounts,
}

impl Fault {
    pub const ALL: [Self; 17] = [
        Self::PowerCut,
        Self::Kill,
        Self::Unplug,
        Self::Hang,
        Self::FlushFailure,
        Self::WriteError,
        Self::Unreadable,
        Self::Rot,
        Self::Exchange,
        Self::Overwrite,
        Self::Loss,
        Self::LostWrite,
        Self::MisdirectedWrite,
        Self::LostJournalWrite,
        Self::JournalRot,
        Self::SuperblockRot,
        Self::Clocks,
    ];

    /// The faults that need several nodes.
    pub const OF_CLUSTERS: [Self; 7] = [
        Self::PowerCutOne,
        Self::KillOne,
        Self::Pause,
        Self::Partition,
        Self::Isolate,
        Self::CutLink,
        Self::SlowLink,
    ];
}

/// The longest that a node is paused.
const PAUSE_MAX: Duration = Duration::from_secs(30);
const STANDSTILL_MAX: Duration = Duration::from_secs(240);
/// After the faults are cleared, all nodes must serve within this time.
const START_MAX: Duration = Duration::from_secs(60);

pub struct Nemesis {
    pub runtime: SimRuntime,
    pub prng: Prng,
    pub machine: Machine,
    pub shared: Rc<Shared>,
    pub faults: Vec<Fault>,
    pub interval: Duration,
    /// The position of the one drive in each set that may lose its data.
    pub victims: Vec<usize>,
    /// Whether a `Misread` fault is active.
    pub misreads: Rc<Cell<bool>>,
}

impl Nemesis {
    /// A nemesis without faults, which only starts the nodes.
    pub fn idle(story: &ScriptedCluster, prng: Prng) -> Self {
        Self {
            runtime: story.world.clone(),
            prng,
            machine: story.machine.clone(),
            shared: story.shared.clone(),
            faults: Vec::new(),
            interval: Duration::ZERO,
            victims: Vec::new(),
            misreads: Rc::default(),
        }
    }

    /// Injects `count` faults, then clears all of them.
    pub async fn run(mut self, count: usize) {
        for _ in 0..count {
            let pause = self.prng.duration(self.interval / 4..self.interval * 2);
            self.runtime.sleep(pause).await;
            if self.faults.is_empty() {
                continue;
            }
            let fault = self.faults[self.prng.index(self.faults.len())];
            tracing::info!(now_us = self.runtime.now().0 / 1000, ?fault, "strike");
            self.shared.strikes.set(self.shared.strikes.get() + 1);
            self.strike(fault).await;
        }
        self.heal().await;
    }

    pub(super) async fn strike(&mut self, fault: Fault) {
        let set = self.prng.index(self.machine.places.len());
        let drives = self.machine.places[set].len();
        let any = self.prng.index(drives);
        let victim = self.victims[set];
        let place = self.machine.places[set][any].clone();
        let (short, long) = (Duration::from_millis(20), Duration::from_secs(8));
        match fault {
            Fault::PowerCut | Fault::Kill => self.crash(fault == Fault::PowerCut).await,
            Fault::PowerCutOne | Fault::KillOne => {
                let node = self.prng.index(self.machine.nodes());
                self.fell(node, fault == Fault::PowerCutOne);
            }
            Fault::Pause => {
                let node = self.prng.index(self.machine.nodes());
                let most = [long, PAUSE_MAX][self.prng.index(2)];
                let pause = self.prng.duration(short..most);
                processes::pause(&self.machine, &self.runtime, node, pause);
            }
            Fault::Standstill => {
                let node = self.prng.index(self.machine.nodes());
                let pause = self.prng.duration(PAUSE_MAX..STANDSTILL_MAX);
                processes::pause(&self.machine, &self.runtime, node, pause);
            }
            Fault::Partition | Fault::Isolate | Fault::CutLink | Fault::SlowLink => {
                self.strike_network(fault);
            }
            Fault::Unplug => {
                place.unplug();
                let pause = self.prng.duration(short..long);
                self.later(pause, move || place.plug_in());
            }
            Fault::Hang => {
                let Some(disk) = place.disk() else { return };
                disk.stall();
                let pause = self.prng.duration(short..long);
                self.later(pause, move || disk.release());
            }
            Fault::Stuck => {
                let place = &self.machine.places[set][victim];
                place.disk().iter().for_each(SimDisk::stall);
            }
            Fault::FlushFailure => {
                if let Some(disk) = place.disk() {
                    disk.fail_flushes(1);
                }
            }
            Fault::WriteError => {
                let Some(disk) = place.disk() else { return };
                disk.make_unwritable(JOURNAL_START..SEGMENTS_START + 20 * 288);
                let pause = self.prng.duration(short..Duration::from_secs(1));
                self.later(pause, move || disk.make_writable());
            }
            Fault::Unreadable | Fault::Rot => {
                if drives == 1 {
                    return;
                }
                let place = self.machine.places[set][victim].clone();
                if let Some(disk) = place.disk() {
                    self.spoil(&disk, fault == Fault::Rot);
                }
            }
            Fault::LostWrite
            | Fault::MisdirectedWrite
            | Fault::JournalRot
            | Fault::SuperblockRot => {
                let place = &self.machine.places[set][victim];
                if let Some(disk) = place.disk().filter(|_| drives > 1) {
                    self.harm(&disk, fault, self.machine.node_of(set, victim));
                }
            }
            Fault::LostJournalWrite => {
                if drives > 1 {
                    self.lose_journal_write(&self.machine.places[set][victim]);
                }
            }
            Fault::Clocks => self.set_clocks(),
            Fault::Exchange | Fault::Overwrite => self.destroy(set, victim, fault),
            Fault::LateMounts => self.mount_late(set).await,
            Fault::Misread => self.misread(set).await,
            Fault::Loss => {
                let ppm = [1_000, 20_000, 200_000][self.prng.index(3)];
                self.machine.wires.wire.replace_with(|wire| Wire {
                    refused_ppm: ppm,
                    request_lost_ppm: ppm,
                    reply_lost_ppm: ppm,
                    doubled_ppm: ppm,
                    ..wire.clone()
                });
                let wires = self.machine.wires.clone();
                let streams = &wires.fleet.network.streams;
                streams.weather.replace_with(|weather| Weather {
                    cut_ppm: ppm / 4,
                    flip_ppm: ppm / 4,
                    deaf_ppm: ppm,
                    ..weather.clone()
                });
                let pause = self.prng.duration(short..Duration::from_secs(3));
                self.later(pause, move || calm(&wires));
            }
        }
    }

    fn later(&self, pause: Duration, event: impl FnOnce() + 'static) {
        self.runtime.schedule(pause, event);
    }

    fn set_clocks(&mut self) {
        for core in self.shared.serving().iter().flat_map(|node| &node.cores) {
            let years = self.prng.below(20) as i64 - 10;
            let offset_ms = years * 365 * 86_400_000 + self.prng.below(86_400_000) as i64;
            let drift_ppm = self.prng.below(400_000) as i64 - 200_000;
            core.set_wall(WallSkew { offset_ms, drift_ppm });
        }
    }

    /// Undoes the `Clocks` fault, because nodes whose clocks are far apart refuse to connect to
    /// each other.
    fn set_clocks_right(&self) {
        for node in self.shared.serving().iter().filter(|_| self.machine.frames) {
            let skew = self.machine.skews[node.number];
            node.cores.iter().for_each(|core| core.set_wall(skew));
        }
    }

    fn destroy(&mut self, set: usize, drive: usize, fault: Fault) {
        if self.machine.places[set].len() == 1 {
            return;
        }
        let place = self.machine.places[set][drive].clone();
        if fault == Fault::Exchange {
            return place.empty();
        }
        place.overwrite();
        let pause = self.prng.duration(Duration::from_secs(1)..Duration::from_secs(6));
        self.later(pause, move || {
            if place.is_foreign() {
                place.exchange();
            }
        });
    }

    fn strike_network(&mut self, fault: Fault) {
        let nodes = self.machine.nodes();
        if nodes == 1 {
            return;
        }
        let one = self.prng.index(nodes);
        let other = (one + 1 + self.prng.index(nodes - 1)) % nodes;
        let network = self.machine.wires.fleet.network.clone();
        let pause = self.prng.duration(Duration::from_millis(20)..Duration::from_secs(12));
        let (to, from) = [(true, true), (true, false), (false, true)][self.prng.index(3)];
        let others: Vec<usize> = match fault {
            Fault::Isolate => network.others(one).collect(),
            _ => vec![other],
        };
        let ways = others.into_iter().flat_map(|other| {
            [(from, (one, other)), (to, (other, one))]
                .into_iter()
                .filter_map(|(struck, way)| struck.then_some(way))
        });
        let ways: Vec<_> = ways.collect();
        match fault {
            Fault::CutLink => ways.into_iter().for_each(|way| {
                network.cut(way);
                network.streams.cut(way);
            }),
            Fault::SlowLink => {
                let most = [50, 2_000][self.prng.index(2)];
                let slower = Duration::from_millis(1)..Duration::from_millis(most);
                ways.iter().for_each(|way| network.slow(*way, Some(slower.clone())));
                self.later(pause, move || ways.iter().for_each(|way| network.slow(*way, None)));
            }
            _ => {
                ways.iter().for_each(|way| network.block(*way, true));
                self.later(pause, move || {
                    ways.iter().for_each(|way| network.block(*way, false));
                });
            }
        }
    }

    /// Kills all nodes, which restart independently. Then sleeps for about as long as a restart is
    /// delayed.
    async fn crash(&mut self, power: bool) {
        for node in 0..self.machine.nodes() {
            self.fell(node, power);
        }
        let pause = self.prng.duration(Duration::from_millis(10)..Duration::from_secs(3));
        self.runtime.sleep(pause).await;
    }

    /// Simulates a transient failure of a controller, cable or memory module. The journal is
    /// spared, because a misread tail looks like the journal's real end.
    async fn misread(&mut self, set: usize) {
        if self.misreads.replace(true) {
            return;
        }
        let mut places = self.machine.places[set].clone();
        let count = 1 + self.prng.index(places.len());
        while places.len() > count {
            places.swap_remove(self.prng.index(places.len()));
        }
        let mut misread = Vec::new();
        let index_too = self.prng.coin();
        for disk in places.iter().filter_map(|place| place.disk()) {
            let bit = self.prng.index(BLOCK_BYTES * 8);
            let blocks = match index_too {
                true => {
                    disk.written_blocks().into_iter().filter(|at| *at >= SEGMENTS_START).collect()
                }
                // A drive that cannot be inspected now is spared.
                false => payload_blocks(&self.runtime, &disk).await.unwrap_or_default(),
            };
            for block in blocks.into_iter().collect::<BTreeSet<_>>() {
                disk.rot(block, bit);
                misread.push((disk.clone(), block, bit, disk.peek(block)));
            }
        }
        let most = [5, 60][self.prng.index(2)];
        let pause = self.prng.duration(Duration::from_millis(10)..Duration::from_secs(most));
        let misreads = self.misreads.clone();
        self.later(pause, move || {
            // Blocks that were overwritten meanwhile are already correct.
            let same = misread.iter().filter(|(disk, block, _, then)| *disk.peek(*block) == **then);
            same.for_each(|(disk, block, bit, _)| disk.rot(*block, *bit));
            misreads.set(false);
        });
    }

    /// Restarts one or all nodes while some of their drives in `set` are unmounted. At least one
    /// drive of the set stays mounted.
    async fn mount_late(&mut self, set: usize) {
        let nodes = self.machine.nodes();
        let only = (nodes > 1 && self.prng.coin()).then(|| self.prng.index(nodes));
        let restart = |nemesis: &mut Self| {
            let power = nemesis.prng.coin();
            for node in (0..nodes).filter(|node| only.is_none_or(|only| only == *node)) {
                processes::kill(&nemesis.machine, &nemesis.shared, node, power);
            }
        };
        restart(self);
        let places = self.machine.places[set].iter().enumerate();
        let is_there =
            |position: usize| only.is_none_or(|only| self.machine.node_of(set, position) == only);
        let there = places.filter(|(position, _)| is_there(*position));
        let mut late: Vec<_> = there.map(|(_, place)| place.clone()).collect();
        let all = late.len() == self.machine.places[set].len();
        let most = late.len() - usize::from(all);
        // A single late drive is a special case, so it is drawn half of the time.
        let count = if self.prng.coin() { most.min(1) } else { self.prng.index(most + 1) };
        while late.len() > count {
            late.swap_remove(self.prng.index(late.len()));
        }
        late.iter().for_each(|place| place.unmount());
        self.launch_all();
        let most = [2, 15, 120][self.prng.index(3)];
        let pause = self.prng.duration(Duration::from_millis(10)..Duration::from_secs(most));
        self.runtime.sleep(pause).await;
        let restarts = self.prng.coin();
        if restarts {
            restart(self);
        }
        late.iter().for_each(|place| place.mount());
        self.launch_all();
    }

    /// Kills the node, and restarts it after a random delay.
    fn fell(&mut self, node: usize, power: bool) {
        processes::kill(&self.machine, &self.shared, node, power);
        let pause = self.prng.duration(Duration::from_millis(10)..Duration::from_secs(3));
        let (machine, shared) = (self.machine.clone(), self.shared.clone());
        let (world, fleet) = (self.runtime.clone(), self.machine.wires.fleet.clone());
        let life = fleet.network.life(node);
        self.later(pause, move || {
            // The node may have been restarted and killed again meanwhile, for a longer outage.
            if fleet.network.life(node) == life {
                processes::launch_if_down(&machine, &shared, &world, node);
            }
        });
    }

    /// Formats the deployment without the sets that are added later, then stops all nodes.
    pub async fn found(&mut self) {
        let grown = self.machine.clone();
        self.machine = grown.founded();
        self.start(false).await;
        for node in 0..grown.nodes() {
            processes::kill(&grown, &self.shared, node, false);
        }
        self.machine = grown;
    }

    /// Starts all nodes. With `shaky`, nodes are killed, paused and partitioned while they start.
    pub async fn start(&mut self, shaky: bool) {
        self.launch_all();
        if shaky {
            let faults =
                [Fault::KillOne, Fault::Pause, Fault::Isolate, Fault::CutLink, Fault::Kill];
            for _ in 0..1 + self.prng.below(5) {
                let pause = Duration::from_millis([5, 100, 2_000][self.prng.index(3)]);
                let pause = self.prng.duration(Duration::ZERO..pause);
                self.runtime.sleep(pause).await;
                let fault = faults[self.prng.index(faults.len())];
                self.strike(fault).await;
            }
            self.runtime.sleep(PAUSE_MAX).await;
        }
        processes::all_serve(&self.shared, &self.runtime, START_MAX).await;
        if self.machine.nodes() > 1 {
            self.runtime.sleep(LINKS_STAND).await;
        }
    }

    fn launch_all(&self) {
        for node in 0..self.machine.nodes() {
            processes::launch_if_down(&self.machine, &self.shared, &self.runtime, node);
        }
    }

    async fn heal(&mut self) {
        while self.misreads.get() {
            self.runtime.sleep(Duration::from_secs(1)).await;
        }
        calm(&self.machine.wires);
        self.machine.wires.fleet.network.calm();
        self.set_clocks_right();
        processes::resume_all(&self.machine.wires.fleet);
        for place in self.machine.places.iter().flatten() {
            if place.is_foreign() || place.is_empty() {
                place.exchange();
            }
            place.plug_in();
            if let Some(disk) = place.disk() {
                disk.release();
                disk.make_writable();
                disk.fail_flushes(0);
                disk.clear_write_faults();
            }
        }
        self.launch_all();
        processes::all_serve(&self.shared, &self.runtime, START_MAX).await;
        if self.machine.nodes() > 1 {
            self.runtime.sleep(LINKS_STAND).await;
        }
    }
}

fn calm(wires: &Wires) {
    wires.wire.replace_with(|wire| Wire {
        refused_ppm: 0,
        request_lost_ppm: 0,
        reply_lost_ppm: 0,
        doubled_ppm: 0,
        ..wire.clone()
    });
    let weather = &wires.fleet.network.streams.weather;
    weather.replace_with(|weather| Weather {
        cut_ppm: 0,
        flip_ppm: 0,
        deaf_ppm: 0,
        ..weather.clone()
    });
}

/// Picks as many nodes as it can that may be offline together without any set losing more than
/// `most` drives. If `payload` is set, drives that may have been damaged earlier count as lost.
pub fn spared(prng: &mut Prng, machine: &Machine, most: usize, payload: bool) -> Vec<usize> {
    let is_gone = |(set, position): (SetIndex, DriveIndex), gone: &[usize]| {
        let harmed = payload && machine.place(set, position).may_fail.get();
        harmed || gone.contains(&machine.wires.fleet.spread.node(set, position))
    };
    let is_spared = |gone: &[usize]| {
        machine.places.iter().zip(0u16..).all(|(places, set)| {
            let positions = (0u8..).take(places.len()).map(|at| (SetIndex(set), DriveIndex(at)));
            positions.filter(|set_position| is_gone(*set_position, gone)).count() <= most
        })
    };
    let mut left: Vec<usize> = (0..machine.nodes()).collect();
    let mut gone = Vec::new();
    while left.len() > 1 {
        gone.push(left.swap_remove(prng.index(left.len())));
        if !is_spared(&gone) {
            gone.pop();
        }
    }
    gone
}
