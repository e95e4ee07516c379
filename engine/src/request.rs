//! The requests to a drive and their replies. Both cross cores and nodes, so they are `Send` and
//! own their data.

use std::time::Duration;

use bytes::Bytes;
use smallvec::SmallVec;

use crate::buffer::{Buffer, SharedBuffer};
use crate::changes::{ChangeCursor, Changes};
use crate::checksum::small_shard;
use crate::error::Error;
use crate::read_copy::{OfferReason, ReadCopy, ReadCopyState};
use crate::record::{Layout, Record};
use crate::removed_pools::RemovedPools;
use crate::snapshot;
use crate::subset::DriveSet;
use crate::turn_queue::Grant;
use crate::units::{
    Ballot, DriveId, DriveIndex, Epoch, Incarnation, KEY_PREFIX_BYTES, Key, OperationId, PayloadId,
    SET_DRIVES_MAX, Slot,
};
use crate::usage::Usage;

/// Proof that slot `slot` of a key was decided, for the operation `operation`. `None` in its place
/// says that the key is absent and its slots begin.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Certificate {
    pub slot: Slot,
    pub operation: OperationId,
}

/// A shard (or whole copy) that is small enough to be stored in the journal, with its checksum
/// (`checksum::small_shard`).
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct SmallShard {
    pub checksum: u64,
    pub bytes: Bytes,
}

impl SmallShard {
    /// A whole copy of a payload.
    pub fn copy(payload: PayloadId, bytes: Bytes) -> Self {
        Self { checksum: small_shard(payload, 0, &bytes), bytes }
    }

    /// Whether this is a whole copy of the payload, as it was written. A drive may have read it wrong.
    pub fn is_copy_of(&self, layout: &Layout) -> bool {
        self.bytes.len() as u64 == layout.bytes
            && small_shard(layout.payload, 0, &self.bytes) == self.checksum
    }
}

#[derive(Clone, Debug)]
pub enum Request {
    // The slot protocol.
    /// Requests this drive's state of a key. With `payload`, a co-staged payload is attached if the
    /// drive holds a copy.
    Digest {
        key: Key,
        payload: bool,
    },
    /// As `Digest`. If the drive holds a small data shard of its newest record, of at most
    /// `shard_bytes_max`, it attaches that too ([`Digest::shard`]).
    DigestWithShard {
        key: Key,
        payload: bool,
        shard_bytes_max: u32,
        /// The reader can do without this digest, so the drive replies [`Reply::NotCached`] instead
        /// of reading index pages for it.
        if_cached: bool,
    },
    Prepare {
        epoch: Epoch,
        key: Key,
        slot: Slot,
        ballot: Ballot,
        base: Option<Certificate>,
    },
    Accept {
        epoch: Epoch,
        key: Key,
        slot: Slot,
        ballot: Ballot,
        base: Option<Certificate>,
        record: Record,
        /// The copy for this drive, where the record is co-staged and names this drive.
        copy: Option<SmallShard>,
        /// No drive can have accepted this record in this slot yet, so it may still be refused for
        /// a closing bucket or a full drive. A record that may have been chosen is never refused
        /// for those reasons.
        fresh: bool,
    },
    /// A decided record, for a drive that may have missed it.
    Learn {
        epoch: Epoch,
        key: Key,
        slot: Slot,
        record: Record,
        copy: Option<SmallShard>,
    },
    /// The record of `certificate` was decided. `settled` means that every drive has reported
    /// having the record and its shards. A drive that has since lost a shard, of the record's own
    /// payloads or of `listed` ones, does not mark it settled. The reply is immediate, and the
    /// change becomes durable with the next batch.
    Certify {
        key: Key,
        certificate: Certificate,
        settled: bool,
        /// Payloads with a shard on this drive that only a manifest references.
        listed: Vec<PayloadId>,
    },
    /// The record of `certificate` was decided and has enough durable shards to be acknowledged, but
    /// some drives lack it. The drive drops the records that it supersedes and frees their payloads,
    /// as it does when a record is settled. Answered like `Certify`.
    Trim {
        key: Key,
        certificate: Certificate,
    },
    /// Drops a record accepted in `slot` below `ballot`: every drive of the set promised `ballot`
    /// and none can have seen the record decided.
    Abandon {
        epoch: Epoch,
        key: Key,
        slot: Slot,
        ballot: Ballot,
    },

