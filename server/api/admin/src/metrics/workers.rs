//! The `basalt_worker_*` metrics, and the workers' own gauges. A worker has no sample for a value
//! that it does not measure.

use std::fmt::Display;

use basalt_cluster::layout::DeploymentInventory;
use basalt_cluster::runner::{WorkerState, WorkerStatus};

use super::{MetricSpec, Text};

const METRICS: [MetricSpec<WorkerStatus, Option<f64>>; 6] = [
    ("basalt_worker_steps_total", "Finished steps.", |worker| Some(worker.steps as f64)),
    ("basalt_worker_errors_total", "Failed steps and items.", |worker| Some(worker.errors as f64)),
    ("basalt_worker_processed_total", "Work done, in the worker's unit.", |worker| {
        Some(worker.progress.processed as f64)
    }),
    ("basalt_worker_backlog", "Pending work, in the worker's unit.", |worker| {
        worker.progress.backlog.map(|count| count as f64)
    }),
    ("basalt_worker_pass_ratio", "Finished share of the current pass.", |worker| {
        worker.progress.pass_ratio
    }),
    ("basalt_worker_last_pass_timestamp_seconds", "When the last full pass ended.", |worker| {
        worker.progress.last_pass.map(|at| (at.0 / 1000) as f64)
    }),
];

pub(super) fn write_metrics(
    inventory: &DeploymentInventory,
    workers: &[WorkerStatus],
    text: &mut Text,
) {
    let name = "basalt_worker_state";
    text.family(name, "1 for the state that the worker is in, 0 for the others.", "gauge");
    for worker in workers {
        for state in WorkerState::ALL {
            let mut labels = labels(inventory, worker);
            labels.push(("state", state.name().to_owned()));
            sample(name, &labels, f64::from(worker.state == state), text);
        }
    }
    for (name, help, read) in METRICS {
        text.family(name, help, if name.ends_with("_total") { "counter" } else { "gauge" });
        for worker in workers {
            if let Some(value) = read(worker) {
                sample(name, &labels(inventory, worker), value, text);
            }
        }
    }
    write_gauges(inventory.endpoint(inventory.this), workers, text);
}

/// A worker on standby has only what it measured while it was the owner.
fn write_gauges(server: &str, workers: &[WorkerStatus], text: &mut Text) {
    let owners = workers.iter().filter(|worker| worker.state != WorkerState::Standby);
    let mut gauges = Vec::from_iter(owners.flat_map(|worker| &worker.gauges));
    gauges.sort_by_key(|gauge| gauge.name);
    for family in gauges.chunk_by(|one, next| one.name == next.name) {
        text.family(family[0].name, family[0].help, "gauge");
        for gauge in family {
            text.sample(gauge.name, &[("server", &server), ("bucket", &gauge.bucket)], gauge.value);
        }
    }
}

fn labels(inventory: &DeploymentInventory, worker: &WorkerStatus) -> Vec<(&'static str, String)> {
    let server = inventory.endpoint(inventory.this);
    let mut labels = vec![("server", server.to_owned()), ("worker", worker.name.to_owned())];
    labels.extend(worker.scope.set().map(|set| ("set", set.0.to_string())));
    if let Some((set, position)) = worker.scope.drive() {
        labels.push(("drive", inventory.drive(set, position).path.clone()));
    }
    labels
}

fn sample(name: &str, labels: &[(&str, String)], value: f64, text: &mut Text) {
    let labels: Vec<_> =
        labels.iter().map(|(name, value)| (*name, value as &dyn Display)).collect();
    text.sample(name, &labels, value);
}
