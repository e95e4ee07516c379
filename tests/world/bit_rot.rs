//! Silent corruption without client reads: payload bits flip, and one drive is rolled back to an
//! earlier state without noticing. No other drive sees a problem. In the end every shard must be
//! intact and every record settled again (I13, I17, I18).

use std::rc::Rc;
use std::time::Duration;

use basalt_cluster::format::{Identity, LocationContents};
use basalt_engine::Error;
use basalt_engine::drive::Drive;
use basalt_engine::drive::inspect::Inspection;
use basalt_engine::format::StoredLocation;
use basalt_engine::index::PayloadLocation;
use basalt_engine::request::{Reply, Request};
use basalt_engine::seam::Clock;
use basalt_engine::sim::{Prng, SimDisk, SimRuntime, Simulation};
use basalt_engine::superblock::SetCount;
use basalt_engine::units::{BLOCK_BYTES, DriveIndex, SetIndex};
use basalt_net::quorum::Quorums;
use basalt_sets::watermark::Watermark;

use super::clients::Shared;
use super::convergence::come_to_rest;
use super::mailbox::{SimHost, Wire, Wires};
use super::nemesis::{Fault, Nemesis};
use super::node::Machine;
use super::processes::{self, Fleet, Spread};
use super::{Options, client, inspect, machine, make_buckets};

/// The time limit for healing everything: a scrub pass, a comparison, and settling.
const WHOLE_AFTER: Duration = Duration::from_secs(180);
/// The interval at which a set's drives are compared. Production uses one day, but this scenario
/// tests the comparison itself.
const COMPARE_INTERVAL: Duration = Duration::from_secs(30);
const ROTTEN_BITS: usize = 20;
/// After this idle time, drives have written all their deferred changes.
const IDLE: Duration = Duration::from_secs(5);

/// Runs one seed, and returns the problems that remain at the end. `mends` enables the scrub and
/// the comparison of drives.
pub fn run(seed: u64, mends: bool) -> Vec<String> {
    let mut prng = Prng::new(seed ^ 0xdeca_0000);
    let mut options = Options::draw(&mut prng);
    options.shape(1 + prng.index(3), 1, 4 + prng.index(3), 2);
    options.workload.keys = 10;
    options.workload.bytes_max = 300_000;
    options.workload.reduced_redundancy = false;
    options.wire = Wire::sound();
    let simulation = Simulation::new(seed);
    let root = simulation.group();
    let shared = Shared::new(options.workload.clone(), options.nodes);
    let spread = Spread::round_robin(options.nodes, options.drives);
    let wires = Rc::new(Wires {
        fleet: Fleet::new(root.clone(), spread),
        drives: vec![options.drives],
        wire: Rc::new(options.wire.clone().into()),
        tamper: None,
        observer: shared.observer.clone(),
    });
    let machine = machine(&options, &mut prng, wires, Quorums::of);
    let purge_pause = machine.purge_pause.filter(|_| mends);
    let machine = Machine { mends, purge_pause, compare_interval: COMPARE_INTERVAL, ..machine };
    simulation.block_on(&root, story(root.clone(), machine, shared, prng))
}

