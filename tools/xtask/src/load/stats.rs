//! Counts the successful and failed requests of the background load, and times them. Each chaos
//! phase decides which failures it allows.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};

use super::lock;
use super::register::count;

#[derive(Debug, Default)]
pub(crate) struct Stats {
    /// Successful writes and reads.
    pub(crate) writes: AtomicU64,
    pub(crate) reads: AtomicU64,
    pub(crate) failed_writes: AtomicU64,
    pub(crate) failed_reads: AtomicU64,
    /// Failed requests on keys that several clients update conditionally.
    pub(crate) failed_changes: AtomicU64,
    /// The start time and the error of the failed write that began last.
    last_failed_write: Mutex<Option<(Instant, String)>>,
    last_failed_read: Mutex<Option<String>>,
    /// The longest time that a request took.
    slowest: Mutex<Duration>,
    /// By node.
    progress: Mutex<BTreeMap<usize, Progress>>,
    /// By kind of request and node.
    causes: Mutex<BTreeMap<(&'static str, usize), Cause>>,
}

/// How many requests failed, and why the last did.
type Cause = (u64, String);

/// The time of a node's last successful request, and the longest interval between two.
#[derive(Clone, Copy, Debug)]
struct Progress {
    last: Instant,
    gap: Duration,
}

impl Stats {
    pub(crate) fn slowest(&self) -> Duration {
        *lock(&self.slowest)
    }

    pub(super) fn ended(&self, begun: Instant) {
        let mut slowest = lock(&self.slowest);
        *slowest = slowest.max(begun.elapsed());
    }

    pub(super) fn succeeded(&self, node: usize) {
        let now = Instant::now();
        let mut progress = lock(&self.progress);
        let entry = progress.entry(node).or_insert(Progress { last: now, gap: Duration::ZERO });
        entry.gap = entry.gap.max(now - entry.last);
        entry.last = now;
    }

    /// The longest time up to `end` without a success through an included node, and that node.
    pub(crate) fn longest_gap(
        &self,
        end: Instant,
        is_included: impl Fn(usize) -> bool,
    ) -> (Duration, usize) {
        let progress = lock(&self.progress);
        let counted = progress.iter().filter(|(node, _)| is_included(**node));
        let gaps = counted
            .map(|(node, entry)| (entry.gap.max(end.saturating_duration_since(entry.last)), *node));
        gaps.max().unwrap_or_default()
    }

    /// Describes the requests that failed through the included nodes.
    pub(crate) fn causes(&self, is_included: impl Fn(usize) -> bool) -> String {
        let causes = lock(&self.causes);
        let mut by_kind = BTreeMap::<&str, (u64, &str)>::new();
        for ((kind, _), (failed, why)) in causes.iter().filter(|((_, node), _)| is_included(*node))
        {
            by_kind.entry(kind).or_insert((0, why)).0 += failed;
        }
        let describe = |(kind, (failed, why))| format!("{failed} {kind}, such as {why}");
        let kinds = Vec::from_iter(by_kind.into_iter().map(describe));
        if kinds.is_empty() { "none".to_owned() } else { kinds.join("; ") }
    }

    fn note_cause(&self, kind: &'static str, node: usize, why: &str) {
        let mut causes = lock(&self.causes);
        let (failed, last) = causes.entry((kind, node)).or_default();
        *failed += 1;
        why.clone_into(last);
    }

    pub(crate) fn change_failed(&self, node: usize, why: &str) {
        count(&self.failed_changes);
        self.note_cause("requests on contended keys", node, why);
    }

    pub(super) fn write_failed(&self, node: usize, begun: Instant, why: String) {
        count(&self.failed_writes);
        self.note_cause("writes", node, &why);
        let mut last = lock(&self.last_failed_write);
        if last.as_ref().is_none_or(|(latest, _)| *latest < begun) {
            *last = Some((begun, why));
        }
    }

    pub(super) fn read_failed(&self, node: usize, why: String) {
        count(&self.failed_reads);
        self.note_cause("reads", node, &why);
        *lock(&self.last_failed_read) = Some(why);
    }

    /// Ignores the writes that began before a drive was `fenced`.
    pub(crate) fn ensure_no_write_failed_since(&self, fenced: Instant) -> Result<()> {
        ensure!(self.writes.load(Ordering::Relaxed) > 0, "no write succeeded");
        let last = lock(&self.last_failed_write);
        if let Some((at, why)) = last.as_ref() {
            ensure!(*at < fenced, "a write begun after the drive was fenced failed: {why}");
        }
        Ok(())
    }

    pub(crate) fn ensure_no_write_failed(&self) -> Result<()> {
        let last = lock(&self.last_failed_write);
        let failed = self.failed_writes.load(Ordering::Relaxed);
        let all = self.writes.load(Ordering::Relaxed) + failed;
        if let Some((_, why)) = last.as_ref() {
            bail!("{failed} of {all} writes failed, the last: {why}");
        }
        ensure!(all > 0, "nothing was written");
        Ok(())
    }

    pub(crate) fn ensure_no_read_failed(&self) -> Result<()> {
        let last = lock(&self.last_failed_read);
        let failed = self.failed_reads.load(Ordering::Relaxed);
        let all = self.reads.load(Ordering::Relaxed) + failed;
        ensure!(
            failed == 0,
            "{failed} of {all} reads failed, the last: {}",
            last.as_deref().unwrap_or("?")
        );
        ensure!(all > 0, "nothing was read");
        Ok(())
    }
}
