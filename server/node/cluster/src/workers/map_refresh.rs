//! Keeps a set's map current on each core of a set that spans several.
//!
//! Supervisors use their core's map, and the core may serve no request that would refresh it, so
//! it polls the drives in turn. Losses found by a core's comparisons are also known only to that core.

use std::time::Duration;

use basalt_engine::seam::{Clock, Spawn};
use basalt_engine::units::{DriveIndex, SetIndex};
use basalt_store::Store;

const INTERVAL: Duration = Duration::from_secs(1);

pub fn start(store: &Store, set: SetIndex) {
    store.runtime().spawn(follow_map_forever(store.clone(), set));
}

async fn follow_map_forever(store: Store, set: SetIndex) {
    // A renewal may wait for a drive that hangs.
    store.runtime().spawn(fence_forever(store.clone(), set));
    for drive in (0..store.sets().mailbox().drive_count(set) as u8).map(DriveIndex).cycle() {
        store.runtime().sleep(INTERVAL).await;
        store.sets().fetch_map(set, drive).await;
    }
}

async fn fence_forever(store: Store, set: SetIndex) {
    loop {
        store.runtime().sleep(INTERVAL).await;
        if let Err(error) = store.repair().fence_lost_writers(set).await {
            tracing::debug!(set = set.0, %error, "erasure set map not refreshed yet");
        }
    }
}
