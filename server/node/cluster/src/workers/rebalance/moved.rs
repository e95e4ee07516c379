//! Counts the data that an erasure set has moved out since a pool was last added or decommissioned. The counts are
//! stored, so every node can report them, even after a restart. Rebalancing does not depend on
//! them.

use basalt_engine::seam::Clock;
use basalt_engine::units::SetIndex;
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
    /// Every pass recounts them.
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
    /// The bytes that the set still holds, measured together with `bytes`.
    pub left_bytes: Option<u64>,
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
        let decommission = latest_decommission(assignment);
        let (sets, began_ms) = (usize::from(store.sets().formed_count()), store.runtime().wall().0);
        let kept = decode(store.values().get(&name(set)).await?.as_deref());
        Ok(kept
            .filter(|kept| (kept.sets, kept.decommission) == (sets, decommission))
            .unwrap_or(Self { sets, decommission, began_ms, ..Self::default() }))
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
        let stays = |kept: Self| {
            kept == *self
                || (kept.sets, kept.decommission, kept.at_rest)
                    > (self.sets, self.decommission, self.at_rest)
        };
        if decode(before.bytes.as_deref()).is_some_and(stays) {
            return Ok(());
        }
        store
            .values()
            .update(before, Some(serde_json::to_vec(self).expect("numbers and text").into()))
            .await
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
