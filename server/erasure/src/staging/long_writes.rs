//! The payloads of several windows that the cores of a node are writing, for the health checks.
//!
//! No record names such a payload yet, and only its writer knows which shards have gaps.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use basalt_engine::record::Layout;
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{PayloadId, SetIndex};
use basalt_net::redundancy::is_readable;
use futures_util::{StreamExt, stream};

use super::Stager;
use super::catch_up::unsealed_on;

const PAYLOADS_AT_ONCE: usize = 32;

/// Each payload with the drives whose shards have no gap. The cores of a node share it through clones.
#[derive(Clone, Default)]
pub struct LongWrites(Arc<Mutex<BTreeMap<PayloadId, (Layout, DriveSet)>>>);

/// Keeps a payload in [`LongWrites`] until it is dropped.
pub(super) struct LongWrite(LongWrites, PayloadId);

impl LongWrites {
    pub(super) fn add(&self, layout: &Layout, complete: DriveSet) -> LongWrite {
        self.lock().insert(layout.payload, (layout.clone(), complete));
        LongWrite(self.clone(), layout.payload)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<PayloadId, (Layout, DriveSet)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl LongWrite {
    pub(super) fn update(&self, complete: DriveSet) {
        self.0.lock().entry(self.1).and_modify(|(_, drives)| *drives = complete);
    }
}

impl Drop for LongWrite {
    fn drop(&mut self) {
        self.0.lock().remove(&self.1);
    }
}

impl Stager {
    /// Makes this core use the node's list.
    pub fn share_long_writes(&self, writes: LongWrites) {
        self.state.long_writes.replace(writes);
    }

    /// Whether a write in flight on this node would fail without the `stopping` drives of its set.
    pub async fn has_write_that_needs(&self, stopping: impl Fn(SetIndex) -> DriveSet) -> bool {
        self.has_write(|layout, complete| {
            !is_readable(layout, complete - stopping(SetIndex(layout.set)))
        })
        .await
    }

    /// Whether a write in flight on this node can lose another node only once the `returned` drives
    /// have caught up.
    pub async fn has_write_that_awaits(&self, returned: impl Fn(SetIndex) -> DriveSet) -> bool {
        self.has_write(|layout, complete| {
            let set = SetIndex(layout.set);
            let nodes = self.sets().failure_domains(set);
            !nodes.protect(layout, complete) && nodes.protect(layout, complete | returned(set))
        })
        .await
    }

    /// `test` gets each payload that is still readable, and the drives with its complete shards.
    async fn has_write(&self, test: impl Fn(&Layout, DriveSet) -> bool) -> bool {
        let writes = self.state.long_writes.borrow().clone();
        let layouts = Vec::from_iter(writes.lock().values().map(|(layout, _)| layout.clone()));
        let needs = async |layout: Layout| {
            // A writer that waits for its client does not know yet that a node has restarted. The
            // drives are asked first, because the writer reopens a shard only after it has noticed.
            let (holders, _) = unsealed_on(self, &layout, layout.drives()).await;
            let Some(&(_, complete)) = writes.lock().get(&layout.payload) else { return false };
            tracing::debug!(set = layout.set, ?complete, ?holders, "write in flight checked");
            is_readable(&layout, complete & holders) && test(&layout, complete & holders)
        };
        let verdicts = stream::iter(layouts).map(&needs).buffer_unordered(PAYLOADS_AT_ONCE);
        verdicts.any(std::future::ready).await
    }
}
