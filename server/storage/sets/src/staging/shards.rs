//! Writes a payload's shards to drives, and determines whether they meet the payload rule.
//!
//! A shard is opened, written run by run and sealed. One that is small or has one run takes a single
//! step. At most [`WINDOWS_IN_FLIGHT`] windows are in memory, each until the drives have it and it is hashed.
//!
//! Every step waits for every drive, until that fails or counts as hung. The write continues while
//! the remaining shards suffice to read the payload: drives may return ([`super::catch_up`]), or the
//! payload can be coded again for the others ([`super::restage`]).

use std::collections::VecDeque;
use std::time::Duration;

use basalt_engine::buffer::SharedBuffer;
use basalt_engine::record::Layout;
use basalt_engine::request::{Reply, Request, SmallShard};
use basalt_engine::seam::Clock;
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DriveIndex, Key, OperationId, SetIndex};
use basalt_engine::{Error as DriveError, checksum};
use basalt_net::redundancy::{has_spare_shard, is_readable};
use bytes::Bytes;

use super::Stager;
use super::catch_up::{Recipients, Target};
use super::hashing::BodyHash;
use super::intake::Intake;
use crate::error::{Error, Result};
use crate::payload::admission::Permit;
use crate::payload::layout::checksum_shard;
use crate::sets::query::DriveQuery;

/// The most windows whose shards are being written while the next one is filled.
const WINDOWS_IN_FLIGHT: usize = 2;
/// How long a step waits for drives without which the write fails.
const STEP_DEADLINE: Duration = Duration::from_secs(10);

/// One run of every shard: a checksum block, then up to [`basalt_engine::checksum::RUN_BLOCKS`]
/// data blocks.
pub(crate) struct Window {
    pub run: u64,
    pub shards: Vec<SharedBuffer>,
    pub room: Permit,
    /// The bytes of the body up to the end of this window.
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
    /// The drives that were offline, or whose replies were lost.
    unreached: DriveSet,
    /// The drives that reported an I/O error.
    erred: DriveSet,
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
    Readable(Shortfall),
}

/// Why a readable payload cannot be acknowledged.
pub(crate) struct Shortfall {
    /// The drives of the layout that lack their shard, and those of them that were only too slow.
    pub missing: DriveSet,
    pub late: DriveSet,
    pub error: Error,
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
    /// The drives that dropped out because they did not reply in time.
    late: DriveSet,
}

impl<'a> Shards<'a> {
    pub(crate) fn new(target: &Target<'a>) -> Self {
        let Target { stager, key, operation, layout, recipients } = *target;
        let (set, in_flight, late) = (SetIndex(layout.set), VecDeque::new(), DriveSet::EMPTY);
        Self { stager, key, operation, layout, set, recipients, full: false, in_flight, late }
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
        let sent = self.send_data(Step::Small(shards)).await;
        let durable = self.gather(sent).await?;
        Ok(self.outcome(durable))
    }

    /// Makes the shards of a payload with one window durable, and hashes the body meanwhile.
    pub(crate) async fn write_whole(
        &mut self,
        shards: Vec<SharedBuffer>,
        hash: &mut BodyHash,
    ) -> Result<Durable> {
        let sent = self.send_data(Step::Whole(shards)).await;
        hash.go_ahead_if_alone().await;
        let durable = self.gather(sent).await?;
        Ok(self.outcome(durable))
    }

