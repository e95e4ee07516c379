//! `cargo xtask bench`: measures the server's throughput and CPU cost, and the volume's raw
//! throughput, in one run.
//!
//! Each round runs every workload on every layout. Odd rounds reverse the order to cancel machine
//! drift. Results are medians over the rounds. CPU is the server's user and system time over all
//! threads; the client's is shown next to it.

mod beside;
mod cluster;
mod conversion;
mod crowd;
mod healing;
mod history;
mod identities;
mod keys;
mod load;
mod memory;
mod messages;
mod profile;
mod program;
mod raw;
mod rebuild;
mod sizes;
mod space;
mod user;
mod work;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::{ArgGroup, Args};

use crate::command;
use crate::s3::Credentials;
use crate::server::{self, Launch, Layout, Server};
use crate::verdict::Verdict;
use history::{Figures, Row};
use work::{Target, Work};

#[derive(Args)]
#[command(group = ArgGroup::new("crowd").conflicts_with_all([
    "record", "memory", "profile", "drives", "work", "beside", "rebuild", "identities", "healing",
]))]
pub(crate) struct Options {
    /// Use fewer keys and shorter rounds, as a smoke test
    #[arg(long)]
    short: bool,
    /// Append the figures to benches/history.ndjson; with --beside also write the chart and
    /// tables of docs/reference/performance.md and README.md
    #[arg(long, conflicts_with_all = ["short", "server"])]
    record: bool,
    /// Only 4 directories (2+2) or only 16 (12+4)
    #[arg(long, value_name = "4|16")]
    drives: Option<Layout>,
    /// Another server binary with a compatible command line, or the URL of a running server
    #[arg(long, value_name = "PROGRAM|URL")]
    server: Option<String>,
    /// Process id of a server given by URL, to measure its CPU time
    #[arg(long)]
    pid: Option<u32>,
    #[arg(long, env = "AWS_ACCESS_KEY_ID")]
    access_key: Option<String>,
    #[arg(long, env = "AWS_SECRET_ACCESS_KEY", hide_env_values = true)]
    secret_key: Option<String>,
    /// Number of rounds [default: 3]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: Option<u32>,
    /// Number of connections, except for listing and single-stream workloads; the history uses the
    /// default
    #[arg(long, default_value_t = work::CONNECTIONS, conflicts_with = "record")]
    connections: usize,
    /// Length of each measurement [default: 8, short: 2, with --beside alone: 6, short: 1.5]
    #[arg(long, value_parser = seconds)]
    seconds: Option<Duration>,
    /// Keys in the bucket that is listed [default: 100000, short: 5000, with --scenarios: 3000]; with
    /// --healing: objects that the node misses [default: 10000, short: 2000]; with --conversion: small
    /// objects [default: 20000, short: 2000]
    #[arg(long)]
    keys: Option<u64>,
    /// Instead, measure requests, memory and a restart at each of these object counts on four
    /// drives (with --nodes: on four nodes), and the remaining usage after deleting all objects
    #[arg(long, value_name = "N", value_delimiter = ',', group = "crowd")]
    objects: Vec<u64>,
    /// Instead, measure the space that objects of several sizes use on four drives, before and
    /// after deletion
    #[arg(long, group = "crowd", conflicts_with = "nodes")]
    space: bool,
    /// With --objects, --space and --conversion: the memory of each node
    #[arg(long, env = "BASALT_MEMORY", default_value = "1GiB")]
    budget: String,
    /// With --objects and --space: how long to wait for deleted keys to be purged
    #[arg(long, default_value_t = 300)]
    purge_seconds: u64,
    /// Run only these workloads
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
    /// Programs to compare by turns: minio, weed (SeaweedFS), nginx, or other builds of this server.
    /// With --nodes: one binary, on the same layout. With --rebuild: another build of this server.
    /// With --identities: replaces this build
    #[arg(long, value_name = "PROGRAM", conflicts_with_all = ["memory", "pid"])]
    beside: Vec<PathBuf>,
    /// With --beside: the object sizes; 4KiB is also read over one connection
    #[arg(long, value_delimiter = ',', value_parser = basalt_bench::units::parse_size)]
    #[arg(default_value = "4KiB,256KiB,10MiB", requires = "beside")]
    #[arg(conflicts_with_all = ["work", "scenarios", "own_servers"])]
    sizes: Vec<u64>,
    /// With --beside: instead of sizes, compare the workloads of --work, such as TLS and lost drives
    #[arg(long, requires = "beside", conflicts_with = "own_servers")]
    scenarios: bool,
    /// Instead, measure how fast a replacement drive heals
    #[arg(long, group = "own_servers")]
    #[arg(conflicts_with_all = ["record", "memory", "profile", "server"])]
    rebuild: bool,
    /// Instead, measure how long four nodes take to heal what one has missed, idle and under load,
    /// and the clients' p99 with and without healing
    #[arg(long, group = "own_servers")]
    #[arg(conflicts_with_all = ["record", "memory", "profile", "drives", "work", "beside", "pid"])]
    healing: bool,
    /// Instead, measure requests and admin calls with 100,000 users and their access keys
    #[arg(long, group = "own_servers")]
    #[arg(conflicts_with_all = ["record", "memory", "profile", "server", "drives"])]
    identities: bool,
    /// Instead, compare the conversion of MinIO's files with PUTs on the same drives, four by default
    #[arg(long, group = "own_servers")]
    #[arg(conflicts_with_all = ["record", "memory", "profile", "work", "beside", "pid", "crowd"])]
    conversion: bool,
    /// With --conversion: a single drive, which needs the fewest files for many keys
    #[arg(long, requires = "conversion", conflicts_with = "drives")]
    one_drive: bool,
    /// Profile the server with `perf record` during each workload; with --beside: only this server,
    /// in the last round
    #[arg(long)]
    profile: bool,
}

