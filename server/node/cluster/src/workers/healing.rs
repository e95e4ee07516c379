//! Healing: each node settles the keys that its own drives of a set list as unsettled. During a network
//! partition, it also settles those of worse connected nodes.
//!
//! A *cycle* goes over these keys once for each level of redundancy, lowest first. [`scan`] reads them page by
//! page, [`triage`] decides which are due, [`jobs`] runs them, and [`report`] logs progress. No step waits for clients
//! to pause, or for a key that is slow or keeps failing.

mod jobs;
mod report;
mod scan;
mod triage;

use std::time::Duration;

use basalt_engine::seam::Clock;
use basalt_engine::units::{Key, SetIndex};
use basalt_sets::shared_memory::Charge;
use basalt_store::Store;
use basalt_store::repair::settle::SettleOutcome;

use crate::connectivity::Connectivity;
use crate::positions::SetPositions;
use crate::runner::{Budget, Context, Next, Reporter, Schedule, StepResult, Worker};
use jobs::{Finished, Jobs};
use report::Report;
use scan::{Candidate, Scanner};
use triage::Triage;

/// Between two cycles, unless a drive went offline or returned during the first.
const CYCLE_PAUSE: Duration = Duration::from_secs(1);
/// After a page with nothing to do, the scan sleeps this many times as long as the page took.
const IDLE_FACTOR: u32 = 10;
/// A cycle that has run for this long restarts when a drive goes offline or returns.
const RESTART_AFTER: Duration = Duration::from_secs(5);

/// The result of a cycle.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Cycle {
    /// Keys that this node's drives listed.
    pub unsettled: usize,
    /// Keys that were settled since the previous cycle ended.
    pub settled: usize,
    /// Keys that wait for free space on a drive.
    pub full: usize,
}

/// The keys that one pass heals, by the number of further drives that they can lose.
#[derive(Clone, Copy)]
struct Band {
    lowest: i32,
    highest: i32,
}

impl Band {
    /// The first pass heals the keys that have no redundancy left, and finds the next level.
    const FIRST: Self = Self { lowest: i32::MIN, highest: 0 };
}

pub struct Healer {
    store: Store,
    set: SetIndex,
    connectivity: Connectivity,
    scanner: Scanner,
    triage: Triage,
    jobs: Jobs,
    report: Report,
    cycle: Cycle,
    /// Of the current page and the keys that `triage` remembers.
    memory: Charge,
}

fn memory_of<'a>(keys: impl Iterator<Item = &'a Key>) -> u64 {
    const ENTRY_BYTES: usize = 160;
    keys.map(|key| ENTRY_BYTES + key.name().len()).sum::<usize>() as u64
}

impl Worker for Healer {
    const NAME: &'static str = "healing";
    const UNIT: &'static str = "keys";

    fn schedule(&self) -> Schedule {
        Schedule::every(CYCLE_PAUSE)
    }

    fn budget(&self) -> Budget {
        Budget {
            concurrency: Some(self.store.repair().healing_limits(self.set).total),
            rest_factor: Some(IDLE_FACTOR),
            ..Budget::default()
        }
    }

    async fn step(&mut self, context: &Context) -> StepResult {
        self.scanner.follow_partitions(&self.connectivity).await;
        let cycle = self.cycle(context).await;
        context.reporter().set_backlog(cycle.unsettled as u64);
        Ok(if self.triage.is_outdated() { Next::Now } else { Next::Interval })
    }
}

impl Healer {
    pub fn new(store: Store, set: SetIndex, positions: SetPositions) -> Self {
        let now = store.runtime().now();
        Self {
            connectivity: Connectivity::default(),
            scanner: Scanner::new(store.clone(), set, positions.clone()),
            triage: Triage::new(positions, now),
            jobs: Jobs::new(store.clone(), set),
            report: Report::new(set, now),
            cycle: Cycle::default(),
            memory: store.shared_memory().charge(0),
            store,
            set,
        }
    }

    pub(super) fn with_connectivity(self, connectivity: Connectivity) -> Self {
        Self { connectivity, ..self }
    }

