//! Starts each kind of server on this machine, with the objects that the GETs read.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde_json::json;

use crate::bench::deployment::{self, Deployment, NODES};
use crate::bench::load::Target;
use crate::bench::program::{Kind, Program};
use crate::bench::user;
use crate::bench::volumes::Volumes;
use crate::bench::work::{BUCKET, LARGE_BYTES, Links, Setup, Workload};
use crate::chaos::sum_of;
use crate::command;
use crate::s3::{Client, Credentials, Request};
use crate::server::{Layout, command_within, free_address};

const START_LIMIT: Duration = Duration::from_secs(120);
/// The default budget would give each of four nodes most of the machine's memory.
const NODE_MEMORY: &str = "4GiB";
/// SeaweedFS fails some concurrent PUTs with status 500, which SDKs retry.
const SEAWEEDFS_REPEATS: u32 = 10;

/// The memory limits and further flags of a server.
#[derive(Default)]
pub(in crate::bench) struct Confinement {
    /// A command that executes the server's command line, which is appended to it.
    pub(in crate::bench) launcher: Vec<String>,
    /// `BASALT_MEMORY`.
    pub(in crate::bench) budget: Option<&'static str>,
    pub(in crate::bench) flags: Vec<&'static str>,
}

pub(in crate::bench) struct Running {
    server: Server,
    /// Declared after the server, which has ended when they are unmounted.
    volumes: Volumes,
    /// The sizes whose objects have been written.
    filled: BTreeSet<u64>,
}

enum Server {
    ErasureCoded(Deployment),
    /// SeaweedFS or Garage.
    OneCopy(Process),
    /// The path is the directory of the bucket.
    Nginx(Process, PathBuf),
}

impl Running {
    pub(in crate::bench) fn start(
        program: &Program,
        folder: &Path,
        setup: Setup,
        layout: Layout,
        confinement: &Confinement,
    ) -> Result<Self> {
        fs::create_dir_all(folder)?;
        let (path, folder) = (&program.path, &fs::canonicalize(folder)?);
        let mut volumes = Volumes::default();
        if program.kind != Kind::ErasureCoded {
            volumes.mount(folder)?;
        }
        let server = match program.kind {
            Kind::ErasureCoded => Server::ErasureCoded(erasure_coded(
                program,
                (folder, &mut volumes),
                setup,
                layout,
                confinement,
            )?),
            Kind::SeaweedFs => {
                Server::OneCopy(seaweedfs(command_within(&confinement.launcher, path), folder)?)
            }
            Kind::Garage => Server::OneCopy(garage(path, &confinement.launcher, folder)?),
            Kind::Nginx => Server::Nginx(nginx(path, folder)?, folder.join("files").join(BUCKET)),
        };
        Ok(Self { server, volumes, filled: BTreeSet::new() })
    }

