//! The assignment of partitions to erasure sets, including moves in progress
//! (`docs/internals/rebalancing.md`).
//!
//! This is a plain value without I/O. One register holds the current assignment, and each change
//! derives the next from it.
//!
//! Invariants: a set takes part in at most one move. Until a pool is decommissioned, partitions only
//! move to sets added later than their source. [`control`] plans the moves from then on.

pub mod control;

use std::collections::BTreeMap;
use std::ops::Range;

use basalt_engine::units::SetIndex;
use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::{PARTITIONS, Partition, set_of};

use control::Control;

/// Longest encoded assignment: it stands in a record.
const BYTES_MAX: usize = 12 * 1024;

/// The unit of a share.
pub const SHARE_BYTES: u64 = 1 << 20;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Assignment {
    /// Counts changes; 0 is the assignment of the founding.
    pub number: u32,
    /// Sets of the founding. They get no partitions.
    founded: u16,
    /// Where each run of partitions begins, from 0 on, and whose it is but for the moves.
    runs: Vec<(u16, SetIndex)>,
    /// What each set counts for next to others; none before a pool was added.
    shares: Vec<u32>,
    moves: Vec<Move>,
    control: Control,
}

/// A run of partitions that leaves one set for another; their logs follow.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Move {
    pub from: SetIndex,
    pub to: SetIndex,
    pub partitions: Range<u16>,
    /// Whether everybody knows of it, so that `to` may take logs over and begin new ones.
    pub is_open: bool,
}

/// More runs and sets than a record holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the assignment of partitions to {0} sets does not fit its record")]
pub struct TooLong(pub usize);

impl Assignment {
    /// The initial assignment for the given number of sets.
    pub fn founded(sets: u16) -> Self {
        let of = |partition| set_of(Partition(partition), usize::from(sets));
        let begins = |partition: &u16| *partition == 0 || of(*partition) != of(*partition - 1);
        let runs = (0..PARTITIONS).filter(begins).map(|partition| (partition, of(partition)));
        let (runs, shares, moves) = (runs.collect(), Vec::new(), Vec::new());
        Self { number: 0, founded: sets, runs, shares, moves, control: Control::default() }
    }

    /// The first assignment of a deployment without objects, in proportion to `shares`.
    pub fn weighted(shares: Vec<u32>) -> Self {
        let initial = Self::founded(shares.len() as u16);
        let mut next = Self { number: 1, runs: Vec::new(), shares, ..initial };
        let mut first = 0;
        for (count, set) in next.wanted().into_iter().zip(0..).filter(|(count, _)| *count > 0) {
            next.runs.push((first, SetIndex(set)));
            first += count;
        }
        next
    }

    /// The move that a partition takes part in.
    pub fn move_of(&self, partition: Partition) -> Option<&Move> {
        self.moves.iter().find(|one| one.partitions.contains(&partition.0))
    }

    /// Whether the set is the source or the destination of a move.
    pub fn is_moving(&self, set: SetIndex) -> bool {
        self.moves.iter().any(|one| one.from == set || one.to == set)
    }

    /// Where the keys of a partition are read and written.
    #[inline]
    pub fn set(&self, partition: Partition) -> SetIndex {
        self.move_of(partition).map_or_else(|| self.owner(partition), |one| one.to)
    }

    fn owner(&self, partition: Partition) -> SetIndex {
        let behind = self.runs.partition_point(|(first, _)| *first <= partition.0);
        self.runs[behind - 1].1
    }

    /// The move through which a set is currently receiving partitions.
    pub fn move_to(&self, set: SetIndex) -> Option<&Move> {
        self.moves.iter().find(|one| one.to == set)
    }

    pub fn moves(&self) -> &[Move] {
        &self.moves
    }

    /// The sets in the assignment: the initial sets, and added sets once they have a share.
    pub fn sets(&self) -> usize {
        self.shares.len().max(usize::from(self.founded))
    }

    /// The usable capacity that the set had when it got its share; 0 if it has none.
    pub fn share_bytes(&self, set: SetIndex) -> u64 {
        self.shares.get(usize::from(set.0)).map_or(0, |share| u64::from(*share) * SHARE_BYTES)
    }

