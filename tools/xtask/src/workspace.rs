//! The one build that all steps of a test run share, and its test targets. The build always selects the same packages,
//! because cargo chooses the features of dependencies by that selection, and compiles them again when it differs.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::command;

const BUILD_LIMIT: Duration = Duration::from_secs(60 * 60);
/// Has glibc keep freed memory. Tests on simulated drives otherwise spend up to half their time in page faults.
pub(crate) const KEEP_FREED_MEMORY: (&str, &str) = (
    "GLIBC_TUNABLES",
    "glibc.malloc.trim_threshold=0x40000000:glibc.malloc.mmap_threshold=0x2000000:glibc.malloc.top_pad=0x4000000",
);

/// `cargo test` on the shared build. `arguments` are separated by spaces.
pub(crate) fn tests(arguments: &str) -> Command {
    let mut cargo = command::cargo();
    cargo.args(["test", "--release", "--no-fail-fast", "--workspace", "--exclude=basalt-aarch64"]);
    let wrapper = command::repository().join("tools/xtask/rustc-for-tests.sh");
    cargo.env("RUSTC_WORKSPACE_WRAPPER", wrapper).args(arguments.split_whitespace());
    cargo
}

/// Builds the integration test `target` of `package`, and returns its program.
pub(crate) fn test_program(package: &str, target: &str) -> Result<PathBuf> {
    let mut build = tests("--quiet --no-run --message-format=json-render-diagnostics --test");
    let mut program = None;
    let status = command::lines(build.arg(target), BUILD_LIMIT, |line| {
        let artifact: Value = serde_json::from_str(line).unwrap_or_default();
        let is_of_package = text(&artifact["package_id"]).contains(&format!("#{package}@"));
        if is_of_package && artifact["target"]["name"] == target {
            program = artifact["executable"].as_str().map(PathBuf::from);
        }
    })?;
    ensure!(status.success(), "the test {target} of {package} does not compile");
    program.with_context(|| format!("{package} has no test {target}"))
}

pub(crate) struct Workspace {
    packages: Vec<Value>,
}

impl Workspace {
    pub(crate) fn read() -> Result<Self> {
        let mut metadata = command::cargo();
        metadata.args(["metadata", "--no-deps", "--format-version", "1"]);
        let output = command::output(&mut metadata, Duration::from_secs(600))?;
        let metadata: Value = serde_json::from_slice(&output).context("cargo metadata")?;
        let packages = metadata["packages"].as_array().context("cargo metadata has no packages")?;
        Ok(Self { packages: packages.clone() })
    }

    /// The integration tests of the chosen packages. They come from cargo, so that a new one cannot be forgotten.
    pub(crate) fn test_targets(&self, is_chosen: impl Fn(&str) -> bool) -> BTreeSet<&str> {
        let packages = self.packages.iter().filter(|package| is_chosen(text(&package["name"])));
        let targets = packages.filter_map(|package| package["targets"].as_array()).flatten();
        let tests = targets.filter(|target| target["kind"][0] == "test");
        tests.map(|target| text(&target["name"])).collect()
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
