//! The random fault rates, the latencies and the bandwidth of a simulated disk.

use std::cell::Cell;
use std::ops::Range;
use std::time::Duration;

use crate::seam::Moment;

/// Chances in a million, drawn for each operation. All zero: a perfect disk. Faults that a test
/// wants at one place are methods of [`super::SimDisk`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Faults {
    /// A block of the range becomes unreadable until it is written again.
    pub read_error_ppm: u32,
    /// The write fails and is partly applied.
    pub write_error_ppm: u32,
    /// The flush fails and the device drops its cache; the next flush succeeds.
    pub flush_failure_ppm: u32,
    /// The write is acknowledged and never lands.
    pub lost_write_ppm: u32,
    /// The write is acknowledged and lands at another block.
    pub misdirected_write_ppm: u32,
    /// After the operation, one bit somewhere on the disk has changed.
    pub bit_rot_ppm: u32,
    /// Before the operation ends, the disk hangs until it is released.
    pub stall_ppm: u32,
}

/// How long operations take. Each is drawn alone, so completions change order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Latency {
    pub read: Range<Duration>,
    pub write: Range<Duration>,
    /// Also the extra time that a durable write takes over a cached one.
    pub flush: Range<Duration>,
    /// The chance in a million that an operation takes `slow` longer.
    pub slow_ppm: u32,
    pub slow: Range<Duration>,
    /// With `None`, the time of an operation depends neither on its length nor on others.
    pub bandwidth: Option<Bandwidth>,
}

/// In bytes per second. Reads and writes share one queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Bandwidth {
    pub read: u64,
    pub write: u64,
    /// Each operation also occupies the device as long as this many bytes would, as a seek does.
    pub overhead_bytes: u64,
}

/// A device that transfers bytes in the order in which they were submitted.
#[derive(Default, Debug)]
pub struct TransferQueue {
    busy_until: Cell<Moment>,
}

impl TransferQueue {
    /// Queues `bytes`, and returns the time until they are transferred.
    pub fn submit(&self, bytes: u64, bytes_per_second: u64, now: Moment) -> Duration {
        let takes = Duration::from_nanos(bytes * 1_000_000_000 / bytes_per_second);
        self.busy_until.update(|until| until.max(now).plus(takes));
        self.busy_until.get().since(now)
    }
}

impl Default for Latency {
    /// A decent NVMe drive.
    fn default() -> Self {
        let micros = |from, to| Duration::from_micros(from)..Duration::from_micros(to);
        Self {
            read: micros(60, 200),
            write: micros(15, 400),
            flush: micros(100, 2000),
            slow_ppm: 5_000,
            slow: micros(5_000, 50_000),
            bandwidth: None,
        }
    }
}

impl Latency {
    /// The same drive, `factor` times as slow.
    #[must_use]
    pub fn times(&self, factor: u32) -> Self {
        let times = |range: &Range<Duration>| range.start * factor..range.end * factor;
        Self {
            read: times(&self.read),
            write: times(&self.write),
            flush: times(&self.flush),
            slow_ppm: self.slow_ppm,
            slow: times(&self.slow),
            bandwidth: self.bandwidth.map(|Bandwidth { read, write, overhead_bytes }| Bandwidth {
                overhead_bytes,
                read: read / u64::from(factor),
                write: write / u64::from(factor),
            }),
        }
    }
}
