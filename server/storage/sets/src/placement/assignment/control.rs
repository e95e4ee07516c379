//! The part of the assignment that operators control: whether rebalancing runs, and which pools are
//! decommissioned. Once any pool is, partitions may move between any two sets.
//!
//! Invariants: at most one decommission is in progress. Under one [`Assignment::plan`], a set either
//! gives up partitions or receives them.

use std::cmp::Reverse;
use std::ops::Range;

use basalt_engine::removed_pools::RemovedPools;
use basalt_engine::units::SetIndex;
use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::{Assignment, Move, many};

/// A flag in the byte of the mode. Release 0.2.0 cannot decode an assignment that has it.
const EXCLUDES_OLDER_RELEASES: u8 = 0x80;

#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub(super) struct Control {
    /// 0 until an operator has given a command.
    plan: u32,
    mode: Mode,
    has_moved_back: bool,
    excludes_older_releases: bool,
    /// The latest one of each pool, oldest first.
    decommissions: Vec<Decommission>,
}

/// What happens besides a decommission.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
enum Mode {
    /// Partitions move until every set has its share.
    #[default]
    Balancing,
    /// No move begins, and no data is copied.
    Paused,
    /// No move begins. Data follows the keys that have moved.
    Idle,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Decommission {
    pub sets: Range<u16>,
    pub phase: Phase,
    /// The plan that it began with, which identifies it.
    pub id: u32,
    pub started_ms: u64,
    /// The pool's usable capacity and free space at the start.
    pub capacity_bytes: u64,
    pub free_bytes: u64,
    /// The sets that still have objects.
    pub draining: Vec<u16>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Phase {
    /// Keys and data move out.
    Draining,
    /// Queued tasks and the cluster records move out. This cannot be cancelled.
    Closing,
    Complete,
    Canceled,
}

impl Assignment {
    /// Changes with every command, and after that with every added pool.
    pub fn plan(&self) -> u32 {
        self.control.plan
    }

    pub fn is_paused(&self) -> bool {
        self.control.mode == Mode::Paused
    }

    /// Whether any partition has ever moved to an older set.
    pub fn has_moved_back(&self) -> bool {
        self.control.has_moved_back
    }

    /// Whether sets may have overflow records, or MinIO's files during their decommission. Release 0.2.0 would
    /// complete a decommission despite them.
    pub fn excludes_older_releases(&self) -> bool {
        self.control.excludes_older_releases
    }

    pub(crate) fn without_older_releases(&self) -> Option<Self> {
        let control = Control { excludes_older_releases: true, ..self.control.clone() };
        let next = Self { number: self.number + 1, control, ..self.clone() };
        (!self.excludes_older_releases()).then_some(next)
    }

    pub fn decommissions(&self) -> &[Decommission] {
        &self.control.decommissions
    }

    pub fn has_decommissions(&self) -> bool {
        !self.decommissions().is_empty()
    }

    /// The decommission in progress.
    pub fn decommission(&self) -> Option<&Decommission> {
        self.decommissions()
            .last()
            .filter(|last| matches!(last.phase, Phase::Draining | Phase::Closing))
    }

    pub fn decommission_of(&self, set: SetIndex) -> Option<&Decommission> {
        self.decommissions().iter().find(|one| one.sets.contains(&set.0))
    }

    /// Whether the set's pool is being decommissioned, or has been.
    pub fn is_leaving(&self, set: SetIndex) -> bool {
        self.decommission_of(set).is_some_and(|one| one.phase != Phase::Canceled)
    }

    /// Whether the set takes no more tasks.
    pub fn is_closed(&self, set: SetIndex) -> bool {
        self.decommission_of(set)
            .is_some_and(|one| matches!(one.phase, Phase::Closing | Phase::Complete))
    }

    /// The set that stores the tasks of `set`: itself, unless it is closed.
    pub fn task_set(&self, set: SetIndex) -> SetIndex {
        if !self.is_closed(set) {
            return set;
        }
        let staying = (0..self.sets() as u16).map(SetIndex).filter(|set| !self.is_leaving(*set));
        staying.cycle().nth(set.0.into()).expect("the last pool is never decommissioned")
    }

    /// The pools that are gone once the current decommission ends; `None` if they are too many.
    pub fn removed_pools(&self) -> Option<RemovedPools> {
        let mut leaving = self.decommissions().iter().filter(|one| one.phase != Phase::Canceled);
        leaving.try_fold(RemovedPools::default(), |list, one| list.with(one.sets.clone()))
    }

    /// Whether partitions are moving, or about to.
    pub fn has_moves_left(&self) -> bool {
        !self.moves.is_empty()
            || self.begun().is_some()
            || (0..self.sets() as u16).any(|set| self.surplus(SetIndex(set)) > 0)
    }

    /// Whether partitions are moving to or from the set, or are about to.
    pub fn takes_part(&self, set: SetIndex) -> bool {
        let at = usize::from(set.0);
        // After a decommission, a set has to purge the keys that left it before their partitions can return.
        let is_due = match self.has_decommissions() {
            true => self.surplus(set) > 0,
            false => self.has_moves_left() && self.counts().get(at) != self.wanted().get(at),
        };
        self.is_moving(set) || is_due
    }

    /// The most partitions that each set has from now until the decommission ends.
    pub fn counts_at_most(&self) -> Vec<u16> {
        self.counts().into_iter().zip(self.wanted()).map(|(now, wanted)| now.max(wanted)).collect()
    }

    /// How many partitions [`Self::next_move`] is still to take from the set.
    pub fn surplus(&self, set: SetIndex) -> u16 {
        let gives = match self.decommission() {
            Some(current) => current.sets.contains(&set.0),
            None => self.has_decommissions() && self.control.mode == Mode::Balancing,
        };
        let at = usize::from(set.0);
        if gives && at < self.sets() {
            self.counts()[at].saturating_sub(self.wanted()[at])
        } else {
            0
        }
    }

    /// A move of up to `most` partitions to the idle set that is furthest below its share.
    pub fn next_move(&self, from: SetIndex, most: u16) -> Option<Move> {
        self.move_between(from, *self.destinations().first()?, most)
    }

    /// The idle sets that are below their share, those furthest below it first.
    pub fn destinations(&self) -> Vec<SetIndex> {
        let deficits = (0..).map(SetIndex).zip(self.deficits());
        let mut idle =
            Vec::from_iter(deficits.filter(|(set, deficit)| *deficit > 0 && !self.is_moving(*set)));
        idle.sort_by_key(|(_, deficit)| Reverse(*deficit));
        idle.into_iter().map(|(set, _)| set).collect()
    }

    fn deficits(&self) -> Vec<u16> {
        self.wanted()
            .into_iter()
            .zip(self.counts())
            .map(|(wanted, now)| wanted.saturating_sub(now))
            .collect()
    }

    /// A move of up to `most` partitions, if one is due between these sets.
    pub fn move_between(&self, from: SetIndex, to: SetIndex, most: u16) -> Option<Move> {
        let (run, _) = self.owned().filter(|(_, set)| *set == from).last()?;
        let deficit = *self.deficits().get(usize::from(to.0))?;
        let count = most.min(deficit).min(self.surplus(from)).min(run.end - run.start);
        let is_due = count > 0 && !self.is_moving(from) && !self.is_moving(to);
        is_due.then(|| Move { from, to, partitions: run.end - count..run.end, is_open: false })
    }

    /// Begins a move that [`Self::next_move`] has proposed, if it is still due.
    pub fn with_move(&self, one: &Move) -> Option<Self> {
        let due = self
            .move_between(one.from, one.to, one.partitions.len() as u16)
            .filter(|due| due == one)?;
        let mut next = Self { number: self.number + 1, ..self.clone() };
        next.control.has_moved_back |= one.to < one.from;
        next.moves.push(due);
        Some(next)
    }

    fn commanded(&self, mode: Mode) -> Self {
        let control = Control { plan: self.plan() + 1, mode, ..self.control.clone() };
        Self { number: self.number + 1, control, ..self.clone() }
    }

    pub fn paused(&self) -> Option<Self> {
        (!self.is_paused()).then(|| self.commanded(Mode::Paused))
    }

    pub fn resumed(&self) -> Option<Self> {
        (self.control.mode != Mode::Balancing).then(|| self.commanded(Mode::Balancing))
    }

    /// Starts to decommission `sets`. `shares` has the current share of every set. An unfinished
    /// rebalance continues afterwards.
    #[must_use]
    pub fn decommissioning(
        &self,
        sets: Range<u16>,
        shares: Vec<u32>,
        started_ms: u64,
        (capacity_bytes, free_bytes): (u64, u64),
    ) -> Self {
        assert!(self.decommission().is_none() && shares.len() >= self.sets());
        let is_balancing = shares.len() > self.sets()
            || self.control.mode == Mode::Balancing && self.has_moves_left();
        let mut next = Self {
            shares,
            ..self.commanded(if is_balancing { Mode::Balancing } else { Mode::Idle })
        };
        let (id, draining) = (next.plan(), sets.clone().collect());
        let all = &mut next.control.decommissions;
        all.retain(|one| one.sets.end <= sets.start || sets.end <= one.sets.start);
        all.push(Decommission {
            sets,
            phase: Phase::Draining,
            id,
            started_ms,
            capacity_bytes,
            free_bytes,
            draining,
        });
        next
    }

    /// Cancels the decommission that is draining. What has moved stays where it is.
    pub fn canceled(&self) -> Option<Self> {
        self.commanded(Mode::Idle).in_phase(Phase::Draining, |one| one.phase = Phase::Canceled)
    }

    /// Notes that the set has no objects left.
    pub fn drained(&self, set: SetIndex) -> Option<Self> {
        self.decommission().filter(|one| one.draining.contains(&set.0))?;
        Self { number: self.number + 1, ..self.clone() }.in_phase(Phase::Draining, |one| {
            one.draining.retain(|other| *other != set.0);
            if one.draining.is_empty() {
                one.phase = Phase::Closing;
            }
        })
    }

    pub fn completed(&self, id: u32) -> Option<Self> {
        self.decommission().filter(|one| one.id == id)?;
        self.commanded(self.control.mode)
            .in_phase(Phase::Closing, |one| one.phase = Phase::Complete)
    }

    fn in_phase(mut self, phase: Phase, change: impl FnOnce(&mut Decommission)) -> Option<Self> {
        change(self.control.decommissions.last_mut().filter(|last| last.phase == phase)?);
        Some(self)
    }
}

impl Control {
    /// An added pool restarts rebalancing.
    pub(super) fn after_growth(&self) -> Self {
        Self { plan: self.plan + u32::from(self.plan > 0), mode: Mode::Balancing, ..self.clone() }
    }

    /// Writes nothing before the first command, so that earlier releases can read the assignment.
    pub(super) fn encode(&self, out: &mut BytesMut) {
        if self.plan == 0 && !self.excludes_older_releases {
            return;
        }
        out.put_u32_le(self.plan);
        let flag = if self.excludes_older_releases { EXCLUDES_OLDER_RELEASES } else { 0 };
        out.put_slice(&[self.mode as u8 | flag, self.has_moved_back.into()]);
        out.put_u16_le(self.decommissions.len() as u16);
        for one in &self.decommissions {
            out.put_u16_le(one.sets.start);
            out.put_u16_le(one.sets.end);
            out.put_u8(one.phase as u8);
            out.put_u32_le(one.id);
            for number in [one.started_ms, one.capacity_bytes, one.free_bytes] {
                out.put_u64_le(number);
            }
            out.put_u16_le(one.draining.len() as u16);
            one.draining.iter().for_each(|set| out.put_u16_le(*set));
        }
    }

    pub(super) fn decode(bytes: &mut Bytes) -> Option<Self> {
        const MODES: [Mode; 3] = [Mode::Balancing, Mode::Paused, Mode::Idle];
        const PHASES: [Phase; 4] =
            [Phase::Draining, Phase::Closing, Phase::Complete, Phase::Canceled];
        if bytes.is_empty() {
            return Some(Self::default());
        }
        let decommission = |bytes: &mut Bytes| {
            Some(Decommission {
                sets: bytes.try_get_u16_le().ok()?..bytes.try_get_u16_le().ok()?,
                phase: *PHASES.get(usize::from(bytes.try_get_u8().ok()?))?,
                id: bytes.try_get_u32_le().ok()?,
                started_ms: bytes.try_get_u64_le().ok()?,
                capacity_bytes: bytes.try_get_u64_le().ok()?,
                free_bytes: bytes.try_get_u64_le().ok()?,
                draining: many(bytes, |bytes| bytes.try_get_u16_le().ok())?,
            })
        };
        let (plan, mode) = (bytes.try_get_u32_le().ok()?, bytes.try_get_u8().ok()?);
        Some(Self {
            plan,
            mode: *MODES.get(usize::from(mode & !EXCLUDES_OLDER_RELEASES))?,
            excludes_older_releases: mode & EXCLUDES_OLDER_RELEASES != 0,
            has_moved_back: bytes.try_get_u8().ok()? == 1,
            decommissions: many(bytes, decommission)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run_moves(mut now: Assignment) -> Assignment {
        while let Some(one) = (0..4).find_map(|set| now.next_move(SetIndex(set), 1000)) {
            now = now.with_move(&one).unwrap().opened(one.to).ended(one.to);
            assert_eq!(Assignment::decode(now.encode().unwrap()).as_ref(), Some(&now));
        }
        assert!(!now.has_moves_left());
        now
    }

    #[test]
    fn a_pool_is_drained_by_capacity_and_gets_its_share_back_only_on_command() {
        let drained =
            run_moves(Assignment::founded(4).decommissioning(1..3, vec![1, 2, 2, 3], 5, (7, 6)));
        assert_eq!(drained.counts(), [4096, 0, 0, 12_288]);
        let canceled = run_moves(drained.canceled().unwrap());
        assert_eq!(canceled.counts(), drained.counts());
        assert_eq!(run_moves(canceled.resumed().unwrap()).counts(), [2048, 4096, 4096, 6144]);

        let half = drained.drained(SetIndex(1)).unwrap();
        assert_eq!((half.completed(1), half.task_set(SetIndex(1))), (None, SetIndex(1)));
        let closing = half.drained(SetIndex(2)).unwrap();
        assert_eq!((closing.canceled(), closing.task_set(SetIndex(1))), (None, SetIndex(3)));
    }

    #[test]
    fn the_exclusion_of_older_releases_is_stored_and_outlasts_commands() {
        let marked = Assignment::founded(4).without_older_releases().unwrap();
        assert_eq!((marked.without_older_releases(), marked.has_moves_left()), (None, false));
        for one in [marked.paused().unwrap(), marked.entered(&[1; 5]), marked] {
            assert!(one.excludes_older_releases());
            assert_eq!(Assignment::decode(one.encode().unwrap()), Some(one));
        }
    }

    #[test]
    fn a_weighted_assignment_needs_no_move() {
        let weighted = Assignment::weighted(vec![1, 3]);
        assert_eq!((weighted.counts(), weighted.has_moves_left()), (vec![4096, 12_288], false));
    }
}
