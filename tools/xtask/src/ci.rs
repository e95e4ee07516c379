//! `cargo xtask ci`: runs every check, and reports the failed and the skipped ones. [`steps`] lists them.

mod aarch64;
mod blame;
mod nextest;
mod progress;
mod steps;

use std::collections::VecDeque;
use std::path::PathBuf;
use std::process::{Command, ExitStatus};
use std::sync::Mutex;
use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::{Context, Result, ensure};
use clap::Args;

use crate::verdict::Verdict;
use crate::workspace::Build;
use crate::{command, workspace};
use blame::Blame;
use progress::Progress;
use steps::{Queue, Step};

/// A step that takes longer hangs. The slowest are those that get only the CPU that others leave.
const SHORT_LIMIT: Duration = Duration::from_secs(60 * 60);
const FULL_LIMIT: Duration = Duration::from_secs(4 * 60 * 60);
/// A check that cannot run on this machine prints this to standard output, followed by the reason.
const SKIPPED: &str = "SKIPPED: ";

#[derive(Args)]
pub(crate) struct Options {
    /// Use the optimised server, and add the slow tests, all seeds, more clients, chaos, upgrades and packages
    #[arg(long)]
    full: bool,
    /// Leave out the steps that passed in the last run, if that failed or was interrupted
    #[arg(long)]
    resume: bool,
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
    /// The commit, if the step passed in an earlier run and was left out.
    passed_on: Option<String>,
}

/// Holds the reports of nextest, and the progress of the last runs.
fn state_folder() -> PathBuf {
    command::target().join("ci")
}

pub(crate) fn run(options: &Options) -> Result<Verdict> {
    let start = Instant::now();
    let (form, limit) = if options.full { ("full", FULL_LIMIT) } else { ("short", SHORT_LIMIT) };
    let progress = Progress::open(state_folder().join(form), workspace::commit())?;
    let (steps, earlier) = choose(steps::all(options.full)?, options, &progress)?;
    let run = |step| run_and_record(step, limit, &progress);

    let [compile, install] = into_queues(steps, [Queue::Compile, Queue::Install]);
    let mut results = side_by_side([&[&compile], &[&install]], run);

    // The installation has changed what the machine lacks.
    let (mut steps, _) = choose(steps::all(options.full)?, options, &progress)?;
    // After a failed build, a step would test an outdated program.
    let failed = results.iter().filter(|result| result.verdict.failed > 0);
    for name in failed.map(|result| &result.name) {
        for step in steps.iter_mut().filter(|step| step.needs.contains(name)) {
            step.missing = Some(format!("It needs the step {name}, which failed."));
        }
    }
    for build in [Build::Development, Build::Optimised] {
        if steps.iter().any(|step| step.tests_of == Some(build) && step.missing.is_none()) {
            nextest::list_programs(build)?;
        }
    }
    let [load, waiting, background] =
        into_queues(steps, [Queue::Load, Queue::Waiting, Queue::Background]);
    results.extend(side_by_side([&[&load, &background], &[&waiting], &[&background]], run));
    results.extend(earlier);
    let verdict = report(&results, start.elapsed(), options.no_skips);
    // A finished run must not vouch for later commits.
    if verdict.is_success() && options.only.is_empty() {
        results.iter().try_for_each(|result| progress.forget(&result.name))?;
    }
    Ok(verdict)
}

fn into_queues<const N: usize>(
    mut steps: Vec<Step>,
    queues: [Queue; N],
) -> [Mutex<VecDeque<Step>>; N] {
    queues.map(|queue| Mutex::new(steps.extract_if(.., |step| step.queue == queue).collect()))
}

/// Starts a thread for each list of queues. It runs their steps one at a time, until the queues are empty.
fn side_by_side<const N: usize>(
    lists: [&[&Mutex<VecDeque<Step>>]; N],
    run: impl Fn(Step) -> StepResult + Sync,
) -> Vec<StepResult> {
    let run_all = |queues: &[&Mutex<VecDeque<Step>>]| {
        let next = || queues.iter().find_map(|it| it.lock().expect("not poisoned").pop_front());
        Vec::from_iter(std::iter::from_fn(next).map(&run))
    };
    thread::scope(|scope| {
        let threads = lists.map(|queues| scope.spawn(move || run_all(queues)));
        threads.into_iter().flat_map(|it| it.join().expect("a step does not panic")).collect()
    })
}

fn report(results: &[StepResult], took: Duration, no_skips: bool) -> Verdict {
    println!("\n{:<24} {:>8} {:>8} {:>8}", "step", "seconds", "passed", "failed");
    let mut total = Verdict::default();
    for StepResult { name, verdict, took, passed_on, .. } in results {
        let Verdict { passed, failed } = verdict;
        match passed_on {
            Some(commit) => println!("{name:<24} passed earlier, on commit {commit}"),
            None => println!("{name:<24} {:>8.1} {passed:>8} {failed:>8}", took.as_secs_f64()),
        }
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
            println!("\n{name} failed; to repeat it, add --only {name} or --resume");
            blame.lines().for_each(|line| println!("{line}"));
        }
    }
    println!("{total}");
    total
}

