//! Simulated TCP streams between nodes: bytes arrive in order, in pieces of any length, possibly
//! late or never.
//!
//! When a process dies, its peer sees the close after the data already sent. A power loss is
//! silent: the sender gets an error only once the machine runs again. A connection can break at any
//! byte, and each end detects that independently or never. A paused process accepts connections but
//! does not reply.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::future::{pending, poll_fn};
use std::io::{self, IoSlice};
use std::ops::Range;
use std::rc::{Rc, Weak};
use std::task::Poll;
use std::time::Duration;

use basalt_engine::seam::{Clock, Moment};
use basalt_engine::sim::{Prng, SimRuntime, TransferQueue};
use basalt_net::link::Stream;
use bytes::{Buf, Bytes, BytesMut};
use futures_channel::oneshot;
use futures_util::task::AtomicWaker;

use super::cards::{Cards, Direction, Flow};
use super::network::{Network, RESET};

/// The most unread bytes in one direction.
const BUFFER_BYTES: usize = 512 << 10;
const SMALL_MTU_BYTES: usize = 1400;
/// One in this many reads and writes is short.
const SHORT_ONE_IN: u64 = 16;
/// How long an accepted but unanswered connection stays open.
const DEAF: Duration = Duration::from_secs(10);

/// Fault rates, in parts per million for each piece of data.
#[derive(Clone, Debug, Default)]
pub struct Weather {
    pub slow_ppm: u32,
    pub slow: Range<Duration>,
    /// The rate at which the connection breaks.
    pub cut_ppm: u32,
    /// The rate at which a bit flips.
    pub flip_ppm: u32,
    /// The rate at which a new connection is accepted and never answered.
    pub deaf_ppm: u32,
}

/// All connections of a network.
#[derive(Default)]
pub struct Streams {
    pub weather: RefCell<Weather>,
    /// By node: the bytes per second of each of its connections, in each direction.
    bandwidths: RefCell<BTreeMap<usize, u64>>,
    /// By node: until when new connections do not reach it.
    hidden_until: RefCell<BTreeMap<usize, Moment>>,
    /// The node whose connections stall for good at the first write that needs a large packet.
    pub small_mtu: Cell<Option<usize>>,
    pub(crate) cards: Cards,
    open: RefCell<Vec<Weak<Connection>>>,
    /// The numbers of connections made, of connections broken, and of bits flipped.
    pub made: Cell<u64>,
    pub broken: Cell<u64>,
    pub flipped: Cell<u64>,
}

struct Connection {
    network: Rc<Network>,
    ends: [End; 2],
    /// Whether all further data is dropped.
    is_broken: Cell<bool>,
    /// Whether a bit was flipped and neither end has closed the connection yet.
    is_spoiled: Cell<bool>,
}

/// One end of a connection, with its incoming data.
struct End {
    node: usize,
    /// Data in transit. `None` marks that the other end was closed.
    flying: RefCell<VecDeque<Option<Bytes>>>,
    arrived: RefCell<VecDeque<Bytes>>,
    /// The bytes in `flying` and `arrived` together.
    unread_bytes: Cell<usize>,
    /// Used if the connection's own bandwidth is limited.
    transfers: TransferQueue,
    flow: Flow,
    state: Cell<State>,
    reader: AtomicWaker,
    /// Wakes the other end when it waits for buffer space.
    writer: AtomicWaker,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Open,
    /// The other end was closed.
    Ended,
    Reset,
    /// Its owner has dropped it.
    Closed,
}

/// The owner's handle to one end of a connection.
pub struct SimStream {
    connection: Rc<Connection>,
    this: usize,
}

/// Connects two nodes. When the connection request arrives, `accept` gets the other end and may
/// refuse it.
pub async fn connect(
    network: &Rc<Network>,
    (from, to): (usize, usize),
    accept: impl FnOnce(SimStream) -> io::Result<()> + 'static,
) -> io::Result<SimStream> {
    let (sender, receiver) = oneshot::channel();
    let there = network.clone();
    let arrive = move || {
        let hidden_until = there.streams.hidden_until.borrow().get(&to).copied();
        if !there.is_on(to) || hidden_until.is_some_and(|until| there.world.now() < until) {
            return;
        }
        let (one, other) = SimStream::pair(&there, (from, to));
        let is_deaf = there.world.chance(there.streams.weather.borrow().deaf_ppm);
        let accepted = match is_deaf {
            true => {
                there.world.schedule(DEAF, move || drop(other));
                Ok(())
            }
            false => accept(other),
        };
        let answer = move || {
            // The caller may have timed out.
            let _ = sender.send(accepted.map(|()| one));
        };
        there.travel((to, from), Duration::ZERO, Box::new(answer));
    };
    network.travel((from, to), Duration::ZERO, Box::new(arrive));
    match receiver.await {
        Ok(connected) => connected,
        // The machine has no power, so the attempt hangs.
        Err(oneshot::Canceled) => pending().await,
    }
}

