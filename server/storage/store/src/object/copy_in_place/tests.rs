//! Tests copies in place against other writes, and the lifetime of the payloads that they reuse.

use basalt_engine::drive::READ_GRACE_PERIOD;
use basalt_engine::subset::DriveSet;
use basalt_engine::units::SetIndex;
use basalt_sets::api::{CompletionClaims, Condition, Deletion, NewUpload, PartName, StorageClass};
use bytes::Bytes;

use super::*;
use crate::testing::{DRIVES, TestStore, WALL_START_MS, free_orphans, settle_all, stored};
use crate::{BytesSource, Store};

const BUCKET: &str = "bucket";
const KEY: Bytes = Bytes::from_static(b"key");

fn run(test: impl AsyncFnOnce(Store) + 'static) {
    let world = TestStore::with_parts(1, WALL_START_MS, 1).upgraded();
    let store = world.store.for_records();
    world.simulation.block_on(&world.runtime, async move {
        store.buckets().create(BUCKET).await.unwrap();
        test(store).await;
    });
}

fn put_of(size: usize, colour: &str) -> Put {
    Put {
        bucket: BUCKET.to_owned(),
        key: KEY,
        size: size as u64,
        class: StorageClass::Standard,
        metadata: vec![("x-amz-meta-colour".to_owned(), colour.to_owned())],
        tags: Vec::new(),
        condition: Condition::None,
    }
}

async fn head(store: &Store) -> ObjectInfo {
    store.objects().head(BUCKET, &KEY, None).await.unwrap()
}

async fn write(store: &Store, data: Vec<u8>) {
    let put = put_of(data.len(), "blue");
    store.objects().put(put, &mut BytesSource::new(data.into())).await.unwrap();
}

async fn write_in_parts(store: &Store, data: &[u8], count: usize) {
    let (uploads, mut parts) = (store.uploads(), Vec::new());
    let id = uploads.create(BUCKET, &KEY, NewUpload::default()).await.unwrap();
    for (part, number) in data.chunks(data.len() / count).zip(1..) {
        let (size, mut body) = (part.len() as u64, BytesSource::new(part.to_vec().into()));
        let written = uploads.put_part(BUCKET, &KEY, &id, number, size, &mut body).await.unwrap();
        parts.push(PartName { number, etag: written.etag.to_string(), checksums: Vec::new() });
    }
    let claims = CompletionClaims::default();
    uploads.complete(BUCKET, &KEY, &id, &parts, Condition::None, &claims).await.unwrap();
}

/// Frees every payload that nothing needs, and returns how many shards are left.
async fn collect_garbage(store: &Store) -> usize {
    store.runtime().sleep(2 * READ_GRACE_PERIOD).await;
    settle_all(store).await;
    let all = DriveSet::all(DRIVES.into());
    store.registers().release_relocated(SetIndex(0), all, None).await.unwrap();
    free_orphans(store).await;
    store.test_mailbox().drives.iter().map(|drive| drive.payload_count()).sum()
}

#[test]
fn reused_payloads_live_exactly_as_long_as_the_object() {
    // Empty, stored with the record, in shards, in listed parts, and in parts with a manifest.
    for (size, parts) in [(0, 0), (100, 0), (200_000, 0), (30_000, 3), (170_000, 17)] {
        run(async move |store| {
            let data: Vec<u8> = (0..size).map(|at| (at % 251) as u8).collect();
            match parts {
                0 => write(&store, data.clone()).await,
                _ => write_in_parts(&store, &data, parts).await,
            }
            let shards = collect_garbage(&store).await;
            let objects = store.objects();
            let (source, listed) = objects.head_with_parts(BUCKET, &KEY, None).await.unwrap();
            let put = put_of(size, "red");
            let copied = objects.copy_in_place(&source, &put).await;
            assert!(matches!(copied, Ok(InPlaceCopy::Written(_))), "{copied:?}");

            assert_eq!(collect_garbage(&store).await, shards);
            assert!(stored(&store, BUCKET, &KEY).await == data, "{size} bytes");
            let (copy, kept) = objects.head_with_parts(BUCKET, &KEY, None).await.unwrap();
            assert!(copy.modified_ms > source.modified_ms);
            let (operation, modified_ms) = (copy.operation, copy.modified_ms);
            let expected = ObjectInfo { operation, modified_ms, metadata: put.metadata, ..source };
            assert_eq!((copy, kept), (expected, listed));

            objects.delete(BUCKET, &Deletion::of(KEY)).await.unwrap();
            assert_eq!(collect_garbage(&store).await, 0, "{size} bytes");
        });
    }
}

#[test]
fn a_source_that_was_overwritten_or_deleted_does_not_return() {
    run(async |store| {
        let (objects, put) = (store.objects(), put_of(100_000, "red"));
        write(&store, vec![1; 100_000]).await;
        let source = head(&store).await;
        // The same ETag, but other payloads.
        write(&store, vec![1; 100_000]).await;
        let newer = head(&store).await;
        let copied = objects.copy_in_place(&source, &put).await;
        assert!(matches!(copied, Ok(InPlaceCopy::SourceChanged)), "{copied:?}");
        assert_eq!(head(&store).await, newer);

        objects.delete(BUCKET, &Deletion::of(KEY)).await.unwrap();
        let copied = objects.copy_in_place(&newer, &put).await;
        assert!(matches!(copied, Ok(InPlaceCopy::SourceChanged)), "{copied:?}");
        assert_eq!(objects.head(BUCKET, &KEY, None).await, Err(Error::NoSuchKey));
    });
}

#[test]
fn another_class_or_a_new_version_needs_its_own_payloads() {
    run(async |store| {
        write(&store, vec![1; 100_000]).await;
        let (source, put) = (head(&store).await, put_of(100_000, "red"));
        let reduced = Put { class: StorageClass::ReducedRedundancy, ..put.clone() };
        let copied = store.objects().copy_in_place(&source, &reduced).await;
        assert!(matches!(copied, Ok(InPlaceCopy::NeedsRewrite)), "{copied:?}");
        store
            .buckets()
            .set_versioning(BUCKET, Versioning::Enabled, Default::default())
            .await
            .unwrap();
        let copied = store.objects().copy_in_place(&source, &put).await;
        assert!(matches!(copied, Ok(InPlaceCopy::NeedsRewrite)), "{copied:?}");
    });
}
