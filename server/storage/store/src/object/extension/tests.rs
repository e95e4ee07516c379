use std::time::Duration;

use basalt_engine::record::{ExternalVersionId, Retention, Transform};
use basalt_engine::seam::Clock;
use basalt_engine::units::Slot;
use basalt_net::loss::{found_record, lost_record};
use basalt_sets::api::versioning_exclusions::VersioningExclusions;
use basalt_sets::api::{
    Algorithm, Body, Condition, Deletion, ListVersions, ListedVersion, NewUpload, Put,
    StorageClass, UploadChecksum, VersionsFrom,
};
use basalt_sets::format::forwarding::{seal, sealed};
use basalt_sets::staging::stage::BytesSource;
use futures_util::future::join;

use super::*;
use crate::Span;
use crate::Store;
use crate::testing::{TestStore, free_orphans, settle_all};

type Tested = Store;

const NOW_MS: u64 = 1_700_000_000_000;
const BUCKET: &str = "bucket";
static KEY: Bytes = Bytes::from_static(b"key");
const HOLD: ObjectLockState = ObjectLockState { retention: None, is_held: true };
/// A UUID, a ULID, one of S3, and those of another deployment: of a slot that is used here too, and of a later one.
const IDS: [&str; 5] = [
    "0b8e95ba-3f5c-4ee0-8c3a-ffb1f2a4a1f0",
    "01G65Z755AFWAKHE12NY0CQ9FH",
    "3sL4kqtJlcpXroDTDmJ.rmSpXd3dIbrH",
    "AAAAAQAAAAHerkoV3sL4kqtJlcpXroDT",
    "AAAACQAAAQHerkoV3sL4kqtJlcpXroDT",
];

fn run<T: 'static>(seed: u64, story: impl AsyncFnOnce(&Tested) -> T + 'static) -> T {
    run_in(TestStore::new(seed, NOW_MS as i64).upgraded(), story)
}

fn run_in<T: 'static>(world: TestStore, story: impl AsyncFnOnce(&Tested) -> T + 'static) -> T {
    let store = world.store.clone();
    world.simulation.block_on(&world.runtime, async move {
        store.buckets().create(BUCKET).await.unwrap();
        store
            .buckets()
            .set_versioning(BUCKET, Versioning::Enabled, VersioningExclusions::default())
            .await
            .unwrap();
        Box::pin(story(&store)).await
    })
}

async fn put(store: &Tested, body: &[u8], extension: RecordExtension) -> Result<VersionName> {
    let put = Put {
        bucket: BUCKET.into(),
        key: KEY.clone(),
        size: body.len() as u64,
        class: StorageClass::Standard,
        metadata: Vec::new(),
        tags: Vec::new(),
        condition: Condition::None,
    };
    let mut body = BytesSource::new(Bytes::copy_from_slice(body));
    Ok(Box::pin(store.objects().put_extended(put, extension, &mut body)).await?.name.unwrap())
}

async fn plain(store: &Tested) -> VersionName {
    put(store, b"plain", RecordExtension::default()).await.unwrap()
}

async fn get(store: &Tested, name: VersionName) -> Result<Bytes> {
    let (info, body) = store
        .objects()
        .get(BUCKET, &KEY, Some(name), |info| Some(Span { start: 0, end: info.size }))
        .await?;
    assert_eq!(info.version, Some(name));
    Ok(body.unwrap().next().await?.unwrap())
}

async fn remove(store: &Tested, name: VersionName) -> Result<()> {
    let deletion = Deletion { version: Some(name), ..Deletion::of(KEY.clone()) };
    store.objects().delete(BUCKET, &deletion).await.map(drop)
}

async fn tag(store: &Tested, name: VersionName) {
    let tags = vec![("of".to_owned(), name.to_string())];
    assert_eq!(store.objects().set_tags(BUCKET, &KEY, Some(name), &tags).await, Ok(Some(name)));
    assert_eq!(store.objects().head(BUCKET, &KEY, Some(name)).await.unwrap().tags, tags);
}

