//! The phases for degraded clusters, and the steps that they share. Each scenario gets a new cluster and two
//! buckets: one whose objects it writes itself, and one for the background load. No client retries, and in every
//! scenario nothing may be lost or wrong, and no server may panic.
//!
//! A control run leaves out the step that triggers the scenario's fault and keeps all checks. If it fails too,
//! the cause is not that fault.

mod corrupt;
pub(super) mod damage;
pub(super) mod heal;
pub(super) mod restart;
pub(super) mod restore;
mod small_drives;
pub(super) mod space;

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use self::small_drives::SmallDrives;
use super::ground::Ground;
use crate::fleet::{Fleet, Shape};
use crate::load::register::{Effect, Register, total};
use crate::load::{Kind, Stats, StopAtEnd, Target, make_bucket, under_load};
use crate::server::Launch;
use crate::verdict::Verdict;

/// The limit of every wait for a condition. A sound server needs a few seconds.
const LIMIT: Duration = Duration::from_secs(90);
const POLL: Duration = Duration::from_millis(50);
/// Keys of the background load.
const LIVE_KEYS: usize = 16;
const WRITERS: usize = 2;
const READERS: usize = 2;
/// Connections that write a scenario's own objects.
const CONNECTIONS: usize = 4;

pub(super) struct Scenario {
    name: &'static str,
    shape: Shape,
    /// Keys that the scenario may write itself.
    keys: usize,
    has_small_drives: bool,
    run: fn(&mut Trial<'_>) -> Result<String>,
}

#[derive(Clone, Copy)]
pub(super) struct Settings {
    pub(super) seed: u64,
    pub(super) short: bool,
    pub(super) control: bool,
}

/// One run of a scenario.
struct Trial<'a> {
    fleet: Fleet,
    /// The objects that the scenario writes.
    own: Target<'a>,
    /// The objects of the background load.
    live: Target<'a>,
    settings: Settings,
}

pub(super) fn run(
    scenarios: &[Scenario],
    program: &Path,
    folder: &Path,
    settings: Settings,
) -> Verdict {
    let mut verdict = Verdict::default();
    for (scenario, number) in scenarios.iter().zip(1..) {
        let Scenario { name, shape, .. } = scenario;
        if let Some(hindrance) = small_drives::hindrance().filter(|_| scenario.has_small_drives) {
            println!("SKIPPED: {name}. {hindrance}");
            continue;
        }
        let start = Instant::now();
        let outcome = scenario.run_in(program, &folder.join(number.to_string()), settings);
        let outcome = outcome.map(|note| format!("{note}; {} s", start.elapsed().as_secs()));
        let control = if settings.control { " (control)" } else { "" };
        verdict.check(&format!("{shape}: {name}{control}"), outcome);
    }
    verdict
}

impl Scenario {
    fn run_in(&self, program: &Path, folder: &Path, settings: Settings) -> Result<String> {
        let mut fleet =
            Fleet::new(program, folder, self.shape, Ground::of_ports(self.shape.nodes)?)?
                .with_both_backends(settings.seed);
        for launch in &mut fleet.launches {
            launch.environment.push(("MINIO_BROWSER", "off".to_owned()));
        }
        let _mounts = self.has_small_drives.then(|| SmallDrives::mount(&mut fleet)).transpose()?;
        let launches = &fleet.launches.clone();
        let registers =
            [Register::new(settings.seed, self.keys), Register::new(!settings.seed, LIVE_KEYS)];
        let own = Target { launches, bucket: "own", register: &registers[0] };
        let live = Target { launches, bucket: "live", register: &registers[1] };
        let mut trial = Trial { fleet, own, live, settings };
        let outcome = trial.form().and_then(|()| (self.run)(&mut trial));
        // These two explain a failure better than the step that noticed it.
        launches.iter().try_for_each(ensure_no_panic)?;
        trial.ensure_sound()?;
        let note = outcome?;
        trial.fleet.ensure_alive()?;
        let acknowledged: u64 = registers.iter().map(|of| total(&of.tally.acknowledged)).sum();
        Ok(format!("{note}; acknowledged {acknowledged}, lost = 0, wrong = 0"))
    }
}