    /// Starts healing every key that is due. The last ones may still be running when it returns.
    pub async fn cycle(&mut self, context: &Context) -> Cycle {
        self.triage.begin_cycle(self.store.runtime().now());
        let mut next = Some(Band::FIRST);
        while let Some(band) = next {
            next = self.pass(band, context).await;
        }
        let now = self.store.runtime().now();
        self.triage.end_cycle(now);
        self.memory.resize(memory_of(self.triage.keys()));
        let full = self.triage.waiting_for_space();
        self.report.warn_if_full(full, now);
        Cycle { full, ..std::mem::take(&mut self.cycle) }
    }

    /// Heals the keys of `band`. Returns the next band that has keys.
    async fn pass(&mut self, band: Band, context: &Context) -> Option<Band> {
        let is_first = band.lowest == Band::FIRST.lowest;
        let (mut after, mut next_level, mut due_so_far) = (None::<Key>, None::<i32>, 0);
        loop {
            self.collect_finished(context.reporter());
            let began = self.store.runtime().now();
            let page = self.scanner.page(after.as_ref()).await;
            let now = self.store.runtime().now();
            self.triage.note_drives(page.drives, is_first && after.is_none());
            self.memory.resize(memory_of(self.triage.keys().chain(page.entries.keys())));
            let idle = page.entries.iter().filter(|(key, _)| !self.jobs.is_running(key));
            let due: Vec<_> =
                idle.filter(|(key, entry)| self.triage.is_due(key, entry, now)).collect();
            let mut candidates = self.scanner.assess(due, page.drives.online).await;
            let has_work = !candidates.is_empty();
            if is_first {
                self.cycle.unsettled += page.entries.len();
                due_so_far += candidates.len();
                self.report.set_left(due_so_far);
            }
            // A backlog of one page needs no further pass: sorting is enough.
            if after.is_some() || page.next.is_some() {
                let later = candidates.iter().map(|one| one.margin).filter(|m| *m > band.highest);
                next_level = later.chain(next_level).min();
                candidates.retain(|one| one.margin <= band.highest);
            }
            candidates.retain(|one| one.margin >= band.lowest);
            self.heal(candidates, context.reporter()).await;
            if let Err(error) = self.store.repair().fence_lost_writers(self.set).await {
                tracing::debug!(set = self.set.0, %error, "erasure set map not refreshed yet");
            }
            let Some(next) = page.next else { break };
            if self.triage.should_restart(self.store.runtime().now(), RESTART_AFTER) {
                return None;
            }
            // After a drive has returned, its backlog is due in the next cycle, so this one hurries to its end.
            if !has_work && !self.triage.is_outdated() {
                context.throttle(now.since(began)).await;
            }
            after = Some(next);
        }
        next_level.map(|highest| Band { lowest: band.highest + 1, highest })
    }

    async fn heal(&mut self, mut candidates: Vec<Candidate>, reporter: &Reporter) {
        candidates.sort_by_key(|candidate| candidate.margin);
        for candidate in candidates {
            while !self.jobs.has_capacity_for(&candidate) {
                let finished = self.jobs.next_finished().await;
                self.note(finished, reporter);
            }
            self.jobs.start(candidate);
        }
    }

    fn collect_finished(&mut self, reporter: &Reporter) {
        while let Some(finished) = self.jobs.try_next_finished() {
            self.note(finished, reporter);
        }
    }

    fn note(&mut self, Finished { candidate, result }: Finished, reporter: &Reporter) {
        let now = self.store.runtime().now();
        let is_settled = matches!(result, Ok(SettleOutcome::Fully | SettleOutcome::Absent));
        self.cycle.settled += usize::from(is_settled);
        self.report.note_finished(is_settled, now);
        if is_settled {
            reporter.add_processed(1);
            reporter.reduce_backlog();
            return self.triage.forget(&candidate.key);
        }
        let error = result.inspect_err(|error| reporter.error(error)).err();
        if self.triage.retry_later(&candidate, error.as_ref(), now) {
            self.report.warn_of_failure(&candidate.key, error.as_ref(), now);
            if error.is_none() {
                reporter.error(&"an object cannot be healed: too few of its shards can be read");
            }
        }
    }
}
