//! Rebalancing: moves keys between erasure sets and reports progress (docs/internals/rebalancing.md).
//! For each set it runs on the node with the first responding drive. If two nodes run it at once,
//! they make the same changes.

pub mod moved;
mod overflow;

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::backoff::Backoff;
use basalt_engine::seam::{Clock, Moment, Runtime};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::SetIndex;
use basalt_jobs::{Jobs, LogMoveProgress, MoveStart, Obstacle, PayloadMoveProgress};
use basalt_sets::placement::assignment::{Assignment, Move};
use basalt_sets::set_name;
use basalt_sets::warnings::Warning;
use basalt_store::{Result, Store};
use futures_util::future::{Either, join3, select};

use crate::positions::first_online_drive_of_deployment;
use crate::runner::{
    Context, Next, Ownership, Reporter, Runner, Schedule, Scope, StepResult, Worker,
};
use moved::{RebalanceTotals, latest_decommission};

/// Shorter than the restart of a restored set.
const SET_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between steps: while waiting for another worker or a timer, and otherwise.
const BUSY_INTERVAL: Duration = Duration::from_secs(1);
const IDLE_INTERVAL: Duration = Duration::from_secs(5);
/// The pause after a step without progress.
const STALLED: Backoff = Backoff::new(BUSY_INTERVAL, Duration::from_secs(30));
/// How long a decommission waits for an offline drive of its pool.
const OFFLINE_DRIVE_TIMEOUT: Duration = Duration::from_secs(60);
/// The interval between log lines about progress.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);
const OWNER_CHECK_INTERVAL: Duration = Duration::from_secs(2);
const SAVE_INTERVAL: Duration = Duration::from_secs(2);
/// How long drives may keep released data: a read lease, and the orphan sweep after it.
const KEPT_MAX: Duration = Duration::from_secs(150);

/// Returns at once if there has only ever been one pool.
pub(super) async fn run(runner: Runner, store: Store, set: SetIndex, ownership: Ownership) {
    if !store.sets().may_rebalance() {
        return;
    }
    let (moved, overflow_obstacle) = (Rc::default(), Rc::default());
    let worker = SetRebalancer {
        store: store.clone(),
        set,
        at_rest: None,
        is_interrupted: false,
        sets_checked_at: None,
        clean_at: None,
        stalled_steps: 0,
        offline_since: None,
        obstacle: None,
        data_obstacle: None,
        overflow_obstacle: Rc::clone(&overflow_obstacle),
        shown_offline: None,
        retry_at: None,
        was_held_up: false,
        released_at: None,
        moved: Rc::clone(&moved),
    };
    let (obstacle, totals) = (overflow_obstacle, Rc::clone(&moved));
    let returning = overflow::OverflowReturn { store: store.clone(), set, obstacle, totals };
    let returning = runner.clone().task(Scope::Set(set), ownership.clone(), |_| returning);
    let task = runner.task(Scope::Set(set), ownership, |_| worker);
    join3(task, returning, save_totals_forever(&store, set, &moved)).await;
}

/// A pass may take days, and two nodes that make it at once would each report only a part of the progress.
async fn await_other_owner(context: &Context, clock: &impl Clock) {
    let mut refusals = 0;
    // One check may fail because a drive was slow.
    while refusals < 2 {
        clock.sleep(OWNER_CHECK_INTERVAL).await;
        refusals = if context.is_owner().await { 0 } else { refusals + 1 };
    }
}

/// Takes the obstacle off the status once the `offline` set has all its drives, without waiting for the end of
/// the pass. It never returns.
async fn withdraw_when_online(
    store: &Store,
    offline: Option<SetIndex>,
    moved: &RefCell<Option<RebalanceTotals>>,
) {
    if let Some(set) = offline {
        while !store.rebalancer().has_all_drives(set).await {
            store.runtime().sleep(SAVE_INTERVAL).await;
        }
        moved.borrow_mut().iter_mut().for_each(|totals| totals.obstacle = None);
    }
    std::future::pending().await
}

