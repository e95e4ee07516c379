//! One authenticated connection between two nodes: frame I/O and heartbeats. The caller interprets
//! the frames.
//!
//! Outgoing frames are queued, and one task writes them with as few system calls as possible.
//! Queued replies share a frame, and so do small requests. A message with a deadline leaves with the
//! next write, and causes one itself only then. [`heartbeats`] decides when a silent connection is
//! closed.
//!
//! Payload is sent from and received into drive buffers, and each side reads it at most once. A
//! frame's checksum is combined from its block CRCs, which the writer already has and the reader
//! passes on.
//!
//! Flow control bounds the queue: the client keeps its unanswered requests within the credit (in
//! bytes) that the handshake grants, and each request gets at most one reply.

pub mod heartbeats;

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::io::{self, IoSlice};
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::Duration;

use basalt_engine::buffer::Buffer;
use basalt_engine::checksum::{Crc64, RunChecksums, block_crcs, crc64};
use basalt_engine::request::Reply;
use basalt_engine::seam::{Moment, Runtime, WallMs};
use basalt_engine::units::{BLOCK_BYTES, BlockCount, DriveIndex};
use bytes::Bytes;
use futures_util::future::{Either, select};

use crate::node::NodeIndex;
use crate::reply_backlog::ReplyBacklog;
use crate::wire::Malformed;
use crate::wire::frame::{HEADER_BYTES, Header, Kind};
use crate::wire::message::{
    self, Body, Call, CallAnswer, EncodedMessage, ReceivedReplies, ReceivedRequests, RequestBatch,
};
use heartbeats::{
    Action, Heartbeats, KEEPALIVE_INTERVAL, SERVER_CHECK_INTERVAL, SILENCE_MAX, Side,
};

/// The size of the read-ahead buffer.
const INCOMING_BYTES: usize = 64 << 10;
/// The read-ahead, in bytes, after a frame with payload. It is small so that the next frame's
/// payload is read directly into its buffers.
const BETWEEN_PAYLOADS_BYTES: usize = 2 << 10;
/// The most replies in one frame. A frame is also full once its replies reach [`ANSWERS_BYTES`].
const ANSWERS_MAX: usize = 64;
const ANSWERS_BYTES: usize = 4 << 20;
/// The most request batches in one frame.
const ASKS_MAX: usize = 64;
/// How long a message that nobody waits for is kept back.
pub(crate) const UNAWAITED_DELAY: Duration = Duration::from_millis(10);
/// No more frames are added to a write once it has this many bytes.
const WRITE_BYTES: usize = 4 << 20;

thread_local! {
    static FRAMES: Cell<u64> = const { Cell::new(0) };
    static HEARTBEATS: Cell<u64> = const { Cell::new(0) };
    static SENT: Cell<u64> = const { Cell::new(0) };
    static RECEIVED: Cell<u64> = const { Cell::new(0) };
}

/// Frames that this core has sent to other nodes, excluding heartbeats and beacons.
pub fn frames_sent() -> u64 {
    FRAMES.get()
}

/// The heartbeats and beacons that this core has sent.
pub fn heartbeats_sent() -> u64 {
    HEARTBEATS.get()
}

/// The bytes that this core has sent in frames of any kind, excluding TLS overhead.
pub fn bytes_sent() -> u64 {
    SENT.get()
}

pub fn bytes_received() -> u64 {
    RECEIVED.get()
}

/// A byte stream. One task reads while another writes.
pub trait Stream: 'static {
    /// Reads into the start of `buffer` and returns the byte count; 0 means end of stream.
    fn read(&self, buffer: &mut [u8]) -> impl Future<Output = io::Result<usize>>;
    /// Writes a prefix of the slices and returns the byte count.
    fn write(&self, slices: &[IoSlice<'_>]) -> impl Future<Output = io::Result<usize>>;
}

/// Fills `buffer`, or fails if the stream ends first.
pub async fn read_exact(stream: &impl Stream, mut buffer: &mut [u8]) -> io::Result<()> {
    while !buffer.is_empty() {
        match stream.read(buffer).await? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            count => buffer = &mut buffer[count..],
        }
    }
    Ok(())
}

pub(crate) async fn write_all(stream: &impl Stream, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        match stream.write(&[IoSlice::new(bytes)]).await? {
            0 => return Err(io::ErrorKind::WriteZero.into()),
            count => bytes = &bytes[count..],
        }
    }
    Ok(())
}

