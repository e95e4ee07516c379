//! A real message broker or database on loopback, with a private CA. The server under test uses TLS
//! and a password. Each broker's own tools read the messages on a second port. Failures panic.

mod programs;
mod readers;

use std::cell::RefCell;
use std::fs::{self, File};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;
use tempfile::TempDir;

use crate::{free_address, text};

pub const PASSWORD: &str = "swordfish";
const START_LIMIT: Duration = Duration::from_secs(300);
/// PostgreSQL refuses to run as root.
const NOBODY: u32 = 65534;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    Amqp,
    Kafka,
    Mqtt,
    Nats,
    Postgres,
    Redis,
}

impl Kind {
    pub const ALL: [Self; 6] =
        [Self::Amqp, Self::Kafka, Self::Mqtt, Self::Nats, Self::Postgres, Self::Redis];

    pub fn subsystem(self) -> String {
        format!("notify_{self:?}").to_lowercase()
    }

    /// A notification configuration that sends all writes and deletes to this kind's unnamed target.
    pub fn rules(self) -> String {
        let kind =
            if self == Self::Postgres { "PostgreSQL".to_owned() } else { format!("{self:?}") };
        format!(
            "<NotificationConfiguration><QueueConfiguration><Event>s3:ObjectCreated:*</Event>\
             <Event>s3:ObjectRemoved:*</Event><Queue>arn:minio:sqs::_:{}</Queue>\
             </QueueConfiguration></NotificationConfiguration>",
            kind.to_lowercase()
        )
    }
}

pub struct Broker {
    pub kind: Kind,
    /// With TLS.
    pub address: SocketAddr,
    /// For the readers.
    plain: SocketAddr,
    /// For the broker's own processes.
    internal: [SocketAddr; 2],
    process: Option<Child>,
    /// What was read from a broker that hands out each message once.
    consumed: RefCell<Vec<Value>>,
    directory: TempDir,
}

impl Broker {
    /// The error names the program that is not installed.
    pub fn start(kind: Kind) -> Result<Self, String> {
        Self::start_with(kind, |_| ())
    }

