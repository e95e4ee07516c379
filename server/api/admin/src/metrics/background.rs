//! Per-core metrics of drives, healing, peer connections and the usage scanner. A core reports
//! cached values and starts slow measurements for the next scrape.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use basalt_cluster::layout::DeploymentInventory;
use basalt_cluster::local_drives::CoreSupervisors;
use basalt_cluster::runner::{Runner, Setting};
use basalt_cluster::supervisor::MeterSnapshot;
use basalt_engine::runtime::CoreId;
use basalt_engine::seam::{Clock, Moment, Spawn, SpawnBlocking};
use basalt_engine::units::{DriveIndex, SetIndex};
use basalt_jobs::{ExpiryCounts, Jobs};
use basalt_net::link;
use basalt_settings::dynamic::LiveSettings;
use basalt_store::Store;

use super::usage_scanner::{UsageScanResult, UsageScanner};
use super::{MetricSpec, NodeMetricsWriter, Text};

/// How long a file system's count of free inodes is cached.
const INODES_KEPT: Duration = Duration::from_secs(10);

type SetPosition = (SetIndex, DriveIndex);

/// The background metrics of one core, or the sum of several cores.
#[derive(Default)]
pub struct Background {
    drives: BTreeMap<SetPosition, Drive>,
    pub(crate) offline_reasons: BTreeMap<SetPosition, String>,
    sent_bytes: u64,
    received_bytes: u64,
    expiry: ExpiryCounts,
    settled: u64,
    /// When a key was last settled, or else when the core started.
    settled_at: Moment,
    pub(super) scanned: Option<UsageScanResult>,
}

struct Drive {
    measured: MeterSnapshot,
    free_inodes: Option<u64>,
}

impl Background {
    pub(crate) fn add(&mut self, other: Self) {
        self.drives.extend(other.drives);
        self.offline_reasons.extend(other.offline_reasons);
        self.sent_bytes += other.sent_bytes;
        self.received_bytes += other.received_bytes;
        self.expiry.add(other.expiry);
        self.settled += other.settled;
        self.settled_at = self.settled_at.max(other.settled_at);
        self.scanned = self.scanned.take().or(other.scanned);
    }
}

/// The sources from which one core reads its background metrics.
pub struct Gauges {
    store: Store,
    places: Rc<DeploymentInventory>,
    hosts: CoreSupervisors,
    inodes: BTreeMap<SetPosition, Rc<Inodes>>,
    scanner: Option<Rc<UsageScanner>>,
    began: Moment,
}

#[derive(Default)]
struct Inodes {
    free: Cell<Option<u64>>,
    /// A file system that hangs keeps one thread, however often metrics are read.
    is_asked: Cell<bool>,
}

impl Gauges {
    pub fn new(
        runner: &Runner,
        store: Store,
        places: Rc<DeploymentInventory>,
        hosts: CoreSupervisors,
        adjusted: LiveSettings,
    ) -> Self {
        let inodes = hosts.keys().map(|set_position| (*set_position, Rc::default())).collect();
        let is_first = store.runtime().core() == CoreId(0);
        let pause = Setting::new(move || adjusted.borrow().expiry.interval);
        let scanner = is_first
            .then(|| UsageScanner::start(runner, store.clone(), places.nodes.len() as u32, pause));
        Self { began: store.runtime().now(), store, places, hosts, inodes, scanner }
    }

    pub fn read(&self, wants_scan: bool) -> Background {
        let drives = self.hosts.iter().map(|(set_position, host)| {
            let free_inodes = host.drive().and_then(|_| self.free_inodes(*set_position));
            (*set_position, Drive { measured: host.measured(), free_inodes })
        });
        let offline =
            self.hosts.iter().filter_map(|(at, host)| Some((*at, host.offline_reason()?)));
        let scanned = self.scanner.as_ref().filter(|_| wants_scan).map(|scanner| {
            scanner.begin_if_due();
            scanner.scanned()
        });
        let (settled, settled_at) = self.store.repair().settled();
        Background {
            drives: drives.collect(),
            offline_reasons: offline.collect(),
            sent_bytes: link::bytes_sent(),
            received_bytes: link::bytes_received(),
            expiry: self.store.lifecycle().expiry_counts(),
            settled,
            settled_at: settled_at.max(self.began),
            scanned,
        }
    }

