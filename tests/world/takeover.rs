//! A cluster that takes over MinIO's drives, and converts them under faults while clients use the same
//! keys. All timers are those of production.
//!
//! Besides each response, the run checks that no file changes before conversion starts, that conversion
//! ends without a kept key or a remaining file, and that all data then survives the loss of parity drives.

mod client;
mod files;
mod model;

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::record::Etag;
use basalt_engine::seam::{Clock, Spawn};
use basalt_engine::sim::{Prng, SimRuntime};
use basalt_jobs::{Jobs, PoolError};
use basalt_minio::Drive;
use basalt_minio::testing::{Encryption, Generator, Put, keys, layout};
use basalt_net::quorum::Quorums;
use basalt_store::minio::Phase;
use basalt_store::testing::minio::{CUSTOMER_KEY, import, object_files};
use basalt_store::{Store, Versioning};
use bytes::Bytes;

use super::clients::Shared;
use super::convergence::come_to_rest;
use super::mailbox::Wire;
use super::nemesis::{self, Fault, Nemesis};
use super::node::Machine;
use super::node_failure::{self, DETECTION, Failure};
use super::scripted::run_on;
use super::{Options, Ran};
use client::{BUCKETS, Client, Expected, KEYS};
pub use files::MinioFiles;
use model::{KeyModel, MARKER};

