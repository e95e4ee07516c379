//! Replays the journal when a drive opens.
//!
//! Replay reads batches in sequence and stops at the first invalid one. That batch is an
//! unacknowledged torn write unless a later batch exists, because a batch is written only after its
//! predecessor is durable. If a later batch exists, or the next batch's location is unreadable,
//! durable data has been lost and the drive is damaged. A batch with a parity block is valid despite
//! one bad block ([`super::batch`]).

use super::batch::find_batch;
use super::window::Window;
use crate::error::Error;
use crate::format::{Entry, Extent, FrameKind, FrameOwner, decode_frame_header};
use crate::journal::{BATCH_BLOCKS_MAX, Boundary};
use crate::seam::Storage;
use crate::units::{BlockCount, BlockIndex};
use crate::yielding::Yielder;

/// What a replay found.
#[derive(Debug)]
pub(crate) struct ReplayReport {
    /// Where the journal goes on.
    pub head: Boundary,
    pub batches: u64,
    pub entries: u64,
    /// Where something is that should not be, if the journal lost a batch.
    pub damage: Option<BlockIndex>,
    /// The first bad block that parity made up for, and its batch.
    pub reconstructed: Option<(BlockIndex, u64)>,
    /// The storage could not be reached for a while: nothing else that was found counts.
    pub gone: Option<Error>,
}

/// Reads all batches from `start` on and hands their entries to `apply`, which says whether an
/// entry makes sense. Leaves `turns` to others.
pub(crate) async fn replay<S: Storage>(
    storage: &S,
    owner: FrameOwner,
    region: Extent,
    start: Boundary,
    turns: &mut Yielder<impl AsyncFn()>,
    mut apply: impl AsyncFnMut(Boundary, Entry) -> bool,
) -> ReplayReport {
    let mut window = Window::new(storage, region);
    let mut found = ReplayReport {
        head: start,
        batches: 0,
        entries: 0,
        damage: None,
        reconstructed: None,
        gone: None,
    };
    while let Some(batch) = find_batch(&mut window, owner, found.head).await {
        let (at, sequence, mut body) = (batch.extent.start, found.head.sequence, &batch.body[..]);
        let place = Boundary { at, sequence };
        found.reconstructed = found.reconstructed.or(batch.bad_block.map(|bad| (bad, sequence)));
        while !body.is_empty() {
            found.entries += 1;
            let sound = match Entry::decode(&mut body) {
                Ok(entry) => apply(place, entry).await,
                Err(_) => false,
            };
            if !sound {
                found.damage = Some(at);
                found.gone = window.gone;
                return found;
            }
            turns.tick().await;
        }
        found.batches += 1;
        found.head = Boundary { at: batch.extent.end(), sequence: sequence + 1 };
    }
    found.damage = find_damage(&mut window, owner, found.head).await;
    found.gone = window.gone;
    found
}

/// Where a batch beyond `next` stands, although `next` is not valid.
async fn find_damage<S: Storage>(
    window: &mut Window<'_, S>,
    owner: FrameOwner,
    next: Boundary,
) -> Option<BlockIndex> {
    let region = window.region;
    let mut at = region.start;
    while at < region.end() {
        let readable = window.try_blocks(at, BlockCount(1)).await;
        let is_next = at == next.at || (at == region.start && next.at >= region.end());
        match readable {
            None if is_next => {
                let is_harmless = owner.has_parity && is_only_unreadable(window, at).await;
                if !is_harmless {
                    return Some(at);
                }
            }
            None => {}
            Some(block) => {
                let header = decode_frame_header(owner, FrameKind::Batch, at, block);
                if header.is_some_and(|header| header.sequence > next.sequence) {
                    return Some(at);
                }
            }
        }
        at = at.plus(BlockCount(1));
    }
    None
}

/// Whether the rest of a batch at the unreadable block `at` would be readable. With parity, that
/// batch would then have been found.
async fn is_only_unreadable<S: Storage>(window: &mut Window<'_, S>, at: BlockIndex) -> bool {
    let rest = (window.region.end().0 - at.0).min(BATCH_BLOCKS_MAX.0) - 1;
    rest == 0 || window.try_blocks(at.plus(BlockCount(1)), BlockCount(rest)).await.is_some()
}
