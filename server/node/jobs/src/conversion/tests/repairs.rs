//! Damaged files, and files that an operator repairs after the takeover.

use basalt_engine::request::SetMap;
use basalt_engine::units::SetIndex;
use basalt_minio::testing::{Health, Put, layout, plain_layout};
use basalt_minio::{DriveId, TierObject};
use basalt_sets::format::epoch;
use basalt_sets::warnings::Warning;
use basalt_store::Error;
use basalt_store::minio::Phase;
use basalt_store::minio::kept::Finding;
use basalt_store::testing::minio::{list_all, list_all_versions, object_files, put, read};
use basalt_store::testing::settle_all;

use super::{PLAIN, TakenOver, VERSIONED, content, name, run, run_on};
use crate::conversion::progress::Removing;
use crate::conversion::removal::hash;
use crate::{Jobs, Purge, SetConversion};

#[test]
fn a_version_that_was_restored_after_the_import_does_not_count_as_deleted() {
    for is_imported_by_client in [false, true] {
        run(async move |mut test| {
            let tier = Some(TierObject {
                tier: "COLD".into(),
                name: "only copy".into(),
                version: String::new(),
            });
            let version = Put { tier, ..Put::new("1").versioned() };
            let lost = test.minio.put(
                VERSIONED,
                "key",
                &Put { positions: Some(vec![0]), ..version.clone() },
            );
            test.tier.borrow_mut().insert("only copy".into(), lost.stored);
            test.minio.put(VERSIONED, "key", &Put::new("2").versioned());
            if is_imported_by_client {
                put(&test.store, VERSIONED, "key", "3".into()).await.unwrap();
            } else {
                test.try_to_convert().await;
            }
            test.minio.put(
                VERSIONED,
                "key",
                &Put { id: lost.id, time_ns: Some(lost.time_ns), ..version },
            );
            assert_eq!(test.try_to_convert().await.phase, Phase::Converted);
            assert_eq!(test.store.tiering().needs_tier("COLD").await, Ok(true));
            assert_eq!(
                (test.kept().await.len(), test.files(""), test.tier.borrow().len()),
                (1, 4, 1)
            );
        });
    }
}

#[test]
fn files_whose_metadata_was_repaired_after_the_import_are_kept() {
    run_on(plain_layout(), async |mut test| {
        test.minio.put(PLAIN, "key", &Put { is_compressed: true, ..Put::new(content(9_000)) });
        for _ in ["damage", "repair"] {
            assert!(test.drive(0).corrupt(".minio.sys/buckets/plain/key/fs.json", 0));
            test.try_to_convert().await;
            assert_eq!((test.kept().await.len(), test.files("")), (1, 1));
        }
    });
}

#[test]
fn a_path_that_is_longer_than_any_key_is_kept() {
    run_on(plain_layout(), async |mut test| {
        test.drive(0).write(format!("plain/{}", vec!["x".repeat(200); 15].join("/")), "a");
        test.minio.put(PLAIN, "z", &Put::new("a"));
        assert_eq!(list_all(&test.store, PLAIN, None, 1).await.unwrap().len(), 1);
        assert_eq!(test.try_to_convert().await.phase, Phase::Converted);
        assert_eq!((test.kept().await.len(), test.files("")), (1, 1));
    });
}

#[test]
fn an_unreadable_directory_in_one_of_several_pools_is_not_skipped() {
    run_on(layout(&[(1, 4), (1, 4)]), async |mut test| {
        test.minio.put(PLAIN, "folder/key", &Put::new("a"));
        (0..4).for_each(|drive| test.drive(drive).fail_reads(Some(b"plain/folder/")));
        let status = test.try_to_convert().await;
        assert!(
            status.converted_keys == 0 && status.to_string().contains("plain/folder"),
            "{status}"
        );
    });
}

#[test]
fn a_bucket_with_an_unreadable_key_is_not_empty() {
    run(async |mut test| {
        test.minio.put(PLAIN, "key", &Put::new("a"));
        (0..4).for_each(|drive| assert!(test.drive(drive).corrupt("plain/key/xl.meta", 40)));
        assert_eq!(test.store.buckets().delete(PLAIN).await, Err(Error::BucketNotEmpty));
    });
}

#[test]
fn a_corrupt_object_that_is_deleted_and_purged_is_no_longer_kept() {
    run(async |mut test| {
        test.minio.put(PLAIN, "key", &Put::new(content(9_000)));
        let part = object_files(&test.drive(0))
            .into_iter()
            .find(|path| path.ends_with(b"part.1"))
            .unwrap();
        (0..4).for_each(|drive| assert!(test.drive(drive).corrupt(&part, 40)));
        assert_eq!(test.try_to_convert().await.kept_keys, 1);
        test.delete(PLAIN, "key", None).await;
        assert!(!is_purged(&test).await, "only the tombstone proves the delete");
        test.convert().await;
        assert!(is_purged(&test).await);
    });
}

