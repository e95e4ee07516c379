//! Examines a block device: its contents, and whether it is in use.
//!
//! Invariants: a device is blank only if all sampled blocks are zero, at both ends and spread over
//! the rest. It is a Basalt drive only if its first MiB contains nothing but drive structures and one bad block, or
//! nothing while the superblock's far copy exists: superblocks can survive under a new file system, and opening the drive would repair them and
//! damage that file system. This module writes only the replacement marker, and only to a blank
//! device.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Seek, SeekFrom};
use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use basalt_config::topology::capacity;
use basalt_engine::buffer::Buffer;
use basalt_engine::checksum::crc64;
use basalt_engine::drive::segment_starts;
use basalt_engine::superblock::{COPIES, FarSearch, MAGIC, REGION_END, SEGMENTS_START_MAX};
use basalt_engine::units::{BLOCK_BYTES, BlockCount, BlockIndex};
use rustix::fs::OFlags;

use super::location::{LOCK_POLL_INTERVAL, LOCK_RELEASE_TIMEOUT};
use super::{Fault, Loss, State};
use crate::LAST_RESORT;
use crate::lost_set::CONSENT_LIFETIME;

/// The block of a blank device that holds the replacement marker.
pub const REPLACE_MARKER_BLOCK: BlockIndex = BlockIndex(1);
const REPLACE_MARKER: &[u8] = b"Basalt: the drive that stood here is gone for good.\n";
/// Followed by the time of marking, in milliseconds since 1970 (u64, little-endian).
const LOST_SET_MARKER: &[u8] = b"Basalt: the erasure set of this drive is given up.\n";

const LENGTH_MIN: BlockCount = BlockCount(64 << 20 >> 12);
/// Read at each end, where file systems, volumes and arrays keep their labels.
const END: BlockCount = BlockCount(4 << 20 >> 12);
/// Read in between, within a second on a hard disk.
const SAMPLES: u64 = 64;
const SAMPLE: BlockCount = BlockCount(256 << 10 >> 12);
/// Of n segments, the next sample skips n divided by this.
const SEGMENT_SPACING: u64 = 8;
/// In one MiB. A failing device takes seconds for each.
const BAD_BLOCKS_MAX: usize = 4;
static ZEROS: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];

/// Offsets and signatures of foreign formats. They only name the cause of a refusal; unknown data is refused too.
const SIGNATURES: [(usize, &[u8], &str); 10] = [
    (0, b"XFSB", "an XFS file system"),
    (0, b"LUKS\xba\xbe", "an encrypted volume"),
    (512, b"LABELONE", "an LVM volume"),
    (1080, b"\x53\xef", "an ext4 file system"),
    (4086, b"SWAPSPACE2", "swap space"),
    (4096, b"\xfc\x4e\x2b\xa9", "a RAID member"),
    (0, b"bluestore block device", "a Ceph OSD"),
    (4120, b"\xc6\x85\x73\xf6", "a bcache device"),
    (65_600, b"_BHRfS_M", "a Btrfs file system"),
    (510, b"\x55\xaa", "a partition table or a boot sector"),
];

/// Whether the path is a block device, or is missing from a directory in which only devices appear.
pub fn is_device_path(path: &Path) -> bool {
    match fs::metadata(path) {
        Ok(found) => found.file_type().is_block_device(),
        Err(_) => is_among_devices(&fs::read_link(path).unwrap_or_else(|_| path.to_owned())),
    }
}

/// Whether the path is in /dev itself, which is in memory, and not in a file system mounted below it.
pub fn is_among_devices(path: &Path) -> bool {
    let file_system = |path: &Path| fs::metadata(path).map(|found| found.dev()).ok();
    let nearest = path.ancestors().skip(1).find_map(|above| fs::canonicalize(above).ok());
    let devices = Path::new("/dev");
    nearest.is_some_and(|above| {
        above.starts_with(devices) && file_system(&above) == file_system(devices)
    })
}

