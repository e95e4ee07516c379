//! The wire form of drive replies.
//!
//! An error keeps its kind and numeric fields. Its text stays in the log of the drive's node.

use std::time::Duration;

use basalt_engine::Error;
use basalt_engine::buffer::{Buffer, SharedBuffer};
use basalt_engine::changes::{ChangeCursor, Changes};
use basalt_engine::read_copy::ReadCopyState;
use basalt_engine::request as engine;
use basalt_engine::units::{
    BLOCK_BYTES, BlockIndex, DriveId, Epoch, Incarnation, OperationId, PayloadId,
};
use basalt_engine::usage as engine_usage;
use bytes::Bytes;
use rkyv::{Archive, Serialize};

use super::parts::{
    Accepted, Ballot, Digest, Grant, ListAfter, Open, ReadCopy, SetMap, Slot, SmallShard, key,
    pack_key, pack_record, record,
};
use crate::wire::Malformed;

#[derive(Archive, Serialize)]
pub(super) enum Reply {
    Digest(Digest),
    Promised {
        accepted: Option<Accepted>,
        copy: Option<SmallShard>,
    },
    Accepted {
        has_shards: bool,
    },
    Refused {
        refusal: Refusal,
        digest: Digest,
    },
    Done,
    Run {
        /// The number of blocks in the frame's payload, which holds only the data blocks.
        blocks: u32,
        checksums: Vec<u64>,
    },
    Small(SmallShard),
    Holds(Vec<bool>),
    Listed {
        entries: Vec<ListEntry>,
        fingerprint: Fingerprint,
    },
    Fingerprint(Fingerprint),
    Scanned {
        entries: Vec<ScanEntry>,
        more: bool,
    },
    RangeHash {
        hash: u64,
        is_settled: bool,
        next: Option<Bytes>,
    },
    Orphans {
        entries: Vec<Orphan>,
        more: bool,
    },
    Status(Status),
    Failed(Failure),
    // Since version 5.
    Usage {
        buckets: Vec<Usage>,
        more: bool,
    },
    // Since version 6.
    Closed(Vec<u64>),
    // Since version 11.
    NotCached,
    ReadCopyAbsent,
    ReadCopyWanted,
    ReadCopyPresent,
    ReadCopy(ReadCopy),
    Changes {
        log: u64,
        position: u64,
        ranges: Option<Vec<Bytes>>,
    },
    // Since version 13.
    Queued,
    // Since version 16.
    Granted(Grant),
    Replaced,
}

#[derive(Archive, Serialize)]
pub(super) enum Refusal {
    Promised(Ballot),
    Taken,
    Passed(Slot, Bytes),
    BaseUnknown,
    OldEpoch(SetMap),
    NewEpoch(u64),
    BucketClosing,
    Full,
}

#[derive(Archive, Serialize)]
pub(super) struct Fingerprint {
    epoch: u64,
    hash: u64,
    next: Option<ListAfter>,
}

#[derive(Archive, Serialize)]
pub(super) struct ListEntry {
    key: Bytes,
    group_bytes: Option<u32>,
    slots: Vec<ListedSlot>,
}

#[derive(Archive, Serialize)]
pub(super) struct ListedSlot {
    slot: Slot,
    certified: bool,
    accepted: Option<Bytes>,
}

#[derive(Archive, Serialize)]
pub(super) struct ScanEntry {
    key: Bytes,
    slot: Slot,
    certified: bool,
    settled: bool,
    has_shards: bool,
}

#[derive(Archive, Serialize)]
pub(super) struct Orphan {
    payload: u128,
    key: Bytes,
    operation: u128,
    predates_restart: bool,
    sealed: bool,
    idle_ms: u64,
}

#[derive(Archive, Serialize)]
pub(super) struct Status {
    drive: u128,
    map: SetMap,
    capacity_bytes: u64,
    free_bytes: u64,
    keys: u64,
    unsettled: u64,
    /// A multiple of the block size, plus the number of unreadable index pages. Older nodes read
    /// that remainder as a few more used bytes.
    journal_used_bytes: u64,
    payload_bytes: u64,
    scrubbed_bytes: u64,
    corrupt: u64,
}

