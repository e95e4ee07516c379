//! The payloads that the downloads on a node have asked drives to keep, for the health checks.
//!
//! A drive forgets these requests when it restarts, and then frees a payload whose object is replaced.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use basalt_engine::record::Layout;

use super::PayloadIo;

/// The cores of a node share it through clones.
#[derive(Clone, Default)]
pub struct LongReads(Arc<Mutex<Downloads>>);

#[derive(Default)]
struct Downloads {
    next: u64,
    payloads: BTreeMap<u64, Arc<[Layout]>>,
}

/// Keeps a download's payloads in [`LongReads`] until it is dropped.
pub(super) struct LongRead(LongReads, u64);

impl LongReads {
    fn lock(&self) -> MutexGuard<'_, Downloads> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for LongRead {
    fn drop(&mut self) {
        self.0.lock().payloads.remove(&self.1);
    }
}

impl PayloadIo {
    /// Makes this core use the node's list.
    pub fn share_long_reads(&self, reads: LongReads) {
        self.state.long_reads.replace(reads);
    }

    pub(super) fn add_long_read(&self, payloads: Arc<[Layout]>) -> LongRead {
        let reads = self.state.long_reads.borrow().clone();
        let mut downloads = reads.lock();
        let number = downloads.next;
        downloads.next += 1;
        downloads.payloads.insert(number, payloads);
        drop(downloads);
        LongRead(reads, number)
    }

    /// The payloads of each download on this node.
    pub(crate) fn long_reads(&self) -> Vec<Arc<[Layout]>> {
        self.state.long_reads.borrow().lock().payloads.values().cloned().collect()
    }
}
