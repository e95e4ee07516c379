//! Tests the packages in a freshly booted Debian 12 with its own systemd and no network. The steps
//! are in `tools/package/trial/trial.sh`.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result};

use super::{lacking, said, sources, tree};
use crate::command;
use crate::verdict::Verdict;

pub(super) fn run(packages: &Path) -> Result<Verdict> {
    if let Some(hindrance) = hindrance() {
        println!("SKIPPED: the packages in a new Debian. {hindrance}");
        return Ok(Verdict::default());
    }
    let scratch = tempfile::tempdir_in(command::target())?;
    let (root, begun) = (scratch.path().join("basalt-trial"), Instant::now());
    make(&root)?;
    println!("Debian was made in {} s", begun.elapsed().as_secs());
    let trial = sources().join("trial");
    tree::copy(&trial.join("trial.service"), &root.join("etc/systemd/system/trial.service"))?;

    let mut boot = Command::new("systemd-nspawn");
    boot.args(["--quiet", "--register=no", "--link-journal=no", "--private-network"]);
    if !Path::new("/run/systemd/system").exists() {
        // There is no systemd here to give it a unit.
        boot.arg("--keep-unit");
    }
    boot.arg(format!("--bind-ro={}:/packages", packages.display()));
    boot.arg(format!("--bind-ro={}:/trial", trial.display()));
    boot.arg("--directory").arg(&root).args(["--boot", "--", "--unit=trial.service"]);
    let ended = said(&mut boot);
    let log = fs::read_to_string(root.join("trial.log")).unwrap_or_default();
    for line in log.lines().filter(|line| Verdict::parse(line).is_none()) {
        println!("{line}");
    }
    ended?;
    log.lines().find_map(Verdict::parse).context("the trial did not come to its end")
}

fn hindrance() -> Option<String> {
    if !fs::metadata("/proc/self").is_ok_and(|process| process.uid() == 0) {
        return Some("It needs root".to_owned());
    }
    lacking(&[("mmdebstrap", "mmdebstrap"), ("systemd-nspawn", "systemd-container")]).or_else(
        || {
            let probe = ["--mount", "--net", "--pid", "--fork", "true"];
            let error = said(Command::new("unshare").args(probe)).err()?;
            Some(format!("No namespaces can be made here: {error}"))
        },
    )
}

fn make(root: &Path) -> Result<()> {
    // What it mounts meanwhile ends with it, however it ends: so nothing is mounted where the folder is removed.
    let mut make = Command::new("unshare");
    make.args(["--mount", "mmdebstrap", "--mode=root", "--variant=apt"]);
    make.args(["--include=systemd,dbus,passwd,curl,jq,openssl,rpm", "--dpkgopt=force-unsafe-io"]);
    command::lower_priority(&mut make);
    said(make.args(["--aptopt=Acquire::Retries \"5\"", "bookworm"]).arg(root)).map(drop)
}
