//! A bit flips in another page of the index on each of several drives. Only the keys of those pages are affected, and
//! the drives repair each other while clients go on.

use std::rc::Rc;
use std::time::Duration;

use basalt_engine::Error;
use basalt_engine::drive::inspect::Inspection;
use basalt_engine::format::Extent;
use basalt_engine::request::Reply;
use basalt_engine::seam::{Clock, Spawn};
use basalt_engine::sim::SimDisk;
use basalt_engine::units::{BlockIndex, DriveIndex, SetIndex};
use basalt_server::node::eviction::Limits;
use basalt_server::object::Deletion;
use basalt_tests::world::inspect::{unrest, verify_indexes};
use basalt_tests::world::mailbox::{SimHost, Tamper};
use basalt_tests::world::story::{BUCKET, Setting, Story, tell};
use futures_channel::oneshot;

const SECOND: Duration = Duration::from_secs(1);
const OBJECTS: usize = 1000;
const BYTES: usize = 9_000;

fn name(number: usize) -> String {
    format!("object {number:04}")
}

/// Writes the objects, and has every drive write its index.
async fn fill(story: &Story) {
    for number in 0..OBJECTS {
        story.put(&name(number), BYTES).await.expect("all is well");
    }
    story.pass(60 * SECOND).await;
    for (owner, host) in story.shared.hosts().values() {
        let ((sender, done), drive) = (oneshot::channel(), host.drive().expect("it is open"));
        owner.spawn(async move { drop(sender.send(drive.checkpoint().await)) });
        done.await.expect("the node lives").expect("the drive is well");
    }
    story.pass(SECOND).await;
}

async fn longest_piece(story: &Story, disk: &SimDisk) -> Extent {
    let storage = disk.look(&story.world);
    let extents = Inspection::read(&storage).await.expect("a drive").index_extents();
    extents.into_iter().max_by_key(|extent| extent.length).expect("a piece")
}

/// Flips a bit on each of the first drives, and restarts. `at` says where in the longest piece of each index, in
/// percent: keys come first in a piece, then payloads.
async fn corrupt(story: &Story, at: &[u64]) {
    fill(story).await;
    for (place, percent) in story.machine.places[0].iter().zip(at) {
        let disk = place.disk().expect("a drive");
        let piece = longest_piece(story, &disk).await;
        disk.rot(piece.start.0 + piece.length.0 * percent / 100, 100);
    }
    story.restart().await;
    verify_indexes(&story.shared.hosts()).await;
    assert_eq!(partly_damaged(story), at.len());
}

fn partly_damaged(story: &Story) -> usize {
    let drives =
        story.shared.hosts().values().filter_map(|(_, host)| host.drive()).collect::<Vec<_>>();
    assert!(drives.iter().all(|drive| drive.damaged().is_none()), "a whole drive is damaged");
    drives.iter().filter(|drive| drive.unreadable_pages() > 0).count()
}

async fn unreadable_objects(story: &Story) -> usize {
    let mut unreadable = 0;
    for number in 0..OBJECTS {
        if let Err(error) = story.read(&name(number), 1, BYTES).await {
            assert!(!error.contains("wrong bytes") && !error.contains("does not exist"), "{error}");
            unreadable += 1;
        }
    }
    unreadable
}

/// Reads old objects and writes new ones for `time`. Returns how many reads and writes failed.
async fn load(story: &Story, time: Duration) -> (usize, usize) {
    let (began, mut failed) = (story.world.now(), (0, 0));
    for step in 0.. {
        if story.world.now().since(began) >= time {
            break;
        }
        failed.0 += usize::from(story.read(&name(step * 37 % OBJECTS), 1, BYTES).await.is_err());
        failed.1 += usize::from(story.put(&format!("written {}", step % 50), BYTES).await.is_err());
        story.pass(SECOND / 50).await;
    }
    failed
}

/// Returns how many reads and writes failed while the drives were repaired.
fn repair(seed: u64, setting: Setting, at: &'static [u64]) -> (usize, usize) {
    tell(seed, setting, async move |story: &Story| {
        let members = story.store().map(SetIndex(0)).drives;
        corrupt(story, at).await;
        // Less time than a salvage waits for.
        let failed = load(story, 18 * SECOND).await;
        assert_eq!(partly_damaged(story), 0, "seed {seed}");
        assert_eq!(story.store().map(SetIndex(0)).drives, members, "no drive lost its vote");
        story.pass(200 * SECOND).await;
        verify_indexes(&story.shared.hosts()).await;
        assert_eq!(unrest(&story.shared.hosts(), &story.shared.witness, false).await, [""; 0]);
        // The first half of the drives has everything.
        let places = &story.machine.places[0];
        places[places.len() / 2..].iter().for_each(|place| place.unplug());
        assert_eq!(unreadable_objects(story).await, 0, "seed {seed}");
        failed
    })
}

