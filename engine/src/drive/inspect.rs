//! Read-only inspection of a drive, for `basalt inspect`. The drive must not be open elsewhere, or
//! the result may show a partial update.

use super::Selection;
use super::opening::LoadedDrive;
use super::page_loader::Reader;
use super::verify::verify_payload;
use crate::error::{Error, Result};
use crate::format::{Entry, Extent};
use crate::index::audit::Audit;
use crate::index::memory::RequiredRows;
use crate::index::rows::{key_of, payload_name};
use crate::index::{Index, StoredPayload};
use crate::journal::Boundary;
use crate::journal::replay::replay;
use crate::request::Digest;
use crate::seam::Storage;
use crate::superblock::{Copies, Superblock};
use crate::tree::scan::{Scan, Step};
use crate::tree::{Row, Table};
use crate::units::{BlockCount, BlockIndex, Key, PayloadId};
use crate::yielding::Yielder;

/// The memory limit for the index.
const MEMORY_BYTES: u64 = 256 << 20;
/// The number of payloads that are looked up per batch.
const PAYLOADS_AT_ONCE: usize = 1024;

/// A read-only view of a drive.
pub struct Inspection<'a, S> {
    storage: &'a S,
    copies: Copies,
    loaded: LoadedDrive,
}

/// A journal batch that would be replayed when the drive is opened.
#[derive(Clone, Debug)]
pub struct Batch {
    pub at: BlockIndex,
    pub sequence: u64,
    pub entries: Vec<Entry>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SegmentUse {
    pub start: BlockIndex,
    /// The blocks from the segment's start to the end of its last live data.
    pub filled: BlockCount,
    pub live_bytes: u64,
}

/// The result of verifying all payloads.
#[derive(Clone, Default, Debug)]
pub struct VerifyReport {
    pub payloads: u64,
    pub bytes: u64,
    pub faults: Vec<(PayloadId, Error)>,
}

/// A summary of the last checkpoint.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Checkpoint {
    /// The checkpoint's sequence number, or 0 if none has been written.
    pub number: u64,
    pub runs: usize,
    pub bytes: u64,
}

/// A yield function that does nothing, because an inspection runs no other tasks.
async fn nobody() {}

impl<'a, S: Storage> Inspection<'a, S> {
    /// Reads the drive on `storage`. Fails if it has no valid superblock.
    pub async fn read(storage: &'a S) -> Result<Self> {
        let copies = Copies::read(storage).await?;
        let Some(superblock) = copies.chosen().cloned() else {
            return Err(match copies.is_blank() {
                true => Error::Unavailable { reason: "it is not formatted" },
                false => copies.fault(),
            });
        };
        let loaded = LoadedDrive::read(storage, superblock, MEMORY_BYTES, nobody).await?;
        Ok(Self { storage, copies, loaded })
    }