    // Payload.
    /// Reserves space for a shard of `length_blocks` data blocks. An earlier, unsealed staging of
    /// the shard is discarded.
    StageOpen {
        payload: PayloadId,
        key: Key,
        operation: OperationId,
        length_blocks: u64,
    },
    /// One run of the shard: its checksum block, then its data blocks (`checksum::seal_run`).
    StageWrite {
        payload: PayloadId,
        run: u64,
        buffer: SharedBuffer,
    },
    /// As `StageWrite`, and the shard ends with this run. The rest of its room is freed.
    StageLast {
        payload: PayloadId,
        run: u64,
        buffer: SharedBuffer,
    },
    /// Makes the shard durable. Answered when it is.
    StageSeal {
        payload: PayloadId,
    },
    /// `StageOpen`, `StageWrite` and `StageSeal` in one request, for a shard of one run.
    StageWhole {
        payload: PayloadId,
        key: Key,
        operation: OperationId,
        buffer: SharedBuffer,
    },
    /// A whole shard that is stored in the journal; durable when answered.
    StageSmall {
        payload: PayloadId,
        key: Key,
        operation: OperationId,
        shard: SmallShard,
    },
    /// Frees a payload that no accepted record names. Refused (ignored) where one does, and where
    /// the payload was relocated: it may belong to a manifest, or to a record yet to come.
    Discard {
        payload: PayloadId,
    },
    /// Frees a payload that was relocated and whose object is gone. Refused (ignored) where a
    /// record names it.
    Release {
        payload: PayloadId,
    },
    /// `blocks` data blocks of a run-wise stored shard, all within run `first_block / RUN_BLOCKS`.
    ReadRun {
        payload: PayloadId,
        first_block: u64,
        blocks: u64,
        /// Whether the drive keeps the payload for further reads, even if its record is replaced.
        keeps: bool,
    },
    ReadSmall {
        payload: PayloadId,
    },
    /// Notes a read of the key, and returns its read copy if that has at most `bytes_max`.
    ReadCopy {
        key: Key,
        bytes_max: u32,
    },
    /// Offers a read copy. The reply does not say whether the drive stores it, but it is
    /// [`ReadCopyState::Wanted`] if the drive is too busy for this copy of training data.
    OfferReadCopy {
        key: Key,
        copy: ReadCopy,
        reason: OfferReason,
    },
    /// Declares the payload training data. The reply says whether the drive has or wants its read copy.
    KeepReadCopy {
        key: Key,
        payload: PayloadId,
    },
    /// Which of these payloads are here, durably.
    Holds {
        payloads: Vec<PayloadId>,
    },
    /// These payloads are about to be read in sequence. The drive retains them for a while, even if
    /// their records are superseded. Answered like `Holds`.
    Keep {
        payloads: Vec<PayloadId>,
    },
    /// Reports that all or part of the shard is corrupt or unreadable. It counts as missing from
    /// now on, so that healing rebuilds it, and is kept until then because healing may need its
    /// intact parts. `key` is the key that was read: its record references the payload, or its
    /// manifest lists the payload, which the drive cannot know. The key is no longer settled.
    DoubtShard {
        payload: PayloadId,
        key: Key,
    },

    // Scans. Each examines a bounded number of keys and returns a continuation point.
    List(ListRequest),
    /// Only the fingerprint of the reply to `List`, for drives that probably return the same page
    /// as another drive.
    Fingerprint(ListRequest),
    /// Every key from `after` on, tombstones included.
    Scan {
        after: Option<Key>,
        limit: u32,
    },
    /// A hash of the next `limit` settled keys.
    HashRange {
        after: Option<Key>,
        limit: u32,
    },
    /// Keys whose records are not settled here.
    Unsettled {
        after: Option<Key>,
        limit: u32,
    },
    /// Payloads that were relocated and that no record names. They belong to a manifest, to a
    /// record that this drive missed, or to an object that is gone. Answered like `Orphans`.
    Relocated {
        after: Option<PayloadId>,
        limit: u32,
    },
    /// Payloads that are staged and named by no accepted record.
    Orphans {
        after: Option<PayloadId>,
        limit: u32,
    },

