//! An object that cannot be rebuilt does not keep a replacement drive from voting.

use std::time::Duration;

use basalt_engine::units::{DriveIndex, SetIndex};
use basalt_store::{Condition, Put, StorageClass};
use basalt_world::node::SEGMENTS_START;
use basalt_world::processes;
use basalt_world::scripted::{BUCKET, Setting, Whole, body, tell};

const BYTES: usize = 200_000;
const PAUSE: Duration = Duration::from_secs(15);

#[test]
fn a_new_drive_votes_without_a_corrupt_object_and_gets_it_if_it_becomes_readable() {
    tell(1, Setting { drives: 3, parity: 1, ..Setting::default() }, async |cluster| {
        let places = &cluster.machine.places[0];
        let disk = places[0].disk().unwrap();
        cluster.pass(PAUSE).await;
        let before = disk.written_blocks();
        cluster.put("corrupt", BYTES).await.unwrap();
        let mut shard = disk.written_blocks();
        shard.retain(|block| *block >= SEGMENTS_START && !before.contains(block));
        let flip_bit = || disk.rot(shard[shard.len() / 2], 77);
        cluster.put("intact", BYTES).await.unwrap();
        cluster.pass(PAUSE).await;

        flip_bit();
        places[2].exchange();
        cluster.pass(PAUSE).await;
        assert!(cluster.store().sets().is_voting(SetIndex(0), DriveIndex(2)));
        cluster.read("corrupt", 1, BYTES).await.unwrap_err();
        places[1].unplug();
        cluster.read("intact", 1, BYTES).await.unwrap();

        places[1].plug_in();
        flip_bit();
        cluster.pass(6 * PAUSE).await;
        places[1].unplug();
        cluster.read("corrupt", 1, BYTES).await.unwrap();
    });
}

#[test]
fn a_new_drive_votes_without_an_object_that_needs_an_offline_drive() {
    tell(1, Setting { drives: 5, parity: 2, ..Setting::default() }, async |cluster| {
        let places = &cluster.machine.places[0];
        let disk = places[0].disk().unwrap();
        cluster.pass(PAUSE).await;
        let before = disk.written_blocks();
        cluster.put("corrupt", BYTES).await.unwrap();
        let mut shard = disk.written_blocks();
        shard.retain(|block| *block >= SEGMENTS_START && !before.contains(block));
        cluster.put("intact", BYTES).await.unwrap();
        cluster.pass(PAUSE).await;

        disk.rot(shard[shard.len() / 2], 77);
        places[1].unplug();
        places[4].exchange();
        cluster.pass(4 * PAUSE).await;
        assert!(cluster.store().sets().is_voting(SetIndex(0), DriveIndex(4)));
        cluster.read("corrupt", 1, BYTES).await.unwrap_err();
        places[2].unplug();
        cluster.read("intact", 1, BYTES).await.unwrap();

        places[1..3].iter().for_each(|place| place.plug_in());
        cluster.pass(6 * PAUSE).await;
        places[1..3].iter().for_each(|place| place.unplug());
        cluster.read("corrupt", 1, BYTES).await.unwrap();
    });
}

#[test]
fn an_unmounted_drive_is_not_replaced_while_an_object_with_less_parity_needs_it() {
    tell(1, Setting { drives: 5, parity: 2, ..Setting::default() }, async |cluster| {
        let places = &cluster.machine.places[0];
        let put = Put {
            bucket: BUCKET.to_owned(),
            key: "reduced".into(),
            size: BYTES as u64,
            class: StorageClass::ReducedRedundancy,
            metadata: Vec::new(),
            tags: Vec::new(),
            condition: Condition::None,
        };
        cluster.store().objects().put(put, &mut Whole::new(body(1, BYTES))).await.unwrap();
        cluster.pass(PAUSE).await;

        processes::kill(&cluster.machine, &cluster.shared, 0, false);
        places[0].exchange();
        places[4].unmount();
        cluster.start(&cluster.machine).await;
        cluster.pass(6 * PAUSE).await;
        assert!(places[4].is_empty(), "the mount point was formatted");

        places[4].mount();
        cluster.pass(6 * PAUSE).await;
        assert!(cluster.store().sets().is_voting(SetIndex(0), DriveIndex(0)));
        places[4].unplug();
        cluster.read("reduced", 1, BYTES).await.unwrap();
    });
}
