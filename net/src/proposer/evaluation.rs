//! Evaluates a proposal's replies: it continues, waits, adopts a possibly chosen record, or ends.

use basalt_engine::record::Layout;
use basalt_engine::request::SmallShard;
use basalt_engine::subset::DriveSet;
use basalt_engine::units::DriveIndex;

use super::{
    Answer, Phase, Proposal, ProposalError, Refused, Step, Value, accepted, promised,
    refused_for_ballot,
};
use crate::exchange::Exchange;
use crate::quorum::{self, Candidate, Holders};

impl Proposal {
    pub(super) fn judge(&mut self, last: bool) -> Step {
        let last = last || self.answers.len() == self.asked.len();
        match self.phase {
            Phase::Prepare => self.judge_promises(last),
            Phase::Stage => self.judge_staged(last),
            Phase::Fast => self.judge_accepts(self.context.quorums.fast, self.context.voting, last),
            Phase::Accept => self.judge_accepts(self.context.quorums.accept, self.all(), last),
        }
    }

    pub(super) fn judge_accepts(&mut self, needed: usize, counting: DriveSet, last: bool) -> Step {
        let counted = |(drive, answer): &(&DriveIndex, &Answer)| {
            counting.contains(**drive) && accepted(answer)
        };
        let count = self.answers.iter().filter(counted).count();
        self.decided |= count >= needed;
        if self.decided {
            return match self.payload_rule(last) || !self.proposes_own() {
                true => Step::Done(Ok(())),
                false if last => Step::Done(Err(ProposalError::Unknown)),
                false => Step::Wait,
            };
        }
        if self.passed.is_some() {
            return self.judge_passed(last);
        }
        if count + self.open(counting) >= needed {
            // A classic round needs fewer drives than ballot 0.
            let is_enough = self.count(accepted) >= self.context.quorums.accept;
            return if is_enough { Step::Linger } else { Step::Wait };
        }
        // This ballot cannot win any more. A classic one may, if enough drives are there at all.
        let may_win = |answer: &Answer| accepted(answer) || refused_for_ballot(answer);
        if self.count(may_win) + self.open(self.all()) < self.context.quorums.accept {
            // If the others are full as well, it is certain that nothing was written.
            if !last
                && self.answers.values().any(|answer| *answer == Answer::Refused(Refused::Full))
            {
                return Step::Linger;
            }
            return self.give_up(self.context.quorums.accept);
        }
        if self.phase == Phase::Fast { self.retry() } else { Step::Pause }
    }

    pub(super) fn judge_promises(&mut self, last: bool) -> Step {
        if self.passed.is_some() {
            return self.judge_passed(last);
        }
        let votes =
            |(drive, answer): &(&DriveIndex, &Answer)| self.votes(**drive) && promised(answer);
        let voting = self.answers.iter().filter(votes).count();
        let read = self.context.quorums.read;
        if voting < read {
            return self.wait_for_promises(voting + self.open(self.context.voting), read);
        }
        let (chosen, is_only) = self.possibly_chosen();
        if !is_only && self.count(promised) < self.context.quorums.drives {
            // One more drive may tell. Where every member has promised, those that could are gone for good.
            return self.wait_for_promises(voting + self.open(self.context.voting), voting + 1);
        }
        if chosen.is_none() && self.own.is_none() {
            // Nothing was chosen. With the promises of all it can be abandoned.
            return if last { Step::Done(Err(ProposalError::Nothing)) } else { Step::Linger };
        }
        let needed = self.context.quorums.accept;
        let promises = self.count(promised);
        if promises < needed {
            return self.wait_for_promises(promises + self.open(self.all()), needed);
        }
        match chosen {
            Some(value) => self.take_over(value, last),
            None => {
                self.fresh = true;
                if let Some(record) = self.bridge.clone() {
                    self.value = Some(Value { record, copy: None });
                    return self.propose();
                }
                self.propose_own(self.promised_or_open(), last)
            }
        }
    }

    /// Waits while `possible` promises are enough.
    pub(super) fn wait_for_promises(&mut self, possible: usize, needed: usize) -> Step {
        match possible >= needed {
            true => Step::Wait,
            false if self.answers.values().any(refused_for_ballot) => Step::Pause,
            false => self.give_up(needed),
        }
    }

    /// The slot is decided. Who holds the own record waits for the word about this very slot.
    pub(super) fn judge_passed(&mut self, last: bool) -> Step {
        let (slot, record) = self.passed.clone().expect("checked by the caller");
        if slot == self.slot || last || !self.may_be_accepted() {
            Step::Done(Err(ProposalError::Passed(slot, record)))
        } else {
            Step::Linger
        }
    }

    /// What may have been chosen below this ballot, as far as the promises tell, and whether nothing else may.
    pub(super) fn possibly_chosen(&self) -> (Option<Value>, bool) {
        let mut holders = Holders::new(self.context.quorums, self.context.voting);
        for (drive, answer) in &self.answers {
            if let Answer::Promised(accepted, _) = answer {
                holders.answered(*drive);
                if let Some((ballot, record)) = accepted {
                    holders.holds(*drive, *ballot, record);
                }
            }
        }
        let Some(Candidate { record, is_only }) = holders.possibly_chosen() else {
            return (None, true);
        };
        let record = record.clone();
        // A copy that was read wrong is none: with the record it would take the place of sound ones.
        let layout = record.payloads().next().filter(Layout::is_co_staged);
        let is_sound = |copy: &&SmallShard| layout.as_ref().is_some_and(|l| copy.is_copy_of(l));
        let copy = self.answers.values().find_map(|answer| match answer {
            Answer::Promised(Some((_, held)), copy) if *held == record => {
                copy.as_ref().filter(is_sound).cloned()
            }
            _ => None,
        });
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
                // A value is proposed again byte for byte. This drive has other bytes under its name.
                return Step::Done(Err(ProposalError::Unknown));
            }
            return self.propose_own(self.promised_or_open(), last);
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
        let any = |wanted: Refused| {
            self.answers.values().any(|answer| *answer == Answer::Refused(wanted))
        };
        let working = self.count(|answer| *answer != Answer::Failed);
        Step::Done(Err(match () {
            () if self.may_be_accepted() => ProposalError::Unknown,
            () if any(Refused::Closing) => ProposalError::BucketClosing,
            () if any(Refused::Full) => ProposalError::Full,
            () => ProposalError::Short(needed.saturating_sub(working).max(1)),
        }))
    }

    pub(super) fn payload_rule(&self, last: bool) -> bool {
        let holders = self.who(|answer| *answer == Answer::Accepted { has_shards: true });
        let value = self.value.as_ref().expect("what was decided was proposed");
        quorum::payload_rule(&value.record, self.context.set, holders, last)
    }

    /// The drives that answered so.
    pub(super) fn who(&self, wanted: impl Fn(&Answer) -> bool) -> DriveSet {
        let drives = self.answers.iter().filter(|(_, answer)| wanted(answer));
        drives.map(|(drive, _)| *drive).collect()
    }

    pub(super) fn count(&self, wanted: impl Fn(&Answer) -> bool) -> usize {
        self.answers.values().filter(|answer| wanted(answer)).count()
    }

    /// How many of `among` were asked and have not answered.
    pub(super) fn open(&self, among: DriveSet) -> usize {
        let open = |drive: &DriveIndex| !self.answers.contains_key(drive);
        (self.asked & among).iter().filter(open).count()
    }

    pub(super) fn votes(&self, drive: DriveIndex) -> bool {
        self.context.voting.contains(drive)
    }
}
