//! `cargo xtask soak`: four nodes, whose fullest drive stays 90 % full, serve fast and slow clients
//! while they take turns at being killed, frozen or cut off one way. No request to another node may
//! fail, background work must go on, and memory, descriptors and dead space must level off.

mod features;
mod levels;
mod overwriter;

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Args;

use crate::chaos::{Ground, run_apart};
use crate::fleet::{Fleet, Shape};
use crate::server::{self, Launch};
use crate::slow::SlowClients;
use crate::verdict::Verdict;
use crate::volume::{Volume, drive_space};
use crate::{clients, command, random};
use features::Features;
use levels::Levels;
use overwriter::Overwriter;

const SHAPE: Shape = Shape { nodes: 4, drives: 4, parity: 4 };
/// Clients use one pair of nodes while faults hit the other.
const PAIRS: [[usize; 2]; 2] = [[0, 1], NEVER_KILLED];
/// These nodes are frozen instead, so that leaks add up in them.
const NEVER_KILLED: [usize; 2] = [2, 3];
const FULL_MINUTES: u64 = 60;
const VOLUME_BYTES: u64 = 1280 << 20;
const FILL: f64 = 0.9;
/// Every node must have a drive that is this full.
const FILL_MIN: f64 = 0.6;
const OVERWRITERS: u64 = 4;
/// The rate of each, once the drives are nearly full.
const OVERWRITE_BYTES_PER_SECOND: f64 = (2 << 20) as f64;
const SLOW_DOWNLOADS_AND_UPLOADS: (usize, usize) = (100, 30);
const SLOW_OBJECT_BYTES: usize = 7 << 20;
/// A fault lasts at least this long, and the cluster is then healthy for three times as long.
const FAULT: Duration = Duration::from_secs(20);
const LIMIT: Duration = Duration::from_secs(180);

#[derive(Args)]
pub(crate) struct Options {
    /// Length of the run, once the drives are filled
    #[arg(long, default_value_t = FULL_MINUTES)]
    minutes: u64,
    /// Test this program instead of building the server
    #[arg(long, value_name = "PROGRAM")]
    server: Option<PathBuf>,
}

pub(crate) fn run(options: &Options) -> Result<Verdict> {
    // Both may need the network, which the namespaces lack.
    let program = server::program(options.server.as_deref())?;
    clients::mc_program()?;
    if let Some(verdict) = run_apart()? {
        return Ok(verdict);
    }
    let folder = tempfile::Builder::new().prefix("soak").tempdir_in(command::target())?;
    let verdict = phase(&program, folder.path(), random::fresh_seed(), options.minutes);
    if !verdict.is_success() {
        println!("the logs are in {}", folder.keep().display());
    }
    println!("{verdict}");
    Ok(verdict)
}

/// Runs in the tool's namespaces, and faults each node at least once.
pub(crate) fn phase(program: &Path, folder: &Path, seed: u64, minutes: u64) -> Verdict {
    if File::open("/dev/loop-control").is_err() {
        println!("SKIPPED: the soak. Its small drives need loop devices: run it as root.");
        return Verdict::default();
    }
    let (mut verdict, mut levels) = (Verdict::default(), Levels::default());
    let outcome = soak(program, folder, seed, Duration::from_secs(60 * minutes), &mut levels);
    verdict.check("no request fails and background work goes on", outcome);
    levels.judge(minutes, &mut verdict);
    verdict
}

pub(crate) fn await_true(what: &str, mut is_so: impl FnMut() -> Result<bool>) -> Result<()> {
    let began = Instant::now();
    while !is_so()? {
        ensure!(began.elapsed() < LIMIT, "waited {} s in vain until {what}", LIMIT.as_secs());
        thread::sleep(Duration::from_millis(500));
    }
    Ok(())
}

/// What the overwriters share with the thread that injects faults.
#[derive(Default)]
struct Load {
    is_filled: AtomicBool,
    is_over: AtomicBool,
    live_bytes: [AtomicU64; OVERWRITERS as usize],
    written_bytes: AtomicU64,
    /// The last known [`fill_of`] each node, as the bits of an `f64`.
    fills: [AtomicU64; SHAPE.nodes],
}

