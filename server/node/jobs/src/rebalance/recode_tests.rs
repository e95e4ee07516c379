//! Codes versions again in place, on one set of four drives.

use basalt_engine::record::PAYLOADS_INLINE_MAX;
use basalt_engine::seam::Clock;
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{BlockCount, DriveIndex, SetIndex};
use basalt_store::testing::{free_orphans, settle_all};
use basalt_store::{BytesSource, ClassParity, NewUpload, ObjectInfo, PartName, Store, VersionName};
use bytes::Bytes;

use super::decommission_tests::{BUCKET, LENGTH, begin_upload, complete, get, put, run};
use crate::Jobs;

type Version = (Option<VersionName>, Bytes);

const KEY: Bytes = Bytes::from_static(b"key");

fn set_parity(store: &Store, parity: u8) {
    store.sets().set_parity(vec![ClassParity { standard: parity, reduced_redundancy: parity }]);
}

/// Versions with one payload, with several, and with a manifest.
async fn write_versions(store: &Store) -> Vec<Version> {
    let body = Bytes::from(vec![7; 150_000]);
    let mut versions = vec![(put(store, &KEY, body.clone()).await, body)];
    for parts in [2, PAYLOADS_INLINE_MAX + 1] {
        versions.push(
            complete(store, &begin_upload(store, &KEY, parts, NewUpload::default()).await).await,
        );
    }
    versions
}

/// Also checks that nothing which the versions need counts as an orphan.
async fn assert_shards(store: &Store, versions: &[Version], expected: (u8, u8)) {
    settle_all(store).await;
    free_orphans(&store.for_records()).await;
    for (version, bytes) in versions {
        assert!(get(store, &KEY, *version).await == *bytes);
        let object = store.objects().object(BUCKET, &KEY, *version, false).await.unwrap();
        for layout in store.payload_io().parts_payloads(&object.key, &object.record).await.unwrap()
        {
            assert_eq!((layout.data_shards, layout.parity_shards), expected, "{version:?}");
        }
    }
}

#[test]
fn versions_take_a_new_parity_and_stay_as_they_are_otherwise() {
    run(1, 1, LENGTH, async |store, _| {
        set_parity(&store, 1);
        let versions = write_versions(&store).await;
        assert_shards(&store, &versions, (3, 1)).await;
        set_parity(&store, 2);
        for (version, _) in &versions {
            let head = async || store.objects().head(BUCKET, &KEY, *version).await.unwrap();
            let before = head().await;
            assert_eq!(store.inspector().update_parity(BUCKET, &KEY, *version).await, Ok(true));
            assert_eq!(store.inspector().update_parity(BUCKET, &KEY, *version).await, Ok(false));
            let after = head().await;
            assert_eq!(ObjectInfo { operation: before.operation, ..after }, before);
        }
        assert_shards(&store, &versions, (2, 2)).await;
    });
}

#[test]
fn versions_from_an_outage_return_to_full_width_once_it_ends() {
    run(2, 1, LENGTH, async |store, _| {
        set_parity(&store, 1);
        store.test_mailbox().off.borrow_mut().push(DriveIndex(3));
        let (versions, rebalancer) =
            (write_versions(&store).await, store.for_records().rebalancer());
        assert_eq!(rebalancer.widen_some(SetIndex(0), None).await.unwrap().versions, 0);
        store.test_mailbox().off.borrow_mut().clear();
        store.runtime().sleep(std::time::Duration::from_secs(120)).await;
        assert_shards(&store, &versions, (2, 1)).await;

        store.sets().note_slow(SetIndex(0), DriveSet::one(DriveIndex(1)));
        let step = rebalancer.widen_some(SetIndex(0), None).await.unwrap();
        assert!(step.versions == 0 && !step.ends_pass(), "a slow drive is waited for: {step:?}");
        store.runtime().sleep(std::time::Duration::from_secs(120)).await;
        for (after, expected) in [(step.resume_after, 3), (None, 0)] {
            let step = rebalancer.widen_some(SetIndex(0), after).await.unwrap();
            assert_eq!((step.versions, step.ends_pass()), (expected, true));
        }
        assert_shards(&store, &versions, (3, 1)).await;
    });
}

#[test]
fn a_version_that_is_larger_than_the_free_space_takes_a_new_parity_in_steps() {
    const PART_BYTES: usize = 3_600_000;
    run(3, 1, BlockCount(1 << 14), async |store, _| {
        set_parity(&store, 2);
        let (uploads, mut parts, mut bytes) = (store.uploads(), Vec::new(), Vec::new());
        let id = uploads.create(BUCKET, &KEY, NewUpload::default()).await.unwrap();
        for number in 1..=20 {
            let body = Bytes::from(vec![number as u8; PART_BYTES]);
            bytes.extend_from_slice(&body);
            let mut body = BytesSource::new(body);
            let part =
                Box::pin(uploads.put_part(BUCKET, &KEY, &id, number, PART_BYTES as u64, &mut body))
                    .await;
            parts.push(PartName {
                number,
                etag: part.unwrap().etag.to_string(),
                checksums: Vec::new(),
            });
        }
        let (version, _) = complete(&store, &(KEY, id, parts)).await;
        let free = store.rebalancer().statuses(SetIndex(0)).await[0].free_bytes;
        assert!(
            3 * free < bytes.len() as u64,
            "a second copy fits into {free} bytes on each drive"
        );

        set_parity(&store, 1);
        assert_eq!(store.inspector().update_parity(BUCKET, &KEY, version).await, Ok(true));
        assert_shards(&store, &[(version, bytes.into())], (3, 1)).await;
    });
}