/// The steps to run, with the preparations that they need, and the results that a resumed run keeps.
fn choose(
    steps: Vec<Step>,
    options: &Options,
    progress: &Progress,
) -> Result<(Vec<Step>, Vec<StepResult>)> {
    let Options { only, resume, .. } = options;
    let names: Vec<&str> = steps.iter().map(|step| step.name.as_str()).collect();
    for name in only {
        ensure!(
            names.contains(&name.as_str()),
            "no step {name:?}; there are: {}",
            names.join(", ")
        );
    }
    let (mut wanted, mut earlier) = (Vec::new(), Vec::new());
    for step in &steps {
        let name = step.name.clone();
        if !(only.contains(&name) || only.is_empty() && !step.is_preparation()) {
            continue;
        }
        let passed_on = progress.passed_on(&name);
        if *resume && passed_on.is_some() {
            earlier.push(StepResult {
                name,
                passed_on,
                verdict: Verdict::of(true),
                ..StepResult::default()
            });
        } else {
            progress.forget(&name)?;
            wanted.extend(step.needs.iter().cloned().chain([name]));
        }
    }
    Ok((steps.into_iter().filter(|step| wanted.contains(&step.name)).collect(), earlier))
}

fn run_and_record(step: Step, limit: Duration, progress: &Progress) -> StepResult {
    let is_check = !step.is_preparation();
    let result = run_step(step, limit);
    if is_check
        && result.verdict.is_success()
        && result.skipped.is_empty()
        && let Err(error) = progress.record(&result.name)
    {
        println!(
            "--resume will repeat {}, because its result cannot be saved: {error}",
            result.name
        );
    }
    result
}

/// Counts the checks that the step reports as passed and failed. A step that reports none counts as one check.
fn run_step(step: Step, limit: Duration) -> StepResult {
    let Step { name, queue, mut command, tests_of, missing, .. } = step;
    let mut result = StepResult { name, skipped: Vec::from_iter(missing), ..StepResult::default() };
    if !result.skipped.is_empty() {
        return result;
    }
    println!("\n== {}", result.name);
    let start = Instant::now();
    if queue == Queue::Background {
        command::lower_priority(&mut command);
    }
    let report = tests_of.map(|_| nextest::report_path(&result.name));
    let status = output_lines(&mut command, report, limit, |line| {
        println!("[{}] {}", result.name, line.replace(SKIPPED, "skipped: "));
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

/// Passes on the output of a command, and then the summary of the `report` that it writes.
fn output_lines(
    command: &mut Command,
    report: Option<PathBuf>,
    limit: Duration,
    mut line: impl FnMut(&str),
) -> Result<ExitStatus> {
    report.iter().filter(|old| old.exists()).try_for_each(fs::remove_file)?;
    let status = command::lines(command, limit, &mut line)?;
    if let Some(report) = report {
        let report = fs::read_to_string(report).context("nextest wrote no report")?;
        nextest::summary(&report)?.iter().for_each(|summary| line(summary));
    }
    Ok(status)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str) -> Step {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        Step::new("shell", Queue::Background, command)
    }

    fn steps() -> Vec<Step> {
        let step = |name: &str, script| Step { name: name.to_owned(), ..shell(script) };
        vec![
            Step { queue: Queue::Compile, ..step("build", "true") },
            step("fmt", "true"),
            step("test", "false").after("build"),
            step("partial", "echo 'SKIPPED: no root'"),
        ]
    }

    fn chosen(progress: &Progress, only: &[&str], resume: bool) -> Result<Vec<String>> {
        let only = only.iter().map(ToString::to_string).collect();
        let options = Options { full: false, resume, only, no_skips: false };
        Ok(choose(steps(), &options, progress)?.0.into_iter().map(|step| step.name).collect())
    }

    #[test]
    fn only_named_steps_run_and_unknown_names_are_refused() {
        let folder = tempfile::tempdir().unwrap();
        let progress = Progress::open(folder.path().into(), String::new()).unwrap();
        assert_eq!(chosen(&progress, &[], false).unwrap().len(), 4);
        assert_eq!(chosen(&progress, &["fmt"], false).unwrap(), ["fmt"]);
        assert_eq!(chosen(&progress, &["test"], false).unwrap(), ["build", "test"]);
        let error = chosen(&progress, &["tests"], false).unwrap_err();
        assert!(error.to_string().contains("fmt, test"), "{error}");
    }

    #[test]
    fn a_resumed_run_builds_again_and_repeats_what_failed_or_was_skipped() {
        let folder = tempfile::tempdir().unwrap();
        let progress = Progress::open(folder.path().into(), "abc".to_owned()).unwrap();
        steps().into_iter().for_each(|step| drop(run_and_record(step, SHORT_LIMIT, &progress)));
        assert_eq!(chosen(&progress, &[], true).unwrap(), ["build", "test", "partial"]);
        // A new run that is interrupted keeps no result of the one before.
        chosen(&progress, &[], false).unwrap();
        assert_eq!(chosen(&progress, &[], true).unwrap().len(), 4);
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
