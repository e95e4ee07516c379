//! Drives that fill up quickly: each is on a tmpfs of its own. The mounts are in the tool's namespace, so they
//! need no root and end with the tool.
//!
//! A drive's path is a link to a directory on its tmpfs, because a mount point cannot be renamed.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::chaos::device::run;
use crate::chaos::ground::is_apart;
use crate::fleet::Fleet;

pub(super) const DRIVE_BYTES: u64 = 64 << 20;

/// Why there can be no small drives here.
pub(super) fn hindrance() -> Option<&'static str> {
    (!is_apart()).then_some("Its small drives need a mount namespace: root, or user namespaces.")
}

/// The mount points.
pub(super) struct SmallDrives(Vec<PathBuf>);

impl SmallDrives {
    /// For all drives of a cluster that has not started yet.
    pub(super) fn mount(fleet: &mut Fleet) -> Result<Self> {
        let mut mounted = Self(Vec::new());
        let size = format!("size={DRIVE_BYTES}");
        for launch in &mut fleet.launches {
            for drive in (0..fleet.shape.drives).map(|index| launch.drive(index)) {
                let place = mount_point(&drive);
                fs::create_dir(&place).context("creating a mount point")?;
                run("mount", &["-t", "tmpfs", "-o", &size, "tmpfs"], &[&place])?;
                mounted.0.push(place.clone());
                fs::create_dir(place.join("online")).context("creating a drive's directory")?;
                symlink(place.join("online"), &drive).context("linking a drive")?;
            }
        }
        Ok(mounted)
    }
}

impl Drop for SmallDrives {
    fn drop(&mut self) {
        for place in &self.0 {
            // A mount that stays ends with the namespace.
            let _unmounted = run("umount", &["--lazy"], &[place]);
        }
    }
}

pub(super) fn take_offline(drive: &Path) -> Result<()> {
    let place = mount_point(drive);
    fs::rename(place.join("online"), place.join("offline")).context("taking a drive offline")
}

pub(super) fn bring_back(drive: &Path) -> Result<()> {
    let place = mount_point(drive);
    fs::rename(place.join("offline"), place.join("online")).context("bringing a drive back")
}

fn mount_point(drive: &Path) -> PathBuf {
    drive.with_extension("tmpfs")
}
