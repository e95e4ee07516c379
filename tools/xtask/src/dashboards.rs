//! `cargo xtask dashboards`: Prometheus scrapes two nodes under load, and evaluates the Grafana
//! dashboards' queries.
//!
//! Every query of a dashboard has to have data, every series that MinIO's dashboards need has to be there with its
//! labels, figures have to be those of the load, and alerts have to notice a node that is killed.

mod prometheus;
mod queries;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use anyhow::{Result, ensure};
use clap::Args;

use crate::chaos::Ground;
use crate::fleet::{Fleet, Shape};
use crate::s3::{Client, Request};
use crate::verdict::Verdict;
use crate::{command, server};
use prometheus::{PAGES, Prometheus};
use queries::Needed;

const LIMIT: Duration = Duration::from_secs(90);
const SHAPE: Shape = Shape { nodes: 2, drives: 2, parity: 2 };
const MASTER_KEY: &str = "test:MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY=";

/// What is written once, before anything is scraped.
const AT_REST: [(&str, usize); 3] = [("a/one", 10), ("a/two", 20), ("b/three", 2 << 20)];
const FIGURES: [&str; 8] = [
    r#"minio_bucket_usage_object_total{bucket="rest"} == 3"#,
    r#"minio_bucket_objects_size_distribution{bucket="rest",range="LESS_THAN_1024_B"} == 2"#,
    r#"minio_cluster_objects_size_distribution{range="BETWEEN_1_MB_AND_10_MB"} == 1"#,
    r#"minio_bucket_requests_ttfb_seconds_distribution{bucket="rest",api="putobject",le="+Inf"} >= 3"#,
    r#"minio_node_drive_latency_us{api="write"} > 0"#,
    "minio_node_scanner_directories_scanned >= 2",
    "minio_inter_node_traffic_sent_bytes > 2^21",
    "minio_inter_node_traffic_received_bytes > 2^21",
];
const ALERTS: [&str; 4] =
    ["BasaltNodeNotScraped", "BasaltNodeOffline", "BasaltDriveOffline", "BasaltSetUnavailable"];

#[derive(Args)]
pub(crate) struct Options {
    /// Grafana dashboards (*.json, at any depth); by default those of tools/monitoring
    folder: Option<PathBuf>,
    /// The server program; by default it is built from this repository
    #[arg(long, value_name = "PROGRAM")]
    server: Option<PathBuf>,
}

pub(crate) fn run(options: &Options) -> Result<Verdict> {
    let own = command::repository().join("tools/monitoring");
    let dashboards = queries::dashboards(options.folder.as_ref().unwrap_or(&own))?;
    ensure!(!dashboards.is_empty(), "there is no dashboard (*.json) in that folder");
    let mut verdict = Verdict::default();
    verdict.check("tests of the alerts", prometheus::test_rules(&own.join("alerts.test.yml")));

    let program = server::program(options.server.as_deref())?;
    let folder = tempfile::Builder::new().prefix("dashboards-").tempdir_in(command::target())?;
    let mut scene = Scene::set_up(&program, folder.path(), &own.join("alerts.yml"))?;
    let needed = Needed::listed();
    verdict.check("series that MinIO's dashboards need", scene.await_data(&needed.selectors));
    verdict.check("figures of the load", scene.await_data(&FIGURES.map(str::to_owned)));
    for (name, queries) in dashboards {
        let (absent, queries): (Vec<_>, Vec<_>) =
            queries.into_iter().partition(|query| needed.is_absent(query));
        let shown = scene.await_data_of_one_job(&queries).map(|note| match absent.len() {
            0 => note,
            count => format!("{note}; {count} more are about targets of replication, and empty"),
        });
        verdict.check(&name, shown);
    }
    for file in ["basalt.json", "alerts.yml"] {
        verdict.check(&format!("names in {file}"), scene.check_names(&own.join(file)));
    }
    scene.fleet.kill([1])?;
    let alerts = ALERTS.map(|name| format!("ALERTS{{alertname=\"{name}\"}}"));
    verdict.check("alerts notice a dead node", scene.await_data(&alerts));
    println!("{verdict}");
    Ok(verdict)
}

