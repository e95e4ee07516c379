//! Requests that act on an outdated view: of a bucket's versioning, of a key's current version, and
//! of a bucket that has been deleted.

use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::request::{Reply, Request};
use basalt_engine::seam::Clock;
use basalt_engine::units::{BlockCount, DriveIndex, SetIndex};
use basalt_sets::error::SourceError;
use basalt_store::testing::TestStore;
use basalt_store::{
    BodyDigests, Checksum, Condition, Deletion, Error, Put, Source, StorageClass, Store,
    VersionName, Versioning, VersioningExclusions,
};
use basalt_world::mailbox::{SimHost, Tamper};
use basalt_world::scripted::{BUCKET, ScriptedCluster, Setting, Whole, put_on, tell};
use bytes::Bytes;
use futures_util::future::{join, maybe_done, poll_immediate};

const SECOND: Duration = Duration::from_secs(1);
/// Virtual time in which the drives answer all requests in flight.
const ROUND_TRIP: Duration = Duration::from_millis(20);
const SET: SetIndex = SetIndex(0);
const NAME: &str = "key";
static KEY: Bytes = Bytes::from_static(NAME.as_bytes());

async fn enable_versioning(store: &Store) {
    let exclusions = VersioningExclusions::default();
    store.buckets().set_versioning(BUCKET, Versioning::Enabled, exclusions).await.unwrap();
}

fn put_of(size: u64, condition: Condition) -> Put {
    let (bucket, key, class) = (BUCKET.to_owned(), KEY.clone(), StorageClass::Standard);
    Put { bucket, key, size, class, metadata: Vec::new(), tags: Vec::new(), condition }
}

#[test]
fn a_core_that_only_reads_learns_that_versioning_was_enabled() {
    for (sets, is_busy) in [(1, false), (1, true), (3, false), (3, true)] {
        let world = TestStore::with_small_sets(sets, BlockCount(1 << 14)).upgraded();
        let (writer, reader) = (world.store.clone(), world.other_core());
        world.simulation.block_on(&world.runtime, async move {
            writer.buckets().create(BUCKET).await.unwrap();
            put_on(&writer, BUCKET, NAME, 1).await.unwrap();
            let version = async || reader.objects().head(BUCKET, &KEY, None).await.unwrap().version;
            assert_eq!([version().await, version().await], [None, None]);
            let mut enable = pin!(enable_versioning(&writer));
            while poll_immediate(&mut enable).await.is_none() {
                if is_busy {
                    version().await;
                }
                reader.runtime().sleep(ROUND_TRIP).await;
            }
            assert_eq!(version().await, Some(VersionName::Null));
        });
    }
}

/// Lets `request` make `steps` round trips. Returns whether it has ended.
async fn advance(store: &Store, request: &mut (impl Future + Unpin), steps: u32) -> bool {
    for _ in 0..steps {
        if poll_immediate(&mut *request).await.is_some() {
            return true;
        }
        store.runtime().sleep(ROUND_TRIP).await;
    }
    false
}

/// The second of three versions is deleted slowly. Meanwhile the third is deleted, and a slow PUT
/// starts that is conditional on the second. Returns whether a reader saw the first while `offline`
/// drives were missing.
async fn race_deletes_with_a_put(
    store: &Store,
    slow: &Store,
    (before, after): (u32, u32),
    (delay, offline): (Duration, u8),
) -> bool {
    store.buckets().create(BUCKET).await.unwrap();
    enable_versioning(store).await;
    let put = async |bytes| put_on(store, BUCKET, NAME, bytes).await.unwrap();
    let (first, second, third) = (put(1).await, put(2).await, put(3).await);
    let delete = async |version| {
        let deletion = Deletion { version, ..Deletion::of(KEY.clone()) };
        store.objects().delete(BUCKET, &deletion).await.unwrap();
    };
    let mut slow_delete = Box::pin(maybe_done(delete(second.name)));
    advance(store, &mut slow_delete, before).await;
    delete(third.name).await;

    let (put, mut body) =
        (put_of(0, Condition::Matches(second.etag.to_string())), Whole::new(Bytes::new()));
    let read = async {
        store.runtime().sleep(delay).await;
        advance(store, &mut slow_delete, after).await;
        store.test_mailbox().off.replace((0..offline).map(DriveIndex).collect());
        let head = store.objects().head(BUCKET, &KEY, None).await;
        store.test_mailbox().off.take();
        match head {
            // A slot of the PUT may be undecided.
            Err(Error::Unavailable { .. }) if offline > 0 => None,
            head => head.unwrap().version,
        }
    };
    let (written, seen) = join(slow.objects().put(put, &mut body), read).await;
    if seen == first.name {
        assert!(written.is_err(), "the PUT matched a version that was seen to be deleted");
        assert_eq!(store.objects().head(BUCKET, &KEY, None).await.unwrap().version, first.name);
    }
    seen == first.name
}

