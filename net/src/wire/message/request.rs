//! The wire form of drive requests.

use basalt_engine::buffer::{Buffer, SharedBuffer};
use basalt_engine::changes::ChangeCursor;
use basalt_engine::read_copy::OfferReason;
use basalt_engine::removed_pools::RemovedPools;
use basalt_engine::request as engine;
use basalt_engine::units::{Epoch, Incarnation, OperationId, PayloadId};
use bytes::Bytes;
use rkyv::vec::ArchivedVec;
use rkyv::{Archive, Serialize};

use super::parts::{
    Ballot, Certificate, Grant, ListAfter, Open, ReadCopy, SetMap, Slot, SmallShard, bytes, key,
    pack_key, pack_record, record, retained_copy,
};
use super::{
    VERSION_ANY_BUCKET, VERSION_CHANGES, VERSION_COPY_RUN, VERSION_DIGEST_WITH_SHARD,
    VERSION_READ_COPIES, VERSION_SHARED_COMMITS, VERSION_STAGE_LAST, VERSION_STAGE_WHOLE,
    VERSION_TRAINING_DATA, VERSION_TURNS,
};
use crate::wire::Malformed;

#[derive(Archive, Serialize)]
pub(super) enum Request {
    Digest {
        key: Bytes,
        payload: bool,
    },
    Prepare {
        epoch: u64,
        key: Bytes,
        slot: Slot,
        ballot: Ballot,
        base: Option<Certificate>,
    },
    Accept {
        epoch: u64,
        key: Bytes,
        slot: Slot,
        ballot: Ballot,
        base: Option<Certificate>,
        record: Bytes,
        copy: Option<SmallShard>,
        fresh: bool,
    },
    Learn {
        epoch: u64,
        key: Bytes,
        slot: Slot,
        record: Bytes,
        copy: Option<SmallShard>,
    },
    Certify {
        key: Bytes,
        certificate: Certificate,
        settled: bool,
        listed: Vec<u128>,
    },
    Abandon {
        epoch: u64,
        key: Bytes,
        slot: Slot,
        ballot: Ballot,
    },
    StageOpen {
        payload: u128,
        key: Bytes,
        operation: u128,
        length_blocks: u64,
    },
    StageWrite {
        payload: u128,
        run: u64,
        /// The number of blocks in the frame's payload.
        blocks: u32,
    },
    StageSeal {
        payload: u128,
    },
    StageSmall {
        payload: u128,
        key: Bytes,
        operation: u128,
        shard: SmallShard,
    },
    Discard {
        payload: u128,
    },
    Release {
        payload: u128,
    },
    ReadRun {
        payload: u128,
        first_block: u64,
        blocks: u64,
    },
    ReadSmall {
        payload: u128,
    },
    Holds {
        payloads: Vec<u128>,
    },
    Keep {
        payloads: Vec<u128>,
    },
    DoubtShard {
        payload: u128,
        key: Bytes,
    },
    List(ListRequest),
    Fingerprint(ListRequest),
    Scan {
        after: Option<Bytes>,
        limit: u32,
    },
    HashRange {
        after: Option<Bytes>,
        limit: u32,
    },
    Unsettled {
        after: Option<Bytes>,
        limit: u32,
    },
    Relocated {
        after: Option<u128>,
        limit: u32,
    },
    Orphans {
        after: Option<u128>,
        limit: u32,
    },
    CloseBucket {
        incarnation: u64,
    },
    ReopenBucket {
        incarnation: u64,
    },
    InstallMap {
        map: SetMap,
    },
    Status,
    // Since version 3.
    ClaimClosing {
        incarnation: u64,
        by: u128,
    },
    ReopenClaimed {
        incarnation: u64,
        by: u128,
    },
    // Since version 5.
    Usage {
        after: Option<u64>,
        limit: u32,
    },
    // Since version 6.
    Pending {
        after: Option<Bytes>,
        limit: u32,
    },
    Spent {
        epoch: u64,
        after: Option<Bytes>,
        limit: u32,
    },
    Purge {
        epoch: u64,
        keys: Vec<(Bytes, Slot)>,
    },
    Closed {
        after: Option<u64>,
        limit: u32,
    },
    // Since version 8.
    Trim {
        key: Bytes,
        certificate: Certificate,
    },
    // Since version 10.
    RecordRemovedPools(Vec<u8>),
    // Since version 11.
    StageWhole {
        payload: u128,
        key: Bytes,
        operation: u128,
        /// The number of blocks in the frame's payload.
        blocks: u32,
    },
    DigestWithShard {
        key: Bytes,
        payload: bool,
        shard_bytes_max: u32,
        if_cached: bool,
    },
    ReadCopy {
        key: Bytes,
        bytes_max: u32,
    },
    OfferReadCopy {
        key: Bytes,
        copy: ReadCopy,
        replaces: bool,
    },
    Changes {
        since: Option<(u64, u64)>,
        limit: u32,
    },
    RecordSetCount(u16),
    // Since version 12.
    StageLast {
        payload: u128,
        run: u64,
        /// The number of blocks in the frame's payload.
        blocks: u32,
    },
    // Since version 13.
    TakeTurn {
        key: Bytes,
        ticket: u64,
    },
    EndTurn {
        key: Bytes,
        ticket: u64,
    },
    // Since version 15.
    CopyRun {
        payload: u128,
        first_block: u64,
        blocks: u64,
    },
    // Since version 16.
    /// See [`super::repeats`].
    Repeat {
        has_copy: bool,
    },
    TakeSharedTurn {
        key: Bytes,
        ticket: u64,
    },
    EndSharedTurn {
        key: Bytes,
        ticket: u64,
        committed: Grant,
    },
    OfferTrainingCopy {
        key: Bytes,
        copy: ReadCopy,
    },
    KeepReadCopy {
        key: Bytes,
        payload: u128,
    },
}

