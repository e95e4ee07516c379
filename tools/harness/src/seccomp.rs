//! A system call filter that forbids io_uring, as the default profiles of container engines do.

use anyhow::{Context, Result};
use io_uring::{IoUring, Probe, opcode};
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

/// Whether a server that the calling thread starts can use io_uring: it needs that of Linux 5.15, and
/// more than 64 KiB for its rings.
pub fn has_io_uring() -> bool {
    let mut operations = Probe::new();
    IoUring::new(1024).is_ok_and(|ring| ring.submitter().register_probe(&mut operations).is_ok())
        && operations.is_supported(opcode::MkDirAt::CODE)
}