/// In pages of two.
async fn listed(store: &Tested, after: Option<VersionName>) -> Vec<VersionName> {
    let (mut names, mut after) =
        (Vec::new(), after.map(|name| VersionsFrom::Version(KEY.clone(), name)));
    loop {
        let list = ListVersions {
            bucket: BUCKET.into(),
            prefix: Bytes::new(),
            delimiter: None,
            after,
            limit: 2,
        };
        let page = store.lister().list_versions(list).await.unwrap();
        for entry in page.entries {
            let ListedVersion::Version { name, .. } = entry else { panic!("no delimiter") };
            names.push(name);
        }
        after = page.next;
        if after.is_none() {
            return names;
        }
    }
}

fn given(id: &str) -> RecordExtension {
    RecordExtension {
        external_id: ExternalVersionId::new(id.as_bytes()),
        ..RecordExtension::default()
    }
}

fn retained(mode: RetentionMode, seconds: u64) -> ObjectLockState {
    ObjectLockState {
        retention: Some(Retention { mode, until_ms: NOW_MS + 1000 * seconds }),
        is_held: false,
    }
}

/// Leaves the newest version as the head (0), makes it noncurrent (1), or current again from its version key (2).
async fn displace(store: &Tested, place: u64) {
    if place > 0 {
        let newer = plain(store).await;
        if place > 1 {
            remove(store, newer).await.unwrap();
        }
    }
}

#[test]
fn a_version_is_listed_read_tagged_and_removed_by_the_id_that_it_was_given() {
    run(1, async |store| {
        let own = plain(store).await;
        let mut names = vec![own];
        for id in IDS {
            names.insert(0, put(store, id.as_bytes(), given(id)).await.unwrap());
            assert_eq!(names[0].to_string(), id);
            tag(store, names[0]).await;
            assert_eq!(listed(store, Some(names[0])).await, names[1..]);
        }
        let marker = store.objects().delete(BUCKET, &Deletion::of(KEY.clone())).await.unwrap();
        remove(store, marker.version.unwrap()).await.unwrap();
        for id in [1, 4, 3, 0, 2].map(|index| IDS[index]) {
            settle_all(store).await;
            let name = VersionName::parse(id).unwrap();
            assert_eq!(put(store, b"again", given(id)).await, Err(Error::PreconditionFailed));
            tag(store, name).await;
            assert_eq!(get(store, name).await.unwrap(), id);
            assert_eq!(get(store, own).await.unwrap(), "plain");
            assert_eq!(listed(store, None).await, names);
            let at = names.iter().position(|other| *other == name).unwrap();
            assert_eq!(listed(store, Some(name)).await, names[at + 1..]);
            remove(store, names.remove(at)).await.unwrap();
            assert_eq!(get(store, name).await, Err(Error::NoSuchVersion));
        }
        assert_eq!(listed(store, None).await, [own]);
    });
}

#[test]
fn one_of_two_concurrent_puts_with_the_same_version_id_succeeds() {
    for seed in 0..8 {
        run(seed, async |store| {
            store.test_mailbox().way.set(Duration::from_millis(3));
            let write = || put(store, b"one", given(IDS[0]));
            let (one, other) = join(write(), write()).await;
            assert!(one.is_ok() != other.is_ok(), "{one:?}, {other:?}");
            assert_eq!(listed(store, None).await.len(), 1);
        });
    }
}