impl Load {
    /// Runs `work` while the `overwriters` use the `serving` nodes.
    fn during(
        &self,
        nodes: &[Launch],
        serving: &[Launch],
        overwriters: &mut [Overwriter],
        work: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        self.is_over.store(false, Relaxed);
        thread::scope(|scope| {
            for (number, node) in nodes.iter().enumerate() {
                scope.spawn(move || self.watch_fill(number, node));
            }
            let threads =
                Vec::from_iter(overwriters.iter_mut().enumerate().map(|(number, client)| {
                    scope.spawn(move || {
                        overwrite(client, &serving[number % serving.len()], number, self)
                            .inspect_err(|_| self.is_over.store(true, Relaxed))
                    })
                }));
            let outcome = work();
            self.is_over.store(true, Relaxed);
            threads.into_iter().try_for_each(|it| it.join().expect("no client panics"))?;
            outcome
        })
    }

    /// The least and the greatest of the nodes' fills. They differ because an object that is written
    /// while some drives are slow or offline gets fewer and larger shards.
    fn fill_range(&self) -> (f64, f64) {
        let fills = self.fills.iter().map(|bits| f64::from_bits(bits.load(Relaxed)));
        fills.fold((1.0, 0.0), |(least, most), fill| (fill.min(least), fill.max(most)))
    }

    /// A node that is down keeps its last fill.
    fn watch_fill(&self, number: usize, node: &Launch) {
        while !self.is_over.load(Relaxed) {
            if let Ok(fill @ f64::MIN_POSITIVE..) = fill_of(node) {
                self.fills[number].store(fill.to_bits(), Relaxed);
            }
            thread::sleep(Duration::from_millis(250));
        }
    }
}

fn soak(
    program: &Path,
    folder: &Path,
    seed: u64,
    length: Duration,
    levels: &mut Levels,
) -> Result<String> {
    let mut fleet =
        Fleet::new(program, folder, SHAPE, Ground::prepare(SHAPE.nodes)?)?.with_both_backends(seed);
    ensure!(fleet.ground.can_be_cut(), "partitions need network namespaces");
    let mut volumes = Vec::new();
    for launch in &mut fleet.launches {
        launch.environment.extend(features::environment());
        for drive in 0..SHAPE.drives {
            volumes.push(Volume::mount(&launch.drive(drive), VOLUME_BYTES)?);
        }
    }
    fleet.start(fleet.nodes())?;
    fleet.await_ready(LIMIT)?;
    let nodes = fleet.launches.clone();
    Volume::enlarge(&volumes, &nodes[0])?;
    nodes[0].client(LIMIT).make_bucket(overwriter::BUCKET)?;
    let features =
        Features::configure(&nodes[0], &folder.join("target"), fleet.ground.own_address())?;
    let (slow, load) = (SlowClients::prepare(&nodes[0], SLOW_OBJECT_BYTES)?, Load::default());
    let overwriter = |number| Overwriter::new(&nodes[0], seed, number);
    let mut overwriters = Vec::from_iter((0..OVERWRITERS).map(overwriter));
    let (mut began, mut faults) = (None::<Instant>, 0);
    while faults < SHAPE.nodes || began.is_some_and(|began| began.elapsed() < length) {
        let serving = serving_during(faults).map(|node| nodes[node].clone());
        let fault_pair = || {
            while !load.is_filled.load(Relaxed) && !load.is_over.load(Relaxed) {
                thread::sleep(Duration::from_secs(1));
            }
            let began = *began.get_or_insert_with(Instant::now);
            for number in (faults..faults + 2).take_while(|_| !load.is_over.load(Relaxed)) {
                let fault = inject(&mut fleet, &features, number)?;
                let live: u64 = load.live_bytes.iter().map(|bytes| bytes.load(Relaxed)).sum();
                let sample = levels.sample(&fleet, &volumes, live)?;
                let (elapsed, (least, most)) = (began.elapsed().as_secs(), load.fill_range());
                let fill = format!("{:.0} to {:.0} % full", 100.0 * least, 100.0 * most);
                println!("{elapsed} of {} s: {fault}; {fill}, {sample}", length.as_secs());
                ensure!(least >= FILL_MIN, "the nodes fill too unevenly: {fill}");
            }
            Ok(())
        };
        slow.during(&serving, SLOW_DOWNLOADS_AND_UPLOADS, || {
            load.during(&nodes, &serving, &mut overwriters, fault_pair)
        })?;
        faults += 2;
    }
    for (overwriter, node) in overwriters.iter_mut().zip(nodes.iter().cycle()) {
        overwriter.verify_all(node)?;
    }
    fleet.settle(LIMIT)?;
    fleet.stop(fleet.nodes())?;
    for launch in &fleet.launches {
        let log = fs::read_to_string(launch.folder.join("server.log"))?;
        ensure!(!log.contains("panicked"), "a node panicked in {}", launch.folder.display());
    }
    let [fast, slow] =
        [&load.written_bytes, &slow.moved_bytes].map(|bytes| bytes.load(Relaxed) >> 20);
    Ok(format!(
        "{faults} faults, {fast} MiB written by fast clients, {slow} MiB moved by slow ones"
    ))
}

