//! Per-request costs that limit scaling: allocations, messages between cores and wake-ups, on 2 to
//! 64 cores regardless of the number of CPUs. The whole server runs in this process on sixteen
//! directories; the client is not counted. `cargo bench -p basalt-benches --bench requests`.
//!
//! The load uses sixteen connections, as in `cargo xtask bench`, or one per core, so that
//! concurrent requests share journal writes and event loop turns as they do there.

#![allow(clippy::disallowed_methods, reason = "the client of a measurement is no work of a core")]

mod counting_allocator;
mod threads;

use std::ffi::OsString;
use std::fmt::Write as _;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::thread;
use std::time::Duration;

use basalt_cluster::core_assignment;
use basalt_config::environment::Environment;
use basalt_net::cores::cores_among;
use basalt_net::node::NodeIndex;
use basalt_server::cli::{Cli, Command};
use basalt_server::config::Settings;
use basalt_server::start;
use hmac::{Hmac, KeyInit, Mac};
use sha2::{Digest, Sha256};
use time::OffsetDateTime;
use time::macros::format_description;

use counting_allocator::{Counting, allocations, leave_out_this_thread};
use threads::{Spent, Threads};

#[global_allocator]
static ALLOCATOR: Counting = Counting;

const USER: (&str, &str) = ("basaltadmin", "basaltsecret");
const CONNECTIONS: usize = 16;
/// Bytes of an object, with the names and the requests of each connection.
const SIZES: [(usize, usize, usize); 2] = [(4 << 10, 20, 300), (10 << 20, 2, 6)];
/// What a PUT leaves to be done is done meanwhile.
const REST: Duration = Duration::from_secs(2);

fn main() -> ExitCode {
    // The test harness's flags say nothing here; a number says how many cores.
    let cores = std::env::args().filter_map(|word| word.parse().ok()).next();
    let Some(cores) = cores else {
        say(
            "| cores | request | allocations | messages | wake-ups | CPU, us | of that the busiest processor |",
        );
        say("|---:|---|---:|---:|---:|---:|---:|");
        return each_in_a_process_of_its_own(&["2", "8", "16", "64"]);
    };
    let folder =
        tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a folder for the drives");
    let address = free_address();
    let path = folder.path().to_owned();
    thread::spawn(move || {
        leave_out_this_thread();
        measure(address, cores);
        // The drives go with everything that is in them: nothing has to be closed.
        drop(folder);
        std::process::exit(0);
    });
    serve(address, &path, cores);
    ExitCode::FAILURE
}

/// A server runs once in a process.
fn each_in_a_process_of_its_own(counts: &[&str]) -> ExitCode {
    let program: PathBuf = std::env::current_exe().expect("this program");
    let run = |cores: &&str| {
        let status = std::process::Command::new(&program).arg(cores).status();
        status.expect("this program runs").success()
    };
    if counts.iter().all(run) { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn serve(address: SocketAddr, folder: &Path, cores: u16) {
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

fn say(line: &str) {
    writeln!(std::io::stdout(), "{line}").expect("standard output is open");
}

fn measure(address: SocketAddr, cores: u16) {
    connect(address).ask(&request("PUT", "/bucket", b""));
    let connections = CONNECTIONS.max(cores.into());
    let dealt =
        core_assignment::assign_owners(&[vec![NodeIndex(0); 16]], NodeIndex(0), cores.into());
    let owners = cores_among(&dealt[0]).len() as u64;
    for (bytes, names, requests) in SIZES {
        let body = vec![b'x'; bytes];
        for (method, body) in [("PUT", &body[..]), ("GET", b"")] {
            let client = |number| Client::new(address, number, names, method, body);
            let mut clients: Vec<Client> = (0..connections).map(client).collect();
            // The first time, connections take their buffers and names are new.
            all_ask(&mut clients, names);
            thread::sleep(REST);
            let before = (messages(address), Threads::now(), allocations());
            all_ask(&mut clients, requests);
            let each = |count: u64| count as f64 / (connections * requests) as f64;
            let allocations = each(allocations() - before.2);
            let Spent { wake_ups, micros, busiest_micros } =
                Threads::now().since(&before.1, owners);
            let messages = each(messages(address) - before.0);
            let [wake_ups, micros, busiest] = [wake_ups, micros, busiest_micros].map(each);
            say(&format!(
                "| {cores} | {method} {} KiB | {allocations:.0} | {messages:.1} | {wake_ups:.1} | {micros:.0} | {busiest:.0} |",
                bytes >> 10
            ));
        }
    }
}

fn messages(address: SocketAddr) -> u64 {
    let mut connection = connect(address);
    let page = connection.ask(b"GET /minio/v2/metrics/node HTTP/1.1\r\nhost: localhost\r\n\r\n");
    let page = String::from_utf8_lossy(page);
    let line = page.lines().find(|line| line.starts_with("basalt_core_messages_total"));
    line.and_then(|line| line.rsplit(' ').next()?.parse().ok()).expect("messages are counted")
}

/// A connection, and what it asks by turns.
struct Client {
    connection: Connection,
    requests: Vec<Vec<u8>>,
}

impl Client {
    fn new(address: SocketAddr, number: usize, names: usize, method: &str, body: &[u8]) -> Self {
        let path = |name| format!("/bucket/{number:02}-{name:08}");
        let requests = (0..names).map(|name| request(method, &path(name), body)).collect();
        Self { connection: connect(address), requests }
    }
}

/// Every client asks so many times, all at the same time.
fn all_ask(clients: &mut [Client], times: usize) {
    thread::scope(|scope| {
        for Client { connection, requests } in clients {
            scope.spawn(move || {
                leave_out_this_thread();
                for request in requests.iter().cycle().take(times) {
                    connection.ask(request);
                }
            });
        }
    });
}

fn free_address() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    listener.local_addr().expect("a bound address")
}

struct Connection {
    stream: TcpStream,
    answer: Vec<u8>,
}

fn connect(address: SocketAddr) -> Connection {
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
    fn ask(&mut self, request: &[u8]) -> &[u8] {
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
fn request(method: &str, path: &str, body: &[u8]) -> Vec<u8> {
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
