//! `--slow-clients`: a fast client's latency on 12+4, by turns alone and beside 1,300 slow transfers.

use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;

use super::table::{Table, quantile_ms};
use super::{MIB, Options};
use crate::s3::Request;
use crate::server::{Launch, Layout};
use crate::slow::{SlowClients, succeeded};
use crate::verdict::Verdict;
use crate::{proc, random};

const DOWNLOADS_AND_UPLOADS: (usize, usize) = (1000, 300);
/// More than one window, and more than a connection's socket buffers.
const SLOW_OBJECT_BYTES: usize = 16 << 20;
/// The slow clients start together, and first fill their socket buffers.
const WARM_UP: Duration = Duration::from_secs(20);
/// The drives return the space of the deleted uploads meanwhile.
const COOL_DOWN: Duration = Duration::from_secs(45);
const SIZES: [(&str, usize); 3] =
    [("4 KiB", 4 << 10), ("256 KiB", 256 << 10), ("10 MiB", 10 << 20)];
const LIMIT: Duration = Duration::from_secs(60);

pub(super) fn run(options: &Options, folder: &Path) -> Result<Verdict> {
    let mut launch = Launch::new(&options.program()?, folder, Layout::SIXTEEN)?;
    launch.environment = vec![
        ("BASALT_MEMORY", options.budget.clone()),
        ("BASALT_CORES", "2".to_owned()),
        ("MINIO_BROWSER", "off".to_owned()),
    ];
    let mut server = launch.start()?;
    server.await_ready(LIMIT)?;
    launch.client(LIMIT).make_bucket("fast")?;
    let slow = SlowClients::prepare(&launch, SLOW_OBJECT_BYTES)?;
    let (mut table, length) =
        (Table::default(), options.seconds.unwrap_or(Duration::from_secs(30)));
    for round in 1..=options.rounds() {
        slow.during(std::slice::from_ref(&launch), DOWNLOADS_AND_UPLOADS, || {
            thread::sleep(WARM_UP);
            let (began, moved, cpu) =
                (Instant::now(), slow.moved_bytes.load(Relaxed), proc::cpu_seconds(server.pid())?);
            measure(&launch, length, &mut table, "beside")?;
            let (seconds, clients) =
                (began.elapsed().as_secs_f64(), DOWNLOADS_AND_UPLOADS.0 + DOWNLOADS_AND_UPLOADS.1);
            println!(
                "round {round}: {:.1} KiB/s per slow client, {:.0} MiB of memory, {:.2} CPUs",
                (slow.moved_bytes.load(Relaxed) - moved) as f64 / 1024.0 / seconds / clients as f64,
                proc::resident_bytes(server.pid())? as f64 / MIB,
                (proc::cpu_seconds(server.pid())? - cpu) / seconds,
            );
            Ok(())
        })?;
        thread::sleep(COOL_DOWN);
        measure(&launch, length, &mut table, "alone")?;
    }
    println!("{}", table.with_ratios().text("Fast client, ms"));
    println!("peak memory: {:.0} MiB", proc::peak_bytes(server.pid())? as f64 / MIB);
    server.stop().map(|()| Verdict::of(true))
}

fn measure(launch: &Launch, length: Duration, table: &mut Table, column: &str) -> Result<()> {
    let (mut client, content, began) =
        (launch.client(LIMIT), random::bytes(3, SIZES[2].1), Instant::now());
    let mut kinds =
        SIZES.map(|(name, bytes)| [("PUT", name, bytes, Vec::new()), ("GET", name, 0, Vec::new())]);
    while began.elapsed() < length {
        for (method, name, bytes, times) in kinds.as_flattened_mut() {
            let (request, sent) =
                (Request::new(method, "fast", name).body(&content[..*bytes]), Instant::now());
            succeeded(client.stream(&request, &mut |_| {}))?;
            times.push(sent.elapsed());
        }
    }
    for (method, name, _, times) in kinds.as_flattened_mut() {
        table.add(&format!("{method} {name}, median"), column, quantile_ms(times, 0.5));
        table.add(&format!("{method} {name}, p99"), column, quantile_ms(times, 0.99));
    }
    Ok(())
}
