//! Evaluates a proposal's replies: it continues, waits, adopts a possibly chosen record, or ends.

use basalt_engine::record::Layout;
use basalt_engine::request::SmallShard;
use basalt_engine::subset::DriveSet;

use super::{Answer, Phase, Proposal, ProposalError, Step, Value};
use crate::exchange::Exchange;
use crate::quorum::{Candidate, Holders};
use crate::redundancy::{Durability, ShardReports};

impl Proposal {
    pub(super) fn judge(&mut self, last: bool) -> Step {
        let last = last || self.open().is_empty();
        match self.phase {
            Phase::Prepare => self.judge_promises(last),
            Phase::Stage => self.judge_staged(),
            Phase::Fast => self.judge_accepts(self.context.quorums.fast, self.context.voting, last),
            Phase::Accept => self.judge_accepts(self.context.quorums.accept, self.all(), last),
        }
    }

    pub(super) fn judge_accepts(&mut self, needed: usize, counting: DriveSet, last: bool) -> Step {
        let accepted = self.answers.accepted();
        let count = (accepted & counting).len();
        self.decided |= count >= needed;
        if self.decided {
            return self.judge_decided();
        }
        if self.passed.is_some() {
            return self.judge_passed(last);
        }
        if count + (self.open() & counting).len() >= needed {
            return self.wait_for_late_drives(accepted);
        }
        // This ballot can no longer win. A new classic ballot may, if enough drives are available.
        let may_win = accepted | self.answers.of(Answer::Outbid) | self.open();
        if may_win.len() < self.context.quorums.accept {
            // Wait for the other drives: if they are full too, it is certain that nothing was
            // written.
            if !last && self.answers.any(Answer::Full) {
                return Step::Linger;
            }
            return self.give_up(self.context.quorums.accept);
        }
        if self.phase == Phase::Fast { self.retry() } else { Step::Pause }
    }

    /// Waits only briefly if a new classic ballot could win without the late drives, which may
    /// hang. It can count on the drives that have `agreed`, and on those that have outbid this one.
    fn wait_for_late_drives(&self, agreed: DriveSet) -> Step {
        let responsive = agreed | self.answers.of(Answer::Outbid);
        if responsive.len() >= self.context.quorums.accept { Step::Linger } else { Step::Wait }
    }

    /// Counts the shards of a decided record. A drive that another proposer reached first does not
    /// report its shard, so the caller may have to recount, as if that proposer had decided the slot.
    fn judge_decided(&self) -> Step {
        let reports = self.shard_reports();
        let durability = self.durability(reports);
        if durability == Durability::Complete {
            return Step::Done(Ok(()));
        }
        let (awaited, open) = (reports.awaited(self.record()), self.open());
        if durability < Durability::Sufficient && !awaited.is_subset(open) {
            let recount = ProposalError::Passed(self.slot, self.record().clone());
            return if open.is_empty() { Step::Done(Err(recount)) } else { Step::Linger };
        }
        durability.step(awaited & open)
    }

    pub(super) fn judge_promises(&mut self, last: bool) -> Step {
        if self.passed.is_some() {
            return self.judge_passed(last);
        }
        let voting = (self.promised() & self.context.voting).len();
        let possible_votes = voting + (self.open() & self.context.voting).len();
        let read = self.context.quorums.read;
        if voting < read {
            return self.wait_for_promises(possible_votes, read);
        }
        let (chosen, is_only) = self.possibly_chosen();
        if !is_only && self.promised().len() < self.context.quorums.drives {
            // Two records may have been chosen, and one more voting drive may resolve that. If
            // every member has promised, the drives that could resolve it are permanently lost.
            return self.wait_for_promises(possible_votes, voting + 1);
        }
        if chosen.is_none() && self.own.is_none() {
            // Nothing was chosen. Wait for the remaining promises, because abandoning needs all.
            return if last { Step::Done(Err(ProposalError::Nothing)) } else { Step::Linger };
        }
        let needed = self.context.quorums.accept;
        let promises = self.promised().len();
        if promises < needed {
            return self.wait_for_promises(promises + self.open().len(), needed);
        }
        match chosen {
            Some(value) => self.take_over(value, last),
            None => {
                self.fresh = true;
                if let Some(record) = self.bridge.clone() {
                    self.value = Some(Value { record, copy: None });
                    return self.propose();
                }
                self.propose_own(self.promised_or_open())
            }
        }
    }

    /// Waits while `needed` promises are still `possible`. Otherwise backs off if outbid, or fails.
    pub(super) fn wait_for_promises(&mut self, possible: usize, needed: usize) -> Step {
        match (possible >= needed, self.answers.any(Answer::Outbid)) {
            (true, true) => self.wait_for_late_drives(self.promised()),
            (true, false) => Step::Wait,
            (false, true) => Step::Pause,
            (false, false) => self.give_up(needed),
        }
    }

