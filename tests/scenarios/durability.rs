//! Single-fault scenarios: every acknowledged write survives, and a transient fault has no lasting
//! effect.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::Error;
use basalt_engine::drive::inspect::Inspection;
use basalt_engine::request::Reply;
use basalt_engine::seam::{Clock, Spawn};
use basalt_engine::sim::{Latency, Prng, SimDisk};
use basalt_engine::units::{DriveId, DriveIndex, Key, Keyspace, SetIndex};
use basalt_world::mailbox::{SimHost, Tamper};
use basalt_world::node::{Growth, SEGMENTS_START};
use basalt_world::scripted::{BUCKET, ScriptedCluster, Setting, tell};

const SECOND: Duration = Duration::from_secs(1);
const MIB: usize = 1 << 20;

/// Flips one bit in each of the blocks. A second call restores them.
fn spoil(disks: &[SimDisk], blocks: &[Vec<u64>]) {
    for (disk, blocks) in disks.iter().zip(blocks) {
        blocks.iter().for_each(|block| disk.rot(*block, 77));
    }
}

/// A transient failure of a controller, cable or memory module: more drives than the parity return
/// corrupt data for a while.
#[test]
#[ignore = "slow"]
fn transient_read_corruption_loses_no_data() {
    for seed in 0..10 {
        tell(seed, Setting::default(), async move |story: &ScriptedCluster| {
            story.put("object", MIB).await.expect("all is well");
            story.pass(20 * SECOND).await;
            let places = &story.machine.places[0][..3];
            let disks: Vec<SimDisk> =
                places.iter().map(|place| place.disk().expect("a drive")).collect();
            let payload = |disk: &SimDisk| {
                disk.written_blocks().into_iter().filter(|block| *block >= SEGMENTS_START).collect()
            };
            let blocks: Vec<Vec<u64>> = disks.iter().map(payload).collect();
            spoil(&disks, &blocks);
            let began = story.world.now();
            while story.world.now().since(began) < (6 + 60 * seed as u32) * SECOND {
                assert!(story.read("object", 1, MIB).await.is_err(), "nothing was read wrong");
                story.pass(SECOND / 2).await;
            }
            spoil(&disks, &blocks);
            story.pass(10 * SECOND).await;
            assert_eq!(story.read("object", 1, MIB).await, Ok(()), "seed {seed}");
        });
    }
}

/// Writes objects, corrupts an index page on the first `harmed` drives, restarts and waits. Returns
/// the set's earlier members, and the corrupted disks and blocks.
async fn rot_indexes(
    story: &ScriptedCluster,
    harmed: usize,
) -> (Vec<DriveId>, Vec<SimDisk>, Vec<Vec<u64>>) {
    for number in 0..200 {
        story.put(&format!("object {number}"), 10_000).await.expect("all is well");
    }
    story.pass(60 * SECOND).await;
    let places = story.machine.places[0][..harmed].iter();
    let disks: Vec<SimDisk> = places.map(|place| place.disk().expect("a drive")).collect();
    let (members, mut blocks) = (voters(story), Vec::new());
    for disk in &disks {
        let storage = disk.look(&story.world);
        let inspection = Inspection::read(&storage).await.expect("a drive");
        blocks.push(vec![inspection.index_extents()[0].start.0 + 1]);
    }
    spoil(&disks, &blocks);
    story.restart().await;
    basalt_world::inspect::verify_indexes(&story.shared.hosts()).await;
    story.pass(120 * SECOND).await;
    (members, disks, blocks)
}

fn voters(story: &ScriptedCluster) -> Vec<DriveId> {
    let members = story.store().sets().map(SetIndex(0)).drives.into_iter();
    members.filter(|member| member.voting).map(|member| member.drive).collect()
}

/// Checks that the first two drives can serve all objects alone.
async fn check_the_first_two(story: &ScriptedCluster) {
    story.machine.places[0][2..].iter().for_each(|place| place.disk().expect("a drive").vanish());
    for number in 0..200 {
        assert_eq!(story.read(&format!("object {number}"), 1, 10_000).await, Ok(()), "{number}");
    }
}

