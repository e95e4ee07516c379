//! Writes a random history to simulated drives, and records the drives at several ages.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::drive::{Drive, FormatOptions};
use basalt_engine::request::{Member, Request, SetMap};
use basalt_engine::seam::{Clock, Spawn};
use basalt_engine::sim::{Prng, Recording, SimDisk, SimRuntime, SimStorage, Simulation};
use basalt_engine::superblock::SetCount;
use basalt_engine::units::{
    BlockCount, DeploymentId, DriveId, DriveIndex, Epoch, Incarnation, SetIndex,
};
use basalt_net::mailbox::{Mailbox, Replies};
use basalt_net::node::NodeIndex;
use basalt_store::testing::minio::put;
use basalt_store::{
    BytesSource, ClassParity, Condition, Deletion, Deployment, LOST_AFTER, PartName, Store, Written,
};
use bytes::Bytes;

pub(crate) const VERSIONED: &str = "versioned";
const PLAIN: &str = "plain";
const DEPLOYMENT: DeploymentId = DeploymentId(7);
const AGES: usize = 4;

#[derive(Clone, Copy)]
pub(crate) struct Shape {
    pub(crate) sets: u16,
    pub(crate) width: usize,
}

/// One acknowledged change of a key.
pub(crate) struct Write {
    /// `None` for a deletion.
    pub(crate) object: Option<(Written, Bytes)>,
}

impl Write {
    pub(crate) fn body(&self) -> &[u8] {
        self.object.as_ref().map_or(&[], |(_, body)| body)
    }
}

