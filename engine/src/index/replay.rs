//! Applies replayed entries to the index when a drive opens.
//!
//! A checkpoint may be newer than the first journal entries after it, so a key's state and its
//! derived data may move backwards during replay. The rules of [`Index::update`] apply once replay
//! is complete.

use std::cell::Cell;

use super::{Index, PayloadLocation, StoredPayload};
use crate::acceptor::KeyState;
use crate::format::Entry;
use crate::record::{PayloadForm, Record};
use crate::units::{Key, PayloadId};

impl Index {
    /// The keys and payloads that have to be recalled before `entries` are applied.
    pub fn needed_by(&self, entries: &[Entry]) -> (Vec<Key>, Vec<PayloadId>) {
        let (mut keys, mut payloads) = (Vec::new(), Vec::new());
        for entry in entries {
            match entry {
                Entry::KeySet { key, state } => {
                    keys.push(key.clone());
                    payloads.extend(self.named_by(&KeyState::decode(state).unwrap_or_default()));
                }
                Entry::KeyVeiled { key, covered } => {
                    keys.push(key.clone());
                    payloads.extend(
                        self.named_by(&self.encryption.decrypt(key, covered).unwrap_or_default()),
                    );
                }
                Entry::Certified { key, .. } => keys.push(key.clone()),
                Entry::Placed { payload, .. }
                | Entry::Small { payload, .. }
                | Entry::Freed { payload } => payloads.push(*payload),
                _ => {}
            }
        }
        (keys, payloads)
    }

    pub fn named_by(&self, state: &KeyState) -> impl Iterator<Item = PayloadId> {
        state.records().flat_map(|record| record.payloads_on(self.set, self.position))
    }

    /// Applies an entry that was read back from the drive. Returns whether it made sense.
    pub fn apply(&mut self, entry: Entry) -> bool {
        match entry {
            Entry::KeySet { key, state } => {
                let Ok(state) = KeyState::decode(&state) else { return false };
                self.replay(&key, state);
            }
            Entry::KeyVeiled { key, covered } => {
                let Some(state) = self.encryption.decrypt(&key, &covered) else { return false };
                self.replay(&key, state);
            }
            Entry::Certified { key, certificate, settled } => {
                let mut state = self.key(&key).cloned().unwrap_or_default();
                state.certify(certificate, settled);
                self.replay(&key, state);
            }
            Entry::Placed { stored, .. } if !self.regions.have(&stored) => return false,
            Entry::Placed { payload, origin, stored } => {
                let held =
                    StoredPayload { origin, place: PayloadLocation::Stored(stored), mutation: 0 };
                self.hold(payload, held);
            }
            Entry::Small { payload, origin, checksum, bytes } => {
                let place = PayloadLocation::Journal { checksum, bytes };
                self.hold(payload, StoredPayload { origin, place, mutation: 0 });
            }
            Entry::Freed { payload } => self.change_payload(payload, |entry| entry.held = None),
            Entry::BucketClosed { incarnation } => self.set_closed(incarnation, true),
            Entry::BucketReopened { incarnation } => self.set_closed(incarnation, false),
            Entry::Start { .. } | Entry::Map(_) | Entry::Mark => {}
        }
        true
    }

    /// Takes over a key of a damaged index, after all payloads: where a shard may have been lost, it is not settled.
    pub fn take_salvaged(&mut self, key: &Key, mut state: KeyState, may_lack_shards: bool) {
        let may_lack = |record: &Record| {
            record.form() == PayloadForm::Manifest || !self.has_shards(record, &Cell::new(0))
        };
        if may_lack_shards && state.records().any(may_lack) {
            state.unsettle();
        }
        self.replay(key, state);
    }

    /// A change that is read back frees nothing: what was freed says so in an entry of its own.
    fn replay(&mut self, key: &Key, state: KeyState) {
        for (payload, held) in self.replace(key, state) {
            self.hold(payload, held);
        }
    }
}
