//! The messages in frames: rkyv archives (little-endian, aligned, 32-bit relative pointers) with
//! frozen types. A later version may append variants that are no larger than the existing ones, and
//! never sends them to an older peer.
//!
//! Encoding shares keys, records and small shards with its input. Decoding shares small shards with
//! the received body, but copies keys and records, because a drive retains them and each would keep
//! a whole body in memory. Payload follows the body: each request or reply states its number of
//! blocks, in frame order.

pub mod call;
mod parts;
mod repeats;
mod reply;
mod request;

use basalt_engine::buffer::Buffer;
use basalt_engine::level::FeatureLevel;
use basalt_engine::units::{BlockCount, DriveIndex, SET_DRIVES_MAX, SetIndex};
use bytes::Bytes;
use rkyv::api::high::HighSerializer;
use rkyv::rancor;
use rkyv::ser::allocator::ArenaHandle;
use rkyv::util::AlignedVec;

pub use call::{
    Call, CallAnswer, Description, EventStreamFilter, MinioMessage, PoolState, PositionReport,
    PositionState, ServedPosition, StreamBatch, Topic, TraceStreamFilter,
};

use super::Malformed;
use basalt_engine::read_copy::ReadCopyState;
use basalt_engine::request::{Digest, ListEntry, Reply, Request};

/// The newest message version; [`VERSION_OLDEST`] is the oldest that is still supported. Nodes that
/// agree on a version also use the same quorums: since 2, three quarters of 12 and 16 drives are
/// enough at ballot 0. Since 3, a node that reopens a bucket claims its closing first. Since 4,
/// nodes exchange traces and logs. Since 5, drives report bucket usage. Since 6, maps have
/// generations. Since 7, nodes exchange events. Since 8, drives free superseded payloads while
/// their set is degraded. Since 9, nodes keep the cluster records on all sets, and cache bucket
/// policies. Since 10, nodes read MinIO's drives, remove pools and find drives on other nodes.
/// Since 11, nodes recognise erasure sets that were declared lost, and drives stage a shard in one
/// request, attach small shards to digests and keep read copies. Since 12, payloads may be
/// compressed. Since 13, drives queue the writers of contended keys. Since 14, nodes move objects to
/// another pool for each other. Since 15, beacons carry the sender's system time, and drive reports
/// say whether an added set is confirmed. Since 16, request batches share frames, the writers of
/// a contended key share commits, and buckets may be marked as training data.
pub const VERSION: u8 = 16;
/// The oldest version that a deployment accepts once it has declared an erasure set lost.
pub const VERSION_LOST_SETS: u8 = 11;
/// From this version on, a decommission waits for overflow records and MinIO's files.
pub const VERSION_OVERFLOW: u8 = 11;
/// From this version on, MinIO's versions with equal times are imported in MinIO's order.
pub const VERSION_MINIO_ORDER: u8 = 11;
/// From this version on, one request stages a shard of one run.
pub const VERSION_STAGE_WHOLE: u8 = 11;
/// From this version on, a drive attaches a small shard to its digest on request.
pub const VERSION_DIGEST_WITH_SHARD: u8 = 11;
/// From this version on, drives keep read copies.
pub const VERSION_READ_COPIES: u8 = 11;
/// From this version on, nodes send beacons, and idle channels carry no heartbeats.
pub const VERSION_BEACONS: u8 = 11;
/// From this version on, drives report which key ranges have changed.
pub const VERSION_CHANGES: u8 = 11;
/// From this version on, the owner of each erasure set sweeps a share of the tier references.
pub const VERSION_SWEEP_SHARES: u8 = 11;
/// From this version on, drives list one name in every bucket.
pub const VERSION_ANY_BUCKET: u8 = 11;
/// From this version on, nodes change their list of pools one at a time.
pub const VERSION_POOL_CHANGES: u8 = 11;
/// From this version on, a shard may end before the length with which it was opened.
pub const VERSION_STAGE_LAST: u8 = 12;
/// From this version on, drives queue the writers of contended keys.
pub const VERSION_TURNS: u8 = 13;
/// From this version on, beacons carry the sender's system time.
pub const VERSION_BEACON_TIME: u8 = 15;
/// The first version whose drive reports say whether an added set is confirmed.
pub const VERSION_CONFIRMED_SETS: u8 = 15;
/// From this version on, a drive can be asked not to keep a payload after a read.
pub const VERSION_COPY_RUN: u8 = 15;
/// From this version on, a drive frees no space for the write by which a move measures latency.
pub const VERSION_PROBES: u8 = 15;
/// From this version on, request batches share frames, and a batch has equal requests only once.
pub const VERSION_SHARED_FRAMES: u8 = 16;
/// From this version on, the writers in a key's queue may share a commit.
pub const VERSION_SHARED_COMMITS: u8 = 16;
/// From this version on, drives keep the read copies of training data, and nodes keep that mark of a bucket.
pub const VERSION_TRAINING_DATA: u8 = FeatureLevel::TrainingData.message_version();
pub const VERSION_OLDEST: u8 = FeatureLevel::Initial.message_version();
const _: () = assert!(FeatureLevel::NEWEST.message_version() <= VERSION);

