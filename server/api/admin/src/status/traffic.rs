//! The S3 request and byte counters of every node, for the console's graphs. Each node keeps a day
//! of its own, and reports them only when a graph is viewed.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use basalt_cluster::health::Overview;
use basalt_engine::seam::{Clock, Moment};
use basalt_net::node::NodeIndex;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::metrics::gather::CoreCollector;

/// The name under which peers request the current counters.
pub const REPORT: &str = "traffic";
/// The same for earlier counters. A JSON array of ages in milliseconds follows the name.
pub const HISTORY_REPORT: &str = "traffic-history:";

pub const KEPT_FOR: Duration = Duration::from_secs(24 * 3600);
/// Between two readings, however often they are requested.
const READING_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// Counts from the start of a node.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Traffic {
    pub requests: u64,
    pub failures: u64,
    pub received_bytes: u64,
    pub sent_bytes: u64,
}

impl Traffic {
    pub fn add(&mut self, other: Self) {
        self.requests += other.requests;
        self.failures += other.failures;
        self.received_bytes += other.received_bytes;
        self.sent_bytes += other.sent_bytes;
    }

    /// `None` if a counter has fallen, which means that the node has restarted.
    pub fn since(self, earlier: Self) -> Option<Self> {
        Some(Self {
            requests: self.requests.checked_sub(earlier.requests)?,
            failures: self.failures.checked_sub(earlier.failures)?,
            received_bytes: self.received_bytes.checked_sub(earlier.received_bytes)?,
            sent_bytes: self.sent_bytes.checked_sub(earlier.sent_bytes)?,
        })
    }

    /// The counters after this `share` of the time until a `later` reading.
    fn interpolate(mut self, later: Self, share: f64) -> Self {
        let increase = later.since(self).unwrap_or_default();
        let part = |count: u64| (count as f64 * share) as u64;
        self.add(Self {
            requests: part(increase.requests),
            failures: part(increase.failures),
            received_bytes: part(increase.received_bytes),
            sent_bytes: part(increase.sent_bytes),
        });
        self
    }
}

/// The readings of this node's counters, oldest first. Its cores share them through clones.
#[derive(Clone, Default)]
pub struct TrafficLog(Arc<Mutex<VecDeque<(Moment, Traffic)>>>);

impl TrafficLog {
    /// Adds a reading, unless a core does not respond.
    pub async fn read(&self, collector: &CoreCollector) {
        if let Ok(traffic) = of_node(collector).await {
            self.add(collector.runtime().now(), traffic);
        }
    }

    /// Answers a peer's [`HISTORY_REPORT`].
    pub async fn report(
        &self,
        collector: &CoreCollector,
        ages_ms: &str,
    ) -> Result<Vec<Option<Traffic>>, String> {
        let ages_ms: Vec<u64> =
            serde_json::from_str(ages_ms).map_err(|error| format!("invalid ages: {error}"))?;
        Ok(self.at_ages(collector, &ages_ms).await)
    }

    async fn at_ages(&self, collector: &CoreCollector, ages_ms: &[u64]) -> Vec<Option<Traffic>> {
        let now = collector.runtime().now();
        self.read(collector).await;
        let at = |age_ms: &u64| self.at(Moment(now.0.checked_sub(age_ms.checked_mul(1_000_000)?)?));
        ages_ms.iter().map(at).collect()
    }

    fn add(&self, now: Moment, traffic: Traffic) {
        let mut readings = self.readings();
        if readings.back().is_none_or(|(last, _)| now.since(*last) >= READING_INTERVAL_MIN) {
            readings.push_back((now, traffic));
        }
        while readings.front().is_some_and(|(first, _)| now.since(*first) > KEPT_FOR) {
            readings.pop_front();
        }
    }

    /// `None` before the first reading.
    fn at(&self, moment: Moment) -> Option<Traffic> {
        let readings = self.readings();
        let next = readings.partition_point(|(at, _)| *at <= moment);
        let (from, earlier) = readings[next.checked_sub(1)?];
        Some(readings.get(next).map_or(earlier, |(until, later)| {
            earlier.interpolate(*later, moment.since(from).div_duration_f64(until.since(from)))
        }))
    }

    fn readings(&self) -> MutexGuard<'_, VecDeque<(Moment, Traffic)>> {
        self.0.lock().expect("no core panicked here")
    }
}

pub async fn of_node(collector: &CoreCollector) -> Result<Traffic, String> {
    let counts = collector.sum().await.ok_or("not all of the node's cores responded")?;
    Ok(Traffic {
        requests: counts.apis.values().map(|api| api.requests).sum(),
        failures: counts.apis.values().map(|api| api.errors_5xx).sum(),
        received_bytes: counts.received_bytes,
        sent_bytes: counts.sent_bytes,
    })
}

/// The counters of all nodes.
#[derive(Clone)]
pub struct ClusterTraffic {
    pub overview: Overview,
    pub collector: CoreCollector,
    pub log: TrafficLog,
}

impl ClusterTraffic {
    /// By node, then by moment. The counters are unknown if the node is offline or had not started.
    pub async fn at(&self, moments: &[Moment]) -> Vec<Vec<Option<Traffic>>> {
        let (places, now) = (&self.overview.places, self.collector.runtime().now());
        // Rounded down, so that this node's first reading is not later than a sample taken after it.
        let ages_ms = Vec::from_iter(moments.iter().map(|at| now.since(*at).as_millis() as u64));
        let all = places.all_nodes().map(async |node| match node == places.this {
            true => self.log.at_ages(&self.collector, &ages_ms).await,
            false => self.of_peer(node, &ages_ms).await,
        });
        join_all(all).await
    }

    async fn of_peer(&self, node: NodeIndex, ages_ms: &[u64]) -> Vec<Option<Traffic>> {
        let (nodes, name) = (&self.overview.nodes, format!("{HISTORY_REPORT}{}", json!(ages_ms)));
        if let Ok(report) = nodes.report(node, &name).await {
            return serde_json::from_str(&report).unwrap_or_default();
        }
        // Release 0.2.0 has only its current counters.
        let mut counters = vec![None; ages_ms.len()];
        if let (Some(newest), Ok(report)) = (counters.last_mut(), nodes.report(node, REPORT).await)
        {
            *newest = serde_json::from_str(&report).ok();
        }
        counters
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_between_two_readings_are_interpolated_and_a_day_is_kept() {
        let (log, at) =
            (TrafficLog::default(), |seconds| Moment(0).plus(Duration::from_secs(seconds)));
        let add =
            |seconds, requests| log.add(at(seconds), Traffic { requests, ..Traffic::default() });
        let requests = |seconds| log.at(at(seconds)).map(|traffic| traffic.requests);
        add(10, 100);
        add(14, 140);
        assert_eq!(
            [9, 10, 13, 14, 20].map(requests),
            [None, Some(100), Some(130), Some(140), Some(140)]
        );
        add(KEPT_FOR.as_secs() + 12, 140);
        assert_eq!([13, 14].map(requests), [None, Some(140)]);
    }
}
