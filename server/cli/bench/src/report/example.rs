//! A report with round numbers, for tests: two nodes with one drive each, and 100 MiB/s of load.

use super::{Latency, Layout, Link, Method, Outcome, Outcomes, Report, Speed, Workload};

const MIB: f64 = (1 << 20) as f64;

fn outcomes<T, const N: usize>(results: [(&str, T); N]) -> Outcomes<T> {
    results.map(|(name, result)| (name.to_owned(), Outcome::Result(result))).into()
}

pub(crate) fn report() -> Report {
    let speed = || Speed {
        write_bytes_per_second: Some(125.0 * MIB),
        read_bytes_per_second: 250.0 * MIB,
        random_reads_per_second: 5000.0,
        flush_ms: Some(2.0),
    };
    let link = |sender, mib: f64| outcomes([(sender, Link { bytes_per_second: mib * MIB })]);
    let entry_nodes = ["a".to_owned()].into();
    Report {
        cluster: Some(Layout {
            nodes: 2,
            drives: 2,
            data_shards: 1,
            parity_shards: 1,
            free_bytes: 0,
            entry_nodes,
        }),
        connections: 4,
        drives: outcomes(["a", "b"].map(|node| (node, outcomes([("/d", speed())])))),
        node_network: outcomes([("a", link("b", 200.0)), ("b", link("a", 300.0))]),
        client_network: link("a", 1000.0),
        ..Report::default()
    }
}

pub(crate) fn workload(method: Method) -> Workload {
    Workload {
        method,
        object_bytes: 1 << 20,
        requests: 1000,
        retries: 0,
        seconds: 10.0,
        requests_per_second: 100.0,
        bytes_per_second: 100.0 * MIB,
        latency_ms: Latency { p50: 35.0, p90: 50.0, p99: 80.0, p999: 90.0, max: 120.0 },
        server_cpu_seconds: Some(2.0),
        limits: Vec::new(),
    }
}
