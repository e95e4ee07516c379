//! An operator adds a pool by a rolling restart, decommissions one, and drops it by another rolling restart.
//! Nodes use the production handshake, so those with different command lines must find a common view.
//!
//! Ordinary clients run throughout, and their histories are checked. Without faults, [`steady`] clients
//! run too, and none of their requests may fail. With faults, the operator also waits for no node, and
//! puts one back on its old command line while the pool is formatted or afterwards.

mod steady;

use std::cell::Cell;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::level::FeatureLevel;
use basalt_engine::seam::{Clock, Spawn};
use basalt_engine::sim::{Prng, SimRuntime};
use basalt_engine::units::SetIndex;
use basalt_jobs::Jobs;
use basalt_net::quorum::Quorums;
use basalt_sets::placement::assignment::Assignment;

use super::clients::Shared;
use super::convergence::{come_to_rest, judge_buckets};
use super::mailbox::Wire;
use super::nemesis::{Fault, Nemesis};
use super::node::{Growth, Machine};
use super::node_failure::await_work;
use super::scripted::{BUCKET, run_on};
use super::{LINKS_STAND, Options, REST_MAX, Ran, client, decommission, processes, reshape};
use steady::SteadyClients;

const POOL_NODES: usize = 4;
/// Without faults, a restarted node serves within this time, which is less than any grace period.
const START_MAX: Duration = Duration::from_secs(5);
/// Every fault has ended after this time.
const FAULTS_END: Duration = Duration::from_secs(35);
/// Long enough for nodes to format a pool or start serving, if they were going to.
const LONG: Duration = Duration::from_secs(15);
const FAULTS: [Fault; 10] = [
    Fault::KillOne,
    Fault::PowerCutOne,
    Fault::PowerCut,
    Fault::Pause,
    Fault::Partition,
    Fault::Isolate,
    Fault::CutLink,
    Fault::SlowLink,
    Fault::Unplug,
    Fault::Loss,
];

/// Runs one seed in which no request may fail.
pub fn run(seed: u64) -> Ran {
    run_operator(seed, &[], Operator::script)
}

pub fn run_besieged(seed: u64) -> Ran {
    run_operator(seed, &FAULTS, Operator::script)
}

/// Runs one seed in which the added pool is that of a reshape. No request may fail in every second run.
pub fn run_reshape(seed: u64) -> Ran {
    run_operator(
        seed,
        if (seed / 2).is_multiple_of(2) { &[] } else { &FAULTS },
        Operator::reshape_script,
    )
}

/// Runs one seed in which no client makes the nodes read a cluster record after the decommission.
pub fn run_idle(seed: u64) -> Ran {
    run_operator(seed, &[], Operator::idle_script)
}

/// Runs one seed in which a node is down from before the end of a decommission until all others have
/// dropped the pool.
pub fn run_with_absent_node(seed: u64) -> Ran {
    run_operator(seed, &[], Operator::absent_node_script)
}

fn run_operator(seed: u64, faults: &[Fault], script: impl AsyncFnOnce(Operator) + 'static) -> Ran {
    let mut prng = Prng::new(seed ^ 0x7011_0000);
    let mut options = Options::draw_cluster(&mut prng);
    let (old_sets, new_sets) = (1 + prng.index(2), 1 + prng.index(2));
    options.split = (seed % 2 == 1).then_some((SetIndex(old_sets as u16), POOL_NODES));
    options.shape(POOL_NODES << (seed % 2), old_sets + new_sets, 4, 2);
    options.growth = Growth { sets: new_sets, after: Duration::ZERO };
    (options.frames, options.cores, options.faults) = (true, 1 + prng.index(2), faults.to_vec());
    (options.first_level, options.purge_pause) =
        (FeatureLevel::NEWEST, Some(Duration::from_secs(2)));
    options.workload.bytes_max = options.workload.bytes_max.min(70_000);
    options.workload.pause = Duration::from_secs(3);
    if faults.is_empty() {
        (options.wire, options.slow_disks) = (Wire::sound(), false);
    }
    let script = async move |world, machine, shared, options, prng| {
        let grown = Machine { has_several_pools: true, mends: false, ..machine };
        let steady = SteadyClients::default();
        script(Operator { world, grown, shared, options, prng, steady }).await;
    };
    super::run_script(seed, prng, options, None, Quorums::of, script)
}