    /// Writes the objects that the workload reads, and puts the server into the state of its case.
    pub(in crate::bench) fn prepare(&mut self, workload: &Workload) -> Result<()> {
        let case = workload.case;
        if let Some(downloads) = case.downloads().filter(|downloads| *downloads != case) {
            self.prepare(&Workload::new(downloads))?;
        }
        let is_missing = !case.writes() && self.filled.insert(case.bytes);
        match &mut self.server {
            Server::ErasureCoded(nodes) if is_missing || case.is_just_written => {
                workload.fill(&nodes.target)?;
                if let Setup::Lost(count) = case.setup {
                    nodes.lose_drives(count, &mut self.volumes)?;
                }
                let is_small_in_cluster = case.setup.is_cluster() && case.bytes < LARGE_BYTES;
                if is_small_in_cluster || (case.scenario.is_none() && !case.is_just_written) {
                    self.restart_if_basalt()?;
                }
            }
            Server::OneCopy(process) if is_missing => workload.fill(&process.target)?,
            Server::Nginx(_, bucket) if is_missing => {
                for path in (0..case.keys).map(|number| bucket.join(workload.objects.key(number))) {
                    fs::create_dir_all(path.parent().expect("the file is in the bucket"))?;
                    fs::write(path, &workload.body)?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    pub(in crate::bench) fn is_basalt(&self) -> bool {
        matches!(self.server, Server::ErasureCoded(Deployment { is_basalt: true, .. }))
    }

    pub(in crate::bench) fn mark_training_data(&self) -> Result<()> {
        match &self.server {
            Server::ErasureCoded(nodes) if nodes.is_basalt => nodes.mark_training_data(),
            _ => Ok(()),
        }
    }

    /// Basalt reads small objects from memory until a checkpoint, which a stop writes.
    pub(in crate::bench) fn restart_if_basalt(&mut self) -> Result<()> {
        match &mut self.server {
            Server::ErasureCoded(nodes) if nodes.is_basalt => {
                nodes.fleet.stop(nodes.fleet.nodes())?;
                nodes.resume(START_LIMIT)?;
                nodes.fleet.await_whole(START_LIMIT).map(drop)
            }
            _ => Ok(()),
        }
    }

    /// Has the nodes of Basalt or MinIO shut down, whereas dropping them kills them.
    pub(in crate::bench) fn stop(mut self) -> Result<()> {
        match &mut self.server {
            Server::ErasureCoded(nodes) => nodes.fleet.stop(nodes.fleet.nodes()),
            _ => Ok(()),
        }
    }

    pub(in crate::bench) fn target(&self) -> &Target {
        match &self.server {
            Server::ErasureCoded(nodes) => &nodes.target,
            Server::OneCopy(process) | Server::Nginx(process, _) => &process.target,
        }
    }

    /// Basalt's counters of windows that were read, and that were rebuilt because a drive was slow.
    pub(super) fn windows(&self) -> Result<[f64; 2]> {
        let Server::ErasureCoded(Deployment { fleet, is_basalt: true, .. }) = &self.server else {
            return Ok([0.0; 2]);
        };
        let text = deployment::metrics(&fleet.launches[0], "node")?;
        let slow = text.lines().filter(|line| line.contains("cause=\"slow\""));
        let rebuilt = slow.filter_map(|line| sum_of(line, "basalt_read_windows_rebuilt_total"));
        Ok([sum_of(&text, "basalt_read_windows_total").unwrap_or_default(), rebuilt.sum()])
    }
}

fn erasure_coded(
    program: &Program,
    (folder, volumes): (&Path, &mut Volumes),
    setup: Setup,
    layout: Layout,
    Confinement { launcher, budget, flags }: &Confinement,
) -> Result<Deployment> {
    let count = if setup.is_cluster() { NODES } else { 1 };
    let mut fleet = deployment::plan(&program.path, folder, count, layout)?;
    for launch in &mut fleet.launches {
        (0..layout.drives / count).try_for_each(|drive| volumes.mount(&launch.drive(drive)))?;
        launch.within.clone_from(launcher);
        launch.flags.clone_from(flags);
        launch
            .environment
            .extend(program.is_on_epoll.then(|| ("BASALT_IO_BACKEND", "epoll".to_owned())));
        let budget = budget.or(setup.is_cluster().then_some(NODE_MEMORY));
        launch.environment.extend(budget.map(|budget| ("BASALT_MEMORY", budget.to_owned())));
        if setup == Setup::Nodes(Links::Full) {
            launch.environment.push(("BASALT_CORES", "1".to_owned()));
        }
    }
    match setup {
        Setup::Tls | Setup::Nodes(Links::Tls | Links::Full) => fleet.secure()?,
        Setup::Lost(lost) => ensure!(lost <= layout.parity, "{layout} cannot lose {lost} drives"),
        Setup::Plain | Setup::Nodes(Links::Plain) => {}
    }
    let mut nodes = Deployment::start(fleet)?;
    if setup != Setup::Nodes(Links::Full) {
        nodes.target.addresses = nodes.fleet.launches.iter().map(|launch| launch.address).collect();
    }
    user::create(&mut nodes.target)?;
    if setup.is_cluster() {
        nodes.await_writes()?;
    }
    Ok(nodes)
}

/// Master, volume server, filer and S3 gateway in one process, with the default of one copy.
fn seaweedfs(mut command: Command, folder: &Path) -> Result<Process> {
    let admin = Credentials { access: "admin".to_owned(), secret: "adminsecret".to_owned() };
    let identity = |Credentials { access, secret }: &Credentials, actions: &[&str]| {
        let keys = json!({"accessKey": access, "secretKey": secret});
        json!({"name": access, "credentials": [keys], "actions": actions})
    };
    let identities =
        [identity(&admin, &["Admin"]), identity(&user::credentials(), &["Read", "Write"])];
    fs::write(folder.join("s3.json"), json!({ "identities": identities }).to_string())?;
    let address = free_address()?;
    command.args(["-logtostderr", "server", "-dir=.", "-s3", "-s3.config=s3.json"]);
    command.args(["-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false"]);
    command.args(["-master.peers=none", "-volume.max=100", "-s3.port.iceberg=0"]);
    command.args(["-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock"]);
    let mut sockets = Vec::new();
    for service in ["master", "volume", "filer", "s3"] {
        let http = if service == "s3" { address } else { free_address()? };
        command.arg(format!("-{service}.port={}", http.port()));
        let grpc = free_address()?.port();
        command.arg(format!("-{service}.port.grpc={grpc}"));
        sockets.push(format!("/tmp/seaweedfs-{service}-grpc-{grpc}.sock"));
    }
    let mut process = Process::start(command, folder, address, sockets, |target| {
        Client::new(address, &admin, START_LIMIT).make_bucket(BUCKET)?;
        target
            .client()
            .transfer(&Request::new("PUT", BUCKET, "ready").body(&[0; 4096]), 0)
            .map(drop)
    })?;
    process.target.repeats = SEAWEEDFS_REPEATS;
    Ok(process)
}

/// One node that flushes what it acknowledges, as Basalt does.
fn garage(program: &Path, launcher: &[String], folder: &Path) -> Result<Process> {
    let (address, rpc, secret) = (free_address()?, free_address()?, "5".repeat(64));
    let configuration = format!(
        "metadata_dir = 'meta'\ndata_dir = 'data'\ndb_engine = 'lmdb'\nreplication_factor = 1\n\
         metadata_fsync = true\ndata_fsync = true\ncompression_level = 'none'\n\
         rpc_bind_addr = '{rpc}'\nrpc_public_addr = '{rpc}'\nrpc_secret = '{secret}'\n\
         [s3_api]\napi_bind_addr = '{address}'\ns3_region = 'us-east-1'\n"
    );
    fs::write(folder.join("garage.toml"), configuration)?;
    let run = |arguments: &str| {
        let mut command = Command::new(program);
        command.current_dir(folder).args(["-c", "garage.toml"]).args(arguments.split(' '));
        Ok::<_, anyhow::Error>(String::from_utf8(command::output(&mut command, START_LIMIT)?)?)
    };
    // At the default level it logs every request.
    let launcher = [launcher, &["env".to_owned(), "RUST_LOG=warn".to_owned()]].concat();
    let mut server = command_within(&launcher, program);
    server.args(["-c", "garage.toml", "server"]);
    let mut process =
        Process::start(server, folder, address, Vec::new(), |_| run("status").map(drop))?;
    let (node, access) = (run("node id --quiet")?, format!("GK{}", &secret[..24]));
    let node = node.split('@').next().unwrap_or_default();
    for step in [
        format!("layout assign --zone one --capacity 64G {node}"),
        "layout apply --version 1".to_owned(),
        format!("key import --yes {access} {secret}"),
        format!("bucket create {BUCKET}"),
        format!("bucket allow --read --write --key {access} {BUCKET}"),
    ] {
        run(&step)?;
    }
    process.target.access.credentials = Credentials { access, secret };
    Ok(process)
}

/// One process that sends files from the page cache. It ignores the requests' signatures.
fn nginx(program: &Path, folder: &Path) -> Result<Process> {
    let (address, mut command) = (free_address()?, Command::new(program));
    let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|module| format!("{module}_temp_path temporary;"))
        .concat();
    let configuration = format!(
        "daemon off; master_process off; pid nginx.pid;
        events {{ worker_connections 4096; }}
        http {{
            access_log off; sendfile on; tcp_nopush on; keepalive_requests 1000000000; {temporary}
            server {{ listen {address}; root files; }}
        }}"
    );
    fs::write(folder.join("nginx.conf"), configuration)?;
    command.args(["-e", "stderr", "-c", "nginx.conf", "-p"]).arg(folder);
    Process::start(command, folder, address, Vec::new(), |target| {
        Ok(target.client().probe("/").map(drop).map_err(std::io::Error::from)?)
    })
}

/// A server that is killed when this is dropped.
struct Process {
    child: Child,
    target: Target,
    /// Socket files that the server leaves outside its folder.
    sockets: Vec<String>,
}

impl Process {
    /// Repeats `prepare` until it succeeds.
    fn start(
        mut command: Command,
        folder: &Path,
        address: SocketAddr,
        sockets: Vec<String>,
        prepare: impl Fn(&Target) -> Result<()>,
    ) -> Result<Self> {
        let log_path = folder.join("server.log");
        let log = File::create(&log_path)?;
        // SeaweedFS would read credentials and settings from the environment.
        command
            .env_clear()
            .current_dir(folder)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log);
        let child = command.spawn().context("starting the program")?;
        let target = Target::new(address, user::credentials(), vec![child.id()]);
        let (mut process, start) = (Self { child, target, sockets }, Instant::now());
        while let Err(error) = prepare(&process.target) {
            if process.child.try_wait()?.is_some() || START_LIMIT < start.elapsed() {
                bail!("the server did not start: {error:#}\n{}", fs::read_to_string(log_path)?);
            }
            thread::sleep(Duration::from_millis(100));
        }
        Ok(process)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
        self.sockets.iter().for_each(|socket| drop(fs::remove_file(socket)));
    }
}