fn race_deletes_with_puts(offline: u8) {
    let mut races = 0;
    // The slow delete stops early, as if its node had died, or runs to its end.
    for steps in (2..6).flat_map(|before| [(before, 1), (before, 20)]) {
        for delay in (0..16).map(|number| number * SECOND / 2) {
            let world = TestStore::with_small_sets(1, BlockCount(1 << 14)).upgraded();
            let (store, slow) = (world.store.clone(), world.distant_core(SECOND));
            races += u32::from(world.simulation.block_on(&world.runtime, async move {
                Box::pin(race_deletes_with_a_put(&store, &slow, steps, (delay, offline))).await
            }));
        }
    }
    assert!(races > 0);
}

#[test]
fn a_conditional_write_does_not_match_a_version_that_was_deleted_as_it_became_current() {
    race_deletes_with_puts(0);
}

#[test]
fn a_conditional_write_does_not_match_a_version_that_a_read_only_set_showed_as_deleted() {
    race_deletes_with_puts(2);
}

/// Only the first two drives, a read quorum, are asked to close a bucket.
struct ClosesOnTwo;

impl Tamper for ClosesOnTwo {
    fn request(&self, _: &SimHost, drive: DriveIndex, request: Request) -> Request {
        match request {
            Request::CloseBucket { .. } if drive.0 >= 2 => {
                Request::Closed { after: None, limit: 1 }
            }
            request => request,
        }
    }
}

/// A body that arrives after its bucket was deleted and the first drives were replaced.
struct Overtaken<'a> {
    cluster: &'a ScriptedCluster,
    replaced: usize,
    body: Option<Bytes>,
}

impl Source for Overtaken<'_> {
    async fn next(&mut self) -> Result<Option<Bytes>, SourceError> {
        if self.body.is_some() {
            self.cluster.store().buckets().delete(BUCKET).await.unwrap();
            self.cluster.machine.places[0][..self.replaced].iter().for_each(|at| at.exchange());
            self.cluster.pass(60 * SECOND).await;
        }
        Ok(self.body.take())
    }

    fn finish(&mut self, _: &BodyDigests) -> Result<Vec<Checksum>, SourceError> {
        Ok(Vec::new())
    }
}

#[test]
fn a_deleted_bucket_accepts_no_write_after_the_drives_that_closed_it_were_replaced() {
    for replaced in [2, 1] {
        let setting = Setting { tamper: Some(Rc::new(ClosesOnTwo)), ..Setting::default() };
        tell(1, setting, async move |cluster: &ScriptedCluster| {
            cluster.pass(10 * SECOND).await;
            let store = cluster.store();
            let incarnation = store.buckets().get(BUCKET).await.unwrap().incarnation;
            let mut body = Overtaken { cluster, replaced, body: Some("late".into()) };
            let written = store.objects().put(put_of(4, Condition::None), &mut body).await;
            assert_eq!(written.err(), Some(Error::NoSuchBucket));
            if replaced == 1 {
                let drive = cluster.shared.hosts()[&(SET, DriveIndex(0))].1.drive().unwrap();
                let closed = drive.handle(Request::Closed { after: None, limit: 10 }).await;
                assert!(matches!(closed, Reply::Closed(buckets) if buckets == [incarnation]));
            }
        });
    }
}
