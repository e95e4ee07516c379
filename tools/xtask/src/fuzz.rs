//! `cargo xtask fuzz`: the fuzz targets of the server, each for a while, with fresh seeds.
//!
//! A target is a library test that asserts a property of every input. A seeded generator mutates
//! valid inputs without coverage guidance, so the stable toolchain is enough and two numbers
//! identify a failure. Every test run covers the first few thousand inputs of each target.
//!
//! With `--tls`, libFuzzer chooses the records that a TLS session receives, guided by coverage.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;

use crate::command;
use crate::random;
use crate::verdict::Verdict;
use crate::workspace::{self, Build};

/// Beside the time of the targets themselves: for building the tests.
const BUILD_LIMIT: Duration = Duration::from_secs(25 * 60);
/// The slowest target sees more than so many inputs a second.
const INPUTS_PER_SECOND_MIN: u64 = 5_000;

/// The instrumentation that libFuzzer reads. It works with the stable compiler.
const COVERAGE: [&str; 5] = [
    "-Cpasses=sancov-module",
    "-Cllvm-args=-sanitizer-coverage-level=4",
    "-Cllvm-args=-sanitizer-coverage-inline-8bit-counters",
    "-Cllvm-args=-sanitizer-coverage-pc-table",
    "-Cllvm-args=-sanitizer-coverage-trace-compares",
];

#[derive(Args)]
pub(crate) struct Options {
    /// How long each target runs
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// How many inputs each target sees, however long that takes [default: as many as there is time for]
    #[arg(long, conflicts_with = "seconds")]
    inputs: Option<u64>,
    /// Seed for the inputs; a failure prints its seed [default: random]
    #[arg(long)]
    seed: Option<u64>,
    /// Fuzz the TLS record layer instead, with coverage guidance; needs a C++ compiler
    #[arg(long, conflicts_with = "target")]
    tls: bool,
    /// Only these; an unknown name lists them all [default: all]
    target: Vec<String>,
}

pub(crate) fn run(options: &Options) -> Result<Verdict> {
    let seed = options.seed.unwrap_or_else(random::fresh_seed);
    if options.tls {
        return fuzz_tls(options, seed);
    }
    let targets = choose(targets()?, &options.target)?;
    let (name, amount, time) = match options.inputs {
        Some(inputs) => ("BASALT_FUZZ_INPUTS", inputs, inputs / INPUTS_PER_SECOND_MIN),
        None => ("BASALT_FUZZ_SECONDS", options.seconds, options.seconds),
    };
    let unit = if options.inputs.is_some() { "inputs" } else { "s" };
    println!("seed {seed}, {amount} {unit} for each of {} targets", targets.len());
    let mut verdict = Verdict::default();
    for target in &targets {
        let mut command = tests(target);
        command
            .args(["--", "--exact", "--nocapture"])
            .env(name, amount.to_string())
            .env("BASALT_FUZZ_SEED", seed.to_string());
        let limit = BUILD_LIMIT + Duration::from_secs(time);
        let mut ran = false;
        let status = command::lines(&mut command, limit, |line| {
            ran |= line.contains(" inputs of seed ");
            if line.contains(" of seed ") || line.contains("failed; again") {
                println!("{line}");
            }
        })?;
        let outcome = match (status.success(), ran) {
            (true, true) => Ok(String::new()),
            (true, false) => Err(anyhow::anyhow!("it saw no input")),
            (false, _) => Err(anyhow::anyhow!("it failed")),
        };
        verdict.check(target, outcome);
    }
    Ok(verdict)
}

/// Only the crate under test is instrumented, so the development build's dependencies serve.
fn fuzz_tls(options: &Options, seed: u64) -> Result<Verdict> {
    let build = "rustc --package basalt-transport --lib --profile test --features libfuzzer";
    let mut build = Build::Development.cargo(build);
    build.args(["--message-format=json-render-diagnostics", "--", "-Copt-level=1"]).args(COVERAGE);
    let program = workspace::built_program(&mut build, "basalt_transport")?;
    // The corpus lasts from one run to the next. A failing input is saved beside it.
    let folder = command::target().join("fuzz");
    std::fs::create_dir_all(folder.join("tls"))?;
    let (amount, time) = match options.inputs {
        Some(inputs) => (format!("-runs={inputs}"), BUILD_LIMIT.as_secs()),
        None => (format!("-max_total_time={}", options.seconds), options.seconds),
    };
    let mut fuzzer = Command::new(program);
    fuzzer.args(["tls", "-max_len=1024", &amount, &format!("-seed={}", seed as u32)]);
    let limit = BUILD_LIMIT + Duration::from_secs(time);
    let status = command::lines(fuzzer.current_dir(folder), limit, |line| {
        if !line.contains("NEW") && !line.contains("REDUCE") {
            println!("{line}");
        }
    })?;
    Ok(Verdict::of(status.success()))
}

/// Runs the tests of the server that have `name` in theirs.
fn tests(name: &str) -> Command {
    Build::current().cargo(&format!("test --quiet --workspace --lib {name}"))
}

/// Their full names, as the test program knows them.
fn targets() -> Result<Vec<String>> {
    let mut list = tests("fuzz::");
    // The drive format's decoders have a seeded unit test of that name, which reads other variables.
    list.args(["--", "--list", "--skip", "documented::fuzz::"]);
    let output = command::output(&mut list, BUILD_LIMIT)?;
    let text = String::from_utf8(output).context("the list of tests")?;
    let names = text.lines().filter_map(|line| line.strip_suffix(": test"));
    Ok(names.map(str::to_owned).collect())
}

fn short(name: &str) -> &str {
    name.rsplit("::").next().unwrap_or(name)
}

fn choose(all: Vec<String>, wanted: &[String]) -> Result<Vec<String>> {
    ensure!(!all.is_empty(), "there are no fuzz targets");
    let unknown = wanted.iter().find(|one| !all.iter().any(|name| short(name) == *one));
    let names: Vec<&str> = all.iter().map(|name| short(name)).collect();
    ensure!(unknown.is_none(), "no target {unknown:?}; there are: {}", names.join(", "));
    if wanted.is_empty() {
        return Ok(all);
    }
    Ok(all.into_iter().filter(|name| wanted.iter().any(|one| one == short(name))).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_are_chosen_by_their_last_path_segment() {
        let all = || vec!["s3::fuzz::chunks".to_owned(), "policy::fuzz::policies".to_owned()];
        assert_eq!(choose(all(), &[]).expect("all").len(), 2);
        let chosen = choose(all(), &["policies".to_owned()]).expect("one");
        assert_eq!(chosen, ["policy::fuzz::policies"]);
        let error = choose(all(), &["xml".to_owned()]).expect_err("refused");
        assert!(error.to_string().contains("chunks, policies"), "{error}");
        assert!(choose(Vec::new(), &[]).is_err());
    }
}
