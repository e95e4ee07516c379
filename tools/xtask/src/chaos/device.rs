//! A drive on a device of its own, which can be made slow: a small file system in a file, mounted by a loop
//! device. The kernel throttles what a group of processes does on that device alone.
//!
//! The mount is in this tool's namespace, the loop device is released with the mount, and the file
//! is unlinked once mounted, so none of them outlives the tool, however it exits. An empty cgroup
//! named after the device may remain; the next run on that device reuses it.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::ground::is_apart;
use crate::command;
use crate::server::Server;

/// Only what is written takes space.
const BYTES: u64 = 16 << 30;
const LIMIT: Duration = Duration::from_secs(20);
/// Where the kernel's first kind of control groups has the one for block devices.
const GROUPS: &str = "/sys/fs/cgroup/blkio";
/// Each operation takes a tenth of a second, one after the other.
const OPERATIONS_PER_SECOND: u32 = 10;

#[derive(Debug)]
pub(crate) struct Device {
    place: PathBuf,
    /// As the kernel numbers it.
    number: String,
    group: PathBuf,
}

impl Device {
    /// Mounts an empty file system at `place`.
    pub(crate) fn mount(place: &Path) -> Result<Self> {
        ensure!(is_apart(), "there is no namespace for its mount");
        ensure!(Path::new(GROUPS).join("blkio.throttle.read_iops_device").exists(), "no {GROUPS}");
        // Without a journal of its own, whose writes would be nobody's.
        mount_new(place, &["mkfs.ext4", "-q", "-O", "^has_journal"])?;
        let device = fs::metadata(place).context("the mounted device")?.dev();
        let (major, minor) = (device >> 8 & 0xfff, device & 0xff | device >> 12 & 0xfff00);
        let number = format!("{major}:{minor}");
        let group = Path::new(GROUPS).join(format!("basalt-{number}"));
        let device = Self { place: place.to_owned(), number, group };
        fs::remove_dir(place.join("lost+found")).context("the directory of a new file system")?;
        fs::create_dir_all(&device.group).context("a group of processes")?;
        Ok(device)
    }

    /// From now on the device is slow for the server.
    pub(crate) fn slow_down(&self, server: &Server) -> Result<()> {
        self.limit(OPERATIONS_PER_SECOND)?;
        let processes = self.group.join("cgroup.procs");
        fs::write(processes, server.pid().to_string()).context("taking the server into a group")
    }

    /// As fast as ever.
    pub(crate) fn speed_up(&self) -> Result<()> {
        self.limit(0)
    }

    fn limit(&self, per_second: u32) -> Result<()> {
        for way in ["read", "write"] {
            let rule = self.group.join(format!("blkio.throttle.{way}_iops_device"));
            fs::write(rule, format!("{} {per_second}", self.number))
                .context("throttling a device")?;
        }
        Ok(())
    }
}

impl Drop for Device {
    fn drop(&mut self) {
        // What is left of it ends with this tool.
        let _unmounted = run("umount", &["--lazy"], &[&self.place]);
        let _removed = fs::remove_dir(&self.group);
    }
}

/// Mounts an empty file system at `place`, made by this program with these options.
pub(super) fn mount_new(place: &Path, make: &[&str]) -> Result<()> {
    fs::create_dir_all(place).context("a place for the device")?;
    let file = place.with_extension("device");
    File::create(&file).and_then(|file| file.set_len(BYTES)).context("a file for the device")?;
    let mounted = run(make[0], &make[1..], &[&file])
        .and_then(|()| run("mount", &["-o", "loop"], &[&file, place]));
    fs::remove_file(&file).context("the file of the device")?;
    mounted
}

pub(super) fn run(program: &str, options: &[&str], paths: &[&Path]) -> Result<()> {
    let mut command = Command::new(program);
    command::output(command.args(options).args(paths), LIMIT).map(|_| ())
}
