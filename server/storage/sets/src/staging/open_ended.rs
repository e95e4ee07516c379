//! Stages a payload of which only an upper bound of the length is known, because it is compressed
//! while it arrives.
//!
//! The last stripe is cut by the payload's length, so each window is buffered until it is known
//! whether the payload ends in it. One that ends in its first window is written like any other.
//! Otherwise the drives reserve space for the bound, and free the rest when they get the last run.

use std::pin::pin;

use basalt_engine::record::Layout;
use basalt_engine::units::{Key, OperationId};
use futures_util::future::{Either, LocalBoxFuture, select};

use super::Stager;
use super::catch_up::{Recipients, Target};
use super::hashing::BodyHash;
use super::intake::{Intake, Lookahead, stream_of};
use super::restage::restage;
use super::shards::{Durable, Shards};
use super::stage::{DiscardOnDrop, Staged, Windows, write_shards};
use crate::api::{BodyDigests, Source};
use crate::error::{Result, SourceError};
use crate::payload::admission::Permit;

/// As [`super::stage::stage`], of a body of 1 to `bound.bytes` bytes.
pub(super) async fn stage_open_ended(
    stager: &Stager,
    key: &Key,
    operation: OperationId,
    bound: Layout,
    body: &mut impl Source,
) -> Result<Staged> {
    assert!(!bound.is_co_staged(), "the payload has shards at any length");
    let (hash, discard) = (stager.hashing().begin_for(body), DiscardOnDrop::new(stager, &bound));
    let recipients = &Recipients::new(bound.drives());
    let target = Target { stager, key, operation, layout: &bound, recipients };
    let (layout, durable, sums) = {
        let source = pin!(stream_of(body));
        write(&target, &mut Intake::new(stager, source), hash).await?
    };
    let checksums = body.finish(&sums)?;
    let staged = Staged { operation, layout: Some(layout), sums, checksums, copy: None };
    match durable {
        Durable::Enough => {
            discard.defuse();
            Ok(staged)
        }
        Durable::Readable(shortfall) => restage(stager, key, staged, shortfall).await,
    }
}

fn write<'a>(
    target: &'a Target<'_>,
    intake: &'a mut Intake<'_>,
    mut hash: BodyHash,
) -> LocalBoxFuture<'a, Result<(Layout, Durable, BodyDigests)>> {
    Box::pin(async move {
        let (mut shards, mut windows) = (Shards::new(target), Windows::new(target.layout));
        intake.receive().await?;
        let (bytes, room) = {
            let writing = pin!(write_full_windows(&mut shards, &mut windows, intake, &mut hash));
            let Either::Left((end, _)) = select(writing, Box::pin(target.catch_up_forever())).await;
            end?
        };
        let layout = Layout { bytes, ..target.layout.clone() };
        if intake.taken() == 0 {
            intake.use_reservation(room);
            let target = Target { layout: &layout, ..*target };
            let (durable, sums) = write_shards(&target, intake, hash).await?;
            return Ok((layout, durable, sums));
        }
        let window = windows.shortened(&layout).fill(intake, &mut hash, room).await?;
        intake.end().await?;
        let mut shards = shards.shortened(&layout);
        shards.write_last_window(window.expect("its bytes are buffered")).await;
        let (durable, _room) = shards.seal().await?;
        Ok((layout.clone(), durable, hash.finish().await))
    })
}

/// Returns the payload's length and the memory for its last window, which `intake` has buffered.
async fn write_full_windows(
    shards: &mut Shards<'_>,
    windows: &mut Windows<'_>,
    intake: &mut Intake<'_>,
    hash: &mut BodyHash,
) -> Result<(u64, Permit)> {
    loop {
        let (memory, length) = windows.next_bytes(intake).ok_or(SourceError::TooLong)?;
        let room = shards.reserve(intake, (memory + length, length), hash).await?;
        match intake.look_ahead(length as usize).await? {
            Lookahead::Interrupted => continue,
            Lookahead::EndsAt(bytes) => return Ok((bytes, room)),
            Lookahead::Continues => {}
        }
        let window = windows.fill(intake, hash, room).await?.expect("its bytes are buffered");
        if window.run == 0 {
            shards.open().await?;
        }
        shards.write_window(window, hash).await?;
    }
}
