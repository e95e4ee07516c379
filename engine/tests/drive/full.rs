//! A drive that is full of nothing but keys: deleting them frees no payload, and makes the index grow.

use std::rc::Rc;
use std::time::Duration;

use basalt_engine::drive::Drive;
use basalt_engine::record::Kind;
use basalt_engine::request::{Certificate, Refusal, Reply, Request};
use basalt_engine::seam::Clock;
use basalt_engine::sim::{Prng, SimDisk, check_seeds};
use basalt_engine::superblock::SetCount;
use basalt_engine::units::{BlockCount, OperationId, Slot};
use futures_util::StreamExt;

use crate::support::{
    EPOCH, SEGMENT_BLOCKS, SEGMENTS_START, SimDrive, audit, format, in_world, key, request, settle,
};

/// Empty objects until one is refused, with names that have nothing in common and any of these lengths.
async fn fill(drive: &Rc<SimDrive>, prng: &mut Prng, lengths: &[usize]) -> Vec<(String, u128)> {
    let mut objects = Vec::new();
    loop {
        let (id, length) = (u128::from(prng.next_u64()), lengths[prng.index(lengths.len())]);
        let name = format!("{id:016x}").repeat(length / 16);
        match drive.handle(request(&key(&name), Slot::first(0), None, Kind::Data, id)).await {
            Reply::Accepted { .. } => settle(drive, &name, Slot::first(0), id).await,
            Reply::Refused { refusal: Refusal::Full, .. } => return objects,
            other => panic!("{other:?}"),
        };
        objects.push((name, id));
    }
}

async fn empty(drive: &Rc<SimDrive>, objects: &[(String, u128)], side_by_side: usize) {
    let slot = Slot::first(0);
    let delete = async |(name, id): &(String, u128)| {
        let base = Some(Certificate { slot, operation: OperationId(*id) });
        let reply =
            drive.handle(request(&key(name), slot.next(), base, Kind::Tombstone, !id)).await;
        assert!(matches!(reply, Reply::Accepted { .. }), "{reply:?}");
        settle(drive, name, slot.next(), !id).await;
    };
    futures_util::stream::iter(objects).for_each_concurrent(side_by_side, delete).await;
    let keys = objects.iter().map(|(name, _)| (key(name), slot.next())).collect();
    let reply = drive.handle(Request::Purge { epoch: EPOCH, keys }).await;
    assert!(matches!(reply, Reply::Done), "{reply:?}");
}

#[test]
fn all_keys_of_a_full_drive_are_deleted_in_any_order() {
    check_seeds("all_keys_of_a_full_drive_are_deleted_in_any_order", 10, |seed| {
        let mut prng = Prng::new(seed);
        let (segments, lengths): (u64, &[usize]) = [
            (16, &[16][..]),
            (28, &[96]),
            (60, &[16, 16, 16, 16, 800]),
            (90, &[800]),
            (300, &[800]),
        ][seed as usize % 5];
        let disk = SimDisk::new(seed, BlockCount(SEGMENTS_START + segments * SEGMENT_BLOCKS));
        in_world(&disk, seed, |storage, runtime| async move {
            Drive::format(&runtime, &storage, &format()).await.expect("the disk is well");
            let memory = [256 << 10, u64::MAX][prng.index(2)];
            let opened = Drive::open_within(runtime.clone(), storage, SetCount::default(), memory);
            let drive = opened.await.expect("it opens");
            let mut objects = fill(&drive, &mut prng, lengths).await;
            // What was refused beside a merge fits after it.
            for _ in 0..4 {
                runtime.sleep(Duration::from_secs(30)).await;
                objects.extend(fill(&drive, &mut prng, lengths).await);
            }
            match seed % 4 {
                0 => {}
                1 => objects.sort(),
                2 => objects.sort_by(|one, other| other.cmp(one)),
                _ => objects.sort_by_key(|(name, _)| std::cmp::Reverse(name.len())),
            }
            empty(&drive, &objects, [1, 8, 40][prng.index(3)]).await;
            // The last few rows are not worth one to the drive: write them, merge them, give back their room.
            for _ in 0..3 {
                drive.checkpoint().await.expect("there is room");
                runtime.sleep(Duration::from_secs(60)).await;
            }
            let Reply::Status(status) = drive.handle(Request::Status).await else {
                panic!("a status")
            };
            // Four are the reserve of an empty drive, and two are open for the index.
            let taken =
                (status.capacity_bytes - status.free_bytes) / BlockCount(SEGMENT_BLOCKS).bytes();
            assert!(
                objects.len() > 500 && status.keys == 0 && taken <= 7,
                "{taken} segments after {} keys",
                objects.len()
            );
        });
        audit(&disk);
    });
}
