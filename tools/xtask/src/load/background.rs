//! Threads that write and read a [`Target`] while faults are injected. Each key has one writer and
//! any number of readers. A failed request is counted, and its thread continues.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use super::{Kind, Stats, Target};
use crate::random::Random;

/// Runs the writers and readers while `body` runs.
pub(crate) fn under_load<T>(
    target: &Target<'_>,
    writers: usize,
    readers: usize,
    seed: u64,
    stats: &Stats,
    body: impl FnOnce() -> T,
) -> T {
    let stop = &AtomicBool::new(false);
    // Each thread uses one node. The seed rotates the assignment.
    let first = Random::new(seed, 2000).index(target.launches.len());
    thread::scope(|scope| {
        for index in 0..writers {
            scope.spawn(move || {
                let mut random = Random::new(seed, index as u64);
                let mut to = target.connect(first + index);
                // The writer owns every `writers`-th key.
                let own = (target.register.len() - index).div_ceil(writers);
                while !stop.load(Ordering::Relaxed) {
                    let key = index + writers * random.index(own);
                    stats.run(Kind::Write, to.node, || target.write(&mut to, key, &mut random));
                }
            });
        }
        for index in 0..readers {
            scope.spawn(move || {
                let mut random = Random::new(seed, 1000 + index as u64);
                let (mut to, keys) = (target.connect(first + index), target.keys());
                while !stop.load(Ordering::Relaxed) {
                    let (key, client) = (random.index(target.register.len()), &mut to.client);
                    stats.run(Kind::Read, to.node, || match random.below(64) {
                        0 => keys.list(client).map_err(|error| format!("LIST: {error:#}")),
                        1..=8 => keys.read(client, "HEAD", key),
                        _ => keys.read(client, "GET", key),
                    });
                }
            });
        }
        let _stop = StopAtEnd(stop);
        body()
    })
}

/// Sets a stop flag when it is dropped, so that a panic does not leave a scope waiting for its threads.
pub(crate) struct StopAtEnd<'a>(pub(crate) &'a AtomicBool);

impl Drop for StopAtEnd<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}
