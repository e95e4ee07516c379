//! The pure logic of consensus across erasure sets, which stores the cluster records: buckets,
//! their settings, users and keys (`docs/internals/cluster-records.md`).
//!
//! Each set keeps one copy of a record, and can compare-and-swap it. The sets thus act as the
//! acceptors of a CASPaxos register with flexible quorums. A ballot needs promises from a write
//! quorum, which is all sets but a few. Its value is chosen once a read quorum has accepted it, and
//! acknowledged once a write quorum has.

/// The most sets that a change can leave out. A read needs one more.
const TOLERATED_MAX: usize = 2;
/// How many changes a [`History`] remembers.
pub const HISTORY_MAX: usize = 16;

/// The sets that hold the records: the first `target` ones. During a membership change, `source` is
/// their previous number, and a quorum is needed in both groups. Later memberships sort higher.
///
/// The caller numbers the sets without gaps, and those of a pool that is being removed last.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Members {
    /// Twice the number of removed pools, plus one while a pool is being removed.
    pub era: u8,
    pub target: u16,
    pub source: u16,
}

impl Members {
    /// Nodes of release 0.1.0 may exist. They read and write the first set only.
    pub const LEGACY: Self = Self::stable(0);

    pub const fn stable(sets: u16) -> Self {
        Self { era: 0, target: sets, source: sets }
    }

    pub fn count(self) -> u16 {
        self.target.max(self.source).max(1)
    }

    pub fn is_changing(self) -> bool {
        self.source != self.target
    }

    pub fn is_shrinking(self) -> bool {
        self.target < self.source
    }

    /// Whether there has only ever been one member, which stores its records without ballots.
    pub fn is_plain(self) -> bool {
        self.era == 0 && self.count() == 1
    }

    /// Identifies the target group. A change and the membership that ends it have the same one.
    fn group(self) -> (u8, u16) {
        (self.era.div_ceil(2), self.target.max(1))
    }

    /// The next membership on the way to `sets` members.
    pub fn towards(self, sets: u16) -> Self {
        match self.is_changing() {
            true => Self { era: self.era.next_multiple_of(2), ..Self::stable(self.target) },
            false => Self {
                era: self.era + u8::from(sets < self.count()),
                target: sets,
                source: self.count(),
            },
        }
    }

    /// The size of a read quorum of the target group.
    pub fn read_quorum(self) -> usize {
        tolerated(self.target.max(1).into()) + 1
    }

    pub fn is_read_quorum(self, sets: impl Iterator<Item = u16> + Clone) -> bool {
        self.in_both_groups(sets, |size| tolerated(size) + 1)
    }

    pub fn is_write_quorum(self, sets: impl Iterator<Item = u16> + Clone) -> bool {
        self.in_both_groups(sets, |size| size - tolerated(size))
    }

    fn in_both_groups(
        self,
        sets: impl Iterator<Item = u16> + Clone,
        needed: fn(usize) -> usize,
    ) -> bool {
        let has_quorum =
            |size| sets.clone().filter(|set| *set < size).count() >= needed(size.into());
        has_quorum(self.source.max(1)) && has_quorum(self.target.max(1))
    }
}

fn tolerated(sets: usize) -> usize {
    ((sets - 1) / 2).min(TOLERATED_MAX)
}

/// Every ballot of a later membership outranks those of earlier ones.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Ballot {
    pub members: Members,
    pub round: u64,
    pub proposer: u64,
}

/// The latest changes of a record. An interrupted writer checks here whether its change applied.
#[derive(Clone, Default, PartialEq, Eq, Hash, Debug)]
pub struct History {
    /// The number of changes so far.
    pub length: u64,
    /// Their ids, newest first.
    pub ids: Vec<u64>,
    /// Whether the last change stored a value, rather than deleting it.
    pub is_live: bool,
}

impl History {
    /// The id of the change that stored the current value.
    pub fn value_id(&self) -> Option<u64> {
        self.ids.first().copied().filter(|_| self.is_live)
    }
}

/// One set's copy of a record, without the value. The default is that of a set without a copy.
#[derive(Clone, Default, PartialEq, Eq, Hash, Debug)]
pub struct CopyState {
    pub promised: Ballot,
    pub accepted: Ballot,
    pub history: History,
}

impl CopyState {
    pub fn accepted(ballot: Ballot, history: History) -> Self {
        Self { promised: ballot, accepted: ballot, history }
    }

    /// A value that a sole member stored without a ballot. Its earlier changes are not known.
    pub fn plain(id: u64) -> Self {
        let history = History { length: HISTORY_MAX as u64 + 1, ids: vec![id], is_live: true };
        Self::accepted(Ballot { round: 1, ..Ballot::default() }, history)
    }

    pub fn promising(&self, ballot: Ballot) -> Self {
        assert!(ballot > self.promised, "a promise only rises");
        Self { promised: ballot, ..self.clone() }
    }

    /// Whether a ballot has started whose value this set has not accepted.
    pub fn is_pending(&self) -> bool {
        self.promised > self.accepted
    }
}

