use std::time::Duration;

use basalt_engine::Error;
use basalt_engine::buffer::SharedBuffer;
use basalt_engine::changes::{ChangeCursor, Changes};
use basalt_engine::read_copy::{OfferReason, ReadCopy, ReadCopyState};
use basalt_engine::record::{Etag, Fields, Kind, PayloadForm, Record};
use basalt_engine::removed_pools::RemovedPools;
use basalt_engine::request::{
    Certificate, Digest, DriveStatus, ListAfter, ListEntry, ListPage, ListRequest, ListedSlot,
    Member, Orphan, PageFingerprint, RangeHash, Refusal, RunRead, ScanEntry, SetMap, SlotDigest,
    SmallShard,
};
use basalt_engine::superblock::SetCount;
use basalt_engine::turn_queue::Grant;
use basalt_engine::units::{
    Ballot, BlockIndex, DeploymentId, DriveId, Epoch, Incarnation, Key, Keyspace, OperationId,
    PayloadId, Slot, VersionId,
};
use basalt_engine::usage::Usage;

use super::*;
use crate::node::NodeIndex;

fn key(name: &str) -> Key {
    Key::new(Keyspace::Objects, Incarnation(7), name.as_bytes())
}

fn record() -> Record {
    Record::encode(&Fields {
        operation: OperationId(11),
        version: VersionId(11),
        kind: Kind::Data,
        class: 0,
        incarnation: Incarnation(1),
        lineage: None,
        modified_ms: 1,
        size: 0,
        etag: Etag::default(),
        form: PayloadForm::None,
        payloads: Vec::new(),
        checksums: Bytes::new(),
        metadata: Bytes::from_static(b"what the user said"),
        extension: Default::default(),
    })
}

fn shard() -> SmallShard {
    SmallShard { checksum: 99, bytes: Bytes::from_static(b"a small shard") }
}

fn buffer(fill: u8, blocks: u64) -> Buffer {
    let mut buffer = Buffer::zeroed(BlockCount(blocks));
    buffer.fill(fill);
    buffer
}

fn map() -> SetMap {
    let drives = [1, 2].map(|id| Member { drive: DriveId(id), voting: id == 1 }).to_vec();
    SetMap { epoch: Epoch(4), generation: 0, drives }
}

const SLOT: Slot = Slot { generation: 1, sequence: 3 };
const BALLOT: Ballot = Ballot { round: 2, proposer: 0xdead_beef };
const BASE: Certificate = Certificate { slot: SLOT, operation: OperationId(1 << 100) };

