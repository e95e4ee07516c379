//! A server process: watched through its output and health endpoint, and killed when dropped.

use std::fs::File;
use std::path::Path;
use std::process::{Child, Command, ExitStatus};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use basalt_s3_client::Request;

use crate::Client;
use crate::log::{Log, contains_word};

/// The time in which a server must exit after SIGTERM.
const STOP_LIMIT: Duration = Duration::from_secs(30);

/// A child process that does not outlive its owner.
pub struct KillOnDrop(pub Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ended = self.0.kill().and_then(|()| self.0.wait());
    }
}

pub struct Server {
    child: KillOnDrop,
    client: Client,
    pub(crate) log: Arc<Log>,
    started: Instant,
}

impl Server {
    /// Starts `command`, collects the streams that it pipes, and appends them to `log_file`.
    pub fn spawn(command: &mut Command, client: Client, log_file: Option<&Path>) -> Result<Self> {
        let open = |path: &Path| {
            let file = File::options().create(true).append(true).open(path);
            file.with_context(|| format!("opening {}", path.display()))
        };
        let log = Log::new(log_file.map(open).transpose()?);
        let mut child = command
            .spawn()
            .with_context(|| format!("starting {}", command.get_program().display()))?;
        log.follow(child.stdout.take(), true);
        log.follow(child.stderr.take(), false);
        Ok(Self { child: KillOnDrop(child), client, log, started: Instant::now() })
    }

    pub fn pid(&self) -> u32 {
        self.child.0.id()
    }

    /// Waits until the server reports ready and answers a signed request; returns how long that
    /// took since its start.
    pub fn await_ready(&mut self, limit: Duration) -> Result<Duration> {
        let mut client = self.client.connect(limit);
        loop {
            self.ensure_alive()?;
            let ready =
                client.probe("/minio/health/ready").is_ok_and(|answer| answer.status == 200)
                    && client
                        .call(&Request::new("GET", "", ""))
                        .is_ok_and(|answer| answer.status == 200);
            let took = self.started.elapsed();
            if ready {
                return Ok(took);
            }
            ensure!(took < limit, "not ready after {} ms: {}", took.as_millis(), self.last_lines());
            thread::sleep(Duration::from_millis(10));
        }
    }

    /// The memory budget in the start-up text, in bytes.
    pub fn memory_budget(&self) -> Option<u64> {
        self.log.output().lines.iter().find_map(|line| budget_of(&line.text))
    }

    /// A moment in the log: only later lines count for [`Server::await_line`].
    pub fn log_mark(&self) -> usize {
        self.log.output().lines.len()
    }

    /// Waits for a log line after `mark` that holds all of `parts`; returns the time of its arrival.
    pub fn await_line(&self, mark: usize, parts: &[&str], limit: Duration) -> Result<Instant> {
        let found =
            self.log.wait(limit, |output| output.find(mark, parts).is_some()).find(mark, parts);
        found.with_context(|| {
            let lines = self.last_lines() + &self.lines_about(mark, parts);
            format!("no log line with {parts:?} within {limit:?}: {lines}")
        })
    }

    /// The last lines since `mark` that have some of `parts`. They tell how far the awaited work came.
    fn lines_about(&self, mark: usize, parts: &[&str]) -> String {
        let lines = &self.log.output().lines;
        let lines = lines.iter().skip(mark).map(|line| line.text.as_str()).rev();
        let related = lines.filter(|line| parts.iter().any(|part| line.contains(part))).take(10);
        related.fold(String::new(), |later, line| format!("; related: {line}{later}"))
    }

    pub fn has_line(&self, mark: usize, parts: &[&str]) -> bool {
        self.log.output().find(mark, parts).is_some()
    }

    pub fn count_lines(&self, part: &str) -> usize {
        self.log.output().lines.iter().filter(|line| contains_word(&line.text, part)).count()
    }

    /// Sends a signal, named as for kill(1): `-STOP`.
    pub fn signal(&self, signal: &str) -> Result<()> {
        let pid = self.pid().to_string();
        let sent = Command::new("kill").args([signal, &pid]).status();
        ensure!(sent.context("sending a signal")?.success(), "{signal} was not sent to {pid}");
        Ok(())
    }

    /// Waits for the process to end by itself.
    pub fn await_end(&mut self, limit: Duration) -> Result<ExitStatus> {
        let deadline = Instant::now() + limit;
        loop {
            if let Some(status) = self.child.0.try_wait()? {
                return Ok(status);
            }
            ensure!(Instant::now() < deadline, "it did not end: {}", self.last_lines());
            thread::sleep(Duration::from_millis(10));
        }
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub fn kill(&mut self) -> Result<()> {
        self.child.0.kill().context("killing the server")?;
        self.child.0.wait().context("waiting for the killed server")?;
        Ok(())
    }

    /// Sends SIGTERM and requires a successful exit.
    pub fn stop(mut self) -> Result<()> {
        self.signal("-TERM")?;
        let status = self.await_end(STOP_LIMIT)?;
        ensure!(status.success(), "it ended with {status}: {}", self.last_lines());
        Ok(())
    }

    /// Errors if the process has ended by itself.
    pub fn ensure_alive(&mut self) -> Result<()> {
        match self.child.0.try_wait()? {
            None => Ok(()),
            Some(status) => bail!("the server ended with {status}: {}", self.last_lines()),
        }
    }

    pub fn last_lines(&self) -> String {
        let lines = &self.log.output().lines;
        let last = &lines[lines.len().saturating_sub(5)..];
        let last: Vec<&str> = last.iter().map(|line| line.text.as_str()).collect();
        format!("its last lines: {}", last.join(" / "))
    }
}

fn budget_of(line: &str) -> Option<u64> {
    bytes_of(line.strip_prefix("Memory:")?.split_once("about ")?.1)
}

/// Parses a size such as `2.5 GiB` at the start of `text`.
pub fn bytes_of(text: &str) -> Option<u64> {
    let mut words = text.split_whitespace();
    let number: f64 = words.next()?.parse().ok()?;
    let unit: u64 = match words.next()?.trim_end_matches(',') {
        "B" => 1,
        "KiB" => 1 << 10,
        "MiB" => 1 << 20,
        "GiB" => 1 << 30,
        "TiB" => 1 << 40,
        _ => return None,
    };
    Some((number * unit as f64) as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_budget_is_read_from_the_start_up_text() {
        let line =
            "Memory:     budget of about 2.5 GiB, including 572.2 MiB for each drive's index";
        assert_eq!(budget_of(line), Some(5 << 29));
        assert_eq!(budget_of("Capacity:   41.4 GiB usable"), None);
        assert_eq!(budget_of("Memory:     about lots"), None);
    }
}
