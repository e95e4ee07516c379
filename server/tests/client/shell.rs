//! A directory in which bash runs the binary as `basalt` and as `mc`, beside a server.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use basalt_harness::{Cluster, SECRET, USER, Variables, server_program, text};
use serde_json::Value;

pub(crate) const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

pub(crate) struct Shell {
    pub(crate) cluster: Cluster,
}

impl Shell {
    /// Without a running server. `mc` is another program than the binary, if given.
    pub(crate) fn new(mc: Option<&Path>) -> Self {
        let (cluster, program) = (Cluster::new(server_program!(), 1), server_program!());
        fs::create_dir(cluster.path("bin")).unwrap();
        symlink(&program, cluster.path("bin/basalt")).unwrap();
        symlink(mc.unwrap_or(Path::new(&program)), cluster.path("bin/mc")).unwrap();
        Self { cluster }
    }

    /// The alias `s` is for root on a server with one drive.
    pub(crate) fn with_server() -> Self {
        Self::new(None).started(&["data"], &[])
    }

    pub(crate) fn started(mut self, drives: &[&str], variables: &Variables) -> Self {
        self.cluster =
            self.cluster.with(&[("MINIO_BROWSER", "off"), ("BASALT_CORES", "1")]).with(variables);
        self.cluster.start(drives);
        self.ok(&format!("mc alias set s {} {USER} '{SECRET}'", self.cluster.url(0)));
        self
    }

    /// The value of a variable `MC_HOST_NAME` for this server.
    pub(crate) fn url_with_keys(&self) -> String {
        self.cluster.url(0).replace("://", &format!("://{USER}:{SECRET}@"))
    }

    /// The command that gives this server an alias in another shell.
    pub(crate) fn alias_command(&self, alias: &str) -> String {
        format!("basalt alias set {alias} {} {USER} '{SECRET}'", self.cluster.url(0))
    }

    /// The names of all objects below `folder`.
    pub(crate) fn keys(&self, folder: &str) -> Vec<String> {
        let listing = self.ok(&format!("basalt ls -r --json {folder}/"));
        let entries = listing.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        entries.map(|entry| entry["key"].as_str().unwrap().to_owned()).collect()
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.cluster.path(name)
    }

    pub(crate) fn command(&self, script: &str) -> Command {
        let (mut bash, home) = (Command::new("bash"), self.path(""));
        let path = format!("{}:{}", self.path("bin").display(), std::env::var("PATH").unwrap());
        bash.args(["-euo", "pipefail", "-c", script]).current_dir(&home).stdin(Stdio::null());
        bash.env_clear().env("PATH", path).env("HOME", home);
        bash
    }

    pub(crate) fn run(&self, script: &str) -> Output {
        self.command(script).output().unwrap()
    }

    /// Returns the standard output.
    #[track_caller]
    pub(crate) fn ok(&self, script: &str) -> String {
        let output = self.run(script);
        assert!(
            output.status.success(),
            "{script}\n{}{}",
            text(&output.stdout),
            text(&output.stderr)
        );
        text(&output.stdout)
    }

    /// Asserts the exit code and a part of the standard error.
    #[track_caller]
    pub(crate) fn fails(&self, script: &str, code: i32, part: &str) {
        let output = self.run(script);
        let said = text(&output.stderr);
        assert!(
            output.status.code() == Some(code) && said.contains(part),
            "{script}: {}\n{said}",
            output.status
        );
    }
}
