//! The links between simulated nodes, as described in docs/internals/cluster.md. An unsent request
//! fails at once; a sent but unanswered request ends without a reply.
//!
//! Each node has a link to every other node for its requests and their replies. After one second of
//! silence the link is suspect: callers stop waiting and nothing is sent until the peer responds.
//! The link is cut after three seconds of silence (a paused process, a lost machine or a blocked
//! direction), soon after a process dies, or at once by the nemesis. It reconnects some time after
//! both ends run and both directions are open. Requests in flight on a cut link can arrive
//! arbitrarily late while the receiving process lives; replies are dropped.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::seam::{Clock, Moment};
use basalt_engine::sim::{Prng, SimRuntime};

use super::streams::{Streams, Weather};

/// The silence after which a link is suspect, the silence after which it is cut, and the check
/// interval.
const SUSPECT_AFTER: Duration = Duration::from_secs(1);
const SILENCE_MAX: Duration = Duration::from_secs(3);
const SILENCE_LOOK: Duration = Duration::from_millis(500);
/// A request whose reply the caller cannot do without waits for an offline node until that has been
/// offline for this long.
const GIVEN_UP_AFTER: Duration = Duration::from_secs(5);
/// The delay until a peer notices that a process has died.
pub(super) const RESET: Range<Duration> = Duration::from_micros(100)..Duration::from_millis(5);
/// The base one-way latency.
const WAY: Range<Duration> = Duration::from_micros(30)..Duration::from_micros(300);
/// The time to establish a new connection.
const RECONNECT: Range<Duration> = Duration::from_millis(10)..Duration::from_millis(1200);

/// The transit times of a request and its reply.
#[derive(Clone, Copy, Debug)]
pub struct Delays {
    pub there: Duration,
    pub back: Duration,
}

pub struct Network {
    /// The simulation's root task group, which outlives every node.
    pub(super) world: SimRuntime,
    pub streams: Streams,
    nodes: Vec<End>,
    links: BTreeMap<(usize, usize), Link>,
    ways: BTreeMap<(usize, usize), Way>,
    calls: Cell<u64>,
}

/// A node as the network sees it.
#[derive(Default)]
struct End {
    /// The number of times that the node's process has started.
    life: Cell<u64>,
    runs: Cell<bool>,
    paused: Cell<bool>,
    /// Whether the node's machine has lost power.
    dark: Cell<bool>,
}

#[derive(Default)]
struct Link {
    up: Cell<bool>,
    /// When the link went down, or its sending process started.
    away_since: Cell<Moment>,
    suspect: Cell<bool>,
    /// The number of times that the link was cut.
    cuts: Cell<u64>,
    /// Whether both ends run and can reach each other, and how often that has changed.
    sound: Cell<bool>,
    changes: Cell<u64>,
    /// A callback for each outstanding call, which cancels the wait for its reply.
    waiting: RefCell<BTreeMap<u64, Box<dyn FnOnce()>>>,
}

/// One direction of the path between two nodes.
#[derive(Default)]
struct Way {
    blocked: Cell<bool>,
    held: RefCell<Vec<Box<dyn FnOnce()>>>,
    slower: RefCell<Option<Range<Duration>>>,
}

/// The link was down: nothing was sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NotSent;

impl Network {
    /// A network in which no node is running yet.
    pub fn new(world: SimRuntime, nodes: usize) -> Rc<Self> {
        let pairs = || (0..nodes).flat_map(move |from| (0..nodes).map(move |to| (from, to)));
        let pairs = || pairs().filter(|(from, to)| from != to);
        Rc::new(Self {
            world,
            streams: Streams::default(),
            nodes: (0..nodes).map(|_| End::default()).collect(),
            links: pairs().map(|pair| (pair, Link::default())).collect(),
            ways: pairs().map(|pair| (pair, Way::default())).collect(),
            calls: Cell::new(0),
        })
    }

