//! Background work keeps data while nothing proves that it is unneeded: that of a bucket whose
//! record cannot be decoded, of keys whose new set was restored, and on a damaged drive.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::drive::inspect::Inspection;
use basalt_engine::level::FeatureLevel;
use basalt_engine::request::Reply;
use basalt_engine::sim::SimDisk;
use basalt_engine::units::{BlockIndex, DriveId, DriveIndex, Key, Keyspace, SetIndex};
use basalt_jobs::Jobs;
use basalt_sets::register::cluster::Consistency;
use basalt_sets::warnings::Warning;
use basalt_store::{Deletion, NewUpload, bucket_key};
use basalt_world::mailbox::{SimHost, Tamper};
use basalt_world::node::{Growth, Machine};
use basalt_world::processes;
use basalt_world::scripted::{BUCKET, ScriptedCluster, Setting, put_on, tell};
use bytes::Bytes;

const SECOND: Duration = Duration::from_secs(1);
pub(super) const KEYS: usize = 16;
const BYTES: usize = 70_000;
const LATER: [&str; 2] = ["later", "last"];
const LATER_BYTES: usize = 20_000;
const OTHER: &str = "other";
pub(super) const FIRST: SetIndex = SetIndex(0);
pub(super) const ADDED: SetIndex = SetIndex(1);

pub(super) fn keys() -> impl Iterator<Item = String> {
    (0..KEYS).map(|key| key.to_string())
}

pub(super) async fn fill(cluster: &ScriptedCluster) {
    for key in keys() {
        cluster.put(&key, BYTES).await.unwrap();
    }
}

async fn read_all(cluster: &ScriptedCluster) {
    for key in keys() {
        assert_eq!(cluster.read(&key, 1, BYTES).await, Ok(()), "key {key}");
    }
}

pub(super) async fn delete(cluster: &ScriptedCluster, key: &str) {
    let deletion = Deletion::of(Bytes::from(key.to_owned()));
    cluster.store().objects().delete(BUCKET, &deletion).await.unwrap();
}

pub(super) fn warnings(cluster: &ScriptedCluster) -> usize {
    cluster.store().sets().warnings().count(Warning::KeptData)
}

/// A set is added at the first restart. The purge is fast, and only the test rebalances.
pub(super) fn growing() -> Setting {
    let growth = Growth { sets: 1, after: 3600 * SECOND };
    let first_level = FeatureLevel::NEWEST;
    Setting { growth, first_level, purge_pause: Some(SECOND), ..Setting::default() }
}

pub(super) async fn restart(cluster: &ScriptedCluster) {
    cluster.restart().await;
    cluster.pass(10 * SECOND).await;
}

/// Moves the added set's keys to it, and leaves their data on the first set.
pub(super) async fn move_keys(cluster: &ScriptedCluster) {
    let store = cluster.store().for_records();
    let (rebalancer, registers) = (store.rebalancer(), store.registers());
    rebalancer.begin_moves().await.unwrap();
    let begun = registers.current_assignment().await.unwrap();
    if let Some(one) = begun.moves().first().filter(|one| !one.is_open) {
        rebalancer.open_move(&begun, one).await.unwrap();
    }
    if let Some(one) = registers.current_assignment().await.unwrap().moves().first() {
        rebalancer.move_logs(one, drop).await.unwrap();
    }
}

/// Returns how many forwarding records a pass over the first set deletes, and how many fail.
async fn move_data(cluster: &ScriptedCluster) -> (usize, usize) {
    let rebalancer = cluster.store().for_records().rebalancer();
    let pass = rebalancer.rebalance_payloads(FIRST, drop).await.unwrap();
    cluster.pass(30 * SECOND).await;
    (pass.ended as usize, pass.failed as usize)
}

pub(super) fn moved_keys(cluster: &ScriptedCluster, bucket: &str) -> Vec<String> {
    let registers = cluster.store().registers();
    keys().filter(|key| registers.place(bucket, key.as_bytes()).set == ADDED).collect()
}

