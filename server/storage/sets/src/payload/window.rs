//! Read windows: the same range of every shard within one run. Maps object bytes to shard offsets
//! and validates the drives' replies.

use std::ops::Range;

use basalt_engine::buffer::{Buffer, SharedBuffer};
use basalt_engine::checksum::{self, RUN_BLOCKS};
use basalt_engine::codec;
use basalt_engine::record::Layout;
use basalt_engine::request::{Reply, Request};
use basalt_engine::subset::ShardSet;
use basalt_engine::units::{BLOCK_BYTES, BlockCount};
use bytes::Bytes;

use super::layout::checksum_shard;
use crate::span::Span;

/// The step in which short windows are cut and bytes are returned. A slow client's connection keeps a
/// copy of the last bytes that it got, so this must not grow with the stripe unit.
pub(super) const SLICE_BYTES: usize = 64 << 10;

/// The bytes `span` of the payload and their offsets in every shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Window {
    pub(super) span: Span,
    /// The range of each shard, within one run. It covers whole blocks, except at the shard's end.
    pub(super) shard: Span,
}

/// Payload bytes that are contiguous in one shard.
pub(super) struct Piece {
    pub shard: usize,
    /// The window's part of the piece's stripe, in bytes of each shard.
    pub stripe: Span,
    /// The piece's range, relative to the start of `stripe`.
    pub within: Range<usize>,
}

/// A window of one shard as its drive returned it.
pub(super) struct Unverified {
    /// Where it begins in the shard.
    start: u64,
    bytes: Bytes,
    /// One for each block; `None` for a small shard, which was verified whole.
    checksums: Option<Box<[u64]>>,
    /// The CRCs of the blocks, computed when they arrived from another node.
    crcs: Option<Box<[u64]>>,
}

impl Unverified {
    /// The bytes `span` of the shard, if they pass verification. `span` must begin at a block boundary.
    pub(super) fn verified(&self, layout: &Layout, shard: usize, span: Span) -> Option<Bytes> {
        let (start, end) = ((span.start - self.start) as usize, (span.end - self.start) as usize);
        if let Some(checksums) = &self.checksums {
            let checksums = &checksums[start / BLOCK_BYTES..end.div_ceil(BLOCK_BYTES)];
            let blocks = &self.bytes[start..end.next_multiple_of(BLOCK_BYTES)];
            let (shard, first) = (checksum_shard(layout, shard), span.start / BLOCK_BYTES as u64);
            let verdict = match &self.crcs {
                Some(crcs) => {
                    let crcs = crcs.iter().skip(start / BLOCK_BYTES).copied();
                    checksum::verify_crcs(layout.payload, shard, first, crcs, checksums)
                }
                None => checksum::verify_blocks(layout.payload, shard, first, blocks, checksums),
            };
            verdict.ok()?;
        }
        Some(self.bytes.slice(start..end))
    }
}

/// Why a drive's reply has no usable shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ShardFault {
    /// The drive does not have it, or not now.
    Missing,
    /// The shard is corrupt.
    Wrong,
}

impl Window {
    /// All of a small shard.
    pub fn whole_shard(layout: &Layout) -> Self {
        assert!(layout.is_small());
        let span = Span { start: 0, end: layout.bytes };
        Self { span, shard: Span { start: 0, end: layout.shard_bytes() } }
    }

    /// One run of every shard.
    pub fn run(layout: &Layout, run: u64) -> Self {
        let run_bytes = RUN_BLOCKS * BLOCK_BYTES as u64;
        let shard =
            Span { start: run * run_bytes, end: layout.shard_bytes().min((run + 1) * run_bytes) };
        let stripe = layout.stripe_bytes();
        let stripes = run_bytes / u64::from(layout.unit_bytes);
        let end = ((run + 1) * stripes * stripe).min(layout.bytes);
        Self { span: Span { start: run * stripes * stripe, end }, shard }
    }

    /// Bytes of each shard in the window.
    pub(crate) fn shard_bytes(&self) -> usize {
        usize::try_from(self.shard.end - self.shard.start).expect("a window fits memory")
    }

