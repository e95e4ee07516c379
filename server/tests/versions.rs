//! Tests clusters whose nodes support different wire protocol versions. Each node is this test
//! program, started as a separate process with its versions in the environment, because the product
//! has no option to choose them.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use std::{env, fs, thread};

use basalt_config::environment::Environment;
use basalt_net::wire::handshake::Versions;
use basalt_notify::logging;
use basalt_server::cli::{self, Cli};
use basalt_server::config::Settings;
use basalt_server::start;
use hmac::{Hmac, KeyInit, Mac};
use sha2::{Digest, Sha256};

/// In the environment of a node: its versions and its command line, one word a line.
const NODE: &str = "NODE_OF_A_TEST";
const TEST: &str = "nodes_of_several_releases_are_one_cluster";
const USER: &str = "operator";
const PASSWORD: &str = "a good secret";
/// Until nodes serve, or say why they do not: far more than it takes.
const LIMIT: Duration = Duration::from_secs(60);
const LOOK: Duration = Duration::from_millis(50);

#[test]
fn nodes_of_several_releases_are_one_cluster() {
    if let Ok(role) = env::var(NODE) {
        return serve(&role);
    }
    let place = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a folder");
    let addresses = free_addresses();
    let node = |index: usize, oldest, newest| {
        Node::start(place.path(), &addresses, index, Versions { oldest, newest })
    };
    // The first two speak 1 with each other, the others 2.
    let (old, middle, new) = (node(0, 1, 1), node(1, 1, 2), node(2, 1, 3));
    for node in [&old, &middle, &new] {
        node.await_status("GET", "/minio/health/cluster", 200);
    }
    old.await_status("PUT", "/bucket", 200);
    for (index, address) in addresses.iter().enumerate() {
        let (path, body) = (format!("/bucket/of-{index}"), vec![index as u8; 300_000]);
        assert_eq!(request(*address, "PUT", &path, &body).expect("answered").0, 200);
        for other in addresses {
            assert!(request(other, "GET", &path, b"").expect("answered") == (200, body.clone()));
        }
    }

    // One that has no version in common with the others stays out, and everybody says why.
    drop(new);
    let stranger = node(2, 3, 4);
    let text = "upgrade the nodes to releases with a common version";
    stranger.await_line(&["the peer supports versions 1 to 1", "this node 3 to 4", text]);
    old.await_line(&["the peer supports versions 3 to 4", "this node 1 to 1", text]);
    stranger.await_status("GET", "/bucket/of-2", 503);
    old.await_status("GET", "/bucket/of-2", 200);

    // Once all have known generations, a node that does not stays out.
    let upgraded = "format 1 builds can no longer join";
    assert!(!fs::read_to_string(&old.log).expect("a log").contains(upgraded));
    drop((old, middle, stranger));
    // These two serve before the upgrade can end: one that finds it over at its start says nothing.
    let [first, second] = [0, 1].map(|index| node(index, 2, 6));
    first.await_status("GET", "/minio/health/ready", 200);
    second.await_status("GET", "/minio/health/ready", 200);
    let third = node(2, 2, 6);
    first.await_line(&[upgraded]);
    second.await_line(&[upgraded]);
    drop(third);
    let earlier = node(2, 2, 5);
    earlier.await_line(&["the peer supports versions 6 to 6", "this node 2 to 5", text]);
    first.await_line(&["the peer supports versions 2 to 5", "this node 6 to 6", text]);
    first.await_status("GET", "/bucket/of-2", 200);
}

/// What a process does that is a node.
fn serve(role: &str) {
    let mut words = role.lines();
    let mut version = || words.next().and_then(|word| word.parse().ok()).expect("a version");
    let versions = Versions { oldest: version(), newest: version() };
    let cli = Cli::read(words).expect("a command line");
    let cli::Command::Server(server) = &cli.command else { panic!("a node serves") };
    logging::start(false, None).expect("a log");
    let environment = Environment::load(env::vars_os()).expect("nothing odd in it");
    let folder = env::current_dir().expect("a folder");
    let settings = Settings::decide(server, &cli.global, &environment, &folder);
    let mut config = start::prepare(settings.expect("sound settings")).expect("sound drives");
    config.cluster.as_mut().expect("there are others").versions = versions;
    start::serve(config).expect("it ends when it is told to");
}

struct Node {
    process: Child,
    address: SocketAddr,
    log: PathBuf,
}

