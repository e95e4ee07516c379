//! Startup of a simulated node, as described in docs/internals/cluster.md. The node examines its
//! drives, asks its peers about theirs, and then waits, formats the deployment or proceeds.
//! `basalt_cluster::format` makes the decision, and `basalt_cluster::format::initialize` validates
//! the coordinator's commands.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use basalt_cluster::format::command_line::{Planner, Reports};
use basalt_cluster::format::initialize::{BootstrapRejection, BootstrapRound};
use basalt_cluster::format::{Decision, LayoutMismatch, LocationContents, Plan};
use basalt_cluster::supervisor::{DriveLocation, DriveSupervisor};
use basalt_engine::request::SetMap;
use basalt_engine::seam::{Clock, Random, Spawn};
use basalt_engine::superblock::SetCount;
use basalt_engine::units::{DeploymentId, DriveIndex, SetIndex};
use basalt_net::node::NodeIndex;
use basalt_net::reachability::Reachability;
use basalt_net::wire::handshake::ChannelKind;
use basalt_net::wire::message::{Call, CallAnswer, PositionReport};
use futures_channel::oneshot;
use futures_util::future::{Either, join_all, select};

use super::drive_location::SimDriveLocation;
use super::mailbox::SimHost;
use super::network::Delays;
use super::node::Machine;
use super::peering::{self, SimPeers};
use super::processes::Process;

/// A node asks again after this.
const ASK_INTERVAL: Duration = Duration::from_millis(500);
/// A node that does not answer within this has not answered.
const ANSWER_MAX: Duration = Duration::from_secs(5);

/// A node that starts.
struct Starting {
    machine: Machine,
    here: usize,
    process: Rc<Process>,
    /// Where nodes talk by the product's own connections.
    peers: Option<SimPeers>,
}

/// The plan by which a node opens its drives. Returns once the nodes agree on it.
pub async fn agree(
    machine: &Machine,
    here: usize,
    process: &Rc<Process>,
) -> Result<Plan, LayoutMismatch> {
    // Connections that are made until then end with it.
    let forming = process.group.subgroup();
    forming.set_wall(machine.skews[here]);
    process.forming.replace(Some(forming.clone()));
    let peers = machine.frames.then(|| {
        let peers =
            peering::peers(machine, here, &forming, &Reachability::new(machine.nodes()), None);
        peers.connect_all(&[ChannelKind::Steps]);
        peers
    });
    let starting = Starting { machine: machine.clone(), here, process: process.clone(), peers };
    let agreed = starting.plan().await;
    process.forming.take();
    forming.stop();
    agreed
}

impl Starting {
    async fn plan(&self) -> Result<Plan, LayoutMismatch> {
        let group = &self.process.group;
        let mut planner = Planner::default();
        loop {
            let ticket = group.random_u128();
            match self.decide(ticket, &mut planner).await? {
                Decision::Start(plan) => {
                    if self.process.ground.borrow_mut().close().is_ok() {
                        return Ok(plan);
                    }
                }
                Decision::Form(plan) => match self.form(ticket, plan).await {
                    // Now to see what has become of it.
                    Ok(()) => continue,
                    Err(trouble) => tracing::info!(trouble, "not formed yet"),
                },
                Decision::Wait(waiting) => tracing::info!(node = self.here, "waits: {waiting}"),
            }
            group.sleep(ASK_INTERVAL).await;
        }
    }

