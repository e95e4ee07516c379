//! `cargo xtask bench --healing`: how fast four nodes heal a replaced drive, and a node that has missed writes.
//!
//! All drives share one volume. For each byte that is healed, twelve are read from it, so separate devices
//! would be faster.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};

use super::deployment::{Deployment, LIMIT, NODES, plan_cluster};
use super::table::Table;
use super::work::{CONNECTIONS, Case, LARGE_BYTES, SMALL_BYTES, Verb, Workload};
use super::{MIB, Options, flush, page};
use crate::fleet::Fleet;
use crate::verdict::Verdict;

/// The node that misses the objects, and then loses a drive. Clients use the first.
const FAULTY: usize = NODES - 1;
const HEALING_LIMIT: Duration = Duration::from_secs(3600);

pub(super) fn run(options: &Options, folder: &Path) -> Result<Verdict> {
    let (large, small) = if options.short { (20, 500) } else { (300, 10_000) };
    let mut table = Table::default();
    for round in 1..=options.rounds() {
        println!("round {round} of {}", options.rounds());
        for (column, bytes, keys, amount) in [
            ("Objects of 10 MiB, MiB/s", LARGE_BYTES, large, (large * LARGE_BYTES) as f64 / MIB),
            ("Objects of 4 KiB, objects/s", SMALL_BYTES, small, small as f64),
        ] {
            let workload = Workload::new(Case::new(Verb::Put, bytes, keys, CONNECTIONS));
            for (row, heal) in [
                ("A replaced drive", replace_drive as fn(&mut Deployment, &Workload) -> _),
                ("A node that missed the writes", miss_writes),
            ] {
                let place = tempfile::tempdir_in(folder).context("a folder for the drives")?;
                let mut nodes = Deployment::start(plan_cluster(options, place.path())?)?;
                let took = heal(&mut nodes, &workload)?;
                table.add(row, column, amount / took.as_secs_f64());
            }
        }
    }
    let method = format!(
        "{large} objects of 10 MiB, or {small} of 4 KiB; medians of {} turns.",
        options.rounds()
    );
    page::publish_own(options, &table.text("Objects healed"), &method)?;
    Ok(Verdict::of(true))
}

fn replace_drive(nodes: &mut Deployment, workload: &Workload) -> Result<Duration> {
    workload.fill(&nodes.target)?;
    nodes.fleet.settle(LIMIT)?;
    let (server, drive) = (nodes.fleet.server(FAULTY), nodes.fleet.drive(FAULTY, 0));
    flush(&drive)?;
    let mark = server.log_mark();
    fs::remove_dir_all(&drive).context("losing a drive")?;
    fs::create_dir(&drive).context("replacing it")?;
    let started = server.await_line(mark, &["healing started"], LIMIT)?;
    Ok(server.await_line(mark, &["drive healed"], HEALING_LIMIT)?.duration_since(started))
}

/// The time runs from when the node is ready.
fn miss_writes(nodes: &mut Deployment, workload: &Workload) -> Result<Duration> {
    let Fleet { shape, .. } = nodes.fleet;
    nodes.fleet.stop([FAULTY])?;
    nodes.target.pids.pop();
    nodes.fleet.await_online((NODES - 1) * shape.drives, LIMIT)?;
    workload.fill(&nodes.target)?;
    flush(&nodes.fleet.drive(0, 0))?;
    nodes.resume(LIMIT)?;
    nodes.fleet.settle(HEALING_LIMIT)
}
