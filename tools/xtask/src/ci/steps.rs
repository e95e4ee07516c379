//! The steps of a test run: their short and full forms, and what each needs from the machine.

use std::path::Path;
use std::process::Command;

use anyhow::Result;

use super::aarch64;
use crate::upgrade::released;
use crate::workspace::{self, Workspace};
use crate::{clients, command, console, package, server, without_io_uring};

/// The steps of a queue start in order. `Build` and `Early` run side by side, and then the other three.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Queue {
    /// Builds the servers that later steps start.
    Build,
    /// Steps that need no server. They use the CPU that the build leaves.
    Early,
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
    /// What the machine lacks to run it.
    pub(super) missing: Option<String>,
}

impl Step {
    pub(super) fn new(name: &str, queue: Queue, command: Command) -> Self {
        Self { name: name.to_owned(), queue, command, missing: None }
    }

    fn unless(self, missing: Option<String>) -> Self {
        Self { missing, ..self }
    }

    /// Whether this step uses a program that `build` builds.
    pub(super) fn needs(&self, build: &Self) -> bool {
        match build.name.strip_prefix("build-") {
            Some(release) => self.name.ends_with(release),
            None => {
                build.queue == Queue::Build && matches!(self.queue, Queue::Load | Queue::Waiting)
            }
        }
    }

    /// Turns the full form of the step into the short one.
    fn shorten(&mut self) {
        let arguments = SHORT_FORMS.iter().filter(|(name, _)| *name == self.name);
        self.command.args(arguments.flat_map(|(_, arguments)| arguments.split(' ')));
        self.command.env("BASALT_SHORT", "1").env("BASALT_MODEL_ONLY", "D = 2,");
    }
}

const SHORT_CLIENTS: &str = "--only boto3 --only minio-py --only mc --only iceberg";
const SHORT_PROGRAMS_ON_EPOLL: &str = "--test cli --test devices --test exhaustion --test hung_device --test storage --test system_calls --test volumes";
/// The unit tests that use the production runtime.
const ON_REAL_CORES: &str =
    "runtime:: cores::tests http_transport:: tcp_dialer:: resolver:: metrics::gather::";
const NEED_IO_URING: &str = "--skip lost_wakeups_happen --skip nodes_of_both_backends";
/// The further arguments of the short forms. Seeded tests read `BASALT_SHORT` instead.
const SHORT_FORMS: &[(&str, &str)] = &[
    ("programs", "--skip with_any_one_missing --skip of_four_sets --skip unfinished_anonymous"),
    ("programs", "--skip 90_percent_full --skip images::four_drives --skip images::plain_files"),
    ("programs", "--skip full:: --skip with_kafka --skip overflowed_data_returns"),
    ("programs-epoll", "--skip unfinished_anonymous --skip 90_percent_full"),
    ("chaos", "--cycles 3"),
    ("chaos-epoll", "--cycles 3 --phase kill --phase hang"),
    ("chaos-of-nodes", "--phase quorum --phase heal --phase faults"),
    ("chaos-of-nodes", "--fault kill-all --fault cut-off --fault remove-drive"),
    ("install", SHORT_CLIENTS),
    ("clients", SHORT_CLIENTS),
    ("clients", "--drives 4 --scheme https"),
    ("minio", "--short"),
    ("containers", "--short"),
    ("console", "--only operation --only session --only versions --only tables"),
    (
        "unit",
        "--skip a_locked_null_version_outlasts --skip no_request_fails_and_no_write_is_repeated",
    ),
    ("unit", "--skip no_leap_passes_a_row --skip concurrent_increments_apply_once"),
    ("canaries", "--skip tombstones_that_wait --skip a_drive_that_does_not_purge"),
    ("drive", "--skip nothing_of_long_shards --skip nothing_of_small_objects"),
    ("model", "--skip reductions --skip walking_canaries"),
    ("scenarios", "--skip a_put_waits_for_a_node --skip a_node_that_stays_away"),
    ("simulation", "--skip during_a_long_outage --skip thirty_two_nodes"),
];

