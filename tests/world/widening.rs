//! Ordinary runs with frequent outages, in which a worker returns the objects that were written meanwhile to
//! full width.

use std::rc::Rc;
use std::time::Duration;

use basalt_engine::level::FeatureLevel;
use basalt_engine::seam::Clock;
use basalt_engine::sim::SimRuntime;
use basalt_jobs::Jobs;
use basalt_net::quorum::Quorums;

use super::clients::Shared;
use super::convergence::{ask, come_to_rest};
use super::nemesis::Fault;
use super::node::{Machine, SimStore};
use super::{Options, Ran};

const INTERVAL: Duration = Duration::from_secs(3);
/// A drive counts as slow for some time after its faults.
const FULL_WIDTH_WITHIN: Duration = Duration::from_secs(90);

pub fn run(seed: u64) -> Ran {
    let shape = |options: &mut Options| {
        (options.drives, options.parity) = [(4, 1), (5, 2), (6, 2), (8, 3)][seed as usize / 2 % 4];
        run_often(options);
        options.purge_pause.get_or_insert(Duration::from_secs(2));
        (options.strikes, options.strike_interval) = (6, Duration::from_secs(4));
        (options.workload.operations, options.workload.pause) = (30, Duration::from_secs(1));
        options.workload.bytes_max = options.workload.bytes_max.clamp(70_000, 700_000);
        options.workload.weights.multipart += 2;
    };
    match seed.is_multiple_of(2) {
        true => super::run_with(seed, None, Quorums::of, shape),
        false => super::run_cluster_with(seed, None, Quorums::of, shape),
    }
}

/// Makes drives fail often, and the workers widen what was written meanwhile.
pub(super) fn run_often(options: &mut Options) {
    (options.widening_interval, options.first_level) = (Some(INTERVAL), FeatureLevel::NEWEST);
    options.faults.extend([Fault::Unplug; 4]);
}

/// Checks that the workers leave nothing for another pass, if they run.
pub(super) async fn await_full_width(runtime: &SimRuntime, shared: &Rc<Shared>, machine: &Machine) {
    if machine.widening_interval.is_none() {
        return;
    }
    // Delayed messages make drives count as slow, and the workers wait for slow drives.
    let set_delays = |ppm| {
        machine.wires.wire.borrow_mut().slow_ppm = ppm;
        machine.wires.fleet.network.streams.weather.borrow_mut().slow_ppm = ppm;
    };
    let slow_ppm = machine.wires.wire.borrow().slow_ppm;
    set_delays(0);
    runtime.sleep(FULL_WIDTH_WITHIN).await;
    ask(runtime, shared, async |store: SimStore| {
        for set in store.sets().indexes() {
            let step =
                store.for_records().rebalancer().widen_some(set, None).await.expect("all is well");
            let is_wide = step.versions == 0 && step.ends_pass();
            assert!(is_wide, "versions of {set:?} still had fewer data shards: {step:?}");
        }
    })
    .await;
    set_delays(slow_ppm);
    come_to_rest(runtime, shared, machine).await;
}