    /// The free inodes of a drive's file system; `None` for a block device.
    fn free_inodes(&self, set_position: SetPosition) -> Option<u64> {
        let inodes = Rc::clone(&self.inodes[&set_position]);
        let known = inodes.free.get();
        if !inodes.is_asked.replace(true) {
            let directory =
                Path::new(&self.places.drive(set_position.0, set_position.1).path).join(".");
            let runtime = self.store.runtime().clone();
            self.store.runtime().spawn(async move {
                let stats =
                    runtime.spawn_blocking(move || rustix::fs::statvfs(directory).ok()).await;
                inodes.free.set(stats.ok().flatten().map(|stats| stats.f_ffree));
                runtime.sleep(INODES_KEPT).await;
                inodes.is_asked.set(false);
            });
        }
        known
    }
}

impl NodeMetricsWriter<'_> {
    pub(super) fn background(&self, all: &Background, now: Moment, text: &mut Text) {
        for (name, help, count) in [
            ("minio_inter_node_traffic_sent_bytes", "Bytes sent to other nodes.", all.sent_bytes),
            (
                "minio_inter_node_traffic_received_bytes",
                "Bytes received from other nodes.",
                all.received_bytes,
            ),
            ("basalt_settled_keys_total", "Keys healed to full redundancy.", all.settled),
            (
                "minio_node_ilm_versions_scanned",
                "Versions checked against lifecycle rules.",
                all.expiry.judged,
            ),
            (
                "basalt_lifecycle_expired_total",
                "Versions deleted by lifecycle rules.",
                all.expiry.expired,
            ),
            (
                "basalt_lifecycle_aborted_total",
                "Multipart uploads aborted by lifecycle rules.",
                all.expiry.aborted,
            ),
            (
                "basalt_lifecycle_failures_total",
                "Failed lifecycle actions, retried in a later pass.",
                all.expiry.failures,
            ),
            ("basalt_lifecycle_passes_total", "Lifecycle passes over a bucket.", all.expiry.passes),
        ] {
            text.single(name, help, "counter", self.server, count);
        }
        let name = "minio_heal_time_last_activity_nano_seconds";
        let idle = now.since(all.settled_at).as_nanos();
        text.single(
            name,
            "Nanoseconds since a key was last healed, or since start-up.",
            "gauge",
            self.server,
            idle,
        );
        self.own_drives(&all.drives, text);
    }

    fn own_drives(&self, drives: &BTreeMap<SetPosition, Drive>, text: &mut Text) {
        let server: (&str, &dyn Display) = ("server", &self.server);
        let path =
            |set_position: &SetPosition| &self.places.drive(set_position.0, set_position.1).path;
        let figures: [MetricSpec<Drive, Option<u64>>; 4] = [
            ("free_inodes", "Free inodes of the drive's file system.", |one| one.free_inodes),
            ("io_waiting", "Requests waiting for the drive.", |one| Some(one.measured.waiting)),
            ("errors_availability", "Failed drive requests.", |one| Some(one.measured.failures)),
            ("errors_timeout", "Drive timeouts.", |one| Some(one.measured.silences)),
        ];
        for (figure, help, value) in figures {
            let name = format!("minio_node_drive_{figure}");
            text.family(
                &name,
                help,
                if figure.starts_with("errors") { "counter" } else { "gauge" },
            );
            for (set_position, drive) in drives {
                if let Some(value) = value(drive) {
                    text.sample(&name, &[server, ("drive", path(set_position))], value);
                }
            }
        }
        let name = "minio_node_drive_latency_us";
        text.family(name, "Mean latency in microseconds of requests that waited for the drive in the last minute.", "gauge");
        for (set_position, drive) in drives {
            for (kind, mean) in &drive.measured.means {
                text.sample(
                    name,
                    &[server, ("drive", path(set_position)), ("api", kind)],
                    mean.as_micros(),
                );
            }
        }
    }
}
