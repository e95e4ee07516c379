//! Tracks the payloads that a key's records reference, and frees or orphans them when a record is
//! dropped.

use smallvec::SmallVec;

use crate::acceptor::KeyState;
use crate::record::{Kind, PayloadForm};
use crate::units::{Key, Keyspace, OperationId, PayloadId, SetIndex, Slot};

/// The payload references of one record.
pub(super) struct RecordReferences {
    pub(super) slot: Slot,
    pub(super) certified: bool,
    /// Whether the record keeps its predecessor. `None` if it has no lineage.
    pub(super) keeps: Option<bool>,
    pub(super) payloads: SmallVec<PayloadId, 2>,
}

/// Whether a record shows that the payloads staged by `operation` belong to another key, or may be
/// listed by the record's manifest. In the latter case healing rebuilt them from the manifest, or
/// they were written again for a key that has moved.
pub fn marks_relocated(state: &KeyState, operation: OperationId) -> bool {
    state.records().any(|record| {
        record.kind() == Kind::Relocated
            || (record.form() == PayloadForm::Manifest
                && (record.operation() == operation || record.healing_operation() == operation))
    })
}

pub(super) fn names(
    state: &KeyState,
    set: SetIndex,
    position: u8,
) -> SmallVec<RecordReferences, 2> {
    state
        .held()
        .map(|(slot, certified, record)| RecordReferences {
            slot,
            certified,
            keeps: record.lineage().map(|lineage| lineage.keeps_predecessor),
            payloads: record.payloads_on(set, position).collect(),
        })
        .collect()
}

/// Whether a superseded record of `key` may have moved to a version key: either the record of the
/// next slot says so, or this drive lacks that record and a later one has a lineage.
pub(super) fn may_be_kept(
    key: &Key,
    named: &RecordReferences,
    before: &[RecordReferences],
    after: &[RecordReferences],
) -> bool {
    if key.space() != Keyspace::Objects {
        return false;
    }
    let mut above = before.iter().chain(after).filter(|other| other.certified);
    let next = above.clone().find(|other| other.slot == named.slot.next());
    match next {
        Some(next) => next.keeps == Some(true),
        None => above.any(|other| other.slot > named.slot && other.keeps.is_some()),
    }
}

/// The slot below which a dropped, decided record is superseded and its payload can be freed.
/// `None` if the payload may belong to another key by now.
pub(super) fn superseding(old: &KeyState, state: &KeyState) -> Option<Slot> {
    let relocated = |state: &KeyState| state.records().any(|held| held.kind() == Kind::Relocated);
    let (head, _) = state.head()?;
    (!relocated(state) && !relocated(old)).then_some(head)
}
