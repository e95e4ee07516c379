//! The CPU quota and the memory limit of this process, under cgroup v1 and v2.

use std::num::NonZeroU64;
use std::path::{Path, PathBuf};

use crate::files::SystemFiles;
use crate::mounts::Mount;

/// A v1 group without a memory limit reports a number above this.
const UNLIMITED_BYTES: u64 = 1 << 62;

/// The smallest quota of the process's cgroup and its visible ancestors, in CPUs.
pub(crate) fn cpu_quota(files: &SystemFiles) -> Option<f64> {
    groups(files, "cpu").iter().filter_map(|group| quota_of(files, group)).reduce(f64::min)
}

/// The machine's memory in bytes, or the smallest limit of the process's cgroups if that is less.
pub fn usable_memory(files: &SystemFiles) -> Option<u64> {
    let field = |path: &Path, name: &str| -> Option<u64> {
        let text = files.text(path);
        text.split_whitespace().skip_while(|word| *word != name).nth(1)?.parse().ok()
    };
    let installed = field(Path::new("proc/meminfo"), "MemTotal:").map(|kib| kib << 10);
    let limits = groups(files, "memory").into_iter().flat_map(|group| {
        [
            files.number(group.join("memory.max")),
            files.number(group.join("memory.limit_in_bytes")),
            // This includes the ancestors that a container cannot see.
            field(&group.join("memory.stat"), "hierarchical_memory_limit"),
        ]
    });
    limits.flatten().filter(|bytes| *bytes < UNLIMITED_BYTES).chain(installed).min()
}

/// The directories of the process's cgroups for `controller`, and of their visible ancestors.
fn groups(files: &SystemFiles, controller: &str) -> Vec<PathBuf> {
    let memberships = files.text("proc/self/cgroup");
    let groups_under = |mount: &Mount| {
        let controller = match mount.file_system.as_str() {
            "cgroup2" => "",
            "cgroup" if mount.has_option(controller) => controller,
            _ => return None,
        };
        let group = group_of(&memberships, controller)?.strip_prefix(&mount.root).ok()?;
        let point = mount.point.strip_prefix("/").ok()?;
        Some(Vec::from_iter(group.ancestors().map(|group| point.join(group))))
    };
    Mount::read_all(files).iter().filter_map(groups_under).flatten().collect()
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
    use super::usable_memory;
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

    #[test]
    fn the_smallest_v2_limit_up_to_the_root_limits_the_memory() {
        for (slice, service, usable) in
            [("max", "max", 4096), ("1000", "max", 1000), ("1000", "500", 500), ("9000", "", 4096)]
        {
            let tree = Tree::new(TWO_SOCKETS).with(&format!(
                "proc/meminfo = MemTotal:       4 kB
                 sys/fs/cgroup/system.slice/memory.max = {slice}
                 sys/fs/cgroup/system.slice/basalt.service/memory.max = {service}"
            ));
            assert_eq!(usable_memory(&tree.files), Some(usable), "{slice}, {service}");
        }
    }

    #[test]
    fn a_v1_container_is_limited_by_its_group_and_by_hidden_ancestors() {
        const NONE: u64 = 9_223_372_036_854_771_712;
        for (own, inherited, usable) in
            [(600, NONE, Some(600)), (NONE, 700, Some(700)), (NONE, NONE, None)]
        {
            let tree = Tree::new(&format!(
                "proc/self/cgroup = 4:memory:/docker/1f
                 proc/self/mountinfo = 9 8 0:3 /docker/1f /sys/fs/cgroup/memory ro - cgroup cgroup rw,memory
                 sys/fs/cgroup/memory/memory.limit_in_bytes = {own}
                 sys/fs/cgroup/memory/memory.stat = cache 1
                 sys/fs/cgroup/memory/memory.stat += hierarchical_memory_limit {inherited}"
            ));
            assert_eq!(usable_memory(&tree.files), usable, "{own}, {inherited}");
        }
    }
}
