//! Rebalancing: moves keys to added erasure sets and reports progress (docs/operating/pools.md).
//! For each set it runs on the node with the first responding drive. If two nodes run it at once,
//! they make the same changes.

pub mod moved;

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::seam::{Clock, Moment, Runtime};
use basalt_engine::units::SetIndex;
use basalt_store::placement::assignment::Move;
use basalt_store::{LogMoveProgress, PayloadMoveProgress, Result, Store};
use futures_util::future::join;

use crate::positions::first_online_drive_of_deployment;
use crate::runner::{
    Context, Next, Ownership, Reporter, Runner, Schedule, Scope, StepResult, Worker,
};
use moved::RebalanceTotals;

/// Between two steps, while keys are moving and otherwise.
const BUSY_INTERVAL: Duration = Duration::from_secs(1);
const IDLE_INTERVAL: Duration = Duration::from_secs(30);
/// Between two lines about progress.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);
const SAVE_INTERVAL: Duration = Duration::from_secs(2);

/// Returns at once if no pool was ever added.
pub(super) async fn run(runner: Runner, store: Store, set: SetIndex, ownership: Ownership) {
    if !store.sets().has_grown() {
        return;
    }
    let moved = Rc::new(Cell::new(None));
    let worker = SetRebalancer {
        store: store.clone(),
        set,
        at_rest: None,
        is_interrupted: false,
        moved: Rc::clone(&moved),
    };
    let task = runner.task(Scope::Set(set), ownership, |_| worker);
    join(task, save_totals_forever(&store, set, &moved)).await;
}

/// Writes what has moved whenever that has changed. It goes on beside the work, whose walks may take days.
async fn save_totals_forever(store: &Store, set: SetIndex, moved: &Cell<Option<RebalanceTotals>>) {
    let mut written = None;
    loop {
        store.runtime().sleep(SAVE_INTERVAL).await;
        let Some(moved) = moved.get().filter(|moved| Some(*moved) != written) else { continue };
        match moved.write(store, set).await {
            Ok(()) => written = Some(moved),
            Err(error) => {
                tracing::debug!(set = set.0, %error, "rebalancing progress not saved; will retry")
            }
        }
    }
}

struct SetRebalancer {
    store: Store,
    set: SetIndex,
    /// The number of the assignment under which nothing was left to do for the set.
    at_rest: Option<u32>,
    is_interrupted: bool,
    /// `None` while another node works.
    moved: Rc<Cell<Option<RebalanceTotals>>>,
}

impl Worker for SetRebalancer {
    const NAME: &'static str = "rebalance";
    const UNIT: &'static str = "bytes";

    fn schedule(&self) -> Schedule {
        Schedule { retry: BUSY_INTERVAL, ..Schedule::now_and_every(IDLE_INTERVAL) }
    }

    async fn step(&mut self, context: &Context) -> StepResult {
        let has_more = self.advance(context.reporter()).await;
        if let (Err(error), false) =
            (&has_more, std::mem::replace(&mut self.is_interrupted, has_more.is_err()))
        {
            tracing::info!(set = self.set.0, %error, "rebalancing interrupted; will retry");
        }
        Ok(if has_more? { Next::After(BUSY_INTERVAL) } else { Next::Interval })
    }

    async fn skip(&mut self) -> Next {
        self.moved.set(None);
        Next::Interval
    }
}

impl SetRebalancer {
    fn note(&self, change: impl FnOnce(RebalanceTotals) -> RebalanceTotals) {
        self.moved.set(self.moved.get().map(change));
    }

    fn rest(&mut self, assignment: u32) {
        let (at_rest, ended_ms) = (Some(assignment), self.store.runtime().wall().0);
        self.at_rest = at_rest;
        self.note(|moved| match moved.at_rest == at_rest {
            true => moved,
            false => RebalanceTotals { at_rest, ended_ms, left_ms: 0, ..moved },
        });
    }

    /// Does what is next for the set. Answers whether there may be more soon.
    async fn advance(&mut self, reporter: &Reporter) -> Result<bool> {
        let set = self.set;
        // Writes wait for a move that was begun and not opened, so this must not depend on one set.
        let first = first_online_drive_of_deployment(&self.store).await;
        if first.is_some_and(|(first, _)| first == set) {
            self.store.rebalancer().begin_moves().await?;
            self.open_moves().await?;
        }
        let assignment = self.store.registers().current_assignment().await?;
        if self.moved.get().is_none() {
            self.moved.set(RebalanceTotals::read(&self.store, set).await.ok());
        }
        if self.at_rest == Some(assignment.number) {
            self.rest(assignment.number);
            return Ok(false);
        }
        if let Some(one) = assignment.moves().iter().find(|one| one.from == set) {
            // Where a drive has to come back first, nothing is gained by haste.
            return Ok(!one.is_open || self.move_logs(one, reporter).await?.unheard.is_empty());
        }
        let followed = self.rebalance_payloads(reporter).await?;
        if followed.ended == followed.seals && assignment.moves().is_empty() {
            self.rest(assignment.number);
        }
        // What is left may wait for the end of an upload.
        Ok(followed.ended > 0)
    }

