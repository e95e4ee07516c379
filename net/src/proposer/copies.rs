//! Decides whether the copies of a co-staged payload must be durable before its record is proposed,
//! and stages them. Otherwise they only travel with the record, which saves a round trip.

use basalt_engine::record::{Layout, Record};
use basalt_engine::request::Request;
use basalt_engine::subset::DriveSet;
use basalt_engine::units::Keyspace;

use super::{Answer, Phase, Proposal, Step};

/// What a proposal's own record hides once it may have been chosen.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Replaces {
    Nothing,
    OtherVersion,
    /// An earlier record of the same version, as in a metadata update.
    SameVersion,
}

impl Proposal {
    /// Declares the record of the preceding slot.
    #[must_use]
    pub(crate) fn after(self, head: Option<&Record>) -> Self {
        let replaces = match head.zip(self.own.as_ref()) {
            // Full drives accept system records, but stage nothing.
            _ if self.key.space() == Keyspace::System => Replaces::Nothing,
            Some((head, own)) if head.version() == own.record.version() => Replaces::SameVersion,
            Some((head, _)) if !basalt_engine::generation::is_end(head) => Replaces::OtherVersion,
            _ => Replaces::Nothing,
        };
        Self { replaces, ..self }
    }

    /// The staged copies that count beyond the current ballot. A drive drops its copy if it accepts
    /// a competing record, so an undecided ballot's count only if a failed node leaves no others.
    pub(crate) fn staged_copies(&self) -> DriveSet {
        let counts = self.decided || self.copies().is_some_and(|it| self.has_critical_node(&it));
        if counts { self.staged } else { DriveSet::EMPTY }
    }

    fn copies(&self) -> Option<Layout> {
        let own = self.own.as_ref().filter(|own| own.copy.is_some())?;
        own.record.payloads().next().filter(Layout::is_co_staged)
    }

    fn has_critical_node(&self, layout: &Layout) -> bool {
        self.key.space() != Keyspace::System
            && self.context.nodes.has_critical_node(layout, self.context.quorums)
    }

    fn must_stage_first(&self, layout: &Layout, to: DriveSet) -> bool {
        let quorums = self.context.quorums;
        let needed = if self.phase == Phase::Fast { quorums.fast } else { quorums.accept };
        let without_copy = (to - layout.drives()).len();
        // If all drives must accept, a drive that lacks its copy proves that nothing was chosen.
        let may_outrun_copies = without_copy > 0 && needed < quorums.drives;
        let endangers_data = match self.replaces {
            Replaces::Nothing => false,
            Replaces::OtherVersion => may_outrun_copies,
            // Another proposer may finish this proposal with any W drives, which need a spare copy.
            Replaces::SameVersion => {
                let spare = usize::from(layout.parity_shards.min(1));
                may_outrun_copies || quorums.drives - layout.shards() + spare >= quorums.accept
            }
        };
        without_copy >= needed || endangers_data || self.has_critical_node(layout)
    }

    /// Proposes `own` to the drives `to`, if necessary after staging its copies.
    pub(super) fn propose_own(&mut self, to: DriveSet) -> Step {
        self.value = self.own.clone();
        let Some(layout) = self.copies().filter(|layout| self.must_stage_first(layout, to)) else {
            return self.propose_to(to);
        };
        let mut at = layout.drives();
        if self.phase != Phase::Fast {
            // Only a drive that has promised keeps its copy until this ballot ends.
            if !at.is_disjoint(self.answers.of(Answer::Outbid)) {
                return Step::Pause;
            }
            at = at & self.promised();
            if let Some(step) = self.await_copies(&layout, at) {
                return step;
            }
        }
        (self.then, self.phase) = (to, Phase::Stage);
        let own = self.own.as_ref().expect("it has copies");
        let request = Request::StageSmall {
            payload: layout.payload,
            key: self.key.clone(),
            operation: own.record.operation(),
            shard: own.copy.clone().expect("it has copies"),
        };
        self.send(at, |_| request.clone())
    }

    pub(super) fn judge_staged(&mut self) -> Step {
        let (layout, done) = (self.copies().expect("it staged"), self.answers.of(Answer::Staged));
        self.await_copies(&layout, done).unwrap_or_else(|| {
            self.staged |= done;
            self.propose_to(self.then)
        })
    }

    /// `None` once every drive of the copies has `done` this phase or failed, and enough have done it.
    fn await_copies(&self, layout: &Layout, done: DriveSet) -> Option<Step> {
        let (nodes, pending) = (&self.context.nodes, self.open() & layout.drives());
        let suffices = !done.is_empty() && nodes.protect(layout, done | self.staged);
        if pending.is_empty() {
            return (!suffices).then(|| self.give_up(self.context.quorums.accept));
        }
        // After a definite failure, the writer places the copies on other nodes.
        let may_move = || {
            !self.may_be_accepted()
                && nodes.most_on_one_node(pending) == pending.len()
                && self.has_critical_node(layout)
        };
        Some(if suffices || may_move() { Step::WaitUnlessHung(pending) } else { Step::Wait })
    }
}
