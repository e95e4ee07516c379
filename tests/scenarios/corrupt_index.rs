//! A bit flips in another page of the index on each of several drives. Only the keys of those pages are affected, and
//! the drives repair each other while clients go on.

use std::rc::Rc;
use std::time::Duration;

use basalt_cluster::workers::eviction::Limits;
use basalt_engine::Error;
use basalt_engine::drive::inspect::Inspection;
use basalt_engine::format::Extent;
use basalt_engine::request::Reply;
use basalt_engine::seam::Clock;
use basalt_engine::sim::SimDisk;
use basalt_engine::units::{BlockCount, BlockIndex, DriveIndex, SetIndex};
use basalt_store::Deletion;
use basalt_world::inspect::{Background, unrest, verify_indexes};
use basalt_world::mailbox::{SimHost, Tamper};
use basalt_world::processes;
use basalt_world::scripted::{BUCKET, ScriptedCluster, Setting, tell};

const SECOND: Duration = Duration::from_secs(1);
const OBJECTS: usize = 1000;
const BYTES: usize = 9_000;
/// The shortest rows are those of payloads: a random id, a checksum, a name and a location.
const ROWS_PER_PAGE_MAX: usize = 4096 / 36;

fn name(number: usize) -> String {
    format!("object {number:04}")
}

/// Writes the objects, and has every drive write its index.
async fn fill(story: &ScriptedCluster) {
    fill_with(story, OBJECTS).await;
}

async fn fill_with(story: &ScriptedCluster, objects: usize) {
    for number in 0..objects {
        story.put(&name(number), BYTES).await.expect("all is well");
    }
    story.pass(60 * SECOND).await;
    story.checkpoint().await;
    story.pass(SECOND).await;
}

async fn longest_piece(story: &ScriptedCluster, disk: &SimDisk) -> Extent {
    let storage = disk.look(&story.world);
    let extents = Inspection::read(&storage).await.expect("a drive").index_extents();
    extents.into_iter().max_by_key(|extent| extent.length).expect("a piece")
}

/// The only drive of a set has each piece twice in its extent.
fn first_copy(story: &ScriptedCluster, piece: Extent) -> Extent {
    let copies = if story.machine.places[0].len() == 1 { 2 } else { 1 };
    Extent { length: BlockCount(piece.length.0 / copies), ..piece }
}

/// Flips a bit in every copy of a piece's block.
fn flip(story: &ScriptedCluster, disk: &SimDisk, piece: Extent, block: u64) {
    let length = first_copy(story, piece).length.0.max(1) as usize;
    (piece.start.0 + block..piece.end().0).step_by(length).for_each(|at| disk.rot(at, 100));
}

/// Flips a bit on each of the first drives, and restarts. `at` says where in the longest piece of each index, in
/// percent: keys come first in a piece, then payloads.
async fn corrupt(story: &ScriptedCluster, at: &[u64]) {
    fill(story).await;
    for (place, percent) in story.machine.places[0].iter().zip(at) {
        let disk = place.disk().expect("a drive");
        let piece = longest_piece(story, &disk).await;
        flip(story, &disk, piece, first_copy(story, piece).length.0 * percent / 100);
    }
    story.restart().await;
    verify_indexes(&story.shared.hosts()).await;
    assert_eq!(partly_damaged(story), at.len());
}

fn partly_damaged(story: &ScriptedCluster) -> usize {
    let drives =
        story.shared.hosts().values().filter_map(|(_, host)| host.drive()).collect::<Vec<_>>();
    assert!(drives.iter().all(|drive| drive.damaged().is_none()), "a whole drive is damaged");
    drives.iter().filter(|drive| drive.unreadable_pages() > 0).count()
}

