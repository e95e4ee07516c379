//! Races that lost or misreported data in random runs (`tests/seeds.txt`). The store has no background
//! workers here, so the script alone orders the operations.

use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::record::{Fields, Kind, Record};
use basalt_engine::request::{Digest, Reply, Request, SmallShard};
use basalt_engine::seam::Clock;
use basalt_engine::units::{
    Ballot, BlockCount, DriveIndex, Key, Keyspace, OperationId, PayloadId, SetIndex, Slot,
};
use basalt_jobs::{Jobs, Purge};
use basalt_minio::testing::{Generator, keys, layout};
use basalt_minio::{DriveError, DriveId};
use basalt_store::minio::{FileRemover, Removal};
use basalt_store::testing::minio::import;
use basalt_store::testing::{DRIVES, TestStore, bare_record, free_orphans, settle_all};
use basalt_store::{
    Condition, Deletion, Error, ListVersions, ListedVersion, Put, StorageClass, Store, VersionName,
    Versioning, VersioningExclusions,
};
use basalt_world::scripted::{BUCKET, ScriptedCluster, Whole, put_on};
use bytes::Bytes;
use futures_util::future::{LocalBoxFuture, poll_immediate};

/// The first move takes this key away from [`SOURCE`].
const NAME: &str = "key1";
static KEY: Bytes = Bytes::from_static(NAME.as_bytes());
const SOURCE: SetIndex = SetIndex(0);
/// Too large to be stored with the record.
const BYTES: usize = 20_000;
/// Virtual time in which the drives answer all requests in flight.
const ROUND_TRIP: Duration = Duration::from_millis(20);

/// Runs `script` on a new deployment with an empty bucket and an added set.
fn run<T: 'static>(script: impl AsyncFnOnce(&Store) -> T + 'static) -> T {
    let world = TestStore::grown_with_drives(1, BlockCount(1 << 14));
    let store = world.store.for_records();
    world.simulation.block_on(&world.runtime, async move {
        store.buckets().create(BUCKET).await.unwrap();
        script(&store).await
    })
}

/// Runs `script` with 1, 2, 3... as the steps for [`interrupt`], until it returns `None`.
fn at_every_step(script: impl AsyncFn(&Store, u32) -> Option<()> + Copy + 'static) {
    let is_interrupted = |&steps: &u32| {
        println!("interrupting after {steps} steps");
        run(async move |store| script(store, steps).await).is_some()
    };
    assert!((1..).take_while(is_interrupted).count() > 1);
}

/// Suspends `request` after `steps` round trips while all of `other` runs. Returns `None` if
/// `request` needs fewer.
async fn interrupt<T>(
    store: &Store,
    steps: u32,
    request: impl Future<Output = T>,
    other: impl Future,
) -> Option<T> {
    let mut request = pin!(request);
    for _ in 0..steps {
        if poll_immediate(&mut request).await.is_some() {
            return None;
        }
        store.runtime().sleep(ROUND_TRIP).await;
    }
    other.await;
    store.runtime().sleep(ROUND_TRIP).await;
    Some(request.await)
}

async fn put(store: &Store, bytes: usize) -> VersionName {
    put_on(store, BUCKET, NAME, bytes).await.unwrap().name.unwrap_or(VersionName::Null)
}

async fn delete(store: &Store, name: VersionName) {
    let (key, version, condition) = (KEY.clone(), Some(name), Condition::None);
    let deletion = Deletion { key, version, condition, may_bypass_governance: false };
    store.objects().delete(BUCKET, &deletion).await.unwrap();
}

async fn set_versioning(store: &Store, state: Versioning) {
    store.buckets().set_versioning(BUCKET, state, VersioningExclusions::default()).await.unwrap();
}

/// Lists the versions, oldest first.
async fn versions(store: &Store) -> Vec<VersionName> {
    let (bucket, prefix) = (BUCKET.to_owned(), Bytes::new());
    let list = ListVersions { bucket, prefix, delimiter: None, after: None, limit: 100 };
    let name = |entry| match entry {
        ListedVersion::Version { name, .. } => name,
        ListedVersion::CommonPrefix(_) => unreachable!("there is no delimiter"),
    };
    store.lister().list_versions(list).await.unwrap().entries.into_iter().rev().map(name).collect()
}