/// The copies that some sets have returned.
pub struct Copies<'a> {
    pub members: Members,
    pub states: Vec<(u16, &'a CopyState)>,
}

impl<'a> Copies<'a> {
    /// The copy whose value a new ballot must adopt.
    pub fn newest(&self) -> Option<&'a CopyState> {
        self.states.iter().map(|(_, state)| *state).max_by_key(|state| state.accepted)
    }

    /// The result of a linearizable read, if these copies prove it. A later value would have left
    /// a promise on one set of every read quorum, and itself on one set of every write quorum.
    /// A copy with a lower ballot proves nothing: the record may have been removed during the read.
    pub fn current(&self) -> Option<&'a CopyState> {
        let newest = self.newest().filter(|state| self.is_of_members(state))?;
        let is_same = |state: &CopyState| state.accepted == newest.accepted;
        let undisturbed = self.sets(|state| is_same(state) && !state.is_pending());
        let is_latest = self.members.is_read_quorum(undisturbed)
            || self.members.is_write_quorum(self.sets(is_same));
        // With two members one copy is a read quorum, but would not survive the loss of its set.
        let is_redundant = self.sets(is_same).count() >= self.states.len().min(2);
        (self.members.is_read_quorum(self.sets(is_same)) && is_latest && is_redundant)
            .then_some(newest)
    }

    /// A value that is no older than any acknowledged one, for when too few sets are online to
    /// finish an interrupted change.
    ///
    /// A growth copies all records twice. `is_copied_once` says whether the first pass had ended
    /// after these copies were read. A value that only the previous members have is then a late
    /// write, which the second pass may miss.
    pub fn acknowledged(&self, is_copied_once: bool) -> Option<&'a CopyState> {
        let source = Members::stable(self.members.source);
        let qualifies = |copy: &&CopyState| {
            // A value from before a growth was chosen by the previous members alone.
            let is_older = copy.accepted.members.group() < self.members.group();
            let choosers = if is_older && !is_copied_once { source } else { self.members };
            choosers.is_read_quorum(self.sets(|state| state.accepted == copy.accepted))
                && self.members.is_read_quorum(self.sets(|state| state.accepted <= copy.accepted))
        };
        let states = self.states.iter().map(|(_, state)| *state);
        states.filter(qualifies).max_by_key(|state| state.accepted)
    }

    /// Whether a write quorum has the newest value, so that it may be acknowledged.
    pub fn is_complete(&self) -> bool {
        self.current().is_some_and(|current| {
            self.members.is_write_quorum(self.sets(|state| state.accepted == current.accepted))
        })
    }

    /// Whether all these sets have the same value, and no ballot is in progress.
    pub fn agree(&self) -> bool {
        self.current().is_some_and(|current| {
            self.states.iter().all(|(_, state)| *state == current && !state.is_pending())
        })
    }

    pub fn highest_promise(&self) -> Ballot {
        self.states.iter().map(|(_, state)| state.promised).max().unwrap_or_default()
    }

    /// The highest ballot, if some set has promised it but still lacks its value, and no write
    /// quorum has accepted it.
    pub fn unfinished_ballot(&self) -> Option<Ballot> {
        let highest = self.highest_promise();
        let is_awaited =
            self.sets(|state| state.promised == highest && state.is_pending()).count() > 0;
        let is_accepted =
            self.members.is_write_quorum(self.sets(|state| state.accepted == highest));
        (is_awaited && !is_accepted).then_some(highest)
    }

    /// Rounds follow the clock, so that a record that is created again outranks an old copy on a
    /// restored set. Consensus does not depend on that.
    pub fn next_ballot(&self, proposer: u64, now_ms: u64) -> Ballot {
        Ballot {
            members: self.members,
            round: now_ms.max(self.highest_promise().round + 1),
            proposer,
        }
    }

    /// Whether the value was accepted under this membership's target group. The quorums of an
    /// earlier group need not intersect those of this one.
    fn is_of_members(&self, state: &CopyState) -> bool {
        state.accepted == Ballot::default()
            || state.accepted.members.group() == self.members.group()
    }

    fn sets(
        &self,
        which: impl Fn(&CopyState) -> bool + Clone,
    ) -> impl Iterator<Item = u16> + Clone {
        self.states.iter().filter(move |(_, state)| which(state)).map(|(set, _)| *set)
    }
}

/// The precondition of a change.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Expected {
    Anything,
    /// The record must have this [`History::value_id`].
    Value(Option<u64>),
}

/// One change of a record, over all its ballots.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Change {
    pub id: u64,
    pub expected: Expected,
    /// Whether it stores a value, rather than deleting it.
    pub is_live: bool,
    fate: Fate,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Fate {
    /// No set has the change in a value that could still be chosen.
    NotApplied,
    /// The change was sent with ballots up to `ballot`, at `position` of the history or later.
    Proposed {
        position: u64,
        ballot: Ballot,
    },
    Chosen,
}

