//! `cargo xtask upgrade`: four nodes of the released server are replaced by this one under load,
//! first to last, as docs/operating/upgrades.md describes. No request may fail ([`load`]), and
//! nothing may be lost or come back.
//!
//! The upgrade advances when the writers have run every kind of operation in the current state, not
//! after a fixed time.
//!
//! Releases 0.4.0 and 0.3.0 are also upgraded on four nodes of four drives with TLS, with large [`transfers`] in flight,
//! the latter once with each [`Remedy`].
//!
//! From the first release, one node is also rolled back, and the drives must keep format 1 until the last node is upgraded.

mod balancer;
mod load;
mod parity;
pub(crate) mod released;
mod transfers;

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Args;

use self::balancer::Balancer;
use self::load::{ROUND, Writer};
use self::released::{FIRST, NEEDS_REMEDIES, RELEASES};
use self::transfers::Transfers;
use crate::chaos::Ground;
use crate::fleet::{Fleet, Shape};
use crate::verdict::Verdict;
use crate::{command, random, server};

const SHAPE: Shape = Shape { nodes: 4, drives: 1, parity: 2 };
const LARGE_SHAPE: Shape = Shape { nodes: 4, drives: 4, parity: 4 };
const WRITERS: usize = 3;
/// A step that takes longer counts as hung.
const LIMIT: Duration = Duration::from_secs(180);

/// How the manual keeps nodes of 0.3.0 from failing the writes that are in flight when another node stops.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Remedy {
    /// See [`parity`].
    RaisedParity,
    /// Only upgraded nodes get requests while a node stops.
    PausedWrites,
    /// Later releases need none.
    Unneeded,
}

#[derive(Args)]
pub(crate) struct Options {
    /// The server to upgrade to; by default it is built from this repository
    #[arg(long, value_name = "PROGRAM")]
    server: Option<PathBuf>,
    /// The release to upgrade from
    #[arg(long, value_name = "COMMIT", default_value = RELEASES[0], value_parser = RELEASES)]
    release: String,
    /// The server of that release; by default it is built from the history of this repository
    #[arg(long, value_name = "PROGRAM")]
    from: Option<PathBuf>,
    /// Build the released server, and run nothing
    #[arg(long, conflicts_with = "from")]
    build_only: bool,
    /// Seed for the writers' random choices
    #[arg(long)]
    seed: Option<u64>,
}

pub(crate) fn run(options: &Options) -> Result<Verdict> {
    let old = match &options.from {
        Some(program) => server::program(Some(program))?,
        None => released::build(&options.release)?,
    };
    if options.build_only {
        return Ok(Verdict::of(true));
    }
    let new = server::program(options.server.as_deref())?;
    let programs = Programs { old: &old, new: &new, is_from_first: options.release == FIRST };
    let seed = options.seed.unwrap_or_else(random::fresh_seed);
    println!("seed {seed}");
    fs::create_dir_all(command::target()).context("the folder for scratch")?;
    let mut folder = tempfile::Builder::new().prefix("upgrade-").tempdir_in(command::target())?;
    let mut fleet = Fleet::new(&old, folder.path(), SHAPE, Ground::prepare(SHAPE.nodes)?)?;
    let mut verdict = Verdict::default();
    verdict.check("an upgrade under load", upgrade(&mut fleet, programs, seed, None));
    if verdict.is_success() && programs.is_from_first {
        verdict.check("the released server refuses the new format", refusal(&mut fleet, &old));
    }
    drop(fleet);
    let remedies: &[Remedy] = match options.release.as_str() {
        NEEDS_REMEDIES => &[Remedy::RaisedParity, Remedy::PausedWrites],
        release if release == RELEASES[0] => &[Remedy::Unneeded],
        _ => &[],
    };
    for &remedy in remedies {
        let place = folder.path().join(format!("{remedy:?}"));
        let mut fleet =
            Fleet::new(&old, &place, LARGE_SHAPE, Ground::of_ports(LARGE_SHAPE.nodes)?)?;
        fleet.secure()?;
        // The variable for the parity would override the stored setting.
        fleet.launches.iter_mut().for_each(|launch| launch.environment.clear());
        let outcome = upgrade(&mut fleet, programs, seed, Some(remedy));
        verdict.check(&format!("{LARGE_SHAPE} with TLS and large transfers, {remedy:?}"), outcome);
    }
    if !verdict.is_success() {
        folder.disable_cleanup(true);
        println!("logs are in {}; to run it again, add --seed {seed}", folder.path().display());
    }
    println!("{verdict}");
    Ok(verdict)
}