/// Runs the purge, and returns whether the log of `key` is gone.
async fn is_purged(test: &TakenOver) -> bool {
    settle_all(&test.store).await;
    let mut purge = Purge::new(&test.store.purger(), SetIndex(0));
    for _ in 0..4 {
        purge.round().await.unwrap();
    }
    test.store.minio().read_log(PLAIN, b"key").await.unwrap().head().is_none()
}

/// Converts `key`, and gives it files and a finding again after `lose_copy`.
fn assert_files_stay(finding: Finding, lose_copy: impl AsyncFnOnce(&TakenOver) + 'static) {
    run(async move |mut test| {
        test.minio.put(PLAIN, "key", &Put::new(content(9_000)));
        test.convert().await;
        test.delete(PLAIN, "key", None).await;
        lose_copy(&test).await;
        test.minio.put(PLAIN, "key", &Put::new(content(9_000)));
        let files = test.files("");
        test.store.minio().keep((PLAIN, b"key"), &Error::Busy, finding).await.unwrap();
        test.try_to_convert().await;
        assert_eq!((test.kept().await.len(), test.files("")), (1, files));
        let warnings = test.store.sets().warnings();
        assert_eq!(warnings.count(Warning::KeptData), 1);
        (0..4).for_each(|drive| _ = test.drive(drive).remove_tree("plain/key"));
        test.convert().await;
        assert_eq!(warnings.count(Warning::KeptData), 0);
    });
}

#[test]
fn doubtful_files_stay_if_their_key_has_no_log() {
    assert_files_stay(Finding::DoubtfulData, async |test| assert!(is_purged(test).await));
}

#[test]
fn unremovable_files_stay_if_their_key_has_no_log() {
    assert_files_stay(Finding::Unremovable, async |test| assert!(is_purged(test).await));
}

#[test]
fn files_stay_if_their_version_may_have_been_lost_with_its_set() {
    for finding in [Finding::DoubtfulData, Finding::Unremovable] {
        assert_files_stay(finding, async |test| replace_set(test));
    }
}

/// Gives the set the epoch of one that has replaced a lost set.
fn replace_set(test: &TakenOver) {
    let (set, sets) = (SetIndex(0), test.store.sets());
    let epoch = epoch::with_records(epoch::of_replacement(3));
    let map = SetMap { epoch, ..sets.map(set) };
    sets.learn_map(set, map);
}

#[test]
fn an_interrupted_removal_converts_a_key_again_whose_copy_is_gone() {
    run(async |mut test| {
        test.minio.put(PLAIN, "key", &Put::new(content(9_000)));
        test.store.minio().start_conversion(None).await.unwrap();
        let mut progress = test.store.converter().progress(SetIndex(0)).await.unwrap();
        progress.bucket = PLAIN.to_owned();
        progress.removing = Some(Removing { after: None, hashes: vec![hash(b"key")] });
        let worker = SetConversion::new(test.store.converter(), SetIndex(0)).unwrap();
        worker.resume_removal(&mut progress).await.unwrap();
        assert!(read(&test.store, PLAIN, "key", None).await.unwrap().1 == content(9_000));
        assert_eq!(test.files(""), 0);
    });
}

#[test]
fn a_drive_that_missed_writes_and_deletes_keeps_no_file() {
    run(async |mut test| {
        let on = |positions: &[u8], length| Put {
            positions: Some(positions.to_vec()),
            ..Put::new(content(length))
        };
        let (stale, others) = (&[3][..], &[0, 1, 2][..]);
        test.minio.put(PLAIN, "deleted", &on(stale, 9_000));
        test.minio.put(PLAIN, "folder/", &on(stale, 0));
        test.minio.put(PLAIN, "new", &on(others, 9_001));
        test.minio.put(PLAIN, "overwritten", &Put::new(content(9_000)));
        test.minio.put(PLAIN, "overwritten", &on(others, 9_001));
        for key in ["changed", "pruned"] {
            test.minio.put(VERSIONED, key, &on(stale, 9_000).versioned());
            test.minio.put(VERSIONED, key, &Put::new(content(9_001)).versioned());
            test.minio.put(VERSIONED, key, &Put { positions: Some(vec![3]), ..Put::marker() });
        }
        let newest = test.minio.put(VERSIONED, "changed", &Put::new("a").versioned());
        test.delete(VERSIONED, "changed", name(&newest)).await;
        test.convert().await;
        assert_eq!(list_all(&test.store, PLAIN, None, 9).await.unwrap().len(), 2);
        assert_eq!(list_all_versions(&test.store, VERSIONED, 9).await.unwrap().len(), 2);
        for (bucket, key) in
            [(PLAIN, "new"), (PLAIN, "overwritten"), (VERSIONED, "changed"), (VERSIONED, "pruned")]
        {
            assert!(read(&test.store, bucket, key, None).await.unwrap().1 == content(9_001));
        }
    });
}

