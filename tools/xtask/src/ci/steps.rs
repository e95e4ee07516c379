//! The steps of the default and the full test run, and what each needs from the machine.

use std::process::Command;

use anyhow::Result;

use super::{aarch64, nextest};
use crate::clients::compare::{self, Store};
use crate::upgrade::released;
use crate::workspace::Build::{self, Development, Optimised};
use crate::{clients, command, console, package, without_io_uring, workspace};

/// The steps of a queue start in order. `Compile` and `Install` run side by side, and then the other three.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Queue {
    Compile,
    Install,
    /// Steps that put real processes under load.
    Load,
    /// Steps that mostly wait for real processes.
    Waiting,
    /// Steps whose result does not depend on their speed. They use the CPU that the others leave.
    Background,
}

pub(super) struct Step {
    pub(super) name: String,
    pub(super) queue: Queue,
    pub(super) command: Command,
    /// The steps that build or install the programs of this one.
    pub(super) needs: Vec<String>,
    /// The build whose tests it runs with nextest.
    pub(super) tests_of: Option<Build>,
    /// What the machine lacks to run it.
    pub(super) missing: Option<String>,
}

impl Step {
    pub(super) fn new(name: &str, queue: Queue, mut command: Command) -> Self {
        command.env("PATH", command::search_path());
        command.envs((queue == Queue::Background).then_some(workspace::KEEP_FREED_MEMORY));
        let needs = vec!["install".to_owned()];
        Self { name: name.to_owned(), queue, command, needs, tests_of: None, missing: None }
    }

    pub(super) fn is_preparation(&self) -> bool {
        matches!(self.queue, Queue::Compile | Queue::Install)
    }

    pub(super) fn after(mut self, step: &str) -> Self {
        self.needs.push(step.to_owned());
        self
    }

    fn unless(self, missing: Option<String>) -> Self {
        Self { missing, ..self }
    }

    fn on_epoll(self) -> Self {
        Self { command: without_io_uring::wrap(&Build::current().xtask(), &self.command), ..self }
    }
}

// Filters of nextest. The step `unit` runs the tests that no other step selects.
const PROGRAMS: &str = "package(basalt-server) & kind(test)";
const DRIVE: &str = "binary_id(basalt-engine::drive)";
/// The steps that the full run takes from the optimised build.
const SIMULATED: [(&str, &str); 5] = [
    ("http", "package(basalt-http-tests)"),
    ("scenarios", "package(basalt-tests) - binary(simulation) - binary(canaries)"),
    ("simulation", "package(basalt-tests) & binary(simulation)"),
    ("canaries", "package(basalt-tests) & binary(canaries)"),
    ("model", "package(basalt-model)"),
];
/// The unit tests that use the production runtime.
const ON_REAL_CORES: &str = "kind(lib) & test(/runtime::|cores::tests|http_transport::|tcp_dialer::|resolver::|metrics::gather::/)";
const NEED_IO_URING: &str = "test(/lost_wakeups_happen|nodes_of_both_backends|ring::submitter::/)";
const PROGRAMS_OF_BACKEND: &str =
    "binary(/^(cli|devices|exhaustion|hung_device|storage|system_calls|volumes)$/)";

/// The seeds of each cluster simulation in the default run: one for each layout of the contract.
const SHORT_SEEDS: &str = "9";
const SHORT_CLIENTS: &str = "clients --short --only boto3 --drives 4 --scheme https";

pub(super) fn all(is_full: bool) -> Result<Vec<Step>> {
    use Queue::{Background, Compile, Install};

    let mut install = Command::new(command::repository().join("tools/xtask/install.sh"));
    install.args(is_full.then_some("--full"));
    let clients = if is_full { "clients --short" } else { SHORT_CLIENTS };
    let mut steps = vec![
        Step::new("install", Install, install),
        Step::new(
            "install-clients",
            Install,
            task(Build::current(), &format!("{clients} --install-only")),
        ),
        Step::new("build", Compile, build_tests(Development)),
        Step::new("fmt", Background, Development.cargo("fmt --all --check")),
        Step::new("lint", Background, task(Build::current(), "lint")),
        Step::new("runbook-inventory", Background, task(Build::current(), "runbooks --inventory")),
        Step::new(
            "clippy",
            Background,
            Development.cargo("clippy --workspace --all-targets -- -D warnings"),
        ),
    ];
    steps.extend(rust_tests(is_full)?);
    steps.extend(if is_full { full_tasks() } else { short_tasks() });
    for needed in steps.iter().flat_map(|step| &step.needs) {
        assert!(steps.iter().any(|step| step.name == *needed), "there is no step {needed}");
    }
    Ok(steps)
}

