//! What clients see of MinIO's versions, before and after conversion.

use std::time::Duration;

use basalt_engine::seam::Clock;
use basalt_engine::units::{OperationId, SetIndex};
use basalt_minio::testing::{Encryption, Put};
use basalt_minio::{RetentionMode, TierObject};
use basalt_sets::rules::lifecycle::{
    Expiration, NoncurrentExpiry, Rule, Rules, Transition, TransitionTime,
};
use basalt_store::testing::minio::{CUSTOMER_KEY, list_all, list_all_versions, put, read, rest_of};
use basalt_store::testing::settle_all;
use basalt_store::{
    Body, BytesSource, Condition, CustomerKey, Deletion, Error, ObjectInfo, PartName,
    RequestedEncryption, Span, Store,
};
use bytes::Bytes;

use super::{PLAIN, VERSIONED, content, name, run};
use crate::{ChangeKind, Jobs};
use crate::{LifecyclePass, Purge};

async fn apply_lifecycle(store: &Store) {
    let mut pass =
        LifecyclePass::begin(&store.for_records().lifecycle(), PLAIN).await.unwrap().unwrap();
    while !Box::pin(pass.step(&async |_, _| {})).await.unwrap().is_last {}
}

#[test]
fn every_kind_of_version_looks_the_same_in_files_imported_and_converted() {
    run(async |mut test| {
        let parts = |count| {
            Put::multipart(
                (1..=count).map(|number| (3 * number, content(9_000 + number as usize))).collect(),
            )
        };
        let mut versions = Vec::new();
        for shape in [
            Put::new(""),
            Put::new("small"),
            Put::new(content(200_000)),
            parts(1),
            parts(3),
            parts(17),
        ] {
            for encryption in
                [None, Some(Encryption::Kms), Some(Encryption::Customer(CUSTOMER_KEY))]
            {
                for is_compressed in [false, true] {
                    let put =
                        Put { encryption, is_compressed, legal_hold: Some(false), ..shape.clone() }
                            .versioned();
                    let body: Bytes = put.parts.iter().flat_map(|(_, part)| part.clone()).collect();
                    versions.push((name(&test.minio.put(VERSIONED, "key", &put)), body));
                }
            }
        }
        let customer = Some(RequestedEncryption::Customer(CustomerKey(CUSTOMER_KEY)));
        let objects = test.store.with_encryption(customer).objects();
        let look = async || {
            let mut seen = Vec::new();
            for (version, body) in &versions {
                let middle = Span { start: body.len() as u64 / 3, end: body.len() as u64 / 2 };
                let (info, parts, range) = objects
                    .get_with_parts(VERSIONED, &"key".into(), *version, |_, _| Some(middle))
                    .await
                    .unwrap();
                assert!(
                    rest_of(range.unwrap()).await.unwrap() == body[body.len() / 3..body.len() / 2]
                );
                assert!(read(&test.store, VERSIONED, "key", *version).await.unwrap().1 == body);
                assert_eq!(parts.len(), info.etag.parts as usize);
                seen.push((
                    ObjectInfo {
                        operation: OperationId(0),
                        stamps: Default::default(),
                        is_unconverted: false,
                        ..info
                    },
                    parts,
                ));
            }
            (seen, list_all_versions(&test.store, VERSIONED, 7).await.unwrap())
        };
        let in_files = look().await;
        assert_eq!(in_files.1.len(), versions.len());
        objects.set_tags(VERSIONED, &"key".into(), None, &Vec::new()).await.unwrap();
        assert_eq!(look().await, in_files);
        test.convert().await;
        assert_eq!(look().await, in_files);
    });
}

