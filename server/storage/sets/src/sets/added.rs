//! The erasure sets of a pool that is added while this core runs. They are *pending* at first: the core
//! can reach their drives, but leaves the sets out of listings and all other work.
//!
//! Invariant: nothing is stored on an added set before [`ErasureSets::record_count`] has succeeded. A node
//! that does not list the set then finds no quorum. A core for which the set is still pending learns of it
//! from the assignment or the membership of the cluster records, before it could miss anything there.

use basalt_engine::request::{Reply, Request};
use basalt_engine::seam::Clock;
use basalt_engine::units::SetIndex;
use futures_util::future::{LocalBoxFuture, try_join_all};

use super::ErasureSets;
use super::query::STEP_DEADLINE;
use crate::error::{Error, Result};

impl ErasureSets {
    /// The number of sets before the pending ones. It includes removed sets.
    pub fn formed_count(&self) -> u16 {
        self.state.formed_count.get()
    }

    pub fn has_pending(&self) -> bool {
        self.formed_count() < self.count()
    }

    /// Whether the set is neither removed nor pending.
    pub fn is_in_use(&self, set: SetIndex) -> bool {
        set.0 < self.formed_count() && !self.removed().contains(set)
    }

    /// Makes the last `sets` pending. It must precede the core's first request.
    pub fn start_with_pending(&self, sets: u16) {
        self.state.formed_count.set(self.count() - sets);
    }

    /// Ends the pending state if the deployment has more than the formed sets.
    pub fn learn_set_count(&self, sets: usize) {
        if sets > self.formed_count().into() {
            self.state.formed_count.set(self.count());
        }
    }

    /// Makes a write quorum of every set record the number of sets. The nodes of those drives serve no
    /// node that lists fewer.
    pub fn record_count(&self) -> LocalBoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let formed = self.formed_count();
            if self.state.recorded_count.get() < formed {
                let (founded, added): (Vec<_>, Vec<_>) =
                    self.indexes().partition(|set| set.0 < self.state.founded_sets);
                try_join_all(founded.iter().map(|set| self.record_count_on(*set, formed))).await?;
                // In turn, because the request tells an added set that the earlier ones know it.
                for set in added {
                    self.record_count_on(set, formed).await?;
                }
                self.state.recorded_count.update(|known| known.max(formed));
            }
            Ok(())
        })
    }

    async fn record_count_on(&self, set: SetIndex, formed: u16) -> Result<()> {
        let drives = self.occupied(set).iter();
        let requests =
            drives.map(|drive| (drive, Request::RecordSetCount { formed, last_pool: 0 })).collect();
        let mut replies = self.mailbox().send(set, requests);
        let deadline = self.runtime().now().plus(STEP_DEADLINE);
        let mut short_by = self.quorums(set).accept as u32;
        while short_by > 0 {
            match self.next_before(&mut replies, deadline).await {
                // A node of an earlier release replies with the drive's status.
                Some((_, Reply::Done | Reply::Status(_))) => short_by -= 1,
                Some(_) => {}
                None => {
                    return Err(Error::Unavailable {
                        set,
                        action: "record an added pool",
                        short_by,
                    });
                }
            }
        }
        Ok(())
    }
}