/// Most requests and replies are shorter, without their shards.
const MESSAGE_BYTES: usize = 512;

/// A frame's body as it is received: aligned, because it is read in place.
pub type Body = AlignedVec<16>;

/// A body and the payload that follows it.
pub struct EncodedMessage {
    pub body: Body,
    pub payload: Vec<Bytes>,
}

#[derive(rkyv::Archive, rkyv::Serialize)]
struct Ask {
    ticket: u32,
    set: u16,
    requests: Vec<(u8, request::Request)>,
}

#[derive(rkyv::Archive, rkyv::Serialize)]
struct Asks {
    /// Each with [`RequestBatch::may_wait`].
    asks: Vec<(Ask, bool)>,
}

#[derive(rkyv::Archive, rkyv::Serialize)]
struct Answers {
    answers: Vec<Answer>,
}

#[derive(rkyv::Archive, rkyv::Serialize)]
struct Answer {
    ticket: u32,
    drive: u8,
    reply: reply::Reply,
}

/// `version` is the message version negotiated with the peer.
pub fn pack_requests(
    version: u8,
    ticket: u32,
    set: SetIndex,
    requests: Vec<(DriveIndex, Request)>,
) -> EncodedMessage {
    let mut payload = Vec::new();
    let bytes = estimated_bytes(&requests);
    let ask = Ask::pack(version, (ticket, set), requests, &mut payload);
    EncodedMessage { body: archive_within(&ask, bytes), payload }
}

/// Whether these requests may share a frame with others. Shards do not: a drive that keeps one in
/// memory would keep the whole frame.
pub fn may_share_frame(version: u8, requests: &[(DriveIndex, Request)]) -> bool {
    let is_small = |(_, request): &(DriveIndex, Request)| {
        matches!(
            request,
            Request::Digest { .. }
                | Request::DigestWithShard { .. }
                | Request::Prepare { .. }
                | Request::Accept { .. }
                | Request::Certify { .. }
                | Request::ReadRun { .. }
                | Request::ReadSmall { .. }
                | Request::ReadCopy { .. }
                | Request::KeepReadCopy { .. }
        )
    };
    version >= VERSION_SHARED_FRAMES && requests.iter().all(is_small)
}

/// Encodes batches that [may share a frame](may_share_frame).
pub fn pack_batches(version: u8, batches: Vec<RequestBatch>) -> EncodedMessage {
    let mut payload = Vec::new();
    let bytes = batches.iter().map(|batch| estimated_bytes(&batch.requests)).sum();
    let pack = |RequestBatch { ticket, set, requests, may_wait }| {
        (Ask::pack(version, (ticket, set), requests, &mut payload), may_wait)
    };
    let body = archive_within(&Asks { asks: batches.into_iter().map(pack).collect() }, bytes);
    assert!(payload.is_empty(), "requests with payload have a frame of their own");
    EncodedMessage { body, payload }
}

pub fn open_batches(body: Body) -> Result<Vec<RequestBatch>, Malformed> {
    let body = Bytes::from_owner(body);
    let open = |each: &<(Ask, bool) as rkyv::Archive>::Archived| {
        Ok(RequestBatch { may_wait: each.1, ..each.0.open(&body, Vec::new())? })
    };
    access::<ArchivedAsks>(&body)?.asks.iter().map(open).collect()
}