impl Options {
    fn program(&self) -> Result<PathBuf> {
        let named = self.server.as_deref().filter(|name| *name != "basalt").map(PathBuf::from);
        server::program(named.as_deref())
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

/// A server under measurement and the name under which its figures stand.
struct Subject {
    layout: Option<Layout>,
    target: Target,
    /// Ends with the subject.
    server: Option<Server>,
}

pub(crate) fn run(options: &Options) -> Result<Verdict> {
    let folder = match &options.folder {
        Some(folder) => tempfile::Builder::new().prefix("bench-").tempdir_in(folder),
        None => tempfile::Builder::new().prefix("bench-").tempdir_in(command::target()),
    };
    let folder = folder.context("a folder for the drives")?;
    if !options.objects.is_empty() {
        return keys::run(options, folder.path());
    }
    if options.space {
        return space::run(options, folder.path());
    }
    if options.nodes {
        ensure!(options.server.is_none(), "--nodes takes another program by --beside");
        return cluster::run(options, folder.path());
    }
    if options.rebuild {
        return rebuild::run(options, folder.path());
    }
    if options.healing {
        return healing::run(options, folder.path());
    }
    if options.conversion {
        return conversion::run(options, folder.path());
    }
    if options.identities {
        return identities::run(options, folder.path());
    }
    if !options.beside.is_empty() {
        ensure!(options.drives != Some(Layout::FOUR), "--beside compares on 16 directories");
        return match options.scenarios || !options.work.is_empty() {
            true => beside::run(options, folder.path()),
            false => sizes::run(options, folder.path()),
        };
    }
    for kind in &options.work {
        ensure!(kind.plain() == *kind, "\"{}\" is measured with --beside only", kind.title());
    }
    let mut subjects = start(options, folder.path())?;
    if let Some(minutes) = options.memory {
        return watch_memory(&subjects, minutes);
    }
    let mut kinds = if options.work.is_empty() { Work::ALL.to_vec() } else { options.work.clone() };
    let plan = work::Plan {
        window: options.window(),
        listed_keys: options.keys.unwrap_or(if options.short { 5_000 } else { 100_000 }),
        profile: options.profile,
        connections: options.connections,
    };
    let mut figures = Figures::default();
    for round in 0..options.rounds() {
        println!("round {} of {}", round + 1, options.rounds());
        raw::measure(folder.path(), &mut figures)?;
        for kind in &kinds {
            for subject in &mut subjects {
                let rows = kind.run(&mut subject.target, &plan, round)?;
                for row in rows {
                    figures.add(subject.layout.map(|layout| layout.drives), row);
                }
            }
        }
        kinds.reverse();
        subjects.reverse();
    }
    println!("\n{}", figures.table());
    drop(subjects);
    if options.record {
        history::record(&figures)?;
    }
    Ok(Verdict { passed: figures.len(), failed: 0 })
}

fn watch_memory(subjects: &[Subject], minutes: u64) -> Result<Verdict> {
    let mut verdict = Verdict::default();
    for subject in subjects {
        let name = subject.layout.map_or("memory".to_owned(), |layout| format!("memory, {layout}"));
        let watched =
            budget(subject).and_then(|budget| memory::run(&subject.target, minutes, budget));
        verdict.check(&name, watched.map(|()| String::new()));
    }
    Ok(verdict)
}

/// What the server said it would take; one that was started elsewhere said it elsewhere.
fn budget(subject: &Subject) -> Result<Option<u64>> {
    let Some(server) = &subject.server else { return Ok(None) };
    let budget = server.memory_budget();
    budget.map(Some).context("the server's start-up text has no line that tells of its memory")
}

fn start(options: &Options, folder: &Path) -> Result<Vec<Subject>> {
    if let Some(url) = options.server.as_deref().filter(|server| server.starts_with("http")) {
        let host = url.strip_prefix("http://").context("the address begins with http://")?;
        let access = options.access_key.clone().context("--access-key is needed")?;
        let secret = options.secret_key.clone().context("--secret-key is needed")?;
        let address = host.trim_end_matches('/').parse().context("an address as 127.0.0.1:9000")?;
        let target = Target::new(
            address,
            Credentials { access, secret },
            options.pid.into_iter().collect(),
        )?;
        return Ok(vec![Subject { layout: options.drives, target, server: None }]);
    }
    ensure!(options.pid.is_none(), "--pid goes with the address of a running server");
    let program = options.program()?;
    let mut subjects = Vec::new();
    for layout in Layout::chosen(options.drives) {
        let launch = Launch::new(&program, &folder.join(format!("{}", layout.drives)), layout)?;
        let mut server = launch.start()?;
        server.await_ready(Duration::from_secs(30))?;
        let target = Target::new(launch.address, launch.credentials.clone(), vec![server.pid()])?;
        subjects.push(Subject { layout: Some(layout), target, server: Some(server) });
    }
    Ok(subjects)
}

/// A row of figures with the unit in its name's table.
fn row(metric: &'static str, unit: &'static str, value: f64) -> Row {
    Row { metric, unit, value }
}