    pub(crate) async fn open(&mut self) -> Result<()> {
        self.gather(self.send(Step::Open)).await.map(drop)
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

    /// Waits for all windows in flight, which frees their memory. Afterwards everything that came so far is hashed.
    pub(crate) async fn release(&mut self, hash: &mut BodyHash) -> Result<()> {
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

    async fn await_oldest(&mut self) -> Result<Permit> {
        let InFlight { sent, room, .. } =
            self.in_flight.pop_front().expect("the caller has looked");
        self.gather(sent).await.map(|_| room)
    }

    /// Sends a window; waits only while too many are in flight.
    pub(crate) async fn write_window(&mut self, window: Window, hash: &mut BodyHash) -> Result<()> {
        let Window { run, shards, room, body_end } = window;
        let sent = self.send_data(Step::Write { run, shards }).await;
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
    pub(crate) async fn write_last_window(
        &mut self,
        Window { run, shards, room, body_end }: Window,
    ) {
        let sent = self.send_data(Step::Last { run, shards }).await;
        self.recipients.note_run_sent();
        self.in_flight.push_back(InFlight { sent, body_end, room });
    }

    /// Makes the shards durable. Also returns the memory permits of the last windows, whose bytes
    /// are not hashed yet: the later they are hashed, the more bodies share a batch.
    pub(crate) async fn seal(&mut self) -> Result<(Durable, Vec<Permit>)> {
        let mut room = Vec::new();
        while !self.in_flight.is_empty() {
            room.push(self.await_oldest().await?);
        }
        if matches!(self.outcome(self.recipients.complete(self.alive())), Durable::Readable(_)) {
            Box::pin(self.target().catch_up_now()).await;
        }
        self.recipients.remove(self.alive() - self.recipients.complete(self.alive()));
        let durable = self.gather(self.send(Step::Seal)).await?;
        Ok((self.outcome(durable), room))
    }

    async fn send_data(&self, step: Step) -> SentStep {
        self.stager.sets().wait_for_room(self.set).await;
        self.send(step)
    }

    fn send(&self, step: Step) -> SentStep {
        let asked = self.stager.sets().ask(self.set, self.requests(self.alive(), &step));
        let none = DriveSet::EMPTY;
        SentStep { step, asked, unreached: none, erred: none, insisted: none }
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

    /// Waits until each drive has done the step or dropped out, and returns those that remain. Fails
    /// unless the write may still succeed.
    async fn gather(&mut self, mut sent: SentStep) -> Result<DriveSet> {
        let (sets, clock) = (self.stager.sets(), self.stager.runtime());
        let began = clock.now();
        let (mut deadline, mut timeout) = (began.plus(STEP_DEADLINE), STEP_DEADLINE);
        loop {
            while let Some((drive, reply)) = sent.asked.try_next() {
                self.take(&mut sent, drive, &reply);
            }
            if !self.can_do_with(self.alive()) {
                self.insist(sent.unreached, &mut sent);
            }
            // Repeating a whole shard costs less than coding the payload again.
            if !sent.erred.is_empty()
                && matches!(sent.step, Step::Small(_) | Step::Whole(_))
                && !sets.failure_domains(self.set).protect(self.layout, self.alive())
            {
                self.insist(sent.erred, &mut sent);
            }
            let open = (self.alive() & sent.asked.open) - self.excused(&sent);
            if open.is_empty() {
                break;
            }
            let others = self.alive() - open;
            if self.can_do_with(others) {
                // Unreachable drives were asked again only because the write needed some of them.
                let complete = self.recipients.complete(others);
                if open.is_subset(sent.unreached)
                    && sets.failure_domains(self.set).protect(self.layout, complete)
                {
                    self.recipients.remove(open);
                    break;
                }
                let hung_at = sets.hung_at(self.set, open, began);
                // The first such time replaces the timeout, which congestion may have extended.
                let limit = deadline.plus(sets.timeout(self.set, timeout) - timeout);
                (deadline, timeout) = (limit.min(hung_at), Duration::MAX);
            }
            if let Some((drive, reply)) =
                sets.next_required(&mut sent.asked, deadline, timeout).await
            {
                self.take(&mut sent, drive, &reply);
                continue;
            }
            let open = open - self.excused(&sent);
            self.recipients.remove(open);
            if clock.now() >= deadline {
                sets.note_hung(self.set, open);
                self.late |= open;
                break;
            }
            (sent.unreached, sent.asked.open) = (sent.unreached | open, DriveSet::EMPTY);
        }
        let left = self.recipients.complete(self.alive());
        // Full drives are left out like failed ones, unless the others are no write quorum.
        let may_recode = is_readable(self.layout, left) && (!self.full || self.can_do_with(left));
        match has_spare_shard(self.layout, left) || may_recode {
            true => Ok(left),
            false => Err(self.error(left)),
        }
    }

    /// The drives for which the outcome of a step no longer matters. A writer that waits for its client
    /// looks at it only long after a node has restarted and caught up.
    fn excused(&self, sent: &SentStep) -> DriveSet {
        match sent.step {
            Step::Write { run, .. } | Step::Last { run, .. } => self.recipients.reopened_after(run),
            _ => DriveSet::EMPTY,
        }
    }

    /// Whether shards on `drives` are readable, and a write quorum remains without the layout's
    /// other drives.
    fn can_do_with(&self, drives: DriveSet) -> bool {
        let quorums = self.stager.sets().quorums(self.set);
        is_readable(self.layout, self.recipients.complete(drives))
            && quorums.drives - (self.layout.drives() - drives).len() >= quorums.accept
    }

    /// Sends the step once more to `drives`, and this time waits for their nodes.
    fn insist(&mut self, drives: DriveSet, sent: &mut SentStep) {
        let again = drives - sent.insisted;
        if !again.is_empty() && is_readable(self.layout, self.alive() | again) {
            self.recipients.add(again);
            sent.insisted |= again;
            let requests = self.requests(again, &sent.step);
            sent.asked.add(self.stager.sets().send_required(self.set, requests));
        }
    }

    /// Handles a reply. A drive that has failed the step drops out of the write.
    fn take(&mut self, sent: &mut SentStep, drive: DriveIndex, reply: &Reply) {
        match reply {
            Reply::Done => return,
            _ if self.excused(sent).contains(drive) => return,
            Reply::Failed(DriveError::Full { .. }) => self.full = true,
            Reply::Failed(DriveError::Io { .. }) => sent.erred |= DriveSet::one(drive),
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

    /// Only a drive that has failed may lack its shard, and only if the others protect the payload.
    fn outcome(&self, durable: DriveSet) -> Durable {
        let (sets, missing) = (self.stager.sets(), self.layout.drives() - durable);
        if missing.is_empty() {
            return Durable::Enough;
        }
        let late = (missing & self.late) - sets.drive_states(self.set).failed;
        match late.is_empty() && sets.failure_domains(self.set).protect(self.layout, durable) {
            true => Durable::Enough,
            false => Durable::Readable(Shortfall { missing, late, error: self.error(durable) }),
        }
    }

    /// Why shards on `drives` do not meet the payload rule.
    fn error(&self, drives: DriveSet) -> Error {
        if self.full {
            return Error::Full { set: self.set };
        }
        if !self.late.is_empty() && self.stager.sets().is_overloaded(self.set) {
            return Error::Overloaded;
        }
        let short_by = self.stager.sets().failure_domains(self.set).shortfall(self.layout, drives);
        let (action, short_by) = ("store the object's data", short_by.max(1) as u32);
        Error::Unavailable { set: self.set, action, short_by }
    }
}
