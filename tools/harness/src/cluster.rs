//! The nodes of one test, with reserved ports and a temporary working directory. A test fails if a
//! node panics, and a failed test prints the output of all its nodes.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use basalt_s3_client::{Access, Credentials, Trust};
use tempfile::TempDir;

use crate::log::Log;
use crate::{Client, Server, free_address, text};

pub const USER: &str = "operator";
pub const SECRET: &str = "a good secret";
pub const ROOT: [(&str, &str); 2] = [("BASALT_ROOT_USER", USER), ("BASALT_ROOT_PASSWORD", SECRET)];
/// A node that takes longer to start or to exit counts as hung.
const HANG_LIMIT: Duration = Duration::from_secs(300);

pub type Variables<'a> = [(&'a str, &'a str)];

pub struct Cluster {
    /// The whole environment of the nodes. It starts as [`ROOT`].
    pub environment: BTreeMap<String, String>,
    /// The end of every node's command line.
    pub drives: Vec<String>,
    /// The address of each node.
    pub addresses: Vec<SocketAddr>,
    /// Makes clients and URLs use HTTPS.
    pub trust: Option<Trust>,
    /// The user and group ID of the processes, if it differs from the test's.
    pub user: Option<u32>,
    program: PathBuf,
    poll_interval: Duration,
    polls_max: u32,
    running: BTreeMap<usize, Server>,
    /// The node and output of every start, oldest first.
    logs: Vec<(usize, Arc<Log>)>,
    directory: TempDir,
}

impl Cluster {
    /// A cluster whose nodes are all stopped.
    pub fn new(program: impl Into<PathBuf>, nodes: usize) -> Self {
        Self::new_in(std::env::temp_dir(), program, nodes)
    }

    pub fn new_in(parent: impl AsRef<Path>, program: impl Into<PathBuf>, nodes: usize) -> Self {
        let directory = parent.as_ref().canonicalize().and_then(tempfile::tempdir_in);
        Self {
            environment: ROOT.map(|(name, value)| (name.into(), value.into())).into(),
            drives: Vec::new(),
            addresses: (0..nodes).map(|_| free_address().expect("a port")).collect(),
            trust: None,
            user: None,
            program: program.into(),
            poll_interval: Duration::from_millis(100),
            polls_max: 3000,
            running: BTreeMap::new(),
            logs: Vec::new(),
            directory: directory.expect("a temporary directory"),
        }
    }

    /// Adds to the environment.
    pub fn with(mut self, variables: &Variables) -> Self {
        variables.iter().for_each(|(name, value)| self.set(name, value));
        self
    }

    /// Sets how long [`Self::wait_until`] and [`Self::await_line`] wait.
    pub fn polling(mut self, interval: Duration, polls_max: u32) -> Self {
        (self.poll_interval, self.polls_max) = (interval, polls_max);
        self
    }

    pub fn set(&mut self, name: &str, value: &str) {
        self.environment.insert(name.to_owned(), value.to_owned());
    }

