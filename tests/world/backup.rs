//! A one-node deployment is backed up while clients overwrite and delete, so that its space is
//! reused. Meanwhile a drive may be offline, an earlier backup may be abandoned, or the node may be
//! killed. A node that starts on a complete copy must have each client's keys as of one moment
//! during the backup's beginning.
//!
//! [`moves`] takes backups while data moves between pools or is coded again.

mod contents;
pub mod moves;
mod progress;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::buffer::Buffer;
use basalt_engine::drive::inspect::Inspection;
use basalt_engine::format::Extent;
use basalt_engine::level::FeatureLevel;
use basalt_engine::seam::{Clock, Spawn, Storage, WriteSync};
use basalt_engine::sim::{Prng, SimDisk};
use basalt_engine::snapshot::LEASE;
use basalt_engine::units::{BlockCount, BlockIndex};
use basalt_jobs::{Backup, DriveSnapshot};
use basalt_store::{Deletion, Error};
use bytes::Bytes;

use super::scripted::{BUCKET, ScriptedCluster, Setting, put_on, tell};
use super::{Ran, node, processes};

const CLIENTS: usize = 4;
const KEYS: usize = 10;
/// Sizes that are stored in a record, packed, and in runs. An operation adds its number to tell versions apart.
const SIZES: [usize; 4] = [100, 9_000, 150_000, 400_000];
const SEGMENTS: u64 = 200;
/// No request may take longer, with or without a backup.
const DELAY_MAX: Duration = Duration::from_secs(1);

/// The size of each of a client's objects.
type Sizes = [Option<usize>; KEYS];