    async fn decide(
        &self,
        ticket: BootstrapRound,
        planner: &mut Planner,
    ) -> Result<Decision, LayoutMismatch> {
        let nodes = (0..self.machine.nodes()).map(|node| NodeIndex(node as u16));
        let told = self.order_all(nodes, &Call::Identify { ticket }).await;
        let (machine, seats) = (&self.machine, self.machine.wires.fleet.seats);
        let unreached = |drives: &Vec<_>| vec![LocationContents::Unreached; drives.len()];
        let mut found: Vec<Vec<LocationContents>> = machine.places.iter().map(unreached).collect();
        for answer in told {
            let Some(CallAnswer::Seats(told)) = answer else { continue };
            for PositionReport { set, position, state } in told {
                let seen = match &machine.wires.tamper {
                    Some(tamper) => tamper.found(state.into()),
                    None => state.into(),
                };
                found[usize::from(set.0)][usize::from(position.0)] = seen;
            }
        }
        let sets = (0..machine.places.len()).map(|set| SetIndex(set as u16));
        let sets = sets.filter(|set| !machine.places[usize::from(set.0)].is_empty());
        let nodes: Vec<_> = sets.map(|set| seats.of_set(set)).collect();
        let this = NodeIndex(self.here as u16);
        found.retain(|set| !set.is_empty());
        // Simulated drives stay on their nodes.
        let reports =
            Reports { found: &found, nodes: &nodes, pool_sets: &[found.len()], served: None };
        planner
            .decide(&reports, this, self.process.group.now(), || self.process.group.random_u128())
    }

    /// Forms the sets that the plan wants formed.
    async fn form(&self, ticket: BootstrapRound, mut plan: Plan) -> Result<(), String> {
        // Without these workers, the machine models an upgrade that does not end.
        if self.machine.purge_pause.is_some() && self.machine.syncs_records {
            plan.start_at(self.machine.first_level);
        }
        let (deployment, founded_sets) = (plan.deployment, plan.founded_sets);
        let first = plan.forms.expect("a plan to form sets");
        let maps = plan.maps[usize::from(first.0)..].to_vec();
        let format = Call::Format { ticket, deployment, founded_sets, first, maps };
        let seats = self.machine.wires.fleet.seats;
        let new = (usize::from(first.0)..self.machine.places.len()).map(|set| SetIndex(set as u16));
        let new: BTreeSet<_> = new.flat_map(|set| seats.of_set(set)).collect();
        for order in [format, Call::Mark { ticket, deployment, first }] {
            for answer in self.order_all(new.iter().copied(), &order).await {
                match answer {
                    Some(CallAnswer::Done) => {}
                    other => return Err(format!("{other:?}")),
                }
            }
        }
        Ok(())
    }

    /// Has nodes carry out an order, this one as well.
    async fn order_all(
        &self,
        nodes: impl Iterator<Item = NodeIndex>,
        order: &Call,
    ) -> Vec<Option<CallAnswer>> {
        join_all(nodes.map(|node| self.order(usize::from(node.0), order))).await
    }

    /// `None` where the node does not answer.
    async fn order(&self, node: usize, order: &Call) -> Option<CallAnswer> {
        let this = NodeIndex(self.here as u16);
        if node == self.here {
            return Some(carry_out(&self.machine, node, &self.process, this, order.clone()).await);
        }
        let answering = async {
            match &self.peers {
                Some(peers) => peers.call(NodeIndex(node as u16), order).await,
                None => call_over_model(&self.machine, (self.here, node), order.clone()).await,
            }
        };
        let limit = std::pin::pin!(self.process.group.sleep(ANSWER_MAX));
        match select(std::pin::pin!(answering), limit).await {
            Either::Left((answer, _)) => answer,
            Either::Right(_) => None,
        }
    }
}

/// Calls `node` from `here` over the model of a link.
pub async fn call_over_model(
    machine: &Machine,
    (here, node): (usize, usize),
    order: Call,
) -> Option<CallAnswer> {
    let (sender, receiver) = oneshot::channel();
    let (network, machine) = (&machine.wires.fleet.network, machine.clone());
    let delays = Delays { there: Duration::ZERO, back: Duration::ZERO };
    let called = network.call(
        (here, node),
        delays,
        move |answer| {
            let process = machine.wires.fleet.process(node).expect("a link leads to it");
            process.group.clone().spawn(async move {
                answer(carry_out(&machine, node, &process, NodeIndex(here as u16), order).await);
            });
        },
        move |told| {
            // Nobody may wait any more.
            let _ = sender.send(told);
        },
    );
    called.ok()?;
    receiver.await.ok()
}

