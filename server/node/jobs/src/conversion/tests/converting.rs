//! When conversion removes files, and when it keeps them.

use std::time::Duration;

use basalt_engine::record::Etag;
use basalt_engine::seam::{Clock, Spawn, Storage};
use basalt_engine::units::DriveIndex;
use basalt_minio::DriveId;
use basalt_minio::testing::{Encryption, Health, Put};
use basalt_store::Error;
use basalt_store::minio::Phase;
use basalt_store::testing::drop_bucket_record;
use basalt_store::testing::minio::{list_all, object_files, put, read};
use futures_util::future::join;

use super::{PLAIN, TakenOver, VERSIONED, content, run, run_on};
use crate::{Jobs, SetConversion};

#[test]
fn no_file_is_removed_until_every_drive_has_the_copy() {
    run(async |mut test| {
        test.minio.put(VERSIONED, "key", &Put::new(content(50_000)));
        test.store.minio().start_conversion(None).await.unwrap();
        // The drive fails after the worker has found the set healthy.
        let (files, off) = (test.files(""), &test.store.test_mailbox().off);
        let set = basalt_engine::units::SetIndex(0);
        let mut worker = SetConversion::new(test.store.converter(), set).unwrap();
        while worker.free.is_empty() {
            worker.step().await.unwrap();
        }
        off.borrow_mut().push(DriveIndex(3));
        for _ in 0..2 {
            worker.step().await.unwrap();
        }
        assert!(test.store.minio().read_log(VERSIONED, b"key").await.unwrap().live().is_some());
        let status = test.try_to_convert().await;
        assert!(test.files("") == files && status.to_string().contains("offline"), "{status}");
        off.borrow_mut().clear();
        test.convert().await;
    });
}

#[test]
fn no_file_is_removed_until_the_copy_reads_back() {
    run(async |mut test| {
        test.minio.put(PLAIN, "key", &Put::new(content(50_000)));
        let (files, corrupt) = (test.files(""), &test.store.test_mailbox().has_corrupt_shards);
        corrupt.set(true);
        assert_eq!((test.try_to_convert().await.phase, test.files("")), (Phase::Converting, files));
        corrupt.set(false);
        test.convert().await;
    });
}

#[test]
fn an_interrupted_removal_is_finished() {
    for steps in 0..16 {
        run(async move |mut test| {
            for key in ["a", "b"] {
                test.minio.put(PLAIN, key, &Put::new(content(2_000)));
            }
            test.remover.steps_left.set(steps);
            test.store.minio().start_conversion(None).await.unwrap();
            let status = test.work(40, |status| status.converted_keys > 0).await;
            assert!(test.files("") > 0 && status.to_string().contains("interrupted"), "{status}");
            test.remover.steps_left.set(usize::MAX);
            test.convert().await;
            assert_eq!(read(&test.store, PLAIN, "b", None).await.unwrap().1, content(2_000));
        });
    }
}

#[test]
fn a_write_or_delete_during_the_copy_wins() {
    run(async |mut test| {
        let parts = Put::multipart((1..=4).map(|number| (number, content(10_000))).collect());
        test.minio.put(PLAIN, "deleted", &parts);
        test.minio.put(PLAIN, "overwritten", &parts);
        test.store.minio().start_conversion(Some(10_000)).await.unwrap();
        let client = async {
            test.store.runtime().sleep(Duration::from_secs(2)).await;
            test.delete(PLAIN, "deleted", None).await;
            test.store.runtime().sleep(Duration::from_secs(4)).await;
            put(&test.store, PLAIN, "overwritten", "new".into()).await.unwrap();
            assert_eq!(test.files(""), 40, "the bandwidth limit has delayed both copies");
        };
        join(client, test.work(40, |status| status.phase == Phase::Converted)).await;
        assert_eq!(test.files(""), 0);
        assert_eq!(read(&test.store, PLAIN, "deleted", None).await, Err(Error::NoSuchKey));
        assert_eq!(read(&test.store, PLAIN, "overwritten", None).await.unwrap().1, "new");
    });
}