    // Buckets and membership.
    /// From now on new values of this incarnation are refused.
    CloseBucket {
        incarnation: Incarnation,
    },
    /// `by` is about to reopen the bucket. If it is closed on this drive, only `by` may reopen it,
    /// until it is closed again.
    ClaimClosing {
        incarnation: Incarnation,
        by: OperationId,
    },
    /// Fails unless `by` holds the claim, so a late request from a superseded operation has no
    /// effect. Nodes of earlier releases do not send `by`.
    ReopenBucket {
        incarnation: Incarnation,
        by: Option<OperationId>,
    },
    /// A newer map of the set, decided by the protocol.
    InstallMap {
        map: SetMap,
    },
    Status,
    /// The usage of the buckets after `after`.
    Usage {
        after: Option<Incarnation>,
        limit: u32,
    },

    // Keys whose head has pending work, in sets that have a generation. Answered like `Unsettled`.
    Pending {
        after: Option<Key>,
        limit: u32,
    },
    /// Purgeable keys: this drive durably holds only a promise or a settled record that ends the
    /// log. Answered like `Unsettled`.
    Spent {
        epoch: Epoch,
        after: Option<Key>,
        limit: u32,
    },
    /// Removes each of these keys that is purgeable and has no slot above the given one. Durable when answered.
    Purge {
        epoch: Epoch,
        keys: Vec<(Key, Slot)>,
    },
    /// The incarnations after `after` that are closed on this drive.
    Closed {
        after: Option<Incarnation>,
        limit: u32,
    },
    /// Stores the list in the superblock, where a starting node finds it. `Done` once it is durable.
    RecordRemovedPools(Box<RemovedPools>),
    /// The key ranges that have changed here since a cursor, if there are at most `limit`.
    Changes {
        since: Option<ChangeCursor>,
        limit: u32,
    },
    /// Raises the number of sets in the superblock. `Done` once it is durable. A node passes this on to
    /// its drives only after it has stopped serving nodes that list fewer sets. An added set gets it
    /// only after the earlier sets, because it also confirms a provisional drive.
    RecordSetCount {
        formed: u16,
        /// As in the superblock. The drive's own node fills it in.
        last_pool: u64,
    },
    /// Tells a drive that [is a live copy](DriveStatus::is_live_copy) that its set has lost nothing. Until
    /// then it stays one at every start. Only its own node sends this.
    AcceptCopy,
    /// Queues a writer of a contended key under a random `ticket`. The reply is [`Reply::Done`] once
    /// it has the turn, or [`Reply::Queued`]. A write that `may_share` a commit gets
    /// [`Reply::Granted`] or [`Reply::Replaced`] instead of `Done`.
    TakeTurn {
        key: Key,
        ticket: u64,
        may_share: bool,
    },
    EndTurn {
        key: Key,
        ticket: u64,
        /// The grant after which the sender has committed a write that others may share.
        committed: Option<Grant>,
    },
    /// A step of the backup with this random `id`.
    Snapshot {
        id: u64,
        step: snapshot::Step,
    },
}

#[derive(Debug, Clone)]
pub struct ListRequest {
    /// Keys are taken from this prefix of stored keys (keyspace and incarnation included). With
    /// [`Incarnation::ANY`], the key of exactly this name is taken from every bucket.
    pub prefix: Key,
    /// Exclusive lower bound: a key, or a common prefix with everything under it.
    pub after: Option<ListAfter>,
    /// Groups keys that share what follows the prefix up to this string.
    pub delimiter: Option<Bytes>,
    /// Whether keys are listed whose head is a delete marker.
    pub markers: bool,
    /// Whether to list keys whose head is a forwarding record to another erasure set.
    pub forwarded: bool,
    pub limit: u32,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ListAfter {
    Key(Key),
    /// Skips every key with this prefix.
    Prefix(Key),
}

/// One drive's state of one slot.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct SlotDigest {
    pub slot: Slot,
    pub promised: Ballot,
    /// The ballot of the accepted record, where there is one.
    pub accepted: Option<(Ballot, Record)>,
    pub certified: bool,
    pub settled: bool,
    /// Whether every shard that the record assigns to this drive is durable here.
    pub has_shards: bool,
}