#[derive(Default)]
struct Client {
    /// The client's state before its first operation, and after each that it has begun.
    states: RefCell<Vec<Sizes>>,
    acknowledged: Cell<usize>,
    is_stopped: Cell<bool>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fault {
    None,
    OfflineDrive,
    AbandonedBackup,
    KilledNode,
}

pub fn run(seed: u64) -> Ran {
    let mut prng = Prng::new(seed);
    let (drives, parity, sets) = [(1, 0, 1), (4, 2, 1), (4, 2, 2)][prng.index(3)];
    let faults = [Fault::None, Fault::AbandonedBackup, Fault::KilledNode, Fault::OfflineDrive];
    let fault = faults[prng.index(if parity > 0 { 4 } else { 3 })];
    let (first_level, segments) = (FeatureLevel::NEWEST, SEGMENTS);
    let setting =
        Setting { cores: 2, drives, parity, sets, first_level, segments, ..Setting::default() };
    tell(seed, setting, async move |cluster| {
        if fault == Fault::OfflineDrive {
            cluster.machine.places[0][prng.index(drives)].unplug();
            cluster.pass(Duration::from_secs(15)).await;
        }
        if fault == Fault::AbandonedBackup {
            let store = cluster.store();
            Backup::begin(&store).await.expect("all drives are online");
            assert!(Backup::begin(&store).await.is_err(), "one backup runs at a time");
            cluster.pass(LEASE + Duration::from_secs(5)).await;
        }
        let clients =
            Vec::from_iter((0..CLIENTS).map(|number| start(cluster, number, prng.next_u64())));
        cluster.pass(Duration::from_millis(200 + prng.below(2000))).await;

        let earliest = Vec::from_iter(clients.iter().map(|client| client.acknowledged.get()));
        let (mut backup, snapshots) =
            Backup::begin(&cluster.store()).await.expect("enough drives are online");
        let allowed =
            clients.iter().zip(earliest).map(|(it, from)| it.states.borrow()[from..].to_vec());
        let allowed = Vec::from_iter(allowed);
        if fault == Fault::KilledNode {
            cluster.restart().await;
            backup = Backup::of(&cluster.store(), backup.id);
        }
        let mut copies = Vec::new();
        for snapshot in &snapshots {
            copies.push(copy(cluster, &backup, snapshot, &mut prng).await);
        }
        backup.end().await;
        clients.iter().for_each(|client| client.is_stopped.set(true));
        if fault == Fault::KilledNode {
            assert!(copies.iter().all(Result::is_err), "a backup outlives its snapshot");
            return cluster.ran(1);
        }

        processes::kill(&cluster.machine, &cluster.shared, 0, true);
        for (place, copy) in cluster.machine.places.iter().flatten().zip(copies) {
            if let Some(copy) = copy.expect("the drives have space for the snapshot") {
                check_drive(cluster, &copy).await;
                place.disk().expect("it was formatted").swap(&copy);
            }
        }
        cluster.shared.observer.forget_history();
        cluster.start(&cluster.machine).await;
        for (number, allowed) in allowed.iter().enumerate() {
            let found = read_keys(cluster, number).await;
            assert!(
                allowed.contains(&found),
                "{fault:?}: client {number} has {found:?}, not one of {allowed:?}"
            );
        }
        cluster.put("new", SIZES[2]).await.expect("the restored node takes writes");
        cluster.ran(1)
    })
}

fn name(client: usize, key: usize) -> String {
    format!("{client}/{key}")
}

fn start(cluster: &ScriptedCluster, number: usize, seed: u64) -> Rc<Client> {
    let client =
        Rc::new(Client { states: RefCell::new(vec![Sizes::default()]), ..Client::default() });
    let stores = &cluster.shared.serving()[0].stores;
    let (store, own) = (stores[number % stores.len()].clone(), Rc::clone(&client));
    store.runtime().clone().spawn(async move {
        let (mut prng, mut sizes, clock) = (Prng::new(seed), Sizes::default(), store.runtime());
        for operation in (1..).take_while(|_| !own.is_stopped.get()) {
            let (key, began) = (prng.index(KEYS), clock.now());
            sizes[key] = SIZES.get(prng.index(SIZES.len() + 1)).map(|size| size + operation);
            own.states.borrow_mut().push(sizes);
            let name = name(number, key);
            let done = match sizes[key] {
                Some(bytes) => put_on(&store, BUCKET, &name, bytes).await.map(drop),
                None => store.objects().delete(BUCKET, &Deletion::of(name.into())).await.map(drop),
            };
            done.expect("no request fails for a backup");
            assert!(clock.now().since(began) <= DELAY_MAX, "operation {operation} was delayed");
            own.acknowledged.set(operation);
            clock.sleep(Duration::from_millis(prng.below(2) * prng.below(80))).await;
        }
    });
    client
}

/// Copies a drive slowly, as `basalt backup` does. `None` if it was left out.
async fn copy(
    cluster: &ScriptedCluster,
    backup: &Backup,
    snapshot: &DriveSnapshot,
    prng: &mut Prng,
) -> Result<Option<SimDisk>, Error> {
    let Ok((length, head)) = &snapshot.taken else { return Ok(None) };
    let disk = SimDisk::new(prng.next_u64(), node::disk_length(SEGMENTS));
    let storage = disk.open(&cluster.world);
    storage.grow(*length).await.expect("the copy fits");
    // Whatever was freed, moved or written since the snapshot, no shard of it seems damaged.
    let damaged = loop {
        match backup.verify(snapshot.position).await?.outcome {
            Some(outcome) => break outcome.expect("the drive verifies all its shards"),
            None => cluster.pass(Duration::from_millis(10)).await,
        }
    };
    assert_eq!(damaged, []);
    let (mut extents, mut next): (Vec<Extent>, _) = (head.clone(), Some(BlockIndex(0)));
    loop {
        for extent in extents {
            let (bytes, _) = backup.read(snapshot.position, vec![extent]).await?;
            let mut buffer = Buffer::zeroed(BlockCount::covering(bytes.len() as u64));
            buffer.copy_from_slice(&bytes);
            storage.write(extent.start, buffer, WriteSync::Durable).await.expect("the copy fits");
            cluster.pass(Duration::from_millis(prng.below(12))).await;
        }
        backup.renew().await;
        let Some(from) = next else { return Ok(Some(disk)) };
        cluster.pass(Duration::from_millis(prng.below(300))).await;
        (extents, next) = backup.extents(snapshot.position, from).await?;
    }
}

/// Parity would hide a copy that lacks a shard.
async fn check_drive(cluster: &ScriptedCluster, copy: &SimDisk) {
    let storage = copy.look(&cluster.world);
    let drive = Inspection::read(&storage).await.expect("the copy is a drive");
    assert_eq!(drive.audit().await, Ok(None));
    assert_eq!(drive.verify().await.expect("its index is whole").faults, []);
    assert_eq!((drive.damage(), drive.manifest_fault(), drive.truncated_at()), (None, None, None));
}

async fn read_keys(cluster: &ScriptedCluster, client: usize) -> Sizes {
    let mut sizes = Sizes::default();
    for (key, size) in sizes.iter_mut().enumerate() {
        let name = name(client, key);
        match cluster.store().objects().head(BUCKET, &Bytes::from(name.clone()), None).await {
            Ok(info) => *size = Some(info.size as usize),
            Err(Error::NoSuchKey) => continue,
            Err(error) => panic!("{name}: {error}"),
        }
        cluster.read(&name, 1, size.expect("it exists")).await.expect("the object is whole");
    }
    sizes
}
