//! Decides from the votes of one erasure set which versions of a key exist. No I/O.
//!
//! MinIO has no log and no tombstones, so each version is decided by counting drives. The decision
//! fails if a drive that is offline could make a version count that another drive has, or if the
//! drives without a vote could hide a write that MinIO acknowledged.

use std::sync::Arc;

use bytes::Bytes;

use crate::error::damaged;
use crate::message::Found;
use crate::metadata::Record;
use crate::metadata::container::Parser;
use crate::text::parse_time_ns;
use crate::version::{self, Name};
use crate::{DriveError, Error, Result};

#[derive(Clone, Debug)]
pub(crate) enum Vote {
    /// The drive has not replied yet.
    Pending,
    Offline(String),
    /// The drive is blank or healing, so it proves nothing that it lacks the key.
    Abstains,
    Unreadable(Error),
    Absent,
    Present(Metadata),
}

/// One drive's metadata of a key.
#[derive(Clone, Debug, Default)]
pub(crate) struct Metadata {
    pub records: Vec<Arc<Record>>,
    /// The whole file, if the drive sent it.
    pub file: Option<Bytes>,
    pub is_healing: bool,
}

impl Vote {
    pub(crate) fn new(found: &Found, is_healing: bool, width: usize, parser: &mut Parser) -> Self {
        let fits = |record: &Arc<Record>| record.is_marker || record.distribution.len() == width;
        match found {
            Found::Metadata { bytes, size, .. } => match parser.parse(bytes) {
                Ok(records) if records.iter().all(fits) => {
                    let file = (bytes.len() as u64 == *size).then(|| bytes.clone());
                    Self::Present(Metadata { records, file, is_healing })
                }
                Ok(_) => Self::Unreadable(damaged("a version is coded for another set size")),
                Err(error) => Self::Unreadable(error),
            },
            Found::Failed(Error::Unavailable(cause)) => Self::Offline(cause.clone()),
            Found::Failed(error) => Self::Unreadable(error.clone()),
            _ => Self::lacking(is_healing),
        }
    }

    pub(crate) fn lacking(is_healing: bool) -> Self {
        if is_healing { Self::Abstains } else { Self::Absent }
    }

    pub(crate) fn failed(error: &DriveError) -> Self {
        match error {
            DriveError::Offline(cause) => Self::Offline(cause.clone()),
            DriveError::Blank => Self::Abstains,
        }
    }

    /// Whether the drive may still vote.
    pub(crate) fn is_open(&self) -> bool {
        matches!(self, Self::Pending | Self::Offline(_))
    }

    /// Whether the drive has the key but, since it is healing, perhaps not all its versions.
    fn may_be_incomplete(&self) -> bool {
        matches!(self, Self::Present(metadata) if metadata.is_healing)
    }

    pub(crate) fn records(&self) -> &[Arc<Record>] {
        if let Self::Present(metadata) = self { &metadata.records } else { &[] }
    }
}

/// The votes of a set's drives on one key, by position.
#[derive(Clone, Debug)]
pub(crate) struct SetVotes {
    pub set: u16,
    pub name: Arc<Name>,
    pub votes: Vec<Vote>,
}

#[derive(Default)]
pub(crate) struct Decision {
    /// At most one for each version id.
    pub counted: Vec<Arc<Record>>,
    pub remains: Vec<Remains>,
    pub is_degraded: bool,
    /// A drive that has replied lacks a counted version.
    pub is_unhealed: bool,
}

/// A write without a quorum.
pub(crate) struct Remains {
    pub record: Arc<Record>,
    /// The drives that have it, or its shards.
    pub positions: Vec<usize>,
    /// A majority of sound drives lacks it, so it was deleted or never acknowledged. The other drives
    /// are fewer than its data shards. Drives that have yet to vote cannot make it count.
    pub is_outvoted: bool,
}

/// The positions and records of the drives that have one write.
type Group<'a> = Vec<(usize, &'a Arc<Record>)>;

impl SetVotes {
    fn open(&self) -> usize {
        self.votes.iter().filter(|vote| vote.is_open()).count()
    }

