//! Injects a series of faults into a cluster of 4 or 32 nodes under load: one or all nodes
//! killed, a node frozen continuously or intermittently, a one-way or two-way partition, and a
//! destroyed drive.
//!
//! After each fault is over, the cluster is healthy within [`WHOLE_LIMIT`]: every node answers, and
//! sees every drive. The nodes take turns at being faulty. Meanwhile no other fails a request or pauses
//! for longer than [`GAP_LIMIT`]. Every response is checked against the register and the chains; at the
//! end everything settles, and all data is read through every node, before and after all of them are
//! killed once more.

use std::fs;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;

use super::chain::Chains;
use super::device::Device;
use super::drives::{overwrite, remove};
use super::ground::Ground;
use crate::fleet::{Fleet, Shape};
use crate::load::register::{Register, total};
use crate::load::{Kind, Stats, Target, make_bucket, under_load};
use crate::random::Random;
use crate::verdict::Verdict;

pub(super) const FOUR_NODES: Shape = Shape { nodes: 4, drives: 4, parity: 4 };
/// Four erasure sets of 16 drives.
pub(super) const MANY_NODES: Shape = Shape { nodes: 32, drives: 2, parity: 4 };
const BUCKET: &str = "faults";
const CHAINS_BUCKET: &str = "chains";
/// The node whose last drive is on a device of its own, where there can be one.
const SLOW_NODE: usize = 0;
const KEYS: usize = 256;
const WRITERS: usize = 8;
const READERS: usize = 8;
const START_LIMIT: Duration = Duration::from_secs(60);
const WHOLE_LIMIT: Duration = Duration::from_secs(30);
const FENCE_LIMIT: Duration = Duration::from_secs(10);
const REFILL_LIMIT: Duration = Duration::from_secs(180);
const SETTLE_LIMIT: Duration = Duration::from_secs(180);
const PROGRESS_LIMIT: Duration = Duration::from_secs(20);
const GAP_LIMIT: Duration = Duration::from_secs(10);
/// The load goes on for so long when all is whole again.
const TAIL: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub(crate) enum Fault {
    /// One node is killed and restarted
    KillNode,
    /// All nodes are killed at once
    KillAll,
    /// A node is paused and resumed
    Freeze,
    /// A node is paused 90% of the time, which delays every request
    Stutter,
    /// A node's traffic to its peers is dropped
    CutOut,
    /// A node's traffic from its peers is dropped
    CutIn,
    /// A node's peer traffic is dropped in both directions
    CutOff,
    /// Two nodes do not reach each other; all others reach both
    CutPair,
    /// A drive takes a tenth of a second for each operation
    SlowDrive,
    /// A drive's directory is removed, and comes back empty
    RemoveDrive,
    /// A drive's files are overwritten, then removed
    OverwriteDrive,
}

impl Fault {
    /// As the command line has it.
    pub(crate) fn name(self) -> String {
        let value = self.to_possible_value().expect("none is hidden");
        value.get_name().to_owned()
    }

    fn needs_networks(self) -> bool {
        matches!(self, Self::CutOut | Self::CutIn | Self::CutOff | Self::CutPair)
    }

    /// What it takes is gone for good: it may strike only where nothing else is missing.
    fn destroys(self) -> bool {
        matches!(self, Self::RemoveDrive | Self::OverwriteDrive)
    }
}

/// What came of a fault.
#[derive(Debug, Default)]
struct Struck {
    what: String,
    /// Nodes that may have paused.
    hit: Vec<usize>,
    died: Vec<usize>,
    whole_after: Duration,
}

