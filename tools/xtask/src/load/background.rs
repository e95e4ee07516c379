//! Threads that write and read a [`Target`] while faults are injected. Each key has one writer and
//! any number of readers. A failed request is counted, and its thread continues.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Instant;

use super::register::count;
use super::{Stats, Target, back_off};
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
    let load = &Load { target, stats, stop: AtomicBool::new(false) };
    // Each thread uses one node. The seed rotates the assignment.
    let first = Random::new(seed, 2000).index(target.launches.len());
    thread::scope(|scope| {
        for index in 0..writers {
            let random = Random::new(seed, index as u64);
            scope.spawn(move || load.write(first + index, (index, writers), random));
        }
        for index in 0..readers {
            let random = Random::new(seed, 1000 + index as u64);
            scope.spawn(move || load.read(first + index, random));
        }
        let _stop = StopAtEnd(&load.stop);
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

struct Load<'a> {
    target: &'a Target<'a>,
    stats: &'a Stats,
    stop: AtomicBool,
}

impl Load<'_> {
    /// Writer `index` of `writers` owns every `writers`-th key.
    fn write(&self, node: usize, (index, writers): (usize, usize), mut random: Random) {
        let mut connection = self.target.connect(node);
        let own = (self.target.register.len() - index).div_ceil(writers);
        while !self.stop.load(Ordering::Relaxed) {
            let (key, begun) = (index + writers * random.index(own), Instant::now());
            let written = self.target.write(&mut connection, key, &mut random);
            self.stats.ended(begun);
            if let Err(why) = written {
                self.stats.write_failed(connection.node, begun, why);
                back_off();
            } else {
                count(&self.stats.writes);
                self.stats.succeeded(connection.node);
            }
        }
    }

    fn read(&self, node: usize, mut random: Random) {
        let (mut connection, keys) = (self.target.connect(node), self.target.keys());
        let client = &mut connection.client;
        while !self.stop.load(Ordering::Relaxed) {
            let (key, begun) = (random.index(keys.register.len()), Instant::now());
            let read = match random.below(64) {
                0 => keys.list(client).map_err(|error| format!("LIST: {error:#}")),
                1..=8 => keys.read(client, "HEAD", key),
                _ => keys.read(client, "GET", key),
            };
            self.stats.ended(begun);
            if let Err(why) = read {
                self.stats.read_failed(connection.node, why);
                back_off();
            } else {
                count(&self.stats.reads);
                self.stats.succeeded(connection.node);
            }
        }
    }
}