    /// The memory that it takes if no shard has to be rebuilt.
    pub(super) fn bytes(&self, layout: &Layout) -> u64 {
        let bytes_of = |shard| self.trimmed_to(layout, shard).shard_bytes() as u64;
        self.data_shards(layout).iter().map(bytes_of).sum()
    }

    /// The first window of `ahead`, of at most about `aim_bytes` of them.
    pub(super) fn first(layout: &Layout, ahead: Span, aim_bytes: u64) -> Self {
        if layout.is_small() {
            return Self { span: ahead, ..Self::whole_shard(layout) };
        }
        let unit = u64::from(layout.unit_bytes);
        let stripe = layout.stripe_bytes();
        let run_stripes = RUN_BLOCKS * BLOCK_BYTES as u64 / unit;
        let first = ahead.start / stripe;
        let last = (ahead.end - 1) / stripe;
        let aim = (aim_bytes / stripe).max(1);
        let run_end = (first / run_stripes + 1) * run_stripes;
        let end = (first + aim).min(run_end).min(last + 1);
        let limit = match aim_bytes < stripe {
            true => (ahead.start + aim_bytes.max(1)).next_multiple_of(SLICE_BYTES as u64),
            false => ahead.end,
        };
        let span = Span { start: ahead.start, end: ahead.end.min(end * stripe).min(limit) };
        if end == first + 1 {
            return Self { span, shard: Self::within_stripe(layout, first, span) };
        }
        let shard = Span { start: first * unit, end: (end * unit).min(layout.shard_bytes()) };
        Self { span, shard }
    }

    /// For a span within one stripe: the blocks of the shards that hold it, and no others.
    fn within_stripe(layout: &Layout, stripe: u64, span: Span) -> Span {
        let base = stripe * layout.stripe_bytes();
        let piece = layout.piece_bytes_of((layout.bytes - base).min(layout.stripe_bytes()));
        let (start, end) = (span.start - base, span.end - base);
        let shard_base = stripe * u64::from(layout.unit_bytes);
        let whole = start / piece != (end - 1) / piece;
        let (from, to) = if whole { (0, piece) } else { (start % piece, (end - 1) % piece + 1) };
        let block = BLOCK_BYTES as u64;
        let from = from / block * block;
        let to = to.next_multiple_of(block).min(piece);
        Span { start: shard_base + from, end: shard_base + to }
    }

    /// The window reduced to the blocks of `shard` that hold bytes of the span. The shard must be
    /// one of [`Self::data_shards`].
    pub(super) fn trimmed_to(self, layout: &Layout, shard: usize) -> Self {
        if layout.is_small() {
            return self;
        }
        // The number of the shard's bytes that precede byte `at` of the payload.
        let before = |at: u64| {
            let (stripe, offset) = (at / layout.stripe_bytes(), at % layout.stripe_bytes());
            let piece =
                layout.piece_bytes_of((layout.bytes - (at - offset)).min(layout.stripe_bytes()));
            let within = offset.saturating_sub(shard as u64 * piece).min(piece);
            stripe * u64::from(layout.unit_bytes) + within
        };
        let block = BLOCK_BYTES as u64;
        // Padding is not trimmed: a drive keeps a payload for a reader that stops before its end.
        let end = match self.span.end == layout.bytes {
            true => self.shard.end,
            false => before(self.span.end).next_multiple_of(block).min(self.shard.end),
        };
        Self { shard: Span { start: before(self.span.start) / block * block, end }, ..self }
    }

    /// The data shards that hold bytes of the span.
    pub(super) fn data_shards(&self, layout: &Layout) -> ShardSet {
        let mut at = self.span.start;
        let shards = std::iter::from_fn(|| {
            let piece = self.piece_at(layout, at)?;
            at += piece.within.len() as u64;
            Some(piece.shard)
        });
        shards.take(usize::from(layout.data_shards)).collect()
    }

    pub fn request(&self, layout: &Layout) -> Request {
        self.request_keeping(layout, true)
    }