#[derive(Archive, Serialize)]
pub(super) struct Usage {
    bucket: u64,
    objects: u64,
    versions: u64,
    markers: u64,
    bytes: u64,
}

#[derive(Archive, Serialize)]
pub(super) enum Failure {
    Unavailable,
    Io { at: u64, errno: i32 },
    FlushFailed { errno: i32 },
    Corrupt { at: u64 },
    Full { free_bytes: u64, capacity_bytes: u64 },
    PayloadMissing { payload: u128 },
    Limit { limit: u64 },
}

impl Reply {
    /// Encodes a reply, and appends its shard data to `payload`.
    pub(super) fn pack(reply: engine::Reply, payload: &mut Vec<Bytes>) -> Self {
        use engine::Reply as From;
        match reply {
            From::Digest(digest) => Self::Digest(digest.into()),
            From::Promised { accepted, copy } => Self::Promised {
                accepted: accepted.map(Accepted::from),
                copy: copy.map(SmallShard::from),
            },
            From::Accepted { has_shards } => Self::Accepted { has_shards },
            From::Refused { refusal, digest } => {
                Self::Refused { refusal: refusal.into(), digest: (*digest).into() }
            }
            // No peer can ask for a snapshot.
            From::Done | From::Snapshot(_) => Self::Done,
            From::NotCached => Self::NotCached,
            From::Queued => Self::Queued,
            From::Granted(grant) => Self::Granted(grant.into()),
            From::Replaced => Self::Replaced,
            From::ReadCopy(ReadCopyState::Absent) => Self::ReadCopyAbsent,
            From::ReadCopy(ReadCopyState::Wanted) => Self::ReadCopyWanted,
            From::ReadCopy(ReadCopyState::Present) => Self::ReadCopyPresent,
            From::ReadCopy(ReadCopyState::Attached(copy)) => Self::ReadCopy(copy.into()),
            From::Closed(buckets) => Self::Closed(buckets.iter().map(|bucket| bucket.0).collect()),
            From::Changes(Changes { cursor: ChangeCursor { log, position }, ranges }) => {
                let ranges = ranges.map(|ranges| ranges.iter().map(pack_key).collect());
                Self::Changes { log, position, ranges }
            }
            From::Run(run) => {
                let blocks = run.checksums.len();
                let start = run.data_start_blocks as usize * BLOCK_BYTES;
                let data = SharedBuffer::from(run.buffer).bytes();
                payload.push(data.slice(start..start + blocks * BLOCK_BYTES));
                let blocks = u32::try_from(blocks).expect("a run is short");
                Self::Run { blocks, checksums: run.checksums.into_vec() }
            }
            From::Small(shard) => Self::Small(shard.into()),
            From::Holds(held) => Self::Holds(held),
            From::Listed(page) => Self::Listed {
                entries: page.entries.into_iter().map(ListEntry::from).collect(),
                fingerprint: page.fingerprint.into(),
            },
            From::Fingerprint(fingerprint) => Self::Fingerprint(fingerprint.into()),
            From::Scanned { entries, more } => {
                Self::Scanned { entries: entries.into_iter().map(ScanEntry::from).collect(), more }
            }
            From::RangeHash(engine::RangeHash { hash, is_settled, next }) => {
                Self::RangeHash { hash, is_settled, next: next.as_ref().map(pack_key) }
            }
            From::Orphans { entries, more } => {
                Self::Orphans { entries: entries.into_iter().map(Orphan::from).collect(), more }
            }
            From::Status(status) => Self::Status((*status).into()),
            From::Usage { buckets, more } => {
                Self::Usage { buckets: buckets.into_iter().map(Usage::from).collect(), more }
            }
            From::Failed(error) => Self::Failed(error.into()),
        }
    }
}

impl ArchivedReply {
    /// How much of the frame's payload belongs to this reply.
    pub(super) fn payload_blocks(&self) -> Option<u32> {
        match self {
            Self::Run { blocks, .. } => Some(blocks.to_native()),
            _ => None,
        }
    }