#[test]
fn a_version_under_retention_or_legal_hold_survives_every_kind_of_delete() {
    let protections = [
        (HOLD, HELD),
        (retained(RetentionMode::Governance, 60), RETAINED),
        (retained(RetentionMode::Compliance, 60), RETAINED),
    ];
    for place in 0..3 {
        for (protection, refusal) in protections.clone() {
            run(place, async move |store| {
                let name = put(
                    store,
                    b"kept",
                    RecordExtension { protection, ..RecordExtension::default() },
                )
                .await
                .unwrap();
                displace(store, place).await;
                tag(store, name).await;
                assert_eq!(remove(store, name).await, Err(refusal.clone()));
                assert_eq!(
                    store.objects().delete_folder(BUCKET, &KEY, &async |_| true, &|_, _| ()).await,
                    Err(refusal.clone())
                );
                store
                    .buckets()
                    .set_versioning(BUCKET, Versioning::Suspended, VersioningExclusions::default())
                    .await
                    .unwrap();
                plain(store).await;
                store.objects().delete(BUCKET, &Deletion::of(KEY.clone())).await.unwrap();
                assert_eq!(
                    store.objects().force_delete_bucket(BUCKET, &async |_| true, &|_, _| ()).await,
                    Err(refusal)
                );
                settle_all(store).await;
                free_orphans(&store.for_records()).await;
                assert_eq!(get(store, name).await.unwrap(), "kept");
                match protection.is_held {
                    true => store
                        .objects()
                        .protect(BUCKET, &KEY, name, false, |_| ObjectLockState::default())
                        .await
                        .unwrap(),
                    false => store.runtime().sleep(Duration::from_secs(60)).await,
                }
                store
                    .objects()
                    .force_delete_bucket(BUCKET, &async |_| true, &|_, _| ())
                    .await
                    .unwrap();
            });
        }
    }
}

#[test]
fn a_retention_is_shortened_only_in_governance_mode_and_with_a_bypass() {
    use RetentionMode::{Compliance, Governance};
    run(1, async |store| {
        let name = plain(store).await;
        for (to, may_bypass_governance, expected) in [
            (retained(Governance, 60), false, Ok(())),
            (retained(Governance, 59), false, Err(RETAINED)),
            (retained(Governance, 59), true, Ok(())),
            (retained(Compliance, 59), false, Err(RETAINED)),
            (retained(Compliance, 59), true, Ok(())),
            (retained(Governance, 99), true, Err(RETAINED)),
            (retained(Compliance, 58), true, Err(RETAINED)),
            (HOLD, true, Err(RETAINED)),
            (retained(Compliance, 99), false, Ok(())),
        ] {
            assert_eq!(
                store.objects().protect(BUCKET, &KEY, name, may_bypass_governance, |_| to).await,
                expected,
                "{to:?}"
            );
        }
    });
}

#[test]
fn a_legal_hold_and_a_concurrent_delete_do_not_both_succeed() {
    for place in 0..3 {
        run(place, async move |store| {
            store.test_mailbox().way.set(Duration::from_millis(3));
            let (mut holds, mut removals) = (0, 0);
            for round in 0..120 {
                let name = plain(store).await;
                displace(store, place).await;
                let after = |ms| store.runtime().sleep(Duration::from_millis(ms));
                let hold = async {
                    after(round % 40).await;
                    store.objects().protect(BUCKET, &KEY, name, false, |_| HOLD).await
                };
                let removal = async {
                    after(15).await;
                    remove(store, name).await
                };
                let (held, removed) = join(hold, removal).await;
                let is_there = get(store, name).await.is_ok();
                assert!(
                    if is_there { removed.is_err() } else { held.is_err() },
                    "place {place}, round {round}: {held:?}, {removed:?}"
                );
                holds += u32::from(held.is_ok());
                removals += u32::from(removed.is_ok());
            }
            assert!(holds > 0 && removals > 0, "they never met: {holds}, {removals}");
        });
    }
}

