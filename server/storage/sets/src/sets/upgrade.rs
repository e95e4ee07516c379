//! The deployment's feature level as one core knows it, and the check of a [`Feature`] against it.
//!
//! An upgrade reaches [`FeatureLevel::Generations`] set by set, and a core learns a map only when it
//! uses the set. Invariant: a request that needs that level is never rejected on cached state alone;
//! the core first queries the drives.

use std::time::Duration;

use basalt_engine::backoff::Backoff;
use basalt_engine::level::FeatureLevel;
use basalt_engine::request::{Reply, Request};
use basalt_engine::seam::{Clock, Random};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::SetIndex;
use futures_util::future::LocalBoxFuture;

use super::query::STEP_DEADLINE;
use super::{ErasureSets, Feature};
use crate::error::{Error, Result};
use crate::placement::LEGACY_RECORD_SET;

/// For a set to get its first generation, when nothing stands in the way.
pub const WAIT_MAX: Duration = Duration::from_secs(5);
/// Between two checks.
pub const PAUSES: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(500));

pub(super) type OldestPeerVersion = Box<dyn Fn() -> Option<u8>>;

impl ErasureSets {
    /// The highest level that this core knows the deployment to have reached.
    pub fn level(&self) -> FeatureLevel {
        match self.state.stored_level.get() {
            // The later levels need no preparation, only the support of all nodes.
            stored if stored >= FeatureLevel::ClusterRecords => {
                stored.max(self.state.supported_level.get())
            }
            _ if self.generation(LEGACY_RECORD_SET) > 0 => FeatureLevel::Generations,
            _ => FeatureLevel::Initial,
        }
    }

    /// Records a level that a drive's format or the membership of the cluster records proves.
    pub fn learn_stored_level(&self, level: FeatureLevel) {
        self.state.stored_level.update(|known| known.max(level));
    }

    /// Records that all nodes support `level`. The caller refuses other nodes from now on.
    pub fn learn_supported_level(&self, level: FeatureLevel) {
        self.state.supported_level.update(|known| known.max(level));
    }

    /// Sets the function that returns the oldest message version of the connected nodes.
    pub fn watch_peer_versions(&self, oldest: impl Fn() -> Option<u8> + 'static) {
        *self.state.oldest_peer_version.borrow_mut() = Box::new(oldest);
    }

    /// Whether every node that is connected now supports the message `version`.
    pub fn connected_peers_support(&self, version: u8) -> bool {
        (self.state.oldest_peer_version.borrow())().is_none_or(|oldest| oldest >= version)
    }

    /// Whether this core knows that every node supports `feature`.
    pub fn supports(&self, feature: Feature) -> bool {
        self.level() >= feature.level
    }

    /// Fails while there may be a node that does not support `feature`.
    pub fn require(&self, feature: Feature) -> LocalBoxFuture<'_, Result<()>> {
        Box::pin(async move {
            for set in
                self.indexes().filter(|set| feature.needs_all_sets || *set == LEGACY_RECORD_SET)
            {
                if self.level() <= FeatureLevel::Generations {
                    self.require_on(set, feature).await?;
                }
            }
            self.supports(feature).then_some(()).ok_or(Error::NotUpgraded { what: feature.name })
        })
    }

    /// As [`Self::require`], for data that is stored on `set` alone. No other set needs to be online.
    pub async fn require_on(&self, set: SetIndex, feature: Feature) -> Result<()> {
        let is_supported = match feature.level {
            FeatureLevel::Generations => {
                self.generation(set) > 0 || Box::pin(self.await_generation(set)).await
            }
            _ => self.supports(feature),
        };
        is_supported.then_some(()).ok_or(Error::NotUpgraded { what: feature.name })
    }

    /// Whether the set has a generation, or gets one shortly. After one timeout it no longer waits:
    /// an upgrade may take days, and requests would pile up.
    pub async fn await_generation(&self, set: SetIndex) -> bool {
        let (end, mut retry) = (self.runtime().now().plus(WAIT_MAX), 0);
        while !self.has_generation(set).await {
            if self.state.upgrade_wait_timed_out.get() || self.runtime().now() >= end {
                self.state.upgrade_wait_timed_out.set(true);
                return false;
            }
            self.runtime().sleep(PAUSES.delay(retry, self.runtime().random_u64())).await;
            retry += 1;
        }
        true
    }

    /// Whether the set has a generation, as far as this core or any drive that answers knows.
    pub async fn has_generation(&self, set: SetIndex) -> bool {
        if self.generation(set) > 0 {
            return true;
        }
        let drives = DriveSet::all(self.drive_count(set)).iter();
        let requests = drives.map(|drive| (drive, Request::Status)).collect();
        let mut replies = self.mailbox().send(set, requests);
        let deadline = self.runtime().now().plus(STEP_DEADLINE);
        while self.generation(set) == 0 {
            match self.next_before(&mut replies, deadline).await {
                Some((_, Reply::Status(status))) => self.learn_map(set, status.map),
                Some(_) => {}
                None => break,
            }
        }
        self.generation(set) > 0
    }
}