pub(crate) fn run(
    program: &Path,
    folder: &Path,
    shape: Shape,
    seed: u64,
    short: bool,
    cycles: Option<u32>,
    only: &[Fault],
) -> Verdict {
    let register = Register::new(seed, KEYS);
    let chains = Chains::new(CHAINS_BUCKET);
    let mut verdict = Verdict::default();
    let ended = (|| {
        let mut fleet = Fleet::new(program, folder, shape, Ground::prepare(shape.nodes)?)?
            .with_both_backends(seed);
        // The slow drive alone has a file system of its own.
        fleet.launches[SLOW_NODE].environment.push(("BASALT_CONFIRM", "mounts".to_owned()));
        if shape == MANY_NODES {
            for (node, launch) in fleet.launches.iter_mut().enumerate() {
                launch.environment.push(("BASALT_MEMORY", "512MiB".to_owned()));
                launch.environment.extend((node != 1).then(|| ("BASALT_CORES", "1".to_owned())));
            }
        }
        fleet.launches[1] = fleet.launches[1].clone().divided();
        let launches = fleet.launches.clone();
        let target = Target { launches: &launches, bucket: BUCKET, register: &register };
        let device =
            Device::mount(&fleet.drive(SLOW_NODE, shape.drives - 1)).inspect_err(|error| {
                println!(
                    "SKIPPED: a slow drive. It needs a loop device that can be throttled: {error:#}"
                );
            });
        let can_be = |fault: &Fault| match fault {
            Fault::SlowDrive => device.is_ok(),
            fault => !fault.needs_networks() || fleet.ground.can_be_cut(),
        };
        // Filling a drive takes longest: one has to do in the short form.
        let destroyers = [Fault::RemoveDrive, Fault::OverwriteDrive];
        let destroyer = destroyers[Random::new(seed, 9_000_001).index(2)];
        let is_wanted = |fault: &Fault| match only {
            [] => !short || !fault.destroys() || *fault == destroyer,
            only => only.contains(fault),
        };
        let faults: Vec<Fault> =
            Fault::value_variants().iter().copied().filter(is_wanted).filter(can_be).collect();
        ensure!(!faults.is_empty(), "none of these faults can be made here");
        let random = Random::new(seed, 9_000_000);
        let device = device.ok();
        let storm = Storm { fleet, device, target, chains: &chains, random, short, seed };
        storm.run(faults, cycles, &mut verdict)
    })();
    verdict.check(&format!("{shape}: everything settles, and is read through every node"), ended);
    verdict.check(
        &format!("{shape}: nothing acknowledged lost, nothing wrong"),
        register.tally.summarise(),
    );
    verdict
}

struct Storm<'a> {
    fleet: Fleet,
    /// Of the drive that can be slow; it ends after the servers.
    device: Option<Device>,
    target: Target<'a>,
    chains: &'a Chains,
    random: Random,
    short: bool,
    seed: u64,
}

impl Storm<'_> {
    fn run(
        mut self,
        mut faults: Vec<Fault>,
        cycles: Option<u32>,
        verdict: &mut Verdict,
    ) -> Result<String> {
        self.fleet.start(self.fleet.nodes())?;
        let formed = self.fleet.await_ready(START_LIMIT).context("the first start")?;
        println!("formed after {} ms", formed.as_millis());
        for bucket in [BUCKET, CHAINS_BUCKET] {
            make_bucket(&self.fleet.launches[0], bucket)?;
        }
        let cycles = cycles.unwrap_or(if self.short { faults.len() as u32 } else { 200 });
        for cycle in 0..cycles {
            let turn = cycle as usize % faults.len();
            if turn == 0 {
                self.random.shuffle(&mut faults);
            }
            let outcome = self.cycle(cycle, faults[turn]);
            let has_failed = outcome.is_err();
            verdict.check(&format!("fault {} of {cycles}, {:?}", cycle + 1, faults[turn]), outcome);
            ensure!(!has_failed, "given up after fault {}", cycle + 1);
        }
        self.end()
    }

    fn cycle(&mut self, cycle: u32, fault: Fault) -> Result<String> {
        if fault.destroys() {
            self.settle().context("before a drive is destroyed")?;
        }
        let stats = Stats::default();
        let seed = self.seed.wrapping_add(u64::from(cycle) << 32);
        let (target, chains) = (&self.target, self.chains);
        let (fleet, random, short) = (&mut self.fleet, &mut self.random, self.short);
        let device = self.device.as_ref();
        let struck = under_load(target, WRITERS, READERS, seed, &stats, || {
            chains.under_changes(target.launches, seed, &stats, || {
                await_progress(&stats)?;
                let struck = match (fault, device) {
                    (Fault::SlowDrive, Some(device)) => slow_down(fleet, device, random, short),
                    _ => strike(fleet, random, short, fault, cycle as usize % fleet.shape.nodes),
                };
                let mut struck = struck.with_context(|| format!("{fault:?}"))?;
                struck.whole_after = fleet.await_whole(WHOLE_LIMIT)?;
                thread::sleep(TAIL);
                Ok::<_, anyhow::Error>((struck, Instant::now()))
            })
        });
        let (Struck { what, hit, died, whole_after }, ended) = struck?;
        for node in died {
            target.register.node_died(node);
        }
        let (gap, paused) = stats.longest_gap(ended, |node| !hit.contains(&node));
        ensure!(
            gap < GAP_LIMIT,
            "{what}: node {} paused for {} ms; failed there: {}",
            paused + 1,
            gap.as_millis(),
            stats.causes(|node| node == paused)
        );
        let on_others = stats.causes(|node| !hit.contains(&node));
        ensure!(on_others == "none", "{what}: requests to other nodes failed: {on_others}");
        self.fleet.ensure_alive()?;
        let through = cycle as usize % self.fleet.shape.nodes;
        self.target.verify_through(through).with_context(|| format!("after {what}"))?;
        self.target.register.tally.ensure_correct()?;
        Ok(format!(
            "{what}; whole after {} ms, {} written, {} read, {} failed, others paused {} ms at most",
            whole_after.as_millis(),
            total(&stats.writes),
            total(&stats.reads),
            stats.failed(Kind::Write) + stats.failed(Kind::Read) + stats.failed(Kind::Contended),
            gap.as_millis(),
        ))
    }

    fn settle(&self) -> Result<Duration> {
        let took = self.fleet.settle(SETTLE_LIMIT)?;
        self.target.register.all_settled();
        Ok(took)
    }

    fn end(&mut self) -> Result<String> {
        let took = self.settle().context("at the end")?;
        self.target.verify_all().context("at the end")?;
        self.fleet.kill(self.fleet.nodes())?;
        for node in self.fleet.nodes() {
            self.target.register.node_died(node);
        }
        self.fleet.start(self.fleet.nodes())?;
        self.fleet.await_ready(START_LIMIT)?;
        self.settle().context("after all were killed")?;
        self.target.verify_all().context("after all were killed")?;
        let lengths = self.chains.check(&self.fleet.launches[0])?;
        Ok(format!(
            "after {} ms; {} conditional writes in chains, {} reads of them, in order",
            took.as_millis(),
            lengths.writes,
            lengths.reads
        ))
    }
}

