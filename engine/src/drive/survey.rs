//! Surveys: find the holes in a segment by looking up its contents in the index. No data moves.

use super::Drive;
use crate::error::Result;
use crate::format::{Extent, StoredLocation};
use crate::index::memory::RequiredRows;
use crate::index::rows::{payload_of, segment_name};
use crate::seam::{Runtime, Storage};
use crate::tree::Table;
use crate::tree::scan::Scan;
use crate::yielding::ITEMS_PER_YIELD;

/// A survey skips a segment with this many payloads or more. Such a segment holds mostly packed
/// small payloads, whose gaps are too short to reuse.
const PAYLOADS_MAX: usize = 1024;

/// Surveys the next segment, if one is due. Lost index pages make a survey incomplete, which
/// `Segments::end_survey` detects.
pub(super) async fn survey_next(drive: &Drive<impl Runtime, impl Storage>) -> Result<()> {
    let Some((segment, token)) = drive.state.borrow_mut().segments.begin_survey() else {
        return Ok(());
    };
    let payloads =
        drive.reader().next(&mut contents(drive, segment), PAYLOADS_MAX, payload_of).await?;
    if payloads.len() == PAYLOADS_MAX {
        return Ok(());
    }
    let mut spans = Vec::new();
    for some in payloads.chunks(ITEMS_PER_YIELD) {
        drive.yield_now().await;
        if drive.reader().try_load_rows(&RequiredRows::payloads(some)).await? {
            let index = &drive.state.borrow().index;
            let stored = some.iter().filter_map(|payload| index.payload(*payload).stored());
            spans.extend(stored.flat_map(StoredLocation::spans));
        }
    }
    let mut state = drive.state.borrow_mut();
    let retired = state.index.tree.retired().iter().copied();
    let others = state.index_extents().chain(retired).chain(state.unsealed_extents());
    spans.extend(others.filter(|it| segment.contains(it.start)).map(|it| it.span()));
    state.segments.end_survey(segment, token, spans);
    Ok(())
}

/// A scan of the payloads in `segment` that skips lost index pages.
pub(super) fn contents(drive: &Drive<impl Runtime, impl Storage>, segment: Extent) -> Scan {
    let number = drive.state.borrow().superblock.regions.segment_of(segment.span());
    let name = segment_name(number.expect("it is a segment"));
    Scan::of(&[Table::Places], &name).within(&name).skipping_deleted().lenient()
}
