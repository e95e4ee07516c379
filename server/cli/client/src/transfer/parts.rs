//! Cuts a large object into parts, and works on several of them at a time.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Condvar, Mutex};
use std::thread;

use crate::error::{Error, Result};

/// An object up to this size takes one request.
pub(super) const PART_BYTES: u64 = 16 << 20;
pub(super) const PARTS_MAX: u32 = 10_000;
pub(super) const PART_BYTES_MAX: u64 = 5 << 30;

/// The threads that help with the parts of all objects, beside each object's own.
static HELPERS: Semaphore = Semaphore::new(7);

#[derive(Clone, Copy, Debug)]
pub(super) struct Parts {
    pub(super) object_bytes: u64,
    part_bytes: u64,
}

impl Parts {
    pub(super) fn of(object_bytes: u64) -> Result<Self> {
        let part_bytes = object_bytes.div_ceil(PARTS_MAX.into()).next_multiple_of(PART_BYTES);
        if part_bytes > PART_BYTES_MAX {
            return Err(Error::new("it is larger than an object can be", "split it"));
        }
        Ok(Self { object_bytes, part_bytes: part_bytes.max(PART_BYTES) })
    }

    /// Calls `work` with each part's number, from 1, and its bytes. No part starts after one has failed.
    pub(super) fn run<T: Send>(
        self,
        work: impl Fn(u32, Range<u64>) -> Result<T> + Sync,
    ) -> Result<Vec<T>> {
        let count = self.object_bytes.div_ceil(self.part_bytes).max(1) as u32;
        let (next, has_failed, results) =
            (AtomicU32::new(0), AtomicBool::new(false), Mutex::new(Vec::new()));
        let run_next = || {
            let index = next.fetch_add(1, Ordering::Relaxed);
            if index >= count || has_failed.load(Ordering::Relaxed) {
                return false;
            }
            let start = u64::from(index) * self.part_bytes;
            let result = work(index + 1, start..self.object_bytes.min(start + self.part_bytes));
            has_failed.fetch_or(result.is_err(), Ordering::Relaxed);
            results.lock().expect("not poisoned").push((index, result));
            true
        };
        thread::scope(|scope| {
            loop {
                let waiting = count.saturating_sub(next.load(Ordering::Relaxed) + 1);
                for permit in (0..waiting).map_while(|_| HELPERS.try_acquire(1)) {
                    scope.spawn(|| {
                        while run_next() {}
                        drop(permit);
                    });
                }
                if !run_next() {
                    break;
                }
            }
        });
        let mut results = results.into_inner().expect("not poisoned");
        results.sort_unstable_by_key(|(index, _)| *index);
        results.into_iter().map(|(_, result)| result).collect()
    }
}

pub(super) struct Semaphore {
    free: Mutex<u64>,
    released: Condvar,
}

pub(super) struct Permit(&'static Semaphore, u64);

impl Semaphore {
    pub(super) const fn new(units: u64) -> Self {
        Self { free: Mutex::new(units), released: Condvar::new() }
    }

    fn try_acquire(&'static self, units: u64) -> Option<Permit> {
        let mut free = self.free.lock().expect("not poisoned");
        *free = free.checked_sub(units)?;
        Some(Permit(self, units))
    }

    pub(super) fn acquire(&'static self, units: u64) -> Permit {
        let free = self.free.lock().expect("not poisoned");
        *self.released.wait_while(free, |free| *free < units).expect("not poisoned") -= units;
        Permit(self, units)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        *self.0.free.lock().expect("not poisoned") += self.1;
        self.0.released.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_cover_the_object_in_order_and_stay_within_the_limits_of_s3() {
        for bytes in [PART_BYTES + 1, 10_000 * PART_BYTES, 10_000 * PART_BYTES + 1, 5 << 40] {
            let parts = Parts::of(bytes).unwrap().run(|_, range| Ok(range)).unwrap();
            assert!(parts.len() <= PARTS_MAX as usize);
            assert!(parts.windows(2).all(|pair| pair[0].end == pair[1].start));
            assert_eq!((parts[0].start, parts[parts.len() - 1].end), (0, bytes));
        }
        assert!(Parts::of(50 << 40).is_err());
    }

    #[test]
    fn a_failed_part_fails_the_object() {
        let fail_third = |number, _| if number == 3 { Err(Error::not_found()) } else { Ok(()) };
        assert!(Parts::of(100 * PART_BYTES).unwrap().run(fail_third).is_err());
    }
}
