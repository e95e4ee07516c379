//! The drive key, which crypto-shreds the old values of sensitive system keys.
//!
//! Superseded data remains at unknown locations in the journal and segments until the space is
//! reused. The states of sensitive keys are therefore encrypted with a per-drive secret, stored
//! only in the superblock, which is overwritten in place. When their records change, the drive key
//! is rotated, and everything written under the old one becomes unreadable. The drive key does not
//! protect current data.
//!
//! A rotation takes two checkpoints. The first adds a new drive key and keeps the old one. The
//! second rewrites the states and drops the old key.
//!
//! Invariants:
//! - A drive key is durable before it is used. A checkpoint drops it only if no row, and no journal
//!   entry after the boundary, needs it.
//! - A crash cannot lose a rotation: a change is either seen by the checkpoint that covers it or
//!   replayed.

use std::fmt;

use aws_lc_rs::aead::{AES_256_GCM_SIV, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};

use crate::encoding::MalformedEntry;
use crate::units::{Incarnation, Key, Keyspace};

/// The system keys that hold the deployment's wrapped encryption keys. The drive key covers only
/// their records, so they must have no payload.
pub const KEYS_OF_SECRETS: &str = "identity/keys";
pub const KEY_OF_OBJECTS: &str = "encryption/key";
const NAMES: [&str; 2] = [KEYS_OF_SECRETS, KEY_OF_OBJECTS];

pub const DRIVE_KEY_BYTES: usize = 32;

pub fn encrypted_keys() -> [Key; 2] {
    NAMES.map(|name| Key::new(Keyspace::System, Incarnation::default(), name.as_bytes()))
}

#[inline]
pub fn is_encrypted(key: &Key) -> bool {
    key.space() == Keyspace::System
        && key.bucket() == Incarnation::default()
        && NAMES.iter().any(|name| name.as_bytes() == key.name())
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub struct DriveKey(pub [u8; DRIVE_KEY_BYTES]);

impl DriveKey {
    /// Appends `plain`, encrypted and bound to `key`.
    pub fn encrypt(&self, key: &Key, plain: &[u8], out: &mut Vec<u8>) {
        let mut covered = plain.to_vec();
        let bound = Aad::from(key.as_bytes());
        self.cipher().seal_in_place_append_tag(nonce(), bound, &mut covered).expect("it is short");
        out.extend(covered);
    }

    pub fn decrypt(&self, key: &Key, covered: &[u8]) -> Option<Vec<u8>> {
        let (mut bytes, bound) = (covered.to_vec(), Aad::from(key.as_bytes()));
        Some(self.cipher().open_in_place(nonce(), bound, &mut bytes).ok()?.to_vec())
    }

    fn cipher(&self) -> LessSafeKey {
        LessSafeKey::new(UnboundKey::new(&AES_256_GCM_SIV, &self.0).expect("it has 32 bytes"))
    }
}

/// Always the same, which this cipher allows: it tells only whether two states are equal.
fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}

impl fmt::Debug for DriveKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Veil")
    }
}

/// The current and previous drive keys, as stored in the superblock. Formats before 3 have none.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct DriveKeys {
    pub present: Option<DriveKey>,
    /// In the middle of an exchange.
    pub previous: Option<DriveKey>,
}

impl DriveKeys {
    /// The drive keys after a rotation to `new`.
    pub fn rotated(self, new: [u8; DRIVE_KEY_BYTES]) -> Self {
        Self { present: Some(DriveKey(new)), previous: self.present }
    }

    /// The drive key that encrypts the state of `key`, if any.
    #[inline]
    pub fn of(&self, key: &Key) -> Option<&DriveKey> {
        self.present.as_ref().filter(|_| is_encrypted(key))
    }

    pub fn decrypt(&self, key: &Key, covered: &[u8]) -> Result<Vec<u8>, MalformedEntry> {
        let mut drive_keys = self.present.iter().chain(&self.previous);
        drive_keys
            .find_map(|drive_key| drive_key.decrypt(key, covered))
            .ok_or(MalformedEntry("veil"))
    }
}
