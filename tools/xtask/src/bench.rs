//! `cargo xtask bench`: parses the options and chooses the measurement. The default compares a
//! cluster of four nodes, with four drives each and TLS, with MinIO's.
//!
//! Results are medians over the rounds. CPU is the server's user and system time over all threads.

mod brokers;
mod catalog;
mod cgroup;
mod client;
mod compare;
mod compression;
mod crowd;
mod deployment;
mod healing;
mod keys;
mod load;
mod memory;
mod page;
mod patterns;
mod profile;
mod program;
mod reshape;
mod space;
mod start;
mod table;
mod user;
mod usual_load;
mod volumes;
mod work;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::{ArgGroup, Args};

use crate::command;
use crate::server::{self, Layout};
use crate::verdict::Verdict;
pub(crate) use usual_load::run as run_usual_load;
use work::Work;

const MIB: f64 = (1 << 20) as f64;

#[derive(Args)]
#[command(group = ArgGroup::new("mode"))]
#[command(group = ArgGroup::new("alone").multiple(true).conflicts_with_all(["beside", "profile"]))]
pub(crate) struct Options {
    /// Use fewer keys and shorter rounds, as a smoke test
    #[arg(long)]
    short: bool,
    /// Write the tables into docs/reference/performance.md
    #[arg(long, conflicts_with_all = ["short", "drives", "objects", "memory"])]
    record: bool,
    /// 4 directories (2+2) or 16 (12+4) [default: 16; with --memory: both]
    #[arg(long, value_name = "4|16")]
    #[arg(conflicts_with_all = ["objects", "space", "healing", "reshape", "start", "client"])]
    drives: Option<Layout>,
    /// Measure this program instead of building the server
    #[arg(long, value_name = "PROGRAM")]
    server: Option<PathBuf>,
    /// Programs to compare by turns: minio, weed (SeaweedFS), garage, nginx, or other builds of this server
    /// [default for the cluster: the MinIO that `cargo xtask ci` installs]
    #[arg(long, value_name = "PROGRAM")]
    beside: Vec<PathBuf>,
    /// Number of rounds [default: 3; with --start: 9]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: Option<u32>,
    /// Number of connections, except for listing and single-stream workloads
    #[arg(long, default_value_t = work::CONNECTIONS, conflicts_with = "record")]
    connections: usize,
    /// Length of each measurement [default: 8, short: 2, by size or scenario: 6, short: 1.5]
    #[arg(long, value_parser = seconds)]
    seconds: Option<Duration>,
    /// Keys in the bucket that is listed [default: 3000]; with --patterns: samples [default: 100000,
    /// short: 100] and keys of the large index [default: 250000, short: 300]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    keys: Option<u64>,
    /// With --objects, --space, --healing and --reshape: the memory of each node
    #[arg(long, env = "BASALT_MEMORY", default_value = "1GiB")]
    budget: String,
    /// Parent directory of the drives [default: a folder under target]
    #[arg(long)]
    folder: Option<PathBuf>,
    /// Profile this server with `perf record` in the last round of each workload
    #[arg(long)]
    profile: bool,
    /// Compare only these workloads
    #[arg(long, value_enum, value_delimiter = ',')]
    #[arg(conflicts_with_all = ["sizes", "patterns", "start", "compression", "objects", "space"])]
    #[arg(conflicts_with_all = ["memory", "healing", "reshape", "brokers", "catalog", "client"])]
    work: Vec<Work>,
    /// Instead, compare the cluster on io_uring with the same program on epoll
    #[arg(long, group = "mode", conflicts_with = "beside")]
    epoll: bool,
    /// Instead, compare one node by object size; 4KiB is also read over one connection
    #[arg(long, value_delimiter = ',', value_parser = basalt_bench::units::parse_size)]
    #[arg(num_args = 0.., default_missing_value = "4KiB,256KiB,10MiB", group = "mode")]
    sizes: Vec<u64>,
    /// With --sizes: one drive instead of an erasure set
    #[arg(long, requires = "sizes", conflicts_with = "drives")]
    one_drive: bool,
    /// Instead, compare the workloads of --work on one node, such as listings and lost drives
    #[arg(long, group = "mode")]
    scenarios: bool,
    /// Instead, measure how fast four nodes heal a replaced drive, and a node that has missed writes
    #[arg(long, groups = ["mode", "alone"])]
    healing: bool,
    /// Instead, compare reshapes and a decommission with the rate of PUTs
    #[arg(long, groups = ["mode", "alone"])]
    reshape: bool,
    /// Instead, compare the workloads of analytics and training jobs [default: all parts]
    #[arg(long, value_name = "PART", value_delimiter = ',', num_args = 0.., group = "mode")]
    patterns: Option<Vec<patterns::Part>>,
    /// With --patterns: run each server in a cgroup with this much memory, page cache included
    #[arg(long, value_name = "SIZE", requires = "patterns")]
    #[arg(value_parser = basalt_bench::units::parse_data_size)]
    memory_limit: Option<u64>,
    /// With --memory-limit: create the cgroups in this one [default: that of this process]
    #[arg(long, value_name = "DIRECTORY", requires = "memory_limit")]
    cgroup: Option<PathBuf>,
    /// Instead, compare the time until one drive is ready, and the idle memory, with default settings
    #[arg(long, group = "mode", conflicts_with = "profile")]
    start: bool,
    /// Instead, compare the space and CPU time that compression takes for these files, and for random bytes
    #[arg(long, value_name = "FILE", value_delimiter = ',', group = "mode")]
    compression: Vec<PathBuf>,
    /// Instead, measure whether each installed broker gets the events of 4 KiB PUTs as fast as they come
    #[arg(long, groups = ["mode", "alone"])]
    brokers: bool,
    /// Instead, compare the Iceberg catalog's loads and commits with Iceberg's JDBC catalog on PostgreSQL
    #[arg(long, groups = ["mode", "alone"])]
    catalog: bool,
    /// Instead, compare the binary's client with MinIO's mc: many small files (--keys), and a large one
    #[arg(long, groups = ["mode", "alone"])]
    client: bool,
    /// Instead, measure the space that objects of several sizes use on four drives, before and
    /// after deletion
    #[arg(long, groups = ["mode", "alone"])]
    space: bool,
    /// Instead, check requests, memory, a restart and the healing of a drive at each of these
    /// object counts on four drives, then delete and purge all objects
    #[arg(long, value_name = "N", value_delimiter = ',', groups = ["mode", "alone"])]
    objects: Vec<u64>,
    /// With --objects: a node for each drive
    #[arg(long, requires = "objects")]
    nodes: bool,
    /// With --objects: two drives (1+1), each with as many keys as one of four, for less CPU time
    #[arg(long, requires = "objects")]
    two_drives: bool,
    /// With --objects and --space: how long to wait for deleted keys to be purged
    #[arg(long, default_value_t = 300)]
    purge_seconds: u64,
    /// Instead, run all workloads for this many minutes and check for memory growth
    #[arg(long, value_name = "MINUTES", groups = ["mode", "alone"])]
    memory: Option<u64>,
}

