//! Stages the payload of a PUT: erasure-codes the body and makes its shards durable before the
//! record is proposed.
//!
//! The body is consumed in stripes of `data_shards * unit_bytes` bytes. Data is copied once, from
//! the connection's buffer into the shard's; parity and checksums are computed together, in slices of
//! the stripe that fit in the CPU cache. Drives write from these buffers. The body is hashed from them
//! during or after the write, batched with other bodies.
//!
//! Dropping the future of [`stage`] frees what was staged so far.

use std::ops::Range;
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
use futures_util::future::{Either, LocalBoxFuture, select};

use super::Stager;
use super::catch_up::{Recipients, Target};
use super::hashing::BodyHash;
use super::intake::{Intake, stream_of};
use super::restage::restage;
use super::shards::{Durable, Shards, Shortfall, Window};
use crate::api::{BodyDigests, Source};
use crate::error::{Result, SourceError};
use crate::payload::admission::Permit;
use crate::payload::layout::checksum_shard;

/// Data bytes of one shard in a run.
pub(super) const RUN_DATA_BYTES: usize = RUN_BLOCKS as usize * BLOCK_BYTES;
/// Bytes of each shard that are encoded and then checksummed in one step.
const ENCODE_BYTES: usize = 64 << 10;

/// A payload whose shards are durable on enough drives, but which no record names yet.
pub struct Staged {
    /// The operation of the record that is to name it.
    pub operation: OperationId,
    /// `None` for an empty body.
    pub layout: Option<Layout>,
    pub sums: BodyDigests,
    pub checksums: Vec<crate::api::Checksum>,
    /// The whole payload, if it is sent with the record instead.
    pub copy: Option<SmallShard>,
}

/// Takes the whole body and stages it. On success every check of the body has passed. The payload
/// may end up with another layout and operation.
pub async fn stage(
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
pub(super) async fn stage_once<'a>(
    stager: &'a Stager,
    key: &Key,
    operation: OperationId,
    layout: Layout,
    body: &mut impl Source,
) -> Result<(Staged, Option<(Shortfall, DiscardOnDrop<'a>)>)> {
    let mut hash = stager.hashing().begin_for(body).of_length(layout.bytes);
    if layout.is_co_staged() {
        let bytes = receive_whole(stager, body, layout.bytes as usize).await?;
        hash.push(bytes.clone());
        let sums = hash.finish().await;
        let (checksums, copy) =
            (body.finish(&sums)?, Some(SmallShard::copy(layout.payload, bytes)));
        return Ok((Staged { operation, layout: Some(layout), sums, checksums, copy }, None));
    }
    let (discard, was_leaving) = (DiscardOnDrop::new(stager, &layout), stager.is_leaving(&layout));
    let recipients = &Recipients::new(layout.drives());
    let target = Target { stager, key, operation, layout: &layout, recipients };
    let (durable, sums) = {
        let source = pin!(stream_of(body));
        write_shards(&target, &mut Intake::new(stager, source), hash).await?
    };
    if !was_leaving && stager.is_leaving(&layout) {
        stager.require_room_to_move(&layout).await?;
    }
    let checksums = body.finish(&sums)?;
    let staged = Staged { operation, layout: Some(layout), sums, checksums, copy: None };
    match durable {
        Durable::Enough => {
            discard.defuse();
            Ok((staged, None))
        }
        Durable::Readable(shortfall) => Ok((staged, Some((shortfall, discard)))),
    }
}

/// Receives a body that is too short to need a reservation.
async fn receive_whole(stager: &Stager, body: &mut impl Source, length: usize) -> Result<Bytes> {
    let (source, mut bytes) = (pin!(stream_of(body)), BytesMut::zeroed(length));
    let mut intake = Intake::new(stager, source);
    assert!(intake.fill(&mut bytes).await?, "only the holder of a reservation is interrupted");
    intake.end().await?;
    Ok(bytes.freeze())
}

pub(super) fn write_shards<'a>(
    target: &'a Target<'_>,
    intake: &'a mut Intake<'_>,
    mut hash: BodyHash,
) -> LocalBoxFuture<'a, Result<(Durable, BodyDigests)>> {
    Box::pin(async move {
        let (layout, mut shards) = (target.layout, Shards::new(target));
        // Memory is taken only once there is something to put into it.
        intake.receive().await?;
        if layout.is_small() {
            let (whole, _room) = small_shards(layout, intake).await?;
            push_data(&mut hash, layout, &whole, None, layout.bytes);
            intake.end().await?;
            if let Some(place) = target.stager.read_copy_place() {
                target.stager.payload_io().offer_training_copy((place, target.key), layout, &whole);
            }
            // Bodies that share a journal write resume together, and then share the lanes of the hash.
            return Ok((shards.write_small(whole).await?, hash.finish().await));
        }
        if layout.shard_bytes() > RUN_DATA_BYTES as u64 {
            write_windows(target, &mut shards, intake, &mut hash).await?;
        } else {
            let window = only_window(layout, intake, &mut hash).await?;
            if intake.receive_in_time().await? {
                intake.end().await?;
                let Window { shards: whole, room: _room, .. } = window;
                return Ok((shards.write_whole(whole, &mut hash).await?, hash.finish().await));
            }
            // The client is slow to end its body. It must not hold memory meanwhile, and the orphan
            // sweep would free sealed shards.
            shards.open().await?;
            shards.write_window(window, &mut hash).await?;
            shards.release(&mut hash).await?;
            intake.end().await?;
        }
        hash.go_ahead_if_alone().await;
        let (durable, _room) = shards.seal().await?;
        Ok((durable, hash.finish().await))
    })
}