/// A fault before anything was written would prove nothing.
fn await_progress(stats: &Stats) -> Result<()> {
    let deadline = Instant::now() + PROGRESS_LIMIT;
    while total(&stats.writes) < 2 * WRITERS as u64 {
        ensure!(Instant::now() < deadline, "nearly nothing was acknowledged");
        thread::sleep(Duration::from_millis(5));
    }
    Ok(())
}

/// Makes a fault and ends it; whether the cluster is whole again is for the caller to find out.
fn strike(
    fleet: &mut Fleet,
    random: &mut Random,
    short: bool,
    fault: Fault,
    node: usize,
) -> Result<Struck> {
    let shown = node + 1;
    match fault {
        Fault::KillNode => {
            let down = spell(random, if short { 5 } else { 12 });
            fleet.kill([node])?;
            thread::sleep(down);
            restart(fleet, random, &[node])?;
            let what = format!("node {shown} killed, down for {} ms", down.as_millis());
            Ok(Struck { what, hit: vec![node], died: vec![node], ..Struck::default() })
        }
        Fault::KillAll => {
            fleet.kill(fleet.nodes())?;
            let all: Vec<usize> = fleet.nodes().collect();
            restart(fleet, random, &all)?;
            let what = "all nodes killed".to_owned();
            Ok(Struck { what, hit: all.clone(), died: all, ..Struck::default() })
        }
        Fault::Freeze => {
            let frozen = spell(random, if short { 8 } else { 30 });
            fleet.server(node).signal("-STOP")?;
            thread::sleep(frozen);
            fleet.server(node).signal("-CONT")?;
            let what = format!("node {shown} frozen for {} ms", frozen.as_millis());
            Ok(Struck { what, hit: vec![node], ..Struck::default() })
        }
        Fault::Stutter => {
            let beats = if short { 30 } else { 60 };
            for _ in 0..beats {
                fleet.server(node).signal("-STOP")?;
                thread::sleep(Duration::from_millis(90));
                fleet.server(node).signal("-CONT")?;
                thread::sleep(Duration::from_millis(10));
            }
            let what = format!("node {shown} frozen {beats} times for 90 of 100 ms");
            Ok(Struck { what, hit: vec![node], ..Struck::default() })
        }
        Fault::CutOut | Fault::CutIn | Fault::CutOff | Fault::CutPair => {
            cut(fleet, random, short, fault, node)
        }
        Fault::SlowDrive => unreachable!("it needs a device"),
        Fault::RemoveDrive | Fault::OverwriteDrive => destroy(fleet, random, fault, node),
    }
}

