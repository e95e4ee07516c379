//! Each set loses as many drives as it has parity, in the middle of writes. Whole nodes fail first,
//! so that writers are interrupted too. Every acknowledged object must still be listed and read.

use std::time::Duration;

use basalt_engine::sim::{Latency, Prng};

use super::clients::{Clients, Tolerance};
use super::{Shape, run_on_shape};
use crate::scripted::ScriptedCluster;
use crate::{Ran, nemesis, processes};

/// The first six lose half of their drives, and with them the write quorum.
const SHAPES: [Shape; 9] = [
    (4, 1, 4, 2),
    (4, 1, 16, 8),
    (8, 1, 8, 4),
    (3, 1, 6, 3),
    (2, 1, 4, 2),
    (1, 1, 4, 2),
    (4, 1, 16, 4),
    (8, 1, 16, 4),
    (1, 1, 16, 4),
];

pub fn run(seed: u64) -> Ran {
    run_on_shape(seed, &SHAPES, None, async |cluster, mut prng| {
        let (clients, places) = (Clients::new(cluster, 16), &cluster.machine.places[0]);
        let slow = places[prng.index(places.len())].disk().expect("it is formatted");
        let loss = async {
            cluster.pass(Duration::from_millis(30)).await;
            // Scaled outliers would last up to 15 s, and a drive that hangs is one more lost drive.
            let scaled = Latency::default().times([1, 10, 300][prng.index(3)]);
            slow.set_latency(Latency { slow: Latency::default().slow, ..scaled });
            cluster.pass(prng.duration(Duration::ZERO..Duration::from_millis(60))).await;
            let exempt = (0..cluster.machine.nodes()).collect();
            clients.tolerate(Tolerance { exempt, delay: None });
            lose_drives(cluster, &mut prng).await;
            slow.set_latency(Latency::default());
        };
        clients.during(loss).await;
        clients.tolerate(Tolerance::default());
        clients.read_all().await;
        Ran { operations: clients.requests.get(), ..cluster.ran(1) }
    })
}

async fn lose_drives(cluster: &ScriptedCluster, prng: &mut Prng) {
    let (machine, shared) = (&cluster.machine, &cluster.shared);
    let (places, parity) = (&machine.places[0], usize::from(machine.parity));
    // The alternative is a power cut of all nodes, after which any drives are missing.
    let keeps_running = prng.coin();
    let nodes = match keeps_running {
        true => nemesis::spared(prng, machine, parity, false),
        false => (0..machine.nodes()).collect(),
    };
    nodes.iter().for_each(|node| processes::kill(machine, shared, *node, true));
    let is_left = |at: &usize| !(keeps_running && nodes.contains(&machine.node_of(0, *at)));
    let mut left = Vec::from_iter((0..places.len()).filter(is_left));
    while left.len() > places.len() - parity {
        places[left.swap_remove(prng.index(left.len()))].unplug();
    }
    if !keeps_running {
        cluster.recover().await;
        cluster.pass(crate::LINKS_STAND).await;
    }
}
