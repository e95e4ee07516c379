//! Finds the parts of a data file that have no space on the file system. The calls block.
//!
//! `SEEK_HOLE` cannot tell, because it also reports space that is reserved and not written yet.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};

use crate::format::Extent;
use crate::units::{BLOCK_BYTES, BlockCount, BlockIndex};

/// From `linux/fs.h`. The size in the request is that of the header of [`ExtentMap`].
const FS_IOC_FIEMAP: libc::Ioctl = libc::_IOWR::<[u64; 4]>(b'f' as u32, 11);
const EXTENTS_PER_CALL: usize = 512;
/// Limits the list to 16 MiB.
const RANGES_MAX: usize = 1 << 20;

/// `struct fiemap`.
#[repr(C)]
struct ExtentMap {
    start: u64,
    length: u64,
    flags: u32,
    mapped: u32,
    capacity: u32,
    reserved: u32,
    /// Each begins with its offset in the file, its offset on the device, and its length.
    extents: [[u64; 7]; EXTENTS_PER_CALL],
}

/// The file's length and the space that it takes, in bytes.
fn sizes(file: &OwnedFd) -> io::Result<(u64, u64)> {
    // SAFETY: an all-zero stat is a valid value.
    let mut answer: libc::stat = unsafe { std::mem::zeroed() };
    // SAFETY: `answer` is a valid place for the answer.
    if unsafe { libc::fstat(file.as_raw_fd(), &raw mut answer) } != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok((answer.st_size as u64, answer.st_blocks as u64 * 512))
}

pub(super) fn unreserved_blocks(file: &OwnedFd) -> io::Result<BlockCount> {
    let (length, taken) = sizes(file)?;
    Ok(BlockCount(length.saturating_sub(taken) / BLOCK_BYTES as u64))
}

/// Returns all of a sparse file if its file system cannot tell where the holes are, and its rest once
/// there are too many.
pub(super) fn unreserved_ranges(file: &OwnedFd) -> io::Result<Vec<Extent>> {
    let ((length, taken), mut ranges, mut at) = (sizes(file)?, Vec::new(), 0);
    if taken >= length {
        return Ok(ranges);
    }
    let add = |ranges: &mut Vec<Extent>, from: u64, to: u64| {
        let start = BlockIndex(from / BLOCK_BYTES as u64);
        let length = || BlockCount(BlockCount::covering(to).0 - start.0);
        ranges.extend((from < to).then(|| Extent { start, length: length() }));
    };
    while at < length && ranges.len() < RANGES_MAX {
        let mut map = ExtentMap {
            start: at,
            length: length - at,
            flags: 0,
            mapped: 0,
            capacity: EXTENTS_PER_CALL as u32,
            reserved: 0,
            extents: [[0; 7]; EXTENTS_PER_CALL],
        };
        // SAFETY: the descriptor is open, and the call writes the header and at most `capacity` extents.
        let code = unsafe { libc::ioctl(file.as_raw_fd(), FS_IOC_FIEMAP, &raw mut map) };
        if code != 0 || map.mapped == 0 {
            break;
        }
        for [offset, _, bytes, ..] in &map.extents[..map.mapped as usize] {
            add(&mut ranges, at, *offset);
            at = offset + bytes;
        }
    }
    add(&mut ranges, at, length);
    Ok(ranges)
}