    /// Takes its payload, if it has any, from the front of `payload`.
    pub(super) fn open(
        &self,
        body: &Bytes,
        payload: &mut impl Iterator<Item = Buffer>,
    ) -> Result<engine::Reply, Malformed> {
        use engine::Reply as To;
        Ok(match self {
            Self::Digest(digest) => To::Digest(digest.open(body)?),
            Self::Promised { accepted, copy } => {
                To::Promised { accepted: accepted.open(body)?, copy: copy.open(body)? }
            }
            Self::Accepted { has_shards } => To::Accepted { has_shards: *has_shards },
            Self::Refused { refusal, digest } => {
                To::Refused { refusal: refusal.open(body)?, digest: Box::new(digest.open(body)?) }
            }
            Self::Done => To::Done,
            Self::NotCached => To::NotCached,
            Self::Queued => To::Queued,
            Self::Granted(grant) => To::Granted(grant.get()),
            Self::Replaced => To::Replaced,
            Self::ReadCopyAbsent => To::ReadCopy(ReadCopyState::Absent),
            Self::ReadCopyWanted => To::ReadCopy(ReadCopyState::Wanted),
            Self::ReadCopyPresent => To::ReadCopy(ReadCopyState::Present),
            Self::ReadCopy(copy) => To::ReadCopy(ReadCopyState::Attached(copy.open(body)?)),
            Self::Closed(buckets) => {
                To::Closed(buckets.iter().map(|bucket| Incarnation(bucket.to_native())).collect())
            }
            Self::Changes { log, position, ranges } => To::Changes(Changes {
                cursor: ChangeCursor { log: log.to_native(), position: position.to_native() },
                ranges: ranges.as_ref().map(|all| all.iter().map(key).collect()).transpose()?,
            }),
            Self::Run { blocks, checksums } => {
                let buffer = payload.next().ok_or(Malformed("payload too short"))?;
                if checksums.len() as u64 != u64::from(blocks.to_native()) {
                    return Err(Malformed("a run without a checksum for each block"));
                }
                let checksums = checksums.iter().map(|checksum| checksum.to_native()).collect();
                To::Run(engine::RunRead { buffer, data_start_blocks: 0, checksums, crcs: None })
            }
            Self::Small(shard) => To::Small(shard.open(body)?),
            Self::Holds(held) => To::Holds(held.iter().copied().collect()),
            Self::Listed { entries, fingerprint } => To::Listed(engine::ListPage {
                entries: entries.open(body)?,
                fingerprint: fingerprint.open(body)?,
            }),
            Self::Fingerprint(fingerprint) => To::Fingerprint(fingerprint.open(body)?),
            Self::Scanned { entries, more } => {
                To::Scanned { entries: entries.open(body)?, more: *more }
            }
            Self::RangeHash { hash, is_settled, next } => To::RangeHash(engine::RangeHash {
                hash: hash.to_native(),
                is_settled: *is_settled,
                next: next.as_ref().map(key).transpose()?,
            }),
            Self::Orphans { entries, more } => {
                To::Orphans { entries: entries.open(body)?, more: *more }
            }
            Self::Status(status) => To::Status(Box::new(status.open(body)?)),
            Self::Failed(failure) => To::Failed(failure.get()),
            Self::Usage { buckets, more } => {
                To::Usage { buckets: buckets.iter().map(ArchivedUsage::get).collect(), more: *more }
            }
        })
    }
}

impl From<engine::Refusal> for Refusal {
    fn from(refusal: engine::Refusal) -> Self {
        use engine::Refusal as From;
        match refusal {
            From::Promised(ballot) => Self::Promised(ballot.into()),
            From::Taken => Self::Taken,
            From::Passed(slot, record) => Self::Passed(slot.into(), pack_record(&record)),
            From::BaseUnknown => Self::BaseUnknown,
            From::OldEpoch(map) => Self::OldEpoch(SetMap::from(&*map)),
            From::NewEpoch(epoch) => Self::NewEpoch(epoch.0),
            From::BucketClosing => Self::BucketClosing,
            From::Full => Self::Full,
        }
    }
}

impl Open for ArchivedRefusal {
    type Meaning = engine::Refusal;
    fn open(&self, body: &Bytes) -> Result<Self::Meaning, Malformed> {
        use engine::Refusal as To;
        Ok(match self {
            Self::Promised(ballot) => To::Promised(ballot.get()),
            Self::Taken => To::Taken,
            Self::Passed(slot, value) => To::Passed(slot.get()?, record(value)?),
            Self::BaseUnknown => To::BaseUnknown,
            Self::OldEpoch(map) => To::OldEpoch(Box::new(map.open(body)?)),
            Self::NewEpoch(epoch) => To::NewEpoch(Epoch(epoch.to_native())),
            Self::BucketClosing => To::BucketClosing,
            Self::Full => To::Full,
        })
    }
}

