//! An index with unreadable pages: only the requests that need them fail, and a rebuild restores the rest.

use std::collections::BTreeMap;
use std::rc::Rc;

use basalt_engine::drive::{Drive, KeyRange, Peers, RebuildReport, ScrubRate};
use basalt_engine::record::{Kind, Record};
use basalt_engine::request::{Certificate, Refusal, Reply, Request, SetMap};
use basalt_engine::sim::SimDisk;
use basalt_engine::units::{DriveId, Epoch, Incarnation, Key, OperationId, PayloadId, Slot};
use basalt_engine::{Error, Result};

use crate::many::{MEMORY, filled, opened, write};
use crate::support::{
    EPOCH, SimDrive, audit, check_small, digest, format, idle, in_world, inspect, key, map, put,
    request, settle,
};

const KEYS: u128 = 400;

type Heads = BTreeMap<Key, (Slot, Record)>;

/// Healthy drives that know `heads`.
#[derive(Clone)]
struct Others {
    heads: Heads,
    epoch: Epoch,
    have_shards: bool,
    new_id: Option<DriveId>,
}

impl Peers for Others {
    fn map(&self) -> Option<SetMap> {
        Some(SetMap { epoch: self.epoch, ..map() })
    }
    async fn keys(&self, range: &KeyRange) -> Result<(Vec<Key>, Option<KeyRange>)> {
        let is_within = |key: &&Key| {
            range.after.as_ref() < Some(key) && range.last.as_ref().is_none_or(|last| *key <= last)
        };
        let keys: Vec<Key> = self.heads.keys().filter(is_within).take(20).cloned().collect();
        let rest = keys.last().map(|last| KeyRange { after: Some(last.clone()), ..range.clone() });
        Ok((keys, rest))
    }
    async fn head(&self, key: &Key) -> Result<Option<(Slot, Record)>> {
        Ok(self.heads.get(key).cloned())
    }
    async fn possible_heads(&self, key: &Key) -> Result<Vec<Record>> {
        Ok(self.heads.get(key).map(|(_, record)| record.clone()).into_iter().collect())
    }
    async fn new_id(&self) -> Option<DriveId> {
        self.new_id
    }
    async fn can_do_without(&self, _: PayloadId, _: Option<usize>) -> bool {
        self.have_shards
    }
    fn closed(&self) -> Vec<Incarnation> {
        Vec::new()
    }
}

fn name(id: u128) -> String {
    format!("key {id}")
}

async fn delete(drive: &Rc<SimDrive>, id: u128) {
    let slot = Slot::first(0);
    let base = Some(Certificate { slot, operation: OperationId(id) });
    let reply =
        drive.handle(request(&key(&name(id)), slot.next(), base, Kind::Tombstone, !id)).await;
    assert!(matches!(reply, Reply::Accepted { .. }), "{reply:?}");
    settle(drive, &name(id), slot.next(), !id).await;
}

/// `None` where the drive fails the request.
async fn head(drive: &Rc<SimDrive>, key: &Key) -> Option<(Slot, Record)> {
    match drive.handle(Request::Digest { key: key.clone(), payload: false }).await {
        Reply::Digest(mut digest) => {
            let newest = digest.slots.pop().unwrap_or_else(|| panic!("{key:?} is absent"));
            Some((newest.slot, newest.accepted.expect("a record").1))
        }
        Reply::Failed(Error::Corrupt { .. }) => None,
        other => panic!("{key:?}: {other:?}"),
    }
}

/// A drive with several runs, and what its set knows. `in_journal` further keys are deleted behind its last checkpoint.
fn healthy(in_journal: usize) -> (SimDisk, Others) {
    let disk = filled(KEYS);
    let heads = opened(&disk, async move |drive, runtime| {
        // Their tombstones are in a later run than their objects.
        for id in (5..KEYS).step_by(50) {
            delete(drive, id).await;
        }
        drive.checkpoint().await.expect("the disk is well");
        for id in (1..KEYS).step_by(40).take(in_journal) {
            delete(drive, id).await;
        }
        idle(runtime).await;
        let mut heads = Heads::new();
        for key in (1..KEYS).map(|id| key(&name(id))) {
            heads.insert(key.clone(), head(drive, &key).await.expect("the disk is well"));
        }
        heads
    });
    (disk, Others { heads, epoch: Epoch(EPOCH.0 + 1), have_shards: true, new_id: None })
}