/// Changes the bytes of the bucket's record, and returns the previous ones.
async fn edit_record(cluster: &ScriptedCluster, edit: impl FnOnce(&[u8]) -> Vec<u8>) -> Bytes {
    let (records, key) = (cluster.store().values().records(), bucket_key(BUCKET));
    let read = records.read(&key, Consistency::Linearizable).await.unwrap();
    let before = read.live().unwrap().metadata();
    let content = records.content(edit(&before).into());
    records.write(&key, read.unchanged(), Some(content)).await.unwrap();
    restart(cluster).await;
    before
}

/// As a later release might write it.
fn with_unknown_field(record: &[u8]) -> Vec<u8> {
    [record, &[0x80]].concat()
}

fn garbage(_: &[u8]) -> Vec<u8> {
    vec![0xee; 20]
}

/// The record cannot be decoded while the data moves, and also while the keys do if `is_early`.
fn rebalance_with_record(edit: fn(&[u8]) -> Vec<u8>, is_early: bool) {
    tell(1, growing(), async move |cluster| {
        fill(cluster).await;
        cluster.store().buckets().create(OTHER).await.unwrap();
        for key in keys() {
            put_on(&cluster.store(), OTHER, &key, BYTES).await.unwrap();
        }
        restart(cluster).await;
        if !is_early {
            move_keys(cluster).await;
        }
        let record = edit_record(cluster, edit).await;
        move_keys(cluster).await;
        move_data(cluster).await;

        let store = cluster.store();
        let listed = store.buckets().list().await.unwrap();
        assert_eq!(Vec::from_iter(listed.iter().map(|bucket| &*bucket.name)), [OTHER]);
        let (raised, others) = (warnings(cluster), moved_keys(cluster, OTHER));
        assert!(!others.is_empty());
        for key in others {
            let key = Bytes::from(key);
            let object = store.objects().object(OTHER, &key, None, false).await.unwrap();
            assert!(object.record.payloads().all(|layout| layout.set == ADDED.0), "{key:?} waits");
        }

        edit_record(cluster, |_| record.to_vec()).await;
        move_keys(cluster).await;
        assert_eq!(move_data(cluster).await.1, 0);
        read_all(cluster).await;
        assert_eq!((raised, warnings(cluster)), (1, 0));
    });
}

#[test]
fn a_move_frees_no_data_of_a_bucket_whose_record_cannot_be_decoded() {
    rebalance_with_record(with_unknown_field, false);
    rebalance_with_record(garbage, false);
}

#[test]
fn a_move_includes_all_keys_of_a_bucket_whose_record_cannot_be_decoded() {
    rebalance_with_record(with_unknown_field, true);
    rebalance_with_record(garbage, true);
}

#[test]
fn the_sweep_keeps_the_uploads_of_a_bucket_whose_record_cannot_be_decoded() {
    for edit in [with_unknown_field, garbage] {
        tell(2, Setting::default(), async move |cluster| {
            let (key, uploads) = (Bytes::from("key"), cluster.store().uploads());
            cluster.store().buckets().create(OTHER).await.unwrap();
            uploads.create(OTHER, &key, NewUpload::default()).await.unwrap();
            let id = uploads.create(BUCKET, &key, NewUpload::default()).await.unwrap();
            let record = edit_record(cluster, edit).await;
            let uploads = cluster.store().for_records().uploads();
            assert_eq!(uploads.sweep(FIRST, SECOND).await.unwrap().aborted, 1, "of the other");
            edit_record(cluster, |_| record.to_vec()).await;
            cluster.store().uploads().abort(BUCKET, &key, &id).await.expect("it is still open");
        });
    }
}

#[test]
fn a_new_bucket_does_not_replace_a_record_that_cannot_be_decoded() {
    tell(3, Setting::default(), async |cluster| {
        fill(cluster).await;
        let record = edit_record(cluster, with_unknown_field).await;
        assert!(cluster.store().buckets().create(BUCKET).await.is_err());
        edit_record(cluster, |_| record.to_vec()).await;
        read_all(cluster).await;
    });
}

fn disks(cluster: &ScriptedCluster, set: SetIndex) -> Vec<SimDisk> {
    cluster.machine.places[usize::from(set.0)].iter().map(|it| it.disk().unwrap()).collect()
}

pub(super) async fn snapshot_added_set(cluster: &ScriptedCluster) -> Vec<SimDisk> {
    processes::kill(&cluster.machine, &cluster.shared, 0, false);
    let snapshot = |disk: &SimDisk| {
        disk.record();
        disk.take_recording().image_at(0, 1)
    };
    let snapshots = disks(cluster, ADDED).iter().map(snapshot).collect();
    restart(cluster).await;
    snapshots
}