async fn story(
    runtime: SimRuntime,
    machine: Machine,
    shared: Rc<Shared>,
    mut prng: Prng,
) -> Vec<String> {
    let mut nemesis = Nemesis {
        runtime: runtime.clone(),
        prng: prng.fork(),
        victims: vec![0],
        machine: machine.clone(),
        shared: shared.clone(),
        faults: Vec::<Fault>::new(),
        interval: Duration::ZERO,
        misreads: Rc::default(),
    };
    nemesis.start(false).await;
    make_buckets(&shared).await;
    client(0, &runtime, &mut prng, &shared).write_all().await;
    come_to_rest(&runtime, &shared, &machine).await;
    runtime.sleep(IDLE).await;

    let places = &machine.places[0];
    let forgetful = prng.index(places.len());
    let disk = places[forgetful].disk().expect("it was formatted");
    disk.record();
    let mut writer = client(1, &runtime, &mut prng, &shared);
    for key in shared.keys().into_iter().step_by(2) {
        writer.delete(0, key).await;
    }
    for key in shared.keys().into_iter().step_by(3) {
        writer.put(0, key, false).await;
    }
    come_to_rest(&runtime, &shared, &machine).await;
    runtime.sleep(IDLE).await;

    let (node, set_position) =
        (machine.node_of(0, forgetful), (SetIndex(0), DriveIndex(forgetful as u8)));
    let hosts = shared.hosts();
    let id = hosts[&set_position].1.drive().expect("it is at rest").id();
    let (sets, watermark) = watermark_of(&hosts[&set_position].1).await;
    processes::kill(&machine, &shared, node, false);
    // Any request before the kill would make the observer record the drive's newer state again.
    shared.observer.excuse(id);
    disk.swap(&disk.take_recording().image_at(0, 1));
    // The drive keeps its watermark, as if it had lost only its last writes. Otherwise the rollback
    // would be detected when it opens.
    let drive = Drive::open_within(runtime.clone(), disk.open(&runtime), sets, u64::MAX).await;
    let drive = drive.expect("the snapshot opens");
    let stored = drive.handle(watermark.request(drive.map().epoch)).await;
    assert!(matches!(stored, Reply::Accepted { .. }), "{stored:?}");
    drive.close().await.expect("it closes");
    let rotten = (forgetful + 1 + prng.index(places.len() - 1)) % places.len();
    let disk = places[rotten].disk().expect("it was formatted");
    rot_payload(&runtime, &mut prng, &disk).await;
    processes::launch(&machine, &shared, &runtime, node);
    processes::all_serve(&shared, &runtime, WHOLE_AFTER).await;

    let deadline = runtime.now().plus(WHOLE_AFTER);
    loop {
        let wrong = what_is_wrong(&runtime, &machine, &shared).await;
        if wrong.is_empty() || runtime.now() >= deadline {
            return wrong;
        }
        runtime.sleep(IDLE).await;
    }
}

/// The watermark of a drive, and the number of sets that it is opened with.
async fn watermark_of(host: &Rc<SimHost>) -> (SetCount, Watermark) {
    let LocationContents::Ours(Identity { set, position, sets, .. }) =
        host.location_contents().await
    else {
        panic!("it is at rest")
    };
    let read = Request::Digest { key: Watermark::key(position), payload: false };
    let Reply::Digest(digest) = host.clone().handle(read).await else { panic!("it is at rest") };
    (sets, Watermark { set, position, value: Watermark::value_in(&digest) })
}

/// Flips bits in blocks that hold shards.
async fn rot_payload(runtime: &SimRuntime, prng: &mut Prng, disk: &SimDisk) {
    let payload = payload_blocks(runtime, disk).await.expect("the drive is sound");
    if payload.is_empty() {
        // All payloads are still in the journal, as happens for one seed in ten.
        return;
    }
    for _ in 0..ROTTEN_BITS {
        disk.rot(payload[prng.index(payload.len())], prng.index(BLOCK_BYTES * 8));
    }
}

/// The blocks that hold shards. Index blocks are excluded: the index is read when the drive opens,
/// and a corrupt one makes the whole drive heal.
pub async fn payload_blocks(runtime: &SimRuntime, disk: &SimDisk) -> Result<Vec<u64>, Error> {
    let storage = disk.look(runtime);
    let inspection = Inspection::read(&storage).await?;
    let blocks = |place: &PayloadLocation| match place {
        PayloadLocation::Stored(StoredLocation::Runs { extents, .. }) => {
            extents.iter().flat_map(|extent| extent.start.0..extent.end().0).collect()
        }
        PayloadLocation::Stored(StoredLocation::Packed { at, .. }) => vec![at.0],
        PayloadLocation::Journal { .. } => Vec::new(),
    };
    let payloads = inspection.payloads(None, usize::MAX).await?;
    Ok(payloads.iter().flat_map(|(_, held)| blocks(&held.place)).collect())
}

/// Describes everything that has not converged, and every corrupt shard.
pub(super) async fn what_is_wrong(
    runtime: &SimRuntime,
    machine: &Machine,
    shared: &Rc<Shared>,
) -> Vec<String> {
    let mut wrong =
        inspect::unrest(&shared.hosts(), &shared.observer, inspect::Background::default()).await;
    for (position, place) in machine.places[0].iter().enumerate() {
        let storage = place.disk().expect("it was formatted").look(runtime);
        let read = async {
            let inspection = Inspection::read(&storage).await?;
            let found = (inspection.verify().await?, inspection.audit().await?);
            inspection.damage().map_or(Ok(found), Err)
        };
        let verified = match read.await {
            Ok((verified, None)) => verified,
            Ok((_, Some(finding))) => panic!("drive {position}: {finding}"),
            Err(error) => {
                wrong.push(format!("drive {position}: {error}"));
                continue;
            }
        };
        let describe = |(payload, error)| format!("drive {position}, payload {payload}: {error}");
        wrong.extend(verified.faults.into_iter().map(describe));
    }
    wrong
}