/// One drive's state of one key: its highest certified slot, if any, and all later slots in
/// ascending order.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Digest {
    pub slots: SmallVec<SlotDigest, 1>,
    /// The co-staged payload or the small shard of the last slot, if it was requested and is here.
    pub copy: Option<SmallShard>,
    /// The set's generation as this drive knows it: where an absent key's slots begin.
    pub generation: u32,
    /// The epoch of the drive's map. A reader with an older map must fetch the newer one first,
    /// because a drive that voted then may be blank now.
    pub epoch: Epoch,
}

impl Digest {
    /// The record of the last slot, to which [`Self::copy`] belongs.
    pub fn newest(&self) -> Option<&Record> {
        self.slots.last()?.accepted.as_ref().map(|(_, record)| record)
    }

    /// The attached small shard and its payload. It is unverified, and its record may be undecided
    /// or superseded.
    pub fn shard(&self) -> Option<(PayloadId, SmallShard)> {
        let shard = self.copy.as_ref()?;
        Some((self.newest()?.small_shard_layout()?.payload, shard.clone()))
    }
}

/// Why a drive refused a step of the protocol.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Refusal {
    /// A higher ballot was promised in this slot.
    Promised(Ballot),
    /// At ballot 0, another operation was accepted in this slot.
    Taken,
    /// This slot or a later one is decided: the highest that this drive knows.
    Passed(Slot, Record),
    /// The base is inconsistent with this drive's state of the key.
    BaseUnknown,
    /// The request has an older epoch than this drive's map, which is attached.
    OldEpoch(Box<SetMap>),
    /// The request is of a newer epoch than this drive's map.
    NewEpoch(Epoch),
    /// The bucket is closing.
    BucketClosing,
    /// The drive is full and the request would add to it.
    Full,
}

#[derive(Debug)]
pub enum Reply {
    Digest(Digest),
    Promised {
        accepted: Option<(Ballot, Record)>,
        copy: Option<SmallShard>,
    },
    Accepted {
        has_shards: bool,
    },
    Refused {
        refusal: Refusal,
        /// Boxed, because every reply is moved many times.
        digest: Box<Digest>,
    },
    /// Done, and durable where the request says so.
    Done,
    Run(RunRead),
    Small(SmallShard),
    /// One answer for each payload asked about.
    Holds(Vec<bool>),
    Listed(ListPage),
    Fingerprint(PageFingerprint),
    Scanned {
        entries: Vec<ScanEntry>,
        more: bool,
    },
    RangeHash(RangeHash),
    Orphans {
        entries: Vec<Orphan>,
        more: bool,
    },
    Status(Box<DriveStatus>),
    Usage {
        buckets: Vec<(Incarnation, Usage)>,
        more: bool,
    },
    Closed(Vec<Incarnation>),
    Changes(Changes),
    /// See [`Request::DigestWithShard`].
    NotCached,
    /// Another writer still has the turn. The sender keeps its place if it asks again.
    Queued,
    Granted(Grant),
    /// Another writer has committed while the sender waited, and the sender's write counts as
    /// written and replaced by that.
    Replaced,
    ReadCopy(ReadCopyState),
    Snapshot(snapshot::Answer),
    Failed(Error),
}

/// Data blocks of one run and their checksums.
#[derive(Debug)]
pub struct RunRead {
    /// Holds the data blocks from `data_start_blocks` on.
    pub buffer: Buffer,
    pub data_start_blocks: u64,
    /// One for each data block.
    pub checksums: Box<[u64]>,
    /// The plain CRC of each data block in the buffer, if computed on receipt from another node.
    /// Never sent.
    pub crcs: Option<Box<[u64]>>,
}

#[derive(Debug, Default)]
pub struct ListPage {
    pub entries: Vec<ListEntry>,
    pub fingerprint: PageFingerprint,
}