/// The nodes that clients use during fault `number`.
fn serving_during(number: usize) -> [usize; 2] {
    PAIRS[1 - number / 2 % 2]
}

enum Fault {
    Cut,
    Freeze,
    Kill,
}

/// Injects fault `number`, checks the background work during it, and lets the cluster heal.
fn inject(fleet: &mut Fleet, features: &Features, number: usize) -> Result<String> {
    let (node, serving, began) = (number % SHAPE.nodes, serving_during(number), Instant::now());
    let (fault, name) = match (node + number / SHAPE.nodes).is_multiple_of(2) {
        true => (Fault::Cut, "cut off one way"),
        false if NEVER_KILLED.contains(&node) => (Fault::Freeze, "frozen"),
        false => (Fault::Kill, "killed"),
    };
    let name = format!("node {} {name}", node + 1);
    match fault {
        Fault::Cut => serving.iter().try_for_each(|to| fleet.ground.cut(node, *to))?,
        Fault::Freeze => fleet.server(node).signal("-STOP")?,
        Fault::Kill => fleet.kill([node])?,
    }
    features.check(number, serving.map(|node| &fleet.launches[node])).context(name.clone())?;
    thread::sleep(FAULT.saturating_sub(began.elapsed()));
    match fault {
        Fault::Cut => fleet.ground.heal()?,
        Fault::Freeze => fleet.server(node).signal("-CONT")?,
        Fault::Kill => fleet.start([node])?,
    }
    thread::sleep(3 * FAULT);
    fleet.await_healed(SLOW_DOWNLOADS_AND_UPLOADS.1, LIMIT).context(name.clone())?;
    fleet.ensure_alive()?;
    Ok(name)
}

/// The share of its announced capacity that the node's fullest drive uses.
fn fill_of(node: &Launch) -> Result<f64> {
    Ok(drive_space(node)?.iter().map(|(total, used)| used / total).fold(0.0, f64::max))
}

/// Keeps the fullest drive at [`FILL`] while it overwrites.
fn overwrite(client: &mut Overwriter, node: &Launch, number: usize, load: &Load) -> Result<()> {
    client.connect_to(node);
    while !load.is_over.load(Relaxed) {
        let (fill, began) = (fill_of(node)?.max(load.fill_range().1), Instant::now());
        load.is_filled.fetch_or(fill >= FILL, Relaxed);
        if fill > FILL + 0.01 {
            client.delete_newest()?;
            client.delete_newest()?;
        }
        let written = client.put(fill < FILL)? + client.put(fill < FILL - 0.02)?;
        load.written_bytes.fetch_add(written, Relaxed);
        load.live_bytes[number].store(client.live_bytes(), Relaxed);
        if fill > FILL - 0.08 {
            client.verify_one()?;
            let due = Duration::from_secs_f64(written as f64 / OVERWRITE_BYTES_PER_SECOND);
            thread::sleep(due.saturating_sub(began.elapsed()));
        }
    }
    Ok(())
}
