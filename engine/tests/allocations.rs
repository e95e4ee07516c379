//! Bounds the allocations of a drive's three steps for a small PUT, and of its step for a GET. The
//! drive is simulated, so the counts are the same in every run.

#[path = "../../benches/counting_allocator.rs"]
#[expect(dead_code, reason = "only one thread runs")]
mod counting_allocator;
#[path = "../../benches/index/objects.rs"]
#[expect(dead_code, reason = "nothing is deleted")]
mod objects;

use std::rc::Rc;

use basalt_engine::drive::{Drive, FastPathResult, FormatOptions};
use basalt_engine::request::{Certificate, Member, Reply, Request, SetMap, SmallShard};
use basalt_engine::sim::{SimDisk, SimRuntime, SimStorage, Simulation};
use basalt_engine::superblock::SetCount;
use basalt_engine::units::{Ballot, BlockCount, DeploymentId, DriveId, Epoch, SetIndex, Slot};
use bytes::Bytes;

use counting_allocator::{Counting, allocations};

#[global_allocator]
static ALLOCATOR: Counting = Counting;

type SimDrive = Rc<Drive<SimRuntime, SimStorage>>;

const EPOCH: Epoch = Epoch(1);
const CONCURRENT: u64 = 32;
const ROUNDS: u64 = 32;

#[test]
fn small_requests_rarely_allocate() {
    // Position 0 stores the object's copy, and position 1 only its record.
    let counts = [0, 1].map(allocations_per_hundred_objects);
    let [(with_copy, get_of_copy), (without_copy, get_of_record)] = counts;
    assert!(with_copy <= 150 && without_copy <= 80, "{counts:?}");
    assert_eq!((get_of_copy, get_of_record), (0, 0));
}

/// Of PUTs and of GETs.
fn allocations_per_hundred_objects(position: u8) -> (u64, u64) {
    let (simulation, disk) = (Simulation::new(1), SimDisk::new(1, BlockCount(1 << 16)));
    let runtime = simulation.group();
    let storage = disk.open(&runtime);
    simulation.block_on(&runtime.clone(), async move {
        let drive = new_drive(runtime, storage, position).await;
        let mut counts = [0; 4];
        for first in (0..ROUNDS).map(|round| round * CONCURRENT) {
            let objects =
                Vec::from_iter((first..first + CONCURRENT).map(|it| steps(it, position == 0)));
            for (step, count) in counts.iter_mut().enumerate() {
                *count +=
                    execute(&drive, objects.iter().map(|steps| steps[step].clone()).collect())
                        .await;
            }
            if first == 0 {
                // New keys are then looked for in a run as well.
                drive.checkpoint().await.expect("the disk works");
            }
        }
        let [look, accept, certify, get] =
            counts.map(|count| (100 * count).div_ceil(ROUNDS * CONCURRENT));
        (look + accept + certify, get)
    })
}

async fn new_drive(runtime: SimRuntime, storage: SimStorage, position: u8) -> SimDrive {
    let drives = [1, 2].map(|id| Member { drive: DriveId(id), voting: true });
    let options = FormatOptions {
        drive: drives[usize::from(position)].drive,
        deployment: DeploymentId(1),
        set: SetIndex(0),
        position,
        sets: SetCount::default(),
        map: SetMap { epoch: EPOCH, generation: 1, drives: drives.into() },
        level: Default::default(),
        journal_blocks: Some(BlockCount(2048)),
        segment_blocks: Some(BlockCount(1024)),
    };
    Drive::format(&runtime, &storage, &options).await.expect("the disk works");
    Drive::open_within(runtime, storage, options.sets, 64 << 20).await.expect("the drive opens")
}

/// The requests that write object `number`, and the one that reads it.
fn steps(number: u64, has_copy: bool) -> [Request; 4] {
    let (key, record, slot) = (objects::key(number), objects::record(number), Slot::first(1));
    let bytes = Bytes::from_static(&[0; objects::OBJECT_BYTES]);
    let copy = has_copy.then(|| SmallShard::copy(record.payload(0).payload, bytes));
    let certificate = Certificate { slot, operation: record.operation() };
    [
        Request::Digest { key: key.clone(), payload: false },
        Request::Accept {
            epoch: EPOCH,
            key: key.clone(),
            slot,
            ballot: Ballot::FAST,
            base: None,
            record,
            copy,
            fresh: true,
        },
        Request::Certify { key: key.clone(), certificate, settled: true, listed: Vec::new() },
        Request::Digest { key, payload: has_copy },
    ]
}

/// Returns the allocations of the requests, without those of the simulated disk.
async fn execute(drive: &SimDrive, requests: Vec<Request>) -> u64 {
    let mut begun = Vec::with_capacity(requests.len());
    let before = allocations();
    begun.extend(requests.iter().map(|request| drive.begin(request)));
    let count = allocations() - before;
    for (result, request) in begun.into_iter().zip(&requests) {
        let reply = match result {
            FastPathResult::Answered(reply) => reply,
            FastPathResult::Until(pending) => drive.finish(pending).await,
            FastPathResult::Later => panic!("{request:?} took the slow path"),
        };
        assert!(
            matches!(reply, Reply::Digest(_) | Reply::Accepted { has_shards: true } | Reply::Done),
            "{reply:?}"
        );
    }
    count
}
