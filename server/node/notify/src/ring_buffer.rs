//! A ring buffer of recent entries, bounded in bytes. A slow reader misses the oldest entries.

use std::collections::VecDeque;

use basalt_sets::shared_memory::{Charge, Purpose, SharedMemory};

pub(crate) struct Ring<T> {
    entries: VecDeque<Entry<T>>,
    bytes: usize,
    bytes_max: usize,
    memory: Option<Charge>,
}

struct Entry<T> {
    at: u64,
    bytes: usize,
    what: T,
}

impl<T> Ring<T> {
    pub(crate) const fn new(bytes_max: usize) -> Self {
        Self { entries: VecDeque::new(), bytes: 0, bytes_max, memory: None }
    }

    /// A ring that is shorter while the part of `pool` for `purpose` is full.
    pub(crate) fn within(pool: &SharedMemory, purpose: Purpose, bytes_max: usize) -> Self {
        let memory = Some(pool.for_purpose(purpose).charge(0));
        Self { entries: VecDeque::new(), bytes: 0, bytes_max, memory }
    }

    fn fits(&mut self) -> bool {
        let bytes = (self.bytes + self.entries.len() * size_of::<Entry<T>>()) as u64;
        self.bytes <= self.bytes_max
            && self.memory.as_mut().is_none_or(|memory| memory.try_resize(bytes))
    }

    /// `at` is no less than that of any entry before.
    pub(crate) fn push(&mut self, at: u64, bytes: usize, what: T) {
        self.entries.push_back(Entry { at, bytes, what });
        self.bytes += bytes;
        while !self.fits() {
            let Some(oldest) = self.entries.pop_front() else { break };
            self.bytes -= oldest.bytes;
        }
    }

    /// The entries after `at`, oldest first, each with its position.
    pub(crate) fn after(&self, at: u64) -> impl DoubleEndedIterator<Item = (u64, &T)> {
        let first = self.entries.partition_point(|entry| entry.at <= at);
        self.entries.range(first..).map(|entry| (entry.at, &entry.what))
    }

    pub(crate) fn clear(&mut self) {
        self.entries = VecDeque::new();
        self.bytes = 0;
        if let Some(memory) = &mut self.memory {
            memory.resize(0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ring_stays_within_its_part_of_shared_memory() {
        let pool = SharedMemory::new(8 << 20);
        let mut ring = Ring::within(&pool, Purpose::Streams, 4 << 20);
        (1..=100).for_each(|at| ring.push(at, 100_000, ()));
        assert_eq!(ring.after(0).map(|(at, ())| at).collect::<Vec<_>>(), Vec::from_iter(91..=100));
        assert!((1_000_000..1 << 20).contains(&pool.used_bytes()));
        ring.clear();
        assert_eq!(pool.used_bytes(), 0);
    }

    #[test]
    fn a_full_ring_evicts_its_oldest_entries() {
        let mut ring = Ring::new(10);
        let after = |ring: &Ring<&'static str>, at| -> Vec<(u64, &'static str)> {
            ring.after(at).map(|(at, what)| (at, *what)).collect()
        };
        for (at, what) in [(1, "aaaa"), (1, "bbbb"), (2, "cc")] {
            ring.push(at, what.len(), what);
        }
        assert_eq!(after(&ring, 0), [(1, "aaaa"), (1, "bbbb"), (2, "cc")]);
        assert_eq!(after(&ring, 1), [(2, "cc")]);
        ring.push(3, 1, "d");
        assert_eq!(after(&ring, 0), [(1, "bbbb"), (2, "cc"), (3, "d")]);
        ring.push(4, 11, "too much");
        assert_eq!((after(&ring, 0), ring.bytes), (vec![], 0));
    }
}
