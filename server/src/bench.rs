//! `basalt bench`: reads the command's flags and credentials, runs it and prints the report.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::time::Duration;

use basalt_bench::pattern::Pattern;
use basalt_bench::{Cluster, Failure, Plan, Report, units};
use basalt_config::environment::Environment;
use basalt_config::error::CommandError;
use basalt_s3_client::{Access, Credentials, Trust};
use basalt_transport::certificates::TrustRoots;
use basalt_transport::outbound::{Origin, masked};
use clap::{Args, ValueEnum, value_parser};
use hyper::Uri;

use crate::cli::GlobalFlags;
use crate::credentials;

const NOTES: &str = "\
The benchmark slows other clients while it runs. It writes only to unnamed temporary files and to
a new bucket, which it deletes. It never writes to a block device directly.

Credentials come from AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_SESSION_TOKEN, or else from
BASALT_ROOT_USER and BASALT_ROOT_PASSWORD. --json prints the report as JSON, and --quiet hides the
progress. For HTTPS, the system's CAs and those in CAs/ under --certs-dir are trusted.

Examples:
  basalt bench http://127.0.0.1:9000
  basalt bench --only s3 --sizes 64KiB,1MiB --json http://node1:9000 http://node2:9000
  basalt bench --only parquet,epochs,checkpoint --data-size 10GiB http://node1:9000";

