//! Counts and times the requests of the background load, and keeps its failures. Each chaos phase
//! decides which failures it allows.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};

use super::register::{count, total};
use super::{back_off, lock};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Kind {
    Write,
    Read,
    /// A request on a key that several clients update conditionally.
    Contended,
}

/// The node, start time and error of a failed request.
type Failure = (usize, Instant, String);

#[derive(Debug, Default)]
pub(crate) struct Stats {
    /// Successful writes and reads.
    pub(crate) writes: AtomicU64,
    pub(crate) reads: AtomicU64,
    failures: Mutex<BTreeMap<Kind, Vec<Failure>>>,
    slowest: Mutex<Duration>,
    /// By node: the time of the last success, and the longest interval between two.
    progress: Mutex<BTreeMap<usize, (Instant, Duration)>>,
}

impl Stats {
    /// Runs and records a write or read through `node`.
    pub(super) fn run(&self, kind: Kind, node: usize, send: impl FnOnce() -> Result<(), String>) {
        let (begun, result, now) = (Instant::now(), send(), Instant::now());
        let mut slowest = lock(&self.slowest);
        *slowest = slowest.max(now - begun);
        drop(slowest);
        if let Err(why) = result {
            return self.fail(kind, node, begun, why);
        }
        count(if kind == Kind::Write { &self.writes } else { &self.reads });
        let mut progress = lock(&self.progress);
        let (last, gap) = progress.entry(node).or_insert((now, Duration::ZERO));
        (*last, *gap) = (now.max(*last), now.saturating_duration_since(*last).max(*gap));
    }

    /// Records a failure, and backs off.
    pub(crate) fn fail(&self, kind: Kind, node: usize, begun: Instant, why: String) {
        lock(&self.failures).entry(kind).or_default().push((node, begun, why));
        back_off();
    }

    pub(crate) fn failed(&self, kind: Kind) -> u64 {
        lock(&self.failures).get(&kind).map_or(0, Vec::len) as u64
    }

    /// The longest time that a write or read took.
    pub(crate) fn slowest(&self) -> Duration {
        *lock(&self.slowest)
    }

    /// The longest time up to `end` without a success through an included node, and that node.
    pub(crate) fn longest_gap(
        &self,
        end: Instant,
        includes: impl Fn(usize) -> bool,
    ) -> (Duration, usize) {
        let progress = lock(&self.progress);
        let gaps = progress
            .iter()
            .map(|(node, (last, gap))| (end.saturating_duration_since(*last).max(*gap), *node));
        gaps.filter(|(_, node)| includes(*node)).max().unwrap_or_default()
    }

    /// Describes the requests that failed through the included nodes, or returns "none".
    pub(crate) fn causes(&self, includes: impl Fn(usize) -> bool) -> String {
        let kinds = Vec::from_iter(lock(&self.failures).iter().filter_map(|(kind, failures)| {
            let included = Vec::from_iter(failures.iter().filter(|(node, ..)| includes(*node)));
            let (.., why) = included.last()?;
            Some(format!("{} of kind {kind:?}, such as {why}", included.len()))
        }));
        if kinds.is_empty() { "none".to_owned() } else { kinds.join("; ") }
    }

    /// Ignores the writes that began before a drive was `fenced`.
    pub(crate) fn ensure_no_write_failed_since(&self, fenced: Instant) -> Result<()> {
        ensure!(total(&self.writes) > 0, "no write succeeded");
        for (_, begun, why) in lock(&self.failures).get(&Kind::Write).into_iter().flatten() {
            ensure!(*begun < fenced, "a write begun after the drive was fenced failed: {why}");
        }
        Ok(())
    }

    /// Also requires a successful write or read.
    pub(crate) fn ensure_none_failed(&self, kind: Kind) -> Result<()> {
        let succeeded = total(if kind == Kind::Write { &self.writes } else { &self.reads });
        if let Some(all @ [.., (.., why)]) = lock(&self.failures).get(&kind).map(Vec::as_slice) {
            bail!(
                "{kind:?}: {} failed and {succeeded} succeeded; the last error: {why}",
                all.len()
            );
        }
        ensure!(succeeded > 0, "{kind:?}: no request succeeded");
        Ok(())
    }
}
