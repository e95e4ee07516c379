//! Tests that old values encrypted with the drive key cannot be recovered from the raw drive, even
//! after a power cut at any point or failed checkpoints.

use std::collections::BTreeSet;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::drive::Drive;
use basalt_engine::drive_key::{DriveKey, encrypted_keys};
use basalt_engine::format::{FORMAT, FORMAT_WITHOUT_DRIVE_KEY};
use basalt_engine::record::Kind;
use basalt_engine::request::{Certificate, ListRequest, Reply, Request};
use basalt_engine::seam::Clock;
use basalt_engine::sim::{Prng, SimDisk, check_seeds, scaled};
use basalt_engine::superblock::COPIES;
use basalt_engine::units::{
    Ballot, DriveId, Incarnation, KEY_PREFIX_BYTES, Key, Keyspace, OperationId, Slot,
};

use crate::support::{
    EPOCH, SEGMENT_BLOCKS, SEGMENTS, SEGMENTS_START, SimDrive, audit, digest, formatted_disk, idle,
    in_world, inspect, list_all, make_earlier, make_former, put_ok, record_with, with_drive,
};

const ALL_SEGMENTS: Range<u64> = SEGMENTS_START..SEGMENTS_START + SEGMENTS * SEGMENT_BLOCKS;
const MARK: &[u8] = b"secret number ";

fn veiled() -> Key {
    let [key, _] = encrypted_keys();
    key
}

fn certificate(number: u8) -> Certificate {
    let slot = (1..number).fold(Slot::first(0), |slot, _| slot.next());
    Certificate { slot, operation: OperationId(number.into()) }
}

/// Secrets are numbered from 1, and each takes the place of the one before.
async fn accept(drive: &Rc<SimDrive>, key: &Key, number: u8) {
    let Certificate { slot, operation } = certificate(number);
    let record = record_with(Kind::Data, operation, vec![], [MARK, &[number]].concat().into());
    let (key, base) = (key.clone(), (number > 1).then(|| certificate(number - 1)));
    let (epoch, ballot) = (EPOCH, Ballot::FAST);
    let accept =
        Request::Accept { epoch, key, slot, ballot, base, record, copy: None, fresh: true };
    let reply = drive.handle(accept).await;
    assert!(matches!(reply, Reply::Accepted { .. }), "{reply:?}");
}

async fn settle(drive: &Rc<SimDrive>, key: &Key, number: u8) {
    let (key, certificate) = (key.clone(), certificate(number));
    let certify = Request::Certify { key, certificate, settled: true, listed: vec![] };
    assert!(matches!(drive.handle(certify).await, Reply::Done));
}

async fn store(drive: &Rc<SimDrive>, key: &Key, number: u8) {
    accept(drive, key, number).await;
    settle(drive, key, number).await;
}

/// The secrets that the drive tells of.
async fn held(drive: &Rc<SimDrive>) -> BTreeSet<u8> {
    let slots = digest(drive, &veiled()).await.slots;
    let records = slots.into_iter().filter_map(|slot| slot.accepted);
    records.flat_map(|(_, record)| secrets_in(&record.metadata())).collect()
}

fn behind<'a>(bytes: &'a [u8], text: &'a [u8]) -> impl Iterator<Item = usize> {
    let found = bytes.windows(text.len()).enumerate().filter(move |(_, window)| *window == text);
    found.map(|(at, _)| at + text.len())
}

fn secrets_in(bytes: &[u8]) -> Vec<u8> {
    behind(bytes, MARK).map(|at| bytes[at]).collect()
}

/// The secrets that somebody finds who has the disk and knows the format: in the clear, or under any veil that is there.
fn readable(disk: &SimDisk) -> BTreeSet<u8> {
    let (key, mut drive_keys) = (veiled(), Vec::new());
    for block in COPIES.map(|at| disk.peek(at.0)) {
        drive_keys.extend(
            [464, 496].map(|at| DriveKey(*block[at..].first_chunk().expect("within a block"))),
        );
    }
    drive_keys.dedup();
    let mut bytes = Vec::new();
    disk.written_blocks().into_iter().for_each(|block| bytes.extend(&disk.peek(block)[..]));
    let mut found = secrets_in(&bytes);
    for at in behind(&bytes, key.name()) {
        let entry = at - key.as_bytes().len() - 10;
        let entry_bytes = u32::from_le_bytes(*bytes[entry..].first_chunk().expect("a length"));
        // Of a row: its flags, the length of its value, and the byte that says that it is veiled.
        let (row, row_bytes) = match bytes[at + 1..at + 3] {
            [low, _] if low < 0x80 => (at + 2, usize::from(low)),
            [low, high] => (at + 3, usize::from(low & 0x7f) | usize::from(high) << 7),
            _ => unreachable!("they are two"),
        };
        let places = [at..entry + entry_bytes as usize, row + 1..row + row_bytes];
        for covered in places.into_iter().filter_map(|place| bytes.get(place)) {
            let lifted = drive_keys.iter().filter_map(|drive_key| drive_key.decrypt(&key, covered));
            found.extend(lifted.flat_map(|plain| secrets_in(&plain)));
        }
    }
    found.into_iter().collect()
}

