//! On a drive without peers, one bad block costs only the objects whose bytes are in it, and the
//! drive restores its redundancy by itself.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use basalt_engine::checksum::{RunChecksums, small_shard};
use basalt_engine::format::Extent;
use basalt_engine::index::PayloadLocation;
use basalt_engine::record::Kind;
use basalt_engine::request::{Reply, Request};
use basalt_engine::sim::{SimDisk, SimRuntime};
use basalt_engine::superblock::{self, Superblock};
use basalt_engine::units::{
    BLOCK_BYTES, BlockIndex, Incarnation, Key, Keyspace, OperationId, PayloadId, Slot,
};

use crate::many::{opened, write};
use crate::support::{
    SimDrive, audit, copier, digest, idle, in_world, inspect, key, overwrite, put_ok, request,
    single_drive, small, stage_run,
};

/// The ids of small objects in the checkpoint, of a setting, and of shards. The last three are only
/// in the journal, and nothing follows the very last.
const OBJECTS: std::ops::Range<u128> = 1..150;
const SETTING: u128 = 200;
const IN_RUNS: u128 = 202;
const OF_MANY_BLOCKS: u128 = 203;
const LATE_OBJECTS: std::ops::Range<u128> = 210..212;
const MANY_BLOCKS_BYTES: usize = 10_000;

fn setting() -> Key {
    Key::new(Keyspace::System, Incarnation(1), b"policy")
}

async fn write_checkpointed(drive: &Rc<SimDrive>, runtime: &SimRuntime) {
    write(drive, runtime, OBJECTS).await;
    let reply = drive.handle(request(&setting(), Slot::first(0), None, Kind::Data, SETTING)).await;
    assert!(matches!(reply, Reply::Accepted { .. }), "{reply:?}");
    let reply = stage_run(drive, PayloadId(IN_RUNS), &key("long"), OperationId(IN_RUNS), 3).await;
    assert!(matches!(reply, Reply::Done), "{reply:?}");
    drive.close().await.expect("the disk is well");
}

/// Ends with a power cut.
fn write_journaled(disk: &SimDisk) {
    opened(disk, async |drive, runtime| {
        idle(runtime).await;
        let (payload, operation) = (PayloadId(OF_MANY_BLOCKS), OperationId(OF_MANY_BLOCKS));
        let shard = small(payload, MANY_BLOCKS_BYTES);
        let stage = Request::StageSmall { payload, key: key("staged"), operation, shard };
        assert!(matches!(drive.handle(stage).await, Reply::Done));
        for id in LATE_OBJECTS {
            put_ok(drive, &format!("key {id}"), id).await;
        }
    });
    disk.power_cut();
}

fn filled() -> SimDisk {
    let disk = single_drive();
    opened(&disk, write_checkpointed);
    write_journaled(&disk);
    disk
}

/// The payloads that cannot be read. Every key must be there.
async fn lost_payloads(drive: &Rc<SimDrive>) -> BTreeSet<u128> {
    assert_eq!(drive.damaged(), None);
    for key in OBJECTS.chain(LATE_OBJECTS).map(|id| key(&format!("key {id}"))).chain([setting()]) {
        assert_eq!(digest(drive, &key).await.slots.len(), 1, "{key:?}");
    }
    let mut lost = BTreeSet::new();
    for id in OBJECTS.chain(LATE_OBJECTS).chain([SETTING, OF_MANY_BLOCKS]) {
        let payload = PayloadId(id);
        let written = small(payload, if id == OF_MANY_BLOCKS { MANY_BLOCKS_BYTES } else { 100 });
        match drive.handle(Request::ReadSmall { payload }).await {
            Reply::Small(shard) if shard == written => continue,
            Reply::Small(shard) => {
                assert_ne!(shard.checksum, small_shard(payload, 0, &shard.bytes))
            }
            _ => {}
        }
        lost.insert(id);
    }
    let payload = PayloadId(IN_RUNS);
    let is_whole = match drive
        .handle(Request::ReadRun { payload, first_block: 0, blocks: 3, keeps: true })
        .await
    {
        Reply::Run(read) => RunChecksums::parse(&read.buffer[..BLOCK_BYTES])
            .is_ok_and(|checksums| checksums.verify(&read.buffer[BLOCK_BYTES..]).is_ok()),
        _ => false,
    };
    lost.extend((!is_whole).then_some(IN_RUNS));
    lost
}

