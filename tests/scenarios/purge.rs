//! Scenarios of the purge: deleted keys leave nothing behind and never reappear, and concurrent
//! writers are unaffected.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use basalt_cluster::workers::purge::PAUSE;
use basalt_engine::request::{Reply, Request};
use basalt_engine::units::{DriveIndex, Incarnation, Key, Keyspace, SetIndex};
use basalt_sets::error::SourceError;
use basalt_sets::watermark::Watermark;
use basalt_store::repair::progress::comparison_key;
use basalt_store::{
    BodyDigests, Checksum, CompletionClaims, Condition, Deletion, Error, NewUpload, PartName, Put,
    Source, StorageClass, VersionName, Versioning, VersioningExclusions,
};
use basalt_world::mailbox::{SimHost, Tamper};
use basalt_world::node::Growth;
use basalt_world::scripted::{BUCKET, ScriptedCluster, Setting, Whole, tell};
use bytes::Bytes;
use futures_util::future::{join, join_all};

const SECOND: Duration = Duration::from_secs(1);
const SET: SetIndex = SetIndex(0);

/// A round of the purge every second.
fn hurried() -> Setting {
    Setting { purge_pause: Some(SECOND), ..Setting::default() }
}

/// Keys, shards and closed buckets of each drive, without the watermarks and the schedules that every set has.
async fn counts(story: &ScriptedCluster) -> Vec<(u64, usize, usize)> {
    let mut counts = Vec::new();
    for (_, host) in story.shared.hosts().values() {
        let drive = host.drive().expect("it is there");
        let replies = join(
            drive.handle(Request::Status),
            drive.handle(Request::Closed { after: None, limit: 100 }),
        )
        .await;
        let (Reply::Status(status), Reply::Closed(closed)) = replies else { panic!("{replies:?}") };
        let mut fixed = 0;
        let watermarks =
            (0..drive.map().drive_count() as u8).map(|at| Watermark::key(DriveIndex(at)));
        let widening = ["widening/0", "widening/1"]
            .map(|name| Key::new(Keyspace::System, Incarnation::default(), name.as_bytes()));
        for key in watermarks.chain([comparison_key()]).chain(widening) {
            let reply = drive.handle(Request::Digest { key, payload: false }).await;
            fixed += u64::from(matches!(reply, Reply::Digest(digest) if !digest.slots.is_empty()));
        }
        counts.push((status.keys - fixed, drive.payload_count(), closed.len()));
    }
    counts
}

fn put_of(key: &str, size: u64) -> Put {
    Put {
        bucket: BUCKET.to_owned(),
        key: Bytes::from(key.to_owned()),
        size,
        class: StorageClass::Standard,
        metadata: Vec::new(),
        tags: Vec::new(),
        condition: Condition::None,
    }
}

async fn put_version(story: &ScriptedCluster, key: &str) -> Option<VersionName> {
    let mut body = Whole::new(Bytes::from_static(b"some"));
    story.store().objects().put(put_of(key, 4), &mut body).await.expect("it is written").name
}

async fn delete(
    story: &ScriptedCluster,
    key: &str,
    version: Option<VersionName>,
) -> Option<VersionName> {
    let deletion = Deletion {
        key: Bytes::from(key.to_owned()),
        version,
        condition: Condition::None,
        may_bypass_governance: false,
    };
    story.store().objects().delete(BUCKET, &deletion).await.expect("it is deleted").version
}

async fn is_absent(story: &ScriptedCluster, key: &str) -> bool {
    let got =
        story.store().objects().get(BUCKET, &Bytes::from(key.to_owned()), None, |_| None).await;
    matches!(got, Err(Error::NoSuchKey))
}

async fn set_versioning(story: &ScriptedCluster, versioning: Versioning) {
    story
        .store()
        .buckets()
        .set_versioning(BUCKET, versioning, VersioningExclusions::default())
        .await
        .expect("it is set");
}

/// An upload with one part.
async fn begin_upload(story: &ScriptedCluster, key: &Bytes) -> (String, PartName) {
    let (store, mut body) = (story.store(), Whole::new(Bytes::from_static(b"part")));
    let id = store.uploads().create(BUCKET, key, NewUpload::default()).await.expect("it begins");
    let part =
        store.uploads().put_part(BUCKET, key, &id, 1, 4, &mut body).await.expect("it is taken");
    (id, PartName { number: 1, etag: part.etag.to_string(), checksums: Vec::new() })
}

