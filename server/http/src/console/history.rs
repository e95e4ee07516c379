//! One day of in-memory samples for the console's graphs. Request and byte counters are cumulative
//! since the node started, so any two samples give the mean rate between them, and samples can be
//! skipped.

use std::collections::VecDeque;
use std::time::Duration;

use serde::Serialize;

pub const INTERVAL: Duration = Duration::from_secs(5);
const SAMPLES_MAX: usize = 24 * 3600 / INTERVAL.as_secs() as usize;
/// Of one graph.
const POINTS_MAX: usize = 240;

/// This node's request counters and the capacity of all online drives.
#[derive(Clone, Copy, Default, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Sample {
    pub at_ms: u64,
    pub requests: u64,
    pub failures: u64,
    pub received_bytes: u64,
    pub sent_bytes: u64,
    pub used_bytes: u64,
}

#[derive(Default)]
pub struct History(VecDeque<Sample>);

impl History {
    pub fn add(&mut self, sample: Sample) {
        if self.0.len() == SAMPLES_MAX {
            self.0.pop_front();
        }
        self.0.push_back(sample);
    }

    /// Evenly spaced samples for a graph, oldest first.
    pub(crate) fn since(&self, from_ms: u64) -> Vec<Sample> {
        let recent = || self.0.iter().rev().take_while(|sample| sample.at_ms >= from_ms);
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
        (0..=last).for_each(|at_ms| history.add(Sample { at_ms, ..Sample::default() }));
        let all = history.since(0);
        assert_eq!((all.len(), all[POINTS_MAX - 1].at_ms), (POINTS_MAX, last));
        assert!(all[0].at_ms > last / 2);
        assert_eq!(history.since(last - 2).len(), 3);
    }
}
