//! Scenarios of drives with a truncated data file.

use std::time::Duration;

use basalt_engine::drive::inspect::Inspection;
use basalt_engine::sim::SimDisk;
use basalt_engine::units::{BlockCount, DriveId, SetIndex};
use basalt_world::scripted::{ScriptedCluster, Setting, tell};

const SECOND: Duration = Duration::from_secs(1);
const OBJECTS: usize = 12;
const BYTES: usize = 600_000;
const PARTS: u32 = 40;

fn disk(story: &ScriptedCluster, position: usize) -> SimDisk {
    story.machine.places[0][position].disk().expect("a drive")
}

fn voters(story: &ScriptedCluster) -> Vec<DriveId> {
    let members = story.store().sets().map(SetIndex(0)).drives.into_iter();
    members.filter(|member| member.voting).map(|member| member.drive).collect()
}

async fn write(story: &ScriptedCluster) {
    // The index takes its segments before the objects do.
    story.pass(20 * SECOND).await;
    for (_, host) in story.shared.hosts().values() {
        host.drive().expect("it is open").checkpoint().await.expect("all is well");
    }
    for number in 0..OBJECTS {
        story.put(&format!("object {number}"), BYTES).await.expect("all is well");
    }
    story.upload("parts", PARTS, BYTES / 4).await;
    story.pass(60 * SECOND).await;
}

/// Reads everything from the first two drives alone.
async fn check_the_first_two(story: &ScriptedCluster) {
    (2..4).for_each(|position| disk(story, position).vanish());
    for number in 0..OBJECTS {
        assert_eq!(story.read(&format!("object {number}"), 1, BYTES).await, Ok(()), "{number}");
    }
    assert_eq!(story.read("parts", PARTS, BYTES / 4).await, Ok(()));
}

fn setting() -> Setting {
    Setting { segments: 200, ..Setting::default() }
}

#[test]
fn truncated_shards_are_healed_without_a_reader() {
    for seed in 0..3 {
        tell(seed, setting(), async |story: &ScriptedCluster| {
            write(story).await;
            let before = voters(story);
            for disk in [disk(story, 0), disk(story, 1)] {
                let storage = disk.look(&story.world);
                let inspection = Inspection::read(&storage).await.expect("a drive");
                let index = inspection.index_extents().into_iter().map(|extent| extent.end().0);
                disk.truncate(BlockCount(index.max().expect("an index")));
                let storage = disk.look(&story.world);
                let inspection = Inspection::read(&storage).await.expect("a drive");
                let lost = inspection.verify().await.expect("the index is there").faults.len();
                assert!(lost > OBJECTS, "{lost} shards are lost");
            }
            story.restart().await;
            story.pass(60 * SECOND).await;
            assert_eq!(voters(story), before, "the drives keep their votes");
            check_the_first_two(story).await;
        });
    }
}

#[test]
fn a_drive_that_is_truncated_in_its_index_or_journal_is_healed() {
    for is_in_journal in [false, true] {
        tell(1, setting(), async move |story: &ScriptedCluster| {
            write(story).await;
            let disk = disk(story, 0);
            let storage = disk.look(&story.world);
            let regions = Inspection::read(&storage).await.expect("a drive").superblock().regions;
            disk.truncate(BlockCount(match is_in_journal {
                true => regions.journal.start.0 + 1,
                false => regions.segments_start.0 + 1,
            }));
            story.restart().await;
            story.pass(5 * SECOND).await;
            assert_eq!(story.read("object 3", 1, BYTES).await, Ok(()));
            story.pass(180 * SECOND).await;
            assert_eq!(voters(story).len(), 4);
            check_the_first_two(story).await;
        });
    }
}
