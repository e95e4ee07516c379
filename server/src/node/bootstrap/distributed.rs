//! Cluster bootstrap: nodes agree on a start before any of them serves (docs/internals/cluster.md).
//! `basalt_cluster::format` makes the decision and its `initialize` module validates the
//! coordinator's commands. This module exchanges the messages and logs what the node is waiting
//! for.
//!
//! Meanwhile the node answers peers and returns 503 to clients.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io::IoSlice;
use std::rc::Rc;
use std::time::Duration;

use basalt_cluster::drives::location::LocalDriveLocation;
use basalt_cluster::drives::{self, Drive};
use basalt_cluster::format::command_line::{Planner, Reports};
use basalt_cluster::format::initialize::{BootstrapRejection, BootstrapRound, BootstrapState};
use basalt_cluster::format::{self, Decision, LocationContents, Plan, Step};
use basalt_cluster::local_drives;
use basalt_cluster::peers::config::Cluster;
use basalt_cluster::peers::connection::{self, Caller, NodeDial};
use basalt_cluster::supervisor::{DriveSupervisor, Sizes};
use basalt_cluster::takeover::node::LocalService;
use basalt_engine::Error;
use basalt_engine::request::{Reply, SetMap};
use basalt_engine::runtime::CoreRuntime;
use basalt_engine::runtime::net::{Listener, ListenerHandle, TcpStream};
use basalt_engine::seam::{Clock, Random, Spawn};
use basalt_engine::superblock::SetCount;
use basalt_engine::units::{DeploymentId, DriveIndex, SetIndex};
use basalt_net::link::Stream;
use basalt_net::mailbox::Replies;
use basalt_net::node::NodeIndex;
use basalt_net::peers::Peers;
use basalt_net::reachability::Reachability;
use basalt_net::service::{self, Service};
use basalt_net::wire::handshake::{ChannelKind, Identity};
use basalt_net::wire::message::{Call, CallAnswer, PositionReport, RequestBatch, ServedPosition};
use basalt_transport::tls::Acceptor;
use futures_util::FutureExt;
use futures_util::future::{Either, LocalBoxFuture, join_all, select};
use futures_util::lock::Mutex;

use super::takeover;
use crate::node::peer_service::LocalDriveSlots;
use crate::node::{DriveSlot, NodeConfig, StartFailure};

/// A node asks the others again after this.
const ASK_INTERVAL: Duration = Duration::from_millis(500);
/// A node that does not answer within this has not answered. Formatting takes the longest.
const ANSWER_MAX: Duration = Duration::from_secs(60);
/// Between two lines about the same thing that is waited for.
const TELL_INTERVAL: Duration = Duration::from_secs(5);

/// The response to clients until the node is initialised.
const NOT_INITIALIZED_RESPONSE: &[u8] =
    b"HTTP/1.1 503 Service Unavailable\r\nContent-Type: application/xml\r\n\
    Retry-After: 2\r\nConnection: close\r\nContent-Length: 118\r\n\r\n\
    <Error><Code>XMinioServerNotInitialized</Code>\
    <Message>Server not initialized yet, please try again.</Message></Error>";

/// The plan by which the node opens its drives. Returns once the nodes agree on it.
pub(crate) async fn agree(
    runtime: &CoreRuntime,
    config: &NodeConfig,
    cluster: &Cluster,
) -> Result<Plan, StartFailure> {
    let ground = Rc::new(RefCell::new(BootstrapState::default()));
    let seats = Rc::new(local_drive_slots(config));
    let minio = takeover::service(runtime, config);
    let here = LocalBootstrap {
        runtime: runtime.clone(),
        minio,
        ground,
        seats,
        listed_sets: config.sets.len(),
        turns: Rc::default(),
    };
    let listening = here.listen(config, cluster)?;
    let dial = NodeDial::new(runtime, Rc::new(cluster.clone()), config.certificates.clone());
    let identity = connection::identity(cluster, None);
    let reach = Reachability::new(cluster.nodes.len());
    let peers = Peers::new(runtime.clone(), dial, identity, reach, false);
    peers.connect_all(&[ChannelKind::Steps]);
    let starting =
        ClusterBootstrap { here, peers, this: cluster.this, nodes: nodes(config, cluster.this) };
    let agreed = starting.agree(config).await;
    for listening in listening {
        if let Err(error) = listening.end().await {
            tracing::warn!(%error, "the start-up listener did not close cleanly; a connection may get no response");
        }
    }
    let mut plan = agreed?;
    for (set, position, drive) in local_drive_slots(&super::drive_paths::by_position(config, &plan))
        .iter()
        .filter(|(_, _, drive)| drive.made)
    {
        leave_missing(drive, &mut plan.steps[usize::from(set.0)][usize::from(position.0)]);
    }
    Ok(plan)
}

