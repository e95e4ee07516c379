//! Model checking of the slot protocol. Visits and checks every state that a few clients and drives
//! can reach under message reordering and loss, restarts and a drive replacement.
//!
//! The drives are the production acceptors (`basalt_engine::acceptor::KeyState`), and the clients
//! run the production state machines (`basalt_net::lookup`, `basalt_net::update` and their parts).
//! The model adds their environment. Reading order: `rules` defines a configuration, `drive` and
//! `client` are the two sides, `delivery` and `steps` define the transitions and why they suffice,
//! and `world` defines a state and its invariants.
//!
//! `BASALT_MODEL=long` adds the larger configurations. `docs/internals/protocol.md` describes the
//! coverage, and `docs/internals/testing.md` the output.

mod canaries;
mod client;
mod cluster_records;
mod data_loss;
mod delivery;
mod drive;
mod driver;
mod explore;
mod interner;
mod message;
mod purging;
mod rules;
mod setups;
mod sharing;
mod single_events;
mod steps;
mod trace;
mod versions;
mod walk;
mod world;

use basalt_engine::sim::scaled;
use explore::{explore, observe_both_ways};
use rules::Rules;
use walk::walk_all;

/// The number of random walks in a default run, and in a long run.
const WALKS: u64 = 20_000;
const WALKS_LONG: u64 = 5_000_000;

fn is_long() -> bool {
    std::env::var("BASALT_MODEL").is_ok_and(|form| form == "long")
}

/// Explores every state of each configuration, and fails on any violation.
fn explore_all(short: Vec<Rules>, long: Vec<Rules>) {
    let only = std::env::var("BASALT_MODEL_ONLY").unwrap_or_default();
    let long = if is_long() { long } else { Vec::new() };
    let mut has_explored = false;
    for rules in short.into_iter().chain(long) {
        let name = format!("D = {}, {}", rules.drives, rules.name);
        if !name.contains(&only) {
            continue;
        }
        let (explored, violation) = explore(&rules);
        if let Some(violation) = violation {
            violation.steps.iter().enumerate().for_each(|(at, step)| println!("  {at}: {step}"));
            panic!("{name}: {}", violation.what);
        }
        println!("{name}: {explored}");
        has_explored = true;
    }
    assert!(has_explored, "BASALT_MODEL_ONLY={only} matches no configuration of this test");
}

#[test]
fn races() {
    explore_all(setups::races(), setups::races_long());
}

#[test]
#[ignore = "slow"]
fn faults() {
    explore_all(setups::faults(), setups::faults_long());
}

/// Random walks through configurations with all client types and faults must find no violation.
#[test]
fn walks() {
    let number = |name: &str| std::env::var(name).ok().and_then(|number| number.parse().ok());
    let usual = if is_long() { WALKS_LONG } else { scaled(WALKS) };
    let (first, walks) = match number("BASALT_WALK") {
        Some(seed) => (seed, 1),
        None => (number("BASALT_WALK_FIRST").unwrap_or(0), number("BASALT_WALKS").unwrap_or(usual)),
    };
    let (walked, violation) = walk_all(first, walks, |rules| rules);
    if let Some((seed, violation)) = violation {
        violation.steps.iter().enumerate().for_each(|(at, step)| println!("  {at}: {step}"));
        println!("BASALT_WALK={seed} cargo test -p basalt-model walks -- --include-ignored");
        panic!("walk {seed}, {}", violation.what);
    }
    println!("{} walks from {first}, {} events", walked.walks, walked.events);
}

/// Random walks detect each canary too.
#[test]
#[ignore = "slow"]
fn random_walks_detect_every_canary() {
    for canary in canaries::all() {
        let (walked, violation) = walk_all(0, WALKS_LONG, &canary.wrong);
        let (_, found) = violation.unwrap_or_else(|| panic!("no walk met {}", canary.name));
        println!("{}: after {} walks, {}", canary.name, walked.walks, found.what);
    }
}

/// The reduced steps give the same observable results as single events.
#[test]
#[ignore = "slow"]
fn reductions() {
    for rules in setups::small() {
        let [(by_steps, observed), (one_by_one, observed_one_by_one)] = observe_both_ways(&rules);
        let (drives, name) = (rules.drives, &rules.name);
        let (came, decided) = (observed.came.len(), observed.decided.len());
        println!("D = {drives}, {name}: {came} ends of clients, {decided} histories");
        println!("  by steps: {by_steps}");
        println!("  by events: {one_by_one}");
        assert!(
            observed == observed_one_by_one,
            "by steps {observed:#?}, by events {observed_one_by_one:#?}"
        );
    }
}

/// Each canary is detected in a configuration that the tests above explore without it.
#[test]
#[ignore = "slow"]
fn canaries() {
    for canary in canaries::all() {
        let Rules { name, drives, .. } = &canary.right;
        let explored_above = [setups::races(), setups::faults()].concat();
        let right =
            explored_above.iter().any(|rules| (&rules.name, &rules.drives) == (name, drives));
        assert!(right, "{name} at {drives} drives is not explored without the mistake");
        let (explored, violation) = explore(&(canary.wrong)(canary.right.clone()));
        let found = violation.unwrap_or_else(|| panic!("{} was not noticed", canary.name));
        let (states, steps) = (explored.states, found.steps.len());
        println!("{}: D = {drives}, {name}: after {states} states, {steps} steps", canary.name);
        println!("  {}", found.what);
    }
}

/// One key is written, deleted and purged over many generations.
#[test]
fn purges() {
    let number = |name: &str| std::env::var(name).ok().and_then(|number| number.parse().ok());
    let walks =
        number("BASALT_WALKS").unwrap_or(if is_long() { WALKS_LONG } else { scaled(WALKS) } / 10);
    let mut purges = 0;
    for seed in number("BASALT_WALK").map_or(0..walks, |seed| seed..seed + 1) {
        purges +=
            purging::walk(seed, None).unwrap_or_else(|what| panic!("BASALT_WALK={seed}: {what}"));
    }
    println!("{walks} walks, {purges} times a drive purged the key");
    assert!(purges > 0, "nothing was purged");
}

#[test]
#[ignore = "slow"]
fn random_walks_detect_every_purge_canary() {
    for mistake in purging::Mistake::ALL {
        let found =
            (0..WALKS).find_map(|seed| Some((seed, purging::walk(seed, Some(mistake)).err()?)));
        let (seed, what) = found.unwrap_or_else(|| panic!("no walk met {mistake:?}"));
        println!("{mistake:?}: walk {seed}, {what}");
    }
}