/// An existing, readable device.
pub struct Device {
    path: PathBuf,
    file: File,
    /// As the kernel numbers it.
    pub number: u64,
    pub length: BlockCount,
}

impl Device {
    /// Opens the device for examination, even if it is in use.
    pub fn open(path: &Path) -> Result<Self, Fault> {
        let mut file = direct(OFlags::empty()).open(path).map_err(unusable)?;
        let number = file.metadata().map_err(unusable)?.rdev();
        let bytes = file.seek(SeekFrom::End(0)).map_err(unusable)?;
        if bytes < LENGTH_MIN.bytes() {
            return Err(Fault::new(
                format!("the device has {}", capacity::text(bytes)),
                format!("name one of {} or more", capacity::text(LENGTH_MIN.bytes())),
            ));
        }
        let length = BlockCount(bytes / BLOCK_BYTES as u64);
        Ok(Self { path: path.to_owned(), file, number, length })
    }

    /// Claims the device exclusively until the result is dropped. Waits briefly for a killed
    /// process to release it.
    pub(super) fn claim(&self) -> Result<File, Fault> {
        let mut left = LOCK_RELEASE_TIMEOUT;
        loop {
            match direct(OFlags::EXCL).write(true).open(&self.path) {
                Err(error) if error.kind() == ErrorKind::ResourceBusy && !left.is_zero() => {
                    left = left.saturating_sub(LOCK_POLL_INTERVAL);
                    std::thread::sleep(LOCK_POLL_INTERVAL);
                }
                claimed => return claimed.map_err(unusable),
            }
        }
    }

    pub fn contents(&self) -> Result<State, Fault> {
        let unused = match self.read_despite_bad_blocks(BlockIndex(0)) {
            Ok((head, unreadable)) => match head_of(&head) {
                Ok(State::Blank) => unreadable.map_or_else(|| self.check_unused(), Err),
                Ok(state) => return Ok(state),
                Err(what) if matches!(self.has_far_copy(), Ok(true)) => {
                    return Err(self.overwritten(&what));
                }
                Err(what) => return Err(self.foreign(&what)),
            },
            Err(fault) => Err(fault),
        };
        match unused {
            Ok(()) => Ok(State::Blank),
            Err(_) if self.has_far_copy()? => Ok(State::Ours),
            Err(fault) => Err(fault),
        }
    }

    /// Refuses a device that has anything behind its first MiB. It reads both ends, evenly spaced
    /// samples, and the starts of the segments that a drive fills first.
    pub fn check_unused(&self) -> Result<(), Fault> {
        let ends = [REGION_END.0, self.length.0 - END.0].map(|at| (at, END));
        let samples = (1..SAMPLES).map(|sample| (self.length.0 / SAMPLES * sample, SAMPLE));
        let segments = std::iter::successors(Some(0), |it| Some(it + 1 + it / SEGMENT_SPACING))
            .map(|number| segment_starts(self.length, number))
            .take_while(|starts| starts.iter().all(|at| at.0 < self.length.0));
        let starts = segments.flatten().map(|at| (at.0, BlockCount(1)));
        for (at, length) in ends.into_iter().chain(starts).chain(samples) {
            let blocks = self.read(BlockIndex(at), length)?;
            if let Some(block) = blocks.chunks(BLOCK_BYTES).position(|block| !is_zero(block)) {
                return Err(self.without_superblock(BlockIndex(at + block as u64)));
            }
        }
        Ok(())
    }

    fn has_far_copy(&self) -> Result<bool, Fault> {
        let mut search = FarSearch::default();
        for first in (REGION_END.0..SEGMENTS_START_MAX.0).step_by(REGION_END.0 as usize) {
            let (blocks, _) = self.read_despite_bad_blocks(BlockIndex(first))?;
            for (at, block) in (first..).zip(blocks.chunks(BLOCK_BYTES)) {
                // A later format is refused when the drive is opened.
                if search.visit(BlockIndex(at), Some(block)).is_err() {
                    return Ok(true);
                }
            }
        }
        Ok(search.copy().is_some())
    }

