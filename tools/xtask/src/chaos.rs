//! `cargo xtask chaos`: fails drives, kills nodes and partitions clusters under load. No
//! acknowledged write may be lost, and no response may be wrong ([`crate::load`]).

mod chain;
mod degraded;
mod device;
mod drives;
mod faults;
mod ground;
mod hang;
mod kill;
mod layouts;
mod logs;
mod mounts;
mod neighbours;
mod power;
mod quorum;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;

use crate::command;
use crate::random;
use crate::server::{self, Layout};
use crate::verdict::Verdict;

pub(crate) use drives::{remove, sum_of};
pub(crate) use faults::Fault;
pub(crate) use ground::{BandwidthLimit, Ground, is_apart, run_apart};

#[derive(Args)]
pub(crate) struct Options {
    /// Clusters of several nodes in place of a single server
    #[arg(long)]
    nodes: bool,
    /// Short run for CI: 2+2 only and few cycles; for clusters, fewer layouts and one fault of each
    /// kind
    #[arg(long)]
    short: bool,
    /// Number of kills per layout [default: 100, short: 8]; for a cluster, number of faults
    /// [default: 200, short: one of each kind]
    #[arg(long)]
    cycles: Option<u32>,
    /// Repeats a run's choices (not its timing)
    #[arg(long)]
    seed: Option<u64>,
    /// Only this phase (may be repeated)
    #[arg(long, value_enum)]
    phase: Vec<Phase>,
    /// Inject only this node fault (may be repeated)
    #[arg(long, value_enum, value_name = "FAULT")]
    fault: Vec<Fault>,
    /// Leave out the fault of the phases heal, restore, space, damage and restart, and keep their checks
    #[arg(long, requires = "phase")]
    control: bool,
    /// Only 4 directories (2+2) or only 16 (12+4) [default: both, short: 4]
    #[arg(long, value_name = "4|16")]
    drives: Option<Layout>,
    /// Test another server binary with a compatible command line
    #[arg(long, value_name = "PROGRAM")]
    server: Option<PathBuf>,
    /// Keep the drives and the server's log of a run that failed
    #[arg(long)]
    keep: bool,
}

