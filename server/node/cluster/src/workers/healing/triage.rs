//! Decides which unsettled keys this node heals now. Plain synchronous code in bounded memory.
//!
//! - A key that was just written waits a second, because its writer is probably still at work.
//! - Of the nodes whose drives list a key, one is responsible for it. The others take over if the key stays listed.
//!   Safety does not depend on which node heals, or on how many do.
//! - While drives are offline, a key that every online drive has is skipped, except in an occasional *full* cycle. That
//!   cycle finds what listings do not show: missing shards of parts, and space or tombstones that can be released.
//! - A key that could not be healed is retried at growing intervals.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_engine::backoff::Backoff;
use basalt_engine::seam::Moment;
use basalt_engine::units::{Key, Slot};
use basalt_store::Error;

use super::scan::{Candidate, Drives, Entry};
use crate::positions::SetPositions;

/// How long a key has to be listed at one slot: on the responsible node, and on the others.
const WRITER_GRACE: Duration = Duration::from_secs(1);
const TAKEOVER_AFTER: Duration = Duration::from_secs(6);
/// A key that is rewritten all the time is healed anyway when it has been listed for this long.
const HOT_KEY_AFTER: Duration = Duration::from_secs(10);
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(32));
/// The attempt after which a key is named in the log.
const ATTEMPTS_TO_REPORT: u32 = 5;
/// Keys that are remembered of each kind.
const REMEMBERED_MAX: usize = 16_384;
/// Between two full cycles there is at least this time, and this many times the length of the last one.
const FULL_CYCLE_PAUSE: Duration = Duration::from_secs(60);
const FULL_CYCLE_FACTOR: u32 = 20;

/// A key that earlier cycles have seen.
struct Seen {
    slot: Slot,
    at_slot_since: Moment,
    listed_since: Moment,
    cycle: u64,
}

/// A key that is still unsettled after an attempt.
struct Retry {
    slot: Slot,
    attempts: u32,
    at: Moment,
    lacks_space: bool,
    cycle: u64,
}

pub(super) struct Triage {
    positions: SetPositions,
    drives: Drives,
    /// The drives have changed since this cycle began.
    is_outdated: bool,
    cycle: u64,
    began: Moment,
    is_full_cycle: bool,
    next_full_cycle: Moment,
    seen: BTreeMap<Key, Seen>,
    retries: BTreeMap<Key, Retry>,
}

impl Triage {
    pub(super) fn new(positions: SetPositions, now: Moment) -> Self {
        Self {
            positions,
            drives: Drives::default(),
            is_outdated: false,
            cycle: 0,
            began: now,
            is_full_cycle: false,
            next_full_cycle: now,
            seen: BTreeMap::new(),
            retries: BTreeMap::new(),
        }
    }

    pub(super) fn begin_cycle(&mut self, now: Moment) {
        self.is_full_cycle = std::mem::take(&mut self.is_outdated) || now >= self.next_full_cycle;
        (self.cycle, self.began) = (self.cycle + 1, now);
    }

    /// Forgets the keys that no longer need anything.
    pub(super) fn end_cycle(&mut self, now: Moment) {
        if self.is_full_cycle {
            let pause = (now.since(self.began) * FULL_CYCLE_FACTOR).max(FULL_CYCLE_PAUSE);
            self.next_full_cycle = now.plus(pause);
        }
        self.seen.retain(|_, seen| seen.cycle == self.cycle);
        self.retries.retain(|_, retry| retry.cycle == self.cycle);
    }

    pub(super) fn note_drives(&mut self, drives: Drives, is_first_page: bool) {
        let before = std::mem::replace(&mut self.drives, drives);
        if !drives.online.is_subset(before.online) {
            self.retries.values_mut().for_each(|retry| retry.at = self.began);
        }
        if drives != before {
            self.is_full_cycle |= is_first_page;
            self.is_outdated |= !is_first_page;
        }
    }

    /// Whether a drive went offline or returned after this cycle's first page.
    pub(super) fn is_outdated(&self) -> bool {
        self.is_outdated
    }

    /// Whether the cycle should end early, because its order is that of other drives.
    pub(super) fn should_restart(&self, now: Moment, runs_at_least: Duration) -> bool {
        self.is_outdated && now.since(self.began) >= runs_at_least
    }

    pub(super) fn is_due(&mut self, key: &Key, entry: &Entry, now: Moment) -> bool {
        let is_own = self.positions.has_first(key, entry.listed);
        let is_complete = self.drives.online.is_subset(entry.holders & entry.certified);
        if is_complete && !self.are_all_online() {
            return is_own && self.is_full_cycle;
        }
        if let Some(retry) = self.retries.get_mut(key).filter(|retry| retry.slot == entry.slot) {
            retry.cycle = self.cycle;
            return now >= retry.at;
        }
        // A backlog does not wait for writers that have finished.
        if is_own && self.is_full_cycle && !entry.certified.is_empty() {
            return true;
        }
        if self.seen.len() >= REMEMBERED_MAX && !self.seen.contains_key(key) {
            return is_own;
        }
        let new = Seen { slot: entry.slot, at_slot_since: now, listed_since: now, cycle: 0 };
        let seen = self.seen.entry(key.clone()).or_insert(new);
        seen.cycle = self.cycle;
        if seen.slot != entry.slot {
            (seen.slot, seen.at_slot_since) = (entry.slot, now);
        }
        // A long cycle takes nothing over: the other nodes are working through their share of the same backlog.
        let (wait, at) = if is_own { (WRITER_GRACE, now) } else { (TAKEOVER_AFTER, self.began) };
        at.since(seen.at_slot_since) >= wait || at.since(seen.listed_since) >= HOT_KEY_AFTER
    }

