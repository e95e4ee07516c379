//! Discards undecided proposals in closing or deleted buckets.
//!
//! While a bucket is closing, R voting drives of each set reject both new and recovered proposals
//! in it. The deletion's listing sees every earlier decision. Once the bucket is deleted, a
//! proposal that is not known to be decided therefore never was and never will be, and all drives
//! that hold it may discard it.

use basalt_engine::request::{Certificate, Digest, Reply, Request};
use basalt_engine::seam::Random;
use basalt_engine::units::{Ballot, DriveIndex, Key, SetIndex};
use basalt_sets::error::Result;

use super::Repair;

impl Repair {
    /// Sees to a key in which nothing can be decided because its bucket is closing or gone. A closing
    /// that its closer left is brought to its end first, and the key is settled after that.
    pub(crate) async fn settle_in_closed_bucket(&self, set: SetIndex, key: &Key) -> Result<()> {
        match self.registers().name_of_bucket(key.bucket()).await? {
            Some(name) => {
                self.buckets().finish(&name).await?;
                // Where it is open, drives may not know.
                self.registers().reopen_bucket(key).await
            }
            None => self.forget_undecided(set, key).await,
        }
    }

    /// Has every drive that answers forget what it accepted in the slot after the head.
    async fn forget_undecided(&self, set: SetIndex, key: &Key) -> Result<()> {
        let digests = self.sets().digests(set, key).await;
        let slots = || digests.values().flat_map(|digest: &Digest| &digest.slots);
        let head = slots().filter(|state| state.certified).max_by_key(|state| state.slot);
        let above = |slot| head.is_none_or(|head| slot > head.slot);
        let held = slots().filter(|state| state.accepted.is_some() && above(state.slot));
        let Some(slot) = held.map(|state| state.slot).min() else { return Ok(()) };
        let base = head.and_then(|head| {
            let (_, record) = head.accepted.as_ref()?;
            Some(Certificate { slot: head.slot, operation: record.operation() })
        });
        let rounds = slots().filter(|state| state.slot == slot).map(|state| state.promised.round);
        let round = rounds.max().unwrap_or(0) + 1;
        let ballot = Ballot { round, proposer: self.runtime().random_u64() };
        let epoch = self.sets().map(set).epoch;
        let prepare =
            |&drive| (drive, Request::Prepare { epoch, key: key.clone(), slot, ballot, base });
        let mut replies = self.sets().mailbox().send(set, digests.keys().map(prepare).collect());
        let mut promised: Vec<DriveIndex> = Vec::new();
        while let Some((drive, reply)) = replies.next().await {
            if matches!(reply, Reply::Promised { .. }) {
                promised.push(drive);
            }
        }
        let abandon = |drive| (drive, Request::Abandon { epoch, key: key.clone(), slot, ballot });
        let mut replies =
            self.sets().mailbox().send(set, promised.into_iter().map(abandon).collect());
        while replies.next().await.is_some() {}
        tracing::debug!(
            set = set.0,
            ?key,
            ?slot,
            "discarded an undecided proposal in a deleted bucket"
        );
        Ok(())
    }
}
