//! Writes a payload's shards to drives, tracks slow drives, and determines when enough shards are
//! durable.
//!
//! At most [`WINDOWS_IN_FLIGHT`] windows are in memory, each until the drives have it and it is hashed, and up to
//! [`WINDOWS_BEHIND`] that slow drives lack.
//!
//! A shard is opened, written run by run and sealed. One that is small or has one run takes a single step.
//!
//! Once enough shards are durable for an acknowledgement, the rest are written and sealed in the
//! background. If a step reaches too few drives, it is sent once more, this time waiting for them.
//!
//! The write continues while the remaining shards suffice to read the payload, because drives may
//! return ([`super::catch_up`]). Whether they suffice for an acknowledgement is checked at the end.

use std::collections::VecDeque;
use std::time::Duration;

use basalt_engine::buffer::SharedBuffer;
use basalt_engine::record::Layout;
use basalt_engine::request::{Reply, Request, SmallShard};
use basalt_engine::seam::{Clock, Moment, Spawn};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DriveIndex, Key, OperationId, PayloadId, SetIndex};
use basalt_engine::{Error as DriveError, checksum};
use basalt_net::quorum;
use bytes::Bytes;

use super::Stager;
use super::catch_up::{Recipients, Target};
use super::hashing::BodyHash;
use super::intake::Intake;
use super::stage::RUN_DATA_BYTES;
use crate::error::{Error, Result};
use crate::payload::admission::Permit;
use crate::payload::layout::checksum_shard;
use crate::sets::query::DriveQuery;

/// Windows of which the shards are being written while the next one is filled.
const WINDOWS_IN_FLIGHT: usize = 2;
/// Windows that some drives may be behind; then these drives are left behind.
const WINDOWS_BEHIND: usize = 2;
/// How long a drive may take for one step of staging before the PUT goes on without it.
const STEP_DEADLINE: Duration = Duration::from_secs(10);
/// How long the late ones are waited for where fewer shards are safe than an acknowledgement asks for, but as
/// many as it makes do with. A drive that is merely busy gets there.
const LATE_SHARDS: Duration = Duration::from_secs(1);
/// How long a drive that is late for once is waited for before it is left behind.
const BEFORE_LEAVING: Duration = Duration::from_millis(200);

/// One run of every shard: a checksum block, then up to [`basalt_engine::checksum::RUN_BLOCKS`]
/// data blocks.
pub(crate) struct Window {
    pub run: u64,
    pub shards: Vec<SharedBuffer>,
    pub room: Permit,
    /// Bytes of the body up to its end.
    pub body_end: u64,
}

/// One step of a shard write, with every shard's bytes. Repeating a step is harmless.
enum Step {
    Small(Vec<Bytes>),
    Whole(Vec<SharedBuffer>),
    Open,
    Write { run: u64, shards: Vec<SharedBuffer> },
    Last { run: u64, shards: Vec<SharedBuffer> },
    Seal,
}

/// A step in flight.
struct SentStep {
    step: Step,
    asked: DriveQuery,
    /// The drives that were just left behind because they were unavailable.
    unreached: DriveSet,
    /// Those that were asked for the second time.
    insisted: DriveSet,
}

/// A window that drives are writing.
struct InFlight {
    sent: SentStep,
    body_end: u64,
    /// Held until the window's memory is free.
    room: Permit,
}

/// How many shards of a payload are durable.
#[must_use]
pub(crate) enum Durable {
    /// Enough for an acknowledgement.
    Enough,
    /// Only enough to read it.
    Readable { shortfall: Error },
}

/// The drives that take shards of one payload, and which of them still keep up.
pub(crate) struct Shards<'a> {
    stager: &'a Stager,
    key: &'a Key,
    operation: OperationId,
    layout: &'a Layout,
    pub set: SetIndex,
    recipients: &'a Recipients,
    full: bool,
    in_flight: VecDeque<InFlight>,
    /// Windows that enough drives have, and some not yet.
    behind: VecDeque<InFlight>,
}

impl<'a> Shards<'a> {
    pub(crate) fn new(target: &Target<'a>) -> Self {
        let Target { stager, key, operation, layout, recipients } = *target;
        let set = SetIndex(layout.set);
        let (in_flight, behind) = (VecDeque::new(), VecDeque::new());
        let shards = Self {
            stager,
            key,
            operation,
            layout,
            set,
            recipients,
            full: false,
            in_flight,
            behind,
        };
        let overdue = stager.sets().overdue(set);
        if shards.is_plenty(shards.alive() - overdue) {
            recipients.remove(overdue);
        }
        shards
    }

