//! Raises the feature level at the end of an upgrade, and refuses the nodes that it excludes.
//! [`super::record_sync`] takes the step to [`FeatureLevel::ClusterRecords`].
//!
//! Invariant: the level rises only after some node has been connected to all others at once with
//! the level's message version. A node that knows the level accepts no earlier version.

use std::time::Duration;

use basalt_engine::level::FeatureLevel;
use basalt_engine::seam::Clock;
use basalt_engine::units::SetIndex;
use basalt_net::reachability::Reachability;
use basalt_net::wire::message::{VERSION_LOST_SETS, VERSION_OVERFLOW};
use basalt_sets::format::epoch;
use basalt_store::Store;

use crate::runner::Ownership;

/// Between two checks of the other nodes' protocol versions.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the highest level that all nodes are known to support at this moment.
pub type SupportedLevel = Box<dyn Fn() -> FeatureLevel>;

pub(super) async fn finish(
    store: Store,
    set: SetIndex,
    ownership: Ownership,
    reach: Reachability,
    supported_level: SupportedLevel,
) -> bool {
    if store.sets().generation(set) > 0 {
        refuse_earlier_releases(&store, &reach);
        return false;
    }
    while store.sets().generation(set) == 0 {
        let is_due = has_any_generation(&store) || supported_level() >= FeatureLevel::Generations;
        if is_due && ownership.is_owner().await {
            match store.membership().begin_generations(set).await {
                Ok(()) => break,
                Err(error) => tracing::debug!(set = set.0, %error, "no generation yet"),
            }
        }
        store.runtime().clone().sleep(CHECK_INTERVAL).await;
        // Another node may have done it.
        store.membership().count_quorum(set).await;
    }
    refuse_earlier_releases(&store, &reach);
    true
}

/// Runs on each core, and reaches the levels that need only the support of all nodes. It never
/// ends, because a set may be given up at any time.
pub async fn follow_peers(store: Store, reach: Reachability, supported_level: SupportedLevel) {
    loop {
        let supported = supported_level();
        if supported > FeatureLevel::ClusterRecords {
            reach.require(supported.message_version());
            store.sets().learn_supported_level(supported);
        }
        refuse_earlier_releases(&store, &reach);
        store.runtime().sleep(CHECK_INTERVAL).await;
    }
}

/// Has this node refuse nodes that do not support a level that any set has reached, or that would
/// not recognise a set that was given up, or an overflow record.
pub fn refuse_earlier_releases(store: &Store, reach: &Reachability) {
    if store.sets().indexes().any(|set| epoch::term(store.sets().epoch(set)) > 0) {
        reach.require(VERSION_LOST_SETS);
    }
    if store.registers().assignment_cache().known().excludes_older_releases() {
        reach.require(VERSION_OVERFLOW);
    }
    let level = store.sets().level();
    if level > FeatureLevel::Initial || has_any_generation(store) {
        reach.require(level.max(FeatureLevel::Generations).message_version());
    }
}

fn has_any_generation(store: &Store) -> bool {
    store.sets().indexes().any(|set| store.sets().generation(set) > 0)
}