/// A fingerprint that is equal on drives that would return the same page.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PageFingerprint {
    /// As in [`Digest`].
    pub epoch: Epoch,
    /// SipHash-1-3 (key 0) of the entries: key, group, and of each slot its number, whether it is
    /// certified, and the operation.
    pub hash: u64,
    /// The start of the next page, or `None` after the last.
    pub next: Option<ListAfter>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListEntry {
    pub key: Key,
    /// The length of the common prefix in stored bytes, if the entry represents a group. The key is
    /// then the group's first that this drive considers live.
    pub group_bytes: Option<u32>,
    /// The newest slots; almost always one.
    pub slots: SmallVec<ListedSlot, 1>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedSlot {
    pub slot: Slot,
    pub certified: bool,
    pub accepted: Option<Record>,
}

impl ListEntry {
    /// The entry's position in the listing: its key or its common prefix.
    pub fn position(&self) -> Key {
        let Some(length) = self.group_bytes else { return self.key.clone() };
        let length = length as usize;
        assert!((KEY_PREFIX_BYTES..=self.key.as_bytes().len()).contains(&length));
        let name = &self.key.as_bytes()[KEY_PREFIX_BYTES..length];
        Key::new(self.key.space(), self.key.bucket(), name)
    }

    /// The record of a key of which the drive knows one slot, certified, and nothing above.
    pub fn certified_alone(&self) -> Option<(Slot, &Record)> {
        match &self.slots[..] {
            [only] if only.certified => Some((only.slot, only.accepted.as_ref()?)),
            _ => None,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScanEntry {
    pub key: Key,
    pub slot: Slot,
    pub certified: bool,
    pub settled: bool,
    pub has_shards: bool,
}

/// The hash of a drive's key range. Equal hashes mean equal contents, apart from unsettled keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RangeHash {
    /// SipHash-1-3 (key 0) of the keys that are settled, with their heads and the operations of these.
    pub hash: u64,
    /// Whether these are all keys of the range.
    pub is_settled: bool,
    /// The last key of the range; `None` where no other follows.
    pub next: Option<Key>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Orphan {
    pub payload: PayloadId,
    pub key: Key,
    pub operation: OperationId,
    /// Whether it was staged before this start of the process.
    pub predates_restart: bool,
    /// Whether it is whole and durable; otherwise it is still being written.
    pub sealed: bool,
    /// While it is being written: the time since its writer was last active.
    pub idle: Duration,
}

/// The drives of an erasure set and their voting rights, at one epoch.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct SetMap {
    pub epoch: Epoch,
    /// 0 while a node may run a release without generations, during which nothing is sent or stored
    /// that such a node would not understand. It never decreases; [`crate::generation`] has its rules.
    pub generation: u32,
    pub drives: Vec<Member>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Member {
    pub drive: DriveId,
    /// A drive that does not vote is blank: it counts in W only.
    pub voting: bool,
}

impl Member {
    /// Takes the position of an offline drive that was removed from the map. No drive has this id.
    pub const VACANT: Self = Self { drive: DriveId(0), voting: false };
}

impl SetMap {
    /// The positions that are not vacant.
    pub fn occupied(&self) -> DriveSet {
        let members = (0..).map(DriveIndex).zip(&self.drives);
        members.filter(|(_, member)| **member != Member::VACANT).map(|(drive, _)| drive).collect()
    }

    pub fn drive_count(&self) -> usize {
        debug_assert!(self.drives.len() <= SET_DRIVES_MAX);
        self.drives.len()
    }

    /// The epoch fence: a drive that has installed this map refuses a step of any other epoch.
    pub fn refuse(&self, epoch: Epoch) -> Option<Refusal> {
        match epoch.cmp(&self.epoch) {
            std::cmp::Ordering::Less => Some(Refusal::OldEpoch(Box::new(self.clone()))),
            std::cmp::Ordering::Equal => None,
            std::cmp::Ordering::Greater => Some(Refusal::NewEpoch(self.epoch)),
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DriveStatus {
    pub drive: DriveId,
    pub map: SetMap,
    pub capacity_bytes: u64,
    pub free_bytes: u64,
    pub keys: u64,
    pub unsettled: u64,
    pub journal_used_bytes: u64,
    /// The total size of the stored shards.
    pub payload_bytes: u64,
    /// The part of `payload_bytes` that the current scrub pass has read.
    pub scrubbed_bytes: u64,
    /// The number of corrupt shards that the scrub has found since the drive was opened.
    pub corrupt: u64,
    /// Pages of the index that cannot be read. The drive fails the requests that need one, and serves all others.
    pub unreadable_pages: u64,
    /// The drive is a torn or partial copy, and is still being checked or has lost shards. Only the drive's own
    /// node learns this field and the following ones.
    pub is_torn: bool,
    /// It is still finding out whether it is a torn copy.
    pub is_comparing: bool,
    /// Its file is a copy of one that was not closed.
    pub is_live_copy: bool,
    /// As in the superblock.
    pub is_provisional: bool,
}