/// One of each kind.
pub(in crate::wire) fn requests() -> Vec<Request> {
    let epoch = Epoch(4);
    let payload = PayloadId(u128::MAX - 1);
    let operation = OperationId(12);
    let list = |after| ListRequest {
        prefix: key("a/"),
        after,
        delimiter: Some(Bytes::from_static(b"/")),
        markers: true,
        forwarded: true,
        limit: 1000,
    };
    let (slot, ballot, record) = (SLOT, BALLOT, record());
    vec![
        Request::Digest { key: key("a"), payload: true },
        Request::Prepare { epoch, key: key(""), slot, ballot, base: Some(BASE) },
        Request::Accept {
            epoch,
            key: key("a"),
            slot,
            ballot,
            base: None,
            record: record.clone(),
            copy: Some(shard()),
            fresh: true,
        },
        Request::Learn { epoch, key: key("a"), slot, record, copy: None },
        Request::Certify { key: key("a"), certificate: BASE, settled: true, listed: vec![payload] },
        Request::Abandon { epoch, key: key("a"), slot, ballot },
        Request::StageOpen { payload, key: key("a"), operation, length_blocks: 900 },
        Request::StageWrite { payload, run: 2, buffer: SharedBuffer::from(buffer(3, 5)) },
        Request::StageSeal { payload },
        Request::StageSmall { payload, key: key("a"), operation, shard: shard() },
        Request::Discard { payload },
        Request::Release { payload },
        Request::ReadRun { payload, first_block: 256, blocks: 17, keeps: true },
        Request::ReadSmall { payload },
        Request::Holds { payloads: vec![payload, PayloadId(0)] },
        Request::Keep { payloads: vec![PayloadId(0), payload] },
        Request::DoubtShard { payload, key: key("a") },
        Request::List(list(Some(ListAfter::Prefix(key("a/b/"))))),
        Request::Fingerprint(list(Some(ListAfter::Key(key("a/c"))))),
        Request::Scan { after: None, limit: 2 },
        Request::HashRange { after: Some(key("b")), limit: 6 },
        Request::Unsettled { after: Some(key("b")), limit: 3 },
        Request::Relocated { after: Some(payload), limit: 4 },
        Request::Orphans { after: None, limit: 5 },
        Request::CloseBucket { incarnation: Incarnation(8) },
        Request::ClaimClosing { incarnation: Incarnation(9), by: OperationId(10) },
        Request::ReopenBucket { incarnation: Incarnation(9), by: Some(OperationId(10)) },
        Request::InstallMap { map: map() },
        Request::Status,
        Request::Usage { after: Some(Incarnation(7)), limit: 8 },
        Request::InstallMap { map: SetMap { generation: 9, ..map() } },
        Request::Pending { after: Some(key("b")), limit: 9 },
        Request::Spent { epoch, after: Some(key("b")), limit: 10 },
        Request::Purge { epoch, keys: vec![(key("a"), slot), (key("b"), slot.next())] },
        Request::Closed { after: Some(Incarnation(7)), limit: 11 },
        Request::Trim { key: key("a"), certificate: BASE },
        Request::RecordRemovedPools(Box::new(removed_pools())),
        Request::StageLast { payload, run: 2, buffer: buffer(3, 7).into() },
        Request::StageWhole { payload, key: key("a"), operation, buffer: buffer(4, 3).into() },
        digest_with_shard(),
        Request::ReadCopy { key: key("a"), bytes_max: 9000 },
        Request::OfferReadCopy {
            key: key("a"),
            copy: read_copy(),
            reason: OfferReason::Replacement,
        },
        Request::Changes { since: Some(CURSOR), limit: 12 },
        Request::RecordSetCount { formed: 3, last_pool: 0 },
        Request::TakeTurn { key: key("a"), ticket: 13, may_share: false },
        Request::EndTurn { key: key("a"), ticket: 13, committed: None },
        Request::ReadRun { payload, first_block: 256, blocks: 17, keeps: false },
        Request::TakeTurn { key: key("a"), ticket: 13, may_share: true },
        Request::EndTurn { key: key("a"), ticket: 13, committed: Some(GRANT) },
        Request::OfferReadCopy { key: key("a"), copy: read_copy(), reason: OfferReason::Training },
        Request::KeepReadCopy { key: key("a"), payload },
    ]
}

const GRANT: Grant = Grant { queue: 14, arrivals: 15 };
const CURSOR: ChangeCursor = ChangeCursor { log: 5, position: 6 };

fn read_copy() -> ReadCopy {
    ReadCopy::new(PayloadId(3), Bytes::from_static(b"a whole payload"))
}

fn digest_with_shard() -> Request {
    Request::DigestWithShard {
        key: key("a"),
        payload: true,
        shard_bytes_max: 9000,
        if_cached: false,
    }
}

fn removed_pools() -> RemovedPools {
    RemovedPools::default().with(2..5).expect("the list is empty")
}

