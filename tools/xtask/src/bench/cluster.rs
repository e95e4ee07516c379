//! `cargo xtask bench --nodes`: the cost of several nodes compared with one, and the effect of a
//! dead or slow node on the others.
//!
//! All nodes, their drives and the client share one machine's cores and volume, so the rates do not
//! predict those of a real cluster. CPU is summed over all nodes and shows the cost of
//! communication between them. The slow node is frozen for 90 of every 100 ms to imitate slow
//! drives. Another server with a compatible command line can be compared, on its own drives in the
//! same layout.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};

use super::Options;
use super::history::{Row, median};
use super::messages;
use super::work::{Plan, Target, Work};
use crate::chaos::Ground;
use crate::fleet::{Fleet, Shape};
use crate::server::{self, Launch, Layout, Server};
use crate::verdict::Verdict;

const SHAPE: Shape = Shape { nodes: 4, drives: 4, parity: 4 };
/// The one that is killed and frozen; clients are at the first.
const VICTIM: usize = SHAPE.nodes - 1;
const KINDS: [Work; 4] = [Work::PutSmall, Work::GetSmall, Work::PutLarge, Work::GetLarge];
/// Few, so that latencies tell of the nodes and not of the queue for two cores.
const CONNECTIONS: usize = 2;
const READY: Duration = Duration::from_secs(60);
const WHOLE: Duration = Duration::from_secs(300);
const FROZEN: Duration = Duration::from_millis(90);
const RUNNING: Duration = Duration::from_millis(10);

/// What is measured, in the order of the table's columns.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum State {
    OneNode,
    Whole,
    NodeDead,
    NodeSlow,
    Other,
    OtherNodeDead,
}

impl State {
    fn title(self) -> &'static str {
        match self {
            Self::OneNode => "one node",
            Self::Whole => "four nodes",
            Self::NodeDead => "one of four dead",
            Self::NodeSlow => "one of four slow",
            Self::Other => "the other, four nodes",
            Self::OtherNodeDead => "the other, one dead",
        }
    }
}

#[derive(Default)]
struct Table {
    states: BTreeSet<State>,
    metrics: Vec<(&'static str, &'static str)>,
    values: BTreeMap<(&'static str, State), Vec<f64>>,
}

/// Four nodes and what is put into them.
struct Cluster {
    fleet: Fleet,
    target: Target,
}

pub(super) fn run(options: &Options, folder: &Path) -> Result<Verdict> {
    let program = server::program(None)?;
    let (mut one, _server) = one_node(&program, &folder.join("one"))?;
    let mut ours = Cluster::start(&program, &folder.join("nodes"))?;
    ours.fleet.await_whole(WHOLE)?;
    println!("{}", messages::measure(&ours.fleet)?);
    let other = options.other()?;
    let mut other =
        other.map(|program| Cluster::start(program, &folder.join("other"))).transpose()?;
    let plan =
        Plan { window: options.window(), listed_keys: 0, profile: false, connections: CONNECTIONS };
    let mut table = Table::default();
    let rounds = options.rounds();
    for round in 0..rounds {
        println!("round {} of {rounds}", round + 1);
        table.measure(State::OneNode, &mut one, &plan, round)?;
        table.measure(State::Whole, &mut ours.target, &plan, round)?;
        // Names of their own, so that no round writes what another has.
        let (dead, slow) = (rounds + round, 2 * rounds + round);
        if let Some(other) = &mut other {
            table.measure(State::Other, &mut other.target, &plan, round)?;
            other.without_one(|target| table.measure(State::OtherNodeDead, target, &plan, dead))?;
        }
        ours.without_one(|target| table.measure(State::NodeDead, target, &plan, dead))?;
        ours.fleet.settle(WHOLE).context("after a node was dead")?;
        let Cluster { fleet, target } = &mut ours;
        slowed(fleet.server(VICTIM), || table.measure(State::NodeSlow, target, &plan, slow))?;
        fleet.settle(WHOLE).context("after a node was slow")?;
    }
    println!("\n{}", table.text());
    Ok(Verdict { passed: table.values.len() as u64, failed: 0 })
}

impl Cluster {
    fn start(program: &Path, folder: &Path) -> Result<Self> {
        let ground = Ground::prepare(SHAPE.nodes)?;
        let mut fleet = Fleet::new(program, folder, SHAPE, ground)?;
        fleet.start(fleet.nodes())?;
        fleet.await_ready(READY)?;
        let first = &fleet.launches[0];
        let target = Target::new(first.address, first.credentials.clone(), pids(&fleet))?;
        Ok(Self { fleet, target })
    }

    /// Runs `measure` while a node is dead, and starts that again.
    fn without_one(&mut self, measure: impl FnOnce(&mut Target) -> Result<()>) -> Result<()> {
        self.fleet.kill([VICTIM])?;
        self.target.pids = pids(&self.fleet);
        measure(&mut self.target)?;
        self.fleet.start([VICTIM])?;
        self.fleet.await_ready(READY)?;
        self.target.pids = pids(&self.fleet);
        Ok(())
    }
}

fn one_node(program: &Path, folder: &Path) -> Result<(Target, Server)> {
    let launch = Launch::new(program, folder, Layout::SIXTEEN)?;
    let mut server = launch.start()?;
    server.await_ready(READY)?;
    let target = Target::new(launch.address, launch.credentials.clone(), vec![server.pid()])?;
    Ok((target, server))
}

fn pids(fleet: &Fleet) -> Vec<u32> {
    let up = fleet.nodes().filter(|node| fleet.is_up(*node));
    up.map(|node| fleet.server(node).pid()).collect()
}

/// Runs `measure` while the server gets a tenth of its time.
fn slowed<T>(server: &Server, measure: impl FnOnce() -> Result<T>) -> Result<T> {
    let over = AtomicBool::new(false);
    thread::scope(|scope| {
        let freezing = scope.spawn(|| {
            while !over.load(Ordering::Relaxed) {
                server.signal("-STOP")?;
                thread::sleep(FROZEN);
                server.signal("-CONT")?;
                thread::sleep(RUNNING);
            }
            Ok(())
        });
        let measured = measure();
        over.store(true, Ordering::Relaxed);
        freezing.join().expect("it sends signals").and(measured)
    })
}

impl Table {
    fn measure(
        &mut self,
        state: State,
        target: &mut Target,
        plan: &Plan,
        round: u32,
    ) -> Result<()> {
        println!(" {}", state.title());
        self.states.insert(state);
        for kind in KINDS {
            for Row { metric, unit, value } in kind.run(target, plan, round)? {
                if !self.metrics.contains(&(metric, unit)) {
                    self.metrics.push((metric, unit));
                }
                self.values.entry((metric, state)).or_default().push(value);
            }
        }
        Ok(())
    }

    fn text(&self) -> String {
        let titles = self.states.iter().map(|state| format!(" {} |", state.title()));
        let mut text = format!("| median | unit |{}\n", titles.collect::<String>());
        text.push_str(&format!("|---|---|{}\n", "---:|".repeat(self.states.len())));
        for (metric, unit) in &self.metrics {
            text.push_str(&format!("| {metric} | {unit} |"));
            for state in &self.states {
                let value = self.values.get(&(*metric, *state)).map_or(f64::NAN, |of| median(of));
                text.push_str(&format!(" {value:.2} |"));
            }
            text.push('\n');
        }
        text
    }
}