async fn unreadable_objects(story: &ScriptedCluster) -> usize {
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
async fn load(story: &ScriptedCluster, time: Duration) -> (usize, usize) {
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
    tell(seed, setting, async move |story: &ScriptedCluster| {
        let members = story.store().sets().map(SetIndex(0)).drives;
        corrupt(story, at).await;
        // This is shorter than the delay before a salvage.
        let failed = load(story, 18 * SECOND).await;
        assert_eq!(partly_damaged(story), 0, "seed {seed}");
        assert_eq!(story.store().sets().map(SetIndex(0)).drives, members, "no drive lost its vote");
        story.pass(200 * SECOND).await;
        verify_indexes(&story.shared.hosts()).await;
        let (hosts, observer) = (story.shared.hosts(), &story.shared.observer);
        assert_eq!(unrest(&hosts, observer, Background::default()).await, [""; 0]);
        // The first half of the drives can serve all objects alone.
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
#[ignore = "slow"]
fn two_of_four_drives_are_repaired_without_a_failed_request() {
    assert_eq!(repair(1, roomy(), &[10, 25]), (0, 0));
}

/// With four drives, such a write needs the vote of the drive that is rebuilding.
#[test]
#[ignore = "slow"]
fn keys_that_one_drive_has_lost_are_written_while_another_rebuilds() {
    tell(1, roomy(), async |story: &ScriptedCluster| {
        corrupt(story, &[10, 25]).await;
        let hosts = story.shared.hosts();
        let drives = hosts.values().filter_map(|(_, host)| host.drive());
        let ranges = drives.flat_map(|drive| drive.lost_ranges().keys);
        let lost: Vec<_> = ranges.filter_map(|range| range.last).collect();
        assert_eq!(lost.len(), 2);
        let began = story.world.now();
        while partly_damaged(story) > 0 {
            assert!(story.world.now().since(began) < 18 * SECOND, "the drives are not repaired");
            for key in &lost {
                let name = str::from_utf8(key.name()).expect("text");
                assert_eq!(story.put(name, 100).await, Ok(()), "{name}");
            }
        }
    });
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
#[ignore = "slow"]
fn a_page_that_disables_its_whole_drive_is_noticed() {
    let setting = Setting { tamper: Some(Rc::new(WholeDrive)), ..roomy() };
    tell(1, setting, async |story: &ScriptedCluster| {
        corrupt(story, &[10, 25]).await;
        assert_ne!(load(story, 2 * SECOND).await, (0, 0));
    });
}

#[test]
#[ignore = "slow"]
fn all_four_drives_are_repaired_in_turns_without_a_failed_request() {
    assert_eq!(repair(2, roomy(), &[5, 15, 25, 35]), (0, 0));
    assert_eq!(repair(3, Setting { nodes: 4, ..roomy() }, &[5, 15, 25, 35]), (0, 0));
}

#[test]
#[ignore = "slow"]
fn shards_whose_rows_are_lost_are_healed() {
    repair(4, roomy(), &[60, 75, 10]);
}

#[test]
#[ignore = "slow"]
fn two_drives_of_two_repair_each_other() {
    repair(5, Setting { drives: 2, parity: 1, ..roomy() }, &[10, 25]);
}

#[test]
#[ignore = "slow"]
fn a_single_drive_repairs_a_page_from_its_mirror() {
    tell(6, Setting { drives: 1, parity: 0, ..roomy() }, async |story: &ScriptedCluster| {
        fill(story).await;
        let disk = story.machine.places[0][0].disk().expect("a drive");
        // The second round needs the copy that the first has repaired.
        for percent in [5, 55] {
            let piece = longest_piece(story, &disk).await;
            disk.rot(piece.start.0 + piece.length.0 * percent / 100, 100);
            story.restart().await;
            assert_eq!(unreadable_objects(story).await, 0);
            assert_eq!(load(story, 2 * SECOND).await, (0, 0));
            verify_indexes(&story.shared.hosts()).await;
            assert_ne!(longest_piece(story, &disk).await, piece, "the piece is written again");
            assert_eq!(partly_damaged(story), 0);
        }
    });
}

#[test]
#[ignore = "slow"]
fn a_single_drive_serves_all_keys_but_those_of_a_page_that_lost_both_copies() {
    tell(6, Setting { drives: 1, parity: 0, ..roomy() }, async |story: &ScriptedCluster| {
        corrupt(story, &[10]).await;
        let unreadable = unreadable_objects(story).await;
        assert!((1..OBJECTS / 10).contains(&unreadable), "{unreadable}");
        assert_eq!(load(story, 60 * SECOND).await.1, 0);
        assert_eq!(unreadable_objects(story).await, unreadable);
    });
}

/// Flips a bit in the `nth` of the index pages that opening the drive needs, and returns its block. Those are the pages
/// of the keys and payloads that the journal changes, and last the counts.
async fn corrupt_needed_page(story: &ScriptedCluster, disk: &SimDisk, nth: usize) -> (Extent, u64) {
    let storage = disk.look(&story.world);
    let extents = Inspection::read(&storage).await.expect("a drive").index_extents();
    let mut passed = 0;
    let blocks =
        |piece: &Extent| std::iter::repeat(*piece).zip(0..first_copy(story, *piece).length.0);
    for (piece, block) in extents.iter().flat_map(blocks) {
        flip(story, disk, piece, block);
        if Inspection::read(&storage).await.expect("a drive").damage().is_some() {
            if passed == nth {
                return (piece, block);
            }
            passed += 1;
        }
        flip(story, disk, piece, block);
    }
    panic!("opening the drive needs only {passed} pages");
}

#[test]
#[ignore = "slow"]
fn lost_counts_are_recomputed_on_all_drives_at_once() {
    for (drives, parity) in [(1, 0), (4, 2)] {
        tell(7, Setting { drives, parity, ..roomy() }, async |story: &ScriptedCluster| {
            fill(story).await;
            for place in &story.machine.places[0] {
                corrupt_needed_page(story, &place.disk().expect("a drive"), 0).await;
            }
            story.restart().await;
            story.pass(10 * SECOND).await;
            assert_eq!(partly_damaged(story), 0);
            assert_eq!(load(story, SECOND).await, (0, 0));
            assert_eq!(unreadable_objects(story).await, 0);
        });
    }
}

/// Whether the object is overwritten just before the crash, with one byte more.
fn is_overwritten(number: usize) -> bool {
    number % 250 == 125
}

/// Crashes with changes in the journal, and with a corrupt page that opening needs on each of the first drives. Returns
/// the blocks.
async fn corrupt_and_crash(
    story: &ScriptedCluster,
    objects: usize,
    nth: &[usize],
) -> Vec<(Extent, u64)> {
    fill_with(story, objects).await;
    for number in (0..objects).filter(|number| is_overwritten(*number)) {
        story.put(&name(number), BYTES + 1).await.expect("all is well");
    }
    let mut blocks = Vec::new();
    (0..story.machine.nodes())
        .for_each(|at| processes::kill(&story.machine, &story.shared, at, false));
    for (place, nth) in story.machine.places[0].iter().zip(nth) {
        blocks.push(corrupt_needed_page(story, &place.disk().expect("a drive"), *nth).await);
    }
    story.start(&story.machine).await;
    assert_eq!(wholly_damaged(story), nth.len());
    blocks
}

fn wholly_damaged(story: &ScriptedCluster) -> usize {
    let hosts = story.shared.hosts();
    hosts.values().filter_map(|(_, host)| host.drive()?.damaged()).count()
}

async fn read_errors(story: &ScriptedCluster, objects: usize) -> Vec<String> {
    let mut errors = Vec::new();
    for number in 0..objects {
        let bytes = BYTES + usize::from(is_overwritten(number));
        errors.extend(story.read(&name(number), 1, bytes).await.err());
    }
    errors
}

/// Asserts that the set accepts writes again long before a salvage would start, and that the first
/// half of its drives ends up with all data.
async fn assert_recovers(story: &ScriptedCluster, objects: usize) {
    story.pass(10 * SECOND).await;
    story.put("written afterwards", BYTES).await.expect("the set has a write quorum again");
    story.pass(200 * SECOND).await;
    verify_indexes(&story.shared.hosts()).await;
    assert_eq!(partly_damaged(story), 0);
    assert_eq!(story.store().membership().count_quorum(SetIndex(0)).await.missing, 0);
    let places = &story.machine.places[0];
    places[places.len() / 2..].iter().for_each(|place| place.unplug());
    assert_eq!(read_errors(story, objects).await, [""; 0]);
}

#[test]
#[ignore = "slow"]
fn half_of_the_drives_recover_from_pages_that_their_journals_need() {
    for (seed, nodes, at) in [(8, 1, &[0, 1]), (9, 4, &[2, 2]), (10, 2, &[0, 5])] {
        tell(seed, Setting { nodes, ..roomy() }, async move |story: &ScriptedCluster| {
            let members = story.store().sets().map(SetIndex(0)).drives;
            corrupt_and_crash(story, OBJECTS, at).await;
            assert_recovers(story, OBJECTS).await;
            assert_eq!(story.store().sets().map(SetIndex(0)).drives[1..], members[1..]);
        });
    }
}

#[test]
#[ignore = "slow"]
fn half_of_the_drives_recover_from_the_loss_of_their_only_leaf() {
    for (drives, parity) in [(2, 1), (4, 2)] {
        tell(11, Setting { drives, parity, ..roomy() }, async move |story: &ScriptedCluster| {
            corrupt_and_crash(story, 3, &[0, 0][..drives / 2]).await;
            assert_recovers(story, 3).await;
        });
    }
}

#[test]
#[ignore = "slow"]
fn no_drive_gives_up_its_vote_while_fewer_than_half_are_healthy() {
    tell(12, roomy(), async |story: &ScriptedCluster| {
        let members = story.store().sets().map(SetIndex(0)).drives;
        corrupt_and_crash(story, OBJECTS, &[0, 1]).await;
        let last = &story.machine.places[0][3];
        last.unplug();
        story.pass(900 * SECOND).await;
        let hosts = story.shared.hosts();
        let ids = hosts.values().filter_map(|(_, host)| Some(host.drive()?.id()));
        assert!(ids.eq(members[..3].iter().map(|member| member.drive)));
        last.plug_in();
        story.pass(120 * SECOND).await;
        assert_recovers(story, OBJECTS).await;
    });
}

#[test]
#[ignore = "slow"]
fn a_single_drive_serves_reads_when_its_journal_needs_a_lost_page() {
    for nth in [1, 4] {
        tell(
            13,
            Setting { drives: 1, parity: 0, ..roomy() },
            async move |story: &ScriptedCluster| {
                let disk = story.machine.places[0][0].disk().expect("a drive");
                let blocks = corrupt_and_crash(story, OBJECTS, &[nth]).await;
                story.pass(60 * SECOND).await;
                let errors = read_errors(story, OBJECTS).await;
                let drive = story.shared.hosts()[&(SetIndex(0), DriveIndex(0))].1.drive();
                assert_eq!(drive.expect("it is open").unreadable_pages(), 1);
                assert!((1..=ROWS_PER_PAGE_MAX).contains(&errors.len()), "{errors:?}");
                let is_wrong = ["wrong bytes", "too short", "does not exist"];
                assert!(!errors.iter().any(|error| is_wrong.iter().any(|it| error.contains(it))));
                assert!(story.put("written afterwards", BYTES).await.is_err());

                // The read error was transient.
                flip(story, &disk, blocks[0].0, blocks[0].1);
                story.pass(600 * SECOND).await;
                assert_eq!(read_errors(story, OBJECTS).await, [""; 0]);
                story.put("written afterwards", BYTES).await.expect("the drive is healthy");
            },
        );
    }
}

#[test]
#[ignore = "slow"]
fn an_evicted_drive_that_returns_with_a_corrupt_page_is_healed() {
    let eviction = Limits { offline_for: Duration::ZERO, tombstones: 0, percent: 0 };
    tell(
        7,
        Setting { eviction, purge_pause: Some(SECOND), ..roomy() },
        async |story: &ScriptedCluster| {
            corrupt(story, &[10]).await;
            let (place, store) = (&story.machine.places[0][0], story.store().for_records());
            place.unplug();
            story.pass(5 * SECOND).await;
            let before = store.sets().generation(SetIndex(0));
            let deletion = Deletion::of(name(0).into());
            story
                .store()
                .objects()
                .delete(BUCKET, &deletion)
                .await
                .expect("a write quorum is online");
            story.pass(10 * SECOND).await;
            assert!(
                store.sets().generation(SetIndex(0)) > before,
                "nothing was purged without the drive"
            );
            place.plug_in();
            story.pass(120 * SECOND).await;
            assert_eq!(store.membership().count_quorum(SetIndex(0)).await.missing, 0);
        },
    );
}
