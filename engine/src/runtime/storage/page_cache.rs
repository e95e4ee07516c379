//! Decides whether a data file bypasses the page cache, and keeps it durable if it cannot.
//!
//! If the kernel fails to write cached pages back, it marks them clean and reports the error to
//! only one flush. Two rules keep that from losing acknowledged data:
//!
//! - Flushes of a file run one at a time, and all fail after the first failure.
//! - Opening a file empties its cache, so the drive recovers from what is really stored.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;

use futures_util::lock::Mutex;

use super::file_system::{Kind, is_unsupported};
use crate::buffer::Buffer;
use crate::units::BlockCount;

/// Switches `file` to direct I/O. Returns false if it has to use the page cache. This call blocks.
pub(super) fn bypass(file: &File) -> io::Result<bool> {
    let kind = file.metadata()?.is_file().then(|| Kind::of(file)).transpose()?;
    // They may accept O_DIRECT, and then reject the I/O or ignore its RWF_DSYNC.
    if matches!(kind, Some(Kind::Fuse | Kind::NineP | Kind::Smb)) {
        return Ok(false);
    }
    let mut outcome = set_flags(file, libc::O_DIRECT);
    if outcome.is_ok() && kind == Some(Kind::Overlay) {
        // An overlay accepts the flag, and passes it to its upper layer only with the first I/O.
        outcome = file.read_at(&mut Buffer::zeroed(BlockCount(1)), 0).map(drop);
    }
    match outcome {
        Err(error) if error.raw_os_error().is_some_and(is_unsupported) => {
            set_flags(file, 0).map(|()| false)
        }
        outcome => outcome.map(|()| true),
    }
}

fn set_flags(file: &File, flags: libc::c_int) -> io::Result<()> {
    // SAFETY: plain system call on an open descriptor, which has no other flag that F_SETFL changes.
    match unsafe { libc::fcntl(file.as_raw_fd(), libc::F_SETFL, flags) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Writes back what an earlier user of `file` left in the cache, and drops it. This call blocks.
pub(super) fn empty(file: &File) -> io::Result<()> {
    // An error here concerns writes that were never acknowledged. They are lost as in a power cut.
    _ = file.sync_data();
    // SAFETY: plain system call on an open descriptor.
    match unsafe { libc::posix_fadvise(file.as_raw_fd(), 0, 0, libc::POSIX_FADV_DONTNEED) } {
        errno if errno == 0 || is_unsupported(errno) => file.sync_data(),
        errno => Err(io::Error::from_raw_os_error(errno)),
    }
}

/// The flushes of one open file that uses the page cache.
#[derive(Default)]
pub(super) struct SerialFlushes {
    /// The error number of the first flush that failed.
    failure: Mutex<Option<i32>>,
}

impl SerialFlushes {
    pub(super) async fn run(
        &self,
        flush: impl AsyncFnOnce() -> Result<(), i32>,
    ) -> Result<(), i32> {
        let mut failure = self.failure.lock().await;
        if failure.is_none() {
            // If this future is dropped, its flush may consume an error that nobody sees.
            *failure = Some(libc::ECANCELED);
            *failure = flush().await.err();
        }
        failure.map_or(Ok(()), Err)
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use futures_channel::oneshot;
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_failure_also_fails_concurrent_and_later_flushes() {
        let (flushes, (fail, failed)) = (SerialFlushes::default(), oneshot::channel());
        assert_eq!(flushes.run(async || Ok(())).now_or_never(), Some(Ok(())));
        let mut first = Box::pin(flushes.run(async || Err(failed.await.unwrap())));
        let mut second = Box::pin(flushes.run(async || Ok(())));
        assert_eq!(((&mut first).now_or_never(), (&mut second).now_or_never()), (None, None));
        fail.send(libc::EIO).unwrap();
        assert_eq!(first.now_or_never(), Some(Err(libc::EIO)));
        assert_eq!(second.now_or_never(), Some(Err(libc::EIO)));
        assert_eq!(flushes.run(async || Ok(())).now_or_never(), Some(Err(libc::EIO)));
    }

    #[test]
    fn an_abandoned_flush_counts_as_failed() {
        let flushes = SerialFlushes::default();
        assert_eq!(flushes.run(pending).now_or_never(), None);
        assert_eq!(flushes.run(async || Ok(())).now_or_never(), Some(Err(libc::ECANCELED)));
    }
}