#[test]
#[ignore = "slow"]
fn deleted_data_leaves_nothing_on_the_drives_after_the_purge() {
    for nodes in [1, 4] {
        tell(1, Setting { nodes, ..Setting::default() }, async |story: &ScriptedCluster| {
            story.pass(10 * SECOND).await;
            let (store, before) = (story.store(), counts(story).await);
            // More than one page of keys.
            for some in 0..25 {
                let objects = (0..50).map(async |number| {
                    let key = format!("object {some} {number}");
                    story
                        .put(&key, if number == 0 { 300_000 } else { number })
                        .await
                        .expect("it is written");
                    delete(story, &key, None).await;
                });
                join_all(objects).await;
            }
            let key = Bytes::from_static(b"upload");
            let (id, _) = begin_upload(story, &key).await;
            store.uploads().abort(BUCKET, &key, &id).await.expect("it is aborted");
            for (key, parts) in [("few parts", 3), ("many parts", 20)] {
                story.upload(key, parts, 20_000).await;
                delete(story, key, None).await;
            }
            store
                .for_records()
                .uploads()
                .sweep(SET, Duration::ZERO)
                .await
                .expect("they are forgotten");
            put_version(story, "versions").await;
            set_versioning(story, Versioning::Enabled).await;
            let versions = [
                put_version(story, "versions").await,
                delete(story, "versions", None).await,
                Some(VersionName::Null),
            ];
            for version in versions {
                delete(story, "versions", version).await;
            }
            assert!(counts(story).await[0].0 > before[0].0 + 1250);
            story.pass(2 * PAUSE + 20 * SECOND).await;
            assert_eq!(counts(story).await, before);

            begin_upload(story, &key).await;
            store.buckets().delete(BUCKET).await.expect("it is empty");
            store.buckets().create("another").await.expect("it is made");
            story.pass(5 * PAUSE).await;
            assert_eq!(counts(story).await, before);

            let map = store.sets().map(SET);
            story.restart().await;
            story.pass(3 * PAUSE).await;
            assert_eq!(counts(story).await, before);
            assert_eq!(
                story.store().sets().map(SET),
                map,
                "nothing is deleted, so nothing is renewed"
            );
        });
    }
}

#[test]
#[ignore = "slow"]
fn parts_stay_for_as_long_as_a_manifest_lists_them() {
    tell(2, hurried(), async |story: &ScriptedCluster| {
        story.pass(10 * SECOND).await;
        let (keys, ..) = counts(story).await[0];
        for parts in [30, 20] {
            story.upload("object", parts, 20_000).await;
        }
        story
            .store()
            .for_records()
            .uploads()
            .sweep(SET, Duration::ZERO)
            .await
            .expect("they are forgotten");
        story.pass(200 * SECOND).await;
        assert_eq!(counts(story).await, [(keys + 21, 21, 0); 4]);
        assert_eq!(story.read("object", 20, 20_000).await, Ok(()));
    });
}

/// Hides all parts from a scan that begins at the start of their keyspace, as if it needed hours to reach them.
struct EndlessScan;

impl Tamper for EndlessScan {
    fn early(&self, request: &Request) -> Option<Reply> {
        let Request::Spent { after: Some(after), .. } = request else { return None };
        (after.space() == Keyspace::Parts && after.name().is_empty())
            .then(|| Reply::Scanned { entries: Vec::new(), more: false })
    }
}

#[test]
#[ignore = "slow"]
fn deleted_parts_do_not_wait_for_the_scan_of_all_parts() {
    let setting = Setting { tamper: Some(Rc::new(EndlessScan)), ..Setting::default() };
    tell(2, setting, async |story: &ScriptedCluster| {
        story.pass(10 * SECOND).await;
        let (keys, ..) = counts(story).await[0];
        for (key, parts) in [("a", 130), ("aa", 20), ("b", 20)] {
            story.upload(key, parts, 20_000).await;
        }
        story.store().for_records().uploads().sweep(SET, Duration::ZERO).await.unwrap();
        story.pass(PAUSE).await;
        for key in ["a", "b"] {
            delete(story, key, None).await;
        }
        story.pass(2 * PAUSE + 20 * SECOND).await;
        assert_eq!(counts(story).await, [(keys + 21, 21, 0); 4]);
        assert_eq!(story.read("aa", 20, 20_000).await, Ok(()));
    });
}

