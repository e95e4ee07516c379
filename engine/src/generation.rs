//! What the generation of a set's map means: in which slot a log goes on, for how long what was read may be acted on,
//! and which drive is too old to be believed. Pure rules; `docs/internals/protocol.md`, "Purge", has the reasons.
//!
//! An odd generation is *steady*, an even one *turning*: on the way from the steady one before it to the one after it.
//! Generation 0 is generation 1 for everything here.
//!
//! Invariant: a log that ended in an earlier generation goes on in the same slot as that of an absent key. So it makes
//! no difference to anybody which drives have purged it.

use bytes::Bytes;

use crate::record::{Annex, Etag, Fields, Kind, PayloadForm, Record};
use crate::request::{Member, SetMap};
use crate::units::{DriveId, Incarnation, Key, Keyspace, OperationId, Slot, VersionId};

/// From one steady generation to the next.
const TURN: u32 = 2;
/// The metadata that make an end a bridge.
const BRIDGE: &[u8] = b"bridge";

pub fn is_turning(generation: u32) -> bool {
    generation > steady(generation)
}

/// The last steady generation up to this one.
pub fn steady(generation: u32) -> u32 {
    generation.saturating_sub(1) | 1
}

/// The first steady generation from this one on; 0 stays 0.
pub fn turned(generation: u32) -> u32 {
    generation + u32::from(is_turning(generation))
}

/// Whether what was seen under generation `seen` is out of date `now`. From then on nobody acts on it, and what was
/// seen to be spent may be purged. It takes two turns, so that a write that is under way outlives one.
pub fn has_expired(seen: u32, now: u32) -> bool {
    now.saturating_sub(seen.max(1)) >= 2 * TURN
}

/// Whether nothing is left of a key that has this head.
pub fn is_end(record: &Record) -> bool {
    matches!(record.kind(), Kind::Tombstone | Kind::Relocated)
}

pub fn is_bridge(record: &Record) -> bool {
    is_end(record) && record.metadata() == BRIDGE
}

/// The bridge that the writer of `operation` proposes in `slot`: the last record of its generation. It is an end of the
/// same kind as `head`, by which drives go on telling relocated payload from orphans.
pub fn bridge(operation: OperationId, slot: Slot, head: Option<&(Slot, Record)>) -> Record {
    let end = head.map(|(_, record)| record).filter(|record| is_end(record));
    let operation =
        operation.0 ^ u128::from(slot.generation) << 96 ^ u128::from(slot.sequence) << 64;
    Record::encode(&Fields {
        operation: OperationId(operation),
        version: VersionId(operation),
        kind: end.map_or(Kind::Tombstone, Record::kind),
        class: 0,
        incarnation: Incarnation::default(),
        lineage: None,
        annex: Annex::default(),
        modified_ms: 0,
        size: 0,
        etag: Etag::default(),
        form: PayloadForm::None,
        payloads: Vec::new(),
        checksums: Bytes::new(),
        metadata: Bytes::from_static(BRIDGE),
    })
}

/// Where a log goes on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Next {
    pub slot: Slot,
    /// Nothing new but a bridge may be proposed there.
    pub needs_bridge: bool,
}

/// What follows `head`, as it was read under `generation`.
pub fn next(key: &Key, head: Option<&(Slot, Record)>, generation: u32) -> Next {
    let steady = steady(generation);
    let slot = match head {
        // The slots of an archive are numbered by those of its object.
        Some((slot, record)) if !is_end(record) || key.space() == Keyspace::Versions => {
            return Next { slot: slot.next(), needs_bridge: false };
        }
        None => Slot::first(steady),
        Some((slot, _)) if slot.generation < steady => Slot::first(steady),
        Some((slot, record)) if is_bridge(record) => Slot::first(slot.generation + TURN),
        Some((slot, _)) => slot.next(),
    };
    Next { slot, needs_bridge: is_turning(generation) && slot.generation == steady }
}

/// Whether `drive`, whose map is of generation `had`, may hold what the set of `map` has ended and forgotten: it was
/// no member during a turn, or it is a copy of a member from long ago.
pub fn is_left_behind(drive: DriveId, had: u32, map: &SetMap) -> bool {
    match map.drives.contains(&Member { drive, voting: true }) {
        true => has_expired(had, map.generation),
        false => steady(map.generation) > steady(had),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bridge_says_what_the_end_before_it_said() {
        let slot = Slot::first(1);
        let of_absent = bridge(OperationId(1), slot, None);
        assert_eq!(of_absent.kind(), Kind::Tombstone);
        for kind in [Kind::Tombstone, Kind::Relocated] {
            let end =
                Record::encode(&Fields { kind, metadata: Bytes::new(), ..of_absent.fields() });
            assert!(!is_bridge(&end));
            let after = bridge(OperationId(2), slot.next(), Some(&(slot, end)));
            assert!(is_bridge(&after) && after.kind() == kind);
        }
    }
}
