//! `cargo xtask minio`: runs the programs of `tools/minio-compare` against real releases of MinIO.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, bail};
use clap::Args;

use super::catalogue::python_command;
use super::install::Installed;
use crate::verdict::Verdict;
use crate::{command, server};

/// A comparison that takes longer hangs. In a test run it shares the CPUs with other steps.
const SHORT_LIMIT: Duration = Duration::from_secs(30 * 60);
const FULL_LIMIT: Duration = Duration::from_secs(60 * 60);
/// The versions of conda-forge's `minio-server`, and how the full form deploys each.
/// The short form uses the first.
const RELEASES: [(&str, &str); 4] = [
    ("2025.01.20.14.49.07", "--revert"),
    ("2024.12.18.13.15.44", "--layout nodes --single-process --kill"),
    ("2024.02.06.21.36.22", "--layout pools --single-process --auto-encryption"),
    ("2023.08.23.10.07.06", "--all-drives"),
];
const HISTORIES_SHORT: u32 = 12;
const HISTORIES_PER_RELEASE: u32 = 50;

#[derive(Args)]
pub(crate) struct Options {
    /// Test this server binary instead of building one
    #[arg(long, value_name = "PROGRAM")]
    server: Option<PathBuf>,
    /// The seed of the first history
    #[arg(long)]
    seed: u32,
    /// Run a few histories on the newest release only
    #[arg(long)]
    short: bool,
}

fn releases(is_short: bool) -> &'static [(&'static str, &'static str)] {
    if is_short { &RELEASES[..1] } else { &RELEASES }
}

fn prefix(release: &str) -> PathBuf {
    command::repository().join(format!("target/toolchains/minio-{release}"))
}

pub(crate) fn newest_program() -> PathBuf {
    prefix(RELEASES[0].0).join("bin/minio")
}

/// How to install a release that this machine lacks.
pub(crate) fn missing(is_short: bool) -> Option<String> {
    let mut releases = releases(is_short).iter().map(|(release, _)| *release);
    let release = releases.find(|release| !prefix(release).join("bin/minio").is_file())?;
    Some(format!(
        "Install MinIO: micromamba create --prefix {} --channel conda-forge minio-server={release}",
        prefix(release).display()
    ))
}

pub(crate) fn run(options: &Options) -> Result<Verdict> {
    if let Some(remedy) = missing(options.short) {
        bail!("{remedy}");
    }
    let python = match python_command("boto3", "python").install()? {
        Installed::Ready(python) => python.path,
        Installed::Absent(reason) => bail!("{reason}"),
    };
    let server = fs::canonicalize(server::program(options.server.as_deref())?)?;
    let limit = if options.short { SHORT_LIMIT } else { FULL_LIMIT };
    let mut verdict = Verdict::default();
    let mut run = |script: &str, release: &str, arguments: String| -> Result<()> {
        println!("{script} with MinIO {release}: {arguments}");
        let mut program = Command::new(&python);
        program
            .args(["-u", "-B"])
            .arg(command::repository().join("tools/minio-compare").join(script));
        program
            .arg(prefix(release).join("bin/minio"))
            .arg(&server)
            .args(arguments.split_whitespace());
        // The user's AWS settings must not reach boto3.
        program.env_clear().envs(
            ["PATH", "TMPDIR"].into_iter().filter_map(|name| Some((name, std::env::var_os(name)?))),
        );
        program.env("HOME", prefix(release)).env("AWS_EC2_METADATA_DISABLED", "true");
        let status = command::lines(&mut program, limit, |line| println!("{line}"))?;
        verdict += Verdict::of(status.success());
        Ok(())
    };
    let mut seed = u64::from(options.seed);
    for (release, deployment) in releases(options.short) {
        let (count, deployment) = if options.short {
            (HISTORIES_SHORT, "")
        } else {
            (HISTORIES_PER_RELEASE, *deployment)
        };
        run("compare.py", release, format!("--seed {seed} --histories {count} {deployment}"))?;
        seed += u64::from(count);
    }
    let short = if options.short { "--short" } else { "" };
    run("replicate.py", RELEASES[0].0, format!("--seed {} {short}", options.seed))?;
    println!("{verdict}");
    Ok(verdict)
}
