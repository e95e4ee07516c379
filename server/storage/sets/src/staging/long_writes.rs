//! Tells the health checks which drives the long transfers of a node depend on.
//!
//! No record names the payload of an upload yet, and only its writer knows which shards have gaps. No record names
//! that of a download any more if its object was replaced. Healing therefore sees neither.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use basalt_engine::record::Layout;
use basalt_engine::request::{Reply, Request};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{PayloadId, SetIndex};
use basalt_net::redundancy::is_readable;
use futures_util::{StreamExt, stream};

use super::Stager;
use super::catch_up::{ask, unsealed_on};
use crate::sets::reachability::by_set;

const PAYLOADS_AT_ONCE: usize = 32;
const PAYLOADS_IN_REQUEST: usize = 10_000;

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

    /// Whether a transfer on this node would fail without the `stopping` drives of its set.
    pub async fn has_transfer_that_needs(&self, stopping: impl Fn(SetIndex) -> DriveSet) -> bool {
        self.has_transfer(|layout, complete| {
            !is_readable(layout, complete - stopping(SetIndex(layout.set)))
        })
        .await
    }

    /// Whether a transfer on this node can lose another node only once the `returned` drives
    /// have caught up.
    pub async fn has_transfer_that_awaits(&self, returned: impl Fn(SetIndex) -> DriveSet) -> bool {
        self.has_transfer(|layout, complete| {
            let set = SetIndex(layout.set);
            let nodes = self.sets().failure_domains(set);
            !nodes.protect(layout, complete) && nodes.protect(layout, complete | returned(set))
        })
        .await
    }

    /// `test` gets each payload that is still readable, and the drives with its complete shards.
    async fn has_transfer(&self, test: impl Fn(&Layout, DriveSet) -> bool) -> bool {
        let (has_read, has_write) =
            futures_util::join!(self.has_read(&test), self.has_write(&test));
        has_read || has_write
    }

    /// Also asks the drives again to keep the payloads, because a drive that has returned does not know them.
    async fn has_read(&self, test: impl Fn(&Layout, DriveSet) -> bool) -> bool {
        let reads = self.payload_io().long_reads();
        let payloads = reads.iter().flat_map(|it| it.iter()).map(|it| (it.payload, it));
        let mut suspects = Vec::new();
        for (set, layouts) in by_set(BTreeMap::from_iter(payloads).into_values().cloned()) {
            for layouts in layouts.chunks(PAYLOADS_IN_REQUEST) {
                let kept = layouts.iter().zip(self.keep_on_all(set, layouts).await);
                let kept =
                    kept.filter(|(it, holders)| is_readable(it, *holders) && test(it, *holders));
                suspects.extend(kept.map(|(layout, _)| layout.clone()));
            }
        }
        // Healing restores the shards of the others.
        let is_replaced =
            async |it: Layout| !unsealed_on(self, &it, it.drives()).await.0.is_empty();
        let verdicts = stream::iter(suspects).map(&is_replaced).buffer_unordered(PAYLOADS_AT_ONCE);
        verdicts.any(std::future::ready).await
    }

    /// Returns the drives that have a shard of each payload.
    async fn keep_on_all(&self, set: SetIndex, layouts: &[Layout]) -> Vec<DriveSet> {
        let mut holders = vec![DriveSet::EMPTY; layouts.len()];
        let request = Request::Keep { payloads: layouts.iter().map(|it| it.payload).collect() };
        let drives = DriveSet::all(self.sets().mailbox().drive_count(set));
        ask(self, (set, drives), request, |drive, reply| {
            let Reply::Holds(holds) = reply else { return };
            for ((layout, holders), _) in
                layouts.iter().zip(&mut holders).zip(holds).filter(|it| it.1)
            {
                *holders |= layout.drives() & DriveSet::one(drive);
            }
        })
        .await;
        holders
    }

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