const SECOND: Duration = Duration::from_secs(1);
/// The time limit for conversion to end after the last fault.
const CONVERSION_MAX: Duration = Duration::from_secs(900);
/// How long the converting node stays failed, at most.
const OUTAGE: Duration = Duration::from_secs(300);
const FAULTS: [Fault; 8] = [
    Fault::Kill,
    Fault::PowerCut,
    Fault::Unplug,
    Fault::Hang,
    Fault::FlushFailure,
    Fault::WriteError,
    Fault::Exchange,
    Fault::Loss,
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Faults {
    /// Random faults, which are cleared before the time limit for conversion starts.
    Random,
    /// The node that converts fails for as long as the others can work without it.
    OfConvertingNode,
}

pub fn run(seed: u64) -> Ran {
    run_with(seed, Faults::Random)
}

pub fn run_without_converting_node(seed: u64) -> Ran {
    run_with(seed, Faults::OfConvertingNode)
}

fn run_with(seed: u64, faults: Faults) -> Ran {
    let mut prng = Prng::new(seed ^ 0x7a6e_0000);
    let mut options = Options::draw_cluster(&mut prng);
    let (drives, parity) = [(4, 2), (4, 2), (5, 2), (6, 3)][prng.index(4)];
    options.shape(1 + prng.index(4), 1 + prng.index(2), drives, parity);
    options.faults = FAULTS.into_iter().chain(Fault::OF_CLUSTERS).filter(|_| prng.coin()).collect();
    (options.strikes, options.strike_interval) = (prng.index(12), SECOND);
    (options.frames, options.workload.reduced_redundancy) = (false, false);
    options.wire = Wire { slow: Duration::ZERO..SECOND / 10, ..options.wire };
    options.purge_pause = Some(basalt_cluster::workers::purge::PAUSE);
    options.lost_after = basalt_store::LOST_AFTER;
    if faults == Faults::OfConvertingNode {
        options.shape(4, options.sets, 4, 2);
        (options.faults, options.strikes, options.shaky_start) = (Vec::new(), 0, false);
        options.wire = Wire::sound();
    }
    let expected = Rc::new(Expected::default());
    // Wrapping a key uses the kernel's randomness, so even seeds use only SSE-C: their replays
    // write identical bytes.
    let encryptions = [Encryption::Customer(CUSTOMER_KEY), Encryption::S3, Encryption::Kms];
    let encryptions = if seed.is_multiple_of(2) { &encryptions[..1] } else { &encryptions };
    let victims: Vec<usize> = (0..options.sets).map(|_| prng.index(options.drives)).collect();
    // Stale files on one drive are ambiguous while another drive is lost or offline, so only the
    // drive that may fail gets stale files.
    let stale = (faults == Faults::Random && prng.coin()).then_some(&victims[..]);
    let files = generate(&mut prng, (&options, stale), encryptions, &expected);
    let of_run = expected.clone();
    let ran = super::run_script(
        seed,
        prng,
        options,
        None,
        Quorums::of,
        async move |world, machine, shared, options, prng| {
            let has_several_pools = faults == Faults::Random && files.layout.pools.len() > 1;
            let machine = Machine { minio: Some(files.clone()), has_several_pools, ..machine };
            Rc::new(Run { world, machine, shared, files, expected: of_run })
                .script(options, (faults, victims), prng)
                .await;
        },
    );
    Ran { operations: expected.acknowledged.get(), ..ran }
}

fn body(prng: &mut Prng) -> Bytes {
    let words = [10, 1_000, 3_000, 20_000][prng.index(4)];
    (0..1 + prng.index(words)).flat_map(|_| prng.next_u64().to_le_bytes()).collect()
}

/// Generates MinIO's files. `stale` has, for each set, the position of a drive that has missed
/// writes and deletes.
fn generate(
    prng: &mut Prng,
    (options, stale): (&Options, Option<&[usize]>),
    encryptions: &[Encryption],
    expected: &Expected,
) -> Rc<MinioFiles> {
    let (sets, drives) = (options.sets as u16, options.drives as u8);
    let pools = if prng.coin() { vec![(1, drives); options.sets] } else { vec![(sets, drives)] };
    let mut generator = Generator::new(prng.next_u64(), layout(&pools), keys());
    (generator.block_size, generator.inline_limit) = (16 << 10, 4 << 10);
    for (bucket, (name, versioning)) in BUCKETS.into_iter().enumerate() {
        generator.bucket(name);
        for (index, key) in KEYS.into_iter().enumerate() {
            let (mut old, mut previous) = (Vec::new(), None);
            for _ in 0..prng.below(5) {
                // Within a pool, the later of two writes with the same time is the newer version.
                let tied = previous.filter(|_| prng.below(3) == 0);
                let (pool, time_ns) = tied.unwrap_or_else(|| (prng.index(pools.len()), None));
                let mut put = Put { pool, time_ns, ..draw_put(prng, versioning, encryptions) };
                if let Some(stale) = stale.filter(|_| prng.coin()) {
                    let set = generator.layout().sets_of(key.as_bytes())[put.pool];
                    let stale = stale[usize::from(set)] as u8;
                    if put.is_versioned || old.is_empty() {
                        // A version that the other drives have deleted.
                        generator.put(name, key, &Put { positions: Some(vec![stale]), ..put });
                        continue;
                    }
                    put.positions = Some((0..drives).filter(|at| *at != stale).collect());
                }
                let written = generator.put(name, key, &put);
                previous = Some((pool, Some(written.time_ns)));
                let etag = Etag { md5: written.etag.0, parts: written.etag.1 }.to_string();
                let content = put.parts.iter().flat_map(|(_, part)| part.clone()).collect();
                expected.bodies.borrow_mut().insert(etag.clone(), content);
                let id = written.id_text();
                old.retain(|(other, _)| *other != id);
                old.insert(0, (id, if put.is_marker { MARKER.to_owned() } else { etag }));
            }
            expected.keys.borrow_mut().insert((bucket, index), KeyModel::new(old));
        }
    }
    let drives = generator.drives().into_iter();
    Rc::new(MinioFiles {
        layout: layout(&pools),
        keys: keys(),
        drives: drives
            .map(|(id, files)| (id, (files.clone(), Rc::new(Drive::new(files)))))
            .collect(),
        latency: Duration::from_millis([1, 20, 100][prng.index(3)]),
        remover: Cell::default(),
    })
}

fn draw_put(prng: &mut Prng, versioning: Versioning, encryptions: &[Encryption]) -> Put {
    let is_versioned = versioning != Versioning::Unset && prng.below(4) > 0;
    let put = match prng.below(20) {
        0..4 if versioning != Versioning::Unset => return Put { is_versioned, ..Put::marker() },
        4 => Put::multipart((1..=18).map(|number| (number, body(prng))).collect()),
        5..8 => Put::multipart(
            (1..=1 + prng.below(3) as u32).map(|number| (2 * number, body(prng))).collect(),
        ),
        _ => Put::new(body(prng)),
    };
    // A copy inherits checksums that are encrypted with the key of its source.
    let put =
        if prng.coin() { put.header("x-minio-internal-crc", " \0\x04\0inherited") } else { put };
    Put {
        is_versioned,
        is_compressed: prng.below(5) == 0,
        encryption: encryptions.get(prng.index(9)).copied(),
        tags: vec![("by".to_owned(), "old".to_owned())],
        ..put
    }
}

struct Run {
    world: SimRuntime,
    machine: Machine,
    shared: Rc<Shared>,
    files: Rc<MinioFiles>,
    expected: Rc<Expected>,
}

impl Run {
    async fn script(
        self: Rc<Self>,
        options: Options,
        (faults, victims): (Faults, Vec<usize>),
        mut prng: Prng,
    ) {
        for (places, victim) in self.machine.places.iter().zip(&victims) {
            places[*victim].may_fail.set(true);
        }
        let mut nemesis = Nemesis {
            runtime: self.world.clone(),
            prng: prng.fork(),
            machine: self.machine.clone(),
            shared: self.shared.clone(),
            faults: options.faults.clone(),
            interval: options.strike_interval,
            victims,
            misreads: Rc::default(),
        };
        nemesis.start(options.shaky_start).await;
        let (original, is_calm) = (self.remaining_files(), Rc::new(Cell::new(false)));
        let calm = is_calm.clone();
        self.world.spawn(async move {
            nemesis.run(options.strikes).await;
            calm.set(true);
        });
        self.insist(&mut prng, async |store| import(&store, &BUCKETS).await).await;

        let clients = (0..3).map(|_| self.client(prng.fork()));
        let clients = futures_util::future::join_all(clients.collect::<Vec<_>>());
        let decommission = self.decommission(prng.fork());
        let operator = async {
            self.world.sleep(prng.duration(Duration::ZERO..3 * SECOND)).await;
            let files = self.files.drives.values().map(|(files, _)| object_files(files).len());
            assert_eq!(files.sum::<usize>(), original.len(), "a file went before the conversion");
            let limit = prng.coin().then_some(500_000);
            self.insist(&mut prng, async move |store| store.minio().start_conversion(limit).await)
                .await;
            if faults == Faults::OfConvertingNode {
                self.fail_converting_node(&mut prng).await;
            }
            while !is_calm.get() {
                self.world.sleep(SECOND).await;
            }
        };
        futures_util::future::join3(clients, operator, decommission).await;

        self.await_conversion(&mut prng, CONVERSION_MAX).await;
        assert_eq!(self.remaining_files(), Vec::<Bytes>::new());
        self.read_all().await;
        come_to_rest(&self.world, &self.shared, &self.machine).await;
        super::look(&self.shared).await;
        nemesis::harm_settled(&mut prng, &self.machine.places, options.parity.into());
        self.read_all().await;
        let (lost, judged) = self.shared.observer.verdict();
        self.shared.note_judged(judged);
        self.shared.note_lost(lost);
    }

    /// Starts to decommission one of two pools, before or during the conversion.
    async fn decommission(&self, mut prng: Prng) {
        if !self.machine.has_several_pools || prng.below(3) == 0 {
            return;
        }
        self.world.sleep(prng.duration(Duration::ZERO..6 * SECOND)).await;
        let set = prng.below(2) as u16;
        self.insist(&mut prng, async move |store| {
            match store.rebalancer().start_decommission(set..set + 1).await {
                Ok(()) | Err(PoolError::AlreadyRemoved) => Ok(()),
                Err(PoolError::Store(error)) => Err(error),
                Err(PoolError::NotSurveyed) => Err(basalt_store::Error::Busy),
                Err(refusal) => panic!("the decommission is refused: {refusal}"),
            }
        })
        .await;
    }

    /// Fails the first node that removes files. Conversion needs all drives of a set, so it has to end
    /// during the fault only if some node still reaches them.
    async fn fail_converting_node(&self, prng: &mut Prng) {
        let deadline = self.world.now().plus(CONVERSION_MAX);
        let node = loop {
            match self.files.remover.get() {
                Some(node) => break node,
                None => assert!(self.world.now() < deadline, "conversion does not start"),
            }
            self.world.sleep(SECOND / 1000).await;
        };
        match node_failure::fail(&self.machine, &self.shared, &self.world, node) {
            Failure::Partial => self.await_conversion(prng, OUTAGE).await,
            Failure::Killed | Failure::Isolated { .. } => self.world.sleep(OUTAGE).await,
        }
        self.shared.strikes.update(|count| count + 1);
        self.world.sleep(DETECTION).await;
        for other in self.shared.serving().iter().filter(|other| other.number != node) {
            self.read_all_on(other.stores[0].clone()).await;
        }
        node_failure::recover(&self.machine, &self.shared, &self.world).await;
        self.world.sleep(DETECTION).await;
    }

    /// MinIO's remaining object files, except those on replaced drives.
    fn remaining_files(&self) -> Vec<Bytes> {
        let drives = self.files.drives.iter().filter(|(id, _)| {
            !self.machine.places[usize::from(id.set)][usize::from(id.position)].has_lost_files()
        });
        drives.flat_map(|(_, (files, _))| object_files(files)).collect()
    }

    /// Sends a request to any core. Returns `None` if it fails.
    async fn request<T: 'static>(
        &self,
        prng: &mut Prng,
        request: impl AsyncFnOnce(Store) -> basalt_store::Result<T> + 'static,
    ) -> Option<T> {
        let nodes = self.shared.serving();
        let node = nodes.get(prng.index(nodes.len().max(1)))?;
        let core = prng.index(node.cores.len());
        let response =
            run_on(&self.world, &node.cores[core], request(node.stores[core].clone())).await?;
        response.inspect_err(|error| tracing::info!(%error, "a request failed")).ok()
    }

    async fn insist<T: 'static>(
        &self,
        prng: &mut Prng,
        request: impl AsyncFnOnce(Store) -> basalt_store::Result<T> + Copy + 'static,
    ) -> T {
        for _ in 0..300 {
            match self.request(prng, request).await {
                Some(response) => return response,
                None => self.world.sleep(SECOND).await,
            }
        }
        panic!("the operator's request always fails");
    }

    async fn client(&self, mut prng: Prng) {
        for _ in 0..25 {
            self.world.sleep(prng.duration(Duration::ZERO..SECOND / 2)).await;
            let (world, expected, mut choices) =
                (self.world.clone(), self.expected.clone(), prng.fork());
            let act = async move |store| Client { world, store, expected }.act(&mut choices).await;
            let succeeded = self.request(&mut prng, act).await.is_some();
            self.expected.acknowledged.update(|count| count + u64::from(succeeded));
        }
    }

    async fn await_conversion(&self, prng: &mut Prng, limit: Duration) {
        let deadline = self.world.now().plus(limit);
        loop {
            let status = self.insist(prng, async |store| store.converter().status().await).await;
            if (status.phase, status.kept_keys) == (Phase::Converted, 0) {
                return;
            } else if self.world.now() > deadline {
                let kept =
                    self.insist(prng, async |store| store.converter().kept(None, 9).await).await;
                panic!("conversion does not end: {status}; {kept:?}");
            }
            self.world.sleep(2 * SECOND).await;
        }
    }

    async fn read_all(&self) {
        self.read_all_on(self.shared.serving()[0].stores[0].clone()).await;
    }

    async fn read_all_on(&self, store: Store) {
        let client = Client { world: self.world.clone(), store, expected: self.expected.clone() };
        client.read_all().await.expect("everything is readable");
    }
}
