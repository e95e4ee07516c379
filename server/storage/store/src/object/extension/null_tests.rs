//! A null version is locked while a writer is under way that read the bucket before it had object lock.

use std::time::Duration;

use basalt_engine::seam::Clock;
use basalt_sets::api::bucket_config::Lock;
use basalt_sets::api::versioning_exclusions::VersioningExclusions;
use basalt_sets::api::{
    Body, CompletionClaims, Condition, Deletion, NewUpload, PartName, Put, StorageClass,
};
use basalt_sets::staging::stage::BytesSource;
use futures_util::future::join3;

use super::*;
use crate::Span;
use crate::Store;
use crate::testing::{TestStore, WALL_START_MS, free_orphans, settle_all};

type Tested = Store;

const BUCKET: &str = "bucket";
const NULL: VersionName = VersionName::Null;
static KEY: Bytes = Bytes::from_static(b"key");

#[derive(Clone, Copy, Debug)]
enum Place {
    /// The head of a key in an unversioned bucket.
    Only,
    /// The head, while versioning is suspended.
    Head,
    /// Archived behind a version with an id.
    Archived,
    /// Archived, and current because its successor was removed.
    Uncovered,
}

#[derive(Clone, Copy, Debug)]
enum Writer {
    Put,
    Completion,
    Delete,
    Removal,
}

async fn put(store: &Tested, body: &'static str) -> Result<Option<VersionName>> {
    let put = Put {
        bucket: BUCKET.into(),
        key: KEY.clone(),
        size: body.len() as u64,
        class: StorageClass::Standard,
        metadata: Vec::new(),
        tags: Vec::new(),
        condition: Condition::None,
    };
    Box::pin(store.objects().put(put, &mut BytesSource::new(body.into())))
        .await
        .map(|written| written.name)
}

async fn delete(store: &Tested, version: Option<VersionName>) -> Result<()> {
    let deletion = Deletion { version, ..Deletion::of(KEY.clone()) };
    store.objects().delete(BUCKET, &deletion).await.map(drop)
}

async fn set_versioning(store: &Tested, versioning: Versioning) {
    store
        .buckets()
        .set_versioning(BUCKET, versioning, VersioningExclusions::default())
        .await
        .unwrap();
}

async fn prepare(store: &Tested, place: Place) {
    store.buckets().create(BUCKET).await.unwrap();
    put(store, "old").await.unwrap();
    if matches!(place, Place::Archived | Place::Uncovered) {
        set_versioning(store, Versioning::Enabled).await;
        let newer = put(store, "newer").await.unwrap();
        if matches!(place, Place::Uncovered) {
            delete(store, newer).await.unwrap();
        }
    }
    if !matches!(place, Place::Only) {
        set_versioning(store, Versioning::Suspended).await;
    }
}

/// Whether the hold was acknowledged before the write ended, and the version that it protects is the old one.
async fn race(store: &Tested, slow: &Tested, writer: Writer, after: Duration) -> bool {
    let id = store.uploads().create(BUCKET, &KEY, NewUpload::default()).await.unwrap();
    let part = store
        .uploads()
        .put_part(BUCKET, &KEY, &id, 1, 3, &mut BytesSource::new("new".into()))
        .await;
    let parts =
        [PartName { number: 1, etag: part.unwrap().etag.to_string(), checksums: Vec::new() }];
    let write = async {
        let outcome = match writer {
            Writer::Put => put(slow, "new").await.map(drop),
            Writer::Completion => {
                let claims = CompletionClaims::default();
                slow.uploads()
                    .complete(BUCKET, &KEY, &id, &parts, Condition::None, &claims)
                    .await
                    .map(drop)
            }
            Writer::Delete => delete(slow, None).await,
            Writer::Removal => delete(slow, Some(NULL)).await,
        };
        (outcome, store.runtime().now())
    };
    let enable = async {
        store.runtime().sleep(after).await;
        set_versioning(store, Versioning::Enabled).await;
    };
    let lock = async {
        store.runtime().sleep(after).await;
        // The change applies to writes long before it is acknowledged.
        while store.buckets().get(BUCKET).await.unwrap().versioning != Versioning::Enabled {
            store.runtime().sleep(Duration::from_millis(1)).await;
        }
        store.buckets().set_lock(BUCKET, Lock::default()).await.unwrap();
        Box::pin(store.objects().set_legal_hold(BUCKET, &KEY, NULL, true)).await?;
        let at = store.runtime().now();
        Ok::<_, Error>((
            store.objects().head(BUCKET, &KEY, Some(NULL)).await.expect("it is held"),
            at,
        ))
    };
    let ((written, written_at), held, ()) = join3(write, lock, enable).await;
    // A writer that was overtaken by several slots cannot tell whether it had won its own.
    let is_unknown = matches!(written, Err(Error::Unknown { .. }));
    let Ok((held, held_at)) = held else {
        assert!(matches!(writer, Writer::Delete | Writer::Removal), "{held:?}");
        assert!(written.is_ok() || is_unknown, "{written:?}");
        return false;
    };
    let expected = if matches!(writer, Writer::Removal) { Err(HELD) } else { Ok(()) };
    assert!(written == expected || is_unknown, "{written:?}");
    store.runtime().sleep(Duration::from_secs(10)).await;
    settle_all(store).await;
    free_orphans(&store.for_records()).await;
    let whole = |_: &_| Some(Span { start: 0, end: 3 });
    let (now, body) =
        store.objects().get(BUCKET, &KEY, Some(NULL), whole).await.expect("it is held");
    assert_eq!((now.etag, now.legal_hold), (held.etag, Some(true)));
    body.unwrap().next().await.unwrap().unwrap() == "old" && held_at < written_at
}

#[test]
#[ignore = "slow"]
fn a_locked_null_version_outlasts_a_writer_from_before_the_lock() {
    for place in [Place::Only, Place::Head, Place::Archived, Place::Uncovered] {
        for writer in [Writer::Put, Writer::Completion, Writer::Delete, Writer::Removal] {
            let mut overtaken = 0;
            for seed in 0..16 {
                let world = TestStore::new(seed, WALL_START_MS).upgraded();
                let (store, slow) =
                    (world.store.clone(), world.distant_core(Duration::from_millis(80)));
                println!("{place:?}, {writer:?}, seed {seed}");
                let has_overtaken = world.simulation.block_on(&world.runtime, async move {
                    Box::pin(prepare(&store, place)).await;
                    let after = Duration::from_millis(40 + seed * seed * 4);
                    Box::pin(race(&store, &slow, writer, after)).await
                });
                overtaken += u32::from(has_overtaken);
            }
            assert!(overtaken > 0, "the lock never overtook {writer:?} at {place:?}");
        }
    }
}