/// The role of each written block, and the objects that have bytes in it.
fn blocks_of(disk: &SimDisk) -> BTreeMap<u64, (&'static str, BTreeSet<u128>)> {
    let (regions, index, manifest, payloads) = inspect(disk, async |drive| {
        let payloads = drive.payloads(None, usize::MAX).await.expect("it is whole");
        (drive.superblock().regions, drive.index_extents(), drive.manifest_extents(), payloads)
    });
    let describe = |block| {
        let at = BlockIndex(block);
        let within = |extents: &[Extent]| extents.iter().any(|extent| extent.contains(at));
        let bytes = at.offset_bytes()..at.offset_bytes() + BLOCK_BYTES as u64;
        let overlaps = |(from, length)| from < bytes.end && from + length > bytes.start;
        let owners = payloads.iter().filter(|(_, held)| {
            matches!(&held.place, PayloadLocation::Stored(stored) if stored.spans().any(overlaps))
        });
        let mut owners: BTreeSet<u128> = owners.map(|(payload, _)| payload.0).collect();
        let kind = match () {
            () if regions.journal.contains(at) => "journal",
            () if at < regions.segments_start => "superblock",
            () if within(&manifest) => "manifest",
            () if within(&index) => "index",
            () if owners.remove(&SETTING) => "setting",
            () if owners.contains(&IN_RUNS) => "run",
            () if !owners.is_empty() => "pack",
            () => "free",
        };
        (block, (kind, owners))
    };
    disk.written_blocks().into_iter().map(describe).collect()
}

type Fault = fn(&SimDisk, u64);
const FLIPPED_HEADER: Fault = |disk, block| disk.rot(block, 70);
const FLIPPED_BODY: Fault = |disk, block| disk.rot(block, 8 * 80);
const ZEROED: Fault = |disk, block| overwrite(disk, block..block + 1, |_| [0; BLOCK_BYTES]);
const UNREADABLE: Fault = |disk, block| disk.make_unreadable(block..block + 1);

fn check_every_block(disk: &SimDisk, faults: &[Fault]) {
    let (blocks, copy) = (blocks_of(disk), copier(disk));
    let kinds: BTreeSet<&str> = blocks.values().map(|(kind, _)| *kind).collect();
    for kind in ["superblock", "journal", "manifest", "index", "setting", "run", "pack"] {
        assert!(kinds.contains(kind), "the drive has no block of a {kind}");
    }
    for (block, (kind, owners)) in blocks.into_iter().filter(|(_, (kind, _))| *kind != "free") {
        for (number, fault) in faults.iter().enumerate() {
            let disk = copy();
            fault(&disk, block);
            let lost = opened(&disk, async |drive, _| {
                let lost = lost_payloads(drive).await;
                put_ok(drive, "new", 999).await;
                lost
            });
            assert!(
                lost.is_subset(&owners),
                "fault {number} in block {block} ({kind}) cost {lost:?}"
            );
        }
    }
}

#[test]
fn a_flipped_bit_costs_only_the_objects_in_its_block() {
    check_every_block(&filled(), &[FLIPPED_HEADER, FLIPPED_BODY]);
}

#[test]
fn a_zeroed_or_unreadable_block_costs_only_the_objects_in_it() {
    check_every_block(&filled(), &[ZEROED, UNREADABLE]);
}

#[test]
fn an_unreadable_block_after_the_last_batch_costs_nothing() {
    let disk = filled();
    let last =
        inspect(&disk, async |drive| drive.batches().await.pop().expect("there are some").at);
    // That batch has one block and its parity.
    UNREADABLE(&disk, last.0 + 2);
    assert_eq!(opened(&disk, async |drive, _| lost_payloads(drive).await), BTreeSet::new());
}

