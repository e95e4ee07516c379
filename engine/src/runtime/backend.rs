//! Chooses the kernel interface that this process uses for sockets and drives.

use std::fmt;
use std::sync::OnceLock;

use super::limits::{self, Refusal};

static SELECTED: OnceLock<Selection> = OnceLock::new();

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Backend {
    /// A ring for each core and for each drive.
    IoUring,
    /// epoll for each core, and blocking calls on the threads of each drive.
    Epoll,
}

impl fmt::Display for Backend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::IoUring => "io_uring",
            Self::Epoll => "epoll",
        })
    }
}

#[derive(Clone, Debug)]
pub struct Selection {
    pub backend: Backend,
    /// Why io_uring cannot be used, if that is the reason for epoll.
    pub fallback_cause: Option<Refusal>,
}

/// Selects the backend of this process: `forced`, or else io_uring if it works. Only the first call
/// decides. Forcing epoll makes no io_uring call, because a system call filter may kill the process
/// for one.
pub fn select(forced: Option<Backend>) -> &'static Selection {
    SELECTED.get_or_init(|| match forced {
        Some(backend) => Selection { backend, fallback_cause: None },
        None => match limits::check_io_uring_for_many_rings() {
            Ok(()) => Selection { backend: Backend::IoUring, fallback_cause: None },
            Err(cause) => Selection { backend: Backend::Epoll, fallback_cause: Some(cause) },
        },
    })
}

/// The backends that work on this machine.
#[cfg(test)]
pub(super) fn available() -> impl Iterator<Item = Backend> {
    limits::check_io_uring().ok().map(|()| Backend::IoUring).into_iter().chain([Backend::Epoll])
}
