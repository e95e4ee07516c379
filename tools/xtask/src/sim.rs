//! `cargo xtask sim`: runs every kind of simulation from a random first seed, and reports the commit and the ranges.
//!
//! The tests run the seeds and report progress. A failing seed does not end the run.

mod kinds;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Args;
use clap::builder::PossibleValuesParser;

use crate::verdict::Verdict;
use crate::workspace::Build;
use crate::{command, random, workspace};
use kinds::{KINDS, Kind};

const DEFAULT_MINUTES: u32 = 20;
/// A test hangs if its last seeds take longer than this.
const OVERRUN_LIMIT: Duration = Duration::from_secs(15 * 60);

#[derive(Args)]
pub(crate) struct Options {
    /// The time for all kinds together, without the build [default: 20, or no limit with --seeds]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    minutes: Option<u32>,
    /// At most so many seeds of each kind. A single seed runs on the development build
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    seeds: Option<u32>,
    /// The first seed [default: random]
    #[arg(long, value_parser = clap::value_parser!(u64).range(..=u64::MAX - u64::from(u32::MAX)))]
    first: Option<u64>,
    /// Only this kind (may be repeated) [default: all]
    #[arg(long, value_name = "KIND", value_parser = PossibleValuesParser::new(KINDS.iter().map(|kind| kind.name)))]
    of: Vec<String>,
}

impl Options {
    pub(crate) fn is_replay(&self) -> bool {
        self.seeds == Some(1)
    }
}

pub(crate) fn run(options: &Options) -> Result<Verdict> {
    let is_chosen = |kind: &&Kind| options.of.is_empty() || options.of.contains(&kind.name.into());
    let kinds = Vec::from_iter(KINDS.iter().filter(is_chosen));
    let (commit, first) = (workspace::commit(), options.first.unwrap_or_else(random::fresh_seed));
    println!("commit {commit}, first seed {first}; building the simulations");
    let mut programs = BTreeMap::new();
    for (package, target) in BTreeSet::from_iter(kinds.iter().map(|kind| kind.program)) {
        programs.insert((package, target), Build::current().test_program(package, target)?);
    }

    let minutes = options.minutes.or(options.seeds.is_none().then_some(DEFAULT_MINUTES));
    let start = Instant::now();
    let mut outcomes = Vec::new();
    for (index, kind) in kinds.iter().enumerate() {
        let left = minutes.map(|it| (Duration::from_secs(60) * it).saturating_sub(start.elapsed()));
        let weights: u32 = kinds[index..].iter().map(|kind| kind.weight).sum();
        let share = left.map(|left| left * kind.weight / weights);
        let time = left.map(|left| format!(", {} min left", left.as_secs().div_ceil(60)));
        println!("== {} ({} of {}{})", kind.name, index + 1, kinds.len(), time.unwrap_or_default());
        outcomes.push(run_kind(kind, &programs[&kind.program], first, options.seeds, share));
    }

    println!("\ncommit {commit}, {:.1} minutes", start.elapsed().as_secs_f64() / 60.0);
    let mut verdict = Verdict::default();
    kinds.iter().zip(outcomes).for_each(|(kind, outcome)| verdict.check(kind.name, outcome));
    if verdict.failed > 0 {
        println!("to repeat a seed: cargo xtask sim --of KIND --first SEED --seeds 1");
    }
    println!("{verdict}");
    Ok(verdict)
}

/// Returns the range of seeds, as `engine/src/sim/seeds.rs` reports it.
fn run_kind(
    kind: &Kind,
    program: &Path,
    first: u64,
    seeds: Option<u32>,
    time: Option<Duration>,
) -> Result<String> {
    let mut test = Command::new(program);
    test.args([kind.test, "--exact", "--include-ignored", "--nocapture"]).env_remove("BASALT_SEED");
    test.envs([workspace::KEEP_FREED_MEMORY]);
    test.env("BASALT_GO_ON", "1").env("BASALT_FIRST", first.to_string());
    test.env("BASALT_SEEDS", seeds.unwrap_or(u32::MAX).to_string());
    test.envs(time.map(|time| ("BASALT_SECONDS", time.as_secs().to_string())));
    let limit = time.map_or(Duration::MAX, |time| time + OVERRUN_LIMIT);
    let mut range = None;
    let status = command::lines(&mut test, limit, |line| {
        println!("{line}");
        if let Some((_, rest)) = line.split_once("finished seeds ") {
            range = Some(format!("seeds {rest}"));
        }
    })?;
    let range = range.with_context(|| format!("{} reported no seeds ({status})", kind.test))?;
    ensure!(status.success(), "{range}; the output above has the assertion that failed");
    Ok(range)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_test_that_runs_no_seed_fails() {
        let error = run_kind(&KINDS[0], Path::new("true"), 0, None, None).expect_err("no range");
        assert!(error.to_string().contains("reported no seeds"), "{error}");
    }
}