impl Ask {
    fn pack(
        version: u8,
        (ticket, set): (u32, SetIndex),
        requests: Vec<(DriveIndex, Request)>,
        payload: &mut Vec<Bytes>,
    ) -> Self {
        let count = requests.len();
        assert!(
            (1..=SET_DRIVES_MAX).contains(&count),
            "an ask of {count} requests would be refused"
        );
        let (mut as_repeats, mut full) = ([None; SET_DRIVES_MAX], &requests[0].1);
        for (repeat, (_, request)) in as_repeats.iter_mut().zip(&requests).skip(1) {
            *repeat =
                repeats::as_repeat(full, request).filter(|_| version >= VERSION_SHARED_FRAMES);
            full = if repeat.is_some() { full } else { request };
        }
        let pack = |((drive, request), repeat): ((DriveIndex, Request), Option<bool>)| match repeat
        {
            Some(has_copy) => (drive.0, request::Request::Repeat { has_copy }),
            None => (drive.0, request::Request::pack(version, request, payload)),
        };
        let mut packed = Vec::with_capacity(count);
        packed.extend(requests.into_iter().zip(as_repeats).map(pack));
        Self { ticket, set: set.0, requests: packed }
    }
}

impl ArchivedAsk {
    fn check(&self) -> Result<(), Malformed> {
        if self.requests.is_empty() || self.requests.len() > SET_DRIVES_MAX {
            return Err(Malformed("invalid request count in a batch"));
        }
        match self.requests.iter().all(|each| usize::from(each.0) < SET_DRIVES_MAX) {
            true => Ok(()),
            false => Err(Malformed("invalid drive position")),
        }
    }

    fn open(&self, body: &Bytes, payload: Vec<Buffer>) -> Result<RequestBatch, Malformed> {
        self.check()?;
        let mut requests: Vec<(DriveIndex, Request)> = Vec::with_capacity(self.requests.len());
        let (mut payload, mut full) = (payload.into_iter(), 0);
        for each in self.requests.iter() {
            let request = match (&each.1, requests.get(full)) {
                (request::ArchivedRequest::Repeat { has_copy }, Some((_, full))) => {
                    repeats::repeated(full, *has_copy).ok_or(Malformed("invalid repeat"))?
                }
                (request, _) => {
                    full = requests.len();
                    request.open(body, &mut payload)?
                }
            };
            requests.push((DriveIndex(each.0), request));
        }
        let (ticket, set) = (self.ticket.to_native(), SetIndex(self.set.to_native()));
        Ok(RequestBatch { ticket, set, requests, may_wait: false })
    }
}

/// Room for the encoding of most batches, so that it is not moved while it grows.
fn estimated_bytes(requests: &[(DriveIndex, Request)]) -> usize {
    let bytes = |(_, request): &(DriveIndex, Request)| match request {
        Request::Accept { copy: Some(shard), .. } | Request::StageSmall { shard, .. } => {
            MESSAGE_BYTES + shard.bytes.len()
        }
        _ => MESSAGE_BYTES,
    };
    requests.iter().map(bytes).sum()
}

/// The size of the data in a reply, or 0 for kinds that are always small.
pub(crate) fn data_bytes(reply: &Reply) -> usize {
    let listed = |entry: &ListEntry| {
        let records = entry.slots.iter().filter_map(|slot| slot.accepted.as_ref());
        entry.key.as_bytes().len() + records.map(|record| record.bytes().len()).sum::<usize>()
    };
    match reply {
        Reply::Run(run) => run.buffer.len(),
        Reply::Small(shard) | Reply::Digest(Digest { copy: Some(shard), .. }) => shard.bytes.len(),
        Reply::ReadCopy(ReadCopyState::Attached(copy)) => copy.bytes.len(),
        Reply::Listed(page) => page.entries.iter().map(listed).sum(),
        _ => 0,
    }
}

pub fn pack_answers(answers: Vec<(u32, DriveIndex, Reply)>) -> EncodedMessage {
    let mut payload = Vec::new();
    let in_body = answers.iter().filter(|(.., reply)| !matches!(reply, Reply::Run(_)));
    let data: usize = in_body.map(|(.., reply)| data_bytes(reply)).sum();
    let bytes = data + answers.len() * MESSAGE_BYTES;
    let answers = answers
        .into_iter()
        .map(|(ticket, drive, reply)| {
            let reply = reply::Reply::pack(reply, &mut payload);
            Answer { ticket, drive: drive.0, reply }
        })
        .collect();
    EncodedMessage { body: archive_within(&Answers { answers }, bytes), payload }
}

/// Encodes a call with the number that identifies its answer.
pub fn pack_call(number: u32, call: &Call) -> EncodedMessage {
    EncodedMessage { body: call::pack(number, call), payload: Vec::new() }
}

pub fn pack_call_answer(version: u8, number: u32, answer: &CallAnswer) -> EncodedMessage {
    EncodedMessage { body: call::pack_answer(version, number, answer), payload: Vec::new() }
}

