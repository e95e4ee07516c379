//! An object that cannot be rebuilt does not keep a replacement drive from voting.

use std::time::Duration;

use basalt_engine::units::{DriveIndex, SetIndex};
use basalt_world::node::SEGMENTS_START;
use basalt_world::scripted::{Setting, tell};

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