    /// Continues with the true length of a payload that was opened with an upper bound.
    pub(crate) fn shortened(self, layout: &'a Layout) -> Self {
        Self { layout, ..self }
    }

    fn alive(&self) -> DriveSet {
        self.recipients.alive()
    }

    fn target(&self) -> Target<'a> {
        let Self { stager, key, operation, layout, recipients, .. } = *self;
        Target { stager, key, operation, layout, recipients }
    }

    pub(crate) async fn write_small(&mut self, shards: Vec<Bytes>) -> Result<Durable> {
        let sent = self.send(self.alive(), Step::Small(shards));
        self.gather_durable(sent, DriveSet::EMPTY).await
    }

    /// Makes the shards of a payload with one window durable, and hashes the body meanwhile.
    pub(crate) async fn write_whole(
        &mut self,
        shards: Vec<SharedBuffer>,
        hash: &mut BodyHash,
    ) -> Result<Durable> {
        let mut sent = self.send(self.alive(), Step::Whole(shards));
        hash.go_ahead_if_alone().await;
        let mut durable = self.gather(&mut sent).await;
        self.require(durable)?;
        // Catching up needs no rebuild here, because the shards are still in memory.
        let dropped_out = self.target().dropped_out();
        if !self.suffices(durable) && !dropped_out.is_empty() {
            self.recipients.add(dropped_out);
            sent.asked
                .add(self.stager.sets().ask(self.set, self.requests(dropped_out, &sent.step)));
            durable = self.gather_more(&mut sent, durable, STEP_DEADLINE).await;
        }
        self.outcome(durable)
    }

    pub(crate) async fn open(&mut self) -> Result<()> {
        let mut sent = self.send(self.alive(), Step::Open);
        let opened = self.gather(&mut sent).await;
        self.require(opened)?;
        // Nothing can be written to a drive that has not made room.
        self.leave_behind(sent.asked.sent, sent).await;
        self.require(self.alive())
    }

    /// The memory for the next window. A writer that has to wait for it holds no other.
    pub(crate) async fn reserve(
        &mut self,
        intake: &mut Intake<'_>,
        (memory_bytes, body_bytes): (u64, u64),
        hash: &mut BodyHash,
    ) -> Result<Permit> {
        if let Some(room) = intake.try_reserve(memory_bytes, body_bytes) {
            return Ok(room);
        }
        self.release(hash).await?;
        intake.reserve(memory_bytes, body_bytes).await
    }

    /// Waits until the windows that were sent have released their memory.
    pub(crate) async fn release(&mut self, hash: &mut BodyHash) -> Result<()> {
        self.land(hash).await?;
        while !self.behind.is_empty() {
            self.end_oldest_behind().await;
        }
        self.require(self.alive())
    }

    /// Waits for all windows in flight. Afterwards everything that came so far is hashed.
    async fn land(&mut self, hash: &mut BodyHash) -> Result<()> {
        hash.go_ahead_if_alone().await;
        while !self.in_flight.is_empty() {
            self.land_oldest(hash).await?;
        }
        Ok(())
    }

    async fn land_oldest(&mut self, hash: &mut BodyHash) -> Result<()> {
        let body_end = self.in_flight[0].body_end;
        let _room = self.await_oldest().await?;
        hash.reach(body_end).await;
        Ok(())
    }

    /// Gives out the window's room, unless a drive is behind with it.
    async fn await_oldest(&mut self) -> Result<Option<Permit>> {
        let mut oldest = self.in_flight.pop_front().expect("the caller has looked");
        let written = self.gather(&mut oldest.sent).await;
        let late = oldest.sent.asked.open;
        let room = if !late.is_empty() && self.suffices(written) {
            self.behind.push_back(oldest);
            None
        } else {
            self.recipients.remove(late);
            Some(oldest.room)
        };
        if self.behind.len() > WINDOWS_BEHIND {
            self.end_oldest_behind().await;
        }
        self.require(self.alive()).map(|()| room)
    }

    /// Sends a window; waits only while too many are in flight.
    pub(crate) async fn write_window(&mut self, window: Window, hash: &mut BodyHash) -> Result<()> {
        let Window { run, shards, room, body_end } = window;
        let sent = self.send(self.alive(), Step::Write { run, shards });
        self.recipients.note_run_sent();
        self.in_flight.push_back(InFlight { sent, body_end, room });
        if body_end < self.layout.bytes {
            hash.go_elsewhere_if_alone(self.stager.runtime()).await;
        }
        if self.in_flight.len() >= WINDOWS_IN_FLIGHT {
            self.land_oldest(hash).await?;
        }
        Ok(())
    }

    /// Sends the window with which the shards end, whatever length they were opened with.
    pub(crate) fn write_last_window(&mut self, Window { run, shards, room, body_end }: Window) {
        let sent = self.send(self.alive(), Step::Last { run, shards });
        self.recipients.note_run_sent();
        self.in_flight.push_back(InFlight { sent, body_end, room });
    }

    /// Has the shards made durable. Gives out the room of the last windows, whose bytes are still to be hashed: the later
    /// that is, the more bodies go along.
    pub(crate) async fn seal(&mut self) -> Result<(Durable, Vec<Permit>)> {
        let mut room = Vec::new();
        while !self.in_flight.is_empty() {
            room.extend(self.await_oldest().await?);
        }
        if !self.suffices(self.alive()) {
            Box::pin(self.target().catch_up_now()).await;
        }
        self.recipients.remove(self.alive() - self.recipients.complete(self.alive()));
        let late = self.await_behind().await;
        let sent = self.send(self.alive() - late, Step::Seal);
        if !late.is_empty() {
            // Their room is not kept for them: of each window, little more than the runs of late drives is left once it
            // is hashed, and of these no drive may have many.
            let (behind, more): (_, Vec<_>) =
                self.behind.drain(..).map(|window| (window.sent.asked, window.room)).unzip();
            room.extend(more);
            let sealing =
                seal_late(self.stager.clone(), self.set, self.layout.payload, behind, late);
            self.stager.runtime().spawn(sealing);
        }
        self.gather_durable(sent, late).await.map(|durable| (durable, room))
    }

    /// Collects the replies of lagging drives, and waits for more if the others are too few.
    /// Returns those that still lag.
    async fn await_behind(&mut self) -> DriveSet {
        let start = self.stager.runtime().now();
        for _ in 0..self.behind.len() {
            let mut window = self.behind.pop_front().expect("they were counted");
            loop {
                let others = self.alive() - self.late() - window.sent.asked.open;
                let until = start.plus(self.grace(others));
                if self.next(&mut window.sent, others, until).await.is_none() {
                    break;
                }
            }
            self.behind.push_back(window);
        }
        self.late()
    }

    /// The drives that lack a window.
    fn late(&self) -> DriveSet {
        let open = |late, window: &InFlight| late | window.sent.asked.open;
        self.alive() & self.behind.iter().fold(DriveSet::EMPTY, open)
    }

    async fn end_oldest_behind(&mut self) {
        if let Some(InFlight { sent, .. }) = self.behind.pop_front() {
            self.leave_behind(self.stager.runtime().now(), sent).await;
        }
    }

    /// Goes on without the drives that have not answered, once the others are enough. Their whole shards will have to be
    /// rebuilt, so those against which nothing is known are given a while from `start` on.
    async fn leave_behind(&mut self, start: Moment, mut sent: SentStep) {
        loop {
            let (late, others) = (self.alive() & sent.asked.open, self.alive() - sent.asked.open);
            let least = match late.is_subset(self.stager.sets().backed_off(self.set)) {
                false => BEFORE_LEAVING,
                // The back-off may date from a restart, and a long write may need the drive later.
                true if self.layout.shard_bytes() > RUN_DATA_BYTES as u64 => {
                    self.stager.sets().hedge_delay(self.set, sent.asked.work)
                }
                true => Duration::ZERO,
            };
            let until = start.plus(self.grace(others).max(least));
            if self.next(&mut sent, others, until).await.is_none() {
                self.recipients.remove(sent.asked.open);
                return;
            }
        }
    }

    fn send(&self, drives: DriveSet, step: Step) -> SentStep {
        let asked = self.stager.sets().ask(self.set, self.requests(drives, &step));
        SentStep { step, asked, unreached: DriveSet::EMPTY, insisted: DriveSet::EMPTY }
    }

    /// One for each of `drives`.
    fn requests(&self, drives: DriveSet, step: &Step) -> Vec<(DriveIndex, Request)> {
        let (layout, payload, operation) = (self.layout, self.layout.payload, self.operation);
        let request = |shard: usize| match step {
            Step::Small(shards) => {
                let (bytes, number) = (shards[shard].clone(), checksum_shard(layout, shard));
                let checksum = checksum::small_shard(payload, number, &bytes);
                let shard = SmallShard { checksum, bytes };
                Request::StageSmall { payload, key: self.key.clone(), operation, shard }
            }
            Step::Whole(shards) => {
                let buffer = shards[shard].clone();
                Request::StageWhole { payload, key: self.key.clone(), operation, buffer }
            }
            Step::Open => {
                let length_blocks = layout.shard_blocks().0;
                Request::StageOpen { payload, key: self.key.clone(), operation, length_blocks }
            }
            Step::Write { run, shards } => {
                Request::StageWrite { payload, run: *run, buffer: shards[shard].clone() }
            }
            Step::Last { run, shards } => {
                Request::StageLast { payload, run: *run, buffer: shards[shard].clone() }
            }
            Step::Seal => Request::StageSeal { payload },
        };
        let shards = (0..layout.shards()).filter(|shard| drives.contains(layout.drive_of(*shard)));
        shards.map(|shard| (layout.drive_of(shard), request(shard))).collect()
    }

    /// As [`Self::gather`] for the step that makes shards durable. The late ones stay alive: their shard
    /// may yet arrive. The drives that were `behind` are sealed in the background, and are counted only where one of the
    /// others fails or falls silent.
    async fn gather_durable(&mut self, mut sent: SentStep, behind: DriveSet) -> Result<Durable> {
        let within = if behind.is_empty() { STEP_DEADLINE } else { LATE_SHARDS };
        let mut durable = self.gather_more(&mut sent, DriveSet::EMPTY, within).await;
        if !behind.is_empty() && !self.suffices(durable) {
            sent.asked.add(self.stager.sets().ask(self.set, self.requests(behind, &sent.step)));
            durable = self.gather_more(&mut sent, durable, STEP_DEADLINE).await;
        }
        self.outcome(durable)
    }

    fn outcome(&self, durable: DriveSet) -> Result<Durable> {
        self.require(durable)?;
        Ok(match self.suffices(durable) {
            true => Durable::Enough,
            false => Durable::Readable { shortfall: self.shortfall(durable) },
        })
    }

    /// Waits for the drives while shards depend on them. Returns the live drives that succeeded.
    /// Failed drives drop out, and late ones stay outstanding.
    async fn gather(&mut self, sent: &mut SentStep) -> DriveSet {
        self.gather_more(sent, DriveSet::EMPTY, STEP_DEADLINE).await
    }

    /// As [`Self::gather`], beside the drives that have `done` it.
    async fn gather_more(
        &mut self,
        sent: &mut SentStep,
        mut done: DriveSet,
        within: Duration,
    ) -> DriveSet {
        let clock = self.stager.runtime().clone();
        let mut deadline = clock.now().plus(within);
        loop {
            deadline = deadline.min(clock.now().plus(self.patience(done, &sent.asked)));
            let Some(drive) = self.next(sent, done, deadline).await else { break };
            if self.alive().contains(drive) {
                done.insert(drive);
            }
        }
        if !sent.asked.open.is_empty() {
            self.stager.sets().note_late(&sent.asked);
        }
        done
    }

    /// Takes the next answer, and says whose it is. `None` where no more come, or none `until` then. The step is not needed
    /// of more drives where `others` suffice.
    async fn next(
        &mut self,
        sent: &mut SentStep,
        others: DriveSet,
        until: Moment,
    ) -> Option<DriveIndex> {
        if !self.suffices(others | (self.alive() & sent.asked.open)) {
            self.send_required(sent, DriveSet::EMPTY);
        }
        loop {
            if !sent.asked.open.is_empty()
                && let Some((drive, reply)) =
                    self.stager.sets().next_answer(&mut sent.asked, until).await
            {
                self.take(sent, drive, &reply);
                return Some(drive);
            }
            let is_needed = !self.suffices(others) && self.stager.runtime().now() < until;
            if !is_needed || !self.send_required(sent, self.alive() & sent.asked.open) {
                // They would lack the steps that follow.
                sent.unreached = DriveSet::EMPTY;
                return None;
            }
        }
    }

    /// Asks the drives once more that were not reached, and those whose answers are `lost`, if that can help. Whether it did.
    fn send_required(&mut self, sent: &mut SentStep, lost: DriveSet) -> bool {
        let again = (sent.unreached | lost) - sent.insisted;
        if again.is_empty() || !self.is_readable(self.alive() | again) {
            return false;
        }
        self.recipients.add(again);
        sent.insisted |= again;
        sent.asked
            .add(self.stager.sets().send_required(self.set, self.requests(again, &sent.step)));
        true
    }

    /// How much longer the others are waited for when these drives have done a step.
    fn patience(&self, done: DriveSet, asked: &DriveQuery) -> Duration {
        let only_backed_off = asked.open.is_subset(self.stager.sets().backed_off(self.set));
        match self.is_plenty(done) && !only_backed_off {
            true => self.stager.sets().hedge_delay(self.set, asked.work),
            false => self.grace(done),
        }
    }

    /// How long others are waited for where only these drives have what they should.
    fn grace(&self, done: DriveSet) -> Duration {
        match () {
            () if self.is_plenty(done) => Duration::ZERO,
            () if self.suffices(done) => LATE_SHARDS,
            () => STEP_DEADLINE,
        }
    }

    /// A drive that has not done what it was asked is left behind.
    fn take(&mut self, sent: &mut SentStep, drive: DriveIndex, reply: &Reply) {
        match reply {
            Reply::Done => return,
            Reply::Failed(DriveError::Full { .. }) => self.full = true,
            Reply::Failed(DriveError::Unavailable { .. }) if self.alive().contains(drive) => {
                sent.unreached.insert(drive);
            }
            _ => {}
        }
        self.recipients.remove(DriveSet::one(drive));
        tracing::debug!(
            set = self.set.0,
            drive = drive.0,
            ?reply,
            "drive dropped from a write during staging"
        );
    }

    /// Whether shards on so many drives meet the payload rule, whatever becomes of the others.
    fn is_plenty(&self, drives: DriveSet) -> bool {
        let Layout { data_shards, parity_shards, .. } = *self.layout;
        self.recipients.complete(drives).len()
            >= quorum::shards_to_acknowledge(data_shards, parity_shards)
    }

    /// Whether they do when the others are late or failed.
    fn suffices(&self, drives: DriveSet) -> bool {
        self.recipients.complete(drives).len() >= self.needed()
    }

    fn is_readable(&self, drives: DriveSet) -> bool {
        self.recipients.complete(drives).len() >= usize::from(self.layout.data_shards)
    }

    fn needed(&self) -> usize {
        let Layout { data_shards, parity_shards, .. } = *self.layout;
        quorum::shards_to_acknowledge_degraded(data_shards, parity_shards)
    }

    /// Fails unless the write may still succeed with shards on `drives`.
    fn require(&self, drives: DriveSet) -> Result<()> {
        match self.suffices(drives) || (self.is_readable(drives) && !self.full) {
            true => Ok(()),
            false => Err(self.shortfall(drives)),
        }
    }

    /// Why shards on `drives` do not meet the payload rule.
    fn shortfall(&self, drives: DriveSet) -> Error {
        if self.full {
            return Error::Full { set: self.set };
        }
        let short_by = self.needed() - self.recipients.complete(drives).len();
        let short_by = u32::try_from(short_by).expect("at most sixteen");
        Error::Unavailable { set: self.set, action: "store the object's data", short_by }
    }
}

/// Seals the shards on `drives` once these have written what they were behind. What does not
/// get there is repaired like any other shard that is pending.
async fn seal_late(
    stager: Stager,
    set: SetIndex,
    payload: PayloadId,
    behind: Vec<DriveQuery>,
    mut drives: DriveSet,
) {
    let deadline = stager.runtime().now().plus(STEP_DEADLINE);
    for mut asked in behind {
        while let Some((drive, reply)) = stager.sets().next_answer(&mut asked, deadline).await {
            if !matches!(reply, Reply::Done) {
                drives.remove(drive);
            }
        }
        drives -= asked.open;
    }
    let seal = |drive| (drive, Request::StageSeal { payload });
    drop(stager.sets().ask(set, drives.iter().map(seal).collect()));
}