impl Trial<'_> {
    fn form(&mut self) -> Result<()> {
        self.fleet.start(self.fleet.nodes())?;
        self.fleet.await_ready(LIMIT).context("the first start")?;
        self.fleet.await_whole(LIMIT)?;
        make_bucket(&self.fleet.launches[0], self.own.bucket)?;
        make_bucket(&self.fleet.launches[0], self.live.bucket)
    }

    /// Starts a node and waits until it serves.
    fn start(&mut self, node: usize) -> Result<()> {
        self.fleet.start([node])?;
        self.fleet.await_ready(LIMIT).map(drop)
    }

    /// Runs `body` while the background load goes through these nodes; also returns the load's statistics.
    fn under_load<T>(
        &mut self,
        nodes: &[usize],
        body: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<(T, Stats)> {
        let launches: Vec<Launch> =
            nodes.iter().map(|node| self.live.launches[*node].clone()).collect();
        let target = Target { launches: &launches, ..self.live };
        // Another sequence of requests for each load of a run.
        let seed = self.settings.seed.wrapping_add(total(&target.register.tally.verified));
        let stats = Stats::default();
        let out = under_load(&target, WRITERS, READERS, seed, &stats, || {
            let out = body(self)?;
            // The load has to meet the state that `body` has left.
            let ended = || total(&stats.writes) + stats.failed(Kind::Write);
            let goal = ended() + 4 * WRITERS as u64;
            await_that("the load has made more writes", || Ok(ended() >= goal))?;
            anyhow::Ok(out)
        })?;
        Ok((out, stats))
    }

    /// As [`Trial::under_load`], where no request of the load may fail.
    fn under_strict_load<T>(
        &mut self,
        nodes: &[usize],
        body: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<T> {
        let (out, stats) = self.under_load(nodes, body)?;
        stats.ensure_none_failed(Kind::Write).context("the background load")?;
        stats.ensure_none_failed(Kind::Read).context("the background load")?;
        Ok(out)
    }

    /// Writes or deletes each of the scenario's `keys` once, through the first node.
    fn change(&self, keys: impl IntoIterator<Item = usize>, effect: Effect) -> Result<()> {
        let (keys, own) = (Vec::from_iter(keys), self.own);
        thread::scope(|scope| {
            let shares = keys.chunks(keys.len().div_ceil(CONNECTIONS).max(1));
            let write = |share: &[usize]| {
                let mut connection = own.connect(0);
                share.iter().try_for_each(|key| own.change(&mut connection, *key, effect))
            };
            let threads: Vec<_> = shares.map(|share| scope.spawn(move || write(share))).collect();
            threads.into_iter().try_for_each(|thread| thread.join().expect("it does not panic"))
        })
    }

    /// Reads and lists both buckets through a node.
    fn verify_through(&self, node: usize) -> Result<()> {
        for target in [&self.own, &self.live] {
            let read = target.verify_through(node);
            read.with_context(|| format!("bucket {} through node {}", target.bucket, node + 1))?;
        }
        self.ensure_sound()
    }

    fn ensure_sound(&self) -> Result<()> {
        self.own.register.tally.ensure_correct().and(self.live.register.tally.ensure_correct())
    }

    /// Whether the maintenance check allows stopping this node.
    fn may_stop(&self, node: usize) -> Result<bool> {
        let mut client = self.fleet.launches[node].client(LIMIT);
        let answer = client.probe("/minio/health/cluster?maintenance=true");
        match answer.map_err(std::io::Error::from)?.status {
            200 => Ok(true),
            412 | 503 => Ok(false),
            status => bail!("the maintenance check of node {} answered {status}", node + 1),
        }
    }
}

fn await_that(what: &str, mut is_so: impl FnMut() -> Result<bool>) -> Result<()> {
    let start = Instant::now();
    while !is_so()? {
        ensure!(start.elapsed() < LIMIT, "waited {} s in vain until {what}", LIMIT.as_secs());
        thread::sleep(POLL);
    }
    Ok(())
}

/// Repeats `step` on another thread while `body` runs. The first step that fails is the last.
fn while_repeating<T>(
    mut step: impl FnMut() -> Result<()> + Send,
    body: impl FnOnce() -> Result<T>,
) -> Result<T> {
    let stop = AtomicBool::new(false);
    thread::scope(|scope| {
        let repeating = scope.spawn(|| {
            while !stop.load(Ordering::Relaxed) {
                step()?;
            }
            anyhow::Ok(())
        });
        let stop_at_end = StopAtEnd(&stop);
        let out = body();
        drop(stop_at_end);
        let repeated = repeating.join().expect("it does not panic");
        out.and_then(|out| repeated.map(|()| out))
    })
}

fn ensure_no_panic(launch: &Launch) -> Result<()> {
    let log = fs::read(launch.folder.join("server.log")).context("reading a server's log")?;
    match String::from_utf8_lossy(&log).lines().find(|line| line.contains("panicked at")) {
        Some(line) => bail!("a server panicked: {line}"),
        None => Ok(()),
    }
}
