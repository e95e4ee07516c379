//! Limits and paces the bytes that healing and rebalancing have in flight for a drive, on all cores and
//! nodes. The limit keeps the drive busy and its queue short.
//!
//! Jobs that start together also read, send and write together. Drives and links then take turns to
//! be idle, and clients wait behind each burst. As TCP does with its window, [`Starts`] therefore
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

/// The bytes that healing may have in flight for a drive.
struct Budget {
    admission: Admission,
    starts: Rc<Starts>,
}

/// Spaces the starts of jobs that share a budget.
pub struct Starts {
    /// A moving average.
    job_time: Cell<Duration>,
    next: Cell<Moment>,
}

/// Times a job, which ends when this is dropped.
pub struct Start {
    starts: Rc<Starts>,
    clock: RuntimeHandle,
    began: Moment,
}

impl Default for Starts {
    fn default() -> Self {
        Self { job_time: Cell::new(JOB_TIME_FIRST), next: Cell::default() }
    }
}

impl Starts {
    /// Waits until a job that takes this `share` of the budget may start.
    pub async fn wait(self: &Rc<Self>, clock: &RuntimeHandle, share: f64) -> Start {
        let (now, due) = (clock.now(), self.next.get());
        let due = if now.since(due) > TIMER_SLACK { now } else { due };
        self.next.set(due.plus(self.job_time.get().mul_f64(SPREAD * share.min(1.0))));
        if now < due {
            clock.sleep(due.since(now)).await;
        }
        Start { starts: Rc::clone(self), clock: clock.clone(), began: clock.now() }
    }
}

impl Drop for Start {
    fn drop(&mut self) {
        let took = self.clock.now().since(self.began).min(JOB_TIME_MAX);
        self.starts.job_time.update(|before| (7 * before + took) / 8);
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

    /// The budget of one core that moves data from one set to others. The wider side counts. An object
    /// spends a fifth of its turn on its records.
    pub fn move_budget_bytes(&self) -> u64 {
        let drives = self.sets().indexes().map(|set| self.sets().drive_count(set)).max();
        let workers = self.drive_workers() * drives.unwrap_or(1) * 5 / 4;
        WORKER_BYTES * workers as u64
    }

    /// Waits until the budget of `drive` has room to rebuild its shard of `layout`. A shard that exceeds the
    /// budget is rebuilt alone.
    pub(super) async fn admit_rebuild(
        &self,
        drive: DriveIndex,
        layout: &Layout,
    ) -> (Start, Permit) {
        let set = SetIndex(layout.set);
        let healers = self.healers_of(set, drive);
        // Several healers seldom all have work at once, so each gets a worker more than its share.
        let bytes = WORKER_BYTES * self.drive_workers() as u64 / healers
            + WORKER_BYTES * u64::from(healers > 1);
        let budget = {
            let mut budgets = self.state.pacing.healing.borrow_mut();
            let new =
                || Rc::new(Budget { admission: Admission::new(bytes), starts: Rc::default() });
            Rc::clone(budgets.entry((set, drive, healers)).or_insert_with(new))
        };
        let job_bytes = layout.shard_bytes().min(RUNS_IN_FLIGHT as u64 * WORKER_BYTES);
        let room = budget.admission.admit_at_last(job_bytes).await;
        let share = job_bytes as f64 / budget.admission.limit_bytes() as f64;
        (budget.starts.wait(self.runtime(), share).await, room)
    }

    /// One core fills a new drive. What a voting drive has missed is divided among the set's other nodes.
    fn healers_of(&self, set: SetIndex, drive: DriveIndex) -> u64 {
        if !self.sets().voting_drives(set).contains(drive) {
            return 1;
        }
        self.nodes_of(set).len().saturating_sub(1).max(1) as u64
    }
}
