//! Protects a staged payload until its record is decided. Until then only its writer knows that it
//! is needed.
//!
//! Drives report such a payload as an orphan, and it is eventually freed. But the writer may only
//! be stalled. It would then decide a record whose payload is gone, hiding the previous version.
//! Two rules prevent this:
//!
//! - Orphan collection first renews the set's map. A record proposed earlier is then either
//!   rejected or reported by some drive.
//! - If the map has changed since before staging, the writer proposes only after enough drives
//!   confirm that they hold the payload and will keep it for now.

use basalt_engine::record::Layout;
use basalt_engine::units::{Epoch, Key, SetIndex};

use super::ErasureSets;
use crate::error::{Error, Result};

/// The staged payloads of a write whose record is undecided.
pub(crate) struct UncommittedPayloads {
    layouts: Vec<Layout>,
    /// Under this map it is there.
    epoch: Option<Epoch>,
    /// The overflow record that keeps the payload, if that is on another set.
    overflow: Option<(SetIndex, Key)>,
}

impl UncommittedPayloads {
    /// Payload that was staged after the map of `epoch` was seen.
    pub(crate) fn new(layouts: Vec<Layout>, epoch: Option<Epoch>) -> Self {
        Self { layouts, epoch, overflow: None }
    }

    pub(crate) fn kept_by(self, overflow: Option<(SetIndex, Key)>) -> Self {
        Self { overflow, ..self }
    }

    /// The overflow record that has to be read before a proposal under the map of `epoch`.
    pub(crate) fn overflow_to_check(&self, epoch: Epoch) -> Option<&(SetIndex, Key)> {
        self.overflow.as_ref().filter(|_| self.epoch != Some(epoch))
    }

    pub(crate) fn nothing() -> Self {
        Self::new(Vec::new(), None)
    }
}

impl ErasureSets {
    /// To be called before a record is proposed that names the payload, under the map of `epoch`.
    pub(crate) async fn claim(
        &self,
        set: SetIndex,
        uncommitted: &mut UncommittedPayloads,
        epoch: Epoch,
    ) -> Result<()> {
        if uncommitted.epoch == Some(epoch) || uncommitted.layouts.is_empty() {
            return Ok(());
        }
        if !self.keep_to_acknowledge(uncommitted.layouts.iter().cloned()).await {
            let action = "keep the uploaded data until it is committed (upload it again)";
            return Err(Error::Unavailable { set, action, short_by: 1 });
        }
        uncommitted.epoch = Some(epoch);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use basalt_engine::drive::READ_GRACE_PERIOD;
    use basalt_engine::record::{Etag, Fields, Kind, PayloadForm, Record};
    use basalt_engine::request::Orphan;
    use basalt_engine::seam::Clock;
    use basalt_engine::subset::DriveSet;
    use basalt_engine::units::{Keyspace, OperationId, VersionId};
    use bytes::Bytes;

    use super::*;
    use crate::api::{Condition, StorageClass};
    use crate::membership::fence::MapRenewal;
    use crate::register::write::Write;
    use crate::staging::stage::{self, BytesSource};
    use crate::testing::TestStore;

    const BYTES: usize = 100_000;
    const OPERATION: OperationId = OperationId(7);

    /// Resumes a writer that was paused before it proposed. Meanwhile a sweep fenced it and, after
    /// `delay`, tried to free its shards. Returns the write's result and whether the key has a version.
    fn write_late(delay: Option<Duration>) -> (Result<()>, bool) {
        let world = TestStore::new(1, 1_700_000_000_000);
        let store = world.store.for_records();
        world.simulation.block_on(&world.runtime, async move {
            let bucket = store.buckets().create("bucket").await.expect("all is well").incarnation;
            let place = store.registers().place("bucket", b"key");
            let (set, key) = (place.set, Key::new(Keyspace::Objects, bucket, b"key"));
            let before = store.registers().read_key(set, &key).await.expect("all is well");
            let layout = store.stager().layout(
                OPERATION,
                place,
                StorageClass::Standard,
                crate::Content::uncompressed(BYTES as u64, 0),
                &before,
            );
            let layout = layout.expect("all drives are there").expect("it is not empty");
            let mut body = BytesSource::new(Bytes::from(vec![1; BYTES]));
            let staged =
                stage::stage(&store.stager(), &key, OPERATION, layout.clone(), &mut body).await;
            let staged = staged.expect("all is well");

            let deadline = store
                .membership()
                .fence_writers(set, &mut MapRenewal::default())
                .await
                .expect("all is well");
            if let Some(delay) = delay {
                store.runtime().sleep(delay).await;
                let orphan = Orphan {
                    payload: layout.payload,
                    key: key.clone(),
                    operation: OPERATION,
                    predates_restart: false,
                    idle: Duration::ZERO,
                    sealed: true,
                };
                let drives: Vec<_> = DriveSet::all(4).iter().collect();
                let freed = store.repair().free_orphan(set, &drives, &orphan, deadline).await;
                assert_eq!(freed, Ok(if delay.is_zero() { 4 } else { 0 }));
            }

            let record = Record::encode(&Fields {
                operation: OPERATION,
                version: VersionId(OPERATION.0),
                kind: Kind::Data,
                class: StorageClass::Standard as u8,
                incarnation: bucket,
                lineage: None,
                modified_ms: 1,
                size: BYTES as u64,
                etag: Etag { md5: staged.sums.md5, parts: 0 },
                form: PayloadForm::Inline,
                payloads: vec![layout],
                checksums: Bytes::new(),
                metadata: Bytes::new(),
                extension: Default::default(),
            });
            let write = Write::staged(key.clone(), record, Condition::None, &before, staged.copy);
            let written = store.registers().write_key(set, write).await;
            let read = store.registers().read_key(set, &key).await.expect("it is decided");
            (written, read.live().is_some())
        })
    }

    #[test]
    fn no_record_is_decided_for_payload_that_was_freed() {
        assert_eq!(write_late(None), (Ok(()), true));
        let (written, has_version) = write_late(Some(Duration::ZERO));
        assert!(matches!(written, Err(Error::Unavailable { .. })), "{written:?}");
        assert!(!has_version);
    }

    #[test]
    fn a_sweep_that_outlasts_its_fence_frees_nothing() {
        assert_eq!(write_late(Some(READ_GRACE_PERIOD)), (Ok(()), true));
    }
}
