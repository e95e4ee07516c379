//! Verifies and decodes the shards received for one read window.
//!
//! Each piece is verified, or rebuilt from verified pieces, just before it is returned rather than
//! on arrival. It is thus loaded from memory once and is still in the CPU cache when sent. A shard
//! that is corrupt in one stripe remains usable in the next.
//!
//! A range reads only the blocks that it covers. If a shard must be rebuilt, k others are also read
//! at the blocks that the range needs of that shard, and only those blocks are rebuilt.
//!
//! Invariant: unverified bytes are never returned or used for a rebuild.

use basalt_engine::record::Layout;
use basalt_engine::subset::ShardSet;
use bytes::Bytes;

use super::window::{SLICE_BYTES, Unverified, Window, rebuild};
use crate::span::Span;

pub(super) struct WindowShards {
    pub window: Window,
    /// The data shards that hold its bytes.
    pub wanted: ShardSet,
    /// Those of which anything was rebuilt.
    pub rebuilt: ShardSet,
    /// The bytes that are read of every shard, and can therefore be rebuilt.
    common: Option<Span>,
    shards: Vec<Option<Unverified>>,
    /// The next byte of the payload to give out.
    at: u64,
    /// Where the stripe of that byte stands in every shard, and what was found there.
    stripe: Span,
    sound: Vec<Option<Bytes>>,
    wrong: ShardSet,
}

/// Why a window cannot yield bytes yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum DecodeBlocker {
    /// This shard has just turned out wrong.
    Wrong(usize),
    /// More shards are needed.
    Short,
}

impl WindowShards {
    pub(super) fn new(layout: &Layout, window: Window) -> Self {
        Self {
            window,
            wanted: window.data_shards(layout),
            rebuilt: ShardSet::EMPTY,
            common: layout.is_small().then_some(window.shard),
            shards: (0..layout.shards()).map(|_| None).collect(),
            at: window.span.start,
            stripe: Span { start: 0, end: 0 },
            sound: vec![None; layout.shards()],
            wrong: ShardSet::EMPTY,
        }
    }

    /// The bytes of a wanted shard that the window returns, in whole blocks.
    fn needed_of(&self, layout: &Layout, shard: usize) -> Span {
        self.window.trimmed_to(layout, shard).shard
    }

    /// The part of the window that is read of `shard`.
    pub(super) fn window_of(&self, layout: &Layout, shard: usize) -> Window {
        let needed = self.wanted.contains(shard).then(|| self.needed_of(layout, shard));
        let read = needed.into_iter().chain(self.common).reduce(Span::hull);
        Window { shard: read.unwrap_or(self.window.shard), ..self.window }
    }

    /// The memory that reading `shards` takes.
    pub(super) fn bytes_of(&self, layout: &Layout, shards: ShardSet) -> u64 {
        shards.iter().map(|shard| self.window_of(layout, shard).shard_bytes() as u64).sum()
    }

    /// Whether enough is read of each shard to rebuild the wanted shards `lacking` from k of them.
    pub(super) fn can_rebuild(&self, layout: &Layout, lacking: ShardSet) -> bool {
        let is_covered =
            |shard| self.common.is_some_and(|it| it.covers(self.needed_of(layout, shard)));
        lacking.iter().all(is_covered)
    }

    /// Extends what is read of each shard so that the wanted shards `lacking` can be rebuilt. Returns
    /// the shards that this affects, and discards what was received of them.
    pub(super) fn prepare_rebuild(&mut self, layout: &Layout, lacking: ShardSet) -> ShardSet {
        let needed = lacking.iter().map(|shard| self.needed_of(layout, shard));
        let Some(common) = needed.chain(self.common).reduce(Span::hull) else {
            return ShardSet::EMPTY;
        };
        let is_short = |shard: &usize| !self.window_of(layout, *shard).shard.covers(common);
        let short: ShardSet = (0..layout.shards()).filter(is_short).collect();
        short.iter().for_each(|shard| self.shards[shard] = None);
        self.common = Some(common);
        short
    }

    pub(super) fn add(&mut self, shard: usize, came: Unverified) {
        self.shards[shard] = Some(came);
    }

    pub(super) fn came(&self) -> ShardSet {
        (0..self.shards.len()).filter(|shard| self.shards[*shard].is_some()).collect()
    }

    /// Those against which nothing is known in the present stripe.
    pub(super) fn usable(&self) -> ShardSet {
        self.came() - self.wrong
    }

    /// The next bytes; `None` at the window's end.
    pub(super) fn next(&mut self, layout: &Layout) -> Result<Option<Bytes>, DecodeBlocker> {
        let piece = self.window.piece_at(layout, self.at);
        let piece = piece.and_then(|piece| {
            self.window.trimmed_to(layout, piece.shard).piece_at(layout, self.at)
        });
        let Some(piece) = piece else { return Ok(None) };
        if piece.stripe != self.stripe {
            (self.stripe, self.wrong) = (piece.stripe, ShardSet::EMPTY);
            self.sound.fill(None);
        }
        if self.usable().contains(piece.shard) {
            self.verify(layout, piece.shard)?;
        } else if self.sound[piece.shard].is_none() {
            self.rebuild(layout, piece.shard)?;
        }
        let mut within = piece.within;
        if within.len() >= 2 * SLICE_BYTES {
            within.end = within.start + SLICE_BYTES;
        }
        self.at += within.len() as u64;
        Ok(Some(self.sound[piece.shard].as_ref().expect("it was seen to").slice(within)))
    }