#[test]
fn a_transformed_version_is_not_served_and_keeps_its_record_extension() {
    for size in [5, 100_000] {
        run(1, async move |store| {
            let (transform, wrapped_key) = (Transform::Encrypted, Bytes::from_static(b"wrapped"));
            let mut extension = RecordExtension {
                transform,
                wrapped_key,
                protection: HOLD,
                pending: PendingFlags::ALL,
                ..given(IDS[0])
            };
            let name = put(store, &vec![7; size], extension.clone()).await.unwrap();
            tag(store, name).await;
            assert_eq!(get(store, name).await, Err(Error::Transformed { transform }));
            plain(store).await;
            store.objects().mark_done(BUCKET, &KEY, name, PendingFlags::EVENT).await.unwrap();
            extension.pending = PendingFlags::REPLICATION.with(PendingFlags::EXPIRY);
            assert_eq!(
                store.objects().extension(BUCKET, &KEY, Some(name)).await.unwrap(),
                extension
            );
            assert_eq!(get(store, name).await, Err(Error::Transformed { transform }));

            let (set, operation, store) = (SetIndex(0), OperationId(1), store.for_records());
            let object = store.objects().object(BUCKET, &KEY, Some(name), false).await.unwrap();
            let (key, record) = (object.key, object.record);
            assert_eq!(
                store.payload_io().whole_payload(&key, &record.payload(0)).await.unwrap(),
                vec![7; size]
            );
            assert_eq!(
                found_record(&lost_record(&record, operation), operation).extension(),
                extension
            );
            let head = (Slot::first(1), record);
            assert_eq!(sealed(&seal(&head, set, operation)).unwrap().head, head);
        });
    }
}

#[test]
fn an_invalid_record_extension_is_refused() {
    run(1, async |store| {
        let long = RecordExtension {
            wrapped_key: vec![0; WRAPPED_KEY_BYTES_MAX + 1].into(),
            ..RecordExtension::default()
        };
        for extension in [given("null"), given("no-id"), long] {
            assert!(matches!(put(store, b"x", extension).await, Err(Error::InvalidAnnex(_))));
        }
        store
            .buckets()
            .set_versioning(BUCKET, Versioning::Suspended, VersioningExclusions::default())
            .await
            .unwrap();
        for extension in
            [given(IDS[0]), RecordExtension { protection: HOLD, ..RecordExtension::default() }]
        {
            assert_eq!(put(store, b"x", extension).await, Err(NEEDS_AN_ID));
        }
        let null = plain(store).await;
        assert_eq!(
            store.objects().protect(BUCKET, &KEY, null, false, |_| HOLD).await,
            Err(NEEDS_AN_ID)
        );
    });
}

#[test]
fn nothing_is_stored_in_generation_zero_that_the_first_release_cannot_read() {
    run_in(TestStore::new(1, NOW_MS as i64), async |store| {
        let name = plain(store).await;
        tag(store, name).await;
        let record = store.objects().object(BUCKET, &KEY, None, false).await.unwrap().record;
        assert_eq!(record.format(), 1);
        let checksum = Some(UploadChecksum { algorithm: Algorithm::Sha512, composite: true });
        let exempt = VersioningExclusions { folders: true, ..VersioningExclusions::default() };
        for outcome in [
            put(store, b"x", given(IDS[0])).await.map(drop),
            store.objects().protect(BUCKET, &KEY, name, false, |_| HOLD).await,
            store.buckets().set_quota(BUCKET, Some(1)).await,
            store.buckets().set_versioning(BUCKET, Versioning::Enabled, exempt).await,
            store
                .uploads()
                .create(BUCKET, &KEY, NewUpload { checksum, ..NewUpload::default() })
                .await
                .map(drop),
        ] {
            assert!(matches!(outcome, Err(Error::NotUpgraded { .. })), "{outcome:?}");
        }
    });
}

#[test]
fn a_forced_deletion_that_an_outage_interrupts_has_an_unknown_outcome() {
    use basalt_engine::units::{DriveIndex, SetIndex};
    let world = TestStore::new(1, NOW_MS as i64).upgraded();
    let off = world.mailbox.off.clone();
    run_in(world, async move |store| {
        plain(store).await;
        let fail = |_: &Deletion, _| off.borrow_mut().extend((0..4).map(DriveIndex));
        let deleted = store.objects().force_delete_bucket(BUCKET, &async |_| true, &fail).await;
        assert_eq!(deleted, Err(Error::unknown(SetIndex(0))));
    });
}
