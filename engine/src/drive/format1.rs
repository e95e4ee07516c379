//! Keeps a drive in format 1 until its erasure set decides that no node needs that format.
//!
//! Opening loads the format 1 runs into a new index. That index is written and merged as usual, but
//! no manifest lists it, so format 1 sees its blocks as free. Each checkpoint also adds a format 1
//! run, which allows a rollback at any time. The upgrade is one checkpoint that lists the tree
//! instead of those runs. A crash at any point leaves the drive valid in one of the two formats.

use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::BytesMut;

use super::{Drive, State};
use crate::checkpoint::format1::{Manifest, Run};
use crate::encoding::MalformedEntry;
use crate::error::Result;
use crate::format::{Entry, Extent};
use crate::index::counts::CounterKey;
use crate::index::rows::payload_of;
use crate::index::{Index, PayloadLocation};
use crate::seam::{Runtime, Storage};
use crate::tree::{Row, Subject, Table};

const PAGE_BYTES: u64 = 256 << 10;
/// The most pages (32 GiB) that format 1 runs may have before the drive upgrades. The runs are
/// never merged, and this is half of what a manifest can list.
const PAGES_MAX: usize = 1 << 17;

#[derive(Default)]
pub(super) struct Format1State {
    pub(super) manifest: Manifest,
    /// Frozen rows that no format 1 run contains yet: buckets, keys and payloads, in this order.
    unwritten: BTreeMap<(u8, Subject), Entry>,
    /// Whether the upgrade was requested, so that the next checkpoint uses the current format.
    is_left: bool,
}

impl<R: Runtime, S: Storage> Drive<R, S> {
    /// Upgrades the drive to the current format, irreversibly.
    pub async fn upgrade_legacy_format(self: &Rc<Self>) -> Result<()> {
        match &mut self.state.borrow_mut().format1 {
            Some(format1) => format1.is_left = true,
            None => return Ok(()),
        }
        self.checkpoint().await
    }
}

impl State {
    /// Whether the next checkpoint uses format 1. The drive upgrades rather than reject objects for
    /// lack of space for two indexes, unless growth has just failed and may succeed on a retry.
    pub(super) fn stays_in_format1(&self, growth_just_failed: bool) -> bool {
        let may_have_room = self.segments.free() >= self.put_reserve() || growth_just_failed;
        self.format1.as_ref().is_some_and(|format1| {
            !format1.is_left && format1.manifest.pages().count() < PAGES_MAX && may_have_room
        })
    }

    /// Records a frozen row for the next format 1 run. Returns whether the drive is in format 1.
    pub(super) fn note_for_format1(&mut self, row: Row<'_>) -> bool {
        let Some(Format1State { unwritten, .. }) = &mut self.format1 else { return false };
        let entry = entry_of(&self.index, row).expect("the index has made this row");
        unwritten.extend(entry.map(|(rank, entry)| ((rank, row.name().into()), entry)));
        true
    }

    /// Adds the run that holds [`Self::format1_pages`] to the manifest.
    pub(super) fn add_format1_run(&mut self, checkpoint: u64, pages: Vec<Extent>) -> &Manifest {
        let format1 = self.format1.as_mut().expect("only a checkpoint ends it");
        format1.manifest.runs.extend((!pages.is_empty()).then_some(Run { checkpoint, pages }));
        format1.manifest.checkpoint = checkpoint;
        format1.unwritten.clear();
        &format1.manifest
    }

    pub(super) fn format1_pages(&self) -> Vec<BytesMut> {
        let most = PAGE_BYTES.min(self.segments.segment_length().bytes() / 4) as usize;
        let mut pages: Vec<BytesMut> = Vec::new();
        for entry in self.format1.iter().flat_map(|format1| format1.unwritten.values()) {
            let mut page = pages.pop_if(|page| page.len() < most).unwrap_or_default();
            entry.encode_into(&mut page);
            pages.push(page);
        }
        pages
    }
}

/// The format 1 entry for a row, and its sort rank: buckets, keys, payloads.
fn entry_of(
    index: &Index,
    row: Row<'_>,
) -> std::result::Result<Option<(u8, Entry)>, MalformedEntry> {
    Ok(match Table::ALL[usize::from(row.subject[0])] {
        Table::Counts => match (CounterKey::of(row)?, row.value) {
            (CounterKey::Closed(incarnation), Some(_)) => {
                Some((0, Entry::BucketClosed { incarnation }))
            }
            (CounterKey::Closed(incarnation), None) => {
                Some((0, Entry::BucketReopened { incarnation }))
            }
            _ => None,
        },
        // A deleted row means that the key moved to the other table: format 1 never purges keys.
        Table::Keys | Table::Spent => index.state_in(row)?.map(|(key, state)| {
            let mut encoded = BytesMut::new();
            state.encode(&mut encoded);
            (1, Entry::KeySet { key, state: encoded.freeze() })
        }),
        Table::Payloads => {
            let payload = payload_of(row)?;
            let held = index.payload_in(row)?.and_then(|(_, entry)| entry.held);
            // A payload that is still in the journal was written after this checkpoint began, so
            // journal replay restores it.
            let held = held.filter(|held| matches!(held.place, PayloadLocation::Stored(_)));
            let placed = held.map(|held| held.place.entry(payload, held.origin));
            Some((2, placed.unwrap_or(Entry::Freed { payload })))
        }
        _ => None,
    })
}