type Measure = fn(&Options, &Path) -> Result<Verdict>;

impl Options {
    fn program(&self) -> Result<PathBuf> {
        server::program(self.server.as_deref())
    }

    fn is_by_size(&self) -> bool {
        !self.sizes.is_empty()
    }

    /// Whether the comparison is the default one, or has some of its rows.
    fn is_of_cluster(&self) -> bool {
        let is_default = !self.is_by_size() && !self.scenarios && self.work.is_empty();
        is_default || self.work.iter().any(|work| work.case(1).setup.is_cluster())
    }

    /// The drives of a comparison.
    fn layout(&self) -> Layout {
        let one = self.one_drive.then_some(Layout { drives: 1, parity: 0 });
        one.or(self.drives).unwrap_or(Layout::SIXTEEN)
    }

    fn window(&self) -> Duration {
        self.seconds.unwrap_or(Duration::from_secs(if self.short { 2 } else { 8 }))
    }

    fn rounds(&self) -> u32 {
        self.rounds.unwrap_or(3)
    }

    /// The measurement, and the flag that selects it.
    fn mode(&self) -> (Measure, &'static str) {
        match self {
            Self { objects, .. } if !objects.is_empty() => (keys::run, "--objects"),
            Self { memory: Some(_), .. } => (memory::run, "--memory"),
            Self { space: true, .. } => (space::run, "--space"),
            Self { patterns: Some(_), .. } => (patterns::run, "--patterns"),
            Self { healing: true, .. } => (healing::run, "--healing"),
            Self { reshape: true, .. } => (reshape::run, "--reshape"),
            Self { compression, .. } if !compression.is_empty() => {
                (compression::run, "--compression")
            }
            Self { brokers: true, .. } => (brokers::run, "--brokers"),
            Self { catalog: true, .. } => (catalog::run, "--catalog"),
            Self { client: true, .. } => (client::run, "--client"),
            Self { start: true, .. } => (start::run, "--start"),
            Self { epoll: true, .. } => (compare::run, "--epoll"),
            Self { one_drive: true, .. } => (compare::run, "--sizes --one-drive"),
            _ if self.is_by_size() => (compare::run, "--sizes"),
            _ if self.is_of_cluster() => (compare::run, ""),
            _ => (compare::run, "--scenarios"),
        }
    }
}

fn seconds(text: &str) -> Result<Duration> {
    let length = Duration::try_from_secs_f64(text.parse()?)?;
    ensure!(!length.is_zero(), "nothing is measured in no time");
    Ok(length)
}

pub(crate) fn run(options: &Options) -> Result<Verdict> {
    ensure!(options.connections > 0, "--connections must be at least 1");
    let parent = options.folder.clone().unwrap_or_else(command::target);
    let folder = tempfile::Builder::new().prefix("bench-").tempdir_in(parent);
    let folder = folder.context("a folder for the drives")?;
    let (measure, flag) = options.mode();
    if options.record {
        // A missing marker should fail before the measurements.
        page::Page::of(flag)?;
    }
    measure(options, folder.path())
}

/// Keeps earlier writes and removals on the folder's volume out of the next measurement.
fn flush(folder: &Path) -> Result<()> {
    let limit = Duration::from_secs(1200);
    command::output(Command::new("sync").arg("--file-system").arg(folder), limit).map(drop)
}