    /// Reads a MiB. A few unreadable blocks read as zeros, and the first one's error is returned.
    fn read_despite_bad_blocks(&self, at: BlockIndex) -> Result<(Buffer, Option<Fault>), Fault> {
        let length = BlockCount(REGION_END.0);
        if let Ok(blocks) = self.read(at, length) {
            return Ok((blocks, None));
        }
        let (mut blocks, mut faults) = (Buffer::zeroed(length), Vec::new());
        for (at, block) in (at.0..).zip(blocks.chunks_mut(BLOCK_BYTES)) {
            match self.read(BlockIndex(at), BlockCount(1)) {
                Ok(read) => block.copy_from_slice(&read),
                Err(fault) if faults.len() == BAD_BLOCKS_MAX => return Err(fault),
                Err(fault) => faults.push(fault),
            }
        }
        Ok((blocks, faults.into_iter().next()))
    }

    /// Ignores a marker that has expired.
    pub(super) fn marked_loss(&self) -> Option<Loss> {
        let block = self.read(REPLACE_MARKER_BLOCK, BlockCount(1)).ok()?;
        if let Some(marked_ms) = set_marked_ms(&block) {
            let age_ms = u128::from(now_ms().abs_diff(marked_ms));
            return (age_ms <= CONSENT_LIFETIME.as_millis()).then_some(Loss::Set);
        }
        is_drive_marker(&block).then_some(Loss::Drive)
    }

    /// Durably writes the replacement marker.
    pub(super) fn mark(&self, loss: Loss) -> Result<(), Fault> {
        let claimed = self.claim()?;
        if self.contents()? != State::Blank {
            return Err(Fault::new("it now contains a drive", "leave it as it is"));
        }
        let mut block = Buffer::zeroed(BlockCount(1));
        let marker = marker(loss);
        block[..marker.len()].copy_from_slice(&marker);
        claimed.write_all_at(&block, REPLACE_MARKER_BLOCK.offset_bytes()).map_err(unusable)?;
        claimed.sync_all().map_err(unusable)
    }

    fn read(&self, at: BlockIndex, length: BlockCount) -> Result<Buffer, Fault> {
        let mut blocks = Buffer::zeroed(length);
        self.file.read_exact_at(&mut blocks, at.offset_bytes()).map_err(unusable)?;
        Ok(blocks)
    }

    fn without_superblock(&self, data: BlockIndex) -> Fault {
        Fault::new(
            format!("it has no valid superblock, but holds {}", data_at(data)),
            format!(
                "if it was a Basalt drive, {LAST_RESORT}; otherwise name an empty device, or, if \
                 nothing on this one is needed, empty it first: {}",
                wipe_command(&self.path)
            ),
        )
    }

    fn overwritten(&self, what: &str) -> Fault {
        let Fault { cause, remedy } = self.foreign(what);
        Fault::new(
            format!("{cause}, and the remains of a drive"),
            format!("{LAST_RESORT}. Otherwise {remedy}"),
        )
    }

    fn foreign(&self, what: &str) -> Fault {
        Fault::new(
            format!("it holds {what}, which is not Basalt data"),
            format!(
                "name an empty device; if nothing on this one is needed, empty it first: {}",
                wipe_command(&self.path)
            ),
        )
    }
}

/// The command that makes a device blank.
pub fn wipe_command(path: &Path) -> String {
    format!("wipefs --all {0} && blkdiscard --zeroout {0}", path.display())
}

/// Options that bypass the page cache, which may be stale.
pub(super) fn direct(flags: OFlags) -> OpenOptions {
    let mut options = OpenOptions::new();
    options.read(true).custom_flags((flags | OFlags::DIRECT).bits().cast_signed());
    options
}

