//! `cargo xtask ci`: runs every check, and reports the failed and the skipped ones. [`steps`] lists them.

mod aarch64;
mod blame;
mod steps;

use std::collections::VecDeque;
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::Args;

use crate::command;
use crate::verdict::Verdict;
use blame::Blame;
use steps::{Queue, Step};

/// A step that takes longer hangs. The slowest are those that get only the CPU that others leave.
const SHORT_LIMIT: Duration = Duration::from_secs(60 * 60);
const FULL_LIMIT: Duration = Duration::from_secs(4 * 60 * 60);
/// A check that cannot run on this machine prints this to standard output, followed by the reason.
const SKIPPED: &str = "SKIPPED: ";

#[derive(Args)]
pub(crate) struct Options {
    /// Run the full form of each step: all seeds, clients, console pages and releases
    #[arg(long)]
    full: bool,
    /// Run only this step (may be repeated); an unknown name lists them all
    #[arg(long, value_name = "STEP")]
    only: Vec<String>,
    /// Fail if a check is skipped because this machine lacks something
    #[arg(long)]
    no_skips: bool,
}

#[derive(Default)]
struct StepResult {
    name: String,
    verdict: Verdict,
    took: Duration,
    blame: Blame,
    skipped: Vec<String>,
}

pub(crate) fn run(options: &Options) -> Result<Verdict> {
    let mut steps = choose(steps::all(options.full)?, &options.only)?;
    let [build, early, load, waiting, background] =
        [Queue::Build, Queue::Early, Queue::Load, Queue::Waiting, Queue::Background]
            .map(|queue| Mutex::new(steps.extract_if(.., |step| step.queue == queue).collect()));
    let start = Instant::now();
    let limit = if options.full { FULL_LIMIT } else { SHORT_LIMIT };
    let mut results = side_by_side([&[&build], &[&early]], limit);
    // After a failed build, the other steps would test an outdated server.
    if !results.iter().any(|result| result.name == "build" && result.verdict.failed > 0) {
        results.extend(side_by_side([&[&load, &background], &[&waiting], &[&background]], limit));
    }
    Ok(report(&results, start.elapsed(), options.no_skips))
}

/// Starts a thread for each list of queues. It runs their steps one at a time, until the queues are empty.
fn side_by_side<const N: usize>(
    lists: [&[&Mutex<VecDeque<Step>>]; N],
    limit: Duration,
) -> Vec<StepResult> {
    let run_all = |queues: &[&Mutex<VecDeque<Step>>]| {
        let next = || queues.iter().find_map(|it| it.lock().expect("not poisoned").pop_front());
        Vec::from_iter(std::iter::from_fn(next).map(|step| run_step(step, limit)))
    };
    thread::scope(|scope| {
        let threads = lists.map(|queues| scope.spawn(move || run_all(queues)));
        threads.into_iter().flat_map(|it| it.join().expect("a step does not panic")).collect()
    })
}

fn report(results: &[StepResult], took: Duration, no_skips: bool) -> Verdict {
    println!("\n{:<24} {:>8} {:>8} {:>8}", "step", "seconds", "passed", "failed");
    let mut total = Verdict::default();
    for StepResult { name, verdict, took, .. } in results {
        let Verdict { passed, failed } = verdict;
        println!("{name:<24} {:>8.1} {passed:>8} {failed:>8}", took.as_secs_f64());
        total += *verdict;
    }
    println!("{:<24} {:>8.1}", "all (steps overlap)", took.as_secs_f64());
    for StepResult { name, verdict, blame, skipped, .. } in results {
        for reason in skipped {
            println!("{} in {name}: {reason}", if no_skips { "FAIL skipped" } else { "skipped" });
            if no_skips {
                total += Verdict::of(false);
            }
        }
        if verdict.failed > 0 {
            println!("\n{name} failed; to run it alone, add: --only {name}");
            blame.lines().for_each(|line| println!("{line}"));
        }
    }
    println!("{total}");
    total
}

/// The named steps, and the builds that they need.
fn choose(steps: Vec<Step>, only: &[String]) -> Result<Vec<Step>> {
    if only.is_empty() {
        return Ok(steps);
    }
    let names: Vec<&str> = steps.iter().map(|step| step.name.as_str()).collect();
    for name in only {
        ensure!(
            names.contains(&name.as_str()),
            "no step {name:?}; there are: {}",
            names.join(", ")
        );
    }
    let (named, mut chosen): (Vec<_>, _) =
        steps.into_iter().partition(|it| only.contains(&it.name));
    chosen.retain(|build| named.iter().any(|step| step.needs(build)));
    chosen.extend(named);
    Ok(chosen)
}

/// Counts the checks that the step reports as passed and failed. A step that reports none counts as one check.
fn run_step(Step { name, queue, mut command, missing }: Step, limit: Duration) -> StepResult {
    let mut result = StepResult { name, skipped: Vec::from_iter(missing), ..StepResult::default() };
    if !result.skipped.is_empty() {
        return result;
    }
    println!("\n== {}", result.name);
    let start = Instant::now();
    if matches!(queue, Queue::Early | Queue::Background) {
        command::lower_priority(&mut command);
    }
    let status = command::lines(&mut command, limit, |line| {
        println!("[{}] {line}", result.name);
        result.blame.read(line);
        result.skipped.extend(line.split_once(SKIPPED).map(|(_, reason)| reason.to_owned()));
        result.verdict += Verdict::parse(line).unwrap_or_default();
    });
    let succeeded = status.map(|status| status.success()).unwrap_or_else(|error| {
        result.blame.add(format!("{error:#}"));
        false
    });
    if result.verdict == Verdict::default() || (!succeeded && result.verdict.failed == 0) {
        result.verdict += Verdict::of(succeeded);
    }
    println!("== {} took {} s", result.name, start.elapsed().as_secs());
    StepResult { took: start.elapsed(), ..result }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str) -> Step {
        let mut command = std::process::Command::new("sh");
        command.args(["-c", script]);
        Step { name: "shell".to_owned(), queue: Queue::Background, command, missing: None }
    }

    #[test]
    fn only_named_steps_run_and_unknown_names_are_refused() {
        let steps = [("build", Queue::Build), ("fmt", Queue::Early), ("test", Queue::Load)];
        let all = || steps.map(|(name, queue)| Step::new(name, queue, command::cargo())).into();
        assert_eq!(choose(all(), &[]).expect("all").len(), 3);
        for (only, expected) in [("fmt", &["fmt"][..]), ("test", &["build", "test"])] {
            let chosen = choose(all(), &[only.to_owned()]).expect("known");
            assert_eq!(Vec::from_iter(chosen.iter().map(|step| step.name.as_str())), expected);
        }
        let error = choose(all(), &["tests".to_owned()]).err().expect("refused");
        assert!(error.to_string().contains("fmt, test"), "{error}");
    }

    #[test]
    fn a_skip_fails_the_run_only_with_no_skips() {
        let results = [
            run_step(shell("echo 'test a ... SKIPPED: no root'"), SHORT_LIMIT),
            run_step(Step { missing: Some("no Go".to_owned()), ..shell("exit 1") }, SHORT_LIMIT),
        ];
        assert_eq!(report(&results, Duration::ZERO, false).failed, 0);
        assert_eq!(report(&results, Duration::ZERO, true).failed, 2);
    }

    #[test]
    fn a_step_that_exits_with_an_error_fails_whatever_it_printed() {
        let result = run_step(shell("echo '3 passed, 0 failed'; exit 1"), SHORT_LIMIT);
        assert_eq!((result.verdict.passed, result.verdict.failed), (3, 1));
    }
}
