//! Computes the share of each resource that a workload used. The largest share is its limit.
//!
//! CPU shares are measured. Drive and network shares compare the least I/O that the workload needs
//! with the probes' results. A resource with an incomplete probe is left out.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;

use crate::cluster::Layout;
use crate::probe::cpu::Sample;
use crate::probe::drive::Speed;
use crate::probe::{Outcome, network};
use crate::report::{Method, Report, Workload};

/// The CPU time that was used during one workload.
#[derive(Default)]
pub(crate) struct CpuTimes {
    pub(crate) client: Option<Sample>,
    pub(crate) nodes: BTreeMap<String, Sample>,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Debug)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Resource {
    DriveWrites,
    DriveFlushes,
    DriveReads,
    DriveRandomReads,
    NodeNetwork,
    ClientNetwork,
    NodeCpu,
    NodeThread,
    /// A machine that runs several nodes, or a node and the client.
    SharedCpu,
    ClientCpu,
}

#[derive(Serialize, Debug)]
pub(crate) struct Limit {
    pub(crate) resource: Resource,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) node: Option<String>,
    /// 1 means that the resource is fully used.
    pub(crate) share: f64,
}

impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.resource {
            Resource::DriveWrites => "drive write throughput",
            Resource::DriveFlushes => "drive flush latency",
            Resource::DriveReads => "drive read throughput",
            Resource::DriveRandomReads => "random drive reads",
            Resource::NodeNetwork => "network between nodes",
            Resource::ClientNetwork => "network to this client",
            Resource::NodeCpu => "CPU",
            Resource::NodeThread => "busiest thread",
            Resource::SharedCpu => "shared CPU",
            Resource::ClientCpu => "CPU of this client",
        })?;
        self.node.iter().try_for_each(|node| write!(f, " of {node}"))
    }
}

/// The largest share comes first. Nothing is known about a server without probes.
pub(crate) fn of(workload: &Workload, cpu: &CpuTimes, report: &Report) -> Vec<Limit> {
    let Some(layout) = &report.cluster else { return Vec::new() };
    let mut limits = io_limits(workload, layout, report);
    limits.extend(cpu_limits(cpu, workload.seconds));
    limits.retain(|limit| limit.share.is_finite());
    limits.sort_by(|one, other| other.share.total_cmp(&one.share));
    limits
}

fn io_limits(workload: &Workload, layout: &Layout, report: &Report) -> Vec<Limit> {
    let speeds = report.drives.values().filter_map(Outcome::result).flat_map(BTreeMap::values);
    let speeds: Vec<&Speed> = speeds.filter_map(Outcome::result).collect();
    let all_drives = |figure: fn(&Speed) -> Option<f64>| {
        let sum: Option<f64> = speeds.iter().copied().map(figure).sum();
        sum.filter(|_| speeds.len() == layout.drives)
    };
    let (requests, bytes) = (workload.requests_per_second, workload.bytes_per_second);
    let shard_bytes =
        if workload.method == Method::Put { bytes * layout.expansion() } else { bytes };
    // Each entry has a resource, the demand on it, and its capacity.
    let mut demands = match workload.method {
        Method::Put => {
            // Concurrent PUTs share flushes, but each connection waits for one flush per request.
            let flush_ms = all_drives(|drive| drive.flush_ms).map(|sum| sum / layout.drives as f64);
            let flushed_requests = flush_ms.map(|millis| report.connections as f64 * 1e3 / millis);
            vec![
                (
                    Resource::DriveWrites,
                    shard_bytes,
                    all_drives(|drive| drive.write_bytes_per_second),
                ),
                (Resource::DriveFlushes, requests, flushed_requests),
            ]
        }
        Method::Get => vec![
            (
                Resource::DriveReads,
                shard_bytes,
                all_drives(|drive| Some(drive.read_bytes_per_second)),
            ),
            (
                Resource::DriveRandomReads,
                requests,
                all_drives(|drive| Some(drive.random_reads_per_second)),
            ),
        ],
    };
    // A node exchanges all shards but its own with its peers.
    let remote_bytes = shard_bytes * (1.0 - 1.0 / layout.nodes as f64);
    let links = |node| network::total(report.node_network.get(node)?.result()?);
    demands.push((Resource::NodeNetwork, remote_bytes, layout.entry_nodes.iter().map(links).sum()));
    demands.push((Resource::ClientNetwork, bytes, network::total(&report.client_network)));
    let limit = |(resource, demand, capacity): (_, f64, Option<f64>)| {
        Some(Limit { resource, node: None, share: demand / capacity? })
    };
    demands.into_iter().filter_map(limit).collect()
}

