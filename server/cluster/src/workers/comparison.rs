//! The daily comparison of a set's drives, which finds keys that they hold differently without knowing it. Of several
//! nodes, the one with the first drive that answers runs it.
//!
//! The time of the last comparison and the position of the current one are stored on the set, so restarts neither
//! postpone a comparison nor send it back to its beginning.

use std::time::Duration;

use basalt_engine::seam::Clock;
use basalt_engine::units::SetIndex;
use basalt_store::{Result, Store};

use super::maintenance::{SetPositions, owns_first_online_drive};

pub const INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// Between two checks whether a comparison is due.
const CHECK_INTERVAL: Duration = Duration::from_secs(300);

/// Runs for as long as the core does.
pub async fn compare_forever(store: Store, set: SetIndex, seats: SetPositions, interval: Duration) {
    loop {
        store.runtime().sleep(CHECK_INTERVAL.min(interval)).await;
        if owns_first_online_drive(&store, set, &seats).await
            && let Err(error) = compare_if_due(&store, set, interval).await
        {
            tracing::info!(set = set.0, %error, "comparison of drives interrupted; it resumes later");
        }
    }
}

async fn compare_if_due(store: &Store, set: SetIndex, interval: Duration) -> Result<()> {
    let mut schedule = store.comparison_schedule(set).await?;
    if !schedule.is_due(store.runtime().wall().0, interval) {
        return Ok(());
    }
    loop {
        let (keys, next) = store.compare_for_a_while(set, schedule.resume_after.take()).await?;
        if keys > 0 {
            tracing::warn!(
                set = set.0,
                keys,
                "comparison found keys that differed between drives, and healed them"
            );
        }
        if next.is_none() {
            schedule.finished_ms = Some(store.runtime().wall().0);
        }
        schedule.resume_after = next;
        store.save_comparison_schedule(set, &schedule).await?;
        if schedule.resume_after.is_none() {
            tracing::debug!(set = set.0, "comparison of drives finished");
            return Ok(());
        }
    }
}
