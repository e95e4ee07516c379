//! `cargo xtask bench --scale`: the costs that could grow with the number of erasure sets, nodes or
//! buckets. Each part fills rows of one table, with a column for each program.

mod nodes;
mod sets;

use std::path::Path;

use anyhow::{Context, Result};
use clap::ValueEnum;

use super::Options;
use super::deployment::{Deployment, metrics};
use super::program::Program;
use super::table::Table;
use crate::chaos::sum_of;
use crate::proc;
use crate::verdict::Verdict;

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(super) enum Part {
    /// A page of 1,000 keys on one erasure set and on 48
    Listing,
    /// AssumeRole and concurrent policy changes on 48 sets
    Identities,
    /// An idle server with 1,000 buckets that have a lifecycle rule
    Lifecycle,
    /// Replacing one of four nodes, with four drives each
    Replacement,
    /// An idle cluster of 32 nodes
    Idle,
}

/// What the parts share.
struct Run<'a> {
    options: &'a Options,
    folder: &'a Path,
    programs: Vec<Program>,
    table: Table,
}

pub(super) fn run(options: &Options, folder: &Path) -> Result<Verdict> {
    let chosen = options.scale.as_deref().filter(|parts| !parts.is_empty());
    let mut run =
        Run { options, folder, programs: Program::all(options)?, table: Table::default() };
    for part in chosen.unwrap_or(Part::value_variants()) {
        println!("== {part:?}");
        let measure = match part {
            Part::Listing => sets::listing,
            Part::Identities => sets::identities,
            Part::Lifecycle => sets::lifecycle,
            Part::Replacement => nodes::replacement,
            Part::Idle => nodes::idle,
        };
        measure(&mut run).with_context(|| format!("{part:?}"))?;
    }
    let title = format!("median of {} rounds", options.rounds());
    println!("{}\n{}", run.table.with_ratios().text(&title), proc::machine());
    for program in &run.programs {
        println!("{}", program.version()?);
    }
    Ok(Verdict::of(true))
}

impl Run<'_> {
    fn add(&mut self, row: &str, program: usize, value: f64) {
        let name = &self.programs[program].name;
        println!("  {name}, {row}: {value:.2}");
        self.table.add(row, name, value);
    }

    /// The programs whose drive requests and frames can be counted.
    fn builds_of_basalt(&self) -> Vec<usize> {
        (0..self.programs.len()).filter(|index| self.programs[*index].name != "MinIO").collect()
    }
}

/// A metric of each node.
fn by_node(nodes: &Deployment, metric: &str) -> Result<Vec<f64>> {
    let of = |launch| {
        sum_of(&metrics(launch, "node")?, metric).with_context(|| format!("no metric {metric}"))
    };
    nodes.fleet.launches.iter().map(of).collect()
}

fn total(nodes: &Deployment, metric: &str) -> Result<f64> {
    Ok(by_node(nodes, metric)?.iter().sum())
}

/// The CPU seconds of each node.
fn cpu_by_node(nodes: &Deployment) -> Result<Vec<f64>> {
    nodes.target.pids.iter().copied().map(proc::cpu_seconds).collect()
}
