//! Makes Btrfs overwrite a data file in place.
//!
//! With copy-on-write, every overwrite needs free space outside the file. A file that has grown to fill its file system
//! could then never reuse its own free space. Btrfs's data checksums are lost too, but a drive has its own.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::path::Path;

use super::file_system::Kind;

/// From `linux/fs.h`.
const FS_COMPR_FL: libc::c_int = 0x4;
const FS_NOCOMP_FL: libc::c_int = 0x400;
const FS_NOCOW_FL: libc::c_int = 0x0080_0000;

/// Does nothing on other file systems. Btrfs accepts the change only for an empty file, so others get a warning.
pub(super) fn disable_copy_on_write(file: &File, path: &Path) {
    if Kind::of(file).ok() != Some(Kind::Other(libc::BTRFS_SUPER_MAGIC as u32)) {
        return;
    }
    if file.metadata().is_ok_and(|metadata| metadata.len() == 0) {
        // Btrfs rejects the flag while the file has a compression setting, which it may have inherited.
        let plain = flags(file) & !(FS_COMPR_FL | FS_NOCOMP_FL);
        for wanted in [plain, plain | FS_NOCOW_FL] {
            // SAFETY: the descriptor is open, and the call reads one int. Its effect is checked below.
            unsafe { libc::ioctl(file.as_raw_fd(), libc::FS_IOC_SETFLAGS, &raw const wanted) };
        }
    }
    if flags(file) & FS_NOCOW_FL == 0 {
        tracing::warn!(
            path = %path.display(),
            "data file uses copy-on-write, so the drive cannot reuse deleted space once Btrfs is full; stop the node and copy the file into one that has the attribute C (chattr +C)"
        );
    }
}

/// The inode's flags; none if they cannot be read.
fn flags(file: &File) -> libc::c_int {
    let mut flags = 0;
    // SAFETY: the descriptor is open, and the call writes one int.
    unsafe { libc::ioctl(file.as_raw_fd(), libc::FS_IOC_GETFLAGS, &raw mut flags) };
    flags
}
