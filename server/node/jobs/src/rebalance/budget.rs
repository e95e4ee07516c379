//! Limits the keys and objects that a move has in flight (`docs/internals/rebalancing.md`, "Speed").
//!
//! While clients are active, a task probes the two sets, and the [`Window`] allows only a share of the budget.
//! An operator who sets `heal drive_workers` gets a fixed one. No decision about data depends on this module.
//!
//! Invariant: a job waits for a bounded time while no other is in flight, so every move ends.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::abort_guard::AbortGuard;
use basalt_engine::progress::Progress;
use basalt_engine::seam::{Clock, Spawn};
use basalt_engine::units::SetIndex;
use basalt_net::wire::message::VERSION_PROBES;
use basalt_sets::payload::pacing::{Start, Starts};
use basalt_store::Store;
use basalt_store::repair::settle::LARGE_BYTES;
use futures_util::future::join_all;

use super::Rebalancer;
use super::window::{Probe, Window};
use crate::core_state;

/// What a key or small object takes of the budget, and more if too many would run at once.
const SMALL_BYTES: u64 = 320 << 10;
const SMALL_JOBS_MAX: u64 = 128;
/// What a large object takes: at least this much for its records, and at most the windows that it has in flight.
const OBJECT_BYTES_MIN: u64 = 8 << 20;
const OBJECT_BYTES_MAX: u64 = 24 << 20;
/// The whole budget, in the units of [`MoveBudget::in_flight`].
const WHOLE: u64 = 1 << 20;
const CLIENT_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Between two probes: this many times as long as the last took, within bounds.
const PROBE_PAUSE_FACTOR: u32 = 8;
const PROBE_PAUSE_MIN: Duration = Duration::from_millis(4);
/// Moves pause at multiples of this wall-clock time, so that none takes the load of another for the usual one.
const PAUSE_INTERVAL_MS: u64 = 15_000;
/// The probes of a pause, and the time after which two suffice.
const USUAL_PROBES: usize = 10;
const USUAL_PROBES_TIME: Duration = Duration::from_millis(250);
/// How long a pause waits for the jobs in flight. After that, it takes place when none is left.
const DRAIN_MAX: Duration = Duration::from_secs(2);

/// The move of one key's log, or of one object's data.
#[derive(Clone, Copy)]
pub(super) struct Job {
    pub from: SetIndex,
    pub to: Option<SetIndex>,
    pub bytes: u64,
    /// The least share of the budget that it takes.
    pub share_min: f64,
}

/// One core's budgets, by source.
#[derive(Default)]
pub(crate) struct MoveBudgets(RefCell<BTreeMap<SetIndex, Rc<MoveBudget>>>);

#[derive(Default)]
struct MoveBudget {
    /// The share that may be in flight. At zero no job starts.
    allowed: Cell<u64>,
    in_flight: Cell<u64>,
    waiting: Cell<usize>,
    /// Advances whenever a job may fit that did not before.
    changes: Progress,
    starts: Rc<Starts>,
    /// That of the latest job.
    destination: Cell<Option<SetIndex>>,
    is_controlled: Cell<bool>,
    window: Cell<Window>,
    /// The number of the interval in which the last pause began.
    paused_in: Cell<Option<u64>>,
    is_pause_due: Cell<bool>,
}

/// A job's part of the budget, until this is dropped.
pub(super) struct Turn {
    budget: Rc<MoveBudget>,
    share: u64,
    _start: Option<Start>,
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.budget.in_flight.update(|all| all - self.share);
        self.budget.announce_change();
    }
}

fn units(share: f64) -> u64 {
    ((share * WHOLE as f64) as u64).clamp(1, WHOLE)
}

async fn yields_to_clients(store: &Store) -> bool {
    let payload_io = store.payload_io();
    payload_io.chosen_drive_workers().is_none()
        && store.sets().connected_peers_support(VERSION_PROBES)
        && payload_io.has_active_clients().await
}

