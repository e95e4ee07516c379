//! The metrics as Prometheus reads them, under MinIO's names where the thing is the same, so that its
//! dashboards go on working; what MinIO has no name for is called `basalt_…`.

mod background;
mod idle;
mod survey;
mod usage;
mod webhooks;

use std::collections::BTreeMap;
use std::fmt::{Display, Write};
use std::rc::Rc;

use basalt_engine::request::DriveStatus;
use basalt_engine::runtime::spread::Spread;
use basalt_engine::seam::{Clock, Moment};
use basalt_engine::units::DriveIndex;
use basalt_engine::usage::Usage;
use basalt_net::node::NodeIndex;

use super::NodeConfig;
use super::gather::Gathering;
use super::overview::{Overview, SetState, State};
use super::places::Places;
use super::process::{self, Reading};
use super::progress::Work;
use crate::object::Bucket;
use crate::s3::{ApiCounts, BucketCounts, Counts, FIRST_BYTE_MS, MetricsPage, Rejection};
pub(super) use background::{Background, Gauges};
pub(crate) use survey::Cycles;

/// Name, help, and how it is read.
type Figure<T, V = u64> = (&'static str, &'static str, fn(&T) -> V);

/// What metrics are made of, on one core.
#[derive(Clone)]
pub(super) struct Pages {
    places: Rc<Places>,
    gathering: Gathering,
    listeners: [Spread; 2],
    memory_bytes: u64,
    /// Since when the node has a master key, if it has one.
    master_key: Option<Moment>,
}

impl Pages {
    pub(super) fn new(
        places: Rc<Places>,
        gathering: Gathering,
        listeners: [Spread; 2],
        config: &NodeConfig,
    ) -> Self {
        let master_key = config.settings.wrapping.master_key().map(|_| gathering.runtime().now());
        Self { places, gathering, listeners, memory_bytes: config.memory_bytes, master_key }
    }

    /// `used` is what buckets have, where that is known.
    pub(super) async fn page(
        self,
        page: MetricsPage,
        overview: Overview,
        used: Option<&[(Bucket, Usage)]>,
    ) -> String {
        let teller =
            Teller { places: &self.places, server: self.places.endpoint(self.places.this) };
        let mut text = Text::default();
        match page {
            // Before the first look at the drives all of them would seem lost.
            _ if overview.look(<[SetState]>::is_empty) => {}
            MetricsPage::Cluster => {
                let nodes = self.places.all_nodes();
                let connected = nodes.filter(|node| overview.nodes.is_connected(*node)).count();
                overview.look(|sets| teller.cluster(sets, connected, &mut text));
                usage::cluster(used, &mut text);
                let nodes: Vec<NodeIndex> = self.places.all_nodes().collect();
                overview.look(|sets| teller.drives(&nodes, sets, &mut text));
                self.node(&teller, true, &mut text).await;
                if let Some(counts) = self.gathering.sum().await {
                    idle::replication_of_cluster(teller.server, counts.replicated, &mut text);
                }
                if let Some(since) = self.master_key {
                    idle::master_key(teller.server, self.now().since(since), &mut text);
                }
            }
            MetricsPage::Node => {
                overview.look(|sets| teller.drives(&[self.places.this], sets, &mut text));
                self.node(&teller, false, &mut text).await;
            }
            MetricsPage::Bucket => {
                teller.buckets(self.gathering.sum().await.as_ref(), &mut text);
                usage::buckets(used, teller.server, &mut text);
                let background = self.gathering.background(true).await;
                if let Some(surveyed) = background.and_then(|all| all.surveyed) {
                    surveyed.buckets(teller.server, self.now(), &mut text);
                }
            }
            MetricsPage::Resource => teller.readings(&process::machine(), &mut text),
        }
        text.out
    }

    /// Those of this node's survey, which begins a pass if one is due.
    pub(super) async fn cycles(self) -> Cycles {
        let surveyed = self.gathering.background(true).await.and_then(|all| all.surveyed);
        surveyed.unwrap_or_default().cycles
    }

    /// What only this node knows.
    async fn node(&self, teller: &Teller<'_>, wants_survey: bool, text: &mut Text) {
        teller.requests(self.gathering.sum().await.as_ref(), text);
        teller.connections(&self.listeners, text);
        teller.readings(&process::process(self.memory_bytes), text);
        idle::replication_of_node(teller.server, text);
        let Some(background) = self.gathering.background(wants_survey).await else { return };
        teller.background(&background, self.now(), text);
        if let Some(surveyed) = &background.surveyed {
            surveyed.cluster(teller.server, self.now(), text);
        }
    }