#[derive(Args, Debug)]
#[command(after_help = NOTES)]
pub struct Bench {
    /// Nodes or a load balancer. S3 requests are spread over these; drives and network are measured
    /// on all nodes
    #[arg(value_name = "URL", required = true)]
    urls: Vec<String>,
    /// Measure only these parts [default: drives,network,s3]
    #[arg(long, value_name = "PART", value_delimiter = ',')]
    only: Vec<Part>,
    /// Object sizes for PUT and GET
    #[arg(long, value_name = "SIZE", value_delimiter = ',', value_parser = units::parse_size)]
    #[arg(default_value = "4KiB,256KiB,10MiB")]
    sizes: Vec<u64>,
    /// Data that each of parquet, epochs and checkpoint writes and reads
    #[arg(long, value_name = "SIZE", default_value = "2GiB", value_parser = units::parse_data_size)]
    data_size: u64,
    /// Concurrent S3 requests, over all URLs
    #[arg(long, value_name = "N", default_value_t = 32, value_parser = value_parser!(u16).range(1..=4096))]
    connections: u16,
    /// Length of each measurement of drives, network and s3
    #[arg(long, value_name = "TIME", default_value = "8s", value_parser = duration)]
    duration: Duration,
    /// Measure nothing, and delete the test buckets of all other runs, including running ones
    #[arg(long, conflicts_with_all = ["only", "sizes", "data_size", "connections", "duration"])]
    clean: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Part {
    /// Throughput and latency of each drive
    Drives,
    /// Throughput between the nodes and to this client
    Network,
    /// PUT and GET of each of --sizes
    S3,
    /// Footers and 1 MiB ranges of multipart objects
    Parquet,
    /// Three shuffled epochs over samples of 110 KiB
    Epochs,
    /// Saving and loading a sharded checkpoint
    Checkpoint,
}

const PATTERNS: [(Part, Pattern); 3] = [
    (Part::Parquet, Pattern::Parquet),
    (Part::Epochs, Pattern::Epochs),
    (Part::Checkpoint, Pattern::Checkpoint),
];

pub fn run(
    bench: &Bench,
    global: &GlobalFlags,
    environment: &Environment,
) -> Result<(), CommandError> {
    let cluster = cluster(&bench.urls, global, environment)?;
    let failed = |Failure { what, cause, remedy }| CommandError::machine(what, cause, remedy);
    raise_file_limit();
    if bench.clean {
        let count = basalt_bench::clean(cluster).map_err(failed)?;
        return print(&match global.json {
            true => format!("{{\"deletedBuckets\":{count}}}\n"),
            false => format!("Test buckets deleted: {count}\n"),
        });
    }
    let includes = |part| bench.only.is_empty() || bench.only.contains(&part);
    let patterns = PATTERNS.into_iter().filter(|(part, _)| bench.only.contains(part));
    let plan = Plan {
        probes_drives: includes(Part::Drives),
        probes_network: includes(Part::Network),
        sizes: if includes(Part::S3) { bench.sizes.clone() } else { Vec::new() },
        patterns: patterns.map(|(_, pattern)| pattern).collect(),
        data_bytes: bench.data_size,
        connections: bench.connections.into(),
        duration: bench.duration,
    };
    let mut report = Report::default();
    let outcome = basalt_bench::run(cluster, &plan, !global.quiet, &mut report);
    let printed = match report.is_empty() {
        true => Ok(()),
        false => print(&if global.json { report.json() + "\n" } else { report.to_string() }),
    };
    outcome.map_err(failed).and(printed)?;
    match report.errors().first() {
        None => Ok(()),
        Some(first) => Err(CommandError::machine(
            "some drives or links were not measured",
            first,
            "correct the errors that the report lists, or choose other parts with --only",
        )),
    }
}

pub(crate) fn cluster(
    urls: &[String],
    global: &GlobalFlags,
    environment: &Environment,
) -> Result<Cluster, CommandError> {
    let origins = urls.iter().map(|url| origin(url)).collect::<Result<Vec<_>, _>>()?;
    let is_secure = origins[0].is_secure;
    if origins.iter().any(|origin| origin.is_secure != is_secure) {
        return Err(CommandError::usage(
            "the URLs mix http and https",
            "all nodes of a cluster use the same scheme",
            "use one scheme",
        ));
    }
    let mut access = access(environment)?;
    if is_secure {
        access.trust = Some(trust(global, environment)?);
    }
    let addresses: BTreeSet<String> = origins.iter().map(Origin::to_string).collect();
    Ok(Cluster { addresses: addresses.into_iter().collect(), access })
}

/// Trusts the system's CAs and those under `--certs-dir`.
pub(crate) fn trust(
    global: &GlobalFlags,
    environment: &Environment,
) -> Result<Trust, CommandError> {
    let default = environment.home().map(|home| home.join(".minio/certs"));
    let directory = global.certs_dir.as_deref().or(default.as_deref());
    let config = directory.map(TrustRoots::of).unwrap_or_default().load(b"http/1.1");
    config.map(Trust).map_err(|error| {
        CommandError::usage(
            format!("{} cannot be used", error.file.display()),
            error.cause,
            "put CA certificates in PEM format into CAs/ under --certs-dir",
        )
    })
}

pub(crate) fn origin(text: &str) -> Result<Origin, CommandError> {
    // `Uri` accepts an invalid port, which must not turn into the default port.
    let is_plain = |url: &Uri| {
        let port = url.port().map(|port| format!(":{port}")).unwrap_or_default();
        let authority = format!("{}{port}", url.host().unwrap_or_default());
        url.authority().is_some_and(|given| *given == authority)
            && url.path() == "/"
            && url.query().is_none()
    };
    text.parse().ok().filter(is_plain).as_ref().and_then(Origin::of).ok_or_else(|| {
        CommandError::usage(
            format!("{} is not the URL of a server", masked(text)),
            "a URL consists of http:// or https://, a host and an optional port",
            "write it as http://node1:9000, with one argument for each node",
        )
    })
}

fn access(environment: &Environment) -> Result<Access, CommandError> {
    let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
    let missing = |cause| {
        let remedy = "export AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or BASALT_ROOT_USER and BASALT_ROOT_PASSWORD";
        CommandError::usage("the command needs credentials", cause, remedy)
    };
    match (variable("AWS_ACCESS_KEY_ID"), variable("AWS_SECRET_ACCESS_KEY")) {
        (Some(access), Some(secret)) => {
            let session_token = variable("AWS_SESSION_TOKEN");
            Ok(Access { session_token, ..Access::new(Credentials { access, secret }) })
        }
        (None, None) => {
            let found = credentials::from_environment(environment)?;
            let root = found.credentials.ok_or_else(|| missing("the environment has none"))?;
            Ok(Access::new(Credentials { access: root.user, secret: root.secret }))
        }
        _ => Err(missing("only one of the two AWS variables is set")),
    }
}

pub(crate) fn duration(text: &str) -> Result<Duration, &'static str> {
    let allowed = Duration::from_millis(100)..=Duration::from_secs(3600);
    let duration = basalt_encoding::duration::nanos(text).map(Duration::from_nanos);
    duration
        .filter(|duration| allowed.contains(duration))
        .ok_or("expected a time from 100ms to 1h, such as 30s")
}

/// Each connection needs a file descriptor. If this fails, the connections report the limit.
fn raise_file_limit() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let maximum = getrlimit(Resource::Nofile).maximum;
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
}

pub(crate) fn print(text: &str) -> Result<(), CommandError> {
    match io::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(CommandError::machine(
            "cannot write the report",
            error.to_string(),
            "redirect the output to another file",
        )),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_has_a_scheme_a_host_and_at_most_a_port() {
        assert_eq!(origin("https://Node.test/").unwrap().to_string(), "node.test:443");
        assert_eq!(origin("http://[::1]:9000").unwrap().to_string(), "[::1]:9000");
        for url in [
            "n.test:9000",
            "ftp://n.test",
            "http://n.test:90000",
            "http://n.test/bucket",
            "http://u:secret@n.test",
        ] {
            assert!(!origin(url).unwrap_err().what.contains("secret"));
        }
    }
}
