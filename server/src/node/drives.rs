//! Creates the supervisors of one core's drives, and starts the core's background tasks.
//!
//! Invariant: on each node, tasks for a whole erasure set run only on the first core that owns a
//! drive of it.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use basalt_cluster::drives::location::LocalDriveLocation;
use basalt_cluster::format::Plan;
use basalt_cluster::local_drives::{self, CoreSupervisors, LocalSupervisor};
use basalt_cluster::peers::connection::NodePeers;
use basalt_cluster::positions::{SetPositions, deployment_ownership};
use basalt_cluster::runner::{Runner, Setting};
use basalt_cluster::supervisor::{DriveSupervisor, Sizes};
use basalt_cluster::workers::{self, SetWorkers, map_refresh, upgrade};
use basalt_config::pacing::ExpiryPace;
use basalt_engine::level::FeatureLevel;
use basalt_engine::runtime::{CoreId, CoreRuntime};
use basalt_engine::seam::Spawn;
use basalt_engine::units::{DriveIndex, SetIndex};
use basalt_http::server::Server;
use basalt_net::cores::{Owner, cores_among};
use basalt_settings::dynamic::LiveSettings;
use basalt_store::Store;

use super::bootstrap::distributed;
use super::{NodeConfig, Shared, doubts, takeover};

/// Creates the supervisor of a drive position, if the position is on this node.
pub(super) fn new_supervisor(
    runtime: &CoreRuntime,
    config: &NodeConfig,
    plan: &Plan,
    set: usize,
    position: usize,
) -> Option<LocalSupervisor> {
    let bay = LocalDriveLocation::new(runtime.clone(), config.sets[set][position].here()?.clone());
    let set = SetIndex(u16::try_from(set).expect("fewer than 2^16 sets"));
    let position = DriveIndex(u8::try_from(position).expect("at most sixteen drives"));
    let (deployment, sets) = (plan.deployment, plan.set_count());
    let sizes = Sizes { memory_bytes: config.index_bytes, ..Sizes::default() };
    Some(DriveSupervisor::new(bay, runtime.clone(), deployment, sets, set, position, sizes))
}

pub(super) fn own_supervisors(runtime: &CoreRuntime, shared: &Shared) -> CoreSupervisors {
    let mut hosts = BTreeMap::new();
    for (set, owners) in shared.owners.iter().enumerate() {
        for (position, owner) in owners.iter().enumerate() {
            if *owner != Owner::Core(runtime.core()) {
                continue;
            }
            if let Some(host) = new_supervisor(runtime, &shared.config, &shared.plan, set, position)
            {
                hosts.insert((SetIndex(set as u16), DriveIndex(position as u8)), host);
            }
        }
    }
    Rc::new(hosts)
}

/// The supervisors of the sets that are `wanted`.
pub(super) fn only(all: &CoreSupervisors, wanted: impl Fn(SetIndex) -> bool) -> CoreSupervisors {
    let some = all.iter().filter(|((set, _), _)| wanted(*set));
    Rc::new(some.map(|(position, supervisor)| (*position, Rc::clone(supervisor))).collect())
}

/// Opens this core's drives and waits for the other cores. Returns the feature level that the node's
/// drives prove, so that every core knows it before its first request.
pub(super) async fn open(supervisors: &CoreSupervisors, shared: &Shared) -> FeatureLevel {
    local_drives::open(supervisors, &shared.plan).await;
    let highest = || shared.drive_level.lock().expect("no core panicked here");
    for supervisor in supervisors.values() {
        let mut level = highest();
        *level = supervisor.level().max(*level);
    }
    shared.opened.wait();
    *highest()
}

/// Starts the background tasks for this core's drives.
pub(super) fn start_drive_workers(
    runner: &Runner,
    hosts: &CoreSupervisors,
    store: &Store,
    shared: &Shared,
    peers: Option<&NodePeers>,
    adjusted: &LiveSettings,
) {
    if let Some(peers) = peers.cloned() {
        store.sets().watch_peer_versions(move || peers.oldest_version());
    }
    store.runtime().spawn(upgrade::follow_peers(
        store.clone(),
        shared.reach.clone(),
        supported_level(peers),
    ));
    start_set_workers(runner, hosts, store, shared, peers, adjusted);
    watch(runner, hosts, store, shared, adjusted);
}

