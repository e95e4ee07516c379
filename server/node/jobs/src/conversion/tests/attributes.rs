//! Attributes that cannot be decoded or stored, restored copies, and the verification of a copy.

use std::time::Duration;

use basalt_engine::record::Fields;
use basalt_engine::seam::Clock;
use basalt_minio::testing::{Encryption, Put};
use basalt_minio::{Checksum, ChecksumKind, TierObject};
use basalt_sets::api::RestoreStatus;
use basalt_sets::format::minio_stub::MinioStub;
use basalt_store::minio::{Phase, check_version};
use basalt_store::testing::minio::{CUSTOMER_KEY, list_all, object_files, read};
use basalt_store::{Deletion, Error, VersionName};

use super::{PLAIN, TakenOver, VERSIONED, content, name, run};
use crate::Jobs;
use crate::tiering::sweep::Sweep;

impl TakenOver {
    /// What `basalt minio check` says about the key's current version.
    async fn check(&self, bucket: &str, key: &str) -> Result<(), String> {
        let deployment = self.store.minio().deployment().unwrap().clone();
        let found = deployment.lookup(bucket, key.as_bytes()).await.unwrap();
        check_version(&found.versions[0], deployment.keys())
    }

    async fn has_restored_copy(&self, key: &'static str) -> bool {
        let object = self.store.objects().object(PLAIN, &key.into(), None, false).await.unwrap();
        MinioStub::has_restored_copy(&object.record)
    }
}

#[test]
fn a_checksum_that_a_copy_inherited_under_another_key_is_ignored() {
    run(async |mut test| {
        let customer = Some(Encryption::Customer(CUSTOMER_KEY));
        let keys = [("plain", None), ("s3", Some(Encryption::S3)), ("customer", customer)];
        for (key, encryption) in keys {
            let inherited =
                Put::new("data").header("x-minio-internal-crc", " \0\x04\0of the source");
            test.minio.put(PLAIN, key, &Put { encryption, ..inherited });
            assert_eq!(test.check(PLAIN, key).await, Ok(()));
        }
        for is_converted in [false, true] {
            if is_converted {
                test.convert().await;
            }
            assert_eq!(list_all(&test.store, PLAIN, None, 9).await.unwrap().len(), 3);
            for (key, _) in keys {
                let (info, body) = read(&test.store, PLAIN, key, None).await.unwrap();
                assert_eq!((info.checksums, body), (vec![], "data".into()));
            }
        }
    });
}

#[test]
fn a_copy_of_an_object_with_one_part_keeps_the_checksum_of_that_part() {
    run(async |mut test| {
        // The CRC32 of "data".
        let of_data = 0xadf3_f363_u32.to_be_bytes().to_vec();
        let whole = Checksum::whole(ChecksumKind::Crc32, of_data.clone());
        let full = Checksum { parts: vec![of_data.clone()], ..whole };
        let composite = Checksum { is_composite: true, value: vec![1; 4], ..full.clone() };
        let of_two = Checksum { parts: vec![vec![2; 4]; 2], ..composite.clone() };
        let cases = [("full", full, 0), ("composite", composite, 1), ("two", of_two, 2)];
        for (key, checksum, _) in cases.clone() {
            test.minio.put(PLAIN, key, &Put { checksum: Some(checksum), ..Put::new("data") });
        }
        for is_converted in [false, true] {
            if is_converted {
                test.convert().await;
            }
            for (key, _, count) in &cases {
                let info = read(&test.store, PLAIN, key, None).await.unwrap().0;
                let of_part = info.only_part_checksums.first().map(|sum| &sum.value);
                assert_eq!((info.checksum_parts, info.checksums.len()), (*count, 1), "{key}");
                assert_eq!(of_part, (*count < 2).then_some(&of_data), "{key}");
            }
        }
    });
}

