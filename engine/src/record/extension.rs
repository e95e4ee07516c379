//! The record extension that version 2 adds: payload transform, externally assigned version id,
//! retention and legal hold, and pending work. Three header bytes flag the fields present, and
//! longer fields follow the metadata.
//!
//! Invariants: an extension has exactly one encoding. The empty one is zeros in the header and no
//! trailing bytes. Unknown fields are rejected, never ignored.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::Malformed;

/// Longest wrapped key, with all that says how it is wrapped.
pub const WRAPPED_KEY_BYTES_MAX: usize = 1024;
const EXTERNAL_ID_BYTES_MAX: usize = 36;

const GOVERNANCE: u8 = 1;
const COMPLIANCE: u8 = 2;
const HELD: u8 = 4;
const EXTERNAL_ID: u8 = 8;
const WRAPPED_KEY: u8 = 16;

/// The record extension: fields that version 1 cannot represent.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RecordExtension {
    pub transform: Transform,
    /// Opaque here; empty: there is none.
    pub wrapped_key: Bytes,
    pub external_id: Option<ExternalVersionId>,
    pub protection: ObjectLockState,
    pub pending: PendingFlags,
}

/// What was done to the bytes of an object before they were coded. The numbers are stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[repr(u8)]
pub enum Transform {
    #[default]
    None = 0,
    Encrypted = 1,
    Compressed = 2,
    /// Compressed, then encrypted.
    Both = 3,
}

impl Transform {
    /// The transform of that number.
    pub fn from_stored(number: u8) -> Option<Self> {
        [Self::None, Self::Encrypted, Self::Compressed, Self::Both]
            .get(usize::from(number))
            .copied()
    }
}

impl std::fmt::Display for Transform {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::None => "as it is",
            Self::Encrypted => "encrypted",
            Self::Compressed => "compressed",
            Self::Both => "compressed and encrypted",
        })
    }
}

/// A version id assigned by the source store, in the form clients use.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct ExternalVersionId {
    length: u8,
    text: [u8; EXTERNAL_ID_BYTES_MAX],
}

impl ExternalVersionId {
    /// `None` unless it is 1 to 36 visible characters of ASCII.
    pub fn new(given: &[u8]) -> Option<Self> {
        let mut text = [0; EXTERNAL_ID_BYTES_MAX];
        text.get_mut(..given.len())?.copy_from_slice(given);
        let is_text = !given.is_empty() && given.iter().all(u8::is_ascii_graphic);
        is_text.then_some(Self { length: given.len() as u8, text })
    }

    pub fn as_str(&self) -> &str {
        str::from_utf8(&self.text[..usize::from(self.length)]).expect("it is ASCII")
    }
}

impl std::fmt::Debug for ExternalVersionId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.as_str())
    }
}

/// A version's retention and legal hold.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ObjectLockState {
    pub retention: Option<Retention>,
    /// It is under a legal hold, which has no end but that it is lifted.
    pub is_held: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Retention {
    pub mode: RetentionMode,
    /// The first moment at which it is over, in milliseconds since 1970.
    pub until_ms: u64,
}

/// In order of strictness.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum RetentionMode {
    /// A user with the bypass permission may shorten it.
    Governance,
    /// Nobody shortens it.
    Compliance,
}

/// Flags for a version's pending work. The bits are stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PendingFlags(u8);

impl PendingFlags {
    pub const NOTHING: Self = Self(0);
    pub const REPLICATION: Self = Self(1);
    pub const EXPIRY: Self = Self(2);
    pub const EVENT: Self = Self(4);
    pub const ALL: Self = Self(7);

    #[must_use]
    pub fn with(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
    #[must_use]
    pub fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }
}

impl RecordExtension {
    pub fn is_empty(&self) -> bool {
        self.header() == [0; 3]
    }

    /// Its bytes of the header.
    pub(super) fn header(&self) -> [u8; 3] {
        let flag = |is_set: bool, flag: u8| if is_set { flag } else { 0 };
        let mode = self.protection.retention.map(|retention| retention.mode);
        let flags = flag(mode == Some(RetentionMode::Governance), GOVERNANCE)
            | flag(mode == Some(RetentionMode::Compliance), COMPLIANCE)
            | flag(self.protection.is_held, HELD)
            | flag(self.external_id.is_some(), EXTERNAL_ID)
            | flag(!self.wrapped_key.is_empty(), WRAPPED_KEY);
        [self.transform as u8, self.pending.0, flags]
    }

    /// Its bytes behind the metadata.
    pub(super) fn tail(&self) -> BytesMut {
        assert!(self.wrapped_key.len() <= WRAPPED_KEY_BYTES_MAX);
        let mut out = BytesMut::new();
        if let Some(retention) = self.protection.retention {
            out.put_u64_le(retention.until_ms);
        }
        if let Some(id) = &self.external_id {
            out.put_u8(id.length);
            out.put_slice(id.as_str().as_bytes());
        }
        if !self.wrapped_key.is_empty() {
            out.put_u16_le(self.wrapped_key.len() as u16);
            out.put_slice(&self.wrapped_key);
        }
        out
    }

    pub(super) fn decode(header: [u8; 3], mut tail: Bytes) -> Result<Self, Malformed> {
        let [transform, pending, flags] = header;
        let mut take = |bytes: usize| match bytes <= tail.len() {
            true => Ok(tail.split_to(bytes)),
            false => Err(Malformed("length")),
        };
        let mut extension = Self {
            transform: Transform::from_stored(transform).ok_or(Malformed("transform"))?,
            pending: PendingFlags(pending & PendingFlags::ALL.0),
            protection: ObjectLockState { retention: None, is_held: flags & HELD != 0 },
            ..Self::default()
        };
        if flags & (GOVERNANCE | COMPLIANCE) != 0 {
            let mode = match flags & COMPLIANCE {
                0 => RetentionMode::Governance,
                _ => RetentionMode::Compliance,
            };
            extension.protection.retention =
                Some(Retention { mode, until_ms: take(8)?.get_u64_le() });
        }
        if flags & EXTERNAL_ID != 0 {
            let length = usize::from(take(1)?.get_u8());
            extension.external_id =
                Some(ExternalVersionId::new(&take(length)?).ok_or(Malformed("given id"))?);
        }
        if flags & WRAPPED_KEY != 0 {
            let length = usize::from(take(2)?.get_u16_le());
            extension.wrapped_key = take(length)?;
        }
        if !tail.is_empty() || extension.wrapped_key.len() > WRAPPED_KEY_BYTES_MAX {
            return Err(Malformed("length"));
        }
        // What was not understood would not be written again.
        if extension.header() != header {
            return Err(Malformed("reserved bits"));
        }
        Ok(extension)
    }
}