#[test]
fn degraded_keys_go_first_and_a_pause_stops_the_others() {
    run(async |mut test| {
        test.minio.put(PLAIN, "healthy", &Put::new("a"));
        test.minio.put(
            VERSIONED,
            "degraded",
            &Put { positions: Some(vec![0, 1, 3]), ..Put::new("b") },
        );
        test.store.minio().start_conversion(None).await.unwrap();
        test.work(40, |status| status.converted_keys > 0).await;
        test.store.minio().pause_conversion().await.unwrap();
        test.work(20, |_| false).await;
        assert_eq!((test.files(PLAIN), test.files(VERSIONED)), (4, 0));
        assert!(matches!(test.store.minio().revert().await, Err(Error::Takeover(_))));
        test.convert().await;
    });
}

#[test]
fn a_key_counts_as_degraded_from_the_survey_until_it_is_converted() {
    run(async |mut test| {
        test.minio.put(PLAIN, "healthy", &Put::new("a"));
        let stale = Put { positions: Some(vec![0, 1, 3]), ..Put::new("b") };
        test.minio.put(VERSIONED, "degraded", &stale);
        test.work(20, |status| !status.is_counting).await;
        test.store.runtime().sleep(Duration::from_secs(13 * 3600)).await;
        test.work(1, |_| true).await;
        let status = test.store.converter().status().await.unwrap();
        assert_eq!(status.degraded_keys, 0, "the second survey has not reached the key");
        assert_eq!(degraded_keys(&test).await, Some(1));
        test.store.minio().start_conversion(None).await.unwrap();
        while degraded_keys(&test).await == Some(1) {
            test.work(1, |_| true).await;
        }
        assert_eq!((test.files(PLAIN), test.files(VERSIONED)), (4, 0));
        test.convert().await;
        assert_eq!(degraded_keys(&test).await, None);
    });
}

#[test]
fn a_drive_that_is_offline_during_the_survey_degrades_no_key_and_hides_none() {
    run(async |mut test| {
        test.minio.put(PLAIN, "key", &Put::new("a"));
        test.minio.put(PLAIN, "unhealed", &Put { positions: Some(vec![0, 1, 3]), ..Put::new("b") });
        test.readers.set_health(DriveId { set: 0, position: 1 }, Health::Offline);
        assert_eq!(test.work(20, |status| !status.is_counting).await.total_keys, 2);
        assert_eq!(degraded_keys(&test).await, Some(1));
    });
}

async fn degraded_keys(test: &TakenOver) -> Option<u64> {
    let keys = test.store.converter().unconverted(basalt_engine::units::SetIndex(0)).await;
    keys.unwrap().map(|keys| keys.degraded_keys)
}

#[test]
fn doubtful_keys_are_kept_and_stop_no_others() {
    run(async |mut test| {
        for key in ["garbled", "rotten", "sound", "swapped"] {
            test.minio.put(PLAIN, key, &Put::new(content(9_000)));
        }
        let half = Put { positions: Some(vec![2, 3]), parity: Some(1), ..Put::new("a") };
        test.minio.put(PLAIN, "minority", &half);
        let part = |key: &str| {
            let mut paths = object_files(&test.drive(0)).into_iter();
            paths
                .find(|path| {
                    path[PLAIN.len() + 1..].starts_with(key.as_bytes()) && path.ends_with(b"part.1")
                })
                .unwrap()
        };
        let shards = [0, 1, 2, 3].map(|drive| test.drive(drive).content(part("swapped")).unwrap());
        for drive in 0..4 {
            assert!(test.drive(drive).corrupt("plain/garbled/xl.meta", 40));
            assert!(test.drive(drive).corrupt(part("rotten"), 40));
            test.drive(drive).write(part("swapped"), shards[usize::from(drive ^ 1)].clone());
        }
        let files = test.files("") - test.files("plain/sound");
        let status = test.try_to_convert().await;
        assert_eq!((status.phase, test.files("")), (Phase::Converting, files));
        assert!(status.to_string().contains("plain/garbled"), "{status}");
        assert_eq!(test.kept().await, ["garbled", "minority", "rotten", "swapped"]);
        assert_eq!(list_all(&test.store, PLAIN, None, 9).await.unwrap().len(), 3);
        for key in ["garbled", "rotten"] {
            assert!(matches!(read(&test.store, PLAIN, key, None).await, Err(Error::Minio(_))));
        }

        (0..4).for_each(|drive| assert!(test.drive(drive).corrupt("plain/garbled/xl.meta", 40)));
        assert_eq!(test.try_to_convert().await.phase, Phase::Converted);
        assert_eq!(test.kept().await, ["minority", "rotten", "swapped"]);

        (2..4).for_each(|drive| assert!(test.drive(drive).remove_tree("plain/minority")));
        test.delete(PLAIN, "rotten", None).await;
        (0..4)
            .zip(shards)
            .for_each(|(drive, shard)| test.drive(drive).write(part("swapped"), shard));
        test.convert().await;
        for key in ["garbled", "sound", "swapped"] {
            assert!(
                read(&test.store, PLAIN, key, None).await.unwrap().1 == content(9_000),
                "{key}"
            );
        }
    });
}

