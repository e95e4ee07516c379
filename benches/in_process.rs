//! A whole server on sixteen directories in this process, and a minimal client for it.

use std::ffi::OsString;
use std::fmt::Write as _;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::thread;
use std::time::Duration;

use basalt_config::environment::Environment;
use basalt_server::cli::{Cli, Command};
use basalt_server::config::Settings;
use basalt_server::start;
use hmac::{Hmac, KeyInit, Mac};
use sha2::{Digest, Sha256};
use time::OffsetDateTime;
use time::macros::format_description;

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
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    listener.local_addr().expect("a bound address")
}

pub(crate) struct Connection {
    stream: TcpStream,
    answer: Vec<u8>,
}

pub(crate) fn connect(address: SocketAddr) -> Connection {
    let stream = loop {
        match TcpStream::connect(address) {
            Ok(stream) => break stream,
            Err(_) => thread::sleep(Duration::from_millis(20)),
        }
    };
    stream.set_nodelay(true).expect("a TCP socket");
    Connection { stream, answer: vec![0; 11 << 20] }
}

impl Connection {
    /// Sends a request and takes its answer, which has to be a good one.
    pub(crate) fn ask(&mut self, request: &[u8]) -> &[u8] {
        self.stream.write_all(request).expect("the server takes it");
        let mut filled = 0;
        loop {
            let length = self.stream.read(&mut self.answer[filled..]).expect("an answer comes");
            assert!(length > 0, "the server closed the connection");
            filled += length;
            let answer = &self.answer[..filled];
            if answer_bytes(answer).is_some_and(|all| all <= filled) {
                assert!(answer.starts_with(b"HTTP/1.1 200"), "{}", String::from_utf8_lossy(answer));
                return &self.answer[..filled];
            }
        }
    }
}

/// Length of the answer that begins so, once its head is there.
fn answer_bytes(bytes: &[u8]) -> Option<usize> {
    let head = bytes.windows(4).position(|four| four == b"\r\n\r\n")? + 4;
    let text = std::str::from_utf8(&bytes[..head]).expect("heads are text");
    let length = text.lines().find_map(|line| {
        let (name, value) = line.split_once(':')?;
        name.eq_ignore_ascii_case("content-length").then(|| value.trim().parse::<usize>())
    });
    let body = length.map_or(0, |length| length.expect("a length"));
    Some(head + body)
}

/// A request with its body's hash signed, as it goes over the wire.
pub(crate) fn request(method: &str, path: &str, body: &[u8]) -> Vec<u8> {
    let format = format_description!("[year][month][day]T[hour][minute][second]Z");
    let now = OffsetDateTime::now_utc().format(format).expect("a date");
    let day = &now[..8];
    let hash = hex(&Sha256::digest(body));
    let names = "host;x-amz-content-sha256;x-amz-date";
    let headers = format!("host:localhost\nx-amz-content-sha256:{hash}\nx-amz-date:{now}\n");
    let canonical = format!("{method}\n{path}\n\n{headers}\n{names}\n{hash}");
    let scope = format!("{day}/us-east-1/s3/aws4_request");
    let canonical = hex(&Sha256::digest(canonical));
    let text = format!("AWS4-HMAC-SHA256\n{now}\n{scope}\n{canonical}");
    let secret = format!("AWS4{}", USER.1);
    let steps = [day, "us-east-1", "s3", "aws4_request", &text];
    let key = steps.iter().fold(secret.into_bytes(), |key, step| keyed(&key, step.as_bytes()));
    let authorization = format!(
        "AWS4-HMAC-SHA256 Credential={}/{scope}, SignedHeaders={names}, Signature={}",
        USER.0,
        hex(&key)
    );
    let headers = headers.replace('\n', "\r\n").replacen(':', ": ", 3);
    let mut wire = format!(
        "{method} {path} HTTP/1.1\r\n{headers}authorization: {authorization}\r\n\
         content-length: {}\r\n\r\n",
        body.len()
    )
    .into_bytes();
    wire.extend_from_slice(body);
    wire
}

fn keyed(key: &[u8], bytes: &[u8]) -> Vec<u8> {
    let mac = Hmac::<Sha256>::new_from_slice(key).expect("a key of any length");
    mac.chain_update(bytes).finalize().into_bytes().to_vec()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut hex, byte| {
        write!(hex, "{byte:02x}").expect("a string takes everything");
        hex
    })
}
