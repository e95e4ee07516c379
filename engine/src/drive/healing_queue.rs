//! Queues healing's writes in front of the device, so that clients' small requests can pass them.
//!
//! Healing keeps a dozen runs in flight for a drive. In the device's queue, they would delay every
//! journal write and read by milliseconds. One run at a time uses most of an NVMe drive's bandwidth. A
//! slower device needs more, so a write waits no longer than such a drive would take for those ahead of it.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use crate::checksum::RUN_BLOCKS;
use crate::progress::Progress;
use crate::seam::Clock;
use crate::units::BlockCount;

/// What may be in flight when a write starts.
const AHEAD_BLOCKS_MAX: u64 = RUN_BLOCKS / 2;
/// The longest wait for each block ahead, which corresponds to 2 GB/s.
const WAIT_PER_BLOCK: Duration = Duration::from_micros(2);

#[derive(Default)]
pub(super) struct HealingQueue {
    /// The blocks of all writes so far, and of those that have ended.
    arrived: Cell<u64>,
    ended: Rc<Progress>,
}

/// A write counts as in flight until this is dropped.
pub(super) struct QueuedWrite {
    ended: Rc<Progress>,
    blocks: u64,
}

impl HealingQueue {
    /// Waits until a write of `length` may be submitted.
    pub(super) async fn admit(&self, length: BlockCount, clock: &impl Clock) -> QueuedWrite {
        let earlier = self.arrived.replace(self.arrived.get() + length.0);
        let write = QueuedWrite { ended: Rc::clone(&self.ended), blocks: length.0 };
        let ahead = earlier - self.ended.reached();
        if ahead > AHEAD_BLOCKS_MAX {
            let limit = WAIT_PER_BLOCK * u32::try_from(ahead).unwrap_or(u32::MAX);
            clock.timeout(limit, self.ended.wait(earlier - AHEAD_BLOCKS_MAX)).await;
        }
        write
    }
}

impl Drop for QueuedWrite {
    fn drop(&mut self) {
        self.ended.advance(self.ended.reached() + self.blocks);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;
    use crate::sim::Simulation;

    /// When each of six runs starts, in microseconds, if a write `takes` so long.
    fn starts(takes: Duration) -> Vec<u128> {
        let simulation = Simulation::new(1);
        let clock = simulation.group();
        simulation.block_on(&clock.clone(), async move {
            let (queue, began) = (HealingQueue::default(), clock.now());
            let write = async |_| {
                let _write = queue.admit(BlockCount(1 + RUN_BLOCKS), &clock).await;
                let start = clock.now().since(began);
                clock.sleep(takes).await;
                start.as_micros()
            };
            join_all((0..6).map(&write)).await
        })
    }

    #[test]
    fn a_fast_device_gets_one_run_at_a_time() {
        let turns = starts(Duration::from_micros(400)).into_iter().map(|start| start / 400);
        assert_eq!(Vec::from_iter(turns), [0, 1, 2, 3, 4, 5]);
    }

    #[test]
    fn a_hung_write_delays_the_others_by_milliseconds() {
        assert!(starts(Duration::from_secs(60)).iter().all(|start| *start < 4_000));
    }
}