/// Receives a body whose shards have one run.
async fn only_window(
    layout: &Layout,
    intake: &mut Intake<'_>,
    hash: &mut BodyHash,
) -> Result<Window> {
    let mut windows = Windows::new(layout);
    loop {
        let (memory, length) = windows.next_bytes(intake).expect("the body is not empty");
        let room = intake.reserve(memory, length).await?;
        if let Some(window) = windows.fill(intake, hash, room).await? {
            return Ok(window);
        }
    }
}

/// Sends a body of several windows to the drives. Drives that drop out are caught up meanwhile.
async fn write_windows(
    target: &Target<'_>,
    shards: &mut Shards<'_>,
    intake: &mut Intake<'_>,
    hash: &mut BodyHash,
) -> Result<()> {
    let writing = pin!(async {
        let mut windows = Windows::new(target.layout);
        while let Some((memory, length)) = windows.next_bytes(intake) {
            let room = shards.reserve(intake, (memory, length), hash).await?;
            let Some(window) = windows.fill(intake, hash, room).await? else { continue };
            // Space on the drives is taken only once a window has arrived, not for a mere length.
            if window.run == 0 {
                shards.open().await?;
            }
            shards.write_window(window, hash).await?;
        }
        if !intake.receive_in_time().await? {
            shards.release(hash).await?;
        }
        intake.end().await
    });
    let Either::Left((written, _)) = select(writing, Box::pin(target.catch_up_forever())).await;
    written
}

/// Consumes and verifies an empty body.
pub(crate) async fn stage_nothing(
    stager: &Stager,
    operation: OperationId,
    body: &mut impl Source,
) -> Result<Staged> {
    receive_whole(stager, body, 0).await?;
    let sums = stager.hashing().begin().finish().await;
    let checksums = body.finish(&sums)?;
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
pub(super) struct DiscardOnDrop<'a> {
    stager: &'a Stager,
    set: SetIndex,
    payload: PayloadId,
    drives: Vec<DriveIndex>,
    armed: bool,
}

