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
mod reply;
mod request;

use basalt_engine::buffer::Buffer;
use basalt_engine::level::FeatureLevel;
use basalt_engine::units::{BlockCount, DriveIndex, SET_DRIVES_MAX, SetIndex};
use bytes::Bytes;
use rkyv::rancor;
use rkyv::util::AlignedVec;

pub use call::{
    Call, CallAnswer, Description, EventStreamFilter, MinioMessage, PoolState, PositionReport,
    PositionState, ServedPosition, StreamBatch, Topic, TraceStreamFilter,
};

use super::Malformed;
use basalt_engine::request::{Reply, Request};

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
/// say whether an added set is confirmed.
pub const VERSION: u8 = 15;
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
pub const VERSION_OLDEST: u8 = FeatureLevel::Initial.message_version();
const _: () = assert!(FeatureLevel::NEWEST.message_version() <= VERSION);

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
    let count = requests.len();
    assert!((1..=SET_DRIVES_MAX).contains(&count), "an ask of {count} requests would be refused");
    let mut payload = Vec::new();
    let requests = requests
        .into_iter()
        .map(|(drive, request)| (drive.0, request::Request::pack(version, request, &mut payload)))
        .collect();
    EncodedMessage { body: archive(&Ask { ticket, set: set.0, requests }), payload }
}

pub fn pack_answers(answers: Vec<(u32, DriveIndex, Reply)>) -> EncodedMessage {
    let mut payload = Vec::new();
    let answers = answers
        .into_iter()
        .map(|(ticket, drive, reply)| {
            let reply = reply::Reply::pack(reply, &mut payload);
            Answer { ticket, drive: drive.0, reply }
        })
        .collect();
    EncodedMessage { body: archive(&Answers { answers }), payload }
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

/// A received and validated reply batch whose payload is still to be read.
pub struct ReceivedReplies {
    body: Bytes,
    segments: Vec<BlockCount>,
}

/// A decoded request batch.
pub struct RequestBatch {
    pub ticket: u32,
    pub set: SetIndex,
    pub requests: Vec<(DriveIndex, Request)>,
}

impl ReceivedRequests {
    pub fn check(body: Body, payload_bytes: usize) -> Result<Self, Malformed> {
        let body = Bytes::from_owner(body);
        let ask = access::<ArchivedAsk>(&body)?;
        if ask.requests.is_empty() || ask.requests.len() > SET_DRIVES_MAX {
            return Err(Malformed("invalid request count in a batch"));
        }
        let lengths = ask.requests.iter().filter_map(|request| request.1.payload_blocks());
        let segments = segments(lengths, payload_bytes)?;
        Ok(Self { body, segments })
    }

    /// The lengths of the buffers that the payload is received into, in order.
    pub fn segments(&self) -> &[BlockCount] {
        &self.segments
    }

    pub fn open(&self, payload: Vec<Buffer>) -> Result<RequestBatch, Malformed> {
        let ask = access::<ArchivedAsk>(&self.body)?;
        let mut payload = payload.into_iter();
        let requests = ask
            .requests
            .iter()
            .map(|each| Ok((DriveIndex(each.0), each.1.open(&self.body, &mut payload)?)))
            .collect::<Result<_, Malformed>>()?;
        let set = SetIndex(ask.set.to_native());
        Ok(RequestBatch { ticket: ask.ticket.to_native(), set, requests })
    }
}

impl ReceivedReplies {
    pub fn check(body: Body, payload_bytes: usize) -> Result<Self, Malformed> {
        let body = Bytes::from_owner(body);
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
        answers
            .answers
            .iter()
            .map(|answer| {
                let reply = answer.reply.open(&self.body, &mut payload)?;
                Ok((answer.ticket.to_native(), DriveIndex(answer.drive), reply))
            })
            .collect()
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

fn archive(
    value: &impl for<'a> rkyv::Serialize<
        rkyv::api::high::HighSerializer<
            AlignedVec,
            rkyv::ser::allocator::ArenaHandle<'a>,
            rancor::Error,
        >,
    >,
) -> Body {
    rkyv::to_bytes(value).expect("memory is the only thing that packing needs")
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
