//! One day of in-memory samples for the console's graphs.
//!
//! A node samples only what it knows without its peers. It adds the nodes' counters to these samples
//! when a graph is viewed.
//!
//! The request and byte counters add up the increases of all nodes, and never fall. Any two samples
//! therefore give the mean rate between them, even if a node has stopped or restarted.

use std::collections::VecDeque;
use std::time::Duration;

use basalt_admin::status::traffic::{KEPT_FOR, Traffic};
use basalt_engine::seam::Moment;
use serde::Serialize;

pub const INTERVAL: Duration = Duration::from_secs(5);
const SAMPLES_MAX: usize = (KEPT_FOR.as_secs() / INTERVAL.as_secs()) as usize;
/// Of one graph.
const POINTS_MAX: usize = 240;
/// The increase of a node that was silent for longer is left out. It would appear as a false peak.
const SILENCE_MAX_MS: u64 = 30_000;
/// For this long, later views ask an unreachable node again for the counters that it missed.
const RETRY_FOR: Duration = Duration::from_secs(300);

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

#[derive(Clone, Default)]
pub struct History {
    samples: VecDeque<Sample>,
    /// The later samples, which lack the nodes' counters.
    incomplete: VecDeque<(Moment, Sample)>,
    /// The time and content of each node's last report.
    reports: Vec<Option<(u64, Traffic)>>,
    /// Since when every view has lacked a node.
    lacks_node_since: Option<Moment>,
}

impl History {
    /// Takes the used bytes of each erasure set, where known.
    pub fn add(&mut self, now: Moment, at_ms: u64, used_bytes: &[Option<u64>]) {
        if self.samples.len() + self.incomplete.len() == SAMPLES_MAX
            && self.samples.pop_front().is_none()
        {
            self.incomplete.pop_front();
        }
        let sample = Sample {
            at_ms,
            traffic: Traffic::default(),
            used_bytes: used_bytes.iter().flatten().sum(),
            missing_nodes: 0,
            missing_sets: used_bytes.iter().filter(|set| set.is_none()).count(),
        };
        self.incomplete.push_back((now, sample));
    }

    /// The moments for which the nodes' counters are needed, oldest first. Older ones are further
    /// apart, because only graphs of long spans show them.
    pub(crate) fn wanted(&self) -> Vec<Moment> {
        let ages = std::iter::successors(Some(0), |age| Some(age + (age / POINTS_MAX).max(1)));
        let indexes = ages.map_while(|age| self.incomplete.len().checked_sub(age + 1));
        let mut moments = Vec::from_iter(indexes.map(|index| self.incomplete[index].0));
        moments.reverse();
        moments
    }

    /// The samples of a graph from `from_ms` on, given each node's counters at the `moments`.
    pub(crate) fn view(
        &mut self,
        moments: &[Moment],
        nodes: &[Vec<Option<Traffic>>],
        from_ms: u64,
    ) -> Vec<Sample> {
        let Some(&now) = moments.last() else { return self.since(from_ms) };
        let lacks_node = nodes.iter().any(|node| node.iter().all(Option::is_none));
        self.lacks_node_since = lacks_node.then(|| self.lacks_node_since.unwrap_or(now).min(now));
        let is_provisional = self.lacks_node_since.is_some_and(|at| now.since(at) < RETRY_FOR);
        let history = if is_provisional { &mut self.clone() } else { self };
        history.complete(moments, nodes);
        history.since(from_ms)
    }

    /// Takes each node's counters at the `moments`, and drops the samples between them. Another
    /// viewer may have completed some of them meanwhile.
    fn complete(&mut self, moments: &[Moment], nodes: &[Vec<Option<Traffic>>]) {
        self.reports.resize(nodes.len(), None);
        for (index, moment) in moments.iter().enumerate() {
            let count = self.incomplete.partition_point(|(at, _)| at <= moment);
            let last = self.incomplete.drain(..count).next_back();
            if let Some((_, sample)) = last {
                self.push(sample, nodes.iter().map(|node| *node.get(index)?));
            }
        }
    }

    fn push(&mut self, mut sample: Sample, nodes: impl Iterator<Item = Option<Traffic>>) {
        let previous = self.samples.back();
        sample.traffic = previous.map(|last| last.traffic).unwrap_or_default();
        for (report, current) in self.reports.iter_mut().zip(nodes) {
            sample.missing_nodes += usize::from(current.is_none());
            if let Some(current) = current
                && let Some((earlier_ms, earlier)) = report.replace((sample.at_ms, current))
                && (previous.is_some_and(|last| last.at_ms == earlier_ms)
                    || sample.at_ms.saturating_sub(earlier_ms) <= SILENCE_MAX_MS)
            {
                sample.traffic.add(current.since(earlier).unwrap_or(current));
            }
        }
        self.samples.push_back(sample);
    }