/// One of each kind, and of each reason to refuse or to fail.
pub(in crate::wire) fn replies() -> Vec<Reply> {
    let state = SlotDigest {
        slot: SLOT,
        promised: BALLOT,
        accepted: Some((BALLOT, record())),
        certified: true,
        settled: false,
        has_shards: true,
    };
    let digest = || Digest {
        slots: [state.clone()].into(),
        copy: Some(shard()),
        generation: 3,
        epoch: Epoch(4),
    };
    let refused = |refusal| Reply::Refused { refusal, digest: Box::default() };
    let next = Some(ListAfter::Key(key("z")));
    let fingerprint = || PageFingerprint { epoch: Epoch(4), hash: 5, next: next.clone() };
    let listed = ListedSlot { slot: SLOT, certified: true, accepted: Some(record()) };
    let entry =
        ListEntry { key: key("a/b"), group_bytes: Some(11), slots: [listed].into_iter().collect() };
    let scanned =
        ScanEntry { key: key("a"), slot: SLOT, certified: true, settled: true, has_shards: false };
    let orphan = Orphan {
        payload: PayloadId(5),
        key: key("a"),
        operation: OperationId(6),
        predates_restart: true,
        sealed: false,
        idle: Duration::from_millis(1234),
    };
    let status = DriveStatus {
        drive: DriveId(1),
        map: map(),
        capacity_bytes: 1,
        free_bytes: 2,
        keys: 3,
        unsettled: 4,
        journal_used_bytes: 0,
        unreadable_pages: 5,
        is_torn: false,
        is_comparing: false,
        is_live_copy: false,
        is_provisional: false,
        payload_bytes: 6,
        scrubbed_bytes: 7,
        corrupt: 8,
    };
    let usage = Usage { objects: 1, versions: 2, markers: 3, bytes: 4 };
    vec![
        Reply::Digest(digest()),
        Reply::Promised { accepted: Some((BALLOT, record())), copy: None },
        Reply::Accepted { has_shards: true },
        Reply::Refused { refusal: Refusal::Promised(BALLOT), digest: Box::new(digest()) },
        refused(Refusal::Taken),
        refused(Refusal::Passed(SLOT, record())),
        refused(Refusal::BaseUnknown),
        refused(Refusal::OldEpoch(Box::new(map()))),
        refused(Refusal::NewEpoch(Epoch(9))),
        refused(Refusal::BucketClosing),
        refused(Refusal::Full),
        Reply::Done,
        Reply::Small(shard()),
        Reply::Holds(vec![true, false]),
        Reply::Listed(ListPage { entries: vec![entry], fingerprint: fingerprint() }),
        Reply::Fingerprint(fingerprint()),
        Reply::Scanned { entries: vec![scanned], more: true },
        Reply::RangeHash(RangeHash { hash: 7, is_settled: true, next: Some(key("c")) }),
        Reply::Orphans { entries: vec![orphan], more: false },
        Reply::Status(Box::new(status)),
        Reply::Usage { buckets: vec![(Incarnation(7), usage)], more: true },
        Reply::Closed(vec![Incarnation(7)]),
        Reply::NotCached,
        Reply::Queued,
        Reply::Granted(GRANT),
        Reply::Replaced,
        Reply::ReadCopy(ReadCopyState::Absent),
        Reply::ReadCopy(ReadCopyState::Wanted),
        Reply::ReadCopy(ReadCopyState::Present),
        Reply::ReadCopy(ReadCopyState::Attached(read_copy())),
        Reply::Changes(Changes { cursor: CURSOR, ranges: Some(vec![key("a/")]) }),
        Reply::Failed(Error::Full { free_bytes: 1, capacity_bytes: 2 }),
        Reply::Failed(Error::PayloadMissing { payload: PayloadId(3) }),
        Reply::Failed(Error::FlushFailed { errno: 5 }),
    ]
}

/// Packs, receives the payload into buffers, and opens.
fn through_ask(requests: Vec<(DriveIndex, Request)>) -> Result<RequestBatch, Malformed> {
    let packed = pack_requests(VERSION, 77, SetIndex(3), requests);
    let arrived = ReceivedRequests::check(packed.body, length(&packed.payload))?;
    arrived.open(received(arrived.segments(), &packed.payload))
}

fn through_answers(answers: Vec<(u32, DriveIndex, Reply)>) -> Vec<(u32, DriveIndex, Reply)> {
    let packed = pack_answers(answers);
    let arrived = ReceivedReplies::check(packed.body, length(&packed.payload)).expect("sound");
    arrived.open(received(arrived.segments(), &packed.payload)).expect("sound")
}

fn length(payload: &[Bytes]) -> usize {
    payload.iter().map(Bytes::len).sum()
}

fn received(segments: &[BlockCount], payload: &[Bytes]) -> Vec<Buffer> {
    assert_eq!(segments.len(), payload.len());
    let receive = |(length, sent): (&BlockCount, &Bytes)| {
        let mut buffer = Buffer::zeroed(*length);
        buffer.copy_from_slice(sent);
        buffer
    };
    segments.iter().zip(payload).map(receive).collect()
}