#[test]
fn with_no_compat_a_random_etag_is_no_reason_to_keep_files_but_a_wrong_md5_is() {
    run(async |mut test| {
        test.store.minio().allow_random_etags(true);
        for (key, etag) in [("random", Etag::random(7).md5), ("wrong", [7; 16])] {
            test.minio.put(PLAIN, key, &Put { etag: Some(etag), ..Put::new(content(9_000)) });
        }
        let mirrored = Put { parity: Some(3), ..Put::new(content(9_000)) };
        test.minio.put(PLAIN, "mirrored", &Put { etag: Some(Etag::random(7).md5), ..mirrored });
        test.try_to_convert().await;
        assert_eq!(test.kept().await, ["mirrored", "wrong"]);
        assert!(read(&test.store, PLAIN, "random", None).await.unwrap().1 == content(9_000));
    });
}

#[test]
fn by_default_an_etag_that_looks_random_does_not_excuse_swapped_shards() {
    run(async |mut test| {
        let put = Put { etag: Some(Etag::random(7).md5), ..Put::new(content(9_000)) };
        test.minio.put(PLAIN, "swapped", &put);
        let mut paths = object_files(&test.drive(0)).into_iter();
        let part = paths.find(|path| path.ends_with(b"part.1")).unwrap();
        let shards = [0, 1, 2, 3].map(|drive| test.drive(drive).content(&part).unwrap());
        (0..4).for_each(|at| test.drive(at).write(&part, shards[usize::from(at ^ 1)].clone()));
        test.try_to_convert().await;
        assert_eq!(test.kept().await, ["swapped"]);
    });
}

#[test]
fn a_bucket_whose_record_is_missing_keeps_its_files() {
    run(async |mut test| {
        test.minio.put(PLAIN, "key", &Put::new("a"));
        test.minio.put(VERSIONED, "key", &Put::new("a"));
        drop_bucket_record(&test.store, PLAIN).await;
        let status = test.try_to_convert().await;
        assert_eq!(
            (status.phase, test.files(PLAIN), test.files(VERSIONED)),
            (Phase::Converting, 4, 0)
        );
    });
}

