//! A lasting failure of one node, for the checks that background work continues without it.

use std::rc::Rc;
use std::time::Duration;

use basalt_engine::seam::Clock;
use basalt_engine::sim::SimRuntime;

use super::clients::Shared;
use super::node::Machine;
use super::processes;

/// Nodes notice within this time that a link has failed or recovered.
pub const DETECTION: Duration = Duration::from_secs(10);
const START_MAX: Duration = Duration::from_secs(60);
/// How often [`await_work`] checks within its limit.
const CHECKS: u32 = 60;

/// What has happened to the node. All other nodes still reach each other.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Failure {
    Killed,
    /// One direction of all its links is blocked.
    Isolated {
        is_outbound: bool,
    },
    /// One direction of some links is blocked, so another node still reaches all drives.
    Partial,
}

/// Kills `node`, or blocks one direction of its links, until [`recover`].
pub fn fail(machine: &Machine, shared: &Rc<Shared>, world: &SimRuntime, node: usize) -> Failure {
    let (below, nodes) = (|limit| world.draw(|prng| prng.index(limit)), machine.nodes());
    let mut blocked = Vec::from_iter((1..nodes).map(|offset| (node + offset) % nodes));
    match below(4) {
        0 => {
            tracing::debug!(now = ?world.now(), node, "killing a node");
            processes::kill(machine, shared, node, below(2) == 0);
            return Failure::Killed;
        }
        // The hardest case: the node that would take over the work stays connected, so it still
        // sees the failed owner's drives as online.
        1 => _ = blocked.remove(0),
        _ => (0..below(blocked.len())).for_each(|_| _ = blocked.remove(below(blocked.len()))),
    }
    let is_outbound = below(2) == 0;
    for &other in &blocked {
        let direction = if is_outbound { (node, other) } else { (other, node) };
        tracing::debug!(now = ?world.now(), node, ?direction, "blocking a link");
        machine.wires.fleet.network.block(direction, true);
    }
    if blocked.len() == nodes - 1 { Failure::Isolated { is_outbound } } else { Failure::Partial }
}

/// Opens all links, starts the nodes that do not run, and waits until all serve.
pub async fn recover(machine: &Machine, shared: &Rc<Shared>, world: &SimRuntime) {
    machine.wires.fleet.network.calm();
    (0..machine.nodes()).for_each(|node| processes::launch_if_down(machine, shared, world, node));
    processes::all_serve(shared, world, START_MAX).await;
}

/// Waits until `is_done`. Panics if that takes longer than `limit`.
pub async fn await_work(
    world: &SimRuntime,
    work: &str,
    limit: Duration,
    mut is_done: impl AsyncFnMut() -> bool,
) {
    let deadline = world.now().plus(limit);
    while !is_done().await {
        assert!(world.now() < deadline, "{work} is not finished after {limit:?}");
        world.sleep(limit / CHECKS).await;
    }
}
