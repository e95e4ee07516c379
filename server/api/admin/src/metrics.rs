//! Prometheus metrics. Those that MinIO also has use its names, so its dashboards keep working; the
//! others are named `basalt_…`.

mod background;
pub mod gather;
mod kms;
mod process;
mod replication;
mod usage;
pub(crate) mod usage_scanner;
mod warnings;
mod webhooks;
mod workers;

use futures_util::future::LocalBoxFuture;
use std::collections::BTreeMap;
use std::fmt::{Display, Write};
use std::rc::Rc;
use std::sync::Arc;

use basalt_cluster::health::progress::DriveProgress;
use basalt_cluster::health::{Overview, SetState, State};
use basalt_cluster::layout::DeploymentInventory;
use basalt_cluster::runner::WorkerStatus;
use basalt_engine::request::DriveStatus;
use basalt_engine::runtime::balancer::ConnectionCounts;
use basalt_engine::seam::{Clock, Moment};
use basalt_engine::units::DriveIndex;
use basalt_engine::usage::Usage;
use basalt_net::node::NodeIndex;
use basalt_s3::stats::{ApiCounts, BucketCounts, Counts, FIRST_BYTE_MS, Rejection};
use basalt_sets::key_service::KeyServiceCounters;
use basalt_sets::warnings::Warnings;
use basalt_store::Bucket;

use crate::status::activity::ActivityReporter;
use gather::CoreCollector;
use process::Reading;

pub use background::{Background, Gauges};
pub(crate) use usage_scanner::Cycles;

/// A metric's name, its help text, and the function that reads its value.
type MetricSpec<T, V = u64> = (&'static str, &'static str, fn(&T) -> V);

/// The sources from which one core renders metrics.
#[derive(Clone)]
pub struct MetricPages {
    places: Rc<DeploymentInventory>,
    collector: CoreCollector,
    connections: ConnectionCounts,
    memory_bytes: u64,
    warnings: Warnings,
    /// Since when the node has a master key or a key service, if it has one.
    kms_since: Option<Moment>,
    key_service: Option<Arc<KeyServiceCounters>>,
}

impl MetricPages {
    pub fn new(
        places: Rc<DeploymentInventory>,
        collector: CoreCollector,
        connections: ConnectionCounts,
        memory_bytes: u64,
        warnings: Warnings,
        (has_master_key, key_service): (bool, Option<Arc<KeyServiceCounters>>),
    ) -> Self {
        let kms_since =
            (has_master_key || key_service.is_some()).then(|| collector.runtime().now());
        Self { places, collector, connections, memory_bytes, warnings, kms_since, key_service }
    }

