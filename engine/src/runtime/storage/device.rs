//! System calls specific to block devices. Each may block, so none runs on a core.

use std::fs::{self, File};
use std::io::{self, Seek, SeekFrom};
use std::os::fd::{AsRawFd, OwnedFd};

use crate::units::{BlockCount, BlockIndex};

const BLKDISCARD: libc::Ioctl = libc::_IO(0x12, 119);

pub(super) fn length_bytes(mut device: &File) -> io::Result<u64> {
    device.seek(SeekFrom::End(0))
}

/// Whether the device with this number has a use for discards. A partition has the queue of its disk.
pub(super) fn discards(number: u64) -> bool {
    let device = format!("/sys/dev/block/{}:{}", libc::major(number), libc::minor(number));
    let most = |queue| fs::read_to_string(format!("{device}/{queue}/discard_max_bytes"));
    most("queue").or_else(|_| most("../queue")).is_ok_and(|bytes| bytes.trim() != "0")
}

pub(super) fn discard(device: &OwnedFd, at: BlockIndex, length: BlockCount) -> io::Result<()> {
    let range: [u64; 2] = [at.offset_bytes(), length.bytes()];
    // SAFETY: the descriptor is open, and the call reads two u64 from `range`.
    match unsafe { libc::ioctl(device.as_raw_fd(), BLKDISCARD, range.as_ptr()) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}