/// One drive is slow for a while: slower than its node may put up with, or not.
fn slow_down(fleet: &Fleet, device: &Device, random: &mut Random, short: bool) -> Result<Struck> {
    let slow = spell(random, if short { 10 } else { 30 });
    let (node, drive) = (SLOW_NODE, fleet.shape.drives - 1);
    let server = fleet.server(node);
    let mark = server.log_mark();
    device.slow_down(server)?;
    thread::sleep(slow);
    device.speed_up()?;
    let path = fleet.drive(node, drive);
    let was_fenced = server.has_line(mark, &["drive fenced", &path.to_string_lossy()]);
    let and_fenced = if was_fenced { " and fenced" } else { "" };
    let what = format!(
        "drive {} of node {} slow{and_fenced} for {} ms",
        drive + 1,
        node + 1,
        slow.as_millis()
    );
    Ok(Struck { what, ..Struck::default() })
}

/// Longer than it takes until a link is cut, mostly.
fn spell(random: &mut Random, most_seconds: u64) -> Duration {
    Duration::from_millis(500 + random.below(most_seconds * 1000 - 500))
}

/// Starts nodes that were killed, now and then twice: the second time in the midst of their recovery.
fn restart(fleet: &mut Fleet, random: &mut Random, nodes: &[usize]) -> Result<()> {
    fleet.start(nodes.iter().copied())?;
    if random.one_in(3) {
        thread::sleep(Duration::from_millis(random.below(1000)));
        fleet.kill(nodes.iter().copied())?;
        fleet.start(nodes.iter().copied())?;
    }
    fleet.await_ready(WHOLE_LIMIT)?;
    Ok(())
}

fn cut(
    fleet: &Fleet,
    random: &mut Random,
    short: bool,
    fault: Fault,
    node: usize,
) -> Result<Struck> {
    let nodes = fleet.shape.nodes;
    let other = (node + 1 + random.index(nodes - 1)) % nodes;
    let cut_for = spell(random, if short { 8 } else { 20 });
    for peer in fleet.nodes().filter(|peer| *peer != node) {
        let is_meant = fault != Fault::CutPair || peer == other;
        if is_meant && fault != Fault::CutIn {
            fleet.ground.cut(node, peer)?;
        }
        if is_meant && fault != Fault::CutOut {
            fleet.ground.cut(peer, node)?;
        }
    }
    thread::sleep(cut_for);
    for peer in fleet.nodes().filter(|peer| *peer != node) {
        fleet.ground.reconnect(node, peer)?;
    }
    let what = match fault {
        Fault::CutOut => format!("node {} is not heard", node + 1),
        Fault::CutIn => format!("node {} hears nothing", node + 1),
        Fault::CutPair => format!("nodes {} and {} do not reach each other", node + 1, other + 1),
        _ => format!("node {} cut off", node + 1),
    };
    let what = format!("{what} for {} ms", cut_for.as_millis());
    let hit = if fault == Fault::CutPair { vec![node, other] } else { vec![node] };
    Ok(Struck { what, hit, ..Struck::default() })
}

fn destroy(fleet: &Fleet, random: &mut Random, fault: Fault, node: usize) -> Result<Struck> {
    // Where a device is mounted nothing can be removed.
    let drives = fleet.shape.drives - usize::from(node == SLOW_NODE);
    let drive = random.index(drives);
    let path = fleet.drive(node, drive);
    let shown = path.to_string_lossy();
    let server = fleet.server(node);
    let mark = server.log_mark();
    let begun = Instant::now();
    match fault {
        Fault::RemoveDrive => remove(&path)?,
        _ => overwrite(&path, random.next())?,
    }
    server.await_line(mark, &["drive fenced", &shown], FENCE_LIMIT)?;
    let fenced_after = begun.elapsed();
    if fault == Fault::OverwriteDrive {
        server.await_line(mark, &["drive stays offline", &shown], FENCE_LIMIT)?;
        remove(&path)?;
    }
    let begun = Instant::now();
    fs::create_dir(&path).context("an empty drive")?;
    server.await_line(mark, &["drive healed", &shown], REFILL_LIMIT)?;
    let what = format!(
        "drive {} of node {} destroyed, fenced after {} ms, refilled after {} ms",
        drive + 1,
        node + 1,
        fenced_after.as_millis(),
        begun.elapsed().as_millis()
    );
    Ok(Struck { what, ..Struck::default() })
}