/// Runs `check` on a copy of the drive for each block of its pieces, with a flipped bit in that block.
fn with_each_block_corrupt(in_journal: usize, mut check: impl FnMut(&SimDisk, u64, &Others)) {
    let (disk, others) = healthy(in_journal);
    let mut extents = inspect(&disk, async |drive| drive.index_extents());
    let manifest = inspect(&disk, async |drive| drive.superblock().root.manifest);
    let manifest = manifest.expect("it has a checkpoint").extent;
    extents.truncate(extents.iter().position(|it| *it == manifest).expect("it is listed"));
    disk.record();
    let recording = disk.take_recording();
    for block in extents.iter().flat_map(|extent| extent.start.0..extent.end().0) {
        let copy = recording.image_at(0, 1);
        copy.rot(block, 100);
        check(&copy, block, &others);
    }
}

fn rebuild(disk: &SimDisk, others: &Others) -> Result<RebuildReport> {
    let others = others.clone();
    in_world(disk, 1, |storage, runtime| async move {
        Drive::rebuild_index(runtime, storage, MEMORY, &others).await
    })
}

/// Returns how many keys fail. All others have their head.
async fn failing_keys(drive: &Rc<SimDrive>, heads: &Heads) -> usize {
    let mut failing = 0;
    for (key, known) in heads {
        match head(drive, key).await {
            Some(found) => assert_eq!(found, *known, "{key:?}"),
            None => failing += 1,
        }
    }
    failing
}

/// Every key has its head, and its shard unless it is unsettled. Returns how many shards are missing.
fn check_rebuilt(disk: &SimDisk, others: &Others) -> u64 {
    audit(disk);
    let others = others.clone();
    opened(disk, async move |drive, _| {
        assert_eq!((drive.id(), drive.map().epoch), (format().drive, others.epoch));
        drive.verify_index().await.expect("it was rebuilt");
        assert_eq!(failing_keys(drive, &others.heads).await, 0);
        let mut missing = 0;
        for (key, (_, record)) in others.heads.iter().filter(|(_, it)| it.1.kind() == Kind::Data) {
            let newest = digest(drive, key).await.slots.pop().expect("it has a head");
            match newest.has_shards {
                true => check_small(drive, record.payload(0).payload, 100).await,
                false => missing += u64::from(!newest.settled),
            }
        }
        let old_ballot = put(drive, "new", 1 << 70).await;
        assert!(matches!(old_ballot, Reply::Refused { refusal: Refusal::OldEpoch(_), .. }));
        missing
    })
}

#[test]
fn a_corrupt_page_fails_only_the_requests_that_need_it() {
    let (mut failures, mut derived) = (Vec::new(), 0);
    with_each_block_corrupt(0, |disk, _, others| {
        let heads = others.heads.clone();
        let found = opened(disk, async move |drive, _| {
            // Opening needs the counts.
            drive.damaged().is_none().then_some(())?;
            let failing = failing_keys(drive, &heads).await;
            let is_derived = drive.has_index_faults() && drive.reread_index().await.is_none();
            if is_derived {
                assert!(failing == 0 && !drive.has_index_faults());
            }
            Some((failing, is_derived))
        });
        failures.extend(found.map(|(failing, _)| failing));
        if found.is_some_and(|(_, is_derived)| is_derived) {
            audit(disk);
            derived += 1;
        }
    });
    let most = failures.iter().max().expect("some pages are not needed to open the drive");
    // A leaf holds about a third of the keys.
    assert!((1..KEYS as usize / 2).contains(most), "{failures:?}");
    assert!(derived >= 2, "a guide and a filter cost nothing: {derived}");
}

#[test]
fn writes_checkpoints_merges_and_the_scrub_go_on_beside_a_lost_page() {
    let disk = filled(KEYS);
    let first = inspect(&disk, async |drive| drive.index_extents()[0]);
    disk.rot(first.start.0 + 1, 100);
    let device = disk.clone();
    opened(&disk, async move |drive, runtime| {
        assert!(drive.verify_index().await.is_err());
        // These sort behind the lost page.
        for from in (9000..9900).step_by(30) {
            write(drive, runtime, from..from + 30).await;
            drive.checkpoint().await.expect("a checkpoint needs no old page");
        }
        let pace = ScrubRate { bytes_per_second: u64::MAX, pass: std::time::Duration::ZERO };
        while !drive.scrub(pace).await.is_ok_and(|scrubbed| scrubbed.is_end) {}
        assert_eq!((drive.damaged(), drive.unreadable_pages()), (None, 1));
        let Reply::Status(status) = drive.handle(Request::Status).await else { panic!("a status") };
        assert_eq!(status.unreadable_pages, 1);

        let scan = |after| drive.handle(Request::Scan { after, limit: 2000 });
        let Reply::Scanned { entries, more: true } = scan(None).await else {
            panic!("a short page")
        };
        let last = entries.last().map(|entry| entry.key.clone());
        assert!(matches!(scan(last).await, Reply::Failed(Error::Corrupt { .. })));
        idle(runtime).await;
        drive.close().await.expect("the disk is well otherwise");
    });
    let runs = inspect(&disk, async |drive| drive.checkpoint().runs);
    assert!(runs < 16, "{runs} runs after 30 checkpoints");

    // The page was only read wrong.
    opened(&disk, async move |drive, _| {
        assert!(drive.verify_index().await.is_err());
        device.rot(first.start.0 + 1, 100);
        assert_eq!(drive.reread_index().await, None);
        for id in (1..KEYS).chain(9000..9900) {
            assert!(head(drive, &key(&name(id))).await.is_some());
            check_small(drive, PayloadId(id), 100).await;
        }
    });
    audit(&disk);
}