/// Swaps the contents of the added set's disks with those of `others`.
pub(super) async fn swap_added_set(cluster: &ScriptedCluster, others: &[SimDisk]) {
    processes::kill(&cluster.machine, &cluster.shared, 0, false);
    disks(cluster, ADDED).iter().zip(others).for_each(|(disk, other)| disk.swap(other));
    cluster.shared.observer.forget_history();
    restart(cluster).await;
}

/// Moves keys to the added set, and restores it to the time before. Returns its newer drives.
async fn move_keys_and_restore(cluster: &ScriptedCluster) -> Vec<SimDisk> {
    fill(cluster).await;
    restart(cluster).await;
    let snapshots = snapshot_added_set(cluster).await;
    move_keys(cluster).await;
    swap_added_set(cluster, &snapshots).await;
    snapshots
}

#[test]
fn the_source_keeps_the_data_of_keys_that_a_restored_set_has_lost() {
    tell(4, growing(), async |cluster| {
        let newer = move_keys_and_restore(cluster).await;
        let (pass, raised) = (move_data(cluster).await, warnings(cluster));
        swap_added_set(cluster, &newer).await;
        read_all(cluster).await;
        let moved = moved_keys(cluster, BUCKET).len();
        assert_eq!((pass, raised), ((0, moved), 1));
        assert_eq!((move_data(cluster).await, warnings(cluster)), ((moved, 0), 0));
        read_all(cluster).await;
    });
}

#[test]
fn writing_and_deleting_a_key_that_a_restored_set_has_lost_frees_its_data() {
    tell(4, Setting { purge_pause: Some(600 * SECOND), ..growing() }, async |cluster| {
        move_keys_and_restore(cluster).await;
        let (_, failed) = move_data(cluster).await;
        for key in moved_keys(cluster, BUCKET) {
            cluster.put(&key, 1).await.unwrap();
            delete(cluster, &key).await;
        }
        assert!(failed > 0);
        assert_eq!((move_data(cluster).await, warnings(cluster)), ((failed, 0), 0));
    });
}

#[test]
fn the_source_frees_the_data_of_keys_that_were_deleted_and_purged() {
    tell(5, growing(), async |cluster| {
        fill(cluster).await;
        restart(cluster).await;
        move_keys(cluster).await;
        let (moved, store) = (moved_keys(cluster, BUCKET), cluster.store().for_records());
        let incarnation = store.buckets().get(BUCKET).await.unwrap().incarnation;
        for key in &moved {
            delete(cluster, key).await;
        }
        for key in &moved {
            let key = Key::new(Keyspace::Objects, incarnation, key.as_bytes());
            let is_purged = async || {
                let read = store.registers().read_key_here(ADDED, &key).await;
                read.is_ok_and(|read| read.head().is_none())
            };
            cluster.await_work("the purge", 120 * SECOND, is_purged).await;
        }
        assert_eq!((move_data(cluster).await, warnings(cluster)), ((moved.len(), 0), 0));
    });
}

/// The first set reports that it is full.
pub(super) struct FullSet;

impl Tamper for FullSet {
    fn reply(&self, host: &SimHost, _: DriveIndex, mut reply: Reply) -> Reply {
        if let (Reply::Status(status), FIRST) = (&mut reply, host.set()) {
            status.free_bytes = 0;
        }
        reply
    }
}

#[test]
fn data_that_overflowed_is_kept_for_keys_that_a_restored_set_has_lost() {
    tell(4, Setting { tamper: Some(Rc::new(FullSet)), ..growing() }, async |cluster| {
        restart(cluster).await;
        cluster.store().rebalancer().pause().await.unwrap();
        fill(cluster).await;
        cluster.store().rebalancer().resume().await.unwrap();
        let snapshots = snapshot_added_set(cluster).await;
        move_keys(cluster).await;
        swap_added_set(cluster, &snapshots).await;
        cluster.pass(60 * SECOND).await;
        let rebalancer = cluster.store().for_records().rebalancer();
        let pass = rebalancer.end_overflow(ADDED, &drop).await.unwrap();
        assert_eq!((pass.records, pass.ended, warnings(cluster)), (KEYS as u64, 0, 1));
    });
}

