//! Format 1 checkpoints: runs of pages of journal entries, and a manifest that lists the pages.
//!
//! Later runs override earlier ones. A format 1 drive reads the whole checkpoint when it opens, and
//! keeps writing this form while a rollback to a format 1 build is possible.

use bytes::BufMut;

use super::read_frame;
use crate::encoding::{Fields, MalformedEntry};
use crate::error::{Error, Result};
use crate::format::{
    Entry, Extent, FRAME_BLOCKS_MAX, FrameHeader, FrameKind, FrameOwner, frame_blocks,
};
use crate::seam::Storage;
use crate::superblock::ManifestLocation;

/// One run: its pages, in order.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Run {
    /// The checkpoint that wrote it.
    pub checkpoint: u64,
    pub pages: Vec<Extent>,
}

impl Run {
    /// The entries of page `number`.
    pub(crate) async fn read_page<S: Storage>(
        &self,
        storage: &S,
        owner: FrameOwner,
        number: usize,
    ) -> Result<Vec<Entry>> {
        let extent = self.pages[number];
        let is_meant = |header: &FrameHeader| {
            header.sequence == self.checkpoint && header.page as usize == number
        };
        let body = read_frame(storage, owner, FrameKind::RunPage, extent, is_meant).await?;
        let (mut rest, mut entries) = (&body[..], Vec::new());
        while !rest.is_empty() {
            let corrupt = |_| Error::Corrupt { what: "page of the index", at: extent.start };
            entries.push(Entry::decode(&mut rest).map_err(corrupt)?);
        }
        Ok(entries)
    }
}

/// What a checkpoint consists of.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Manifest {
    /// Number of the checkpoint; 0 before the first.
    pub checkpoint: u64,
    pub runs: Vec<Run>,
}

impl Manifest {
    pub(crate) fn pages(&self) -> impl Iterator<Item = Extent> {
        self.runs.iter().flat_map(|run| run.pages.iter().copied())
    }

    /// Checkpoint (8), runs (4); for each its checkpoint (8) and pages (4), and for each page its
    /// start (8) and length in blocks (8). Fails where that is more than a frame holds.
    pub(crate) fn encode(&self) -> Result<Vec<u8>> {
        let mut body = Vec::new();
        body.put_u64_le(self.checkpoint);
        body.put_u32_le(u32::try_from(self.runs.len()).expect("few runs"));
        for run in &self.runs {
            body.put_u64_le(run.checkpoint);
            body.put_u32_le(u32::try_from(run.pages.len()).expect("below 2^32 pages"));
            for page in &run.pages {
                body.put_u64_le(page.start.0);
                body.put_u64_le(page.length.0);
            }
        }
        match frame_blocks(body.len()) <= FRAME_BLOCKS_MAX {
            true => Ok(body),
            false => Err(Error::Limit {
                what: "the manifest of the index, in bytes",
                limit: FRAME_BLOCKS_MAX.bytes(),
            }),
        }
    }

    pub(crate) fn decode(body: &[u8]) -> std::result::Result<Self, MalformedEntry> {
        let mut fields = Fields::of(body);
        let mut manifest = Self { checkpoint: fields.u64()?, runs: Vec::new() };
        for _ in 0..fields.u32()? {
            let mut run = Run { checkpoint: fields.u64()?, pages: Vec::new() };
            for _ in 0..fields.u32()? {
                run.pages.push(fields.extent()?);
            }
            manifest.runs.push(run);
        }
        Ok(manifest)
    }

    pub(crate) async fn read<S: Storage>(
        storage: &S,
        owner: FrameOwner,
        place: ManifestLocation,
    ) -> Result<Self> {
        let corrupt = Error::Corrupt { what: "manifest", at: place.extent.start };
        let is_meant = |header: &FrameHeader| header.body_crc == place.body_crc;
        let body = read_frame(storage, owner, FrameKind::Manifest, place.extent, is_meant).await?;
        let manifest = Self::decode(&body).ok();
        manifest.filter(|manifest| manifest.checkpoint == place.checkpoint).ok_or(corrupt)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::units::{BlockCount, BlockIndex};

    fn run(checkpoint: u64, lengths: &[u64]) -> Run {
        let page = |&length: &u64| Extent { start: BlockIndex(9), length: BlockCount(length) };
        Run { checkpoint, pages: lengths.iter().map(page).collect() }
    }

    #[test]
    fn a_manifest_round_trips_and_a_truncated_one_is_refused() {
        let manifest = Manifest { checkpoint: 5, runs: vec![run(3, &[1, 2]), run(5, &[])] };
        let body = manifest.encode().expect("it is short");
        assert_eq!(Manifest::decode(&body), Ok(manifest));
        for length in 0..body.len() {
            assert!(Manifest::decode(&body[..length]).is_err());
        }
    }

    #[test]
    fn a_manifest_that_does_not_fit_a_frame_is_refused() {
        let manifest = Manifest { checkpoint: 1, runs: vec![run(1, &[1; 1 << 18])] };
        assert!(matches!(manifest.encode(), Err(Error::Limit { .. })));
    }
}
