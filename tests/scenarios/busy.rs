//! Scenarios of busy, slow or full drives, and of a busy core. A late core, or drives that are all
//! busy, must not take a drive offline. If one drive hangs while the others reply, only that drive
//! is fenced, and it returns with its in-memory state. Full drives must not cause a livelock.

use std::rc::Rc;
use std::time::Duration;

use basalt_cluster::positions::SetPositions;
use basalt_cluster::runner::{Runner, Scope};
use basalt_cluster::workers::healing::Healer;
use basalt_engine::drive::Drive;
use basalt_engine::request::{Reply, Request};
use basalt_engine::sim::{Latency, SimDisk, SimRuntime, SimStorage};
use basalt_engine::units::{Ballot, DriveIndex, Key, Keyspace, SetIndex, Slot};
use basalt_store::Deletion;
use basalt_world::processes;
use basalt_world::scripted::{BUCKET, ScriptedCluster, Setting, tell};
use bytes::Bytes;
use futures_util::future::join_all;

const DRIVES: usize = 4;
const SECOND: Duration = Duration::from_secs(1);
/// The most parts that an object can have.
const PARTS: u32 = 10_000;

type Drives = Vec<Option<Rc<Drive<SimRuntime, SimStorage>>>>;

/// Runs `test` on a node whose four drives share one core.
fn with_node(test: impl AsyncFnOnce(&ScriptedCluster) + 'static) {
    let latency = Latency { slow_ppm: 0, ..Latency::default() };
    tell(7, Setting { drives: DRIVES, segments: 40, latency, ..Setting::default() }, test);
}

/// The drives that are in use, by position.
fn drives(node: &ScriptedCluster) -> Drives {
    let hosts = node.machine.wires.fleet.hosts(0).expect("it serves");
    hosts.values().map(|(_, host)| host.drive()).collect()
}

fn disk(node: &ScriptedCluster, position: usize) -> SimDisk {
    node.machine.places[0][position].disk().expect("it was formatted")
}

/// Bytes of shards on all drives.
async fn payload_bytes(node: &ScriptedCluster) -> u64 {
    let mut bytes = 0;
    for drive in drives(node).into_iter().flatten() {
        match drive.handle(Request::Status).await {
            Reply::Status(status) => bytes += status.payload_bytes,
            other => panic!("{other:?}"),
        }
    }
    bytes
}

/// For each position, whether the same drive is still in use and was not reopened.
fn stayed(before: &Drives, now: &Drives) -> Vec<bool> {
    let same = |(before, now): (&Option<Rc<_>>, &Option<Rc<_>>)| match (before, now) {
        (Some(before), Some(now)) => Rc::ptr_eq(before, now),
        _ => false,
    };
    before.iter().zip(now).map(same).collect()
}

#[test]
#[ignore = "slow"]
fn a_stalled_core_fences_no_drive() {
    with_node(async |node| {
        let before = drives(node);
        // The node runs for only one short step each second.
        let (works, stands) = (Duration::from_micros(50), SECOND);
        for _ in 0..100 {
            processes::pause(&node.machine, &node.world, 0, stands);
            node.pass(stands + works).await;
        }
        assert_eq!(stayed(&before, &drives(node)), [true; DRIVES]);
        node.put("afterwards", 1_000).await.expect("it can be written");
    });
}

#[test]
#[ignore = "slow"]
fn drives_that_all_stall_at_once_are_not_fenced() {
    with_node(async |node| {
        let before = drives(node);
        (0..DRIVES).for_each(|position| disk(node, position).stall());
        node.pass(20 * SECOND).await;
        assert_eq!(stayed(&before, &drives(node)), [true; DRIVES]);
        (0..DRIVES).for_each(|position| disk(node, position).release());
        node.put("afterwards", 1_000).await.expect("it can be written");
        node.pass(10 * SECOND).await;
        assert_eq!(stayed(&before, &drives(node)), [true; DRIVES]);
    });
}

#[test]
#[ignore = "slow"]
fn a_drive_that_hangs_alone_is_fenced_alone_and_comes_back() {
    with_node(async |node| {
        let before = drives(node);
        disk(node, 2).stall();
        node.pass(5 * SECOND).await;
        let now = drives(node);
        assert!(now[2].is_none());
        assert_eq!(stayed(&before, &now), [true, true, false, true]);
        node.put("meanwhile", 1_000).await.expect("it can be written");
        disk(node, 2).release();
        node.pass(SECOND).await;
        assert_eq!(stayed(&before, &drives(node)), [true; DRIVES], "it was not opened anew");
    });
}

