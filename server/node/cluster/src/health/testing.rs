//! Sets in given states, and objects with given shards, for the tests of what reports on them.

use std::time::Duration;

use basalt_engine::request::{DriveStatus, Member, Reply, Request, SetMap};
use basalt_engine::seam::WallMs;
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DriveId, DriveIndex, Epoch, Key, Keyspace, SetIndex};
use basalt_store::{BytesSource, Condition, Put, StorageClass, Store};
use bytes::Bytes;

use super::progress::{self, SetProgress};
use super::state::{Answers, SetState};

/// The map of a set of so many drives, and the answers of those that are `answering`. Those that are `blank` do not
/// vote.
pub(super) fn answers(
    number: u16,
    drives: u8,
    answering: &[u8],
    blank: &[u8],
) -> (SetMap, Answers) {
    let member = |position: u8| Member {
        drive: DriveId(u128::from(number) << 8 | u128::from(position)),
        voting: !blank.contains(&position),
    };
    let map = SetMap { epoch: Epoch(3), generation: 0, drives: (0..drives).map(member).collect() };
    let status = |position: &u8| {
        let status = DriveStatus {
            drive: map.drives[usize::from(*position)].drive,
            map: map.clone(),
            capacity_bytes: 1000,
            free_bytes: 400,
            keys: 7,
            unsettled: 2,
            journal_used_bytes: 5,
            payload_bytes: if blank.contains(position) { 150 } else { 600 },
            scrubbed_bytes: 120,
            corrupt: 1,
            unreadable_pages: 0,
            is_torn: false,
            is_comparing: false,
            is_live_copy: false,
            is_provisional: false,
        };
        (DriveIndex(*position), status)
    };
    let statuses = answering.iter().map(status).collect();
    let serving = answering.iter().copied().map(DriveIndex).collect();
    (map, Answers { statuses, serving, ..Answers::default() })
}

fn looked_at(number: u16, map: &SetMap, answers: Answers) -> SetState {
    let mut set = SetState::new(SetIndex(number), map.drive_count() / 2, map, answers);
    set.works = progress::update_progress(SetProgress::new(), &set, Duration::ZERO, WallMs(0));
    set
}

/// A set that gives these [`answers`].
pub fn set(number: u16, drives: u8, answering: &[u8], blank: &[u8]) -> SetState {
    let (map, answers) = answers(number, drives, answering, blank);
    looked_at(number, &map, answers)
}

/// Set 0 with a letter for each drive: `v`oting, `h`ealing, `j`oining, `d`amaged, `p`artly damaged, `r`ead-only, or
/// `-` for offline.
pub fn drawn(drives: &str) -> SetState {
    let with = |letters: &str| -> Vec<u8> {
        (0..)
            .zip(drives.chars())
            .filter(|(_, is)| letters.contains(*is))
            .map(|(at, _)| at)
            .collect()
    };
    let (map, mut answers) = answers(0, drives.len() as u8, &with("vhjdpr"), &with("h"));
    for (position, status) in &mut answers.statuses {
        status.unreadable_pages = with("p").contains(&position.0).into();
    }
    let [serving, refusing, failing, read_only]: [DriveSet; 4] =
        ["vhp", "j", "dr", "r"].map(|letters| with(letters).into_iter().map(DriveIndex).collect());
    looked_at(0, &map, Answers { serving, refusing, failing, read_only, ..answers })
}

/// Writes an object that is large enough to be erasure-coded.
pub async fn put(store: &Store, bucket: &str, key: &str) {
    put_sized(store, bucket, key, 50_000).await;
}

pub(super) async fn put_sized(store: &Store, bucket: &str, key: &str, bytes: usize) {
    let put = Put {
        bucket: bucket.to_owned(),
        key: Bytes::from(key.to_owned()),
        size: bytes as u64,
        class: StorageClass::Standard,
        metadata: Vec::new(),
        tags: Vec::new(),
        condition: Condition::None,
    };
    store
        .objects()
        .put(put, &mut BytesSource::new(vec![7; bytes].into()))
        .await
        .expect("it is stored");
}

/// Has a drive of set 0 find its shard of an object corrupt.
pub async fn damage_shard(store: &Store, bucket: &str, key: &str, drive: DriveIndex) {
    let incarnation = store.buckets().get(bucket).await.expect("it exists").incarnation;
    let key = Key::new(Keyspace::Objects, incarnation, key.as_bytes());
    let ask = async |request| {
        store.sets().mailbox().send(SetIndex(0), vec![(drive, request)]).next().await
    };
    let Some((_, Reply::Digest(digest))) =
        ask(Request::Digest { key: key.clone(), payload: false }).await
    else {
        panic!("the drive is online");
    };
    let (_, record) = digest.slots.last().and_then(|slot| slot.accepted.clone()).expect("a record");
    ask(Request::DoubtShard { payload: record.payload(0).payload, key }).await;
}
