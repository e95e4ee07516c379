//! `basalt ready`: waits until a deployment can serve, as `mc ready` does.
//!
//! It sends unsigned requests to the health endpoints, so it needs no credentials.

mod local;

use std::io::{self, Write};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use basalt_config::environment::Environment;
use basalt_config::error::CommandError;
use basalt_s3_client::{Access, Answer, Client, Credentials, Trust};
use basalt_transport::certificates::TrustRoots;
use clap::Args;

use crate::bench;
use crate::cli::GlobalFlags;

const LOCAL: &str = "local";
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// Longer than the server takes for a maintenance check.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

const NOTES: &str = "\
Without a URL, it checks the server on this machine or in this container. The address comes from
BASALT_ADDRESS, or else from the --address of the running server, or is port 9000. It tries HTTP and
HTTPS, and does not verify that server's certificate. For a URL, it trusts the system's CAs and
those in CAs/ under --certs-dir. The alias `local` is the local server, unless it is set.

Exit codes: 0 ready, 1 not ready within --timeout, 2 invalid arguments.";

#[derive(Args, Debug)]
#[command(after_help = NOTES)]
pub struct Ready {
    /// A node, such as https://node1:9000, or an alias [default: the local server]
    #[arg(value_name = "URL")]
    url: Option<String>,
    /// Require only read quorum
    #[arg(long)]
    cluster_read: bool,
    /// Require that the node can be stopped safely
    #[arg(long, conflicts_with = "cluster_read")]
    maintenance: bool,
    /// Do not verify the certificate
    #[arg(long)]
    pub(crate) insecure: bool,
    /// Fail after this time, such as 30s [default: wait without limit]
    #[arg(long, value_name = "TIME", value_parser = bench::duration)]
    timeout: Option<Duration>,
    /// The client's configuration directory, if it is not the default one.
    #[arg(skip)]
    pub(crate) aliases: Option<PathBuf>,
}

/// The server to check.
struct Target {
    /// For messages: the URL or the alias.
    name: String,
    /// `host:port`.
    address: String,
    /// Tried in order; `None` is plain HTTP.
    transports: Vec<Option<Trust>>,
}

#[expect(clippy::disallowed_methods, reason = "a command that waits in real time")]
pub fn run(
    ready: &Ready,
    global: &GlobalFlags,
    environment: &Environment,
) -> Result<(), CommandError> {
    let deadline = ready.timeout.map(|timeout| Instant::now() + timeout);
    let time_left = || deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
    let mut reported = None;
    loop {
        // The local server may start after this command, so its address is found for each attempt.
        let target = ready.target(global, environment)?;
        let timeout = time_left().unwrap_or(REQUEST_TIMEOUT).clamp(RETRY_INTERVAL, REQUEST_TIMEOUT);
        let status = Status::of(target.probe(ready.path(), timeout));
        if reported.as_ref() != Some(&status) && (global.json || !global.quiet) {
            let line = if global.json { status.json(&target) } else { status.text(&target) };
            // The exit code carries the result if nothing reads the output.
            let _ = writeln!(io::stdout().lock(), "{line}");
        }
        let Some(problem) = &status.problem else { return Ok(()) };
        if time_left().is_some_and(|left| left < RETRY_INTERVAL) {
            return Err(CommandError::machine(
                format!("the server at {} is not ready", target.address),
                problem,
                "check the address, the scheme and the server's log, or raise --timeout. For a \
                 private CA or a self-signed certificate, put it into CAs/ under --certs-dir, or \
                 add --insecure",
            ));
        }
        reported = Some(status);
        std::thread::sleep(RETRY_INTERVAL);
    }
}

