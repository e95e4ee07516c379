//! MD5 of many streams at once. S3's ETag is an MD5, and one stream of it is a chain that no
//! instruction set makes faster (0.7 GB/s here); the streams of several requests are independent,
//! so their blocks are hashed side by side, one stream in each lane of a vector register.
//!
//! [`Streams`] belongs to one core. Bytes are pushed without being hashed and stay where they are.
//! A caller that needs a hash calls [`Streams::turn`], which fills the other lanes with the streams
//! that have the most pending bytes: a step costs the same whether one lane is filled or all.
//! Callers should therefore hash as late as possible. [`SharedLanes`] does the same across cores.
//!
//! A stream can give the SHA-256 of its bytes too, from the same pass over them, or only that.
//!
//! Algorithm: RFC 1321; side by side as in Intel's multi-buffer papers and isa-l_crypto.

mod chains;
mod lanes;
#[cfg(target_arch = "aarch64")]
mod neon;
mod sha256;
mod shared;
mod steps;

use std::array;
use std::collections::VecDeque;

use bytes::Bytes;
use smallvec::SmallVec;

use lanes::{Kernel, LANES_MAX};
pub use shared::SharedLanes;
use steps::{BLOCK, START, State};

/// Bytes of each lane that one turn hashes: one or two milliseconds, however many lanes are filled.
pub const TURN_BYTES: usize = 1 << 20;
/// Bytes per lane that get both MD5 and SHA-256 before moving on, so that they are still cached for the second hash.
const WARM_BYTES: usize = 16 << 10;

/// The final hashes of a stream.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Hashes {
    /// `None` if the MD5 was skipped.
    pub md5: Option<[u8; 16]>,
    /// `Some` if the SHA-256 was requested.
    pub sha256: Option<[u8; 32]>,
}

/// Names one stream of [`Streams`]. Not to be used after it was finished or dropped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StreamId(usize);

/// The streams of one core.
#[derive(Default)]
pub struct Streams {
    streams: Vec<Option<Stream>>,
    free: Vec<usize>,
    kernel: Kernel,
}

/// A stream that was taken out of [`Streams`], to be hashed on any thread.
#[derive(Clone)]
pub struct DetachedStream(Stream);

impl DetachedStream {
    /// Hashes all pending bytes.
    #[must_use]
    pub fn hashed(self) -> Self {
        let mut streams = Streams::default();
        let id = streams.open();
        streams.take_back(id, self);
        while streams.pending_bytes(id) > 0 {
            streams.turn(id, 0);
        }
        streams.lend(id)
    }
}

/// One stream: its hash state and its pending bytes.
#[derive(Clone)]
struct Stream {
    state: State,
    wants_md5: bool,
    sha256: Option<sha256::State>,
    length: u64,
    /// The start of a block that the next bytes complete.
    partial: [u8; BLOCK],
    partial_bytes: usize,
    pending: VecDeque<Bytes>,
    pending_bytes: usize,
}

/// An active lane: whole blocks of one stream.
struct Lane {
    stream: usize,
    blocks: Bytes,
}

impl Streams {
    pub fn open(&mut self) -> StreamId {
        let stream = Some(Stream::new());
        match self.free.pop() {
            Some(at) => {
                self.streams[at] = stream;
                StreamId(at)
            }
            None => {
                self.streams.push(stream);
                StreamId(self.streams.len() - 1)
            }
        }
    }

    /// Makes a stream compute its SHA-256 too. The stream must still be empty.
    pub fn ask_for_sha256(&mut self, id: StreamId) {
        let stream = self.stream(id);
        assert_eq!(stream.length, 0, "it is asked before the first byte");
        stream.sha256 = Some(sha256::START);
    }

    /// Makes a stream compute only its SHA-256, which must have been requested.
    pub fn skip_md5(&mut self, id: StreamId) {
        let stream = self.stream(id);
        assert!(stream.sha256.is_some(), "a stream has at least one hash");
        stream.wants_md5 = false;
    }

    /// Drops a stream whose hash is no longer needed.
    pub fn close(&mut self, id: StreamId) {
        assert!(self.streams[id.0].take().is_some(), "a stream is closed once");
        self.free.push(id.0);
    }

    pub fn push(&mut self, id: StreamId, bytes: Bytes) {
        let stream = self.stream(id);
        stream.length += bytes.len() as u64;
        stream.pending_bytes += bytes.len();
        stream.pending.push_back(bytes);
    }

    /// Detaches a stream. No bytes may be pushed to `id` until the stream is taken back.
    pub fn lend(&mut self, id: StreamId) -> DetachedStream {
        DetachedStream(std::mem::replace(self.stream(id), Stream::new()))
    }

