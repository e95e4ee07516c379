//! Cooperative yielding for long loops over keys or payloads. A loop yields after every [`ITEMS_PER_YIELD`]
//! items, which take a few hundred microseconds.

use std::time::Duration;

use crate::seam::Clock;

/// Keys or payloads processed between yields.
pub const ITEMS_PER_YIELD: usize = 128;

/// Counts the items processed since the last yield.
pub struct Yielder<T> {
    leave: T,
    done: usize,
}

impl<T: AsyncFn()> Yielder<T> {
    /// `leave` yields to other tasks.
    pub fn new(leave: T) -> Self {
        Self { leave, done: 0 }
    }

    /// Counts one item and yields if due.
    pub async fn tick(&mut self) {
        self.more(1).await;
    }

    /// Counts several items and yields if due.
    pub async fn more(&mut self, count: usize) {
        self.done += count;
        if self.done >= ITEMS_PER_YIELD {
            self.done = 0;
            (self.leave)().await;
        }
    }
}

/// A counter that yields to the other tasks of a core.
pub fn on<C: Clock>(clock: &C) -> Yielder<impl AsyncFn()> {
    Yielder::new(async || clock.sleep(Duration::ZERO).await)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_yielder_yields_after_a_fixed_number_of_items() {
        let left = Cell::new(0);
        let mut turns = Yielder::new(async || left.set(left.get() + 1));
        for _ in 0..10 * ITEMS_PER_YIELD {
            turns.tick().now_or_never().expect("nobody takes the turn");
        }
        assert_eq!(left.get(), 10);
        turns.more(5 * ITEMS_PER_YIELD).now_or_never().expect("nobody takes the turn");
        assert_eq!(left.get(), 11, "what is done is done");
    }
}
