//! Startup of a simulated node, as described in docs/internals/cluster.md. The node examines its
//! drives, asks its peers about theirs, and then waits, formats the deployment or proceeds.
//! `basalt_cluster::format` makes the decision, and `basalt_cluster::format::initialize` validates
//! the coordinator's commands.

use std::rc::Rc;
use std::time::Duration;

use basalt_cluster::format::command_line::{Planner, ShorterLine};
use basalt_cluster::format::initialize::{BootstrapRejection, BootstrapRound};
use basalt_cluster::format::round::{Calls, Rounds};
use basalt_cluster::format::{Decision, LayoutMismatch, LocationContents, Plan};
use basalt_cluster::health::peer_check;
use basalt_cluster::supervisor::{DriveLocation, DriveSupervisor};
use basalt_engine::request::SetMap;
use basalt_engine::seam::{Clock, Random, Spawn};
use basalt_engine::superblock::SetCount;
use basalt_engine::units::{DeploymentId, DriveIndex, SetIndex};
use basalt_net::node::NodeIndex;
use basalt_net::reachability::Reachability;
use basalt_net::view::{View, Views};
use basalt_net::wire::handshake::ChannelKind;
use basalt_net::wire::message::{Call, CallAnswer, PoolState, PositionReport};
use basalt_sets::payload::delegation::Job;
use basalt_sets::sets::client_impact::CLIENTS_REPORT;
use futures_channel::oneshot;
use futures_util::future::LocalBoxFuture;

use super::drive_location::SimDriveLocation;
use super::mailbox::SimHost;
use super::network::Delays;
use super::node::Machine;
use super::peering::{self, SimPeers};
use super::processes::Process;

/// The interval between a starting node's bootstrap rounds.
const ASK_INTERVAL: Duration = Duration::from_millis(500);
/// The timeout for a call to another node.
const ANSWER_MAX: Duration = Duration::from_secs(5);

/// How a node calls the others.
struct SimCalls {
    machine: Machine,
    here: usize,
    process: Rc<Process>,
    /// Set if nodes use the production peer connections.
    peers: Option<SimPeers>,
}

/// The plan by which a node opens its drives. Returns once the nodes agree on it.
pub async fn agree(
    machine: &Machine,
    here: usize,
    process: &Rc<Process>,
) -> Result<Plan, LayoutMismatch> {
    // Stopping this group closes the connections that were made during the bootstrap.
    let forming = process.group.subgroup();
    forming.set_wall(machine.skews[here]);
    process.forming.replace(Some(forming.clone()));
    let peers = machine.frames.then(|| {
        let peers =
            peering::peers(machine, here, &forming, &Reachability::new(machine.nodes()), process);
        peers.connect_all(&[ChannelKind::Steps]);
        peers
    });
    let agreed = plan(&rounds(here, process, peers, process.starting_views.clone()), process).await;
    process.forming.take();
    forming.stop();
    agreed
}

async fn plan(rounds: &Rounds, process: &Process) -> Result<Plan, LayoutMismatch> {
    let (machine, mut planner) = (&process.machine, Planner::default());
    loop {
        let ticket = process.group.random_u128();
        match rounds.decide_start(&mut planner, ticket).await?.0 {
            Decision::Start(plan) => {
                if process.ground.borrow_mut().close().is_ok() {
                    return Ok(plan);
                }
            }
            Decision::Form(mut plan) => {
                // Without the purge and record sync workers, the run models an unfinished upgrade,
                // so the plan keeps its default feature level.
                if machine.purge_pause.is_some() && machine.syncs_records {
                    plan.start_at(machine.first_level.min(machine.supported_level()));
                }
                match rounds.form(ticket, &plan).await {
                    // The next round sees the formatted drives.
                    Ok(()) => continue,
                    Err(trouble) => tracing::info!(trouble, "not formed yet"),
                }
            }
            Decision::Wait(waiting) => tracing::info!(node = rounds.this.0, "waits: {waiting}"),
        }
        process.group.sleep(ASK_INTERVAL).await;
    }
}

/// The bootstrap rounds, in which node `here` polls its peers about their drives. They run at its
/// start and while a pool is being added.
pub fn rounds(here: usize, process: &Rc<Process>, peers: Option<SimPeers>, views: Views) -> Rounds {
    let machine = process.machine.clone();
    let nodes: Vec<_> =
        machine.listed().map(|set| machine.wires.fleet.spread.of_set(set)).collect();
    let first_added = machine.places.len() - machine.growth.sets;
    let founded = machine.listed().filter(|set| usize::from(set.0) < first_added).count();
    // Without peer connections, the new pool is formed as on a node without peers.
    let reshape = (machine.is_reshaping && peers.is_some()).then_some(super::reshape::PLAN);
    Rounds {
        runtime: process.group.clone().into(),
        calls: Box::new(SimCalls { machine, here, process: process.clone(), peers }),
        views,
        this: NodeIndex(here as u16),
        pool_sets: [founded, nodes.len() - founded].into_iter().filter(|sets| *sets > 0).collect(),
        nodes,
        answer_timeout: ANSWER_MAX,
        reshape,
    }
}

