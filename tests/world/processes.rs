//! The processes of a simulated cluster: which of them run, what each shows to the others, and how they
//! are started, paused and killed.

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use basalt_cluster::format::initialize::BootstrapState;
use basalt_cluster::pool_change::PoolChange;
use basalt_engine::seam::{Clock, Spawn};
use basalt_engine::sim::{SimDisk, SimRuntime};
use basalt_engine::units::{DeploymentId, DriveIndex, SetIndex};
use basalt_net::node::NodeIndex;
use basalt_net::reachability::Reachability;
use basalt_net::view::Views;
use futures_util::future::join_all;

use super::clients::Shared;
use super::mailbox::Hosts;
use super::network::Network;
use super::node::{Machine, Node, SimStore};

/// The delay before a process whose start was refused is restarted.
const RESTART: Duration = Duration::from_secs(1);

/// The placement of drives on nodes: round-robin over the drives of all sets.
#[derive(Clone, Copy, Debug)]
pub struct Spread {
    pub nodes: usize,
    pub drives: usize,
    /// The first set and the first node of a pool that has nodes of its own.
    pub split: Option<(SetIndex, usize)>,
    /// Whether a node has consecutive positions of each set instead.
    pub is_node_by_node: bool,
}

impl Spread {
    pub fn round_robin(nodes: usize, drives: usize) -> Self {
        Self { nodes, drives, split: None, is_node_by_node: false }
    }

    pub fn node(self, set: SetIndex, position: DriveIndex) -> usize {
        let nodes = match self.split {
            None => 0..self.nodes,
            Some((first_set, first_node)) if set < first_set => 0..first_node,
            Some((_, first_node)) => first_node..self.nodes,
        };
        let offset = match self.is_node_by_node {
            true => usize::from(position.0) * nodes.len() / self.drives,
            false => usize::from(position.0),
        };
        nodes.start + (usize::from(set.0) * self.drives + offset) % nodes.len()
    }

    /// The nodes of a set, by position.
    pub fn of_set(self, set: SetIndex) -> Vec<NodeIndex> {
        let positions = (0..self.drives).map(|position| DriveIndex(position as u8));
        positions.map(|position| NodeIndex(self.node(set, position) as u16)).collect()
    }
}

pub struct Fleet {
    pub spread: Spread,
    pub network: Rc<Network>,
    processes: Vec<RefCell<Option<Rc<Process>>>>,
    /// The command lines of the nodes that have one of their own. They apply at the next start.
    pub command_lines: RefCell<BTreeMap<usize, Machine>>,
}

/// One run of a node's process, from its start to its death.
pub struct Process {
    pub group: SimRuntime,
    /// The machine as this process's command line describes it.
    pub machine: Machine,
    /// The views of the deployment with fewer pools that the process accepts from peers while it
    /// starts.
    pub starting_views: Views,
    /// The state of adding or removing pools. Set when the process opens its drives.
    pub pools: OnceCell<Arc<PoolChange>>,
    /// The bootstrap state, which decides what peers may do to its drives during a first start.
    pub ground: RefCell<BootstrapState>,
    /// Its drives, once it has opened them.
    pub hosts: OnceCell<Hosts>,
    /// The task group that serves connections until the nodes agree on how to start.
    pub forming: RefCell<Option<SimRuntime>>,
    /// The deployment and the cores, once the process is serving.
    pub serving: OnceCell<(DeploymentId, Vec<SimRuntime>)>,
    /// What the serving cores know of the other nodes.
    pub reach: Reachability,
    /// The store of each serving core.
    pub stores: OnceCell<Vec<SimStore>>,
    /// The connections of the first serving core, if nodes use those of production.
    pub peers: OnceCell<crate::peering::SimPeers>,
}

impl Fleet {
    pub fn new(world: SimRuntime, spread: Spread) -> Rc<Self> {
        let network = Network::new(world, spread.nodes);
        let processes = (0..spread.nodes).map(|_| RefCell::new(None)).collect();
        Rc::new(Self { spread, network, processes, command_lines: RefCell::default() })
    }

    pub fn process(&self, node: usize) -> Option<Rc<Process>> {
        self.processes[node].borrow().clone()
    }

    pub fn hosts(&self, node: usize) -> Option<Hosts> {
        self.process(node)?.hosts.get().cloned()
    }

    /// Ends the run by breaking the reference cycle between the fleet and its processes.
    pub fn dismiss(&self) {
        self.processes.iter().for_each(|process| drop(process.take()));
        self.command_lines.take();
    }

    pub fn is_paused(&self, node: usize) -> bool {
        self.process(node).is_some_and(|process| process.group.is_paused())
    }
}

