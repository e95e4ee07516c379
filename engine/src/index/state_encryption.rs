//! Converts a key's state to and from rows and journal entries, encrypting it with the drive key if
//! the key requires that.

use super::Index;
use super::rows::{key_of, table_of};
use crate::acceptor::KeyState;
use crate::drive_key::{DriveKeys, encrypted_keys};
use crate::encoding::MalformedEntry;
use crate::format::Entry;
use crate::journal::Mutation;
use crate::tree::Row;
use crate::units::Key;

/// The first byte of an encrypted row value. No slot's flags have this value.
const ENCRYPTED: u8 = 0x80;

#[derive(Default)]
pub struct StateEncryption {
    /// Those that are durable.
    drive_keys: DriveKeys,
    /// Records have come or gone under the present one.
    needs_rotation: bool,
}

impl StateEncryption {
    pub fn needs_rotation(&self) -> bool {
        self.needs_rotation
    }

    /// Whether a drive key rotation needs to start or finish.
    pub fn wants_checkpoint(&self) -> bool {
        self.needs_rotation || self.drive_keys.previous.is_some()
    }

    /// Notes that the superblock now holds `drive_keys`.
    pub fn switch_to(&mut self, drive_keys: DriveKeys) {
        self.needs_rotation &= drive_keys.present == self.drive_keys.present;
        self.drive_keys = drive_keys;
    }

    /// A record that comes counts as well: one before it may have been written, and lost with a cut.
    pub(super) fn note_other_records(&mut self, key: &Key) {
        self.needs_rotation |= self.drive_keys.of(key).is_some();
    }

    /// Appends the value of the row of `key`.
    pub(super) fn encode(&self, key: &Key, state: &KeyState, out: &mut Vec<u8>) {
        let Some(drive_key) = self.drive_keys.of(key) else {
            return state.encode_compact(key.bucket(), out);
        };
        let mut plain = Vec::new();
        state.encode_compact(key.bucket(), &mut plain);
        out.push(ENCRYPTED);
        drive_key.encrypt(key, &plain, out);
    }

    pub(super) fn decode(&self, key: &Key, value: &[u8]) -> Result<KeyState, MalformedEntry> {
        match value {
            [ENCRYPTED, covered @ ..] => {
                KeyState::decode_compact(key.bucket(), &self.drive_keys.decrypt(key, covered)?)
            }
            plain => KeyState::decode_compact(key.bucket(), plain),
        }
    }

    /// The state that an [`Entry::KeyVeiled`] has.
    pub(super) fn decrypt(&self, key: &Key, covered: &[u8]) -> Option<KeyState> {
        KeyState::decode(&self.drive_keys.decrypt(key, covered).ok()?).ok()
    }
}

impl Index {
    /// The key of a row with its state, unless it is gone.
    pub fn state_in(&self, row: Row<'_>) -> Result<Option<(Key, KeyState)>, MalformedEntry> {
        let Some(value) = row.value else { return Ok(None) };
        let key = key_of(row)?;
        Ok(Some(self.encryption.decode(&key, value)?).map(|state| (key, state)))
    }

    /// Adds the entry with the whole state of `key` to `mutation`.
    pub(crate) fn push_key_entry(&self, key: &Key, mutation: &mut Mutation) {
        let state = self.key(key).expect("the key is in the index");
        let Some(drive_key) = self.encryption.drive_keys.of(key) else {
            return mutation.push_key_set(key, state);
        };
        let (mut plain, mut covered) = (Vec::new(), Vec::new());
        state.encode(&mut plain);
        drive_key.encrypt(key, &plain, &mut covered);
        mutation.push(&Entry::KeyVeiled { key: key.clone(), covered: covered.into() });
    }

    /// Rewrites all encrypted keys, which must be cached, under the current drive key.
    pub fn reencrypt_states(&mut self) {
        for key in encrypted_keys() {
            let state = &self.keys.recalled(&key).state;
            let Some(table) = table_of(state) else { continue };
            self.value.clear();
            self.encryption.encode(&key, state, &mut self.value);
            self.tree.set(&table.subject(key.as_bytes()), true, Some(&self.value));
        }
    }
}
