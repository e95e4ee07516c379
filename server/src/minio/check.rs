//! `basalt minio check`: reads MinIO's drives and reports what a takeover would carry over. It
//! writes and locks nothing.
//!
//! With several nodes, each serves its drives through the peer protocol on another port. The first
//! node runs the check and sends the result to the others.

use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use basalt_admin::minio_import::{self, Progress};
use basalt_cluster::drives;
use basalt_cluster::format::BOOTSTRAP_COORDINATOR;
use basalt_cluster::peers::config::Cluster;
use basalt_cluster::peers::connection::{self, NodeDial, NodePeers, PeerStream};
use basalt_cluster::takeover::calls::{Answer, Call, Conclusion};
use basalt_cluster::takeover::node::{LocalService, Mode};
use basalt_cluster::takeover::router::{RECONNECT_TIMEOUT, Router};
use basalt_config::environment::Environment;
use basalt_config::error::CommandError;
use basalt_engine::runtime::net::{Listener, ListenerHandle, TcpStream};
use basalt_engine::runtime::{CoreRuntime, Options};
use basalt_engine::seam::{Clock, Spawn};
use basalt_net::link::Stream;
use basalt_net::peers::Peers;
use basalt_net::reachability::Reachability;
use basalt_net::service;
use basalt_net::wire::handshake::{ChannelKind, Identity};
use basalt_transport::tls::Acceptor;
use clap::{Args, value_parser};

use super::targets;
use crate::bench::print;
use crate::cli::{GlobalFlags, Server};
use crate::config::Settings;
use crate::node::bootstrap::takeover::{self, Obstacle};
use crate::node::{self, NodeConfig, StartFailure};
use crate::start;

const ARENA_BYTES: u64 = 16 << 20;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const POLLS_PER_MESSAGE: u64 = 50;

#[derive(Args, Debug)]
#[command(after_help = "\
Run it as MinIO's user, with MinIO's arguments and environment; with several nodes, on all of them
at the same time. Give it the same --accept and --confirm as the server.
Exit codes: 0 no problems, 1 problems or differences that are not accepted, 2 invalid arguments.")]
pub struct Check {
    #[command(flatten)]
    pub(crate) server: Server,
    /// The nodes' checks connect to each other on the S3 port plus this number
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = value_parser!(u16).range(1..))]
    port_offset: u16,
}

pub(super) fn run(
    check: &Check,
    global: &GlobalFlags,
    environment: &Environment,
) -> Result<(), CommandError> {
    let config = Arc::new(configure(check, global, environment)?);
    let node = takeover::node(&config, Mode::Checking);
    let (shared, shows_progress) = (Arc::clone(&node), !global.quiet);
    let running = basalt_engine::runtime::start(&Options::new(1, ARENA_BYTES), move |runtime| {
        let (config, node) = (Arc::clone(&config), Arc::clone(&shared));
        async move {
            let local = LocalService::new(&runtime, Arc::clone(&node));
            if let Err(error) = take_part(&runtime, &config, local, shows_progress).await {
                node.conclusion.get_or_init(|| error.into());
            }
        }
    });
    let ended = running.map_err(StartFailure::from).and_then(|running| Ok(running.join()?));
    ended.map_err(start::refusal_of)?;
    match node.conclusion.get().expect("the check ends with a conclusion") {
        Conclusion::Refused { what, cause, remedy } => {
            Err(CommandError::machine(what, cause, remedy))
        }
        Conclusion::Checked { text, json, has_problems } => {
            print(&format!("{}\n", if global.json { json } else { text }.trim_end()))?;
            match has_problems {
                false => Ok(()),
                true => Err(CommandError::machine(
                    "not everything can be carried over",
                    "the report names the problems",
                    "follow its remedies, and run the check again",
                )),
            }
        }
    }
}

