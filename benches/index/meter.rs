//! This process's resource usage during a piece of work, as reported by the kernel.

use std::time::{Duration, Instant};

/// A look-up is measured in so many rounds of this length, after one in which caches fill.
pub(crate) const ROUNDS: usize = 3;
pub(crate) const ROUND: Duration = Duration::from_millis(700);

pub(crate) struct Meter {
    pub(crate) started: Instant,
    counters: [f64; 3],
}

/// Operations a second, and for each: microseconds of processor, bytes read from the device, bytes written to it.
pub(crate) type Cost = [f64; 4];

impl Meter {
    pub(crate) fn start() -> Self {
        Self { counters: counters(), started: Instant::now() }
    }

    pub(crate) fn cost(&self, operations: u64) -> Cost {
        let (seconds, now) = (self.started.elapsed().as_secs_f64(), counters());
        let each = |at: usize| (now[at] - self.counters[at]) / operations as f64;
        [operations as f64 / seconds, each(0), each(1), each(2)]
    }
}

fn counters() -> [f64; 3] {
    let threads = std::fs::read_dir("/proc/self/task").expect("a proc file system").flatten();
    let ran = threads.filter_map(|thread| {
        let text = std::fs::read_to_string(thread.path().join("schedstat")).ok()?;
        text.split(' ').next()?.parse::<f64>().ok()
    });
    [ran.sum::<f64>() / 1e3, number("io", "read_bytes:"), number("io", "write_bytes:")]
}

fn number(file: &str, name: &str) -> f64 {
    let text = std::fs::read_to_string(format!("/proc/self/{file}")).expect("a proc file system");
    let line = text.lines().find_map(|line| line.strip_prefix(name)).expect("it says so");
    line.trim().trim_end_matches(" kB").parse().expect("a number")
}

pub(crate) fn resident_mib() -> f64 {
    number("status", "VmRSS:") / 1024.0
}

pub(crate) fn heading(keys: u64) {
    let title = format!("{keys} keys");
    println!("\n{title:<28}       1/s    CPU us    read B  written B  resident MiB");
}

/// Prints the medians of some rounds.
pub(crate) fn tell(name: &str, rounds: &mut [Cost]) {
    let [rate, processor, read, written] = std::array::from_fn(|at| {
        rounds.sort_by(|one, other| one[at].total_cmp(&other[at]));
        rounds[rounds.len() / 2][at]
    });
    let resident = resident_mib();
    println!("{name:<28}{rate:>10.0}{processor:>10.2}{read:>10.0}{written:>11.0}{resident:>14.0}");
}