impl Calls for SimCalls {
    fn call<'a>(
        &'a self,
        node: NodeIndex,
        call: &'a Call,
    ) -> LocalBoxFuture<'a, Option<CallAnswer>> {
        Box::pin(async move {
            let (machine, number) = (&self.machine, usize::from(node.0));
            let mut answer = match (call, &self.peers) {
                (Call::Positions, _) => CallAnswer::Refused("drives stay on their nodes".into()),
                _ if number == self.here => {
                    carry_out(machine, number, &self.process, node, call.clone()).await
                }
                (_, Some(peers)) => peers.call(node, call).await?,
                (_, None) => call_over_model(machine, (self.here, number), call.clone()).await?,
            };
            if let (CallAnswer::PositionReports(reports), Some(tamper)) =
                (&mut answer, &machine.wires.tamper)
            {
                for report in reports {
                    report.state = tamper.found(report.state.clone().into()).into();
                }
            }
            Some(answer)
        })
    }

    fn name(&self, node: NodeIndex) -> String {
        format!("node {}", node.0)
    }

    fn connect_error(&self, node: NodeIndex) -> Option<String> {
        self.peers.as_ref()?.connect_error(node)
    }

    fn view(&self, line: ShorterLine) -> View {
        self.machine.view(line)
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
        move |reply| {
            // The caller may have timed out.
            let _ = sender.send(reply);
        },
    );
    called.ok()?;
    receiver.await.ok()
}

/// Executes a call from another node.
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
            let sets = SetCount::with_new_sets(founded, formed, &maps);
            format(machine, node, process, ticket, (deployment, sets), (first, maps)).await
        }
        Call::Mark { ticket, deployment, first } => {
            mark(machine, node, process, ticket, (deployment, first)).await
        }
        Call::Rebuild(job) => Ok(super::jobs::run(machine, node, process, Job::Rebuild(job)).await),
        Call::Move(object) => Ok(super::jobs::run(machine, node, process, Job::Move(object)).await),
        Call::Pools => {
            Ok(CallAnswer::Pools(process.pools.get().map_or(PoolState::Starting, |it| it.state())))
        }
        Call::Describe => Ok(super::monitor::describe(process)),
        Call::Report { name } if name.starts_with(peer_check::WRITES_REPORT) => {
            Ok(match process.stores.get() {
                Some(stores) => peer_check::report_writes(stores[0].clone(), name).await,
                None => super::monitor::describe(process),
            })
        }
        Call::Report { name } if name == CLIENTS_REPORT => {
            let store = process.stores.get().map(|stores| &stores[0]);
            Ok(store.map_or(CallAnswer::Refused(String::new()), |it| it.sets().report_clients()))
        }
        Call::Positions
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
    let positions = machine.positions_of(node).zip(look(machine, node, process).await);
    let reports = positions.map(|((set, position), found)| {
        let state = found.into();
        PositionReport { set: machine.listed_number(set), position, state }
    });
    Ok(CallAnswer::PositionReports(reports.collect()))
}

async fn format(
    machine: &Machine,
    node: usize,
    process: &Rc<Process>,
    ticket: BootstrapRound,
    of: (DeploymentId, SetCount),
    (first, maps): (SetIndex, Vec<SetMap>),
) -> Result<CallAnswer, BootstrapRejection> {
    let positions = machine.positions_of(node).zip(look(machine, node, process).await);
    let (positions, found): (Vec<_>, Vec<_>) =
        positions.filter(|((set, _), _)| *set >= first).unzip();
    process.ground.borrow_mut().format(ticket, &found)?;
    let mut all = true;
    for (set, position) in positions {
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
    for (set, position) in
        machine.positions_of(node).filter(|(set, _)| machine.listed_number(*set) >= first)
    {
        let of = (deployment, SetCount::default());
        let host = host(machine, of, process, set, position);
        // A drive that cannot be marked now is marked when it is next opened.
        if host.open().await.is_ok() {
            host.close().await;
        }
    }
    process.ground.borrow_mut().marked(ticket);
    Ok(CallAnswer::Done)
}

/// The contents of this node's drive locations.
async fn look(machine: &Machine, node: usize, process: &Rc<Process>) -> Vec<LocationContents> {
    let mut contents = Vec::new();
    for (set, position) in machine.positions_of(node) {
        let host = process.hosts.get().and_then(|hosts| hosts.get(&(set, position)));
        let found = match host {
            Some((_, host)) => host.location_contents().await,
            None => {
                let place = machine.place(set, position).clone();
                SimDriveLocation::new(place, process.group.clone()).look().await
            }
        };
        contents.push(found);
    }
    contents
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
