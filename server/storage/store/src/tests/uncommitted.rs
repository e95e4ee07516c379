//! A writer that resumes after a sweep has fenced it.

use std::time::Duration;

use basalt_engine::drive::READ_GRACE_PERIOD;
use basalt_engine::record::{Etag, Fields, Kind, PayloadForm, Record};
use basalt_engine::request::Orphan;
use basalt_engine::seam::Clock;
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{Key, Keyspace, OperationId, VersionId};
use basalt_sets::api::{Condition, StorageClass};
use basalt_sets::register::write::Write;
use basalt_sets::staging::stage::{self, BytesSource};
use bytes::Bytes;

use crate::membership::fence::MapRenewal;
use crate::testing::TestStore;
use crate::{Error, Result};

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