    /// Calls node `to`. When the request arrives, `serve` gets a callback for the reply, which then
    /// travels back to `deliver`. If no reply will come, `deliver` is dropped.
    pub fn call<T: 'static>(
        self: &Rc<Self>,
        (from, to): (usize, usize),
        delays: Delays,
        serve: impl FnOnce(Box<dyn FnOnce(T)>) + 'static,
        deliver: impl FnOnce(T) + 'static,
    ) -> Result<(), NotSent> {
        let link = &self.links[&(from, to)];
        if !link.up.get() {
            return Err(NotSent);
        }
        let number = self.calls.get();
        self.calls.set(number + 1);
        let deliver = Rc::new(Cell::new(Some(deliver)));
        let forgets = deliver.clone();
        link.waiting.borrow_mut().insert(number, Box::new(move || drop(forgets.take())));
        let lives = (self.nodes[from].life.get(), self.nodes[to].life.get());
        let (network, cuts) = (self.clone(), link.cuts.get());
        let answer = {
            let network = self.clone();
            move |reply: T| {
                let came = network.clone();
                let arrive = move || {
                    if came.is_same((from, to), lives.0, cuts) {
                        came.links[&(from, to)].waiting.borrow_mut().remove(&number);
                        if let Some(deliver) = deliver.take() {
                            deliver(reply);
                        }
                    }
                };
                network.travel((to, from), delays.back, Box::new(arrive));
            }
        };
        let arrive = move || {
            let end = &network.nodes[to];
            if !end.runs.get() || end.life.get() != lives.1 {
                return;
            }
            // Data that the kernel received before a connection closed may or may not be read.
            let is_whole = network.links[&(from, to)].cuts.get() == cuts;
            if is_whole || network.world.draw(Prng::coin) {
                serve(Box::new(answer));
            }
        };
        self.travel((from, to), delays.there, Box::new(arrive));
        Ok(())
    }

    /// The nodes that `node` is connected to, if `from` can ask it.
    pub fn connections_of(&self, from: usize, node: usize) -> Option<impl Iterator<Item = usize>> {
        let is_connected = move |to: &usize| {
            let link = &self.links[&(node, *to)];
            link.up.get() || link.suspect.get()
        };
        let responds = from == node || self.links[&(from, node)].up.get();
        responds.then(|| self.others(node).filter(is_connected))
    }

    /// Whether the link is down, but so recently that the node may return soon.
    pub fn may_return(&self, pair: (usize, usize)) -> bool {
        let link = &self.links[&pair];
        let away = self.world.now().since(link.away_since.get());
        !link.up.get() && away < GIVEN_UP_AFTER
    }

    fn is_same(&self, (from, to): (usize, usize), life: u64, cuts: u64) -> bool {
        self.nodes[from].life.get() == life && self.links[&(from, to)].cuts.get() == cuts
    }

    pub(super) fn travel(
        self: &Rc<Self>,
        way: (usize, usize),
        delay: Duration,
        what: Box<dyn FnOnce()>,
    ) {
        let usual = self.streams.cards.latency(way.0).unwrap_or(WAY);
        let mut delay = delay + self.world.delay(usual);
        if let Some(slower) = self.ways[&way].slower.borrow().clone() {
            delay += self.world.delay(slower);
        }
        let network = self.clone();
        self.world.schedule(delay, move || {
            let way = &network.ways[&way];
            match way.blocked.get() {
                true => way.held.borrow_mut().push(what),
                false => what(),
            }
        });
    }

    /// Records that a new process has started on the node.
    pub fn begins(self: &Rc<Self>, node: usize) {
        let end = &self.nodes[node];
        end.life.set(end.life.get() + 1);
        end.runs.set(true);
        end.paused.set(false);
        end.dark.set(false);
        // Connections to the previous process do not reach this one.
        for other in self.others(node) {
            self.links[&(node, other)].away_since.set(self.world.now());
            self.cut((other, node));
        }
        self.changed();
    }

    /// How many processes the node has had.
    pub fn life(&self, node: usize) -> u64 {
        self.nodes[node].life.get()
    }

    /// Whether the machine of a node has power.
    pub fn is_on(&self, node: usize) -> bool {
        !self.nodes[node].dark.get()
    }

    /// Records that the node's process has died. Peers notice at once, or only by timeout if the
    /// `machine` lost power.
    pub fn ends(self: &Rc<Self>, node: usize, machine: bool) {
        self.nodes[node].runs.set(false);
        self.nodes[node].dark.set(machine);
        self.changed();
        for other in self.others(node) {
            self.cut((node, other));
            let (network, pair) = (self.clone(), (other, node));
            let delay = if machine { SILENCE_MAX } else { self.world.delay(RESET) };
            let life = self.nodes[node].life.get();
            self.world.schedule(delay, move || {
                if network.nodes[node].life.get() == life {
                    network.cut(pair);
                }
            });
        }
    }

    pub fn pauses(self: &Rc<Self>, node: usize, paused: bool) {
        self.nodes[node].paused.set(paused);
        self.changed();
    }

    /// Blocks or unblocks one direction. Unblocking delivers the messages that were held.
    pub fn block(self: &Rc<Self>, way: (usize, usize), blocked: bool) {
        let at = &self.ways[&way];
        at.blocked.set(blocked);
        if !blocked {
            for what in at.held.take() {
                self.travel(way, self.world.delay(RESET), what);
            }
        }
        self.changed();
    }

    /// Sets or clears an additional delay in one direction.
    pub fn slow(&self, way: (usize, usize), slower: Option<Range<Duration>>) {
        self.ways[&way].slower.replace(slower);
    }

    /// Clears all network faults.
    pub fn calm(self: &Rc<Self>) {
        self.streams.weather.replace(Weather::default());
        let ways: Vec<_> = self.ways.keys().copied().collect();
        for way in ways {
            self.slow(way, None);
            if self.ways[&way].blocked.get() {
                self.block(way, false);
            }
        }
    }

    /// Cuts the link, so that outstanding calls get no reply. It reconnects by itself if both ends
    /// can reach each other.
    pub fn cut(self: &Rc<Self>, pair: (usize, usize)) {
        let link = &self.links[&pair];
        link.suspect.set(false);
        link.cuts.set(link.cuts.get() + 1);
        link.close(self.world.now());
        if link.sound.get() {
            self.reconnect(pair);
        }
    }

    pub fn others(&self, node: usize) -> impl Iterator<Item = usize> + use<> {
        (0..self.nodes.len()).filter(move |other| *other != node)
    }

    /// Updates the state of every link after a node or a path has changed.
    fn changed(self: &Rc<Self>) {
        for (&(from, to), link) in &self.links {
            let hears = |node: usize| self.nodes[node].runs.get() && !self.nodes[node].paused.get();
            let is_open = |way| !self.ways[&way].blocked.get();
            let sound = hears(from) && hears(to) && is_open((from, to)) && is_open((to, from));
            if link.sound.replace(sound) == sound {
                continue;
            }
            link.changes.set(link.changes.get() + 1);
            match sound {
                true if link.suspect.replace(false) => link.up.set(true),
                true if !link.up.get() => self.reconnect((from, to)),
                true => {}
                false => self.watch_silence((from, to)),
            }
        }
    }

    fn reconnect(self: &Rc<Self>, pair: (usize, usize)) {
        let changes = self.links[&pair].changes.get();
        let network = self.clone();
        self.world.schedule(self.world.delay(RECONNECT), move || {
            let link = &network.links[&pair];
            if link.changes.get() == changes && link.sound.get() {
                link.up.set(true);
            }
        });
    }

    fn watch_silence(self: &Rc<Self>, pair: (usize, usize)) {
        let changes = self.links[&pair].changes.get();
        let look = self.world.delay(Duration::ZERO..SILENCE_LOOK);
        let network = self.clone();
        self.world.schedule(SUSPECT_AFTER + look, move || {
            let link = &network.links[&pair];
            if link.changes.get() == changes && link.up.get() {
                link.suspect.set(true);
                link.close(network.world.now());
            }
        });
        let network = self.clone();
        self.world.schedule(SILENCE_MAX + look, move || {
            let link = &network.links[&pair];
            if link.changes.get() == changes && link.suspect.get() {
                network.cut(pair);
            }
        });
    }
}

impl Link {
    /// Marks the link as down, and cancels all outstanding calls.
    fn close(&self, now: Moment) {
        if self.up.replace(false) {
            self.away_since.set(now);
        }
        let waiting = self.waiting.take();
        waiting.into_values().for_each(|forget| forget());
    }
}
