//! Measures a node's drives with direct I/O. All run at once, so a shared controller or volume counts once.
//!
//! Invariant: the only file opened for writing is an unnamed one (`O_TMPFILE`), which the file system
//! frees when it is closed, even after a crash. A block device is opened read-only.

use std::fs::{self, File};
use std::io::{self, Seek, SeekFrom};
use std::os::unix::fs::{FileExt, FileTypeExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rustix::fs::{FallocateFlags, Mode, OFlags};
use serde::{Deserialize, Serialize};

use super::{BUSY, GRACE, Outcomes};
use crate::load::{self, Load};

const ALIGN_BYTES: usize = 4 << 10;
const LARGE: Pattern = Pattern { block_bytes: 1 << 20, threads: 4, is_random: false };
const SMALL: Pattern = Pattern { block_bytes: 4 << 10, threads: 16, is_random: true };
const JOURNAL: Pattern = Pattern { block_bytes: 4 << 10, threads: 1, is_random: false };
/// The buffers and threads of one drive's probe.
pub(super) const MEMORY_BYTES: u64 = ((LARGE.threads + 1) * LARGE.block_bytes) as u64;
const PHASES: u32 = 4;
const REGION_BYTES_MIN: u64 = 16 << 20;
const REGION_BYTES_MAX: u64 = 1 << 30;

pub struct Drive {
    path: PathBuf,
    data_file: &'static str,
    /// A hung drive keeps this lock, so later probes add no blocked threads.
    in_use: Mutex<()>,
}

/// A block device has no write figures.
#[derive(Serialize, Deserialize, Debug)]
#[serde(rename_all = "camelCase")]
pub struct Speed {
    pub write_bytes_per_second: Option<f64>,
    pub read_bytes_per_second: f64,
    pub random_reads_per_second: f64,
    /// The median time to write and flush one small block.
    pub flush_ms: Option<f64>,
}

pub(super) fn measure_all(drives: &[Arc<Drive>], duration: Duration) -> Outcomes<Speed> {
    let (deadline, count) = (Instant::now() + duration + GRACE, drives.len() as u64);
    // The threads are not joined, because a drive may hang.
    let start = |drive: &Arc<Drive>| -> Result<_> {
        let (drive, (sender, receiver)) = (Arc::clone(drive), mpsc::channel());
        load::named_thread()
            .spawn(move || drop(sender.send(drive.measure(duration / PHASES, count))))?;
        Ok(receiver)
    };
    let receivers: Vec<_> = drives.iter().map(start).collect();
    let outcomes = drives.iter().zip(receivers).map(|(drive, receiver)| {
        let left = deadline.saturating_duration_since(Instant::now());
        let speed = receiver.and_then(|receiver| {
            receiver.recv_timeout(left).ok().context("the drive does not respond")?
        });
        (drive.path.display().to_string(), speed.into())
    });
    outcomes.collect()
}

impl Drive {
    /// `path` is a block device, or a directory that holds `data_file` while the drive is mounted.
    pub fn new(path: PathBuf, data_file: &'static str) -> Self {
        Self { path, data_file, in_use: Mutex::default() }
    }

    fn measure(&self, phase: Duration, drive_count: u64) -> Result<Speed> {
        let _exclusive = self.in_use.try_lock().ok().context(BUSY)?;
        if fs::metadata(&self.path)?.file_type().is_block_device() {
            return Region::of_device(&self.path)?.measure_reads(phase);
        }
        let data_file = self.data_file;
        ensure!(
            self.path.join(data_file).exists(),
            "the directory has no {data_file}; check that the drive is mounted"
        );
        measure_directory(&self.path, phase, drive_count)
    }
}

/// Measures the volume of a directory, whose free space up to `drive_count` probes share.
pub fn measure_directory(directory: &Path, phase: Duration, drive_count: u64) -> Result<Speed> {
    let mut region = Region::temporary(directory, drive_count)?;
    let start = Instant::now();
    let written = region.repeat(LARGE, phase, |file, block, at| file.write_all_at(block, at))?;
    region.file.sync_data()?;
    let write_bytes_per_second = Some(written.amount as f64 / start.elapsed().as_secs_f64());
    // A read of a block that was never written would not reach the drive.
    region.bytes = region.bytes.min(written.amount);
    let reads = region.measure_reads(phase)?;
    let flushes = region.repeat(JOURNAL, phase, |file, block, at| {
        file.write_all_at(block, at)?;
        file.sync_data()
    })?;
    let flush_ms = Some(flushes.latencies.percentile_us(0.5) / 1e3);
    Ok(Speed { write_bytes_per_second, flush_ms, ..reads })
}

/// Writes, flushes and reads large blocks on the volume of a directory, as a competing load.
pub fn keep_busy(directory: &Path, duration: Duration) -> Result<Load> {
    let pattern = Pattern { block_bytes: 4 << 20, ..LARGE };
    Region::temporary(directory, 1)?.repeat(pattern, duration, |file, block, at| {
        file.write_all_at(block, at)?;
        file.sync_data()?;
        file.read_exact_at(block, at)
    })
}

struct Pattern {
    block_bytes: usize,
    threads: usize,
    is_random: bool,
}

/// The first `bytes` of a file or device.
struct Region {
    file: File,
    bytes: u64,
}

impl Region {
    fn of_device(path: &Path) -> Result<Self> {
        let mut file = open_direct(path, OFlags::RDONLY).context("cannot open the device")?;
        let bytes = file.seek(SeekFrom::End(0))?.min(REGION_BYTES_MAX);
        ensure!(REGION_BYTES_MIN <= bytes, "the device has only {bytes} bytes");
        Ok(Self { file, bytes })
    }

    fn temporary(directory: &Path, drive_count: u64) -> Result<Self> {
        let file = open_direct(directory, OFlags::TMPFILE | OFlags::RDWR)
            .context("cannot create an unnamed file for direct I/O")?;
        let space = rustix::fs::fstatvfs(&file)?;
        let bytes = temporary_bytes(
            space.f_bavail * space.f_frsize,
            (space.f_blocks.saturating_sub(space.f_bfree) + space.f_bavail) * space.f_frsize,
            drive_count,
        )
        .context("the file system is too full for a test file")?;
        // Writes that extend a file run one at a time.
        rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, bytes)
            .context("cannot allocate a test file")?;
        Ok(Self { file, bytes: bytes - bytes % LARGE.block_bytes as u64 })
    }

    fn measure_reads(&self, phase: Duration) -> Result<Speed> {
        let large = self.repeat(LARGE, phase, File::read_exact_at)?;
        let small = self.repeat(SMALL, phase, File::read_exact_at)?;
        Ok(Speed {
            write_bytes_per_second: None,
            read_bytes_per_second: large.per_second(),
            random_reads_per_second: small.per_second() / SMALL.block_bytes as f64,
            flush_ms: None,
        })
    }

    /// The amount of the result is in bytes.
    fn repeat(
        &self,
        pattern: Pattern,
        phase: Duration,
        operation: fn(&File, &mut [u8], u64) -> io::Result<()>,
    ) -> Result<Load> {
        let block_bytes = pattern.block_bytes as u64;
        let (blocks, next) = (self.bytes / block_bytes, AtomicU64::new(0));
        let mut buffers =
            vec![load::random_bytes(pattern.block_bytes + ALIGN_BYTES); pattern.threads];
        load::run(&mut buffers, phase, &|buffer, _, _| {
            let index = match pattern.is_random {
                true => fastrand::u64(..blocks),
                false => next.fetch_add(1, Ordering::Relaxed) % blocks,
            };
            let aligned = buffer.as_ptr().align_offset(ALIGN_BYTES);
            operation(
                &self.file,
                &mut buffer[aligned..][..pattern.block_bytes],
                index * block_bytes,
            )?;
            Ok(Some(block_bytes))
        })
    }
}

