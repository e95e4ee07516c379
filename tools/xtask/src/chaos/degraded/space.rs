//! The phase `space`: while one drive is offline, clients write, overwrite and delete several times the
//! cluster's capacity. No request may fail, and the drive must bring nothing back when it returns.

use std::collections::VecDeque;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use super::small_drives::{DRIVE_BYTES, bring_back, take_offline};
use super::{LIMIT, POLL, READERS, Scenario, Trial};
use crate::fleet::{Fleet, Shape};
use crate::load::register::Effect;
use crate::load::{Kind, Stats, under_load};
use crate::random::Random;

pub(crate) const SCENARIOS: &[Scenario] = &[Scenario {
    name: "deletes free space while a drive is offline",
    shape: Shape { nodes: 2, drives: 2, parity: 2 },
    keys: OLD + HOT + PASSING,
    has_small_drives: true,
    run: outage,
}];

/// Keys that are written before the outage. During it, a third is deleted and a third overwritten.
const OLD: usize = 48;
const OLD_OBJECT: Effect = Effect::Bytes(20_000);
/// Keys that are overwritten again and again.
const HOT: usize = 3;
/// Keys that are written, and deleted [`KEPT`] keys later.
const PASSING: usize = 400;
const KEPT: usize = 5;
/// Of two data shards.
const CAPACITY: u64 = 2 * DRIVE_BYTES;
/// The node whose first drive goes offline.
const DEGRADED: usize = 1;

fn outage(trial: &mut Trial<'_>) -> Result<String> {
    let drive = trial.fleet.drive(DEGRADED, 0);
    let goal = CAPACITY * if trial.settings.short { 3 } else { 20 };
    trial.change(0..OLD, OLD_OBJECT)?;
    trial.fleet.settle(LIMIT)?;
    if !trial.settings.control {
        take_offline(&drive)?;
        trial.fleet.await_online(3, LIMIT)?;
    }
    let (own, seed, stats) = (trial.own, trial.settings.seed, Stats::default());
    under_load(&own, 0, READERS, seed, &stats, || {
        trial.change(0..OLD / 3, Effect::Absent)?;
        trial.change(OLD / 3..2 * OLD / 3, OLD_OBJECT)?;
        churn(trial, goal)
    })?;
    stats.ensure_none_failed(Kind::Read)?;
    under_load(&own, 0, READERS, seed, &stats, || {
        if !trial.settings.control {
            bring_back(&drive)?;
        }
        trial.fleet.settle(LIMIT).context("after the drive's return")
    })?;
    stats.ensure_none_failed(Kind::Read).context("during the drive's return")?;
    // Every read needs the returned drive now.
    trial.fleet.stop([0])?;
    trial.verify_through(DEGRADED).context("with the other node stopped")?;
    Ok(format!("{} MiB written to a cluster of {} MiB", goal >> 20, CAPACITY >> 20))
}

/// Writes `goal` bytes, of which less than 10 MiB are live at any time.
fn churn(trial: &Trial<'_>, goal: u64) -> Result<()> {
    let mut random = Random::new(trial.settings.seed, 8_400_000);
    let mut pace = Pace::default();
    let (mut written, mut step) = (0, 0);
    let passing = |step: usize| OLD + HOT + step % PASSING;
    while written < goal {
        pace.await_space(&trial.fleet)?;
        // A new connection: the server closes one that was idle during a long wait.
        let connection = &mut trial.own.connect(step);
        let lengths = [(); 2].map(|()| (256 << 10) + random.below(768 << 10));
        [
            (passing(step), Effect::Bytes(lengths[0])),
            (OLD + step % HOT, Effect::Bytes(lengths[1])),
            (passing(step + PASSING - KEPT), Effect::Absent),
        ]
        .into_iter()
        .try_for_each(|(key, effect)| trial.own.change(connection, key, effect))
        .with_context(|| format!("after {} MiB, of which under 10 are live", written >> 20))?;
        let bytes = lengths[0] + lengths[1];
        pace.recent.push_back((Instant::now(), bytes));
        written += bytes;
        step += 1;
    }
    Ok(())
}

/// Space is freed in the background, and a fast client fills such small drives before that, even healthy ones.
/// So the writer waits while the metrics show little free space. It stops doing so once that was in vain: the
/// verdict comes from the answers to its PUTs.
#[derive(Default)]
struct Pace {
    /// The writes that the metrics may not show yet: when, and how many bytes.
    recent: VecDeque<(Instant, u64)>,
    has_given_up: bool,
}

impl Pace {
    const METRICS_AGE: Duration = Duration::from_secs(2);
    const RESERVE: u64 = CAPACITY / 5;

    fn await_space(&mut self, fleet: &Fleet) -> Result<()> {
        let start = Instant::now();
        while !self.has_given_up {
            self.recent.retain(|(at, _)| at.elapsed() < Self::METRICS_AGE);
            let unseen: u64 = self.recent.iter().map(|(_, bytes)| bytes).sum();
            let view = fleet.view(0)?;
            let free = 2.0 * view.free_bytes / view.online;
            if free >= (unseen + Self::RESERVE) as f64 {
                break;
            }
            self.has_given_up = start.elapsed() > LIMIT;
            thread::sleep(POLL);
        }
        Ok(())
    }
}
