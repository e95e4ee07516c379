//! Runs a test for many seeds. A failing seed is named together with the command that runs it
//! alone; `BASALT_SEED` picks one seed, `BASALT_SEEDS` another number of them and `BASALT_FIRST`
//! the one to begin with. With `BASALT_GO_ON` every failing seed is named before the test fails.
//! No further seed starts after `BASALT_SECONDS`.

use std::any::Any;
use std::collections::BTreeSet;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

/// Between two lines that say how far a long run is.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);

/// The size of a slow test: `full`, or a tenth of it in a short test run, which sets `BASALT_SHORT`.
pub fn scaled(full: u64) -> u64 {
    if std::env::var_os("BASALT_SHORT").is_some() { full.div_ceil(10) } else { full }
}

/// Runs `test` with the seeds `0..count`. `name` is what `cargo test` takes to run it alone.
pub fn check_seeds(name: &str, count: u64, test: impl Fn(u64)) {
    let mut run = Run::new(name, count);
    while let Some(seed) = run.next() {
        let outcome = catch_unwind(AssertUnwindSafe(|| test(seed)));
        run.end(seed, outcome);
    }
    run.finish();
}

/// As [`check_seeds`], on every core that this process may use: a run stays on the thread that began it.
/// `each` gets what the seeds came to, in no order.
pub fn check_seeds_on_all_cores<T: Send>(
    name: &str,
    count: u64,
    test: impl Fn(u64) -> T + Sync,
    each: impl FnMut(T) + Send,
) {
    let shared = Mutex::new((Run::new(name, count), each));
    let lock = || shared.lock().expect("nothing panics while it is held");
    let work = || {
        loop {
            let Some(seed) = lock().0.next() else { return };
            let outcome = catch_unwind(AssertUnwindSafe(|| test(seed)));
            let (run, each) = &mut *lock();
            run.end(seed, outcome.map(each));
        }
    };
    let cores = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| (0..cores).for_each(|_| drop(scope.spawn(work))));
    shared.into_inner().expect("nothing panics while it is held").0.finish();
}

/// The seeds of one test: which are left, and what became of the others.
struct Run<'a> {
    name: &'a str,
    /// Those that were not begun.
    seeds: Range<u64>,
    begun: BTreeSet<u64>,
    go_on: bool,
    began: Instant,
    reported_at: Instant,
    limit: Option<Duration>,
    done: u64,
    failed: Vec<u64>,
    first_panic: Option<Box<dyn Any + Send>>,
}

impl<'a> Run<'a> {
    #[expect(clippy::disallowed_methods, reason = "a reader waits for the run in real time")]
    fn new(name: &'a str, count: u64) -> Self {
        let began = Instant::now();
        Self {
            name,
            seeds: seeds(count),
            begun: BTreeSet::new(),
            go_on: std::env::var("BASALT_GO_ON").is_ok(),
            began,
            reported_at: began,
            limit: number("BASALT_SECONDS").map(Duration::from_secs),
            done: 0,
            failed: Vec::new(),
            first_panic: None,
        }
    }

    fn next(&mut self) -> Option<u64> {
        let is_late = self.limit.is_some_and(|limit| self.began.elapsed() >= limit);
        if (is_late && self.done > 0) || (!self.failed.is_empty() && !self.go_on) {
            return None;
        }
        let seed = self.seeds.next()?;
        self.begun.insert(seed);
        Some(seed)
    }

    /// Every seed below this one has ended.
    fn reached(&self) -> u64 {
        self.begun.first().copied().unwrap_or(self.seeds.start)
    }

    fn end(&mut self, seed: u64, outcome: thread::Result<()>) {
        self.done += 1;
        self.begun.remove(&seed);
        if let Err(panic) = outcome {
            self.failed.push(seed);
            self.first_panic.get_or_insert(panic);
            report(self.name, seed);
        }
        if self.reported_at.elapsed() >= REPORT_INTERVAL {
            self.reported_at += self.reported_at.elapsed();
            self.report();
        }
    }

    #[expect(clippy::print_stdout, reason = "a reader wants to know how long it takes")]
    fn report(&self) {
        let left = self.seeds.end - self.seeds.start;
        let rate = self.done as f64 / self.began.elapsed().as_secs_f64();
        let limit = self.limit.unwrap_or(Duration::MAX).saturating_sub(self.began.elapsed());
        let minutes = (left as f64 / rate).min(limit.as_secs_f64()) / 60.0;
        println!(
            "{} seeds done, all below {}; {} failed; {rate:.1} a second, {minutes:.1} min left",
            self.done,
            self.reached(),
            self.failed.len(),
        );
    }

    #[expect(clippy::print_stdout, reason = "what failed is easily lost in a long output")]
    fn finish(self) {
        let Self { done, failed, seeds: Range { start: next, .. }, .. } = self;
        let failed = if failed.is_empty() { "none".to_owned() } else { format!("{failed:?}") };
        println!("finished seeds {}..{next} ({done}), failed: {failed}", next - done);
        if let Some(panic) = self.first_panic {
            resume_unwind(panic);
        }
    }
}

fn number(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable}={text} is no number")))
}

fn seeds(count: u64) -> Range<u64> {
    if let Some(seed) = number("BASALT_SEED") {
        return seed..seed + 1;
    }
    let first = number("BASALT_FIRST").unwrap_or(0);
    first..first + number("BASALT_SEEDS").unwrap_or(count)
}

#[expect(clippy::print_stderr, reason = "a test tells its reader how to run it again")]
fn report(name: &str, seed: u64) {
    eprintln!(
        "seed {seed} fails; again: BASALT_SEED={seed} cargo test {name} -- --include-ignored"
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    #[test]
    fn the_first_failing_seed_ends_the_run() {
        let last = Cell::new(None);
        let ran = catch_unwind(AssertUnwindSafe(|| {
            check_seeds("none", 10, |seed| {
                last.set(Some(seed));
                assert!(seed != 3, "as wanted");
            });
        }));
        // Seeds requested through the environment take precedence.
        let asked = std::env::vars().any(|(name, _)| name.starts_with("BASALT_"));
        assert!((ran.is_err() && last.get() == Some(3)) || asked);
    }

    #[test]
    fn every_seed_runs_once_whatever_the_core() {
        let mut seen = Vec::new();
        check_seeds_on_all_cores("none", 100, |seed| seed, |seed| seen.push(seed));
        seen.sort_unstable();
        let asked = std::env::vars().any(|(name, _)| name.starts_with("BASALT_"));
        assert!(seen.into_iter().eq(0..100) || asked);
    }
}
