//! One ring operation: its parameters, its memory, and the handling of each completion.

use std::ffi::CString;
use std::task::Waker;

use super::call::Call;
use crate::buffer::{Buffer, SharedBuffer};
use crate::seam::WriteSync;
use crate::units::{BLOCK_BYTES, BlockIndex};

/// How often an operation that makes no progress is tried again.
const RETRIES_MAX: u32 = 1000;

/// What is asked of the kernel, with the memory it needs.
pub(in crate::runtime) enum Operation {
    Read {
        at: BlockIndex,
        buffer: Buffer,
    },
    Write {
        at: BlockIndex,
        buffer: SharedBuffer,
        sync: WriteSync,
    },
    /// fdatasync, or fsync with `metadata`.
    Sync {
        metadata: bool,
    },
    Allocate {
        from_bytes: u64,
        length_bytes: u64,
        /// The flags of fallocate.
        mode: i32,
    },
    Stat {
        path: CString,
        answer: Box<libc::statx>,
    },
}

/// An operation that ended: itself with its memory, and 0 or the error number.
pub(in crate::runtime) struct Finished {
    pub(in crate::runtime) operation: Operation,
    pub(in crate::runtime) result: Result<(), i32>,
}

impl Operation {
    pub(super) fn is_transfer(&self) -> bool {
        matches!(self, Self::Read { .. } | Self::Write { .. })
    }

    /// The call for what is left after `done_bytes`.
    fn call(&mut self, done_bytes: usize) -> Call {
        match self {
            Self::Read { at, buffer } => {
                let (offset, rest) =
                    (at.offset_bytes() + done_bytes as u64, &mut buffer[done_bytes..]);
                Call::Read { offset, into: rest.as_mut_ptr(), length: length_u32(rest.len()) }
            }
            Self::Write { at, buffer, sync } => {
                let (offset, rest) = (at.offset_bytes() + done_bytes as u64, &buffer[done_bytes..]);
                Call::Write {
                    offset,
                    from: rest.as_ptr(),
                    length: length_u32(rest.len()),
                    sync: *sync,
                }
            }
            Self::Sync { metadata } => Call::Sync { metadata: *metadata },
            Self::Allocate { from_bytes, length_bytes, mode } => {
                Call::Allocate { offset: *from_bytes, length: *length_bytes, mode: *mode }
            }
            Self::Stat { path, answer } => {
                Call::Stat { path: path.as_ptr(), answer: &raw mut **answer }
            }
        }
    }

    /// Bytes that have to be moved before the operation is complete.
    fn length_bytes(&self) -> usize {
        match self {
            Self::Read { buffer, .. } => buffer.len(),
            Self::Write { buffer, .. } => buffer.len(),
            Self::Sync { .. } | Self::Allocate { .. } | Self::Stat { .. } => 0,
        }
    }
}

pub(super) fn length_u32(length: usize) -> u32 {
    u32::try_from(length).expect("a buffer is shorter than 4 GiB")
}

/// An operation in the table.
pub(super) struct Slot {
    pub(super) operation: Operation,
    /// Operations are numbered as they begin.
    pub(super) number: u64,
    done_bytes: usize,
    retries: u32,
    pub(super) result: Option<Result<(), i32>>,
    pub(super) waker: Option<Waker>,
    pub(super) abandoned: bool,
}

pub(super) enum Step {
    Again,
    Ended(Result<(), i32>),
}

impl Slot {
    pub(super) fn new(operation: Operation, number: u64) -> Self {
        Self {
            operation,
            number,
            done_bytes: 0,
            retries: 0,
            result: None,
            waker: None,
            abandoned: false,
        }
    }

    pub(super) fn is_first_attempt(&self) -> bool {
        self.retries == 0
    }

    pub(super) fn length_bytes(&self) -> u32 {
        length_u32(self.operation.length_bytes())
    }

    /// The call for what is left to do.
    pub(super) fn call(&mut self) -> Call {
        self.operation.call(self.done_bytes)
    }

    /// What follows from the kernel's answer to the last submission.
    pub(super) fn step(&mut self, answer: i32) -> Step {
        let length_bytes = self.operation.length_bytes();
        if answer < 0 {
            let errno = -answer;
            let transient = errno == libc::EINTR || errno == libc::EAGAIN;
            return if transient { self.again_or(errno) } else { Step::Ended(Err(errno)) };
        }
        let moved = usize::try_from(answer).expect("not negative");
        if self.done_bytes + moved >= length_bytes {
            return Step::Ended(Ok(()));
        }
        let done_before = self.done_bytes;
        self.done_bytes = (self.done_bytes + moved) / BLOCK_BYTES * BLOCK_BYTES;
        if self.done_bytes > done_before {
            self.retries = 0;
        }
        // No progress at all is the end of the file or of the device: not what was asked for.
        self.again_or(libc::EIO)
    }

    fn again_or(&mut self, errno: i32) -> Step {
        self.retries += 1;
        if self.retries > RETRIES_MAX { Step::Ended(Err(errno)) } else { Step::Again }
    }
}
