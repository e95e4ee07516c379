//! Gates features whose data format 1 builds cannot read. A set may store such data once its map
//! has a generation.
//!
//! A core learns a map when it uses the set, and a new deployment gets its generations shortly
//! after it starts serving. Invariant: a request is never rejected on cached state alone; the core
//! first queries the drives and allows for that delay.

use std::time::Duration;

use basalt_engine::request::{Reply, Request};
use basalt_engine::seam::Clock;
use basalt_engine::subset::DriveSet;
use basalt_engine::units::SetIndex;
use basalt_net::cross_set::Members;
use futures_util::future::LocalBoxFuture;

use super::ErasureSets;
use super::query::STEP_DEADLINE;
use crate::error::{Error, Result};
use crate::placement::LEGACY_RECORD_SET;

/// For a set to get its first generation, when nothing stands in the way.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// Between two looks: at first, and at the most.
const PAUSES: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(500));

impl ErasureSets {
    /// Fails while there may be a node that could not read `what`, were it stored on the set.
    pub async fn require_upgraded(&self, set: SetIndex, what: &'static str) -> Result<()> {
        match self.generation(set) > 0 || Box::pin(self.await_upgrade(set)).await {
            true => Ok(()),
            false => Err(Error::NotUpgraded { what }),
        }
    }

    /// As [`Self::require_upgraded`], of what may come to every set.
    pub(crate) async fn require_sets_upgraded(&self, what: &'static str) -> Result<()> {
        for set in self.indexes().filter(|_| !self.has_record_members()) {
            self.require_upgraded(set, what).await?;
        }
        Ok(())
    }

    /// Fails while there may be a node that would not honour `what`.
    pub fn require_all_upgraded(&self, what: &'static str) -> LocalBoxFuture<'_, Result<()>> {
        Box::pin(async move {
            match self.has_record_members() {
                true => Ok(()),
                false => self.require_upgraded(LEGACY_RECORD_SET, what).await,
            }
        })
    }

    /// Whether this core knows that no node of release 0.1.0 remains. Every set has a generation then.
    pub fn has_record_members(&self) -> bool {
        self.record_members() > Members::LEGACY || !self.removed().is_empty()
    }

    /// Whether this core knows that every node supports drive format 6.
    pub fn allows_migrations(&self) -> bool {
        self.state.allows_migrations.get()
    }

    pub fn allow_migrations(&self) {
        self.state.allows_migrations.set(true);
    }

    pub(crate) fn record_members(&self) -> Members {
        self.state.record_members.get()
    }

    /// Whether the set has a generation, or gets one shortly. After one timeout it no longer waits:
    /// an upgrade may take days, and requests would pile up.
    pub(crate) async fn await_upgrade(&self, set: SetIndex) -> bool {
        let (end, mut pause) = (self.runtime().now().plus(WAIT_MAX), PAUSES.0);
        while !self.is_upgraded(set).await {
            if self.state.upgrade_wait_timed_out.get() || self.runtime().now() >= end {
                self.state.upgrade_wait_timed_out.set(true);
                return false;
            }
            self.runtime().sleep(pause).await;
            pause = (pause * 2).min(PAUSES.1);
        }
        true
    }

    /// Whether the set has a generation, as far as this core or any drive that answers knows.
    pub(crate) async fn is_upgraded(&self, set: SetIndex) -> bool {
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

#[cfg(test)]
mod tests {
    use basalt_engine::seam::{Clock, Spawn};
    use basalt_engine::units::DriveIndex;

    use super::*;
    use crate::testing::{TestStore, WALL_START_MS};

    const SET: SetIndex = SetIndex(0);

    /// What a core is answered that asks at once, when another gives the set its generation `after` so long.
    fn asked_before(after: Duration) -> Result<()> {
        let test = TestStore::new(1, WALL_START_MS);
        let (owner, asking) = (test.store.clone(), test.other_core());
        test.runtime.spawn(async move {
            owner.runtime().sleep(after).await;
            owner.membership().begin_generations(SET).await.expect("all drives answer");
        });
        let ask = async move { asking.sets().require_upgraded(SET, "it").await };
        test.simulation.block_on(&test.runtime, ask)
    }

    #[test]
    fn a_generation_that_is_about_to_begin_is_waited_for() {
        asked_before(Duration::ZERO).unwrap();
        asked_before(WAIT_MAX - PAUSES.1).unwrap();
        assert!(matches!(asked_before(WAIT_MAX * 2), Err(Error::NotUpgraded { .. })));
    }

    #[test]
    fn an_upgrade_that_takes_longer_is_waited_for_once() {
        let test = TestStore::new(1, WALL_START_MS);
        let store = test.store.clone();
        test.simulation.block_on(&test.runtime, async move {
            assert!(!store.sets().await_upgrade(SET).await);
            let began = store.runtime().now();
            assert!(!store.sets().await_upgrade(SET).await);
            assert!(store.runtime().now().since(began) < PAUSES.0);
        });
    }

    #[test]
    fn a_core_that_never_used_a_set_learns_of_its_generation_from_any_drive() {
        let test = TestStore::new(1, WALL_START_MS);
        let idle = test.other_core();
        let test = test.upgraded();
        test.mailbox.off.borrow_mut().extend([0, 1, 3].map(DriveIndex));
        assert_eq!(idle.sets().generation(SET), 0);
        assert!(
            test.simulation
                .block_on(&test.runtime, async move { idle.sets().is_upgraded(SET).await })
        );
    }
}