    /// The drives that will never vote.
    fn lost(&self) -> usize {
        self.votes.iter().filter(|it| matches!(it, Vote::Abstains | Vote::Unreadable(_))).count()
    }

    /// MinIO acknowledges nothing that is on fewer drives.
    fn majority(&self) -> usize {
        self.votes.len() / 2 + 1
    }

    pub(crate) fn is_pending(&self) -> bool {
        self.votes.iter().any(|vote| matches!(vote, Vote::Pending))
    }

    /// Whether the drives that may still vote are enough for a version that no other drive has.
    pub(crate) fn may_hide_versions(&self) -> bool {
        2 * self.open() >= self.votes.len()
    }

    /// Whether a successful decision would hold whatever the pending drives reply.
    pub(crate) fn has_enough_replies(&self) -> bool {
        !self.is_pending() || self.open() < self.votes.len().div_ceil(2)
    }

    /// Fails if an acknowledged write may be only on drives that have no vote.
    pub(crate) fn exclude_unseen_writes(&self) -> Result<()> {
        self.exclude(self.lost(), self.majority())?;
        let healing = self.votes.iter().filter(|vote| vote.may_be_incomplete()).count();
        if self.open() > 0 && self.open() + self.lost() + healing >= self.majority() {
            return Err(self.unavailable());
        }
        Ok(())
    }

    /// Fails if `possible` drives, with those that may still vote, reach a write quorum.
    fn exclude(&self, possible: usize, write_quorum: usize) -> Result<()> {
        if possible + self.open() < write_quorum {
            return Ok(());
        }
        if possible < write_quorum {
            return Err(self.unavailable());
        }
        Err(self.unreadable().cloned().unwrap_or_else(|| {
            damaged(format!("too many drives of erasure set {} are blank or healing", self.set + 1))
        }))
    }

    pub(crate) fn unreadable(&self) -> Option<&Error> {
        self.votes.iter().find_map(|vote| match vote {
            Vote::Unreadable(error) => Some(error),
            _ => None,
        })
    }

    pub(crate) fn unavailable(&self) -> Error {
        let cause = self.votes.iter().find_map(|vote| match vote {
            Vote::Offline(cause) => Some(cause.as_str()),
            _ => None,
        });
        Error::Unavailable(format!(
            "{} of {} drives in erasure set {} cannot be read ({})",
            self.open(),
            self.votes.len(),
            self.set + 1,
            cause.unwrap_or("no reply")
        ))
    }

    pub(crate) fn decide(&self) -> Result<Decision> {
        self.exclude_unseen_writes()?;
        let mut decision = Decision::default();
        let (open, groups) = (self.open(), self.groups());
        let by_id = groups.chunk_by(|one, other| one[0].1.id == other[0].1.id);
        for (group, of_id) in by_id.flat_map(|of_id| of_id.iter().map(move |one| (one, of_id))) {
            if decision.counted.last().is_some_and(|later| later.id == group[0].1.id) {
                continue;
            }
            let (record, is_certain) = prevailing(group, open);
            let read_quorum = self.read_quorum(record);
            if group.len() >= read_quorum && is_certain {
                decision.is_degraded |= self.votes.iter().enumerate().any(|(position, vote)| {
                    !matches!(vote, Vote::Pending) && !has_position(group, position)
                });
                let mut votes = self.votes.iter().enumerate();
                decision.is_unhealed |=
                    votes.any(|(position, vote)| !vote.is_open() && !has_position(group, position));
                decision.counted.push(record.clone());
                continue;
            }
            // Another state may have a lower quorum, because it is on a tier.
            let may_count = |record: &Record| group.len() + open >= self.read_quorum(record);
            if may_count(record) || (!is_certain && group.iter().any(|it| may_count(it.1))) {
                return Err(self.unavailable());
            }
            let healing = self.votes.iter().enumerate().filter(|(position, vote)| {
                vote.may_be_incomplete() && !has_position(group, *position)
            });
            let possible = group.len() + self.lost() + healing.count();
            self.exclude(possible, read_quorum.max(self.majority()))?;
            let positions = self.holders(group, of_id);
            let possible = possible + positions.len() - group.len();
            decision.remains.push(Remains {
                record: record.clone(),
                positions,
                is_outvoted: possible + self.majority() <= self.votes.len(),
            });
        }
        Ok(decision)
    }