#[test]
fn an_unconvertible_attribute_is_reported_and_its_files_are_kept_and_served() {
    run(async |mut test| {
        let long = "x".repeat(70_000);
        let cases = [
            ("mode", "x-amz-object-lock-mode", "FOREVER", "retention mode"),
            ("date", "x-amz-object-lock-mode", "COMPLIANCE", "no valid date"),
            ("hold", "x-amz-object-lock-legal-hold", "MAYBE", "legal hold status"),
            ("tags", "x-amz-tagging", "a=%zz", "no tags"),
            ("long", "x-amz-meta-long", &long, "x-amz-meta-long"),
            ("colon", "x-amz-meta-a:b", "c", "x-amz-meta-a:b"),
        ];
        let mut versions = Vec::new();
        for (key, header, value, reason) in cases {
            let put = Put::new("data").header(header, value).header("x-minio-meta-kept", "1");
            versions.push(name(&test.minio.put(VERSIONED, key, &put.versioned())));
            assert!(test.check(VERSIONED, key).await.unwrap_err().contains(reason), "{key}");
        }
        for is_converted in [false, true] {
            if is_converted {
                assert_eq!(test.try_to_convert().await.phase, Phase::Converted);
            }
            for ((key, header, ..), version) in cases.into_iter().zip(versions.clone()) {
                let (info, body) = read(&test.store, VERSIONED, key, None).await.unwrap();
                assert_eq!(info.metadata, [("x-minio-meta-kept".to_owned(), "1".to_owned())]);
                assert_eq!(body, "data");
                if header.starts_with("x-amz-object-lock") {
                    let deletion = Deletion { version, ..Deletion::of(key.into()) };
                    let deleted = test.store.objects().delete(VERSIONED, &deletion).await;
                    assert!(matches!(deleted, Err(Error::Protected { .. })), "{key}");
                }
            }
        }
        assert_eq!((test.kept().await.len(), test.files("")), (cases.len(), 4 * cases.len()));
    });
}

#[test]
fn a_version_with_contradictory_sizes_does_not_affect_the_others_of_its_key() {
    run(async |mut test| {
        let customer = Some(Encryption::Customer(CUSTOMER_KEY));
        let damaged = Put { encryption: customer, stores_plaintext: true, ..Put::new("short") };
        let intact = name(&test.minio.put(VERSIONED, "key", &Put::new("intact").versioned()));
        let version = name(&test.minio.put(VERSIONED, "key", &damaged.clone().versioned()));
        test.minio.put(PLAIN, "alone", &damaged);
        assert!(test.check(VERSIONED, "key").await.unwrap_err().contains("do not match"));
        for is_converted in [false, true] {
            if is_converted {
                assert_eq!(test.try_to_convert().await.phase, Phase::Converted);
            }
            assert_eq!(read(&test.store, VERSIONED, "key", intact).await.unwrap().1, "intact");
            for (bucket, key) in [(VERSIONED, "key"), (PLAIN, "alone")] {
                assert_eq!(list_all(&test.store, bucket, None, 9).await.unwrap().len(), 1);
                assert!(read(&test.store, bucket, key, None).await.unwrap_err().is_of_minio_data());
            }
        }
        assert_eq!(test.kept().await, ["alone", "key"]);

        let deletion = Deletion { version, ..Deletion::of("key".into()) };
        test.store.objects().delete(VERSIONED, &deletion).await.unwrap();
        test.try_to_convert().await;
        assert_eq!(test.kept().await, ["alone"]);
        assert_eq!(read(&test.store, VERSIONED, "key", None).await.unwrap().1, "intact");
    });
}

