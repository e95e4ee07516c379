//! `cargo xtask bench --conversion`: compares the rate at which MinIO's files are converted with
//! the rate at which the same drives then accept PUTs of the same size.
//!
//! The server notices the start and the end of a conversion by polling. To leave that time out, the
//! measured bucket sorts between two buckets of one key, and the clock runs from the removal of the
//! first key's file to that of the last.

use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::{Context, Result, ensure};
use basalt_bench::load;
use basalt_minio::testing::{self, Generator, Put};
use serde_json::Value;

use super::history::Figures;
use super::{Options, row};
use crate::random::Random;
use crate::s3::Request;
use crate::server::{Launch, Layout};
use crate::verdict::Verdict;
use crate::{command, proc};

const FIRST: &str = "a-first";
const MEASURED: &str = "measured";
const LAST: &str = "z-last";
const TIMEOUT: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(5);
const STATUS_INTERVAL: Duration = Duration::from_millis(250);
const MIB: f64 = (1 << 20) as f64;

struct Workload {
    object_bytes: usize,
    keys: u64,
    /// The unit of the rates, and how much of it one object is.
    unit: (&'static str, f64),
    metrics: [&'static str; 5],
}

macro_rules! metrics {
    ($size:literal) => {
        [
            concat!("survey, ", $size),
            concat!("conversion, ", $size),
            concat!("PUT, ", $size),
            concat!("conversion relative to PUT, ", $size),
            concat!("peak memory until converted, ", $size),
        ]
    };
}

pub(super) fn run(options: &Options, folder: &Path) -> Result<Verdict> {
    let (small, large) = if options.short { (2_000, 16) } else { (20_000, 64) };
    let small = options.keys.unwrap_or(small);
    ensure!(small > 0, "--keys must be at least 1");
    let workloads = [
        Workload {
            object_bytes: 4 << 10,
            keys: small,
            unit: ("1/s", 1.0),
            metrics: metrics!("4 KiB"),
        },
        Workload {
            object_bytes: 16 << 20,
            keys: large,
            unit: ("MiB/s", 16.0),
            metrics: metrics!("16 MiB"),
        },
    ];
    let named = (!options.one_drive).then(|| options.drives.unwrap_or(Layout::FOUR));
    let layout = named.unwrap_or(Layout { drives: 1, parity: 0 });
    let (program, mut figures) = (options.program()?, Figures::default());
    for round in 0..options.rounds() {
        println!("{layout}, round {} of {}", round + 1, options.rounds());
        for workload in &workloads {
            let mut launch = Launch::new(&program, &folder.join("drives"), layout)?;
            if options.one_drive {
                launch.drives = vec![launch.drive(0).display().to_string()];
            }
            launch.drives.insert(0, "--confirm=minio".to_owned());
            launch.environment.push(("MINIO_BROWSER", "off".to_owned()));
            launch.environment.push(("BASALT_MEMORY", options.budget.clone()));
            let values = measure(&launch, workload, options)?;
            let units = ["s", workload.unit.0, workload.unit.0, "%", "MiB"];
            for ((metric, unit), value) in workload.metrics.into_iter().zip(units).zip(values) {
                let row = row(metric, unit, value);
                println!("  {metric}: {row}");
                figures.add(named.map(|layout| layout.drives), row);
            }
            fs::remove_dir_all(&launch.folder)?;
        }
    }
    println!("\n{}", figures.table());
    Ok(Verdict { passed: figures.len(), failed: 0 })
}

/// The values of the workload's metrics.
fn measure(launch: &Launch, workload: &Workload, options: &Options) -> Result<[f64; 5]> {
    let mut random = Random::new(1, 0);
    let body: Vec<u8> = (0..workload.object_bytes).map(|_| random.below(256) as u8).collect();
    generate(launch, &body, workload.keys).context("writing MinIO's drives")?;
    flush(launch)?;
    let mut server = launch.start()?;
    server.await_ready(TIMEOUT)?;
    let ready = Instant::now();
    let surveyed = wait(launch, |status| status["isCounting"] == false)?;

    call(launch, "POST", "convert", &[("bytes-per-second", "")])?;
    let is_removed = |bucket: &str| !launch.drive(0).join(bucket).join("key/xl.meta").exists();
    let started = wait(launch, |_| is_removed(FIRST))?;
    let ended = wait(launch, |_| is_removed(LAST))?;
    let left = fs::read_dir(launch.drive(0).join(MEASURED))?.count();
    ensure!(left == 0, "the first pass left {left} keys: {}", call(launch, "GET", "status", &[])?);
    wait(launch, |status| status["phase"] == "converted")?;
    let peak = proc::peak_bytes(server.pid())?;
    let read = launch.client(TIMEOUT).call(&Request::new("GET", MEASURED, &key(0)));
    ensure!(read.is_ok_and(|answer| answer.body == body), "a converted object cannot be read");

    flush(launch)?;
    let conversion = workload.keys as f64 / (ended - started).as_secs_f64();
    let put = put_rate(launch, &body, workload.keys, options)?;
    server.stop()?;
    let (survey, scale) = ((surveyed - ready).as_secs_f64(), workload.unit.1);
    Ok([survey, conversion * scale, put * scale, 100.0 * conversion / put, peak as f64 / MIB])
}

fn key(number: u64) -> String {
    format!("object-{number:09}")
}

/// The files of an unencrypted object do not depend on its key, so one object is copied to all keys.
fn generate(launch: &Launch, body: &[u8], keys: u64) -> Result<()> {
    let layout = testing::layout(&[(1, launch.layout.drives as u8)]);
    let mut generator = Generator::new(1, layout, testing::keys());
    for bucket in [FIRST, LAST] {
        generator.bucket(bucket);
        generator.put(bucket, "key", &Put::new("content"));
    }
    generator.bucket(MEASURED);
    generator.put(MEASURED, key(0), &Put::new(body.to_vec()));
    let original = format!("{MEASURED}/{}/", key(0));
    for (index, files) in generator.drives().values().enumerate() {
        let drive = launch.drive(index);
        files.write_to(&drive)?;
        for path in files.paths() {
            let Some(name) = str::from_utf8(&path)?.strip_prefix(&original) else { continue };
            let content = files.content(&path).expect("it was listed");
            for number in 1..keys {
                let copy = drive.join(MEASURED).join(key(number)).join(name);
                fs::create_dir_all(copy.parent().expect("it is in a key's directory"))?;
                fs::write(copy, &content)?;
            }
        }
    }
    Ok(())
}

/// Keeps earlier writes and removals out of the next measurement.
fn flush(launch: &Launch) -> Result<()> {
    let mut sync = Command::new("sync");
    command::output(sync.arg("--file-system").arg(&launch.folder), 10 * TIMEOUT).map(drop)
}

fn call(
    launch: &Launch,
    method: &'static str,
    operation: &str,
    query: &[(&str, &str)],
) -> Result<Value> {
    let path = format!("admin/v3/takeover/{operation}");
    let answer = launch.client(TIMEOUT).call(&Request::new(method, "minio", &path).query(query));
    let answer = answer.map_err(std::io::Error::from).with_context(|| path.clone())?;
    ensure!(answer.status == 200, "{path}: {}", String::from_utf8_lossy(&answer.body));
    Ok(serde_json::from_slice(&answer.body)?)
}

/// Returns when `is_reached` holds, given a recent status. Fails if the status stops changing.
fn wait(launch: &Launch, is_reached: impl Fn(&Value) -> bool) -> Result<Instant> {
    let (mut status, mut asked, mut changed) = (Value::Null, Instant::now(), Instant::now());
    while !is_reached(&status) {
        thread::sleep(POLL);
        if asked.elapsed() >= STATUS_INTERVAL {
            let new = call(launch, "GET", "status", &[])?;
            asked = Instant::now();
            if new != status {
                (status, changed) = (new, asked);
            }
            ensure!(status["keptKeys"] == 0, "conversion has kept keys: {status}");
            ensure!(changed.elapsed() < TIMEOUT, "conversion makes no progress: {status}");
        }
    }
    Ok(Instant::now())
}

/// Objects per second, into a bucket that MinIO never had. Stops after `keys` or one window.
fn put_rate(launch: &Launch, body: &[u8], keys: u64, options: &Options) -> Result<f64> {
    const BUCKET: &str = "written";
    launch.client(TIMEOUT).make_bucket(BUCKET)?;
    let mut clients = Vec::from_iter((0..options.connections).map(|_| launch.client(TIMEOUT)));
    let next = AtomicU64::new(0);
    let load = load::run(&mut clients, options.window(), &|client, _, _| {
        let number = next.fetch_add(1, Ordering::Relaxed);
        if number >= keys {
            return Ok(None);
        }
        client.transfer(&Request::new("PUT", BUCKET, &key(number)).body(body), 0).map(|_| Some(1))
    })?;
    Ok(load.per_second())
}
