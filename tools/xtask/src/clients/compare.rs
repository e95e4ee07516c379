//! `cargo xtask client-compare`: runs `tools/client-compare` with the real mc, on each kind of store.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::{Args, ValueEnum};

use super::minio;
use crate::verdict::Verdict;
use crate::{command, server};

/// A comparison that takes longer counts as hung. In a test run it shares the CPUs with other steps.
const START_LIMIT: Duration = Duration::from_secs(10 * 60);
const SEED_LIMIT: Duration = Duration::from_secs(60);
// Where `install.sh` puts the programs, below `target/toolchains`.
const MC: &str = "mc-2025.08.13.08.35.41/bin/mc";
const SEAWEEDFS: &str = "seaweedfs-4.18/bin/weed";
const GARAGE: &str = "garage-2.2.0/bin/garage";

#[derive(Clone, Copy, ValueEnum)]
pub(crate) enum Store {
    Basalt,
    Minio,
    Seaweedfs,
    Garage,
}

impl Store {
    /// The store's program. Basalt uses the server under test instead.
    fn program(self) -> Option<PathBuf> {
        match self {
            Self::Basalt => None,
            Self::Minio => Some(minio::newest_program()),
            Self::Seaweedfs => Some(toolchain(SEAWEEDFS)),
            Self::Garage => Some(toolchain(GARAGE)),
        }
    }
}

#[derive(Args)]
pub(crate) struct Options {
    /// Test this binary, as client and server, instead of building one
    #[arg(long, value_name = "PROGRAM")]
    server: Option<PathBuf>,
    /// Only this store (may be repeated)
    #[arg(long, value_name = "STORE")]
    only: Vec<Store>,
    /// The first seed; by default a fresh one
    #[arg(long)]
    seed: Option<u32>,
    /// The number of seeds for each store
    #[arg(long, default_value_t = 25)]
    seeds: u32,
}

fn toolchain(program: &str) -> PathBuf {
    command::repository().join("target/toolchains").join(program)
}

/// An empty `only` selects all stores.
fn selected(only: &[Store]) -> &[Store] {
    if only.is_empty() { Store::value_variants() } else { only }
}

/// How to install a program that this machine lacks.
pub(crate) fn missing(only: &[Store]) -> Option<String> {
    let stores = selected(only).iter().filter_map(|store| store.program());
    let absent = stores.chain([toolchain(MC)]).find(|program| !program.is_file())?;
    Some(format!(
        "There is no {}. Install micromamba, and run tools/xtask/install.sh --full.",
        absent.display()
    ))
}

pub(crate) fn run(options: &Options) -> Result<Verdict> {
    if let Some(remedy) = missing(&options.only) {
        bail!("{remedy}");
    }
    let server = server::program(options.server.as_deref())?;
    let mut verdict = Verdict::default();
    for store in selected(&options.only) {
        let name = store.to_possible_value().context("the store has no name")?;
        let mut compare = Command::new("python3");
        compare
            .args(["-u", "-B"])
            .arg(command::repository().join("tools/client-compare/compare.py"))
            .args([&toolchain(MC), &server])
            .args(["--store", name.get_name(), "--seeds", &options.seeds.to_string()])
            .args(options.seed.map(|seed| format!("--seed={seed}")));
        if let Some(program) = store.program() {
            compare.arg("--store-program").arg(program);
        }
        let limit = START_LIMIT + SEED_LIMIT * options.seeds;
        let status = command::lines(&mut compare, limit, |line| println!("{line}"))?;
        verdict += Verdict::of(status.success());
    }
    println!("{verdict}");
    Ok(verdict)
}
