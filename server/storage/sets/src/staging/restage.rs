//! Recovers a write that ends with enough shards to read its payload, but too few to acknowledge it. The payload
//! is read back and written again, coded for the drives that are online now, as the client's retry would be.
//!
//! The second copy has an operation id of its own. No record ever names the first one, so it is an ordinary orphan.

use std::time::Duration;

use basalt_engine::record::Layout;
use basalt_engine::seam::{Clock, Random};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{Key, OperationId, PayloadId, SetIndex};
use basalt_net::latency::DriveStates;
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;

use super::Stager;
use super::shards::Shortfall;
use super::stage::{Staged, stage_once};
use crate::api::{BodyDigests, Checksum, Source};
use crate::error::{Error, Result, SourceError};
use crate::payload::layout::{self, Content, LayoutParams};
use crate::payload::read::{PayloadReader, ReadAdmission};
use crate::placement::KeyLocation;
use crate::span::Span;

/// A further node may restart during an attempt.
const ATTEMPTS: u32 = 4;
const PAUSE: Duration = Duration::from_secs(1);
/// The bits in which the new ids differ from the old ones. The high bits identify the upload of a part.
const FRESH_BITS: u128 = (1 << 80) - 2;

/// Writes the payload of `staged` again. Fails with `shortfall` if that does not help.
pub(crate) fn restage<'a>(
    stager: &'a Stager,
    key: &'a Key,
    staged: Staged,
    mut shortfall: Shortfall,
) -> LocalBoxFuture<'a, Result<Staged>> {
    Box::pin(async move {
        let first = staged.layout.as_ref().expect("it has shards");
        let unwritten = shortfall.missing;
        for attempt in 0..ATTEMPTS {
            stager.runtime().sleep(PAUSE * attempt.saturating_sub(1)).await;
            let Some(spread) = spread_now(stager, key, first, &shortfall).await else { break };
            let fresh = stager.runtime().random_u128() & FRESH_BITS;
            let operation = OperationId(staged.operation.0 ^ fresh);
            let payload = PayloadId(first.payload.0 ^ fresh);
            let layout = layout::choose(payload, Content::of(first), spread);
            let mut body = FromDrives::new(stager, key, first);
            body.0.avoid(unwritten);
            match stage_once(stager, key, operation, layout, &mut body).await {
                Ok((again, None)) => {
                    return Ok(Staged { operation, layout: again.layout, ..staged });
                }
                Ok((_, Some((next, _discard)))) => {
                    shortfall.missing |= next.missing;
                    shortfall.late |= next.late;
                }
                // The first refusal shows which drives are full, and the next layout leaves them out.
                Err(error @ Error::Full { .. }) if attempt > 0 && shortfall.error == error => break,
                Err(error @ Error::Full { .. }) => shortfall.error = error,
                Err(error) => {
                    tracing::debug!(set = first.set, ?key, %error, "payload not rewritten")
                }
            }
        }
        Err(shortfall.error)
    })
}

/// The same parity over the drives that answer now, if possible without those that have failed to
/// store their shard. `None` without a write quorum.
async fn spread_now(
    stager: &Stager,
    key: &Key,
    first: &Layout,
    shortfall: &Shortfall,
) -> Option<LayoutParams> {
    let place = KeyLocation { set: SetIndex(first.set), first_drive: first.drive_of(0) };
    let read = stager.registers().for_records().read_key_here(place.set, key).await.ok()?;
    let states = stager.sets().drive_states(place.set);
    // A write that has waited for hung drives does not risk another wait.
    let silent = DriveSet::all(stager.sets().drive_count(place.set)) - read.answered;
    let suspects = if shortfall.late.is_empty() { DriveSet::EMPTY } else { silent };
    let cautious = DriveStates {
        failed: states.failed | (shortfall.missing - shortfall.late),
        slow: states.slow | shortfall.late | suspects,
        ..states
    };
    let on =
        |drives, states| stager.layout_params_for(place, first.parity_shards, drives, states).ok();
    on(read.answered - shortfall.missing, &cautious).or_else(|| on(read.answered, &states))
}

/// A stored payload as a body to write.
pub struct FromDrives(PayloadReader, Option<Error>);

impl FromDrives {
    pub fn new(stager: &Stager, key: &Key, layout: &Layout) -> Self {
        let span = Span { start: 0, end: layout.bytes };
        Self(
            PayloadReader::new(
                stager.payload_io(),
                key.clone(),
                layout.clone(),
                span,
                ReadAdmission::default(),
            ),
            None,
        )
    }

    /// For a copy that replaces the payload: its space is free as soon as no record lists it.
    #[must_use]
    pub fn without_keeping(self) -> Self {
        Self(self.0.without_keeping(), None)
    }

    /// Reads the payload, and discards the bytes.
    pub async fn read_all(mut self) -> Result<()> {
        while self.0.next().await?.is_some() {}
        Ok(())
    }

    /// Why the body has ended early.
    pub fn into_failure(self) -> Option<Error> {
        self.1
    }
}

impl Source for FromDrives {
    async fn next(&mut self) -> std::result::Result<Option<Bytes>, SourceError> {
        // A read error makes the body incomplete, so the write fails.
        self.0.next().await.map_err(|error| {
            self.1 = Some(error);
            SourceError::Incomplete
        })
    }

    /// The record keeps its ETag, so nothing uses the MD5 of the payload.
    fn etag(&self) -> Option<[u8; 16]> {
        Some([0; 16])
    }

    fn finish(&mut self, _sums: &BodyDigests) -> std::result::Result<Vec<Checksum>, SourceError> {
        Ok(Vec::new())
    }
}
