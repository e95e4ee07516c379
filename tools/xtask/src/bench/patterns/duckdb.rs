//! Runs real DuckDB queries over multipart Parquet files, and checks their results against the
//! same queries over local files.
//!
//! Each round has its own table, so that every round has first reads. All files have the same content.

use std::fs;
use std::io::{BufRead, BufReader, Lines};
use std::process::{ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use basalt_bench::pattern::PART_BYTES;
use basalt_harness::KillOnDrop;

use super::usage::Work;
use super::{Comparison, Server};
use crate::bench::load::Target;
use crate::bench::work::{BUCKET, repeat};
use crate::{clients, command};

/// The script defines them. `count` comes first, because every query reads the footers.
const QUERIES: [&str; 4] = ["count", "lookup", "aggregate", "search"];
/// The files of a table, and the rows of a file: about 20 parts, or 2 in a smoke test.
const TABLE: (usize, u64) = (8, 1_500_000);
const SMOKE_TABLE: (usize, u64) = (2, 100_000);
const WRITE_LIMIT: Duration = Duration::from_secs(1800);

pub(super) fn run(comparison: &mut Comparison<'_>) -> Result<()> {
    let (files, rows) = if comparison.options.short { SMOKE_TABLE } else { TABLE };
    let script = clients::duckdb_benchmark()?;
    let local = comparison.folder.join("orders.parquet").display().to_string();
    command::output(script().args(["write", &local, &rows.to_string()]), WRITE_LIMIT)?;
    let keys = |round: usize| (0..files).map(move |file| format!("orders-{round}/{file}.parquet"));
    let content = fs::read(&local)?;
    let parts = || content.chunks(PART_BYTES as usize);
    println!(
        "tables of {files} files, each {} MiB in {} parts",
        content.len() >> 20,
        parts().len()
    );
    for Server { name, running, .. } in &comparison.servers {
        let target = running.target();
        let mut client = target.client();
        for key in (0..comparison.rounds).flat_map(keys) {
            repeat(target, || client.upload(BUCKET, &key, parts().map(Ok)))
                .with_context(|| format!("uploading {key} to {name}"))?;
        }
    }
    comparison.restart_basalt()?;

    let locally = |name| Query::load(script(), name, vec![local.clone(); files])?.run();
    let expected = QUERIES.into_iter().map(locally).collect::<Result<Vec<_>>>()?;
    for read in ["first", "repeated"] {
        for (name, expected) in QUERIES.into_iter().zip(&expected) {
            let load = |target: &Target, round| {
                let urls = keys(round).map(|key| format!("s3://{BUCKET}/{key}"));
                Query::load(on_server(script(), target), name, urls.collect())
            };
            comparison.take_turns(&format!("{name}, {read}"), load, |_, query, _| {
                let start = Instant::now();
                let rows = query.run()?;
                ensure!(rows == *expected, "the result is {rows} instead of {expected}");
                Ok(Work { amount: 1.0, elapsed: start.elapsed() })
            })?;
        }
    }
    Ok(())
}

/// An empty environment keeps proxies and the user's AWS configuration out of the requests.
fn on_server(mut script: Command, target: &Target) -> Command {
    script
        .env_clear()
        .env("AWS_ENDPOINT_URL", format!("http://{}", target.addresses[0]))
        .env("AWS_ACCESS_KEY_ID", &target.access.credentials.access)
        .env("AWS_SECRET_ACCESS_KEY", &target.access.credentials.secret);
    script
}

/// A process that has loaded DuckDB and waits, so that its start is not measured.
struct Query {
    process: KillOnDrop,
    output: Lines<BufReader<ChildStdout>>,
}

impl Query {
    fn load(mut script: Command, name: &str, files: Vec<String>) -> Result<Self> {
        script.args(["query", name]).args(files).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = KillOnDrop(script.spawn().context("starting Python")?);
        let mut output = BufReader::new(process.0.stdout.take().expect("piped")).lines();
        output.next().context("DuckDB did not start; its error is above")??;
        Ok(Self { process, output })
    }

    /// Returns the result rows.
    fn run(&mut self) -> Result<String> {
        drop(self.process.0.stdin.take());
        Ok(self.output.next().context("the query failed; its error is above")??)
    }
}