/// The state that the first MiB shows, or a description of the foreign data in it.
fn head_of(head: &[u8]) -> Result<State, String> {
    let signed = SIGNATURES.iter().find(|(at, signature, _)| head[*at..].starts_with(signature));
    let blocks = || (0..).map(BlockIndex).zip(head.chunks(BLOCK_BYTES));
    let is_drive = blocks().any(|(at, block)| COPIES.contains(&at) && block.starts_with(MAGIC));
    let is_ours = |at: BlockIndex, block: &[u8]| match at {
        // A partition table leaves the first bytes of its block as they were.
        BlockIndex(0) => block.starts_with(MAGIC) && (is_whole(block) || signed.is_none()),
        REPLACE_MARKER_BLOCK => is_drive_marker(block) || set_marked_ms(block).is_some(),
        _ => is_drive && COPIES.contains(&at),
    };
    let mut strays = blocks().filter(|(at, block)| !is_zero(block) && !is_ours(*at, block));
    match strays.next() {
        // One bad block. Whatever else is made on a device has a signature or more blocks.
        Some(_) if is_drive && signed.is_none() && strays.next().is_none() => Ok(State::Ours),
        Some((at, _)) => Err(signed.map_or_else(|| data_at(at), |(.., what)| (*what).to_owned())),
        None if is_drive => Ok(State::Ours),
        None => Ok(State::Blank),
    }
}

fn is_whole(superblock: &[u8]) -> bool {
    let (content, checksum) = superblock.split_at(BLOCK_BYTES - 8);
    checksum == crc64(content).to_le_bytes()
}

fn marker(loss: Loss) -> Vec<u8> {
    match loss {
        Loss::Drive => REPLACE_MARKER.to_vec(),
        Loss::Set => [LOST_SET_MARKER, &now_ms().to_le_bytes()[..]].concat(),
    }
}

fn is_drive_marker(block: &[u8]) -> bool {
    block.strip_prefix(REPLACE_MARKER).is_some_and(is_zero)
}

/// The time of marking, if the block is the marker of a lost set.
fn set_marked_ms(block: &[u8]) -> Option<u64> {
    let (time, rest) = block.strip_prefix(LOST_SET_MARKER)?.split_first_chunk::<8>()?;
    is_zero(rest).then_some(u64::from_le_bytes(*time))
}

#[expect(
    clippy::disallowed_methods,
    reason = "devices are not simulated, and a command marks them"
)]
pub(super) fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

fn is_zero(bytes: &[u8]) -> bool {
    bytes == &ZEROS[..bytes.len()]
}

fn data_at(at: BlockIndex) -> String {
    format!("data in the block at byte {}", at.offset_bytes())
}

pub fn in_use() -> Fault {
    Fault::new(
        "the device is in use: it is mounted, part of a volume, open in another process, or it hangs",
        "release the device (see lsblk, fuser and dmesg), or name another device",
    )
}