impl Streams {
    /// Makes other nodes dial an address that `node` no longer has. Its own connections work.
    pub fn hide(&self, node: usize, until: Moment) {
        self.hidden_until.borrow_mut().insert(node, until);
    }

    pub fn limit_bandwidth(&self, node: usize, bytes_per_second: u64) {
        self.bandwidths.borrow_mut().insert(node, bytes_per_second);
    }

    /// Breaks the connections that one node has made to another.
    pub fn cut(&self, pair: (usize, usize)) {
        for connection in self.open() {
            if (connection.ends[0].node, connection.ends[1].node) == pair {
                connection.break_off();
            }
        }
    }

    /// The number of connections that are still open after a bit flip.
    pub fn spoiled(&self) -> usize {
        let is_spoiled = |connection: &Rc<Connection>| connection.is_spoiled.get();
        self.open().into_iter().filter(is_spoiled).count()
    }

    fn open(&self) -> Vec<Rc<Connection>> {
        self.open.borrow().iter().filter_map(Weak::upgrade).collect()
    }

    fn add(&self, connection: &Rc<Connection>) {
        let mut open = self.open.borrow_mut();
        open.retain(|connection| connection.strong_count() > 0);
        open.push(Rc::downgrade(connection));
        self.made.set(self.made.get() + 1);
    }
}

impl Connection {
    fn world(&self) -> &SimRuntime {
        &self.network.world
    }

    fn bandwidth(&self) -> Option<u64> {
        let bandwidths = self.network.streams.bandwidths.borrow();
        self.ends.iter().filter_map(|end| bandwidths.get(&end.node)).min().copied()
    }

    /// The time until the link has carried `bytes` more to end `to`.
    fn occupy(&self, to: usize, bytes: usize) -> Duration {
        let submit = |rate| self.ends[to].transfers.submit(bytes as u64, rate, self.world().now());
        self.bandwidth().map_or(Duration::ZERO, submit)
    }

    /// As with TCP, the data in transit on a slow link is what it carries in a fraction of a second.
    fn window_bytes(&self) -> usize {
        self.bandwidth().map_or(BUFFER_BYTES, |bandwidth| BUFFER_BYTES.min(bandwidth as usize / 10))
    }

    /// Sends a piece to end `to`. Each piece schedules an event that delivers the oldest one, which
    /// preserves the order.
    fn send(self: &Rc<Self>, to: usize, piece: Option<Bytes>) {
        let bytes = piece.as_ref().map_or(0, Bytes::len);
        let transfer = self.occupy(to, bytes);
        self.ends[to].flying.borrow_mut().push_back(piece);
        let delay = transfer + {
            let weather = self.network.streams.weather.borrow();
            match self.world().chance(weather.slow_ppm) {
                true => self.world().delay(weather.slow.clone()),
                false => Duration::ZERO,
            }
        };
        let (way, sent) = (self.way(to), self.clone());
        self.network.pass_card((way.0, Direction::Out), &self.ends[to].flow, bytes, move || {
            let (network, received) = (sent.network.clone(), sent.clone());
            sent.network.pass_card((way.1, Direction::In), &sent.ends[to].flow, bytes, move || {
                network.travel(way, delay, Box::new(move || received.arrive(to)));
            });
        });
    }

    fn way(&self, to: usize) -> (usize, usize) {
        (self.ends[1 - to].node, self.ends[to].node)
    }

    fn arrive(self: &Rc<Self>, to: usize) {
        let end = &self.ends[to];
        let Some(piece) = end.flying.borrow_mut().pop_front() else { return };
        if !self.network.is_on(end.node) {
            return;
        }
        match (end.state.get(), piece) {
            (State::Open, Some(bytes)) => {
                let bytes = self.weathered(bytes);
                end.arrived.borrow_mut().push_back(bytes);
                end.reader.wake();
            }
            (State::Open, None) => {
                end.state.set(State::Ended);
                end.reader.wake();
            }
            (State::Closed, Some(_)) => {
                let (connection, other) = (self.clone(), 1 - to);
                let notify = Box::new(move || connection.reset(other));
                self.network.travel(self.way(other), Duration::ZERO, notify);
            }
            _ => {}
        }
    }

    fn weathered(&self, bytes: Bytes) -> Bytes {
        if !self.world().chance(self.network.streams.weather.borrow().flip_ppm) {
            return bytes;
        }
        let mut bytes = BytesMut::from(bytes);
        let bit = self.world().draw(|prng| prng.index(bytes.len() * 8));
        bytes[bit / 8] ^= 1 << (bit % 8);
        self.is_spoiled.set(true);
        let streams = &self.network.streams;
        streams.flipped.set(streams.flipped.get() + 1);
        bytes.freeze()
    }

    /// Resets the connection at end `to`.
    fn reset(&self, to: usize) {
        let end = &self.ends[to];
        if end.state.get() != State::Closed {
            end.state.set(State::Reset);
            end.reader.wake();
            self.ends[1 - to].writer.wake();
        }
    }

