//! One node after another fails with requests in flight, each as soon as the previous one is back.
//! Finally a node is lost with its drives, directly after a time with a slow link.

use std::rc::Rc;
use std::time::Duration;

use basalt_engine::sim::{Prng, SimDisk};

use super::clients::{Clients, Tolerance};
use super::requests::Request;
use super::{BANDWIDTH, SHAPES, run_on_shape};
use crate::mailbox::Tamper;
use crate::scripted::ScriptedCluster;
use crate::{Ran, processes};

const FAULTS_PER_RUN: usize = 3;
/// Peers reconnect to a node within this time, and a node reopens a drive that responds again.
const RETURNS_WITHIN: Duration = Duration::from_millis(2_500);
const SECOND: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug)]
enum Fault {
    /// An orderly stop, which first lets the shards in flight be sealed.
    Stop,
    Kill,
    PowerCut,
    Freeze,
    HungDrive,
    SlowLink,
    /// The link to the next node breaks. Both nodes keep their clients.
    BrokenLink,
}

impl Fault {
    const ALL: [Self; 7] = [
        Self::Stop,
        Self::Kill,
        Self::PowerCut,
        Self::Freeze,
        Self::HungDrive,
        Self::SlowLink,
        Self::BrokenLink,
    ];

    fn tolerance(self, node: usize) -> Tolerance {
        let (is_exempt, delay) = match self {
            Self::Stop | Self::Kill => (true, Some(SECOND)),
            Self::PowerCut | Self::Freeze => (true, Some(3 * SECOND)),
            Self::HungDrive | Self::BrokenLink => (false, Some(3 * SECOND)),
            Self::SlowLink => (true, None),
        };
        Tolerance { exempt: is_exempt.then_some(node).into_iter().collect(), delay }
    }
}

pub fn run(seed: u64) -> Ran {
    run_with(seed, None)
}

pub fn run_with(seed: u64, tamper: Option<Rc<dyn Tamper>>) -> Ran {
    run_on_shape(seed, &SHAPES, tamper, async |cluster, mut prng| {
        let (clients, nodes) = (Clients::new(cluster, 6 + prng.index(11)), cluster.machine.nodes());
        let mut victims = (0..nodes).cycle().skip(prng.index(nodes));
        for node in victims.by_ref().take(FAULTS_PER_RUN) {
            let fault = Fault::ALL[prng.index(Fault::ALL.len())];
            let outage = async {
                fail(cluster, &clients, &mut prng, fault, node).await;
                recover(cluster, node).await;
                cluster.pass(RETURNS_WITHIN).await;
            };
            clients.tolerate(Tolerance::default());
            clients.during(outage).await;
        }

        let [slow, lost] = std::array::from_fn(|_| victims.next().expect("it is a cycle"));
        clients.tolerate(Tolerance::default());
        let loss = async {
            fail(cluster, &clients, &mut prng, Fault::SlowLink, slow).await;
            // Requests in flight now meet two faults.
            clients.tolerate(Tolerance { exempt: (0..nodes).collect(), delay: None });
            recover(cluster, slow).await;
            processes::kill(&cluster.machine, &cluster.shared, lost, true);
            cluster.machine.places_of(lost).for_each(|place| place.exchange());
        };
        clients.during(loss).await;
        clients.tolerate(Tolerance::default());
        clients.read_all().await;
        cluster.recover().await;
        cluster.pass(RETURNS_WITHIN).await;
        clients.read_all().await;
        Ran { operations: clients.requests.get(), ..cluster.ran(FAULTS_PER_RUN as u64 + 2) }
    })
}

/// Nodes freeze or lose power, and finally a drive hangs, while all clients read and write one key.
pub fn run_contended(seed: u64) -> Ran {
    run_on_shape(seed, &SHAPES, None, async |cluster, mut prng| {
        let mut clients = Clients::new(cluster, 6 + prng.index(11));
        clients.draw = Request::draw_contended;
        let nodes = cluster.machine.nodes();
        for (round, node) in (0..=FAULTS_PER_RUN).zip((0..nodes).cycle().skip(prng.index(nodes))) {
            let fault = match round {
                FAULTS_PER_RUN => Fault::HungDrive,
                _ => [Fault::Freeze, Fault::PowerCut][prng.index(2)],
            };
            let outage = async {
                cluster.pass(Duration::from_millis(100)).await;
                fail(cluster, &clients, &mut prng, fault, node).await;
                recover(cluster, node).await;
                cluster.pass(RETURNS_WITHIN).await;
            };
            clients.tolerate(Tolerance::default());
            clients.during(outage).await;
        }
        clients.tolerate(Tolerance::default());
        clients.read_all().await;
        Ran { operations: clients.requests.get(), ..cluster.ran(FAULTS_PER_RUN as u64 + 1) }
    })
}

/// Injects `fault` during a burst of requests, and waits for the length of the outage.
async fn fail(
    cluster: &ScriptedCluster,
    clients: &Clients<'_>,
    prng: &mut Prng,
    fault: Fault,
    node: usize,
) {
    let ScriptedCluster { machine, shared, world } = cluster;
    let network = &machine.wires.fleet.network;
    cluster.pass(prng.duration(Duration::ZERO..Duration::from_millis(20))).await;
    let length = prng.duration(Duration::from_millis(100)..7 * SECOND);
    tracing::info!(?fault, node, ?length, "injecting a fault");
    clients.tolerate(fault.tolerance(node));
    clients.pause_max.set(2 * SECOND);
    match fault {
        Fault::Stop => processes::stop(machine, shared, node).await,
        Fault::Kill => processes::kill(machine, shared, node, false),
        Fault::PowerCut => processes::kill(machine, shared, node, true),
        Fault::Freeze => processes::pause(machine, world, node, length),
        Fault::HungDrive => {
            let place = machine.places_of(node).next().expect("every node has a drive");
            place.disk().iter().for_each(SimDisk::stall);
        }
        Fault::SlowLink => network.streams.limit_bandwidth(node, 20_000 << prng.index(6)),
        Fault::BrokenLink => {
            let next = (node + 1) % machine.nodes();
            network.block((node, next), true);
            network.block((next, node), true);
        }
    }
    cluster.pass(length).await;
}

async fn recover(cluster: &ScriptedCluster, node: usize) {
    cluster.machine.wires.fleet.network.streams.limit_bandwidth(node, BANDWIDTH);
    cluster.machine.places_of(node).filter_map(|place| place.disk()).for_each(|it| it.release());
    cluster.recover().await;
}
