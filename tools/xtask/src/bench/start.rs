//! `cargo xtask bench --start`: compares the start, the idle memory and the stop of one drive with
//! default settings. The servers take turns, and each turn has a first start and a later one.

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::program::{Kind, Program};
use super::table::Table;
use super::{MIB, Options, flush, page};
use crate::proc;
use crate::s3::{Client, Request};
use crate::server::{Launch, Layout, Server, free_address};
use crate::verdict::Verdict;

const ROUNDS: u32 = 9;
const IDLE: Duration = Duration::from_secs(3);
const LIMIT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

pub(super) fn run(options: &Options, folder: &Path) -> Result<Verdict> {
    let programs = Program::all(options)?;
    for program in &programs {
        ensure!(program.kind == Kind::ErasureCoded, "{} is not Basalt or MinIO", program.name);
    }
    let rounds = options.rounds.unwrap_or(if options.short { 1 } else { ROUNDS });
    let idle = options.seconds.unwrap_or(IDLE);
    let (mut table, mut rejections) = (Table::default(), vec![0; programs.len()]);
    for _ in 0..rounds {
        for (program, rejections) in programs.iter().zip(&mut rejections) {
            let turn = turn(program, folder, idle, &mut table);
            *rejections += turn.with_context(|| program.name.clone())?;
        }
    }
    for (program, count) in programs.iter().zip(&rejections) {
        println!("{}: {count} requests failed after the liveness check had passed", program.name);
    }
    ensure!(rejections[0] == 0, "the server was live before it could serve");
    let method =
        format!("Medians of {rounds} turns; memory after {} idle seconds.", idle.as_secs_f64());
    page::publish(options, &table.with_ratios().text("One drive"), &method, &programs)?;
    Ok(Verdict::of(true))
}

/// Returns the number of requests that failed while the server was live.
fn turn(program: &Program, folder: &Path, idle: Duration, table: &mut Table) -> Result<u32> {
    let place = tempfile::tempdir_in(folder).context("a folder for the drive")?;
    let mut launch = Launch::new(&program.path, place.path(), Layout { drives: 1, parity: 0 })?;
    launch.drives = vec![launch.drive(0).display().to_string()];
    launch.environment.push(("MINIO_CONSOLE_ADDRESS", free_address()?.to_string()));
    // MinIO would otherwise contact its vendor.
    launch.environment.push(("MINIO_UPDATE", "off".to_owned()));
    std::fs::create_dir(launch.drive(0))?;
    let mut rejections = 0;
    for (start, bucket) in [("First start", "first"), ("Later start", "later")] {
        let mut add =
            |figure, value| table.add(&format!("{start}: {figure}"), &program.name, value);
        flush(folder)?;
        let began = Instant::now();
        let mut server = launch.start()?;
        rejections += await_ready(&mut server, &mut launch.client(LIMIT), bucket)?;
        add("ready, ms", milliseconds(began));
        thread::sleep(idle);
        add("resident, MiB", proc::resident_bytes(server.pid())? as f64 / MIB);
        add("anonymous, MiB", proc::anonymous_bytes(server.pid())? as f64 / MIB);
        let signalled = Instant::now();
        server.stop()?;
        add("stop, ms", milliseconds(signalled));
    }
    Ok(rejections)
}

/// Waits until the health endpoints pass, and a bucket and an object are created. Returns the number
/// of requests that failed after the first endpoint had passed.
fn await_ready(server: &mut Server, client: &mut Client, bucket: &str) -> Result<u32> {
    failures_of(server, || client.probe("/minio/health/live").is_ok_and(|it| it.status == 200))?;
    let mut failures = 0;
    for path in ["/minio/health/ready", "/minio/health/cluster"] {
        failures += failures_of(server, || client.probe(path).is_ok_and(|it| it.status == 200))?;
    }
    for request in [Request::new("PUT", bucket, ""), Request::new("PUT", bucket, "key").body(b"x")]
    {
        failures += failures_of(server, || client.call(&request).is_ok_and(|it| it.status == 200))?;
    }
    Ok(failures)
}

/// Repeats an attempt until it succeeds.
fn failures_of(server: &mut Server, mut succeeds: impl FnMut() -> bool) -> Result<u32> {
    let (began, mut failures) = (Instant::now(), 0);
    while !succeeds() {
        server.ensure_alive()?;
        ensure!(began.elapsed() < LIMIT, "the server is not ready: {}", server.last_lines());
        failures += 1;
        thread::sleep(POLL_INTERVAL);
    }
    Ok(failures)
}

fn milliseconds(since: Instant) -> f64 {
    since.elapsed().as_secs_f64() * 1000.0
}
