//! Runs [`basalt_cluster::pool_change`] on the cores of a node that lists several pools.

use std::rc::Rc;
use std::sync::Arc;

use basalt_cluster::format::Plan;
use basalt_cluster::health::Overview;
use basalt_cluster::local_drives::{self, CoreSupervisors};
use basalt_cluster::peers::connection::NodePeers;
use basalt_cluster::pool_change::PoolChange;
use basalt_cluster::reshape::Reshaper;
use basalt_cluster::runner::Runner;
use basalt_engine::runtime::{CoreId, CoreRuntime};
use basalt_engine::seam::Spawn;
use basalt_http::server::Server;
use basalt_settings::dynamic::LiveSettings;
use basalt_store::Store;

use super::bootstrap::distributed;
use super::bootstrap::new_drives::{Bootstrap, NewDrives};
use super::peer_service::RunningPeerService;
use super::{NodeConfig, Shared, drives};

/// The state that the cores of a cluster's node share.
pub(super) struct NodePools {
    pub(super) change: Arc<PoolChange>,
    bootstrap: Arc<Bootstrap>,
    /// The configuration in the order of the command line.
    listed: NodeConfig,
}

impl NodePools {
    /// `None` for a node without peers.
    pub(super) fn of(listed: &NodeConfig, plan: &Plan) -> Option<Self> {
        let cluster = listed.cluster.as_ref()?;
        let view = |line| cluster.view(line);
        let change = PoolChange::new(plan, &cluster.topology_hash, view, listed.cores);
        distributed::add_introductions(listed, cluster, &change.views);
        Some(Self { change, bootstrap: Arc::default(), listed: listed.clone() })
    }

    /// This node's drives of the pending sets; `None` if the node started without such sets.
    pub(super) fn new_drives(&self, runtime: &CoreRuntime, shared: &Shared) -> Option<NewDrives> {
        let mut slots = distributed::local_drive_slots(&shared.config);
        slots.retain(|(set, _, _)| shared.plan.is_pending(*set));
        slots.iter_mut().for_each(|(set, _, _)| *set = shared.plan.paths.listed_number(*set));
        (shared.plan.pending_sets > 0)
            .then(|| NewDrives::new(runtime, &self.listed, Arc::clone(&self.bootstrap), slots))
    }
}

pub(super) fn reshaper(shared: &Shared, store: &Store, overview: &Overview) -> Reshaper {
    Reshaper {
        node: Arc::clone(&shared.config.reshape),
        store: store.for_records(),
        overview: overview.clone(),
        pools: shared.pools.as_ref().map(|pools| Arc::clone(&pools.change)),
    }
}

/// Starts the task that follows changes of the pools, if this is the first core.
pub(super) fn follow(shared: &Arc<Shared>, service: &Rc<RunningPeerService>, peers: NodePeers) {
    let (runtime, pools) = (&service.runtime, shared.pools());
    if runtime.core() != CoreId(0) || pools.listed.pool_sets.len() == 1 {
        return;
    }
    let views = pools.change.views.clone();
    let rounds = distributed::rounds(runtime, &pools.listed, peers, service.clone(), views);
    let (new_drives, shared) = (service.new_drives.clone(), Arc::clone(shared));
    runtime.spawn(Arc::clone(&pools.change).follow(
        rounds,
        service.store.clone(),
        async move || new_drives.as_ref().expect("sets are pending").close().await,
        move |plan| distributed::log_formatted(&shared.pools().listed, plan),
    ));
}

/// Opens this core's pending drives once they are formatted, and then starts the work on their sets.
pub(super) async fn add_pending(
    shared: Arc<Shared>,
    supervisors: CoreSupervisors,
    (runner, server): (Runner, Server),
    peers: Option<NodePeers>,
    adjusted: LiveSettings,
) {
    let store = server.store().for_records();
    let pending = drives::only(&supervisors, |set| shared.plan.is_pending(set));
    let watch = || drives::watch(&runner, &pending, &store, &shared, &adjusted);
    local_drives::add_pool(&shared.pools().change, &store, &supervisors, &watch).await;
    if store.runtime().core() == CoreId(0) {
        tracing::info!("the new pool is in use");
    }
    drives::start_set_workers(&runner, &pending, &store, &shared, peers.as_ref(), &adjusted);
    drives::start_added_services(&runner, &server, &shared, &adjusted);
}