    /// Each run of partitions that nothing moves away, and whose it is.
    fn owned(&self) -> impl Iterator<Item = (Range<u16>, SetIndex)> {
        let ends = self.runs.iter().skip(1).map(|(first, _)| *first).chain([PARTITIONS]);
        let runs = self.runs.iter().zip(ends).map(|((first, set), end)| (*first..end, *set));
        runs.map(|(run, set)| {
            // What moves is always the end of a run.
            let moving = self.moves.iter().find(|one| one.partitions.end == run.end);
            (run.start..moving.map_or(run.end, |one| one.partitions.start), set)
        })
    }

    /// The number of partitions of each set, including those moving to it.
    pub fn counts(&self) -> Vec<u16> {
        let mut counts = vec![0; self.sets()];
        let moving = self.moves.iter().map(|one| (one.partitions.clone(), one.to));
        for (run, set) in self.owned().chain(moving) {
            counts[usize::from(set.0)] += run.len() as u16;
        }
        counts
    }

    /// Adds sets. `shares` has an entry for every set; existing sets keep their shares.
    #[must_use]
    pub fn entered(&self, shares: &[u32]) -> Self {
        assert!(shares.len() > self.sets() && shares.iter().all(|share| *share > 0));
        let known = self.shares.iter();
        let shares = known.chain(&shares[self.shares.len()..]).copied().collect();
        Self {
            number: self.number + 1,
            shares,
            control: self.control.after_growth(),
            ..self.clone()
        }
    }

    /// Starts the next move, if an added set is below its share, an older set is above its share,
    /// and neither is in a move.
    pub fn begun(&self) -> Option<Self> {
        if self.is_paused() || self.has_decommissions() {
            return None;
        }
        let (counts, wanted) = (self.counts(), self.wanted());
        let is_free = |set: &usize| !self.is_moving(SetIndex(*set as u16));
        let lacks = |set: usize| wanted[set].saturating_sub(counts[set]);
        let spares = |set: usize| counts[set].saturating_sub(wanted[set]);
        let free = || (0..wanted.len()).filter(is_free);
        // The set with the largest deficit takes from the one with the largest surplus; ties go to
        // the first.
        let newer = free().filter(|set| *set >= usize::from(self.founded) && lacks(*set) > 0);
        let to = newer.min_by_key(|set| std::cmp::Reverse(lacks(*set)))?;
        let older = free().filter(|set| *set < to && spares(*set) > 0);
        let from = older.min_by_key(|set| std::cmp::Reverse(spares(*set)))?;
        let (from, to, count) =
            (SetIndex(from as u16), SetIndex(to as u16), lacks(to).min(spares(from)));
        let (run, _) =
            self.owned().filter(|(_, set)| *set == from).max_by_key(|(run, _)| run.len())?;
        let partitions = run.end - count.min(run.len() as u16)..run.end;
        let mut next = Self { number: self.number + 1, ..self.clone() };
        next.moves.push(Move { from, to, partitions, is_open: false });
        Some(next)
    }

    /// Marks the move to `to` as open: all cores know of it.
    #[must_use]
    pub fn opened(&self, to: SetIndex) -> Self {
        let mut next = Self { number: self.number + 1, ..self.clone() };
        let found = next.moves.iter_mut().find(|one| one.to == to && !one.is_open);
        found.expect("it is being opened").is_open = true;
        next
    }

    /// Cancels the move to `to`, which was never opened.
    #[must_use]
    pub fn taken_back(&self, to: SetIndex) -> Self {
        assert!(self.move_to(to).is_some_and(|one| !one.is_open), "nothing has moved");
        let moves = self.moves.iter().filter(|one| one.to != to).cloned().collect();
        Self { number: self.number + 1, moves, ..self.clone() }
    }

    /// Ends the move to `to`, after all its logs have arrived.
    #[must_use]
    pub fn ended(&self, to: SetIndex) -> Self {
        let (ended, moves): (Vec<Move>, _) =
            self.moves.iter().cloned().partition(|one| one.to == to);
        let [ended] = &ended[..] else { unreachable!("a set takes part in one move") };
        assert!(ended.is_open, "logs have moved");
        let mut runs = self.runs.clone();
        let at = runs.partition_point(|(first, _)| *first < ended.partitions.start);
        match runs.get_mut(at).filter(|(first, _)| *first == ended.partitions.start) {
            Some(run) => run.1 = to,
            None => runs.insert(at, (ended.partitions.start, to)),
        }
        runs.dedup_by_key(|(_, set)| *set);
        Self { number: self.number + 1, runs, moves, ..self.clone() }
    }

