//! The results of a run. These types define the JSON output, and [`text`] formats them as tables.

#[cfg(test)]
pub(crate) mod example;
mod text;

use serde::Serialize;

use crate::cluster::Layout;
use crate::limit::Limit;
use crate::load::Latencies;
use crate::pattern::{Pass, Pattern};
use crate::probe::drive::Speed;
use crate::probe::network::Link;
use crate::probe::{Outcome, Outcomes};

#[derive(Default, Serialize, Debug)]
#[serde(rename_all = "camelCase")]
pub struct Report {
    /// `None` if the probes are not available.
    pub(crate) cluster: Option<Layout>,
    pub(crate) connections: usize,
    /// By node, then by path.
    pub(crate) drives: Outcomes<Outcomes<Speed>>,
    /// By receiver, then by sender.
    pub(crate) node_network: Outcomes<Outcomes<Link>>,
    pub(crate) client_network: Outcomes<Link>,
    pub(crate) workloads: Vec<Workload>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) patterns: Vec<MeasuredPass>,
    pub(crate) notes: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Debug)]
#[serde(rename_all = "UPPERCASE")]
pub(crate) enum Method {
    Put,
    Get,
}

impl Method {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Put => "PUT",
            Self::Get => "GET",
        }
    }
}

#[derive(Serialize, Debug)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Workload {
    pub(crate) method: Method,
    pub(crate) object_bytes: u64,
    pub(crate) requests: u64,
    /// Responses with status 503. A request's latency includes its retries.
    pub(crate) retries: u64,
    pub(crate) seconds: f64,
    pub(crate) requests_per_second: f64,
    pub(crate) bytes_per_second: f64,
    pub(crate) latency_ms: Latency,
    /// The sum over all nodes, if all reported it.
    pub(crate) server_cpu_seconds: Option<f64>,
    /// The most used resource comes first.
    pub(crate) limits: Vec<Limit>,
}

/// One pass of an access pattern. Its workload counts operations as requests, and their size as
/// that of an object.
#[derive(Serialize, Debug)]
pub(crate) struct MeasuredPass {
    pub(crate) pattern: Pattern,
    /// In the data set.
    pub(crate) objects: u64,
    #[serde(flatten)]
    pub(crate) pass: Pass,
    #[serde(flatten)]
    pub(crate) workload: Workload,
}

#[derive(Serialize, Debug)]
pub(crate) struct Latency {
    p50: f64,
    p90: f64,
    p99: f64,
    p999: f64,
    max: f64,
}

impl Latency {
    pub(crate) fn of(latencies: &Latencies) -> Self {
        let ms = |share| latencies.percentile_us(share) / 1e3;
        Self { p50: ms(0.5), p90: ms(0.9), p99: ms(0.99), p999: ms(0.999), max: ms(1.0) }
    }
}

impl Report {
    pub fn json(&self) -> String {
        serde_json::to_string(self).expect("all map keys are strings")
    }

    pub fn is_empty(&self) -> bool {
        self.drives.is_empty()
            && self.client_network.is_empty()
            && self.workloads.is_empty()
            && self.patterns.is_empty()
    }

    pub(crate) fn has_all_probes(&self, probed_network: bool) -> bool {
        let mut speeds = results(&self.drives).flat_map(|(_, drives)| results(drives));
        !self.drives.is_empty()
            && probed_network
            && self.errors().is_empty()
            && speeds.all(|(_, speed)| speed.write_bytes_per_second.is_some())
    }

    /// One line for each node, drive or link that could not be measured.
    pub fn errors(&self) -> Vec<String> {
        let mut lines = errors("drives of", &self.drives);
        for (node, drives) in results(&self.drives) {
            lines.extend(errors(&format!("{node}, drive"), drives));
        }
        lines.extend(errors("network of", &self.node_network));
        for (node, links) in results(&self.node_network) {
            lines.extend(errors(&format!("network to {node} from"), links));
        }
        lines.extend(errors("network to this client from", &self.client_network));
        lines
    }
}

fn results<T>(outcomes: &Outcomes<T>) -> impl Iterator<Item = (&str, &T)> {
    outcomes.iter().filter_map(|(name, outcome)| Some((name.as_str(), outcome.result()?)))
}

fn errors<T>(subject: &str, outcomes: &Outcomes<T>) -> Vec<String> {
    let lines = outcomes.iter().filter_map(|(name, outcome)| match outcome {
        Outcome::Result(_) => None,
        Outcome::Error(error) => Some(format!("{subject} {name}: {error}")),
    });
    lines.collect()
}
