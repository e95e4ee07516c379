//! `cargo xtask bench --reshape`: compares the rate of a move with that of the PUTs which wrote its objects,
//! and a client's latency during the move with that before it. A move yields to clients, so each is made twice.

use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::deployment::{Deployment, LIMIT, admin, plan, plan_cluster};
use super::load::{Target, alongside};
use super::table::Table;
use super::work::{CONNECTIONS, Case, LARGE_BYTES, SMALL_BYTES, Verb, Workload};
use super::{MIB, Options, flush, page};
use crate::fleet::Fleet;
use crate::proc;
use crate::server::{Launch, Layout};
use crate::verdict::Verdict;

const MOVE_LIMIT: Duration = Duration::from_secs(3600);
const POLL: Duration = Duration::from_millis(100);
/// The pause of the client whose latency is measured, and how long it runs before the move.
const PROBE_PAUSE: Duration = Duration::from_millis(10);
const PROBE_TIME: Duration = Duration::from_secs(4);

#[derive(Clone, Copy)]
enum Method {
    Reshape,
    Decommission,
    ReshapeOfOneDrive,
}

impl Method {
    fn title(self) -> &'static str {
        match self {
            Self::Reshape => "Reshape, 4x4 to 4x6",
            Self::Decommission => "Decommission, 4x4 to 4x6",
            Self::ReshapeOfOneDrive => "Reshape, 1 drive to 4",
        }
    }
}

pub(super) fn run(options: &Options, folder: &Path) -> Result<Verdict> {
    let (large, small) = if options.short { (20, 200) } else { (200, 10_000) };
    let mut tables = [(LARGE_BYTES, large), (SMALL_BYTES, small)].map(|(bytes, keys)| {
        (Workload::new(Case::new(Verb::Get, bytes, keys, CONNECTIONS)), Table::default())
    });
    let mut methods = [Method::Reshape, Method::Decommission, Method::ReshapeOfOneDrive];
    for round in 1..=options.rounds() {
        for (workload, table) in &mut tables {
            for method in methods {
                let mut figures = measure_alone(options, folder, workload, method)?;
                figures.extend(measure_with_client(options, folder, workload, method)?);
                println!(
                    "round {round}, {}, {}: {figures:.1?}",
                    workload.case.keys,
                    method.title()
                );
                figures.iter().for_each(|(row, value)| table.add(row, method.title(), *value));
            }
        }
        methods.reverse();
    }
    let [(_, of_large), (_, of_small)] = tables;
    let text = of_large.text(&format!("{large} objects of 10 MiB"))
        + &of_small.text(&format!("{small} objects of 4 KiB"));
    let method = format!(
        "A memory budget of {} per node; medians of {} turns.",
        options.budget,
        options.rounds()
    );
    page::publish_own(options, &text, &method)?;
    Ok(Verdict::of(true))
}

