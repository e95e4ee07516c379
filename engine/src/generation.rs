//! The rules for map generations: the slot in which a key's log continues, how long a read stays
//! valid, and when a drive is too stale to trust. `docs/internals/membership.md`, "Purge", gives the
//! reasons.
//!
//! An odd generation is *steady*. An even one is *turning*: the transition between two steady ones.
//! Generation 0 is treated as generation 1.
//!
//! Invariant: a log that ended in an earlier generation continues in the same slot as that of an
//! absent key, so it does not matter which drives have purged it.

use bytes::Bytes;

use crate::record::{Etag, Fields, Kind, PayloadForm, Record, RecordExtension};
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

/// Whether a read made under generation `seen` has expired at `now`. An expired read must not be
/// acted on, and keys that it found purgeable may be purged. Expiry takes two generation changes,
/// so that a write in flight survives one.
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
        extension: RecordExtension::default(),
        modified_ms: 0,
        size: 0,
        etag: Etag::default(),
        form: PayloadForm::None,
        payloads: Vec::new(),
        checksums: Bytes::new(),
        metadata: Bytes::from_static(BRIDGE),
    })
}

/// The slot in which a key's log continues.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NextSlot {
    pub slot: Slot,
    /// Nothing new but a bridge may be proposed there.
    pub needs_bridge: bool,
}

/// What follows `head`, as it was read under `generation`.
pub fn next(key: &Key, head: Option<&(Slot, Record)>, generation: u32) -> NextSlot {
    let steady = steady(generation);
    let slot = match head {
        // The slots of an archive are numbered by those of its object.
        Some((slot, record)) if !is_end(record) || key.space() == Keyspace::Versions => {
            return NextSlot { slot: slot.next(), needs_bridge: false };
        }
        None => Slot::first(steady),
        Some((slot, _)) if slot.generation < steady => Slot::first(steady),
        Some((slot, record)) if is_bridge(record) => Slot::first(slot.generation + TURN),
        Some((slot, _)) => slot.next(),
    };
    NextSlot { slot, needs_bridge: is_turning(generation) && slot.generation == steady }
}

/// Whether `drive`, whose map has generation `had`, may hold keys that the erasure set of `map` has
/// purged: it missed a generation change, or is an old copy of a member.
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
    fn a_bridge_keeps_the_kind_of_the_record_before_it() {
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