async fn open_move(store: &Store) {
    let is_at_source = || store.registers().place(BUCKET, &KEY).set == SOURCE;
    assert!(is_at_source());
    store.rebalancer().begin_moves().await.unwrap();
    let seen = store.registers().current_assignment().await.unwrap();
    store.rebalancer().open_move(&seen, &seen.moves()[0]).await.unwrap();
    assert!(!is_at_source());
}

async fn move_logs(store: &Store) {
    let open = store.registers().current_assignment().await.unwrap();
    assert_eq!(store.rebalancer().move_logs(&open.moves()[0], drop).await.unwrap().failed, 0);
}

async fn move_key(store: &Store) {
    open_move(store).await;
    move_logs(store).await;
}

/// One pass over the source. Returns the number of forwarding records that it found.
async fn move_payloads(store: &Store) -> u64 {
    store.rebalancer().rebalance_payloads(SOURCE, drop).await.unwrap().seals
}

async fn drain_source(store: &Store) {
    while move_payloads(store).await > 0 {}
}

/// Exactly these drives of the source are offline from now on.
fn set_offline(store: &Store, drives: std::ops::Range<u8>) {
    store.test_mailbox().off.replace(drives.map(DriveIndex).collect());
}

async fn stored_key(store: &Store) -> Key {
    Key::new(Keyspace::Objects, store.buckets().get(BUCKET).await.unwrap().incarnation, &KEY)
}

async fn ask(store: &Store, drive: u8, request: Request) -> Reply {
    store.test_mailbox().drives[usize::from(drive)].handle(request).await
}

async fn digest(store: &Store, drive: u8) -> Digest {
    match ask(store, drive, Request::Digest { key: stored_key(store).await, payload: true }).await {
        Reply::Digest(digest) => digest,
        other => panic!("{other:?}"),
    }
}

async fn overtake_a_listing_with_a_whole_move(store: &Store, steps: u32) -> Option<()> {
    set_versioning(store, Versioning::Enabled).await;
    let written = [put(store, 1).await, put(store, 2).await];
    let whole_move = async {
        move_key(store).await;
        drain_source(store).await;
    };
    assert_eq!(interrupt(store, steps, versions(store), whole_move).await?, written);
    Some(())
}

#[test]
fn no_version_is_omitted_when_a_whole_move_overtakes_a_listing() {
    at_every_step(overtake_a_listing_with_a_whole_move);
}

struct NoRemovals;

impl FileRemover for NoRemovals {
    fn remove(&self, _: DriveId, _: Removal) -> LocalBoxFuture<'static, Result<(), DriveError>> {
        unreachable!("no conversion runs")
    }
}

#[test]
fn no_version_is_omitted_from_a_bucket_that_was_taken_over_from_minio() {
    at_every_step(async |store, steps| {
        store.buckets().delete(BUCKET).await.unwrap();
        let minio = Generator::new(1, layout(&[(2, 4)]), keys());
        store.minio().attach(minio.deployment().0, Rc::new(NoRemovals));
        import(store, &[(BUCKET, Versioning::Enabled)]).await.unwrap();
        overtake_a_listing_with_a_whole_move(store, steps).await
    });
}

#[test]
fn each_version_is_listed_once_while_its_key_moves() {
    at_every_step(async |store, steps| {
        set_versioning(store, Versioning::Enabled).await;
        let written = [put(store, 1).await, put(store, 2).await];
        assert_eq!(interrupt(store, steps, versions(store), move_key(store)).await?, written);
        Some(())
    });
}

#[test]
fn a_listing_and_the_rebalance_take_over_the_same_version() {
    at_every_step(async |store, steps| {
        set_versioning(store, Versioning::Enabled).await;
        let mut written = vec![put(store, 1).await, put(store, 2).await];
        open_move(store).await;
        written.push(put(store, 3).await);
        assert_eq!(interrupt(store, steps, versions(store), move_logs(store)).await?, written);
        Some(())
    });
}

#[test]
fn tagging_and_a_payload_move_do_not_undo_each_other() {
    for interrupts_tagging in [true, false] {
        at_every_step(async move |store, steps| {
            put(store, BYTES).await;
            move_key(store).await;
            let tags = vec![("name".to_owned(), "value".to_owned())];
            let tag = async { store.objects().set_tags(BUCKET, &KEY, None, &tags).await.unwrap() };
            if interrupts_tagging {
                interrupt(store, steps, tag, drain_source(store)).await?;
            } else {
                interrupt(store, steps, move_payloads(store), tag).await?;
            }
            drain_source(store).await;
            set_offline(store, 0..DRIVES);
            assert_eq!(ScriptedCluster::read_on(store, NAME, 1, BYTES).await, Ok(()));
            assert_eq!(store.objects().head(BUCKET, &KEY, None).await.unwrap().tags, tags);
            Some(())
        });
    }
}

