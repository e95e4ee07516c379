//! `cargo xtask sim`: runs more simulation seeds than CI has time for, on all cores.
//!
//! The tests run the seeds and report progress. A failing seed is printed with the command that
//! reproduces it, and the run continues.

use anyhow::{Context, Result};
use clap::{Args, ValueEnum};

use crate::command;
use crate::verdict::Verdict;

#[derive(Args)]
pub(crate) struct Options {
    /// How many seeds to run
    #[arg(long, default_value_t = 100_000)]
    seeds: u64,
    /// The first seed; to resume an interrupted run, use the progress that it printed
    #[arg(long, default_value_t = 0)]
    first: u64,
    /// Start no new seed after this many minutes [default: run all]
    #[arg(long)]
    minutes: Option<u64>,
    /// The kind of simulation
    #[arg(long, value_enum, default_value_t = Of::Clusters)]
    of: Of,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Of {
    /// One node
    Node,
    /// Clusters that serve and convert MinIO's files
    Takeover,
    /// Two to four nodes
    Clusters,
    /// Clusters under continuous faults
    Besieged,
    /// Deployments that gain erasure sets and rebalance
    Growing,
    /// Deployments that decommission a pool
    Decommission,
    /// Two or three deployments that replicate to each other
    Deployments,
}

impl Of {
    /// The package and test target.
    fn target(self) -> (&'static str, &'static str) {
        match self {
            Self::Deployments => ("basalt-services", "http"),
            _ => ("basalt-tests", "simulation"),
        }
    }

    fn test(self) -> &'static str {
        match self {
            Self::Node => "every_seed_holds_the_invariants",
            Self::Takeover => "a_takeover_from_minio_keeps_every_version",
            Self::Clusters => "every_seed_of_a_cluster_holds_the_invariants",
            Self::Besieged => "a_besieged_cluster_holds_the_invariants",
            Self::Decommission => "a_decommissioned_pool_is_not_needed",
            Self::Growing => "a_growing_deployment_holds_the_invariants",
            Self::Deployments => "simulation::deployments_converge",
        }
    }
}

pub(crate) fn run(options: &Options) -> Result<Verdict> {
    let (package, target) = options.of.target();
    let mut command = command::cargo();
    command
        .args(["test", "--release", "--quiet", "--package", package])
        .args(["--test", target, options.of.test()])
        .args(["--", "--exact", "--nocapture"])
        .env("BASALT_SEEDS", options.seeds.to_string())
        .env("BASALT_FIRST", options.first.to_string())
        .env("BASALT_GO_ON", "1");
    if let Some(minutes) = options.minutes {
        command.env("BASALT_MINUTES", minutes.to_string());
    }
    // The child shares the terminal, so interrupting this tool also stops the simulation.
    let status = command.status().context("starting cargo")?;
    Ok(Verdict::of(status.success()))
}
