//! An operator decommissions a pool during an ordinary run, with its clients and faults. Afterwards all
//! nodes lose power and start without the pool, so the rest of the run proves that nothing needs it.

use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::seam::{Clock, Spawn};
use basalt_engine::sim::{Prng, SimRuntime};
use basalt_engine::units::SetIndex;
use basalt_jobs::{Jobs, PoolError};
use basalt_net::quorum::Quorums;
use futures_channel::oneshot;

use super::clients::{Answer, Client, Shared};
use super::convergence::come_to_rest;
use super::node::{Growth, Machine, SimStore};
use super::overflow::FullSets;
use super::{LINKS_STAND, Options, REST_MAX, Ran, processes};

#[derive(Clone, Debug)]
pub struct Scenario {
    sets: Range<u16>,
    starts_after: Duration,
    /// Whether the operator cancels the first attempt, lets keys move back to the pool for a while,
    /// and then starts again.
    cancels: bool,
}

impl Scenario {
    /// Starts the decommission at any time in the first minute.
    pub(super) fn delay(&mut self, prng: &mut Prng) {
        self.starts_after = prng.duration(Duration::ZERO..Duration::from_secs(60));
    }
}

/// Runs one seed. The pool may be the first, the last, or one that is still being filled.
pub fn run(seed: u64) -> Ran {
    let shape = |options: &mut Options| shape(seed, options);
    match seed.is_multiple_of(3) {
        true => super::run_with(seed, None, Quorums::of, shape),
        false => super::run_cluster_with(seed, None, Quorums::of, shape),
    }
}

pub fn shape(seed: u64, options: &mut Options) {
    let mut prng = Prng::new(seed ^ 0xdec0_0000);
    let (drives, parity) = [(2, 1), (3, 1), (4, 2), (4, 1), (5, 2)][prng.index(5)];
    (options.drives, options.parity, options.sets) = (drives, parity, 2 + prng.index(3));
    options.growth = Growth { sets: prng.index(2), after: Duration::ZERO };
    options.purge_pause.get_or_insert(Duration::from_secs(2));
    options.workload.operations = 30;
    options.workload.bytes_max = options.workload.bytes_max.min(700_000);
    options.workload.pause = Duration::from_millis([400, 1_000, 2_000][prng.index(3)]);
    options.strike_interval = Duration::from_secs(1 + prng.below(4));
    let count = 1 + prng.index(options.sets - 1);
    let first = prng.index(options.sets - count + 1) as u16;
    options.decommission = Some(Scenario {
        sets: first..first + count as u16,
        starts_after: prng.duration(Duration::ZERO..Duration::from_secs(8)),
        cancels: prng.below(4) == 0,
    });
    if prng.coin() {
        super::widening::run_often(options);
    }
}

pub(super) struct Operator {
    sets: Range<u16>,
    started: oneshot::Receiver<()>,
}

impl Operator {
    pub(super) fn start(
        scenario: Scenario,
        full: Option<Rc<FullSets>>,
        mut client: Client,
    ) -> Self {
        let (sender, started) = oneshot::channel();
        let Range { start: first, end } = scenario.sets;
        let start = move |store: SimStore| async move {
            store.rebalancer().start_decommission(first..end).await
        };
        let cancel = move |store: SimStore| async move {
            store.rebalancer().cancel_decommission(SetIndex(first)).await?;
            store.rebalancer().resume().await
        };
        client.runtime.clone().spawn(async move {
            command(&mut client, scenario.starts_after, full.is_some(), start).await;
            if scenario.cancels {
                command(&mut client, scenario.starts_after, full.is_some(), cancel).await;
                command(&mut client, scenario.starts_after, full.is_some(), start).await;
            }
            sender.send(()).expect("the run waits for this");
        });
        Self { sets: first..end, started }
    }

    /// Waits until the decommission completes, then restarts all nodes without the pool. Call it
    /// once all faults are cleared. Returns the new configuration.
    pub(super) async fn finish(
        self,
        runtime: &SimRuntime,
        shared: &Rc<Shared>,
        machine: Machine,
    ) -> Machine {
        come_to_rest(runtime, shared, &machine).await;
        self.started.await.expect("the operator finishes");
        come_to_rest(runtime, shared, &machine).await;
        restart_without(self.sets, runtime, shared, machine).await
    }
}

/// Cuts the power of all nodes, and starts them without `sets`. Returns the new configuration.
pub(super) async fn restart_without(
    sets: Range<u16>,
    runtime: &SimRuntime,
    shared: &Rc<Shared>,
    machine: Machine,
) -> Machine {
    let mut places = Vec::clone(&machine.places);
    sets.for_each(|set| places[usize::from(set)].clear());
    (0..machine.nodes()).for_each(|node| processes::kill(&machine, shared, node, true));
    let machine = Machine { places: Rc::new(places), ..machine };
    (0..machine.nodes()).for_each(|node| processes::launch(&machine, shared, runtime, node));
    processes::all_serve(shared, runtime, REST_MAX).await;
    runtime.sleep(LINKS_STAND).await;
    machine
}

/// Sends a command after `delay`, and retries it while faults prevent an answer.
pub(super) async fn command<F: Future<Output = Result<(), PoolError>> + 'static>(
    client: &mut Client,
    delay: Duration,
    may_lack_space: bool,
    give: impl Fn(SimStore) -> F + Clone + 'static,
) {
    client.runtime.sleep(delay).await;
    loop {
        let give = give.clone();
        match client.ask(move |store| async move { Ok(give(store).await) }).await.1 {
            Answer::Done(Ok(Ok(()) | Err(PoolError::AlreadyRemoved | PoolError::TooLate))) => {
                return;
            }
            Answer::Done(Ok(Err(PoolError::Store(_))) | Err(_)) | Answer::Lost => {
                client.runtime.sleep(Duration::from_secs(1)).await
            }
            Answer::Done(Ok(Err(PoolError::NoSpace { .. }))) if may_lack_space => {
                client.runtime.sleep(Duration::from_secs(1)).await
            }
            Answer::Done(Ok(Err(refusal))) => panic!("the command is refused: {refusal}"),
        }
    }
}