    pub fn take_back(&mut self, id: StreamId, lent: DetachedStream) {
        let meanwhile = std::mem::replace(self.stream(id), lent.0);
        assert_eq!(meanwhile.length, 0, "nothing is pushed to a stream that is lent");
    }

    /// Whether only one stream is open, so that no other can fill a lane.
    pub fn is_alone(&self) -> bool {
        self.streams.len() - self.free.len() == 1
    }

    /// Bytes that were pushed and not hashed.
    pub fn pending_bytes(&self, id: StreamId) -> usize {
        self.streams[id.0].as_ref().expect("an open stream").pending_bytes
    }

    /// Hashes the pending bytes of `id` until at most `left_bytes` remain. The other lanes hash the
    /// streams with the most pending bytes. Each stream advances by at most [`TURN_BYTES`].
    pub fn turn(&mut self, id: StreamId, left_bytes: usize) {
        let chosen = self.fullest(id);
        let mut lanes: Vec<Lane> =
            chosen.into_iter().filter_map(|stream| self.next_lane(stream)).collect();
        let mut room = TURN_BYTES;
        while room > 0 && self.is_wanted(id, left_bytes, &lanes) {
            room -= self.step(&mut lanes, room);
        }
        for lane in lanes {
            let stream = self.streams[lane.stream].as_mut().expect("its lane is at work");
            stream.put_back(lane.blocks);
        }
    }

    /// The hash of all that was pushed. The stream is gone afterwards.
    pub fn finish(&mut self, id: StreamId) -> Hashes {
        while self.pending_bytes(id) > 0 {
            self.turn(id, 0);
        }
        let stream = self.streams[id.0].take().expect("an open stream");
        self.free.push(id.0);
        stream.finish()
    }

    fn stream(&mut self, id: StreamId) -> &mut Stream {
        self.streams[id.0].as_mut().expect("an open stream")
    }

    /// `id` and the streams with the most pending bytes, one per lane. Streams with none are left out.
    fn fullest(&self, id: StreamId) -> Vec<usize> {
        let pending = |at: usize| self.streams[at].as_ref().map_or(0, |one| one.pending_bytes);
        let mut chosen: Vec<usize> =
            (0..self.streams.len()).filter(|at| pending(*at) > 0).collect();
        chosen.sort_by_key(|at| (*at != id.0, std::cmp::Reverse(pending(*at))));
        chosen.truncate(self.kernel.lanes());
        chosen
    }

    fn is_wanted(&self, id: StreamId, left_bytes: usize, lanes: &[Lane]) -> bool {
        lanes.iter().find(|lane| lane.stream == id.0).is_some_and(|lane| {
            let stream = self.streams[lane.stream].as_ref().expect("its lane is at work");
            lane.blocks.len() + stream.partial_bytes + stream.pending_bytes > left_bytes
        })
    }

    fn next_lane(&mut self, stream: usize) -> Option<Lane> {
        let blocks = self.streams[stream].as_mut().expect("it was waiting").take_blocks()?;
        Some(Lane { stream, blocks })
    }

    /// Hashes as many blocks as the shortest lane has, up to `most_bytes`, then refills the empty
    /// lanes. Returns the bytes hashed per lane.
    fn step(&mut self, lanes: &mut Vec<Lane>, most_bytes: usize) -> usize {
        let shortest = lanes.iter().map(|lane| lane.blocks.len()).min().expect("not empty");
        let bytes = shortest.min(most_bytes);
        let mut states = [START; LANES_MAX];
        let mut inputs: [&[u8]; LANES_MAX] = [&[]; LANES_MAX];
        let mut sha256 = SmallVec::<_, LANES_MAX>::new();
        lanes.sort_by_key(|lane| self.stream(StreamId(lane.stream)).sha256.is_none());
        for (at, lane) in lanes.iter().enumerate() {
            let stream = self.stream(StreamId(lane.stream));
            (states[at], inputs[at]) = (stream.state, &lane.blocks[..bytes]);
            sha256.extend(stream.sha256);
        }
        let inputs = &inputs[..lanes.len()];
        match lanes.iter().any(|lane| self.stream(StreamId(lane.stream)).wants_md5) {
            true => compress(self.kernel, &mut states, &mut sha256, inputs),
            false => compress_sha256(&mut sha256, inputs),
        }
        for (at, lane) in lanes.iter().enumerate() {
            let stream = self.stream(StreamId(lane.stream));
            (stream.state, stream.sha256) = (states[at], sha256.get(at).copied());
        }
        lanes.iter_mut().for_each(|lane| bytes::Buf::advance(&mut lane.blocks, bytes));
        for at in (0..lanes.len()).rev() {
            if lanes[at].blocks.is_empty() {
                match self.next_lane(lanes[at].stream) {
                    Some(more) => lanes[at] = more,
                    None => drop(lanes.swap_remove(at)),
                }
            }
        }
        bytes
    }
}