impl Rebalancer {
    /// Waits until `job` may start.
    pub(super) async fn admit(&self, job: Job) -> Turn {
        let limit = self.store.payload_io().move_budget_bytes();
        let bytes = match job.bytes {
            ..=LARGE_BYTES => SMALL_BYTES.max(limit / SMALL_JOBS_MAX),
            bytes => bytes.clamp(OBJECT_BYTES_MIN, OBJECT_BYTES_MAX),
        };
        let share = units(job.share_min.max(bytes as f64 / limit as f64));
        let budgets = &core_state(&self.store).move_budgets.0;
        let budget = Rc::clone(budgets.borrow_mut().entry(job.from).or_default());
        budget.destination.update(|before| job.to.or(before));
        if !budget.is_controlled.replace(true) {
            self.store.runtime().spawn(Rc::clone(&budget).control(self.store.clone(), job.from));
        }
        budget.take(share).await;
        let mut turn = Turn { budget: Rc::clone(&budget), share, _start: None };
        // Small jobs that start together share their frames and journal writes.
        if job.bytes > LARGE_BYTES {
            let part = share as f64 / budget.allowed.get().max(share) as f64;
            turn._start = Some(budget.starts.wait(self.store.runtime(), part).await);
        }
        turn
    }
}

impl MoveBudget {
    async fn take(&self, share: u64) {
        self.waiting.update(|count| count + 1);
        let _waiting = AbortGuard::new(|| self.waiting.update(|count| count - 1));
        self.wait_until(|| match (self.allowed.get(), self.in_flight.get()) {
            (0, _) => false,
            (_, 0) => !self.is_pause_due.get(),
            (allowed, in_flight) => in_flight + share <= allowed,
        })
        .await;
        self.in_flight.update(|all| all + share);
    }

    async fn wait_until(&self, holds: impl Fn() -> bool) {
        while !holds() {
            self.changes.wait(self.changes.reached() + 1).await.expect("it never fails");
        }
    }

    fn announce_change(&self) {
        self.changes.advance(self.changes.reached() + 1);
    }

    fn allow(&self, share: u64) {
        self.allowed.set(share);
        self.announce_change();
    }

    /// Sets the allowed share for as long as there are jobs.
    async fn control(self: Rc<Self>, store: Store, source: SetIndex) {
        let clock = store.runtime();
        let _ended = AbortGuard::new(|| {
            // Clients may arrive before the next job. Only after a panic is one waiting now.
            self.allow(if self.waiting.get() == 0 { 0 } else { WHOLE });
            self.is_pause_due.update(|is_due| is_due && self.waiting.get() == 0);
            self.is_controlled.set(false);
        });
        while self.in_flight.get() > 0 || self.waiting.get() > 0 {
            if !yields_to_clients(&store).await {
                self.is_pause_due.set(false);
                self.allow(WHOLE);
                clock.sleep(CLIENT_CHECK_INTERVAL).await;
                continue;
            }
            let next_check = clock.now().plus(CLIENT_CHECK_INTERVAL);
            loop {
                self.pause_if_due(&store, source).await;
                self.allow(units(self.window.get().share()));
                let took = self.adjust(&store, source).await;
                let pause = took * PROBE_PAUSE_FACTOR;
                clock.sleep(pause.clamp(PROBE_PAUSE_MIN, CLIENT_CHECK_INTERVAL)).await;
                if clock.now() >= next_check {
                    break;
                }
            }
        }
    }

    /// Probes once, and returns the time that this took.
    async fn adjust(&self, store: &Store, source: SetIndex) -> Duration {
        let in_flight = self.in_flight.get() as f64 / WHOLE as f64;
        let was_limited = self.waiting.get() > 0;
        let (took, mut window) = (self.probe(store, source).await, self.window.get());
        window.note(Probe { took, in_flight, was_limited });
        self.window.set(window);
        self.allow(units(window.share()));
        took
    }

    /// Pauses the move once in each interval, to measure the time of a probe under the clients' load alone.
    async fn pause_if_due(&self, store: &Store, source: SetIndex) {
        let clock = store.runtime();
        let interval = Some(clock.wall().0 / PAUSE_INTERVAL_MS);
        if self.paused_in.replace(interval) != interval {
            self.is_pause_due.set(true);
            self.allow(0);
            clock.timeout(DRAIN_MAX, self.wait_until(|| self.in_flight.get() == 0)).await;
        }
        if !self.is_pause_due.get() || self.in_flight.get() > 0 {
            return;
        }
        let (mut times, end) = (Vec::new(), clock.now().plus(USUAL_PROBES_TIME));
        while times.len() < 2 || times.len() < USUAL_PROBES && clock.now() < end {
            times.push(self.probe(store, source).await);
        }
        let mut window = self.window.get();
        window.set_usual(times);
        self.window.set(window);
        self.is_pause_due.set(false);
    }

    async fn probe(&self, store: &Store, source: SetIndex) -> Duration {
        let sets = [source].into_iter().chain(self.destination.get().filter(|to| *to != source));
        let times = join_all(sets.map(|set| store.sets().time_small_write(set))).await;
        times.into_iter().max().expect("the source is probed")
    }
}