fn open_direct(path: &Path, flags: OFlags) -> io::Result<File> {
    Ok(rustix::fs::open(path, flags | OFlags::DIRECT | OFlags::CLOEXEC, Mode::empty())?.into())
}

/// The size of a test file. Drives leave up to 5 % of a file system free. All test files of a node
/// together take a tenth of the remaining space, in case its drives share one file system.
fn temporary_bytes(free_bytes: u64, total_bytes: u64, drive_count: u64) -> Option<u64> {
    let share = free_bytes.saturating_sub(total_bytes / 20) / 10 / drive_count;
    (REGION_BYTES_MIN <= share).then_some(share.min(REGION_BYTES_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn test_files_leave_most_free_space_to_the_drives() {
        const GIB: u64 = 1 << 30;
        assert_eq!(temporary_bytes(90 * GIB, 100 * GIB, 4), Some(GIB));
        assert_eq!(temporary_bytes(15 * GIB, 100 * GIB, 4), Some(GIB / 4));
        assert_eq!(temporary_bytes(5 * GIB, 100 * GIB, 4), None);
    }

    #[test]
    fn a_device_is_opened_without_write_access() {
        let device = tempfile::NamedTempFile::new().unwrap();
        device.as_file().set_len(REGION_BYTES_MIN).unwrap();
        let region = Region::of_device(device.path()).unwrap();
        assert_eq!(rustix::fs::fcntl_getfl(&region.file).unwrap() & OFlags::RWMODE, OFlags::RDONLY);
        assert!(0.0 < region.measure_reads(Duration::ZERO).unwrap().read_bytes_per_second);
    }

    #[test]
    fn unmounted_and_busy_drives_are_not_measured() {
        let directory = tempfile::tempdir().unwrap();
        let drive = Drive::new(directory.path().to_owned(), "data");
        let error = || drive.measure(Duration::ZERO, 1).unwrap_err().to_string();
        assert!(error().contains("is mounted"));
        let _running = drive.in_use.lock().unwrap();
        assert_eq!(error(), BUSY);
    }
}
