//! Builds the response to `GET workers` (docs/reference/admin-api.md).

use basalt_cluster::layout::DeploymentInventory;
use basalt_cluster::runner::WorkerStatus;
use basalt_encoding::date::precise;
use basalt_store::LastError;
use serde_json::{Value, json};

pub(super) fn message(inventory: &DeploymentInventory, workers: &[WorkerStatus]) -> Value {
    let workers: Vec<Value> = workers.iter().map(|worker| entry(inventory, worker)).collect();
    json!({ "node": inventory.endpoint(inventory.this), "workers": workers })
}

pub(super) fn describe_error(error: &LastError) -> Value {
    json!({ "time": precise(error.at.0), "message": error.message })
}

fn entry(inventory: &DeploymentInventory, worker: &WorkerStatus) -> Value {
    let WorkerStatus { scope, schedule, budget, progress, last_error, .. } = worker;
    json!({
        "name": worker.name,
        "set": scope.set().map(|set| set.0),
        "drive": scope.drive().map(|(set, position)| &inventory.drive(set, position).path),
        "state": worker.state.name(),
        "since": precise(worker.since.0),
        "wakesAt": worker.wakes_at.map(|at| precise(at.0)),
        "steps": worker.steps,
        "errors": worker.errors,
        "lastError": last_error.as_ref().map(describe_error),
        "progress": {
            "unit": worker.unit,
            "processed": progress.processed,
            "backlog": progress.backlog,
            "passRatio": progress.pass_ratio,
            "lastPass": progress.last_pass.map(|at| precise(at.0)),
        },
        "budget": {
            "concurrency": budget.concurrency,
            "bytesPerSecond": budget.bytes_per_second,
            "restFactor": budget.rest_factor,
        },
        "schedule": {
            "intervalSeconds": schedule.interval.as_secs(),
            "retrySeconds": schedule.retry.as_secs(),
            "passSeconds": schedule.pass_period.map(|period| period.as_secs()),
            "durable": schedule.is_durable,
        },
    })
}
