//! Stages the payload of a PUT: erasure-codes the body and makes its shards durable before the
//! record is proposed.
//!
//! The body is consumed in stripes of `data_shards * unit_bytes` bytes. Data is copied once, from
//! the connection's buffer into the shard's; parity and checksums are computed per stripe while the
//! data is still in cache. Drives write from these buffers. The body is hashed from them during or
//! after the write, batched with other bodies.
//!
//! Dropping the future of [`stage`] frees what was staged so far.

use std::pin::pin;

use basalt_engine::buffer::{Buffer, SharedBuffer};
use basalt_engine::checksum::{self, RUN_BLOCKS, RunChecksums};
use basalt_engine::codec;
use basalt_engine::record::Layout;
use basalt_engine::request::SmallShard;
use basalt_engine::units::{
    BLOCK_BYTES, BlockCount, DriveIndex, Key, OperationId, PayloadId, SetIndex,
};
use bytes::{Bytes, BytesMut};
use futures_util::future::{Either, select};

use super::Stager;
use super::catch_up::{Recipients, Target};
use super::hashing::BodyHash;
use super::restage::restage;
use super::shards::{Durable, Shards, Window};
use crate::api::{BodyDigests, Source};
use crate::error::{Error, Result, SourceError};
use crate::payload::admission::Permit;
use crate::payload::layout::checksum_shard;

/// Data bytes of one shard in a run.
pub(super) const RUN_DATA_BYTES: usize = RUN_BLOCKS as usize * BLOCK_BYTES;

/// A payload whose shards are durable on enough drives, but which no record names yet.
pub struct Staged {
    /// The operation of the record that is to name it.
    pub operation: OperationId,
    /// `None` for an empty body.
    pub layout: Option<Layout>,
    pub sums: BodyDigests,
    pub checksums: Vec<crate::api::Checksum>,
    /// The whole payload, where it travels with the record instead.
    pub copy: Option<SmallShard>,
}

/// Takes the whole body and stages it. On success every check of the body has passed.
pub async fn stage(
    stager: &Stager,
    key: &Key,
    operation: OperationId,
    layout: Layout,
    body: &mut impl Source,
) -> Result<Staged> {
    let (staged, unacknowledged) = stage_once(stager, key, operation, layout, body).await?;
    unacknowledged.map_or(Ok(staged), |(shortfall, _discard)| Err(shortfall))
}

/// As [`stage`], of a body that only its client could send again. The payload may end up with another layout and operation.
pub(crate) async fn stage_for_client(
    stager: &Stager,
    key: &Key,
    operation: OperationId,
    layout: Layout,
    body: &mut impl Source,
) -> Result<Staged> {
    match stage_once(stager, key, operation, layout, body).await? {
        (staged, None) => Ok(staged),
        (staged, Some((shortfall, _discard))) => restage(stager, key, staged, shortfall).await,
    }
}

