//! The built binary as a process, with an environment of its own.

use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};

/// Variables of the environment: there are no others.
pub(crate) type Variables<'a> = [(&'a str, &'a str)];

fn command(directory: &Path, arguments: &[&str], variables: &Variables) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_basalt"));
    command.args(arguments).env_clear().envs(variables.iter().copied());
    command.current_dir(directory).stdin(Stdio::null());
    command
}

/// Runs it to its end.
pub(crate) fn basalt(directory: &Path, arguments: &[&str], variables: &Variables) -> Output {
    command(directory, arguments, variables).output().expect("the binary runs")
}

pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).expect("UTF-8")
}

/// Runs a command line that must be refused; returns the exit code and what was said.
pub(crate) fn refusal(
    directory: &Path,
    arguments: &[&str],
    variables: &Variables,
) -> (i32, String) {
    let output = basalt(directory, arguments, variables);
    assert!(!output.status.success(), "{arguments:?} was not refused");
    (output.status.code().expect("an exit code"), text(&output.stderr))
}

/// A server that is killed when the test ends before it is stopped.
pub(crate) struct Running(pub(crate) Child);

impl Running {
    pub(crate) fn begin(
        directory: &Path,
        arguments: &[&str],
        variables: &Variables,
        log: impl Into<Stdio>,
    ) -> Self {
        let mut command = command(directory, &["server", "--allow-buffered"], variables);
        let child = command.args(arguments).stdout(Stdio::piped()).stderr(log).spawn();
        Self(child.expect("the binary runs"))
    }

    /// Waits until it serves; returns its start-up text.
    pub(crate) fn await_serving(&mut self) -> String {
        let out = self.0.stdout.take().expect("it is waited for once");
        let mut said = String::new();
        for line in BufReader::new(out).lines() {
            let line = line.expect("UTF-8");
            said.push_str(&line);
            said.push('\n');
            if line.contains("mc alias set") {
                return said;
            }
        }
        panic!("it did not start: {said}");
    }

    /// Asks it to end, and waits until it has.
    pub(crate) fn stop(mut self) {
        let process = rustix::process::Pid::from_child(&self.0);
        rustix::process::kill_process(process, rustix::process::Signal::TERM).expect("it runs");
        assert!(self.0.wait().expect("it ends").success());
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Ports that nobody listens at now, and no other test of this process is given. They are below those that the kernel hands
/// out, so they stay free while a server restarts.
pub(crate) fn free_ports<const N: usize>() -> [u16; N] {
    static GIVEN: AtomicU16 = AtomicU16::new(0);
    let first = 20_000 + (std::process::id() % 10_000) as u16;
    let ports = std::iter::repeat_with(|| first + GIVEN.fetch_add(1, Ordering::Relaxed));
    let mut free = ports.filter(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok());
    [(); N].map(|()| free.next().expect("there are thousands"))
}
