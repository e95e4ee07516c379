//! A system call filter that forbids io_uring, as the default profiles of container engines do.

use anyhow::{Context, Result};
use seccompiler::{BpfProgram, SeccompAction, SeccompFilter};

/// The response to an io_uring call.
#[derive(Clone, Copy)]
pub enum Denial {
    /// Docker's and containerd's.
    PermissionError,
    /// systemd's default.
    Kill,
}

/// Applies for good to the calling thread, and to the threads and processes that it starts.
pub fn forbid_io_uring(denial: Denial) -> Result<()> {
    let calls = [libc::SYS_io_uring_setup, libc::SYS_io_uring_enter, libc::SYS_io_uring_register];
    let action = match denial {
        Denial::PermissionError => SeccompAction::Errno(libc::EPERM.cast_unsigned()),
        Denial::Kill => SeccompAction::KillProcess,
    };
    let rules = calls.map(|call| (call, Vec::new())).into();
    let architecture = std::env::consts::ARCH.try_into()?;
    let program: BpfProgram =
        SeccompFilter::new(rules, SeccompAction::Allow, action, architecture)?.try_into()?;
    seccompiler::apply_filter(&program).context("installing a seccomp filter")
}

/// Whether the calling thread may create a ring.
pub fn has_io_uring() -> bool {
    io_uring::IoUring::new(2).is_ok()
}
