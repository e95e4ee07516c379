//! Resource usage of this process's threads, as reported by the kernel. Threads that start and exit
//! between two samples, such as a benchmark's clients, are not counted.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// Of each thread: how often it slept, and for how many nanoseconds it ran.
pub(crate) struct Threads(BTreeMap<PathBuf, [u64; 2]>);

#[derive(Default)]
pub(crate) struct Spent {
    pub(crate) wake_ups: u64,
    pub(crate) micros: u64,
    /// Of the busiest processor: its core and, if that owns drives, its share of the threads that are no cores.
    pub(crate) busiest_micros: u64,
}

impl Threads {
    pub(crate) fn now() -> Self {
        let threads = fs::read_dir("/proc/self/task").expect("a process knows its threads");
        Self(
            threads
                .flatten()
                .filter_map(|thread| Some((thread.path(), taken(&thread.path())?)))
                .collect(),
        )
    }

    /// The first so many cores are `owners`.
    pub(crate) fn since(&self, earlier: &Self, owners: u64) -> Spent {
        let (mut spent, mut of_drives, mut owner, mut other) = (Spent::default(), 0, 0, 0);
        for (thread, [slept, ran]) in &self.0 {
            let Some([had_slept, had_run]) = earlier.0.get(thread) else { continue };
            let micros = (ran - had_run) / 1000;
            spent.wake_ups += slept - had_slept;
            spent.micros += micros;
            match core_of(thread) {
                Some(core) if core < owners => owner = micros.max(owner),
                Some(_) => other = micros.max(other),
                None => of_drives += micros,
            }
        }
        spent.busiest_micros = other.max(owner + of_drives / owners);
        spent
    }
}

fn core_of(thread: &Path) -> Option<u64> {
    let name = fs::read_to_string(thread.join("comm")).ok()?;
    name.trim().split_once("core-")?.1.parse().ok()
}

fn taken(thread: &Path) -> Option<[u64; 2]> {
    let read = |name| fs::read_to_string(thread.join(name)).ok();
    let (status, scheduled) = (read("status")?, read("schedstat")?);
    let slept = status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"))?;
    Some([slept.trim().parse().ok()?, scheduled.split(' ').next()?.parse().ok()?])
}