#[test]
fn listings_merge_both_sides_for_any_delimiter_and_page_size() {
    run(async |mut test| {
        for key in ["a", "a-1", "a-2", "a/b", "c/gone", "d/", "e-gone", "f"] {
            test.minio.put(PLAIN, key, &Put::new("old"));
        }
        for key in ["a-3", "a/a", "b/new", "f"] {
            put(&test.store, PLAIN, key, "new".into()).await.unwrap();
        }
        test.delete(PLAIN, "c/gone", None).await;
        test.delete(PLAIN, "e-gone", None).await;
        for (delimiter, expected) in [
            (None, "a a-1 a-2 a-3 a/a a/b b/new d/ f"),
            (Some("/"), "a a-1 a-2 a-3 a/ b/ d/ f"),
            (Some("-"), "a a- a/a a/b b/new d/ f"),
        ] {
            for page in 1..11 {
                let listed = list_all(&test.store, PLAIN, delimiter, page).await.unwrap();
                assert_eq!(
                    Vec::from_iter(listed.into_iter().map(|(key, _)| key)).join(" "),
                    expected
                );
            }
        }
    });
}

#[test]
fn a_tombstone_is_not_purged_while_it_hides_files() {
    run(async |mut test| {
        test.minio.put(PLAIN, "deleted", &Put::new("old"));
        test.minio.put(PLAIN, "other", &Put::new("old"));
        test.delete(PLAIN, "deleted", None).await;
        let purge = async || {
            settle_all(&test.store).await;
            let (mut purge, mut keys) = (Purge::new(&test.store.purger(), SetIndex(0)), 0);
            for _ in 0..4 {
                keys += purge.round().await.unwrap().keys;
            }
            assert_eq!(read(&test.store, PLAIN, "deleted", None).await, Err(Error::NoSuchKey));
            assert_eq!(read(&test.store, PLAIN, "other", None).await.unwrap().1, "old");
            keys
        };
        assert_eq!(purge().await, 0);
        test.convert().await;
        assert!(purge().await > 0);
    });
}

#[test]
fn protection_and_conditions_apply_to_versions_in_files() {
    run(async |mut test| {
        let retention = Some((RetentionMode::Compliance, test.store.runtime().wall().0 + 100_000));
        let version = name(&test.minio.put(
            VERSIONED,
            "key",
            &Put { retention, ..Put::new("old").versioned() },
        ));
        let deletion =
            Deletion { version, may_bypass_governance: true, ..Deletion::of("key".into()) };
        assert!(matches!(
            test.store.objects().delete(VERSIONED, &deletion).await,
            Err(Error::Protected { .. })
        ));

        test.minio.put(PLAIN, "key", &Put::new("old"));
        let ((class, metadata, tags), condition) = (Default::default(), Condition::Absent);
        let put = basalt_store::Put {
            bucket: PLAIN.into(),
            key: "key".into(),
            size: 0,
            class,
            metadata,
            tags,
            condition,
        };
        let written = test.store.objects().put(put, &mut BytesSource::new(Bytes::new())).await;
        assert_eq!(written, Err(Error::PreconditionFailed));
    });
}

#[test]
fn a_bucket_that_is_created_again_does_not_inherit_the_files() {
    run(async |mut test| {
        test.minio.put(PLAIN, "key", &Put::new("old"));
        assert_eq!(test.store.buckets().delete(PLAIN).await, Err(Error::BucketNotEmpty));
        test.delete(PLAIN, "key", None).await;
        test.store.buckets().delete(PLAIN).await.unwrap();
        test.store.buckets().create(PLAIN).await.unwrap();
        assert_eq!(read(&test.store, PLAIN, "key", None).await, Err(Error::NoSuchKey));
        test.convert().await;
        assert_eq!(list_all(&test.store, PLAIN, None, 9).await, Ok(Vec::new()));
    });
}

#[test]
fn a_download_continues_when_conversion_removes_its_files() {
    run(async |mut test| {
        let body = content(11 << 20);
        test.minio.put(
            PLAIN,
            "key",
            &Put { encryption: Some(Encryption::S3), ..Put::new(body.clone()) },
        );
        let all = |info: &ObjectInfo| Some(Span { start: 0, end: info.size });
        let mut download =
            test.store.objects().get(PLAIN, &"key".into(), None, all).await.unwrap().1.unwrap();
        let first = download.next().await.unwrap().unwrap();
        test.convert().await;
        assert!([first, rest_of(download).await.unwrap()].concat() == body);
    });
}

