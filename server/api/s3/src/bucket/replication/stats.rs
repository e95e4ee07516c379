//! Stores replication statistics and reports them in MinIO's format. Each set's sender stores its
//! own on that set, so every node reports the same sums. They are informational: a sender's latest
//! counts may be lost, and an unreadable set is left out.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_engine::seam::Clock;
use basalt_engine::units::SetIndex;
use basalt_jobs::Jobs;
use basalt_sets::rules::replication::{Rules, TargetId};
use basalt_store::{Bucket, Result};
use futures_util::future::join_all;
use serde_json::{Value, json};

use super::config::ReplicationConfig;
use crate::stats::replication::{Gauge, Sample, TargetStatistics};

/// The bucket setting in which release 0.1.0 keeps the statistics of all sets.
const LEGACY_SETTING: &str = "replication-figures";

fn summary(statistics: &TargetStatistics) -> Value {
    json!({
        "replicationCount": statistics.sent.count,
        "completedReplicationSize": statistics.sent.bytes,
        "failed": {
            "lastMinute": statistics.failed_in_minute.amount,
            "lastHour": statistics.failed_in_hour.amount,
            "totals": statistics.failed,
        },
    })
}

fn rates(statistics: &TargetStatistics) -> Value {
    let rate = |rate: Gauge| json!({ "currRate": rate.current, "avgRate": rate.mean(), "peakRate": rate.max });
    json!({
        "Total": rate(statistics.bytes_per_second),
        "Small": rate(statistics.small_bytes_per_second),
        "Large": rate(statistics.large_bytes_per_second),
    })
}

impl ReplicationConfig {
    async fn statistics_on(
        &self,
        set: SetIndex,
        bucket: &Bucket,
        target: TargetId,
    ) -> Result<Option<TargetStatistics>> {
        let stored = self.store.replication().statistics(set, bucket, target).await?;
        Ok(stored.and_then(|stored| serde_json::from_slice(&stored).ok()))
    }

    /// A target's statistics on each readable set that has any.
    pub async fn statistics_by_set(
        &self,
        bucket: &Bucket,
        target: TargetId,
    ) -> Vec<(SetIndex, TargetStatistics)> {
        let read = async |set| {
            let statistics = self.statistics_on(set, bucket, target).await.ok()??;
            Some((set, statistics.at(self.store.runtime().wall().0)))
        };
        join_all(self.store.sets().indexes().map(read)).await.into_iter().flatten().collect()
    }

    /// A target's statistics for the whole deployment.
    pub async fn statistics(&self, bucket: &Bucket, target: TargetId) -> Result<TargetStatistics> {
        let legacy = self.store.buckets().setting(&bucket.name, LEGACY_SETTING).await?;
        let mut legacy: BTreeMap<TargetId, TargetStatistics> =
            legacy.and_then(|stored| serde_json::from_slice(&stored).ok()).unwrap_or_default();
        let mut sum = legacy.remove(&target).unwrap_or_default().at(self.store.runtime().wall().0);
        for (_, statistics) in self.statistics_by_set(bucket, target).await {
            sum.add(&statistics);
        }
        for stored in
            self.store.replication().inherited_statistics(bucket, &target.to_string()).await
        {
            if let Ok(statistics) = serde_json::from_slice::<TargetStatistics>(&stored) {
                sum.add(&statistics.at(self.store.runtime().wall().0));
            }
        }
        Ok(sum)
    }

    pub async fn save_sample(
        &self,
        (set, bucket, target): (SetIndex, &Bucket, TargetId),
        sample: &Sample,
        period: Duration,
    ) -> Result<()> {
        let mut statistics = self.statistics_on(set, bucket, target).await?.unwrap_or_default();
        statistics.record(sample, period, self.store.runtime().wall().0);
        let stored = serde_json::to_vec(&statistics).expect("numbers and text");
        self.store.replication().set_statistics(set, bucket, target, stored.into()).await
    }

    /// Returns the statistics in the given `version` of MinIO's JSON format.
    pub(crate) async fn replication_metrics(
        &self,
        bucket: &Bucket,
        rules: &Rules,
        version: &str,
    ) -> Result<String> {
        let (mut total, mut targets, mut target_rates) =
            (TargetStatistics::default(), json!({}), json!({}));
        let arns: BTreeMap<_, _> = rules.0.iter().map(|rule| (rule.target, &rule.arn)).collect();
        for (id, arn) in arns {
            let statistics = self.statistics(bucket, id).await?;
            total.add_target(&statistics);
            target_rates[arn] = rates(&statistics);
            targets[arn] = summary(&statistics);
            targets[arn]["currentBandwidth"] = statistics.bytes_per_second.current.into();
            if let Some(limit) =
                self.target(bucket, id).await.ok().and_then(|target| target.bandwidth)
            {
                // Despite its name, clients read this field as bytes per second.
                targets[arn]["limitInBits"] = limit.into();
            }
        }
        let sets: Vec<_> = self.store.sets().indexes().collect();
        let (count, bytes) = self.store.replication().backlog(bucket, &sets).await;
        let TargetStatistics { queued_count, queued_bytes, workers, .. } = total;
        let mut metrics = summary(&total);
        metrics["Stats"] = targets;
        let received = self.store.replication().received(bucket).await;
        metrics["replicaCount"] = received.0.into();
        metrics["replicaSize"] = received.1.into();
        metrics["queued"] = json!({
            "curr": { "count": count, "bytes": bytes },
            "avg": { "count": queued_count.mean(), "bytes": queued_bytes.mean() },
            "peak": { "count": queued_count.max.max(count), "bytes": queued_bytes.max.max(bytes) },
        });
        if version != "2" {
            return Ok(metrics.to_string());
        }
        let uptime = self.store.runtime().wall().0.saturating_sub(bucket.created_ms) / 1000;
        let nodes = [json!({
            "nodeName": "all nodes",
            "uptime": uptime,
            "queueStats": metrics["queued"],
            "activeWorkers": { "curr": workers.current, "avg": workers.mean(), "max": workers.max },
            "transferSummary": rates(&total),
            "tgtTransferStats": target_rates,
        })];
        Ok(json!({ "uptime": uptime, "currStats": metrics, "queueStats": { "nodes": nodes } })
            .to_string())
    }
}
