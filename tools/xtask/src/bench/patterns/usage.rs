//! Measures the CPU time and the drive reads that a server needs for one turn.

use std::fmt;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use basalt_bench::units::number;

use crate::proc;

/// A process's user and system time are each rounded down to 10 ms.
const ROUNDING_SECONDS: f64 = 0.02;

/// The work of one turn, as its client saw it.
pub(super) struct Work {
    /// In the unit of the part, such as requests or MiB.
    pub(super) amount: f64,
    pub(super) elapsed: Duration,
}

/// Costs are for one unit of work.
pub(super) struct Usage {
    pub(super) per_second: f64,
    pub(super) cpu_us: f64,
    /// By all processes on the volume. `None` if it is not on a block device.
    pub(super) drive_reads: Option<f64>,
    /// By the server, without reads from the page cache.
    pub(super) read_kib: f64,
}

impl Usage {
    /// `folder` is on the volume of the server's drives.
    pub(super) fn measure(
        pids: &[u32],
        folder: &Path,
        work: impl FnOnce() -> Result<Work>,
    ) -> Result<Self> {
        let before = Counters::read(pids, folder)?;
        let work = work()?;
        Ok(Self::between(&before, &Counters::read(pids, folder)?, &work))
    }

    fn between(before: &Counters, after: &Counters, Work { amount, elapsed }: &Work) -> Self {
        // A turn may be shorter than the rounding, but the exact time loses threads that have ended.
        let cpu_seconds = (after.exact_cpu_seconds - before.exact_cpu_seconds)
            .max(after.cpu_seconds - before.cpu_seconds - ROUNDING_SECONDS);
        let reads = after.volume_reads.zip(before.volume_reads);
        Self {
            per_second: amount / elapsed.as_secs_f64(),
            cpu_us: cpu_seconds.max(0.0) * 1e6 / amount,
            drive_reads: reads.map(|(after, before)| (after - before) as f64 / amount),
            read_kib: (after.read_bytes - before.read_bytes) as f64 / 1024.0 / amount,
        }
    }
}

impl fmt::Display for Usage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [cpu, rate, kib] = [self.cpu_us, self.per_second, self.read_kib].map(number);
        write!(f, "{cpu} us, {rate} /s, {kib} KiB read")
    }
}

#[derive(Default)]
struct Counters {
    cpu_seconds: f64,
    exact_cpu_seconds: f64,
    read_bytes: u64,
    volume_reads: Option<u64>,
}

impl Counters {
    fn read(pids: &[u32], folder: &Path) -> Result<Self> {
        let mut sum = Self { volume_reads: proc::volume_reads(folder), ..Self::default() };
        for &pid in pids {
            sum.cpu_seconds += proc::cpu_seconds(pid)?;
            sum.exact_cpu_seconds += proc::exact_cpu_seconds(pid)?;
            sum.read_bytes += proc::read_bytes(pid)?;
        }
        Ok(sum)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_is_exact_unless_threads_have_ended() {
        let before = Counters { cpu_seconds: 5.0, exact_cpu_seconds: 5.0, ..Counters::default() };
        let cpu_us = |cpu_seconds, exact_cpu_seconds| {
            let after = Counters { cpu_seconds, exact_cpu_seconds, ..Counters::default() };
            let work = Work { amount: 4.0, elapsed: Duration::from_secs(1) };
            Usage::between(&before, &after, &work).cpu_us.round()
        };
        assert_eq!(cpu_us(5.01, 5.002), 500.0);
        assert_eq!(cpu_us(6.02, 3.0), 250_000.0);
    }
}
