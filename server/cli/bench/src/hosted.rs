//! A run in which a node generates the load, for clients such as the console that cannot.
//!
//! The node signs as the caller and reports in JSON lines: `progress`, and at the end `report`,
//! `errors` and `failure`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::json;

use crate::command::{self, Plan, Runner};
use crate::probe::Node;
use crate::progress::{Output, Step};
use crate::{Cluster, Failure, Report};
use basalt_s3_client::{CONNECTION_MEMORY_BYTES, Client, Request};

/// The load generator shares the node's memory and file descriptors.
pub const OBJECT_BYTES_MAX: u64 = 64 << 20;
pub const CONNECTIONS_MAX: usize = 256;
/// Bounds the length of a run, which excludes all others.
pub const SIZES_MAX: usize = 8;
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(5);

/// The memory of the load generator. All connections send one copy of an object.
pub fn memory_bytes(plan: &Plan) -> u64 {
    let largest = plan.sizes.iter().max();
    largest.map_or(0, |bytes| bytes + plan.connections as u64 * CONNECTION_MEMORY_BYTES)
}

/// `send` returns whether the client is still connected. If not, the run cleans up and ends.
pub fn run(node: &Node, cluster: Cluster, plan: &Plan, send: &(dyn Fn(String) -> bool + Sync)) {
    let is_interrupted = Arc::new(AtomicBool::new(false));
    let send_step = |step: Step<'_>| {
        let is_connected = send(format!("{}\n", json!({ "progress": step })));
        is_interrupted.fetch_or(!is_connected, Ordering::Relaxed);
    };
    let runner = Runner {
        is_node: true,
        output: Output::Client(&send_step),
        is_interrupted: Arc::clone(&is_interrupted),
    };
    let mut report = Report::default();
    let outcome = match node.run_in_progress.try_lock() {
        Ok(_exclusive) => reachable(cluster)
            .and_then(|cluster| command::measure(cluster, plan, runner, &mut report)),
        Err(_) => Err(Failure {
            what: "cannot start the benchmark".to_owned(),
            cause: "this node is running another one, or is deleting its test objects".to_owned(),
            remedy: "try again when it has ended",
        }),
    };
    let end = json!({ "report": report, "errors": report.errors(), "failure": outcome.err() });
    send(format!("{end}\n"));
}

/// Leaves out offline nodes. The first address is this node's.
fn reachable(Cluster { addresses, access }: Cluster) -> Result<Cluster, Failure> {
    let checks = crate::load::for_each(&addresses, &|address| {
        Client::with_access(address, &access, LIVENESS_TIMEOUT).fetch(&Request::new(
            "GET",
            "minio",
            "health/live",
        ))?;
        Ok(address.to_owned())
    });
    if let Err(error) = &checks[0] {
        return Err(Failure {
            what: format!("the node cannot connect to itself at {}", addresses[0]),
            cause: format!("{error:#}"),
            remedy: "with HTTPS, put the CA into CAs/ under --certs-dir and, on a single node, set \
                     MINIO_SERVER_URL to a name in the certificate; or run `basalt bench`",
        });
    }
    Ok(Cluster { addresses: checks.into_iter().flatten().collect(), access })
}
