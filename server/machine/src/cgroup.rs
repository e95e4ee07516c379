//! The CPU quota of this process: `cpu.max` in cgroup v2, `cpu.cfs_quota_us` in v1.

use std::num::NonZeroU64;
use std::path::Path;

use crate::files::SystemFiles;
use crate::mounts::Mount;

/// The smallest quota of the process's cgroup and its visible ancestors, in CPUs.
pub(crate) fn cpu_quota(files: &SystemFiles) -> Option<f64> {
    let memberships = files.text("proc/self/cgroup");
    let quota_under = |mount: &Mount| {
        let controller = match mount.file_system.as_str() {
            "cgroup2" => "",
            "cgroup" if mount.has_option("cpu") => "cpu",
            _ => return None,
        };
        let group = group_of(&memberships, controller)?.strip_prefix(&mount.root).ok()?;
        let point = mount.point.strip_prefix("/").ok()?;
        group.ancestors().filter_map(|group| quota_of(files, &point.join(group))).reduce(f64::min)
    };
    Mount::read_all(files).iter().filter_map(quota_under).reduce(f64::min)
}

/// Each line is `ID:CONTROLLERS:PATH`. The line of cgroup v2 names no controller.
fn group_of<'a>(memberships: &'a str, controller: &str) -> Option<&'a Path> {
    memberships.lines().find_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        controllers.split(',').any(|name| name == controller).then_some(Path::new(path))
    })
}

/// A group without a quota has `max` (v2) or `-1` (v1) in its place.
fn quota_of(files: &SystemFiles, group: &Path) -> Option<f64> {
    let [quota, period]: [NonZeroU64; 2] = match files.text(group.join("cpu.max")).split_once(' ') {
        Some((quota, period)) => [quota.parse().ok()?, period.parse().ok()?],
        None => [
            files.number(group.join("cpu.cfs_quota_us"))?,
            files.number(group.join("cpu.cfs_period_us"))?,
        ],
    };
    Some(quota.get() as f64 / period.get() as f64)
}

#[cfg(test)]
mod tests {
    use crate::trees::{TWO_SOCKETS, Tree};

    #[test]
    fn the_smallest_quota_up_to_the_root_limits_the_usable_cpus() {
        for (slice, service, usable) in [
            ("max 100000", "max 100000", 16),
            ("max 100000", "250000 100000", 3),
            ("100000 50000", "800000 100000", 2),
            ("max 100000", "1000 100000", 1),
            ("6400000 100000", "max 100000", 16),
            ("0 0", "", 16),
        ] {
            let tree = Tree::new(TWO_SOCKETS).with(&format!(
                "sys/fs/cgroup/system.slice/cpu.max = {slice}
                 sys/fs/cgroup/system.slice/basalt.service/cpu.max = {service}"
            ));
            assert_eq!(tree.machine().usable_cpus(), usable, "{slice}, {service}");
        }
    }

    #[test]
    fn a_v1_container_has_its_own_group_at_the_mount_point() {
        let tree = Tree::new(TWO_SOCKETS).with(
            "proc/self/cgroup = 5:cpuset:/other
             proc/self/cgroup += 4:cpu,cpuacct:/docker/1f
             proc/self/mountinfo = 9 8 0:3 /docker/1f /sys/fs/cgroup/cpu ro - cgroup cgroup rw,cpu,cpuacct
             sys/fs/cgroup/cpu/cpu.cfs_quota_us = 400000
             sys/fs/cgroup/cpu/cpu.cfs_period_us = 100000",
        );
        assert_eq!(tree.machine().usable_cpus(), 4);
        assert_eq!(
            tree.with("sys/fs/cgroup/cpu/cpu.cfs_quota_us = -1").machine().usable_cpus(),
            16
        );
    }
}