/// The label and the value of each row.
type Figures = Vec<(&'static str, f64)>;

/// Starts the old pool and writes the objects. Also returns the rate of those PUTs.
fn start_filled(
    options: &Options,
    place: &Path,
    workload: &Workload,
    method: Method,
) -> Result<(Deployment, f64)> {
    let nodes = Deployment::start(plan_old_pool(options, place, method)?)?;
    let began = Instant::now();
    workload.fill(&nodes.target)?;
    let put_rate = workload.case.keys as f64 / began.elapsed().as_secs_f64();
    flush(place)?;
    Ok((nodes, put_rate))
}

/// Writes the objects, moves them without a client, and reads them back.
fn measure_alone(
    options: &Options,
    folder: &Path,
    workload: &Workload,
    method: Method,
) -> Result<Figures> {
    let place = tempfile::tempdir_in(folder).context("a folder for the drives")?;
    let (mut nodes, put_rate) = start_filled(options, place.path(), workload, method)?;
    let Case { keys, bytes, .. } = workload.case;
    add_new_pool(&mut nodes, place.path(), method)?;
    let move_rate = keys as f64 / time_move(&nodes.fleet, method)?;
    let of_nodes = |figure: fn(u32) -> Result<u64>| {
        nodes.target.pids.iter().map(|pid| figure(*pid)).collect::<Result<Vec<_>>>()
    };
    let written: u64 = of_nodes(proc::written_bytes)?.iter().sum();
    let peak = of_nodes(proc::peak_bytes)?.into_iter().fold(0, u64::max);
    workload.measure_some(&nodes.target, 0..keys, Duration::MAX)?;
    let mut figures = vec![
        ("PUT, objects/s", put_rate),
        ("Move, objects/s", move_rate),
        ("Move / PUT", move_rate / put_rate),
        ("Largest peak memory of a node, MiB", peak as f64 / MIB),
    ];
    let per_byte = ("Bytes written to drives, per byte", written as f64 / (keys * bytes) as f64);
    figures.extend((bytes == LARGE_BYTES).then_some(per_byte));
    Ok(figures)
}

/// Measures a move beside a client. It uses only some of the objects, because the move is slower then.
fn measure_with_client(
    options: &Options,
    folder: &Path,
    workload: &Workload,
    method: Method,
) -> Result<Figures> {
    let Case { keys, bytes, .. } = workload.case;
    let keys = keys / if bytes == LARGE_BYTES { 2 } else { 4 };
    let workload = &Workload::new(Case::new(Verb::Get, bytes, keys, CONNECTIONS));
    let place = tempfile::tempdir_in(folder).context("a folder for the drives")?;
    let (mut nodes, put_rate) = start_filled(options, place.path(), workload, method)?;
    let (usual_ms, ()) = with_probe(&nodes.target, || {
        thread::sleep(PROBE_TIME);
        Ok(())
    })?;
    add_new_pool(&mut nodes, place.path(), method)?;
    let (moving_ms, seconds) = with_probe(&nodes.target, || time_move(&nodes.fleet, method))?;
    workload.measure_some(&nodes.target, 0..keys, Duration::MAX)?;
    Ok(vec![
        ("Move beside a client / PUT", keys as f64 / seconds / put_rate),
        ("That client's p99 before the move, ms", usual_ms),
        ("The same during the move, ms", moving_ms),
    ])
}

fn plan_old_pool(options: &Options, folder: &Path, method: Method) -> Result<Fleet> {
    if let Method::ReshapeOfOneDrive = method {
        let mut fleet = plan(&options.program()?, folder, 1, Layout { drives: 1, parity: 0 })?;
        let launch = &mut fleet.launches[0];
        launch.drives = vec![launch.drive(0).display().to_string()];
        // Each layout has its default parity.
        launch.environment = vec![("BASALT_MEMORY", options.budget.clone())];
        return Ok(fleet);
    }
    let mut fleet = plan_cluster(options, folder)?;
    let old = pool(&fleet.launches, 1..=4)?;
    list_pools(&mut fleet, folder, &[old])?;
    Ok(fleet)
}

/// Runs `work` while one client writes and reads small objects. Returns that client's p99 in ms.
fn with_probe<T>(target: &Target, work: impl FnOnce() -> Result<T>) -> Result<(f64, T)> {
    let probe = Workload::new(Case::new(Verb::Put, SMALL_BYTES, 100, 1));
    let probing = |has_ended: &AtomicBool| {
        let (mut client, mut latencies) = (target.client(), Vec::new());
        for number in (0..).take_while(|it| *it == 0 || !has_ended.load(Ordering::Relaxed)) {
            for verb in [Verb::Put, Verb::Get] {
                thread::sleep(PROBE_PAUSE);
                let began = Instant::now();
                probe.send(verb, &mut client, number)?;
                latencies.push(began.elapsed());
            }
        }
        latencies.sort_unstable();
        Ok(latencies[latencies.len() * 99 / 100].as_secs_f64() * 1e3)
    };
    alongside(probing, work)
}

fn old_pool(first: &Launch) -> Result<Value> {
    Ok(admin(first, "GET", "pools/list", &[])?[0].take())
}

/// Restarts the nodes with the new pool.
fn add_new_pool(nodes: &mut Deployment, folder: &Path, method: Method) -> Result<()> {
    let launches = nodes.fleet.launches.clone();
    let (first, pool) = (&launches[0], |drives| pool(&launches, drives));
    let pools = match method {
        Method::Reshape => vec![pool(1..=6)?],
        Method::Decommission => vec![pool(1..=4)?, pool(5..=10)?],
        Method::ReshapeOfOneDrive => vec![vec![pool(1..=4)?[0].replace(&first.endpoint(), "")]],
    };
    if let [new] = &pools[..] {
        admin(first, "POST", "reshape/start", &[("drives", &json!(new).to_string())])?;
    }
    nodes.fleet.stop(nodes.fleet.nodes())?;
    list_pools(&mut nodes.fleet, folder, &pools)?;
    nodes.resume(LIMIT)
}

/// Runs the move. Returns the seconds from the move of the first keys until the old pool is removed.
fn time_move(fleet: &Fleet, method: Method) -> Result<f64> {
    let first = &fleet.launches[0];
    if let Method::Decommission = method {
        let (start, old) = (Instant::now(), old_pool(first)?);
        let name = old["cmdline"].as_str().context("the pool has no name")?;
        // The command is refused until the new pool is in use.
        while let Err(error) = admin(first, "POST", "pools/decommission", &[("pool", name)]) {
            ensure!(start.elapsed() < LIMIT, error);
            thread::sleep(POLL);
        }
    }
    // The worker looks for a new move every few seconds, however much data there is.
    let start = fleet.server(0).await_line(0, &["rebalancing started"], LIMIT)?;
    while old_pool(first)?["decommissionInfo"]["complete"] != true {
        ensure!(start.elapsed() < MOVE_LIMIT, "the data has not moved: {}", old_pool(first)?);
        thread::sleep(POLL);
    }
    Ok(start.elapsed().as_secs_f64())
}

/// Gives the nodes a file of pools for their next start, because their ports and directories form no range.
fn list_pools(fleet: &mut Fleet, folder: &Path, pools: &[Vec<String>]) -> Result<()> {
    let file = folder.join("pools.yaml");
    let pools = Vec::from_iter(pools.iter().map(|entries| json!({ "args": entries })));
    fs::write(&file, json!({ "version": "v2", "pools": pools }).to_string())?;
    for launch in &mut fleet.launches {
        launch.drives = vec!["--config".to_owned(), file.display().to_string()];
    }
    Ok(())
}

/// Creates the directories with these numbers on every node, and returns their entries in a file of pools.
fn pool(launches: &[Launch], drives: RangeInclusive<usize>) -> Result<Vec<String>> {
    let entry = |launch: &Launch| {
        drives.clone().try_for_each(|drive| fs::create_dir_all(launch.drive(drive - 1)))?;
        let (folder, first, last) = (launch.folder.display(), drives.start(), drives.end());
        Ok(format!("{}{folder}/d{{{first}...{last}}}", launch.endpoint()))
    };
    launches.iter().map(entry).collect()
}
