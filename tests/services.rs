//! The workers of `basalt-services` and LDAP sync on three or four nodes, with their production timers.
//!
//! In each round, the node that does some work is killed or partitioned in one direction. The other
//! nodes keep a quorum. They must serve every request and finish all due work before the fault ends.

mod clocks;
mod cluster;
mod copy;
mod events;
mod iceberg;
mod initial_buckets;
mod keys;
mod ldap;
mod lost_keys;
mod objects;
mod outside;
mod sites;
mod tables;
mod tiers;

use std::rc::Rc;

use basalt_engine::level::FeatureLevel;
use basalt_engine::seam::Clock;
use basalt_engine::sim::Prng;
use basalt_world::Ran;
use basalt_world::node::Growth;
use basalt_world::node_failure::DETECTION;
use basalt_world::scripted::{Setting, tell};
use futures_util::future::join;

use cluster::Cluster;
pub(crate) use iceberg::Canary as CatalogCanary;
use objects::Objects;

const ROUNDS: u64 = 3;
/// Nodes, drives per set and parity. Each has a write quorum without any one node.
const SHAPES: [(usize, usize, u8); 4] = [(4, 4, 2), (3, 3, 1), (4, 4, 1), (3, 6, 2)];

/// One bucket replicates to another in the same cluster, so faults hit both senders and receivers.
pub(crate) fn run(seed: u64) -> Ran {
    simulate(seed, async |cluster| {
        let mut objects = Objects::configure(cluster).await;
        for _ in 0..ROUNDS {
            round(cluster, &mut objects).await;
        }
        for node in cluster.healthy_nodes() {
            objects.check_all(node).await;
        }
    })
}

/// Every fifth seed has a single node. `confirms_own_clock` is a canary.
pub(crate) fn run_clocks(seed: u64, confirms_own_clock: bool) -> Ran {
    let change = |setting| {
        let setting = Setting { upload_expiry: Some(clocks::UPLOAD_EXPIRY), ..setting };
        if seed.is_multiple_of(5) { on_one_node(setting) } else { setting }
    };
    simulate_clocks(seed, change, confirms_own_clock, clocks::run)
}

pub(crate) fn run_copy(seed: u64) -> Ran {
    simulate_with(seed, on_one_node, copy::run)
}

fn on_one_node(setting: Setting) -> Setting {
    Setting { nodes: 1, frames: false, ..setting }
}

pub(crate) fn run_events(seed: u64) -> Ran {
    simulate(seed, events::run)
}

pub(crate) fn run_tables(seed: u64) -> Ran {
    simulate(seed, tables::run)
}

pub(crate) fn run_tiers(seed: u64) -> Ran {
    simulate(seed, tiers::run)
}

pub(crate) fn run_tier_moves(seed: u64) -> Ran {
    simulate_with(seed, with_added_set, tiers::pools::run)
}

pub(crate) fn run_catalog(seed: u64, canary: Option<CatalogCanary>) -> Ran {
    simulate(seed, async move |cluster| iceberg::run(cluster, canary).await)
}

pub(crate) fn run_table_maintenance(seed: u64) -> Ran {
    simulate(seed, iceberg::maintenance::run)
}

pub(crate) fn run_catalog_moves(seed: u64) -> Ran {
    // A node that fails restarts with the new pool. Only a handshake reveals that its peers lack it.
    let with_frames = |setting| Setting { frames: true, ..with_added_set(setting) };
    simulate_with(seed, with_frames, iceberg::run_with_pools)
}

/// A deployment of one set stores its tier references as cluster records, which never move.
fn with_added_set(setting: Setting) -> Setting {
    Setting { sets: 2, growth: Growth { sets: 1, after: DETECTION }, ..setting }
}

pub(crate) fn run_keys(seed: u64) -> Ran {
    simulate(seed, keys::run)
}

pub(crate) fn run_lost_keys(seed: u64) -> Ran {
    simulate(seed, lost_keys::run)
}

pub(crate) fn run_sites(seed: u64) -> Ran {
    simulate(seed, sites::run)
}

pub(crate) fn run_ldap(seed: u64) -> Ran {
    simulate(seed, ldap::run)
}

pub(crate) fn run_initial_buckets(seed: u64) -> Ran {
    simulate(seed, initial_buckets::run)
}

/// Runs one seed. Panics if a check fails.
fn simulate(seed: u64, script: impl AsyncFnOnce(&Rc<Cluster>) + 'static) -> Ran {
    simulate_with(seed, |setting| setting, script)
}

fn simulate_with(
    seed: u64,
    change: impl FnOnce(Setting) -> Setting,
    script: impl AsyncFnOnce(&Rc<Cluster>) + 'static,
) -> Ran {
    simulate_clocks(seed, change, false, script)
}

fn simulate_clocks(
    seed: u64,
    change: impl FnOnce(Setting) -> Setting,
    confirms_own_clock: bool,
    script: impl AsyncFnOnce(&Rc<Cluster>) + 'static,
) -> Ran {
    let mut prng = Prng::new(seed);
    let (nodes, drives, parity) = SHAPES[seed as usize % SHAPES.len()];
    let (sets, frames, first_level) = (1 + prng.index(2), prng.coin(), FeatureLevel::NEWEST);
    let setting =
        Setting { nodes, drives, parity, sets, frames, first_level, ..Setting::default() };
    let setting = change(setting);
    tracing::debug!(nodes, drives, parity, setting.sets, frames, "the cluster's shape");
    tell(seed, setting, async move |stores| {
        let cluster = Cluster::start(stores, confirms_own_clock).await;
        script(&cluster).await;
        Ran { operations: cluster.requests.get(), ..stores.ran(cluster.faults.get()) }
    })
}

async fn round(cluster: &Rc<Cluster>, objects: &mut Objects<'_>) {
    // An offline target lets versions become due before they are replicated.
    cluster.outside.is_offline.set(cluster.below(3) == 0);
    objects.write_batch().await.expect("a cluster without faults accepts writes");
    cluster.skip_days(1 + cluster.below(2) as u64);

    let worker = ["lifecycle", "replication"][cluster.below(2)];
    let (interrupted, ()) = join(objects.write_batch(), cluster.fail_busy_node(worker)).await;
    tracing::debug!(?interrupted, "writes at the start of the fault");
    cluster.outside.is_offline.set(false);
    cluster.world.sleep(DETECTION).await;
    objects.write_batch().await.expect("nodes with a quorum accept writes");
    objects.await_workers().await;

    cluster.recover().await;
}