#[test]
#[ignore = "slow"]
fn requests_in_flight_fail_when_a_hung_drive_is_fenced() {
    with_node(async |node| {
        node.put("empty", 0).await.expect("it can be written");
        let (store, set) = (node.store(), SetIndex(0));
        let object = store.objects().object(BUCKET, &"empty".into(), None, false).await;
        let object = object.expect("it is found");
        // The second hang shows that the drive's return has reset the signal.
        for hang in 0..2 {
            let key = |number| Key::new(Keyspace::Objects, object.key.bucket(), &[hang, number]);
            let map = drives(node)[2].as_ref().expect("it is online").map();
            let (epoch, slot, base) = (map.epoch, Slot::first(map.generation.max(1)), None);
            let ballot = Ballot { round: 1, proposer: 1 };
            let accept = |key| {
                let record = object.record.clone();
                Request::Accept { epoch, key, slot, ballot, base, record, copy: None, fresh: true }
            };
            let prepare = Request::Prepare { epoch, key: key(0), slot, ballot, base };
            disk(node, 2).stall();
            let mut sent = [prepare, accept(key(1)), accept(key(2))]
                .map(|request| store.sets().mailbox().send(set, vec![(DriveIndex(2), request)]));
            node.pass(2 * SECOND).await;
            assert!(sent.iter_mut().all(|replies| replies.try_next().is_none()));
            node.pass(3 * SECOND).await;
            for reply in sent.map(|mut replies| replies.try_next()) {
                assert!(matches!(reply, Some((_, Reply::Failed(_)))), "{reply:?}");
            }
            disk(node, 2).release();
            node.pass(5 * SECOND).await;
        }
    });
}

#[test]
#[ignore = "slow"]
fn a_drive_is_reopened_after_a_long_hang() {
    with_node(async |node| {
        let before = drives(node);
        disk(node, 2).stall();
        node.pass(100 * SECOND).await;
        disk(node, 2).release();
        node.pass(5 * SECOND).await;
        let now = drives(node);
        assert!(now.iter().all(Option::is_some));
        assert_eq!(stayed(&before, &now), [true, true, false, true]);
    });
}

/// The space of a deleted object with many parts is freed in bulk, not one part at a time.
#[test]
#[ignore = "slow"]
fn the_space_of_a_deleted_object_with_many_parts_is_freed_quickly() {
    with_node(async |node| {
        node.upload("of many parts", PARTS, 100).await;
        let before = payload_bytes(node).await;
        let deletion = Deletion::of(Bytes::from_static(b"of many parts"));
        node.store().objects().delete(BUCKET, &deletion).await.expect("it is deleted");
        // Allows for the read grace period, and for the pass over all parts.
        node.pass(3 * 60 * SECOND).await;
        let left = payload_bytes(node).await;
        assert!(left < before / 100, "{left} of {before} bytes are left");
    });
}

#[test]
#[ignore = "slow"]
fn healing_of_a_full_drive_stops_and_resumes_when_space_is_freed() {
    with_node(async |node| {
        let put = |number: usize| async move {
            let bytes = if number.is_multiple_of(3) { 200 << 10 } else { 1 << 10 };
            node.put(&format!("object {number}"), bytes).await
        };
        for number in (0..2_000).step_by(20) {
            if number == 800 {
                // Other programs have used up the free space of one device.
                disk(node, 0).limit_free(Some(0));
            }
            join_all((number..number + 20).map(put)).await;
        }
        node.pass(60 * SECOND).await;
        let mut healer =
            Healer::new(node.store().for_records(), SetIndex(0), SetPositions::all_here(DRIVES));
        let runner = Runner::new(node.store().runtime().clone());
        let context = runner.context_for(Scope::Set(SetIndex(0)), &healer);
        let mut looks = Vec::new();
        for _ in 0..10 {
            node.pass(5 * SECOND).await;
            looks.push(healer.cycle(&context).await);
        }
        assert!(looks.iter().all(|look| look.settled == 0), "it goes round in circles: {looks:?}");
        assert!(looks.iter().any(|look| look.full > 0), "nothing is told of it: {looks:?}");
        for number in 0..500 {
            let deletion = Deletion::of(Bytes::from(format!("object {number}")));
            let deleted = node.store().objects().delete(BUCKET, &deletion).await;
            deleted.expect("a full drive takes deletions");
        }
        node.pass(120 * SECOND).await;
        assert_eq!(healer.cycle(&context).await.unsettled, 0);
    });
}
