//! Scenarios of degraded sets: the order of healing, keys that cannot be healed, the schedule of the comparison, and
//! restores that cannot be healed. The seeded runs under load are in `world/degraded.rs`.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::request::{Reply, Request};
use basalt_engine::seam::Spawn;
use basalt_engine::sim::{Latency, SimDisk, WallSkew};
use basalt_engine::units::{DriveIndex, Key, Keyspace, SetIndex};
use basalt_store::Error;
use basalt_world::mailbox::{SimHost, Tamper};
use basalt_world::processes;
use basalt_world::scripted::{BUCKET, ScriptedCluster, Setting, tell};
use bytes::Bytes;
use futures_util::stream::{self, StreamExt};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
const SET: SetIndex = SetIndex(0);
/// Too large to be stored as copies.
const OBJECT_BYTES: usize = 9_000;

async fn put_many(story: &ScriptedCluster, prefix: &str, count: usize) {
    let put = async |number| {
        let written = story.put(&format!("{prefix}{number:04}"), OBJECT_BYTES).await;
        written.expect("a write quorum is online");
    };
    stream::iter(0..count).for_each_concurrent(32, put).await;
}

async fn unsettled_on(story: &ScriptedCluster, position: u8) -> u64 {
    let drive = story.shared.hosts()[&(SET, DriveIndex(position))].1.drive().expect("it is online");
    match drive.handle(Request::Status).await {
        Reply::Status(status) => status.unsettled,
        other => panic!("{other:?}"),
    }
}

/// Records the objects that healing sends to drive 0, in order.
#[derive(Default)]
struct Taught(RefCell<Vec<Key>>);

impl Tamper for Taught {
    fn request(&self, _: &SimHost, drive: DriveIndex, request: Request) -> Request {
        if let Request::Learn { key, .. } = &request
            && drive.0 == 0
            && key.space() == Keyspace::Objects
        {
            self.0.borrow_mut().push(key.clone());
        }
        request
    }
}

#[test]
#[ignore = "slow"]
fn the_least_redundant_objects_are_healed_first() {
    // One page of unsettled keys, and more than one.
    for others in [100, 2_100] {
        const ENDANGERED: usize = 40;
        let taught = Rc::new(Taught::default());
        // An object that is written beside a slow drive has fewer data shards, and so more redundancy.
        let latency = Latency { slow_ppm: 0, ..Latency::default() };
        let setting = Setting {
            drives: 8,
            parity: 4,
            latency,
            tamper: Some(taught.clone()),
            ..Setting::default()
        };
        tell(1, setting, async move |story: &ScriptedCluster| {
            let places = &story.machine.places[0];
            places[0].unplug();
            story.pass(3 * SECOND).await;
            put_many(story, "a", others).await;
            places[1].unplug();
            story.pass(3 * SECOND).await;
            put_many(story, "z", ENDANGERED).await;
            story.pass(3 * SECOND).await;
            processes::kill(&story.machine, &story.shared, 0, false);
            places[..2].iter().for_each(|place| place.plug_in());
            story.restart().await;
            story.pass(MINUTE).await;
            assert_eq!(unsettled_on(story, 2).await, 0);
        });
        let order = taught.0.borrow();
        assert_eq!(order.len(), others + ENDANGERED);
        let endangered: Vec<usize> =
            (0..order.len()).filter(|at| order[*at].name()[0] == b'z').collect();
        // Keys that are healed at the same time may overtake each other.
        let are_first = endangered.iter().all(|at| *at < ENDANGERED + 16);
        assert!(are_first, "the endangered objects were numbers {endangered:?}");
    }
}

/// Prevents healing from sending objects whose names begin with `a` to any drive.
struct Unteachable;

impl Tamper for Unteachable {
    fn request(&self, _: &SimHost, _: DriveIndex, request: Request) -> Request {
        match &request {
            Request::Learn { key, .. } if key.name().starts_with(b"a") => Request::Status,
            _ => request,
        }
    }
}

#[test]
fn keys_that_cannot_be_healed_do_not_delay_the_others() {
    const STUCK: usize = 300;
    let setting = Setting { nodes: 4, tamper: Some(Rc::new(Unteachable)), ..Setting::default() };
    tell(1, setting, async |story: &ScriptedCluster| {
        let place = &story.machine.places[0][3];
        place.unplug();
        story.pass(3 * SECOND).await;
        put_many(story, "a", STUCK).await;
        put_many(story, "z", 50).await;
        place.plug_in();
        story.pass(15 * SECOND).await;
        assert_eq!(unsettled_on(story, 0).await, STUCK as u64);
    });
}

#[test]
fn the_schedule_of_the_comparison_survives_restarts() {
    tell(1, Setting::default(), async |story: &ScriptedCluster| {
        let restart_and_wait = async |hours_later: i64| {
            story.restart().await;
            let skew = WallSkew { offset_ms: hours_later * 3_600_000, drift_ppm: 0 };
            story.shared.serving()[0].cores.iter().for_each(|core| core.set_wall(skew));
            story.pass(6 * MINUTE).await;
            let schedule = story.store().repair().comparison_pass(SET).await;
            schedule.expect("all drives are online").finished_ms
        };
        let first = restart_and_wait(0).await;
        assert!(first.is_some(), "drives that were never compared are compared soon");
        assert_eq!(restart_and_wait(23).await, first, "a restart does not bring it forward");
        assert!(restart_and_wait(24).await > first, "a restart does not postpone it");
    });
}

