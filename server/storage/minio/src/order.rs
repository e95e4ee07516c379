//! Orders the versions of a key that have the same time, as those of two tar uploads often do. No I/O.
//!
//! MinIO lists the later write first in each `xl.meta`, and prefers the lowest pool. Healing can give
//! a drive another order, so the drives of a set vote.

use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use crate::Result;
use crate::metadata::Record;
use crate::quorum::SetVotes;

pub(crate) type Counted<'a> = (Arc<Record>, &'a Arc<SetVotes>);
type Id = Option<[u8; 16]>;

/// Sorts versions with distinct ids, newest first. Fails if an offline drive could change the order.
pub(crate) fn newest_first(versions: &mut [Counted]) -> Result<()> {
    let rank = |(record, set): &Counted| (Reverse(record.time_ns), record.is_hidden(), set.set);
    versions.sort_by_key(rank);
    let ties = versions.chunk_by_mut(|a, b| rank(a) == rank(b));
    ties.filter(|tied| tied.len() > 1 && !tied[0].0.is_hidden()).try_for_each(sort_tied)
}

fn sort_tied(tied: &mut [Counted]) -> Result<()> {
    let (time_ns, set) = (tied[0].0.time_ns, tied[0].1);
    let mut left: BTreeMap<Id, Arc<Record>> =
        tied.iter().map(|(record, _)| (record.id, record.clone())).collect();
    let mut drives: Vec<DriveOrder> =
        set.votes.iter().map(|vote| DriveOrder::new(vote.records(), time_ns)).collect();
    for (place, _) in tied {
        let mut firsts: Vec<_> = drives.iter_mut().filter_map(|it| it.first_of(&left)).collect();
        firsts.sort_by_key(|record| Reverse(tie_break(record)));
        firsts.dedup_by_key(|record| record.id);
        let mut winner = firsts[0].clone();
        for other in &firsts[1..] {
            if !stays_ahead(set, &drives, &winner, other)? {
                winner.clone_from(other);
            }
        }
        left.remove(&winner.id);
        *place = winner;
    }
    Ok(())
}

/// Decides where as many drives have one order as the other.
fn tie_break(record: &Record) -> impl Ord + use<> {
    (!record.is_marker, record.signature, record.id)
}

/// Whether `one`, which wins a tie, precedes `other`. Only drives that have both vote.
fn stays_ahead(
    set: &SetVotes,
    drives: &[DriveOrder],
    one: &Record,
    other: &Record,
) -> Result<bool> {
    let count = |order| drives.iter().filter(|it| it.compare(one, other) == Some(order)).count();
    let (ahead, behind) = (count(Ordering::Less), count(Ordering::Greater));
    let open = set.votes.iter().filter(|vote| vote.is_open()).count();
    if behind == 0 || ahead >= behind + open {
        Ok(true)
    } else if ahead == 0 || behind > ahead + open {
        Ok(false)
    } else {
        Err(set.unavailable())
    }
}

/// The versions of one time, as one drive lists them.
struct DriveOrder {
    queue: VecDeque<Id>,
    places: BTreeMap<Id, usize>,
}

impl DriveOrder {
    fn new(records: &[Arc<Record>], time_ns: u64) -> Self {
        let tied = records.iter().filter(|record| record.time_ns == time_ns);
        let queue: VecDeque<Id> = tied.map(|record| record.id).collect();
        Self { places: queue.iter().copied().zip(0..).collect(), queue }
    }

    fn first_of(&mut self, left: &BTreeMap<Id, Arc<Record>>) -> Option<Arc<Record>> {
        loop {
            match left.get(self.queue.front()?) {
                Some(record) => return Some(record.clone()),
                None => self.queue.pop_front(),
            };
        }
    }

    fn compare(&self, one: &Record, other: &Record) -> Option<Ordering> {
        Some(self.places.get(&one.id)?.cmp(self.places.get(&other.id)?))
    }
}
