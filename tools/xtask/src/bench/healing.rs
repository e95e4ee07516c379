//! `cargo xtask bench --healing`: how long a cluster takes to heal what a node has missed, idle and under a
//! saturating load, and what healing does to the latency of that load.
//!
//! Each round takes the three measurements by turns on one cluster, odd rounds in the opposite order.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::Options;
use super::history::median;
use super::load::{self, Measured};
use super::work::Target;
use crate::chaos::Ground;
use crate::fleet::{Fleet, Shape};
use crate::random;
use crate::s3::{Client, Request};
use crate::verdict::Verdict;

const SHAPE: Shape = Shape { nodes: 4, drives: 1, parity: 2 };
/// The node that misses the objects. Clients use the first.
const ABSENT: usize = SHAPE.nodes - 1;
const BUCKET: &str = "healing";
const SMALL_BYTES: usize = 4 << 10;
const LARGE_BYTES: usize = 1 << 20;
/// One of so many missed objects is large.
const LARGE_EVERY: u64 = 50;
/// Keys that each connection of the load overwrites and reads.
const NAMES: usize = 2;
const LIMIT: Duration = Duration::from_secs(300);
const POLL: Duration = Duration::from_millis(200);

#[derive(Clone, Copy)]
enum Turn {
    HealIdle,
    HealUnderLoad,
    LoadAlone,
}

/// One value of each for every round.
#[derive(Default)]
struct Samples {
    idle_seconds: Vec<f64>,
    loaded_seconds: Vec<f64>,
    load_alone: Vec<Measured>,
    load_while_healing: Vec<Measured>,
}

struct Cluster {
    fleet: Fleet,
    target: Target,
    body: Vec<u8>,
    objects: u64,
    connections: usize,
    outages: u32,
}

pub(super) fn run(options: &Options, folder: &Path) -> Result<Verdict> {
    let mut cluster = Cluster::start(options, folder)?;
    let mut samples = Samples::default();
    let mut turns = [Turn::HealIdle, Turn::LoadAlone, Turn::HealUnderLoad];
    for round in 1..=options.rounds() {
        println!("round {round} of {}", options.rounds());
        for turn in turns {
            cluster.measure(turn, options.window(), &mut samples)?;
            cluster.fleet.settle(LIMIT)?;
        }
        turns.reverse();
    }
    ensure!(!samples.idle_seconds.is_empty(), "--rounds has to be 1 or more");
    println!("\n{}", samples.table());
    println!(
        "{SHAPE}, {} missed objects, {} connections; medians of {} rounds. {}",
        cluster.objects,
        cluster.connections,
        options.rounds(),
        crate::proc::machine()
    );
    Ok(Verdict::of(true))
}

impl Cluster {
    fn start(options: &Options, folder: &Path) -> Result<Self> {
        let objects = options.keys.unwrap_or(if options.short { 2_000 } else { 10_000 });
        let connections = options.connections;
        ensure!(
            objects >= (10 * NAMES * connections) as u64,
            "the end of healing cannot be told from the load's own writes: raise --keys"
        );
        let ground = Ground::of_ports(SHAPE.nodes)?;
        let mut fleet = Fleet::new(&options.program()?, folder, SHAPE, ground)?;
        for launch in &mut fleet.launches {
            launch.environment.push(("MINIO_BROWSER", "off".to_owned()));
        }
        fleet.start(fleet.nodes())?;
        fleet.await_ready(LIMIT)?;
        fleet.await_whole(LIMIT)?;
        let target = Target::launched(&fleet.launches[0], Vec::new())?;
        target.client().make_bucket(BUCKET)?;
        let body = random::bytes(1, LARGE_BYTES);
        Ok(Self { fleet, target, body, objects, connections, outages: 0 })
    }