pub(super) fn all(is_full: bool) -> Result<Vec<Step>> {
    use Queue::{Background, Build, Early, Load, Waiting};

    let workspace = Workspace::read()?;
    let targets_of = |is_chosen: fn(&str) -> bool| {
        format!("--test {}", Vec::from_iter(workspace.test_targets(is_chosen)).join(" --test "))
    };
    let programs = targets_of(|name| name == "basalt-server");
    let drive = targets_of(|name| name == "basalt-engine");
    let others =
        targets_of(|name| !matches!(name, "basalt-server" | "basalt-engine" | "basalt-tests"));
    let tests = |name, queue, arguments: &str| Step::new(name, queue, workspace::tests(arguments));
    // A task that went through cargo would wait for the builds of other steps.
    let xtask = std::env::current_exe()?;
    let task = |arguments: &str| with(Command::new(&xtask), arguments);
    let on_server = |name: &str, queue, arguments: &str| {
        Step::new(name, queue, with_path(task(arguments), "--server", &server::built_program()))
    };
    let on_epoll = |Step { name, queue, command, missing }| {
        let command = without_io_uring::wrap(&xtask, &command);
        Step { name: format!("{name}-epoll"), queue, command, missing }
    };
    let programs_on_epoll = if is_full { &programs } else { SHORT_PROGRAMS_ON_EPOLL };
    let no_prometheus = command::find_program("prometheus").is_none();
    let clippy = "clippy --workspace --all-targets --release -- -D warnings";
    let inputs = if is_full { 30_000 } else { 3_000 };

    let mut steps = vec![
        tests("build", Build, &format!("--no-run {programs}")),
        Step::new("install", Early, task("clients --short --install-only")),
        Step::new("lint", Early, task("lint")),
        tests("programs", Load, &format!("{programs} --")),
        on_epoll(tests("programs", Load, &format!("{programs_on_epoll} -- {NEED_IO_URING}"))),
        on_server("chaos", Load, "chaos --short"),
        on_epoll(on_server("chaos", Load, "chaos --short")),
        on_server("chaos-of-nodes", Load, "chaos --nodes --short"),
        on_server("console", Load, "console").unless(console::missing_program()),
        on_server("dashboards", Waiting, "dashboards")
            .unless(no_prometheus.then(|| "Install Prometheus.".to_owned())),
        on_server("clients", Waiting, "clients --short"),
        on_server("proxies", Waiting, "proxies").unless(clients::proxies::missing_program()),
        on_server("minio", Waiting, "minio --seed 1").unless(clients::minio::missing(!is_full)),
        on_server("containers", Waiting, "containers").unless(clients::containers::hindrance()),
        on_server("package", Waiting, "package --test").unless(package::hindrance()),
        // These two leave cargo's lock to `programs`.
        Step::new("fmt", Background, with(command::cargo(), "fmt --all --check")),
        Step::new("aarch64", Background, aarch64::tests()).unless(aarch64::missing()),
        tests("unit", Background, &format!("--lib --example xtask {others} --")),
        on_epoll(tests("unit", Background, &format!("--lib -- {ON_REAL_CORES} {NEED_IO_URING}"))),
    ];
    for release in if is_full { &released::RELEASES[..] } else { &released::RELEASES[..1] } {
        let arguments = format!("upgrade --release {release}");
        let build = with(task(&arguments), "--build-only");
        let mut upgrade = on_server(&format!("upgrade-{release}"), Load, &arguments);
        upgrade.command.arg("--from").arg(released::program(release));
        let both = [Step::new(&format!("build-{release}"), Build, build), upgrade];
        steps.extend(both.map(|step| step.unless(released::hindrance(release))));
    }
    // These print their seeds and sizes, which a reader wants to see.
    for target in workspace.test_targets(|name| name == "basalt-tests") {
        steps.push(tests(target, Background, &format!("--test {target} -- --nocapture")));
    }
    steps.extend([
        tests("drive", Background, &format!("{drive} --")),
        Step::new(
            "fuzz",
            Background,
            task(&format!("fuzz --inputs {inputs} --seed 2 --unoptimised")),
        ),
        Step::new("clippy", Background, with(command::cargo(), clippy)),
    ]);
    for step in &mut steps {
        step.command.env_remove("BASALT_SHORT").env_remove("BASALT_MODEL_ONLY");
        step.command.envs((step.queue == Background).then_some(workspace::KEEP_FREED_MEMORY));
        if !is_full {
            step.shorten();
        }
    }
    Ok(steps)
}

fn with(mut command: Command, arguments: &str) -> Command {
    command.args(arguments.split(' '));
    command
}

fn with_path(mut command: Command, option: &str, path: &Path) -> Command {
    command.arg(option).arg(path);
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_short_run_has_every_step_but_the_upgrades_from_older_releases() {
        let names = |is_full| Vec::from_iter(all(is_full).unwrap().into_iter().map(|it| it.name));
        let (short, mut full) = (names(false), names(true));
        full.retain(|name| !released::RELEASES[1..].iter().any(|older| name.ends_with(older)));
        assert_eq!(short, full);
        assert!(SHORT_FORMS.iter().all(|(name, _)| short.iter().any(|step| step == name)));
    }
}