#[test]
fn an_upload_that_began_on_minio_is_continued_once() {
    run(async |mut test| {
        let parts = Put::multipart(vec![(1, content(20_000)), (2, "replaced".into())]);
        let id = test.minio.upload(
            PLAIN,
            "key",
            &Put { encryption: Some(Encryption::S3), ..parts.clone() },
        );
        let aborted = test.minio.upload(PLAIN, "key", &parts);
        let (uploads, key) = (test.store.uploads(), &"key".into());
        uploads.put_part(PLAIN, key, &id, 2, 3, &mut BytesSource::new("new".into())).await.unwrap();
        let listed = uploads.list_parts(PLAIN, key, &id, 0, 9).await.unwrap().parts.into_iter();
        let named = listed.map(|part| PartName {
            number: part.number,
            etag: part.etag.to_string(),
            checksums: Vec::new(),
        });
        uploads
            .complete(PLAIN, key, &id, &Vec::from_iter(named), Condition::None, &Default::default())
            .await
            .unwrap();
        let (info, body) = read(&test.store, PLAIN, "key", None).await.unwrap();
        assert!(info.envelope.is_some() && body == [content(20_000), "new".into()].concat());
        uploads.abort(PLAIN, key, &aborted).await.unwrap();
        for id in [&id, &aborted] {
            assert_eq!(uploads.info(PLAIN, key, id).await.err(), Some(Error::NoSuchUpload));
        }
    });
}

#[test]
fn the_files_of_a_resumed_upload_are_kept_for_more_than_a_day() {
    run(async |mut test| {
        let id = test.minio.upload(PLAIN, "key", &Put::multipart(vec![(1, content(20_000))]));
        test.convert().await;
        let (uploads, key) = (test.store.uploads(), &"key".into());
        let parts = uploads.list_parts(PLAIN, key, &id, 0, 9).await.unwrap().parts;
        test.store.runtime().sleep(Duration::from_secs(25 * 3600)).await;
        test.work(1, |_| false).await;
        let named = [PartName { number: 1, etag: parts[0].etag.to_string(), checksums: vec![] }];
        let checks = Default::default();
        uploads.complete(PLAIN, key, &id, &named, Condition::None, &checks).await.unwrap();
        assert!(read(&test.store, PLAIN, "key", None).await.unwrap().1 == content(20_000));
        test.work(1, |_| false).await;
        assert!(!test.store.minio().deployment().unwrap().has_uploads(0).await.unwrap());
    });
}

#[test]
fn an_object_on_a_tier_is_deleted_with_its_last_version() {
    run(async |mut test| {
        let tier =
            Some(TierObject { tier: "COLD".into(), name: "shared".into(), version: String::new() });
        let put = Put { tier, is_compressed: true, ..Put::new(content(5_000)).versioned() };
        let [first, second] = [(); 2].map(|()| test.minio.put(VERSIONED, "key", &put));
        test.tier.borrow_mut().insert("shared".into(), first.stored.clone());
        test.delete(VERSIONED, "key", name(&first)).await;
        test.convert().await;
        assert_eq!(test.store.tiering().needs_tier("COLD").await, Ok(true));
        let (info, body) = read(&test.store, VERSIONED, "key", None).await.unwrap();
        assert!(info.tier.as_deref() == Some("COLD") && body == content(5_000));
        test.delete(VERSIONED, "key", name(&second)).await;
        assert_eq!(test.store.tiering().needs_tier("COLD").await, Ok(false));
        assert!(test.tier.borrow().is_empty());
    });
}

#[test]
fn a_converted_sse_c_version_can_be_transitioned() {
    run(async |mut test| {
        let parts = Put::multipart(vec![(1, content(70_000)), (2, content(9))]);
        test.minio.put(
            PLAIN,
            "key",
            &Put { encryption: Some(Encryption::Customer(CUSTOMER_KEY)), ..parts },
        );
        test.convert().await;
        let transition =
            Some(Transition { when: TransitionTime::Days(0), tier: "COLD".to_owned() });
        let rules = Rules(vec![Rule { is_enabled: true, transition, ..Rule::default() }]);
        test.store.buckets().set_rules(PLAIN, Some(&rules)).await.unwrap();
        apply_lifecycle(&test.store).await;
        let (info, body) = read(&test.store, PLAIN, "key", None).await.unwrap();
        assert!(info.tier.is_some() && body == [content(70_000), content(9)].concat());
    });
}