    pub fn replace_environment(&mut self, variables: &Variables) {
        self.environment.clear();
        variables.iter().for_each(|(name, value)| self.set(name, value));
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub fn url(&self, node: usize) -> String {
        let scheme = if self.trust.is_some() { "https" } else { "http" };
        format!("{scheme}://{}", self.addresses[node])
    }

    pub fn drive_url(&self, node: usize, name: &str) -> String {
        format!("{}{}", self.url(node), self.path(name).display())
    }

    /// A client that signs as [`USER`].
    pub fn client(&self, node: usize) -> Client {
        let root = Access::new(Credentials { access: USER.into(), secret: SECRET.into() });
        Client {
            address: self.addresses[node],
            access: Access { trust: self.trust.clone(), ..root },
        }
    }

    /// The program in the cluster's directory and environment, with piped output.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        command.args(arguments).env_clear().envs(&self.environment).current_dir(&self.directory);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        if let Some(user) = self.user {
            command.uid(user).gid(user);
        }
        command
    }

    /// Runs the program to its end, with `variables` as its whole environment.
    pub fn run(&self, arguments: &[&str], variables: &Variables) -> Output {
        let mut command = self.command(arguments);
        command.env_clear().envs(variables.iter().copied()).output().expect("the program runs")
    }

    /// As [`Self::run`], for a command that must fail. Returns its exit code and standard error.
    #[track_caller]
    pub fn refusal(&self, arguments: &[&str], variables: &Variables) -> (i32, String) {
        let output = self.run(arguments, variables);
        assert!(!output.status.success(), "{arguments:?} was not refused");
        (output.status.code().expect("an exit code"), text(&output.stderr))
    }

    /// As [`Self::refusal`], for `basalt server` on the first node's address.
    #[track_caller]
    pub fn refused_start(&self, arguments: &[&str], variables: &Variables) -> (i32, String) {
        let server = ["server", "--address", &self.addresses[0].to_string()];
        self.refusal(&[&server, arguments].concat(), variables)
    }

    pub fn server_command(&self, node: usize, arguments: &[&str]) -> Command {
        let mut command = self.command(&["server", "--allow-buffered", "--address"]);
        command.arg(self.addresses[node].to_string()).args(arguments).args(&self.drives);
        command
    }

    /// Runs `command` as the process of `node`.
    pub fn spawn(&mut self, node: usize, command: &mut Command) {
        let server = Server::spawn(command, self.client(node), None).expect("the program runs");
        self.logs.push((node, Arc::clone(&server.log)));
        assert!(self.running.insert(node, server).is_none(), "node {node} is running");
    }

    /// Starts a node without waiting for it.
    pub fn begin(&mut self, node: usize, arguments: &[&str]) {
        self.spawn(node, &mut self.server_command(node, arguments));
    }

    /// Starts these nodes and waits until they serve.
    pub fn start_nodes(&mut self, nodes: &[usize], arguments: &[&str]) {
        nodes.iter().for_each(|node| self.begin(*node, arguments));
        nodes.iter().for_each(|node| drop(self.await_serving(*node)));
    }

    /// Starts all nodes and waits until they serve. Returns the first node's start-up text.
    pub fn start(&mut self, arguments: &[&str]) -> String {
        self.start_nodes(&Vec::from_iter(0..self.addresses.len()), arguments);
        self.await_serving(0)
    }

    /// Waits for the last line of the start-up text, and returns the node's standard output.
    pub fn await_serving(&self, node: usize) -> String {
        self.server(node).await_line(0, &["mc alias set"], HANG_LIMIT).expect("the node starts");
        self.server(node).log.output().text(|line| line.is_stdout)
    }

    pub fn server(&self, node: usize) -> &Server {
        self.running.get(&node).expect("the node is running")
    }

    pub fn running(&self) -> Vec<usize> {
        self.running.keys().copied().collect()
    }

    /// Waits for a line, since the node's last start, that contains all of `parts`.
    #[track_caller]
    pub fn await_line(&self, node: usize, parts: &[&str]) {
        let limit = self.poll_interval * self.polls_max;
        self.server(node).await_line(0, parts, limit).expect("the node logs the line");
    }

    /// Checks `holds` after each poll interval. No node may exit meanwhile.
    #[track_caller]
    pub fn wait_until(&self, what: &str, mut holds: impl FnMut() -> bool) {
        for _ in 0..self.polls_max {
            thread::sleep(self.poll_interval);
            self.assert_alive();
            if holds() {
                return;
            }
        }
        panic!("timed out waiting for: {what}");
    }

    #[track_caller]
    pub fn assert_alive(&self) {
        for (node, server) in &self.running {
            assert!(server.log.output().open_pipes > 0, "node {node} has exited");
        }
    }

    /// The output of all nodes over all their starts. That of a running node may lag.
    pub fn logs(&self) -> String {
        let of_start = |(node, log): &(usize, Arc<Log>)| {
            format!("--- node {node}\n{}", log.output().text(|_| true))
        };
        self.logs.iter().map(of_start).collect()
    }

    /// Waits for a node to exit. Returns its exit code and all its output since its start.
    pub fn await_exit(&mut self, node: usize) -> (Option<i32>, String) {
        let mut server = self.running.remove(&node).expect("the node is running");
        let output = server.log.wait(HANG_LIMIT, |_| false).text(|_| true);
        let status = server.await_end(HANG_LIMIT).expect("the node exits");
        assert!(!output.contains("panicked"), "node {node} panicked:\n{output}");
        (status.code(), output)
    }

    /// Sends SIGTERM and requires a successful exit. Returns the node's output.
    #[track_caller]
    pub fn stop(&mut self, node: usize) -> String {
        self.server(node).signal("-TERM").expect("the node is running");
        let (code, output) = self.await_exit(node);
        assert_eq!(code, Some(0), "the exit code of node {node}");
        output
    }

    pub fn stop_all(&mut self) -> String {
        self.running().into_iter().map(|node| self.stop(node)).collect()
    }

    /// Sends SIGKILL if the node is running, and waits for its exit.
    pub fn kill(&mut self, node: usize) {
        if let Some(server) = self.running.get_mut(&node) {
            server.kill().expect("the node is a child of this process");
            self.await_exit(node);
        }
    }

    pub fn kill_all(&mut self) {
        self.running().into_iter().for_each(|node| self.kill(node));
    }
}

impl Drop for Cluster {
    #[expect(clippy::print_stderr, reason = "the test runner shows it with the failure")]
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("{}", self.logs());
        } else {
            self.kill_all();
        }
    }
}