#[test]
#[ignore = "slow"]
fn an_index_that_rots_is_repaired_from_the_other_drives() {
    tell(1, Setting::default(), async |story: &ScriptedCluster| {
        let (before, ..) = rot_indexes(story, 1).await;
        assert_eq!(voters(story), before);
        for (_, host) in story.shared.hosts().values() {
            let drive = host.drive().expect("it is open");
            assert_eq!((drive.damaged(), drive.unreadable_pages()), (None, 0));
        }
        check_the_first_two(story).await;
    });
}

#[test]
#[ignore = "slow"]
fn two_drives_with_temporarily_corrupt_indexes_keep_their_votes_and_data() {
    tell(1, Setting::default(), async |story: &ScriptedCluster| {
        let (before, disks, blocks) = rot_indexes(story, 2).await;
        spoil(&disks, &blocks);
        story.pass(300 * SECOND).await;
        assert_eq!(voters(story), before);
        check_the_first_two(story).await;
    });
}

/// While it is set, makes drives report all payloads as missing.
#[derive(Default)]
struct Emptied(Cell<bool>);

impl Tamper for Emptied {
    fn reply(&self, _: &SimHost, drive: DriveIndex, reply: Reply) -> Reply {
        let payload = Default::default();
        match reply {
            reply if !self.0.get() || drive.0 == 0 => reply,
            Reply::Holds(holds) => Reply::Holds(vec![false; holds.len()]),
            Reply::Run(_) | Reply::Small(_) => Reply::Failed(Error::PayloadMissing { payload }),
            reply => reply,
        }
    }
}

/// Most shards of an object are missing for long enough that it is declared lost. Then they
/// reappear.
#[test]
#[ignore = "slow"]
fn an_object_declared_lost_is_recovered_when_its_shards_reappear() {
    let emptied = Rc::new(Emptied::default());
    let setting =
        Setting { lost_after: 30 * SECOND, tamper: Some(emptied.clone()), ..Setting::default() };
    tell(7, setting, async move |story: &ScriptedCluster| {
        story.put("object", MIB).await.expect("all is well");
        story.pass(20 * SECOND).await;
        emptied.0.set(true);
        let store = story.store();
        let bucket = store.buckets().get(BUCKET).await.expect("it is there").incarnation;
        let key = Key::new(Keyspace::Objects, bucket, b"object");
        let mut message = String::new();
        for _ in 0..200 {
            // Drives that have really lost a payload would trigger this healing.
            drop(store.repair().settle_key(SetIndex(0), &key).await);
            message = story.read("object", 1, MIB).await.expect_err("most of it is gone");
            if message.contains("lost") {
                break;
            }
            story.pass(SECOND).await;
        }
        assert!(message.contains("lost"), "{message}");
        emptied.0.set(false);
        assert_eq!(story.read("object", 1, MIB).await, Ok(()));
        story.pass(10 * SECOND).await;
        assert_eq!(story.read("object", 1, MIB).await, Ok(()));
    });
}

/// DeleteBucket races with a PUT, and two of four drives are offline while the bucket is reopened.
#[test]
#[ignore = "slow"]
fn a_bucket_accepts_writes_after_its_deletion_has_failed() {
    let mut kept = 0;
    for seed in 0..200 {
        let result = tell(seed, Setting::default(), async move |story: &ScriptedCluster| {
            let mut prng = Prng::new(seed);
            let (put_after, away_after) =
                (prng.duration(Duration::ZERO..3 * MS), prng.duration(MS..12 * MS));
            let node = story.shared.serving()[0].clone();
            let store = story.store();
            node.cores[0].spawn(async move { drop(store.buckets().delete(BUCKET).await) });
            story.pass(put_after).await;
            let put = story.put("first", 4);
            let away = async {
                story.pass(away_after).await;
                story.machine.places[0][2..].iter().for_each(|place| place.unplug());
                story.pass(3 * SECOND).await;
                story.machine.places[0][2..].iter().for_each(|place| place.plug_in());
            };
            let _ = futures_util::join!(put, away);
            story.pass(20 * SECOND).await;
            if story.store().buckets().list().await.expect("it lists").is_empty() {
                return None;
            }
            Some(story.put("second", 4).await)
        });
        if let Some(result) = result {
            kept += 1;
            assert_eq!(result, Ok(()), "seed {seed}");
        }
    }
    assert!(kept > 10, "only {kept} buckets outlived their deletion");
}