struct Operator {
    world: SimRuntime,
    /// The configuration with both pools.
    grown: Machine,
    shared: Rc<Shared>,
    options: Options,
    prng: Prng,
    steady: SteadyClients,
}

impl Operator {
    async fn script(mut self) {
        let founded = self.start_first_pool().await;
        super::make_buckets(&self.shared).await;
        if !self.has_faults() {
            self.steady.start(&self.world, &self.shared, &mut self.prng).await;
        }

        let load = self.start_load();
        self.add_pool(&founded).await;
        self.end(load, &self.grown.clone()).await;
        self.check_refusal(&founded).await;

        let shrunk = self.start_decommission(&founded).await;
        self.await_decommission().await;
        self.drop_pool_and_check(&shrunk).await;
    }

    async fn reshape_script(mut self) {
        let founded = self.start_first_pool().await;
        super::make_buckets(&self.shared).await;
        if !self.has_faults() {
            self.steady.start(&self.world, &self.shared, &mut self.prng).await;
        }
        reshape::begin(&self.world, &self.shared, &self.grown).await;
        self.grown.is_reshaping = true;

        let load = self.start_load();
        self.add_pool(&founded).await;
        self.pause(LONG).await;
        self.end(load, &self.grown.clone()).await;
        let plan = reshape::await_end(&self.world, &self.shared, &self.grown).await;

        let mut places = Vec::clone(&self.grown.places);
        plan.removed_sets().for_each(|set| places[usize::from(set)].clear());
        assert!(places[0].is_empty(), "{plan:?}");
        let shrunk = Machine { places: Rc::new(places), is_reshaping: false, ..self.grown.clone() };
        self.drop_pool_and_check(&shrunk).await;
    }

    async fn drop_pool_and_check(&mut self, shrunk: &Machine) {
        let load = self.start_load();
        for node in self.stop_dropped_nodes(shrunk).await {
            self.restart_in_turn(node, shrunk).await;
        }
        self.end(load, shrunk).await;

        self.steady.stop(&self.world).await;
        come_to_rest(&self.world, &self.shared, shrunk).await;
        super::look(&self.shared).await;
        judge_buckets(&self.world, &self.shared).await;
        let reader = self.options.workload.clients;
        client(reader, &self.world, &mut self.prng, &self.shared).read_all().await;
    }

    /// The last node that lists the removed pool gets its first request after all others have dropped it.
    async fn idle_script(mut self) {
        let shrunk = self.grow_and_start_decommission().await;
        self.await_decommission().await;

        let mut staying = self.stop_dropped_nodes(&shrunk).await;
        let last = staying.pop().expect("a pool stays");
        for node in staying {
            self.restart_in_turn(node, &shrunk).await;
        }
        self.await_serving(&shrunk, START_MAX).await;
        self.create_bucket_through(last).await;
    }

    async fn absent_node_script(mut self) {
        let shrunk = self.grow_and_start_decommission().await;
        let stays = |node: &usize| shrunk.positions_of(*node).next().is_some();
        let absent = self.shuffled((0..shrunk.nodes()).filter(stays).collect())[0];
        if !shrunk.places[0].is_empty() {
            // A move to an older pool begins only while all of that pool's drives are online.
            let have_begun = |it: &Assignment| {
                it.counts().iter().zip(&*shrunk.places).all(|(n, set)| *n == 0 || !set.is_empty())
            };
            self.await_assignment("the start of all moves", have_begun).await;
        }
        processes::kill(&self.grown, &self.shared, absent, false);
        self.await_decommission().await;
        for node in self.stop_dropped_nodes(&shrunk).await.into_iter().filter(|it| *it != absent) {
            self.restart(node, &shrunk);
        }
        self.world.sleep(FAULTS_END).await;
        self.restart(absent, &self.grown);
        self.await_serving(&shrunk, FAULTS_END).await;
        self.create_bucket_through(absent).await;
    }

    async fn grow_and_start_decommission(&mut self) -> Machine {
        let founded = self.start_first_pool().await;
        self.add_pool(&founded).await;
        self.await_serving(&self.grown, REST_MAX).await;
        self.await_rebalancing().await;
        self.start_decommission(&founded).await
    }

