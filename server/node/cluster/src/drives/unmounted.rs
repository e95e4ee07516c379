//! Detects a first start at which only some drives are mounted. No drive is formatted yet, so the
//! paths are compared: a directory is suspect if it is on the file system that holds another
//! drive's mount point. Creates nothing.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use basalt_config::confirmation::{LikelyMistake, StartupCheck};
use basalt_config::error::CommandError;

use super::{device, mounts};

struct MountedPath<'a> {
    path: &'a Path,
    is_mount_point: bool,
    /// The file system that it is on, or would be made on.
    device: u64,
    /// Those of the directories that lead to it.
    above: Vec<u64>,
}

impl<'a> MountedPath<'a> {
    fn of(path: &'a Path) -> Option<Self> {
        let nearest = path.ancestors().find_map(|above| fs::canonicalize(above).ok())?;
        let mut devices = nearest.ancestors().flat_map(fs::metadata).map(|found| found.dev());
        let is_mount_point = path.exists() && mounts::is_mounted(path);
        Some(Self { path, is_mount_point, device: devices.next()?, above: devices.collect() })
    }

    fn lies_under(&self, other: &Self) -> bool {
        !self.is_mount_point && other.device != self.device && other.above.contains(&self.device)
    }
}

pub fn doubt(paths: &[PathBuf]) -> Option<LikelyMistake> {
    let directories = paths.iter().filter(|path| !device::is_device_path(path));
    let sites: Vec<MountedPath> = directories.filter_map(|path| MountedPath::of(path)).collect();
    let unmounted = unmounted(&sites);
    let question = CommandError::machine(
        "are all drives mounted?",
        format!(
            "some have file systems of their own, and these have none: {}",
            unmounted.join(", ")
        ),
        "mount them: otherwise they fill the parent file system, and a later mount hides their \
         data",
    );
    (!unmounted.is_empty()).then_some(LikelyMistake { matter: StartupCheck::Mounts, question })
}

fn unmounted(sites: &[MountedPath<'_>]) -> Vec<String> {
    let under = sites.iter().filter(|site| sites.iter().any(|other| site.lies_under(other)));
    under.map(|site| site.path.display().to_string()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn site(path: &'static str, device: u64, above: &[u64]) -> MountedPath<'static> {
        MountedPath { path: Path::new(path), is_mount_point: false, device, above: above.to_vec() }
    }

    #[test]
    fn a_directory_counts_as_unmounted_only_on_the_parent_file_system_of_other_drives() {
        assert_eq!(unmounted(&[site("/a", 2, &[1]), site("/b", 1, &[1])]), ["/b"]);
        assert_eq!(unmounted(&[site("/s/a", 3, &[2, 1]), site("/s/b", 2, &[2, 1])]), ["/s/b"]);
        let bound = MountedPath { is_mount_point: true, ..site("/b", 1, &[1]) };
        for (sites, why) in [
            ([site("/a", 1, &[1]), site("/b", 1, &[1])], "none is mounted"),
            ([site("/a/x", 2, &[2, 1]), site("/b/x", 3, &[3, 1])], "all are"),
            ([site("/a", 2, &[1]), bound], "one is by a bind mount"),
        ] {
            assert!(unmounted(&sites).is_empty(), "{why}");
        }
    }
}
