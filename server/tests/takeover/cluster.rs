//! The processes of one deployment, in a temporary directory whose `data/` has the drives.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::TcpListener;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use basalt_bench::s3::{Access, Answer, Client, Credentials, Request, Trust, sha256_hex};
use basalt_transport::certificates::TrustRoots;
use serde_json::Value;
use tempfile::TempDir;

const NOBODY: u32 = 65534;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// For far longer than anything takes.
const POLLS_MAX: usize = 4000;
pub(crate) const CONFIRM: &[&str] = &["--confirm", "minio"];

pub(crate) struct Cluster {
    pub(crate) environment: BTreeMap<String, String>,
    pub(crate) drives: Vec<String>,
    pub(crate) ports: Vec<u16>,
    nodes: BTreeMap<usize, Child>,
    trust: Trust,
    directory: TempDir,
}

pub(crate) fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

/// A free port whose successor, for `basalt minio check`, is free too.
pub(crate) fn free_port() -> u16 {
    static GIVEN: AtomicU16 = AtomicU16::new(0);
    let first = 10_000 + (std::process::id() % 90) as u16 * 100;
    let is_free = |port| TcpListener::bind(("127.0.0.1", port)).is_ok();
    std::iter::repeat_with(|| first + GIVEN.fetch_add(2, Ordering::Relaxed))
        .find(|port| is_free(*port) && is_free(port + 1))
        .unwrap()
}

/// A path to the program that works for a user who may not enter the build directory.
fn program() -> String {
    static FILE: OnceLock<File> = OnceLock::new();
    let file = FILE.get_or_init(|| File::open(env!("CARGO_BIN_EXE_basalt")).unwrap());
    format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(file))
}