fn rust_tests(is_full: bool) -> Result<Vec<Step>> {
    use Queue::{Background, Load};

    let (profile, fastest) = if is_full { ("full", Optimised) } else { ("short", Development) };
    let tests = |name: &str, queue, build, filter: &str| -> Result<Step> {
        let mut nextest = nextest::run(name, build, profile, filter)?;
        nextest.args(is_full.then_some("--run-ignored=all"));
        nextest.env("BASALT_TEST_SERVER", fastest.server());
        match is_full {
            true => nextest.env_remove("BASALT_SHORT").env_remove("BASALT_MODEL_ONLY"),
            false => nextest.env("BASALT_SHORT", "1").env("BASALT_MODEL_ONLY", "D = 2,"),
        };
        nextest.envs((!is_full && name == "simulation").then_some(("BASALT_SEEDS", SHORT_SEEDS)));
        let step = Step { tests_of: Some(build), ..Step::new(name, queue, nextest) };
        Ok(step.after(if build == Optimised { "build-simulations" } else { "build" }))
    };
    let on_epoll = if is_full { "all()" } else { PROGRAMS_OF_BACKEND };
    let on_epoll = format!("{PROGRAMS} & {on_epoll} - {NEED_IO_URING}");
    let others = SIMULATED.map(|(_, filter)| filter).join(" | ");
    let mut steps = vec![
        tests("programs", Load, Development, PROGRAMS)?.after(server_step(fastest)),
        tests("programs-epoll", Load, Development, &on_epoll)?
            .after(server_step(fastest))
            .on_epoll(),
        tests("unit", Background, Development, &format!("not ({PROGRAMS} | {DRIVE} | {others})"))?,
        tests(
            "unit-epoll",
            Background,
            Development,
            &format!("{ON_REAL_CORES} - {NEED_IO_URING}"),
        )?
        .on_epoll(),
        tests("drive", Background, Development, DRIVE)?,
    ];
    for (name, filter) in SIMULATED {
        steps.push(tests(name, Background, fastest, filter)?);
    }
    Ok(steps)
}

fn short_tasks() -> Vec<Step> {
    let load = |name, arguments| on_server(Development, name, Queue::Load, arguments);
    vec![
        load("clients", SHORT_CLIENTS).after("install-clients"),
        load("client-compare", "client-compare --only basalt --seed 1 --seeds 5")
            .unless(compare::missing(&[Store::Basalt])),
        load("console", "console --only session --only versions")
            .unless(console::missing_program()),
    ]
}

fn full_tasks() -> Vec<Step> {
    use Queue::{Background, Compile, Load, Waiting};

    let load = |name: &str, arguments: &str| on_server(Optimised, name, Load, arguments);
    let waiting = |name, arguments| on_server(Optimised, name, Waiting, arguments);
    let no_prometheus = command::find_program("prometheus").is_none();
    let server = format!("build --package basalt-server --bin basalt {}", workspace::XTASK);
    let mut doc = Development.cargo("doc --workspace --no-deps --document-private-items");
    doc.env("RUSTDOCFLAGS", "--deny warnings");
    let mut steps = vec![
        Step::new("doc", Background, doc),
        Step::new(server_step(Optimised), Compile, Optimised.cargo(&server)),
        Step::new("build-simulations", Compile, build_tests(Optimised)),
        load("chaos", "chaos --short"),
        load("chaos-epoll", "chaos --short").on_epoll(),
        load("chaos-of-nodes", "chaos --nodes --short"),
        load("console", "console").unless(console::missing_program()),
        waiting("dashboards", "dashboards")
            .unless(no_prometheus.then(|| "Install Prometheus.".to_owned())),
        waiting("clients", "clients --short").after("install-clients"),
        waiting("proxies", "proxies").unless(clients::proxies::missing_program()),
        waiting("minio", "minio --seed 1").unless(clients::minio::missing(false)),
        waiting("client-compare", "client-compare --seed 1").unless(compare::missing(&[])),
        waiting("runbooks", "runbooks")
            .after("install-clients")
            .after(&format!("build-{}", clients::runbooks::OLD_RELEASE))
            .unless(clients::runbooks::hindrance()),
        waiting("containers", "containers").unless(clients::containers::hindrance()),
        waiting("package", "package --test").unless(package::hindrance()),
        Step::new("aarch64", Background, aarch64::tests()).unless(aarch64::missing()),
        Step::new("fuzz", Background, task(Development, "fuzz --inputs 30000 --seed 2")),
        Step::new("fuzz-tls", Background, task(Development, "fuzz --tls --inputs 20000 --seed 2")),
    ];
    for release in released::RELEASES {
        let arguments = format!("upgrade --release {release}");
        let build = task(Build::current(), &format!("{arguments} --build-only"));
        let build = Step::new(&format!("build-{release}"), Compile, build);
        let upgrade = load(&format!("upgrade-{release}"), &arguments).after(&build.name);
        steps.extend([build, upgrade].map(|step| step.unless(released::hindrance(release))));
    }
    steps
}

fn build_tests(build: Build) -> Command {
    build.cargo(&format!("test --no-run {}", nextest::targets(build)))
}

/// The step that builds the server.
fn server_step(build: Build) -> &'static str {
    if build == Optimised { "build-server" } else { "build" }
}

/// A task that went through cargo would wait for the builds of other steps.
fn task(build: Build, arguments: &str) -> Command {
    let mut xtask = Command::new(build.xtask());
    xtask.args(arguments.split(' '));
    xtask
}

fn on_server(build: Build, name: &str, queue: Queue, arguments: &str) -> Step {
    let mut task = task(build, arguments);
    task.arg("--server").arg(build.server());
    Step::new(name, queue, task).after(server_step(build))
}
