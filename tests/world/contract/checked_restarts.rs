//! Nodes restart in turn, each the moment that a health check allows it: the readiness of the previous
//! node, or its own maintenance check. Peers may at first fail to reach a node that has returned, as after a
//! change of its address. One upload lasts throughout. Finally an operator takes a drive offline.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use basalt_cluster::health::{self, Health, SetsSnapshot, maintenance};
use basalt_engine::seam::{Clock, Spawn};
use basalt_engine::sim::Prng;
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DriveIndex, SetIndex};
use basalt_sets::error::SourceError;
use basalt_store::{BodyDigests, Checksum, Condition, Put, Source, StorageClass};
use bytes::Bytes;
use futures_channel::oneshot;
use futures_util::future::join;

use super::clients::{Clients, Tolerance};
use super::requests::unique_body;
use super::{Shape, run_on_shape};
use crate::monitor::{call_peer, connectivity, inventory};
use crate::scripted::{BUCKET, ScriptedCluster, run_on};
use crate::{Ran, processes};

const SHAPES: [Shape; 3] = [(4, 1, 8, 2), (4, 1, 4, 2), (4, 1, 16, 4)];
const SECOND: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const WAIT_MAX: Duration = Duration::from_secs(120);
const MIB: usize = 1 << 20;

pub fn run(seed: u64) -> Ran {
    run_on_shape(seed, &SHAPES, None, async move |cluster, mut prng| {
        let (clients, nodes) = (Clients::new(cluster, 2 + prng.index(5)), cluster.machine.nodes());
        let (has_paused, pause) = oneshot::channel();
        let (may_resume, resumption) = oneshot::channel();
        let restarts = async {
            pause.await.expect("the upload begins");
            clients.pause_max.set(2 * SECOND);
            let (asks_for_maintenance, mut unready) = (prng.coin(), Vec::new());
            for node in 1..nodes {
                if asks_for_maintenance {
                    wait_until(cluster, "maintenance", async || {
                        may_stop(cluster, node, None).await
                    })
                    .await;
                }
                // Only readiness lets a node have clients again.
                unready.push(node);
                clients
                    .tolerate(Tolerance { exempt: unready.iter().copied().collect(), delay: None });
                restart(cluster, &mut prng, node).await;
                if !asks_for_maintenance {
                    await_readiness(cluster, unready.pop().expect("it was just added")).await;
                }
            }
            for node in unready {
                await_readiness(cluster, node).await;
            }
            clients.tolerate(Tolerance::default());
            let mut may_resume = Some(may_resume);
            let mut resume = || may_resume.take().map(|it| it.send(()).expect("the upload waits"));
            if seed % 2 == 1 {
                resume();
            }
            take_drive_offline(cluster, &mut prng).await;
            resume();
        };
        let upload = long_upload(cluster, (has_paused, resumption));
        clients.tolerate(Tolerance::default());
        join(clients.during(restarts), upload).await;
        clients.read_all().await;
        Ran { operations: clients.requests.get(), ..cluster.ran(nodes as u64) }
    })
}

async fn wait_until(cluster: &ScriptedCluster, what: &str, holds: impl AsyncFn() -> bool) {
    let mut waited = Duration::ZERO;
    while !holds().await {
        assert!(waited < WAIT_MAX, "the check for {what} does not pass");
        cluster.pass(POLL_INTERVAL).await;
        waited += POLL_INTERVAL;
    }
}

async fn restart(cluster: &ScriptedCluster, prng: &mut Prng, node: usize) {
    let ScriptedCluster { machine, shared, world } = cluster;
    match prng.coin() {
        true => processes::stop(machine, shared, node).await,
        false => processes::kill(machine, shared, node, false),
    }
    cluster.pass(prng.duration(Duration::ZERO..2 * SECOND)).await;
    if prng.coin() {
        let streams = &machine.wires.fleet.network.streams;
        streams.hide(node, world.now().plus(prng.duration(SECOND..10 * SECOND)));
    }
    processes::launch(machine, shared, world, node);
    processes::all_serve(shared, world, WAIT_MAX).await;
}

pub async fn await_readiness(cluster: &ScriptedCluster, number: usize) {
    let is_ready = monitor_readiness(cluster, number);
    wait_until(cluster, "readiness", async || is_ready()).await;
}