    /// Evenly spaced samples for a graph, oldest first.
    fn since(&self, from_ms: u64) -> Vec<Sample> {
        let recent = self.samples.iter().rev().take_while(|sample| sample.at_ms >= from_ms);
        let mut samples = Vec::from_iter(recent.copied());
        if let [newest, .., oldest] = samples[..] {
            let step_ms = newest.at_ms.saturating_sub(oldest.at_ms) / POINTS_MAX as u64 + 1;
            samples.dedup_by_key(|sample| newest.at_ms.saturating_sub(sample.at_ms) / step_ms);
        }
        samples.reverse();
        samples
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Views a graph. `requests` has each node's counter at a number of milliseconds.
    fn view<const NODES: usize>(
        history: &mut History,
        requests: impl Fn(u64) -> [Option<u64>; NODES],
    ) -> usize {
        let moments = history.wanted();
        let traffic = |requests| Traffic { requests, ..Traffic::default() };
        let of = |node: usize| moments.iter().map(|at| requests(at.0)[node].map(traffic)).collect();
        history.complete(&moments, &Vec::from_iter((0..NODES).map(of)));
        moments.len()
    }

    fn add(history: &mut History, at_ms: u64) {
        history.add(Moment(at_ms), at_ms, &[]);
    }

    #[test]
    fn a_day_is_kept_and_thinned_out_for_a_graph() {
        let (mut history, last) = (History::default(), 2 * SAMPLES_MAX as u64);
        assert!(history.since(0).is_empty());
        for at_ms in 0..=last {
            add(&mut history, at_ms);
            view(&mut history, |_| []);
        }
        let all = history.since(0);
        assert_eq!((all.len(), all[POINTS_MAX - 1].at_ms), (POINTS_MAX, last));
        assert!(all[0].at_ms > last / 2);
        assert_eq!(history.since(last - 2).len(), 3);
    }

    #[test]
    fn a_view_during_a_short_outage_does_not_lose_the_history_of_that_node() {
        let mut history = History::default();
        (0..3).for_each(|at_ms| add(&mut history, at_ms));
        let mut requests_seen = |is_online: bool| {
            let moments = history.wanted();
            let counter = |at: &Moment| Traffic { requests: 10 * at.0, ..Traffic::default() };
            let node = moments.iter().map(|at| is_online.then(|| counter(at))).collect();
            history.view(&moments, &[node], 0).last().map(|sample| sample.traffic.requests)
        };
        assert_eq!([false, true].map(&mut requests_seen), [Some(0), Some(20)]);
    }

    #[test]
    fn the_first_viewer_sees_the_past_day_of_all_nodes() {
        let (mut history, last_ms) = (History::default(), 2 * KEPT_FOR.as_millis() as u64);
        (0..=last_ms).step_by(5000).for_each(|at_ms| add(&mut history, at_ms));
        let requests = |at_ms| [Some(at_ms), Some(2 * at_ms)];
        assert!(view(&mut history, requests) < 1500, "the reports are bounded");
        assert_eq!(view(&mut history, requests), 0, "nothing is requested twice");
        for minutes in [15, 60, 6 * 60, 24 * 60] {
            let graph = history.since(last_ms - minutes * 60_000);
            assert!((180..=POINTS_MAX).contains(&graph.len()), "{}", graph.len());
            for pair in graph.windows(2) {
                let increase = pair[1].traffic.requests - pair[0].traffic.requests;
                assert_eq!(increase, 3 * (pair[1].at_ms - pair[0].at_ms));
            }
        }
    }

    #[test]
    fn overlapping_viewers_count_nothing_twice() {
        let mut history = History::default();
        add(&mut history, 0);
        let slow = history.wanted();
        add(&mut history, 5000);
        view(&mut history, |at_ms| [Some(at_ms)]);
        add(&mut history, 10_000);
        history.complete(&slow, &[vec![Some(Traffic::default())]]);
        view(&mut history, |at_ms| [Some(at_ms)]);
        let totals = history.since(0).into_iter().map(|sample| sample.traffic.requests);
        assert_eq!(Vec::from_iter(totals), [0, 5000, 10_000]);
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
            add(&mut history, seconds * 1000);
            view(&mut history, |_| requests);
            assert_eq!(history.since(seconds * 1000)[0].traffic.requests, total, "{case}");
        }
    }
}