/// Why a connection ended.
#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("the peer sent a malformed message: {0}")]
    Malformed(#[from] Malformed),
    #[error("the peer sent nothing for {} s", SILENCE_MAX.as_secs())]
    Silent,
}

/// A received frame.
pub enum Frame {
    Asks(Vec<RequestBatch>),
    Answers(Vec<(u32, DriveIndex, Reply)>),
    Call(u32, Call),
    CallAnswer(u32, CallAnswer),
    Beacon { has_changed: bool, time: Option<WallMs> },
}

fn open_beacon(body: &[u8], version: u8) -> Option<Frame> {
    let [flag @ (0 | 1), rest @ ..] = body else { return None };
    let time = match version {
        message::VERSION_BEACON_TIME.. => Some(WallMs(u64::from_le_bytes(rest.try_into().ok()?))),
        message::VERSION_BEACONS.. if rest.is_empty() => None,
        _ => return None,
    };
    Some(Frame::Beacon { has_changed: *flag == 1, time })
}

/// The sending handle of a connection. Clones share its queue.
pub struct Link<R: Runtime> {
    shared: Rc<Shared<R>>,
}

impl<R: Runtime> Clone for Link<R> {
    fn clone(&self) -> Self {
        Self { shared: self.shared.clone() }
    }
}

struct Shared<R> {
    runtime: R,
    version: u8,
    outgoing: RefCell<VecDeque<Outgoing>>,
    /// When each [`Reply::Run`] in `outgoing` was queued.
    runs_queued: RefCell<VecDeque<Moment>>,
    backlog: OnceCell<(ReplyBacklog, NodeIndex)>,
    /// When `outgoing` has to be written.
    due: Cell<Due>,
    writer: Cell<Option<Waker>>,
    /// Whether [`Link::run`] has ended, after which nothing is sent.
    ended: Cell<bool>,
    side: Side,
    heartbeats: RefCell<Heartbeats>,
    /// Whether a heartbeat check has found the other side silent for too long.
    is_silent: Cell<bool>,
    /// Whether a request or call has been partly received.
    is_receiving: Cell<bool>,
    /// Whether any part of a request or call has arrived since the last heartbeat check.
    has_requests: Cell<bool>,
    is_writing: Cell<bool>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Due {
    Now,
    At(Moment),
    Never,
}

enum Outgoing {
    Ask(RequestBatch),
    Frame(Kind, EncodedMessage),
    Answer(u32, DriveIndex, Reply),
}

impl<R: Runtime> Link<R> {
    /// `version` is the message version negotiated in the handshake.
    pub fn new(runtime: R, side: Side, version: u8) -> Self {
        let now = runtime.now();
        let shared = Shared {
            runtime,
            version,
            outgoing: RefCell::default(),
            runs_queued: RefCell::default(),
            backlog: OnceCell::new(),
            due: Cell::new(Due::Never),
            writer: Cell::new(None),
            ended: Cell::new(false),
            side,
            heartbeats: RefCell::new(Heartbeats::new(side, version, now)),
            is_silent: Cell::new(false),
            is_receiving: Cell::new(false),
            has_requests: Cell::new(false),
            is_writing: Cell::new(false),
        };
        Self { shared: Rc::new(shared) }
    }

    /// Reports how long the shards for `peer` wait in this connection's queue.
    pub(crate) fn report_to(&self, backlog: ReplyBacklog, peer: NodeIndex) {
        self.shared.backlog.get_or_init(|| (backlog, peer));
    }

    /// The negotiated protocol version.
    pub fn version(&self) -> u8 {
        self.shared.version
    }

    /// Queues a frame. Nothing is sent any more once [`Self::run`] has ended.
    pub fn send(&self, kind: Kind, packed: EncodedMessage) {
        self.queue(Outgoing::Frame(kind, packed), None);
    }

    /// Queues an answer, which may wait for others until `deadline`.
    pub fn answer(&self, ticket: u32, drive: DriveIndex, reply: Reply, deadline: Option<Moment>) {
        self.queue(Outgoing::Answer(ticket, drive, reply), deadline);
    }

    /// Queues a client's requests, and starts to measure silence.
    pub fn ask(&self, batch: RequestBatch) {
        self.begin_waiting();
        let version = self.shared.version;
        if message::may_share_frame(version, &batch.requests) {
            let deadline = batch.may_wait.then(|| self.shared.runtime.now().plus(UNAWAITED_DELAY));
            self.queue(Outgoing::Ask(batch), deadline);
        } else {
            let RequestBatch { ticket, set, requests, .. } = batch;
            self.send(Kind::Ask, message::pack_requests(version, ticket, set, requests));
        }
    }

