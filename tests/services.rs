//! Lifecycle, encryption and replication on three or four nodes, with their production timers.
//!
//! One bucket replicates to another in the same cluster, so faults hit both senders and receivers.
//! In each round days pass, and one node is killed or partitioned in one direction. The other nodes
//! keep a quorum. They must serve every request and finish all due work before the fault ends.

mod cluster;
mod objects;

use std::rc::Rc;
use std::time::Duration;

use basalt_engine::level::FeatureLevel;
use basalt_engine::seam::{Clock, Moment};
use basalt_engine::sim::Prng;
use basalt_tests::world::Ran;
use basalt_tests::world::scripted::{Setting, tell};
use futures_util::future::join;

use cluster::Cluster;
use objects::Objects;

const ROUNDS: u64 = 3;
/// Nodes, drives per set and parity. Each has a write quorum without any one node.
const SHAPES: [(usize, usize, u8); 4] = [(4, 4, 2), (3, 3, 1), (4, 4, 1), (3, 6, 2)];
/// Nodes notice within this time that a link has failed or recovered.
const DETECTION: Duration = Duration::from_secs(10);

/// Runs one seed. Panics if a check fails.
pub(crate) fn run(seed: u64) -> Ran {
    let mut prng = Prng::new(seed);
    let (nodes, drives, parity) = SHAPES[seed as usize % SHAPES.len()];
    let (sets, frames, first_level) = (1 + prng.index(2), prng.coin(), FeatureLevel::NEWEST);
    let setting =
        Setting { nodes, drives, parity, sets, frames, first_level, ..Setting::default() };
    tracing::debug!(nodes, drives, parity, sets, frames, "the cluster's shape");
    tell(seed, setting, async |stores| {
        let cluster = Cluster::start(stores).await;
        let mut objects = Objects::configure(&cluster).await;
        for _ in 0..ROUNDS {
            round(&cluster, &mut objects).await;
        }
        for node in cluster.healthy_nodes() {
            objects.check_all(node).await;
        }
        Ran {
            // Every simulated delay advances this sequence.
            event_hash: stores.world.draw(Prng::next_u64) ^ stores.world.now().0,
            operations: cluster.requests.get(),
            took: stores.world.now().since(Moment(0)),
            strikes: ROUNDS,
            ..Ran::default()
        }
    })
}

async fn round(cluster: &Rc<Cluster>, objects: &mut Objects<'_>) {
    // An offline target lets versions become due before they are replicated.
    cluster.is_target_offline.set(cluster.below(3) == 0);
    objects.write_batch().await.expect("a cluster without faults accepts writes");
    cluster.skip_days(1 + cluster.below(2) as u64);

    let (interrupted, ()) = join(objects.write_batch(), cluster.fail_busy_node()).await;
    tracing::debug!(?interrupted, "writes at the start of the fault");
    cluster.is_target_offline.set(false);
    cluster.world.sleep(DETECTION).await;
    objects.write_batch().await.expect("nodes with a quorum accept writes");
    objects.await_workers().await;

    cluster.recover().await;
    cluster.world.sleep(DETECTION).await;
}