/// What a writer does about the value that its ballot has adopted.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Verdict {
    /// Propose the change.
    Apply,
    /// Propose the adopted value, then report success.
    Applied,
    /// Propose the adopted value, then report that the precondition failed.
    Refused,
    /// Too many changes have followed to tell whether this one applied.
    Unknown,
}

impl Change {
    pub fn new(id: u64, expected: Expected, is_live: bool) -> Self {
        Self { id, expected, is_live, fate: Fate::NotApplied }
    }

    /// Whether some set may have accepted the change.
    pub fn was_proposed(&self) -> bool {
        self.fate != Fate::NotApplied
    }

    /// Resolves an interrupted proposal from a later chosen value, before the history forgets it.
    /// Every future value descends from that one.
    pub fn observe(&mut self, copies: &Copies<'_>) {
        let (Fate::Proposed { ballot, .. }, Some(chosen)) = (self.fate, copies.current()) else {
            return;
        };
        if chosen.history.ids.contains(&self.id) {
            self.fate = Fate::Chosen;
        } else if chosen.accepted > ballot && !self.is_forgotten(&chosen.history) {
            self.fate = Fate::NotApplied;
        }
    }

    fn is_forgotten(&self, history: &History) -> bool {
        let forgotten = history.length - history.ids.len() as u64;
        matches!(self.fate, Fate::Proposed { position, .. } if position <= forgotten)
    }

    pub fn verdict(&self, adopted: &History) -> Verdict {
        match self.expected {
            _ if self.fate == Fate::Chosen || adopted.ids.contains(&self.id) => Verdict::Applied,
            _ if self.is_forgotten(adopted) => Verdict::Unknown,
            Expected::Value(id) if id != adopted.value_id() => Verdict::Refused,
            _ if !self.is_live && !adopted.is_live => Verdict::Applied,
            _ => Verdict::Apply,
        }
    }

    /// The outcome, if the copies already show it. Once the change was proposed, only a higher
    /// ballot keeps it from being chosen later.
    pub fn verdict_without_ballot(&self, copies: &Copies<'_>) -> Option<Verdict> {
        let verdict = self.verdict(&copies.current()?.history);
        let is_final =
            verdict == Verdict::Refused || verdict == Verdict::Applied && copies.is_complete();
        (is_final && !matches!(self.fate, Fate::Proposed { .. })).then_some(verdict)
    }

    /// Notes that the change created the record on a sole member. Later changes there leave no
    /// history, so a history without this change proves nothing.
    pub fn note_created_plain(&mut self) {
        self.fate = Fate::Proposed { position: 0, ballot: Ballot::default() };
    }

    /// The history to send to the sets.
    pub fn propose(&mut self, ballot: Ballot, adopted: &History) -> History {
        let length = adopted.length + 1;
        let position = match self.fate {
            Fate::Proposed { position, .. } => position.min(length),
            _ => length,
        };
        self.fate = Fate::Proposed { position, ballot };
        let ids = [self.id].into_iter().chain(adopted.ids.iter().copied()).take(HISTORY_MAX);
        History { length, ids: ids.collect(), is_live: self.is_live }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quorums_intersect_and_reads_survive_any_one_set() {
        for (sets, read, write) in
            [(1, 1, 1), (2, 1, 2), (3, 2, 2), (4, 2, 3), (5, 3, 3), (40, 3, 38)]
        {
            let members = Members::stable(sets);
            assert!(members.is_read_quorum(sets - read..sets) && !members.is_read_quorum(1..read));
            assert!(members.is_write_quorum(0..write) && !members.is_write_quorum(1..write));
        }
    }

    #[test]
    fn membership_advances_in_steps_until_all_sets_are_members() {
        let mut members = Members::LEGACY;
        for (sets, target, source) in [(1, 1, 1), (4, 4, 1), (6, 4, 4), (6, 6, 4), (6, 6, 6)] {
            assert!(members.towards(sets) > members);
            members = members.towards(sets);
            assert_eq!(members, Members { era: 0, target, source });
        }
    }

    #[test]
    fn a_late_write_to_the_previous_members_is_not_read() {
        let (plain, absent) = (CopyState::plain(7), CopyState::default());
        let members = Members { era: 0, target: 4, source: 1 };
        let copies = Copies { members, states: vec![(0, &plain), (2, &absent)] };
        assert_eq!([copies.acknowledged(false), copies.acknowledged(true)], [Some(&plain), None]);
    }

    #[test]
    fn an_interrupted_change_is_recognised_until_the_history_forgets_it() {
        let create = |id| Change::new(id, Expected::Value(None), true);
        let (mut winner, mut loser) = (create(100), create(101));
        loser.propose(Ballot::default(), &History::default());
        let mut history = winner.propose(Ballot::default(), &History::default());
        for id in 0..HISTORY_MAX as u64 {
            assert_eq!(winner.verdict(&history), Verdict::Applied);
            assert_eq!(loser.verdict(&history), Verdict::Refused);
            history =
                Change::new(id, Expected::Anything, true).propose(Ballot::default(), &history);
        }
        assert_eq!([winner.verdict(&history), loser.verdict(&history)], [Verdict::Unknown; 2]);
    }
}