fn unusable(error: impl std::borrow::Borrow<io::Error>) -> Fault {
    let error = error.borrow();
    let remedy = match error.kind() {
        ErrorKind::ResourceBusy => return in_use(),
        ErrorKind::NotFound => {
            "attach the device, or correct its name; names in /dev/disk/by-id are stable across \
             reboots"
        }
        ErrorKind::PermissionDenied => {
            "chown the device to the user that the server runs as, and add a udev rule for \
             later boots"
        }
        _ => "check the device; see dmesg for device errors",
    };
    Fault::new(format!("the device cannot be used: {error}"), remedy)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn head(written: &[(usize, &[u8])]) -> Result<State, String> {
        let mut head = vec![0; 1 << 20];
        for (at, bytes) in written {
            head[*at..][..bytes.len()].copy_from_slice(bytes);
        }
        head_of(&head)
    }

    #[test]
    fn one_foreign_byte_in_the_first_mebibyte_makes_a_device_not_blank() {
        assert_eq!(head(&[]), Ok(State::Blank));
        assert_eq!(head(&[(4096, REPLACE_MARKER)]), Ok(State::Blank));
        for at in (0..REGION_END.0).map(BlockIndex) {
            let last = at.offset_bytes() as usize + BLOCK_BYTES - 1;
            assert_eq!(head(&[(4096, REPLACE_MARKER), (last, b"x")]), Err(data_at(at)));
        }
    }

    #[test]
    fn the_marker_of_a_lost_set_expires_after_a_day() {
        let file = tempfile::tempfile().unwrap();
        file.set_len(LENGTH_MIN.bytes()).unwrap();
        let now = file.metadata().unwrap().mtime();
        let device = Device { path: PathBuf::new(), file, number: 0, length: LENGTH_MIN };
        let write = |bytes: &[u8]| {
            device.file.write_all_at(bytes, REPLACE_MARKER_BLOCK.offset_bytes()).unwrap();
        };
        write(LOST_SET_MARKER);
        assert_eq!(device.marked_loss(), None, "its age is unknown");
        for (hours, loss) in [(-1, Some(Loss::Set)), (23, Some(Loss::Set)), (25, None)] {
            let marked_ms = (now - hours * 3600) * 1000;
            write(&[LOST_SET_MARKER, &marked_ms.to_le_bytes()[..]].concat());
            assert_eq!(device.marked_loss(), loss, "after {hours} hours");
            assert_eq!(device.contents().ok(), Some(State::Blank), "it can be marked again");
        }
    }

    #[test]
    fn a_drive_overwritten_with_a_foreign_signature_is_refused() {
        let drive = COPIES.map(|at| (at.offset_bytes() as usize, &MAGIC[..]));
        assert_eq!(head(&drive), Ok(State::Ours));
        assert_eq!(head(&[drive[2], drive[3], (drive[1].0, b"rot")]), Ok(State::Ours));
        for (at, signature, what) in SIGNATURES {
            assert_eq!(head(&[&drive[..], &[(at, signature)]].concat()), Err(what.to_owned()));
        }
    }

    #[test]
    fn a_drive_is_recognised_despite_one_bad_block_in_the_first_mebibyte() {
        let drive = COPIES.map(|at| (at.offset_bytes() as usize, &MAGIC[..]));
        let bad = |block: usize| (block * BLOCK_BYTES, &[0x5a; BLOCK_BYTES][..]);
        for block in 0..REGION_END.0 as usize {
            assert_eq!(
                head(&[&drive[..], &[bad(block)]].concat()),
                Ok(State::Ours),
                "block {block}"
            );
        }
        assert!(head(&[&drive[..], &[bad(2), bad(3)]].concat()).is_err());
    }

    #[test]
    fn a_large_device_with_little_data_behind_a_zeroed_start_is_not_blank() {
        let (file, length) = (tempfile::tempfile().unwrap(), BlockCount(1 << 40 >> 12));
        file.set_len(length.bytes()).unwrap();
        let device = Device { path: PathBuf::new(), file, number: 0, length };
        assert_eq!(device.contents().ok(), Some(State::Blank));
        // As after `dd count=1024` on a drive with 1.25 GiB.
        for number in 16..20 {
            let at = segment_starts(length, number)[0].offset_bytes();
            device.file.write_all_at(b"a shard", at).unwrap();
        }
        let fault = device.contents().unwrap_err().to_string();
        assert!(
            fault.contains("no valid superblock") && fault.contains("basalt export"),
            "{fault}"
        );
    }

    #[test]
    fn a_missing_path_in_dev_counts_as_a_device() {
        assert!(is_device_path(Path::new("/dev/basalt-none")));
        assert!(is_device_path(Path::new("/dev/basalt-none/by-id/drive")));
        assert!(!is_device_path(Path::new("/dev/shm/basalt-none")));
        assert!(!is_device_path(Path::new("/development/basalt-none")));
    }
}
