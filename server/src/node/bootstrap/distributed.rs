//! Cluster bootstrap: nodes agree on a start before any of them serves (docs/internals/cluster.md).
//! `basalt_cluster::format` makes the decision and its `initialize` module validates the
//! coordinator's commands. This module exchanges the messages and logs what the node is waiting
//! for.
//!
//! Meanwhile the node answers peers and returns 503 to clients.

use std::io::IoSlice;
use std::ops::ControlFlow;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use basalt_cluster::drives::{self, Drive};
use basalt_cluster::format::command_line::{Planner, ShorterLine};
use basalt_cluster::format::initialize::BootstrapRound;
use basalt_cluster::format::round::{Calls, Rounds};
use basalt_cluster::format::{self, Decision, LocationContents, Plan, Step};
use basalt_cluster::peers::config::Cluster;
use basalt_cluster::peers::connection::{self, Caller, NodeDial, NodePeers, PeerStream};
use basalt_cluster::reshape::{NodeReshape, STATE_REPORT};
use basalt_cluster::shutdown::ExitAction;
use basalt_cluster::takeover::node::LocalService;
use basalt_engine::Error;
use basalt_engine::request::Reply;
use basalt_engine::runtime::CoreRuntime;
use basalt_engine::runtime::net::{Listener, ListenerHandle, TcpStream};
use basalt_engine::seam::{Clock, Random, Spawn};
use basalt_engine::units::{DriveIndex, SetIndex};
use basalt_net::link::Stream;
use basalt_net::mailbox::Replies;
use basalt_net::node::NodeIndex;
use basalt_net::peers::Peers;
use basalt_net::reachability::Reachability;
use basalt_net::service::{self, Service};
use basalt_net::view::{View, Views};
use basalt_net::wire::handshake::{ChannelKind, Identity};
use basalt_net::wire::message::{Call, CallAnswer, PoolState, RequestBatch};
use basalt_transport::tls::Acceptor;
use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, join_all};

use super::new_drives::NewDrives;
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

/// The plan by which the node opens its drives. Returns once the nodes agree on it, or once this node has
/// learned of a reshape and has to start again.
pub(crate) async fn agree(
    runtime: &CoreRuntime,
    config: &NodeConfig,
    cluster: &Cluster,
) -> Result<ControlFlow<ExitAction, Plan>, StartFailure> {
    let drives = NewDrives::new(runtime, config, Arc::default(), local_drive_slots(config));
    let minio = takeover::service(runtime, config);
    let reshape = Arc::clone(&config.reshape);
    let here = LocalBootstrap { runtime: runtime.clone(), drives, minio, reshape };
    let views = Views::of(&cluster.topology_hash);
    add_introductions(config, cluster, &views);
    let identity = Identity { views: views.clone(), ..connection::identity(cluster, None) };
    let listening = here.listen(config, cluster, identity.clone())?;
    let dial = NodeDial::new(runtime, Rc::new(cluster.clone()), config.certificates.clone());
    let reach = Reachability::new(cluster.nodes.len());
    let peers = Peers::new(runtime.clone(), dial, identity, reach, false);
    peers.connect_all(&[ChannelKind::Steps]);
    let rounds = rounds(runtime, config, peers.clone(), Rc::new(here.clone()), views);
    let starting = ClusterBootstrap { here, peers, rounds };
    let agreed = starting.agree(config).await;
    for listening in listening {
        if let Err(error) = listening.end().await {
            tracing::warn!(%error, "the start-up listener did not close cleanly; a connection may get no response");
        }
    }
    let Some(mut plan) = agreed? else { return Ok(ControlFlow::Break(ExitAction::ToStart)) };
    for (set, position, drive) in local_drive_slots(&super::drive_paths::by_position(config, &plan))
        .iter()
        .filter(|(_, _, drive)| drive.made)
    {
        leave_missing(drive, &mut plan.steps[usize::from(set.0)][usize::from(position.0)]);
    }
    Ok(ControlFlow::Continue(plan))
}

/// Lets starting nodes connect that lack the plan of the reshape in progress.
pub(crate) fn add_introductions(config: &NodeConfig, cluster: &Cluster, views: &Views) {
    let lines = config.reshape.layout.introductions();
    lines.into_iter().for_each(|line| views.add_introduction(cluster.view(line)));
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
    let sets = config.sets.iter().zip(0u16..).map(|(slots, set)| (SetIndex(set), slots));
    let own = sets.flat_map(|(set, slots)| {
        let slots = slots.iter().zip(0u8..).map(|(slot, at)| (DriveIndex(at), slot));
        slots.filter_map(move |(position, slot)| Some((set, position, slot.here()?.clone())))
    });
    own.collect()
}

/// The node of each drive, by set, then by position.
pub(crate) fn nodes(config: &NodeConfig, this: NodeIndex) -> Vec<Vec<NodeIndex>> {
    let node = |slot: &DriveSlot| match slot {
        DriveSlot::Here(_) => this,
        DriveSlot::There(node) => *node,
    };
    config.sets.iter().map(|slots| slots.iter().map(node).collect()).collect()
}

/// The rounds of a node whose `config` is in the order of the command line. `local` answers its own calls.
pub(crate) fn rounds(
    runtime: &CoreRuntime,
    config: &NodeConfig,
    peers: NodePeers,
    local: Rc<dyn Service>,
    views: Views,
) -> Rounds {
    let cluster = config.cluster.clone().expect("it has peers");
    Rounds {
        runtime: runtime.clone().into(),
        views,
        this: cluster.this,
        nodes: nodes(config, cluster.this),
        pool_sets: config.pool_sets.clone(),
        answer_timeout: ANSWER_MAX,
        reshape: config.reshape.layout.reshape().map(|plan| plan.id),
        calls: Box::new(NodeCalls { cluster, peers, local }),
    }
}