#[test]
fn a_restored_copy_is_read_without_its_tier_and_freed_after_its_expiry() {
    run(async |mut test| {
        let expiry_ms = (test.store.runtime().wall().0 / 1000 + 3600) * 1000;
        let restored = basalt_minio::testing::restored_until(expiry_ms);
        let parts = Put::multipart((1..=17).map(|number| (number, content(500))).collect());
        let (mut on_tier, all) = (
            Vec::new(),
            [("inline", Put::new("small")), ("one", Put::new(content(9_000))), ("parts", parts)],
        );
        for (key, put) in all.clone() {
            let tier = TierObject { tier: "COLD".into(), name: key.into(), version: String::new() };
            let put = Put { tier: Some(tier), encryption: Some(Encryption::S3), ..put };
            let written = test.minio.put(PLAIN, key, &put.header("x-amz-restore", &restored));
            on_tier.push((key.to_owned(), written.stored));
        }
        let look = async |restore| {
            for (key, put) in &all {
                let (info, body) = read(&test.store, PLAIN, key, None).await.unwrap();
                assert!(body.iter().eq(put.parts.iter().flat_map(|(_, part)| part)));
                assert_eq!((info.restore, info.metadata), (restore, vec![]));
                assert_eq!(info.tier.as_deref(), Some("COLD"));
            }
        };
        look(Some(RestoreStatus::Restored { expiry_ms })).await;
        test.convert().await;
        look(Some(RestoreStatus::Restored { expiry_ms })).await;

        test.tier.borrow_mut().extend(on_tier);
        for is_expired in [false, true] {
            let mut sweep = Sweep::begin(&test.store.tiering(), "COLD").await.unwrap().unwrap();
            while !sweep.step().await.unwrap() {}
            for (key, _) in &all {
                assert_eq!(test.has_restored_copy(key).await, !is_expired);
            }
            test.store.runtime().sleep(Duration::from_secs(3600)).await;
        }
        look(None).await;
    });
}

#[test]
fn a_copy_whose_record_has_a_wrong_key_is_replaced_before_the_files_are_removed() {
    run(async |mut test| {
        let put = Put { encryption: Some(Encryption::S3), ..Put::new(content(9_000)) };
        test.minio.put(PLAIN, "key", &put);
        // Doubtful versions on all drives make conversion keep the files, so that it verifies the copy again.
        let strays = [[0, 1], [2, 3]].map(|positions| {
            let stray = Put { parity: Some(1), time_ns: Some(1), ..Put::new("a").versioned() };
            let stray = Put { positions: Some(positions.to_vec()), ..stray };
            (positions, test.minio.put(PLAIN, "key", &stray).id)
        });
        test.try_to_convert().await;

        let (objects, keyring) = (test.store.objects(), test.store.keyring());
        let object = objects.object(PLAIN, &"key".into(), None, false).await.unwrap();
        let wrong = keyring.wrap_converted([7; 32], None).await.unwrap();
        let plant = |fields: &mut Fields| {
            let mut stub = MinioStub::of(&fields.extension).unwrap();
            stub.converted.as_mut().unwrap().object_key = Some(wrong.clone());
            MinioStub::set(&mut fields.extension, Some(&stub));
        };
        let (at, operation) = ((PLAIN, &object.key), object.record.operation());
        objects.update_stored_version(at, VersionName::Null, operation, plant).await.unwrap();
        assert!(read(&test.store, PLAIN, "key", None).await.is_err());

        for (positions, id) in strays {
            for position in positions {
                test.minio.remove(basalt_minio::DriveId { set: 0, position }, PLAIN, "key", id);
            }
        }
        test.convert().await;
        assert!(read(&test.store, PLAIN, "key", None).await.unwrap().1 == content(9_000));
    });
}

#[test]
fn a_version_whose_get_fails_its_checksum_or_does_not_decode_keeps_its_files() {
    run(async |mut test| {
        // The CRC32 of "data".
        for (key, value) in [("right", 0xadf3_f363_u32), ("wrong", 0)] {
            let checksum = Some(Checksum::whole(ChecksumKind::Crc32, value.to_be_bytes().into()));
            test.minio.put(PLAIN, key, &Put { checksum, is_compressed: true, ..Put::new("data") });
        }
        let put = Put { encryption: Some(Encryption::S3), ..Put::new(content(9_000)) };
        test.minio.put(PLAIN, "swapped", &put);
        let mut paths = object_files(&test.drive(0)).into_iter();
        let part = paths.find(|path| path.ends_with(b"part.1")).unwrap();
        let shards = [0, 1, 2, 3].map(|drive| test.drive(drive).content(&part).unwrap());
        (0..4).for_each(|at| test.drive(at).write(&part, shards[usize::from(at ^ 1)].clone()));

        assert_eq!(test.try_to_convert().await.phase, Phase::Converted);
        assert_eq!(test.kept().await, ["swapped", "wrong"]);
        assert_eq!(
            ["right", "wrong", "swapped"].map(|key| test.files(&format!("plain/{key}"))),
            [0, 4, 8]
        );
    });
}