#[test]
fn every_request_arrives_as_it_was_sent() {
    // There are more requests than fit in one batch, so each is sent alone.
    for request in requests() {
        let sent = format!("{request:?}");
        let asked = through_ask(vec![(DriveIndex(5), request)]).expect("sound");
        assert_eq!((asked.ticket, asked.set), (77, SetIndex(3)));
        let (drive, request) = &asked.requests[0];
        assert_eq!((format!("{request:?}"), *drive), (sent, DriveIndex(5)));
    }
}

#[test]
fn equal_requests_of_a_batch_are_sent_once_unless_the_peer_is_older() {
    for request in requests() {
        let batch = || Vec::from_iter((0..4).map(|drive| (DriveIndex(drive), request.clone())));
        let arrived = through_ask(batch()).expect("sound").requests;
        assert_eq!(format!("{arrived:?}"), format!("{:?}", batch()));
        let bytes = |version| pack_requests(version, 1, SetIndex(0), batch()).body.len();
        if matches!(request, Request::Accept { .. } | Request::Digest { .. }) {
            assert!(bytes(VERSION) < bytes(VERSION_SHARED_FRAMES - 1), "{request:?}");
        }
    }
}

#[test]
fn batches_that_share_a_frame_arrive_as_they_were_sent() {
    let batches = || {
        let batches = requests().into_iter().map(|request| vec![(DriveIndex(2), request)]);
        let shared = batches.filter(|requests| may_share_frame(VERSION, requests)).zip(0..);
        Vec::from_iter(shared.map(|(requests, ticket)| RequestBatch {
            ticket,
            set: SetIndex(3),
            requests,
            may_wait: ticket % 2 == 0,
        }))
    };
    let texts = |batches: Vec<RequestBatch>| {
        Vec::from_iter(
            batches
                .iter()
                .map(|it| format!("{:?}", (it.ticket, it.set, &it.requests, it.may_wait))),
        )
    };
    let arrived = open_batches(pack_batches(VERSION, batches()).body).expect("sound");
    assert!(arrived.len() >= 9);
    assert!(arrived.iter().all(|it| !may_share_frame(VERSION_SHARED_FRAMES - 1, &it.requests)));
    assert_eq!(texts(arrived), texts(batches()));
}

#[test]
fn keys_and_records_keep_no_body_in_memory() {
    let (epoch, slot) = (Epoch(1), Slot::first(0));
    let learn = Request::Learn { epoch, key: key("a"), slot, record: record(), copy: None };
    let packed = pack_requests(VERSION, 77, SetIndex(3), vec![(DriveIndex(0), learn)]);
    let arrived = ReceivedRequests::check(packed.body, 0).expect("sound");
    let asked = arrived.open(Vec::new()).expect("sound");
    let Request::Learn { key, record, .. } = &asked.requests[0].1 else { panic!("another one") };
    for kept in [key.as_bytes(), record.bytes()] {
        assert!(!arrived.body.as_ptr_range().contains(&kept.as_ptr()));
    }
}

#[test]
fn every_reply_arrives_as_it_was_sent() {
    let answers =
        |()| replies().into_iter().zip(0..).map(|(reply, n)| (n, DriveIndex(n as u8), reply));
    let sent: Vec<String> = answers(()).map(|answer| format!("{answer:?}")).collect();
    let arrived = through_answers(answers(()).collect());
    let arrived: Vec<String> = arrived.iter().map(|answer| format!("{answer:?}")).collect();
    assert_eq!(sent, arrived);
}

/// Errors whose text is not sent, so that only their kind and numbers arrive.
pub(in crate::wire) fn errors_in_words() -> [Error; 4] {
    [
        Error::Io { operation: "read", at: BlockIndex(3), errno: 5 },
        Error::Corrupt { what: "block", at: BlockIndex(4) },
        Error::Limit { what: "runs", limit: 4 },
        Error::Unavailable { reason: "test" },
    ]
}

