//! Fills the lanes of MD5 with the streams of several cores, each of which has only one.
//!
//! A core hands its stream to a thread, which queues it. Only as many of these threads hash as the
//! queued streams fill with lanes; they advance all streams in turns, and the other threads sleep.
//! No core ever takes the queue's lock.
//!
//! Invariant: while a stream waits, a turn is running or the thread of a waiting stream is awake.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::thread::{self, Thread};

use super::lanes::Kernel;
use super::{DetachedStream, Streams};

/// The bytes of each lane in a turn. A new stream waits that long for a lane.
const SHARED_TURN_BYTES: usize = 256 << 10;
/// With fewer streams, lanes save too little.
const BUSY_CORES_MIN: usize = 4;

/// The lanes of one node.
pub struct SharedLanes {
    /// The cores that are receiving a long body.
    busy_cores: AtomicUsize,
    busy_cores_min: usize,
    queue: Mutex<Queue<Thread>>,
}

impl SharedLanes {
    /// For a node that can receive bodies on that many processors.
    pub fn new(processors: usize) -> Self {
        Self {
            busy_cores: AtomicUsize::new(0),
            busy_cores_min: (3 * processors).div_ceil(4).max(BUSY_CORES_MIN),
            queue: Mutex::new(Queue::new(Kernel::default().fast_lanes())),
        }
    }

    pub fn add_busy_core(&self) {
        self.busy_cores.fetch_add(1, Ordering::Relaxed);
    }

    pub fn remove_busy_core(&self) {
        self.busy_cores.fetch_sub(1, Ordering::Relaxed);
    }

    /// Whether streams should share lanes. While processors are idle, each is faster on its own.
    pub fn is_node_busy(&self) -> bool {
        self.busy_cores.load(Ordering::Relaxed) >= self.busy_cores_min
    }