/// Stores the totals whenever they have changed. It runs alongside the work, whose scans may take days.
async fn save_totals_forever(
    store: &Store,
    set: SetIndex,
    moved: &RefCell<Option<RebalanceTotals>>,
) {
    let mut written = None;
    loop {
        store.runtime().sleep(SAVE_INTERVAL).await;
        let Some(moved) = Option::clone(&moved.borrow()).filter(|it| Some(it) != written.as_ref())
        else {
            continue;
        };
        match moved.write(store, set).await {
            Ok(()) => written = Some(moved),
            Err(error) => {
                tracing::debug!(set = set.0, %error, "rebalancing progress not saved; will retry")
            }
        }
    }
}

pub(super) struct SetRebalancer {
    store: Store,
    set: SetIndex,
    /// The number of the assignment under which nothing was left to do for the set.
    at_rest: Option<u32>,
    /// The plan and the set's surplus when it last had no forwarding records. It gets none while both stay.
    clean_at: Option<(u32, u16)>,
    stalled_steps: u32,
    /// The drives that have held up the current move.
    offline_since: Option<(DriveSet, Moment)>,
    is_interrupted: bool,
    /// When no set was last found to be older than a move.
    sets_checked_at: Option<Moment>,
    /// What holds up the current step, the last pass over the forwarding records, and that over the overflow records.
    obstacle: Option<Obstacle>,
    data_obstacle: Option<Obstacle>,
    overflow_obstacle: Rc<RefCell<Option<Obstacle>>>,
    /// The set whose offline drives the status names.
    shown_offline: Option<SetIndex>,
    /// When the next step is due if these drives stay offline.
    retry_at: Option<Moment>,
    /// Whether the last step had an obstacle of its own, so that this one probably repeats its scan.
    was_held_up: bool,
    /// When the set last released data.
    released_at: Option<Moment>,
    /// `None` while another node works.
    moved: Rc<RefCell<Option<RebalanceTotals>>>,
}

/// The result of a step.
enum Activity {
    Busy,
    /// Another worker or a timer has to act first.
    Waiting,
    Stalled,
    Idle,
}

impl Worker for SetRebalancer {
    const NAME: &'static str = "rebalance";
    const UNIT: &'static str = "bytes";

    fn schedule(&self) -> Schedule {
        Schedule { retry: BUSY_INTERVAL, ..Schedule::now_and_every(IDLE_INTERVAL) }
    }

    async fn step(&mut self, context: &Context) -> StepResult {
        let (clock, reporter) = (self.store.runtime().clone(), context.reporter());
        if let Some((set, due)) = self.shown_offline.zip(self.retry_at)
            && clock.now() < due
            && !self.store.rebalancer().has_all_drives(set).await
        {
            return Ok(Next::After(SAVE_INTERVAL.min(due.since(clock.now()))));
        }
        self.retry_at = None;
        if let Some(Obstacle::Drive(set)) = self.data_obstacle
            && self.store.rebalancer().has_all_drives(set).await
        {
            self.data_obstacle = None;
        }
        let (store, moved) = (self.store.clone(), Rc::clone(&self.moved));
        let withdrawing = withdraw_when_online(&store, self.shown_offline, &moved);
        let activity = {
            let advancing = Box::pin(self.advance(reporter));
            let watching =
                select(Box::pin(await_other_owner(context, &clock)), Box::pin(withdrawing));
            match select(advancing, watching).await {
                Either::Left((activity, _)) => Some(activity),
                Either::Right(_) => None,
            }
        };
        let Some(activity) = activity else { return Ok(self.skip().await) };
        let failure = match activity.as_ref().err().filter(|_| self.is_interrupted) {
            Some(error) => Some(self.store.rebalancer().obstacle_of_step(error).await),
            None => None,
        };
        let obstacle = self.obstacle.take().or(failure);
        self.was_held_up = obstacle.is_some();
        // Only in a reshape does the source free space on the destination's drives.
        let is_releasing = self.released_at.is_some_and(|at| clock.now().since(at) < KEPT_MAX)
            && self.store.stager().expects_reshape();
        let obstacle = obstacle.max(self.data_obstacle.clone());
        self.shown_offline =
            if let Some(Obstacle::Drive(set)) = obstacle { Some(set) } else { None };
        let obstacle = obstacle.map(|it| it.describe(is_releasing));
        self.note(|moved| RebalanceTotals { obstacle, ..moved });
        if let (Err(error), false) =
            (&activity, std::mem::replace(&mut self.is_interrupted, activity.is_err()))
        {
            tracing::info!(set = self.set.0, %error, "rebalancing interrupted; will retry");
        }
        let stalled = std::mem::take(&mut self.stalled_steps);
        Ok(match activity? {
            Activity::Busy => Next::Now,
            Activity::Waiting => Next::After(BUSY_INTERVAL),
            Activity::Stalled => {
                self.stalled_steps = stalled + 1;
                self.pause(STALLED.ceiling(stalled)).await
            }
            Activity::Idle => Next::Interval,
        })
    }