/// Advances the MD5 of all inputs, and the SHA-256 of the first `sha256.len()` inputs.
fn compress(
    kernel: Kernel,
    md5: &mut [State; LANES_MAX],
    sha256: &mut [sha256::State],
    inputs: &[&[u8]],
) {
    match (sha256.as_chunks_mut::<2>(), inputs) {
        (([], []), _) => kernel.run(md5, inputs),
        (([], [state]), &[input]) => {
            [md5[0]] = sha256::with_md5([md5[0]], array::from_mut(state), [input])
        }
        (([pair], []), &[one, two]) => {
            [md5[0], md5[1]] = sha256::with_md5([md5[0], md5[1]], pair, [one, two])
        }
        _ => {
            for start in (0..inputs[0].len()).step_by(WARM_BYTES) {
                let end = inputs[0].len().min(start + WARM_BYTES);
                let warm: SmallVec<_, LANES_MAX> =
                    inputs.iter().map(|input| &input[start..end]).collect();
                kernel.run(md5, &warm);
                compress_sha256(sha256, &warm);
            }
        }
    }
}

/// Advances each state by the input of the same index.
fn compress_sha256(states: &mut [sha256::State], inputs: &[&[u8]]) {
    let (pairs, odd) = states.as_chunks_mut::<2>();
    for (pair, inputs) in pairs.iter_mut().zip(inputs.as_chunks().0) {
        sha256::run(pair, *inputs);
    }
    if let [state] = odd {
        sha256::run(array::from_mut(state), [inputs[2 * pairs.len()]]);
    }
}

impl Stream {
    fn new() -> Self {
        Self {
            state: START,
            wants_md5: true,
            sha256: None,
            length: 0,
            partial: [0; BLOCK],
            partial_bytes: 0,
            pending: VecDeque::new(),
            pending_bytes: 0,
        }
    }

    /// The next contiguous whole blocks. `None` if less than a block is left, which is kept for
    /// later.
    fn take_blocks(&mut self) -> Option<Bytes> {
        while let Some(mut bytes) = self.pending.pop_front() {
            self.pending_bytes -= bytes.len();
            if self.partial_bytes == 0 {
                let taken = bytes.split_to(bytes.len() / BLOCK * BLOCK);
                self.start_block(&bytes);
                if !taken.is_empty() {
                    return Some(taken);
                }
            } else {
                let wanted = BLOCK - self.partial_bytes;
                let taken = bytes.split_to(wanted.min(bytes.len()));
                self.start_block(&taken);
                if !bytes.is_empty() {
                    self.pending_bytes += bytes.len();
                    self.pending.push_front(bytes);
                }
                if self.partial_bytes == BLOCK {
                    self.partial_bytes = 0;
                    return Some(Bytes::copy_from_slice(&self.partial));
                }
            }
        }
        None
    }

    fn start_block(&mut self, bytes: &[u8]) {
        let end = self.partial_bytes + bytes.len();
        self.partial[self.partial_bytes..end].copy_from_slice(bytes);
        self.partial_bytes = end;
    }

    /// Returns blocks from [`Self::take_blocks`] to the front of the queue. A partial block begun
    /// since then is requeued too, or it would be lost.
    fn put_back(&mut self, blocks: Bytes) {
        self.pending_bytes += blocks.len();
        if self.partial_bytes > 0 {
            // The bytes after the blocks were already moved to `partial`.
            let begun = Bytes::copy_from_slice(&self.partial[..self.partial_bytes]);
            self.pending_bytes += begun.len();
            self.pending.push_front(begun);
            self.partial_bytes = 0;
        }
        self.pending.push_front(blocks);
    }

    fn finish(self) -> Hashes {
        assert_eq!(self.pending_bytes, 0, "everything was hashed but the last block");
        let mut end = [0; 2 * BLOCK];
        end[..self.partial_bytes].copy_from_slice(&self.partial[..self.partial_bytes]);
        end[self.partial_bytes] = 0x80;
        let blocks = if self.partial_bytes < BLOCK - 8 { 1 } else { 2 };
        let bits = self.length.wrapping_mul(8);
        let (end, bits_at) = (&mut end[..blocks * BLOCK], blocks * BLOCK - 8);
        end[bits_at..].copy_from_slice(&bits.to_le_bytes());
        let [md5] = chains::run([self.state], [end]);
        let sha256 = self.sha256.map(|mut state| {
            end[bits_at..].copy_from_slice(&bits.to_be_bytes());
            sha256::run(array::from_mut(&mut state), [end]);
            array::from_fn(|at| state[at / 4].to_be_bytes()[at % 4])
        });
        let md5 = self.wants_md5.then(|| array::from_fn(|at| md5[at / 4].to_le_bytes()[at % 4]));
        Hashes { md5, sha256 }
    }
}

#[cfg(test)]
mod tests;