fn cpu_limits(cpu: &CpuTimes, elapsed_seconds: f64) -> Vec<Limit> {
    let limit = |resource, node: Option<&String>, seconds: f64, cpus: usize| Limit {
        resource,
        node: node.cloned(),
        share: seconds / elapsed_seconds / cpus as f64,
    };
    let client =
        cpu.client.iter().map(|used| limit(Resource::ClientCpu, None, used.seconds, used.cpus));
    let mut limits: Vec<Limit> = client.collect();
    for (node, used) in &cpu.nodes {
        limits.push(limit(Resource::NodeCpu, Some(node), used.seconds, used.cpus));
        let busiest = used.thread_seconds.values().copied().fold(0.0, f64::max);
        limits.push(limit(Resource::NodeThread, Some(node), busiest, 1));
        let sharing =
            cpu.nodes.values().chain(&cpu.client).filter(|other| other.machine == used.machine);
        if 1 < sharing.clone().count() {
            let seconds = sharing.map(|process| process.seconds).sum();
            limits.push(limit(Resource::SharedCpu, Some(node), seconds, used.machine_cpus));
        }
    }
    limits
}

#[cfg(test)]
mod tests {
    use super::Resource::{
        ClientCpu, ClientNetwork, DriveFlushes, DriveRandomReads, DriveReads, DriveWrites, NodeCpu,
        NodeNetwork, NodeThread, SharedCpu,
    };
    use super::*;
    use crate::report::example::{report, workload};

    fn percentages(limits: &[Limit]) -> Vec<(Resource, f64)> {
        limits.iter().map(|limit| (limit.resource, (limit.share * 100.0).round())).collect()
    }

    fn shares(method: Method, report: &Report) -> Vec<(Resource, f64)> {
        percentages(&of(&workload(method), &CpuTimes::default(), report))
    }

    #[test]
    fn a_put_moves_parity_and_a_get_does_not() {
        let put =
            [(DriveWrites, 80.0), (NodeNetwork, 50.0), (ClientNetwork, 10.0), (DriveFlushes, 5.0)];
        assert_eq!(shares(Method::Put, &report()), put);
        let get = [
            (NodeNetwork, 25.0),
            (DriveReads, 20.0),
            (ClientNetwork, 10.0),
            (DriveRandomReads, 1.0),
        ];
        assert_eq!(shares(Method::Get, &report()), get);
    }

    #[test]
    fn a_resource_without_a_complete_probe_is_never_the_limit() {
        let mut report = report();
        report.drives.insert("b".to_owned(), Outcome::Error("offline".to_owned()));
        report.client_network.clear();
        assert_eq!(shares(Method::Put, &report), [(NodeNetwork, 50.0)]);
    }

    #[test]
    fn processes_on_one_machine_share_its_cpus() {
        let used = |machine: &str, seconds: f64| Sample {
            machine: machine.to_owned(),
            machine_cpus: 4,
            cpus: 4,
            seconds,
            thread_seconds: [("1".to_owned(), 7.0), ("2".to_owned(), 5.0)].into(),
        };
        let with_client_on = |machine| {
            let nodes = [("a".to_owned(), used("a", 20.0))].into();
            percentages(&cpu_limits(&CpuTimes { client: Some(used(machine, 16.0)), nodes }, 10.0))
        };
        assert_eq!(with_client_on("b"), [(ClientCpu, 40.0), (NodeCpu, 50.0), (NodeThread, 70.0)]);
        assert_eq!(with_client_on("a")[3], (SharedCpu, 90.0));
    }
}