impl From<engine::PageFingerprint> for Fingerprint {
    fn from(of: engine::PageFingerprint) -> Self {
        Self { epoch: of.epoch.0, hash: of.hash, next: of.next.map(ListAfter::from) }
    }
}

impl Open for ArchivedFingerprint {
    type Meaning = engine::PageFingerprint;
    fn open(&self, body: &Bytes) -> Result<Self::Meaning, Malformed> {
        Ok(engine::PageFingerprint {
            epoch: Epoch(self.epoch.to_native()),
            hash: self.hash.to_native(),
            next: self.next.open(body)?,
        })
    }
}

impl From<engine::ListEntry> for ListEntry {
    fn from(entry: engine::ListEntry) -> Self {
        Self {
            key: pack_key(&entry.key),
            group_bytes: entry.group_bytes,
            slots: entry.slots.into_iter().map(ListedSlot::from).collect(),
        }
    }
}

impl Open for ArchivedListEntry {
    type Meaning = engine::ListEntry;
    fn open(&self, body: &Bytes) -> Result<Self::Meaning, Malformed> {
        let key = key(&self.key)?;
        let group_bytes = self.group_bytes.as_ref().map(|bytes| bytes.to_native());
        let within = basalt_engine::units::KEY_PREFIX_BYTES..=key.as_bytes().len();
        if group_bytes.is_some_and(|bytes| !within.contains(&(bytes as usize))) {
            return Err(Malformed("common prefix longer than its key"));
        }
        let slots = self.slots.iter().map(|slot| slot.open(body));
        Ok(engine::ListEntry { key, group_bytes, slots: slots.collect::<Result<_, _>>()? })
    }
}

impl From<engine::ListedSlot> for ListedSlot {
    fn from(listed: engine::ListedSlot) -> Self {
        Self {
            slot: listed.slot.into(),
            certified: listed.certified,
            accepted: listed.accepted.map(|record| pack_record(&record)),
        }
    }
}

impl Open for ArchivedListedSlot {
    type Meaning = engine::ListedSlot;
    fn open(&self, _: &Bytes) -> Result<Self::Meaning, Malformed> {
        Ok(engine::ListedSlot {
            slot: self.slot.get()?,
            certified: self.certified,
            accepted: self.accepted.as_ref().map(record).transpose()?,
        })
    }
}

impl From<engine::ScanEntry> for ScanEntry {
    fn from(entry: engine::ScanEntry) -> Self {
        Self {
            key: pack_key(&entry.key),
            slot: entry.slot.into(),
            certified: entry.certified,
            settled: entry.settled,
            has_shards: entry.has_shards,
        }
    }
}

impl Open for ArchivedScanEntry {
    type Meaning = engine::ScanEntry;
    fn open(&self, _: &Bytes) -> Result<Self::Meaning, Malformed> {
        Ok(engine::ScanEntry {
            key: key(&self.key)?,
            slot: self.slot.get()?,
            certified: self.certified,
            settled: self.settled,
            has_shards: self.has_shards,
        })
    }
}

impl From<engine::Orphan> for Orphan {
    fn from(orphan: engine::Orphan) -> Self {
        Self {
            payload: orphan.payload.0,
            key: pack_key(&orphan.key),
            operation: orphan.operation.0,
            predates_restart: orphan.predates_restart,
            sealed: orphan.sealed,
            idle_ms: u64::try_from(orphan.idle.as_millis()).unwrap_or(u64::MAX),
        }
    }
}

impl Open for ArchivedOrphan {
    type Meaning = engine::Orphan;
    fn open(&self, _: &Bytes) -> Result<Self::Meaning, Malformed> {
        Ok(engine::Orphan {
            payload: PayloadId(self.payload.to_native()),
            key: key(&self.key)?,
            operation: OperationId(self.operation.to_native()),
            predates_restart: self.predates_restart,
            sealed: self.sealed,
            idle: Duration::from_millis(self.idle_ms.to_native()),
        })
    }
}