#[test]
#[ignore = "slow"]
fn a_key_that_is_recreated_after_a_purge_keeps_its_null_version() {
    // Once while the earlier version keys still exist, and once after they are purged.
    for rounds in [1, 3] {
        tell(3, Setting::default(), async move |story: &ScriptedCluster| {
            for overwrites in [5, 1] {
                set_versioning(story, Versioning::Suspended).await;
                for _ in 0..overwrites {
                    story.put("key", overwrites).await.expect("it is written");
                }
                set_versioning(story, Versioning::Enabled).await;
                delete(story, "key", put_version(story, "key").await).await;
                assert_eq!(story.read("key", 1, overwrites).await, Ok(()));
                delete(story, "key", Some(VersionName::Null)).await;
                story.pass(rounds * PAUSE + 10 * SECOND).await;
                assert!(is_absent(story, "key").await);
            }
        });
    }
}

#[test]
#[ignore = "slow"]
fn a_drive_that_missed_a_purge_returns_without_restoring_purged_keys() {
    tell(4, hurried(), async |story: &ScriptedCluster| {
        for key in ["stays", "goes"] {
            story.put(key, 100).await.expect("it is written");
        }
        story.pass(10 * SECOND).await;
        let (place, (keys, ..)) = (&story.machine.places[0][1], counts(story).await[0]);
        place.unmount();
        story.pass(60 * SECOND).await;
        delete(story, "goes", None).await;
        story.pass(10 * SECOND).await;
        let purged = counts(story).await;
        assert!(purged.iter().all(|counts| counts.0 == keys - 1), "{purged:?}");
        let successor = story.store().sets().map(SET).drives[1];
        place.mount();
        for _ in 0..150 {
            story.pass(SECOND).await;
            assert!(is_absent(story, "goes").await);
        }
        let member = story.store().sets().map(SET).drives[1];
        assert!(member.voting && member != successor);
        assert_eq!(counts(story).await, purged);
        assert_eq!(story.read("stays", 1, 100).await, Ok(()));
    });
}

/// A body that comes after a minute.
struct Late<'a>(&'a ScriptedCluster, Whole);

impl Source for Late<'_> {
    async fn next(&mut self) -> Result<Option<Bytes>, SourceError> {
        self.0.pass(60 * SECOND).await;
        self.1.next().await
    }

    fn finish(&mut self, sums: &BodyDigests) -> Result<Vec<Checksum>, SourceError> {
        self.1.finish(sums)
    }
}

#[test]
#[ignore = "slow"]
fn a_put_may_take_longer_than_the_purge_of_its_key_or_its_bucket() {
    for bucket_goes in [false, true] {
        tell(5, hurried(), async move |story: &ScriptedCluster| {
            story.put("key", 100).await.expect("it is written");
            let (store, mut body) =
                (story.store(), Late(story, Whole::new(Bytes::from_static(b"late"))));
            let meanwhile = async {
                story.pass(SECOND).await;
                delete(story, "key", None).await;
                if bucket_goes {
                    store.buckets().delete(BUCKET).await.expect("it is empty");
                }
                story.pass(30 * SECOND).await;
                // The map, the record membership and the bucket.
                assert_eq!(counts(story).await, [(3 - u64::from(bucket_goes), 0, 0); 4]);
            };
            let (written, ()) =
                join(store.objects().put(put_of("key", 4), &mut body), meanwhile).await;
            assert_eq!(written.err(), bucket_goes.then_some(Error::NoSuchBucket));
            assert!(bucket_goes || !is_absent(story, "key").await);
        });
    }
}

/// While it is set, drops the accepts for one keyspace from the given slot on.
struct Cut(Cell<Option<(Keyspace, u32)>>);

impl Tamper for Cut {
    fn request(&self, _: &SimHost, _: DriveIndex, request: Request) -> Request {
        match (&request, self.0.get()) {
            (Request::Accept { key, slot, .. }, Some((space, from)))
                if key.space() == space && slot.sequence >= from =>
            {
                Request::Status
            }
            _ => request,
        }
    }
}