/// Starts a node's process, and restarts it if its start is refused. Once it serves, clients can
/// use it.
pub fn launch(machine: &Machine, shared: &Rc<Shared>, world: &SimRuntime, node: usize) {
    let fleet = &machine.wires.fleet;
    let own = fleet.command_lines.borrow().get(&node).cloned();
    let machine = own.as_ref().unwrap_or(machine);
    // A task group models a process: stopping the group kills all of its tasks.
    let process = Rc::new(Process {
        group: world.subgroup(),
        machine: machine.clone(),
        starting_views: Views::of(&machine.topology_hash()),
        pools: OnceCell::new(),
        ground: RefCell::default(),
        hosts: OnceCell::new(),
        forming: RefCell::default(),
        serving: OnceCell::new(),
        reach: Reachability::new(machine.nodes()),
        stores: OnceCell::new(),
        peers: OnceCell::new(),
    });
    let before = fleet.processes[node].replace(Some(process.clone()));
    assert!(before.is_none(), "node {node} runs already");
    fleet.network.begins(node);
    shared.observer.spread.set(Some(fleet.spread));
    let (machine, shared, world) = (machine.clone(), shared.clone(), world.clone());
    process.group.clone().spawn(async move {
        match Node::start(&machine, node, process).await {
            Ok(started) => drop(shared.nodes.borrow_mut()[node].replace(Rc::new(started))),
            Err(refusal) => {
                tracing::info!(node, %refusal, "the start is refused");
                let (again, outer) = (shared.clone(), world.clone());
                // Scheduled outside the process, because the kill would stop this task.
                world.schedule(Duration::ZERO, move || {
                    kill(&machine, &again, node, false);
                    let next = outer.clone();
                    outer.schedule(RESTART, move || launch_if_down(&machine, &again, &next, node));
                });
            }
        }
    });
}

pub fn launch_if_down(machine: &Machine, shared: &Rc<Shared>, world: &SimRuntime, node: usize) {
    if machine.wires.fleet.process(node).is_none() {
        launch(machine, shared, world, node);
    }
}

/// Kills the process at once. With `power`, its machine also loses power.
pub fn kill(machine: &Machine, shared: &Rc<Shared>, node: usize, power: bool) {
    let fleet = &machine.wires.fleet;
    shared.nodes.borrow_mut()[node] = None;
    if let Some(process) = fleet.processes[node].take() {
        // This comes first, so that a machine without power sends nothing while its tasks are
        // dropped.
        fleet.network.ends(node, power);
        process.group.stop();
    }
    for place in machine.places_of(node) {
        if power {
            place.power_cut();
        }
        // Disks that were stalled respond again for the next process.
        place.disk().iter().for_each(SimDisk::release);
    }
}

/// Ends the process as SIGTERM does: once the shards that its drives are writing are sealed.
pub async fn stop(machine: &Machine, shared: &Rc<Shared>, node: usize) {
    let hosts = machine.wires.fleet.hosts(node).expect("the node runs");
    let drives = hosts.values().filter_map(|(_, host)| host.drive());
    join_all(drives.map(|drive| drive.drain_staging())).await;
    kill(machine, shared, node, false);
}

/// Suspends the process for `pause`, as SIGSTOP does.
pub fn pause(machine: &Machine, world: &SimRuntime, node: usize, pause: Duration) {
    let fleet = machine.wires.fleet.clone();
    let Some(process) = fleet.process(node).filter(|process| !process.group.is_paused()) else {
        return;
    };
    process.group.pause();
    fleet.network.pauses(node, true);
    world.schedule(pause, move || resume(&fleet, node, &process));
}

fn resume(fleet: &Rc<Fleet>, node: usize, process: &Rc<Process>) {
    let is_same = fleet.process(node).is_some_and(|now| Rc::ptr_eq(&now, process));
    if is_same && process.group.is_paused() {
        process.group.resume();
        fleet.network.pauses(node, false);
    }
}

/// Resumes all paused processes.
pub fn resume_all(fleet: &Rc<Fleet>) {
    for node in 0..fleet.spread.nodes {
        if let Some(process) = fleet.process(node) {
            resume(fleet, node, &process);
        }
    }
}

/// Waits until all nodes serve.
pub async fn all_serve(shared: &Rc<Shared>, world: &SimRuntime, within: Duration) {
    let deadline = world.now().plus(within);
    while shared.nodes.borrow().iter().any(Option::is_none) {
        assert!(world.now() < deadline, "a node does not start within {within:?}");
        world.sleep(Duration::from_millis(20)).await;
    }
}
