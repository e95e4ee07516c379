//! `cargo xtask bench --conversion`: compares the rate at which MinIO's files are converted with
//! the rate at which the same drives then accept PUTs of the same size.
//!
//! The server notices the start and the end of a conversion by polling. To leave that time out, the
//! measured bucket sorts between two buckets of one key, and the clock runs from the removal of the
//! first key's file to that of the last.

use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::{Context, Result, ensure};
use basalt_bench::units::{number, size};
use basalt_minio::testing::{self, Generator, Put};
use serde_json::Value;

use super::load::Target;
use super::table::Table;
use super::{MIB, Options, flush};
use crate::s3::Request;
use crate::server::{Launch, Layout};
use crate::verdict::Verdict;
use crate::{proc, random};

const FIRST: &str = "a-first";
const MEASURED: &str = "measured";
const LAST: &str = "z-last";
const TIMEOUT: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(5);
const STATUS_INTERVAL: Duration = Duration::from_millis(250);

pub(super) fn run(options: &Options, folder: &Path) -> Result<Verdict> {
    let (small, large) = if options.short { (2_000, 16) } else { (20_000, 64) };
    let small = options.keys.unwrap_or(small);
    let named = (!options.one_drive).then(|| options.drives.unwrap_or(Layout::FOUR));
    let layout = named.unwrap_or(Layout { drives: 1, parity: 0 });
    let (program, mut table) = (options.program()?, Table::default());
    for round in 0..options.rounds() {
        println!("{layout}, round {} of {}", round + 1, options.rounds());
        // `scale` converts objects per second to `unit`.
        for (bytes, keys, unit, scale) in
            [(4 << 10, small, "1/s", 1.0), (16 << 20, large, "MiB/s", 16.0)]
        {
            let mut launch = Launch::new(&program, &folder.join("drives"), layout)?;
            if options.one_drive {
                launch.drives = vec![launch.drive(0).display().to_string()];
            }
            launch.drives.insert(0, "--confirm=minio".to_owned());
            launch.environment.push(("MINIO_BROWSER", "off".to_owned()));
            launch.environment.push(("BASALT_MEMORY", options.budget.clone()));
            let [survey, conversion, put, peak] = measure(&launch, bytes, keys, options)?;
            for (metric, unit, value) in [
                ("survey", "s", survey),
                ("conversion", unit, conversion * scale),
                ("PUT", unit, put * scale),
                ("conversion relative to PUT", "%", 100.0 * conversion / put),
                ("peak memory until converted", "MiB", peak / MIB),
            ] {
                let row = format!("{metric}, {}, {unit}", size(bytes));
                println!("  {row}: {}", number(value));
                table.add(&row, &layout.to_string(), value);
            }
            fs::remove_dir_all(&launch.folder)?;
        }
    }
    println!("{}", table.text("median"));
    Ok(Verdict::of(true))
}

/// Returns the survey's seconds, the objects converted and written per second, and the peak bytes.
fn measure(launch: &Launch, bytes: u64, keys: u64, options: &Options) -> Result<[f64; 4]> {
    let body = random::bytes(1, bytes as usize);
    generate(launch, &body, keys).context("writing MinIO's drives")?;
    flush(&launch.folder)?;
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

    flush(&launch.folder)?;
    let conversion = keys as f64 / (ended - started).as_secs_f64();
    let put = put_rate(launch, &body, keys, options)?;
    server.stop()?;
    Ok([(surveyed - ready).as_secs_f64(), conversion, put, peak as f64])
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
    let target = Target::new(launch.address, launch.credentials.clone(), Vec::new());
    let put =
        target.for_each(0..keys, options.connections, options.window(), |client, number| {
            client.transfer(&Request::new("PUT", BUCKET, &key(number)).body(body), 0).map(|_| 1)
        })?;
    Ok(put.load.per_second())
}
