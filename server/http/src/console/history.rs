//! One day of in-memory samples for the console's graphs.
//!
//! The request and byte counters add up the increases of all nodes, and never fall. Any two samples
//! therefore give the mean rate between them, even if a node has stopped or restarted.

use std::collections::VecDeque;
use std::time::Duration;

use basalt_admin::status::traffic::Traffic;
use serde::Serialize;

pub const INTERVAL: Duration = Duration::from_secs(5);
const SAMPLES_MAX: usize = 24 * 3600 / INTERVAL.as_secs() as usize;
/// Of one graph.
const POINTS_MAX: usize = 240;
/// The increase of a node that was silent for longer is left out. It would appear as a false peak.
const SILENCE_MAX_MS: u64 = 30_000;

#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Sample {
    at_ms: u64,
    #[serde(flatten)]
    traffic: Traffic,
    used_bytes: u64,
    /// The nodes and erasure sets that these figures lack.
    missing_nodes: usize,
    missing_sets: usize,
}

#[derive(Default)]
pub struct History {
    samples: VecDeque<Sample>,
    /// The time and content of each node's last report.
    reports: Vec<Option<(u64, Traffic)>>,
}

impl History {
    /// Takes the counters of each node and the used bytes of each erasure set, where known.
    pub fn add(&mut self, at_ms: u64, nodes: &[Option<Traffic>], used_bytes: &[Option<u64>]) {
        let mut traffic = self.samples.back().map(|last| last.traffic).unwrap_or_default();
        self.reports.resize(nodes.len(), None);
        for (report, current) in self.reports.iter_mut().zip(nodes) {
            if let Some(current) = *current
                && let Some((earlier_ms, earlier)) = report.replace((at_ms, current))
                && at_ms.saturating_sub(earlier_ms) <= SILENCE_MAX_MS
            {
                traffic.add(current.since(earlier).unwrap_or(current));
            }
        }
        if self.samples.len() == SAMPLES_MAX {
            self.samples.pop_front();
        }
        self.samples.push_back(Sample {
            at_ms,
            traffic,
            used_bytes: used_bytes.iter().flatten().sum(),
            missing_nodes: nodes.iter().filter(|node| node.is_none()).count(),
            missing_sets: used_bytes.iter().filter(|set| set.is_none()).count(),
        });
    }

    /// Evenly spaced samples for a graph, oldest first.
    pub(crate) fn since(&self, from_ms: u64) -> Vec<Sample> {
        let recent = || self.samples.iter().rev().take_while(|sample| sample.at_ms >= from_ms);
        let step = recent().count().div_ceil(POINTS_MAX).max(1);
        let mut samples: Vec<Sample> = recent().step_by(step).copied().collect();
        samples.reverse();
        samples
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_day_is_kept_and_thinned_out_for_a_graph() {
        let (mut history, last) = (History::default(), 2 * SAMPLES_MAX as u64);
        assert!(history.since(0).is_empty());
        (0..=last).for_each(|at_ms| history.add(at_ms, &[], &[]));
        let all = history.since(0);
        assert_eq!((all.len(), all[POINTS_MAX - 1].at_ms), (POINTS_MAX, last));
        assert!(all[0].at_ms > last / 2);
        assert_eq!(history.since(last - 2).len(), 3);
    }

    #[test]
    fn a_node_that_leaves_or_restarts_causes_no_dip_and_no_peak() {
        let mut history = History::default();
        for (seconds, requests, total, case) in [
            (0, [Some(0), Some(900)], 0, "the peer started earlier"),
            (5, [Some(10), Some(920)], 30, "both count"),
            (10, [Some(20), None], 40, "the peer is offline"),
            (15, [Some(20), Some(3)], 43, "the peer has restarted"),
            (40, [Some(20), None], 43, "the peer is cut off"),
            (60, [Some(21), Some(5000)], 44, "the peer returns after a long time"),
        ] {
            let traffic = |requests| Traffic { requests, ..Traffic::default() };
            history.add(seconds * 1000, &requests.map(|node| node.map(traffic)), &[]);
            assert_eq!(history.since(seconds * 1000)[0].traffic.requests, total, "{case}");
        }
    }
}