/// The server's configuration, with the ports of the check. It fails where [`start::prepare`] would.
fn configure(
    check: &Check,
    global: &GlobalFlags,
    environment: &Environment,
) -> Result<NodeConfig, CommandError> {
    let directory = std::env::current_dir().unwrap_or_default();
    let settings = Settings::decide(&check.server, global, environment, &directory)
        .map_err(|refusal| environment.locate(refusal))?;
    let credentials = super::setup::root_credentials(&settings)?.clone();
    let (this, paths) = start::local_paths(&settings)?;
    for warning in &settings.warnings {
        tracing::warn!("{warning}");
    }
    drives::file_max(environment)?;
    start::check_likely_mistakes(&settings, &paths, true)?;
    let drives = drives::describe_in_use(&paths, settings.allow_buffered)?;
    let config = start::server_config(settings, this, drives, credentials);
    let mut config = start::node_config(&config, start::memory_budget(&config)?);
    let Some(cluster) = &mut config.cluster else { return Ok(config) };
    let shifted = |port: u16| {
        port.checked_add(check.port_offset).ok_or_else(|| {
            let cause = format!("{port} + {} is not a port", check.port_offset);
            CommandError::usage("--port-offset is too large", cause, "choose a smaller one")
        })
    };
    for node in &mut cluster.nodes {
        node.port = shifted(node.port)?;
    }
    let address = cluster.peer_address.as_mut().unwrap_or(&mut config.address);
    address.set_port(shifted(address.port())?);
    node::check_address(*address).map_err(|failure| cannot_listen(&failure))?;
    Ok(config)
}

/// Returns once the node has a conclusion.
async fn take_part(
    runtime: &CoreRuntime,
    config: &NodeConfig,
    local: LocalService,
    shows_progress: bool,
) -> Result<(), CommandError> {
    let (mut peers, mut _listening) = (None, None);
    if let Some(cluster) = &config.cluster {
        let address = cluster.peer_address.unwrap_or(config.address);
        _listening = Some(listen(runtime, config, (cluster, address), &local)?);
        peers = Some(connect(runtime, config, cluster, &local).await);
    }
    let router = takeover::router(config, local, peers);
    if router.this == BOOTSTRAP_COORDINATOR {
        let conclusion = examine(runtime, config, &router, shows_progress).await;
        // A node may exit before its answer is sent.
        router.call_all(Call::Conclude(conclusion.unwrap_or_else(Conclusion::from))).await;
        return Ok(());
    }
    tracing::info!("the first node is checking the drives, and shows the progress");
    let mut connected_at = runtime.now();
    loop {
        if router.peers.iter().all(|it| it.is_connected(BOOTSTRAP_COORDINATOR)) {
            connected_at = runtime.now();
        }
        runtime.sleep(POLL_INTERVAL).await;
        match router.local.node.conclusion.get() {
            Some(_) => return Ok(()),
            None if runtime.now().since(connected_at) < RECONNECT_TIMEOUT => {}
            None => return Err(interrupted("the first node is no longer connected")),
        }
    }
}

async fn examine(
    runtime: &CoreRuntime,
    config: &NodeConfig,
    router: &Rc<Router>,
    shows_progress: bool,
) -> Result<Conclusion, CommandError> {
    let survey = match takeover::survey(config, router).await {
        Ok(Some(survey)) => survey,
        Ok(None) => {
            let remedy = "name the drives that MinIO runs with";
            let cause = "no directory has a .minio.sys/format.json";
            return Err(CommandError::machine("there is no MinIO deployment", cause, remedy));
        }
        Err(Obstacle::Refused(refusal)) => return Err(refusal),
        Err(Obstacle::Unavailable(cause)) => return Err(interrupted(cause)),
    };
    let (minio, handle) =
        (takeover::preview(runtime, config, router, &survey), runtime.clone().into());
    let setup = config.minio.for_import(&config.settings.base_config);
    let progress = |progress: &Progress| {
        if shows_progress {
            tracing::info!("{progress}");
        }
    };
    let report = minio_import::check(&handle, &minio, &setup, &survey.space, &progress).await;
    let mut report = report.map_err(|error| interrupted(error.to_string()))?;
    let unusable = targets::unusable(runtime, &config.authorities, &report.targets).await;
    report.empty_drives = survey.blank.into_values().collect();
    for (target, cause) in unusable {
        report.add_unusable_target(&target, &cause);
    }
    for (node, answer) in router.call_all(Call::Audit).await {
        match answer {
            Ok(Answer::Audit(paths)) => report.add_inaccessible(&node, paths),
            Ok(_) => {}
            Err(failure) => return Err(interrupted(format!("{node}: {failure}"))),
        }
    }
    Ok(Conclusion::Checked {
        text: report.to_string(),
        json: serde_json::to_string(&report).expect("a report has texts and numbers"),
        has_problems: report.has_problems(),
    })
}