#[derive(Archive, Serialize)]
pub(super) struct ListRequest {
    prefix: Bytes,
    after: Option<ListAfter>,
    delimiter: Option<Bytes>,
    markers: bool,
    forwarded: bool,
    limit: u32,
}

impl Request {
    /// Encodes a request for a peer of `version`, and appends its shard data to `payload`.
    pub(super) fn pack(version: u8, request: engine::Request, payload: &mut Vec<Bytes>) -> Self {
        use engine::Request as From;
        match request {
            // Before version 3 any caller could reopen a bucket without claiming it first.
            From::ClaimClosing { .. } if version < 3 => Self::Status,
            // The caller tolerates a missing result.
            From::Usage { .. } if version < 5 => Self::Status,
            From::Pending { .. }
            | From::Spent { .. }
            | From::Purge { .. }
            | From::Closed { .. }
                if version < 6 =>
            {
                Self::Status
            }
            // An older node frees superseded payloads only when the record is settled.
            From::Trim { key, certificate } if version < 8 => {
                let certify =
                    From::Certify { key, certificate, settled: false, listed: Vec::new() };
                Self::pack(version, certify, payload)
            }
            From::Trim { key, certificate } => {
                Self::Trim { key: pack_key(&key), certificate: certificate.into() }
            }
            From::Digest { key, payload } => Self::Digest { key: pack_key(&key), payload },
            // The reader then requests the shard separately.
            From::DigestWithShard { key, payload, .. } if version < VERSION_DIGEST_WITH_SHARD => {
                Self::Digest { key: pack_key(&key), payload }
            }
            From::DigestWithShard { key, payload, shard_bytes_max, if_cached } => {
                Self::DigestWithShard { key: pack_key(&key), payload, shard_bytes_max, if_cached }
            }
            // The sender interprets the reply as an absent copy.
            From::ReadCopy { .. } | From::OfferReadCopy { .. } if version < VERSION_READ_COPIES => {
                Self::pack(version, From::Holds { payloads: Vec::new() }, payload)
            }
            // The sender then assumes that anything may have changed.
            From::Changes { .. } if version < VERSION_CHANGES => {
                Self::pack(version, From::Holds { payloads: Vec::new() }, payload)
            }
            // The writer then asks another drive.
            From::TakeTurn { .. } | From::EndTurn { .. } if version < VERSION_TURNS => {
                Self::pack(version, From::Holds { payloads: Vec::new() }, payload)
            }
            // Only a drive's own node backs it up. The sender takes the reply for a refusal.
            From::Snapshot { .. } => {
                Self::pack(version, From::Holds { payloads: Vec::new() }, payload)
            }
            From::TakeTurn { key, ticket, may_share: true }
                if version >= VERSION_SHARED_COMMITS =>
            {
                Self::TakeSharedTurn { key: pack_key(&key), ticket }
            }
            From::EndTurn { key, ticket, committed: Some(grant) }
                if version >= VERSION_SHARED_COMMITS =>
            {
                Self::EndSharedTurn { key: pack_key(&key), ticket, committed: grant.into() }
            }
            From::TakeTurn { key, ticket, .. } => Self::TakeTurn { key: pack_key(&key), ticket },
            From::EndTurn { key, ticket, .. } => Self::EndTurn { key: pack_key(&key), ticket },
            From::Changes { since, limit } => {
                Self::Changes { since: since.map(|cursor| (cursor.log, cursor.position)), limit }
            }
            From::ReadCopy { key, bytes_max } => Self::ReadCopy { key: pack_key(&key), bytes_max },
            From::OfferReadCopy { key, copy, reason: OfferReason::Training }
                if version >= VERSION_TRAINING_DATA =>
            {
                Self::OfferTrainingCopy { key: pack_key(&key), copy: copy.into() }
            }
            From::OfferReadCopy { key, copy, reason } => {
                let replaces = reason != OfferReason::Wanted;
                Self::OfferReadCopy { key: pack_key(&key), copy: copy.into(), replaces }
            }
            // The sender interprets the reply as a lack of room.
            From::KeepReadCopy { .. } if version < VERSION_TRAINING_DATA => {
                Self::pack(version, From::Holds { payloads: Vec::new() }, payload)
            }
            From::KeepReadCopy { key, payload } => {
                Self::KeepReadCopy { key: pack_key(&key), payload: payload.0 }
            }
            From::Prepare { epoch, key, slot, ballot, base } => Self::Prepare {
                epoch: epoch.0,
                key: pack_key(&key),
                slot: slot.into(),
                ballot: ballot.into(),
                base: base.map(Certificate::from),
            },
            From::Accept { epoch, key, slot, ballot, base, record, copy, fresh } => Self::Accept {
                epoch: epoch.0,
                key: pack_key(&key),
                slot: slot.into(),
                ballot: ballot.into(),
                base: base.map(Certificate::from),
                record: pack_record(&record),
                copy: copy.map(SmallShard::from),
                fresh,
            },
            From::Learn { epoch, key, slot, record, copy } => Self::Learn {
                epoch: epoch.0,
                key: pack_key(&key),
                slot: slot.into(),
                record: pack_record(&record),
                copy: copy.map(SmallShard::from),
            },
            From::Certify { key, certificate, settled, listed } => Self::Certify {
                key: pack_key(&key),
                certificate: certificate.into(),
                settled,
                listed: listed.iter().map(|payload| payload.0).collect(),
            },
            From::Abandon { epoch, key, slot, ballot } => Self::Abandon {
                epoch: epoch.0,
                key: pack_key(&key),
                slot: slot.into(),
                ballot: ballot.into(),
            },
            From::StageOpen { payload, key, operation, length_blocks } => Self::StageOpen {
                payload: payload.0,
                key: pack_key(&key),
                operation: operation.0,
                length_blocks,
            },
            From::StageWrite { payload: id, run, buffer } => {
                Self::StageWrite { payload: id.0, run, blocks: push_run(payload, &buffer) }
            }
            // An older drive can then seal the shard only at the length with which it was opened.
            From::StageLast { payload: id, run, buffer } if version < VERSION_STAGE_LAST => {
                Self::pack(version, From::StageWrite { payload: id, run, buffer }, payload)
            }
            From::StageLast { payload: id, run, buffer } => {
                Self::StageLast { payload: id.0, run, blocks: push_run(payload, &buffer) }
            }
            From::StageWhole { payload: id, key, operation, buffer } => {
                assert!(version >= VERSION_STAGE_WHOLE, "an older peer is sent the three steps");
                let (key, blocks) = (pack_key(&key), push_run(payload, &buffer));
                Self::StageWhole { payload: id.0, key, operation: operation.0, blocks }
            }
            From::StageSeal { payload } => Self::StageSeal { payload: payload.0 },
            From::StageSmall { payload, key, operation, shard } => Self::StageSmall {
                payload: payload.0,
                key: pack_key(&key),
                operation: operation.0,
                shard: shard.into(),
            },
            From::Discard { payload } => Self::Discard { payload: payload.0 },
            From::Release { payload } => Self::Release { payload: payload.0 },
            From::ReadRun { payload, first_block, blocks, keeps: false }
                if version >= VERSION_COPY_RUN =>
            {
                Self::CopyRun { payload: payload.0, first_block, blocks }
            }
            From::ReadRun { payload, first_block, blocks, .. } => {
                Self::ReadRun { payload: payload.0, first_block, blocks }
            }
            From::ReadSmall { payload } => Self::ReadSmall { payload: payload.0 },
            From::Holds { payloads } => {
                Self::Holds { payloads: payloads.iter().map(|payload| payload.0).collect() }
            }
            From::Keep { payloads } => {
                Self::Keep { payloads: payloads.iter().map(|payload| payload.0).collect() }
            }
            From::DoubtShard { payload, key } => {
                Self::DoubtShard { payload: payload.0, key: pack_key(&key) }
            }
            // An older drive would list nothing. The sender interprets this reply as a failure.
            From::List(list) | From::Fingerprint(list)
                if version < VERSION_ANY_BUCKET && list.prefix.bucket() == Incarnation::ANY =>
            {
                Self::Status
            }
            From::List(list) => Self::List(list.into()),
            From::Fingerprint(list) => Self::Fingerprint(list.into()),
            From::Scan { after, limit } => {
                Self::Scan { after: after.as_ref().map(pack_key), limit }
            }
            From::HashRange { after, limit } => {
                Self::HashRange { after: after.as_ref().map(pack_key), limit }
            }
            From::Unsettled { after, limit } => {
                Self::Unsettled { after: after.as_ref().map(pack_key), limit }
            }
            From::Relocated { after, limit } => {
                Self::Relocated { after: after.map(|payload| payload.0), limit }
            }
            From::Orphans { after, limit } => {
                Self::Orphans { after: after.map(|payload| payload.0), limit }
            }
            From::CloseBucket { incarnation } => Self::CloseBucket { incarnation: incarnation.0 },
            From::ClaimClosing { incarnation, by } => {
                Self::ClaimClosing { incarnation: incarnation.0, by: by.0 }
            }
            From::ReopenBucket { incarnation, by } => match by.filter(|_| version >= 3) {
                Some(by) => Self::ReopenClaimed { incarnation: incarnation.0, by: by.0 },
                None => Self::ReopenBucket { incarnation: incarnation.0 },
            },
            From::InstallMap { map } => Self::InstallMap { map: SetMap::from(&map) },
            From::Status => Self::Status,
            From::Pending { after, limit } => {
                Self::Pending { after: after.as_ref().map(pack_key), limit }
            }
            From::Spent { epoch, after, limit } => {
                Self::Spent { epoch: epoch.0, after: after.as_ref().map(pack_key), limit }
            }
            From::Purge { epoch, keys } => Self::Purge {
                epoch: epoch.0,
                keys: keys.iter().map(|(key, slot)| (pack_key(key), (*slot).into())).collect(),
            },
            // An older node is connected only if it lists the same sets, which its open drives have
            // recorded.
            From::RecordSetCount { .. } if version < super::VERSION_POOL_CHANGES => Self::Status,
            From::RecordSetCount { formed, .. } => Self::RecordSetCount(formed),
            From::AcceptCopy => Self::Status,
            From::RecordRemovedPools(removed) => Self::RecordRemovedPools(removed.encode()),
            From::Closed { after, limit } => {
                Self::Closed { after: after.map(|bucket| bucket.0), limit }
            }
            From::Usage { after, limit } => {
                Self::Usage { after: after.map(|bucket| bucket.0), limit }
            }
        }
    }
}

