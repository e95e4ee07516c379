//! Builds the response to `mc admin rebalance status`: how much each pool has moved out since the
//! last pool was added.
//!
//! A pool is reported as completed only when no move is running or due, and each of its erasure
//! sets has verified under the current assignment that it holds no data of other sets.

use std::collections::BTreeSet;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use basalt_admin_types::pools::{PoolRebalance, RebalanceProgress, RebalanceStatus};
use basalt_cluster::health::{DriveState, SetState};
use basalt_cluster::layout::DeploymentInventory;
use basalt_cluster::workers::rebalance::moved::RebalanceTotals;
use basalt_engine::seam::Clock;
use basalt_engine::subset::DriveSet;
use basalt_engine::units::SetIndex;
use basalt_sets::placement::assignment::Assignment;
use basalt_sets::placement::assignment::control::Phase;
use basalt_store::{Result, Store};
use futures_util::future::try_join_all;

use super::drives::used_bytes;
use super::pools::sum_without_parity;
use super::usage::NEVER;

/// A hung drive must not delay the status, or a cancellation that reads it.
const ESTIMATE_TIMEOUT: Duration = Duration::from_millis(500);
const NANOS_PER_MS: u64 = 1_000_000;
const OBSTACLES_NAMED: usize = 4;
const OFFLINE_DRIVES_NAMED: usize = 8;

pub(crate) struct RebalanceInputs {
    pub(super) assignment: Rc<Assignment>,
    /// By set.
    pub(super) moved: Vec<RebalanceTotals>,
    /// The number of sets without those of a pending pool.
    formed: usize,
    now_ms: u64,
}

impl RebalanceInputs {
    pub(crate) async fn read(store: &Store) -> Result<Self> {
        let assignment = store.registers().current_assignment().await?;
        let read = async |set| {
            let mut totals = RebalanceTotals::read(store, set, &assignment).await?;
            if assignment.decommission_of(set).is_some_and(|it| it.phase == Phase::Draining) {
                totals.left_bytes = store
                    .runtime()
                    .timeout(ESTIMATE_TIMEOUT, totals.left_or_estimate(store, set))
                    .await
                    .flatten();
            }
            Result::Ok(totals)
        };
        let moved = try_join_all((0..store.sets().count()).map(SetIndex).map(&read)).await?;
        let formed = usize::from(store.sets().formed_count());
        Ok(Self { assignment, moved, formed, now_ms: store.runtime().wall().0 })
    }

    pub(crate) fn message(
        &self,
        places: &DeploymentInventory,
        sets: &[SetState],
    ) -> RebalanceStatus {
        let pools = places.pools.iter().enumerate().map(|(id, pool)| {
            let only_receives =
                pool.first_set + pool.sets >= self.formed && !self.assignment.has_decommissions();
            let mut entry = match only_receives
                || self.assignment.is_closed(SetIndex(pool.set_numbers().start))
            {
                true => PoolRebalance { status: "None".to_owned(), ..PoolRebalance::default() },
                false => self.of_sources(&self.moved[pool.first_set..][..pool.sets]),
            };
            let all = sum_without_parity(places, sets, id, |drive| drive.capacity_bytes).max(1);
            if entry.status == "Started" {
                let (is_stalled, obstacle) = self.obstacle(&pool.set_numbers(), (places, sets));
                (entry.stalled, entry.obstacle) = (Some(is_stalled), obstacle);
                if is_stalled {
                    entry.progress.get_or_insert_default().eta = 0;
                }
            }
            let used = sum_without_parity(places, sets, id, used_bytes) as f64 / all as f64;
            PoolRebalance { id, used, ..entry }
        });
        let id = format!("to-pool-{}", places.pools.len() - 1);
        RebalanceStatus { id, pools: pools.collect(), stopped_at: NEVER.to_owned() }
    }