#[test]
fn deleting_a_null_version_that_is_being_replaced_affects_no_other_record() {
    for head_is_removal in [true, false] {
        at_every_step(async move |store, steps| {
            let null = put(store, 1).await;
            set_versioning(store, Versioning::Enabled).await;
            let kept = put(store, 2).await;
            if head_is_removal {
                delete(store, put(store, 3).await).await;
            }
            set_versioning(store, Versioning::Suspended).await;
            interrupt(store, steps, delete(store, null), put(store, 4)).await?;
            let listed = versions(store).await;
            assert!(listed == [kept] || listed == [kept, null], "{listed:?}");
            for name in listed {
                delete(store, name).await;
            }
            store.buckets().delete(BUCKET).await.unwrap();
            Some(())
        });
    }
}

/// Makes the second of three versions current again. Returns it, and a PUT that is conditional on
/// it.
async fn uncover_version(store: &Store, bytes: usize) -> (VersionName, Put) {
    set_versioning(store, Versioning::Enabled).await;
    put(store, 1).await;
    let second = put_on(store, BUCKET, NAME, bytes).await.unwrap();
    delete(store, put(store, 3).await).await;
    let (bucket, key, class) = (BUCKET.to_owned(), KEY.clone(), StorageClass::Standard);
    let condition = Condition::Matches(second.etag.to_string());
    let put =
        Put { bucket, key, size: 0, class, metadata: Vec::new(), tags: Vec::new(), condition };
    (second.name.unwrap(), put)
}

#[test]
fn a_version_keeps_its_data_when_a_conditional_write_fences_its_deletes() {
    for (bytes, is_moved) in [(2, false), (2, true), (BYTES, false), (BYTES, true)] {
        run(async move |store| {
            let (second, put) = uncover_version(store, bytes).await;
            if is_moved {
                move_key(store).await;
            }
            let written = store.objects().put(put, &mut Whole::new(Bytes::new())).await.unwrap();
            drain_source(store).await;
            settle_all(store).await;
            free_orphans(store).await;
            delete(store, written.name.unwrap()).await;
            assert_eq!(versions(store).await[1..], [second]);
            assert_eq!(ScriptedCluster::read_on(store, NAME, 1, bytes).await, Ok(()));
        });
    }
}

#[test]
fn a_conditional_write_replaces_a_version_whose_data_is_unreadable() {
    run(async |store| {
        let (_, put) = uncover_version(store, BYTES).await;
        let key = store.objects().object(BUCKET, &KEY, None, false).await.unwrap().key;
        let (slot, record) = store.registers().decide_head(SOURCE, &key).await.unwrap().unwrap();
        let mut fields = Fields { operation: OperationId(1), ..record.fields() };
        fields.payloads[0].payload = PayloadId(1);
        let (epoch, slot) = (store.sets().epoch(SOURCE), slot.next());
        for drive in 0..DRIVES {
            let (key, record) = (key.clone(), Record::encode(&fields));
            ask(store, drive, Request::Learn { epoch, key, slot, record, copy: None }).await;
        }
        ScriptedCluster::read_on(store, NAME, 1, BYTES).await.unwrap_err();
        store.objects().put(put, &mut Whole::new(Bytes::new())).await.unwrap();
    });
}

#[test]
fn the_rebalance_finds_a_forwarding_record_on_which_drives_disagree() {
    run(async |store| {
        put(store, BYTES).await;
        open_move(store).await;
        set_offline(store, 0..1);
        move_logs(store).await;
        store.runtime().sleep(ROUND_TRIP).await;
        // The only read quorum includes the drive that missed the forwarding record.
        set_offline(store, 2..DRIVES);
        assert_eq!(move_payloads(store).await, 1);
    });
}

