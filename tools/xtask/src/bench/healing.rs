//! `cargo xtask bench --healing`: how long a cluster takes to heal what a node has missed, idle and under a
//! saturating load, and what healing does to the latency of that load.
//!
//! Each round takes the three measurements by turns on one cluster, odd rounds in the opposite order.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::Options;
use super::deployment::{Deployment, LIMIT, plan};
use super::load::{Measured, Target, alongside, send_once};
use super::table::Table;
use super::work::BUCKET;
use crate::fleet::Fleet;
use crate::random;
use crate::s3::{Client, Request};
use crate::server::Layout;
use crate::verdict::Verdict;

const NODES: usize = 4;
/// The node that misses the objects. Clients use the first.
const ABSENT: usize = NODES - 1;
const SMALL_BYTES: usize = 4 << 10;
const LARGE_BYTES: usize = 1 << 20;
/// One of so many missed objects is large.
const LARGE_EVERY: u64 = 50;
/// Keys that each connection of the load overwrites and reads.
const NAMES: usize = 2;
const POLL: Duration = Duration::from_millis(200);
const ALONE: &str = "alone";
const TOGETHER: &str = "healing and load together";

#[derive(Clone, Copy)]
enum Turn {
    HealIdle,
    HealUnderLoad,
    LoadAlone,
}

pub(super) fn run(options: &Options, folder: &Path) -> Result<Verdict> {
    let objects = options.keys.unwrap_or(if options.short { 2_000 } else { 10_000 });
    let (connections, rounds) = (options.connections, options.rounds());
    let in_flight = NAMES * connections;
    ensure!(
        objects >= 10 * in_flight as u64,
        "the end of healing cannot be told from the load's own writes: raise --keys"
    );
    let Deployment { mut fleet, mut target, .. } =
        Deployment::start(plan(&options.program()?, folder, NODES, Layout::FOUR)?)?;
    // Processes come and go under this load, and their CPU time is not reported.
    target.pids.clear();
    let load = Load { target, body: random::bytes(1, LARGE_BYTES), connections };
    let mut table = Table::default();
    // The first turn gives the table its first column, which is the numerator of the ratios.
    let mut turns = [Turn::HealUnderLoad, Turn::LoadAlone, Turn::HealIdle];
    for round in 1..=rounds {
        println!("round {round} of {rounds}");
        for turn in turns {
            let (column, seconds, measured) = match turn {
                Turn::HealIdle => {
                    load.miss_objects(&mut fleet, objects)?;
                    bring_back(&mut fleet)?;
                    (ALONE, Some(time_to_heal(&fleet, in_flight)?), None)
                }
                Turn::HealUnderLoad => {
                    load.miss_objects(&mut fleet, objects)?;
                    load.during(|| bring_back(&mut fleet))?;
                    let (measured, seconds) = load.during(|| time_to_heal(&fleet, in_flight))?;
                    (TOGETHER, Some(seconds), Some(measured))
                }
                Turn::LoadAlone => {
                    (ALONE, None, Some(load.during(|| scrape_for(&fleet, options.window()))?.0))
                }
            };
            for (row, value) in [
                ("time to heal, s", seconds),
                ("clients' p99, ms", measured.as_ref().map(|it| it.percentile_ms(0.99))),
                ("clients' requests/s", measured.as_ref().map(|it| it.load.per_second())),
            ] {
                let Some(value) = value else { continue };
                println!("  {column}, {row}: {value:.1}");
                table.add(row, column, value);
            }
            fleet.settle(LIMIT)?;
        }
        turns.reverse();
    }
    println!("{}", table.with_ratios().text(&format!("median of {rounds} rounds")));
    let machine = crate::proc::machine();
    println!("{}, {objects} missed objects, {connections} connections. {machine}", fleet.shape);
    Ok(Verdict::of(true))
}

fn bring_back(fleet: &mut Fleet) -> Result<()> {
    fleet.start([ABSENT])?;
    fleet.await_ready(LIMIT).map(drop)
}

/// Seconds until no drive has more unsettled records than the load has keys.
fn time_to_heal(fleet: &Fleet, in_flight: usize) -> Result<f64> {
    let start = Instant::now();
    while let Some(state) = fleet.view(0)?.unhealed(in_flight) {
        ensure!(start.elapsed() < LIMIT, "not healed after {} s: {state}", LIMIT.as_secs());
        thread::sleep(POLL);
    }
    Ok(start.elapsed().as_secs_f64())
}

/// Reads the metrics as often as [`time_to_heal`] does, so that both latencies include that cost.
fn scrape_for(fleet: &Fleet, window: Duration) -> Result<()> {
    let start = Instant::now();
    while start.elapsed() < window {
        fleet.view(0)?;
        thread::sleep(POLL);
    }
    Ok(())
}

struct Load {
    target: Target,
    body: Vec<u8>,
    connections: usize,
}

impl Load {
    /// Stops the node and writes new objects.
    fn miss_objects(&self, fleet: &mut Fleet, count: u64) -> Result<()> {
        fleet.stop([ABSENT])?;
        fleet.await_online(NODES - 1, LIMIT)?;
        let first = self.target.written.fetch_add(count, Ordering::Relaxed);
        let put = |client: &mut Client, number: u64| {
            let length = if number.is_multiple_of(LARGE_EVERY) { LARGE_BYTES } else { SMALL_BYTES };
            let key = format!("missed/{:08}", first + number);
            send_once(client, &Request::new("PUT", BUCKET, &key).body(&self.body[..length]))
                .map(|()| 1)
        };
        let written = self.target.for_each(0..count, self.connections, LIMIT, put)?.load.amount;
        ensure!(written == count, "only {written} objects were written in time");
        Ok(())
    }

    /// Runs `work` while every connection alternates a PUT and a GET of the same key.
    fn during<T>(&self, work: impl FnOnce() -> Result<T>) -> Result<(Measured, T)> {
        let load = |is_over: &AtomicBool| {
            self.target.run(self.connections, 2 * LIMIT, &|client, connection, count| {
                if is_over.load(Ordering::Relaxed) {
                    return Ok(None);
                }
                let key = format!("load/{connection}-{}", count / 2 % NAMES as u64);
                let request = match count % 2 {
                    0 => Request::new("PUT", BUCKET, &key).body(&self.body[..SMALL_BYTES]),
                    _ => Request::new("GET", BUCKET, &key),
                };
                send_once(client, &request).map(|()| Some(1))
            })
        };
        alongside(load, work)
    }
}
