//! Decides which requests a node admits during a takeover, and counts the writes in flight so that
//! a revert can wait for them.

use std::sync::atomic::{AtomicU8, AtomicUsize, Ordering::SeqCst};

/// A node only moves down this list.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Admission {
    /// The import is not known to be complete.
    Nothing,
    /// All requests, while a revert is possible.
    Revertible,
    /// Conversion has started.
    Everything,
    /// The drives are being returned to MinIO.
    Reads,
}

/// Shared by the cores of a node.
#[derive(Default, Debug)]
pub struct Gate {
    admission: AtomicU8,
    writes: AtomicUsize,
}

/// An admitted write, until it is dropped.
pub struct WritePermit<'a>(Option<&'a Gate>);

impl Gate {
    pub fn admission(&self) -> Admission {
        use Admission::{Everything, Nothing, Reads, Revertible};
        [Nothing, Revertible, Everything, Reads][usize::from(self.admission.load(SeqCst))]
    }

    pub fn advance(&self, admission: Admission) {
        self.admission.fetch_max(admission as u8, SeqCst);
    }

    pub fn is_ready(&self) -> bool {
        matches!(self.admission(), Admission::Revertible | Admission::Everything)
    }

    pub fn admit_write(&self) -> Option<WritePermit<'_>> {
        if self.admission() == Admission::Everything {
            return Some(WritePermit(None));
        }
        // Counted first: a revert either sees the count, or this write sees the revert.
        self.writes.fetch_add(1, SeqCst);
        let permit = WritePermit(Some(self));
        self.is_ready().then_some(permit)
    }

    pub(super) fn writes_in_flight(&self) -> usize {
        self.writes.load(SeqCst)
    }
}

impl Drop for WritePermit<'_> {
    fn drop(&mut self) {
        if let Some(gate) = self.0 {
            gate.writes.fetch_sub(1, SeqCst);
        }
    }
}