#[test]
fn an_error_keeps_its_class_on_the_wire() {
    for error in errors_in_words() {
        let class = error.class();
        let arrived = through_answers(vec![(1, DriveIndex(0), Reply::Failed(error))]);
        let Reply::Failed(error) = &arrived[0].2 else { panic!("another reply") };
        assert_eq!(error.class(), class);
    }
}

#[test]
fn payload_goes_to_the_request_and_the_reply_that_it_belongs_to() {
    let write = |drive, fill, blocks| {
        let buffer = SharedBuffer::from(buffer(fill, blocks));
        (DriveIndex(drive), Request::StageWrite { payload: PayloadId(1), run: 0, buffer })
    };
    let seal = (DriveIndex(1), Request::StageSeal { payload: PayloadId(1) });
    let asked = through_ask(vec![write(0, 10, 2), seal, write(2, 12, 1)]).expect("sound");
    let bytes = asked.requests.iter().filter_map(|(drive, request)| match request {
        Request::StageWrite { buffer, .. } => Some((drive.0, buffer.len(), buffer[0])),
        _ => None,
    });
    assert_eq!(bytes.collect::<Vec<_>>(), [(0, 8192, 10), (2, 4096, 12)]);

    // A drive reads more than was requested, but only the data blocks are sent.
    let mut read = buffer(1, 4);
    read[2 * 4096..].fill(2);
    let run =
        RunRead { buffer: read, data_start_blocks: 2, checksums: Box::new([8, 9]), crcs: None };
    let arrived = through_answers(vec![(1, DriveIndex(0), Reply::Run(run))]);
    let Reply::Run(run) = &arrived[0].2 else { panic!("another reply") };
    assert_eq!((run.data_start_blocks, &*run.checksums), (0, &[8, 9][..]));
    assert!(run.buffer.len() == 8192 && run.buffer.iter().all(|byte| *byte == 2));
}

/// One of each kind.
pub(in crate::wire) fn calls() -> [Call; 15] {
    let (ticket, deployment, first) = (1 << 90, DeploymentId(3), SetIndex(700));
    let format = Call::Format { ticket, deployment, founded_sets: 600, first, maps: vec![map()] };
    let mark = Call::Mark { ticket, deployment, first };
    let wanted =
        TraceStreamFilter { s3: true, internal: false, only_failed: true, nanos_min: 1 << 33 };
    let traces = Call::Tell { topic: Topic::Traces(wanted), after: 1 << 50 };
    let log = Call::Tell { topic: Topic::Log, after: 7 };
    let events = Call::Tell {
        topic: Topic::Events(EventStreamFilter { kinds: 5, bucket: Some(1 << 60) }),
        after: 9,
    };
    let (end, freeze) = (Call::End { restarts: true }, Call::Freeze { is_frozen: true });
    [
        Call::Identify { ticket },
        format,
        mark,
        Call::Describe,
        end,
        traces,
        log,
        freeze,
        events,
        Call::Minio(minio_message()),
        Call::Positions,
        Call::Report { name: "activity".to_owned() },
        Call::Rebuild(rebuild_job()),
        Call::Pools,
        Call::Move(rebuild_job().key),
    ]
}

fn rebuild_job() -> super::call::RebuildJob {
    let layout = basalt_engine::record::Layout {
        payload: PayloadId(1 << 100),
        bytes: 5 << 30,
        codec: 1,
        data_shards: 12,
        parity_shards: 4,
        unit_bytes: 1 << 16,
        original_bytes: 0,
        set: 700,
        part: 9,
        order: std::array::from_fn(|shard| 15 - shard as u8),
    };
    let drives = [0, 15].map(DriveIndex).into_iter().collect();
    super::call::RebuildJob { key: key("a"), operation: OperationId(1 << 90), layout, drives }
}

fn minio_message() -> super::MinioMessage {
    super::MinioMessage { head: Bytes::from_static(b"{}"), data: Bytes::from_static(&[1, 2, 3]) }
}