#[test]
fn a_doubtful_version_keeps_files_only_on_the_drives_that_have_it() {
    run(async |mut test| {
        let half = Put { positions: Some(vec![0, 1]), parity: Some(1), ..Put::new(content(9_000)) };
        test.minio.put(VERSIONED, "key", &half.versioned());
        test.minio.put(VERSIONED, "key", &Put::new(content(9_001)).versioned());
        for _ in ["conversion", "retry"] {
            assert_eq!(test.try_to_convert().await.kept_keys, 1);
            assert_eq!([0, 1, 2, 3].map(|at| object_files(&test.drive(at)).len()), [3, 3, 0, 0]);
        }
        (0..2).for_each(|drive| assert!(test.drive(drive).remove_tree("versioned/key")));
        test.convert().await;
        assert!(read(&test.store, VERSIONED, "key", None).await.unwrap().1 == content(9_001));
    });
}

/// Affects only MinIO's files. Basalt's records stay writable, as they do in another pool.
fn set_half(test: &TakenOver, health: Health) {
    (0..2).for_each(|position| test.readers.set_health(DriveId { set: 0, position }, health));
}

#[test]
fn a_key_on_the_offline_half_of_a_set_keeps_its_bucket() {
    run(async |mut test| {
        test.minio.put(PLAIN, "key", &Put { positions: Some(vec![0, 1]), ..Put::new("data") });
        set_half(&test, Health::Offline);
        let refused = test.store.buckets().delete(PLAIN).await;
        assert!(matches!(refused, Err(Error::Minio(basalt_minio::Error::Unavailable(_)))));
        set_half(&test, Health::Online);
        test.convert().await;
        assert_eq!(read(&test.store, PLAIN, "key", None).await.unwrap().1, "data");
    });
}

#[test]
fn conversion_waits_for_a_key_on_the_offline_half_of_a_set() {
    run(async |mut test| {
        test.minio.put(PLAIN, "key", &Put { positions: Some(vec![0, 1]), ..Put::new("data") });
        set_half(&test, Health::Offline);
        assert_ne!(test.try_to_convert().await.phase, Phase::Converted);
        set_half(&test, Health::Online);
        test.convert().await;
        assert_eq!(read(&test.store, PLAIN, "key", None).await.unwrap().1, "data");
    });
}

#[test]
fn a_version_on_the_offline_half_of_a_set_survives_a_change_of_its_key() {
    run(async |mut test| {
        let half = Put { positions: Some(vec![0, 1]), ..Put::new("old").versioned() };
        let old = name(&test.minio.put(VERSIONED, "key", &half));
        test.minio.put(VERSIONED, "other", &Put::new("other"));
        set_half(&test, Health::Offline);
        assert_eq!(read(&test.store, VERSIONED, "other", None).await.unwrap().1, "other");
        let refused = put(&test.store, VERSIONED, "key", "new".into()).await;
        set_half(&test, Health::Online);
        put(&test.store, VERSIONED, "key", "new".into()).await.unwrap();
        test.convert().await;
        assert_eq!(read(&test.store, VERSIONED, "key", old).await.unwrap().1, "old");
        assert!(matches!(refused, Err(Error::Minio(basalt_minio::Error::Unavailable(_)))));
    });
}

#[test]
fn a_kept_key_is_counted_once_when_it_is_converted() {
    run(async |mut test| {
        test.minio.put(PLAIN, "key", &Put::new(content(9_000)));
        let mut paths = object_files(&test.drive(0)).into_iter();
        let part = paths.find(|path| path.ends_with(b"part.1")).unwrap();
        for _ in ["damage", "repair"] {
            (0..4).for_each(|drive| assert!(test.drive(drive).corrupt(&part, 40)));
            test.remover.steps_left.set(1);
            assert_eq!(test.try_to_convert().await.kept_keys, 1);
        }
        test.remover.steps_left.set(usize::MAX);
        test.convert().await;
        let status = test.store.converter().status().await.unwrap();
        assert_eq!((status.converted_keys, status.converted_bytes), (1, 9_000), "{status}");
    });
}
