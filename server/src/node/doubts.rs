//! Sets up what keeps a node from acting on doubtful evidence: its clock, and its state as a copy of
//! another deployment.

use std::sync::atomic::Ordering;

use basalt_cluster::activation;
use basalt_cluster::clock::{lone, majority};
use basalt_cluster::health::Overview;
use basalt_engine::node_clock::NodeClock;
use basalt_engine::runtime::{CoreId, CoreRuntime};
use basalt_engine::seam::{Clock, Spawn};
use basalt_sets::warnings::Warnings;
use basalt_store::Store;

use super::bootstrap::distributed;
use super::{DriveSlot, NodeConfig, Shared, takeover};

/// The warnings with which the node starts.
pub(super) fn first_warnings(config: &NodeConfig) -> Warnings {
    let (warnings, drives) = (Warnings::default(), config.sets.iter().flatten());
    if drives.filter_map(DriveSlot::here).any(|drive| activation::is_marked(&drive.path)) {
        activation::hold(&warnings);
    }
    warnings
}

/// Runs `start` once the node serves, and knows whether it is a copy.
pub(super) fn when_established(shared: &Shared, store: &Store, start: impl FnOnce() + 'static) {
    let owned = store.clone();
    takeover::when_serving(shared, store, move || {
        owned.runtime().clone().spawn(async move {
            activation::establish(&owned).await;
            start();
        });
    });
}

/// Counts this core among those that have started the work of [`when_established`].
pub(super) fn note_established(shared: &Shared) {
    shared.established_cores.fetch_add(1, Ordering::Release);
}

pub(super) fn are_all_cores_established(shared: &Shared) -> bool {
    shared.established_cores.load(Ordering::Acquire) == shared.config.cores
}

/// If this is the first core of a node with a marked drive, tells the peers that it is a copy.
pub(super) fn announce_copy(shared: &Shared, store: &Store, overview: &Overview) {
    if overview.nodes.runtime().core() == CoreId(0) && store.sets().is_copy() {
        let (runtime, task) =
            (store.runtime().clone(), activation::announce(store.clone(), overview.clone()));
        when_established(shared, store, move || runtime.spawn(task));
    }
}

/// Makes this core use the node's clock.
pub(super) fn use_clock(runtime: &CoreRuntime, shared: &Shared) {
    let new: fn(_) -> NodeClock =
        if shared.config.cluster.is_some() { majority::new_clock } else { lone::new_clock };
    runtime.use_node_clock(shared.clock.get_or_init(|| new(runtime.times())).clone());
}

/// Starts the task that sets the node's clock, on the first core.
pub(super) fn watch_clock(store: &Store, shared: &Shared) {
    let runtime = store.runtime();
    let Some(clock) = runtime.node_clock().filter(|_| runtime.core() == CoreId(0)) else { return };
    let Some(cluster) = &shared.config.cluster else {
        return runtime.spawn(lone::run(store.for_records(), clock));
    };
    let names = cluster.nodes.iter().map(ToString::to_string).collect();
    let comparison = majority::Comparison::new(clock, cluster.this, names);
    let nodes = distributed::nodes(&shared.config, cluster.this);
    runtime.spawn(comparison.run(store.clone(), shared.reach.clone(), nodes));
}