    fn measure(&mut self, turn: Turn, window: Duration, samples: &mut Samples) -> Result<()> {
        let in_flight = NAMES * self.connections;
        if !matches!(turn, Turn::LoadAlone) {
            self.miss_objects()?;
        }
        let Self { fleet, target, body, connections, .. } = self;
        let load = Load { target, body: &body[..SMALL_BYTES], connections: *connections };
        match turn {
            Turn::HealIdle => {
                bring_back(fleet)?;
                let seconds = time_to_heal(fleet, in_flight)?;
                println!("  healed in {seconds:.1} s on the idle cluster");
                samples.idle_seconds.push(seconds);
            }
            Turn::HealUnderLoad => {
                load.during(|| bring_back(fleet))?;
                let (seconds, measured) = load.during(|| time_to_heal(fleet, in_flight))?;
                println!("  healed in {seconds:.1} s under load: {}", summary(&measured));
                samples.loaded_seconds.push(seconds);
                samples.load_while_healing.push(measured);
            }
            Turn::LoadAlone => {
                let ((), measured) = load.during(|| scrape_for(fleet, window))?;
                println!("  load without healing: {}", summary(&measured));
                samples.load_alone.push(measured);
            }
        }
        Ok(())
    }

    /// Stops the node and writes new objects.
    fn miss_objects(&mut self) -> Result<()> {
        self.outages += 1;
        self.fleet.stop([ABSENT])?;
        self.fleet.await_online(SHAPE.nodes - 1, LIMIT)?;
        let written =
            load::run(&self.target, self.connections, LIMIT, |client, connection, count| {
                let number = connection as u64 + self.connections as u64 * count;
                if number >= self.objects {
                    return Ok(None);
                }
                let length =
                    if number.is_multiple_of(LARGE_EVERY) { LARGE_BYTES } else { SMALL_BYTES };
                let key = format!("missed/{}/{number:08}", self.outages);
                send(client, &Request::new("PUT", BUCKET, &key).body(&self.body[..length]))
            })?;
        let written = written.operations;
        ensure!(written == self.objects, "only {written} objects were written in time");
        Ok(())
    }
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

/// Every connection sends a PUT and a GET of the same key by turns, without a break.
struct Load<'a> {
    target: &'a Target,
    body: &'a [u8],
    connections: usize,
}

impl Load<'_> {
    fn during<T>(&self, body: impl FnOnce() -> Result<T>) -> Result<(T, Measured)> {
        let is_over = AtomicBool::new(false);
        let request = |client: &mut Client, connection: usize, count: u64| {
            if is_over.load(Ordering::Relaxed) {
                return Ok(None);
            }
            let key = format!("load/{connection}-{}", count / 2 % NAMES as u64);
            if count.is_multiple_of(2) {
                send(client, &Request::new("PUT", BUCKET, &key).body(self.body))
            } else {
                send(client, &Request::new("GET", BUCKET, &key))
            }
        };
        thread::scope(|scope| {
            let load = scope.spawn(|| load::run(self.target, self.connections, 2 * LIMIT, request));
            let out = body();
            is_over.store(true, Ordering::Relaxed);
            let measured = load.join().expect("it does not panic").context("the load")?;
            Ok((out?, measured))
        })
    }
}

/// One request, which has to succeed at the first attempt.
fn send(client: &mut Client, request: &Request<'_>) -> Result<Option<u64>> {
    let answer = client.call(request).map_err(std::io::Error::from)?;
    ensure!(
        answer.status == 200,
        "{} {}: {} {}",
        request.method,
        request.key,
        answer.status,
        String::from_utf8_lossy(&answer.body)
    );
    Ok(Some(1))
}

fn p99_ms(measured: &Measured) -> f64 {
    measured.percentile_us(0.99) / 1000.0
}

fn summary(measured: &Measured) -> String {
    format!("{:.0} requests/s, p99 {:.1} ms", measured.per_second(), p99_ms(measured))
}

impl Samples {
    fn table(&self) -> String {
        let row = |name: &str, base: &[f64], other: &[f64]| {
            let (base, other) = (median(base), median(other));
            format!("| {name} | {base:.1} | {other:.1} | {:.2} |\n", other / base)
        };
        let of_clients = |name: &str, figure: fn(&Measured) -> f64| {
            let all = |samples: &[Measured]| Vec::from_iter(samples.iter().map(figure));
            row(name, &all(&self.load_alone), &all(&self.load_while_healing))
        };
        [
            "| median | alone | healing and load together | ratio |\n|---|---:|---:|---:|\n",
            &row("time to heal, s", &self.idle_seconds, &self.loaded_seconds),
            &of_clients("clients' p99, ms", p99_ms),
            &of_clients("clients' requests/s", Measured::per_second),
        ]
        .concat()
    }
}