#[test]
fn usage_and_expiry_include_keys_in_files() {
    run(async |mut test| {
        let time_ns = Some(test.store.runtime().wall().0 * 1_000_000);
        test.minio.put(PLAIN, "due", &Put::new("old"));
        test.minio.put(PLAIN, "young", &Put { time_ns, ..Put::new("young") });
        let rule =
            Rule { is_enabled: true, expiration: Some(Expiration::Days(9)), ..Rule::default() };
        test.store.buckets().set_rules(PLAIN, Some(&Rules(vec![rule]))).await.unwrap();
        test.work(40, |status| !status.is_counting).await;
        apply_lifecycle(&test.store).await;
        assert_eq!(read(&test.store, PLAIN, "due", None).await, Err(Error::NoSuchKey));
        let usage = async || {
            settle_all(&test.store).await;
            let usage =
                test.store.buckets().usage(test.store.minio().incarnation(PLAIN)).await.unwrap();
            (usage.objects, usage.bytes)
        };
        assert_eq!((usage().await, test.files("")), ((1, 5), 8));
        test.convert().await;
        assert_eq!(usage().await, (1, 5));
    });
}

#[test]
fn only_the_first_version_limit_applies_in_a_bucket_from_minio() {
    run(async |mut test| {
        for _ in 0..6 {
            test.minio.put(VERSIONED, "key", &Put::new("content").versioned());
        }
        let rules = [3, 1].map(|newer| {
            let noncurrent = Some(NoncurrentExpiry { days: 0, newer });
            Rule { is_enabled: true, noncurrent, ..Rule::default() }
        });
        test.store.buckets().set_rules(VERSIONED, Some(&Rules(rules.into()))).await.unwrap();
        test.convert().await;
        let lifecycle = test.store.for_records().lifecycle();
        for (is_s3, expected) in [(false, 4), (true, 2)] {
            lifecycle.set_s3_evaluation(is_s3);
            let mut pass = LifecyclePass::begin(&lifecycle, VERSIONED).await.unwrap().unwrap();
            while !Box::pin(pass.step(&async |_, _| {})).await.unwrap().is_last {}
            assert_eq!(list_all_versions(&test.store, VERSIONED, 7).await.unwrap().len(), expected);
        }
    });
}

#[test]
fn a_revert_lists_the_changes_and_excludes_conversion() {
    run(async |mut test| {
        for key in ["deleted", "overwritten", "same", "tagged"] {
            test.minio.put(PLAIN, key, &Put::new("old"));
        }
        test.delete(PLAIN, "deleted", None).await;
        put(&test.store, PLAIN, "overwritten", "old".into()).await.unwrap();
        for (key, tags) in [("same", vec![]), ("tagged", vec![("a".into(), "b".into())])] {
            test.store.objects().set_tags(PLAIN, &key.into(), None, &tags).await.unwrap();
        }
        test.store.minio().revert().await.unwrap();
        assert!(matches!(test.store.minio().start_conversion(None).await, Err(Error::Takeover(_))));
        let (changes, next) = test.store.converter().changes(PLAIN, None).await.unwrap();
        let changes: Vec<_> =
            changes.iter().map(|change| (change.key.as_str(), change.kind)).collect();
        let expected = [
            ("deleted", ChangeKind::Deleted),
            ("overwritten", ChangeKind::Written),
            ("tagged", ChangeKind::Updated),
        ];
        assert_eq!((&changes[..], next), (&expected[..], None));
    });
}

#[test]
fn a_copy_with_part_files_and_the_inline_mark_of_its_source_is_read() {
    run(async |mut test| {
        let headers = vec![("x-minio-internal-inline-data".into(), "true".into())];
        test.minio.put(PLAIN, "key", &Put { headers, ..Put::new(content(9_000)) });
        assert_eq!(test.files(""), 8);
        assert!(read(&test.store, PLAIN, "key", None).await.unwrap().1 == content(9_000));
        test.convert().await;
    });
}
