//! Nodes start before some drives are mounted: they find an empty directory, and later the intact
//! drive. These runs destroy no data, so every acknowledged write must survive, however many drives
//! are late and for however long.

use std::time::Duration;

use basalt_net::quorum::Quorums;

use super::nemesis::Fault;
use super::{Options, Ran, run_cluster_with, run_with};

/// Runs one seed. Panics if an invariant is violated.
pub fn run(seed: u64) -> Ran {
    run_adjusted(seed, |_| {})
}

/// As [`run`], with operators who wrongly declare every empty directory a replacement drive.
pub fn run_hasty(seed: u64) -> Ran {
    run_adjusted(seed, |options| options.hasty_operators = true)
}

fn run_adjusted(seed: u64, adjust: impl Fn(&mut Options)) -> Ran {
    let shape = |options: &mut Options| {
        let shapes = [(2, 1), (3, 1), (4, 2), (4, 1), (5, 2), (6, 3), (8, 3), (16, 4)];
        (options.drives, options.parity) = shapes[seed as usize % shapes.len()];
        options.sets = 1;
        options.workload.operations = 30;
        options.workload.pause = Duration::from_millis([200, 1_000, 4_000][seed as usize % 3]);
        options.faults = vec![Fault::LateMounts, Fault::Kill];
        options.strikes = 4;
        options.strike_interval = Duration::from_secs(2);
        options.shaky_start = false;
        adjust(options);
    };
    match seed.is_multiple_of(3) {
        true => run_cluster_with(seed, None, Quorums::of, shape),
        false => run_with(seed, None, Quorums::of, shape),
    }
}