impl Options {
    fn includes(&self, phase: Phase) -> bool {
        self.phase.is_empty() || self.phase.contains(&phase)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
enum Phase {
    /// Drives are renamed away, removed and overwritten, one by one
    Drives,
    /// The server is killed with SIGKILL at random moments
    Kill,
    /// One drive of four, each on a file system of its own, hangs
    Hang,
    /// The machine loses power, and four drives lose their write caches
    Power,
    /// The server starts while directories of drives are still empty
    Mounts,
    /// Nodes are killed, frozen and cut off, and their drives destroyed
    Faults,
    /// The same faults, one of each kind by default, in 32 nodes with four erasure sets
    Scale,
    /// Eight nodes with a drive each lose nodes down to the quorums and below
    Quorum,
    /// Two clusters on one machine, and nodes that do not belong to theirs
    Neighbours,
    /// Clusters of several layouts are formatted and started half at a time, and drives are swapped
    /// between nodes
    Layouts,
    /// A node misses objects and returns while clients keep writing
    Heal,
    /// One of two nodes is restored from a snapshot
    Restore,
    /// Several times the capacity is written and deleted while a drive is offline
    Space,
    /// A truncated file, corrupt index pages, and corrupt shards that compaction meets
    Damage,
    /// Nodes are restarted one by one during large PUTs
    Restart,
    /// A few minutes of `cargo xtask soak`: nearly full drives, slow clients and background work
    Soak,
}

impl Phase {
    fn is_of_nodes(self) -> bool {
        !matches!(self, Self::Drives | Self::Kill | Self::Hang | Self::Power | Self::Mounts)
    }

    /// The scenarios of this phase, if it is one for degraded clusters.
    fn scenarios(self) -> Option<&'static [degraded::Scenario]> {
        match self {
            Self::Heal => Some(degraded::heal::SCENARIOS),
            Self::Restore => Some(degraded::restore::SCENARIOS),
            Self::Space => Some(degraded::space::SCENARIOS),
            Self::Damage => Some(degraded::damage::SCENARIOS),
            Self::Restart => Some(degraded::restart::SCENARIOS),
            _ => None,
        }
    }
}

pub(crate) fn run(options: &Options) -> Result<Verdict> {
    if options.nodes {
        if options.includes(Phase::Soak) {
            // The namespaces have no network to install it from.
            crate::clients::mc_program()?;
        }
        // Before anything is started, and with the seed that the inner run chooses.
        if let Some(verdict) = ground::run_apart()? {
            return Ok(verdict);
        }
    }
    for phase in &options.phase {
        let fitting = if options.nodes { "without" } else { "with" };
        ensure!(phase.is_of_nodes() == options.nodes, "this phase is one {fitting} --nodes");
        ensure!(!options.control || phase.scenarios().is_some(), "this phase has no --control");
    }
    let seed = options.seed.unwrap_or_else(random::fresh_seed);
    let rerun = rerun_command(options, seed);
    println!("seed {seed}; to run it again: {rerun}");
    let program = server::program(options.server.as_deref())?;
    let verdict = if options.nodes {
        run_nodes(options, &program, seed)?
    } else {
        run_single(options, &program, seed)?
    };
    if verdict.failed > 0 {
        println!("to run it again: {rerun}");
    }
    println!("{verdict}");
    Ok(verdict)
}

fn run_single(options: &Options, program: &Path, seed: u64) -> Result<Verdict> {
    let cycles = options.cycles.unwrap_or(if options.short { 8 } else { 100 });
    let layouts = match options.drives {
        None if options.short => vec![Layout::FOUR],
        asked => Layout::chosen(asked),
    };
    let mut verdict = Verdict::default();
    for layout in layouts.into_iter().filter(|_| options.phase != [Phase::Mounts]) {
        println!("== {layout} ({} directories)", layout.drives);
        verdict += in_folder(options, |folder| {
            let mut verdict = Verdict::default();
            if options.includes(Phase::Drives) {
                verdict += drives::run(program, folder, layout, seed);
            }
            if options.includes(Phase::Kill) {
                verdict += kill::run(program, folder, layout, seed, cycles);
            }
            if options.includes(Phase::Hang) && layout == Layout::FOUR {
                verdict += hang::run(program, folder, seed, options.short);
            }
            if options.includes(Phase::Power) && layout == Layout::FOUR {
                verdict += power::run(program, folder, seed, cycles);
            }
            verdict
        })?;
    }
    if options.includes(Phase::Mounts) {
        let layout = options.drives.unwrap_or(Layout::SIXTEEN);
        println!("== {layout} ({} directories), mounted late", layout.drives);
        let late = Duration::from_secs(if options.short { 3 } else { 40 });
        verdict += in_folder(options, |folder| mounts::run(program, folder, layout, seed, late))?;
    }
    Ok(verdict)
}

fn run_nodes(options: &Options, program: &Path, seed: u64) -> Result<Verdict> {
    let mut verdict = Verdict::default();
    let settings = degraded::Settings { seed, short: options.short, control: options.control };
    for phase in [
        Phase::Quorum,
        Phase::Neighbours,
        Phase::Layouts,
        Phase::Heal,
        Phase::Restore,
        Phase::Space,
        Phase::Damage,
        Phase::Restart,
        Phase::Soak,
        Phase::Faults,
        Phase::Scale,
    ] {
        if !options.includes(phase) {
            continue;
        }
        println!("== {phase:?}");
        if let Some(scenarios) = phase.scenarios() {
            verdict +=
                in_folder(options, |folder| degraded::run(scenarios, program, folder, settings))?;
            continue;
        }
        verdict += in_folder(options, |folder| match phase {
            Phase::Soak => {
                crate::soak::phase(program, folder, seed, if options.short { 0 } else { 6 })
            }
            Phase::Quorum => quorum::run(program, folder, seed),
            Phase::Neighbours => neighbours::run(program, folder, seed),
            Phase::Layouts => layouts::run(program, folder, seed, options.short),
            Phase::Scale => faults::run(
                program,
                folder,
                faults::MANY_NODES,
                seed,
                true,
                options.cycles,
                &options.fault,
            ),
            _ => {
                let (short, cycles) = (options.short, options.cycles);
                faults::run(
                    program,
                    folder,
                    faults::FOUR_NODES,
                    seed,
                    short,
                    cycles,
                    &options.fault,
                )
            }
        })?;
    }
    Ok(verdict)
}

/// Runs in a scratch folder, which is kept after a failure if so asked.
fn in_folder(options: &Options, run: impl FnOnce(&Path) -> Verdict) -> Result<Verdict> {
    // Cargo may build elsewhere.
    fs::create_dir_all(command::target()).context("the folder for scratch")?;
    let mut folder = tempfile::Builder::new()
        .prefix("chaos-")
        .tempdir_in(command::target())
        .context("a scratch folder")?;
    folder.disable_cleanup(options.keep);
    let verdict = run(folder.path());
    if verdict.failed > 0 {
        logs::tell_complaints(folder.path());
    }
    if options.keep && verdict.failed == 0 {
        folder.disable_cleanup(false);
    } else if options.keep {
        println!("kept: {}", folder.path().display());
    }
    Ok(verdict)
}

fn rerun_command(options: &Options, seed: u64) -> String {
    let mut command = format!("cargo xtask chaos --seed {seed}");
    if options.nodes {
        command += " --nodes";
    }
    if options.short {
        command += " --short";
    }
    if let Some(cycles) = options.cycles {
        command += &format!(" --cycles {cycles}");
    }
    for phase in &options.phase {
        command += &format!(" --phase {phase:?}").to_lowercase();
    }
    if options.control {
        command += " --control";
    }
    for fault in &options.fault {
        command += &format!(" --fault {}", fault.name());
    }
    if let Some(layout) = options.drives {
        command += &format!(" --drives {}", layout.drives);
    }
    if let Some(server) = &options.server {
        command += &format!(" --server {}", server.display());
    }
    command
}