/// A node that finds none of its drives makes their directories, because they may be new. Where it turns out
/// that their sets are formed, a missing directory is a missing drive, and not a new one.
fn leave_missing(drive: &Drive, step: &mut Step) {
    if !matches!(step, Step::Join | Step::Refuse(_)) {
        return;
    }
    if let Err(error) = drives::remove_created_directory(&drive.path) {
        tracing::warn!(drive = %drive.path.display(), %error, "cannot remove the drive directory that this start created");
    }
    *step = Step::Refuse(
        "its directory does not exist. Mount the drive; an empty directory in its place is \
         healed from the other drives"
            .to_owned(),
    );
}

/// This node's drives with their positions.
pub(crate) fn local_drive_slots(config: &NodeConfig) -> LocalDriveSlots {
    let sets = config.sets.iter().zip(0u16..).map(|(seats, set)| (SetIndex(set), seats));
    let own = sets.flat_map(|(set, seats)| {
        let seats = seats.iter().zip(0u8..).map(|(seat, at)| (DriveIndex(at), seat));
        seats.filter_map(move |(position, seat)| Some((set, position, seat.here()?.clone())))
    });
    own.collect()
}

/// The node of each drive, by set, then by position.
pub(crate) fn nodes(config: &NodeConfig, this: NodeIndex) -> Vec<Vec<NodeIndex>> {
    let node = |seat: &DriveSlot| match seat {
        DriveSlot::Here(_) => this,
        DriveSlot::There(node) => *node,
    };
    config.sets.iter().map(|seats| seats.iter().map(node).collect()).collect()
}

/// A node that starts, and what it learns from the others.
struct ClusterBootstrap {
    here: LocalBootstrap,
    peers: Peers<CoreRuntime, NodeDial>,
    this: NodeIndex,
    nodes: Vec<Vec<NodeIndex>>,
}

/// The local side of bootstrap.
#[derive(Clone)]
struct LocalBootstrap {
    runtime: CoreRuntime,
    ground: Rc<RefCell<BootstrapState>>,
    seats: Rc<LocalDriveSlots>,
    /// The number of sets on the command line.
    listed_sets: usize,
    /// Who looks at a drive, or writes to it, locks it, and two of this process would take each other for
    /// another one. So questions and orders have the drives in turn.
    turns: Rc<Mutex<()>>,
    minio: LocalService,
}

/// The bootstrap service offered to peers.
#[derive(Clone)]
struct BootstrapService {
    identity: Identity,
    credit_bytes: u32,
}

/// Tells a client on a secure connection to come later.
async fn turn_away(stream: &impl Stream) {
    if let Err(error) = stream.write(&[IoSlice::new(NOT_INITIALIZED_RESPONSE)]).await {
        tracing::debug!(%error, "cannot send 503 to a client during start-up");
    }
}