    async fn open_moves(&self) -> Result<()> {
        loop {
            let assignment = self.store.registers().current_assignment().await?;
            let Some(one) = assignment.moves().iter().find(|one| !one.is_open) else {
                return Ok(());
            };
            self.store.rebalancer().open_move(&assignment, one).await?;
            tracing::info!(
                from = one.from.0,
                to = one.to.0,
                partitions = one.partitions.len(),
                "rebalancing started: moving keys to a new erasure set"
            );
        }
    }

    async fn move_logs(&self, one: &Move, reporter: &Reporter) -> Result<LogMoveProgress> {
        let mut report =
            Report::begin(self.store.runtime(), self.store.rebalancer().keys_on(one.from).await);
        let now = || self.store.runtime().now();
        let rebalancer = self.store.rebalancer();
        let walked = rebalancer.move_logs(one, |walked| {
            reporter.set_pass_position(walked.keys, report.all);
            let left_ms = report.left_ms(now(), walked.keys);
            self.note(|moved| RebalanceTotals {
                keys_of_open_move: walked.moving - walked.failed,
                left_ms,
                ..moved
            });
            if let Some(keys_per_s) = report.pace(now(), walked.keys) {
                tracing::info!(
                    from = one.from.0,
                    to = one.to.0,
                    looked_at = walked.keys,
                    of = report.all,
                    moved = walked.moving - walked.failed,
                    keys_per_s,
                    left_s = left_ms / 1000,
                    "rebalancing: moving keys"
                );
            }
        });
        let walked = walked.await?;
        reporter.finish_pass();
        let (from, to, keys, failed) = (one.from.0, one.to.0, walked.moving, walked.failed);
        if failed > 0 {
            tracing::info!(
                from,
                to,
                failed,
                "rebalancing: some keys could not be moved; will retry"
            );
        } else if !walked.unheard.is_empty() {
            let drives: Vec<u8> = walked.unheard.iter().map(|drive| drive.0).collect();
            tracing::warn!(
                from,
                to,
                ?drives,
                "rebalancing is waiting for drives that may hold keys that no other drive has: \
                 bring them online, or replace them"
            );
        } else {
            self.note(|moved| RebalanceTotals {
                keys: moved.keys + keys,
                keys_of_open_move: 0,
                ..moved
            });
            tracing::info!(from, to, keys, "rebalancing: keys have moved; object data moves next");
        }
        Ok(walked)
    }

    async fn rebalance_payloads(&self, reporter: &Reporter) -> Result<PayloadMoveProgress> {
        let set = self.set;
        let (before, mut counted) = (self.moved.get().unwrap_or_default(), 0);
        let mut report = Report::begin(self.store.runtime(), before.keys);
        let now = || self.store.runtime().now();
        let rebalancer = self.store.rebalancer();
        let followed = rebalancer.rebalance_payloads(set, |followed| {
            reporter.set_pass_position(followed.seals, report.all);
            reporter
                .add_processed(followed.bytes - std::mem::replace(&mut counted, followed.bytes));
            let left_ms = report.left_ms(now(), followed.seals);
            self.note(|moved| RebalanceTotals {
                bytes: before.bytes + followed.bytes,
                left_ms,
                ..moved
            });
            if let Some(bytes_per_s) = report.pace(now(), followed.bytes) {
                tracing::info!(
                    set = set.0,
                    objects = followed.ended,
                    bytes = followed.bytes,
                    bytes_per_s,
                    "rebalancing: moving object data"
                );
            }
        });
        let followed = followed.await?;
        reporter.finish_pass();
        if followed.ended > 0 {
            let (objects, bytes) = (followed.ended, followed.bytes);
            tracing::info!(set = set.0, objects, bytes, "rebalancing: object data has moved");
        }
        Ok(followed)
    }
}

/// The time of the last progress report and the average rate.
struct Report {
    began: Moment,
    reported: Moment,
    /// Keys that there are to go through, about.
    all: u64,
}

impl Report {
    fn begin(runtime: &impl Runtime, all: u64) -> Self {
        let now = runtime.now();
        Self { began: now, reported: now, all }
    }

    /// The rate per second, if a progress report is due.
    fn pace(&mut self, now: Moment, done: u64) -> Option<u64> {
        if now.since(self.reported) < REPORT_INTERVAL {
            return None;
        }
        self.reported = now;
        Some(done / now.since(self.began).as_secs().max(1))
    }

    /// The estimated time left after `keys` keys.
    fn left_ms(&self, now: Moment, keys: u64) -> u64 {
        let taken_ms = now.since(self.began).as_millis() as u64;
        taken_ms.saturating_mul(self.all.saturating_sub(keys)) / keys.max(1)
    }
}
