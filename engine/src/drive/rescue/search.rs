//! Searches a storage for the headers of journal batches and manifests, where nothing points to
//! them any more.
//!
//! A header names its own block, so the image of another drive inside an object does not match.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::storage::ReadOnly;
use crate::drive_key::DriveKeys;
use crate::format::{Extent, FORMAT, FrameHeader, FrameKind, claimed_owner, decode_frame_header};
use crate::journal::Boundary;
use crate::request::SetMap;
use crate::seam::Storage;
use crate::superblock::{Files, ManifestLocation, REGION_END, Regions, Root, SetCount, Superblock};
use crate::units::{BLOCK_BYTES, BlockCount, BlockIndex, DeploymentId, DriveId, SetIndex};

/// The blocks that the longest journal of any release has.
const ANY_JOURNAL: Extent = Extent { start: REGION_END, length: BlockCount(32 << 20 >> 12) };
const BLOCKS_AT_ONCE: u64 = 512;
/// The most manifest frames that a search remembers. It keeps the newest.
const MANIFESTS_MAX: usize = 4096;

/// How far the search of a whole drive has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SearchProgress {
    pub searched_bytes: u64,
    pub total_bytes: u64,
}

struct Frame {
    kind: FrameKind,
    drive: DriveId,
    salt: u64,
    at: BlockIndex,
    header: FrameHeader,
}

impl Frame {
    fn in_block(block: &[u8], at: BlockIndex) -> Option<Self> {
        let (kind, owner) = claimed_owner(block)?;
        let header = decode_frame_header(owner, kind, at, block)?;
        Some(Self { kind, drive: owner.drive, salt: owner.salt, at, header })
    }
}

/// The headers that a search has found. Their bodies are not verified.
#[derive(Default)]
pub(super) struct Frames {
    batches: Vec<Frame>,
    manifests: Vec<Frame>,
}

impl Frames {
    pub(super) async fn search_all<S: Storage>(
        storage: &ReadOnly<S>,
        on_progress: &dyn Fn(SearchProgress),
    ) -> Self {
        let all = Extent { start: BlockIndex(0), length: storage.stored_length() };
        Self::search(storage, all, on_progress).await
    }

    pub(super) async fn search<S: Storage>(
        storage: &ReadOnly<S>,
        region: Extent,
        on_progress: &dyn Fn(SearchProgress),
    ) -> Self {
        let (mut frames, end) = (Self::default(), region.end().0.min(storage.stored_length().0));
        for start in (region.start.0..end).step_by(BLOCKS_AT_ONCE as usize) {
            let length = BlockCount(BLOCKS_AT_ONCE.min(end - start));
            let blocks = storage.read_past_errors(BlockIndex(start), length).await;
            let found = blocks.as_chunks::<BLOCK_BYTES>().0.iter().zip(start..);
            found
                .filter_map(|(block, at)| Frame::in_block(block, BlockIndex(at)))
                .for_each(|frame| frames.add(frame));
            on_progress(SearchProgress {
                searched_bytes: BlockCount(start + length.0 - region.start.0).bytes(),
                total_bytes: BlockCount(end - region.start.0).bytes(),
            });
        }
        frames.sort_manifests();
        frames
    }

    fn add(&mut self, frame: Frame) {
        match frame.kind {
            FrameKind::Batch if ANY_JOURNAL.contains(frame.at) => self.batches.push(frame),
            FrameKind::Runs | FrameKind::Manifest => self.manifests.push(frame),
            FrameKind::ReadCopies => {}
            FrameKind::Batch | FrameKind::RunPage => {}
        }
        if self.manifests.len() == 2 * MANIFESTS_MAX {
            self.sort_manifests();
            self.manifests.truncate(MANIFESTS_MAX);
        }
    }

    fn sort_manifests(&mut self) {
        self.manifests.sort_by_key(|it| Reverse(it.header.sequence));
    }

    /// A substitute for a lost superblock, with the salt that most frames have. A corrupt header
    /// yields another salt, and so does a manifest from before the storage was last formatted.
    pub(super) fn superblock(&self) -> Option<Superblock> {
        let frames = if self.batches.is_empty() { &self.manifests } else { &self.batches };
        let mut counts: BTreeMap<u64, usize> = BTreeMap::new();
        for frame in frames.iter().chain(&self.manifests) {
            *counts.entry(frame.salt).or_default() += 1;
        }
        // A salvaged drive keeps its salt and changes its id, so the newest frame decides.
        let newest = frames.iter().max_by_key(|it| (counts[&it.salt], it.header.sequence))?;
        let has_parity = newest.kind == FrameKind::Batch && newest.header.page > 0;
        Some(Superblock {
            format: FORMAT,
            sequence: 0,
            drive: newest.drive,
            deployment: DeploymentId(0),
            set: SetIndex(0),
            position: 0,
            sets: SetCount::default(),
            forming: false,
            provisional: false,
            salt: newest.salt,
            drive_keys: DriveKeys::default(),
            // One segment covers every location that a row may have.
            regions: Regions {
                journal: ANY_JOURNAL,
                segments_start: REGION_END,
                segment_length: BlockCount(1 << 49),
            },
            life: 0,
            root: Root {
                manifest: None,
                manifest_copy: None,
                journal_at: REGION_END,
                journal_sequence: 1,
            },
            scrub_at: 0,
            files: Files { has_redundant_metadata: has_parity, ..Files::default() },
            map: SetMap::default(),
        })
    }

    pub(super) fn batches<'a>(&'a self, of: &'a Superblock) -> impl Iterator<Item = Boundary> + 'a {
        let own = owned(&self.batches, of).filter(|it| of.regions.journal.contains(it.at));
        own.map(|frame| Boundary { at: frame.at, sequence: frame.header.sequence })
    }

    /// The newest first. A frame in the middle of a chain is among them, and fails to decode.
    pub(super) fn manifests(&self, of: &Superblock) -> Vec<(FrameKind, ManifestLocation)> {
        let location = |Frame { kind, at, header, .. }: &Frame| {
            let extent = Extent { start: *at, length: header.length_blocks() };
            (
                *kind,
                ManifestLocation { checkpoint: header.sequence, extent, body_crc: header.body_crc },
            )
        };
        owned(&self.manifests, of).map(location).collect()
    }
}

fn owned<'a>(frames: &'a [Frame], of: &'a Superblock) -> impl Iterator<Item = &'a Frame> {
    frames.iter().filter(|frame| (frame.drive, frame.salt) == (of.drive, of.salt))
}