/// One of each kind.
pub(in crate::wire) fn call_answers() -> [CallAnswer; 12] {
    let standings = [
        PositionState::Blank,
        PositionState::Unusable("it is a foreign directory".to_owned()),
        PositionState::Drive {
            drive: DriveId(4),
            deployment: DeploymentId(3),
            set: SetIndex(1),
            position: DriveIndex(2),
            sets: SetCount::new(1, 300),
            forming: true,
            is_confirmed: false,
            map: map(),
        },
    ];
    let position_report = |(state, n): (PositionState, u8)| PositionReport {
        set: SetIndex(0),
        position: DriveIndex(n),
        state,
    };
    let reports: Vec<_> = standings.into_iter().zip(0..).map(position_report).collect();
    let mut after_removal = reports.clone();
    if let PositionState::Drive { sets, .. } = &mut after_removal[2].state {
        sets.removed = removed_pools();
    }
    let mut after_addition = after_removal.clone();
    if let PositionState::Drive { is_confirmed, sets, .. } = &mut after_addition[2].state {
        (*is_confirmed, sets.last_pool) = (true, 1 << 60);
    }
    let description = CallAnswer::Description(Description {
        version: "0.1.0".to_owned(),
        up_seconds: 1 << 40,
        connected: vec![NodeIndex(0), NodeIndex(700)],
    });
    let refused = CallAnswer::Refused("no".to_owned());
    let stream_batch =
        CallAnswer::StreamBatch(StreamBatch { until: 1 << 51, lines: "{}\n{}\n".to_owned() });
    [
        CallAnswer::PositionReports(reports),
        CallAnswer::Done,
        refused,
        description,
        stream_batch,
        CallAnswer::Minio(minio_message()),
        CallAnswer::Positions(vec![super::ServedPosition {
            listed: (SetIndex(1), DriveIndex(2)),
            served: (SetIndex(3), DriveIndex(4)),
        }]),
        CallAnswer::PositionReports(after_removal),
        CallAnswer::Report("{}".to_owned()),
        CallAnswer::Rebuilt(rebuild_job().drives),
        CallAnswer::Pools(super::PoolState::Pending),
        CallAnswer::PositionReports(after_addition),
    ]
}

#[test]
fn an_older_node_gets_drive_reports_without_the_confirmation() {
    let answers = call_answers();
    let packed = pack_call_answer(super::VERSION_CONFIRMED_SETS - 1, 6, &answers[11]);
    assert_eq!(packed.body.to_vec(), pack_call_answer(VERSION, 6, &answers[7]).body.to_vec());
}

#[test]
fn calls_and_their_answers_arrive_as_they_were_sent() {
    for call in calls() {
        let packed = pack_call(5, &call);
        assert_eq!(open_call(packed.body), Ok((5, call)));
    }
    for answer in call_answers() {
        let packed = pack_call_answer(VERSION, 6, &answer);
        assert_eq!(open_call_answer(packed.body), Ok((6, answer)));
    }
}

#[test]
fn a_payload_shorter_or_longer_than_declared_is_refused() {
    let buffer = SharedBuffer::from(buffer(0, 2));
    let write = Request::StageWrite { payload: PayloadId(1), run: 0, buffer };
    let packed = pack_requests(VERSION, 1, SetIndex(0), vec![(DriveIndex(0), write)]);
    for payload_bytes in [0, 4096, 12288] {
        let mut body = Body::new();
        body.extend_from_slice(&packed.body);
        assert!(ReceivedRequests::check(body, payload_bytes).is_err(), "{payload_bytes}");
    }
}

/// The key's next writer would have no slot to write to.
#[test]
fn a_slot_with_the_highest_sequence_number_is_refused() {
    let learn = |sequence| {
        let (epoch, slot) = (Epoch(4), Slot { sequence, ..SLOT });
        Request::Learn { epoch, key: key("a"), slot, record: record(), copy: None }
    };
    assert!(through_ask(vec![(DriveIndex(0), learn(u32::MAX - 1))]).is_ok());
    assert!(through_ask(vec![(DriveIndex(0), learn(u32::MAX))]).is_err());
}