    /// Handles a slot that is already decided. If a drive may hold the caller's record,
    /// waits for a reply that names the winner of this exact slot.
    pub(super) fn judge_passed(&mut self, last: bool) -> Step {
        let (slot, record) = self.passed.clone().expect("checked by the caller");
        if slot == self.slot || last || !(self.needs_winner || self.may_be_accepted()) {
            Step::Done(Err(ProposalError::Passed(slot, record)))
        } else if self.working().len() < self.context.quorums.read {
            // The drives that decided the slot may all be among the others.
            Step::Wait
        } else {
            Step::Linger
        }
    }

    /// The value that the promises show as possibly chosen below this ballot, and whether it is the
    /// only candidate.
    pub(super) fn possibly_chosen(&self) -> (Option<Value>, bool) {
        let mut holders = Holders::new(self.context.quorums, self.context.voting);
        self.promised().iter().for_each(|drive| holders.answered(drive));
        for (drive, held) in self.answers.held() {
            holders.holds(*drive, held.ballot, &held.record);
        }
        let Some(Candidate { record, is_only }) = holders.possibly_chosen() else {
            return (None, true);
        };
        let record = record.clone();
        // Ignore corrupt copies: one that is sent with the record would replace intact ones.
        let layout = record.payloads().next().filter(Layout::is_co_staged);
        let is_sound = |copy: &&SmallShard| layout.as_ref().is_some_and(|l| copy.is_copy_of(l));
        let same = self.answers.held().values().filter(|held| held.record == record);
        let copy = same.filter_map(|held| held.copy.as_ref()).find(is_sound).cloned();
        (Some(Value { record, copy }), is_only)
    }

    /// Proposes a record that may have been chosen, if its payload is available. Otherwise further
    /// replies may supply the payload or rule the record out.
    pub(super) fn take_over(&mut self, value: Value, last: bool) -> Step {
        self.fresh = false;
        if let Some(own) = &self.own
            && own.record.operation() == value.record.operation()
        {
            if own.record != value.record {
                // A value must be proposed again byte for byte, but a drive returned different
                // bytes for this operation id.
                return Step::Done(Err(ProposalError::Unknown));
            }
            return self.propose_own(self.promised_or_open());
        }
        let record = value.record.clone();
        let co_staged = record.payloads().any(|layout| layout.is_co_staged());
        let at_hand = !record.needs_payload() || (co_staged && value.copy.is_some());
        self.value = Some(value);
        match (at_hand, last) {
            (true, _) => self.propose(),
            (false, false) => Step::Linger,
            (false, true) if self.lost == Some(record.operation()) => self.propose(),
            (false, true) => Step::CheckPayload(record),
        }
    }

    pub(super) fn payload_out_of_reach(&self) -> Step {
        Step::Done(Err(if self.accepted_once {
            ProposalError::Unknown
        } else {
            ProposalError::PayloadOutOfReach
        }))
    }

    /// Ends the proposal for lack of a quorum, and reports whether its outcome is unknown.
    pub(super) fn give_up(&self, needed: usize) -> Step {
        let working = self.working().len();
        Step::Done(Err(match () {
            () if self.may_be_accepted() => ProposalError::Unknown,
            () if self.answers.any(Answer::BucketClosing) => ProposalError::BucketClosing,
            () if self.answers.any(Answer::Full) => ProposalError::Full,
            () => ProposalError::Short(needed.saturating_sub(working).max(1)),
        }))
    }

    pub(super) fn shard_reports(&self) -> ShardReports {
        let has_copy = self.own.as_ref().is_some_and(|own| own.copy.is_some());
        ShardReports {
            holders: self.complete_on(),
            lacking: self.answers.of(Answer::AcceptedWithoutShards),
            pending: self.open()
                | self.answers.of(Answer::Outbid)
                | self.answers.of(Answer::Passed),
            staged_copies: has_copy.then_some(self.staged),
        }
    }

    /// Only the writer of a record counts its shards.
    pub(super) fn durability(&self, reports: ShardReports) -> Durability {
        match self.proposes_own() {
            true => reports.judge(self.record(), self.context.set, &self.context.nodes),
            false => Durability::Complete,
        }
    }

    pub(super) fn promised(&self) -> DriveSet {
        self.answers.of(Answer::Promised)
    }

    /// The drives that have answered without failing.
    fn working(&self) -> DriveSet {
        self.answers.answered() - self.answers.of(Answer::Failed)
    }

    /// The drives that were asked and have not answered.
    pub(super) fn open(&self) -> DriveSet {
        self.asked - self.answers.answered()
    }
}

impl Durability {
    /// The next step of a writer that has no reply from the `awaited` drives yet.
    pub(crate) fn step(self, awaited: DriveSet) -> Step {
        match (self, awaited.is_empty()) {
            (Self::Complete, _) | (Self::Sufficient | Self::AwaitsCopies, true) => {
                Step::Done(Ok(()))
            }
            (Self::Insufficient | Self::ShardsMissing, true) => {
                Step::Done(Err(ProposalError::Unknown))
            }
            (Self::Sufficient | Self::ShardsMissing, false) => Step::Linger,
            (Self::AwaitsCopies, false) => Step::WaitUnlessHung(awaited),
            (Self::Insufficient, false) => Step::Wait,
        }
    }
}