impl ClusterBootstrap {
    async fn agree(self, config: &NodeConfig) -> Result<Plan, StartFailure> {
        let runtime = &self.here.runtime;
        let mut told = None;
        let mut planner = Planner::default();
        loop {
            takeover::check_not_refused(&self.here.minio)?;
            let ticket = runtime.random_u128();
            let found = self.find(ticket).await;
            let reports = Reports {
                found: &found,
                nodes: &self.nodes,
                pool_sets: &config.pool_sets,
                served: self.served_positions().await,
            };
            match planner.decide(&reports, self.this, runtime.now(), || runtime.random_u128())? {
                Decision::Start(plan) => {
                    if self.here.ground.borrow_mut().close().is_ok() {
                        log_misplaced(config, &found, &plan);
                        return Ok(plan);
                    }
                }
                Decision::Form(mut plan) => match self.form(config, ticket, &mut plan).await {
                    Ok(()) => {
                        log_formatted(config, &plan);
                        continue;
                    }
                    Err(trouble) => {
                        takeover::check_not_refused(&self.here.minio)?;
                        tracing::warn!(
                            trouble,
                            "formatting the drives did not complete; will retry"
                        );
                    }
                },
                Decision::Wait(waiting) => {
                    let waiting = self.describe(&waiting);
                    let now = runtime.now();
                    let again = told.as_ref().is_none_or(|(before, since)| {
                        *before != waiting || now.since(*since) >= TELL_INTERVAL
                    });
                    if again {
                        tracing::info!("waiting: {waiting}");
                        crate::node::systemd::notify_status(&format!("waiting: {waiting}"));
                        told = Some((waiting, now));
                    }
                }
            }
            runtime.sleep(ASK_INTERVAL).await;
        }
    }

    /// With the names and the troubles of the nodes that are waited for.
    fn describe(&self, waiting: &format::BootstrapWait) -> String {
        let mut text = waiting.to_string();
        for node in waiting.nodes() {
            let name = self.peers.name(node);
            let trouble = self.peers.connect_error(node);
            let trouble = trouble.unwrap_or_else(|| "it is examining its drives".to_owned());
            text.push_str(&format!("; {name} (node {}): {trouble}", node.0 + 1));
        }
        text
    }

    /// `None` if a node is too old to say.
    async fn served_positions(&self) -> Option<Vec<ServedPosition>> {
        let mut all = Vec::new();
        for (_, answer) in self.order_from(SetIndex(0), &Call::Positions).await {
            match answer {
                Some(CallAnswer::Positions(served)) => all.extend(served),
                Some(_) => return None,
                None => {}
            }
        }
        Some(all)
    }

    async fn find(&self, ticket: BootstrapRound) -> Vec<Vec<LocationContents>> {
        let told = self.order_from(SetIndex(0), &Call::Identify { ticket }).await;
        let unreached = |nodes: &Vec<NodeIndex>| vec![LocationContents::Unreached; nodes.len()];
        let mut seen: Vec<Vec<LocationContents>> = self.nodes.iter().map(unreached).collect();
        for (node, answer) in told {
            let Some(CallAnswer::Seats(seats)) = answer else { continue };
            for PositionReport { set, position, state } in seats {
                let (set, position) = (usize::from(set.0), usize::from(position.0));
                // A node tells of its own seats only.
                let its_own = self.nodes.get(set).and_then(|nodes| nodes.get(position));
                if its_own == Some(&node) {
                    seen[set][position] = state.into();
                }
            }
        }
        seen
    }

    async fn form(
        &self,
        config: &NodeConfig,
        ticket: BootstrapRound,
        plan: &mut Plan,
    ) -> Result<(), String> {
        let router = takeover::router(config, self.here.minio.clone(), Some(self.peers.clone()));
        let prepared = takeover::prepare(&self.here.runtime, config, &router, plan).await;
        prepared.map_err(|obstacle| obstacle.to_string())?;
        // A node that has restarted since the query, perhaps as an older release, rejects the ticket.
        plan.start_at(self.peers.supported_level());
        let (deployment, founded_sets) = (plan.deployment, plan.founded_sets);
        let first = plan.forms.expect("a plan to form sets");
        let maps = plan.maps[usize::from(first.0)..].to_vec();
        let format = Call::Format { ticket, deployment, founded_sets, first, maps };
        let first = plan.paths.listed_number(first);
        for order in [format, Call::Mark { ticket, deployment, first }] {
            for (node, answer) in self.order_from(first, &order).await {
                let name = self.peers.name(node);
                match answer {
                    Some(CallAnswer::Done) => {}
                    Some(CallAnswer::Refused(reason)) => return Err(format!("{name}: {reason}")),
                    Some(_) => {
                        return Err(format!("{name} sent an unexpected response"));
                    }
                    None => return Err(format!("{name} does not answer")),
                }
            }
        }
        Ok(())
    }

