//! Orders the records that the drives have of one key, the best first. No I/O.
//!
//! Within an erasure set the highest slot wins, whether or not it is known to be decided: a write
//! is acknowledged before its certificate reaches the drives. A deletion is the exception. One
//! that may not have been decided hides nothing.
//!
//! Slots of different sets cannot be compared, because a set ends the log of a moved key with a
//! tombstone. The set that the key is assigned to wins. A cluster record goes by its ballot.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use basalt_engine::generation::is_end;
use basalt_engine::record::{Fields, Kind, PayloadForm, Record};
use basalt_engine::units::{DriveIndex, SetIndex, Slot};
use basalt_net::cross_set::Ballot;
use basalt_sets::format::{copy_state, forwarding};
use bytes::Bytes;

/// One record as one drive has it.
pub(crate) struct Held<'a> {
    pub(crate) set: SetIndex,
    pub(crate) position: Option<DriveIndex>,
    pub(crate) is_current: bool,
    pub(crate) write_quorum: usize,
    pub(crate) slot: Slot,
    pub(crate) is_certified: bool,
    pub(crate) record: &'a Record,
}

/// One record in one set.
#[derive(Clone, Debug)]
pub(crate) struct Candidate {
    pub(crate) set: SetIndex,
    pub(crate) slot: Slot,
    pub(crate) record: Record,
    pub(crate) is_decided: bool,
    pub(crate) is_on_current_drive: bool,
    /// Its log continues in another set.
    is_forwarded: bool,
    holders: BTreeSet<Option<DriveIndex>>,
    /// Of a cluster record.
    ballot: Ballot,
}

#[derive(Default, Debug)]
pub(crate) struct Ranking {
    /// The first is the key's head. The others are earlier records that no deletion separates from it.
    pub(crate) candidates: Vec<Candidate>,
    /// A deletion that may have taken effect was passed over.
    pub(crate) may_be_deleted: bool,
}

/// How the sets' heads of a key compare.
pub(crate) enum Order<'a> {
    ByBallot,
    /// The function gives the set that the key is assigned to, if that is known.
    ByHome(&'a dyn Fn() -> Option<SetIndex>),
}

pub(crate) fn rank<'a>(held: impl Iterator<Item = Held<'a>>, order: &Order<'_>) -> Ranking {
    let mut by_set: BTreeMap<SetIndex, Vec<Candidate>> = BTreeMap::new();
    for held in held {
        add(by_set.entry(held.set).or_default(), &held, matches!(order, Order::ByBallot));
    }
    let mut sets = Vec::from_iter(by_set.into_values().map(rank_in_set));
    let home = match order {
        Order::ByHome(home) if sets.len() > 1 => home(),
        _ => None,
    };
    let is_home = |head: &Candidate| Some(head.set) == home && !head.is_forwarded;
    match order {
        Order::ByBallot => sets.sort_by_key(|it| {
            Reverse((it.candidates[0].ballot, it.candidates[0].record.modified_ms()))
        }),
        Order::ByHome(_) => sets.sort_by_key(|it| {
            let head = &it.candidates[0];
            Reverse((is_home(head), !is_end(&head.record), !head.is_forwarded, head.slot))
        }),
    }
    let mut sets = sets.into_iter();
    let Some(mut ranking) = sets.next() else { return Ranking::default() };
    if is_end(&ranking.candidates[0].record) {
        return ranking;
    }
    let is_final = matches!(order, Order::ByBallot) || is_home(&ranking.candidates[0]);
    for other in sets {
        match is_end(&other.candidates[0].record) {
            true => ranking.may_be_deleted |= !is_final,
            false => ranking.candidates.extend(other.candidates),
        }
    }
    // Another set's copy of the same version precedes earlier versions.
    let version = ranking.candidates[0].record.version();
    ranking.candidates.sort_by_key(|it| it.record.version() != version);
    ranking
}

/// A set that has released some of a version's parts cannot serve it, but knows that it exists.
fn lost_if_narrowed(head: Record) -> Record {
    if !forwarding::is_narrowed(&head) {
        return head;
    }
    let (kind, form, payloads) = (Kind::Lost, PayloadForm::None, Vec::new());
    Record::encode(&Fields { kind, form, payloads, ..head.fields() })
}

fn add(candidates: &mut Vec<Candidate>, held: &Held<'_>, is_cluster_record: bool) {
    let forwarded =
        forwarding::sealed(held.record).map(|it| (it.head.0, lost_if_narrowed(it.head.1)));
    let is_forwarded = forwarded.is_some();
    let (slot, record) = forwarded.unwrap_or_else(|| (held.slot, held.record.clone()));
    let is_same = |it: &Candidate| it.slot == slot && it.record.operation() == record.operation();
    let at = candidates.iter().position(is_same).unwrap_or_else(|| {
        let (ballot, record) = match is_cluster_record {
            true => without_ballots(record.clone()),
            false => (Ballot::default(), record.clone()),
        };
        candidates.push(Candidate {
            set: held.set,
            slot,
            record,
            is_decided: false,
            is_on_current_drive: false,
            is_forwarded: false,
            holders: BTreeSet::new(),
            ballot,
        });
        candidates.len() - 1
    });
    let candidate = &mut candidates[at];
    candidate.holders.insert(held.position);
    candidate.is_forwarded |= is_forwarded;
    candidate.is_on_current_drive |= held.is_current;
    candidate.is_decided |=
        held.is_certified || is_forwarded || candidate.holders.len() >= held.write_quorum;
}

/// The accepted ballot of a set's copy of a cluster record, and the record as a deployment of one
/// set stores it.
fn without_ballots(record: Record) -> (Ballot, Record) {
    let Some(state) = copy_state::decode(&record.checksums()) else {
        return (Ballot::default(), record);
    };
    let kind = if state.history.is_live { record.kind() } else { Kind::Tombstone };
    (state.accepted, Record::encode(&Fields { kind, checksums: Bytes::new(), ..record.fields() }))
}

/// `candidates` is not empty, and neither is the result.
fn rank_in_set(mut candidates: Vec<Candidate>) -> Ranking {
    candidates.sort_by_key(|it| {
        Reverse((
            it.slot,
            it.is_decided,
            it.is_on_current_drive,
            it.holders.len(),
            it.record.modified_ms(),
        ))
    });
    // A record that lost its slot was never acknowledged.
    candidates.dedup_by(|next, kept| next.slot == kept.slot && kept.is_decided && !next.is_decided);
    let counts = |it: &Candidate| it.is_decided || it.record.kind().is_live();
    let passed = candidates.iter().position(counts).unwrap_or(0);
    candidates.drain(..passed);
    let is_live = candidates[0].record.kind().is_live();
    let earlier = candidates[1..].iter().take_while(|it| is_live && it.record.kind().is_live());
    candidates.truncate(1 + earlier.count());
    Ranking { candidates, may_be_deleted: passed > 0 && is_live }
}

#[cfg(test)]
mod tests;
