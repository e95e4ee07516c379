//! Adds up the buckets' replication statistics for `mc admin replicate status`.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_encoding::date;
use basalt_engine::seam::Clock;
use basalt_iam::identity::Address;
use basalt_jobs::Jobs;
use basalt_s3::stats::Amount;
use basalt_s3::stats::replication::TargetStatistics;
use basalt_store::{Bucket, Error};
use futures_util::future::join_all;
use serde_json::{Map, Value, json};

use super::SiteGroup;

/// The statistics of all buckets.
#[derive(Default)]
struct Totals<'a> {
    /// By site ID.
    peers: BTreeMap<&'a str, TargetStatistics>,
    all: TargetStatistics,
    queued: Amount,
}

impl SiteGroup<'_> {
    async fn statistics(&self, bucket: &Bucket, peer: &Address) -> Result<TargetStatistics, Error> {
        let read = async {
            match self.server.site_target(bucket, &peer.deployment).await? {
                Some(target) => self.server.replication.statistics(bucket, target).await,
                None => Ok(TargetStatistics::default()),
            }
        };
        match read.await {
            Err(Error::NoSuchBucket) => Ok(TargetStatistics::default()),
            statistics => statistics,
        }
    }

    /// What this site has sent to a peer, which the peer reports as received.
    pub(super) async fn sent_to(&self, peer: &Address) -> Result<Amount, Error> {
        let mut total = TargetStatistics::default();
        for bucket in self.server.store.buckets().list().await? {
            total.add(&self.statistics(&bucket, peer).await?);
        }
        Ok(total.sent)
    }

    async fn totals(&self, buckets: &[Bucket]) -> Result<Totals<'_>, Error> {
        let (store, mut totals) = (&self.server.store, Totals::default());
        let sets: Vec<_> = store.sets().indexes().collect();
        for bucket in buckets {
            let mut of_bucket = TargetStatistics::default();
            for (ticket, site) in &self.others {
                let statistics = self.statistics(bucket, &site.address).await?;
                of_bucket.add_target(&statistics);
                totals.peers.entry(ticket).or_default().add(&statistics);
            }
            totals.all.add(&of_bucket);
            let (count, bytes) = store.replication().backlog(bucket, &sets).await;
            totals.queued.add(count, bytes);
        }
        Ok(totals)
    }

    /// The `Metrics` member of the status. `online` says for each peer whether it has just responded.
    pub(super) async fn metrics(&self, online: &[bool]) -> Result<Value, Error> {
        let buckets = self.server.store.buckets().list().await?;
        let Totals { mut peers, all, queued } = self.totals(&buckets).await?;
        let now_ms = self.server.store.runtime().wall().0;
        let (mut links, mut requests) = (Map::new(), Vec::new());
        for ((ticket, site), is_online) in self.others.iter().zip(online) {
            let statistics = peers.remove(ticket.as_str()).unwrap_or_default();
            let link = describe_link(&site.address, &statistics, *is_online, now_ms);
            links.insert(site.address.deployment.clone(), link);
            requests.extend(is_online.then(|| self.received_from(site)));
        }
        let mut received = Amount::default();
        for amount in join_all(requests).await.into_iter().flatten() {
            received.add(amount.count, amount.bytes);
        }
        // The statistics are as old as their buckets.
        let since_ms = buckets.iter().map(|bucket| bucket.created_ms).min().unwrap_or(now_ms);
        let TargetStatistics { workers, queued_count, queued_bytes, .. } = all;
        Ok(json!({
            "replMetrics": links,
            "uptime": now_ms.saturating_sub(since_ms) / 1000,
            "replicaCount": received.count,
            "replicaSize": received.bytes,
            "activeWorkers": { "curr": workers.current, "avg": workers.mean(), "max": workers.max },
            "queued": {
                "curr": queued,
                "avg": { "count": queued_count.mean(), "bytes": queued_bytes.mean() },
                "max": {
                    "count": queued_count.max.max(queued.count),
                    "bytes": queued_bytes.max.max(queued.bytes),
                },
            },
            "errors": {
                "last1m": all.failed_in_minute.amount.count,
                "last1hr": all.failed_in_hour.amount.count,
                "total": all.failed.count,
            },
        }))
    }
}

fn describe_link(
    peer: &Address,
    statistics: &TargetStatistics,
    is_online: bool,
    now_ms: u64,
) -> Value {
    let (rate, latency) = (statistics.bytes_per_second, statistics.latency_us);
    let nanos = |micros| Duration::from_micros(micros).as_nanos();
    let last_online_ms = if is_online { Some(now_ms) } else { statistics.down_since_ms };
    json!({
        "deploymentID": peer.deployment,
        "endpoint": peer.endpoint,
        "isOnline": is_online,
        "lastOnline": last_online_ms.map(date::precise),
        "totalDowntime": Duration::from_millis(statistics.down_ms(now_ms)).as_nanos(),
        "replicatedCount": statistics.sent.count,
        "replicatedSize": statistics.sent.bytes,
        "latency": {
            "curr": nanos(latency.current),
            "avg": nanos(latency.mean()),
            "max": nanos(latency.max),
        },
        "transferSummary": {
            "Total": { "currRate": rate.current, "avgRate": rate.mean(), "peakRate": rate.max },
        },
        "failed": {
            "lastMinute": statistics.failed_in_minute.amount,
            "lastHour": statistics.failed_in_hour.amount,
            "totals": statistics.failed,
        },
    })
}