#[test]
#[ignore = "slow"]
fn conversion_reuses_the_space_that_it_frees() {
    run(async |mut test| {
        test.minio.put(PLAIN, "0", &Put::new(content(4 << 20)));
        for drive in (0..4).map(|position| test.drive(position)) {
            for path in object_files(&drive) {
                for key in 1..90 {
                    let copy =
                        [format!("plain/{key}").as_bytes(), &path["plain/0".len()..]].concat();
                    drive.write(copy, drive.content(&path).unwrap());
                }
            }
        }
        // Beyond its reserve, each drive has room for a tenth of its files.
        let space = || test.store.test_mailbox().drives[0].segment_space();
        let empty = space();
        for (position, disk) in (0..).zip(test.disks.clone()) {
            let (files, runtime) = (test.drive(position), test.store.runtime().clone());
            let drive = test.store.test_mailbox().drives[usize::from(position)].clone();
            let storage = disk.look(test.store.sim_runtime());
            let reserve = storage.geometry().length_max.bytes() - empty.empty_bytes;
            let total = (reserve + files.bytes_used() * 10 / 9) / 4096;
            test.store.runtime().spawn(async move {
                loop {
                    let used = storage.geometry().length.0 + files.bytes_used() / 4096;
                    disk.limit_free(Some(total.saturating_sub(used)));
                    drive.probe().await.unwrap();
                    runtime.sleep(Duration::from_millis(50)).await;
                }
            });
        }
        test.store.runtime().sleep(Duration::from_secs(15)).await;
        assert!(space().empty_bytes < test.drive(0).bytes_used() / 5, "{:?}", space());
        test.store.minio().start_conversion(None).await.unwrap();
        // Until the drives measure their capacity again, each deferred key takes a step.
        let status = test.work(5_000, |status| status.phase == Phase::Converted).await;
        assert_eq!((status.converted_keys, test.files("")), (90, 0), "{status}");
    });
}

#[test]
fn files_that_cannot_be_removed_stop_no_other_key() {
    run(async |mut test| {
        test.minio.put(PLAIN, "stuck", &Put::new(content(2_000)));
        test.minio.put(VERSIONED, "later", &Put::new("a"));
        test.remover.steps_left.set(6);
        assert_eq!(test.try_to_convert().await.converted_keys, 2);
        assert_eq!(test.kept().await, ["later", "stuck"]);
        test.remover.steps_left.set(usize::MAX);
        test.convert().await;
    });
}

#[test]
fn a_directory_that_a_removal_has_emptied_is_no_object() {
    run_on(basalt_minio::testing::plain_layout(), async |mut test| {
        test.minio.put(PLAIN, "a/b/key", &Put::new("a"));
        test.store.minio().start_conversion(None).await.unwrap();
        test.work(40, |status| status.converted_keys > 0).await;
        test.drive(0).create_dir("plain/a/b");
        assert_eq!(list_all(&test.store, PLAIN, None, 9).await.unwrap().len(), 1);
        test.convert().await;
        assert_eq!(read(&test.store, PLAIN, "a/b/", None).await, Err(Error::NoSuchKey));
    });
}

#[test]
fn compressed_and_encrypted_plain_files_are_converted() {
    run_on(basalt_minio::testing::plain_layout(), async |mut test| {
        let encodings =
            [("s2", None), ("s3", Some(Encryption::S3)), ("kms", Some(Encryption::Kms))];
        for (key, encryption) in encodings {
            let is_compressed = encryption.is_none();
            test.minio.put(
                PLAIN,
                key,
                &Put { is_compressed, encryption, ..Put::new(content(9_000)) },
            );
        }
        test.convert().await;
        for key in ["s2", "s3", "kms"] {
            assert_eq!(read(&test.store, PLAIN, key, None).await.unwrap().1, content(9_000));
        }
    });
}

#[test]
fn a_key_in_two_pools_is_counted_and_converted_once() {
    run_on(basalt_minio::testing::layout(&[(1, 4), (1, 4)]), async |mut test| {
        for pool in [0, 1, 0, 1] {
            test.minio.put(VERSIONED, "key", &Put { pool, ..Put::new(content(9_000)).versioned() });
        }
        test.store.minio().start_conversion(Some(9_000)).await.unwrap();
        let mut second =
            SetConversion::new(test.store.converter(), basalt_engine::units::SetIndex(1)).unwrap();
        let runtime = test.store.runtime().clone();
        test.store.runtime().spawn(async move {
            loop {
                runtime.sleep(second.step().await.unwrap().rest).await;
            }
        });
        let status =
            test.work(60, |status| status.kept_keys > 0 || status.phase == Phase::Converted).await;
        assert_eq!(status.to_string(), "finished: 1 of 1 keys, 35.2 KiB of 35.2 KiB");
    });
}