    async fn create_bucket_through(&self, number: usize) {
        let node = self.shared.nodes.borrow()[number].clone().expect("it serves");
        let store = node.stores[0].clone();
        let create = async move { store.buckets().create(BUCKET).await.map(drop) };
        let created = run_on(&self.world, &node.cores[0], create).await;
        assert_eq!(created, Some(Ok(())), "CreateBucket on node {number}");
    }

    async fn start_first_pool(&self) -> Machine {
        let founded = Machine { has_several_pools: false, ..self.grown.founded() };
        for node in 0..POOL_NODES {
            self.restart(node, &founded);
        }
        self.await_serving(&founded, REST_MAX).await;
        founded
    }

    async fn add_pool(&mut self, founded: &Machine) {
        let (grown, new) = (self.grown.clone(), self.grown.places[founded.places.len()..].to_vec());
        let is_untouched = || new.iter().flatten().all(|place| place.disk().is_none());
        for node in self.shuffled(Vec::from_iter(0..grown.nodes())) {
            // A fault may start a new node early.
            assert!(
                is_untouched() || node >= POOL_NODES,
                "the pool is formatted before node {node} lists it"
            );
            match node < POOL_NODES {
                true => self.restart_in_turn(node, &grown).await,
                false => self.restart(node, &grown),
            }
        }
        if self.has_faults() && self.prng.coin() {
            let deadline = self.world.now().plus(LONG);
            while is_untouched() && self.world.now() < deadline {
                self.world.sleep(Duration::from_millis(5)).await;
            }
            self.pause(Duration::from_secs(1)).await;
            let node = self.prng.index(POOL_NODES);
            self.restart(node, founded);
            self.world.sleep(LONG).await;
            self.restart(node, &grown);
        }
        self.pause(LONG).await;
    }

    /// Once the pool is in use, a node without it must not serve.
    async fn check_refusal(&mut self, founded: &Machine) {
        self.await_rebalancing().await;
        let node = self.prng.index(POOL_NODES);
        self.drain(node).await;
        self.restart(node, founded);
        self.world.sleep(LONG).await;
        assert!(self.shared.nodes.borrow()[node].is_none(), "it serves without the added pool");
        self.restart_in_turn(node, &self.grown.clone()).await;
        self.await_serving(&self.grown, REST_MAX).await;
    }

    async fn await_decommission(&self) {
        let is_complete = |it: &Assignment| it.has_decommissions() && it.decommission().is_none();
        self.await_assignment("the decommission", is_complete).await;
    }

    /// Chooses either pool, and returns the configuration without it.
    async fn start_decommission(&mut self, founded: &Machine) -> Machine {
        let (first, all) = (founded.places.len() as u16, self.grown.places.len() as u16);
        let pool = if self.prng.below(3) == 0 { first..all } else { 0..first };
        let number = self.options.workload.clients;
        let mut operator = client(number, &self.world, &mut self.prng, &self.shared);
        let Range { start, end } = pool;
        let command = move |store: basalt_store::Store| async move {
            store.rebalancer().start_decommission(start..end).await
        };
        decommission::command(&mut operator, Duration::ZERO, false, command).await;
        let mut places = Vec::clone(&self.grown.places);
        pool.for_each(|set| places[usize::from(set)].clear());
        Machine { places: Rc::new(places), ..self.grown.clone() }
    }

    /// Stops the nodes that have no drive in `shrunk`, and returns the others in random order.
    async fn stop_dropped_nodes(&mut self, shrunk: &Machine) -> Vec<usize> {
        let (staying, leaving): (Vec<_>, _) =
            (0..shrunk.nodes()).partition(|node| shrunk.positions_of(*node).next().is_some());
        for node in leaving {
            self.drain(node).await;
            processes::kill(&self.grown, &self.shared, node, false);
        }
        self.shuffled(staying)
    }

    /// Restarts one node of a rolling restart.
    async fn restart_in_turn(&mut self, node: usize, machine: &Machine) {
        self.drain(node).await;
        self.restart(node, machine);
        if !self.has_faults() {
            let serves = async || self.shared.nodes.borrow()[node].is_some();
            await_work(&self.world, "the start of a node", START_MAX, serves).await;
        }
        self.pause(LINKS_STAND).await;
    }

