//! `cargo xtask bench --beside PROGRAM`: compares the CPU time and rate of GET and PUT by object size.
//!
//! The servers take turns, and odd rounds reverse the order to cancel machine drift. Each size gets
//! new servers, and its GETs run before its PUTs, so that no read pays for the work that writes defer.

mod chart;
mod results;
mod servers;

use std::fmt;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use basalt_bench::units::size;

use super::beside::{Schedule, WARMING};
use super::program::{Kind, Program};
use super::work::BUCKET;
use super::{Options, load, profile};
use crate::s3::{Client, Request};
use crate::verdict::Verdict;
use crate::{command, random};
use results::{Results, Sample};
use servers::Running;

/// This size is also read over one connection, where a server cannot batch requests.
const ONE_CONNECTION_BYTES: u64 = 4 << 10;
/// These sizes are also read right after they were written.
const JUST_WRITTEN_BYTES: [u64; 2] = [4 << 10, 256 << 10];
/// PUTs overwrite their keys beyond this amount of data.
const DATA_BYTES: u64 = 480 << 20;
const READ_KEYS_MAX: u64 = 250;
const READ_PREFIX: &str = "read/";
const SYNC_LIMIT: Duration = Duration::from_secs(300);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Case {
    method: &'static str,
    bytes: u64,
    /// The objects are still in Basalt's journals, so all servers read them from memory.
    is_just_written: bool,
    connections: usize,
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let note = if self.connections == 1 { ", one connection" } else { "" };
        let age = if self.is_just_written { ", just written" } else { "" };
        write!(f, "{} {}{age}{note}", self.method, size(self.bytes))
    }
}

pub(super) fn run(options: &Options, folder: &Path) -> Result<Verdict> {
    let schedule = Schedule::of(options)?;
    if options.record {
        // A missing marker should fail before the measurements.
        results::pages()?;
    }
    let programs = Program::all(options)?;
    let versions = programs[1..].iter().map(Program::version).collect::<Result<Vec<_>>>()?;
    let names = programs.iter().map(|program| program.name.clone()).collect();
    let mut results = Results::new(names, options.connections);
    let mut failed = 0;
    for &bytes in &options.sizes {
        let place = tempfile::tempdir_in(folder).context("a folder for the drives")?;
        let body = random::bytes(bytes, bytes as usize);
        let comparison =
            Comparison { options, schedule, programs: &programs, folder: place.path(), body };
        if let Err(error) = comparison.run(&mut results) {
            println!("FAILED {}: {error:#}", size(bytes));
            failed += 1;
        }
    }
    println!("\n{}", results.tables());
    if failed == 0 {
        let chart = if options.record {
            results.record(schedule, &versions)?
        } else {
            results.preview()?
        };
        println!("Chart: {}", chart.display());
    }
    Ok(Verdict { passed: options.sizes.len() as u64 - failed, failed })
}

/// All turns for one object size.
struct Comparison<'a> {
    options: &'a Options,
    schedule: Schedule,
    programs: &'a [Program],
    folder: &'a Path,
    body: Vec<u8>,
}

impl Comparison<'_> {
    fn run(&self, results: &mut Results) -> Result<()> {
        let mut servers = Vec::new();
        for (index, program) in self.programs.iter().enumerate() {
            let folder = self.folder.join(index.to_string());
            let server = Running::start(program, &folder, self.keys("GET"), &self.body);
            servers.push((server.with_context(|| program.name.clone())?, AtomicU64::new(0)));
        }
        let rounds = self.schedule.rounds;
        for case in self.cases() {
            for (server, _) in servers.iter().filter(|_| case.is_just_written) {
                server.rewrite(self.keys("GET"), &self.body)?;
            }
            let mut turns: Vec<_> = self.programs.iter().enumerate().collect();
            turns.retain(|(_, program)| case.method == "GET" || program.kind != Kind::Nginx);
            for round in 1..=rounds {
                for &(index, Program { name, .. }) in &turns {
                    let is_profiled = self.options.profile && index == 0 && round == rounds;
                    let (server, next_key) = &servers[index];
                    let sample = self
                        .turn(case, server, next_key, is_profiled)
                        .with_context(|| format!("{case} on {name}"))?;
                    println!("round {round} of {rounds}, {name:<16} {case}: {sample}");
                    results.add(case, index, sample);
                }
                turns.reverse();
            }
        }
        Ok(())
    }

    fn cases(&self) -> Vec<Case> {
        let (bytes, connections) = (self.body.len() as u64, self.options.connections);
        let get = Case { method: "GET", bytes, is_just_written: false, connections };
        let just_written = Case { is_just_written: true, ..get };
        let mut cases = vec![get];
        cases.extend(JUST_WRITTEN_BYTES.contains(&bytes).then_some(just_written));
        if bytes == ONE_CONNECTION_BYTES && connections != 1 {
            cases.push(Case { connections: 1, ..just_written });
        }
        cases.push(Case { method: "PUT", ..get });
        cases
    }

    fn keys(&self, method: &str) -> u64 {
        let keys = DATA_BYTES.div_ceil(self.body.len() as u64);
        if method == "GET" {
            keys.min(READ_KEYS_MAX)
        } else {
            keys.max(self.options.connections as u64)
        }
    }

    fn turn(
        &self,
        case: Case,
        server: &Running,
        next_key: &AtomicU64,
        is_profiled: bool,
    ) -> Result<Sample> {
        // The previous server's dirty pages must not be written during this turn.
        command::output(Command::new("sync").arg("--file-system").arg(self.folder), SYNC_LIMIT)?;
        let (target, keys) = (server.target(), self.keys(case.method));
        let (prefix, body, response_bytes) = match case.method {
            "GET" => (READ_PREFIX, &[][..], case.bytes),
            _ => ("written/", &self.body[..], 0),
        };
        let request = |client: &mut Client, _, _| {
            let key = format!("{prefix}{}", next_key.fetch_add(1, Ordering::Relaxed) % keys);
            let request = Request::new(case.method, BUCKET, &key).body(body);
            let mut outcome = client.transfer(&request, response_bytes);
            for _ in 0..server.repeats() {
                let Err(error) = &outcome else { break };
                println!("  {case} is repeated: {error:#}");
                outcome = client.transfer(&request, response_bytes);
            }
            let retries = outcome?;
            if 0 < retries {
                println!("  {case}: {retries} retries after status 503");
            }
            Ok(Some(1))
        };
        load::run(target, case.connections, WARMING, request)?;
        let recording = profile::Recording::start(is_profiled, &target.pids)?;
        let measured = load::run(target, case.connections, self.schedule.window, request)?;
        if let Some(recording) = recording {
            recording.finish(&case.to_string())?;
        }
        let cpu_seconds = measured.server_cpu.expect("the server is a child process");
        Ok(Sample {
            cpu_us: cpu_seconds * 1e6 / measured.operations as f64,
            per_second: measured.per_second(),
        })
    }
}
