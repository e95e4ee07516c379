//! Gives each erasure set its first generation, on a new deployment and at the end of an upgrade
//! from format 1 builds.
//!
//! Invariant: no map has a generation until some node has been connected to all others at once with
//! a protocol version that supports generations. A node that knows such a map accepts no earlier
//! version.

use std::time::Duration;

use basalt_engine::seam::Clock;
use basalt_engine::units::SetIndex;
use basalt_net::reachability::Reachability;
use basalt_net::wire::message::{VERSION_OF_GENERATIONS, VERSION_OF_MIGRATIONS};
use basalt_store::Store;

use crate::runner::Ownership;

/// Between two checks of the other nodes' protocol versions.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn finish(
    store: Store,
    set: SetIndex,
    ownership: Ownership,
    reach: Reachability,
    all_support_version: impl Fn(u8) -> bool,
) -> bool {
    if store.sets().generation(set) > 0 {
        refuse_earlier_releases(&store, &reach);
        return false;
    }
    while store.sets().generation(set) == 0 {
        let is_due = is_upgraded(&store) || all_support_version(VERSION_OF_GENERATIONS);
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

/// Runs on each core until every node is known to support drive format 6, and then refuses nodes
/// that do not.
pub async fn allow_migrations(
    store: Store,
    reach: Reachability,
    all_support_version: Box<dyn Fn(u8) -> bool>,
) {
    while !store.sets().allows_migrations() && !all_support_version(VERSION_OF_MIGRATIONS) {
        store.runtime().sleep(CHECK_INTERVAL).await;
    }
    reach.require(VERSION_OF_MIGRATIONS);
    store.sets().allow_migrations();
}

/// Has this node refuse nodes that know no generations, if a set has one.
pub fn refuse_earlier_releases(store: &Store, reach: &Reachability) {
    if is_upgraded(store) {
        reach.require(VERSION_OF_GENERATIONS);
    }
}

fn is_upgraded(store: &Store) -> bool {
    store.sets().indexes().any(|set| store.sets().generation(set) > 0)
}
