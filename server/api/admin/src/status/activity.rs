//! Builds the response to `GET activity`: the workers, webhooks, tiers and replication errors of
//! every node (docs/reference/admin-api.md). Nodes are not added up, so that a client can compute
//! rates while some of them restart or are offline.

use std::collections::BTreeMap;
use std::rc::Rc;

use basalt_cluster::layout::DeploymentInventory;
use basalt_cluster::peers::nodes::Nodes;
use basalt_encoding::date::precise;
use basalt_engine::seam::Clock;
use basalt_notify::webhook::{self, WebhookStatus};
use basalt_sets::compression::CompressionCounts;
use basalt_store::{LastError, TierStats};
use futures_util::future::{join, join_all};
use serde_json::{Value, json};

use super::workers::{self, describe_error};
use crate::metrics::gather::{CoreCollector, CoreQuery, CoreReport};

/// The name under which peers request this report.
pub const REPORT: &str = "activity";

/// The state of the services of one core, or the sum of several.
#[derive(Default)]
pub struct ServiceStatus {
    pub is_frozen: bool,
    /// By the name of the target's settings.
    pub webhooks: BTreeMap<String, WebhookStatus>,
    pub tiers: BTreeMap<String, TierStats>,
    pub compression: CompressionCounts,
    /// By the host and port of the replication target or peer site.
    pub replication_errors: BTreeMap<String, LastError>,
    pub site_errors: BTreeMap<String, LastError>,
}

impl ServiceStatus {
    fn add(&mut self, other: Self) {
        self.is_frozen |= other.is_frozen;
        self.compression += other.compression;
        for (name, status) in other.webhooks {
            self.webhooks.entry(name).or_default().add(status);
        }
        for (name, stats) in other.tiers {
            self.tiers.entry(name).or_default().add(stats);
        }
        keep_latest(&mut self.replication_errors, other.replication_errors);
        keep_latest(&mut self.site_errors, other.site_errors);
    }
}

fn keep_latest(errors: &mut BTreeMap<String, LastError>, others: BTreeMap<String, LastError>) {
    for (endpoint, error) in others {
        if errors.get(&endpoint) < Some(&error) {
            errors.insert(endpoint, error);
        }
    }
}

#[derive(Clone)]
pub struct ActivityReporter {
    pub collector: CoreCollector,
    pub inventory: Rc<DeploymentInventory>,
}

impl ActivityReporter {
    pub(super) async fn of_cluster(&self, nodes: &Nodes) -> Value {
        let entries = self.inventory.all_nodes().map(async |node| {
            let report = match node == self.inventory.this {
                true => self.of_node().await,
                false => nodes.report(node, REPORT).await.and_then(|text| {
                    serde_json::from_str(&text).map_err(|error| format!("invalid report: {error}"))
                }),
            };
            report.unwrap_or_else(
                |error| json!({ "node": self.inventory.endpoint(node), "error": error }),
            )
        });
        json!({ "nodes": join_all(entries).await })
    }

    pub async fn of_node(&self) -> Result<Value, String> {
        let (workers, cores) =
            join(self.collector.workers(), self.collector.ask_all(CoreQuery::Services)).await;
        let (workers, cores) = workers.zip(cores).ok_or("not all of the node's cores responded")?;
        let mut all = ServiceStatus::default();
        for core in cores {
            if let CoreReport::Services(status) = core {
                all.add(*status);
            }
        }
        let mut report = workers::message(&self.inventory, &workers);
        report["time"] = precise(self.collector.runtime().wall().0).into();
        report["frozen"] = all.is_frozen.into();
        report["webhooks"] = all.webhooks.iter().map(describe_webhook).collect();
        report["tiers"] = all.tiers.iter().map(describe_tier).collect();
        report["compression"] = json!({
            "inputBytes": all.compression.input_bytes,
            "outputBytes": all.compression.output_bytes,
            "skippedBytes": all.compression.skipped_bytes,
        });
        report["replicationErrors"] = describe_errors(&all.replication_errors);
        report["siteErrors"] = describe_errors(&all.site_errors);
        Ok(report)
    }
}

fn describe_webhook((name, status): (&String, &WebhookStatus)) -> Value {
    json!({
        "name": name,
        "endpoint": status.origin,
        "failing": !webhook::is_online(name),
        "queued": status.stats.waiting,
        "setAside": status.stats.set_aside,
        "delivered": status.stats.delivered,
        "dropped": status.stats.skipped,
        "errors": status.stats.failures,
        "lastError": status.last_error.as_ref().map(describe_error),
    })
}

fn describe_tier((name, stats): (&String, &TierStats)) -> Value {
    json!({
        "name": name,
        "queued": stats.queued,
        "transitioned": stats.transitioned,
        "sentBytes": stats.sent_bytes,
        "receivedBytes": stats.received_bytes,
        "errors": stats.errors,
        "lastError": stats.last_error.as_ref().map(describe_error),
    })
}

fn describe_errors(errors: &BTreeMap<String, LastError>) -> Value {
    errors.iter().map(|(endpoint, error)| (endpoint.as_str(), describe_error(error))).collect()
}