    /// Renders a metrics page. `used` is the bucket usage, if known.
    pub fn page(
        self,
        page: MetricsPage,
        overview: Overview,
        used: Option<&[(Bucket, Usage)]>,
    ) -> LocalBoxFuture<'_, String> {
        Box::pin(async move {
            let writer = NodeMetricsWriter {
                places: &self.places,
                server: self.places.endpoint(self.places.this),
            };
            let mut text = Text::default();
            match page {
                // Before the drives are first polled, all of them would seem offline.
                _ if overview.look(<[SetState]>::is_empty) => {}
                MetricsPage::Cluster => {
                    let nodes = self.places.all_nodes();
                    let connected = nodes.filter(|node| overview.nodes.is_connected(*node)).count();
                    overview.look(|sets| writer.cluster(sets, connected, &mut text));
                    usage::cluster(used, &mut text);
                    let nodes: Vec<NodeIndex> = self.places.all_nodes().collect();
                    overview.look(|sets| writer.drives(&nodes, sets, &mut text));
                    self.node(&writer, true, &mut text).await;
                    if let Some(counts) = self.collector.sum().await {
                        replication::replication_of_cluster(writer.server, &counts, &mut text);
                    }
                    if let Some(since) = self.kms_since {
                        let (uptime, service) =
                            (self.now().since(since), self.key_service.as_deref());
                        kms::write(writer.server, uptime, service, &mut text);
                    }
                }
                MetricsPage::Node => {
                    overview.look(|sets| writer.drives(&[self.places.this], sets, &mut text));
                    self.node(&writer, false, &mut text).await;
                }
                MetricsPage::Bucket => {
                    let counts = self.collector.sum().await;
                    writer.buckets(counts.as_ref(), &mut text);
                    if let Some(counts) = &counts {
                        replication::replication_of_buckets(writer.server, counts, &mut text);
                    }
                    usage::buckets(used, writer.server, &mut text);
                    let background = self.collector.background(true).await;
                    if let Some(scanned) = background.and_then(|all| all.scanned) {
                        scanned.buckets(writer.server, self.now(), &mut text);
                    }
                }
                MetricsPage::Resource => writer.readings(&process::machine(), &mut text),
            }
            text.out
        })
    }

    /// The cycles of this node's usage scanner. Starts a scan if one is due.
    pub(crate) async fn cycles(self) -> Cycles {
        let scanned = self.collector.background(true).await.and_then(|all| all.scanned);
        scanned.unwrap_or_default().cycles
    }

    /// The versions that this node's usage scanner has listed. Starts a scan if one is due.
    pub(crate) async fn scanned_versions(&self) -> u64 {
        let scanned = self.collector.background(true).await.and_then(|all| all.scanned);
        scanned.unwrap_or_default().versions()
    }

    /// The workers of this node; `None` if a core does not answer.
    pub(crate) async fn workers(&self) -> Option<Vec<WorkerStatus>> {
        self.collector.workers().await
    }

    pub fn activity_reporter(&self) -> ActivityReporter {
        ActivityReporter { collector: self.collector.clone(), inventory: Rc::clone(&self.places) }
    }

    /// Writes the metrics that only this node knows.
    async fn node(&self, writer: &NodeMetricsWriter<'_>, wants_scan: bool, text: &mut Text) {
        let counts = self.collector.sum().await;
        writer.requests(counts.as_ref(), text);
        writer.connections(&self.connections, text);
        writer.readings(&process::process(self.memory_bytes), text);
        warnings::write(writer.server, &self.warnings, self.collector.runtime().times(), text);
        if let Some(counts) = &counts {
            let now_ms = self.collector.runtime().wall().0;
            replication::replication_of_node(writer.server, counts, now_ms, text);
        }
        let Some(background) = self.collector.background(wants_scan).await else { return };
        writer.background(&background, self.now(), text);
        if let Some(all) = self.workers().await {
            workers::write_metrics(&self.places, &all, text);
        }
        if let Some(scanned) = &background.scanned {
            scanned.cluster(writer.server, self.now(), text);
        }
    }

    fn now(&self) -> Moment {
        self.collector.runtime().now()
    }
}

/// Writes this node's metrics.
struct NodeMetricsWriter<'a> {
    places: &'a DeploymentInventory,
    /// This node.
    server: &'a str,
}

