//! Counts the data that an erasure set has moved out since a pool was last added or decommissioned. The counts are
//! stored, so every node can report them, even after a restart. Rebalancing does not depend on
//! them.

use basalt_engine::seam::Clock;
use basalt_engine::units::SetIndex;
use basalt_jobs::{Jobs, PayloadMoveProgress};
use basalt_sets::placement::assignment::Assignment;
use basalt_store::{Result, Store};
use serde::{Deserialize, Serialize};

const STALLED_AFTER_MS: u64 = 60_000;
/// The same, if there is an obstacle.
const HELD_UP_AFTER_MS: u64 = 4_000;

#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct RebalanceTotals {
    /// The number of sets in the deployment. Counting restarts when it grows.
    pub sets: usize,
    /// The id of the latest decommission. Counting restarts with each.
    pub decommission: u32,
    pub began_ms: u64,
    /// The keys of moves that have ended.
    pub keys: u64,
    /// The highest count of any scan since then. A later scan misses the keys that were purged meanwhile.
    pub keys_of_open_move: u64,
    /// The bytes of payload that the set has released.
    pub bytes: u64,
    /// Keys whose metadata the latest pass could not move.
    pub failed_logs: u64,
    /// Other keys whose data the latest pass could not move, and its size as far as it is known.
    pub failed_payloads: u64,
    pub failed_bytes: u64,
    /// Versions that have moved as lost.
    pub lost: u64,
    /// The bytes that the set would release if it left, behind its keys and behind its overflow records. Like
    /// `bytes`, these are the sizes of versions: small and compressed objects take another amount of space.
    pub left_bytes: Option<u64>,
    pub overflow_bytes: u64,
    /// The part of `left_bytes` whose keys are known to have left.
    pub forwarded_bytes: u64,
    /// When keys or bytes last moved.
    pub advanced_ms: u64,
    /// What holds up some or all of the work, with its remedy.
    pub obstacle: Option<String>,
    /// The estimated remaining time of the current scan.
    pub left_ms: u64,
    /// The number of the assignment under which nothing was left to do, at `ended_ms`.
    pub at_rest: Option<u32>,
    pub ended_ms: u64,
}

impl RebalanceTotals {
    pub async fn read(store: &Store, set: SetIndex, assignment: &Assignment) -> Result<Self> {
        let (sets, decommission) =
            (usize::from(store.sets().formed_count()), latest_decommission(assignment));
        let kept = decode(store.values().get(&name(set)).await?.as_deref()).unwrap_or_default();
        Ok(match (kept.sets, kept.decommission) == (sets, decommission) {
            true => kept,
            false => kept.restarted(store, decommission),
        })
    }

    /// A new count. It takes over the bytes that are left, if this one ends during a move.
    #[must_use]
    pub(super) fn restarted(self, store: &Store, decommission: u32) -> Self {
        let (sets, began_ms) = (usize::from(store.sets().formed_count()), store.runtime().wall().0);
        let Self { left_bytes, forwarded_bytes, keys_of_open_move, .. } = self;
        let left_bytes = left_bytes.filter(|_| forwarded_bytes > 0 || keys_of_open_move > 0);
        Self { sets, decommission, began_ms, left_bytes, forwarded_bytes, ..Self::default() }
    }

    pub fn moved_keys(&self) -> u64 {
        self.keys + self.keys_of_open_move
    }

    /// Notes that the move has ended for so many of the counted `keys`.
    #[must_use]
    pub(super) fn with_ended(self, keys: u64) -> Self {
        let keys = keys.min(self.keys_of_open_move);
        Self { keys: self.keys + keys, keys_of_open_move: self.keys_of_open_move - keys, ..self }
    }

    /// `left_bytes`, or an estimate if no pass has counted them yet.
    pub async fn left_or_estimate(&self, store: &Store, set: SetIndex) -> Option<u64> {
        match self.left_bytes {
            Some(left) => Some(left),
            None if self.moved_keys() == 0 => store.rebalancer().live_bytes(set).await,
            // An earlier release has moved these keys, and only the drives' space shows their data.
            None => store.rebalancer().held_bytes(set).await,
        }
    }

    /// Corrects the bytes after a complete `pass`, when the keys on the set have `live_bytes`. Forwarded bytes
    /// that the pass has not found were released by another node, or just before a crash.
    #[must_use]
    pub(super) fn recounted(self, pass: &PayloadMoveProgress, live_bytes: u64) -> Self {
        let remaining = pass.kept_bytes + pass.failed_bytes;
        Self {
            bytes: self.bytes
                + self.forwarded_bytes.saturating_sub(remaining + pass.overflow_bytes),
            left_bytes: Some(live_bytes + remaining),
            forwarded_bytes: remaining,
            ..self
        }
    }

    /// Whether nothing moves, so that no time can be estimated. One copy may take a while.
    pub fn is_stalled(&self, now_ms: u64) -> bool {
        let idle_ms = now_ms.saturating_sub(self.advanced_ms.max(self.began_ms));
        idle_ms >= if self.obstacle.is_some() { HELD_UP_AFTER_MS } else { STALLED_AFTER_MS }
    }

    /// Stores the counts, unless another node has stored more progress: that node may never write
    /// again.
    pub async fn write(&self, store: &Store, set: SetIndex) -> Result<()> {
        let before = store.values().get_for_update(&name(set)).await?;
        let kept = decode(before.bytes.as_deref()).unwrap_or_default();
        if let Some(next) = self.replacing(&kept) {
            let next = serde_json::to_vec(&next).expect("numbers and text");
            store.values().update(before, Some(next.into())).await?;
        }
        Ok(())
    }

    /// What to store in place of `kept`, if anything. The count of keys never falls.
    fn replacing(&self, kept: &Self) -> Option<Self> {
        let stage = |it: &Self| (it.sets, it.decommission, it.at_rest);
        let mut next = self.clone();
        if (kept.sets, kept.decommission) == (self.sets, self.decommission) {
            next.keys_of_open_move += kept.moved_keys().saturating_sub(self.moved_keys());
        }
        (next != *kept && stage(kept) <= stage(self)).then_some(next)
    }
}

pub(super) fn latest_decommission(assignment: &Assignment) -> u32 {
    assignment.decommissions().last().map_or(0, |last| last.id)
}

fn name(set: SetIndex) -> String {
    format!("moved/{}", set.0)
}

fn decode(value: Option<&[u8]>) -> Option<RebalanceTotals> {
    serde_json::from_slice(value?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_bytes_count_as_moved_only_if_their_keys_had_left() {
        let pass = PayloadMoveProgress { kept_bytes: 10, ..Default::default() };
        let (left_bytes, forwarded_bytes) = (Some(500), 50);
        let totals = RebalanceTotals { left_bytes, forwarded_bytes, ..Default::default() };
        // Clients have deleted 250 of the other bytes.
        let totals = totals.recounted(&pass, 200);
        assert_eq!((totals.bytes, totals.left_bytes), (40, Some(210)));
    }
}
