//! The nodes under measurement. Basalt and MinIO get the same command line and environment.

use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::Options;
use super::load::{Target, send_once};
use super::volumes::Volumes;
use super::work::{BUCKET, LISTED_BUCKET};
use crate::chaos::{Ground, sum_of};
use crate::fleet::{Fleet, Shape};
use crate::s3::{Payload, Request, sha256_hex};
use crate::server::{Launch, Layout};

pub(super) const LIMIT: Duration = Duration::from_secs(300);
pub(super) const NODES: usize = 4;
const ENVIRONMENT: [(&str, &str); 3] = [
    // Without this variable, MinIO refuses directories on the root volume.
    ("MINIO_CI_CD", "1"),
    ("MINIO_BROWSER", "off"),
    ("MINIO_UPDATE", "off"),
];
const UNSETTLED: &str = "basalt_unsettled_records";

pub(super) struct Deployment {
    pub(super) fleet: Fleet,
    /// Initially the root user on the first node.
    pub(super) target: Target,
    /// Whether the program has Basalt's metrics and log lines.
    pub(super) is_basalt: bool,
}

/// Prepares nodes on ports of one address that share one erasure set.
pub(super) fn plan(program: &Path, folder: &Path, nodes: usize, layout: Layout) -> Result<Fleet> {
    let shape = Shape { nodes, drives: layout.drives / nodes, parity: layout.parity };
    let mut fleet = Fleet::new(program, folder, shape, Ground::of_one_address(nodes)?)?;
    for launch in &mut fleet.launches {
        launch.environment.extend(ENVIRONMENT.map(|(name, value)| (name, value.to_owned())));
        // In a container, MinIO needs this variable to identify itself among the loopback nodes.
        launch.environment.push(("_MINIO_SERVER_LOCAL", launch.address.to_string()));
        if layout.drives == 1 {
            launch.drives = vec![launch.drive(0).display().to_string()];
        } else if nodes == 1 {
            launch.drives = vec![format!("{}/d{{1...{}}}", launch.folder.display(), layout.drives)];
        }
    }
    Ok(fleet)
}

/// Prepares this server on four nodes of four drives, with TLS.
pub(super) fn plan_cluster(options: &Options, folder: &Path) -> Result<Fleet> {
    let mut fleet = plan(&options.program()?, folder, NODES, Layout::SIXTEEN)?;
    fleet.secure()?;
    for launch in &mut fleet.launches {
        launch.environment.push(("BASALT_MEMORY", options.budget.clone()));
    }
    Ok(fleet)
}

impl Deployment {
    /// Returns when all drives are online and the buckets of the workloads exist.
    pub(super) fn start(fleet: Fleet) -> Result<Self> {
        let first = fleet.launches[0].clone();
        let mut target = Target::new(first.address, first.credentials.clone(), Vec::new());
        target.access.trust = first.authority.as_ref().map(|authority| authority.trust.clone());
        let mut this = Self { fleet, target, is_basalt: false };
        this.resume(LIMIT)?;
        this.await_metric("minio_cluster_drive_online_total", first.layout.drives as f64)?;
        this.is_basalt = sum_of(&metrics(&first, "cluster")?, UNSETTLED).is_some();
        if this.is_basalt {
            this.fleet.await_whole(LIMIT)?;
        }
        for bucket in [BUCKET, LISTED_BUCKET] {
            this.target.client().make_bucket(bucket)?;
        }
        Ok(this)
    }

    /// Starts the nodes that are not running, and waits until all are ready.
    pub(super) fn resume(&mut self, limit: Duration) -> Result<()> {
        let Self { fleet, target, .. } = self;
        fleet.start(Vec::from_iter(fleet.nodes().filter(|node| !fleet.is_up(*node))))?;
        target.pids = fleet.nodes().map(|node| fleet.server(node).pid()).collect();
        fleet.await_ready(limit).map(drop)
    }