pub fn open_call(body: Body) -> Result<(u32, Call), Malformed> {
    call::open(&Bytes::from_owner(body))
}

pub fn open_call_answer(body: Body) -> Result<(u32, CallAnswer), Malformed> {
    call::open_answer(&Bytes::from_owner(body))
}

/// A received and validated request batch whose payload is still to be read.
pub struct ReceivedRequests {
    body: Bytes,
    segments: Vec<BlockCount>,
}

/// A received reply batch whose payload is still to be read.
pub struct ReceivedReplies {
    body: Bytes,
    segments: Vec<BlockCount>,
}

/// A decoded request batch.
pub struct RequestBatch {
    pub ticket: u32,
    pub set: SetIndex,
    pub requests: Vec<(DriveIndex, Request)>,
    /// Nobody waits for the replies, so both directions wait briefly for a frame that they can share.
    pub may_wait: bool,
}

impl ReceivedRequests {
    pub fn check(body: Body, payload_bytes: usize) -> Result<Self, Malformed> {
        let body = Bytes::from_owner(body);
        let ask = access::<ArchivedAsk>(&body)?;
        ask.check()?;
        let lengths = ask.requests.iter().filter_map(|request| request.1.payload_blocks());
        let segments = segments(lengths, payload_bytes)?;
        Ok(Self { body, segments })
    }

    /// The lengths of the buffers that the payload is received into, in order.
    pub fn segments(&self) -> &[BlockCount] {
        &self.segments
    }

    pub fn open(&self, payload: Vec<Buffer>) -> Result<RequestBatch, Malformed> {
        access::<ArchivedAsk>(&self.body)?.open(&self.body, payload)
    }
}

impl ReceivedReplies {
    pub fn check(body: Body, payload_bytes: usize) -> Result<Self, Malformed> {
        let body = Bytes::from_owner(body);
        if payload_bytes == 0 {
            // `open` validates it, and fails if a reply needs payload.
            return Ok(Self { body, segments: Vec::new() });
        }
        let answers = access::<ArchivedAnswers>(&body)?;
        let lengths = answers.answers.iter().filter_map(|answer| answer.reply.payload_blocks());
        let segments = segments(lengths, payload_bytes)?;
        Ok(Self { body, segments })
    }

    pub fn segments(&self) -> &[BlockCount] {
        &self.segments
    }

    pub fn open(&self, payload: Vec<Buffer>) -> Result<Vec<(u32, DriveIndex, Reply)>, Malformed> {
        let answers = access::<ArchivedAnswers>(&self.body)?;
        let mut payload = payload.into_iter();
        let mut opened = Vec::with_capacity(answers.answers.len());
        for answer in answers.answers.iter() {
            let reply = answer.reply.open(&self.body, &mut payload)?;
            opened.push((answer.ticket.to_native(), DriveIndex(answer.drive), reply));
        }
        Ok(opened)
    }
}

/// Checks that the payloads are as long as the frame says.
fn segments(
    lengths: impl Iterator<Item = u32>,
    payload_bytes: usize,
) -> Result<Vec<BlockCount>, Malformed> {
    let segments: Vec<_> = lengths.map(|length| BlockCount(u64::from(length))).collect();
    let all: u64 = segments.iter().map(|length| length.bytes()).sum();
    match all == payload_bytes as u64 && segments.iter().all(|length| length.0 > 0) {
        true => Ok(segments),
        false => Err(Malformed("payload length does not match the messages")),
    }
}

type Serializer<'a> = HighSerializer<Body, ArenaHandle<'a>, rancor::Error>;

fn archive(value: &impl for<'a> rkyv::Serialize<Serializer<'a>>) -> Body {
    archive_within(value, 0)
}

/// `bytes` is an estimate of the result's length.
fn archive_within(value: &impl for<'a> rkyv::Serialize<Serializer<'a>>, bytes: usize) -> Body {
    let archived = rkyv::api::high::to_bytes_in(value, Body::with_capacity(bytes));
    archived.expect("memory is the only thing that packing needs")
}

fn access<T>(body: &Bytes) -> Result<&T, Malformed>
where
    T: rkyv::Portable
        + for<'a> rkyv::bytecheck::CheckBytes<rkyv::api::high::HighValidator<'a, rancor::Failure>>,
{
    rkyv::access::<T, rancor::Failure>(body).map_err(|_| Malformed("invalid frame body"))
}

#[cfg(test)]
pub(super) mod tests;