fn roomy() -> Setting {
    Setting { segments: 300, ..Setting::default() }
}

#[test]
fn two_of_four_drives_are_repaired_without_a_failed_request() {
    assert_eq!(repair(1, roomy(), &[10, 25]), (0, 0));
}

/// One unreadable page fails every request to its drive.
struct WholeDrive;

impl Tamper for WholeDrive {
    fn reply(&self, host: &SimHost, _: DriveIndex, reply: Reply) -> Reply {
        match host.drive().is_some_and(|drive| drive.unreadable_pages() > 0) {
            true => Reply::Failed(Error::Corrupt { what: "a page", at: BlockIndex(0) }),
            false => reply,
        }
    }
}

/// A canary for the test above.
#[test]
fn a_page_that_disables_its_whole_drive_is_noticed() {
    let setting = Setting { tamper: Some(Rc::new(WholeDrive)), ..roomy() };
    tell(1, setting, async |story: &Story| {
        corrupt(story, &[10, 25]).await;
        assert_ne!(load(story, 2 * SECOND).await, (0, 0));
    });
}

#[test]
fn all_four_drives_are_repaired_in_turns_without_a_failed_request() {
    assert_eq!(repair(2, roomy(), &[5, 15, 25, 35]), (0, 0));
    assert_eq!(repair(3, Setting { nodes: 4, ..roomy() }, &[5, 15, 25, 35]), (0, 0));
}

#[test]
fn shards_whose_rows_are_lost_are_healed() {
    repair(4, roomy(), &[60, 75, 10]);
}

#[test]
fn two_drives_of_two_repair_each_other() {
    repair(5, Setting { drives: 2, parity: 1, ..roomy() }, &[10, 25]);
}

#[test]
fn a_single_drive_serves_all_keys_but_those_of_the_page() {
    tell(6, Setting { drives: 1, parity: 0, ..roomy() }, async |story: &Story| {
        corrupt(story, &[10]).await;
        let unreadable = unreadable_objects(story).await;
        assert!((1..OBJECTS / 10).contains(&unreadable), "{unreadable}");
        assert_eq!(load(story, 60 * SECOND).await.1, 0);
        assert_eq!(unreadable_objects(story).await, unreadable);
    });
}

/// Flips a bit in the last leaf of the longest piece. It holds the counts, without which a drive cannot be opened.
async fn corrupt_counts(story: &Story, disk: &SimDisk) {
    let piece = longest_piece(story, disk).await;
    for block in (piece.start.0..piece.end().0).rev() {
        disk.rot(block, 100);
        let storage = disk.look(&story.world);
        if Inspection::read(&storage).await.expect("a drive").damage().is_some() {
            return;
        }
        disk.rot(block, 100);
    }
    panic!("no page of the piece is needed to open the drive");
}

#[test]
fn lost_counts_are_recomputed_on_all_drives_at_once() {
    for (drives, parity) in [(1, 0), (4, 2)] {
        tell(7, Setting { drives, parity, ..roomy() }, async |story: &Story| {
            fill(story).await;
            for place in &story.machine.places[0] {
                corrupt_counts(story, &place.disk().expect("a drive")).await;
            }
            story.restart().await;
            story.pass(10 * SECOND).await;
            assert_eq!(partly_damaged(story), 0);
            assert_eq!(load(story, SECOND).await, (0, 0));
            assert_eq!(unreadable_objects(story).await, 0);
        });
    }
}

#[test]
fn an_evicted_drive_that_returns_with_a_corrupt_page_is_healed() {
    let eviction = Limits { offline_for: Duration::ZERO, tombstones: 0, percent: 0 };
    tell(7, Setting { eviction, purge_pause: Some(SECOND), ..roomy() }, async |story: &Story| {
        corrupt(story, &[10]).await;
        let (place, store) = (&story.machine.places[0][0], story.store().for_records());
        place.unplug();
        story.pass(5 * SECOND).await;
        let before = store.generation(SetIndex(0));
        let deletion = Deletion::of(name(0).into());
        story.store().delete(BUCKET, &deletion).await.expect("a write quorum is online");
        story.pass(10 * SECOND).await;
        assert!(store.generation(SetIndex(0)) > before, "nothing was purged without the drive");
        place.plug_in();
        story.pass(120 * SECOND).await;
        assert_eq!(store.muster(SetIndex(0)).await.missing, 0);
    });
}
