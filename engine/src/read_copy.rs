//! Read copies: whole, disposable copies of small erasure-coded payloads, which are read with one
//! drive read instead of one per data shard. This file has the types that cross cores and nodes.
//!
//! A copy lives in the free space of one drive, and only its segment's [`directory`] lists it. It is never
//! journalled, scrubbed, healed or counted as redundancy. The drive finds it by key, without its index,
//! so it may belong to a superseded version: the reader compares it with the quorum's record.

pub(crate) mod directory;
mod history;
pub(crate) mod table;

use bytes::Bytes;

use crate::checksum;
use crate::record::Layout;
use crate::units::PayloadId;

/// The longest payload that gets a read copy.
pub const READ_COPY_BYTES_MAX: u64 = 512 << 10;
/// With fewer data shards, a copy saves too little to be worth its write.
pub const READ_COPY_DATA_SHARDS_MIN: u8 = 4;

/// The stored bytes of a payload, so ciphertext if the object is encrypted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReadCopy {
    pub payload: PayloadId,
    /// See [`checksum::read_copy`].
    pub checksum: u64,
    pub bytes: Bytes,
}

impl ReadCopy {
    pub fn new(payload: PayloadId, bytes: Bytes) -> Self {
        Self { payload, checksum: checksum::read_copy(payload, &bytes), bytes }
    }

    pub fn is_intact(&self) -> bool {
        checksum::read_copy(self.payload, &self.bytes) == self.checksum
    }

    /// Whether this is an intact copy of the payload.
    pub fn is_copy_of(&self, layout: &Layout) -> bool {
        self.payload == layout.payload
            && self.bytes.len() as u64 == layout.bytes
            && self.is_intact()
    }
}

/// What a drive has for a key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ReadCopyState {
    Absent,
    /// The drive has no copy and would store one, because the key was read before.
    Wanted,
    /// The drive has a copy that is longer than the request allowed.
    Present,
    /// The copy, unverified.
    Attached(ReadCopy),
}

/// Why a copy is offered to a drive.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OfferReason {
    /// The drive wanted it. If the drive has one by now, it keeps that.
    Wanted,
    /// The sender got an unusable copy from the drive.
    Replacement,
    /// The bucket holds training data. The copy is stored whenever there is room, and stays unread.
    Training,
}