    async fn skip(&mut self) -> Next {
        self.moved.take();
        (self.offline_since, self.data_obstacle, self.retry_at) = (None, None, None);
        Next::Interval
    }
}

impl SetRebalancer {
    /// Changes the totals. They restart first if a decommission has begun, because a pass may take days.
    fn note(&self, change: impl FnOnce(RebalanceTotals) -> RebalanceTotals) {
        let decommission = latest_decommission(&self.store.registers().assignment_cache().known());
        let current = |moved: RebalanceTotals| match moved.decommission < decommission {
            true => moved.restarted(&self.store, decommission),
            false => moved,
        };
        self.moved.replace(self.moved.take().map(current).map(change));
    }

    /// Delays the next step by `pause`, or until the offline drives that hold up the move have returned.
    async fn pause(&mut self, pause: Duration) -> Next {
        match self.shown_offline {
            Some(set) if !self.store.rebalancer().has_all_drives(set).await => {
                self.retry_at = Some(self.store.runtime().now().plus(pause));
                Next::After(pause.min(SAVE_INTERVAL))
            }
            _ => Next::After(pause),
        }
    }

    fn now_ms(&self) -> u64 {
        self.store.runtime().wall().0
    }

    fn rest(&mut self, assignment: u32) {
        let (at_rest, ended_ms) = (Some(assignment), self.now_ms());
        self.at_rest = at_rest;
        self.note(|moved| match moved.at_rest == at_rest {
            true => moved,
            false => RebalanceTotals { at_rest, ended_ms, left_ms: 0, ..moved },
        });
    }

    /// Takes the next rebalancing step for the set.
    async fn advance(&mut self, reporter: &Reporter) -> Result<Activity> {
        let (set, rebalancer) = (self.set, self.store.rebalancer());
        self.store.registers().current_assignment().await?;
        if !rebalancer.may_have_moved_keys() || self.store.sets().removed().contains(set) {
            return Ok(Activity::Idle);
        }
        // Writes wait for a move that was begun and not opened, so this must not depend on one set.
        let first = first_online_drive_of_deployment(&self.store).await;
        let is_first = first.is_some_and(|(first, _)| first == set);
        if is_first {
            rebalancer.begin_moves().await?;
        }
        self.open_moves(is_first).await?;
        // A reshape logs its own end.
        let is_of_reshape = async || {
            let plan = rebalancer.reshape().await.ok().flatten();
            plan.is_some_and(|plan| !plan.phase.is_finished())
        };
        if is_first && rebalancer.finish_decommission().await? && !is_of_reshape().await {
            tracing::info!(
                "decommission complete: remove the pool from the command line of all nodes"
            );
        }
        let assignment = self.store.registers().current_assignment().await?;
        self.note(|moved| moved);
        let counted = self.moved.borrow().as_ref().map(|moved| moved.decommission);
        if counted != Some(latest_decommission(&assignment)) {
            let totals = RebalanceTotals::read(&self.store, set, &assignment).await;
            self.moved.replace(totals.ok());
        }
        if self.at_rest == Some(assignment.number) {
            self.rest(assignment.number);
            return Ok(Activity::Idle);
        }
        if Box::pin(self.awaits_older_set()).await {
            return Ok(Activity::Stalled);
        }
        if let Some(one) = assignment.moves().iter().find(|one| one.from == set) {
            return self.advance_move(&assignment, one, reporter).await;
        }
        if assignment.is_paused() {
            return Ok(Activity::Idle);
        }
        self.advance_between_moves(&assignment, reporter).await
    }