fn first_drive(cluster: &ScriptedCluster) -> Option<(DriveId, bool)> {
    let drive = cluster.shared.hosts()[&(FIRST, DriveIndex(0))].1.drive()?;
    Some((drive.id(), drive.damaged().is_some()))
}

/// Writes objects without parity, and then the [`LATER`] ones with `parity`, which the first drive's
/// journal loses. The node then runs with the usual parity for longer than a salvage waits. Returns
/// the id that the drive had.
async fn damage_journal(cluster: &ScriptedCluster, parity: u8) -> DriveId {
    let restart_with = async |parity| {
        processes::kill(&cluster.machine, &cluster.shared, 0, false);
        cluster.start(&Machine { parity, ..cluster.machine.clone() }).await;
    };
    restart_with(0).await;
    fill(cluster).await;
    restart_with(parity).await;
    cluster.pass(30 * SECOND).await;
    cluster.checkpoint().await;
    for key in LATER {
        cluster.put(key, LATER_BYTES).await.unwrap();
    }
    cluster.pass(2 * SECOND).await;
    let (id, _) = first_drive(cluster).unwrap();
    processes::kill(&cluster.machine, &cluster.shared, 0, false);
    let disk = &disks(cluster, FIRST)[0];
    let storage = disk.look(&cluster.world);
    let batches = Inspection::read(&storage).await.unwrap().batches().await;
    disk.rot(batches[0].at.0, 700);
    cluster.start(&cluster.machine).await;
    assert_eq!(first_drive(cluster), Some((id, true)));
    let is_readable = cluster.read(LATER[1], 1, LATER_BYTES).await.is_ok();
    assert_eq!(is_readable, parity == 2, "the others need the drive's shard");
    cluster.pass(200 * SECOND).await;
    id
}

async fn assert_salvaged(cluster: &ScriptedCluster, old: DriveId) {
    assert!(first_drive(cluster).is_some_and(|(id, is_damaged)| id != old && !is_damaged));
    assert_eq!(cluster.store().membership().count_quorum(FIRST).await.missing, 0);
    assert_eq!(warnings(cluster), 0);
}

#[test]
fn a_drive_is_not_salvaged_until_the_objects_without_parity_are_deleted() {
    tell(6, Setting::default(), async |cluster| {
        let id = damage_journal(cluster, 0).await;
        assert_eq!((first_drive(cluster), warnings(cluster)), (Some((id, true)), 1));
        for key in LATER {
            delete(cluster, key).await;
        }
        cluster.pass(400 * SECOND).await;
        assert_salvaged(cluster, id).await;
    });
}

#[test]
fn a_drive_is_salvaged_if_it_keeps_its_shards_of_objects_without_parity() {
    tell(6, Setting::default(), async |cluster| {
        let id = damage_journal(cluster, 2).await;
        assert_salvaged(cluster, id).await;
        read_all(cluster).await;
    });
}

/// The second drive says that it has its shards, and cannot read them.
struct CorruptShards(Cell<bool>);

impl Tamper for CorruptShards {
    fn reply(&self, _: &SimHost, drive: DriveIndex, reply: Reply) -> Reply {
        match reply {
            Reply::Run(_) | Reply::Small(_) if drive == DriveIndex(1) && self.0.get() => {
                Reply::Failed(basalt_engine::Error::Corrupt { what: "shard", at: BlockIndex(0) })
            }
            reply => reply,
        }
    }
}

#[test]
fn a_drive_is_not_salvaged_while_a_corrupt_shard_uses_up_the_parity() {
    let corrupt = Rc::new(CorruptShards(Cell::new(true)));
    tell(
        7,
        Setting { tamper: Some(corrupt.clone()), ..Setting::default() },
        async move |cluster| {
            let id = damage_journal(cluster, 1).await;
            assert_eq!((first_drive(cluster), warnings(cluster)), (Some((id, true)), 1));
            corrupt.0.set(false);
            cluster.pass(400 * SECOND).await;
            assert_salvaged(cluster, id).await;
            cluster.read(LATER[1], 1, LATER_BYTES).await.unwrap();
        },
    );
}
