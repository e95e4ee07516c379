//! Classifies the file system under a drive directory. Every kind can hold a drive, but not every
//! kind keeps it. All calls block.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use basalt_engine::runtime::file_system::Kind;

use super::{Fault, mounts};

/// Docker and Podman create one of these in each container.
const CONTAINER_FILES: [&str; 2] = ["/.dockerenv", "/run/.containerenv"];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Volume {
    Tested,
    /// Has the magic number of the file system.
    Untested(u32),
    /// Another process or machine stores the data. Has the name of the protocol.
    Shared(&'static str),
    Memory,
    ContainerLayer,
}

impl Volume {
    pub fn of(directory: &Path) -> io::Result<Self> {
        let kind = Kind::of(&File::open(directory)?)?;
        Ok(Self::classify(kind, || is_in_root_of_container(directory)))
    }

    fn classify(kind: Kind, is_in_root_of_container: impl Fn() -> bool) -> Self {
        match kind {
            Kind::Xfs | Kind::Ext4 => Self::Tested,
            Kind::Tmpfs | Kind::Ramfs => Self::Memory,
            Kind::Overlay => Self::ContainerLayer,
            // Other storage drivers use fuse-overlayfs, Btrfs or ZFS.
            _ if is_in_root_of_container() => Self::ContainerLayer,
            Kind::Nfs => Self::Shared("NFS"),
            Kind::Smb => Self::Shared("SMB"),
            Kind::NineP => Self::Shared("9p"),
            Kind::Fuse => Self::Shared("FUSE or virtiofs"),
            Kind::Other(magic) => Self::Untested(magic),
        }
    }

    /// Whether its data ends with the container or at a reboot.
    pub fn is_ephemeral(self) -> bool {
        matches!(self, Self::Memory | Self::ContainerLayer)
    }

    /// How a drive on it can lose acknowledged data.
    pub fn risk(self) -> Option<Fault> {
        let keep = "to keep it, mount a persistent volume at this path";
        match self {
            Self::Tested | Self::Untested(_) => None,
            Self::Memory => Some(Fault::new(
                "it is in memory (tmpfs or ramfs), so its data is lost at a reboot, or when its \
                 container stops",
                keep,
            )),
            Self::ContainerLayer => Some(Fault::new(
                "it is in the container's own file system, so its data is lost when the container \
                 is removed",
                keep,
            )),
            Self::Shared(protocol) => Some(Fault::new(
                format!(
                    "it is on {protocol}, so writes are durable only if the host honours flushes"
                ),
                "in production, use XFS or ext4",
            )),
        }
    }

    pub(super) fn warning(self, directory: &Path) -> Option<String> {
        let path = directory.display();
        match self {
            Self::Untested(magic) => Some(format!(
                "{path}: releases are tested on XFS and ext4, not on file system type {magic:#x}"
            )),
            _ => self.risk().map(|risk| format!("drive {path} can lose its data: {risk}")),
        }
    }
}

fn is_in_root_of_container(directory: &Path) -> bool {
    let has_no_mount = |path: std::path::PathBuf| {
        !path.ancestors().any(|above| above.parent().is_some() && mounts::is_mounted(above))
    };
    CONTAINER_FILES.iter().any(|file| Path::new(file).exists())
        && fs::canonicalize(directory).is_ok_and(has_no_mount)
}

/// Why an empty directory on an ephemeral volume does not replace a drive by itself. That is what
/// a container shows in place of a volume that is not mounted.
pub(super) fn probably_unmounted() -> Fault {
    Fault::new(
        "it is empty and on a temporary file system: the drive's volume is probably not mounted",
        "mount it. If the drive is meant to be temporary, run `basalt replace` on it, or start \
         with --allow-buffered",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_memory_and_the_layer_of_a_container_are_ephemeral() {
        let zfs = Kind::Other(0x2fc1_2fc1);
        for (kind, mounted, in_root) in [
            (Kind::Ext4, Volume::Tested, Volume::Tested),
            (Kind::Ramfs, Volume::Memory, Volume::Memory),
            (Kind::Overlay, Volume::ContainerLayer, Volume::ContainerLayer),
            (Kind::Fuse, Volume::Shared("FUSE or virtiofs"), Volume::ContainerLayer),
            (zfs, Volume::Untested(0x2fc1_2fc1), Volume::ContainerLayer),
        ] {
            assert_eq!(Volume::classify(kind, || false), mounted);
            assert_eq!(Volume::classify(kind, || true), in_root);
        }
        assert!(!Volume::Shared("NFS").is_ephemeral());
    }
}