    /// Takes a node out of the load balancer, and waits for the requests that must not fail.
    async fn drain(&self, node: usize) {
        self.shared.nodes.borrow_mut()[node] = None;
        self.steady.await_idle(&self.world, node).await;
    }

    fn restart(&self, node: usize, machine: &Machine) {
        machine.wires.fleet.command_lines.borrow_mut().insert(node, machine.clone());
        processes::kill(&self.grown, &self.shared, node, false);
        processes::launch(machine, &self.shared, &self.world, node);
    }

    /// Starts the ordinary clients and the faults. They run until the returned flag is cleared.
    fn start_load(&mut self) -> Rc<Cell<bool>> {
        let goes_on = Rc::new(Cell::new(true));
        for number in 0..self.options.workload.clients {
            let mut client = client(number, &self.world, &mut self.prng, &self.shared);
            let goes_on = goes_on.clone();
            self.world.spawn(async move {
                while goes_on.get() {
                    client.operate().await;
                    client.pause().await;
                }
            });
        }
        if self.has_faults() {
            let mut nemesis = Nemesis {
                runtime: self.world.clone(),
                prng: self.prng.fork(),
                victims: vec![0; self.grown.places.len()],
                machine: self.grown.clone(),
                shared: self.shared.clone(),
                faults: Vec::new(),
                interval: Duration::ZERO,
                misreads: Rc::default(),
            };
            let (goes_on, faults) = (goes_on.clone(), self.options.faults.clone());
            self.world.spawn(async move {
                while goes_on.get() {
                    nemesis.shared.strikes.update(|count| count + 1);
                    let fault = faults[nemesis.prng.index(faults.len())];
                    nemesis.strike(fault).await;
                    let pause = nemesis.prng.duration(Duration::ZERO..Duration::from_secs(8));
                    nemesis.runtime.sleep(pause).await;
                }
            });
        }
        goes_on
    }

    /// Ends the load, and waits until just the nodes of `machine` serve.
    async fn end(&self, load: Rc<Cell<bool>>, machine: &Machine) {
        load.set(false);
        let has_ended = async || Rc::strong_count(&load) == 1;
        await_work(&self.world, "the last request", REST_MAX, has_ended).await;
        if self.has_faults() {
            self.world.sleep(FAULTS_END).await;
        }
        for node in (0..machine.nodes()).filter(|node| machine.positions_of(*node).next().is_none())
        {
            processes::kill(&self.grown, &self.shared, node, false);
        }
        self.await_serving(machine, REST_MAX).await;
    }

    async fn await_serving(&self, machine: &Machine, limit: Duration) {
        let serves = |node: usize| {
            self.shared.nodes.borrow()[node].is_some()
                || machine.positions_of(node).next().is_none()
        };
        let all_serve = async || (0..machine.nodes()).all(serves);
        await_work(&self.world, "the start of all nodes", limit, all_serve).await;
        self.world.sleep(LINKS_STAND).await;
    }

    async fn await_rebalancing(&self) {
        let sets = self.grown.places.len();
        self.await_assignment("rebalancing", move |it| it.sets() == sets && !it.has_moves_left())
            .await;
    }

    async fn await_assignment(&self, work: &str, holds: impl Fn(&Assignment) -> bool) {
        let is_done = async || {
            let node = self.shared.serving()[0].clone();
            let store = node.stores[0].clone();
            let read = async move { store.registers().current_assignment().await };
            matches!(run_on(&self.world, &node.cores[0], read).await, Some(Ok(it)) if holds(&it))
        };
        await_work(&self.world, work, REST_MAX, is_done).await;
    }

    fn has_faults(&self) -> bool {
        !self.options.faults.is_empty()
    }

    async fn pause(&mut self, most: Duration) {
        let pause = self.prng.duration(Duration::ZERO..most);
        self.world.sleep(pause).await;
    }

    fn shuffled(&mut self, mut nodes: Vec<usize>) -> Vec<usize> {
        (1..nodes.len()).rev().for_each(|at| nodes.swap(at, self.prng.index(at + 1)));
        nodes
    }
}
