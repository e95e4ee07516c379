//! Rebalancing: moves keys to added erasure sets and reports progress (docs/operating/pools.md).
//! For each set it runs on the node with the first responding drive. If two nodes run it at once,
//! they make the same changes.

pub mod moved;

use std::cell::Cell;
use std::time::Duration;

use basalt_engine::seam::{Clock, Moment, Runtime};
use basalt_engine::units::SetIndex;
use basalt_store::placement::assignment::Move;
use basalt_store::{LogMoveProgress, PayloadMoveProgress, Result, Store};
use futures_util::future::join;

use super::maintenance::{SetPositions, owns_first_online_drive};
use moved::RebalanceTotals;

/// Between two looks at what is next, while something moves and otherwise.
const LOOK_SOON: Duration = Duration::from_secs(1);
const LOOK_LATER: Duration = Duration::from_secs(30);
/// Between two lines about progress.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);
const KEEP_INTERVAL: Duration = Duration::from_secs(2);

/// Runs for as long as the core does, if there is anything to do for it.
pub async fn rebalance_forever(store: Store, set: SetIndex, seats: SetPositions) {
    if !store.has_grown() {
        return;
    }
    let moved = &Cell::new(None);
    let growth = SetRebalancer { store: store.clone(), set, at_rest: None, moved };
    join(growth.work_forever(seats), keep_forever(&store, set, moved)).await;
}

/// Writes what has moved whenever that has changed. It goes on beside the work, whose walks may take days.
async fn keep_forever(store: &Store, set: SetIndex, moved: &Cell<Option<RebalanceTotals>>) {
    let mut written = None;
    loop {
        store.runtime().sleep(KEEP_INTERVAL).await;
        let Some(moved) = moved.get().filter(|moved| Some(*moved) != written) else { continue };
        match moved.write(store, set).await {
            Ok(()) => written = Some(moved),
            Err(error) => {
                tracing::debug!(set = set.0, %error, "rebalancing progress not saved; will retry")
            }
        }
    }
}

struct SetRebalancer<'a> {
    store: Store,
    set: SetIndex,
    /// The number of the assignment under which nothing was left to do for the set.
    at_rest: Option<u32>,
    /// `None` while another node works.
    moved: &'a Cell<Option<RebalanceTotals>>,
}

impl SetRebalancer<'_> {
    async fn work_forever(mut self, seats: SetPositions) {
        let set = self.set;
        loop {
            let has_more = match owns_first_online_drive(&self.store, set, &seats).await {
                true => self.step().await,
                false => {
                    self.moved.set(None);
                    Ok(false)
                }
            };
            let pause = match has_more {
                Ok(true) => LOOK_SOON,
                Ok(false) => LOOK_LATER,
                Err(error) => {
                    tracing::info!(set = set.0, %error, "rebalancing interrupted; will retry");
                    LOOK_SOON
                }
            };
            self.store.runtime().sleep(pause).await;
        }
    }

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
    async fn step(&mut self) -> Result<bool> {
        let set = self.set;
        // Moves begin where the assignment is.
        if set == SetIndex(0) {
            self.store.begin_moves().await?;
            self.open_moves().await?;
        }
        let assignment = self.store.current_assignment().await?;
        if self.moved.get().is_none() {
            self.moved.set(RebalanceTotals::read(&self.store, set).await.ok());
        }
        if self.at_rest == Some(assignment.number) {
            self.rest(assignment.number);
            return Ok(false);
        }
        if let Some(one) = assignment.moves().iter().find(|one| one.from == set) {
            // Where a drive has to come back first, nothing is gained by haste.
            return Ok(!one.is_open || self.move_logs(one).await?.unheard.is_empty());
        }
        let followed = self.rebalance_payloads().await?;
        if followed.ended == followed.seals && assignment.moves().is_empty() {
            self.rest(assignment.number);
        }
        // What is left may wait for the end of an upload.
        Ok(followed.ended > 0)
    }

    async fn open_moves(&self) -> Result<()> {
        loop {
            let assignment = self.store.current_assignment().await?;
            let Some(one) = assignment.moves().iter().find(|one| !one.is_open) else {
                return Ok(());
            };
            self.store.open_move(&assignment, one).await?;
            tracing::info!(
                from = one.from.0,
                to = one.to.0,
                partitions = one.partitions.len(),
                "rebalancing started: moving keys to a new erasure set"
            );
        }
    }

    async fn move_logs(&self, one: &Move) -> Result<LogMoveProgress> {
        let mut report = Report::begin(self.store.runtime(), self.store.keys_on(one.from).await);
        let now = || self.store.runtime().now();
        let walked = self.store.move_logs(one, |walked| {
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

    async fn rebalance_payloads(&self) -> Result<PayloadMoveProgress> {
        let set = self.set;
        let before = self.moved.get().unwrap_or_default();
        let mut report = Report::begin(self.store.runtime(), before.keys);
        let now = || self.store.runtime().now();
        let followed = self.store.rebalance_payloads(set, |followed| {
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
    told: Moment,
    /// Keys that there are to go through, about.
    all: u64,
}

impl Report {
    fn begin(runtime: &impl Runtime, all: u64) -> Self {
        let now = runtime.now();
        Self { began: now, told: now, all }
    }

    /// So much a second, if it is time to tell of `done`.
    fn pace(&mut self, now: Moment, done: u64) -> Option<u64> {
        if now.since(self.told) < REPORT_INTERVAL {
            return None;
        }
        self.told = now;
        Some(done / now.since(self.began).as_secs().max(1))
    }

    /// When so many keys are done.
    fn left_ms(&self, now: Moment, keys: u64) -> u64 {
        let taken_ms = now.since(self.began).as_millis() as u64;
        taken_ms.saturating_mul(self.all.saturating_sub(keys)) / keys.max(1)
    }
}