#[test]
fn a_rebuild_restores_whichever_page_is_lost() {
    for in_journal in [0, 10] {
        let mut all = RebuildReport::default();
        with_each_block_corrupt(in_journal, |disk, block, others| {
            let rebuilt = rebuild(disk, others).unwrap_or_else(|error| panic!("{block}: {error}"));
            assert_eq!(check_rebuilt(disk, others), rebuilt.shards, "block {block}");
            (all.keys, all.shards) = (all.keys + rebuilt.keys, all.shards + rebuilt.shards);
        });
        assert!(all.keys > KEYS as u64 / 2 && all.shards > KEYS as u64 / 2, "{all:?}");
    }
}

#[test]
fn a_rebuild_drops_no_keys_without_a_newer_map_and_no_shards_that_others_lack() {
    let mut refused = [0, 0];
    with_each_block_corrupt(0, |disk, block, others| {
        let old_map = Others { epoch: EPOCH, ..others.clone() };
        let no_shards = Others { have_shards: false, ..others.clone() };
        disk.record();
        let recording = disk.take_recording();
        for (at, others) in [old_map, no_shards].into_iter().enumerate() {
            let disk = recording.image_at(0, 1);
            if let Ok(rebuilt) = rebuild(&disk, &others) {
                assert_eq!([rebuilt.keys, rebuilt.shards][at], 0, "block {block}");
                continue;
            }
            refused[at] += 1;
            // Once the page can be read again, everything is there.
            disk.rot(block, 100);
            audit(&disk);
            let verified = inspect(&disk, async |drive| drive.verify().await).expect("it is whole");
            assert!(verified.faults.is_empty(), "block {block}");
        }
    });
    assert!(refused[0] > 0 && refused[1] > 0, "{refused:?}");
}

#[test]
fn without_a_newer_map_a_drive_that_lost_keys_gets_a_new_id() {
    let (new_id, mut renamed, mut refused) = (DriveId(77), 0, 0);
    with_each_block_corrupt(10, |disk, block, others| {
        let others = Others { epoch: EPOCH, new_id: Some(new_id), ..others.clone() };
        disk.record();
        let copy = disk.take_recording().image_at(0, 1);
        let without_shards = rebuild(&copy, &Others { have_shards: false, ..others.clone() });
        let rebuilt = rebuild(disk, &others).unwrap_or_else(|error| panic!("{block}: {error}"));
        assert_eq!(without_shards.is_err(), rebuilt.shards > 0, "block {block}");
        refused += usize::from(without_shards.is_err());
        renamed += usize::from(rebuilt.has_new_id);
        audit(disk);
        opened(disk, async move |drive, _| {
            assert_eq!(drive.id() == new_id, rebuilt.has_new_id);
            for (key, known) in &others.heads {
                match digest(drive, key).await.slots.pop() {
                    Some(newest) => assert_eq!(newest.slot, known.0, "{key:?}"),
                    None => assert!(rebuilt.has_new_id, "a voting drive has lost {key:?}"),
                }
            }
        });
    });
    assert!(renamed > 0 && refused > 0, "{renamed} {refused}");
}

#[test]
fn a_rebuild_survives_a_power_cut_at_any_point() {
    let (disk, others) = healthy(10);
    let first = inspect(&disk, async |drive| drive.index_extents()[0]);
    disk.rot(first.start.0 + 1, 100);
    disk.record();
    let rebuilt = rebuild(&disk, &others).expect("the others have everything");
    assert!(rebuilt.keys > 0);
    let recording = disk.take_recording();
    for point in 0..=recording.points() {
        let cut = recording.image_at(point, point as u64);
        if inspect(&cut, async |drive| drive.superblock().map.epoch) == EPOCH {
            rebuild(&cut, &others).expect("the drive is as it was");
        }
        assert_eq!(check_rebuilt(&cut, &others), rebuilt.shards, "cut at {point}");
    }
}
