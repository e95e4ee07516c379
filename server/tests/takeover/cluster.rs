//! A cluster whose `data/` has MinIO's drives: its set-up, its `basalt minio` commands and its files.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::ops::{Deref, DerefMut};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::{Command, Output};
use std::sync::OnceLock;
use std::time::Duration;

use basalt_harness::server_program;
use basalt_s3_client::{Answer, Client, Request, Trust, sha256_hex};
use basalt_transport::certificates::TrustRoots;
use serde_json::Value;

const NOBODY: u32 = 65534;
pub(crate) const CONFIRM: &[&str] = &["--confirm", "minio"];

pub(crate) struct Cluster(basalt_harness::Cluster);

impl Deref for Cluster {
    type Target = basalt_harness::Cluster;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}

/// A path to the program that works for a user who may not enter the build directory.
fn program() -> String {
    static FILE: OnceLock<File> = OnceLock::new();
    let file = FILE.get_or_init(|| File::open(server_program!()).unwrap());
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

impl Cluster {
    pub(crate) fn new() -> Self {
        let mut cluster =
            basalt_harness::Cluster::new(program(), 1).polling(Duration::from_millis(50), 4000);
        let certificates = cluster.path(".minio/certs");
        fs::create_dir_all(certificates.join("CAs")).unwrap();
        let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        fs::write(certificates.join("public.crt"), made.cert.pem()).unwrap();
        fs::write(certificates.join("CAs/own.crt"), made.cert.pem()).unwrap();
        fs::write(certificates.join("private.key"), made.signing_key.serialize_pem()).unwrap();
        cluster.replace_environment(&[
            ("HOME", cluster.path("").to_str().unwrap()),
            ("MINIO_BROWSER", "off"),
            ("BASALT_ALLOW_BUFFERED", "on"),
            ("BASALT_CORES", "2"),
            ("BASALT_MEMORY", "1GiB"),
        ]);
        cluster.trust = Some(Trust(TrustRoots::of(&certificates).load(b"http/1.1").unwrap()));
        cluster.user = rustix::process::geteuid().is_root().then_some(NOBODY);
        Self(cluster)
    }

    /// Gives each of `data/d1` to `data/d4` its own node.
    pub(crate) fn on_four_nodes(mut self) -> Self {
        self.addresses.resize_with(4, || basalt_harness::free_address().unwrap());
        self.drives =
            (0..4).map(|node| self.drive_url(node, &format!("data/d{}", node + 1))).collect();
        self
    }

    /// Makes the server's user the owner of what the test has created.
    pub(crate) fn chown(&self) {
        if let Some(user) = self.user {
            succeed(
                Command::new("chown").args(["-R", &format!("{user}:{user}")]).arg(self.path("")),
            );
        }
    }

    /// `basalt minio ARGUMENTS URL`, through the last node.
    pub(crate) fn minio(&self, arguments: &[&str]) -> Command {
        self.command(&[&["minio"], arguments, &[&self.url(self.addresses.len() - 1)]].concat())
    }

    pub(crate) fn offline_revert(&self) -> Command {
        let mut command = self.command(&["minio", "revert", "--offline"]);
        command.args(&self.drives);
        command
    }

    pub(crate) fn status(&self) -> Value {
        let output = succeed(&mut self.minio(&["convert", "status", "--json"]));
        serde_json::from_str(output.lines().next().unwrap()).unwrap()
    }

    /// Starts the nodes that are not running, without waiting for them.
    pub(crate) fn begin_all(&mut self, flags: &[&str]) {
        for node in 0..self.addresses.len() {
            if !self.running().contains(&node) {
                self.begin(node, flags);
            }
        }
    }

    /// As [`Self::begin_all`], and waits until the cluster can write.
    pub(crate) fn serve(&mut self, flags: &[&str]) {
        self.begin_all(flags);
        for node in self.running() {
            self.wait_for("readiness", || {
                let answer = self.connect(node).probe("/minio/health/cluster");
                answer.is_ok_and(|answer| answer.status == 200)
            });
        }
    }

    /// Returns at once if the condition already holds, so that a kill can follow a start closely.
    #[track_caller]
    pub(crate) fn wait_for(&self, what: &str, mut holds: impl FnMut() -> bool) {
        self.assert_alive();
        if !holds() {
            self.wait_until(what, holds);
        }
    }

    /// Waits until every process has exited with `code` and has printed `expected`.
    #[track_caller]
    pub(crate) fn expect_exit(&mut self, code: i32, expected: &str) {
        for node in self.running() {
            let (actual, output) = self.await_exit(node);
            assert_eq!(actual, Some(code), "{expected}");
            assert!(output.contains(expected), "{expected}");
        }
    }

    /// A connection of MinIO's root user.
    pub(crate) fn connect(&self, node: usize) -> Client {
        let root = ["MINIO_ROOT_USER", "MINIO_ROOT_PASSWORD"].map(|name| &*self.environment[name]);
        self.client(node).signing_as(root.into()).connect(Duration::from_secs(120))
    }

    /// Sends a request to the last node, and repeats it after a 503 as clients do.
    pub(crate) fn call(&self, request: &Request<'_>) -> Answer {
        let (mut client, mut answer) = (self.connect(self.addresses.len() - 1), None);
        self.wait_for(request.key, || answer.insert(client.call(request).unwrap()).status != 503);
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
