//! Decides the page size from samples of the process's CPU time and memory.

use std::time::Duration;

pub(super) const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
/// A quarter of one CPU.
const BUSY_CPU_TIME: Duration = Duration::from_millis(125);
/// One busy sample can be a single request, or the end of start-up.
const BUSY_SAMPLES: u32 = 2;
/// A tenth of one CPU.
const IDLE_CPU_TIME: Duration = Duration::from_millis(50);
/// Half a minute, in which the cores release their unused memory.
const IDLE_SAMPLES: u32 = 60;
/// A process of this size always has huge pages, because converting to them copies its memory.
const LARGE_BYTES: u64 = 1 << 30;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum PageSize {
    #[default]
    Small,
    Huge,
}

#[derive(Clone, Copy)]
pub(super) struct Sample {
    /// The time of all threads during one [`SAMPLE_INTERVAL`].
    pub(super) cpu_time: Duration,
    pub(super) resident_bytes: u64,
}

impl Sample {
    pub(super) fn is_idle(self) -> bool {
        self.cpu_time < IDLE_CPU_TIME
    }
}

#[derive(Default)]
pub(super) struct Policy {
    size: PageSize,
    /// Consecutive samples of each kind.
    busy_samples: u32,
    idle_samples: u32,
}

impl Policy {
    /// Returns the new page size if it changes.
    pub(super) fn observe(&mut self, sample: Sample) -> Option<PageSize> {
        let count = |samples: u32, holds| if holds { samples.saturating_add(1) } else { 0 };
        self.busy_samples = count(self.busy_samples, sample.cpu_time >= BUSY_CPU_TIME);
        self.idle_samples = count(self.idle_samples, sample.is_idle());
        let size = if self.busy_samples >= BUSY_SAMPLES || sample.resident_bytes >= LARGE_BYTES {
            PageSize::Huge
        } else if self.idle_samples >= IDLE_SAMPLES {
            PageSize::Small
        } else {
            self.size
        };
        (std::mem::replace(&mut self.size, size) != size).then_some(size)
    }
}

#[cfg(test)]
mod tests {
    use super::PageSize::{Huge, Small};
    use super::*;

    fn changes(policy: &mut Policy, samples: u32, cpu_ms: u64, mib: u64) -> Vec<PageSize> {
        let sample = Sample { cpu_time: Duration::from_millis(cpu_ms), resident_bytes: mib << 20 };
        (0..samples).filter_map(|_| policy.observe(sample)).collect()
    }

    #[test]
    fn sustained_load_enables_huge_pages_and_only_a_long_idle_period_disables_them() {
        let policy = &mut Policy::default();
        assert_eq!(changes(policy, 1, 400, 50), []);
        assert_eq!(changes(policy, 100, 100, 50), []);
        assert_eq!(changes(policy, BUSY_SAMPLES, 400, 50), [Huge]);
        assert_eq!(changes(policy, IDLE_SAMPLES - 1, 1, 300), []);
        assert_eq!(changes(policy, 100, 100, 300), []);
        assert_eq!(changes(policy, IDLE_SAMPLES - 1, 1, 300), []);
        assert_eq!(changes(policy, 100, 1, 300), [Small]);
    }

    #[test]
    fn a_large_process_has_huge_pages_until_it_shrinks() {
        let policy = &mut Policy::default();
        assert_eq!(changes(policy, 100, 1, 2000), [Huge]);
        assert_eq!(changes(policy, 1, 1, 900), [Small]);
    }
}
