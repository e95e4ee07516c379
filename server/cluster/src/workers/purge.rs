//! Schedules the purge of an erasure set's deleted keys, on the node with the first responding
//! drive.
//!
//! Safety does not depend on the pauses. They keep map changes rare, and give a write in flight one
//! pause to learn its outcome.

use std::time::Duration;

use basalt_engine::generation::is_turning;
use basalt_engine::seam::Clock;
use basalt_engine::units::SetIndex;
use basalt_store::{Purge, Store};

use super::eviction::{Eviction, Limits};
use super::maintenance::{SetPositions, owns_first_online_drive};

/// Between two rounds. A key is gone in the second round after its deletion.
pub const PAUSE: Duration = Duration::from_secs(120);
/// Looks in one pause. After each a round comes early if the last one has left work, or a turn is not finished.
const LOOKS: u32 = 8;

/// Runs for as long as the core does.
pub async fn purge_forever(
    store: Store,
    set: SetIndex,
    seats: SetPositions,
    pause: Duration,
    limits: Limits,
) {
    let mut eviction = Eviction::new(set, limits);
    let mut purge = Purge::new(&store, set);
    let mut looks_left = LOOKS;
    loop {
        store.runtime().clone().sleep(pause / LOOKS).await;
        looks_left -= 1;
        if looks_left > 0 && !is_turning(store.generation(set)) {
            continue;
        }
        looks_left = LOOKS;
        let missing = store.muster(set).await.missing;
        let vacant = seats.count() - store.occupied(set).len();
        let is_in_charge = owns_first_online_drive(&store, set, &seats).await;
        if missing > vacant && is_in_charge {
            eviction.check(&store).await;
            continue;
        }
        eviction.reset();
        if !is_in_charge {
            continue;
        }
        match purge.round().await {
            Ok(purged) => {
                if purged.keys > 0 {
                    tracing::info!(set = set.0, keys = purged.keys, "purged deleted keys");
                }
                if purged.has_more {
                    looks_left = 1;
                }
            }
            Err(error) => tracing::info!(set = set.0, %error, "purge of deleted keys postponed"),
        }
    }
}