#[test]
fn a_move_leaves_no_undecided_write_at_the_source() {
    for drive in 0..DRIVES {
        run(async move |store| {
            let accept = Request::Accept {
                epoch: store.sets().map(SOURCE).epoch,
                key: stored_key(store).await,
                slot: Slot::first(store.sets().generation(SOURCE)),
                ballot: Ballot::FAST,
                base: None,
                record: bare_record(store, Kind::Data),
                copy: None,
                fresh: true,
            };
            assert!(matches!(ask(store, drive, accept).await, Reply::Accepted { .. }));
            move_key(store).await;
            store.runtime().sleep(ROUND_TRIP).await;
            let last = digest(store, drive).await.slots.pop().and_then(|slot| slot.accepted);
            assert_ne!(last.map(|(_, record)| record.kind()), Some(Kind::Data));
        });
    }
}

/// The write may have been chosen, so no forwarding record can take its slot.
#[test]
fn an_undecided_write_without_data_does_not_keep_a_move_open() {
    let record = run(async |store| {
        put(store, BYTES).await;
        digest(store, 0).await.slots.remove(0).accepted.unwrap().1
    });
    run(async move |store| {
        for drive in 0..DRIVES {
            let accept = Request::Accept {
                epoch: store.sets().map(SOURCE).epoch,
                key: stored_key(store).await,
                slot: Slot::first(store.sets().generation(SOURCE)),
                ballot: if drive == 0 { Ballot { round: 1, proposer: 1 } } else { Ballot::FAST },
                base: None,
                record: record.clone(),
                copy: None,
                fresh: true,
            };
            assert!(matches!(ask(store, drive, accept).await, Reply::Accepted { .. }));
        }
        open_move(store).await;
        let open = store.registers().current_assignment().await.unwrap();
        assert_eq!(store.rebalancer().move_logs(&open.moves()[0], drop).await.unwrap().failed, 1);

        // The first pass of healing suspects the loss, and the second decides the write.
        let key = stored_key(store).await;
        store.repair().settle_key(SOURCE, &key).await.unwrap_err();
        store.repair().fence_lost_writers(SOURCE).await.unwrap();
        // The forwarding record is decided too, but cannot be acknowledged without the data.
        let settled = store.repair().settle_key(SOURCE, &key).await;
        assert!(matches!(settled, Err(Error::Unknown { .. })), "{settled:?}");
        move_logs(store).await;
        assert_eq!(store.registers().current_assignment().await.unwrap().moves(), []);
        put(store, 1).await;
    });
}

#[test]
fn a_set_that_has_finished_its_move_purges_while_other_sets_still_move() {
    run(async |store| {
        put(store, BYTES).await;
        move_key(store).await;
        drain_source(store).await;
        settle_all(store).await;
        store.rebalancer().begin_moves().await.unwrap();
        let seen = store.registers().current_assignment().await.unwrap();
        assert!(!seen.is_moving(SOURCE));
        store.rebalancer().open_move(&seen, &seen.moves()[0]).await.unwrap();

        let mut purge = Purge::new(&store.purger(), SOURCE);
        for _ in 0..3 {
            purge.round().await.unwrap();
        }
        assert_eq!(digest(store, 0).await.slots.len(), 0);
        assert_eq!(ScriptedCluster::read_on(store, NAME, 1, BYTES).await, Ok(()));
        assert_eq!(versions(store).await, [VersionName::Null]);
    });
}

#[test]
fn a_drive_stores_no_corrupt_copy_of_a_small_object() {
    let (slot, record) = run(async |store| {
        put(store, 4).await;
        let head = digest(store, 0).await.slots.remove(0);
        (head.slot, head.accepted.unwrap().1)
    });
    run(async move |store| {
        let (payload, drive) = (record.payload(0).payload, record.payload(0).order[0]);
        let (epoch, operation) = (store.sets().map(SOURCE).epoch, record.operation());
        let intact = SmallShard::copy(payload, Bytes::from_static(b"data"));
        let corrupt = SmallShard { bytes: Bytes::from_static(b"dat!"), ..intact };
        for (shard, is_intact) in [(corrupt, false), (intact, true)] {
            let (key, record) = (stored_key(store).await, record.clone());
            let copy = Some(shard.clone());
            let learn = Request::Learn { epoch, key: key.clone(), slot, record, copy };
            for request in [learn, Request::StageSmall { payload, key, operation, shard }] {
                ask(store, drive, request).await;
                assert_eq!(digest(store, drive).await.slots[0].has_shards, is_intact);
            }
        }
    });
}
