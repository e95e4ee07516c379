//! The cargo arguments for the two builds of a test run. Each build always selects the same packages, because cargo
//! chooses the features of dependencies by that selection, and compiles them again when it differs.

use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::Value;

use crate::command;

const OPTIMISED: [&str; 4] = ["basalt-engine", "basalt-net", "basalt-server", "basalt-tests"];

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

    /// `cargo test` for the simulations and for the tests that start the server.
    pub(crate) fn optimised_tests() -> String {
        format!("test --release --no-fail-fast -p {}", OPTIMISED.join(" -p "))
    }

    /// `cargo test` for the server and its crates. Optimising them takes longer than their tests do. The release profile
    /// lets them share the compiled dependencies with the other build.
    pub(crate) fn server_tests(&self, optimised: bool) -> String {
        let mut arguments = "test --release --no-fail-fast".to_owned();
        for name in self.server_packages() {
            arguments += &format!(" -p {name}");
            if !optimised {
                arguments += &format!(" --config profile.release.package.{name}.opt-level=0");
            }
        }
        arguments
    }

    /// The arguments that select the integration tests of the crates in `server/`, without the binary's.
    pub(crate) fn server_crate_tests(&self) -> Result<String> {
        let mut targets = std::collections::BTreeSet::new();
        for name in self.server_packages().filter(|name| *name != "basalt-server") {
            targets.extend(self.test_targets(name)?);
        }
        Ok(format!("--test {}", Vec::from_iter(targets).join(" --test ")))
    }

    fn server_packages(&self) -> impl Iterator<Item = &str> {
        let folder = command::repository().join("server");
        let is_inside = move |package: &&Value| {
            std::path::Path::new(text(&package["manifest_path"])).starts_with(&folder)
        };
        self.packages.iter().filter(is_inside).map(|package| text(&package["name"]))
    }

    /// The integration tests of a package. They come from cargo, so that a new one cannot be forgotten.
    pub(crate) fn test_targets(&self, package: &str) -> Result<Vec<&str>> {
        let found = self.packages.iter().find(|one| one["name"] == package);
        let targets = found.and_then(|found| found["targets"].as_array());
        let targets = targets.with_context(|| format!("cargo metadata has no {package}"))?;
        let tests = targets.iter().filter(|target| target["kind"][0] == "test");
        Ok(tests.map(|target| text(&target["name"])).collect())
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
