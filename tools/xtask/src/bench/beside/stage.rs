//! One server program, started in the way that a kind of work needs. Every program gets the same
//! command line and environment, and listens on loopback only.

use std::fs;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::bench::user;
use crate::bench::work::{Target, Work};
use crate::chaos::{Ground, sum_of};
use crate::fleet::{Fleet, Shape};
use crate::server::{Launch, Layout, Server};

const SHAPE: Shape = Shape { nodes: 4, drives: 4, parity: 4 };
const PATIENCE: Duration = Duration::from_secs(120);
const ENVIRONMENT: [(&str, &str); 4] = [
    ("MINIO_STORAGE_CLASS_STANDARD", "EC:4"),
    // Without it MinIO takes no directory on the volume of the system.
    ("MINIO_CI_CD", "1"),
    ("MINIO_BROWSER", "off"),
    ("MINIO_UPDATE", "off"),
];
const UNSETTLED: &str = "basalt_unsettled_records";

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Setup {
    Plain,
    Tls,
    /// Four of them with four drives each; clients are at the first.
    Nodes,
    /// So many drives go once the objects are written.
    Lost(usize),
}

impl Setup {
    pub(super) fn of(kind: Work) -> Self {
        match kind {
            Work::GetTls => Self::Tls,
            Work::NodesGet | Work::NodesPut => Self::Nodes,
            Work::GetOneLost => Self::Lost(1),
            Work::GetFourLost => Self::Lost(4),
            _ => Self::Plain,
        }
    }
}

pub(crate) struct Stage {
    pub(crate) target: Target,
    setup: Setup,
    first: Launch,
    servers: Vec<Server>,
    /// Whether it has Basalt's metrics and log lines.
    is_basalt: bool,
}

/// Windows of payload that were read, and those of them that were rebuilt because a drive was slow.
#[derive(Default)]
pub(super) struct Windows {
    pub(super) read: f64,
    pub(super) hedged: f64,
}

impl Stage {
    pub(crate) fn start(program: &Path, folder: &Path, setup: Setup) -> Result<Self> {
        let alone = || Launch::new(program, folder, Layout::SIXTEEN);
        let mut launches = match setup {
            Setup::Plain | Setup::Lost(_) => vec![alone()?],
            Setup::Tls => vec![alone()?.secured()?],
            Setup::Nodes => {
                Fleet::new(program, folder, SHAPE, Ground::prepare(SHAPE.nodes)?)?.launches
            }
        };
        let mut servers = Vec::new();
        for launch in &mut launches {
            launch.environment.extend(ENVIRONMENT.map(|(name, value)| (name, value.to_owned())));
            // In a container, MinIO needs this variable to identify itself among the loopback
            // nodes.
            launch.environment.push(("_MINIO_SERVER_LOCAL", launch.address.to_string()));
            servers.push(launch.start()?);
        }
        for server in &mut servers {
            server.await_ready(PATIENCE)?;
        }
        let first = launches.swap_remove(0);
        await_metric(&first, "minio_cluster_drive_online_total", first.layout.drives as f64)?;
        let is_basalt = sum_of(&metrics(&first, "cluster")?, UNSETTLED).is_some();
        let mut target = Target::launched(&first, servers.iter().map(Server::pid).collect())?;
        target.credentials = user::create(&mut target.client())?;
        Ok(Self { target, setup, first, servers, is_basalt })
    }

    /// Restarts a single Basalt node, which then reads small objects from its drives. Until a
    /// checkpoint, it has them in memory.
    pub(crate) fn empty_journals(&mut self) -> Result<()> {
        if self.is_basalt {
            self.servers.remove(0).stop()?;
            self.servers.push(self.first.start()?);
            self.servers[0].await_ready(PATIENCE)?;
            self.target.pids = vec![self.servers[0].pid()];
        }
        Ok(())
    }

    /// Removes the drives that the setup marks as lost. Each is replaced by a file, so that no
    /// server can recreate the directory and heal it.
    pub(super) fn lose_drives(&self) -> Result<()> {
        let Setup::Lost(count) = self.setup else { return Ok(()) };
        if self.is_basalt {
            await_metric(&self.first, UNSETTLED, 0.0)?;
        }
        let mark = self.servers[0].log_mark();
        let paths: Vec<_> = (0..count).map(|drive| self.first.drive(drive)).collect();
        for path in &paths {
            fs::rename(path, path.with_extension("away")).context("losing a drive")?;
            fs::write(path, "").context("barring the place of a drive")?;
        }
        // MinIO opens files by their paths for each request; Basalt reads on until it has looked.
        for path in paths.iter().filter(|_| self.is_basalt) {
            self.servers[0].await_line(
                mark,
                &["drive fenced", &path.to_string_lossy()],
                PATIENCE,
            )?;
        }
        Ok(())
    }

    /// So far; none where the server does not count them.
    pub(super) fn windows(&self) -> Result<Windows> {
        if !self.is_basalt {
            return Ok(Windows::default());
        }
        let text = metrics(&self.first, "node")?;
        let slow = text.lines().filter(|line| line.contains("cause=\"slow\""));
        Ok(Windows {
            read: sum_of(&text, "basalt_read_windows_total").unwrap_or_default(),
            hedged: slow.filter_map(|line| sum_of(line, "basalt_read_windows_rebuilt_total")).sum(),
        })
    }
}

fn metrics(launch: &Launch, of: &str) -> Result<String> {
    let answer = launch.client(PATIENCE).probe(&format!("/minio/v2/metrics/{of}"));
    let answer = answer.map_err(std::io::Error::from).context("asking for metrics")?;
    ensure!(answer.status == 200, "metrics: status {}", answer.status);
    Ok(String::from_utf8_lossy(&answer.body).into_owned())
}

fn await_metric(launch: &Launch, name: &str, wanted: f64) -> Result<()> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let value = sum_of(&metrics(launch, "cluster")?, name);
        if value == Some(wanted) {
            return Ok(());
        }
        ensure!(Instant::now() < deadline, "{name} stays at {value:?} instead of {wanted}");
        thread::sleep(Duration::from_millis(100));
    }
}