    /// Breaks the connection, truncating the data in transit at a random byte. Each end has a one
    /// in four chance of never being notified.
    fn break_off(self: &Rc<Self>) {
        if self.is_broken.replace(true) {
            return;
        }
        let streams = &self.network.streams;
        streams.broken.set(streams.broken.get() + 1);
        for to in [0, 1] {
            let flying = &mut *self.ends[to].flying.borrow_mut();
            if !flying.is_empty() {
                flying.truncate(1 + self.world().draw(|prng| prng.index(flying.len())));
                if let Some(Some(last)) = flying.back_mut() {
                    last.truncate(1 + self.world().draw(|prng| prng.index(last.len())));
                }
            }
            if self.world().draw(|prng| prng.below(4)) > 0 {
                let connection = self.clone();
                let delay = self.world().delay(RESET);
                self.world().schedule(delay, move || connection.reset(to));
            }
        }
    }
}

impl SimStream {
    fn pair(network: &Rc<Network>, (from, to): (usize, usize)) -> (Self, Self) {
        let end = |node| End {
            node,
            flying: RefCell::default(),
            arrived: RefCell::default(),
            unread_bytes: Cell::new(0),
            transfers: TransferQueue::default(),
            flow: Flow::default(),
            state: Cell::new(State::Open),
            reader: AtomicWaker::new(),
            writer: AtomicWaker::new(),
        };
        let connection = Rc::new(Connection {
            network: network.clone(),
            ends: [end(from), end(to)],
            is_broken: Cell::new(false),
            is_spoiled: Cell::new(false),
        });
        network.streams.add(&connection);
        (Self { connection: connection.clone(), this: 0 }, Self { connection, this: 1 })
    }

    /// Returns `length`, or occasionally less, to simulate a short read or write.
    fn some_of(&self, length: usize) -> usize {
        let draw = |prng: &mut Prng| match prng.below(SHORT_ONE_IN) {
            0 => 1 + prng.index(length),
            _ => length,
        };
        self.connection.world().draw(draw)
    }

    fn write_now(&self, slices: &[IoSlice<'_>], room: usize) -> usize {
        let connection = &self.connection;
        let length = slices.iter().map(|slice| slice.len()).sum::<usize>().min(room);
        let length = self.some_of(length);
        let mut bytes = BytesMut::with_capacity(length);
        for slice in slices {
            let missing = length - bytes.len();
            bytes.extend_from_slice(&slice[..slice.len().min(missing)]);
        }
        let other = &connection.ends[1 - self.this];
        other.unread_bytes.set(other.unread_bytes.get() + length);
        let small_mtu = connection.network.streams.small_mtu.get();
        if length > SMALL_MTU_BYTES && connection.ends.iter().any(|it| Some(it.node) == small_mtu) {
            connection.is_broken.set(true);
        }
        // A broken connection accepts writes and drops them.
        if !connection.is_broken.get() {
            connection.send(1 - self.this, Some(bytes.freeze()));
            let cut_ppm = connection.network.streams.weather.borrow().cut_ppm;
            if connection.world().chance(cut_ppm) {
                connection.break_off();
            }
        }
        length
    }

    fn read_now(&self, buffer: &mut [u8]) -> Option<usize> {
        let end = &self.connection.ends[self.this];
        let mut arrived = end.arrived.borrow_mut();
        let first = arrived.front_mut()?;
        let count = self.some_of(first.len().min(buffer.len()));
        first.copy_to_slice(&mut buffer[..count]);
        if first.is_empty() {
            arrived.pop_front();
        }
        end.unread_bytes.set(end.unread_bytes.get() - count);
        end.writer.wake();
        Some(count)
    }
}

impl Stream for SimStream {
    async fn read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        poll_fn(|context| {
            let end = &self.connection.ends[self.this];
            end.reader.register(context.waker());
            match (self.read_now(buffer), end.state.get()) {
                (Some(count), _) => Poll::Ready(Ok(count)),
                (None, State::Ended) => Poll::Ready(Ok(0)),
                (None, State::Reset) => Poll::Ready(Err(io::ErrorKind::ConnectionReset.into())),
                (None, _) => Poll::Pending,
            }
        })
        .await
    }

    async fn write(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        poll_fn(|context| {
            let [end, other] = [self.this, 1 - self.this].map(|at| &self.connection.ends[at]);
            other.writer.register(context.waker());
            if end.state.get() == State::Reset {
                return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
            }
            match self.connection.window_bytes().saturating_sub(other.unread_bytes.get()) {
                0 => Poll::Pending,
                room => Poll::Ready(Ok(self.write_now(slices, room))),
            }
        })
        .await
    }
}

impl Drop for SimStream {
    fn drop(&mut self) {
        let connection = &self.connection;
        let end = &connection.ends[self.this];
        end.state.set(State::Closed);
        connection.is_spoiled.set(false);
        if connection.network.is_on(end.node) && !connection.is_broken.get() {
            connection.send(1 - self.this, None);
        }
    }
}
