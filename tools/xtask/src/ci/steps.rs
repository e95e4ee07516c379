//! The steps of a test run, and what each of them needs from the machine.

use std::process::Command;

use anyhow::Result;

use super::aarch64;
use crate::workspace::Workspace;
use crate::{clients, command, console, package, upgrade};

/// When a step runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Queue {
    /// Before all others.
    First,
    /// Steps with real clocks and processes. They run one at a time, and leave the CPU partly idle.
    RealTime,
    /// Steps whose result does not depend on their speed. They use the CPU that the others leave.
    Background,
}

pub(super) struct Step {
    pub(super) name: String,
    pub(super) queue: Queue,
    pub(super) command: Command,
    /// What the machine lacks to run it.
    pub(super) missing: Option<String>,
}

impl Step {
    pub(super) fn cargo(name: &str, queue: Queue, arguments: &str) -> Self {
        let mut command = command::cargo();
        command.args(arguments.split(' '));
        Self { name: name.to_owned(), queue, command, missing: None }
    }

    /// A task of this program. Going through cargo would wait for the builds of other steps.
    fn task(name: &str, queue: Queue, arguments: &str) -> Result<Self> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(arguments.split(' '));
        Ok(Self { name: name.to_owned(), queue, command, missing: None })
    }
}

/// With `is_built`, the steps may rely on the server that the step `build` has built.
pub(super) fn all(is_built: bool) -> Result<Vec<Step>> {
    use Queue::{Background, First, RealTime};

    let workspace = Workspace::read()?;
    let (optimised, server) = (Workspace::optimised_tests(), workspace.server_tests(false));
    let tests_of = |package| -> Result<String> {
        Ok(format!("{optimised} --test {}", workspace.test_targets(package)?.join(" --test ")))
    };
    let harness = "-p basalt-tests --config profile.release.package.basalt-tests.opt-level=0";
    let crate_tests = workspace.server_crate_tests()?;
    let mut steps = vec![
        Step::cargo("fmt", First, "fmt --all --check"),
        Step::cargo("build", First, &format!("{optimised} --no-run --test *")),
        Step::cargo(
            "unit",
            First,
            &format!("{server} -p basalt-engine -p basalt-net {harness} --lib {crate_tests}"),
        ),
        Step::cargo("programs", RealTime, &tests_of("basalt-server")?),
        Step::cargo(
            "xtask",
            RealTime,
            "test --release -p xtask --example xtask --config profile.release.package.xtask.opt-level=0",
        ),
    ];
    let no_prometheus = command::find_program("prometheus").is_none();
    for (name, arguments, missing) in [
        ("chaos", "chaos --short", None),
        ("chaos-of-nodes", "chaos --nodes --short", None),
        ("dashboards", "dashboards", no_prometheus.then(|| "Install Prometheus.".to_owned())),
        ("upgrade", "upgrade", upgrade::released::hindrance()),
        ("clients", "clients --short", None),
        ("proxies", "proxies", clients::proxies::missing_program()),
        ("console", "console", console::missing_program()),
        ("package", "package --test", package::hindrance()),
    ] {
        let mut step = Step { missing, ..Step::task(name, RealTime, arguments)? };
        if is_built {
            step.command.arg("--server").arg(crate::server::built_program());
        } else if name == "package" {
            step.command.arg("--reuse");
        }
        steps.push(step);
    }
    // These print their seeds and sizes, which a reader wants to see.
    for target in workspace.test_targets("basalt-tests")? {
        let arguments = format!("{optimised} --test {target} -- --nocapture");
        steps.push(Step::cargo(target, Background, &arguments));
    }
    steps.extend([
        Step::cargo("drive", Background, &tests_of("basalt-engine")?),
        Step {
            name: "aarch64".to_owned(),
            queue: Background,
            command: aarch64::tests(),
            missing: aarch64::missing(),
        },
        Step::task("fuzz", Background, "fuzz --inputs 30000 --seed 2 --unoptimised")?,
        Step::cargo(
            "clippy",
            Background,
            "clippy --workspace --all-targets --release -- -D warnings",
        ),
        Step::task("lint", Background, "lint")?,
    ]);
    Ok(steps)
}