    fn verify(&mut self, layout: &Layout, shard: usize) -> Result<(), DecodeBlocker> {
        if self.sound[shard].is_none() {
            let came = self.shards[shard].as_ref().expect("it is usable");
            self.sound[shard] = came.verified(layout, shard, self.stripe);
        }
        if self.sound[shard].is_none() {
            self.wrong.insert(shard);
            return Err(DecodeBlocker::Wrong(shard));
        }
        Ok(())
    }

    /// Rebuilds the present stripe of `shard`. Other missing shards of which the same blocks are needed
    /// are rebuilt in the same pass.
    fn rebuild(&mut self, layout: &Layout, shard: usize) -> Result<(), DecodeBlocker> {
        let (usable, needed) = (self.usable(), usize::from(layout.data_shards));
        if usable.len() < needed || !self.can_rebuild(layout, ShardSet::one(shard)) {
            return Err(DecodeBlocker::Short);
        }
        usable.iter().take(needed).try_for_each(|shard| self.verify(layout, shard))?;
        let is_missing = |shard: &usize| {
            self.sound[*shard].is_none() && self.needed_of(layout, *shard).covers(self.stripe)
        };
        let missing: ShardSet = (self.wanted - usable).iter().filter(is_missing).collect();
        let length = (self.stripe.end - self.stripe.start) as usize;
        for (shard, bytes) in rebuild(layout, &self.sound, missing, length) {
            self.sound[shard] = Some(bytes);
        }
        self.rebuilt |= missing;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use basalt_engine::buffer::Buffer;
    use basalt_engine::checksum::{RunChecksums, seal_run};
    use basalt_engine::codec::codec_for;
    use basalt_engine::request::{Reply, RunRead};
    use basalt_engine::units::{BLOCK_BYTES, BlockCount, PayloadId};

    use super::*;

    const STRIPES: usize = 3;

    /// Reads a payload of 2+1 shards, in which these stripes of these shards have a wrong byte, as far as that goes.
    /// Returns how many pieces came, and what hindered.
    fn read(damage: &[(usize, usize)]) -> (usize, Vec<DecodeBlocker>) {
        let unit = 8 * BLOCK_BYTES;
        let layout = Layout {
            payload: PayloadId(9),
            bytes: (2 * STRIPES * unit) as u64,
            codec: basalt_engine::codec::REED_SOLOMON,
            data_shards: 2,
            parity_shards: 1,
            unit_bytes: unit as u32,
            original_bytes: 0,
            set: 0,
            part: 0,
            order: std::array::from_fn(|drive| drive as u8),
        };
        let numbered =
            |shard| (0..STRIPES * unit).map(|at| (at / unit * 2 + shard) as u8).collect();
        let [first, second, mut parity]: [Vec<u8>; 3] = [0, 1, 2].map(numbered);
        codec_for(layout.codec).expect("known").encode(&[&first, &second], &mut [&mut parity]);
        let window = Window::run(&layout, 0);
        let mut gathered = WindowShards::new(&layout, window);
        gathered.prepare_rebuild(&layout, gathered.wanted);
        for (shard, bytes) in [first, second, parity].iter().enumerate() {
            let blocks = layout.shard_blocks().0;
            let mut buffer = Buffer::zeroed(BlockCount(1 + blocks));
            buffer[BLOCK_BYTES..].copy_from_slice(bytes);
            seal_run(&mut buffer, layout.payload, shard, 0);
            let checksums =
                RunChecksums::parse(&buffer[..BLOCK_BYTES]).expect("sealed").checksums(0..blocks);
            for (_, stripe) in damage.iter().filter(|(damaged, _)| *damaged == shard) {
                buffer[BLOCK_BYTES + (stripe + 1) * unit - 1] ^= 1;
            }
            let reply = Reply::Run(RunRead { buffer, data_start_blocks: 1, checksums, crcs: None });
            gathered.add(shard, window.take(&layout, shard, reply).expect("it has its length"));
        }
        let (mut pieces, mut hindrances) = (0, Vec::new());
        while hindrances.last() != Some(&DecodeBlocker::Short) {
            match gathered.next(&layout) {
                Ok(Some(bytes)) => {
                    assert!(bytes == vec![pieces as u8; unit], "piece {pieces}");
                    pieces += 1;
                }
                Ok(None) => break,
                Err(hindrance) => hindrances.push(hindrance),
            }
        }
        (pieces, hindrances)
    }

    #[test]
    fn shards_that_are_corrupt_in_different_stripes_are_still_decoded() {
        assert_eq!(
            read(&[(0, 0), (2, 1), (1, 2)]),
            (6, vec![DecodeBlocker::Wrong(0), DecodeBlocker::Wrong(1)])
        );
    }

    #[test]
    fn corrupt_shards_are_not_used_for_a_rebuild() {
        let hindrances =
            vec![DecodeBlocker::Wrong(1), DecodeBlocker::Wrong(2), DecodeBlocker::Short];
        assert_eq!(read(&[(1, 1), (2, 1)]), (3, hindrances));
    }
}
