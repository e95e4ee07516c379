//! One system call on a data file, as an io_uring submission or as a blocking call.

use std::io;
use std::os::fd::RawFd;

use io_uring::types::{Fd, FsyncFlags};
use io_uring::{opcode, squeue};

use crate::seam::WriteSync;

const STATX_MASK: u32 = libc::STATX_INO | libc::STATX_TYPE | libc::STATX_SIZE;

/// Its pointers refer to the memory of an [`Operation`](super::Operation).
#[derive(Clone, Copy)]
pub(super) enum Call {
    Read { offset: u64, into: *mut u8, length: u32 },
    Write { offset: u64, from: *const u8, length: u32, sync: WriteSync },
    Sync { metadata: bool },
    Allocate { offset: u64, length: u64, mode: i32 },
    Stat { path: *const libc::c_char, answer: *mut libc::statx },
}

// SAFETY: only the kernel follows the pointers, and the core leaves their memory alone meanwhile.
unsafe impl Send for Call {}

impl Call {
    pub(super) fn is_transfer(self) -> bool {
        matches!(self, Self::Read { .. } | Self::Write { .. })
    }

    pub(super) fn submission(self, file: RawFd) -> squeue::Entry {
        let file = Fd(file);
        match self {
            Self::Read { offset, into, length } => {
                opcode::Read::new(file, into, length).offset(offset).build()
            }
            Self::Write { offset, from, length, sync } => {
                opcode::Write::new(file, from, length).offset(offset).rw_flags(flags(sync)).build()
            }
            Self::Sync { metadata } => {
                let flags = if metadata { FsyncFlags::empty() } else { FsyncFlags::DATASYNC };
                opcode::Fsync::new(file).flags(flags).build()
            }
            Self::Allocate { offset, length, mode } => {
                opcode::Fallocate::new(file, length).offset(offset).mode(mode).build()
            }
            Self::Stat { path, answer } => {
                opcode::Statx::new(Fd(libc::AT_FDCWD), path, answer.cast()).mask(STATX_MASK).build()
            }
        }
    }

    /// Blocks in the call. Returns what io_uring would: a count, or the negated error number.
    ///
    /// # Safety
    /// The memory that the call points to is valid, and nothing else uses it.
    pub(super) unsafe fn execute(self, file: RawFd) -> i32 {
        // SAFETY: the caller vouches for the pointers, and the other arguments are plain numbers.
        unsafe {
            match self {
                Self::Read { offset, into, length } => transferred(libc::pread(
                    file,
                    into.cast(),
                    length as usize,
                    offset.cast_signed(),
                )),
                Self::Write { offset, from, length, sync } => {
                    let bytes =
                        libc::iovec { iov_base: from.cast_mut().cast(), iov_len: length as usize };
                    write(file, bytes, offset.cast_signed(), sync)
                }
                Self::Sync { metadata: true } => outcome(libc::fsync(file)),
                Self::Sync { metadata: false } => outcome(libc::fdatasync(file)),
                Self::Allocate { offset, length, mode } => {
                    outcome(libc::fallocate(file, mode, offset.cast_signed(), length.cast_signed()))
                }
                Self::Stat { path, answer } => {
                    outcome(libc::statx(libc::AT_FDCWD, path, 0, STATX_MASK, answer))
                }
            }
        }
    }
}

fn flags(sync: WriteSync) -> i32 {
    match sync {
        WriteSync::Cached => 0,
        WriteSync::Durable => libc::RWF_DSYNC,
    }
}

/// # Safety
/// `bytes` describes valid memory.
unsafe fn write(file: RawFd, bytes: libc::iovec, offset: i64, sync: WriteSync) -> i32 {
    if sync == WriteSync::Durable {
        // SAFETY: the caller vouches for `bytes`.
        let written = unsafe { libc::pwritev2(file, &raw const bytes, 1, offset, flags(sync)) };
        // Some sandboxes lack the flag.
        match transferred(written) {
            error if error == -libc::EOPNOTSUPP => {}
            written => return written,
        }
    }
    // SAFETY: the caller vouches for `bytes`.
    let written = transferred(unsafe { libc::pwrite(file, bytes.iov_base, bytes.iov_len, offset) });
    if sync == WriteSync::Cached || written < 0 {
        return written;
    }
    // SAFETY: plain system call.
    match outcome(unsafe { libc::fdatasync(file) }) {
        0 => written,
        error => error,
    }
}

fn transferred(result: isize) -> i32 {
    outcome(i32::try_from(result).expect("Linux transfers less than 2 GiB in one call"))
}

fn outcome(result: i32) -> i32 {
    if result >= 0 {
        return result;
    }
    -io::Error::last_os_error().raw_os_error().expect("the call has set errno")
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsRawFd;
    use std::thread;

    use super::*;
    use crate::runtime::tests::fail_call;

    #[test]
    fn a_durable_write_is_flushed_also_where_the_kernel_lacks_its_flag() {
        let file = tempfile::tempfile().unwrap();
        // SAFETY: the bytes are static.
        let write = |sync| unsafe {
            Call::Write { offset: 0, from: b"data".as_ptr(), length: 4, sync }
                .execute(file.as_raw_fd())
        };
        // A filter stays with its thread.
        thread::scope(|scope| {
            scope.spawn(|| {
                fail_call(libc::SYS_pwritev2, libc::EOPNOTSUPP).unwrap();
                assert_eq!(write(WriteSync::Durable), 4);
                fail_call(libc::SYS_fdatasync, libc::EIO).unwrap();
                assert_eq!(write(WriteSync::Durable), -libc::EIO);
                assert_eq!(write(WriteSync::Cached), 4);
            });
        });
    }
}