/// Starts the workers of the erasure sets that `hosts` belong to.
pub(super) fn start_set_workers(
    runner: &Runner,
    hosts: &CoreSupervisors,
    store: &Store,
    shared: &Shared,
    peers: Option<&NodePeers>,
    adjusted: &LiveSettings,
) {
    let (runtime, config) = (store.runtime(), &shared.config);
    let here = config.this();
    let nodes = distributed::nodes(config, here);
    let mut sets: Vec<SetIndex> = hosts.keys().map(|(set, _)| *set).collect();
    sets.dedup();
    for set in sets {
        let owners = cores_among(&shared.owners[usize::from(set.0)]);
        if owners.len() > 1 {
            map_refresh::start(store, set);
        }
        if owners[0] != runtime.core() {
            continue;
        }
        let positions = SetPositions::new(nodes[usize::from(set.0)].clone(), here);

        let workers = SetWorkers::new(runner, store, set, positions);
        let finish = workers.finish_upgrade(shared.reach.clone(), supported_level(peers));
        // A set that this start formatted at the initial level gets a generation too, but that is no upgrade.
        let was_formatted = config.sets[usize::from(set.0)]
            .iter()
            .any(|slot| slot.here().is_some_and(|drive| drive.was_formatted()));
        runtime.spawn(async move {
            if finish.await && was_formatted {
                tracing::info!(
                    set = set.0,
                    "all nodes are upgraded; format 1 builds can no longer join"
                );
            }
        });
        let adjusted = Rc::clone(adjusted);
        let upload_expiry = Setting::new(move || adjusted.borrow().upload_expiry);
        takeover::when_attached(shared, store, move || workers.start(upload_expiry));
    }
}

/// Starts to supervise and scrub the drives of `hosts`.
pub(super) fn watch(
    runner: &Runner,
    hosts: &CoreSupervisors,
    store: &Store,
    shared: &Shared,
    adjusted: &LiveSettings,
) {
    let adjusted = Rc::clone(adjusted);
    let scrub_rate = Setting::new(move || adjusted.borrow().scrub);
    local_drives::start(hosts, runner, store, &shared.silences, &scrub_rate);
}

/// Starts the tasks that act on bucket settings and identities, once those are complete.
pub(super) fn start_services(
    runner: &Runner,
    server: &Server,
    shared: &Arc<Shared>,
    adjusted: &LiveSettings,
) {
    let owned = (runner.clone(), server.clone(), Arc::clone(shared), Rc::clone(adjusted));
    doubts::when_established(shared, server.store(), move || {
        let (runner, server, shared, adjusted) = &owned;
        start_deployment_services(runner, server, server.store(), shared, adjusted);
        start_set_services(runner, server, shared, adjusted, |set| !shared.plan.is_pending(set));
        doubts::note_established(shared);
    });
}

/// As [`start_services`], for the sets that were pending when the node started.
pub(super) fn start_added_services(
    runner: &Runner,
    server: &Server,
    shared: &Arc<Shared>,
    adjusted: &LiveSettings,
) {
    let owned = (runner.clone(), server.clone(), Arc::clone(shared), Rc::clone(adjusted));
    doubts::when_established(shared, server.store(), move || {
        let (runner, server, shared, adjusted) = &owned;
        start_set_services(runner, server, shared, adjusted, |set| shared.plan.is_pending(set));
    });
}

/// Starts replication, lifecycle, restores and event delivery for the erasure sets whose tasks run on this core.
fn start_set_services(
    runner: &Runner,
    server: &Server,
    shared: &Shared,
    adjusted: &LiveSettings,
    wanted: impl Fn(SetIndex) -> bool,
) {
    let (store, here) = (server.store(), shared.config.this());
    let nodes = distributed::nodes(&shared.config, here);
    for (index, owners) in shared.owners.iter().enumerate() {
        let set = SetIndex(index as u16);
        if !wanted(set) || cores_among(owners).first() != Some(&store.runtime().core()) {
            continue;
        }
        let positions = SetPositions::new(nodes[index].clone(), here);
        let owners = (
            positions.ownership(runner, store, set),
            positions.spread_ownership(runner, store, set),
        );
        server.start_set_workers(runner, set, owners, expiry_pace(adjusted));
    }
}

fn expiry_pace(adjusted: &LiveSettings) -> Setting<ExpiryPace> {
    let adjusted = Rc::clone(adjusted);
    Setting::new(move || adjusted.borrow().expiry)
}

fn supported_level(peers: Option<&NodePeers>) -> upgrade::SupportedLevel {
    let peers = peers.cloned();
    Box::new(move || peers.as_ref().map_or(FeatureLevel::NEWEST, NodePeers::supported_level))
}

/// Starts record sync on the first core. It runs on one node at a time and stands by on the others.
pub(super) fn start_deployment_workers(
    runner: &Runner,
    store: &Store,
    shared: &Shared,
    peers: Option<&NodePeers>,
) {
    if store.runtime().core() != CoreId(0) {
        return;
    }
    let here = shared.config.this();
    let ownership =
        deployment_ownership(runner, store, distributed::nodes(&shared.config, here), here);
    workers::start_for_records(
        (runner, ownership),
        store,
        shared.reach.clone(),
        supported_level(peers),
    );
}

/// Starts lifecycle, replication, site sync and LDAP sync in the same way.
fn start_deployment_services(
    runner: &Runner,
    server: &Server,
    store: &Store,
    shared: &Shared,
    adjusted: &LiveSettings,
) {
    if store.runtime().core() != CoreId(0) {
        return;
    }
    let here = shared.config.this();
    let ownership =
        deployment_ownership(runner, store, distributed::nodes(&shared.config, here), here);
    server.start_deployment_workers(runner, ownership, expiry_pace(adjusted));
}
