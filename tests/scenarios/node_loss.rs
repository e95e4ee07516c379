//! Scenarios of lost nodes whose circumstances the contract's random runs do not produce.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::request::Request;
use basalt_engine::seam::Clock;
use basalt_engine::sim::Latency;
use basalt_engine::units::{DriveIndex, PayloadId, SetIndex};
use basalt_world::mailbox::{SimHost, Tamper};
use basalt_world::processes;
use basalt_world::scripted::{BUCKET, ScriptedCluster, Setting, tell};
use bytes::Bytes;

const SET: SetIndex = SetIndex(0);
const KEY: Bytes = Bytes::from_static(b"key");

fn four_nodes() -> Setting {
    Setting { nodes: 4, drives: 16, parity: 4, frames: true, ..Setting::default() }
}

#[test]
fn objects_written_beside_a_full_drive_survive_the_loss_of_another_node() {
    tell(1, four_nodes(), async |cluster: &ScriptedCluster| {
        cluster.pass(Duration::from_secs(3)).await;
        let full = cluster.machine.places_of(1).next().and_then(|place| place.disk());
        full.expect("it is formatted").limit_free(Some(0));
        let objects = || (0..60).map(|at| (at.to_string(), [1_000, 100_000, 2_000_000][at % 3]));
        let mut widths = Vec::new();
        for (key, bytes) in objects() {
            assert_eq!(cluster.put(&key, bytes).await, Ok(()), "{key}");
            let (store, name) = (cluster.store(), Bytes::from(key));
            let key = store.objects().object(BUCKET, &name, None, false).await.unwrap().key;
            let (_, record) =
                store.for_records().registers().decide_head(SET, &key).await.unwrap().unwrap();
            widths.push(record.payload(0).shards());
        }
        assert!(widths.contains(&15), "the drive was never full: {widths:?}");
        processes::kill(&cluster.machine, &cluster.shared, 2, true);
        for (key, bytes) in objects() {
            assert_eq!(cluster.read(&key, 1, bytes).await, Ok(()), "{key}");
        }
    });
}

#[test]
fn a_hung_drive_delays_only_one_get_even_if_all_drives_are_slow() {
    const BYTES: usize = 600_000;
    const READ: Duration = Duration::from_millis(400);
    let setting = Setting { nodes: 3, drives: 3, parity: 1, ..Setting::default() };
    tell(1, setting, async |cluster: &ScriptedCluster| {
        let keys = Vec::from_iter((0..12).map(|at| at.to_string()));
        for key in &keys {
            cluster.put(key, BYTES).await.unwrap();
        }
        let disks = Vec::from_iter(cluster.machine.places[0].iter().filter_map(|it| it.disk()));
        let read = READ..READ + Duration::from_millis(10);
        disks
            .iter()
            .for_each(|it| it.set_latency(Latency { read: read.clone(), ..Latency::default() }));
        let mut delays = Vec::new();
        for round in 0..6 {
            if round == 5 {
                disks[0].stall();
                delays.clear();
            }
            for key in &keys {
                let began = cluster.world.now();
                cluster.read(key, 1, BYTES).await.unwrap();
                delays.push(cluster.world.now().since(began).saturating_sub(READ));
            }
        }
        delays.retain(|delay| *delay > 2 * READ);
        assert!(matches!(delays[..], [delay] if delay < Duration::from_secs(3)), "{delays:?}");
    });
}

/// A hung drive still answers lookups and opens shards, because neither needs I/O.
#[test]
fn a_hung_drive_delays_only_the_first_of_several_long_uploads() {
    for (seed, drives, parity, bytes) in
        [(1, 4, 2, 3 << 20), (2, 4, 2, 3 << 20), (3, 16, 4, 13 << 20)]
    {
        let setting = Setting { drives, parity, segments: 1_000, ..four_nodes() };
        tell(seed, setting, async move |cluster: &ScriptedCluster| {
            cluster.pass(Duration::from_secs(3)).await;
            // The uploads go through the first node, whose own drives answer first.
            let hung = cluster.machine.places_of(seed as usize % 2).next().and_then(|it| it.disk());
            hung.expect("it is formatted").stall();
            let mut delays = Vec::new();
            for key in 0..6 {
                let began = cluster.world.now();
                assert_eq!(cluster.put(&key.to_string(), bytes).await, Ok(()));
                delays.push(cluster.world.now().since(began));
            }
            let delayed = delays.iter().filter(|delay| **delay > Duration::from_secs(1));
            assert_eq!(delayed.count(), 1, "{drives} drives: {delays:?}");
        });
    }
}

/// While it is set, two drives lose each shard between its staging and the commit. They are on the
/// writer's node, so they report that before the last of the others has answered.
#[derive(Default)]
struct LostAfterStaging(Cell<bool>);

impl Tamper for LostAfterStaging {
    fn request(&self, _: &SimHost, drive: DriveIndex, request: Request) -> Request {
        match request {
            Request::StageSmall { payload, .. } | Request::StageWhole { payload, .. }
                if self.0.get() && [8, 12].contains(&drive.0) =>
            {
                Request::Discard { payload }
            }
            Request::Accept { .. } => {
                self.0.set(false);
                request
            }
            other => other,
        }
    }
}

#[test]
fn shards_that_drives_report_missing_at_the_commit_are_rebuilt_before_the_acknowledgement() {
    for bytes in [100_000, 2_000_000] {
        let loss = Rc::new(LostAfterStaging::default());
        let setting = Setting { tamper: Some(loss.clone()), mends: false, ..four_nodes() };
        tell(1, setting, async move |cluster: &ScriptedCluster| {
            cluster.pass(Duration::from_secs(3)).await;
            loss.0.set(true);
            assert_eq!(cluster.put("key", bytes).await, Ok(()));
            processes::kill(&cluster.machine, &cluster.shared, 1, true);
            assert_eq!(cluster.read("key", 1, bytes).await, Ok(()));
        });
    }
}

/// Once it is set, only the first two drives receive proposed records.
#[derive(Default)]
struct Interruption(Cell<bool>);

impl Tamper for Interruption {
    fn request(&self, _: &SimHost, drive: DriveIndex, request: Request) -> Request {
        match request {
            Request::Accept { .. } if self.0.get() && drive.0 >= 2 => {
                Request::Discard { payload: PayloadId(0) }
            }
            other => other,
        }
    }
}

#[test]
fn an_interrupted_write_is_shown_to_clients_but_is_no_decided_head() {
    let interruption = Rc::new(Interruption::default());
    let setting = Setting { tamper: Some(interruption.clone()), ..Setting::default() };
    tell(1, setting, async move |cluster: &ScriptedCluster| {
        cluster.put("key", 1_000).await.expect("all drives are online");
        let store = cluster.store().for_plain_read();
        let key = store.objects().object(BUCKET, &KEY, None, false).await.unwrap().key;
        interruption.0.set(true);
        cluster.put("key", 2_000).await.expect_err("two drives are no write quorum");
        cluster.machine.places[0][2..].iter().for_each(|place| place.unplug());
        cluster.pass(Duration::from_secs(10)).await;
        assert_eq!(ScriptedCluster::read_on(&store, "key", 1, 2_000).await, Ok(()));

        // A repair that a GET starts inherits the handle of that GET.
        let registers = store.registers().for_records();
        let error = registers.decide_head(SET, &key).await.expect_err("it is undecided");
        let of_get = registers.tentative_after(&error).expect("a GET would be repeated");
        assert_eq!(of_get.decide_head(SET, &key).await, Err(error));
    });
}
