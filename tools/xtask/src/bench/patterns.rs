//! `cargo xtask bench --patterns`: compares servers on the workloads of analytics and training jobs.
//!
//! Data can be read for the first time only once. So instead of repeating a pass, the benchmark
//! divides it into one slice for each round, and the servers take turns at each slice. Every part
//! gets new servers, whose drives are removed afterwards.

mod copies;
mod duckdb;
mod figures;
mod usage;

use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use basalt_bench::load;
use basalt_bench::pattern::{DataSet, Operation, Pass, Pattern, SAMPLE_BYTES, Shape};
use basalt_bench::units::size;
use clap::ValueEnum;

use super::cgroup::Cgroup;
use super::compare::servers::{Confinement, Running};
use super::compare::{WARM_UP, schedule};
use super::load::Target;
use super::profile::Recording;
use super::program::{Kind, Program};
use super::work::{BUCKET, Case, LARGE_BYTES, SMALL_BYTES, Setup, Workload, repeat};
use super::{MIB, Options, page, volumes};
use crate::s3::{Client, Request};
use crate::verdict::Verdict;
use figures::{Figures, Summary};
use usage::{Usage, Work};

/// Leaves each drive's index its minimum of 16 MiB, which holds about 100,000 keys.
const INDEX_BUDGET: &str = "512MiB";
/// Too large to be stored with its record, so a GET also looks up its shards.
const INDEX_OBJECT_BYTES: u64 = 9 << 10;
const INDEX_PASSES: [Pass; 5] = [
    Pass::write("PUT 9 KiB", Operation::Put),
    Pass::first("HEAD, first", Operation::Head),
    Pass::repeated("HEAD, repeated", Operation::Head),
    Pass::first("GET 9 KiB, first", Operation::Get),
    Pass::repeated("GET 9 KiB, repeated", Operation::Get),
];

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(super) enum Part {
    /// DuckDB queries over multipart Parquet files
    Duckdb,
    /// Footers and 1 MiB ranges of multipart objects
    Parquet,
    /// Three shuffled epochs over samples of 110 KiB
    Epochs,
    /// The same in a bucket that is marked as training data
    Training,
    /// Saving and loading a sharded checkpoint
    Checkpoint,
    /// GET and PUT of 10 MiB, and PUT of 4 KiB
    Objects,
    /// Copies and a single upload, with MD5 and with --no-compat
    Copies,
    /// HEAD and GET with more keys than Basalt's index has memory for
    Index,
}

impl Part {
    /// The title of the part's tables, and what their figures count.
    fn title_and_unit(self) -> (&'static str, &'static str) {
        match self {
            Self::Duckdb => ("DuckDB", "query"),
            Self::Parquet => ("Parquet", "operation"),
            Self::Epochs => ("Epochs", "sample"),
            Self::Training => ("Epochs of training data", "sample"),
            Self::Checkpoint => ("Checkpoint", "MiB"),
            Self::Objects => ("Objects", "request"),
            Self::Copies => ("Copies", "MiB"),
            Self::Index => ("Large index", "request"),
        }
    }
}

pub(super) fn run(options: &Options, folder: &Path) -> Result<Verdict> {
    let (rounds, window) = schedule(options)?;
    if options.record {
        volumes::require()?;
    }
    if let Some(bytes) = options.memory_limit {
        // A machine that cannot limit memory should fail before the build.
        Cgroup::create(options.cgroup.as_deref(), 0, bytes)?;
    }
    let programs = Program::all(options)?;
    for program in &programs {
        ensure!(program.kind != Kind::Nginx, "{} is compared only by size", program.name);
    }
    let limit = options.memory_limit.map_or_else(|| "none".to_owned(), size);
    let chosen = options.patterns.as_deref().filter(|parts| !parts.is_empty());
    let (mut summary, mut verdict, mut tables) =
        (Summary::default(), Verdict::default(), String::new());
    for &part in chosen.unwrap_or(Part::value_variants()) {
        let place = tempfile::tempdir_in(folder).context("a folder for the drives")?;
        let (title, unit) = part.title_and_unit();
        let mut comparison = Comparison {
            options,
            folder: place.path(),
            rounds: rounds as usize,
            servers: Vec::new(),
            figures: Figures::new(title, unit),
            summary: &mut summary,
        };
        let outcome = comparison.start(part, &programs).and_then(|()| comparison.run(part, window));
        let peaks = comparison.memory_peaks();
        let [compared, reads] = comparison.figures.tables();
        println!("{compared}{reads}{peaks}");
        tables += &compared;
        verdict.check(title, outcome.map(|()| String::new()));
    }
    if verdict.is_success() {
        page::publish(
            options,
            &tables,
            &format!("Medians of {rounds} turns; {}; memory limit: {limit}.", volumes::method()),
            &programs,
        )?;
    }
    println!("{}", summary.table());
    Ok(verdict)
}

