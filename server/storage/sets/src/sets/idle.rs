//! Lets background tasks skip their polls while nothing in the cluster changes.
//!
//! The answer comes from the nodes' [beacons](basalt_net::changes) and lags by about 100 ms. No
//! request's result depends on it.

use std::time::Duration;

use basalt_engine::seam::{Clock, Moment};
use basalt_net::changes::{self, Changes};

use super::ErasureSets;

/// Polls are repeated this often in any case, for what beacons do not announce.
pub const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(60);

impl ErasureSets {
    /// Until this is called, and on a single node, no poll is skipped.
    pub fn follow_changes(&self, changes: Changes) {
        self.state.changes.replace(Some(changes));
    }

    /// Whether the result of a successful poll that began at `began` is still current.
    pub fn is_unchanged_since(&self, began: Moment) -> bool {
        let (changes, now) = (self.state.changes.borrow(), self.runtime().now());
        now.since(began) < IDLE_POLL_INTERVAL
            && changes.as_ref().is_some_and(|changes| changes.is_unchanged_since(began, now))
    }

    /// Waits until a poll that began at `began` has to be repeated.
    pub async fn await_change_since(&self, began: Moment) {
        while self.is_unchanged_since(began) {
            changes::next_tick(self.runtime()).await;
        }
    }
}
