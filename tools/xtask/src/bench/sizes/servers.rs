//! Starts each kind of server on loopback, with the objects that the GETs read.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use serde_json::json;

use super::READ_PREFIX;
use crate::bench::beside::{Setup, Stage};
use crate::bench::program::{Kind, Program};
use crate::bench::user;
use crate::bench::work::{self, BUCKET, Target};
use crate::s3::{Client, Credentials, Request};
use crate::server::free_address;

const START_LIMIT: Duration = Duration::from_secs(120);

pub(super) enum Running {
    ErasureCoded(Box<Stage>),
    SeaweedFs(Box<Process>),
    Nginx(Box<Process>),
}

impl Running {
    pub(super) fn start(program: &Program, folder: &Path, keys: u64, body: &[u8]) -> Result<Self> {
        fs::create_dir_all(folder)?;
        let (path, folder) = (&program.path, &fs::canonicalize(folder)?);
        Ok(match program.kind {
            Kind::ErasureCoded => {
                let mut stage = Stage::start(path, folder, Setup::Plain)?;
                work::fill(&stage.target, BUCKET, READ_PREFIX, keys, body)?;
                stage.empty_journals()?;
                Self::ErasureCoded(stage.into())
            }
            Kind::SeaweedFs => Self::SeaweedFs(seaweedfs(path, folder, keys, body)?.into()),
            Kind::Nginx => Self::Nginx(nginx(path, folder, keys, body)?.into()),
        })
    }

    /// Writes the objects again, if that changes where the server reads them.
    pub(super) fn rewrite(&self, keys: u64, body: &[u8]) -> Result<()> {
        match self {
            Self::ErasureCoded(stage) => work::fill(&stage.target, BUCKET, READ_PREFIX, keys, body),
            Self::SeaweedFs(_) | Self::Nginx(_) => Ok(()),
        }
    }

    /// How often a failed request is repeated. SeaweedFS fails some concurrent PUTs with status 500, which SDKs retry.
    pub(super) fn repeats(&self) -> u32 {
        if matches!(self, Self::SeaweedFs(_)) { 10 } else { 0 }
    }

    pub(super) fn target(&self) -> &Target {
        match self {
            Self::ErasureCoded(stage) => &stage.target,
            Self::SeaweedFs(process) | Self::Nginx(process) => &process.target,
        }
    }
}

/// Master, volume server, filer and S3 gateway in one process, with the default of one copy.
fn seaweedfs(program: &Path, folder: &Path, keys: u64, body: &[u8]) -> Result<Process> {
    let admin = Credentials { access: "admin".to_owned(), secret: "adminsecret".to_owned() };
    let identity = |Credentials { access, secret }: &Credentials, actions: &[&str]| {
        let keys = json!({"accessKey": access, "secretKey": secret});
        json!({"name": access, "credentials": [keys], "actions": actions})
    };
    let identities =
        [identity(&admin, &["Admin"]), identity(&user::credentials(), &["Read", "Write"])];
    fs::write(folder.join("s3.json"), json!({ "identities": identities }).to_string())?;
    let (address, mut command) = (free_address()?, Command::new(program));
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
    Process::start(command, folder, address, sockets, |target| {
        Client::new(address, &admin, START_LIMIT).make_bucket(BUCKET)?;
        work::fill(target, BUCKET, READ_PREFIX, keys, body)
    })
}

/// One process that sends files from the page cache. It ignores the requests' signatures.
fn nginx(program: &Path, folder: &Path, keys: u64, body: &[u8]) -> Result<Process> {
    let files = folder.join("files").join(BUCKET).join(READ_PREFIX);
    fs::create_dir_all(&files)?;
    (0..keys).try_for_each(|key| fs::write(files.join(key.to_string()), body))?;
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
        target
            .client()
            .transfer(&Request::new("HEAD", BUCKET, &format!("{READ_PREFIX}0")), 0)
            .map(drop)
    })
}

/// A server that is killed when this is dropped.
pub(super) struct Process {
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
        let target = Target::without_buckets(address, user::credentials(), vec![child.id()]);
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
