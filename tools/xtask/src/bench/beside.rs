//! `cargo xtask bench --beside PROGRAM --scenarios`: runs the same workloads on this server and on
//! others with a compatible command line, on sixteen directories as 12+4.
//!
//! The servers take turns, and odd rounds reverse the order to cancel machine drift. Each group of
//! workloads gets new servers whose drives are removed afterwards, so groups do not affect each
//! other and a run needs space for only one.

mod report;
mod stage;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::program::{Kind, Program};
use super::work::{Plan, Work};
use super::{Options, history, raw};
use crate::verdict::Verdict;
use report::{Report, Sample};
pub(super) use stage::{Setup, Stage};

/// In the order of the table. Sets that have lost drives take turns with the whole one.
const GROUPS: [&[Work]; 10] = [
    &[Work::GetLarge, Work::GetBusy, Work::GetRanges, Work::GetOneLost, Work::GetFourLost],
    &[Work::GetTls],
    &[Work::PutLarge],
    &[Work::PutLargeSigned],
    &[Work::PutStream],
    &[Work::GetStream],
    &[Work::NodesGet, Work::NodesPut],
    &ON_REQUEST,
    &[Work::PutSmall],
    &[Work::GetSmall, Work::Head, Work::List],
];
const ON_REQUEST: [Work; 2] = [Work::PutMedium, Work::GetMedium];
/// Shorter turns overstate the cost of MinIO's small PUTs.
const WINDOW: Duration = Duration::from_secs(6);
const SMOKE_WINDOW: Duration = Duration::from_millis(1500);
/// Before each turn, for a server to take the memory that it has given back while others had theirs.
pub(super) const WARMING: Duration = Duration::from_millis(300);
const LISTED_KEYS: u64 = 3_000;

/// How many turns each server gets for a workload, and their length.
#[derive(Clone, Copy)]
pub(super) struct Schedule {
    pub(super) rounds: u32,
    pub(super) window: Duration,
}

impl Schedule {
    pub(super) fn of(options: &Options) -> Result<Self> {
        let (rounds, window) = if options.short { (1, SMOKE_WINDOW) } else { (3, WINDOW) };
        let window = options.seconds.unwrap_or(window);
        ensure!(
            options.short || WINDOW <= window,
            "a turn lasts at least {WINDOW:?}; add --short for a smoke test"
        );
        Ok(Self { rounds: options.rounds.unwrap_or(rounds), window })
    }
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "medians of {} turns of {} s", self.rounds, self.window.as_secs_f64())
    }
}

pub(super) fn run(options: &Options, folder: &Path) -> Result<Verdict> {
    let schedule @ Schedule { rounds, window } = Schedule::of(options)?;
    if options.record {
        ensure!(options.work.is_empty(), "the pages take the whole table: leave out --work");
        // Now, and not after minutes of measuring.
        history::Page::open(history::PERFORMANCE, history::SCENARIOS)?;
    }
    let (mut programs, mut names) = (Vec::new(), Vec::new());
    for Program { path, name, kind } in Program::all(options)? {
        ensure!(
            kind == Kind::ErasureCoded,
            "{name} is compared only by size: leave out --scenarios and --work"
        );
        programs.push(path);
        names.push(name);
    }
    let plan = Plan {
        window,
        listed_keys: options.keys.unwrap_or(LISTED_KEYS),
        profile: options.profile,
        connections: options.connections,
    };
    let mut report = Report::new(names);
    let mut failed = 0;
    for group in GROUPS {
        let kinds: Vec<Work> =
            group.iter().copied().filter(|kind| is_chosen(*kind, &options.work)).collect();
        let place = tempfile::tempdir_in(folder).context("a folder for the drives")?;
        if let Err(error) = by_turns(&kinds, &programs, place.path(), &plan, rounds, &mut report) {
            println!("FAILED {kinds:?}: {error:#}");
            failed += 1;
        }
    }
    println!("\n{}", report.tables());
    if options.record {
        ensure!(failed == 0, "nothing is recorded of a run in which work failed");
        report.record(schedule)?;
    }
    Ok(Verdict { passed: report.len(), failed })
}

fn is_chosen(kind: Work, asked: &[Work]) -> bool {
    if asked.is_empty() {
        return !ON_REQUEST.contains(&kind);
    }
    let loses = |kind: &Work| matches!(Setup::of(*kind), Setup::Lost(_));
    asked.contains(&kind) || (kind == Work::GetLarge && asked.iter().any(loses))
}

fn by_turns(
    kinds: &[Work],
    programs: &[PathBuf],
    folder: &Path,
    plan: &Plan,
    rounds: u32,
    report: &mut Report,
) -> Result<()> {
    let with_all = |kind: &Work| std::iter::repeat(*kind).zip(0..programs.len());
    let mut turns: Vec<(Work, usize)> = kinds.iter().flat_map(with_all).collect();
    let which = |server: usize| programs[server].display().to_string();
    let mut stages = BTreeMap::new();
    for &(kind, server) in &turns {
        let (setup, place) = (Setup::of(kind), folder.join(stages.len().to_string()));
        let stage = match stages.entry((setup, server)) {
            Entry::Occupied(stage) => stage.into_mut(),
            Entry::Vacant(free) => free.insert(
                Stage::start(&programs[server], &place, setup).with_context(|| which(server))?,
            ),
        };
        kind.prepare(&mut stage.target, plan).with_context(|| which(server))?;
    }
    for ((_, server), stage) in &stages {
        stage.lose_drives().with_context(|| which(*server))?;
    }
    for round in 0..rounds {
        for &(kind, server) in &turns {
            print!("round {} of {rounds}, {:<16}", round + 1, report.name(server));
            let plan =
                Plan { profile: plan.profile && server == 0 && round + 1 == rounds, ..*plan };
            let sample = turn(kind, &stages[&(Setup::of(kind), server)], folder, &plan, round);
            report.add(kind, server, sample.with_context(|| which(server))?);
        }
        turns.reverse();
    }
    Ok(())
}

fn turn(kind: Work, stage: &Stage, folder: &Path, plan: &Plan, round: u32) -> Result<Sample> {
    if kind != Work::PutStream {
        // By names that no turn has.
        kind.measure(&stage.target, &Plan { window: WARMING, ..*plan }, u32::MAX - round)?;
    }
    let before = stage.windows()?;
    let watch = || kind.watch(&stage.target, plan, round);
    let measured = if kind == Work::GetBusy { raw::while_busy(folder, watch)? } else { watch()? };
    let after = stage.windows()?;
    Ok(Sample {
        cpu: kind.cpu(&measured, measured.server_cpu.expect("its processes are ours")),
        rate: kind.rate(&measured),
        windows: after.read - before.read,
        hedged: after.hedged - before.hedged,
    })
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum;

    use super::*;

    #[test]
    fn each_kind_can_be_chosen_and_a_loss_brings_the_whole_set_along() {
        for &asked in Work::value_variants() {
            let mut chosen = GROUPS.concat();
            chosen.retain(|kind| is_chosen(*kind, &[asked]));
            match asked {
                Work::GetOneLost | Work::GetFourLost => assert_eq!(chosen, [Work::GetLarge, asked]),
                _ => assert_eq!(chosen, [asked]),
            }
        }
    }
}
