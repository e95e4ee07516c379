//! `cargo xtask clients`: runs typical operations of third-party S3 clients against the server and
//! compares every byte. A client that fails is the server's fault until shown otherwise. At the end
//! the server's drives are inspected.
//!
//! The clients are installed under `target/clients`, at pinned versions. Each runs against servers
//! of several layouts, over HTTP and over HTTPS with a CA created for the run.

mod aws;
mod catalogue;
pub(crate) mod compare;
pub(crate) mod containers;
mod inspect;
mod install;
mod job;
mod mc;
pub(crate) mod minio;
pub(crate) mod proxies;
mod rclone;
mod report;
mod restic;
pub(crate) mod runbooks;
mod s3cmd;
mod s5cmd;
mod tree;

use std::net::{SocketAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use clap::{Args, ValueEnum};

use crate::chaos::Ground;
use crate::fleet::{Fleet, Shape};
use crate::s3::{self, Credentials, Trust};
use crate::server::{self, Launch, Layout};
use crate::verdict::Verdict;
use crate::workspace::Build;
use crate::{command, random};
use catalogue::{Client, Work};
use install::{Installed, Origin, Program};
use job::Job;
use report::{Checks, Table};

/// The clients that the short run also tests on sixteen drives. The responses are the same for all clients.
const OF_MANY_DRIVES: [&str; 2] = ["boto3", "mc"];
const NODES: Shape = Shape { nodes: 4, drives: 1, parity: 2 };
const READY_LIMIT: Duration = Duration::from_secs(30);
const REQUEST_LIMIT: Duration = Duration::from_secs(30);

#[derive(Args)]
pub(crate) struct Options {
    /// Short run for CI: only clients that install quickly, and smaller objects
    #[arg(long)]
    short: bool,
    /// Only this client (may be repeated); an unknown name lists them all
    #[arg(long, value_name = "CLIENT")]
    only: Vec<String>,
    /// Install the clients, and run nothing
    #[arg(long)]
    install_only: bool,
    /// A running server, `http://127.0.0.1:9000`, instead of one started for the purpose
    #[arg(long, requires = "access_key", requires = "secret_key")]
    endpoint: Option<String>,
    #[arg(long, env = "AWS_ACCESS_KEY_ID")]
    access_key: Option<String>,
    #[arg(long, env = "AWS_SECRET_ACCESS_KEY", hide_env_values = true)]
    secret_key: Option<String>,
    /// Test another server binary with a compatible command line
    #[arg(long, value_name = "PROGRAM", conflicts_with = "endpoint")]
    server: Option<PathBuf>,
    /// Only 4 directories (2+2) or only 16 (12+4)
    #[arg(long, value_name = "4|16", conflicts_with = "endpoint")]
    drives: Option<Layout>,
    /// Only HTTP or only HTTPS
    #[arg(long, conflicts_with = "endpoint")]
    scheme: Option<Scheme>,
    /// Put the table into docs/clients/clients.md
    #[arg(long, conflicts_with_all = ["short", "only", "endpoint"])]
    record: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Scheme {
    Http,
    Https,
}

impl Scheme {
    fn name(self) -> &'static str {
        match self {
            Self::Http => "HTTP",
            Self::Https => "HTTPS",
        }
    }
}

/// The server as the clients see it, and a folder for their files.
struct Site {
    endpoint: String,
    address: SocketAddr,
    credentials: Credentials,
    /// The certificate of the CA that signed the server's, and the trust configuration for it.
    authority: Option<PathBuf>,
    trust: Option<Trust>,
    folder: PathBuf,
    short: bool,
    /// Part of every bucket's name, so that runs against one server do not collide.
    tag: String,
}

impl Site {
    fn of(launch: &Launch, folder: &Path, short: bool) -> Self {
        let authority = launch.authority.as_ref();
        Self {
            endpoint: launch.endpoint(),
            address: launch.address,
            credentials: launch.credentials.clone(),
            authority: authority.map(|authority| authority.certificate.clone()),
            trust: authority.map(|authority| authority.trust.clone()),
            folder: folder.to_owned(),
            short,
            tag: tag(),
        }
    }

    /// This tool's own client, for what a client under test cannot do.
    fn client(&self) -> s3::Client {
        let client = s3::Client::new(self.address, &self.credentials, REQUEST_LIMIT);
        match &self.trust {
            Some(trust) => client.trusting(trust.clone()),
            None => client,
        }
    }
}

fn tag() -> String {
    format!("{:08x}", random::fresh_seed() as u32)
}

/// A client, and the result of its installation.
struct Subject {
    client: &'static Client,
    installed: Result<Installed>,
}

impl Subject {
    fn prepare(client: &'static Client) -> Self {
        let installed = client.origin.install();
        match &installed {
            Ok(Installed::Ready(_)) => {}
            Ok(Installed::Absent(reason)) => println!("SKIPPED: {}: {reason}", client.name),
            Err(error) => println!("FAIL {} is installed: {error:#}", client.name),
        }
        Self { client, installed }
    }
}

/// Installs DuckDB if need be, and returns a function that makes the command of its benchmark.
pub(crate) fn duckdb_benchmark() -> Result<impl Fn() -> Command> {
    benchmark("DuckDB", &catalogue::script("tables", "duckdb", "bench_duckdb.py"))
}

/// As [`duckdb_benchmark`], for Iceberg's Java library.
pub(crate) fn catalog_benchmark() -> Result<impl Fn() -> Command> {
    benchmark("Iceberg", &Origin::Java { project: "iceberg", source: "CatalogBench.java" })
}

fn benchmark(name: &str, origin: &Origin) -> Result<impl Fn() -> Command + use<>> {
    match origin.install()? {
        Installed::Ready(Program { path, arguments, .. }) => Ok(move || {
            let mut command = Command::new(&path);
            command.args(&arguments);
            command
        }),
        Installed::Absent(reason) => anyhow::bail!("{name} is needed, but {reason}"),
    }
}

/// MinIO's client, which is installed if need be.
pub(crate) fn mc_program() -> Result<PathBuf> {
    match catalogue::MC.install()? {
        Installed::Ready(program) => Ok(program.path),
        Installed::Absent(reason) => anyhow::bail!("mc is needed, but {reason}"),
    }
}

pub(crate) fn run(options: &Options) -> Result<Verdict> {
    let clients = catalogue::chosen(&options.only, options.short)?;
    let subjects: Vec<Subject> = clients.into_iter().map(Subject::prepare).collect();
    if options.install_only {
        return Ok(Verdict::of(subjects.iter().all(|subject| subject.installed.is_ok())));
    }
    let mut table = Table::default();
    let verdict = match &options.endpoint {
        Some(endpoint) => against_running(&subjects, endpoint, options, &mut table)?,
        None => against_own(&subjects, options, &mut table)?,
    };
    println!("\n{}", table.text());
    if options.record {
        table.record()?;
    }
    println!("{verdict}");
    Ok(verdict)
}

fn against_running(
    subjects: &[Subject],
    endpoint: &str,
    options: &Options,
    table: &mut Table,
) -> Result<Verdict> {
    let endpoint = endpoint.trim_end_matches('/');
    let folder = scratch()?;
    let site = Site {
        endpoint: endpoint.to_owned(),
        address: resolve(endpoint)?,
        credentials: Credentials {
            access: options.access_key.clone().context("an access key is needed")?,
            secret: options.secret_key.clone().context("a secret key is needed")?,
        },
        authority: None,
        trust: None,
        folder: folder.path().to_owned(),
        short: options.short,
        tag: tag(),
    };
    table.column(endpoint);
    Ok(run_all(subjects, &site, table))
}

fn resolve(endpoint: &str) -> Result<SocketAddr> {
    let host = endpoint.strip_prefix("http://").context("the endpoint begins with http://")?;
    host.to_socket_addrs()?.next().with_context(|| format!("{host} has no address"))
}

fn scratch() -> Result<tempfile::TempDir> {
    tempfile::Builder::new()
        .prefix("clients-")
        .tempdir_in(command::target())
        .context("a scratch folder")
}

fn against_own(subjects: &[Subject], options: &Options, table: &mut Table) -> Result<Verdict> {
    let program = server::program(options.server.as_deref())?;
    let mut verdict = Verdict::default();
    for (layout, scheme) in servers(options) {
        let name = format!("{layout} {}", scheme.name());
        println!("\n== {name} ({} directories)", layout.drives);
        table.column(&name);
        let folder = scratch()?;
        let mut launch = Launch::new(&program, &folder.path().join("data"), layout)?;
        launch.environment.push(("MINIO_KMS_SECRET_KEY", mc::nodes::KMS_SECRET_KEY.to_owned()));
        if scheme == Scheme::Https {
            launch = launch.secured()?;
        }
        let mut server = launch.start()?;
        server.await_ready(READY_LIMIT)?;
        let is_asked = |subject: &&Subject| {
            !options.short
                || layout == Layout::FOUR
                || OF_MANY_DRIVES.contains(&subject.client.name)
        };
        let site = Site::of(&launch, folder.path(), options.short);
        verdict += run_all(subjects.iter().filter(is_asked), &site, table);
        let alive = server.ensure_alive().map(|()| String::new());
        verdict.check(&format!("{name} server is still up"), alive);
        if program == Build::current().server() {
            inspect::run(&launch, server, &mut verdict);
        }
    }
    let mc = subjects.iter().find(|subject| subject.client.name == "mc");
    if let Some(Subject { installed: Ok(Installed::Ready(mc)), .. }) = mc
        && options.drives.is_none()
        && options.scheme.is_none()
    {
        println!("\n== {NODES}, which administrators ask by turns");
        let mut checks = Checks::new("mc");
        if let Err(error) = administer_nodes(&program, mc, &mut checks) {
            checks.check("the nodes are up", Err(error));
        }
        verdict += checks.verdict;
    }
    Ok(verdict)
}

fn administer_nodes(program: &Path, client: &Program, checks: &mut Checks) -> Result<()> {
    let folder = scratch()?;
    let ground = Ground::prepare(NODES.nodes)?;
    let mut fleet = Fleet::new(program, &folder.path().join("data"), NODES, ground)?;
    for launch in &mut fleet.launches {
        launch.environment.push(("BASALT_LOG", "trace".to_owned()));
        launch.environment.push(("MINIO_KMS_SECRET_KEY", mc::nodes::KMS_SECRET_KEY.to_owned()));
    }
    fleet.start(fleet.nodes())?;
    fleet.await_ready(READY_LIMIT)?;
    fleet.await_whole(READY_LIMIT)?;
    let site = Site::of(&fleet.launches[0], folder.path(), true);
    let endpoints = std::array::from_fn(|node| fleet.launches[node].endpoint());
    let job = Job::new(&site, client, "mc")?;
    mc::nodes::run(&job, &endpoints, checks);
    mc::replicating::run(&job, &mut fleet, checks)?;
    mc::sites::run(&job, &fleet, checks)?;
    fleet.ensure_alive()?;
    mc::service::run(&job, &mut fleet, checks);
    Ok(())
}

/// Both layouts with both schemes; the short form has HTTPS on four directories alone.
fn servers(options: &Options) -> Vec<(Layout, Scheme)> {
    let mut servers = Vec::new();
    for layout in Layout::chosen(options.drives) {
        for scheme in [Scheme::Http, Scheme::Https] {
            let asked = options.scheme.is_none_or(|asked| asked == scheme);
            let spared = options.short
                && options.scheme.is_none()
                && (layout, scheme) == (Layout::SIXTEEN, Scheme::Https);
            if asked && !spared {
                servers.push((layout, scheme));
            }
        }
    }
    servers
}

fn run_all<'a>(
    subjects: impl IntoIterator<Item = &'a Subject>,
    site: &Site,
    table: &mut Table,
) -> Verdict {
    let mut verdict = Verdict::default();
    for Subject { client, installed } in subjects {
        let program = match installed {
            Ok(Installed::Absent(reason)) => {
                table.skipped(client.name, reason);
                continue;
            }
            Ok(Installed::Ready(program)) => Ok(program),
            Err(error) => Err(error),
        };
        let started = Instant::now();
        let mut checks = Checks::new(client.name);
        match program {
            Ok(program) => match Job::new(site, program, client.name) {
                Ok(job) => work(&job, client.work, &mut checks),
                Err(error) => checks.check("it is prepared", Err(error)),
            },
            Err(error) => checks.check("it is installed", Err(anyhow::anyhow!("{error:#}"))),
        }
        let version = program.map_or("", |program| &program.version);
        table.ran(version, &checks, started.elapsed());
        verdict += checks.verdict;
    }
    verdict
}

fn work(job: &Job<'_>, work: Work, checks: &mut Checks) {
    match work {
        Work::Commands(run) => run(job, checks),
        Work::Library => job.run_library(checks),
    }
}