pub(crate) struct History {
    pub(crate) buckets: Vec<(&'static str, Incarnation)>,
    pub(crate) keys: BTreeMap<(&'static str, String), Vec<Write>>,
    /// Each drive's recording, with its points from the oldest age to the newest.
    pub(crate) drives: Vec<(Recording, Vec<usize>)>,
}

#[derive(Clone)]
struct Drives {
    runtime: SimRuntime,
    width: usize,
    all: Vec<Rc<Drive<SimRuntime, SimStorage>>>,
}

impl Mailbox for Drives {
    fn drive_count(&self, _: SetIndex) -> usize {
        self.width
    }

    fn remote_node(&self, _: SetIndex, _: DriveIndex) -> Option<NodeIndex> {
        None
    }

    fn send(&self, set: SetIndex, requests: Vec<(DriveIndex, Request)>) -> Replies {
        let (sender, replies) = Replies::expect(requests.len());
        for (index, request) in requests {
            let number = usize::from(set.0) * self.width + usize::from(index.0);
            let (drive, sender) = (Rc::clone(&self.all[number]), sender.clone());
            self.runtime.spawn(async move { sender.send(index, drive.handle(request).await) });
        }
        replies
    }

    fn send_required(&self, set: SetIndex, requests: Vec<(DriveIndex, Request)>) -> Replies {
        self.send(set, requests)
    }
}

impl History {
    pub(crate) fn write(simulation: &Simulation, shape: Shape, prng: &mut Prng) -> Self {
        let runtime = simulation.group();
        let history = simulation.block_on(&runtime, Self::run(runtime.clone(), shape, prng.fork()));
        runtime.stop();
        history
    }

    async fn run(runtime: SimRuntime, shape: Shape, mut prng: Prng) -> Self {
        let blank = |_| SimDisk::new(prng.next_u64(), BlockCount(1 << 16));
        let disks = Vec::from_iter((0..usize::from(shape.sets) * shape.width).map(blank));
        disks.iter().for_each(SimDisk::record);
        let (drives, store) = form(&runtime, shape, &disks).await;
        let mut buckets = Vec::new();
        for name in [PLAIN, VERSIONED] {
            let bucket = store.buckets().create_versioned(name, None, name == VERSIONED).await;
            buckets.push((name, bucket.expect("created").incarnation));
        }

        let (mut keys, mut points) = (BTreeMap::<_, Vec<_>>::new(), vec![Vec::new(); disks.len()]);
        let key_count = 30 * u64::from(shape.sets);
        for _ in 0..AGES {
            for _ in 0..key_count {
                let bucket = if prng.below(3) == 0 { VERSIONED } else { PLAIN };
                // Long names spread the index over many pages.
                let number = prng.below(key_count);
                let key =
                    format!("{}/{number:03}-{}", number % 3, "k".repeat(number as usize % 4 * 60));
                let write = change(&store, bucket, &key, &mut prng).await;
                keys.entry((bucket, key)).or_default().push(write);
                for drive in drives.all.iter().filter(|_| prng.below(key_count) == 0) {
                    drive.checkpoint().await.expect("written");
                }
            }
            runtime.sleep(Duration::from_millis(prng.below(2000))).await;
            points.iter_mut().zip(&disks).for_each(|(points, disk)| points.push(disk.recorded()));
        }
        Self {
            buckets,
            keys,
            drives: disks.iter().map(SimDisk::take_recording).zip(points).collect(),
        }
    }
}

async fn change(store: &Store, bucket: &str, key: &str, prng: &mut Prng) -> Write {
    let name = Bytes::from(key.to_owned());
    let (kind, longest) = (prng.below(10), [100, 3_000, 40_000, 300_000][prng.index(4)]);
    let words = 2 + prng.below(longest / 8);
    let body = Bytes::from_iter((0..words).flat_map(|_| prng.next_u64().to_le_bytes()));
    let written = match kind {
        0 | 1 => {
            store.objects().delete(bucket, &Deletion::of(name)).await.expect("deleted");
            return Write { object: None };
        }
        2 => {
            let uploads = store.uploads();
            let id = uploads.create(bucket, &name, Default::default()).await.expect("begun");
            let mut parts = Vec::new();
            for (number, part) in [(1, body.slice(..9)), (2, body.slice(9..))] {
                let (size, mut source) = (part.len() as u64, BytesSource::new(part));
                let part = uploads.put_part(bucket, &name, &id, number, size, &mut source).await;
                let etag = part.expect("stored").etag.to_string();
                parts.push(PartName { number, etag, checksums: Vec::new() });
            }
            uploads.complete(bucket, &name, &id, &parts, Condition::None, &Default::default()).await
        }
        _ => put(store, bucket, key, body.clone()).await,
    };
    Write { object: Some((written.expect("stored"), body)) }
}

async fn form(
    runtime: &SimRuntime,
    Shape { sets, width }: Shape,
    disks: &[SimDisk],
) -> (Drives, Store) {
    let member = |number: usize| Member { drive: DriveId(number as u128 + 1), voting: true };
    let members = |set: usize| (set * width..(set + 1) * width).map(member).collect();
    let map = |set| SetMap { epoch: Epoch(1), generation: 0, drives: members(set) };
    let (maps, mut all) = (Vec::from_iter((0..sets.into()).map(map)), Vec::new());
    for (number, disk) in disks.iter().enumerate() {
        let format = FormatOptions {
            drive: member(number).drive,
            deployment: DEPLOYMENT,
            set: SetIndex((number / width) as u16),
            position: (number % width) as u8,
            sets: SetCount::new(sets, sets),
            map: maps[number / width].clone(),
            level: Default::default(),
            journal_blocks: None,
            segment_blocks: None,
        };
        Drive::format(runtime, &disk.open(runtime), &format).await.expect("formatted");
        let drive = Drive::open(runtime.clone(), disk.open(runtime)).await.expect("opened");
        drive.mark_formed().await.expect("formed");
        all.push(drive);
    }
    let parity = ClassParity { standard: width as u8 / 2, reduced_redundancy: width as u8 / 4 };
    let deployment = Deployment {
        id: DEPLOYMENT,
        founded_sets: sets,
        has_several_pools: false,
        removed: Default::default(),
        maps,
        parity: vec![parity; sets.into()],
        part_bytes_min: 1,
        lost_after: LOST_AFTER,
        admitted_bytes_max: 64 << 20,
    };
    let drives = Drives { runtime: runtime.clone(), width, all };
    let store = Store::new(drives.clone(), runtime.clone(), deployment);
    for set in store.sets().indexes() {
        store.membership().begin_generations(set).await.expect("all drives answer");
    }
    store.values().records().grow(&|_| ()).await.expect("all sets answer");
    (drives, store)
}