    /// Has every node carry out an order that has a drive of the set `first` or of one behind it, this one
    /// as well.
    async fn order_from(
        &self,
        first: SetIndex,
        order: &Call,
    ) -> Vec<(NodeIndex, Option<CallAnswer>)> {
        let nodes = self.nodes[usize::from(first.0)..].iter().flatten();
        join_all(BTreeSet::from_iter(nodes).into_iter().map(|&node| async move {
            if node == self.this {
                let answer = self.here.clone().carry_out(node, order.clone()).await;
                return (node, Some(answer));
            }
            let answering = std::pin::pin!(self.peers.call(node, order));
            let limit = std::pin::pin!(self.here.runtime.sleep(ANSWER_MAX));
            match select(answering, limit).await {
                Either::Left((answer, _)) => (node, answer),
                Either::Right(_) => (node, None),
            }
        }))
        .await
    }
}

impl LocalBootstrap {
    /// Answers peers, and turns clients away.
    fn listen(
        &self,
        config: &NodeConfig,
        cluster: &Cluster,
    ) -> Result<Vec<ListenerHandle>, StartFailure> {
        let credit_bytes = connection::credit_bytes(cluster, config.arena_bytes);
        let to_peers =
            BootstrapService { identity: connection::identity(cluster, None), credit_bytes };
        let certificates = config.certificates.as_ref();
        let acceptor = certificates.map(|found| Acceptor::watch(&self.runtime, found)).transpose();
        let acceptor = acceptor.map_err(|error| StartFailure::Address {
            address: config.address,
            reason: error.to_string(),
        })?;
        let mut all = Vec::new();
        for address in [Some(config.address), cluster.peer_address].into_iter().flatten() {
            let failed = |error: std::io::Error| StartFailure::Address {
                address,
                reason: error.to_string(),
            };
            let listener = Listener::bind(&self.runtime, address).map_err(failed)?;
            let (here, acceptor, to_peers) = (self.clone(), acceptor.clone(), to_peers.clone());
            all.push(listener.serve(&self.runtime, move |stream| {
                let (acceptor, to_peers) = (acceptor.clone(), to_peers.clone());
                here.runtime.spawn(here.clone().answer(stream, acceptor, to_peers));
            }));
        }
        Ok(all)
    }

    async fn answer(
        self,
        stream: TcpStream,
        acceptor: Option<Acceptor>,
        to_peers: BootstrapService,
    ) {
        let runtime = self.runtime.clone();
        if let Some(acceptor) = acceptor {
            match acceptor.accept(stream).await {
                Some(stream) if stream.is_of_peer() => {
                    self.serve(stream.for_peer(), to_peers).await;
                }
                Some(stream) => turn_away(&stream.for_peer()).await,
                None => {}
            }
            return;
        }
        match Caller::of(&runtime, stream).await {
            Caller::Peer(stream) => self.serve(stream, to_peers).await,
            Caller::Client(stream) => {
                if let Err(error) = stream.write_all(NOT_INITIALIZED_RESPONSE).await {
                    tracing::debug!(%error, "cannot send 503 to a client during start-up");
                }
            }
            Caller::Nobody => {}
        }
    }

    async fn serve(self, stream: impl Stream, to_peers: BootstrapService) {
        let BootstrapService { identity, credit_bytes } = to_peers;
        let runtime = self.runtime.clone();
        match service::serve(runtime, stream, identity, credit_bytes, Rc::new(self), ()).await {
            (Some(peer), ended) => tracing::debug!(?peer, %ended, "a peer's connection ended"),
            (None, ended) => tracing::warn!(%ended, "a node was refused as a peer"),
        }
    }

