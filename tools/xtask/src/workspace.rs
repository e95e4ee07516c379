//! The two builds of the workspace. A task tests the build that this tool is itself part of.

use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::command;

const BUILD_LIMIT: Duration = Duration::from_hours(3);
/// Has glibc keep freed memory. Tests on simulated drives otherwise spend up to half their time in page faults.
pub(crate) const KEEP_FREED_MEMORY: (&str, &str) = (
    "GLIBC_TUNABLES",
    "glibc.malloc.trim_threshold=0x40000000:glibc.malloc.mmap_threshold=0x2000000:glibc.malloc.top_pad=0x4000000",
);

pub(crate) const XTASK: &str = "--package xtask --example xtask";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Build {
    /// Incremental and mostly unoptimised.
    Development,
    /// The build of `cargo run --release`.
    Optimised,
}

impl Build {
    pub(crate) fn current() -> Self {
        if own_folder() == Self::Optimised.folder() { Self::Optimised } else { Self::Development }
    }

    pub(crate) fn folder(self) -> PathBuf {
        own_folder().with_file_name(if self == Self::Optimised { "release" } else { "debug" })
    }

    pub(crate) fn server(self) -> PathBuf {
        self.folder().join("basalt")
    }

    pub(crate) fn xtask(self) -> PathBuf {
        self.folder().join("examples/xtask")
    }

    /// A cargo command for this build. `arguments` are separated by spaces.
    pub(crate) fn cargo(self, arguments: &str) -> Command {
        let mut cargo = command::cargo();
        cargo.args(arguments.split(' ')).args((self == Self::Optimised).then_some("--release"));
        cargo
    }

    /// Replaces this process with the same command of this build. Returns only on an error.
    pub(crate) fn run_again(self) -> anyhow::Error {
        let mut cargo = self.cargo(&format!("run {XTASK}"));
        // The arguments may have relative paths.
        let error = cargo.current_dir(".").arg("--").args(std::env::args_os().skip(1)).exec();
        anyhow::Error::new(error).context("starting cargo")
    }

    pub(crate) fn build_server(self) -> Result<PathBuf> {
        let status =
            self.cargo("build --package basalt-server").status().context("starting cargo")?;
        ensure!(status.success(), "the server does not compile");
        Ok(self.server())
    }

    /// Builds the integration test `target` of `package`, and returns its program.
    pub(crate) fn test_program(self, package: &str, target: &str) -> Result<PathBuf> {
        let mut build = self.cargo("test --no-run --message-format=json-render-diagnostics");
        built_program(build.args(["--package", package, "--test", target]), target)
    }
}

/// Runs a `build` that prints cargo's JSON messages, and returns the program of `target`.
pub(crate) fn built_program(build: &mut Command, target: &str) -> Result<PathBuf> {
    let mut program = None;
    let status = command::lines(build, BUILD_LIMIT, |line| {
        let artifact: Value = serde_json::from_str(line).unwrap_or_default();
        if artifact["target"]["name"] == target {
            program = artifact["executable"].as_str().map(PathBuf::from);
        }
    })?;
    ensure!(status.success(), "{target} does not compile");
    program.with_context(|| format!("cargo has built no program {target}"))
}

fn own_folder() -> PathBuf {
    let program = std::env::current_exe().expect("/proc is mounted");
    program.ancestors().nth(2).expect("cargo puts it into `examples`").to_owned()
}

/// The commit of the checkout, for reports.
pub(crate) fn commit() -> String {
    let mut git = Command::new("git");
    git.args(["describe", "--always", "--exclude=*", "--dirty= with uncommitted changes"]);
    match command::output(git.current_dir(command::repository()), Duration::from_secs(60)) {
        Ok(output) => String::from_utf8_lossy(&output).trim().to_owned(),
        Err(_) => "unknown (not a git checkout)".to_owned(),
    }
}
