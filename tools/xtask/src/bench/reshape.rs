//! `cargo xtask bench --reshape`: gives each of four nodes two more drives by a reshape, and by turns reaches
//! the same layout in other directories by a decommission.

use std::ops::RangeInclusive;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::deployment::{Deployment, LIMIT, NODES, admin, plan_cluster};
use super::table::Table;
use super::work::{CONNECTIONS, Case, LARGE_BYTES, SMALL_BYTES, Verb, Workload};
use super::{MIB, Options, flush, page};
use crate::fleet::Fleet;
use crate::proc;
use crate::server::Launch;
use crate::verdict::Verdict;

const MOVE_LIMIT: Duration = Duration::from_secs(3600);
const POLL: Duration = Duration::from_millis(250);

#[derive(Clone, Copy, Debug)]
enum Method {
    Reshape,
    Decommission,
}

pub(super) fn run(options: &Options, folder: &Path) -> Result<Verdict> {
    let (large, small) = if options.short { (20, 200) } else { (400, 4_000) };
    let workloads = [(LARGE_BYTES, large), (SMALL_BYTES, small)]
        .map(|(bytes, keys)| Workload::new(Case::new(Verb::Get, bytes, keys, CONNECTIONS)));
    let bytes = (large * LARGE_BYTES + small * SMALL_BYTES) as f64;
    let (mut table, mut methods) = (Table::default(), [Method::Reshape, Method::Decommission]);
    for round in 1..=options.rounds() {
        for method in methods {
            let place = tempfile::tempdir_in(folder).context("a folder for the drives")?;
            let mut fleet = plan_cluster(options, place.path())?;
            let old = pool(&fleet.launches, 1..=4)?;
            list_pools(&mut fleet, place.path(), &[old])?;
            let mut nodes = Deployment::start(fleet)?;
            workloads.iter().try_for_each(|workload| workload.fill(&nodes.target))?;
            flush(folder)?;
            let seconds = move_data(&mut nodes, place.path(), method)?;
            let of_nodes = |figure: fn(u32) -> Result<u64>| {
                nodes.target.pids.iter().map(|pid| figure(*pid)).collect::<Result<Vec<_>>>()
            };
            let written: u64 = of_nodes(proc::written_bytes)?.iter().sum();
            let peak = of_nodes(proc::peak_bytes)?.into_iter().fold(0, u64::max);
            println!("round {round} of {}, {method:?}: {seconds:.1} s", options.rounds());
            for (row, value) in [
                ("MiB/s", bytes / MIB / seconds),
                ("Bytes written to drives, per byte", written as f64 / bytes),
                ("Largest peak memory of a node, MiB", peak as f64 / MIB),
            ] {
                table.add(row, &format!("{method:?}"), value);
            }
            for workload in &workloads {
                workload.measure_some(&nodes.target, 0..workload.case.keys, Duration::MAX)?;
            }
        }
        methods.reverse();
    }
    let method = format!(
        "{large} objects of 10 MiB and {small} of 4 KiB; a memory budget of {} per node; medians of {} turns.",
        options.budget,
        options.rounds()
    );
    page::publish_own(options, &table.with_ratios().text("16 drives to 24"), &method)?;
    Ok(Verdict::of(true))
}

/// Restarts the nodes with the new pool, and returns the seconds from then until the old one is removed.
fn move_data(nodes: &mut Deployment, folder: &Path, method: Method) -> Result<f64> {
    let launches = nodes.fleet.launches.clone();
    let (first, pool) = (&launches[0], |drives| pool(&launches, drives));
    let pools = match method {
        Method::Reshape => {
            let new = pool(1..=6)?;
            admin(first, "POST", "reshape/start", &[("drives", &json!(new).to_string())])?;
            vec![new]
        }
        Method::Decommission => vec![pool(1..=4)?, pool(5..=10)?],
    };
    nodes.fleet.stop(0..NODES)?;
    list_pools(&mut nodes.fleet, folder, &pools)?;
    nodes.resume(LIMIT)?;

    let (start, old_pool) =
        (Instant::now(), || anyhow::Ok(admin(first, "GET", "pools/list", &[])?[0].take()));
    if let Method::Decommission = method {
        let old = old_pool()?;
        let name = old["cmdline"].as_str().context("the pool has no name")?;
        // The command is refused until the new pool is in use.
        while let Err(error) = admin(first, "POST", "pools/decommission", &[("pool", name)]) {
            ensure!(start.elapsed() < LIMIT, error);
            thread::sleep(POLL);
        }
    }
    while old_pool()?["decommissionInfo"]["complete"] != true {
        ensure!(start.elapsed() < MOVE_LIMIT, "the data has not moved: {}", old_pool()?);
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