    /// Queues a client's call, and starts to measure silence.
    pub fn call(&self, number: u32, call: &Call) {
        self.begin_waiting();
        self.send(Kind::Call, message::pack_call(number, call));
    }

    fn begin_waiting(&self) {
        if !self.shared.heartbeats.borrow().is_waiting() {
            self.shared.heartbeats.borrow_mut().begin_waiting(self.shared.runtime.now());
        }
    }

    /// Queues a client's beacon, unless the negotiated version has no beacons.
    pub fn send_beacon(&self, has_changed: bool) {
        if self.shared.version >= message::VERSION_BEACONS {
            let mut body = Body::new();
            body.push(has_changed.into());
            if self.shared.version >= message::VERSION_BEACON_TIME {
                body.extend_from_slice(&self.shared.runtime.times().system.0.to_le_bytes());
            }
            self.send(Kind::Beacon, EncodedMessage { body, payload: Vec::new() });
        }
    }

    /// How long this side has waited without input, excluding time when this core was not running.
    pub fn silent_for(&self) -> Duration {
        let heartbeats = self.shared.heartbeats.borrow();
        match heartbeats.is_waiting() {
            true => heartbeats.silent_for(self.shared.runtime.now()),
            false => Duration::ZERO,
        }
    }

    /// Runs a client's heartbeat check. A client has no timer of its own, so its owner calls this
    /// every [`heartbeats::CLIENT_CHECK_INTERVAL`].
    pub fn check_client(&self, awaits_replies: bool, is_overdue: bool) {
        let (shared, now) = (&self.shared, self.shared.runtime.now());
        let action = shared.heartbeats.borrow_mut().check_client(now, awaits_replies, is_overdue);
        self.act(action);
    }

    fn act(&self, action: Action) {
        match action {
            Action::None => {}
            Action::SendHeartbeat => self.send_heartbeat(),
            Action::Close => {
                self.shared.is_silent.set(true);
                self.wake();
            }
        }
    }

    fn send_heartbeat(&self) {
        self.send(Kind::Alive, EncodedMessage { body: Body::new(), payload: Vec::new() });
    }

    #[inline]
    fn queue(&self, outgoing: Outgoing, deadline: Option<Moment>) {
        if self.shared.ended.get() {
            return;
        }
        if matches!(outgoing, Outgoing::Answer(_, _, Reply::Run(_))) {
            // Only the time after its deadline shows a backlog.
            let due = deadline.unwrap_or_else(|| self.shared.runtime.now());
            self.shared.runs_queued.borrow_mut().push_back(due);
        }
        self.shared.outgoing.borrow_mut().push_back(outgoing);
        let due = deadline.map_or(Due::Now, Due::At);
        if due < self.shared.due.get() {
            self.shared.due.set(due);
            self.wake();
        }
    }

    fn wake(&self) {
        if let Some(waker) = self.shared.writer.take() {
            waker.wake();
        }
    }

    /// Sends and receives frames until the connection ends. Passes each received frame to `take`.
    pub async fn run<S: Stream>(
        &self,
        stream: &S,
        take: impl FnMut(Frame) -> Result<(), Malformed>,
    ) -> LinkError {
        let reading = std::pin::pin!(self.read_all(stream, take));
        let writing = std::pin::pin!(self.write_all(stream));
        let watching = std::pin::pin!(self.watch());
        let moving = std::pin::pin!(select(reading, writing));
        let end = match select(moving, watching).await {
            Either::Left((Either::Left((end, _)) | Either::Right((end, _)), _)) => end,
            Either::Right((end, _)) => end,
        };
        self.shared.ended.set(true);
        self.shared.outgoing.borrow_mut().clear();
        end
    }

    async fn watch(&self) -> LinkError {
        let shared = &self.shared;
        while shared.side == Side::Server && !shared.is_silent.get() {
            self.sleep_while_idle().await;
            shared.runtime.sleep(SERVER_CHECK_INTERVAL).await;
            let (now, has_requests) = (shared.runtime.now(), shared.has_requests.take());
            let is_writing = shared.is_writing.get();
            let action = shared.heartbeats.borrow_mut().check_server(now, has_requests, is_writing);
            self.act(action);
        }
        self.until(|| shared.is_silent.get()).await;
        LinkError::Silent
    }