impl<'a> DiscardOnDrop<'a> {
    pub(super) fn new(stager: &'a Stager, layout: &Layout) -> Self {
        let drives = layout.order[..layout.shards()].iter().map(|&d| DriveIndex(d)).collect();
        let (set, payload) = (SetIndex(layout.set), layout.payload);
        Self { stager, set, payload, drives, armed: true }
    }
    pub(super) fn defuse(mut self) {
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

/// All shards of a payload with small shards, which has one stripe.
async fn small_shards(layout: &Layout, intake: &mut Intake<'_>) -> Result<(Vec<Bytes>, Permit)> {
    assert!(
        layout.bytes <= layout.stripe_bytes(),
        "a small shard is no longer than the stripe unit"
    );
    let shard_bytes = usize::try_from(layout.shard_bytes()).expect("small");
    loop {
        let room = intake.reserve((shard_bytes * layout.shards()) as u64, layout.bytes).await?;
        let mut shards = vec![BytesMut::zeroed(shard_bytes); layout.shards()];
        if fill_stripe(layout, intake, &mut shards, 0..shard_bytes).await?
            && intake.receive_in_time().await?
        {
            encode(layout, &mut shards, 0..shard_bytes);
            return Ok((shards.into_iter().map(BytesMut::freeze).collect(), room));
        }
        put_back(layout, intake, &shards, 0).await?;
    }
}

/// Returns to `intake` what an interrupted window has taken from byte `start` of the body on.
async fn put_back(
    layout: &Layout,
    intake: &mut Intake<'_>,
    shards: &[impl AsRef<[u8]>],
    start: u64,
) -> Result<()> {
    for (shard, range) in data_pieces(layout, layout.bytes - start) {
        let length = range.len().min((intake.taken() - start) as usize);
        if length == 0 {
            break;
        }
        intake.put_back(&shards[shard].as_ref()[range][..length]).await?;
    }
    Ok(())
}

/// The shard and range of each piece of the body, in a window that begins with `remaining` bytes to go.
fn data_pieces(layout: &Layout, remaining: u64) -> impl Iterator<Item = (usize, Range<usize>)> {
    let offsets = (0..RUN_DATA_BYTES).step_by(layout.unit_bytes as usize);
    offsets.zip((0..remaining).step_by(layout.stripe_bytes() as usize)).flat_map(
        move |(at, before)| {
            let stripe = (remaining - before).min(layout.stripe_bytes()) as usize;
            let piece = piece_bytes(layout, stripe as u64);
            (0..stripe)
                .step_by(piece)
                .map(move |from| at..at + piece.min(stripe - from))
                .enumerate()
        },
    )
}

/// Bytes of each shard's piece in the stripe that begins with `remaining` bytes to go.
fn piece_bytes(layout: &Layout, remaining: u64) -> usize {
    let stripe = remaining.min(layout.stripe_bytes());
    usize::try_from(layout.piece_bytes_of(stripe)).expect("a piece fits memory")
}

/// Takes the data of one stripe into the first shards, at `place`. Returns false if `intake` was interrupted.
async fn fill_stripe<B: AsMut<[u8]>>(
    layout: &Layout,
    intake: &mut Intake<'_>,
    shards: &mut [B],
    place: Range<usize>,
) -> Result<bool> {
    for shard in &mut shards[..usize::from(layout.data_shards)] {
        let piece = &mut shard.as_mut()[place.clone()];
        let length =
            usize::try_from((layout.bytes - intake.taken()).min(piece.len() as u64)).expect("fits");
        let (bytes, padding) = piece.split_at_mut(length);
        if !intake.fill(bytes).await? {
            return Ok(false);
        }
        padding.fill(0);
    }
    Ok(true)
}

/// Computes the parity shards at `place`.
fn encode<B: AsRef<[u8]> + AsMut<[u8]>>(layout: &Layout, shards: &mut [B], place: Range<usize>) {
    let (data, parity) = shards.split_at_mut(usize::from(layout.data_shards));
    let data: smallvec::SmallVec<&[u8], 16> =
        data.iter().map(|shard| &shard.as_ref()[place.clone()]).collect();
    let mut parity: smallvec::SmallVec<&mut [u8], 16> =
        parity.iter_mut().map(|shard| &mut shard.as_mut()[place.clone()]).collect();
    let codec = codec::codec_for(layout.codec).expect("layouts name known codecs");
    codec.encode(&data, &mut parity);
}

/// Queues for hashing the body's bytes in the data shards of `shards`, stripe by stripe. The body has
/// `remaining` bytes from their start on. `runs` are the checksums of the shards' blocks, if they have any.
fn push_data(
    hash: &mut BodyHash,
    layout: &Layout,
    shards: &[Bytes],
    runs: Option<&[RunChecksums<'_>]>,
    remaining: u64,
) {
    for (shard, range) in data_pieces(layout, remaining) {
        // Every piece begins with a block.
        let (block, bytes) = ((range.start / BLOCK_BYTES) as u64, shards[shard].slice(range));
        match runs {
            Some(runs) => hash.push_of_run(bytes, &runs[shard], block),
            None => hash.push(bytes),
        }
    }
}

/// Cuts the body into windows.
pub(super) struct Windows<'a> {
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
    pub(super) fn new(layout: &'a Layout) -> Self {
        assert_eq!(RUN_DATA_BYTES % layout.unit_bytes as usize, 0, "runs hold whole stripes");
        Self { layout, run: 0 }
    }

    /// Continues with the true length of a payload.
    pub(super) fn shortened(self, layout: &Layout) -> Windows<'_> {
        Windows { layout, run: self.run }
    }

    /// The bytes of memory and of the body that the next window takes; `None` after the last byte.
    pub(super) fn next_bytes(&self, intake: &Intake<'_>) -> Option<(u64, u64)> {
        let whole = RUN_DATA_BYTES as u64 * u64::from(self.layout.data_shards);
        let length = whole.min(self.layout.bytes - intake.taken());
        (length > 0).then(|| (self.run_blocks().bytes() * self.layout.shards() as u64, length))
    }

    /// Blocks of the next run of a shard, with their checksums.
    fn run_blocks(&self) -> BlockCount {
        let before = self.run * RUN_DATA_BYTES as u64;
        let data_bytes = (self.layout.shard_bytes() - before).min(RUN_DATA_BYTES as u64);
        BlockCount(1 + BlockCount::covering(data_bytes).0)
    }

    fn encode_and_seal(&self, shards: &mut [RunData], place: Range<usize>) {
        let layout = self.layout;
        encode(layout, shards, place.clone());
        let made = place.start / BLOCK_BYTES..place.end.div_ceil(BLOCK_BYTES);
        for (index, shard) in shards.iter_mut().enumerate() {
            // The last block of a shard is padded with zeros.
            shard.as_mut()[place.end..made.end * BLOCK_BYTES].fill(0);
            let number = checksum_shard(layout, index);
            checksum::seal_blocks(&mut shard.0, layout.payload, number, self.run, made.clone());
        }
    }

    /// The next window, sealed. `None` if `intake` was interrupted, and has the bytes again.
    pub(super) async fn fill(
        &mut self,
        intake: &mut Intake<'_>,
        hash: &mut BodyHash,
        room: Permit,
    ) -> Result<Option<Window>> {
        let layout = self.layout;
        let start = intake.taken();
        let blocks = self.run_blocks();
        let mut shards: Vec<RunData> =
            (0..layout.shards()).map(|_| RunData(Buffer::unwritten(blocks))).collect();
        let mut at = 0;
        while intake.taken() < layout.bytes && at < RUN_DATA_BYTES {
            let piece = piece_bytes(layout, layout.bytes - intake.taken());
            if !fill_stripe(layout, intake, &mut shards, at..at + piece).await? {
                return put_back(layout, intake, &shards, start).await.map(|()| None);
            }
            for from in (at..at + piece).step_by(ENCODE_BYTES) {
                self.encode_and_seal(&mut shards, from..(from + ENCODE_BYTES).min(at + piece));
            }
            at += piece;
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
        push_data(hash, layout, &data, Some(&runs), layout.bytes - start);
        let run = self.run;
        self.run += 1;
        Ok(Some(Window { run, shards, room, body_end: intake.taken() }))
    }
}
