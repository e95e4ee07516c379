//! Keeps replication statistics for each target of a bucket. Senders periodically add them to a
//! bucket setting, so every node reports the same values. They are informational: a sender's latest
//! counts may be lost.

use std::collections::BTreeMap;

use basalt_engine::seam::Clock;
use basalt_store::Bucket;
use basalt_store::rules::replication::{Rules, TargetId};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::config::ReplicationConfig;
use crate::stats::{Amount, ReplicationCounts};

const SETTING: &str = "replication-figures";
/// A longer queue is reported with about this length.
const COUNTED_MAX: usize = 100_000;
const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;

/// An amount accumulated within a bounded time window.
#[derive(Clone, Copy, Default, Debug, Serialize, Deserialize)]
struct RecentAmount {
    since_ms: u64,
    amount: Amount,
}

impl RecentAmount {
    fn within(self, span_ms: u64, now_ms: u64) -> Self {
        let fresh = Self { since_ms: now_ms, amount: Amount::default() };
        if self.amount.count > 0 && now_ms < self.since_ms + span_ms { self } else { fresh }
    }
}

#[derive(Clone, Copy, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct TargetStatistics {
    sent: Amount,
    failed: Amount,
    failed_in_minute: RecentAmount,
    failed_in_hour: RecentAmount,
    pub down_since_ms: Option<u64>,
    down_before_ms: u64,
}

/// Statistics that the sender has not stored yet.
#[derive(Clone, Copy, Default, Debug)]
pub struct UnsavedStatistics {
    pub replicated: ReplicationCounts,
    pub is_down: bool,
}

impl TargetStatistics {
    pub fn down_ms(&self, now_ms: u64) -> u64 {
        self.down_before_ms + self.down_since_ms.map_or(0, |since| now_ms.saturating_sub(since))
    }

    fn add(&mut self, UnsavedStatistics { replicated, is_down }: UnsavedStatistics, now_ms: u64) {
        let ReplicationCounts { sent, failed } = replicated;
        self.sent.add(sent.count, sent.bytes);
        self.failed_in_minute = self.failed_in_minute.within(MINUTE_MS, now_ms);
        self.failed_in_hour = self.failed_in_hour.within(HOUR_MS, now_ms);
        for amount in
            [&mut self.failed, &mut self.failed_in_minute.amount, &mut self.failed_in_hour.amount]
        {
            amount.add(failed.count, failed.bytes);
        }
        match is_down {
            true => self.down_since_ms = self.down_since_ms.or(Some(now_ms)),
            false => (self.down_before_ms, self.down_since_ms) = (self.down_ms(now_ms), None),
        }
    }
}

/// Of these targets together.
fn summary<'a>(all: impl IntoIterator<Item = &'a TargetStatistics>, now_ms: u64) -> Value {
    let mut sums = [Amount::default(); 4];
    for one in all {
        let minute = one.failed_in_minute.within(MINUTE_MS, now_ms).amount;
        let hour = one.failed_in_hour.within(HOUR_MS, now_ms).amount;
        for (sum, amount) in sums.iter_mut().zip([one.sent, minute, hour, one.failed]) {
            sum.add(amount.count, amount.bytes);
        }
    }
    let [sent, minute, hour, failed] = sums;
    json!({
        "replicationCount": sent.count,
        "completedReplicationSize": sent.bytes,
        "failed": { "lastMinute": minute, "lastHour": hour, "totals": failed },
    })
}

impl ReplicationConfig {
    pub async fn figures_of(
        &self,
        bucket: &str,
    ) -> basalt_store::Result<BTreeMap<TargetId, TargetStatistics>> {
        let stored = self.store.buckets().setting(bucket, SETTING).await?;
        Ok(stored.and_then(|stored| serde_json::from_slice(&stored).ok()).unwrap_or_default())
    }

    pub async fn save_statistics(
        &self,
        bucket: &str,
        unwritten: BTreeMap<TargetId, UnsavedStatistics>,
    ) -> basalt_store::Result<()> {
        let rules =
            self.store.replication_queue().rules(&self.store.buckets().get(bucket).await?).await?;
        let targets = rules.map(|rules| rules.targets()).unwrap_or_default();
        let mut all = self.figures_of(bucket).await?;
        for (target, unwritten) in unwritten {
            all.entry(target).or_default().add(unwritten, self.store.runtime().wall().0);
        }
        all.retain(|target, _| targets.contains(target));
        let stored = serde_json::to_vec(&all).expect("numbers");
        self.store.buckets().set_setting(bucket, SETTING, Some(stored.into())).await
    }

    /// Returns the statistics in the given `version` of MinIO's JSON format.
    pub(crate) async fn replication_metrics(
        &self,
        bucket: &Bucket,
        rules: &Rules,
        version: &str,
    ) -> basalt_store::Result<String> {
        let (all, now_ms) = (self.figures_of(&bucket.name).await?, self.store.runtime().wall().0);
        let mut metrics =
            summary(rules.targets().iter().filter_map(|target| all.get(target)), now_ms);
        for rule in &rules.0 {
            metrics["Stats"][&rule.arn] = summary(all.get(&rule.target), now_ms);
        }
        let queue = json!({ "count": self.store.replication().backlog(bucket, COUNTED_MAX).await, "bytes": 0 });
        metrics["queued"] = json!({ "curr": queue });
        if version != "2" {
            return Ok(metrics.to_string());
        }
        let uptime = now_ms.saturating_sub(bucket.created_ms) / 1000;
        let nodes = [json!({ "uptime": uptime, "queueStats": metrics["queued"] })];
        Ok(json!({ "uptime": uptime, "currStats": metrics, "queueStats": { "nodes": nodes } })
            .to_string())
    }
}