/// If the payload can be read and not acknowledged, the reason comes along, with the guard that frees it.
async fn stage_once<'a>(
    stager: &'a Stager,
    key: &Key,
    operation: OperationId,
    layout: Layout,
    body: &mut impl Source,
) -> Result<(Staged, Option<(Error, DiscardOnDrop<'a>)>)> {
    let mut hash = stager.hashing().begin_for(body);
    let mut intake = IncomingBody::new(body, layout.bytes);
    if layout.is_co_staged() {
        let bytes = intake.take_all().await?;
        hash.push(bytes.clone());
        let (sums, checksums) = intake.finish(hash).await?;
        let copy = Some(SmallShard::copy(layout.payload, bytes));
        return Ok((Staged { operation, layout: Some(layout), sums, checksums, copy }, None));
    }
    let discard = DiscardOnDrop::new(stager, &layout);
    let recipients = &Recipients::new(layout.drives());
    let target = Target { stager, key, operation, layout: &layout, recipients };
    let mut shards = Shards::new(&target);
    let (durable, (sums, checksums)) = if layout.is_small() {
        let (whole, _room) = small_shards(stager, &layout, &mut intake).await?;
        push_data(&mut hash, &layout, &whole, None, layout.bytes);
        intake.end().await?;
        // Bodies that share a journal write resume together, and then share the lanes of the hash.
        (shards.write_small(whole).await?, intake.finish(hash).await?)
    } else {
        write_windows(&target, &mut shards, &mut intake, &mut hash).await?;
        hash.go_ahead_if_alone().await;
        let (durable, _room) = shards.seal().await?;
        (durable, intake.finish(hash).await?)
    };
    drop(shards);
    let staged = Staged { operation, layout: Some(layout), sums, checksums, copy: None };
    match durable {
        Durable::Enough => {
            discard.defuse();
            Ok((staged, None))
        }
        Durable::Readable { shortfall } => Ok((staged, Some((shortfall, discard)))),
    }
}

/// Sends the whole body to the drives. If it has several windows, drives that drop out are caught up meanwhile.
async fn write_windows(
    target: &Target<'_>,
    shards: &mut Shards<'_>,
    intake: &mut IncomingBody<'_, impl Source>,
    hash: &mut BodyHash,
) -> Result<()> {
    let writing = pin!(async {
        let mut windows = Windows::new(target.layout);
        while let Some(bytes) = windows.next_bytes(intake) {
            // Memory is taken only once there is something to put into it, room on the drives only
            // once a window came: a length alone is no body.
            intake.wait().await?;
            let room = shards.room_for(bytes, hash).await?;
            let window = windows.fill(intake, hash, room).await?;
            if window.run == 0 {
                shards.open().await?;
            }
            shards.write_window(window, hash).await?;
        }
        intake.end().await
    });
    if target.layout.shard_bytes() <= RUN_DATA_BYTES as u64 {
        return writing.await;
    }
    let Either::Left((written, _)) = select(writing, Box::pin(target.catch_up_forever())).await;
    written
}

/// Takes an empty body.
pub(crate) async fn stage_nothing(
    stager: &Stager,
    operation: OperationId,
    body: &mut impl Source,
) -> Result<Staged> {
    let (sums, checksums) = IncomingBody::new(body, 0).finish(stager.hashing().begin()).await?;
    Ok(Staged { operation, layout: None, sums, checksums, copy: None })
}

/// An in-memory body that needs no verification.
pub struct BytesSource(Option<Bytes>);

impl BytesSource {
    pub fn new(bytes: Bytes) -> Self {
        Self(Some(bytes).filter(|bytes| !bytes.is_empty()))
    }
}

impl Source for BytesSource {
    async fn next(&mut self) -> std::result::Result<Option<Bytes>, SourceError> {
        Ok(self.0.take())
    }
    fn finish(
        &mut self,
        _sums: &BodyDigests,
    ) -> std::result::Result<Vec<crate::api::Checksum>, SourceError> {
        Ok(Vec::new())
    }
}

/// Frees what was staged when a PUT ends before it proposes.
struct DiscardOnDrop<'a> {
    stager: &'a Stager,
    set: SetIndex,
    payload: PayloadId,
    drives: Vec<DriveIndex>,
    armed: bool,
}

impl<'a> DiscardOnDrop<'a> {
    fn new(stager: &'a Stager, layout: &Layout) -> Self {
        let drives = layout.order[..layout.shards()].iter().map(|&d| DriveIndex(d)).collect();
        let (set, payload) = (SetIndex(layout.set), layout.payload);
        Self { stager, set, payload, drives, armed: true }
    }
    fn defuse(mut self) {
        self.armed = false;
    }
}

impl Drop for DiscardOnDrop<'_> {
    fn drop(&mut self) {
        if self.armed {
            self.stager.sets().discard(self.set, self.payload, &self.drives);
        }
    }
}

/// The body as it comes in.
struct IncomingBody<'a, S: Source> {
    source: &'a mut S,
    size: u64,
    taken: u64,
    pending: Bytes,
    has_ended: bool,
}

impl<'a, S: Source> IncomingBody<'a, S> {
    fn new(source: &'a mut S, size: u64) -> Self {
        Self { source, size, taken: 0, pending: Bytes::new(), has_ended: false }
    }

    fn remaining(&self) -> u64 {
        self.size - self.taken
    }