#[test]
fn old_values_become_unreadable_only_for_keys_encrypted_with_the_drive_key() {
    let ordinary = Key::new(Keyspace::System, Incarnation(0), b"identity/keys and more");
    for (key, left) in [(ordinary, vec![1, 2, 3]), (veiled(), vec![3])] {
        let disk = formatted_disk(1);
        with_drive(&disk, 1, |drive, runtime| async move {
            for number in 1..=3 {
                store(&drive, &key, number).await;
                idle(&runtime).await;
            }
        });
        assert_eq!(readable(&disk), left.into_iter().collect());
        audit(&disk);
    }
}

#[test]
fn a_key_encrypted_with_the_drive_key_is_listed_and_hashed_like_any_other() {
    let disk = formatted_disk(2);
    with_drive(&disk, 2, |drive, _| async move {
        store(&drive, &veiled(), 1).await;
        drive.close().await.expect("the disk is well");
    });
    with_drive(&disk, 3, |drive, _| async move {
        let prefix = Key::from_stored(&veiled().as_bytes()[..KEY_PREFIX_BYTES]).expect("a key");
        let listed = drive.handle(Request::List(ListRequest { prefix, ..list_all(9) })).await;
        let Reply::Listed(page) = listed else { panic!("{listed:?}") };
        let record = page.entries[0].slots[0].accepted.as_ref().expect("a record");
        assert_eq!(secrets_in(&record.metadata()), [1]);
        let hashed = drive.handle(Request::HashRange { after: None, limit: 9 }).await;
        assert!(matches!(hashed, Reply::RangeHash(_)), "{hashed:?}");
    });
}

#[test]
fn no_power_cut_leaves_a_replaced_secret_readable() {
    const LAST: u8 = 6;
    check_seeds("no_power_cut_leaves_a_replaced_secret_readable", scaled(6), |seed| {
        let disk = formatted_disk(seed);
        disk.record();
        let clock = disk.clone();
        let acknowledged = with_drive(&disk, seed, move |drive, runtime| async move {
            let (mut prng, mut acknowledged) = (Prng::new(seed), Vec::new());
            for number in 1..=LAST {
                accept(&drive, &veiled(), number).await;
                acknowledged.push(clock.recorded());
                // Changes fall into every step of the checkpoints that those before have begun.
                for other in 0..prng.below(12) {
                    let id = u128::from(number) << 8 | u128::from(other);
                    put_ok(&drive, &id.to_string(), id).await;
                }
                if prng.coin() || number == LAST {
                    settle(&drive, &veiled(), number).await;
                }
            }
            idle(&runtime).await;
            acknowledged
        });
        assert_eq!(readable(&disk), [LAST].into());
        let recording = disk.take_recording();
        let mut walk = recording.walk();
        while walk.advance() {
            let (disk, point) = (walk.fork(seed), walk.point());
            let (held, head) =
                with_drive(&disk, seed + point as u64, |drive, runtime| async move {
                    idle(&runtime).await;
                    (held(&drive).await, digest(&drive, &veiled()).await.slots.first().cloned())
                });
            let newest = held.last().copied().unwrap_or(0);
            let required = acknowledged.iter().filter(|at| **at <= point).count();
            assert!(usize::from(newest) >= required, "point {point}: {held:?} of {required}");
            // One that never became durable here goes with the next change.
            let mut found = readable(&disk);
            found.retain(|number| *number <= newest);
            // Until the head is settled, the record before it is kept, and the last that was settled.
            let kept = if head.is_some_and(|head| head.settled) { 0 } else { 2 };
            assert!(
                found.difference(&held).count() <= kept,
                "point {point}: {found:?} are read, {held:?} held"
            );
            audit(&disk);
        }
    });
}