#[test]
fn a_set_with_most_drives_restored_from_snapshots_serves_no_stale_reads() {
    tell(1, Setting { nodes: 4, ..Setting::default() }, async |story: &ScriptedCluster| {
        story.pass(5 * SECOND).await;
        let snapshots: Vec<SimDisk> = (0..3).map(|at| snapshot_of(&disk_at(story, at))).collect();
        story.put("new", OBJECT_BYTES).await.expect("all drives are online");
        story.pass(5 * SECOND).await;
        for (_, host) in story.shared.hosts().values() {
            story.shared.observer.excuse(host.drive().expect("it is online").id());
        }
        (0..4).for_each(|node| processes::kill(&story.machine, &story.shared, node, false));
        snapshots.iter().enumerate().for_each(|(at, old)| disk_at(story, at).swap(old));
        story.restart().await;
        for _ in 0..10 {
            for node in story.shared.serving() {
                let found =
                    node.stores[0].objects().head(BUCKET, &Bytes::from_static(b"new"), None).await;
                assert!(matches!(found, Err(Error::Unavailable { .. })), "{found:?}");
            }
            story.pass(3 * SECOND).await;
        }
    });
}

fn disk_at(story: &ScriptedCluster, position: usize) -> SimDisk {
    story.machine.places[0][position].disk().expect("it is there")
}

fn snapshot_of(disk: &SimDisk) -> SimDisk {
    disk.record();
    disk.take_recording().image_at(0, 1)
}

/// Writes the same keys again and again for `seconds`, so that watermarks rise.
async fn overwrite(story: &ScriptedCluster, seconds: usize, bytes: usize) {
    for step in 0..4 * seconds {
        story.put(&format!("key {}", step % 4), bytes).await.expect("a write quorum is online");
        story.pass(SECOND / 4).await;
    }
    story.pass(5 * SECOND).await;
}

#[test]
fn a_drive_stays_out_of_a_set_that_was_restored_without_it() {
    tell(2, Setting { nodes: 4, ..Setting::default() }, async |story: &ScriptedCluster| {
        overwrite(story, 3, OBJECT_BYTES).await;
        let snapshots: Vec<_> = (0..3).map(|at| snapshot_of(&disk_at(story, at))).collect();
        overwrite(story, 3, OBJECT_BYTES + 1).await;
        (0..4).for_each(|node| processes::kill(&story.machine, &story.shared, node, false));
        story.shared.observer.forget_history();
        snapshots.iter().enumerate().for_each(|(at, old)| disk_at(story, at).swap(old));
        story.machine.places[0][3].unplug();
        story.start(&story.machine).await;
        // The restored drives' watermarks overtake the copies on the fourth.
        overwrite(story, 20, OBJECT_BYTES + 2).await;

        // The newer drive reaches only two of them at first.
        let places = &story.machine.places[0];
        places[2].unplug();
        story.pass(5 * SECOND).await;
        places[3].plug_in();
        story.pass(30 * SECOND).await;
        assert_eq!(story.store().membership().count_quorum(SetIndex(0)).await.missing, 2);
        places[2].plug_in();
        story.pass(30 * SECOND).await;
        assert_eq!(story.store().membership().count_quorum(SetIndex(0)).await.missing, 1);
        overwrite(story, 1, OBJECT_BYTES + 3).await;
        story.read("key 0", 1, OBJECT_BYTES + 3).await.expect("the restored set goes on");
    });
}

#[test]
fn a_drive_that_is_overwritten_with_an_old_copy_while_it_is_open_is_healed() {
    tell(3, Setting::default(), async |story: &ScriptedCluster| {
        let (disk, epoch) = (disk_at(story, 0), story.store().sets().map(SetIndex(0)).epoch);
        overwrite(story, 3, OBJECT_BYTES).await;
        let snapshot = snapshot_of(&disk);
        overwrite(story, 3, OBJECT_BYTES + 1).await;
        let (owner, host) = story.shared.hosts()[&(SET, DriveIndex(0))].clone();
        let drive = host.drive().expect("it is online");
        let id = drive.id();
        owner.spawn(async move { drive.checkpoint().await.expect("the drive is well") });
        story.pass(SECOND).await;
        story.shared.observer.excuse(id);
        disk.overwrite_with(&snapshot);
        story.pass(60 * SECOND).await;
        assert!(
            story.store().sets().map(SetIndex(0)).epoch > epoch,
            "the drive never lost its vote"
        );
        story.machine.places[0][2..].iter().for_each(|place| place.unplug());
        story.read("key 0", 1, OBJECT_BYTES + 1).await.expect("the drive has its shard again");
    });
}
