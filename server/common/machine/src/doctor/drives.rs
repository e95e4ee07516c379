//! Checks the file systems and disks of a node's drives.

use std::collections::BTreeMap;
use std::path::PathBuf;

use super::{Finding, Severity, quote};
use crate::{Disk, Machine, Mount, NumaNode};

/// Where a drive is stored.
#[derive(Clone, Debug)]
pub struct DriveFacts {
    pub path: PathBuf,
    /// Why the server cannot use it, if it cannot.
    pub unusable: Option<Finding>,
    /// How its volume can lose data, if it can.
    pub volume: Option<Finding>,
    /// `None` for a block device.
    pub mount: Option<Mount>,
    pub disks: Vec<Disk>,
}

pub fn check_drives(machine: &Machine, drives: &[DriveFacts]) -> Vec<Finding> {
    if drives.is_empty() {
        let text = "none are named; pass the same drives as to basalt server";
        return vec![Finding::new(Severity::Skipped, "drives", text)];
    }
    let mut findings = Vec::new();
    let mut drives_on_disk = BTreeMap::<_, usize>::new();
    for drive in drives {
        let problems = file_system_problems(drive);
        findings.extend(problems.is_empty().then(|| describe(drive)));
        findings.extend(problems);
        for disk in &drive.disks {
            *drives_on_disk.entry(disk).or_default() += 1;
        }
    }
    for (disk, drives) in drives_on_disk {
        findings.extend(disk_problems(machine, disk, drives));
    }
    findings
}

fn describe(drive: &DriveFacts) -> Finding {
    let disks = drive.disks.iter().map(|Disk { name, node, .. }| match node {
        Some(NumaNode(node)) => format!("{name} (NUMA node {node})"),
        None => name.clone(),
    });
    let disks = disks.reduce(|all, disk| format!("{all}, {disk}"));
    let kind = drive.mount.as_ref().map_or("stored", |mount| &mount.file_system);
    let text = format!("{kind} on {}", disks.as_deref().unwrap_or("an unknown disk"));
    Finding::new(Severity::Ok, drive.path.display(), text)
}

fn file_system_problems(drive: &DriveFacts) -> Vec<Finding> {
    let mut problems = Vec::from_iter(drive.unusable.iter().chain(&drive.volume).cloned());
    let Some(mount) = &drive.mount else { return problems };
    let finding = |severity, text: &str| Finding::new(severity, drive.path.display(), text);
    let point = quote(&mount.point.to_string_lossy());
    if problems.is_empty() && !["xfs", "ext4"].contains(&mount.file_system.as_str()) {
        let text = format!("releases are tested on XFS and ext4, not on {}", mount.file_system);
        problems.push(finding(Severity::Warning, &text).advice("Move the drive to XFS or ext4."));
    }
    if mount.has_option("ro") {
        problems.push(
            finding(Severity::Error, "the file system is read-only")
                .advice("If dmesg shows no errors of this disk or file system:")
                .command(format!("mount -o remount,rw {point}")),
        );
    }
    if mount.has_option("nobarrier") {
        problems.push(
            finding(Severity::Error, "with nobarrier, a power cut can lose acknowledged writes")
                .command(format!("mount -o remount,barrier {point}")),
        );
    }
    if mount.has_option("data=journal") {
        problems.push(
            finding(
                Severity::Warning,
                "data=journal disables direct I/O and writes all data twice",
            )
            .advice("Stop the server, remove the option from /etc/fstab, and then:")
            .command(format!("umount {point} && mount {point}")),
        );
    }
    problems
}

fn disk_problems(machine: &Machine, disk: &Disk, drives: usize) -> Vec<Finding> {
    let mut problems = Vec::new();
    let warning = |text: String| Finding::new(Severity::Warning, &disk.name, text);
    if drives > 1 {
        problems.push(
            warning(format!("{drives} drives share this disk, and fail together if it fails"))
                .advice("Give each drive a disk of its own."),
        );
    }
    if let Some(scheduler) = &disk.scheduler
        && scheduler != "none"
        && disk.name.starts_with("nvme")
    {
        problems.push(
            warning(format!("the I/O scheduler {scheduler} costs CPU, and NVMe needs none"))
                .command(format!("echo none > /sys/block/{}/queue/scheduler", disk.name)),
        );
    }
    if let Some(node) = disk.node
        && machine.cpus.iter().all(|cpu| cpu.node.is_some_and(|own| own != node))
    {
        problems.push(
            warning(format!("this process may use no CPU of the disk's NUMA node {}", node.0))
                .advice(
                    "Add CPUs of that node to AllowedCPUs= or --cpuset-cpus; lscpu lists them.",
                ),
        );
    }
    problems
}
