//! Released servers, built from the history of this repository.
//!
//! A release is built with its own manifests and lock file, in today's target folder, so that cargo reuses the
//! dependencies that have not changed. Of the release's own crates only the engine and its kernels are optimised. Without that, hashing
//! and erasure coding saturate a small machine during large transfers.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::command;
use crate::workspace::Build;

/// The commits of all releases, newest first.
pub(crate) const RELEASES: [&str; 5] = ["4b882521", NEEDS_REMEDIES, "9949999", "b811841", FIRST];
/// Release 0.3.0, the last whose nodes fail writes when another node stops.
pub(super) const NEEDS_REMEDIES: &str = "f242bdae";
/// The release that has drive format 1.
pub(super) const FIRST: &str = "6e64282";
const RUSTC_WRAPPER: &str = r#"#!/bin/sh
case "$CARGO_PKG_NAME" in basalt-engine | basalt-kernels) exec "$@" ;; esac
exec "$@" -C opt-level=0 -C debug-assertions=off
"#;
const LIMIT: Duration = Duration::from_secs(60 * 60);

/// Why the release cannot be built and run here, if it cannot.
pub(crate) fn hindrance(commit: &str) -> Option<String> {
    if !basalt_harness::has_io_uring() {
        return Some(format!("Commit {commit} needs io_uring, which this machine does not allow"));
    }
    command::output(git().args(["cat-file", "-e", commit]), LIMIT).is_err().then(|| {
        format!(
            "Commit {commit} is not in the history of this checkout. In a shallow clone run \
             `git fetch --unshallow`; or name a server of that commit with --from"
        )
    })
}

/// Where [`build`] puts the server.
pub(crate) fn program(commit: &str) -> PathBuf {
    Build::Optimised.folder().join(format!("basalt-{commit}"))
}

pub(crate) fn build(commit: &str) -> Result<PathBuf> {
    if let Some(hindrance) = hindrance(commit) {
        anyhow::bail!(hindrance);
    }
    let program = program(commit);
    if program.is_file() {
        return Ok(program);
    }
    println!("building the server of commit {commit}");
    let target = program.ancestors().nth(2).context("the target folder")?;
    let sources = target.join("released").join(commit);
    fs::create_dir_all(&sources).with_context(|| format!("creating {}", sources.display()))?;
    let archive = sources.with_extension("tar");
    command::output(git().args(["archive", "--output"]).arg(&archive).arg(commit), LIMIT)?;
    command::output(Command::new("tar").arg("-xf").arg(&archive).arg("-C").arg(&sources), LIMIT)?;

    // The build must not overwrite another one: the program gets its own name, and the wrapper's path is part of the
    // hash in the names of the crates' files.
    let manifest = sources.join("server/Cargo.toml");
    let renamed = format!("name = \"basalt-{commit}\"");
    replace_in(&manifest, "name = \"basalt\"", &renamed)?;
    let wrapper = sources.join("rustc-wrapper.sh");
    fs::write(&wrapper, RUSTC_WRAPPER)?;
    fs::set_permissions(&wrapper, Permissions::from_mode(0o755))?;
    // Early releases state this default, for which cargo would compile every dependency again.
    replace_in(&sources.join("Cargo.toml"), "\ncodegen-units = 16\n", "\n")?;

    let mut cargo = command::cargo();
    cargo.args(["build", "--quiet", "--release", "--locked", "--manifest-path"]).arg(manifest);
    cargo.env("RUSTC_WORKSPACE_WRAPPER", wrapper).env("CARGO_PROFILE_RELEASE_DEBUG", "false");
    command::output(cargo.arg("--target-dir").arg(target), LIMIT)?;
    Ok(program)
}

fn replace_in(file: &Path, old: &str, new: &str) -> std::io::Result<()> {
    fs::write(file, fs::read_to_string(file)?.replace(old, new))
}

fn git() -> Command {
    let mut git = Command::new("git");
    git.current_dir(command::repository());
    git
}
