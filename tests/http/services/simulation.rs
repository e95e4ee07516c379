//! Simulates two or three deployments that replicate to each other. One seed determines the run.
//!
//! A run has several rounds. In each, clients and an operator use the S3 and admin APIs while
//! faults are injected. Days may pass between rounds. After some rounds and after the last, the
//! faults end, and the contents of all deployments are checked against the clients' history.

mod canaries;
mod checks;
mod clients;
mod faults;
mod history;
mod network;
mod operator;
mod options;
mod rounds;
mod snapshot;
mod webhook;
mod world;

use basalt_engine::sim::{check_seeds, check_seeds_on_all_cores, scaled};

use options::Options;
use rounds::run;

#[test]
fn deployments_converge() {
    trace();
    let test = |seed| {
        let report = run(seed, Options::draw(seed), None);
        assert!(report.violations.is_empty(), "{report}");
        (report.acknowledged, report.virtual_time.as_secs())
    };
    let (mut seeds, mut acknowledged, mut seconds) = (0, 0, 0);
    check_seeds_on_all_cores(
        "-p basalt-http-tests --test services deployments_converge",
        scaled(32),
        test,
        |run| {
            seeds += 1;
            acknowledged += run.0;
            seconds += run.1;
        },
    );
    println!("{seeds} seeds, {acknowledged} acknowledged operations, {seconds} virtual seconds");
    assert!(acknowledged > 0, "the clients achieved nothing");
}

#[test]
#[ignore = "slow"]
fn one_seed_replays_one_run() {
    check_seeds(
        "-p basalt-http-tests --test services one_seed_replays_one_run",
        scaled(6),
        |seed| {
            let [first, second] = [(); 2].map(|()| run(seed, Options::draw(seed), None));
            assert_eq!(first.fingerprint, second.fingerprint, "{first}");
        },
    );
}

/// With `BASALT_TRACE=1`, prints the servers' logs, the faults and all requests.
fn trace() {
    if std::env::var("BASALT_TRACE").is_ok() {
        tracing_subscriber::fmt().with_max_level(tracing::Level::DEBUG).without_time().init();
    }
}