    /// As [`DetachedStream::hashed`], together with the streams of other callers. It blocks.
    pub fn hash(&self, stream: DetachedStream) -> DetachedStream {
        let mut queue = self.lock();
        let ticket = queue.add(stream, thread::current());
        loop {
            if let Some(hashed) = queue.hashed.remove(&ticket) {
                // This thread may have been running the turns.
                queue.waiting.front().into_iter().for_each(|next| next.owner.unpark());
                return hashed;
            }
            let turn = queue.begin_turn();
            drop(queue);
            let turn = turn.map(advance);
            if turn.is_none() {
                thread::park();
            }
            queue = self.lock();
            if let Some(turn) = turn {
                queue.end_turn(turn, |owner| owner.unpark());
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, Queue<Thread>> {
        self.queue.lock().expect("nothing panics under the lock")
    }
}

/// A stream with bytes to hash, and the caller that waits for it.
struct Entry<O> {
    ticket: u64,
    stream: DetachedStream,
    owner: O,
}

/// Decides which streams are hashed together.
struct Queue<O> {
    lanes: usize,
    waiting: VecDeque<Entry<O>>,
    /// By ticket.
    hashed: BTreeMap<u64, DetachedStream>,
    /// The streams that wait or are in a turn.
    unfinished: usize,
    turns: usize,
    next_ticket: u64,
}

impl<O> Queue<O> {
    fn new(lanes: usize) -> Self {
        let (waiting, hashed) = Default::default();
        Self { lanes, waiting, hashed, unfinished: 0, turns: 0, next_ticket: 0 }
    }

    fn add(&mut self, stream: DetachedStream, owner: O) -> u64 {
        let ticket = self.next_ticket;
        self.next_ticket += 1;
        self.unfinished += 1;
        self.waiting.push_back(Entry { ticket, stream, owner });
        ticket
    }

    /// The streams of a new turn; `None` if the running turns have lanes for all streams.
    fn begin_turn(&mut self) -> Option<Vec<Entry<O>>> {
        if self.waiting.is_empty() || self.unfinished <= self.turns * self.lanes {
            return None;
        }
        self.turns += 1;
        Some(self.waiting.drain(..self.lanes.min(self.waiting.len())).collect())
    }

    fn end_turn(&mut self, turn: Vec<Entry<O>>, mut wake: impl FnMut(O)) {
        self.turns -= 1;
        for entry in turn {
            if entry.stream.0.pending_bytes > 0 {
                self.waiting.push_back(entry);
            } else {
                self.unfinished -= 1;
                self.hashed.insert(entry.ticket, entry.stream);
                wake(entry.owner);
            }
        }
    }
}

/// Hashes the streams side by side, for one turn or until the shortest ends.
fn advance<O>(turn: Vec<Entry<O>>) -> Vec<Entry<O>> {
    let mut streams = Streams::default();
    let attach = |Entry { ticket, stream, owner }| {
        let id = streams.open();
        streams.take_back(id, stream);
        (id, ticket, owner)
    };
    let attached: Vec<_> = turn.into_iter().map(attach).collect();
    let ids = attached.iter().map(|(id, ..)| *id);
    let shortest = ids.min_by_key(|id| streams.pending_bytes(*id)).expect("a turn has a stream");
    streams.turn(shortest, streams.pending_bytes(shortest).saturating_sub(SHARED_TURN_BYTES));
    let detach = |(id, ticket, owner)| Entry { ticket, stream: streams.lend(id), owner };
    attached.into_iter().map(detach).collect()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use md5::{Digest, Md5};

    use super::*;
    use crate::prng::Prng;

    /// A stream that has `body` to hash, in the pieces of a stripe.
    fn detached(body: &Bytes) -> DetachedStream {
        let mut streams = Streams::default();
        let id = streams.open();
        body.chunks(64 << 10).for_each(|piece| streams.push(id, body.slice_ref(piece)));
        streams.lend(id)
    }

    #[test]
    fn every_thread_gets_the_hash_of_its_own_stream() {
        let lanes = SharedLanes::new(24);
        let upload = |seed| {
            let mut prng = Prng::new(seed);
            for _ in 0..6 {
                let most = [1, 100, 2 * SHARED_TURN_BYTES][prng.index(3)];
                let body: Bytes =
                    (0..prng.index(most)).map(|at| (at as u64 * seed) as u8).collect();
                let hashed = lanes.hash(detached(&body));
                assert_eq!(hashed.0.finish().md5, Some(Md5::digest(&body).into()));
            }
        };
        thread::scope(|scope| (1..=24).for_each(|seed| drop(scope.spawn(move || upload(seed)))));
        let queue = lanes.lock();
        assert_eq!((queue.unfinished, queue.turns, queue.hashed.len()), (0, 0, 0));
    }

    /// Time passes in turns. A core takes as long to receive a body as to hash it, on average, and
    /// does one after the other.
    #[test]
    fn sixteen_uploads_on_sixteen_cores_fill_four_lanes() {
        const TURNS_OF_BODY: usize = 4;
        let body = Bytes::from(vec![7; TURNS_OF_BODY * SHARED_TURN_BYTES]);
        let (mut prng, mut queue) = (Prng::new(1), Queue::new(8));
        let mut receiving = move || 1 + prng.index(2 * TURNS_OF_BODY - 1);
        let mut arrives_at: [usize; 16] = std::array::from_fn(|_| receiving());
        let (mut turns, mut filled) = (0, 0);
        for now in 0..24 {
            for core in (0..16).filter(|core| arrives_at[*core] == now) {
                queue.add(detached(&body), core);
            }
            let running = Vec::from_iter(std::iter::from_fn(|| queue.begin_turn()));
            assert!(running.len() <= 2 && queue.waiting.is_empty(), "two threads hash all streams");
            for turn in running {
                (turns, filled) = (turns + 1, filled + turn.len());
                queue.end_turn(advance(turn), |core| arrives_at[core] = now + 1 + receiving());
            }
        }
        assert!(queue.hashed.len() >= 32, "{} bodies", queue.hashed.len());
        assert!(filled >= 4 * turns, "{filled} lanes in {turns} turns");
    }
}
