//! A whole server on sixteen directories in this process, and requests that are signed in advance.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::Path;
use std::thread;
use std::time::Duration;

use basalt_config::environment::Environment;
use basalt_s3_client::{Access, Client, Credentials, Payload, sha256_hex};
use basalt_server::cli::{Cli, Command};
use basalt_server::config::Settings;
use basalt_server::start;

const USER: (&str, &str) = ("basaltadmin", "basaltsecret");

pub(crate) fn serve(address: SocketAddr, folder: &Path, cores: u16) {
    let arguments = [
        "basalt".to_owned(),
        "--quiet".to_owned(),
        "server".to_owned(),
        "--address".to_owned(),
        address.to_string(),
        format!("{}/d{{1...16}}", folder.display()),
    ];
    let cli = Cli::read(arguments.map(OsString::from)).expect("a command line");
    let Command::Server(server) = &cli.command else { unreachable!("it says server") };
    let variables = [
        ("BASALT_CORES", &cores.to_string()[..]),
        ("MINIO_BROWSER", "off"),
        ("MINIO_ROOT_USER", USER.0),
        ("MINIO_ROOT_PASSWORD", USER.1),
        ("MINIO_PROMETHEUS_AUTH_TYPE", "public"),
    ];
    let variables =
        variables.map(|(name, value)| (OsString::from(name), OsString::from(value))).into_iter();
    let environment = Environment::load(variables).expect("an environment");
    let settings = Settings::decide(server, &cli.global, &environment, folder).expect("settings");
    let config = start::prepare(settings).expect("blank directories");
    start::serve(config).expect("it serves");
}

pub(crate) fn free_address() -> SocketAddr {
    basalt_harness::free_address().expect("a free port")
}

fn client(host: &str) -> Client {
    let root = Credentials { access: USER.0.into(), secret: USER.1.into() };
    Client::with_access(host, &Access::new(root), Duration::from_secs(300))
}

pub(crate) struct Connection(Client);

/// Waits until the server listens.
pub(crate) fn connect(address: SocketAddr) -> Connection {
    let mut client = client(&address.to_string());
    while client.send(b"").is_err() {
        thread::sleep(Duration::from_millis(20));
    }
    Connection(client)
}

impl Connection {
    /// Sends a request that must succeed, and returns the body of the response.
    pub(crate) fn ask(&mut self, request: &[u8]) -> Vec<u8> {
        basalt_harness::expect_ok(self.0.call_raw(request).expect("a response")).body
    }
}

/// The bytes of a request whose signature covers its body.
pub(crate) fn request(method: &str, path: &str, body: &[u8]) -> Vec<u8> {
    client("localhost").sign(method, path, &[], Payload::Hashed(body, &sha256_hex(body)))
}