    async fn carry_out(self, asker: NodeIndex, call: Call) -> CallAnswer {
        let carried_out = match call {
            Call::Minio(message) => Ok(self.minio.answer(message).await),
            Call::Positions => Ok(CallAnswer::Positions(Vec::new())),
            Call::Identify { ticket } => self.tell(asker, ticket).await.map(CallAnswer::Seats),
            Call::Format { ticket, deployment, founded_sets, first, maps } => {
                let formatted = self.format(ticket, deployment, founded_sets, first, &maps).await;
                formatted.map(|()| CallAnswer::Done)
            }
            Call::Mark { ticket, deployment, first } => {
                self.mark(ticket, deployment, first).await.map(|()| CallAnswer::Done)
            }
            Call::Describe
            | Call::End { .. }
            | Call::Tell { .. }
            | Call::Freeze { .. }
            | Call::Rebuild(_)
            | Call::Report { .. } => Err("this node is still starting".to_owned()),
        };
        carried_out.unwrap_or_else(CallAnswer::Refused)
    }

    async fn tell(
        &self,
        asker: NodeIndex,
        ticket: BootstrapRound,
    ) -> Result<Vec<PositionReport>, String> {
        self.ground.borrow_mut().question(asker, ticket).map_err(text)?;
        let seats = self.seats.iter().zip(self.look(SetIndex(0)).await);
        let seats = seats.map(|((set, position, _), found)| PositionReport {
            set: *set,
            position: *position,
            state: found.into(),
        });
        Ok(seats.collect())
    }

    /// This node's seats of the set `first` and of those behind it.
    fn seats_from(&self, first: SetIndex) -> impl Iterator<Item = &(SetIndex, DriveIndex, Drive)> {
        self.seats.iter().filter(move |(set, _, _)| *set >= first)
    }

    async fn look(&self, first: SetIndex) -> Vec<LocationContents> {
        let _turn = self.turns.lock().await;
        let looks = self.seats_from(first).map(|(_, _, drive)| async move {
            LocalDriveLocation::new(self.runtime.clone(), drive.clone()).look_with_timeout().await
        });
        join_all(looks).await
    }

    async fn format(
        &self,
        ticket: BootstrapRound,
        deployment: DeploymentId,
        founded: u16,
        first: SetIndex,
        maps: &[SetMap],
    ) -> Result<(), String> {
        let formed = u16::try_from(usize::from(first.0) + maps.len());
        let sets = SetCount::new(founded, formed.map_err(|_| "the plan has too many sets")?);
        // The new sets end the command line, which may leave out removed sets before them.
        let unlisted = sets
            .formed
            .checked_sub(self.listed_sets as u16)
            .filter(|unlisted| *unlisted <= first.0)
            .ok_or("the plan does not fit the command line")?;
        let first = SetIndex(first.0 - unlisted);
        let found = self.look(first).await;
        self.ground.borrow_mut().format(ticket, &found).map_err(text)?;
        let _turn = self.turns.lock().await;
        let formatting = self.seats_from(first).map(|(set, position, drive)| async move {
            let map = maps.get(usize::from(set.0 - first.0)).ok_or("the plan lacks a set")?;
            let member =
                map.drives.get(usize::from(position.0)).ok_or("the plan lacks a drive position")?;
            let host = self.host(deployment, sets, SetIndex(set.0 + unlisted), *position, drive);
            let formatted = local_drives::format(&host, member.drive, map.clone()).await;
            formatted.map_err(|error| format!("{}: {error}", host.name()))
        });
        let formatted: Result<Vec<()>, String> = join_all(formatting).await.into_iter().collect();
        self.ground.borrow_mut().formatted(ticket, formatted.is_ok());
        formatted.map(|_| ())
    }