impl ArchivedRequest {
    /// How much of the frame's payload belongs to this request.
    pub(super) fn payload_blocks(&self) -> Option<u32> {
        match self {
            Self::StageWrite { blocks, .. }
            | Self::StageLast { blocks, .. }
            | Self::StageWhole { blocks, .. } => Some(blocks.to_native()),
            _ => None,
        }
    }

    /// Takes its payload, if it has any, from the front of `payload`.
    pub(super) fn open(
        &self,
        body: &Bytes,
        payload: &mut impl Iterator<Item = Buffer>,
    ) -> Result<engine::Request, Malformed> {
        use engine::Request as To;
        Ok(match self {
            Self::Digest { key: of, payload } => To::Digest { key: key(of)?, payload: *payload },
            Self::DigestWithShard { key: of, payload, shard_bytes_max, if_cached } => {
                To::DigestWithShard {
                    key: key(of)?,
                    payload: *payload,
                    shard_bytes_max: shard_bytes_max.to_native(),
                    if_cached: *if_cached,
                }
            }
            Self::ReadCopy { key: of, bytes_max } => {
                To::ReadCopy { key: key(of)?, bytes_max: bytes_max.to_native() }
            }
            Self::OfferReadCopy { key: of, copy, replaces } => {
                let reason = if *replaces { OfferReason::Replacement } else { OfferReason::Wanted };
                To::OfferReadCopy { key: key(of)?, copy: copy.open(body)?, reason }
            }
            Self::OfferTrainingCopy { key: of, copy } => {
                let reason = OfferReason::Training;
                To::OfferReadCopy { key: key(of)?, copy: copy.open(body)?, reason }
            }
            Self::KeepReadCopy { key: of, payload } => {
                To::KeepReadCopy { key: key(of)?, payload: PayloadId(payload.to_native()) }
            }
            Self::Prepare { epoch, key: of, slot, ballot, base } => To::Prepare {
                epoch: Epoch(epoch.to_native()),
                key: key(of)?,
                slot: slot.get()?,
                ballot: ballot.get(),
                base: base.as_ref().map(|base| base.get()).transpose()?,
            },
            Self::Accept { epoch, key: of, slot, ballot, base, record: value, copy, fresh } => {
                To::Accept {
                    epoch: Epoch(epoch.to_native()),
                    key: key(of)?,
                    slot: slot.get()?,
                    ballot: ballot.get(),
                    base: base.as_ref().map(|base| base.get()).transpose()?,
                    record: record(value)?,
                    copy: retained_copy(copy, body)?,
                    fresh: *fresh,
                }
            }
            Self::Learn { epoch, key: of, slot, record: value, copy } => To::Learn {
                epoch: Epoch(epoch.to_native()),
                key: key(of)?,
                slot: slot.get()?,
                record: record(value)?,
                copy: retained_copy(copy, body)?,
            },
            Self::Certify { key: of, certificate, settled, listed } => To::Certify {
                key: key(of)?,
                certificate: certificate.get()?,
                settled: *settled,
                listed: payloads(listed),
            },
            Self::Trim { key: of, certificate } => {
                To::Trim { key: key(of)?, certificate: certificate.get()? }
            }
            Self::Abandon { epoch, key: of, slot, ballot } => To::Abandon {
                epoch: Epoch(epoch.to_native()),
                key: key(of)?,
                slot: slot.get()?,
                ballot: ballot.get(),
            },
            Self::StageOpen { payload, key: of, operation, length_blocks } => To::StageOpen {
                payload: PayloadId(payload.to_native()),
                key: key(of)?,
                operation: OperationId(operation.to_native()),
                length_blocks: length_blocks.to_native(),
            },
            Self::StageWrite { payload: id, run, .. } => To::StageWrite {
                payload: PayloadId(id.to_native()),
                run: run.to_native(),
                buffer: take_run(payload)?,
            },
            Self::Repeat { .. } => return Err(Malformed("nothing to repeat")),
            Self::TakeTurn { key: of, ticket } | Self::TakeSharedTurn { key: of, ticket } => {
                let may_share = matches!(self, Self::TakeSharedTurn { .. });
                To::TakeTurn { key: key(of)?, ticket: ticket.to_native(), may_share }
            }
            Self::EndTurn { key: of, ticket } => {
                To::EndTurn { key: key(of)?, ticket: ticket.to_native(), committed: None }
            }
            Self::EndSharedTurn { key: of, ticket, committed } => {
                let committed = Some(committed.get());
                To::EndTurn { key: key(of)?, ticket: ticket.to_native(), committed }
            }
            Self::StageLast { payload: id, run, .. } => To::StageLast {
                payload: PayloadId(id.to_native()),
                run: run.to_native(),
                buffer: take_run(payload)?,
            },
            Self::StageWhole { payload: id, key: of, operation, .. } => To::StageWhole {
                payload: PayloadId(id.to_native()),
                key: key(of)?,
                operation: OperationId(operation.to_native()),
                buffer: take_run(payload)?,
            },
            Self::StageSeal { payload } => {
                To::StageSeal { payload: PayloadId(payload.to_native()) }
            }
            Self::StageSmall { payload, key: of, operation, shard } => To::StageSmall {
                payload: PayloadId(payload.to_native()),
                key: key(of)?,
                operation: OperationId(operation.to_native()),
                shard: shard.open(body)?,
            },
            Self::Discard { payload } => To::Discard { payload: PayloadId(payload.to_native()) },
            Self::Release { payload } => To::Release { payload: PayloadId(payload.to_native()) },
            Self::ReadRun { payload, first_block, blocks }
            | Self::CopyRun { payload, first_block, blocks } => To::ReadRun {
                payload: PayloadId(payload.to_native()),
                first_block: first_block.to_native(),
                blocks: blocks.to_native(),
                keeps: matches!(self, Self::ReadRun { .. }),
            },
            Self::ReadSmall { payload } => {
                To::ReadSmall { payload: PayloadId(payload.to_native()) }
            }
            Self::Holds { payloads: of } => To::Holds { payloads: payloads(of) },
            Self::Keep { payloads: of } => To::Keep { payloads: payloads(of) },
            Self::DoubtShard { payload, key: of } => {
                To::DoubtShard { payload: PayloadId(payload.to_native()), key: key(of)? }
            }
            Self::List(list) => To::List(list.open(body)?),
            Self::Fingerprint(list) => To::Fingerprint(list.open(body)?),
            Self::Scan { after, limit } => {
                To::Scan { after: after.as_ref().map(key).transpose()?, limit: limit.to_native() }
            }
            Self::HashRange { after, limit } => To::HashRange {
                after: after.as_ref().map(key).transpose()?,
                limit: limit.to_native(),
            },
            Self::Unsettled { after, limit } => To::Unsettled {
                after: after.as_ref().map(key).transpose()?,
                limit: limit.to_native(),
            },
            Self::Relocated { after, limit } => To::Relocated {
                after: after.as_ref().map(|after| PayloadId(after.to_native())),
                limit: limit.to_native(),
            },
            Self::Orphans { after, limit } => To::Orphans {
                after: after.as_ref().map(|after| PayloadId(after.to_native())),
                limit: limit.to_native(),
            },
            Self::CloseBucket { incarnation } => {
                To::CloseBucket { incarnation: Incarnation(incarnation.to_native()) }
            }
            Self::ReopenBucket { incarnation } => {
                To::ReopenBucket { incarnation: Incarnation(incarnation.to_native()), by: None }
            }
            Self::ClaimClosing { incarnation, by } => To::ClaimClosing {
                incarnation: Incarnation(incarnation.to_native()),
                by: OperationId(by.to_native()),
            },
            Self::Usage { after, limit } => To::Usage {
                after: after.as_ref().map(|bucket| Incarnation(bucket.to_native())),
                limit: limit.to_native(),
            },
            Self::ReopenClaimed { incarnation, by } => To::ReopenBucket {
                incarnation: Incarnation(incarnation.to_native()),
                by: Some(OperationId(by.to_native())),
            },
            Self::InstallMap { map } => To::InstallMap { map: map.open(body)? },
            Self::Status => To::Status,
            Self::Pending { after, limit } => To::Pending {
                after: after.as_ref().map(key).transpose()?,
                limit: limit.to_native(),
            },
            Self::Spent { epoch, after, limit } => To::Spent {
                epoch: Epoch(epoch.to_native()),
                after: after.as_ref().map(key).transpose()?,
                limit: limit.to_native(),
            },
            Self::Purge { epoch, keys } => {
                let keys = keys.iter().map(|spent| Ok((key(&spent.0)?, spent.1.get()?)));
                To::Purge {
                    epoch: Epoch(epoch.to_native()),
                    keys: keys.collect::<Result<_, Malformed>>()?,
                }
            }
            Self::RecordSetCount(formed) => {
                To::RecordSetCount { formed: formed.to_native(), last_pool: 0 }
            }
            Self::RecordRemovedPools(removed) => To::RecordRemovedPools(Box::new(
                RemovedPools::decode(removed).ok_or(Malformed("removed pools"))?,
            )),
            Self::Changes { since, limit } => To::Changes {
                since: since.as_ref().map(|cursor| ChangeCursor {
                    log: cursor.0.to_native(),
                    position: cursor.1.to_native(),
                }),
                limit: limit.to_native(),
            },
            Self::Closed { after, limit } => To::Closed {
                after: after.as_ref().map(|bucket| Incarnation(bucket.to_native())),
                limit: limit.to_native(),
            },
        })
    }
}