fn upgrade(
    fleet: &mut Fleet,
    programs: Programs<'_>,
    seed: u64,
    remedy: Option<Remedy>,
) -> Result<String> {
    start_all(fleet)?;
    let transfers = remedy.map(|_| Transfers::prepare(&fleet.launches[0])).transpose()?;
    if remedy == Some(Remedy::RaisedParity) {
        parity::raise(programs.new, &fleet.launches[0])?;
    }
    let balancer = Balancer::new(&fleet.launches, programs.is_from_first);
    load::create_buckets(&balancer)?;

    let mut writers: Vec<Writer<'_>> =
        (0..WRITERS as u64).map(|number| Writer::new(&balancer, seed, number)).collect();
    let pauses = remedy == Some(Remedy::PausedWrites);
    let story = &Story {
        balancer: &balancer,
        transfers,
        pauses,
        steps: Default::default(),
        is_over: false.into(),
    };
    thread::scope(|scope| {
        let writing = writers.iter_mut().zip(&story.steps);
        let writing: Vec<_> = writing
            .map(|(writer, steps)| scope.spawn(move || story.write(writer, steps)))
            .collect();
        let outcome = story.tell(fleet, programs);
        story.is_over.store(true, SeqCst);
        writing
            .into_iter()
            .try_for_each(|writer| writer.join().expect("it did not panic"))
            .and(outcome)
    })?;
    let requests = balancer.requests.load(SeqCst);

    fleet.settle(LIMIT)?;
    if remedy == Some(Remedy::RaisedParity) {
        parity::restore(programs.new, &fleet.launches[0])?;
    }
    writers.iter_mut().try_for_each(Writer::read_everything)?;
    fleet.kill(fleet.nodes())?;
    start_all(fleet)?;
    writers.iter_mut().try_for_each(Writer::read_everything).context("after a restart")?;
    let again = balancer.sent_again.load(SeqCst);
    // Each writer may be caught once by each node that stops; anything more is another fault.
    ensure!(again <= (WRITERS * programs.changes().len()) as u64, "{again} writes were refused");
    Ok(format!("{requests} requests, none failed; {again} sent again to the released server"))
}

#[derive(Clone, Copy)]
struct Programs<'a> {
    old: &'a Path,
    new: &'a Path,
    /// Whether the old server is a format 1 build.
    is_from_first: bool,
}

impl Programs<'_> {
    /// Which node is restarted, and whether with the old program. Rollback is guaranteed only to
    /// format 1 builds.
    fn changes(self) -> &'static [(usize, bool)] {
        if self.is_from_first {
            &[(0, false), (1, false), (0, true), (0, false), (2, false), (3, false)]
        } else {
            &[(0, false), (1, false), (2, false), (3, false)]
        }
    }
}

fn start_all(fleet: &mut Fleet) -> Result<()> {
    fleet.start(fleet.nodes())?;
    fleet.await_ready(LIMIT)?;
    fleet.await_whole(LIMIT).map(drop)
}

/// What the operator and the writers share.
struct Story<'a> {
    balancer: &'a Balancer,
    transfers: Option<Transfers>,
    /// Whether the released nodes get no requests while a node stops.
    pauses: bool,
    /// The number of steps that each writer has done.
    steps: [AtomicU64; WRITERS],
    is_over: AtomicBool,
}

