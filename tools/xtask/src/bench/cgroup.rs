//! Control groups that limit a server's memory, including the page cache of its files.
//!
//! By default a group is a child of this process's own, so that its limits still apply.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};

const MOUNT: &str = "/sys/fs/cgroup";
/// The ID of the creating process and a number follow.
const NAME_PREFIX: &str = "basalt-bench-";

/// The names of a group's files in one version of the kernel's interface.
struct Files {
    limit: &'static str,
    swap_limit: &'static str,
    swap_limit_includes_memory: bool,
    peak: &'static str,
}

const V1: Files = Files {
    limit: "memory.limit_in_bytes",
    swap_limit: "memory.memsw.limit_in_bytes",
    swap_limit_includes_memory: true,
    peak: "memory.max_usage_in_bytes",
};
const V2: Files = Files {
    limit: "memory.max",
    swap_limit: "memory.swap.max",
    swap_limit_includes_memory: false,
    peak: "memory.peak",
};

/// The group is removed when this is dropped, so its processes must end first.
pub(super) struct Cgroup {
    path: PathBuf,
    files: &'static Files,
}

impl Cgroup {
    /// `number` distinguishes the groups that this process has at the same time.
    pub(super) fn create(parent: Option<&Path>, number: usize, bytes: u64) -> Result<Self> {
        let parent = parent.map_or_else(own_group, |path| Ok(path.to_owned()));
        parent.and_then(|parent| Self::create_in(&parent, number, bytes)).context(
            "cannot limit the servers' memory. Run as root, and name a writable cgroup whose \
             children have the memory controller with --cgroup (usually /sys/fs/cgroup), or leave \
             out --memory-limit",
        )
    }

    fn create_in(parent: &Path, number: usize, bytes: u64) -> Result<Self> {
        let files = files_of_children(parent)?;
        remove_abandoned(parent);
        let path = parent.join(format!("{NAME_PREFIX}{}-{number}", std::process::id()));
        fs::create_dir(&path).with_context(|| format!("creating {}", path.display()))?;
        let group = Self { path, files };
        group.set(files.limit, bytes)?;
        // The file is missing if the kernel does not account for swap.
        if group.path.join(files.swap_limit).exists() {
            group
                .set(files.swap_limit, if files.swap_limit_includes_memory { bytes } else { 0 })?;
        }
        Ok(group)
    }

    fn set(&self, file: &str, value: u64) -> Result<()> {
        let path = self.path.join(file);
        fs::write(&path, value.to_string()).with_context(|| format!("writing {}", path.display()))
    }

    /// A command that joins the group and then executes its further arguments. A server must start
    /// in the group, because it may size its caches by the limit.
    pub(super) fn launcher(&self) -> Vec<String> {
        let members = self.path.join("cgroup.procs").display().to_string();
        ["/bin/sh", "-c", r#"echo $$ > "$0" && exec "$@""#, &members].map(str::to_owned).into()
    }

    /// `None` on kernels that do not record it.
    pub(super) fn peak_bytes(&self) -> Option<u64> {
        fs::read_to_string(self.path.join(self.files.peak)).ok()?.trim().parse().ok()
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir(&self.path) {
            println!("{} was not removed: {error}", self.path.display());
        }
    }
}

fn own_group() -> Result<PathBuf> {
    group_of(&fs::read_to_string("/proc/self/cgroup")?).context("this process is in no cgroup")
}

/// Each line is `ID:CONTROLLERS:PATH`. Version 2 names no controllers, and has only those that
/// version 1 does not use.
fn group_of(memberships: &str) -> Option<PathBuf> {
    ["memory", ""].into_iter().find_map(|wanted| {
        let mut groups =
            memberships.lines().filter_map(|line| line.split_once(':')?.1.split_once(":/"));
        let (_, path) = groups.find(|(controllers, _)| *controllers == wanted)?;
        Some(Path::new(MOUNT).join(wanted).join(path))
    })
}

fn files_of_children(parent: &Path) -> Result<&'static Files> {
    if parent.join(V1.limit).exists() {
        return Ok(&V1);
    }
    match fs::read_to_string(parent.join("cgroup.subtree_control")) {
        Ok(enabled) if enabled.split_whitespace().any(|name| name == "memory") => Ok(&V2),
        Ok(_) => bail!("the children of {} have no memory controller", parent.display()),
        Err(_) => bail!("{} is not a memory cgroup", parent.display()),
    }
}

/// Removes the groups of killed runs. The kernel refuses to remove a group that has processes.
fn remove_abandoned(parent: &Path) {
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let owner =
            name.strip_prefix(NAME_PREFIX).and_then(|rest| rest.split_once('-')?.0.parse().ok());
        if owner.is_some_and(|pid: u32| !Path::new(&format!("/proc/{pid}")).exists()) {
            let _in_use = fs::remove_dir(entry.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_memory_controller_of_version_1_comes_before_version_2() {
        let hybrid = group_of("0::/user.slice\n4:memory:/job\n1:cpu:/\n");
        assert_eq!(hybrid.unwrap(), Path::new("/sys/fs/cgroup/memory/job"));
        assert_eq!(group_of("0::/user.slice\n").unwrap(), Path::new("/sys/fs/cgroup/user.slice"));
        assert_eq!(group_of("1:cpu:/\n"), None);
    }

    #[test]
    fn a_group_needs_the_memory_controller_and_replaces_only_abandoned_groups() {
        let folder = tempfile::tempdir().unwrap();
        let parent = folder.path();
        let refusal = || format!("{:#}", Cgroup::create(Some(parent), 0, 1).err().unwrap());
        assert!(refusal().contains("--cgroup") && refusal().ends_with("is not a memory cgroup"));
        fs::write(parent.join("cgroup.subtree_control"), "cpu pids\n").unwrap();
        assert!(refusal().ends_with("have no memory controller"));

        fs::write(parent.join("cgroup.subtree_control"), "cpu memory pids\n").unwrap();
        let running = format!("{NAME_PREFIX}{}-7", std::process::id());
        let others = ["basalt-bench-999999999-0", &running, "other"].map(|name| parent.join(name));
        others.iter().for_each(|other| fs::create_dir(other).unwrap());
        let group = Cgroup::create(Some(parent), 0, 1 << 30).unwrap();
        assert_eq!(others.map(|other| other.exists()), [false, true, true]);
        let path = group.path.clone();
        assert_eq!(fs::read_to_string(path.join("memory.max")).unwrap(), "1073741824");
        // Unlike a cgroup, a directory can be removed only without its files.
        fs::remove_file(path.join("memory.max")).unwrap();
        drop(group);
        assert!(!path.exists());
    }
}