    /// Whether the move from the `sources` is stalled, and what blocks it.
    pub(super) fn obstacle(
        &self,
        sources: &Range<u16>,
        (places, sets): (&DeploymentInventory, &[SetState]),
    ) -> (bool, Option<String>) {
        let sources = &self.moved[sources.start.into()..sources.end.into()];
        let is_stalled = sources.iter().all(|set| set.is_stalled(self.now_ms));
        // A cancelled reshape waits for the other pool.
        let obstacles =
            BTreeSet::from_iter(self.moved.iter().filter_map(|set| set.obstacle.as_deref()));
        let obstacles = Vec::from_iter(obstacles.into_iter().take(OBSTACLES_NAMED));
        let mut obstacle = (!obstacles.is_empty()).then(|| obstacles.join(". Also, "));
        let offline = sets.iter().flat_map(|set| {
            let all = DriveSet::all(set.quorums.drives).iter();
            let offline = all.filter(|drive| set.drive_state(*drive) == DriveState::Offline);
            offline.map(|drive| places.drive(set.set, drive).name.as_str())
        });
        let offline = Vec::from_iter(offline.take(OFFLINE_DRIVES_NAMED)).join(", ");
        if !offline.is_empty() && (is_stalled || obstacle.is_some()) {
            let cause = obstacle
                .as_deref()
                .unwrap_or("drives are offline; bring them back or replace them");
            obstacle = Some(format!("{cause}. Offline: {offline}"));
        }
        (is_stalled, obstacle)
    }

    fn of_sources(&self, sets: &[RebalanceTotals]) -> PoolRebalance {
        let assignment = &self.assignment;
        let is_completed = assignment.sets() == self.formed
            && !assignment.has_moves_left()
            && sets.iter().all(|set| set.at_rest == Some(assignment.number));
        let each = |figure: fn(&RebalanceTotals) -> u64| sets.iter().map(figure);
        let began_ms = each(|set| set.began_ms).min().unwrap_or(self.now_ms);
        let ended_ms = each(|set| set.ended_ms).max().filter(|_| is_completed);
        let left_ms = each(|set| set.left_ms).max().unwrap_or(0);
        let keys: u64 = each(RebalanceTotals::moved_keys).sum();
        let status = match is_completed {
            _ if assignment.is_paused() => "Stopped",
            true => "Completed",
            false => "Started",
        };
        PoolRebalance {
            status: status.to_owned(),
            versions_lost: Some(each(|set| set.lost).sum()),
            progress: Some(RebalanceProgress {
                objects: keys,
                versions: keys,
                bytes: each(|set| set.bytes).sum(),
                elapsed: ended_ms.unwrap_or(self.now_ms).saturating_sub(began_ms) * NANOS_PER_MS,
                // Clients parse this as a signed integer.
                eta: left_ms.saturating_mul(NANOS_PER_MS).min(i64::MAX as u64),
            }),
            ..PoolRebalance::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use basalt_cluster::layout::testing::places;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_pool_has_completed_when_its_keys_and_their_payload_have_moved() {
        let status_of = |assignment: &Assignment, at_rest| {
            let moved = RebalanceTotals {
                at_rest: Some(at_rest),
                ended_ms: 5,
                ..RebalanceTotals::default()
            };
            let about = RebalanceInputs {
                formed: 3,
                assignment: Rc::new(assignment.clone()),
                moved: vec![moved; 3],
                now_ms: 9,
            };
            let pools = &json!(about.message(&places(2), &[]))["pools"];
            assert_eq!(pools[1]["status"], "None");
            json!([pools[0]["status"], pools[0]["progress"]["elapsed"]])
        };
        let started = json!(["Started", 9_000_000]);
        let mut assignment = Assignment::founded(1);
        assert_eq!(status_of(&assignment, 0), started, "the new sets have not entered");
        assignment = assignment.entered(&[1, 1, 1]);
        while let Some(begun) = assignment.begun() {
            assert_eq!(status_of(&assignment, assignment.number), started, "a move is due");
            assert_eq!(status_of(&begun, begun.number), started, "keys move");
            let to = begun.moves()[0].to;
            assignment = begun.opened(to).ended(to);
        }
        assert_eq!(status_of(&assignment, assignment.number - 1), started, "payload follows");
        assert_eq!(status_of(&assignment, assignment.number), json!(["Completed", 5_000_000]));
    }
}