    /// Whether a set was restored to a time before a move, and the operator has not accepted that. What
    /// moved to it now would be lost if its newer drives were put back.
    async fn awaits_older_set(&mut self) -> bool {
        let (store, now) = (&self.store, self.store.runtime().now());
        if self.sets_checked_at.is_some_and(|at| now.since(at) < SET_CHECK_INTERVAL) {
            return false;
        }
        let (warnings, subject) =
            (store.sets().warnings(), format!("moves from set {}", self.set.0));
        for set in store.sets().indexes() {
            if store.rebalancer().is_older_than_a_move(set).await == Ok(true) {
                let text = format!(
                    "No data moves, because erasure {} was restored to a time before a move. Put its \
                     newer drives back, or accept the loss with `basalt admin activate ALIAS`.",
                    set_name::of(set)
                );
                if warnings.raise(Warning::KeptData, &subject, text) {
                    tracing::warn!(
                        set = set.0,
                        "no data moves, because this erasure set was restored to a time before a move; \
                         put its newer drives back, or accept the loss with `basalt admin activate ALIAS`"
                    );
                }
                self.obstacle = Some(Obstacle::OlderSet(set));
                return true;
            }
        }
        warnings.clear(Warning::KeptData, &subject);
        self.sets_checked_at = Some(now);
        false
    }

    async fn advance_move(
        &mut self,
        assignment: &Assignment,
        one: &Move,
        reporter: &Reporter,
    ) -> Result<Activity> {
        let walked = match one.is_open {
            true => self.move_logs(one, reporter).await?,
            false => LogMoveProgress::default(),
        };
        if assignment.is_leaving(self.set) {
            self.drop_offline_drives(walked.unheard).await?;
        }
        if !walked.unheard.is_empty() {
            self.obstacle = Some(Obstacle::Drive(self.set));
            return Ok(Activity::Stalled);
        }
        self.obstacle = walked.obstacle;
        if walked.failed == 0 || walked.ended > 0 || assignment.is_paused() {
            let now = self.store.registers().assignment_cache().known();
            return Ok(if now.moves().contains(one) { Activity::Waiting } else { Activity::Busy });
        }
        // Keys that keep failing must not delay the data of the others.
        let followed = self.rebalance_payloads(reporter).await?;
        Ok(if followed.has_advanced() { Activity::Busy } else { Activity::Stalled })
    }