    fn reader(&self) -> Reader<'_, S, impl AsyncFn()> {
        Reader { storage: self.storage, state: &self.loaded.state, durable: 0, turn: nobody }
    }

    /// The current superblock.
    pub fn superblock(&self) -> &Superblock {
        self.copies.chosen().expect("checked when it was read")
    }
    /// All copies of the superblock, with `None` for an invalid one.
    pub fn copies(&self) -> &[Option<Superblock>; 4] {
        &self.copies.copies
    }
    pub fn checkpoint(&self) -> Checkpoint {
        let state = self.loaded.state.borrow();
        let format1 = state.format1.as_ref().map(|format1| format1.manifest.runs.len());
        Checkpoint {
            number: state.checkpoints,
            runs: format1.unwrap_or(state.index.tree.runs().count()),
            bytes: state.index_extents().map(|extent| extent.length.bytes()).sum(),
        }
    }
    /// The extents of the index and its manifest.
    pub fn index_extents(&self) -> Vec<Extent> {
        self.loaded.state.borrow().index_extents().collect()
    }
    /// Where the readable copies of the manifest are stored.
    pub fn manifest_extents(&self) -> Vec<Extent> {
        self.loaded.state.borrow().manifest.clone()
    }
    /// Why one of the manifest's two copies cannot be read.
    pub fn manifest_fault(&self) -> Option<Error> {
        self.loaded.state.borrow().manifest_fault.clone()
    }
    /// Where the storage ends or ended too early, if the drive is truncated and not healed yet.
    pub fn truncated_at(&self) -> Option<BlockIndex> {
        let (files, length) = (self.superblock().files, self.storage.geometry().length);
        let needed = files.length.max(self.loaded.state.borrow().segments.end());
        let now = (length < needed).then_some(BlockIndex(length.0));
        now.into_iter().chain(files.truncated_at).min()
    }
    /// The data loss found so far, if any.
    pub fn damage(&self) -> Option<Error> {
        let state = self.loaded.state.borrow();
        let lost = state.index.tree.losses.iter().next().map(|lost| &lost.error);
        state.damage.as_ref().or(lost).cloned()
    }

    /// The journal batches after the last checkpoint.
    pub async fn batches(&self) -> Vec<Batch> {
        let superblock = self.superblock();
        let root = superblock.root;
        let start = Boundary { at: root.journal_at, sequence: root.journal_sequence };
        let mut batches: Vec<Batch> = Vec::new();
        let (owner, region) = (superblock.owner(), superblock.regions.journal);
        replay(
            self.storage,
            owner,
            region,
            start,
            &mut Yielder::new(nobody),
            async |place, entry| {
                if batches.last().is_none_or(|last| last.sequence != place.sequence) {
                    let (at, sequence) = (place.at, place.sequence);
                    batches.push(Batch { at, sequence, entries: Vec::new() });
                }
                batches.last_mut().expect("pushed above").entries.push(entry);
                true
            },
        )
        .await;
        batches
    }

    pub fn segments(&self) -> Vec<SegmentUse> {
        let segment_use = |(start, filled, live_bytes)| SegmentUse {
            start,
            filled: BlockCount(filled),
            live_bytes,
        };
        self.loaded.state.borrow().segments.each().map(segment_use).collect()
    }

    /// Up to `limit` keys that follow `after`.
    pub async fn keys(&self, after: Option<&Key>, limit: usize) -> Result<Vec<(Key, Digest)>> {
        let keys = self.reader().next(&mut Selection::All.after(after), limit, key_of).await?;
        self.reader()
            .load_rows(&RequiredRows { digests: &keys, ..RequiredRows::default() })
            .await?;
        let index = &self.loaded.state.borrow().index;
        Ok(keys.into_iter().map(|key| (key.clone(), index.digest(&key).0)).collect())
    }

    /// The drive's state for one key.
    pub async fn key(&self, key: &Key) -> Result<Option<Digest>> {
        self.reader().load_rows(&RequiredRows::key(key)).await?;
        let index = &self.loaded.state.borrow().index;
        Ok(index.key(key).map(|_| index.digest(key).0))
    }

    /// Up to `limit` payloads that follow `after`.
    pub async fn payloads(
        &self,
        after: Option<PayloadId>,
        limit: usize,
    ) -> Result<Vec<(PayloadId, StoredPayload)>> {
        let (name, mut found) = (after.map(payload_name), Vec::new());
        let mut rows = Scan::after(&[Table::Payloads], name.as_ref().map(|name| &name[..]));
        let mut visit = |index: &Index, row: Row<'_>| {
            found.extend(index.payload_in(row)?.and_then(|(id, entry)| Some((id, entry.held?))));
            Ok(if found.len() < limit { Step::Next } else { Step::Stop })
        };
        self.reader().walk(&mut rows, &mut visit).await.map(|()| found)
    }

    /// The payload's location, if this drive stores it.
    pub async fn payload(&self, payload: PayloadId) -> Result<Option<StoredPayload>> {
        self.reader().load_rows(&RequiredRows::payload(&payload)).await?;
        Ok(self.loaded.state.borrow().index.held(payload).cloned())
    }

    /// Reads all index rows and reports inconsistencies.
    pub async fn audit(&self) -> Result<Option<String>> {
        let mut audit = Audit::default();
        for mut rows in Table::ALL.map(|table| Scan::of(&[table], &[])) {
            let mut visit =
                |index: &Index, row: Row<'_>| audit.visit(index, row).map(|()| Step::Next);
            self.reader().walk(&mut rows, &mut visit).await?;
        }
        let state = self.loaded.state.borrow();
        Ok(audit.end(&state.index, state.index_extents()))
    }

    /// Reads everything that is stored and compares it with its checksums.
    pub async fn verify(&self) -> Result<VerifyReport> {
        let (mut verified, mut after) = (VerifyReport::default(), None);
        while let some = self.payloads(after, PAYLOADS_AT_ONCE).await?
            && !some.is_empty()
        {
            for (payload, held) in some {
                after = Some(payload);
                verified.payloads += 1;
                match verify_payload(self.storage, payload, &held.place).await {
                    Ok(bytes) => verified.bytes += bytes,
                    Err(error) => verified.faults.push((payload, error)),
                }
            }
        }
        Ok(verified)
    }
}