const MS: Duration = Duration::from_millis(1);

/// An object's data follows its key to an added set, which takes longer than the grace period for
/// orphans.
#[test]
#[ignore = "slow"]
fn an_object_of_many_parts_stays_readable_while_it_moves_to_another_set() {
    let ms = |from, to| from * MS..to * MS;
    // A decent hard disk.
    let latency = Latency {
        read: ms(4, 12),
        write: ms(1, 8),
        flush: ms(8, 25),
        slow_ppm: 0,
        slow: ms(5, 50),
        bandwidth: None,
    };
    let growth = Growth { sets: 1, after: 5 * SECOND };
    // Whether a key has to move depends on the seed.
    let moved = (0..4).any(|seed| {
        let setting =
            Setting { latency: latency.clone(), growth, segments: 800, ..Setting::default() };
        tell(seed, setting, async move |story: &ScriptedCluster| {
            let (parts, bytes) = (2_000, 20_000);
            let keys = ["one", "two", "three"];
            for key in keys {
                story.upload(key, parts, bytes).await;
            }
            story.restart().await;
            for _ in 0..20 {
                story.pass(60 * SECOND).await;
                for key in keys {
                    assert_eq!(story.read(key, parts, bytes).await, Ok(()), "{key}, seed {seed}");
                }
            }
            let store = story.store();
            keys.iter()
                .any(|key| store.registers().place(BUCKET, key.as_bytes()).set == SetIndex(1))
        })
    });
    assert!(moved, "nothing had to move");
}

/// Each drive has a core of its own, and none of these serves a request while others change the map.
#[test]
#[ignore = "slow"]
fn all_cores_read_from_replacement_drives_in_a_set_that_spans_several_cores() {
    const SIZES: [usize; 2] = [100, 300_000];
    for seed in 0..24 {
        tell(
            seed,
            Setting { cores: 5, ..Setting::default() },
            async move |story: &ScriptedCluster| {
                for bytes in SIZES {
                    story.put(&bytes.to_string(), bytes).await.expect("all is well");
                }
                story.pass(5 * SECOND).await;
                let mut places = story.machine.places[0].clone();
                places.rotate_left(seed as usize % 4);
                for pair in places.chunks(2) {
                    pair.iter().for_each(|place| place.empty());
                    story.pass(15 * SECOND).await;
                }
                for place in &places[..2] {
                    place.unplug();
                    for store in &story.shared.serving()[0].stores {
                        for bytes in SIZES {
                            let read =
                                ScriptedCluster::read_on(store, &bytes.to_string(), 1, bytes).await;
                            assert_eq!(read, Ok(()), "seed {seed}");
                        }
                    }
                }
            },
        );
    }
}

#[test]
#[ignore = "slow"]
fn a_drive_of_a_divided_set_gets_the_maps_that_it_missed_without_a_request() {
    let setting = Setting { cores: 4, purge_pause: None, ..Setting::default() };
    tell(1, setting, async |story: &ScriptedCluster| {
        let (places, node) = (&story.machine.places[0], story.shared.serving()[0].clone());
        let map_at = |at| node.hosts[&(SetIndex(0), DriveIndex(at))].1.map().expect("it is open");
        story.pass(5 * SECOND).await;
        let before = map_at(3);
        places[3].unplug();
        places[1].exchange();
        story.pass(30 * SECOND).await;
        assert_ne!(map_at(1), before);
        places[3].plug_in();
        story.pass(10 * SECOND).await;
        assert_eq!(map_at(3), map_at(1));
    });
}