    /// Fills `out` with the next bytes; the caller asks for no more than remain.
    async fn fill(&mut self, mut out: &mut [u8]) -> Result<()> {
        while !out.is_empty() {
            self.wait().await?;
            let length = out.len().min(self.pending.len());
            let bytes = self.pending.split_to(length);
            let (now, later) = out.split_at_mut(length);
            now.copy_from_slice(&bytes);
            out = later;
            self.taken += length as u64;
        }
        Ok(())
    }

    /// Waits until the next bytes are there.
    async fn wait(&mut self) -> Result<()> {
        if self.pending.is_empty() {
            self.pending = self.source.next().await?.ok_or(SourceError::Incomplete)?;
        }
        Ok(())
    }

    async fn take_all(&mut self) -> Result<Bytes> {
        let length = usize::try_from(self.remaining()).expect("a small body fits memory");
        let mut bytes = BytesMut::zeroed(length);
        self.fill(&mut bytes).await?;
        Ok(bytes.freeze())
    }

    /// After the last byte: nothing may follow.
    async fn end(&mut self) -> Result<()> {
        assert_eq!(self.remaining(), 0, "the whole body was taken");
        if self.has_ended {
            return Ok(());
        }
        if !self.pending.is_empty() || self.source.next().await?.is_some() {
            return Err(SourceError::TooLong.into());
        }
        self.has_ended = true;
        Ok(())
    }

    /// After the last byte: nothing may follow, and every check of the body must hold.
    async fn finish(mut self, hash: BodyHash) -> Result<(BodyDigests, Vec<crate::api::Checksum>)> {
        self.end().await?;
        let sums = hash.finish().await;
        let checksums = self.source.finish(&sums)?;
        Ok((sums, checksums))
    }
}

/// All shards of a payload with small shards.
async fn small_shards(
    stager: &Stager,
    layout: &Layout,
    intake: &mut IncomingBody<'_, impl Source>,
) -> Result<(Vec<Bytes>, Permit)> {
    intake.wait().await?;
    let all = layout.shard_bytes() * layout.shards() as u64;
    let room = stager.write_budget().admit(all, stager.runtime()).await?;
    let shard_bytes = usize::try_from(layout.shard_bytes()).expect("small");
    let mut shards = vec![BytesMut::zeroed(shard_bytes); layout.shards()];
    let mut at = 0;
    while intake.remaining() > 0 {
        let piece = piece_bytes(layout, intake.remaining());
        fill_stripe(layout, intake, &mut shards, at..at + piece).await?;
        at += piece;
    }
    Ok((shards.into_iter().map(BytesMut::freeze).collect(), room))
}

/// Bytes of each shard's piece in the stripe that begins with `remaining` bytes to go.
fn piece_bytes(layout: &Layout, remaining: u64) -> usize {
    let stripe = remaining.min(layout.stripe_bytes());
    usize::try_from(layout.piece_bytes_of(stripe)).expect("a piece fits memory")
}

/// Takes one stripe: data into the first shards at `place`, parity into the others.
async fn fill_stripe<S: Source, B: AsRef<[u8]> + AsMut<[u8]>>(
    layout: &Layout,
    intake: &mut IncomingBody<'_, S>,
    shards: &mut [B],
    place: std::ops::Range<usize>,
) -> Result<()> {
    let (data, parity) = shards.split_at_mut(usize::from(layout.data_shards));
    for shard in data.iter_mut() {
        let piece = &mut shard.as_mut()[place.clone()];
        let length = usize::try_from(intake.remaining().min(piece.len() as u64)).expect("fits");
        let (bytes, padding) = piece.split_at_mut(length);
        intake.fill(bytes).await?;
        padding.fill(0);
    }
    let data: smallvec::SmallVec<[&[u8]; 16]> =
        data.iter().map(|shard| &shard.as_ref()[place.clone()]).collect();
    let mut parity: smallvec::SmallVec<[&mut [u8]; 16]> =
        parity.iter_mut().map(|shard| &mut shard.as_mut()[place.clone()]).collect();
    let codec = codec::codec_for(layout.codec).expect("layouts name known codecs");
    codec.encode(&data, &mut parity);
    Ok(())
}

