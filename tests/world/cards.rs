//! Network cards of limited bandwidth. The switch between them is never the limit.
//!
//! A card passes one piece at a time, in order. That gives busy connections equal shares, because each has
//! a window of the same size. As with Linux's fair queueing, a card first sends the short pieces of
//! connections that have no other waiting. The queue of arriving pieces is a switch's, and has no priorities.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::sim::SimRuntime;

use super::network::Network;

/// From one process to another, through both kernels and a switch.
const LATENCY: Range<Duration> = Duration::from_micros(20)..Duration::from_micros(60);

const SHORT_BYTES_MAX: u64 = 64 << 10;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Direction {
    Out,
    In,
}

#[derive(Default)]
pub struct Cards(RefCell<BTreeMap<(usize, Direction), Rc<Queue>>>);

/// One sender's side of a connection: by [`Direction`], its pieces in a card.
#[derive(Clone, Default)]
pub struct Flow([Rc<Cell<u32>>; 2]);

/// One direction of a card.
#[derive(Default)]
struct Queue {
    bytes_per_second: Cell<u64>,
    /// The pieces that go first, and the others.
    waiting: RefCell<[VecDeque<Piece>; 2]>,
    is_busy: Cell<bool>,
}

struct Piece {
    bytes: u64,
    passed: Box<dyn FnOnce()>,
}

impl Cards {
    /// The time that a piece from `node` travels, if that node has a card.
    pub(super) fn latency(&self, node: usize) -> Option<Range<Duration>> {
        self.0.borrow().contains_key(&(node, Direction::Out)).then_some(LATENCY)
    }
}

impl Network {
    /// Gives `node` a card with this bandwidth in each direction.
    pub fn install_card(&self, node: usize, bytes_per_second: u64) {
        let mut cards = self.streams.cards.0.borrow_mut();
        for direction in [Direction::Out, Direction::In] {
            cards.entry((node, direction)).or_default().bytes_per_second.set(bytes_per_second);
        }
    }

    /// Calls `passed` when `bytes` of `flow` have passed the card of `node`, or now if it has none.
    pub fn pass_card(
        &self,
        (node, direction): (usize, Direction),
        flow: &Flow,
        bytes: usize,
        passed: impl FnOnce() + 'static,
    ) {
        let queue = self.streams.cards.0.borrow().get(&(node, direction)).cloned();
        let Some(queue) = queue else { return passed() };
        let (pieces, bytes) = (Rc::clone(&flow.0[direction as usize]), bytes as u64);
        let is_alone = pieces.replace(pieces.get() + 1) == 0;
        let goes_first = is_alone && bytes <= SHORT_BYTES_MAX && direction == Direction::Out;
        let passed = Box::new(move || {
            pieces.update(|count| count - 1);
            passed();
        });
        queue.waiting.borrow_mut()[usize::from(!goes_first)].push_back(Piece { bytes, passed });
        if !queue.is_busy.get() {
            queue.pass_next(self.world.clone());
        }
    }
}

impl Queue {
    fn pass_next(self: Rc<Self>, world: SimRuntime) {
        let next = self.waiting.borrow_mut().iter_mut().find_map(VecDeque::pop_front);
        self.is_busy.set(next.is_some());
        let Some(Piece { bytes, passed }) = next else { return };
        let takes = Duration::from_nanos(bytes * 1_000_000_000 / self.bytes_per_second.get());
        world.clone().schedule(takes, move || {
            passed();
            self.pass_next(world);
        });
    }
}