    /// `change` may edit the files of the configuration.
    pub fn start_with(kind: Kind, change: impl FnOnce(&Self)) -> Result<Self, String> {
        kind.check_installed()?;
        let [address, plain, first, second] = [(); 4].map(|()| free_address().expect("a port"));
        let directory = tempfile::tempdir().expect("a temporary directory");
        let (internal, consumed) = ([first, second], RefCell::default());
        let mut broker =
            Self { kind, address, plain, internal, process: None, consumed, directory };
        broker.write_certificates();
        broker.configure();
        change(&broker);
        broker.resume();
        broker.prepare();
        Ok(broker)
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Starts PgBouncer in front of PostgreSQL, with one connection that its clients share by transaction.
    pub fn start_pool(&self) -> Pool {
        let (address, port) = (free_address().expect("a port"), self.address.port());
        self.write("pool-users", &format!("\"basalt\" \"{PASSWORD}\""));
        let config = format!(
            "[databases]\npostgres = host=127.0.0.1 port={port}\n[pgbouncer]\nlisten_addr = 127.0.0.1\n\
             listen_port = {}\nunix_socket_dir =\nauth_type = trust\nauth_file = pool-users\n\
             pool_mode = transaction\ndefault_pool_size = 1\n",
            address.port()
        );
        self.write("pool.ini", &config);
        let mut command = self.command("/usr/sbin/pgbouncer", "--quiet pool.ini");
        let mut pool = Pool { address, process: command.spawn().expect("PgBouncer is installed") };
        while TcpStream::connect(address).is_err() {
            assert!(matches!(pool.process.try_wait(), Ok(None)), "PgBouncer has ended");
            thread::sleep(Duration::from_millis(20));
        }
        pool
    }

    /// Makes the server with this certificate directory trust the broker.
    pub fn add_ca_to(&self, certificates: &Path) {
        fs::create_dir_all(certificates.join("CAs")).expect("a directory");
        let name = format!("CAs/broker-{}.crt", self.address.port());
        fs::copy(self.path("ca.crt"), certificates.join(name)).expect("a copy");
    }

    /// [`Self::settings`] as MinIO's variables for `subsystem`.
    pub fn variables(&self, subsystem: &str) -> Vec<(String, String)> {
        let settings = self.settings().into_iter().chain([("enable".into(), "on".into())]);
        settings
            .map(|(key, value)| (format!("MINIO_{subsystem}_{key}").to_uppercase(), value))
            .collect()
    }

    /// Starts the broker on its data, and waits until it serves.
    pub fn resume(&mut self) {
        assert!(self.process.is_none(), "{:?} is running", self.kind);
        let log = File::options().create(true).append(true).open(self.path("log")).expect("a log");
        let mut command = self.server();
        command.stdout(log.try_clone().expect("a log")).stderr(log).process_group(0);
        self.process = Some(command.spawn().expect("the broker starts"));
        let started = Instant::now();
        while TcpStream::connect(self.address).is_err() || !self.is_ready() {
            let has_ended =
                self.process.as_mut().is_some_and(|it| !matches!(it.try_wait(), Ok(None)));
            let log = || fs::read_to_string(self.path("log")).unwrap_or_default();
            assert!(!has_ended && started.elapsed() < START_LIMIT, "{:?}: {}", self.kind, log());
            thread::sleep(Duration::from_millis(100));
        }
    }

    /// Sends a signal, named as for kill(1), to all processes of the broker.
    pub fn signal(&self, signal: &str) {
        let group = format!("-{}", self.process.as_ref().expect("the broker is running").id());
        let _ended = Command::new("kill").args([signal, "--", &group]).status();
    }

    /// Ends the broker at once. Mosquitto saves its messages only when it is stopped, and the sessions
    /// of PostgreSQL end only with its immediate shutdown.
    pub fn kill(&mut self) {
        if self.process.is_some() {
            self.signal(match self.kind {
                Kind::Mqtt => "-TERM",
                Kind::Postgres => "-QUIT",
                _ => "-KILL",
            });
        }
        self.process.take().map(|mut process| process.wait());
    }

    fn write_certificates(&self) {
        let mut ca = rcgen::CertificateParams::default();
        ca.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        ca.distinguished_name.push(rcgen::DnType::CommonName, format!("CA {}", self.address));
        let [ca_key, key] = [(); 2].map(|()| rcgen::KeyPair::generate().expect("a key"));
        let ca = rcgen::CertifiedIssuer::self_signed(ca, ca_key).expect("a CA");
        let names = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).expect("a name");
        let certificate = names.signed_by(&key, &ca).expect("a certificate").pem();
        self.write("ca.crt", &ca.pem());
        self.write("server.crt", &certificate);
        self.write("server.key", &key.serialize_pem());
        self.write("server.pem", &(key.serialize_pem() + &certificate));
    }

    fn user(&self) -> Option<u32> {
        let is_root = fs::metadata("/proc/self").is_ok_and(|it| it.uid() == 0);
        (is_root && self.kind == Kind::Postgres).then_some(NOBODY)
    }

    fn write(&self, name: &str, content: &str) {
        fs::write(self.path(name), content).expect("written");
        fs::set_permissions(self.path(name), fs::Permissions::from_mode(0o600)).expect("a mode");
        for path in [self.path(name), self.path("")] {
            std::os::unix::fs::chown(path, self.user(), self.user()).expect("an owner");
        }
    }

    /// A program in the broker's directory. The arguments are separated by spaces.
    fn command(&self, program: impl AsRef<Path>, arguments: &str) -> Command {
        let mut command = Command::new(program.as_ref());
        command
            .args(arguments.split_whitespace())
            .current_dir(&self.directory)
            .stdin(Stdio::null());
        command.env("HOME", self.directory.path());
        if let Some(user) = self.user() {
            command.uid(user).gid(user);
        }
        command
    }
}

pub struct Pool {
    pub address: SocketAddr,
    process: Child,
}

impl Pool {
    /// Runs a statement as another client of the pool.
    pub fn query(&self, statement: &str) -> String {
        let mut psql = Command::new(programs::postgres("psql"));
        let url = format!("postgres://basalt@{}/postgres", self.address);
        output(psql.args(["-XAt", &url, "-c", statement]))
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        let _ended = self.process.kill().and_then(|()| self.process.wait());
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        self.kill();
    }
}

/// The standard output of a program that must succeed.
#[track_caller]
fn output(command: &mut Command) -> String {
    let output = command.output().expect("the program is installed");
    assert!(
        output.status.success(),
        "{command:?}: {}{}",
        text(&output.stdout),
        text(&output.stderr)
    );
    text(&output.stdout)
}