impl Node {
    fn start(place: &Path, all: &[SocketAddr], index: usize, versions: Versions) -> Self {
        let address = all[index];
        let Versions { oldest, newest } = versions;
        let mut role = format!("{oldest}\n{newest}\nbasalt\nserver\n--address\n{address}");
        // Two drives of each node, by turns.
        for drive in 0..2 {
            for (node, address) in all.iter().enumerate() {
                role += &format!("\nhttp://{address}{}/n{node}/d{drive}", place.display());
            }
        }
        let log = place.join(format!("{index}-speaks-{oldest}-to-{newest}.log"));
        let file = fs::File::create(&log).expect("a log");
        let process = Command::new(env::current_exe().expect("this program"))
            .args([TEST, "--exact", "--nocapture"])
            .env(NODE, role)
            .envs([("MINIO_ROOT_USER", USER), ("MINIO_ROOT_PASSWORD", PASSWORD)])
            .env("NO_COLOR", "1")
            .stdin(Stdio::null())
            .stdout(file.try_clone().expect("a log"))
            .stderr(file)
            .spawn()
            .expect("it starts");
        Self { process, address, log }
    }

    fn await_status(&self, method: &str, path: &str, status: u16) {
        self.until(
            path,
            || matches!(request(self.address, method, path, b""), Ok(had) if had.0 == status),
        );
    }

    /// A line of the log that holds all of this.
    fn await_line(&self, parts: &[&str]) {
        self.until(parts[0], || {
            let log = fs::read_to_string(&self.log).expect("a log");
            log.lines().any(|line| parts.iter().all(|part| line.contains(part)))
        });
    }

    fn until(&self, what: &str, mut is_so: impl FnMut() -> bool) {
        for _ in 0..LIMIT.as_millis() / LOOK.as_millis() {
            if is_so() {
                return;
            }
            thread::sleep(LOOK);
        }
        let log = fs::read_to_string(&self.log).expect("a log");
        panic!("{} waited in vain for {what:?}; it said:\n{log}", self.address);
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let ended = self.process.kill().and_then(|()| self.process.wait());
        ended.expect("a process of this test can be ended");
    }
}

/// Below the ports that outgoing connections use, so that they are free again for the next process.
fn free_addresses() -> [SocketAddr; 3] {
    let first = 10_000 + (std::process::id() % 10_000) as u16;
    let addresses = (first..).map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
    let mut free = addresses.filter(|address| TcpListener::bind(address).is_ok());
    [0; 3].map(|_| free.next().expect("there are thousands"))
}

/// A signed request on a connection of its own: the status, and the body of the answer.
fn request(to: SocketAddr, method: &str, path: &str, body: &[u8]) -> io::Result<(u16, Vec<u8>)> {
    let mut stream = TcpStream::connect_timeout(&to, LIMIT)?;
    stream.set_read_timeout(Some(LIMIT))?;
    let date = date();
    let day = &date[..8];
    let headers = format!("host:{to}\nx-amz-content-sha256:UNSIGNED-PAYLOAD\nx-amz-date:{date}\n");
    let signed = "host;x-amz-content-sha256;x-amz-date";
    let canonical = format!("{method}\n{path}\n\n{headers}\n{signed}\nUNSIGNED-PAYLOAD");
    let scope = format!("{day}/us-east-1/s3/aws4_request");
    let digest = hex(&Sha256::digest(canonical));
    let text = format!("AWS4-HMAC-SHA256\n{date}\n{scope}\n{digest}");
    let key = [day, "us-east-1", "s3", "aws4_request"]
        .iter()
        .fold(format!("AWS4{PASSWORD}").into_bytes(), |key, part| mac(&key, part));
    let signature = hex(&mac(&key, &text));
    write!(
        stream,
        "{method} {path} HTTP/1.1\r\n{}authorization: AWS4-HMAC-SHA256 Credential={USER}/{scope}, \
         SignedHeaders={signed}, Signature={signature}\r\ncontent-length: {}\r\nconnection: close\r\n\r\n",
        headers.replace('\n', "\r\n"),
        body.len()
    )?;
    stream.write_all(body)?;
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer)?;
    let end = answer.windows(4).position(|bytes| bytes == b"\r\n\r\n");
    let end = end.ok_or(io::ErrorKind::UnexpectedEof)?;
    let status =
        answer.get(9..12).and_then(|status| std::str::from_utf8(status).ok()?.parse().ok());
    Ok((status.ok_or(io::ErrorKind::InvalidData)?, answer.split_off(end + 4)))
}

fn mac(key: &[u8], text: &str) -> Vec<u8> {
    let mut mac = Hmac::<Sha256>::new_from_slice(key).expect("any length will do");
    mac.update(text.as_bytes());
    mac.finalize().into_bytes().to_vec()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Now, as signatures have it.
fn date() -> String {
    let now = time::OffsetDateTime::now_utc();
    let (date, clock) = (now.date(), now.time());
    format!(
        "{:04}{:02}{:02}T{:02}{:02}{:02}Z",
        date.year(),
        u8::from(date.month()),
        date.day(),
        clock.hour(),
        clock.minute(),
        clock.second()
    )
}