impl NodeMetricsWriter<'_> {
    fn cluster(&self, sets: &[SetState], connected: usize, text: &mut Text) {
        let online: usize = sets.iter().map(SetState::online).sum();
        let total = self.places.count(None);
        let nodes = self.places.nodes.len();
        let bytes = |of: fn(&DriveStatus) -> u64| {
            let raw = |set: &SetState| set.drives.iter().map(|(_, drive)| of(drive)).sum::<u64>();
            let data =
                |set: &SetState| raw(set) / set.quorums.drives as u64 * set.data_drives as u64;
            (sets.iter().map(raw).sum::<u64>(), sets.iter().map(data).sum::<u64>())
        };
        let write_quorum = sets.iter().map(SetState::write_quorum).max().unwrap_or_default();
        let (raw_total, usable_total) = bytes(|drive| drive.capacity_bytes);
        let (raw_free, usable_free) = bytes(|drive| drive.free_bytes);
        for (name, help, value) in [
            (
                "minio_cluster_capacity_raw_total_bytes",
                "Raw capacity of all drives in bytes.",
                raw_total,
            ),
            ("minio_cluster_capacity_raw_free_bytes", "Free bytes of all drives.", raw_free),
            (
                "minio_cluster_capacity_usable_total_bytes",
                "Capacity after parity in bytes.",
                usable_total,
            ),
            ("minio_cluster_capacity_usable_free_bytes", "Free bytes after parity.", usable_free),
            ("minio_cluster_drive_online_total", "Online drives.", online as u64),
            ("minio_cluster_drive_offline_total", "Offline drives.", (total - online) as u64),
            (
                "minio_cluster_write_quorum",
                "Highest write quorum of any erasure set.",
                write_quorum as u64,
            ),
            ("minio_cluster_drive_total", "Drives.", total as u64),
            ("minio_cluster_nodes_online_total", "Online nodes.", connected as u64),
            ("minio_cluster_nodes_offline_total", "Offline nodes.", (nodes - connected) as u64),
            (
                "minio_cluster_health_status",
                "1 if every erasure set has read and write quorum.",
                u64::from(State::of_all(sets).can_write()),
            ),
        ] {
            text.family(name, help, "gauge");
            text.sample(name, &[], value);
        }
        text.family("minio_software_version_info", "Server version.", "gauge");
        let version: &dyn Display = &env!("CARGO_PKG_VERSION");
        let labels: [(&str, &dyn Display); 2] = [("server", &self.server), ("version", version)];
        text.sample("minio_software_version_info", &labels, 1);
        let figures: [MetricSpec<SetState>; 5] = [
            ("online_drives", "Online drives in the erasure set.", |set| set.online() as u64),
            ("healing_drives", "Online drives in the erasure set that are healing.", |set| {
                set.healing() as u64
            }),
            ("read_quorum", "Drives required for reads.", |set| set.read_quorum() as u64),
            ("write_quorum", "Drives required for writes.", |set| set.write_quorum() as u64),
            ("status", "1 if the erasure set has read and write quorum.", |set| {
                u64::from(set.state().can_write())
            }),
        ];
        for (figure, help, value) in figures {
            let name = format!("minio_cluster_health_erasure_set_{figure}");
            text.family(&name, help, "gauge");
            for set in sets {
                let (pool, _) = self.places.pool_of(set.set);
                text.sample(&name, &[("pool", &pool), ("set", &set.set.0)], value(set));
            }
        }
        let name = "basalt_erasure_set_state";
        text.family(name, "1 for the state that the set is in, 0 for the others.", "gauge");
        for set in sets {
            let (pool, _) = self.places.pool_of(set.set);
            for state in State::ALL {
                let labels: [(&str, &dyn Display); 3] =
                    [("pool", &pool), ("set", &set.set.0), ("state", &state.name())];
                text.sample(name, &labels, u8::from(set.state() == state));
            }
        }
    }

    /// Writes the metrics of each responding drive of these nodes.
    fn drives(&self, nodes: &[NodeIndex], sets: &[SetState], text: &mut Text) {
        let figures: [MetricSpec<DriveStatus>; 10] = [
            ("minio_node_drive_total_bytes", "Bytes the drive can hold.", |one| one.capacity_bytes),
            ("minio_node_drive_free_bytes", "Bytes free for objects.", |one| one.free_bytes),
            ("minio_node_drive_used_bytes", "Bytes in use.", |one| {
                one.capacity_bytes.saturating_sub(one.free_bytes)
            }),
            (
                "basalt_unsettled_records",
                "Keys on the drive that are being written or pending heal.",
                |one| one.unsettled,
            ),
            ("basalt_drive_keys", "Keys in the drive's index.", |one| one.keys),
            ("basalt_drive_journal_used_bytes", "Journal bytes in use.", |one| {
                one.journal_used_bytes
            }),
            ("basalt_drive_map_epoch", "Version of the erasure set's map.", |one| one.map.epoch.0),
            ("basalt_drive_payload_bytes", "Bytes of the shards on the drive.", |one| {
                one.payload_bytes
            }),
            ("basalt_drive_scrubbed_bytes", "Shard bytes verified in this scrub pass.", |one| {
                one.scrubbed_bytes
            }),
            (
                "basalt_drive_wrong_shards",
                "Corrupt shards found since the drive was opened.",
                |one| one.corrupt,
            ),
        ];
        for (name, help, value) in figures {
            let of_drive = |set: &SetState, position| set.status(position).map(value);
            self.by_drive(nodes, sets, (name, help), of_drive, text);
        }
        let figures: [MetricSpec<DriveProgress, Option<u64>>; 5] = [
            ("basalt_drive_scrub_bytes_per_second", "Scrub rate in bytes per second.", |work| {
                Some(work.scrub.bytes_per_second())
            }),
            (
                "basalt_drive_scrub_left_seconds",
                "Estimated seconds left in this scrub pass.",
                |work| Some(work.scrub.left()?.as_secs()),
            ),
            ("basalt_drive_fill_missing_bytes", "Bytes left to heal onto the drive.", |work| {
                Some(work.fill?.all - work.fill?.done)
            }),
            ("basalt_drive_fill_bytes_per_second", "Healing rate in bytes per second.", |work| {
                Some(work.fill?.bytes_per_second())
            }),
            (
                "basalt_drive_fill_left_seconds",
                "Estimated seconds until the drive is healed.",
                |work| Some(work.fill?.left()?.as_secs()),
            ),
        ];
        for (name, help, value) in figures {
            let of_drive = |set: &SetState, position| {
                set.status(position)?;
                value(set.works.get(&position)?)
            };
            self.by_drive(nodes, sets, (name, help), of_drive, text);
        }
        let counts = nodes.iter().map(|&node| {
            let of_node = |set: &SetState| {
                let drives = set.drives.iter().filter(|(at, _)| set.drive_state(*at).is_online());
                drives.filter(|(at, _)| self.places.drive(set.set, *at).node == node).count()
            };
            let online: usize = sets.iter().map(of_node).sum();
            let total = self.places.count(Some(node));
            (self.places.endpoint(node), [online, total - online, total])
        });
        let counts: Vec<(&str, [usize; 3])> = counts.collect();
        for (index, (name, help)) in [
            ("minio_node_drive_online_total", "Online drives of the node."),
            ("minio_node_drive_offline_total", "Offline drives of the node."),
            ("minio_node_drive_total", "Drives of the node."),
        ]
        .into_iter()
        .enumerate()
        {
            text.family(name, help, "gauge");
            for (endpoint, counts) in &counts {
                text.sample(name, &[("server", endpoint)], counts[index]);
            }
        }
    }

    /// Writes one metric for each drive of these nodes that has a value for it.
    fn by_drive(
        &self,
        nodes: &[NodeIndex],
        sets: &[SetState],
        (name, help): (&str, &str),
        value: impl Fn(&SetState, DriveIndex) -> Option<u64>,
        text: &mut Text,
    ) {
        text.family(name, help, "gauge");
        for set in sets {
            for (position, _) in &set.drives {
                let location = self.places.drive(set.set, *position);
                let Some(value) = value(set, *position).filter(|_| nodes.contains(&location.node))
                else {
                    continue;
                };
                let labels: [(&str, &dyn Display); 4] = [
                    ("server", &self.places.endpoint(location.node)),
                    ("drive", &location.path),
                    ("set", &set.set.0),
                    ("position", &position.0),
                ];
                text.sample(name, &labels, value);
            }
        }
    }

    /// Writes the request counters of all cores since the process started. They are omitted if a core has not
    /// reported, because a smaller number would look like a restart.
    fn requests(&self, counts: Option<&Counts>, text: &mut Text) {
        let Some(counts) = counts else { return };
        let server: (&str, &dyn Display) = ("server", &self.server);
        apis("minio_s3_requests", server, [(None, &counts.apis)], text);
        let reasons = Rejection::ALL.map(|reason| match reason {
            Rejection::Auth => ("auth", "Requests rejected for an auth failure."),
            Rejection::Time => ("timestamp", "Requests rejected for an invalid timestamp."),
            Rejection::Header => ("header", "Requests rejected for an invalid header."),
            Rejection::Invalid => ("invalid", "Requests rejected as invalid."),
        });
        for ((reason, help), count) in reasons.into_iter().zip(counts.rejected) {
            let name = format!("minio_s3_requests_rejected_{reason}_total");
            text.family(&name, help, "counter");
            text.sample(&name, &[server], count);
        }
        for (name, help, count) in [
            ("minio_s3_traffic_received_bytes", "Bytes received.", counts.received_bytes),
            ("minio_s3_traffic_sent_bytes", "Bytes sent.", counts.sent_bytes),
            ("basalt_drive_requests_total", "Requests to drives.", counts.drive_requests),
            ("basalt_node_frames_sent_total", "Frames to other nodes.", counts.frames),
            ("basalt_core_messages_total", "Messages between cores.", counts.core_messages),
            ("basalt_read_windows_total", "Windows of object data read.", counts.windows.read),
            (
                "basalt_read_windows_shared_total",
                "Windows of object data that a download took from another's read.",
                counts.windows.shared,
            ),
            (
                "basalt_read_copy_hits_total",
                "GETs served from a read copy.",
                counts.windows.from_read_copies,
            ),
            (
                "basalt_compression_input_bytes_total",
                "Uploaded bytes that were compressed.",
                counts.compression.input_bytes,
            ),
            (
                "basalt_compression_output_bytes_total",
                "Bytes that they were compressed to, before erasure coding.",
                counts.compression.output_bytes,
            ),
            (
                "basalt_compression_skipped_bytes_total",
                "Uploaded bytes that were selected for compression, but looked incompressible.",
                counts.compression.skipped_bytes,
            ),
        ] {
            text.family(name, help, "counter");
            text.sample(name, &[server], count);
        }
        let name = "basalt_read_windows_rebuilt_total";
        text.family(name, "Read windows that needed shard reconstruction.", "counter");
        text.sample(name, &[("cause", &"missing"), server], counts.windows.rebuilt_missing);
        text.sample(name, &[("cause", &"slow"), server], counts.windows.rebuilt_slow);
        for (name, help, bytes) in [
            ("basalt_index_memory_bytes", "Memory of the drives' indexes.", counts.index_bytes),
            (
                "basalt_index_memory_limit_bytes",
                "Memory limit of the drives' indexes.",
                counts.index_bytes_max,
            ),
            (
                "basalt_read_copy_bytes",
                "Free space that holds read copies.",
                counts.read_copy_bytes,
            ),
        ] {
            text.family(name, help, "gauge");
            text.sample(name, &[server], bytes);
        }
        webhooks::write_metrics(counts, self.server, text);
    }

    /// Writes the connection count of each core, which shows whether connections are spread evenly.
    fn connections(&self, connections: &ConnectionCounts, text: &mut Text) {
        let name = "basalt_core_connections";
        text.family(name, "Connections that the core serves.", "gauge");
        for (core, count) in connections.by_core() {
            text.sample(name, &[("server", &self.server), ("core", &core.0)], count);
        }
    }

    fn buckets(&self, counts: Option<&Counts>, text: &mut Text) {
        let Some(counts) = counts else { return };
        let server: (&str, &dyn Display) = ("server", &self.server);
        let of_buckets = counts.buckets.iter().map(|(name, bucket)| (Some(name), &bucket.apis));
        apis("minio_bucket_requests", server, of_buckets, text);
        let figures: [MetricSpec<BucketCounts>; 2] = [
            ("minio_bucket_traffic_received_bytes", "Request body bytes received.", |one| {
                one.received_bytes
            }),
            ("minio_bucket_traffic_sent_bytes", "Response body bytes sent.", |one| one.sent_bytes),
        ];
        for (name, help, value) in figures {
            text.family(name, help, "counter");
            for (bucket, counted) in &counts.buckets {
                text.sample(name, &[server, ("bucket", bucket)], value(counted));
            }
        }
    }

    fn readings(&self, readings: &[Reading], text: &mut Text) {
        for Reading { name, help, kind, value } in readings {
            text.single(name, help, kind, self.server, value);
        }
    }
}