/// A corrupted body must be decoded or rejected, and never cause a panic.
#[test]
fn corrupted_bodies_never_cause_a_panic() {
    let mut seed = 1u64;
    let mut draw = |below: usize| {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (seed >> 33) as usize % below
    };
    let bodies: Vec<Body> = requests()
        .into_iter()
        .map(|request| pack_requests(VERSION, 1, SetIndex(0), vec![(DriveIndex(0), request)]).body)
        .chain(replies().into_iter().map(|r| pack_answers(vec![(1, DriveIndex(0), r)]).body))
        .collect();
    for round in 0..40_000 {
        let original = &bodies[round % bodies.len()];
        let changed = || {
            let mut body = Body::new();
            body.extend_from_slice(original);
            body
        };
        let mut body = changed();
        for _ in 0..1 + draw(4) {
            let at = draw(body.len());
            body[at] = draw(256) as u8;
        }
        let mut same = Body::new();
        same.extend_from_slice(&body);
        let blocks = if body[0] & 1 == 0 { 0 } else { 5 * 4096 };
        let buffers =
            |segments: &[BlockCount]| segments.iter().map(|n| Buffer::zeroed(*n)).collect();
        if let Ok(arrived) = ReceivedRequests::check(body, blocks) {
            let _ = arrived.open(buffers(arrived.segments()));
        }
        if let Ok(arrived) = ReceivedReplies::check(same, blocks) {
            let _ = arrived.open(buffers(arrived.segments()));
        }
    }
}

/// Requests that a version added are translated into ones that older nodes understand.
#[test]
fn requests_are_translated_for_earlier_releases() {
    let (incarnation, by) = (Incarnation(9), OperationId(10));
    let heard = |version, request| {
        let packed = pack_requests(version, 1, SetIndex(0), vec![(DriveIndex(0), request)]);
        let arrived = ReceivedRequests::check(packed.body, 0).expect("well formed");
        arrived.open(Vec::new()).expect("well formed").requests.remove(0).1
    };
    let claim = Request::ClaimClosing { incarnation, by };
    assert!(matches!(heard(2, claim.clone()), Request::Status));
    assert!(matches!(heard(3, claim), Request::ClaimClosing { by: OperationId(10), .. }));
    let usage = Request::Usage { after: None, limit: 1 };
    assert!(matches!(heard(4, usage.clone()), Request::Status));
    assert!(matches!(heard(5, usage), Request::Usage { after: None, limit: 1 }));
    assert!(matches!(heard(10, digest_with_shard()), Request::Digest { payload: true, .. }));
    let offer = Request::OfferReadCopy {
        key: key("a"),
        copy: read_copy(),
        reason: OfferReason::Replacement,
    };
    let changes = Request::Changes { since: None, limit: 1 };
    for request in [Request::ReadCopy { key: key("a"), bytes_max: 0 }, offer, changes] {
        assert!(matches!(heard(10, request), Request::Holds { payloads } if payloads.is_empty()));
    }
    let (key, ticket) = (key("a"), 1);
    let offer = Request::OfferReadCopy {
        key: key.clone(),
        copy: read_copy(),
        reason: OfferReason::Training,
    };
    assert!(matches!(
        heard(15, offer),
        Request::OfferReadCopy { reason: OfferReason::Replacement, .. }
    ));
    let keep = Request::KeepReadCopy { key: key.clone(), payload: PayloadId(1) };
    assert!(matches!(heard(15, keep), Request::Holds { payloads } if payloads.is_empty()));
    let take = Request::TakeTurn { key: key.clone(), ticket, may_share: true };
    assert!(matches!(heard(15, take), Request::TakeTurn { may_share: false, .. }));
    let end = Request::EndTurn { key, ticket, committed: Some(GRANT) };
    assert!(matches!(heard(15, end), Request::EndTurn { committed: None, .. }));
    let list = Request::List(ListRequest {
        prefix: Key::new(Keyspace::System, Incarnation::ANY, b"policy"),
        after: None,
        delimiter: None,
        markers: false,
        forwarded: false,
        limit: 1,
    });
    assert!(matches!(heard(10, list.clone()), Request::Status));
    assert!(matches!(heard(11, list), Request::List(_)));
    let reopen = Request::ReopenBucket { incarnation, by: Some(by) };
    assert!(matches!(heard(2, reopen.clone()), Request::ReopenBucket { by: None, .. }));
    assert!(matches!(heard(3, reopen), Request::ReopenBucket { by: Some(OperationId(10)), .. }));
}