struct Scene {
    prometheus: Prometheus,
    fleet: Fleet,
    /// Of the first node.
    client: Client,
}

impl Scene {
    fn set_up(program: &Path, folder: &Path, rules: &Path) -> Result<Self> {
        let mut fleet = Fleet::new(program, folder, SHAPE, Ground::prepare(SHAPE.nodes)?)?;
        for launch in &mut fleet.launches {
            launch.environment.push(("MINIO_KMS_SECRET_KEY", MASTER_KEY.to_owned()));
        }
        fleet.start(fleet.nodes())?;
        fleet.await_ready(LIMIT)?;
        let mut client = fleet.launches[0].client(LIMIT);
        for bucket in ["rest", "busy"] {
            eventually(|| client.make_bucket(bucket))?;
        }
        for (key, size) in AT_REST {
            eventually(|| {
                ask(&mut client, &Request::new("PUT", "rest", key).body(&vec![7; size]), 200)
            })?;
        }
        let nodes: Vec<_> = fleet.launches.iter().map(|launch| launch.address).collect();
        Ok(Self { prometheus: Prometheus::start(folder, &nodes, rules)?, fleet, client })
    }

    fn load(&mut self) -> Result<()> {
        if !self.fleet.is_up(1) {
            return Ok(());
        }
        let client = &mut self.client;
        ask(client, &Request::new("PUT", "busy", "key").body(&vec![7; 600_000]), 200)?;
        ask(client, &Request::new("GET", "busy", "key"), 200)?;
        ask(client, &Request::new("GET", "busy", "missing"), 404)
    }

    fn await_data(&mut self, queries: &[String]) -> Result<String> {
        eventually(|| {
            self.load()?;
            let empty = self.prometheus.empty(queries.iter().cloned())?;
            ensure!(empty.is_empty(), "no data for\n  {}", empty.join("\n  "));
            Ok(format!("{} queries", queries.len()))
        })
    }

    /// Who looks at a dashboard chooses one job for all of its panels.
    fn await_data_of_one_job(&mut self, queries: &[String]) -> Result<String> {
        ensure!(!queries.is_empty(), "it has no queries");
        let server = self.fleet.launches[0].address.to_string();
        eventually(|| {
            self.load()?;
            let mut tried = Vec::new();
            for job in PAGES {
                let filled = queries.iter().map(|query| queries::filled(query, job, &server));
                tried.push((self.prometheus.empty(filled)?, job));
            }
            let (empty, job) = tried.iter().min_by_key(|(empty, _)| empty.len()).expect("some");
            ensure!(empty.is_empty(), "no data for\n  {}", empty.join("\n  "));
            Ok(format!("{} queries have data from the page {job}", queries.len()))
        })
    }

    /// A misspelt name would pass for a quiet alert, or behind `or vector(0)`.
    fn check_names(&mut self, file: &Path) -> Result<String> {
        let text = fs::read_to_string(file)?;
        let page = self.client.probe("/minio/v2/metrics/cluster").map_err(io::Error::from)?;
        let page = String::from_utf8_lossy(&page.body);
        let is_unknown = |name: &&str| !page.contains(&format!("# TYPE {name} "));
        let unknown: Vec<&str> = queries::metrics(&text).filter(is_unknown).collect();
        ensure!(unknown.is_empty(), "the server has no {}", unknown.join(", "));
        Ok(String::new())
    }
}

fn ask(client: &mut Client, request: &Request<'_>, status: u16) -> Result<()> {
    let answer = client.call(request).map_err(io::Error::from)?;
    ensure!(
        answer.status == status,
        "{} {}: status {}",
        request.method,
        request.key,
        answer.status
    );
    Ok(())
}

fn eventually<T>(mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let start = Instant::now();
    loop {
        match attempt() {
            Err(_) if start.elapsed() < LIMIT => thread::sleep(Duration::from_millis(500)),
            outcome => return outcome,
        }
    }
}