/// What a node does when an order comes to its process.
pub async fn carry_out(
    machine: &Machine,
    node: usize,
    process: &Rc<Process>,
    from: NodeIndex,
    order: Call,
) -> CallAnswer {
    let obeyed = match order {
        Call::Identify { ticket } => tell(machine, node, process, (from, ticket)).await,
        Call::Format { ticket, deployment, founded_sets: founded, first, maps } => {
            let formed = first.0 + maps.len() as u16;
            let sets = SetCount::new(founded, formed);
            format(machine, node, process, ticket, (deployment, sets), (first, maps)).await
        }
        Call::Mark { ticket, deployment, first } => {
            mark(machine, node, process, ticket, (deployment, first)).await
        }
        Call::Rebuild(job) => Ok(super::rebuilds::run(machine, node, process, job).await),
        Call::Describe
        | Call::Positions
        | Call::Report { .. }
        | Call::End { .. }
        | Call::Tell { .. }
        | Call::Freeze { .. } => {
            panic!("only operators ask that")
        }
        Call::Minio(_) => panic!("simulated nodes share MinIO's files in memory"),
    };
    obeyed.unwrap_or_else(|declined| CallAnswer::Refused(declined.to_string()))
}

async fn tell(
    machine: &Machine,
    node: usize,
    process: &Rc<Process>,
    (asker, ticket): (NodeIndex, BootstrapRound),
) -> Result<CallAnswer, BootstrapRejection> {
    process.ground.borrow_mut().question(asker, ticket)?;
    let seats = machine.seats_of(node).zip(look(machine, node, process).await);
    let told = seats.map(|((set, position), found)| {
        let state = found.into();
        PositionReport { set, position, state }
    });
    Ok(CallAnswer::Seats(told.collect()))
}

async fn format(
    machine: &Machine,
    node: usize,
    process: &Rc<Process>,
    ticket: BootstrapRound,
    of: (DeploymentId, SetCount),
    (first, maps): (SetIndex, Vec<SetMap>),
) -> Result<CallAnswer, BootstrapRejection> {
    let seats = machine.seats_of(node).zip(look(machine, node, process).await);
    let (seats, found): (Vec<_>, Vec<_>) = seats.filter(|((set, _), _)| *set >= first).unzip();
    process.ground.borrow_mut().format(ticket, &found)?;
    let mut all = true;
    for (set, position) in seats {
        let host = host(machine, of, process, set, position);
        let map = &maps[usize::from(set.0 - first.0)];
        let member = map.drives[usize::from(position.0)];
        all &= host.found(member.drive, map.clone()).await.is_ok();
    }
    process.ground.borrow_mut().formatted(ticket, all);
    if all { Ok(CallAnswer::Done) } else { Err(BootstrapRejection::NotBlank) }
}

async fn mark(
    machine: &Machine,
    node: usize,
    process: &Rc<Process>,
    ticket: BootstrapRound,
    (deployment, first): (DeploymentId, SetIndex),
) -> Result<CallAnswer, BootstrapRejection> {
    process.ground.borrow_mut().mark(ticket)?;
    for (set, position) in machine.seats_of(node).filter(|(set, _)| *set >= first) {
        let of = (deployment, SetCount::default());
        let host = host(machine, of, process, set, position);
        // One that cannot be marked now is marked when it is opened.
        if host.open().await.is_ok() {
            host.close().await;
        }
    }
    process.ground.borrow_mut().marked(ticket);
    Ok(CallAnswer::Done)
}

/// What stands at the seats of this node.
async fn look(machine: &Machine, node: usize, process: &Rc<Process>) -> Vec<LocationContents> {
    let mut told = Vec::new();
    for (set, position) in machine.seats_of(node) {
        let host = process.hosts.get().and_then(|hosts| hosts.get(&(set, position)));
        let found = match host {
            Some((_, host)) => host.location_contents().await,
            None => {
                let place = machine.place(set, position).clone();
                SimDriveLocation::new(place, process.group.clone()).look().await
            }
        };
        told.push(found);
    }
    told
}

fn host(
    machine: &Machine,
    (deployment, sets): (DeploymentId, SetCount),
    process: &Rc<Process>,
    set: SetIndex,
    position: DriveIndex,
) -> Rc<SimHost> {
    let group = process.group.clone();
    let bay = SimDriveLocation::new(machine.place(set, position).clone(), group.clone());
    DriveSupervisor::new(bay, group, deployment, sets, set, position, machine.sizes_at(position))
}
