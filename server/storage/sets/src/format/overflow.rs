//! Overflow records. Each keeps one payload on an erasure set that took it because the set of its key
//! was full (`docs/internals/overflow.md`).
//!
//! The record lists the payload, so the set heals it like any other. Its metadata is one byte, 1 if the
//! record is closed, the [`Home`] (u16 and u64), and then the key of the object, part or noncurrent version.

use basalt_engine::checksum::crc64;
use basalt_engine::record::{Kind, Record};
use basalt_engine::units::{Incarnation, Key, Keyspace, PayloadId, SetIndex};
use bytes::{Buf, Bytes};

use super::set_keys::OVERFLOW;
use super::upload::object_key;
use crate::version::archived_in;

const PAYLOAD_DIGITS: usize = 32;

/// The set for which the writer's record was meant, and the term in which that set began. A set that
/// replaces a lost one begins in a later term.
pub type Home = (SetIndex, u64);

/// A decoded overflow record.
#[derive(Clone, Debug)]
pub struct Overflow {
    pub key: Key,
    pub record: Record,
    /// The object, part or noncurrent version for which the payload was written.
    pub owner: Key,
    pub payload: PayloadId,
    pub home: Home,
    /// Whether the writer of the payload may still propose a record that lists it.
    pub is_open: bool,
}

impl Overflow {
    /// `None` if the record is not an overflow record.
    pub fn decode(key: Key, record: Record) -> Option<Self> {
        let digits = str::from_utf8(key.name().last_chunk::<PAYLOAD_DIGITS>()?).ok()?;
        let payload = PayloadId(u128::from_str_radix(digits, 16).ok()?);
        let mut metadata = record.metadata();
        let is_open = metadata.try_get_u8().ok()? == 0 && record.kind() == Kind::Data;
        let home = (SetIndex(metadata.try_get_u16_le().ok()?), metadata.try_get_u64_le().ok()?);
        let owner = Key::from_stored(&metadata)?;
        Some(Self { key, record, owner, payload, home, is_open })
    }

    pub fn object(&self) -> Key {
        object_of(&self.owner)
    }
}

fn object_of(owner: &Key) -> Key {
    let object = match owner.space() {
        Keyspace::Parts => object_key(owner),
        Keyspace::Versions => archived_in(owner).map(|(object, _)| object),
        _ => None,
    };
    object.unwrap_or_else(|| owner.clone())
}

/// The prefix of all overflow records.
pub fn prefix() -> Key {
    Key::new(Keyspace::System, Incarnation::default(), OVERFLOW.as_bytes())
}

pub fn is_overflow(key: &Key) -> bool {
    key.space() == Keyspace::System && key.name().starts_with(OVERFLOW.as_bytes())
}

/// The records of one object are adjacent.
pub fn key(owner: &Key, payload: PayloadId) -> Key {
    let object = crc64(object_of(owner).as_bytes());
    let name = format!("{OVERFLOW}{object:016x}/{:0PAYLOAD_DIGITS$x}", payload.0);
    Key::new(Keyspace::System, Incarnation::default(), name.as_bytes())
}

pub(crate) fn metadata(owner: &Key, (set, term): Home, is_open: bool) -> Bytes {
    [&[u8::from(!is_open)][..], &set.0.to_le_bytes(), &term.to_le_bytes(), owner.as_bytes()]
        .concat()
        .into()
}
