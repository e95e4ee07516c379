//! Writes frames, index pieces and packs of small payloads to new extents of one stream.

use std::rc::Rc;

use super::{Drive, State};
use crate::buffer::Buffer;
use crate::error::Result;
use crate::format::{Extent, StoredLocation, byte_position, packed_bytes};
use crate::request::SmallShard;
use crate::seam::{Runtime, Storage, WriteSync};
use crate::segment::Stream;
use crate::tree::piece::{BLOCKS_AT_ONCE, BuiltPiece, Pages, Piece};
use crate::units::{BLOCK_BYTES, BlockCount, PayloadId};

/// Small payloads are packed into writes of about this length.
const PACK_BYTES: usize = 1 << 20;

/// A small payload being packed.
pub(super) struct Packing<T> {
    pub(super) payload: PayloadId,
    /// Detects concurrent changes: its journal mutation or its source location.
    pub(super) token: T,
    pub(super) shard: SmallShard,
    pub(super) is_mirrored: bool,
}

impl<T> Packing<T> {
    pub(super) fn stored_bytes(&self) -> usize {
        packed_bytes(self.shard.bytes.len() as u64, self.is_mirrored) as usize
    }
}

pub(super) struct SegmentWriter<'a, R: Runtime, S: Storage> {
    drive: &'a Rc<Drive<R, S>>,
    stream: Stream,
    /// The blocks that each allocation must leave free.
    reserve: fn(&State) -> BlockCount,
}

impl<'a, R: Runtime, S: Storage> SegmentWriter<'a, R, S> {
    /// A writer that may use all free space.
    pub(super) fn new(drive: &'a Rc<Drive<R, S>>, stream: Stream) -> Self {
        Self { drive, stream, reserve: |_| BlockCount(0) }
    }

    pub(super) fn leaving(self, reserve: fn(&State) -> BlockCount) -> Self {
        Self { reserve, ..self }
    }

    pub(super) async fn allocate(&self, length: BlockCount) -> Result<Extent> {
        self.drive.journal.check()?;
        let allocate = |state: &mut State, durable| {
            let reserve = (self.reserve)(state);
            state.segments.allocate(self.stream, length, reserve, durable)
        };
        self.drive.space.allocate(self.drive, allocate).await
    }

    /// Writes to a newly allocated extent, and releases the extent if the write fails.
    pub(super) async fn write_frame(&self, extent: Extent, buffer: Buffer) -> Result<()> {
        assert_eq!(buffer.length_blocks(), extent.length, "what is written fills its extent");
        let written = self.drive.storage.write(extent.start, buffer, WriteSync::Cached).await;
        written.inspect_err(|_| self.drive.state.borrow_mut().spoil(extent))
    }

    /// Writes a new piece, and adds it to the tree.
    pub(super) async fn place(&self, built: Option<BuiltPiece>) -> Result<Option<Rc<Piece>>> {
        let Some(built) = built else { return Ok(None) };
        let extent = self.write_piece(&built.piece, &built.pages).await?;
        Ok(Some(self.drive.state.borrow_mut().index.tree.place(built, extent.start)))
    }

    /// Writes all pages of a piece to a new extent. The writes are short, so that journal writes
    /// can interleave.
    pub(super) async fn write_piece(&self, piece: &Piece, pages: &Pages) -> Result<Extent> {
        let extent = self.allocate(piece.extent().length).await?;
        let (salt, mut at) = (self.drive.state.borrow().index.tree.salt(), extent.start);
        for some in (0..piece.copies()).flat_map(|_| pages.chunks(2 * BLOCKS_AT_ONCE as usize)) {
            let buffer = piece.encode_pages(salt, some);
            let end = at.plus(buffer.length_blocks());
            assert!(end <= extent.end(), "a piece stays within {extent:?}");
            let written = self.drive.storage.write(at, buffer, WriteSync::Cached).await;
            written.inspect_err(|_| self.drive.state.borrow_mut().spoil(extent))?;
            at = end;
        }
        assert_eq!(at, extent.end(), "a piece is written whole");
        Ok(extent)
    }

    /// Packs small payloads contiguously, leaving the reserve free. Returns their locations, which
    /// the index does not reference yet.
    pub(super) async fn write_packs<T: Clone>(
        &self,
        items: Vec<Packing<T>>,
    ) -> Result<Vec<(PayloadId, T, StoredLocation)>> {
        let segment_bytes = self.drive.state.borrow().segments.segment_length().bytes() as usize;
        let most = PACK_BYTES.min(segment_bytes / 2);
        let mut packed: Vec<(PayloadId, T, StoredLocation)> = Vec::with_capacity(items.len());
        let mut rest = &items[..];
        while !rest.is_empty() {
            // Limit the pack to the space left in the open segment, which would otherwise stay
            // unused.
            let room = self.drive.state.borrow().segments.room(self.stream).bytes() as usize;
            let most = if room >= rest[0].stored_bytes() { most.min(room) } else { most };
            let mut bytes = 0;
            let fitting = rest.iter().take_while(|item| {
                let first = bytes == 0;
                bytes += item.stored_bytes();
                first || bytes <= most
            });
            let (group, after) = rest.split_at(fitting.count());
            rest = after;
            match self.write_pack(group).await {
                Ok(places) => packed.extend(places),
                Err(error) => {
                    let mut state = self.drive.state.borrow_mut();
                    packed.iter().for_each(|(_, _, stored)| state.release_stored(stored, 0));
                    return Err(error);
                }
            }
        }
        Ok(packed)
    }

    async fn write_pack<T: Clone>(
        &self,
        group: &[Packing<T>],
    ) -> Result<Vec<(PayloadId, T, StoredLocation)>> {
        let bytes: usize = group.iter().map(Packing::stored_bytes).sum();
        let length = BlockCount::covering(bytes.max(1) as u64);
        let extent = self.allocate(length).await?;
        let mut buffer = Buffer::unwritten(length);
        let mut end = 0;
        let mut places = Vec::with_capacity(group.len());
        for item in group {
            let Packing { shard: SmallShard { checksum, ref bytes }, is_mirrored, .. } = *item;
            let (first, rest) = buffer[end..end + item.stored_bytes()].split_at_mut(bytes.len());
            first.copy_from_slice(bytes);
            if is_mirrored {
                let (gap, second) = rest.split_at_mut(BLOCK_BYTES);
                gap.fill(0);
                second.copy_from_slice(bytes);
            }
            let (at, offset) = byte_position(extent.start, end as u64);
            end += item.stored_bytes();
            let bytes = u32::try_from(bytes.len()).expect("a small payload");
            let stored = StoredLocation::Packed { checksum, at, offset, bytes, is_mirrored };
            places.push((item.payload, item.token.clone(), stored));
        }
        buffer[end..].fill(0);
        self.write_frame(extent, buffer).await?;
        let unused = extent.length.bytes() - bytes as u64;
        let segments = &mut self.drive.state.borrow_mut().segments;
        segments.release(extent.start, unused, 0);
        if group.len() > 1 {
            segments.note_padding(extent.start, unused as u32);
        }
        Ok(places)
    }
}