/// The figures of each operation, and of each bucket where there are any.
fn apis<'a>(
    prefix: &str,
    server: (&str, &dyn Display),
    counted: impl IntoIterator<Item = (Option<&'a String>, &'a BTreeMap<&'static str, ApiCounts>)>,
    text: &mut Text,
) {
    let counted: Vec<_> = counted.into_iter().collect();
    let figures: [MetricSpec<ApiCounts>; 6] = [
        ("total", "Requests.", |api| api.requests),
        ("inflight_total", "Requests in flight.", |api| api.in_flight),
        ("canceled_total", "Requests cancelled by the client.", |api| api.canceled),
        ("errors_total", "Responses with a 4xx or 5xx status.", |api| {
            api.errors_4xx + api.errors_5xx
        }),
        ("4xx_errors_total", "Responses with a 4xx status.", |api| api.errors_4xx),
        ("5xx_errors_total", "Responses with a 5xx status.", |api| api.errors_5xx),
    ];
    for (figure, help, value) in figures {
        let name = format!("{prefix}_{figure}");
        let kind = if figure == "inflight_total" { "gauge" } else { "counter" };
        text.family(&name, help, kind);
        for (bucket, apis) in &counted {
            for (api, counted) in *apis {
                let api = api.to_ascii_lowercase();
                let api: (&str, &dyn Display) = ("api", &api);
                match bucket {
                    Some(bucket) => {
                        text.sample(&name, &[server, ("bucket", bucket), api], value(counted));
                    }
                    None => text.sample(&name, &[server, api], value(counted)),
                }
            }
        }
    }
    let name = format!("{prefix}_ttfb_seconds_distribution");
    text.family(&name, "Requests by time to first byte.", "gauge");
    for (bucket, apis) in &counted {
        for (api, counted) in *apis {
            let api = api.to_ascii_lowercase();
            let ends = FIRST_BYTE_MS.iter().map(|&end| (end as f64 / 1000.0).to_string());
            let mut sum = 0;
            for (end, count) in ends.chain(["+Inf".to_owned()]).zip(counted.first_byte) {
                sum += count;
                let mut labels: Vec<(&str, &dyn Display)> =
                    vec![server, ("api", &api), ("le", &end)];
                if let Some(bucket) = bucket {
                    labels.insert(1, ("bucket", bucket));
                }
                text.sample(&name, &labels, sum);
            }
        }
    }
}

/// Prometheus' text format.
#[derive(Default)]
struct Text {
    out: String,
}

impl Text {
    // Writing to a string cannot fail.
    fn family(&mut self, name: &str, help: &str, kind: &str) {
        let _ = writeln!(self.out, "# HELP {name} {help}\n# TYPE {name} {kind}");
    }

    /// A family that has one sample on each node.
    fn single(&mut self, name: &str, help: &str, kind: &str, server: &str, value: impl Display) {
        self.family(name, help, kind);
        self.sample(name, &[("server", &server)], value);
    }

    fn sample(&mut self, name: &str, labels: &[(&str, &dyn Display)], value: impl Display) {
        self.out.push_str(name);
        for (index, (label, value)) in labels.iter().enumerate() {
            let separator = if index == 0 { '{' } else { ',' };
            let value = value.to_string();
            let value = value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
            let _ = write!(self.out, "{separator}{label}=\"{value}\"");
        }
        let close = if labels.is_empty() { "" } else { "}" };
        let _ = writeln!(self.out, "{close} {value}");
    }
}

#[cfg(test)]
mod tests;

/// The pages of metrics, as MinIO divides them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetricsPage {
    Cluster,
    Node,
    Bucket,
    Resource,
}