pub(crate) fn text(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

#[track_caller]
pub(crate) fn succeed(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{:?}: {}", command.get_args(), text(&output));
    String::from_utf8(output.stdout).unwrap()
}

#[track_caller]
pub(crate) fn fail(command: &mut Command, expected: &str) {
    let output = command.output().unwrap();
    let said = text(&output);
    assert!(matches!(output.status.code(), Some(1 | 2)) && said.contains(expected), "{said}");
}

#[track_caller]
pub(crate) fn wait_for(what: &str, mut holds: impl FnMut() -> bool) {
    for _ in 0..POLLS_MAX {
        if holds() {
            return;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    panic!("timed out waiting for {what}");
}

impl Cluster {
    pub(crate) fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let certificates = directory.path().join(".minio/certs");
        fs::create_dir_all(certificates.join("CAs")).unwrap();
        let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        fs::write(certificates.join("public.crt"), made.cert.pem()).unwrap();
        fs::write(certificates.join("CAs/own.crt"), made.cert.pem()).unwrap();
        fs::write(certificates.join("private.key"), made.signing_key.serialize_pem()).unwrap();
        let environment = [
            ("HOME", directory.path().to_str().unwrap()),
            ("MINIO_BROWSER", "off"),
            ("BASALT_ALLOW_BUFFERED", "on"),
            ("BASALT_CORES", "2"),
            ("BASALT_MEMORY", "1GiB"),
        ];
        Self {
            environment: environment.map(|(name, value)| (name.into(), value.into())).into(),
            drives: Vec::new(),
            ports: vec![free_port()],
            nodes: BTreeMap::new(),
            trust: Trust(TrustRoots::of(&certificates).load(b"http/1.1").unwrap()),
            directory,
        }
    }

    /// Gives each of `data/d1` to `data/d4` its own node.
    pub(crate) fn on_four_nodes(mut self) -> Self {
        self.ports.resize_with(4, free_port);
        self.drives = (0..4).map(|node| self.drive_url(node, &format!("d{}", node + 1))).collect();
        self
    }

    pub(crate) fn set(&mut self, name: &str, value: &str) {
        self.environment.insert(name.to_owned(), value.to_owned());
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(crate) fn url(&self, node: usize) -> String {
        format!("https://127.0.0.1:{}", self.ports[node])
    }

    pub(crate) fn drive_url(&self, node: usize, name: &str) -> String {
        format!("{}{}/{name}", self.url(node), self.path("data").display())
    }

    /// Makes the server's user the owner of what the test has created.
    pub(crate) fn chown(&self) {
        if is_root() {
            succeed(
                Command::new("chown")
                    .arg("-R")
                    .arg(format!("{NOBODY}:{NOBODY}"))
                    .arg(self.path("")),
            );
        }
    }

    pub(crate) fn basalt(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(program());
        command.args(arguments).env_clear().envs(&self.environment);
        command.current_dir(self.directory.path()).stdin(Stdio::null());
        if is_root() {
            command.uid(NOBODY).gid(NOBODY);
        }
        command
    }

    /// `basalt minio ARGUMENTS URL`, through the last node.
    pub(crate) fn minio(&self, arguments: &[&str]) -> Command {
        self.basalt(&[&["minio"], arguments, &[&self.url(self.ports.len() - 1)]].concat())
    }

    pub(crate) fn offline_revert(&self) -> Command {
        let mut command = self.basalt(&["minio", "revert", "--offline"]);
        command.args(&self.drives);
        command
    }

    pub(crate) fn status(&self) -> Value {
        let output = succeed(&mut self.minio(&["convert", "status", "--json"]));
        serde_json::from_str(output.lines().next().unwrap()).unwrap()
    }

    /// Runs a command with the node's address and the drives.
    pub(crate) fn spawn(&mut self, node: usize, arguments: &[&str]) {
        let log = File::create(self.path(&format!("log{node}"))).unwrap();
        let mut command = self.basalt(arguments);
        command.args(["--address", &format!("127.0.0.1:{}", self.ports[node])]).args(&self.drives);
        let child = command.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap();
        assert!(self.nodes.insert(node, child).is_none());
    }

    /// Starts the nodes that are not running.
    pub(crate) fn begin(&mut self, flags: &[&str]) {
        for node in 0..self.ports.len() {
            if !self.nodes.contains_key(&node) {
                self.spawn(node, &[&["server"], flags].concat());
            }
        }
    }

    pub(crate) fn start(&mut self, flags: &[&str]) {
        self.begin(flags);
        for node in 0..self.ports.len() {
            self.wait_until("readiness", |cluster| {
                let answer = cluster.client(node).probe("/minio/health/cluster");
                answer.is_ok_and(|answer| answer.status == 200)
            });
        }
    }

    #[track_caller]
    pub(crate) fn wait_until(&mut self, what: &str, holds: impl Fn(&Self) -> bool) {
        wait_for(what, || {
            let has_exited = self.nodes.values_mut().any(|node| node.try_wait().unwrap().is_some());
            assert!(!has_exited, "a node exited before {what}");
            holds(self)
        });
    }

    pub(crate) fn log(&self, node: usize) -> String {
        fs::read_to_string(self.path(&format!("log{node}"))).unwrap_or_default()
    }

    pub(crate) fn kill(&mut self, node: usize) {
        if let Some(mut child) = self.nodes.remove(&node) {
            child.kill().unwrap();
            child.wait().unwrap();
            assert!(std::thread::panicking() || !self.log(node).contains("panicked"));
        }
    }

    pub(crate) fn kill_all(&mut self) {
        (0..self.ports.len()).for_each(|node| self.kill(node));
    }

    /// Waits until every process has exited with `code` and has printed `expected`.
    #[track_caller]
    pub(crate) fn expect_exit(&mut self, code: i32, expected: &str) {
        for node in Vec::from_iter(self.nodes.keys().copied()) {
            let mut status: Option<ExitStatus> = None;
            wait_for(expected, || {
                status = self.nodes.get_mut(&node).unwrap().try_wait().unwrap();
                status.is_some()
            });
            self.nodes.remove(&node);
            assert_eq!(status.unwrap().code(), Some(code), "{expected}");
            assert!(self.log(node).contains(expected), "{expected}");
        }
    }

    pub(crate) fn client(&self, node: usize) -> Client {
        let [access, secret] =
            ["MINIO_ROOT_USER", "MINIO_ROOT_PASSWORD"].map(|name| self.environment[name].clone());
        let access = Access {
            trust: Some(self.trust.clone()),
            ..Access::new(Credentials { access, secret })
        };
        Client::with_access(
            &format!("127.0.0.1:{}", self.ports[node]),
            &access,
            Duration::from_secs(120),
        )
    }

    /// Sends a request to the last node, and repeats it after a 503 as clients do.
    pub(crate) fn call(&self, request: &Request<'_>) -> Answer {
        let (mut client, mut answer) = (self.client(self.ports.len() - 1), None);
        wait_for(request.key, || answer.insert(client.call(request).unwrap()).status != 503);
        answer.unwrap()
    }

    /// Everything under `data/`: each file's owner, mode, content and time.
    pub(crate) fn files(&self) -> BTreeMap<String, String> {
        fn visit(directory: &Path, name: &str, found: &mut BTreeMap<String, String>) {
            for entry in fs::read_dir(directory).unwrap().map(Result::unwrap) {
                let name = format!("{name}/{}", entry.file_name().display());
                if name.contains("/basalt.") {
                    found.insert(name, String::new());
                    continue;
                }
                let file = entry.metadata().unwrap();
                let mut facts = format!("{} {:o}", file.uid(), file.mode());
                if file.is_dir() {
                    visit(&entry.path(), &name, found);
                } else {
                    let time = (!name.ends_with(".minio.sys/format.json")).then(|| file.modified());
                    facts += &format!(" {time:?} {}", sha256_hex(&fs::read(entry.path()).unwrap()));
                }
                found.insert(name, facts);
            }
        }
        let mut found = BTreeMap::new();
        visit(&self.path("data"), "", &mut found);
        found
    }

    /// Only paths that contain one of `allowed` differ from `before`.
    #[track_caller]
    pub(crate) fn assert_unchanged(&self, before: &BTreeMap<String, String>, allowed: &[&str]) {
        let now = self.files();
        let changed = before.keys().chain(now.keys()).filter(|path| {
            before.get(*path) != now.get(*path) && !allowed.iter().any(|part| path.contains(part))
        });
        assert_eq!(Vec::from_iter(changed), Vec::<&String>::new());
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.kill_all();
        #[expect(clippy::print_stderr, reason = "the harness shows it with the failure")]
        for node in (0..self.ports.len()).filter(|_| std::thread::panicking()) {
            eprintln!("--- node {node}\n{}", self.log(node));
        }
    }
}