    /// Waits until every node stores objects. MinIO's report all drives online before each has
    /// connected to the others, and meanwhile answer 503.
    pub(super) fn await_writes(&self) -> Result<()> {
        let (start, put) =
            (Instant::now(), Request::new("PUT", BUCKET, "ready").body(&[0; 1 << 20]));
        for launch in &self.fleet.launches {
            while let Err(error) = send_once(&mut launch.client(LIMIT), &put) {
                ensure!(start.elapsed() < LIMIT, "{} stores nothing: {error:#}", launch.address);
                thread::sleep(Duration::from_millis(100));
            }
        }
        Ok(())
    }

    /// Replaces drives by files, so that no server can recreate a directory and heal it.
    pub(super) fn lose_drives(&self, count: usize, volumes: &mut Volumes) -> Result<()> {
        if self.is_basalt {
            self.await_metric(UNSETTLED, 0.0)?;
        }
        let server = self.fleet.server(0);
        let mark = server.log_mark();
        let paths: Vec<_> = (0..count).map(|drive| self.fleet.drive(0, drive)).collect();
        for path in &paths {
            volumes.unmount(path)?;
            fs::rename(path, path.with_extension("away")).context("removing a drive")?;
            fs::write(path, "").context("replacing a drive by a file")?;
        }
        // MinIO opens files for each request. Basalt reads its open file until it checks the path.
        for path in paths.iter().filter(|_| self.is_basalt) {
            server.await_line(mark, &["drive fenced", &path.to_string_lossy()], LIMIT)?;
        }
        Ok(())
    }

    /// Marks the bucket of the workloads as training data. Earlier releases have no mark.
    pub(super) fn mark_training_data(&self) -> Result<()> {
        let (query, document) = ([("bucket", BUCKET)], br#"{"enabled":true}"#);
        let hash = sha256_hex(document);
        let request = Request::new("PUT", "minio", "admin/v3/set-bucket-training").query(&query);
        let request = Request { payload: Payload::Hashed(document, &hash), ..request };
        let answer =
            self.fleet.launches[0].client(LIMIT).call(&request).map_err(std::io::Error::from)?;
        let text = String::from_utf8_lossy(&answer.body);
        ensure!([200, 501].contains(&answer.status), "marking the bucket: {text}");
        Ok(())
    }

    fn await_metric(&self, name: &str, wanted: f64) -> Result<()> {
        let start = Instant::now();
        loop {
            let value = sum_of(&metrics(&self.fleet.launches[0], "cluster")?, name);
            if value == Some(wanted) {
                return Ok(());
            }
            ensure!(start.elapsed() < LIMIT, "{name} stays at {value:?} instead of {wanted}");
            thread::sleep(Duration::from_millis(100));
        }
    }
}

/// `scope` is `node` or `cluster`.
pub(super) fn metrics(launch: &Launch, scope: &str) -> Result<String> {
    let answer = launch.client(LIMIT).probe(&format!("/minio/v2/metrics/{scope}"));
    let answer = answer.map_err(std::io::Error::from).context("requesting metrics")?;
    ensure!(answer.status == 200, "metrics: status {}", answer.status);
    Ok(String::from_utf8_lossy(&answer.body).into_owned())
}

/// Calls the admin API as root. An empty response is `null`.
pub(super) fn admin(
    launch: &Launch,
    method: &'static str,
    route: &str,
    query: &[(&str, &str)],
) -> Result<Value> {
    let path = format!("admin/v3/{route}");
    let answer = launch.client(LIMIT).call(&Request::new(method, "minio", &path).query(query));
    let answer = answer.map_err(std::io::Error::from).with_context(|| path.clone())?;
    ensure!(answer.status == 200, "{path}: {}", String::from_utf8_lossy(&answer.body));
    Ok(if answer.body.is_empty() { Value::Null } else { serde_json::from_slice(&answer.body)? })
}