struct Server<'a> {
    name: &'a str,
    running: Running,
    /// Declared after the process, so that it is empty when it is dropped.
    cgroup: Option<Cgroup>,
}

/// The servers and the results of one part.
struct Comparison<'a> {
    options: &'a Options,
    folder: &'a Path,
    rounds: usize,
    servers: Vec<Server<'a>>,
    figures: Figures,
    summary: &'a mut Summary,
}

impl<'a> Comparison<'a> {
    fn start(&mut self, part: Part, programs: &'a [Program]) -> Result<()> {
        let Options { memory_limit, cgroup: parent, .. } = self.options;
        let layout = self.options.layout();
        let mut variants = Vec::from_iter(programs.iter().map(|it| (it, &*it.name, Vec::new())));
        if part == Part::Copies {
            variants.insert(1, (&programs[0], "with --no-compat", vec!["--no-compat"]));
        }
        for (number, (program, name, flags)) in variants.into_iter().enumerate() {
            let create = |bytes| Cgroup::create(parent.as_deref(), number, bytes);
            let cgroup = memory_limit.map(create).transpose()?;
            let confinement = Confinement {
                launcher: cgroup.as_ref().map(Cgroup::launcher).unwrap_or_default(),
                budget: (part == Part::Index).then_some(INDEX_BUDGET),
                flags,
            };
            let folder = self.folder.join(number.to_string());
            let running = Running::start(program, &folder, Setup::Plain, layout, &confinement);
            let running = running.with_context(|| name.to_owned())?;
            if part == Part::Index && memory_limit.is_none() && !running.is_basalt() {
                println!("{name} is left out: only --memory-limit bounds its cached metadata");
                continue;
            }
            if part == Part::Training {
                running.mark_training_data()?;
            }
            self.servers.push(Server { name, running, cgroup });
        }
        Ok(())
    }

    fn run(&mut self, part: Part, window: Duration) -> Result<()> {
        let Options { short, keys, connections, .. } = *self.options;
        let sized = |full: u64, smoke: u64| if short { smoke } else { full };
        let rounds = self.rounds as u64;
        let for_each_round = |pattern: Pattern, data_bytes| {
            let shape = pattern.shape(data_bytes, connections);
            (pattern.passes(), Shape { objects: shape.objects * rounds, ..shape })
        };
        let of_size =
            |objects, object_bytes| Shape { objects: keys.unwrap_or(objects), object_bytes };
        let (passes, shape) = match part {
            Part::Duckdb => return duckdb::run(self),
            Part::Copies => return copies::run(self),
            Part::Objects => return self.run_objects(window),
            Part::Parquet => for_each_round(Pattern::Parquet, sized(1280 << 20, 24 << 20)),
            Part::Checkpoint => for_each_round(Pattern::Checkpoint, sized(1 << 30, 32 << 20)),
            Part::Epochs | Part::Training => {
                (Pattern::Epochs.passes(), of_size(sized(100_000, 100), SAMPLE_BYTES))
            }
            Part::Index => (&INDEX_PASSES[..], of_size(sized(250_000, 300), INDEX_OBJECT_BYTES)),
        };
        println!("{} objects of {}", shape.objects, size(shape.object_bytes));
        let amount = if part == Part::Checkpoint { shape.object_bytes as f64 / MIB } else { 1.0 };
        let data = DataSet::new(BUCKET, "data/", shape);
        for (seed, &pass) in (0..).zip(passes) {
            self.run_pass(&data, pass, &shape.order(pass, seed), amount)?;
            if pass.read.is_none() {
                self.restart_basalt()?;
            }
        }
        Ok(())
    }

