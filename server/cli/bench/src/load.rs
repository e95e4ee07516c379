//! Closed-loop load: each worker has a thread, and starts an operation when its previous one ends.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

/// The result of one window of load. An operation that starts in the window counts in full.
#[derive(Default, Debug)]
pub struct Load {
    /// The sum of the amounts that the operations returned.
    pub amount: u64,
    pub elapsed: Duration,
    pub latencies: Latencies,
}

impl Load {
    pub fn per_second(&self) -> f64 {
        self.amount as f64 / self.elapsed.as_secs_f64()
    }
}

/// A histogram of microseconds. Rounding down by less than 1 % bounds its size.
#[derive(Default, Debug)]
pub struct Latencies(BTreeMap<u32, u64>);

impl Latencies {
    const SIGNIFICANT_BITS: u32 = 8;

    fn record(&mut self, latency: Duration) {
        let micros = u32::try_from(latency.as_micros()).unwrap_or(u32::MAX);
        let dropped = (u32::BITS - micros.leading_zeros()).saturating_sub(Self::SIGNIFICANT_BITS);
        *self.0.entry(micros >> dropped << dropped).or_default() += 1;
    }

    fn merge(&mut self, other: Self) {
        for (micros, count) in other.0 {
            *self.0.entry(micros).or_default() += count;
        }
    }

    /// The latency that this share of the operations did not exceed; 0 if there were none.
    pub fn percentile_us(&self, share: f64) -> f64 {
        let rank = (share * self.0.values().sum::<u64>() as f64).ceil() as u64;
        let mut seen = 0;
        let found = self.0.iter().find(|(_, count)| {
            seen += **count;
            rank <= seen
        });
        found.map_or(0.0, |(micros, _)| f64::from(*micros))
    }
}

/// Receives a worker, its index and the number of its earlier operations. Returns the amount of work
/// done, or `None` to stop this worker.
pub type Operation<'a, W> = dyn Fn(&mut W, usize, u64) -> Result<Option<u64>> + Sync + 'a;

/// Runs `operation` on every worker, at least once and until `window` ends. An error stops all workers.
pub fn run<W: Send>(
    workers: &mut [W],
    window: Duration,
    operation: &Operation<'_, W>,
) -> Result<Load> {
    let (start, has_failed) = (OnceLock::<Instant>::new(), AtomicBool::new(false));
    let fail = || has_failed.store(true, Ordering::Relaxed);
    let repeat = |worker: &mut W, index: usize| -> Result<Load> {
        let start = *start.wait();
        let (mut load, mut begun) = (Load::default(), Instant::now());
        for count in (0..).take_while(|_| !has_failed.load(Ordering::Relaxed)) {
            let Some(amount) = operation(worker, index, count).inspect_err(|_| fail())? else {
                break;
            };
            let ended = Instant::now();
            load.amount += amount;
            load.latencies.record(ended - begun);
            begun = ended;
            if window <= ended - start {
                break;
            }
        }
        Ok(load)
    };
    thread::scope(|scope| {
        let spawn =
            |(index, worker)| named_thread().spawn_scoped(scope, move || repeat(worker, index));
        let threads: Result<Vec<_>, _> = workers.iter_mut().enumerate().map(spawn).collect();
        // Set before any return, because the threads that did start are waiting for it.
        let start = start.get_or_init(Instant::now);
        let mut total = Load::default();
        for thread in threads.inspect_err(|_| fail()).context("cannot start a thread")? {
            let load = thread.join().expect("a load thread does not panic")?;
            total.amount += load.amount;
            total.latencies.merge(load.latencies);
        }
        Ok(Load { elapsed: start.elapsed(), ..total })
    })
}

/// Runs `work` once for each name, all at the same time, and returns the results in order.
pub(crate) fn for_each<T: Send>(
    names: &[String],
    work: &(dyn Fn(&str) -> Result<T> + Sync),
) -> Vec<Result<T>> {
    thread::scope(|scope| {
        let threads = names.iter().map(|name| named_thread().spawn_scoped(scope, || work(name)));
        let threads: Vec<_> = threads.collect();
        threads.into_iter().map(|thread| thread?.join().expect("a probe does not panic")).collect()
    })
}

pub(crate) fn named_thread() -> thread::Builder {
    thread::Builder::new().name("bench".to_owned())
}

/// Data that a drive or link cannot compress.
pub(crate) fn random_bytes(length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    fastrand::Rng::new().fill(&mut bytes);
    bytes
}

#[cfg(test)]
mod tests {
    use anyhow::ensure;

    use super::*;

    #[test]
    fn percentiles_of_merged_histograms_are_within_one_percent() {
        let (mut all, mut slow) = (Latencies::default(), Latencies::default());
        (1..=900).for_each(|millis| all.record(Duration::from_millis(millis)));
        (901..=1000).for_each(|millis| slow.record(Duration::from_millis(millis)));
        all.merge(slow);
        for share in [0.001, 0.5, 0.99, 1.0] {
            let ratio = all.percentile_us(share) / (share * 1e6);
            assert!((0.99..=1.0).contains(&ratio), "{share}: {ratio}");
        }
    }

    #[test]
    fn workers_stop_at_the_time_limit_the_end_of_their_work_or_the_first_error() {
        let once = run(&mut [(); 3], Duration::ZERO, &|_, _, _| Ok(Some(5)));
        assert_eq!(once.unwrap().amount, 15);
        let finite = run(&mut [(); 3], Duration::MAX, &|_, _, count| Ok((count < 4).then_some(1)));
        assert_eq!(finite.unwrap().amount, 12);
        let failed = run(&mut [(); 3], Duration::MAX, &|_, index, _| {
            ensure!(index < 2, "the last worker fails");
            Ok(Some(1))
        });
        assert_eq!(failed.unwrap_err().to_string(), "the last worker fails");
    }
}