    fn now(&self) -> Moment {
        self.gathering.runtime().now()
    }
}

/// Writes what this node has to tell.
struct Teller<'a> {
    places: &'a Places,
    /// This node.
    server: &'a str,
}

impl Teller<'_> {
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
            ("minio_cluster_capacity_raw_total_bytes", "Bytes of all drives.", raw_total),
            ("minio_cluster_capacity_raw_free_bytes", "Free bytes of all drives.", raw_free),
            ("minio_cluster_capacity_usable_total_bytes", "As above, for data.", usable_total),
            ("minio_cluster_capacity_usable_free_bytes", "As above, for data.", usable_free),
            ("minio_cluster_drive_online_total", "Drives that serve requests.", online as u64),
            ("minio_cluster_drive_offline_total", "Drives that do not.", (total - online) as u64),
            ("minio_cluster_write_quorum", "The greatest of all sets.", write_quorum as u64),
            ("minio_cluster_drive_total", "Drives.", total as u64),
            ("minio_cluster_nodes_online_total", "Nodes that are connected.", connected as u64),
            (
                "minio_cluster_nodes_offline_total",
                "Nodes that are not.",
                (nodes - connected) as u64,
            ),
            (
                "minio_cluster_health_status",
                "1: every set can be read and written.",
                u64::from(State::of_all(sets).can_write()),
            ),
        ] {
            text.family(name, help, "gauge");
            text.sample(name, &[], value);
        }
        text.family("minio_software_version_info", "The version that runs.", "gauge");
        let version: &dyn Display = &env!("CARGO_PKG_VERSION");
        let labels: [(&str, &dyn Display); 2] = [("server", &self.server), ("version", version)];
        text.sample("minio_software_version_info", &labels, 1);
        let figures: [Figure<SetState>; 5] = [
            ("online_drives", "Drives of the set that serve requests.", |set| set.online() as u64),
            ("healing_drives", "Of these, drives that are being healed.", |set| {
                set.healing() as u64
            }),
            ("read_quorum", "Drives that reads need.", |set| set.read_quorum() as u64),
            ("write_quorum", "Drives that writes need.", |set| set.write_quorum() as u64),
            ("status", "1: the set can be read and written.", |set| {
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

    /// Of each drive of these nodes that answers.
    fn drives(&self, nodes: &[NodeIndex], sets: &[SetState], text: &mut Text) {
        let figures: [Figure<DriveStatus>; 10] = [
            ("minio_node_drive_total_bytes", "Bytes the drive can hold.", |one| one.capacity_bytes),
            ("minio_node_drive_free_bytes", "Bytes free for objects.", |one| one.free_bytes),
            ("minio_node_drive_used_bytes", "Bytes in use.", |one| {
                one.capacity_bytes.saturating_sub(one.free_bytes)
            }),
            ("basalt_unsettled_records", "Keys that are not settled on the drive.", |one| {
                one.unsettled
            }),
            ("basalt_drive_keys", "Keys in the drive's index.", |one| one.keys),
            ("basalt_drive_journal_used_bytes", "Journal not yet freed.", |one| {
                one.journal_used_bytes
            }),
            ("basalt_drive_map_epoch", "Changes of the set's map.", |one| one.map.epoch.0),
            ("basalt_drive_payload_bytes", "Bytes of the shards on the drive.", |one| {
                one.payload_bytes
            }),
            ("basalt_drive_scrubbed_bytes", "Of these, verified in this pass.", |one| {
                one.scrubbed_bytes
            }),
            ("basalt_drive_wrong_shards", "Found since the drive was opened.", |one| one.unsound),
        ];
        for (name, help, value) in figures {
            let of_drive = |set: &SetState, position| set.status(position).map(value);
            self.by_drive(nodes, sets, (name, help), of_drive, text);
        }
        let figures: [Figure<Work, Option<u64>>; 5] = [
            ("basalt_drive_scrub_bytes_per_second", "Rate of the scrub.", |work| {
                Some(work.scrub.bytes_per_second())
            }),
            ("basalt_drive_scrub_left_seconds", "Until the pass is over.", |work| {
                Some(work.scrub.left()?.as_secs())
            }),
            ("basalt_drive_fill_missing_bytes", "What a new drive still lacks.", |work| {
                Some(work.fill?.all - work.fill?.done)
            }),
            ("basalt_drive_fill_bytes_per_second", "Rate of its filling.", |work| {
                Some(work.fill?.bytes_per_second())
            }),
            ("basalt_drive_fill_left_seconds", "Until it is full.", |work| {
                Some(work.fill?.left()?.as_secs())
            }),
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
                drives.filter(|(at, _)| self.places.seat(set.set, *at).node == node).count()
            };
            let online: usize = sets.iter().map(of_node).sum();
            let total = self.places.count(Some(node));
            (self.places.endpoint(node), [online, total - online, total])
        });
        let counts: Vec<(&str, [usize; 3])> = counts.collect();
        for (index, (name, help)) in [
            ("minio_node_drive_online_total", "Drives of the node that serve requests."),
            ("minio_node_drive_offline_total", "Drives of the node that do not."),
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

    /// One figure of each drive of these nodes that has it.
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
                let seat = self.places.seat(set.set, *position);
                let Some(value) = value(set, *position).filter(|_| nodes.contains(&seat.node))
                else {
                    continue;
                };
                let labels: [(&str, &dyn Display); 4] = [
                    ("server", &self.places.endpoint(seat.node)),
                    ("drive", &seat.path),
                    ("set", &set.set.0),
                    ("position", &position.0),
                ];
                text.sample(name, &labels, value);
            }
        }
    }

    /// Since the process started, over all cores. Counters that lack a core are left out: a smaller
    /// number would be taken for a restart.
    fn requests(&self, counts: Option<&Counts>, text: &mut Text) {
        let Some(counts) = counts else { return };
        let server: (&str, &dyn Display) = ("server", &self.server);
        apis("minio_s3_requests", server, [(None, &counts.apis)], text);
        let reasons = Rejection::ALL.map(|reason| match reason {
            Rejection::Auth => ("auth", "Refused for who asked."),
            Rejection::Time => ("timestamp", "Refused for the client's clock."),
            Rejection::Header => ("header", "Refused for a header."),
            Rejection::Invalid => ("invalid", "Refused as no request of S3."),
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
            (
                "basalt_read_windows_total",
                "Windows of payload that were read.",
                counts.windows.read,
            ),
        ] {
            text.family(name, help, "counter");
            text.sample(name, &[server], count);
        }
        let name = "basalt_read_windows_rebuilt_total";
        text.family(name, "Those of which shards were rebuilt from others.", "counter");
        text.sample(name, &[("cause", &"missing"), server], counts.windows.rebuilt_missing);
        text.sample(name, &[("cause", &"slow"), server], counts.windows.rebuilt_slow);
        for (name, help, bytes) in [
            ("basalt_index_memory_bytes", "Memory of the drives' indexes.", counts.index_bytes),
            ("basalt_index_memory_limit_bytes", "What they may take.", counts.index_bytes_max),
        ] {
            text.family(name, help, "gauge");
            text.sample(name, &[server], bytes);
        }
        webhooks::tell(counts, self.server, text);
    }

    /// By core, so that it is seen whether they are spread.
    fn connections(&self, listeners: &[Spread], text: &mut Text) {
        let mut open: BTreeMap<u16, u32> = BTreeMap::new();
        for (core, count) in listeners.iter().flat_map(Spread::open) {
            *open.entry(core.0).or_default() += count;
        }
        let name = "basalt_core_connections";
        text.family(name, "Connections that the core serves.", "gauge");
        for (core, count) in &open {
            text.sample(name, &[("server", &self.server), ("core", core)], count);
        }
    }

    fn buckets(&self, counts: Option<&Counts>, text: &mut Text) {
        let Some(counts) = counts else { return };
        let server: (&str, &dyn Display) = ("server", &self.server);
        let of_buckets = counts.buckets.iter().map(|(name, bucket)| (Some(name), &bucket.apis));
        apis("minio_bucket_requests", server, of_buckets, text);
        let figures: [Figure<BucketCounts>; 2] = [
            ("minio_bucket_traffic_received_bytes", "Bytes of bodies.", |one| one.received_bytes),
            ("minio_bucket_traffic_sent_bytes", "Bytes of bodies.", |one| one.sent_bytes),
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
    let figures: [Figure<ApiCounts>; 6] = [
        ("total", "Requests.", |api| api.requests),
        ("inflight_total", "Requests under way.", |api| api.in_flight),
        ("canceled_total", "Requests whose clients left.", |api| api.canceled),
        ("errors_total", "Answers of 400 and above.", |api| api.errors_4xx + api.errors_5xx),
        ("4xx_errors_total", "Answers of 400 to 499.", |api| api.errors_4xx),
        ("5xx_errors_total", "Answers of 500 and above.", |api| api.errors_5xx),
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
    text.family(&name, "Requests by the time to their first byte.", "gauge");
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
