//! The journal's changes since the last checkpoint, computed without reading a row of the index. A
//! rebuild, or a read-only drive, lays it over the rows that it can read: a replay would need the
//! rows that the entries replace.

use std::collections::BTreeMap;

use super::rows::payload_name;
use super::{Index, KeyEntry, Payload};
use crate::acceptor::KeyState;
use crate::format::Entry;
use crate::request::Certificate;
use crate::tree::Table;
use crate::units::{Key, PayloadId};

#[derive(Default)]
pub struct JournalOverlay {
    /// The keys whose whole state is in the journal. An empty state is a key that was purged.
    pub keys: BTreeMap<Key, KeyState>,
    /// Of other keys.
    certificates: BTreeMap<Key, Vec<(Certificate, bool)>>,
    /// The last entry about each payload.
    pub payloads: BTreeMap<PayloadId, Entry>,
    /// Starts, maps and closed buckets, in their order.
    pub others: Vec<Entry>,
}

impl JournalOverlay {
    /// `None` where an entry makes no sense. `index` supplies the drive keys.
    pub fn of(index: &Index, entries: Vec<Entry>) -> Option<Self> {
        let mut all = Self::default();
        for entry in entries {
            match entry {
                Entry::KeySet { key, state } => {
                    all.keys.insert(key, KeyState::decode(&state).ok()?);
                }
                Entry::KeyVeiled { key, covered } => {
                    let state = index.encryption.decrypt(&key, &covered)?;
                    all.keys.insert(key, state);
                }
                Entry::Certified { key, certificate, settled } => match all.keys.get_mut(&key) {
                    Some(state) => drop(state.certify(certificate, settled)),
                    None => all.certificates.entry(key).or_default().push((certificate, settled)),
                },
                Entry::Placed { payload, .. }
                | Entry::Small { payload, .. }
                | Entry::Freed { payload } => drop(all.payloads.insert(payload, entry)),
                other => all.others.push(other),
            }
        }
        Some(all)
    }

    /// The keys of which the journal has certificates only.
    pub fn certified_keys(&self) -> impl Iterator<Item = &Key> {
        self.certificates.keys()
    }

    /// The present state of a key that has `state` in the checkpoint. `None` where [`Self::keys`] has it.
    pub fn update(&self, key: Key, mut state: KeyState) -> Option<(Key, KeyState)> {
        for (certificate, settled) in self.certificates.get(&key).into_iter().flatten() {
            state.certify(*certificate, *settled);
        }
        (!self.keys.contains_key(&key)).then_some((key, state))
    }
}

/// These replace a row without reading it, once for each row. Lookups and listings are right afterwards. The counts and the
/// derived tables are not, so such an index must never be written.
impl Index {
    pub fn overlay_key(&mut self, key: &Key, state: KeyState) {
        for table in [Table::Keys, Table::Spent] {
            self.tree.set(&table.subject(key.as_bytes()), true, None);
        }
        self.keep_key(key, KeyEntry::stored(KeyState::default()));
        self.set_key(key, state);
        self.write_deferred_rows();
    }

    pub fn overlay_payload(&mut self, payload: PayloadId, entry: Entry) {
        self.tree.set(&Table::Payloads.subject(&payload_name(payload)), true, None);
        self.keep_payload(payload, Payload::default());
        self.apply(entry);
    }
}