    /// Lets the data follow the keys that have moved, and then begins the next move.
    async fn advance_between_moves(
        &mut self,
        assignment: &Assignment,
        reporter: &Reporter,
    ) -> Result<Activity> {
        let (set, rebalancer) = (self.set, self.store.rebalancer());
        // Another node may have ended the move.
        self.note(|moved| RebalanceTotals { failed_logs: 0, ..moved.with_ended(u64::MAX) });
        let state =
            assignment.has_decommissions().then(|| (assignment.plan(), assignment.surplus(set)));
        let followed = match state.is_some() && self.clean_at == state {
            true => PayloadMoveProgress::default(),
            false => self.rebalance_payloads(reporter).await?,
        };
        let is_clean = followed.ended == followed.seals;
        self.clean_at = state.filter(|_| is_clean);
        self.data_obstacle.take_if(|_| is_clean);
        match rebalancer.begin_move_from(set).await? {
            MoveStart::NothingLeft => {}
            MoveStart::Begun => return self.open_moves(false).await.map(|()| Activity::Busy),
            MoveStart::CatchingUp => return Ok(Activity::Busy),
            MoveStart::Again => return Ok(Activity::Waiting),
            MoveStart::AwaitsRoom(_) | MoveStart::AwaitsDrives(_) if followed.has_advanced() => {
                return Ok(Activity::Waiting);
            }
            MoveStart::AwaitsRoom(to) => {
                tracing::info!(
                    from = set.0,
                    to = to.0,
                    "the move is waiting for free space on its destination"
                );
                self.obstacle = Some(Obstacle::Space(to));
                return Ok(Activity::Stalled);
            }
            MoveStart::AwaitsDrives(to) => {
                tracing::info!(
                    from = set.0,
                    to = to.0,
                    "the move is waiting for an offline or healing drive of its destination"
                );
                self.obstacle = Some(Obstacle::Drive(to));
                return Ok(Activity::Stalled);
            }
            MoveStart::AwaitsPurge(to) => {
                tracing::info!(
                    from = set.0,
                    to = to.0,
                    "rebalancing is waiting for the destination to purge keys that left it earlier"
                );
                self.obstacle = Some(Obstacle::Purge(to));
                return Ok(Activity::Stalled);
            }
        }
        let is_draining =
            assignment.decommission().is_some_and(|one| one.draining.contains(&set.0));
        if is_clean && is_draining {
            if rebalancer.note_drained(assignment, set).await? {
                return Ok(Activity::Busy);
            }
            let remaining = rebalancer.remaining_data(assignment, set).await?;
            let cause = Option::clone(&self.overflow_obstacle.borrow());
            self.obstacle = remaining.map(|it| cause.unwrap_or(Obstacle::Remaining(it)));
            return Ok(Activity::Stalled);
        }
        if is_clean && assignment.moves().is_empty() {
            self.rest(assignment.number);
        }
        Ok(match followed.has_advanced() {
            true => Activity::Busy,
            false if self.clean_at.is_some() || self.at_rest == Some(assignment.number) => {
                Activity::Idle
            }
            false => Activity::Stalled,
        })
    }

    /// A move needs every drive in the map, and an operator should not have to replace a drive just to retire it.
    async fn drop_offline_drives(&mut self, offline: DriveSet) -> Result<()> {
        let now = self.store.runtime().now();
        self.offline_since.take_if(|(drives, _)| *drives != offline);
        let (_, since) = *self.offline_since.get_or_insert((offline, now));
        if !offline.is_empty() && now.since(since) >= OFFLINE_DRIVE_TIMEOUT {
            self.offline_since = None;
            self.store.membership().vacate(self.set, offline).await?;
            self.stalled_steps = 0;
            tracing::warn!(set = self.set.0, positions = ?offline, "decommission continues without offline drives; if they return, they are healed");
        }
        Ok(())
    }