#[test]
fn two_bad_blocks_in_one_batch_are_reported_as_damage() {
    for fault in [FLIPPED_BODY, UNREADABLE] {
        let disk = filled();
        let first = inspect(&disk, async |drive| drive.batches().await[0].at);
        (first.0..first.0 + 2).for_each(|block| fault(&disk, block));
        assert!(opened(&disk, async |drive, _| drive.damaged()).is_some());
    }
}

/// After the repair, the other copy of the same data may fail.
#[test]
fn every_copy_is_repaired() {
    let disk = filled();
    let (blocks, copy) = (blocks_of(&disk), copier(&disk));
    let metadata = Vec::from_iter(blocks.iter().filter(|(_, (kind, _))| *kind != "free"));
    for (block, (kind, owners)) in metadata.iter().filter(|(_, (_, owners))| owners.is_empty()) {
        let disk = copy();
        ZEROED(&disk, **block);
        opened(&disk, async |drive, runtime| {
            lost_payloads(drive).await;
            drive.verify_index().await.expect("no page is lost");
            idle(runtime).await;
        });
        disk.power_cut();
        // The bad block is no longer in use, or it was written again.
        let (root, payloads, index) = inspect(&disk, async |drive| {
            let payloads = drive.payload(PayloadId(SETTING)).await.expect("it is whole");
            (drive.batches().await, payloads.expect("it is there"), drive.index_extents())
        });
        let at = BlockIndex(**block);
        let PayloadLocation::Stored(setting) = payloads.place else { panic!("it is packed") };
        let is_in_use = *kind == "superblock"
            || root.iter().any(|batch| batch.at == at)
            || index.iter().any(|extent| extent.contains(at))
            || setting
                .spans()
                .any(|(from, length)| (from..from + length).contains(&at.offset_bytes()));
        let is_bad = disk.peek(at.0).iter().all(|byte| *byte == 0);
        assert!(!(is_in_use && is_bad), "block {block} ({kind}, {owners:?}) is still bad");
        audit(&disk);
    }
}

/// A single drive as an earlier release wrote it. Its map lists a second drive while it is filled,
/// which keeps this release from upgrading it.
fn of_earlier_release() -> SimDisk {
    let change = |disk: &SimDisk, change: fn(&mut Superblock)| {
        in_world(disk, 1, move |storage, _| async move {
            let mut found = superblock::open(&storage).await.expect("it is well").expect("a drive");
            change(&mut found);
            superblock::write(&storage, &found).await.expect("the disk is well");
        });
    };
    let disk = single_drive();
    change(&disk, |it| (it.files.has_redundant_metadata, it.map) = (false, crate::support::map()));
    opened(&disk, write_checkpointed);
    change(&disk, |it| it.map.drives.truncate(1));
    disk
}

#[test]
fn a_drive_of_an_earlier_release_gets_its_redundancy_when_it_opens() {
    let disk = of_earlier_release();
    assert_eq!(inspect(&disk, async |drive| drive.superblock().stored_format()), 3);
    opened(&disk, async |drive, runtime| {
        idle(runtime).await;
        drive.close().await.expect("the disk is well");
    });
    assert_eq!(inspect(&disk, async |drive| drive.superblock().stored_format()), 8);
    write_journaled(&disk);
    check_every_block(&disk, &[ZEROED]);
}

#[test]
fn the_upgrade_survives_a_power_cut_at_any_point() {
    let disk = of_earlier_release();
    disk.record();
    opened(&disk, async |drive, runtime| {
        idle(runtime).await;
        drive.close().await.expect("the disk is well");
    });
    let recording = disk.take_recording();
    for point in 0..=recording.points() {
        let disk = recording.image_at(point, point as u64);
        write_journaled(&disk);
        assert_eq!(opened(&disk, async |drive, _| lost_payloads(drive).await), BTreeSet::new());
        audit(&disk);
    }
}
