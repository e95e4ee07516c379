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
    /// Of a record with a lineage: whether it keeps its predecessor.
    pub(super) keeps: Option<bool>,
    pub(super) payloads: SmallVec<PayloadId, 2>,
}

/// Whether a record says that what `operation` staged belongs to another key, or may be listed by its manifest:
/// then repair rebuilt it from that, or it was written again for a key that has moved.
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

/// Whether a superseded record of `key` may have become a key of its own: the record of the very next
/// slot says so, or that is not known here and what follows has a lineage.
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

/// The slot below which a decided record that went out of the state is superseded and its payload
/// free: none where the payload may belong to another key by now.
pub(super) fn superseding(old: &KeyState, state: &KeyState) -> Option<Slot> {
    let relocated = |state: &KeyState| state.records().any(|held| held.kind() == Kind::Relocated);
    let (head, _) = state.head()?;
    (!relocated(state) && !relocated(old)).then_some(head)
}
