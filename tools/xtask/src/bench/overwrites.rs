//! `--overwrites`: write amplification and latency of random overwrites on one drive, by how full it is.
//!
//! On one drive an object is one shard. The large sizes are the shards of 8 to 96 MiB objects on 12+4.

use std::ops::Range;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;

use super::table::{Table, quantile_ms};
use super::{MIB, Options};
use crate::overwriter::{BUCKET, Overwriter};
use crate::proc;
use crate::server::{Launch, Layout};
use crate::verdict::Verdict;
use crate::volume::{Volume, drive_space};

const VOLUME_BYTES: u64 = 3 << 30;
const CLIENTS: u64 = 16;
const MIXES: [(&str, Range<u64>); 3] =
    [("large", 683 << 10..8 << 20), ("mixed", 4 << 10..8 << 20), ("small", 4 << 10..64 << 10)];
/// The percentage of the announced capacity that objects fill, and how often that capacity is then
/// written. The second half of that is measured.
const LEVELS: [(u64, u64); 3] = [(50, 1), (80, 1), (90, 3)];
const LIMIT: Duration = Duration::from_secs(60);

pub(super) fn run(options: &Options, folder: &Path) -> Result<Verdict> {
    let (mut table, mut verdict) = (Table::default(), Verdict::default());
    for (name, sizes) in MIXES {
        let mut launch =
            Launch::new(&options.program()?, &folder.join(name), Layout { drives: 1, parity: 0 })?;
        launch.drives = vec![launch.drive(0).display().to_string()];
        launch.environment =
            vec![("BASALT_MEMORY", options.budget.clone()), ("MINIO_BROWSER", "off".to_owned())];
        verdict.check(name, measure(&launch, name, &sizes, &mut table));
    }
    println!("{}", table.text("Overwrites"));
    Ok(verdict)
}

fn measure(launch: &Launch, name: &str, sizes: &Range<u64>, table: &mut Table) -> Result<String> {
    let volume = [Volume::mount(&launch.drive(0), VOLUME_BYTES)?];
    let mut server = launch.start()?;
    server.await_ready(LIMIT)?;
    Volume::enlarge(&volume, launch)?;
    launch.client(LIMIT).make_bucket(BUCKET)?;
    let capacity = drive_space(launch)?[0].0 as u64;
    let mut clients = Vec::from_iter(
        (0..CLIENTS).map(|number| Overwriter::new(launch, 1, number, sizes.clone())),
    );
    for (percent, times) in LEVELS {
        let (live, half) = (capacity * percent / 100 / CLIENTS, capacity * times / 2 / CLIENTS);
        on_each(&mut clients, |client| {
            while client.live_bytes < live {
                client.put(true)?;
            }
            overwrite(client, live, half)
        })?;
        let (before, began) = (proc::written_bytes(server.pid())?, Instant::now());
        let puts = on_each(&mut clients, |client| overwrite(client, live, half))?.concat();
        let (sizes, mut times): (Vec<u64>, Vec<Duration>) = puts.into_iter().unzip();
        let (row, bytes) = (format!("{name}, {percent} % full"), sizes.iter().sum::<u64>() as f64);
        let amplification = (proc::written_bytes(server.pid())? - before) as f64 / bytes;
        table.add(&row, "write amplification", amplification);
        table.add(&row, "MiB/s", bytes / MIB / began.elapsed().as_secs_f64());
        table.add(&row, "median, ms", quantile_ms(&mut times, 0.5));
        table.add(&row, "p99, ms", quantile_ms(&mut times, 0.99));
        println!("{row}: write amplification {amplification:.2}");
    }
    on_each(&mut clients, Overwriter::check_all)?;
    server.stop()?;
    Ok(format!("no error on a drive that announces {} MiB", capacity >> 20))
}

/// Writes `bytes`, and keeps the client's objects within 2 % of `live`. Returns each PUT's size and time.
fn overwrite(client: &mut Overwriter, live: u64, mut bytes: u64) -> Result<Vec<(u64, Duration)>> {
    let mut puts = Vec::new();
    while bytes > 0 {
        while client.live_bytes > live + live / 50 {
            client.delete_newest()?;
        }
        let sent = Instant::now();
        let size = client.put(client.live_bytes < live - live / 50)?;
        puts.push((size, sent.elapsed()));
        bytes = bytes.saturating_sub(size);
    }
    Ok(puts)
}

fn on_each<T: Send>(
    clients: &mut [Overwriter],
    work: impl Fn(&mut Overwriter) -> Result<T> + Sync,
) -> Result<Vec<T>> {
    thread::scope(|scope| {
        let threads = Vec::from_iter(clients.iter_mut().map(|client| scope.spawn(|| work(client))));
        threads.into_iter().map(|thread| thread.join().expect("no client panics")).collect()
    })
}
