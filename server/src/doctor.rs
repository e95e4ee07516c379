//! `basalt doctor`: runs the checks of [`basalt_machine::doctor`] and prints their findings. It
//! writes nothing and locks no drive, so it can run beside a server.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use basalt_cluster::drives::{self, DriveRequirements, State, Volume};
use basalt_config::environment::Environment;
use basalt_config::error::CommandError;
use basalt_config::topology::storage_class::StorageClasses;
use basalt_config::topology::{self, Topology};
use basalt_machine::doctor::{self, DriveFacts, Finding, Severity, count};
use basalt_machine::{Limits, Mount, SystemFiles};

use crate::cli::{Doctor, GlobalFlags, Server};
use crate::config::Launch;
use crate::config::node_loss::NodeLoss;
use crate::{io_backend, machine};

/// For drive URLs without a port. No host is contacted.
const DEFAULT_PORT: u16 = 9000;

const ASSUMED_PARITY: &str = "This assumes the parity of this shell's environment, or the default. \
    A server may have another variable or a stored setting; its banner shows the parity in effect.";

pub fn run(arguments: &Doctor, environment: &Environment) -> Result<(), CommandError> {
    let topology = topology(&arguments.drives, arguments.config.as_deref(), environment)?;
    let paths = drive_paths(topology.as_ref());
    let (files, machine) = (SystemFiles::of_this_machine(), machine::read());
    let drives: Vec<_> = paths.iter().map(|path| examine(&files, path, paths.len() == 1)).collect();
    let findings = [
        doctor::check_cpus(&machine),
        doctor::check_network(&machine),
        doctor::check_drives(&machine, &drives),
        topology.map_or(Ok(Vec::new()), |topology| check_node_loss(&topology, environment))?,
        vec![io_backend::finding(io_backend::select(environment)?)],
        doctor::check_limits(&Limits::read(&files)),
    ]
    .concat();
    let [errors, warnings] = [Severity::Error, Severity::Warning]
        .map(|severity| findings.iter().filter(|finding| finding.severity == severity).count());
    let report: String = findings.iter().map(Finding::to_string).collect();
    let summary = format!("{}, {}", count(errors, "error"), count(warnings, "warning"));
    // A closed pipe (`| head`) is not a failure.
    let _ = writeln!(io::stdout().lock(), "{report}\n{summary}. Nothing was changed.");
    if errors == 0 {
        return Ok(());
    }
    Err(CommandError::machine(
        "this machine is not ready for the server",
        format!("the checks found {}", count(errors, "error")),
        "follow the advice below each error, and run basalt doctor again",
    ))
}

/// The drives on the command line, or else those that the server would take from `config` or the
/// environment.
pub(crate) fn topology(
    arguments: &[String],
    config: Option<&str>,
    environment: &Environment,
) -> Result<Option<Topology>, CommandError> {
    let directory = std::env::current_dir().unwrap_or_default();
    let topology = if arguments.is_empty() {
        let server = Server { config: config.map(str::to_owned), ..Server::default() };
        let global = GlobalFlags::default();
        let launch = Launch::decide(&server, &global, environment, &directory, &mut Vec::new())?;
        if launch.drive_words().is_empty() {
            return Ok(None);
        }
        launch.topology(environment, &directory, DEFAULT_PORT)?
    } else {
        let set_drives = topology::wanted_set_drives(environment.get("ERASURE_SET_DRIVE_COUNT"))?;
        Topology::parse(arguments, set_drives, &directory, DEFAULT_PORT)?
    };
    Ok(Some(topology))
}

/// A URL stands for its path.
pub(crate) fn drive_paths(topology: Option<&Topology>) -> Vec<PathBuf> {
    let mut seen = BTreeSet::new();
    let paths = topology.into_iter().flat_map(Topology::drives).map(|drive| &drive.path);
    paths.filter(|path| seen.insert(*path)).cloned().collect()
}

fn check_node_loss(
    topology: &Topology,
    environment: &Environment,
) -> Result<Vec<Finding>, CommandError> {
    let set_drives = Vec::from_iter(topology.sets().map(<[_]>::len));
    let parity = StorageClasses::of(environment)?.on_sets(&set_drives)?;
    let pools = NodeLoss::by_pool(topology, &parity).into_iter().zip(1..);
    let findings = pools.filter_map(|(loss, number)| {
        let (loss, pool) = (loss?, format!("pool {number}"));
        Some(match loss.remedy() {
            Some(remedy) => Finding::new(Severity::Warning, pool, loss.effect()).advice(&remedy),
            None => Finding::new(Severity::Ok, pool, loss.effect()),
        })
    });
    let findings = findings.map(|finding| finding.advice(ASSUMED_PARITY));
    Ok(findings.collect())
}

fn examine(files: &SystemFiles, path: &Path, is_single: bool) -> DriveFacts {
    let (mount, disks) = match fs::metadata(path) {
        Ok(found) if found.file_type().is_block_device() => {
            (None, machine::disks_behind(found.rdev()))
        }
        Ok(found) => {
            let mount = path.canonicalize().ok().and_then(|path| Mount::containing(files, &path));
            (mount, machine::disks_behind(found.dev()))
        }
        Err(_) => (None, Vec::new()),
    };
    let risk = path.is_dir().then(|| Volume::of(path).ok()?.risk()).flatten();
    let risk = risk.or_else(|| machine::temporary_volume(path));
    let volume =
        risk.map(|it| Finding::new(Severity::Warning, path.display(), it.cause).advice(&it.remedy));
    DriveFacts {
        path: path.to_owned(),
        unusable: why_unusable(path, is_single),
        volume,
        mount,
        disks,
    }
}

fn why_unusable(path: &Path, accepts_folders: bool) -> Option<Finding> {
    if let Ok(false) = path.try_exists() {
        let finding =
            Finding::new(Severity::Warning, path.display(), "it does not exist on this machine");
        return Some(finding.advice("Mount or create it, unless it is a drive of another node."));
    }
    let is_shared = path.join(drives::RESHAPE_FILE).exists();
    let requirements = DriveRequirements {
        accepts_minio: true,
        accepts_folders,
        is_shared,
        ..DriveRequirements::DEFAULT
    };
    let State::Refused(fault) = drives::current_state(path, requirements) else { return None };
    Some(Finding::new(Severity::Error, path.display(), fault.cause).advice(&fault.remedy))
}