#[test]
#[ignore = "slow"]
fn a_secret_may_change_at_any_moment_of_a_drive_key_rotation() {
    const STEP: Duration = Duration::from_micros(50);
    for settles in [false, true] {
        let moments = (0..).take_while(|&moment| {
            let (disk, seed) = (formatted_disk(moment.into()), moment.into());
            let was_in_time = with_drive(&disk, seed, move |drive, runtime| async move {
                store(&drive, &veiled(), 1).await;
                idle(&runtime).await;
                accept(&drive, &veiled(), 2).await;
                runtime.sleep(STEP * (moment / 4)).await;
                let was_in_time = drive.is_writing_index();
                // The journal is busy with another batch, and the change waits for its own.
                let other = put_ok(&drive, "other", 9);
                let change = async {
                    runtime.sleep(STEP).await;
                    if settles {
                        settle(&drive, &veiled(), 2).await
                    } else {
                        accept(&drive, &veiled(), 3).await
                    }
                };
                futures_util::join!(other, change);
                idle(&runtime).await;
                was_in_time
            });
            assert!(!settles || readable(&disk) == [2].into(), "moment {moment}");
            let held = with_drive(&disk, seed, |drive, _| async move { held(&drive).await });
            assert_eq!(held.last(), Some(if settles { &2 } else { &3 }), "moment {moment}");
            was_in_time
        });
        assert!(moments.count() > 50, "an exchange takes its time");
    }
}

/// Disks that hold secret 2 and owe both checkpoints of an exchange, or only the second.
fn owing_an_exchange() -> [SimDisk; 2] {
    let disk = formatted_disk(4);
    let faulty = disk.clone();
    with_drive(&disk, 5, move |drive, runtime| async move {
        store(&drive, &veiled(), 1).await;
        idle(&runtime).await;
        faulty.make_unwritable(ALL_SEGMENTS);
        store(&drive, &veiled(), 2).await;
        idle(&runtime).await;
        faulty.make_writable();
    });
    disk.record();
    with_drive(&disk, 6, |_, runtime| async move { idle(&runtime).await });
    let recording = disk.take_recording();
    let mut disks = (0..recording.points()).map(|point| recording.image_at(point, 1));
    let has_two =
        |disk: &SimDisk| inspect(disk, async |it| it.superblock().drive_keys.previous.is_some());
    let disks = [disks.next(), disks.find(has_two)].map(|disk| disk.expect("it came to pass"));
    disks.iter().for_each(|disk| assert_eq!(readable(disk), [1, 2].into()));
    disks
}

#[test]
fn an_idle_drive_retries_a_failed_drive_key_rotation() {
    for disk in owing_an_exchange() {
        let faulty = disk.clone();
        disk.make_unwritable(ALL_SEGMENTS);
        with_drive(&disk, 7, move |drive, runtime| async move {
            runtime.sleep(Duration::from_secs(25)).await;
            assert_eq!((readable(&faulty), held(&drive).await), ([1, 2].into(), [2].into()));
            faulty.make_writable();
            runtime.sleep(Duration::from_secs(25)).await;
        });
        assert_eq!(readable(&disk), [2].into());
        audit(&disk);
    }
}

#[test]
fn a_salvage_keeps_encrypted_keys_and_completes_a_drive_key_rotation() {
    for disk in owing_an_exchange() {
        in_world(&disk, 11, |storage, runtime| async move {
            let salvage = Drive::salvage(runtime, storage, DriveId(77), 0, &|_| {}, async || true);
            salvage.await.expect("the disk is well");
        });
        with_drive(&disk, 12, |drive, runtime| async move {
            assert_eq!(held(&drive).await, [2].into());
            idle(&runtime).await;
        });
        assert_eq!(readable(&disk), [2].into());
    }
}

#[test]
fn drives_of_earlier_formats_get_a_drive_key() {
    let (first, second) = (formatted_disk(7), formatted_disk(8));
    make_former(&first);
    make_earlier(&second, FORMAT_WITHOUT_DRIVE_KEY);
    with_drive(&first, 7, |drive, runtime| async move {
        // The first release has to be able to read this one.
        store(&drive, &veiled(), 1).await;
        idle(&runtime).await;
        drive.upgrade_legacy_format().await.expect("the disk is well");
    });
    with_drive(&second, 8, |drive, _| async move { store(&drive, &veiled(), 1).await });
    for (disk, left) in [(first, vec![1, 3]), (second, vec![3])] {
        with_drive(&disk, 9, |drive, runtime| async move {
            assert_eq!(held(&drive).await, [1].into());
            store(&drive, &veiled(), 2).await;
            store(&drive, &veiled(), 3).await;
            idle(&runtime).await;
        });
        assert_eq!(readable(&disk), left.into_iter().collect());
        assert_eq!(inspect(&disk, async |drive| drive.superblock().format), FORMAT);
    }
}