/// Has the body's bytes hashed that stand in the first of `shards`, stripe by stripe; from there on the
/// body has `remaining` bytes. `runs` are the checksums of the shards' blocks, where they have some.
fn push_data(
    hash: &mut BodyHash,
    layout: &Layout,
    shards: &[Bytes],
    runs: Option<&[RunChecksums<'_>]>,
    mut remaining: u64,
) {
    let data = &shards[..usize::from(layout.data_shards)];
    let mut at = 0;
    while remaining > 0 && at < data[0].len() {
        let piece = piece_bytes(layout, remaining);
        for (index, shard) in data.iter().enumerate() {
            let length = usize::try_from(remaining.min(piece as u64)).expect("fits");
            let bytes = shard.slice(at..at + length);
            match runs {
                // Every piece begins with a block.
                Some(runs) => hash.push_of_run(bytes, &runs[index], (at / BLOCK_BYTES) as u64),
                None => hash.push(bytes),
            }
            remaining -= length as u64;
        }
        at += piece;
    }
}

/// Cuts the body into windows.
struct Windows<'a> {
    layout: &'a Layout,
    run: u64,
}

/// A run buffer seen from its first data block.
struct RunData(Buffer);

impl AsRef<[u8]> for RunData {
    fn as_ref(&self) -> &[u8] {
        &self.0[BLOCK_BYTES..]
    }
}
impl AsMut<[u8]> for RunData {
    fn as_mut(&mut self) -> &mut [u8] {
        &mut self.0[BLOCK_BYTES..]
    }
}

impl<'a> Windows<'a> {
    fn new(layout: &'a Layout) -> Self {
        assert_eq!(RUN_DATA_BYTES % layout.unit_bytes as usize, 0, "runs hold whole stripes");
        Self { layout, run: 0 }
    }

    /// Bytes of memory that the next window takes; `None` after the last byte.
    fn next_bytes(&self, intake: &IncomingBody<'_, impl Source>) -> Option<u64> {
        let bytes = || self.run_blocks().0 * BLOCK_BYTES as u64 * self.layout.shards() as u64;
        (intake.remaining() > 0).then(bytes)
    }

    /// Blocks of the next run of a shard, with their checksums.
    fn run_blocks(&self) -> BlockCount {
        let before = self.run * RUN_DATA_BYTES as u64;
        let data_bytes = (self.layout.shard_bytes() - before).min(RUN_DATA_BYTES as u64);
        BlockCount(1 + BlockCount::covering(data_bytes).0)
    }

    /// The next window, sealed.
    async fn fill(
        &mut self,
        intake: &mut IncomingBody<'_, impl Source>,
        hash: &mut BodyHash,
        room: Permit,
    ) -> Result<Window> {
        let layout = self.layout;
        let remaining = intake.remaining();
        let blocks = self.run_blocks();
        let mut shards: Vec<RunData> =
            (0..layout.shards()).map(|_| RunData(Buffer::unwritten(blocks))).collect();
        let mut at = 0;
        while intake.remaining() > 0 && at < RUN_DATA_BYTES {
            let piece = piece_bytes(layout, intake.remaining());
            fill_stripe(layout, intake, &mut shards, at..at + piece).await?;
            let made = at / BLOCK_BYTES..(at + piece).div_ceil(BLOCK_BYTES);
            at += piece;
            for (index, shard) in shards.iter_mut().enumerate() {
                // The last block of a shard is padded with zeros.
                shard.as_mut()[at..made.end * BLOCK_BYTES].fill(0);
                let number = checksum_shard(layout, index);
                checksum::seal_blocks(&mut shard.0, layout.payload, number, self.run, made.clone());
            }
        }
        assert_eq!(
            1 + at.div_ceil(BLOCK_BYTES) as u64,
            blocks.0,
            "every block of the run is sealed"
        );
        let shards: Vec<SharedBuffer> = shards.into_iter().map(|shard| shard.0.into()).collect();
        let data: Vec<Bytes> =
            shards.iter().map(|shard| shard.bytes().slice(BLOCK_BYTES..)).collect();
        let runs: Vec<RunChecksums> = shards[..usize::from(layout.data_shards)]
            .iter()
            .map(|shard| RunChecksums::parse(&shard.as_ref()[..BLOCK_BYTES]).expect("just sealed"))
            .collect();
        push_data(hash, layout, &data, Some(&runs), remaining);
        let run = self.run;
        self.run += 1;
        Ok(Window { run, shards, room, body_end: intake.taken })
    }
}