    async fn sleep_while_idle(&self) {
        let shared = &self.shared;
        let is_busy = || shared.has_requests.get() || shared.is_writing.get();
        if !is_busy() && !shared.heartbeats.borrow().is_waiting() {
            shared.runtime.timeout(KEEPALIVE_INTERVAL, self.until(is_busy)).await;
            shared.heartbeats.borrow_mut().resume_checks(shared.runtime.now());
        }
    }

    /// Waits for a `condition` that only the reader or the writer changes. [`Self::run`] polls this
    /// after both, so it needs to register only the writer's waker.
    async fn until(&self, condition: impl Fn() -> bool) {
        poll_fn(|context| {
            let known = self.shared.writer.take().filter(|known| known.will_wake(context.waker()));
            self.shared.writer.set(known.or_else(|| Some(context.waker().clone())));
            if condition() { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    /// Answers a client's heartbeat, unless a frame is already queued and can serve as the answer.
    fn echo_heartbeat(&self) {
        if self.shared.heartbeats.borrow().echoes() && self.shared.outgoing.borrow().is_empty() {
            self.send_heartbeat();
        }
    }

    async fn write_all<S: Stream>(&self, stream: &S) -> LinkError {
        loop {
            self.until_due().await;
            let parts = self.gather();
            self.shared.is_writing.set(true);
            if let Err(error) = self.write(stream, &parts).await {
                return LinkError::Io(error);
            }
            self.shared.is_writing.set(false);
        }
    }

    /// Waits until something has to be sent.
    async fn until_due(&self) {
        let Shared { runtime, due, .. } = &*self.shared;
        loop {
            let known = due.get();
            let changed = self.until(|| due.get() != known);
            match known {
                Due::Now => return,
                Due::Never => changed.await,
                Due::At(deadline) => {
                    if runtime.timeout(deadline.since(runtime.now()), changed).await.is_none() {
                        return;
                    }
                }
            }
        }
    }

    /// Encodes queued frames for one write, until they reach [`WRITE_BYTES`].
    fn gather(&self) -> Vec<Bytes> {
        let mut outgoing = self.shared.outgoing.borrow_mut();
        let (mut parts, mut length, mut only_beacons) = (Vec::new(), 0, true);
        while length < WRITE_BYTES {
            let (kind, packed) = match outgoing.pop_front() {
                None => break,
                Some(Outgoing::Frame(kind, packed)) => (kind, packed),
                Some(Outgoing::Ask(first)) => {
                    let batches = gather_batches(first, &mut outgoing);
                    (Kind::Asks, message::pack_batches(self.shared.version, batches))
                }
                Some(Outgoing::Answer(ticket, drive, reply)) => {
                    let answers = gather_answers((ticket, drive, reply), &mut outgoing);
                    self.note_dequeued(&answers);
                    (Kind::Answers, message::pack_answers(answers))
                }
            };
            match kind {
                Kind::Alive | Kind::Beacon => HEARTBEATS.set(HEARTBEATS.get() + 1),
                _ => FRAMES.set(FRAMES.get() + 1),
            }
            only_beacons &= kind == Kind::Beacon;
            length += push_frame(&mut parts, kind, self.shared.version, packed);
        }
        self.shared.due.set(if outgoing.is_empty() { Due::Never } else { Due::Now });
        if !only_beacons {
            self.shared.heartbeats.borrow_mut().note_sent(self.shared.runtime.now());
        }
        parts
    }

    fn note_dequeued(&self, answers: &[(u32, DriveIndex, Reply)]) {
        let runs = answers.iter().filter(|(.., reply)| matches!(reply, Reply::Run(_))).count();
        let oldest = self.shared.runs_queued.borrow_mut().drain(..runs).min();
        if let Some((queued, (backlog, peer))) = oldest.zip(self.shared.backlog.get()) {
            let now = self.shared.runtime.now();
            backlog.note(*peer, now.since(queued), now);
        }
    }

    async fn write<S: Stream>(&self, stream: &S, parts: &[Bytes]) -> io::Result<()> {
        let mut slices: Vec<IoSlice<'_>> = parts.iter().map(|part| IoSlice::new(part)).collect();
        let mut slices = &mut slices[..];
        while !slices.is_empty() {
            let written = stream.write(slices).await?;
            if written == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            SENT.set(SENT.get() + written as u64);
            IoSlice::advance_slices(&mut slices, written);
        }
        Ok(())
    }

    async fn read_all<S: Stream>(
        &self,
        stream: &S,
        mut take: impl FnMut(Frame) -> Result<(), Malformed>,
    ) -> LinkError {
        let mut incoming = Incoming::new(stream, &self.shared);
        loop {
            let frame = incoming.next_frame(self.shared.version).await;
            self.shared.is_receiving.set(false);
            let taken = match frame {
                Ok(None) => {
                    self.echo_heartbeat();
                    continue;
                }
                Ok(Some(frame)) => take(frame).map_err(LinkError::from),
                Err(end) => Err(end),
            };
            if let Err(end) = taken {
                return end;
            }
        }
    }
}

/// Collects `first` and the batches queued directly behind it, up to the limit of one frame.
fn gather_batches(first: RequestBatch, outgoing: &mut VecDeque<Outgoing>) -> Vec<RequestBatch> {
    let mut batches = vec![first];
    while batches.len() < ASKS_MAX
        && let Some(Outgoing::Ask(batch)) =
            outgoing.pop_front_if(|it| matches!(it, Outgoing::Ask(_)))
    {
        batches.push(batch);
    }
    batches
}

/// Collects `first` and the replies queued directly behind it, up to the limits of one frame.
fn gather_answers(
    first: (u32, DriveIndex, Reply),
    outgoing: &mut VecDeque<Outgoing>,
) -> Vec<(u32, DriveIndex, Reply)> {
    let mut length = message::data_bytes(&first.2);
    let mut answers = Vec::with_capacity(ANSWERS_MAX.min(1 + outgoing.len()));
    answers.push(first);
    while answers.len() < ANSWERS_MAX
        && length < ANSWERS_BYTES
        && let Some(Outgoing::Answer(ticket, drive, reply)) =
            outgoing.pop_front_if(|it| matches!(it, Outgoing::Answer(..)))
    {
        length += message::data_bytes(&reply);
        answers.push((ticket, drive, reply));
    }
    answers
}

/// Appends the parts of a frame and returns its length in bytes.
fn push_frame(parts: &mut Vec<Bytes>, kind: Kind, version: u8, packed: EncodedMessage) -> usize {
    let mut crc = Crc64::default();
    for part in &packed.payload {
        // A run (data blocks and their checksum block) already has CRCs, but only requests reuse
        // them. Data read from a drive may have bit rot, which must not look like a fault of the
        // connection.
        let sealed = if kind == Kind::Ask { sealed_run(part) } else { None };
        let unknown = if sealed.is_some() { &part[..BLOCK_BYTES] } else { part };
        let known = sealed.iter().flat_map(|run| run.crcs(0..run.blocks()));
        block_crcs(unknown).chain(known).for_each(|block| crc.add_block(block));
    }
    let payload_bytes = packed.payload.iter().map(Bytes::len).sum();
    let header = Header::of(kind, version, &packed.body, payload_bytes, crc.finish());
    let length = HEADER_BYTES + packed.body.len() + payload_bytes;
    parts.push(Bytes::copy_from_slice(&header.encode()));
    if !packed.body.is_empty() {
        parts.push(Bytes::from_owner(packed.body));
    }
    parts.extend(packed.payload);
    length
}

/// Parses the first block of `run`, if it holds the checksums of all the other blocks.
fn sealed_run(run: &[u8]) -> Option<RunChecksums<'_>> {
    let checksums = RunChecksums::parse(&run[..BLOCK_BYTES]).ok()?;
    (BlockCount(1 + checksums.blocks()).bytes() == run.len() as u64).then_some(checksums)
}

/// The buffered reading side of a connection.
struct Incoming<'a, R, S> {
    stream: &'a S,
    shared: &'a Shared<R>,
    buffer: Box<[u8]>,
    waiting: std::ops::Range<usize>,
    /// How many bytes one read may put into the buffer.
    ahead_bytes: usize,
}

impl<'a, R: Runtime, S: Stream> Incoming<'a, R, S> {
    fn new(stream: &'a S, shared: &'a Shared<R>) -> Self {
        let buffer = vec![0; INCOMING_BYTES].into_boxed_slice();
        Self { stream, shared, buffer, waiting: 0..0, ahead_bytes: INCOMING_BYTES }
    }

    /// Reads the next frame. Returns `None` for a heartbeat.
    async fn next_frame(&mut self, version: u8) -> Result<Option<Frame>, LinkError> {
        let mut header = [0; HEADER_BYTES];
        self.fill(&mut header).await?;
        let header = Header::decode(&header, version)?;
        if matches!(header.kind, Kind::Ask | Kind::Asks | Kind::Call) {
            self.shared.is_receiving.set(true);
            self.shared.has_requests.set(true);
        }
        self.ahead_bytes =
            if header.payload_bytes > 0 { BETWEEN_PAYLOADS_BYTES } else { INCOMING_BYTES };
        let mut body = Body::with_capacity(header.body_bytes as usize);
        body.resize(header.body_bytes as usize, 0);
        self.fill(&mut body).await?;
        if crc64(&body) != header.body_crc {
            return Err(Malformed("frame body checksum mismatch").into());
        }
        let payload_bytes = header.payload_bytes as usize;
        if !matches!(header.kind, Kind::Ask | Kind::Answers) && payload_bytes > 0 {
            return Err(Malformed("unexpected payload").into());
        }
        Ok(Some(match header.kind {
            Kind::Alive => return Ok(None),
            Kind::Beacon => open_beacon(&body, version).ok_or(Malformed("invalid beacon"))?,
            Kind::Ask => {
                let arrived = ReceivedRequests::check(body, payload_bytes)?;
                let (buffers, _) = self.payload(arrived.segments(), &header).await?;
                Frame::Asks(vec![arrived.open(buffers)?])
            }
            Kind::Asks => Frame::Asks(message::open_batches(body)?),
            Kind::Answers => {
                let arrived = ReceivedReplies::check(body, payload_bytes)?;
                let (buffers, crcs) = self.payload(arrived.segments(), &header).await?;
                let (mut answers, mut crcs) = (arrived.open(buffers)?, crcs.into_iter());
                for (_, _, reply) in &mut answers {
                    if let Reply::Run(run) = reply {
                        run.crcs = crcs.next();
                    }
                }
                Frame::Answers(answers)
            }
            Kind::Call => {
                let (number, call) = message::open_call(body)?;
                Frame::Call(number, call)
            }
            Kind::CallAnswer => {
                let (number, answer) = message::open_call_answer(body)?;
                Frame::CallAnswer(number, answer)
            }
        }))
    }

    /// Receives payload into buffers that a drive can write, and returns them with their block
    /// CRCs.
    async fn payload(
        &mut self,
        segments: &[BlockCount],
        header: &Header,
    ) -> Result<(Vec<Buffer>, Vec<Box<[u64]>>), LinkError> {
        let mut buffers = Vec::with_capacity(segments.len());
        let mut crcs: Vec<Box<[u64]>> = Vec::with_capacity(segments.len());
        for length in segments {
            let mut buffer = Buffer::unwritten(*length);
            self.fill(&mut buffer).await?;
            crcs.push(block_crcs(&buffer).collect());
            buffers.push(buffer);
        }
        let mut crc = Crc64::default();
        crcs.iter().flatten().for_each(|block| crc.add_block(*block));
        match crc.finish() == header.payload_crc {
            true => Ok((buffers, crcs)),
            false => Err(Malformed("frame payload checksum mismatch").into()),
        }
    }

    /// Fills `target` from the read-ahead buffer. A large remainder is read directly from the
    /// stream.
    async fn fill(&mut self, mut target: &mut [u8]) -> Result<(), LinkError> {
        loop {
            let ready = self.waiting.len().min(target.len());
            let (front, rest) = target.split_at_mut(ready);
            front.copy_from_slice(&self.buffer[self.waiting.start..][..ready]);
            self.waiting.start += ready;
            target = rest;
            if target.is_empty() {
                return Ok(());
            }
            if target.len() >= self.ahead_bytes {
                let count = self.stream.read(target).await?;
                self.heard(count)?;
                target = &mut target[count..];
            } else {
                let count = self.stream.read(&mut self.buffer[..self.ahead_bytes]).await?;
                self.heard(count)?;
                self.waiting = 0..count;
            }
        }
    }

    fn heard(&self, count: usize) -> Result<(), LinkError> {
        self.shared.heartbeats.borrow_mut().note_received(self.shared.runtime.now());
        self.shared.has_requests.update(|has| has || self.shared.is_receiving.get());
        RECEIVED.set(RECEIVED.get() + count as u64);
        match count {
            0 => Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
            _ => Ok(()),
        }
    }
}