    /// The drives with the group's shards. An interrupted copy of a version onto itself leaves them
    /// under two different times. `of_id` are all groups of its version; one with a quorum is not in doubt.
    fn holders(&self, group: &Group, of_id: &[Group]) -> Vec<usize> {
        let write = group[0].1;
        let has_shards = |other: &&Group| {
            let record = other[0].1;
            !write.is_marker
                && !record.is_marker
                && record.data_directory == write.data_directory
                && other.len() < self.read_quorum(record)
        };
        let holds = |position: &usize| {
            let mut others = of_id.iter().filter(has_shards);
            has_position(group, *position) || others.any(|other| has_position(other, *position))
        };
        (0..self.votes.len()).filter(holds).collect()
    }

    fn read_quorum(&self, record: &Record) -> usize {
        if record.is_marker || record.stored_size == 0 {
            self.votes.len().div_ceil(2)
        } else if record.is_tiered() {
            self.majority().min(record.coding.data)
        } else {
            record.coding.data
        }
    }

    /// Ordered by version id, and the latest first within an id.
    fn groups(&self) -> Vec<Group<'_>> {
        let mut all = Group::new();
        for (position, vote) in self.votes.iter().enumerate() {
            all.extend(vote.records().iter().map(|record| (position, record)));
        }
        let order =
            |it: &Record| (it.id, !it.time_ns, it.is_marker, it.stored_size, it.coding.data);
        all.sort_by_key(|(_, record)| order(record));
        let mut groups = Vec::<Group>::new();
        for similar in all.chunk_by(|a, b| order(a.1) == order(b.1)) {
            let first = groups.len();
            for &(position, record) in similar {
                let is_same =
                    |it: &Arc<Record>| Arc::ptr_eq(it, record) || it.is_same_write(record);
                match groups[first..].iter_mut().find(|group| is_same(group[0].1)) {
                    Some(group) if has_position(group, position) => {}
                    Some(group) => group.push((position, record)),
                    None => groups.push(vec![(position, record)]),
                }
            }
        }
        groups
    }
}

fn has_position(group: &Group, position: usize) -> bool {
    group.iter().any(|member| member.0 == position)
}

/// Tags, locks and replication state change in place, so the drives of a group may differ. Returns
/// the most common state, and whether it stays so if `open` more drives vote for another.
fn prevailing<'a>(group: &Group<'a>, open: usize) -> (&'a Arc<Record>, bool) {
    let mut states = Vec::<(usize, &Arc<Record>)>::new();
    for &(_, record) in group {
        let is_same =
            |it: &Arc<Record>| Arc::ptr_eq(it, record) || it.attributes == record.attributes;
        match states.iter_mut().find(|(_, other)| is_same(other)) {
            Some((count, _)) => *count += 1,
            None => states.push((1, record)),
        }
    }
    states.sort_by_key(|&(count, record)| std::cmp::Reverse((count, precedence(record))));
    let (votes, winner) = states[0];
    let loses = |&(count, record): &(usize, &'a Arc<Record>)| {
        (count + open, precedence(record)) < (votes, precedence(winner))
    };
    (winner, states[1..].iter().all(loses))
}

/// Breaks a tie between states of one write: the later change wins, then the stricter lock.
pub(crate) fn precedence(record: &Record) -> impl Ord {
    let attributes = &record.attributes;
    let changes = attributes.internal.iter().filter(|(name, _)| name.ends_with("-timestamp"));
    let changed = changes.filter_map(|(_, time)| parse_time_ns(str::from_utf8(time).ok()?)).max();
    let is_held = version::legal_hold(attributes) == Ok(Some(true));
    (changed, is_held, version::retention(attributes).ok(), attributes)
}