struct NodeCalls {
    cluster: Cluster,
    peers: NodePeers,
    local: Rc<dyn Service>,
}

impl Calls for NodeCalls {
    fn call<'a>(
        &'a self,
        node: NodeIndex,
        call: &'a Call,
    ) -> LocalBoxFuture<'a, Option<CallAnswer>> {
        match node == self.cluster.this {
            true => self.local.call(node, call.clone()).map(Some).boxed_local(),
            false => self.peers.call(node, call).boxed_local(),
        }
    }

    fn name(&self, node: NodeIndex) -> String {
        self.peers.name(node)
    }

    fn connect_error(&self, node: NodeIndex) -> Option<String> {
        self.peers.connect_error(node)
    }

    fn view(&self, line: ShorterLine) -> View {
        self.cluster.view(line)
    }
}

/// A node that starts, and what it learns from the others.
struct ClusterBootstrap {
    here: LocalBootstrap,
    peers: Peers<CoreRuntime, NodeDial>,
    rounds: Rounds,
}

/// The local side of bootstrap.
#[derive(Clone)]
struct LocalBootstrap {
    runtime: CoreRuntime,
    drives: NewDrives,
    minio: LocalService,
    reshape: Arc<NodeReshape>,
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
    /// `None` if the node has to start again.
    async fn agree(self, config: &NodeConfig) -> Result<Option<Plan>, StartFailure> {
        let runtime = &self.here.runtime;
        let mut last_logged = None;
        let mut planner = Planner::default();
        loop {
            takeover::check_not_refused(&self.here.minio)?;
            let ticket = runtime.random_u128();
            let (decision, found) = self.rounds.decide_start(&mut planner, ticket).await?;
            match decision {
                Decision::Start(plan) => {
                    if self.here.drives.close().await {
                        log_misplaced(config, &found, &plan);
                        return Ok(Some(plan));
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
                Decision::Wait(_) if self.adopt_reshape(config).await? => return Ok(None),
                Decision::Wait(waiting) => {
                    let lacks_drives = matches!(waiting, format::BootstrapWait::Identities { .. });
                    let waiting = self.describe(&waiting);
                    let now = runtime.now();
                    let again = last_logged.as_ref().is_none_or(|(before, since)| {
                        *before != waiting || now.since(*since) >= TELL_INTERVAL
                    });
                    if again {
                        // Every start waits briefly, so only a wait that lasts names the rescue.
                        let lasts = last_logged.as_ref().is_some_and(|it| it.0 == waiting);
                        let last_resort =
                            (lacks_drives && lasts).then_some(basalt_cluster::LAST_RESORT);
                        tracing::info!(last_resort, "waiting: {waiting}");
                        crate::node::systemd::notify_status(&format!("waiting: {waiting}"));
                        last_logged = Some((waiting, now));
                    }
                }
            }
            runtime.sleep(ASK_INTERVAL).await;
        }
    }

    /// Stores a peer's plan of a reshape if it changes this node's layout, and returns whether it did.
    async fn adopt_reshape(&self, config: &NodeConfig) -> Result<bool, StartFailure> {
        let (runtime, call) = (&self.here.runtime, Call::Report { name: STATE_REPORT.to_owned() });
        let ask = |node| runtime.timeout(ASK_INTERVAL, self.peers.call(node, &call));
        let drives = config.sets.iter().flatten().filter_map(DriveSlot::here);
        let created = Vec::from_iter(drives.filter(|it| it.made).map(|it| it.path.clone()));
        for answer in join_all(self.peers.others().map(ask)).await {
            if let Some(Some(CallAnswer::Report(state))) = answer
                && self.here.reshape.adopt(&state, &created)?
            {
                tracing::info!("a peer has reported a reshape; starting again with its layout");
                return Ok(true);
            }
        }
        Ok(false)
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
        self.rounds.form(ticket, plan).await
    }
}

impl LocalBootstrap {
    /// Answers peers, and turns clients away.
    fn listen(
        &self,
        config: &NodeConfig,
        cluster: &Cluster,
        identity: Identity,
    ) -> Result<Vec<ListenerHandle>, StartFailure> {
        let credit_bytes = connection::credit_bytes(cluster, config.arena_bytes);
        let to_peers = BootstrapService { identity, credit_bytes };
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
                    self.serve(PeerStream::secure(stream), to_peers).await;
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
            (None, ended) if ended.is_routine() => tracing::debug!("{ended}"),
            (None, ended) => tracing::warn!(%ended, "a node was refused as a peer"),
        }
    }

    async fn carry_out(self, asker: NodeIndex, call: Call) -> CallAnswer {
        let carried_out = match call {
            Call::Minio(message) => Ok(self.minio.answer(message).await),
            Call::Positions => Ok(CallAnswer::Positions(Vec::new())),
            Call::Pools => Ok(CallAnswer::Pools(PoolState::Starting)),
            Call::Identify { ticket } => {
                self.drives.identify(asker, ticket).await.map(CallAnswer::PositionReports)
            }
            Call::Format { .. } | Call::Mark { .. } => Ok(self.drives.obey(call).await),
            Call::Report { name } if name == STATE_REPORT => {
                Ok(CallAnswer::Report(self.reshape.state_report()))
            }
            Call::Describe
            | Call::End { .. }
            | Call::Tell { .. }
            | Call::Freeze { .. }
            | Call::Rebuild(_)
            | Call::Move(_)
            | Call::Report { .. } => Err("this node is still starting".to_owned()),
        };
        carried_out.unwrap_or_else(CallAnswer::Refused)
    }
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
    fn the_not_initialized_response_has_the_right_content_length() {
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