/// Appends a run to a frame's payload, and returns its number of blocks.
fn push_run(payload: &mut Vec<Bytes>, run: &SharedBuffer) -> u32 {
    payload.push(run.bytes());
    u32::try_from(run.length_blocks().0).expect("a run is short")
}

fn take_run(payload: &mut impl Iterator<Item = Buffer>) -> Result<SharedBuffer, Malformed> {
    payload.next().map(SharedBuffer::from).ok_or(Malformed("payload too short"))
}

fn payloads(of: &ArchivedVec<<u128 as Archive>::Archived>) -> Vec<PayloadId> {
    of.iter().map(|payload| PayloadId(payload.to_native())).collect()
}

impl From<engine::ListRequest> for ListRequest {
    fn from(list: engine::ListRequest) -> Self {
        Self {
            prefix: pack_key(&list.prefix),
            after: list.after.map(ListAfter::from),
            delimiter: list.delimiter,
            markers: list.markers,
            forwarded: list.forwarded,
            limit: list.limit,
        }
    }
}

impl Open for ArchivedListRequest {
    type Meaning = engine::ListRequest;
    fn open(&self, body: &Bytes) -> Result<Self::Meaning, Malformed> {
        Ok(engine::ListRequest {
            prefix: key(&self.prefix)?,
            after: self.after.open(body)?,
            delimiter: self.delimiter.as_ref().map(|delimiter| bytes(body, delimiter)),
            markers: self.markers,
            forwarded: self.forwarded,
            limit: self.limit.to_native(),
        })
    }
}
