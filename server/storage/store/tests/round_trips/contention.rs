//! Proposals finish when many cores race for one key, even if drives are slow or hang.

use std::future::pending;
use std::time::Duration;

use basalt_engine::checksum::crc64;
use basalt_engine::request::{Refusal, Reply, Request};
use basalt_engine::seam::{Clock, Random};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{Ballot, DriveIndex, SetIndex};
use basalt_sets::api::Condition;
use basalt_sets::sets::query::STEP_DEADLINE;
use basalt_store::{Error, Store};
use bytes::Bytes;
use futures_util::future::join_all;

use crate::set::{BUCKET, Set, get, on_new_set, put, try_put};

static KEY: Bytes = Bytes::from_static(b"key");
/// One size is stored with the record, and the other as shards.
const SIZES: [u64; 2] = [100, 9000];

/// The first `hung` drives never reply.
fn delay_randomly(set: &Set, round_trip: Duration, hung: u8) {
    let runtime = set.runtime.clone();
    let delay =
        async move || runtime.sleep(round_trip * (runtime.random_u64() % 1000) as u32 / 1000).await;
    set.inject(async move |index, drive, request| {
        if index.0 < hung {
            return pending().await;
        }
        delay().await;
        let reply = drive.handle(request).await;
        delay().await;
        reply
    });
}

/// Checks that one of several conditional writes wins, and that the others learn that.
async fn race(set: &Set, store: &Store, writers: usize, bytes: u64) {
    let etag = store.objects().head(BUCKET, &KEY, None).await.expect("found").etag;
    let write = async |_| {
        let body = set.random_body(bytes);
        match try_put(&set.store(), "key", body.clone(), Condition::Matches(etag.to_string())).await
        {
            Ok(()) => Some(body),
            Err(Error::PreconditionFailed) => None,
            Err(error) => panic!("{writers} writers of {bytes} bytes: {error}"),
        }
    };
    let written = Vec::from_iter(join_all((0..writers).map(write)).await.into_iter().flatten());
    assert_eq!(written.len(), 1);
    get(store, "key", &written[0]).await;
}

#[test]
fn one_of_many_conditional_writes_wins_and_the_others_learn_that() {
    for round_trip in [1, 20, 300].map(Duration::from_millis) {
        println!("round trips of {round_trip:?}");
        on_new_set(async move |set, store| {
            put(&store, "key", &set.random_body(1)).await;
            delay_randomly(&set, round_trip, 0);
            for bytes in SIZES.repeat(2) {
                race(&set, &store, 16, bytes).await;
            }
        });
    }
}

/// The time that 256 writers on eight cores take, with a key each or with one for all.
async fn time_of_writers(set: &Set, key_of: impl Fn(usize) -> String) -> Duration {
    let (cores, start) = (Vec::from_iter((0..8).map(|_| set.store())), set.runtime.now());
    let write = async |writer: usize| put(&cores[writer % 8], &key_of(writer), &Bytes::new()).await;
    join_all((0..256).map(write)).await;
    set.runtime.now().since(start)
}

#[test]
fn many_unconditional_writers_of_one_key_share_commits() {
    on_new_set(async |set, store| {
        delay_randomly(&set, Duration::from_millis(2), 0);
        let separate = time_of_writers(&set, |writer| writer.to_string()).await;
        let together = time_of_writers(&set, |_| "key".into()).await;
        let object = store.objects().object(BUCKET, &KEY, None, false).await.expect("found");
        let read = store.registers().for_records().read_key_here(SetIndex(0), &object.key).await;
        let slot = read.expect("readable").slot();
        println!("{slot:?} after {together:?}; a key each takes {separate:?}");
        assert!(slot.sequence <= 16, "{slot:?}");
    });
}

#[test]
fn racing_writes_do_not_wait_for_hung_drives() {
    for hung in [7, 4, 1] {
        on_new_set(async move |set, store| {
            delay_randomly(&set, Duration::from_millis(2), hung);
            put(&store, "key", &set.random_body(1)).await;
            for bytes in SIZES.repeat(12) {
                let start = set.runtime.now();
                race(&set, &store, 3, bytes).await;
                let took = set.runtime.now().since(start);
                assert!(took < STEP_DEADLINE, "{hung} hung drives, {bytes} bytes: {took:?}");
            }
        });
    }
}

#[test]
fn a_timeout_does_not_lengthen_the_back_off() {
    on_new_set(async |set, store| {
        let refuse = |refusal| Reply::Refused { refusal, digest: Default::default() };
        set.inject(async move |index, drive, request| match request {
            Request::Accept { ballot, .. } if ballot.is_fast() => refuse(Refusal::Taken),
            Request::Prepare { ballot, .. } if ballot.round == 1 => match index.0 {
                0 => refuse(Refusal::Promised(Ballot { round: 2, ..ballot })),
                _ => pending().await,
            },
            request => drive.handle(request).await,
        });
        let start = set.runtime.now();
        try_put(&store, "key", set.random_body(100), Condition::None).await.expect("written");
        let after_timeout = set.runtime.now().since(start) - STEP_DEADLINE;
        assert!(after_timeout < Duration::from_millis(50), "{after_timeout:?}");
    });
}

#[test]
fn a_queued_writer_notices_a_hung_drive_that_has_no_pending_change_of_its_key() {
    on_new_set(async |set, store| {
        let (first, empty) = (SetIndex(0), Bytes::new());
        put(&store, "key", &empty).await;
        let key = store.objects().object(BUCKET, &KEY, None, false).await.expect("found").key;
        let registers = store.registers().for_records();
        let before = registers.read_key_here(first, &key).await.expect("readable");
        // Another drive than the one that keeps the queue.
        let hung = DriveIndex(u8::from(crc64(key.as_bytes()).is_multiple_of(16)));
        set.disks[usize::from(hung.0)].stall();
        put(&store, "other", &empty).await;
        set.inject(async move |index, drive, request| match request {
            Request::Accept { .. } | Request::Prepare { .. } if index == hung => pending().await,
            request => drive.handle(request).await,
        });
        let mut turn = registers.turn(first, &key);
        turn.wait_after_loss(&before).await.expect("the queue is empty");

        // The second write of a core queues, behind the turn above.
        let core = set.store();
        join_all([(); 2].map(|()| put(&core, "key", &empty))).await;
        assert_eq!(core.sets().unresponsive_drives(first), DriveSet::one(hung));
    });
}
