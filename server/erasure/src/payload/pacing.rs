//! Limits and paces the bytes that healing and rebalancing have in flight for a drive, on all cores and
//! nodes. The limit keeps the drive busy and its queue short.
//!
//! Jobs that start together also read, send and write together. Drives and links then take turns to
//! be idle, and clients wait behind each burst. As TCP does with its window, a [`Budget`] therefore
//! spreads the starts over the time that a job takes.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::num::NonZero;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::handle::RuntimeHandle;
use basalt_engine::record::Layout;
use basalt_engine::seam::{Clock, Moment};
use basalt_engine::units::{DriveIndex, SetIndex};

use super::PayloadIo;
use super::admission::{Admission, Permit};
use super::rebuild::RUNS_IN_FLIGHT;

/// A worker has one run of a shard in flight.
const WORKER_BYTES: u64 = 1 << 20;
/// At 3 GB/s, a drive writes their runs in about the time that it takes to rebuild one.
const WORKERS_DEFAULT: usize = 12;
/// The time of a job until one has ended.
const JOB_TIME_FIRST: Duration = Duration::from_millis(8);
/// Longer jobs count as this long, so that a hung drive or a huge object does not delay later starts.
const JOB_TIME_MAX: Duration = Duration::from_millis(50);
/// The whole budget starts in this part of a job's time, so that the limit and not the pace sets the rate.
const SPREAD: f64 = 0.85;
/// Starts make up for a timer that is late by this much.
const TIMER_SLACK: Duration = Duration::from_micros(500);

#[derive(Default)]
pub(super) struct Pacing {
    drive_workers: Cell<Option<NonZero<usize>>>,
    /// By drive, and by the number of nodes that heal it.
    healing: RefCell<BTreeMap<(SetIndex, DriveIndex, u64), Rc<Budget>>>,
}

/// The bytes that jobs may have in flight together.
pub struct Budget {
    admission: Admission,
    clock: RuntimeHandle,
    /// A moving average.
    job_time: Cell<Duration>,
    next_start: Cell<Moment>,
}

/// A job's part of its budget, until this is dropped.
pub struct Turn {
    budget: Rc<Budget>,
    began: Moment,
    _room: Permit,
}

impl Budget {
    fn new(bytes: u64, clock: &RuntimeHandle) -> Rc<Self> {
        Rc::new(Self {
            admission: Admission::new(bytes),
            clock: clock.clone(),
            job_time: Cell::new(JOB_TIME_FIRST),
            next_start: Cell::new(clock.now()),
        })
    }

    pub fn limit_bytes(&self) -> u64 {
        self.admission.limit_bytes()
    }

    /// Waits until a job of `bytes` may start. One that exceeds the limit runs alone.
    pub async fn admit(self: &Rc<Self>, bytes: u64) -> Turn {
        let room = self.admission.admit_at_last(bytes).await;
        let (now, share) = (self.clock.now(), (bytes as f64 / self.limit_bytes() as f64).min(1.0));
        let due = self.next_start.get();
        let due = if now.since(due) > TIMER_SLACK { now } else { due };
        self.next_start.set(due.plus(self.job_time.get().mul_f64(SPREAD * share)));
        if now < due {
            self.clock.sleep(due.since(now)).await;
        }
        Turn { budget: Rc::clone(self), began: self.clock.now(), _room: room }
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let took = self.budget.clock.now().since(self.began).min(JOB_TIME_MAX);
        self.budget.job_time.update(|before| (7 * before + took) / 8);
    }
}

impl PayloadIo {
    /// Applies the setting `heal drive_workers`. Work in flight no longer counts after a change.
    pub fn set_drive_workers(&self, workers: Option<NonZero<usize>>) {
        if self.state.pacing.drive_workers.replace(workers) != workers {
            self.state.pacing.healing.take();
        }
    }

    /// The setting, if the operator has chosen one.
    pub fn chosen_drive_workers(&self) -> Option<usize> {
        self.state.pacing.drive_workers.get().map(NonZero::get)
    }

    pub fn drive_workers(&self) -> usize {
        self.chosen_drive_workers().unwrap_or(WORKERS_DEFAULT)
    }

    /// A new budget for one core that moves data from one set to others. The wider side counts. An object
    /// spends a fifth of its turn on its records.
    pub fn budget_for_move(&self) -> Rc<Budget> {
        let drives = self.sets().indexes().map(|set| self.sets().drive_count(set)).max();
        let workers = self.drive_workers() * drives.unwrap_or(1) * 5 / 4;
        Budget::new(WORKER_BYTES * workers as u64, self.runtime())
    }

    /// Waits until the budget of `drive` has room to rebuild its shard of `layout`.
    pub(super) async fn admit_rebuild(&self, drive: DriveIndex, layout: &Layout) -> Turn {
        let set = SetIndex(layout.set);
        let healers = self.healers_of(set, drive);
        // Several healers seldom all have work at once, so each gets a worker more than its share.
        let bytes = WORKER_BYTES * self.drive_workers() as u64 / healers
            + WORKER_BYTES * u64::from(healers > 1);
        let budget = {
            let (mut budgets, new) =
                (self.state.pacing.healing.borrow_mut(), || Budget::new(bytes, self.runtime()));
            Rc::clone(budgets.entry((set, drive, healers)).or_insert_with(new))
        };
        budget.admit(layout.shard_bytes().min(RUNS_IN_FLIGHT as u64 * WORKER_BYTES)).await
    }

    /// One core fills a new drive. What a voting drive has missed is divided among the set's other nodes.
    fn healers_of(&self, set: SetIndex, drive: DriveIndex) -> u64 {
        if !self.sets().voting_drives(set).contains(drive) {
            return 1;
        }
        self.nodes_of(set).len().saturating_sub(1).max(1) as u64
    }
}