/// Waits for all other nodes, unless the check ends first.
async fn connect(
    runtime: &CoreRuntime,
    config: &NodeConfig,
    cluster: &Cluster,
    local: &LocalService,
) -> NodePeers {
    let dial = NodeDial::new(runtime, Rc::new(cluster.clone()), config.certificates.clone());
    let (identity, reach) =
        (connection::identity(cluster, None), Reachability::new(cluster.nodes.len()));
    let peers = Peers::new(runtime.clone(), dial, identity, reach, false);
    peers.connect_all(&[ChannelKind::Steps]);
    let missing = || peers.others().filter(|node| !peers.is_connected(*node));
    let mut polls = 0u64;
    while missing().next().is_some() && local.node.conclusion.get().is_none() {
        runtime.sleep(POLL_INTERVAL).await;
        for node in missing().filter(|_| polls.is_multiple_of(POLLS_PER_MESSAGE)) {
            let (name, error) = (peers.name(node), peers.connect_error(node));
            tracing::info!(error, "waiting for `basalt minio check` on {name}");
        }
        polls += 1;
    }
    peers
}

fn listen(
    runtime: &CoreRuntime,
    config: &NodeConfig,
    (cluster, address): (&Cluster, SocketAddr),
    local: &LocalService,
) -> Result<ListenerHandle, CommandError> {
    let acceptor = config.certificates.as_ref().map(|found| Acceptor::watch(runtime, found));
    let endpoint = Rc::new(Endpoint {
        runtime: runtime.clone(),
        acceptor: acceptor.transpose().map_err(|error| cannot_listen(&error))?,
        identity: connection::identity(cluster, None),
        credit_bytes: connection::credit_bytes(cluster, ARENA_BYTES),
        service: Rc::new(local.clone()),
    });
    let listener = Listener::bind(runtime, address).map_err(|error| cannot_listen(&error))?;
    Ok(listener.serve(runtime, move |stream| {
        endpoint.runtime.spawn(Rc::clone(&endpoint).accept(stream));
    }))
}

/// Serves this node's drives to authenticated peers.
struct Endpoint {
    runtime: CoreRuntime,
    acceptor: Option<Acceptor>,
    identity: Identity,
    credit_bytes: u32,
    service: Rc<LocalService>,
}

impl Endpoint {
    async fn accept(self: Rc<Self>, stream: TcpStream) {
        let Some(acceptor) = &self.acceptor else {
            return self.serve(PeerStream::plain(stream)).await;
        };
        if let Some(stream) = acceptor.accept(stream).await {
            self.serve(PeerStream::secure(stream)).await;
        }
    }

    async fn serve(&self, stream: impl Stream) {
        let Self { runtime, identity, credit_bytes, service, .. } = self;
        let (runtime, identity, local) = (runtime.clone(), identity.clone(), Rc::clone(service));
        if let (None, ended) =
            service::serve(runtime, stream, identity, *credit_bytes, local, ()).await
        {
            tracing::warn!(%ended, "a node was refused as a peer");
        }
    }
}

fn cannot_listen(cause: &impl ToString) -> CommandError {
    let remedy = "choose another port with --port-offset, the same on every node";
    CommandError::machine("the check cannot listen for the other nodes", cause.to_string(), remedy)
}

fn interrupted(cause: impl Into<String>) -> CommandError {
    let remedy = "bring all drives and nodes online, and run it again on every node";
    CommandError::machine("the check did not finish", cause, remedy)
}