    /// Ends the move to `to` except for the partitions `left`, which still have logs on the source.
    #[must_use]
    pub fn narrowed(&self, to: SetIndex, left: Range<u16>) -> Self {
        let one = self.move_to(to).expect("the move is open");
        assert!(one.partitions.start <= left.start && left.end <= one.partitions.end);
        let mut next = self.ended(to);
        let mut runs: BTreeMap<u16, SetIndex> = next.runs.iter().copied().collect();
        runs.insert(left.start, one.from);
        if left.end < PARTITIONS {
            runs.entry(left.end).or_insert(to);
        }
        next.runs = runs.into_iter().collect();
        next.runs.dedup_by_key(|(_, set)| *set);
        next.moves.push(Move { partitions: left, ..one.clone() });
        next
    }

    /// Partitions of each set by its share.
    fn wanted(&self) -> Vec<u16> {
        let share = |(share, set): (&u32, u16)| {
            if self.is_leaving(SetIndex(set)) { 0 } else { u64::from(*share) }
        };
        let shares = self.shares.iter().zip(0..).map(share);
        let all: u64 = shares.clone().sum();
        let (mut before, mut begun) = (0, 0);
        let wanted = shares.map(|share| {
            before += share;
            let end = u64::from(PARTITIONS) * before / all;
            let count = end - std::mem::replace(&mut begun, end);
            u16::try_from(count).expect("no more than there are")
        });
        wanted.collect()
    }

    /// Number (u32), sets of the founding (u16), number of runs (u16) and for each its first partition and
    /// its set (u16 each), number of shares (u16) and each of them (u32), number of moves (u16) and for each
    /// the two sets, the first partition and the end (u16 each), and whether it is open (u8). Then the [`Control`], if any.
    pub fn encode(&self) -> Result<Bytes, TooLong> {
        let mut out = BytesMut::new();
        let count = |length: usize| u16::try_from(length).expect("there are fewer partitions");
        out.put_u32_le(self.number);
        out.put_u16_le(self.founded);
        out.put_u16_le(count(self.runs.len()));
        for (first, set) in &self.runs {
            out.put_u16_le(*first);
            out.put_u16_le(set.0);
        }
        out.put_u16_le(count(self.shares.len()));
        self.shares.iter().for_each(|share| out.put_u32_le(*share));
        out.put_u16_le(count(self.moves.len()));
        for one in &self.moves {
            for word in [one.from.0, one.to.0, one.partitions.start, one.partitions.end] {
                out.put_u16_le(word);
            }
            out.put_u8(u8::from(one.is_open));
        }
        self.control.encode(&mut out);
        if out.len() > BYTES_MAX { Err(TooLong(self.sets())) } else { Ok(out.freeze()) }
    }

    /// Decodes the output of [`Self::encode`]; `None` for any other input.
    pub fn decode(mut bytes: Bytes) -> Option<Self> {
        let (number, founded) = (bytes.try_get_u32_le().ok()?, bytes.try_get_u16_le().ok()?);
        let runs = many(&mut bytes, |bytes| {
            Some((bytes.try_get_u16_le().ok()?, SetIndex(bytes.try_get_u16_le().ok()?)))
        })?;
        let shares = many(&mut bytes, |bytes| bytes.try_get_u32_le().ok())?;
        let moves = many(&mut bytes, |bytes| {
            let from = SetIndex(bytes.try_get_u16_le().ok()?);
            let to = SetIndex(bytes.try_get_u16_le().ok()?);
            let partitions = bytes.try_get_u16_le().ok()?..bytes.try_get_u16_le().ok()?;
            Some(Move { from, to, partitions, is_open: bytes.try_get_u8().ok()? == 1 })
        })?;
        let control = Control::decode(&mut bytes)?;
        let is_sound = runs.first().is_some_and(|(first, _)| *first == 0) && !bytes.has_remaining();
        is_sound.then_some(Self { number, founded, runs, shares, moves, control })
    }
}