    /// Each operation counts as `amount` of the part's unit.
    fn run_pass(
        &mut self,
        data: &DataSet<'_>,
        pass: Pass,
        order: &[u64],
        amount: f64,
    ) -> Result<()> {
        let (rounds, connections) = (self.rounds, self.options.connections);
        let objects = data.shape.objects;
        ensure!(rounds as u64 <= objects, "{objects} objects are too few for {rounds} rounds");
        // Each round has its own objects, so that it gains nothing from another's read-ahead.
        let mut slices = vec![Vec::new(); rounds];
        for &number in order {
            slices[(number % objects) as usize % rounds].push(number);
        }
        let perform = |target: &Target, clients: &mut Vec<Client>, round: usize| {
            let slice = &slices[round];
            let next = AtomicUsize::new(0);
            let load = load::run(clients, Duration::MAX, &|client, _, _| {
                let Some(&number) = slice.get(next.fetch_add(1, Ordering::Relaxed)) else {
                    return Ok(None);
                };
                let retries =
                    repeat(target, || data.perform(client, pass.operation, number, &|| Ok(())))?;
                if 0 < retries {
                    println!("  {}: {retries} retries after status 503", pass.title);
                }
                Ok(Some(1))
            })?;
            Ok(Work { amount: load.amount as f64 * amount, elapsed: load.elapsed })
        };
        self.take_turns(pass.title, |target, _| open(target, connections), perform)
    }

    fn run_objects(&mut self, window: Duration) -> Result<()> {
        for mut case in object_cases(self.options.connections) {
            if self.options.short && !case.writes() {
                case.keys = 4;
            }
            let workload = Workload::new(case);
            for Server { name, running, .. } in &mut self.servers {
                running.prepare(&workload).with_context(|| name.to_owned())?;
            }
            let warm_up = |target: &Target, _| workload.measure(target, WARM_UP).map(drop);
            self.take_turns(&case.to_string(), warm_up, |target, _, _| {
                let load = workload.measure(target, window)?.load;
                Ok(Work { amount: load.amount as f64, elapsed: load.elapsed })
            })?;
        }
        Ok(())
    }

    /// Measures one row. Every second round reverses the order of the servers, to cancel drift.
    /// `prepare` is not measured. Both functions receive the round, from 0.
    fn take_turns<T>(
        &mut self,
        row: &str,
        prepare: impl Fn(&Target, usize) -> Result<T>,
        work: impl Fn(&Target, &mut T, usize) -> Result<Work>,
    ) -> Result<()> {
        let mut order = Vec::from_iter(self.servers.iter().enumerate());
        for round in 0..self.rounds {
            for &(index, Server { name, running, .. }) in &order {
                let is_profiled = self.options.profile && index == 0 && round + 1 == self.rounds;
                let turn = || {
                    volumes::flush()?;
                    let target = running.target();
                    let mut prepared = prepare(target, round)?;
                    let recording =
                        is_profiled.then(|| Recording::start(&target.pids)).transpose()?;
                    let usage = Usage::measure(&target.pids, self.folder, || {
                        work(target, &mut prepared, round)
                    })?;
                    recording.map_or(Ok(()), |recording| recording.finish(row)).map(|()| usage)
                };
                let usage = turn().with_context(|| format!("{row} on {name}"))?;
                println!("round {} of {}, {name:<16} {row}: {usage}", round + 1, self.rounds);
                self.figures.add(row, name, &usage);
                self.summary.add(row, name, &usage);
            }
            order.reverse();
        }
        Ok(())
    }

    fn restart_basalt(&mut self) -> Result<()> {
        self.servers.iter_mut().try_for_each(|server| server.running.restart_if_basalt())
    }

    fn memory_peaks(&self) -> String {
        let peaks = self.servers.iter().filter_map(|Server { name, cgroup, .. }| {
            Some(format!(
                "\nPeak memory of {name}, with page cache: {} MiB",
                cgroup.as_ref()?.peak_bytes()? >> 20
            ))
        });
        peaks.collect()
    }
}

/// The rows that are taken over from the comparison by size.
fn object_cases(connections: usize) -> impl Iterator<Item = Case> {
    let small_put =
        Case::of_size(SMALL_BYTES, connections).into_iter().filter(|case| case.writes());
    Case::of_size(LARGE_BYTES, connections).into_iter().chain(small_put)
}

/// Opens connections with a request that reads no object, so that a short turn does not measure that.
fn open(target: &Target, connections: usize) -> Result<Vec<Client>> {
    let mut clients = Vec::from_iter((0..connections).map(|_| target.client()));
    for client in &mut clients {
        client.transfer(&Request::new("HEAD", BUCKET, ""), 0)?;
    }
    Ok(clients)
}
