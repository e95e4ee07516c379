//! `cargo xtask bench`: parses the options and chooses the measurement. The default compares a
//! cluster of four nodes, with four drives each and TLS, with MinIO's.
//!
//! Results are medians over the rounds. CPU is the server's user and system time over all threads.

mod brokers;
mod catalog;
mod cgroup;
mod client;
mod cluster;
mod compare;
mod compression;
mod conversion;
mod crowd;
mod deployment;
mod healing;
mod identities;
mod keys;
mod load;
mod memory;
mod messages;
mod overwrites;
mod page;
mod patterns;
mod profile;
mod program;
mod rebuild;
mod scale;
mod slow_clients;
mod space;
mod start;
mod table;
mod user;
mod work;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::{ArgGroup, Args};

use crate::command;
use crate::server::{self, Layout};
use crate::verdict::Verdict;
use work::Work;

const MIB: f64 = (1 << 20) as f64;

#[derive(Args)]
#[command(group = ArgGroup::new("crowd").conflicts_with_all([
    "record", "memory", "profile", "drives", "work", "beside", "rebuild", "identities", "healing",
]))]
pub(crate) struct Options {
    /// Use fewer keys and shorter rounds, as a smoke test
    #[arg(long)]
    short: bool,
    /// Write the chart and tables into docs/reference/performance.md
    #[arg(long, conflicts_with_all = ["short", "drives"])]
    record: bool,
    /// 4 directories (2+2) or 16 (12+4) [default: 16; with --memory and --rebuild: both]
    #[arg(long, value_name = "4|16")]
    drives: Option<Layout>,
    /// Measure this program instead of building the server
    #[arg(long, value_name = "PROGRAM")]
    server: Option<PathBuf>,
    /// Number of rounds [default: 3; with --start: 9]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: Option<u32>,
    /// Number of connections, except for listing and single-stream workloads
    #[arg(long, default_value_t = work::CONNECTIONS, conflicts_with = "record")]
    connections: usize,
    /// Length of each measurement [default: 8, short: 2, by size or scenario: 6, short: 1.5]
    #[arg(long, value_parser = seconds)]
    seconds: Option<Duration>,
    /// Keys in the bucket that is listed [default: 3000]; with --healing: objects that the node
    /// misses [default: 10000, short: 2000]; with --conversion: small objects [default: 20000,
    /// short: 2000]; with --patterns: samples [default: 100000, short: 100] and keys of the large
    /// index [default: 250000, short: 300]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    keys: Option<u64>,
    /// Instead, measure requests, memory, a restart and the healing of a drive at each of these
    /// object counts on four drives (with --nodes: on four nodes), then delete and purge all objects
    #[arg(long, value_name = "N", value_delimiter = ',', group = "crowd")]
    objects: Vec<u64>,
    /// With --objects: two drives (1+1), each with as many keys as one of four, for less CPU time
    #[arg(long, requires = "objects")]
    two_drives: bool,
    /// Instead, measure the space that objects of several sizes use on four drives, before and
    /// after deletion
    #[arg(long, group = "crowd", conflicts_with = "nodes")]
    space: bool,
    /// Instead, measure a fast client beside 1,000 slow downloads and 300 slow uploads
    #[arg(long, group = "crowd", conflicts_with = "nodes")]
    slow_clients: bool,
    /// Instead, measure write amplification and latency on a drive that is 50, 80 and 90 % full; needs root
    #[arg(long, group = "crowd", conflicts_with = "nodes")]
    overwrites: bool,
    /// With --objects, --space, --slow-clients, --overwrites and --conversion: the memory of each node
    #[arg(long, env = "BASALT_MEMORY", default_value = "1GiB")]
    budget: String,
    /// With --objects and --space: how long to wait for deleted keys to be purged
    #[arg(long, default_value_t = 300)]
    purge_seconds: u64,
    /// Instead, compare only these workloads
    #[arg(long, value_enum, value_delimiter = ',')]
    work: Vec<Work>,
    /// Parent directory of the drives [default: a folder under target]
    #[arg(long)]
    folder: Option<PathBuf>,
    /// Instead, run all workloads for this many minutes and check for memory growth
    #[arg(long, value_name = "MINUTES", conflicts_with_all = ["record", "work", "profile"])]
    memory: Option<u64>,
    /// Instead, compare four nodes of four drives with one node of sixteen: healthy, with a dead
    /// node, and with a slow node
    #[arg(long, group = "own_servers")]
    #[arg(conflicts_with_all = ["record", "memory", "profile", "drives"])]
    nodes: bool,
    /// Programs to compare by turns: minio, weed (SeaweedFS), nginx, or other builds of this server
    /// [default for the cluster: the MinIO that `cargo xtask ci` installs].
    /// With --nodes: one binary, on the same layout. With --rebuild: another build of this server.
    /// With --identities: replaces this build
    #[arg(long, value_name = "PROGRAM", conflicts_with = "memory")]
    beside: Vec<PathBuf>,
    /// Instead, compare one node by object size; 4KiB is also read over one connection
    #[arg(long, value_delimiter = ',', value_parser = basalt_bench::units::parse_size)]
    #[arg(num_args = 0.., default_missing_value = "4KiB,256KiB,10MiB")]
    #[arg(conflicts_with_all = ["work", "scenarios", "own_servers", "crowd", "memory"])]
    sizes: Vec<u64>,
    /// Instead, compare the workloads of --work on one node, such as listings and lost drives
    #[arg(long, conflicts_with_all = ["own_servers", "crowd", "memory"])]
    scenarios: bool,
    /// Instead, compare the workloads of analytics and training jobs [default: all parts]
    #[arg(long, value_name = "PART", value_delimiter = ',', num_args = 0.., group = "own_servers")]
    #[arg(conflicts_with_all = ["record", "memory", "work", "crowd"])]
    patterns: Option<Vec<patterns::Part>>,
    /// With --patterns: run each server in a cgroup with this much memory, page cache included
    #[arg(long, value_name = "SIZE", requires = "patterns")]
    #[arg(value_parser = basalt_bench::units::parse_data_size)]
    memory_limit: Option<u64>,
    /// With --memory-limit: create the cgroups in this one [default: that of this process]
    #[arg(long, value_name = "DIRECTORY", requires = "memory_limit")]
    cgroup: Option<PathBuf>,
    /// Instead, measure the costs that could grow with sets, nodes or buckets [default: all parts]
    #[arg(long, value_name = "PART", value_delimiter = ',', num_args = 0.., group = "own_servers")]
    #[arg(conflicts_with_all = ["record", "memory", "profile", "drives", "work", "crowd"])]
    scale: Option<Vec<scale::Part>>,
    /// Instead, measure how fast a replacement drive heals
    #[arg(long, group = "own_servers")]
    #[arg(conflicts_with_all = ["record", "memory", "profile"])]
    rebuild: bool,
    /// Instead, measure how long four nodes take to heal what one has missed, idle and under load,
    /// and the clients' p99 with and without healing
    #[arg(long, group = "own_servers")]
    #[arg(conflicts_with_all = ["record", "memory", "profile", "drives", "work", "beside"])]
    healing: bool,
    /// Instead, measure requests and admin calls with 100,000 users and their access keys
    #[arg(long, group = "own_servers")]
    #[arg(conflicts_with_all = ["record", "memory", "profile", "server", "drives"])]
    identities: bool,
    /// Instead, compare the conversion of MinIO's files with PUTs on the same drives, four by default
    #[arg(long, group = "own_servers")]
    #[arg(conflicts_with_all = ["record", "memory", "profile", "work", "beside", "crowd"])]
    conversion: bool,
    /// With --conversion: a single drive, which needs the fewest files for many keys
    #[arg(long, requires = "conversion", conflicts_with = "drives")]
    one_drive: bool,
    /// Instead, compare the time until one drive is ready, and the idle memory, with default settings
    #[arg(long, group = "own_servers")]
    #[arg(conflicts_with_all = ["record", "memory", "profile", "drives", "work", "crowd"])]
    start: bool,
    /// Instead, compare the space and CPU time that compression takes for these files, and for random bytes
    #[arg(long, value_name = "FILE", value_delimiter = ',', group = "own_servers")]
    #[arg(conflicts_with_all = ["record", "memory", "work", "crowd"])]
    compression: Vec<PathBuf>,
    /// Instead, measure whether each installed broker gets the events of 4 KiB PUTs as fast as they come
    #[arg(long, group = "own_servers")]
    #[arg(conflicts_with_all = ["record", "memory", "profile", "work", "crowd", "beside"])]
    brokers: bool,
    /// Instead, compare the Iceberg catalog's loads and commits with Iceberg's JDBC catalog on PostgreSQL
    #[arg(long, group = "own_servers")]
    #[arg(conflicts_with_all = ["record", "memory", "profile", "work", "crowd", "beside"])]
    catalog: bool,
    /// Instead, compare the binary's client with MinIO's mc: many small files (--keys), and a large one
    #[arg(long, group = "own_servers")]
    #[arg(conflicts_with_all = ["record", "memory", "profile", "drives", "work", "crowd", "beside"])]
    client: bool,
    /// Profile this server with `perf record` in the last round of each workload
    #[arg(long)]
    profile: bool,
}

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

    fn window(&self) -> Duration {
        self.seconds.unwrap_or(Duration::from_secs(if self.short { 2 } else { 8 }))
    }

    fn rounds(&self) -> u32 {
        self.rounds.unwrap_or(3)
    }

    /// The program beside ours, where there can be only one.
    fn other(&self) -> Result<Option<&Path>> {
        ensure!(self.beside.len() <= 1, "this measurement takes one --beside");
        Ok(self.beside.first().map(PathBuf::as_path))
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
    let measure = match options {
        Options { objects, .. } if !objects.is_empty() => keys::run,
        Options { space: true, .. } => space::run,
        Options { slow_clients: true, .. } => slow_clients::run,
        Options { overwrites: true, .. } => overwrites::run,
        Options { nodes: true, .. } => cluster::run,
        Options { patterns: Some(_), .. } => patterns::run,
        Options { scale: Some(_), .. } => scale::run,
        Options { rebuild: true, .. } => rebuild::run,
        Options { healing: true, .. } => healing::run,
        Options { conversion: true, .. } => conversion::run,
        Options { identities: true, .. } => identities::run,
        Options { compression, .. } if !compression.is_empty() => compression::run,
        Options { brokers: true, .. } => brokers::run,
        Options { catalog: true, .. } => catalog::run,
        Options { client: true, .. } => client::run,
        Options { start: true, .. } => start::run,
        Options { memory: Some(_), .. } => memory::run,
        _ => compare::run,
    };
    measure(options, folder.path())
}

/// Keeps earlier writes and removals on the folder's volume out of the next measurement.
fn flush(folder: &Path) -> Result<()> {
    let limit = Duration::from_secs(1200);
    command::output(Command::new("sync").arg("--file-system").arg(folder), limit).map(drop)
}