impl Ready {
    fn path(&self) -> &'static str {
        match (self.cluster_read, self.maintenance) {
            (true, _) => "/minio/health/cluster/read",
            (_, true) => "/minio/health/cluster?maintenance=true",
            _ => "/minio/health/cluster",
        }
    }

    fn target(
        &self,
        global: &GlobalFlags,
        environment: &Environment,
    ) -> Result<Target, CommandError> {
        let unverified =
            || Trust(TrustRoots::default().client_config(true).expect("it reads no file").into());
        let name = self.url.as_deref().unwrap_or(LOCAL).trim_end_matches('/').to_owned();
        let alias =
            self.url.as_ref().and_then(|_| basalt_client::find_alias(self.aliases.clone(), &name));
        if alias.is_none() && name == LOCAL {
            let address = local::address(environment)?;
            return Ok(Target { name, address, transports: vec![None, Some(unverified())] });
        }
        if alias.is_none() && !name.contains([':', '.', '/']) {
            return Err(CommandError::usage(
                format!("the alias {name} is not set"),
                "the argument is neither a URL nor an alias",
                "set it with `basalt alias set`, or write a URL such as http://node1:9000",
            ));
        }
        let origin = bench::origin(alias.as_ref().map_or(&name, |(url, _)| url))?;
        // The client's CAs are for aliases, and the server's for URLs.
        let of_client = alias.map(|(_, certs_dir)| certs_dir).filter(|it| it.join("CAs").exists());
        let global =
            &GlobalFlags { certs_dir: global.certs_dir.clone().or(of_client), ..global.clone() };
        let trust = match (origin.is_secure, self.insecure) {
            (false, _) => None,
            (true, true) => Some(unverified()),
            (true, false) => Some(bench::trust(global, environment)?),
        };
        let name = self.url.clone().filter(|url| url.contains("://")).unwrap_or(name);
        Ok(Target { name, address: origin.to_string(), transports: vec![trust] })
    }
}

impl Target {
    /// Returns the first response of a health endpoint, or else the first transport's failure.
    fn probe(&self, path: &str, timeout: Duration) -> io::Result<Answer> {
        let anonymous = Access::new(Credentials { access: String::new(), secret: String::new() });
        let mut failure = None;
        for trust in &self.transports {
            let access = Access { trust: trust.clone(), ..anonymous.clone() };
            let error = match Client::with_access(&self.address, &access, timeout).probe(path) {
                Ok(answer) if matches!(answer.status, 200 | 412 | 503) => return Ok(answer),
                Ok(answer) => io::Error::other(format!("unexpected status {}", answer.status)),
                Err(unanswered) => unanswered.into(),
            };
            failure.get_or_insert(error);
        }
        Err(failure.expect("a target has a transport"))
    }
}

/// The result of one attempt.
#[derive(PartialEq, Eq, Default)]
struct Status {
    /// `None`: the server is ready.
    problem: Option<String>,
    is_reachable: bool,
    is_maintenance_refused: bool,
    write_quorum: u32,
    healing_drives: u32,
}

impl Status {
    fn of(response: io::Result<Answer>) -> Self {
        let answer = match response {
            Ok(answer) => answer,
            Err(error) => return Self { problem: Some(error.to_string()), ..Self::default() },
        };
        let number = |name| answer.header(name).and_then(|value| value.parse().ok()).unwrap_or(0);
        let problem = match (answer.header("x-basalt-maintenance"), answer.header("x-basalt-state"))
        {
            (Some(reason), _) => reason.to_owned(),
            (None, _) if number("x-basalt-torn-drives") > 0 => format!(
                "status {}, a drive is a torn or partial copy; see the server's log",
                answer.status
            ),
            (None, Some(state)) => format!("status {}, erasure sets {state}", answer.status),
            (None, None) => format!("status {}", answer.status),
        };
        Self {
            problem: (answer.status != 200).then_some(problem),
            is_reachable: true,
            is_maintenance_refused: answer.status == 412,
            write_quorum: number("x-minio-write-quorum"),
            healing_drives: number("x-minio-healing-drives"),
        }
    }

    /// Scripts search the output of `mc ready` for these words.
    fn text(&self, Target { name, .. }: &Target) -> String {
        match (&self.problem, self.is_reachable) {
            (None, _) => format!("The cluster '{name}' is ready"),
            (Some(problem), true) => format!("The cluster '{name}' is not ready: {problem}"),
            (Some(problem), false) => format!("The cluster '{name}' is unreachable: {problem}"),
        }
    }

    /// The fields of `mc ready --json`.
    fn json(&self, target: &Target) -> String {
        let fields = serde_json::json!({
            "status": "success",
            "alias": target.name,
            "healthy": self.problem.is_none(),
            "maintenanceMode": self.is_maintenance_refused,
            "writeQuorum": self.write_quorum,
            "healingDrives": self.healing_drives,
            "error": self.problem,
        });
        fields.to_string()
    }
}
