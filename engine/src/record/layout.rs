//! The shard layout of one payload, as stored in records and manifests.
//!
//! Invariant: a decoded [`Layout`] lists each drive once, and a compressed payload is never sent with its record.

use bytes::{BufMut, BytesMut};

use super::{COPY_BYTES_MAX, Malformed, PAYLOAD_BYTES, SMALL_SHARD_BYTES_MAX};
use crate::encoding::{read_u16, read_u32, read_u64, read_u128};
use crate::subset::{DriveSet, ShardSet};
use crate::units::{BlockCount, DriveIndex, PayloadId, SET_DRIVES_MAX, SetIndex};

/// How one payload is spread over the drives of its set. Everything that is needed to read it is
/// stored here; nothing is derived from configuration.
#[derive(Clone, PartialEq, Eq, Debug, Hash)]
pub struct Layout {
    pub payload: PayloadId,
    /// Bytes of the object (or part) that it codes, after compression and encryption.
    pub bytes: u64,
    /// Bytes before compression, less than 2^40; 0 if the payload is not compressed.
    pub original_bytes: u64,
    /// 0 copies, 1 Reed-Solomon; see `codec`.
    pub codec: u8,
    pub data_shards: u8,
    pub parity_shards: u8,
    /// Bytes of one shard in a full stripe.
    pub unit_bytes: u32,
    pub set: u16,
    /// Part number of a multipart upload, 0 otherwise.
    pub part: u16,
    /// `order[i]` is the position in the set of the drive that holds shard `i`; only the first
    /// `data_shards + parity_shards` count.
    pub order: [u8; SET_DRIVES_MAX],
}

impl Layout {
    pub fn shards(&self) -> usize {
        usize::from(self.data_shards) + usize::from(self.parity_shards)
    }
    /// The shard that the drive at `position` holds, if it holds one.
    #[inline]
    pub fn shard_of(&self, position: u8) -> Option<usize> {
        const ONES: u128 = u128::MAX / 0xff;
        // Compares all positions at once: the lowest byte that is zero is the lowest that borrows.
        let differences = u128::from_le_bytes(self.order) ^ (ONES * u128::from(position));
        let zeros = differences.wrapping_sub(ONES) & !differences & (ONES << 7);
        Some(zeros.trailing_zeros() as usize / 8).filter(|shard| *shard < self.shards())
    }
    pub fn drive_of(&self, shard: usize) -> DriveIndex {
        DriveIndex(self.order[..self.shards()][shard])
    }
    /// The drives that hold its shards.
    pub fn drives(&self) -> DriveSet {
        self.order[..self.shards()].iter().map(|&drive| DriveIndex(drive)).collect()
    }
    /// The shards that `drives` hold.
    pub fn shards_on(&self, drives: DriveSet) -> ShardSet {
        let is_there = |shard: &usize| drives.contains(self.drive_of(*shard));
        ShardSet::all(self.shards()).iter().filter(is_there).collect()
    }
    pub fn stripe_bytes(&self) -> u64 {
        u64::from(self.unit_bytes) * u64::from(self.data_shards)
    }
    /// Bytes of each shard: all shards of a payload are equally long. The pieces of the last
    /// stripe are shortened to what it needs, in steps of 64 bytes.
    pub fn shard_bytes(&self) -> u64 {
        let full = self.bytes / self.stripe_bytes();
        let rest = self.bytes % self.stripe_bytes();
        full * u64::from(self.unit_bytes) + self.piece_bytes_of(rest)
    }
    /// Bytes of one shard's piece in a stripe that holds `stripe_bytes` bytes of the object.
    pub fn piece_bytes_of(&self, stripe_bytes: u64) -> u64 {
        match self.codec {
            0 => stripe_bytes,
            _ => stripe_bytes.div_ceil(u64::from(self.data_shards)).next_multiple_of(64),
        }
    }
    pub fn shard_blocks(&self) -> BlockCount {
        BlockCount::covering(self.shard_bytes())
    }
    /// Whether the shards are stored in journals instead of extents.
    pub fn is_small(&self) -> bool {
        self.shard_bytes() <= SMALL_SHARD_BYTES_MAX
    }
    /// Whether the payload travels with its record: whole copies of a small object.
    pub fn is_co_staged(&self) -> bool {
        self.codec == 0 && self.bytes <= COPY_BYTES_MAX && !self.is_compressed()
    }
    pub fn is_compressed(&self) -> bool {
        self.original_bytes != 0
    }

    pub fn encode_into(&self, out: &mut BytesMut) {
        out.put_u128_le(self.payload.0);
        out.put_u64_le(self.bytes);
        out.put_u8(self.codec);
        out.put_u8(self.data_shards);
        out.put_u8(self.parity_shards);
        out.put_u8(u8::try_from(self.original_bytes >> 32).expect("a payload is below 1 TiB"));
        out.put_u32_le(self.unit_bytes);
        out.put_u16_le(self.set);
        out.put_u16_le(self.part);
        out.put_u32_le(self.original_bytes as u32);
        out.put_slice(&self.order);
    }

    /// The layout in bytes that were decoded before.
    #[inline(always)]
    pub(super) fn read(bytes: &[u8]) -> Self {
        Self {
            payload: PayloadId(read_u128(bytes, 0)),
            bytes: read_u64(bytes, 16),
            original_bytes: u64::from(bytes[27]) << 32 | u64::from(read_u32(bytes, 36)),
            codec: bytes[24],
            data_shards: bytes[25],
            parity_shards: bytes[26],
            unit_bytes: read_u32(bytes, 28),
            set: read_u16(bytes, 32),
            part: read_u16(bytes, 34),
            order: bytes[40..56].try_into().expect("sixteen bytes"),
        }
    }

    /// The payload of an encoded layout, if it has a shard at `position` of `set`.
    #[inline]
    pub(super) fn payload_on(
        bytes: &[u8; PAYLOAD_BYTES],
        set: SetIndex,
        position: u8,
    ) -> Option<PayloadId> {
        let layout = Self::read(bytes);
        (layout.set == set.0 && layout.shard_of(position).is_some()).then_some(layout.payload)
    }

    /// The layout in `bytes`, or what is wrong with it.
    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let bytes: &[u8; PAYLOAD_BYTES] =
            bytes.try_into().map_err(|_| Malformed("payload length"))?;
        let layout = Self::read(bytes);
        let shards = layout.shards();
        if (1..=COPY_BYTES_MAX).contains(&layout.original_bytes) {
            return Err(Malformed("original length"));
        }
        if layout.codec > 1 {
            return Err(Malformed("codec"));
        }
        if layout.data_shards == 0 || shards > SET_DRIVES_MAX {
            return Err(Malformed("shard counts"));
        }
        if layout.unit_bytes == 0 || !layout.unit_bytes.is_multiple_of(64) {
            return Err(Malformed("stripe unit"));
        }
        let mut seen = 0u16;
        for &drive in &layout.order[..shards] {
            let bit = 1u16.checked_shl(u32::from(drive)).ok_or(Malformed("drive order"))?;
            if seen & bit != 0 {
                return Err(Malformed("drive order"));
            }
            seen |= bit;
        }
        Ok(layout)
    }
}