/// A count (u16) and so many of what `one` takes.
fn many<T>(bytes: &mut Bytes, one: impl Fn(&mut Bytes) -> Option<T>) -> Option<Vec<T>> {
    let count = bytes.try_get_u16_le().ok()?;
    (0..count).map(|_| one(bytes)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn owners(assignment: &Assignment) -> Vec<SetIndex> {
        (0..PARTITIONS).map(|partition| assignment.set(Partition(partition))).collect()
    }

    /// Does every move that there is to do, checking what must hold after each step.
    fn grown(mut assignment: Assignment, shares: &[u32]) -> Assignment {
        let entered_before = assignment.sets();
        assignment = assignment.entered(shares);
        while let Some(begun) = assignment.begun() {
            let before = owners(&assignment);
            let one = begun.moves()[0].clone();
            for (partition, (was, is)) in before.iter().zip(owners(&begun)).enumerate() {
                let moves = one.partitions.contains(&(partition as u16));
                assert_eq!((*was, is), if moves { (one.from, one.to) } else { (*was, *was) });
            }
            assert!(one.from < one.to && usize::from(one.to.0) >= entered_before);
            assert_eq!(owners(&begun.taken_back(one.to)), before);
            let opened = begun.opened(one.to);
            assert_eq!(opened.encode().map(Assignment::decode), Ok(Some(opened.clone())));
            assignment = opened.ended(one.to);
            assert_eq!(owners(&assignment), owners(&opened));
            assert!(assignment.moves().is_empty() && assignment.number == begun.number + 2);
        }
        assignment
    }

    #[test]
    fn the_initial_assignment_matches_the_static_placement() {
        for sets in [1, 2, 5, 48, 16_384] {
            let founded = Assignment::founded(sets);
            let of = |partition| set_of(Partition(partition), usize::from(sets));
            assert_eq!(owners(&founded), (0..PARTITIONS).map(of).collect::<Vec<_>>());
            assert!(founded.begun().is_none(), "nobody has entered");
        }
    }

    #[test]
    fn added_sets_get_their_share_of_partitions_from_older_ones() {
        for (founded, shares) in [
            (1, vec![10, 10]),
            (2, vec![7, 7, 7]),
            (4, vec![10, 10, 10, 10, 20, 20, 20, 20]),
            (3, vec![5, 5, 5, 1]),
            (5, vec![9; 16]),
        ] {
            let all: u32 = shares.iter().sum();
            let grown = grown(Assignment::founded(founded), &shares);
            for (count, share) in grown.counts().iter().zip(&shares) {
                let even = f64::from(PARTITIONS) * f64::from(*share) / f64::from(all);
                assert!((f64::from(*count) - even).abs() <= 2.0, "{count} instead of {even}");
            }
        }
    }

    #[test]
    fn a_deployment_grows_again_and_again() {
        let once = grown(Assignment::founded(2), &[4, 4, 4, 4]);
        let twice = grown(once, &[1, 1, 1, 1, 8, 8]);
        assert_eq!(twice.counts().iter().sum::<u16>(), PARTITIONS);
        for (count, wanted) in twice.counts().iter().zip([2048, 2048, 2048, 2048, 4096, 4096]) {
            assert!(count.abs_diff(wanted) <= 2, "{count} instead of {wanted}");
        }
    }

    #[test]
    fn no_set_takes_part_in_two_moves() {
        let entered = Assignment::founded(4).entered(&[1; 8]);
        let mut all = entered;
        while let Some(next) = all.begun() {
            all = next;
        }
        assert_eq!(all.moves().len(), 4);
        let mut sets: Vec<_> = all.moves().iter().flat_map(|one| [one.from, one.to]).collect();
        sets.sort_unstable();
        sets.dedup();
        assert_eq!(sets.len(), 8);
    }

    #[test]
    fn malformed_and_oversized_assignments_are_refused() {
        let good = Assignment::founded(3).entered(&[1; 4]).encode().expect("short");
        assert!(Assignment::decode(good.clone()).is_some());
        for length in 0..good.len() {
            assert_eq!(Assignment::decode(good.slice(..length)), None);
        }
        assert_eq!(Assignment::decode([&good[..], &[0]].concat().into()), None);
        let many = Assignment::founded(16_000).entered(&[1; 16_001]);
        assert_eq!(many.encode(), Err(TooLong(16_001)));
    }
}
