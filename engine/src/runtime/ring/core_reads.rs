//! The reads that a core submits on its reactor's ring, where [`super::device_queue`] allows that.

use std::cell::RefCell;
use std::os::fd::RawFd;
use std::rc::{Rc, Weak};

use io_uring::opcode;
use io_uring::types::Fd;

use super::Ring;
use crate::runtime::reactor::Reactor;

pub(super) struct CoreReads {
    reactor: Rc<Reactor>,
    /// For each read in flight, its file and its slot there. The index identifies it to the reactor.
    pending: RefCell<Vec<(Weak<Ring>, u32)>>,
    free: RefCell<Vec<u32>>,
}

impl CoreReads {
    pub(super) fn new(reactor: Rc<Reactor>) -> Self {
        Self { reactor, pending: RefCell::default(), free: RefCell::default() }
    }

    /// Queues a read that fails with `EAGAIN` instead of waiting for anything but the device.
    ///
    /// # Safety
    /// `into` stays valid for `length` bytes, and `file` open, until the result was delivered.
    pub(super) unsafe fn queue(
        &self,
        slot: (Weak<Ring>, u32),
        (file, offset): (RawFd, u64),
        (into, length): (*mut u8, u32),
    ) {
        let mut pending = self.pending.borrow_mut();
        let number = self.free.borrow_mut().pop().unwrap_or_else(|| {
            pending.push((Weak::new(), 0));
            super::length_u32(pending.len() - 1)
        });
        pending[number as usize] = slot;
        let read = opcode::Read::new(Fd(file), into, length).offset(offset);
        // SAFETY: both have this function's contract.
        unsafe { self.reactor.queue_read(read.rw_flags(libc::RWF_NOWAIT).build(), number) };
    }

    /// Submits the queued reads, on a core that is too busy to poll its reactor.
    pub(super) fn submit(&self) {
        self.reactor.submit_reads();
    }

    /// Hands the results that the reactor has collected to their files.
    pub(super) fn deliver(&self) {
        while let Some((number, result)) = self.reactor.next_read() {
            let (ring, id) = std::mem::take(&mut self.pending.borrow_mut()[number as usize]);
            self.free.borrow_mut().push(number);
            let ring = ring.upgrade().expect("a ring with operations in flight keeps itself");
            ring.update(|table| table.take_core_result(id, result));
        }
    }

    /// Collects and delivers results on a core whose event loop has ended.
    pub(super) fn poll(&self) {
        self.reactor.poll(false);
        self.deliver();
    }
}
