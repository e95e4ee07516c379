//! Calls whose support or meaning differs between file systems. All of them block.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;

/// Assumed if the kernel does not report the available memory.
const UNKNOWN_MEMORY_BYTES: u64 = 2 << 30;

/// A type of file system, by the magic number of statfs(2).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    Xfs,
    Ext4,
    Tmpfs,
    Ramfs,
    Overlay,
    Nfs,
    Smb,
    /// Also the mounts of gVisor.
    NineP,
    /// Also virtiofs.
    Fuse,
    Other(u32),
}

impl Kind {
    pub fn of(file: &impl AsRawFd) -> io::Result<Self> {
        // The field is signed on some platforms; a magic number has 32 bits.
        Ok(match statfs(file)?.f_type as u32 {
            0x5846_5342 => Self::Xfs,
            0xef53 => Self::Ext4,
            0x0102_1994 => Self::Tmpfs,
            0x8584_58f6 => Self::Ramfs,
            0x794c_7630 => Self::Overlay,
            0x6969 => Self::Nfs,
            0xff53_4d42 | 0xfe53_4d42 | 0x517b => Self::Smb,
            0x0102_1997 => Self::NineP,
            0x6573_5546 => Self::Fuse,
            magic => Self::Other(magic),
        })
    }

    pub fn is_memory(self) -> bool {
        matches!(self, Self::Tmpfs | Self::Ramfs)
    }
}

/// The space of a file system.
#[derive(Clone, Copy, Default, Debug)]
pub struct Space {
    pub free_bytes: u64,
    pub total_bytes: u64,
}

impl Space {
    /// A file system that reports no size, such as ramfs, is assumed to have half of the available
    /// memory free.
    pub fn of(file: &impl AsRawFd) -> io::Result<Self> {
        let answer = statfs(file)?;
        if answer.f_blocks == 0 {
            let free_bytes = available_memory_bytes().unwrap_or(UNKNOWN_MEMORY_BYTES) / 2;
            return Ok(Self { free_bytes, total_bytes: free_bytes });
        }
        // `f_bsize` is the preferred size of I/O, which on virtiofs is far larger than this unit.
        let unit = u64::try_from(answer.f_frsize).unwrap_or(0);
        Ok(Self {
            free_bytes: answer.f_bavail.saturating_mul(unit),
            total_bytes: answer.f_blocks.saturating_mul(unit),
        })
    }
}

fn available_memory_bytes() -> Option<u64> {
    let text = fs::read_to_string("/proc/meminfo").ok()?;
    let value = text.lines().find_map(|line| line.strip_prefix("MemAvailable:"))?;
    Some(value.split_whitespace().next()?.parse::<u64>().ok()? << 10)
}

fn statfs(file: &impl AsRawFd) -> io::Result<libc::statfs> {
    // SAFETY: an all-zero statfs is a valid value.
    let mut answer: libc::statfs = unsafe { std::mem::zeroed() };
    // SAFETY: `answer` is a valid place for the answer.
    if unsafe { libc::fstatfs(file.as_raw_fd(), &raw mut answer) } != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(answer)
}

/// Makes the names in a directory durable. Some shared file systems have no such call, and leave
/// that to their server.
pub fn sync_directory(directory: &Path) -> io::Result<()> {
    match File::open(directory)?.sync_all() {
        Err(error) if error.raw_os_error().is_some_and(is_unsupported) => Ok(()),
        result => result,
    }
}

/// Whether `errno`, from a call with valid arguments, says that the file system lacks the call.
pub(super) fn is_unsupported(errno: i32) -> bool {
    matches!(errno, libc::EOPNOTSUPP | libc::ENOSYS | libc::EINVAL)
}
