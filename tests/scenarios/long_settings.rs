//! A single drive keeps a bucket's setting of any length through one bad block.

use std::time::Duration;

use basalt_engine::seam::Random;
use basalt_engine::sim::SimDisk;
use basalt_world::scripted::{BUCKET, ScriptedCluster, Setting, tell};
use bytes::Bytes;

/// Long enough for the orphan sweep to free whatever no record refers to.
const SWEEPS: Duration = Duration::from_secs(300);

/// The first block that has the 16 bytes of `value` from `offset` on.
fn block_with(disk: &SimDisk, value: &[u8], offset: usize) -> u64 {
    let has_them =
        |block: &u64| disk.peek(*block).windows(16).any(|it| it == &value[offset..][..16]);
    disk.written_blocks().into_iter().rfind(has_them).expect("the value is on the drive")
}

#[test]
fn a_long_setting_survives_a_bad_block() {
    let setting = Setting { drives: 1, parity: 0, segments: 300, ..Setting::default() };
    tell(3, setting, async |story: &ScriptedCluster| {
        let disk = story.machine.places[0][0].disk().expect("a drive");
        // One payload, the most that a record lists, and more.
        for bytes in [(64 << 10) + 16, 1 << 20, 2 << 20] {
            let random = (0..bytes / 16).flat_map(|_| story.world.random_u128().to_le_bytes());
            let value = Bytes::from_iter(random);
            let stored =
                story.store().buckets().set_setting(BUCKET, "long", Some(value.clone())).await;
            stored.expect("all is well");
            story.pass(SWEEPS).await;
            for offset in [100, bytes - 100] {
                story.checkpoint().await;
                disk.rot(block_with(&disk, &value, offset), 8 * 2048);
                story.restart().await;
                let read = story.store().buckets().setting(BUCKET, "long").await;
                assert!(read.expect("it is readable") == Some(value.clone()), "{bytes} bytes");
            }
        }
    });
}
