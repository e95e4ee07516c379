//! `cargo xtask runbooks`: provides the programs that `tools/runbooks` needs, and runs it.
//!
//! Each test causes an accident, runs the commands of a page in a root shell, and checks the promised
//! outcome and every object's bytes. A script stands in for systemd.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, bail};
use clap::Args;

use super::catalogue::MC;
use super::install::Installed;
use super::minio;
use crate::upgrade::released;
use crate::verdict::Verdict;
use crate::{command, server};

const LIMIT: Duration = Duration::from_secs(60 * 60);
/// The release that nodes are rolled back to: 0.2.0, which has its own instructions for that.
pub(crate) const OLD_RELEASE: &str = "9949999";
const PROGRAMS: [&str; 12] = [
    "python3",
    "curl",
    "jq",
    "ip",
    "unshare",
    "losetup",
    "runuser",
    "script",
    "mkfs.xfs",
    "mkfs.btrfs",
    "chattr",
    "top",
];

#[derive(Args)]
pub(crate) struct Options {
    /// Test this server binary instead of building one
    #[arg(long, value_name = "PROGRAM")]
    server: Option<PathBuf>,
    /// Run only the tests whose name contains this
    #[arg(long, value_name = "TEXT")]
    only: Vec<String>,
    /// Only check that each procedure has a test
    #[arg(long, conflicts_with_all = ["server", "only"])]
    inventory: bool,
}

/// What this machine lacks to run the procedures.
pub(crate) fn hindrance() -> Option<String> {
    if !fs::metadata("/proc/self").is_ok_and(|own| own.uid() == 0) {
        return Some("It needs root, to mount drives.".to_owned());
    }
    let missing = PROGRAMS.into_iter().find(|program| command::find_program(program).is_none());
    let missing = missing.map(|program| format!("Install {program}."));
    missing.or_else(|| minio::missing(true)).or_else(|| released::hindrance(OLD_RELEASE))
}

pub(crate) fn run(options: &Options) -> Result<Verdict> {
    let mut python = Command::new("python3");
    python.args(["-u", "-B"]).arg(command::repository().join("tools/runbooks/run.py"));
    if options.inventory {
        python.arg("--inventory");
    } else {
        if let Some(remedy) = hindrance() {
            bail!("{remedy}");
        }
        let mc = match MC.install()? {
            Installed::Ready(mc) => mc.path,
            Installed::Absent(reason) => bail!("{reason}"),
        };
        python.arg("--server").arg(fs::canonicalize(server::program(options.server.as_deref())?)?);
        python.arg("--previous").arg(released::build(OLD_RELEASE)?);
        python.arg("--mc").arg(mc).arg("--minio").arg(minio::newest_program());
        python.args(options.only.iter().flat_map(|text| ["--only", text]));
    }
    let status = command::lines(&mut python, LIMIT, |line| println!("{line}"))?;
    let verdict = Verdict::of(status.success());
    println!("{verdict}");
    Ok(verdict)
}
