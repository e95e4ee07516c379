//! What the journal says beyond the last checkpoint, worked out without reading a row of the index. A rebuild lays it
//! over the rows that it can read: a replay would need the rows that the entries replace.

use std::collections::BTreeMap;

use super::Index;
use crate::acceptor::KeyState;
use crate::format::Entry;
use crate::request::Certificate;
use crate::units::{Key, PayloadId};

#[derive(Default)]
pub struct Journaled {
    /// The keys whose whole state is in the journal. An empty state is a key that was purged.
    pub keys: BTreeMap<Key, KeyState>,
    /// Of other keys.
    certificates: BTreeMap<Key, Vec<(Certificate, bool)>>,
    /// The last entry about each payload.
    pub payloads: BTreeMap<PayloadId, Entry>,
    /// Starts, maps and closed buckets, in their order.
    pub others: Vec<Entry>,
}

impl Journaled {
    /// `None` where an entry makes no sense. `index` supplies the veils.
    pub fn of(index: &Index, entries: Vec<Entry>) -> Option<Self> {
        let mut all = Self::default();
        for entry in entries {
            match entry {
                Entry::KeySet { key, state } => {
                    all.keys.insert(key, KeyState::decode(&state).ok()?);
                }
                Entry::KeyVeiled { key, covered } => {
                    let state = index.veiling.lift(&key, &covered)?;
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

    /// The present state of a key that has `state` in the checkpoint. `None` where [`Self::keys`] has it.
    pub fn update(&self, key: Key, mut state: KeyState) -> Option<(Key, KeyState)> {
        for (certificate, settled) in self.certificates.get(&key).into_iter().flatten() {
            state.certify(*certificate, *settled);
        }
        (!self.keys.contains_key(&key)).then_some((key, state))
    }
}
