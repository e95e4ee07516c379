//! The checks of `basalt doctor`. Each returns findings, with the commands that fix them.

mod drives;
mod network;

use std::collections::BTreeSet;
use std::fmt;

use crate::{Limits, Machine};

pub use drives::{DriveFacts, check_drives};
pub use network::check_network;

/// The server warns below this number too.
const OPEN_FILES_MIN: u64 = 16_384;
/// The defaults of current kernels.
const LOCKED_KIB_MIN: u64 = 8192;
const LISTEN_BACKLOG_MIN: u64 = 4096;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Severity {
    Ok,
    /// The check could not run.
    Skipped,
    /// The server runs, but may be slower or less resilient than it could be.
    Warning,
    /// The server cannot start, cannot use a drive, or may lose data.
    Error,
}

#[derive(Clone, Debug)]
pub struct Finding {
    pub severity: Severity,
    subject: String,
    text: String,
    /// Lines for a root shell: commands and comments. No command destroys data.
    fix: Vec<String>,
}

impl Finding {
    pub fn new(severity: Severity, subject: impl fmt::Display, text: impl Into<String>) -> Self {
        Self { severity, subject: subject.to_string(), text: text.into(), fix: Vec::new() }
    }

    #[must_use]
    pub fn advice(self, text: &str) -> Self {
        self.command(format!("# {text}"))
    }

    fn command(mut self, command: impl Into<String>) -> Self {
        self.fix.push(command.into());
        self
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let severity = match self.severity {
            Severity::Ok => "ok",
            Severity::Skipped => "skipped",
            Severity::Warning => "warning",
            Severity::Error => "error",
        };
        writeln!(f, "{severity:<8} {}: {}", self.subject, self.text)?;
        self.fix.iter().try_for_each(|line| writeln!(f, "{:11}{line}", ""))
    }
}

pub fn check_cpus(machine: &Machine) -> Vec<Finding> {
    let physical: BTreeSet<_> = machine.cpus.iter().map(|cpu| cpu.physical_core).collect();
    let nodes: BTreeSet<_> = machine.cpus.iter().map(|cpu| cpu.node).collect();
    let (physical, nodes) =
        (count(physical.len(), "physical core"), count(nodes.len(), "NUMA node"));
    let cpus = machine.cpus.len();
    let summary = Finding::new(Severity::Ok, "CPUs", format!("{cpus} on {physical} and {nodes}"));
    let quota = machine.quota.map(|quota| {
        let text =
            format!("a cgroup quota of {quota:.2} of {cpus} CPUs can pause the server under load");
        Finding::new(Severity::Warning, "CPUs", text)
            .advice("Assign whole CPUs instead: AllowedCPUs= (systemd), --cpuset-cpus (Docker),")
            .advice("or the static CPU manager policy (Kubernetes). To remove systemd's quota:")
            .command("systemctl set-property basalt.service CPUQuota=")
    });
    [summary].into_iter().chain(quota).collect()
}

pub fn check_limits(limits: &Limits) -> Vec<Finding> {
    let check = |subject, limit: Option<u64>, least, unit, effect, command: &str| match limit {
        None => Finding::new(Severity::Ok, subject, "no limit found"),
        Some(limit) if limit >= least => {
            Finding::new(Severity::Ok, subject, format!("{limit}{unit}"))
        }
        Some(limit) => {
            let text = format!("the limit of {limit}{unit} is below {least}{unit}, so {effect}");
            Finding::new(Severity::Warning, subject, text).command(command)
        }
    };
    vec![
        check(
            "open files",
            limits.open_files,
            OPEN_FILES_MIN,
            "",
            "connections may have to wait",
            "ulimit -n 1048576  # or LimitNOFILE=1048576 in the systemd unit",
        ),
        check(
            "locked memory",
            limits.locked_bytes.map(|bytes| bytes / 1024),
            LOCKED_KIB_MIN,
            " KiB",
            "the kernel may refuse io_uring rings",
            "ulimit -l unlimited  # or LimitMEMLOCK=infinity in the systemd unit",
        ),
        check(
            "listen backlog",
            limits.listen_backlog,
            LISTEN_BACKLOG_MIN,
            "",
            "the kernel may drop bursts of new connections",
            &format!("sysctl -w net.core.somaxconn={LISTEN_BACKLOG_MIN}"),
        ),
    ]
}

/// "1 queue", "2 queues".
pub fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Quotes a word for the shell, if it needs that.
fn quote(word: &str) -> String {
    let is_plain = word.chars().all(|c| c.is_ascii_alphanumeric() || "/._-:@".contains(c));
    if is_plain { word.to_owned() } else { format!("'{}'", word.replace('\'', r"'\''")) }
}

#[cfg(test)]
mod tests;