const BLOCK: u64 = basalt_engine::units::BLOCK_BYTES as u64;

impl From<engine::DriveStatus> for Status {
    fn from(status: engine::DriveStatus) -> Self {
        Self {
            drive: status.drive.0,
            map: SetMap::from(&status.map),
            capacity_bytes: status.capacity_bytes,
            free_bytes: status.free_bytes,
            keys: status.keys,
            unsettled: status.unsettled,
            journal_used_bytes: status.journal_used_bytes + status.unreadable_pages.min(BLOCK - 1),
            payload_bytes: status.payload_bytes,
            scrubbed_bytes: status.scrubbed_bytes,
            corrupt: status.corrupt,
        }
    }
}

impl Open for ArchivedStatus {
    type Meaning = engine::DriveStatus;
    fn open(&self, body: &Bytes) -> Result<Self::Meaning, Malformed> {
        Ok(engine::DriveStatus {
            drive: DriveId(self.drive.to_native()),
            map: self.map.open(body)?,
            capacity_bytes: self.capacity_bytes.to_native(),
            free_bytes: self.free_bytes.to_native(),
            keys: self.keys.to_native(),
            unsettled: self.unsettled.to_native(),
            journal_used_bytes: self.journal_used_bytes.to_native() / BLOCK * BLOCK,
            unreadable_pages: self.journal_used_bytes.to_native() % BLOCK,
            payload_bytes: self.payload_bytes.to_native(),
            scrubbed_bytes: self.scrubbed_bytes.to_native(),
            corrupt: self.corrupt.to_native(),
            // These are not sent.
            is_torn: false,
            is_comparing: false,
            is_live_copy: false,
            is_provisional: false,
        })
    }
}

impl From<(Incarnation, engine_usage::Usage)> for Usage {
    fn from((bucket, usage): (Incarnation, engine_usage::Usage)) -> Self {
        let engine_usage::Usage { objects, versions, markers, bytes } = usage;
        Self { bucket: bucket.0, objects, versions, markers, bytes }
    }
}

impl ArchivedUsage {
    fn get(&self) -> (Incarnation, engine_usage::Usage) {
        let usage = engine_usage::Usage {
            objects: self.objects.to_native(),
            versions: self.versions.to_native(),
            markers: self.markers.to_native(),
            bytes: self.bytes.to_native(),
        };
        (Incarnation(self.bucket.to_native()), usage)
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        match error {
            Error::Unavailable { .. }
            | Error::Refused { .. }
            | Error::InUse { .. }
            | Error::LaterFormat { .. } => Self::Unavailable,
            Error::Io { at, errno, .. } => Self::Io { at: at.0, errno },
            Error::FlushFailed { errno } => Self::FlushFailed { errno },
            Error::Corrupt { at, .. } => Self::Corrupt { at: at.0 },
            Error::Full { free_bytes, capacity_bytes } => Self::Full { free_bytes, capacity_bytes },
            Error::PayloadMissing { payload } => Self::PayloadMissing { payload: payload.0 },
            Error::Limit { limit, .. } => Self::Limit { limit },
        }
    }
}

impl ArchivedFailure {
    fn get(&self) -> Error {
        match self {
            Self::Unavailable => Error::Unavailable {
                reason: "reported by its node; see that node's log for the cause",
            },
            Self::Io { at, errno } => Error::Io {
                operation: "I/O on another node",
                at: BlockIndex(at.to_native()),
                errno: errno.to_native(),
            },
            Self::FlushFailed { errno } => Error::FlushFailed { errno: errno.to_native() },
            Self::Corrupt { at } => {
                Error::Corrupt { what: "data on another node", at: BlockIndex(at.to_native()) }
            }
            Self::Full { free_bytes, capacity_bytes } => Error::Full {
                free_bytes: free_bytes.to_native(),
                capacity_bytes: capacity_bytes.to_native(),
            },
            Self::PayloadMissing { payload } => {
                Error::PayloadMissing { payload: PayloadId(payload.to_native()) }
            }
            Self::Limit { limit } => {
                Error::Limit { what: "a length, on another node,", limit: limit.to_native() }
            }
        }
    }
}