    pub(super) fn request_keeping(&self, layout: &Layout, keeps: bool) -> Request {
        if layout.is_small() {
            return Request::ReadSmall { payload: layout.payload };
        }
        let block = BLOCK_BYTES as u64;
        assert_eq!(self.shard.start % block, 0, "windows begin with a block");
        let first_block = self.shard.start / block;
        let blocks = self.shard.end.div_ceil(block) - first_block;
        Request::ReadRun { payload: layout.payload, first_block, blocks, keeps }
    }

    /// The window's bytes of shard `shard`, if the reply has them and they pass verification.
    pub fn verify(&self, layout: &Layout, shard: usize, reply: Reply) -> Result<Bytes, ShardFault> {
        self.take(layout, shard, reply)?
            .verified(layout, shard, self.shard)
            .ok_or(ShardFault::Wrong)
    }

    /// As [`Self::verify`], without verifying any block.
    pub(super) fn take(
        &self,
        layout: &Layout,
        shard: usize,
        reply: Reply,
    ) -> Result<Unverified, ShardFault> {
        let start = self.shard.start;
        match reply {
            Reply::Small(small) => {
                let number = checksum_shard(layout, shard);
                let is_right = layout.is_small()
                    && small.bytes.len() as u64 == layout.shard_bytes()
                    && checksum::small_shard(layout.payload, number, &small.bytes)
                        == small.checksum;
                is_right
                    .then_some(Unverified {
                        start,
                        bytes: small.bytes,
                        checksums: None,
                        crcs: None,
                    })
                    .ok_or(ShardFault::Wrong)
            }
            Reply::Run(read) => {
                let from = usize::try_from(read.data_start_blocks).expect("fits") * BLOCK_BYTES;
                let blocks = self.shard_bytes().div_ceil(BLOCK_BYTES);
                if read.checksums.len() != blocks || read.buffer.len() < from + blocks * BLOCK_BYTES
                {
                    return Err(ShardFault::Wrong);
                }
                let bytes = SharedBuffer::from(read.buffer).bytes().slice(from..);
                Ok(Unverified { start, bytes, checksums: Some(read.checksums), crcs: read.crcs })
            }
            Reply::Failed(basalt_engine::Error::Io { .. })
            | Reply::Failed(basalt_engine::Error::Corrupt { .. }) => Err(ShardFault::Wrong),
            _ => Err(ShardFault::Missing),
        }
    }

    /// The piece that begins with byte `at` of the payload; `None` at the window's end.
    pub(super) fn piece_at(&self, layout: &Layout, at: u64) -> Option<Piece> {
        if at == self.span.end {
            return None;
        }
        let stripe_bytes = layout.stripe_bytes();
        let (number, offset) = (at / stripe_bytes, at % stripe_bytes);
        let piece = layout.piece_bytes_of((layout.bytes - (at - offset)).min(stripe_bytes));
        let base = number * u64::from(layout.unit_bytes);
        let stripe =
            Span { start: base.max(self.shard.start), end: (base + piece).min(self.shard.end) };
        let start = (base + offset % piece - stripe.start) as usize;
        let length = (piece - offset % piece).min(self.span.end - at) as usize;
        Some(Piece { shard: (offset / piece) as usize, stripe, within: start..start + length })
    }
}

/// Rebuilds `length` bytes of the shards `missing` from at least k of the others.
pub(crate) fn rebuild(
    layout: &Layout,
    shards: &[Option<Bytes>],
    missing: ShardSet,
    length: usize,
) -> Vec<(usize, Bytes)> {
    let present: Vec<Option<&[u8]>> = shards.iter().map(Option::as_deref).collect();
    let blocks = BlockCount::covering(length as u64);
    let mut rebuilt: Vec<(usize, Buffer)> =
        missing.iter().map(|shard| (shard, Buffer::unwritten(blocks))).collect();
    let mut places: Vec<(usize, &mut [u8])> =
        rebuilt.iter_mut().map(|(shard, bytes)| (*shard, &mut bytes[..length])).collect();
    codec::codec_for(layout.codec)
        .expect("layouts name known codecs")
        .rebuild(usize::from(layout.data_shards), &present, &mut places)
        .expect("the caller has k shards");
    rebuilt
        .into_iter()
        .map(|(shard, bytes)| (shard, SharedBuffer::from(bytes).bytes().slice(..length)))
        .collect()
}