/// Starts the node's health monitor. The result tells whether the node is ready at that moment.
pub fn monitor_readiness(cluster: &ScriptedCluster, number: usize) -> impl Fn() -> bool + use<> {
    let node = cluster.shared.nodes.borrow()[number].clone().expect("it serves");
    let (places, snapshot) =
        (inventory(&cluster.machine, number), Rc::<RefCell<SetsSnapshot>>::default());
    let (latest, connectivity) = (snapshot.clone(), connectivity(&cluster.machine, number));
    let publish = move |sets| drop(latest.replace(sets));
    let store = node.stores[0].clone();
    node.cores[0].spawn(health::poll_forever(store, None, places.clone(), connectivity, publish));
    move || health::health(&snapshot.borrow(), &places, Health::Ready).is_good
}

/// The check for one drive of the node, or else for all of it.
pub async fn may_stop(
    cluster: &ScriptedCluster,
    number: usize,
    drive: Option<(SetIndex, DriveIndex)>,
) -> bool {
    let node = cluster.shared.nodes.borrow()[number].clone().expect("it serves");
    let (store, places) = (node.stores[0].clone(), inventory(&cluster.machine, number));
    let call = call_peer(&cluster.machine, number);
    let check = async move {
        let Some((set, position)) = drive else {
            return maintenance::check(&store, &places, &[], &call).await;
        };
        let stopping = |of| if of == set { DriveSet::one(position) } else { DriveSet::EMPTY };
        maintenance::check_drives(&store, &places, &[], &stopping, &call).await
    };
    run_on(&cluster.world, &node.cores[0], check).await == Some(Ok(()))
}

async fn take_drive_offline(cluster: &ScriptedCluster, prng: &mut Prng) {
    let hosts = cluster.shared.hosts();
    let (at, (_, host)) = hosts.iter().nth(prng.index(hosts.len())).expect("it is one of them");
    let node = cluster.machine.node_of(at.0.0.into(), at.1.0.into());
    wait_until(cluster, "maintenance", async || may_stop(cluster, node, Some(*at)).await).await;
    let place = cluster.machine.place(at.0, at.1);
    place.is_held.set(true);
    cluster.pass(prng.duration(3 * SECOND..6 * SECOND)).await;
    assert!(host.drive().is_none(), "{at:?} is open");
    place.is_held.set(false);
    wait_until(cluster, "the drive", async || host.drive().is_some()).await;
    // A paused upload has to rebuild the shard that the drive has forgotten.
    let other = (node + 1) % cluster.machine.nodes();
    wait_until(cluster, "another node", async || may_stop(cluster, other, None).await).await;
}

/// A body that pauses once the first two windows have been taken.
struct PausedBody {
    rest: Bytes,
    pauses_at: usize,
    pause: Option<(oneshot::Sender<()>, oneshot::Receiver<()>)>,
}

impl Source for PausedBody {
    async fn next(&mut self) -> Result<Option<Bytes>, SourceError> {
        let is_due = self.rest.len() <= self.pauses_at;
        if is_due && let Some((has_paused, _)) = &mut self.pause {
            // The caller may cancel this wait and repeat it.
            let _ = std::mem::replace(has_paused, oneshot::channel().0).send(());
        }
        if is_due && let Some((_, resumption)) = &mut self.pause {
            resumption.await.expect("the restarts end");
            self.pause = None;
        }
        Ok((!self.rest.is_empty()).then(|| self.rest.split_to(MIB)))
    }

    fn finish(&mut self, _sums: &BodyDigests) -> Result<Vec<Checksum>, SourceError> {
        Ok(Vec::new())
    }
}

async fn long_upload(
    cluster: &ScriptedCluster,
    pause: (oneshot::Sender<()>, oneshot::Receiver<()>),
) {
    let window_bytes =
        (cluster.machine.places[0].len() - usize::from(cluster.machine.parity)) * MIB;
    let bytes = unique_body(1, 2 * window_bytes + 2 * MIB);
    let put = Put {
        bucket: BUCKET.to_owned(),
        key: Bytes::from_static(b"long"),
        size: bytes.len() as u64,
        class: StorageClass::Standard,
        metadata: Vec::new(),
        tags: Vec::new(),
        condition: Condition::None,
    };
    let (md5, store) = (BodyDigests::of(&bytes).md5, cluster.store());
    let mut body = PausedBody { rest: bytes, pauses_at: 2 * MIB, pause: Some(pause) };
    let written = store.objects().put(put, &mut body).await;
    assert_eq!(written.map(|it| it.etag.md5), Ok(md5), "the long upload");
}
