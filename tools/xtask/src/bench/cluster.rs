//! `cargo xtask bench --nodes`: the cost of several nodes compared with one, and the effect of a
//! dead or slow node on the others.
//!
//! All nodes, their drives and the client share one machine's cores and volume, so the rates do not
//! predict those of a real cluster. CPU is summed over all nodes and shows the cost of
//! communication between them. The slow node is frozen for 90 of every 100 ms to imitate slow
//! drives. Another server with a compatible command line can be compared, on its own drives in the
//! same layout.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};

use super::deployment::{Deployment, LIMIT, plan};
use super::load::alongside;
use super::table::Table;
use super::work::{Work, Workload};
use super::{Options, messages};
use crate::server::{Layout, Server};
use crate::verdict::Verdict;

const NODES: usize = 4;
/// The node that is killed and frozen. The clients use the first.
const VICTIM: usize = NODES - 1;
const KINDS: [Work; 4] = [Work::PutSmall, Work::GetSmall, Work::PutLarge, Work::GetLarge];
/// Few, so that latencies tell of the nodes and not of the queue for two cores.
const CONNECTIONS: usize = 2;
const FROZEN: Duration = Duration::from_millis(90);
const RUNNING: Duration = Duration::from_millis(10);

pub(super) fn run(options: &Options, folder: &Path) -> Result<Verdict> {
    let workloads = KINDS.map(|kind| Workload::new(kind.case(CONNECTIONS)));
    let start = |program: &Path, name, nodes| {
        Deployment::start(plan(program, &folder.join(name), nodes, Layout::SIXTEEN)?)
    };
    let program = options.program()?;
    let (one, mut ours) = (start(&program, "one", 1)?, start(&program, "nodes", NODES)?);
    println!("{}", messages::measure(&ours.fleet)?);
    let mut other = options.other()?.map(|program| start(program, "other", NODES)).transpose()?;
    for workload in workloads.iter().filter(|workload| !workload.case.writes()) {
        [&one, &ours]
            .into_iter()
            .chain(&other)
            .try_for_each(|nodes| workload.fill(&nodes.target))?;
    }
    let mut table = Table::default();
    let mut measure = |state: &str, nodes: &Deployment| {
        for workload @ Workload { case, .. } in &workloads {
            let measured = workload.measure(&nodes.target, options.window())?;
            println!("  {state}, {}", case.summary(&measured));
            let ([cpu, rate], [cpu_unit, rate_unit]) = (case.figures(&measured), case.units());
            table.add(&format!("{case} rate, {rate_unit}"), state, rate);
            table.add(&format!("{case} CPU, {cpu_unit}"), state, cpu);
            table.add(&format!("{case} p50, ms"), state, measured.percentile_ms(0.5));
            table.add(&format!("{case} p99, ms"), state, measured.percentile_ms(0.99));
        }
        Ok(())
    };
    for round in 1..=options.rounds() {
        println!("round {round} of {}", options.rounds());
        measure("one node", &one)?;
        measure("four nodes", &ours)?;
        if let Some(other) = &mut other {
            measure("the other, four nodes", other)?;
            without_one(other, |nodes| measure("the other, one dead", nodes))?;
        }
        without_one(&mut ours, |nodes| measure("one of four dead", nodes))?;
        ours.fleet.settle(LIMIT).context("after a node was dead")?;
        let victim = ours.fleet.server(VICTIM);
        alongside(|is_over| slow_down(victim, is_over), || measure("one of four slow", &ours))?;
        ours.fleet.settle(LIMIT).context("after a node was slow")?;
    }
    println!("{}", table.text("median"));
    Ok(Verdict::of(true))
}

/// Runs `work` while a node is dead, and then starts the node again.
fn without_one(nodes: &mut Deployment, work: impl FnOnce(&Deployment) -> Result<()>) -> Result<()> {
    nodes.fleet.kill([VICTIM])?;
    nodes.target.pids.remove(VICTIM);
    work(nodes)?;
    nodes.resume(LIMIT)
}

fn slow_down(server: &Server, is_over: &AtomicBool) -> Result<()> {
    while !is_over.load(Ordering::Relaxed) {
        server.signal("-STOP")?;
        thread::sleep(FROZEN);
        server.signal("-CONT")?;
        thread::sleep(RUNNING);
    }
    Ok(())
}