    /// A move is opened by the worker that begins it: that of its source once pools are decommissioned,
    /// and before that of the first set.
    async fn open_moves(&self, is_first: bool) -> Result<()> {
        loop {
            let assignment = self.store.registers().current_assignment().await?;
            let is_own = |one: &Move| {
                if assignment.has_decommissions() { one.from == self.set } else { is_first }
            };
            let Some(one) = assignment.moves().iter().find(|one| !one.is_open && is_own(one))
            else {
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
        Box::pin(rebalancer.note_move_start(one)).await?;
        let open_keys = || self.moved.borrow().as_ref().map(|moved| moved.keys_of_open_move);
        let (keys_before, live_before) = (open_keys(), rebalancer.live_bytes(one.from).await);
        self.note(|moved| match live_before.filter(|_| moved.keys_of_open_move == 0) {
            Some(live) => {
                RebalanceTotals { left_bytes: Some(live + moved.forwarded_bytes), ..moved }
            }
            None => moved,
        });
        // Without stored totals the status counts the keys that are still here, and these now leave.
        let first = Option::clone(&self.moved.borrow())
            .filter(|it| it.decommission > 0 && it.moved_keys() == 0);
        if let Some(first) = first
            && let Err(error) = first.write(&self.store, self.set).await
        {
            tracing::debug!(set = self.set.0, %error, "rebalancing progress not saved; will retry");
        }
        let walked = rebalancer.move_logs(one, |walked| {
            reporter.set_pass_position(walked.keys, report.all);
            let left_ms = report.left_ms(now(), walked.keys);
            self.note(|moved| RebalanceTotals {
                // A repeated scan counts the same keys again.
                keys_of_open_move: moved.keys_of_open_move.max(walked.moving - walked.failed),
                failed_logs: moved.failed_logs.max(walked.failed),
                advanced_ms: if self.was_held_up { moved.advanced_ms } else { self.now_ms() },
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
        let walked = walked.await;
        if open_keys() > keys_before
            && let Some((before, after)) = live_before.zip(rebalancer.live_bytes(one.from).await)
        {
            self.note(|moved| RebalanceTotals {
                forwarded_bytes: moved.forwarded_bytes + before.saturating_sub(after),
                ..moved
            });
        }
        let walked = walked?;
        reporter.finish_pass();
        let (from, to, keys, failed) = (one.from.0, one.to.0, walked.moving, walked.failed);
        self.note(|moved| RebalanceTotals {
            failed_logs: failed,
            ..moved.with_ended(walked.ended)
        });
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
            tracing::info!(from, to, keys, "rebalancing: keys have moved; object data moves next");
        }
        Ok(walked)
    }

    async fn rebalance_payloads(&mut self, reporter: &Reporter) -> Result<PayloadMoveProgress> {
        let set = self.set;
        let before = Option::clone(&self.moved.borrow()).unwrap_or_default();
        let mut report = Report::begin(self.store.runtime(), before.keys);
        let (clock, rebalancer) = (self.store.runtime().clone(), self.store.rebalancer());
        let now = || clock.now();
        let is_leaving = self.store.registers().assignment_cache().known().is_leaving(set);
        if is_leaving {
            let left_bytes = before.left_or_estimate(&self.store, set).await;
            self.note(|moved| RebalanceTotals { left_bytes, ..moved });
        }
        let (mut counted, mut counted_lost) = ((0, 0), 0);
        let followed = rebalancer.rebalance_payloads(set, |followed| {
            reporter.set_pass_position(followed.seals, report.all);
            let last = std::mem::replace(&mut counted, (followed.ended, followed.bytes));
            let released = followed.bytes - last.1;
            reporter.add_processed(released);
            self.released_at = (released > 0).then(now).or(self.released_at);
            let lost = followed.lost - std::mem::replace(&mut counted_lost, followed.lost);
            let left_ms = report.left_ms(now(), followed.seals);
            self.note(|moved| RebalanceTotals {
                bytes: moved.bytes + released,
                left_bytes: moved.left_bytes.map(|left| left.saturating_sub(released)),
                forwarded_bytes: moved.forwarded_bytes.saturating_sub(released),
                lost: moved.lost + lost,
                advanced_ms: if last == counted { moved.advanced_ms } else { self.now_ms() },
                failed_payloads: moved.failed_payloads.max(followed.failed),
                failed_bytes: moved.failed_bytes.max(followed.failed_bytes),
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
        self.note(|moved| RebalanceTotals {
            // An unreadable key of an open move has been counted already.
            failed_payloads: followed.failed + followed.unread.saturating_sub(moved.failed_logs),
            failed_bytes: followed.failed_bytes,
            ..moved
        });
        if followed.is_complete
            && let Some(here) = rebalancer.live_bytes(set).await
        {
            self.note(|moved| moved.recounted(&followed, here));
        }
        self.data_obstacle.clone_from(&followed.obstacle);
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
    /// The approximate number of keys to process.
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