    async fn mark(
        &self,
        ticket: BootstrapRound,
        deployment: DeploymentId,
        first: SetIndex,
    ) -> Result<(), String> {
        self.ground.borrow_mut().mark(ticket).map_err(text)?;
        let _turn = self.turns.lock().await;
        let marking = self.seats_from(first).map(|(set, position, drive)| async move {
            // They know how many sets there are since they were formatted.
            let host = self.host(deployment, SetCount::default(), *set, *position, drive);
            // After a failure, the drive is marked when it is opened later.
            if let Err(error) = local_drives::mark_formatted(&host).await {
                tracing::warn!(drive = host.name(), %error, "drive not marked as formatted yet");
            }
        });
        join_all(marking).await;
        self.ground.borrow_mut().marked(ticket);
        Ok(())
    }

    fn host(
        &self,
        deployment: DeploymentId,
        sets: SetCount,
        set: SetIndex,
        position: DriveIndex,
        drive: &Drive,
    ) -> Rc<DriveSupervisor<LocalDriveLocation, CoreRuntime>> {
        let bay = LocalDriveLocation::new(self.runtime.clone(), drive.clone());
        DriveSupervisor::new(
            bay,
            self.runtime.clone(),
            deployment,
            sets,
            set,
            position,
            Sizes::default(),
        )
    }
}

fn text(declined: BootstrapRejection) -> String {
    declined.to_string()
}

impl Service for LocalBootstrap {
    fn ask(&self, asked: RequestBatch) -> Replies {
        let (answers, replies) = Replies::expect(asked.requests.len());
        for (drive, _) in asked.requests {
            let error = Error::Unavailable { reason: "its node is starting" };
            answers.send(drive, Reply::Failed(error));
        }
        replies
    }

    fn call(&self, from: NodeIndex, call: Call) -> LocalBoxFuture<'static, CallAnswer> {
        self.clone().carry_out(from, call).boxed_local()
    }
}

/// Logs the deployment or pools that this start formatted.
pub(crate) fn log_formatted(config: &NodeConfig, plan: &Plan) {
    let Some(first) = plan.forms.map(|set| usize::from(plan.paths.listed_number(set).0)) else {
        return;
    };
    if first == 0 {
        let drives: usize = config.sets.iter().map(Vec::len).sum();
        tracing::info!(deployment = %plan.deployment, drives, "deployment formatted");
        return;
    }
    let mut end = 0;
    for (sets, pool) in config.pool_sets.iter().zip(1..) {
        let start = first.max(end);
        end += sets;
        if start < end {
            let drives: usize = config.sets[start..end].iter().map(Vec::len).sum();
            tracing::info!("pool {pool} was added: {drives} drives formatted");
        }
    }
}

pub(crate) fn log_misplaced(config: &NodeConfig, found: &[Vec<LocationContents>], plan: &Plan) {
    let misplaced =
        format::misplaced(&plan.paths.arrange(found), plan, &plan.paths.arrange(&config.names));
    if !misplaced.is_empty() {
        tracing::error!(
            "drives belong to another node, or to a position that already has a drive. They \
             stay offline and are not written to: {}. Move them to their node, or remove them",
            misplaced.join("; ")
        );
    }
}

#[cfg(test)]
mod tests {
    use basalt_cluster::drives;

    use super::*;

    #[test]
    fn the_answer_is_as_long_as_it_says() {
        let text = std::str::from_utf8(NOT_INITIALIZED_RESPONSE).expect("text");
        let (head, body) = text.split_once("\r\n\r\n").expect("a head");
        assert!(head.ends_with(&format!("Content-Length: {}", body.len())), "{}", body.len());
    }

    #[test]
    fn a_directory_that_was_missing_is_not_taken_for_a_new_drive() {
        let place = tempfile::tempdir().expect("a directory");
        let path = place.path().join("drive");
        let examined = drives::examine(std::slice::from_ref(&path), true).expect("usable");
        let drive = examined.drives[0].clone();
        assert!(drive.made && path.exists());
        let mut step = Step::Join;
        leave_missing(&drive, &mut step);
        assert!(matches!(step, Step::Refuse(_)) && !path.exists());

        std::fs::create_dir(&path).expect("made by the operator");
        drop(examined);
        let examined = drives::examine(std::slice::from_ref(&path), true).expect("usable");
        assert!(!examined.drives[0].made, "it was there");
    }
}
