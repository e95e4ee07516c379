//! Enforces the memory budget (`basalt_config::memory`) where clients control demand. A core's connection
//! buffers and zero-copy sends share an allowance, and the node logs when the process exceeds its budget.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::runtime::huge_pages;
use basalt_engine::runtime::net::zero_copy::{self, Charge};
use basalt_engine::seam::Clock;

/// Of a connection. Measured: smaller buffers cost reads, larger ones page faults and waiting neighbours. The least
/// one holds the longest head.
const BUFFER_BYTES_MAX: u64 = 1 << 20;
const BUFFER_BYTES_MIN: u64 = 32 << 10;
/// A new connection gets this part of what is left.
const PART_OF_REST: u64 = 16;
/// While a buffer is filled, the one before may still be in use, and the allocator rounds both up.
const TAKEN_PER_BYTE: u64 = 3;

/// Sockets with zero-copy sends in flight may use a core's descriptors divided by this.
const ZERO_COPY_FILES_DIVISOR: u64 = 16;
/// Enough for a client to receive a socket's 512 KiB of unsent bytes at the minimum rate of 1 KiB/s.
const ZERO_COPY_LINGER: Duration = Duration::from_secs(600);

const LOOK_INTERVAL: Duration = Duration::from_secs(5);
const WARNING_INTERVAL: Duration = Duration::from_secs(600);

/// The memory that a core's connection buffers may still use above their minimum. Clones share it.
#[derive(Clone)]
pub(super) struct Allowance(Rc<Cell<u64>>);

/// One connection's part of it, given back when dropped.
pub(super) struct Grant {
    from: Allowance,
    bytes: u64,
}

impl Allowance {
    pub(super) fn of(memory_bytes: u64) -> Self {
        Self(Rc::new(Cell::new(memory_bytes / TAKEN_PER_BYTE)))
    }

    pub(super) fn grant(&self) -> Grant {
        let buffer = (BUFFER_BYTES_MIN + self.0.get() / PART_OF_REST).min(BUFFER_BYTES_MAX);
        let bytes = (1 << buffer.ilog2()) - BUFFER_BYTES_MIN;
        self.take(bytes)
    }

    /// The limits for zero-copy sends on a core that may open `files` descriptors. The sends leave
    /// a quarter of the present allowance to new connections.
    pub(super) fn zero_copy_limits(&self, files: u64) -> zero_copy::Limits {
        let (allowance, reserve) = (self.clone(), self.0.get() / 4);
        let charge = move |memory_bytes: u64| {
            let bytes = memory_bytes.div_ceil(TAKEN_PER_BYTE);
            let fits = allowance.0.get() >= reserve + bytes;
            fits.then(|| Box::new(allowance.take(bytes)) as Charge)
        };
        zero_copy::Limits {
            charge: Box::new(charge),
            sockets_max: (files / ZERO_COPY_FILES_DIVISOR) as usize,
            linger: ZERO_COPY_LINGER,
        }
    }

    fn take(&self, bytes: u64) -> Grant {
        self.0.set(self.0.get() - bytes);
        Grant { from: self.clone(), bytes }
    }
}

impl Grant {
    pub(super) fn buffer_bytes(&self) -> usize {
        (BUFFER_BYTES_MIN + self.bytes) as usize
    }
}

impl Drop for Grant {
    fn drop(&mut self) {
        self.from.0.set(self.from.0.get() + self.bytes);
    }
}

/// Runs for as long as the core does.
pub(super) async fn watch(clock: impl Clock, budget_bytes: u64) {
    loop {
        clock.sleep(LOOK_INTERVAL).await;
        let Some(resident_bytes) = huge_pages::resident_bytes() else { continue };
        if resident_bytes.saturating_sub(budget_bytes) > budget_bytes / 10 {
            tracing::warn!(
                resident_mib = resident_bytes >> 20,
                budget_mib = budget_bytes >> 20,
                "the node exceeds its memory budget: raise BASALT_MEMORY, or reduce client \
                 concurrency"
            );
            clock.sleep(WARNING_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zero_copy_sends_use_the_allowance_and_leave_a_quarter() {
        let allowance = Allowance::of(96 << 20);
        let charge = allowance.zero_copy_limits(1024).charge;
        let held: Vec<Charge> = std::iter::from_fn(|| charge(3 << 20)).collect();
        assert_eq!((held.len(), allowance.grant().buffer_bytes()), (24, 512 << 10));
        drop(held);
        assert_eq!(allowance.grant().buffer_bytes(), 1 << 20);
    }

    #[test]
    fn buffers_shrink_with_the_remaining_allowance_and_grow_again() {
        let allowance = Allowance::of(96 << 20);
        let grants: Vec<Grant> = (0..4096).map(|_| allowance.grant()).collect();
        assert_eq!((grants[15].buffer_bytes(), grants[4095].buffer_bytes()), (1 << 20, 32 << 10));
        let all: usize = grants.iter().map(Grant::buffer_bytes).sum();
        assert!(all <= (32 << 20) + 4096 * (32 << 10), "{all}");
        drop(grants);
        assert_eq!(allowance.grant().buffer_bytes(), 1 << 20);
    }
}
