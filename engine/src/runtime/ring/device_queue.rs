//! Decides whether a core may submit a read itself, which saves two context switches.
//!
//! A submission must never block the core, even if the device hangs. With `RWF_NOWAIT`, a direct
//! read of a raw device does not. One of a file on XFS does only if it crosses extents while the
//! device's queue is full, or has to update the access time. ext4 also blocks for its extent map.
//! These are measurements of [`KERNEL_MIN`] with a single device below the file, so all other cases
//! keep the drive's thread.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};

use crate::runtime::storage::file_system::Kind;
use crate::units::BLOCK_BYTES;

const KERNEL_MIN: [u32; 2] = [7, 3];

/// The requests that this process has in flight, by disk. Several drives may share one.
static IN_FLIGHT: Mutex<BTreeMap<PathBuf, Arc<AtomicU32>>> = Mutex::new(BTreeMap::new());

/// The request queue of the disk under a file that cores may read.
pub(super) struct DeviceQueue {
    in_flight: Arc<AtomicU32>,
    depth: u32,
    /// The kernel divides a longer transfer, which it cannot do without waiting.
    request_bytes: u32,
}

impl DeviceQueue {
    /// `None` if only the drive's thread may read `file`. This call blocks.
    pub(super) fn of(file: &File) -> Option<Self> {
        let release = fs::read_to_string("/proc/sys/kernel/osrelease").ok()?;
        // SAFETY: plain system call on an open descriptor.
        let flags = unsafe { libc::fcntl(file.as_raw_fd(), libc::F_GETFL) };
        if !is_tested_kernel(&release) || flags < 0 || flags & libc::O_DIRECT == 0 {
            return None;
        }
        let metadata = file.metadata().ok()?;
        if metadata.file_type().is_block_device() {
            return Self::of_device(metadata.rdev());
        }
        let is_suitable = Kind::of(file).ok()? == Kind::Xfs
            // SAFETY: plain system call on an open descriptor.
            && unsafe { libc::fcntl(file.as_raw_fd(), libc::F_SETFL, flags | libc::O_NOATIME) } == 0;
        is_suitable.then(|| Self::of_device(metadata.dev()))?
    }

    fn of_device(number: u64) -> Option<Self> {
        let device = format!("/sys/dev/block/{}:{}", libc::major(number), libc::minor(number));
        let disks = fs::read_dir("/sys/block")
            .ok()?
            .filter_map(|it| fs::canonicalize(it.ok()?.path()).ok());
        Self::in_sysfs(&fs::canonicalize(device).ok()?, disks)
    }

    /// Only a disk with hardware queues qualifies, or a partition of one. The depth of a RAID or a
    /// logical volume says nothing about the disks below it. Those of `all_disks` that are on
    /// the same PCI function may share its tags, so each gets its part.
    fn in_sysfs(device: &Path, all_disks: impl IntoIterator<Item = PathBuf>) -> Option<Self> {
        let disk = if device.join("partition").exists() { device.parent()? } else { device };
        let limit =
            |name: &str| fs::read_to_string(disk.join(name)).ok()?.trim().parse::<u32>().ok();
        let controller = disk.ancestors().find(|it| it.join("config").is_file()).unwrap_or(disk);
        let sharing = all_disks.into_iter().filter(|other| other.starts_with(controller)).count();
        let depth = limit("queue/nr_requests")?.min(limit("mq/0/nr_tags")? / sharing.max(1) as u32);
        let in_segments = limit("queue/max_segments")?.saturating_mul(BLOCK_BYTES as u32);
        let request_bytes = limit("queue/max_sectors_kb")?.saturating_mul(1024).min(in_segments);
        let in_flight = Arc::clone(IN_FLIGHT.lock().ok()?.entry(disk.to_owned()).or_default());
        (request_bytes > 0).then_some(Self { in_flight, depth, request_bytes })
    }

    /// A queue of its own, for any file.
    #[cfg(test)]
    pub(super) fn with_limits(depth: u32, request_bytes: u32) -> Self {
        Self { in_flight: Arc::default(), depth, request_bytes }
    }

    /// Counts an operation that moves `bytes`. Returns whether the core may submit it, if it is a read.
    pub(super) fn begin(&self, bytes: u32) -> bool {
        let requests = self.requests(bytes);
        let in_flight = self.in_flight.fetch_add(requests, Ordering::Relaxed) + requests;
        bytes <= self.request_bytes && in_flight <= self.depth / 2
    }

    pub(super) fn end(&self, bytes: u32) {
        self.in_flight.fetch_sub(self.requests(bytes), Ordering::Relaxed);
    }

    fn requests(&self, bytes: u32) -> u32 {
        bytes.div_ceil(self.request_bytes).max(1)
    }
}

fn is_tested_kernel(release: &str) -> bool {
    let mut numbers =
        release.split(|it: char| !it.is_ascii_digit()).map(|it| it.parse().unwrap_or(0));
    KERNEL_MIN.map(|_| numbers.next().unwrap_or(0)) >= KERNEL_MIN
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_kernels_from_the_measured_one_on_qualify() {
        let releases = ["7.3.0-generic", "7.10.1", "8.0-rc1\n", "7.2.9", "6.12.48+deb13", "", "x"];
        assert_eq!(releases.map(is_tested_kernel), [true, true, true, false, false, false, false]);
    }

    #[test]
    fn the_disks_of_one_controller_divide_its_tags() {
        let root = tempfile::tempdir().unwrap();
        let disks = ["hba/sda", "hba/sdb", "other/sdc"].map(|name| root.path().join(name));
        let files = [
            "../config",
            "queue/nr_requests",
            "queue/max_segments",
            "queue/max_sectors_kb",
            "mq/0/nr_tags",
        ];
        for disk in &disks {
            ["queue", "mq/0"].iter().for_each(|it| fs::create_dir_all(disk.join(it)).unwrap());
            files.iter().for_each(|it| fs::write(disk.join(it), "64").unwrap());
        }
        let depth = |disk: &PathBuf| DeviceQueue::in_sysfs(disk, disks.clone()).unwrap().depth;
        assert_eq!(disks.each_ref().map(depth), [32, 32, 64]);
    }

    #[test]
    fn cores_read_only_while_the_disk_of_all_its_partitions_is_half_idle() {
        let disk = tempfile::tempdir().unwrap();
        let write = |name: &str, value: &str| {
            let path = disk.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{value}\n")).unwrap();
        };
        write("queue/nr_requests", "256");
        write("queue/max_segments", "16");
        write("queue/max_sectors_kb", "128");
        write("p1/partition", "1");
        assert!(DeviceQueue::in_sysfs(disk.path(), []).is_none(), "it has no hardware queue");
        write("mq/0/nr_tags", "8");
        let whole = DeviceQueue::in_sysfs(disk.path(), []).unwrap();
        let partition = DeviceQueue::in_sysfs(&disk.path().join("p1"), []).unwrap();
        assert!(!whole.begin(68 << 10), "it takes two requests");
        assert_eq!([(); 3].map(|()| partition.begin(64 << 10)), [true, true, false]);
        whole.end(68 << 10);
        assert!(partition.begin(4096));
    }
}
