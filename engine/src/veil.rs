//! Keys whose past a drive must not keep. What is superseded stays in the journal and in segments until its room is used
//! again, and nobody knows where. So the states of these keys are written encrypted, under a *veil*: a secret of the drive
//! that stands in its superblock alone, which is overwritten in place. When their records have changed, the veil is
//! exchanged, and all that was ever written under it is noise. It hides nothing that the drive still holds.
//!
//! An exchange takes two checkpoints: the first brings a new veil and keeps the former, the second has the states anew
//! and drops the former.
//!
//! Invariants:
//! - A veil is durable before anything is written under it, and is dropped only by a checkpoint that needs it neither for
//!   a row nor for an entry behind its boundary.
//! - No cut loses an exchange: a change is seen by the checkpoint that covers it, or is replayed.

use std::fmt;

use aws_lc_rs::aead::{AES_256_GCM_SIV, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};

use crate::format::MalformedEntry;
use crate::units::{Incarnation, Key, Keyspace};

/// The names, in the system keyspace, under which the deployment's own keys stand wrapped. Only their records are veiled:
/// they must have no payload.
pub const KEYS_OF_SECRETS: &str = "identity/keys";
pub const KEY_OF_OBJECTS: &str = "encryption/key";
const NAMES: [&str; 2] = [KEYS_OF_SECRETS, KEY_OF_OBJECTS];

pub const VEIL_BYTES: usize = 32;

pub fn veiled_keys() -> [Key; 2] {
    NAMES.map(|name| Key::new(Keyspace::System, Incarnation::default(), name.as_bytes()))
}

#[inline]
pub fn is_veiled(key: &Key) -> bool {
    key.space() == Keyspace::System
        && key.bucket() == Incarnation::default()
        && NAMES.iter().any(|name| name.as_bytes() == key.name())
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Veil(pub [u8; VEIL_BYTES]);

impl Veil {
    /// Appends `plain`, encrypted and bound to `key`.
    pub fn cover(&self, key: &Key, plain: &[u8], out: &mut Vec<u8>) {
        let mut covered = plain.to_vec();
        let bound = Aad::from(key.as_bytes());
        self.cipher().seal_in_place_append_tag(nonce(), bound, &mut covered).expect("it is short");
        out.extend(covered);
    }

    pub fn lift(&self, key: &Key, covered: &[u8]) -> Option<Vec<u8>> {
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

impl fmt::Debug for Veil {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Veil")
    }
}

/// As the superblock has them. Formats before the third have none.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Veils {
    pub present: Option<Veil>,
    /// In the middle of an exchange.
    pub former: Option<Veil>,
}

impl Veils {
    /// Those that take the place of these, with `new` to write under.
    pub fn exchanged(self, new: [u8; VEIL_BYTES]) -> Self {
        Self { present: Some(Veil(new)), former: self.present }
    }

    /// The one that the state of `key` is written under, if any.
    #[inline]
    pub fn of(&self, key: &Key) -> Option<&Veil> {
        self.present.as_ref().filter(|_| is_veiled(key))
    }

    pub fn lift(&self, key: &Key, covered: &[u8]) -> Result<Vec<u8>, MalformedEntry> {
        let mut veils = self.present.iter().chain(&self.former);
        veils.find_map(|veil| veil.lift(key, covered)).ok_or(MalformedEntry("veil"))
    }
}
