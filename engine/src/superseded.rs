//! A small in-memory history of the decided records that a drive dropped most recently. It lets a
//! slow writer learn which record won its slot after the key has advanced. Once the entry is
//! evicted, that writer's outcome is unknown.

use std::collections::VecDeque;

use smallvec::SmallVec;

use crate::acceptor::KeyState;
use crate::record::Record;
use crate::request::Refusal;
use crate::units::{Key, Slot};

/// Records that are remembered in each history.
pub const REMEMBERED_MAX: usize = 256;

#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Superseded {
    /// Losers of these slots may be backing off, so changes of other keys must not evict them.
    contended: VecDeque<(Key, Slot, Record)>,
    others: VecDeque<(Key, Slot, Record)>,
}

/// The records that a drive knew to be decided before a key changed, each with whether its slot was contended.
pub type DecidedRecords = SmallVec<(Slot, Record, bool), 2>;

pub fn before(state: &KeyState) -> DecidedRecords {
    let mut decided = DecidedRecords::new();
    for (slot, _, record) in state.held().filter(|(_, certified, _)| *certified) {
        decided.push((slot, record.clone(), state.was_contended(slot)));
    }
    decided
}

impl Superseded {
    /// Remembers the records that a change removed.
    pub fn note(&mut self, key: &Key, before: DecidedRecords, now: Option<&KeyState>) {
        for (slot, record, was_contended) in before {
            if now.is_none_or(|now| now.held().all(|(held, ..)| held != slot)) {
                self.remember(key.clone(), slot, record, was_contended);
            }
        }
    }

    /// Adds the winning record to the refusal for a superseded `slot`, if it is still in the
    /// history.
    pub fn name_winner(&self, refusal: Refusal, key: &Key, slot: Slot) -> Refusal {
        match refusal {
            Refusal::Passed(at, record) if at != slot => match self.find(key, slot) {
                Some(winner) => Refusal::Passed(slot, winner.clone()),
                None => Refusal::Passed(at, record),
            },
            other => other,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.contended.is_empty() && self.others.is_empty()
    }

    fn remember(&mut self, key: Key, slot: Slot, record: Record, was_contended: bool) {
        let history = if was_contended { &mut self.contended } else { &mut self.others };
        if history.len() == REMEMBERED_MAX {
            history.pop_front();
        }
        history.push_back((key, slot, record));
    }

    /// The record decided in `slot` of `key`, if it is still remembered.
    fn find(&self, key: &Key, slot: Slot) -> Option<&Record> {
        let mut all = self.others.iter().chain(&self.contended).rev();
        let found = all.find(|(known, at, _)| *at == slot && known == key);
        found.map(|(_, _, record)| record)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::record::{Etag, Fields, Kind, PayloadForm};
    use crate::units::{Incarnation, Keyspace, OperationId, VersionId};

    fn record(operation: u128) -> Record {
        Record::encode(&Fields {
            operation: OperationId(operation),
            version: VersionId(operation),
            kind: Kind::Data,
            class: 0,
            incarnation: Incarnation(1),
            lineage: None,
            modified_ms: 0,
            size: 0,
            etag: Etag::default(),
            form: PayloadForm::None,
            payloads: Vec::new(),
            checksums: Bytes::new(),
            metadata: Bytes::new(),
            extension: Default::default(),
        })
    }

    #[test]
    fn recently_superseded_records_are_found_by_key_and_slot() {
        let key = |name: &str| Key::new(Keyspace::Objects, Incarnation(1), name.as_bytes());
        let slot = |sequence: usize| Slot { generation: 1, sequence: sequence as u32 };
        let mut superseded = Superseded::default();
        superseded.remember(key("hot"), slot(1), record(1), true);
        for sequence in 0..=REMEMBERED_MAX {
            superseded.remember(key("a"), slot(sequence), record(sequence as u128), false);
        }
        assert_eq!(superseded.others.len(), REMEMBERED_MAX);
        assert_eq!(superseded.find(&key("a"), slot(0)), None);
        assert_eq!(superseded.find(&key("a"), slot(7)), Some(&record(7)));
        assert_eq!(superseded.find(&key("b"), slot(7)), None);
        assert_eq!(superseded.find(&key("hot"), slot(1)), Some(&record(1)));
    }
}