    /// The key is settled.
    pub(super) fn forget(&mut self, key: &Key) {
        self.seen.remove(key);
        self.retries.remove(key);
    }

    /// The key is still unsettled after an attempt. Returns whether to name it in the log now.
    pub(super) fn retry_later(
        &mut self,
        tried: &Candidate,
        error: Option<&Error>,
        now: Moment,
    ) -> bool {
        self.seen.remove(&tried.key);
        let before = self.retries.remove(&tried.key).filter(|retry| retry.slot == tried.slot);
        let attempts = before.map_or(1, |retry| retry.attempts.saturating_add(1));
        let lacks_space = matches!(error, Some(Error::Full { .. }));
        if self.retries.len() < REMEMBERED_MAX {
            let pause = BACKOFF.ceiling(attempts - 1);
            let (slot, at, cycle) = (tried.slot, now.plus(pause), self.cycle);
            self.retries
                .insert(tried.key.clone(), Retry { slot, attempts, at, lacks_space, cycle });
        }
        // Offline and full drives are reported for the set, not for each of its objects.
        attempts == ATTEMPTS_TO_REPORT && self.are_all_online() && !lacks_space
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &Key> {
        self.seen.keys().chain(self.retries.keys())
    }

    pub(super) fn waiting_for_space(&self) -> usize {
        self.retries.values().filter(|retry| retry.lacks_space).count()
    }

    fn are_all_online(&self) -> bool {
        self.drives.online.len() == self.positions.count()
    }
}

#[cfg(test)]
mod tests {
    use basalt_engine::subset::DriveSet;
    use basalt_engine::units::{Incarnation, Keyspace};
    use basalt_net::node::NodeIndex;

    use super::*;

    fn at(seconds: u64) -> Moment {
        Moment(0).plus(Duration::from_secs(seconds))
    }

    fn key(name: &str) -> Key {
        Key::new(Keyspace::Objects, Incarnation(1), name.as_bytes())
    }

    /// A key that the first three of four drives have.
    fn entry(sequence: u32) -> Entry {
        let three = DriveSet::all(3);
        let slot = Slot { generation: 1, sequence };
        Entry { slot, listed: three, holders: three, certified: three }
    }

    /// After its first, full cycle.
    fn triage(positions: SetPositions, online: usize) -> Triage {
        let mut triage = Triage::new(positions, at(0));
        triage.begin_cycle(at(0));
        triage.note_drives(
            Drives { online: DriveSet::all(online), occupied: DriveSet::all(4) },
            true,
        );
        triage.end_cycle(at(0));
        triage
    }

    /// The seconds, of the first `count`, in whose cycle the key is due.
    fn due_at(triage: &mut Triage, count: u64, entry: impl Fn(u64) -> Entry) -> Vec<u64> {
        let is_due = |second: &u64| {
            let (now, entry) = (at(*second), entry(*second));
            triage.begin_cycle(now);
            let is_due = triage.is_due(&key("a"), &entry, now);
            if is_due {
                let tried =
                    Candidate { key: key("a"), slot: entry.slot, margin: 1, is_large: false };
                triage.retry_later(&tried, None, now);
            }
            triage.end_cycle(now);
            is_due
        };
        (1..=count).filter(is_due).collect()
    }

    #[test]
    fn a_key_that_keeps_failing_is_retried_at_growing_intervals() {
        let mut triage = triage(SetPositions::all_here(4), 4);
        assert_eq!(due_at(&mut triage, 100, |_| entry(1)), [2, 3, 5, 9, 17, 33, 65, 97]);
    }

    #[test]
    fn a_key_that_is_rewritten_all_the_time_is_healed() {
        let mut triage = triage(SetPositions::all_here(4), 4);
        assert_eq!(due_at(&mut triage, 25, |second| entry(second as u32)), [11, 22]);
    }

    #[test]
    fn one_node_heals_a_key_first_and_the_others_take_over_later() {
        let first_due = |here| {
            let positions =
                SetPositions::new([0, 1, 2, 3].map(NodeIndex).to_vec(), NodeIndex(here));
            due_at(&mut triage(positions, 4), 10, |_| entry(1))[0]
        };
        let mut firsts = [0, 1, 2].map(first_due);
        firsts.sort_unstable();
        assert_eq!(firsts, [2, 7, 7]);
    }

    #[test]
    fn no_key_is_taken_over_in_the_middle_of_a_backlog() {
        let is_due_late_in_the_cycle = |here: &u16| {
            let positions =
                SetPositions::new([0, 1, 2, 3].map(NodeIndex).to_vec(), NodeIndex(*here));
            let mut triage = triage(positions, 4);
            triage.begin_cycle(at(1));
            triage.is_due(&key("a"), &entry(1), at(2));
            triage.is_due(&key("a"), &entry(1), at(30))
        };
        assert_eq!((0..3).filter(is_due_late_in_the_cycle).count(), 1);
    }

    #[test]
    fn a_key_that_only_an_offline_drive_lacks_waits_for_it() {
        let mut triage = triage(SetPositions::all_here(4), 3);
        assert_eq!(due_at(&mut triage, 70, |_| entry(1)), [60], "only the full cycle has it");
        triage.begin_cycle(at(71));
        triage.note_drives(Drives { online: DriveSet::all(4), occupied: DriveSet::all(4) }, true);
        assert!(triage.is_due(&key("a"), &entry(1), at(71)), "the drive has returned");
    }
}