/// A completion is interrupted before or after its object is decided. The object is deleted, and
/// much later the client or the sweep repeats the completion.
#[test]
#[ignore = "slow"]
fn a_completion_that_is_repeated_makes_its_object_once() {
    for (was_made, is_swept) in [(false, false), (false, true), (true, false), (true, true)] {
        let at = if was_made { (Keyspace::Uploads, 3) } else { (Keyspace::Objects, 1) };
        let cut = Rc::new(Cut(Cell::new(Some(at))));
        tell(
            6,
            Setting { tamper: Some(cut.clone()), ..hurried() },
            async move |story: &ScriptedCluster| {
                let (store, key) = (story.store(), Bytes::from_static(b"key"));
                let (id, part) = begin_upload(story, &key).await;
                let (parts, claims) = ([part], CompletionClaims::default());
                let uploads = store.uploads();
                let complete =
                    || uploads.complete(BUCKET, &key, &id, &parts, Condition::None, &claims);
                complete().await.expect_err("it is cut off");
                cut.0.set(None);
                assert_eq!(is_absent(story, "key").await, !was_made);
                put_version(story, "another").await;
                for key in ["key", "another"] {
                    delete(story, key, None).await;
                }
                story.pass(20 * SECOND).await;
                assert!(store.sets().generation(SET) >= 5);
                if is_swept {
                    store
                        .for_records()
                        .uploads()
                        .sweep(SET, Duration::ZERO)
                        .await
                        .expect("it is swept");
                } else {
                    complete().await.expect("it comes to its end");
                }
                assert_eq!(is_absent(story, "key").await, was_made);
            },
        );
    }
}

#[test]
#[ignore = "slow"]
fn keys_that_have_moved_leave_nothing_on_either_set() {
    let growth = Growth { sets: 1, after: 5 * SECOND };
    tell(7, Setting { growth, ..hurried() }, async |story: &ScriptedCluster| {
        for size in 0..30 {
            story.put("passing", 1).await.expect("it is written");
            delete(story, "passing", None).await;
            story.put(&size.to_string(), size % 2).await.expect("it is written");
            story.pass(SECOND).await;
        }
        story.restart().await;
        story.pass(100 * SECOND).await;
        assert!(counts(story).await[4].0 > 10, "hardly anything has moved");
        for size in 0..30 {
            assert!(!is_absent(story, &size.to_string()).await);
            delete(story, &size.to_string(), None).await;
        }
        story.pass(100 * SECOND).await;
        // The map, the record membership, the bucket, the assignment, both rebalance totals and the
        // list of receipts. The added set also has the receipts of the move's start and end.
        assert_eq!(counts(story).await, [[(7, 0, 0); 4], [(9, 0, 0); 4]].concat());
    });
}

/// Writers on all nodes, and readers that complete their undecided writes, while the map keeps
/// changing.
#[test]
#[ignore = "slow"]
fn no_request_fails_while_the_set_map_keeps_changing() {
    for (seed, (nodes, drives)) in (0..).zip([(1, 4), (4, 4), (4, 8), (2, 6)]) {
        let setting =
            Setting { nodes, drives, purge_pause: Some(SECOND / 5), ..Setting::default() };
        tell(seed, setting, async move |story: &ScriptedCluster| {
            story.pass(10 * SECOND).await;
            story.machine.wires.wire.borrow_mut().delay = Duration::ZERO..SECOND / 100;
            let store_of = |node: usize| story.shared.serving()[node % nodes].stores[0].clone();
            let is_busy = || story.store().sets().generation(SET) < 30;
            let writers = (0..12).map(async |writer| {
                let (store, other) = (store_of(writer), store_of(writer + 1));
                for number in (0..).take_while(|_| is_busy()) {
                    let size = [100, 20_000][writer % 2];
                    let put = put_of(&format!("{writer} {}", number % (1 + writer)), size as u64);
                    let (key, mut body) = (put.key.clone(), Whole::new(vec![7; size].into()));
                    let read = async {
                        story.pass(SECOND / 50).await;
                        other.objects().get(BUCKET, &key, None, |_| None).await.err()
                    };
                    let (written, read) = join(store.objects().put(put, &mut body), read).await;
                    assert_eq!(written.err(), None, "PUT, seed {seed}");
                    assert!(matches!(read, None | Some(Error::NoSuchKey)), "{read:?}, seed {seed}");
                    let deletion = Deletion {
                        key,
                        version: None,
                        condition: Condition::None,
                        may_bypass_governance: false,
                    };
                    assert_eq!(
                        store.objects().delete(BUCKET, &deletion).await.err(),
                        None,
                        "DELETE, seed {seed}"
                    );
                }
            });
            let renewals = async {
                while is_busy() {
                    // The renewal may lose the race against the purge.
                    drop(store_of(1).membership().renew_map(SET).await);
                    story.pass(SECOND / 4).await;
                }
            };
            join(join_all(writers), renewals).await;
        });
    }
}