impl Story<'_> {
    fn write(&self, writer: &mut Writer<'_>, steps: &AtomicU64) -> Result<()> {
        while !self.is_over.load(SeqCst) {
            writer.step(steps.load(SeqCst)).inspect_err(|_| self.is_over.store(true, SeqCst))?;
            steps.fetch_add(1, SeqCst);
        }
        Ok(())
    }

    fn tell(&self, fleet: &mut Fleet, programs: Programs<'_>) -> Result<()> {
        self.await_round()?;
        for &(node, is_old) in programs.changes() {
            let name = if is_old { "the released server" } else { "this one" };
            println!("node {} goes over to {name}", node + 1);
            let mut client = fleet.launches[node].client(LIMIT);
            self.await_that("the node can be done without", || {
                let answer = client.probe("/minio/health/cluster?maintenance=true");
                Ok(answer.is_ok_and(|answer| answer.status == 200))
            })?;
            drop(client);
            self.balancer.set_serving(node, false);
            let mut others = fleet.launches.clone();
            others.remove(node);
            others.retain(|launch| !self.pauses || launch.program == programs.new);
            let mut restart = || self.restart(fleet, programs, (node, is_old));
            match &self.transfers {
                Some(transfers) => transfers.during(&others, restart)?,
                None => restart()?,
            }
        }
        self.await_that("all drives have format 9", || all_have_format(fleet, 9))?;
        self.await_round()?;
        fleet.ensure_alive()
    }

    fn restart(
        &self,
        fleet: &mut Fleet,
        programs: Programs<'_>,
        (node, is_old): (usize, bool),
    ) -> Result<()> {
        let pause = self.pauses.then(|| self.balancer.pause_released());
        fleet.stop([node])?;
        drop(pause);
        self.await_round()?;
        if programs.is_from_first {
            ensure!(all_have_format(fleet, 1)?, "a drive left format 1 before the last node came");
        }
        fleet.launches[node].program = if is_old { programs.old } else { programs.new }.to_owned();
        self.balancer.set_released(node, is_old);
        fleet.start([node])?;
        fleet.await_ready(LIMIT)?;
        self.balancer.set_serving(node, true);
        fleet.await_whole(LIMIT)?;
        self.await_round()
    }

    fn await_round(&self) -> Result<()> {
        let goals = self.steps.each_ref().map(|steps| steps.load(SeqCst) + ROUND);
        let are_reached =
            || Ok(self.steps.iter().zip(goals).all(|(steps, goal)| steps.load(SeqCst) > goal));
        self.await_that("the writers have done everything once more", are_reached)
    }

    fn await_that(&self, what: &str, mut is_so: impl FnMut() -> Result<bool>) -> Result<()> {
        let start = Instant::now();
        while !is_so()? {
            ensure!(!self.is_over.load(SeqCst), "a writer has failed");
            ensure!(start.elapsed() < LIMIT, "waited in vain until {what}");
            thread::sleep(Duration::from_millis(50));
        }
        Ok(())
    }
}

fn data_file(fleet: &Fleet, node: usize, drive: usize) -> PathBuf {
    fleet.drive(node, drive).join("basalt.data")
}

/// Whether all drives have `format` in every copy of their superblocks (docs/internals/format.md).
fn all_have_format(fleet: &Fleet, format: u16) -> Result<bool> {
    let drives_of = |node| (0..fleet.shape.drives).map(move |drive| data_file(fleet, node, drive));
    for path in fleet.nodes().flat_map(drives_of) {
        let file = File::open(path)?;
        for block in [0, 64, 128, 192] {
            let mut stored = [0; 2];
            file.read_exact_at(&mut stored, block * 4096 + 8)?;
            if u16::from_le_bytes(stored) != format {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

/// Rolls a node back too late. It must report why it cannot start, exit, and write nothing.
fn refusal(fleet: &mut Fleet, old: &Path) -> Result<String> {
    fleet.stop([0])?;
    fleet.launches[0].program = old.to_owned();
    let written = || fs::metadata(data_file(fleet, 0, 0))?.modified();
    let before = written()?;
    let mut server = fleet.launches[0].start()?;
    server.await_line(0, &["basalt.data-holds-your-objects.txt"], LIMIT)?;
    ensure!(!server.await_end(LIMIT)?.success(), "it ended as if all were well");
    ensure!(written()? == before, "it wrote to the drive");
    Ok(String::new())
}
