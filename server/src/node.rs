//! Runs a node: this machine's drives, the cores that own them, and the S3 endpoint on every core.
//!
//! Start-up examines every drive location, formats new drives (all at the first start, later those
//! of an added pool), starts the cores, opens each drive on its owning core, and listens. Shutdown
//! stops accepting connections, lets requests finish and closes the drives.

mod admission;
pub(crate) mod bootstrap;
mod certificate_expiry;
mod console;
mod doubts;
mod drives;
pub(crate) mod initial_buckets;
mod layout;
mod listener;
mod memory;
mod peer_service;
mod pools;
mod readiness;
pub(crate) mod rescue;
mod services;
mod settings;
mod shutdown;
pub mod systemd;
mod takeover;

use std::cell::RefCell;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::ops::ControlFlow;
use std::rc::Rc;
use std::sync::atomic::AtomicU16;
use std::sync::{Arc, Barrier, Mutex, OnceLock, mpsc};
use std::time::Duration;

use basalt_admin::bench::Probes;
use basalt_admin::freeze::FreezeControl;
use basalt_admin::metrics::gather::{self, CollectorMessage, CoreCollector, CoreQuery, CoreReport};
use basalt_admin::metrics::{Gauges, MetricPages};
use basalt_admin::status::traffic::{ClusterTraffic, TrafficLog};
use basalt_admin::stream_source::ActivityFeed;
use basalt_cluster::core_assignment;
use basalt_cluster::drives::Drive;
use basalt_cluster::format::{self, Plan};
use basalt_cluster::health::{self, Overview, SetsSnapshot};
use basalt_cluster::job_router::{self, JobQueues, JobRouter};
use basalt_cluster::local_drives;
use basalt_cluster::peers::config::Cluster;
use basalt_cluster::peers::moved_drives;
use basalt_cluster::peers::nodes::Nodes;
use basalt_cluster::reshape::NodeReshape;
use basalt_cluster::runner::Runner;
use basalt_cluster::shutdown::{ExitAction, ShutdownHandle};
use basalt_cluster::supervisor::liveness::StallDetector;
use basalt_cluster::workers::upgrade;
use basalt_config::error::CommandError;
use basalt_config::memory::directory_cache_bytes;
use basalt_engine::Error;
use basalt_engine::level::FeatureLevel;
use basalt_engine::md5::SharedLanes;
use basalt_engine::node_clock::NodeClock;
use basalt_engine::runtime::balancer::{ConnectionBalancer, ConnectionHandoff};
use basalt_engine::runtime::core_queue::{CoreReceiver, Outbox, outbox};
use basalt_engine::runtime::huge_pages::{HugePages, LoadWatch};
use basalt_engine::runtime::signals::Signals;
use basalt_engine::runtime::{CoreId, CoreRuntime, Options, start};
use basalt_engine::seam::{Clock, Spawn};
use basalt_http::server;
use basalt_net::cores::{CoreMailbox, Envelope, Owners};
use basalt_net::link::frames_sent;
use basalt_net::node::NodeIndex;
use basalt_net::reachability::Reachability;
use basalt_net::wire::handshake::ChannelKind;
use basalt_s3::stats;
use basalt_sets::payload::long_reads::LongReads;
use basalt_sets::payload::sharing::SharedReads;
use basalt_sets::sets::client_impact::ClientActivity;
use basalt_sets::shared_memory::SharedMemory;
use basalt_sets::staging::long_writes::LongWrites;
use basalt_sets::warnings::Warnings;
use basalt_settings::DynamicConfig;
use basalt_store::{Deployment, LOST_AFTER, PART_BYTES_MIN, Store};
use basalt_transport::certificates::{Certificates, TrustRoots};
use futures_util::future::{Either, join_all, select};

use crate::minio::setup::MinioSetup;
use bootstrap::{distributed, drive_paths, standalone};
use drives::{own_supervisors, start_drive_workers};
use listener::{Arrival, CoreListener};
use pools::NodePools;
use services::{for_peers, forward, peers, serve_s3};
use shutdown::{CoreShutdown, Stop};
use takeover::NodeTakeover;

/// Messages that may wait for one core.
const QUEUE_MESSAGES: usize = 16 * 1024;
/// How many times, and at what interval, an address in use is retried: four seconds in total.
const ADDRESS_LOOKS: u32 = 200;
const ADDRESS_LOOK: Duration = Duration::from_millis(20);

/// A drive position, on this node or on another.
#[derive(Clone, Debug)]
pub enum DriveSlot {
    Here(Drive),
    There(NodeIndex),
}

impl DriveSlot {
    /// The drive, if it is this node's.
    pub fn here(&self) -> Option<&Drive> {
        match self {
            Self::Here(drive) => Some(drive),
            Self::There(_) => None,
        }
    }
}

/// Everything that was decided before a node starts.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// The drive positions, by set and then by position.
    pub sets: Vec<Vec<DriveSlot>>,
    /// The drives' names for operators, in the same order.
    pub names: Vec<Vec<String>>,
    /// The number of sets in each pool.
    pub pool_sets: Vec<usize>,
    pub pool_arguments: Vec<String>,
    pub reshape: Arc<NodeReshape>,
    /// `None`: all drives are here.
    pub cluster: Option<Cluster>,
    pub address: SocketAddr,
    /// HTTPS in place of HTTP.
    pub certificates: Option<Certificates>,
    /// The CAs that outbound requests trust.
    pub authorities: TrustRoots,
    pub cores: u16,
    /// The memory budget of the process.
    pub memory_bytes: u64,
    /// The memory budget for the buffers of each core's connections.
    pub connections_bytes: u64,
    pub arena_bytes: u64,
    /// The memory budget for the index of each drive.
    pub index_bytes: u64,
    pub shared_memory: SharedMemory,
    pub settings: server::ServerSettings,
    /// Whether metrics can be read without credentials.
    pub public_metrics: bool,
    /// The settings that can change at runtime, as given in the environment.
    pub adjustable: DynamicConfig,
    pub minio: MinioSetup,
    pub kms: basalt_kms::KmsConfig,
}

impl NodeConfig {
    fn this(&self) -> NodeIndex {
        self.cluster.as_ref().map_or(NodeIndex(0), |cluster| cluster.this)
    }
}

#[derive(Debug, thiserror::Error)]
pub enum StartFailure {
    #[error(transparent)]
    Cores(#[from] basalt_engine::runtime::StartError),
    #[error(transparent)]
    Formation(#[from] format::LayoutMismatch),
    #[error("drive {drive}: {error}")]
    Drive { drive: String, error: Error },
    #[error("cannot listen on {address}: {reason}")]
    Address { address: SocketAddr, reason: String },
    #[error(transparent)]
    CoreFailed(#[from] basalt_engine::runtime::CoreFailure),
    #[error("cannot install signal handlers: {0}")]
    Signals(std::io::Error),
    #[error("cannot start a thread: {0}")]
    Thread(std::io::Error),
    #[error(transparent)]
    Takeover(#[from] CommandError),
}

/// Takes over the stop signals, once per process. Threads that start afterwards do not receive them.
pub(crate) fn block_signals() -> Result<Arc<Signals>, StartFailure> {
    static SIGNALS: OnceLock<Arc<Signals>> = OnceLock::new();
    if let Some(signals) = SIGNALS.get() {
        return Ok(Arc::clone(signals));
    }
    let signals = Signals::block().map_err(StartFailure::Signals)?;
    Ok(Arc::clone(SIGNALS.get_or_init(|| Arc::new(signals))))
}

/// Runs a node until a stop is requested. `ready` is called once it serves, with the settings in effect.
pub fn run(
    config: NodeConfig,
    ready: impl Fn(&DynamicConfig) + Send + Sync + 'static,
) -> Result<ExitAction, StartFailure> {
    let signals = block_signals()?;
    // Larger deployments keep huge pages: their speed matters more than their idle memory.
    let is_single_drive = config.sets.iter().flatten().count() == 1;
    let huge_pages = HugePages::new(is_single_drive).map_err(StartFailure::Thread)?;
    basalt_sets::set_name::init(&config.pool_sets);
    check_address(config.address)?;
    let warnings = doubts::first_warnings(&config);
    let listed = config;
    let (mut config, plan) = match form(&listed, &signals)? {
        ControlFlow::Continue(formed) => formed,
        ControlFlow::Break(action) => return Ok(action),
    };
    basalt_sets::set_name::init_unlisted(plan.paths.unlisted().collect());
    for set in plan.sets_without_quorum() {
        tracing::warn!(
            set = set.0,
            last_resort = basalt_cluster::LAST_RESORT,
            "starting without erasure {}: fewer than half of its drives were found. Requests for \
             its keys return 503 until you bring its nodes and drives online",
            basalt_sets::set_name::of(set)
        );
    }
    let takeover = NodeTakeover::of(&config, &plan)?;
    if takeover.is_some() {
        config.index_bytes -= directory_cache_bytes(config.index_bytes);
    }
    let ending = ShutdownHandle::default();
    let cores = config.cores;
    let (outbox, inlets) = outbox::<Envelope>(cores, QUEUE_MESSAGES);
    let (stops, stop_inlets) = shutdown::queues(cores);
    let (words, word_inlets) = gather::queues(cores);
    let (looks, look_inlets) = health::queues(cores);
    let owners = core_assignment::assign_owners(
        &distributed::nodes(&config, config.this()),
        config.this(),
        cores.into(),
    );
    let spared = core_assignment::drive_only_cores(&owners, cores.into());
    let slots = config.sets.iter().flatten().zip(owners.iter().flatten());
    let devices = slots.filter_map(|(slot, owner)| Some((slot.here()?.device, *owner)));
    let placement = crate::machine::place_cores(cores, devices, &spared);
    let (balancer, connection_inlets) =
        ConnectionBalancer::new(cores, Arrival::CLASSES, &spared, &placement.queue_cores);
    let (jobs, job_inlets) = JobQueues::new(cores, &spared);
    let other_inlets = connection_inlets.into_iter().zip(job_inlets);
    let inlets =
        inlets.into_iter().zip(stop_inlets).zip(word_inlets).zip(look_inlets).zip(other_inlets);
    let inlets = inlets.map(|((((envelopes, stop), words), looks), (connections, jobs))| {
        Some(CoreReceivers { envelopes, stop, words, looks, connections, jobs })
    });
    let processors = usize::from(crate::machine::default_cores()).saturating_sub(spared.len());
    let shared = Arc::new(Shared {
        locked_secrets: Arc::default(),
        warnings,
        client_activity: ClientActivity::default(),
        long_writes: LongWrites::default(),
        long_reads: LongReads::default(),
        clock: OnceLock::new(),
        owners,
        silences: StallDetector::default(),
        outbox,
        stops,
        words,
        looks,
        balancer: Arc::new(balancer),
        jobs,
        inlets: Mutex::new(inlets.collect()),
        drive_level: Mutex::default(),
        established_cores: AtomicU16::new(0),
        opened: Barrier::new(usize::from(cores)),
        signals,
        load_watch: huge_pages.load_watch(),
        reach: Reachability::new(config.cluster.as_ref().map_or(1, |cluster| cluster.nodes.len())),
        traffic: TrafficLog::default(),
        ready: Box::new(ready),
        ending: ending.clone(),
        takeover: takeover.clone(),
        pools: NodePools::of(&listed, &plan),
        probes: services::probes(&config),
        initial_buckets: initial_buckets::find(&config),
        reads: SharedReads::new(&config.shared_memory),
        md5_lanes: Arc::new(SharedLanes::new(processors)),
        #[cfg(feature = "brokers")]
        brokers: basalt_brokers::BrokerThread::new(config.authorities.clone()),
        config,
        plan,
    });
    let options = Options::new(cores, shared.config.arena_bytes).with_affinity(placement.affinity);
    let running = start(&options, move |runtime| core_main(runtime, Arc::clone(&shared)))?;
    running.join()?;
    takeover.map_or(Ok(()), |takeover| takeover.finish())?;
    Ok(ending.ended())
}

/// Start-up state shared by all cores. The request path uses only the queues.
struct Shared {
    config: NodeConfig,
    plan: Plan,
    owners: Owners,
    silences: StallDetector,
    outbox: Outbox<Envelope>,
    stops: Outbox<Stop>,
    words: Outbox<CollectorMessage>,
    looks: Outbox<SetsSnapshot>,
    balancer: Arc<ConnectionBalancer<Arrival>>,
    jobs: JobQueues,
    inlets: Mutex<Vec<Option<CoreReceivers>>>,
    /// The highest feature level of this node's drives. It is complete once they are open.
    drive_level: Mutex<FeatureLevel>,
    /// The cores that have started their services.
    established_cores: AtomicU16,
    /// No core asks another core's drives anything before they are open.
    opened: Barrier,
    signals: Arc<Signals>,
    load_watch: LoadWatch,
    /// Which other nodes this node's cores can reach.
    reach: Reachability,
    traffic: TrafficLog,
    ready: Box<dyn Fn(&DynamicConfig) + Send + Sync>,
    ending: ShutdownHandle,
    probes: Probes,
    /// How many stored secrets this node cannot decrypt.
    locked_secrets: Arc<std::sync::atomic::AtomicUsize>,
    warnings: Warnings,
    client_activity: ClientActivity,
    long_writes: LongWrites,
    long_reads: LongReads,
    clock: OnceLock<NodeClock>,
    initial_buckets: Arc<server::InitialBuckets>,
    reads: Arc<SharedReads>,
    md5_lanes: Arc<SharedLanes>,
    #[cfg(feature = "brokers")]
    brokers: basalt_brokers::BrokerThread,
    takeover: Option<Arc<NodeTakeover>>,
    pools: Option<NodePools>,
}

impl Shared {
    fn pools(&self) -> &NodePools {
        self.pools.as_ref().expect("the node has peers")
    }
}

/// The receiving ends of one core's queues.
struct CoreReceivers {
    envelopes: CoreReceiver<Envelope>,
    stop: CoreReceiver<Stop>,
    words: CoreReceiver<CollectorMessage>,
    looks: CoreReceiver<SetsSnapshot>,
    connections: CoreReceiver<ConnectionHandoff<Arrival>>,
    jobs: CoreReceiver<job_router::Message>,
}

/// Checks that the address is free. The cores share their listening sockets, so binding those would not
/// detect a second server. After a process is killed, the kernel keeps listening while its io_uring accepts
/// are in flight, so an address in use is retried for a while.
pub(crate) fn check_address(address: SocketAddr) -> Result<(), StartFailure> {
    let mut looks = 0;
    loop {
        match std::net::TcpListener::bind(address) {
            Ok(_) => return Ok(()),
            Err(error) if error.kind() == ErrorKind::AddrInUse && looks < ADDRESS_LOOKS => {
                looks += 1;
                std::thread::sleep(ADDRESS_LOOK);
            }
            Err(error) => {
                return Err(StartFailure::Address { address, reason: error.to_string() });
            }
        }
    }
}

/// Examines the drives and formats new ones on a separate core, together with any other nodes.
/// Returns the configuration with each path at its drive's position, unless the process has to
/// stop or restart first.
fn form(
    config: &NodeConfig,
    signals: &Arc<Signals>,
) -> Result<ControlFlow<ExitAction, (NodeConfig, Plan)>, StartFailure> {
    let (sender, receiver) = mpsc::channel();
    let (config, signals) = (Arc::new(config.clone()), Arc::clone(signals));
    let options = Options::new(1, config.arena_bytes.min(64 << 20));
    let running = start(&options, move |runtime| {
        let (config, signals, sender) = (Arc::clone(&config), Arc::clone(&signals), sender.clone());
        async move {
            let mut config = NodeConfig::clone(&config);
            drive_paths::arrange(&runtime, &mut config).await;
            let formed = match &config.cluster {
                None => standalone::form(&runtime, &config).await.map(ControlFlow::Continue),
                Some(cluster) => {
                    let agreeing = std::pin::pin!(distributed::agree(&runtime, &config, cluster));
                    let stop_signal = std::pin::pin!(signals.arrived(&runtime));
                    match select(agreeing, stop_signal).await {
                        Either::Left((agreed, _)) => agreed,
                        Either::Right(_) => Ok(ControlFlow::Break(ExitAction::ForGood)),
                    }
                }
            };
            let labelled = |plan: Plan| {
                drive_paths::log_plan(&config, &plan);
                let mut config = drive_paths::by_position(&config, &plan);
                drive_paths::label(&mut config, plan.deployment);
                (config, plan)
            };
            // The receiver waits for exactly this.
            let _ = sender.send(formed.map(|plan| plan.map_continue(labelled)));
        }
    })?;
    let formed = receiver.recv();
    running.join()?;
    formed.expect("a core that ended well has answered")
}

async fn core_main(runtime: CoreRuntime, shared: Arc<Shared>) {
    let core = runtime.core();
    doubts::use_clock(&runtime, &shared);
    let inlets = shared.inlets.lock().expect("no core panicked here")[usize::from(core.0)].take();
    let inlets = inlets.expect("each core starts once");
    let hosts = own_supervisors(&runtime, &shared);
    let outbox = shared.outbox.clone();
    let peers = shared.config.cluster.as_ref().map(|of| peers(&runtime, &shared, of));
    let forward = forward(peers.clone());
    let (owners, serve) =
        (shared.owners.clone(), local_drives::serve(hosts.clone(), shared.reach.changes().clone()));
    let mailbox = CoreMailbox::new(runtime.clone(), owners, outbox, serve, forward);
    inlets.envelopes.attach(&runtime, {
        let mailbox = mailbox.clone();
        move |envelope| mailbox.receive(envelope)
    });
    let formed = drives::only(&hosts, |set| !shared.plan.is_pending(set));
    let level = drives::open(&formed, &shared).await;
    let deployment = Deployment {
        id: shared.plan.deployment,
        founded_sets: shared.plan.founded_sets,
        has_several_pools: shared.config.pool_sets.len() > 1,
        removed: shared.plan.removed,
        maps: shared.plan.maps.clone(),
        parity: shared.config.adjustable.parity.clone(),
        part_bytes_min: PART_BYTES_MIN,
        lost_after: LOST_AFTER,
        admitted_bytes_max: shared.config.arena_bytes / 2,
    };
    let places = Rc::new(layout::of(&shared.config));
    let nodes = Nodes::new(&runtime, places.this, peers.clone());
    let gathering = CoreCollector::new(&runtime, shared.words.clone(), shared.config.cores);
    let witness = ActivityFeed::new(gathering.clone(), shared.plan.deployment, places.clone());
    let freeze = FreezeControl::new(gathering.clone(), nodes.clone(), places.clone());
    let store = Store::new(mailbox.clone(), runtime.clone(), deployment);
    store.sets().start_with_pending(shared.plan.pending_sets);
    store.sets().share_warnings(shared.warnings.clone());
    store.sets().share_client_activity(shared.client_activity.clone());
    store.stager().share_long_writes(shared.long_writes.clone());
    store.payload_io().share_long_reads(shared.long_reads.clone());
    store.set_shared_memory(shared.config.shared_memory.clone());
    store.payload_io().share_reads(Arc::clone(&shared.reads));
    store.minio().allow_random_etags(shared.config.settings.skips_md5);
    store.stager().hashing().share_lanes(shared.md5_lanes.clone(), store.runtime().clone());
    store.sets().learn_stored_level(level);
    let queues = shared.jobs.clone();
    let jobs = JobRouter::attach(&runtime, &store, peers.clone(), queues, inlets.jobs);
    let minio = takeover::attach(&runtime, &shared, &store, peers.clone(), &mailbox);
    let adjusted = Rc::new(RefCell::new(shared.config.adjustable.clone()));
    upgrade::refuse_earlier_releases(&store, &shared.reach);
    let runner = Runner::new(runtime.clone()).with_connectivity(nodes.connectivity());
    start_drive_workers(&runner, &formed, &store.for_records(), &shared, peers.as_ref(), &adjusted);
    if let Some(peers) = &peers {
        peers.connect_all(&ChannelKind::ALL);
        store.sets().disregard_own_stalls(&peers.own_stalls());
        store.payload_io().yield_to_peers(peers.reachability().reply_backlog().clone());
        health::local_changes::start(&store, peers, core == CoreId(0));
    }
    doubts::watch_clock(&store, &shared);
    let mut stopping =
        CoreShutdown::new(&runtime, shared.stops.clone(), inlets.stop, shared.config.cores);
    let stopped = stopping.begun();
    let pages = MetricPages::new(
        places.clone(),
        gathering.clone(),
        shared.balancer.counts().clone(),
        shared.config.memory_bytes,
        shared.warnings.clone(),
        (
            shared.config.settings.wrapping.master_key().is_some(),
            shared.config.kms.has_service().then(|| shared.config.kms.counters()),
        ),
    );
    let gauges =
        Gauges::new(&runner, store.clone(), places.clone(), hosts.clone(), adjusted.clone());
    let overview = Overview::new(&runtime, places, nodes.clone(), inlets.looks);
    let reshaper = pools::reshaper(&shared, &store, &overview);
    reshaper.follow(&runner, &hosts, shared.config.cores);
    doubts::announce_copy(&shared, &store, &overview);
    let admin = (&witness, &freeze, pages.activity_reporter());
    let for_peers =
        for_peers(&runtime, &shared, &mailbox, &store, &nodes, admin, (&minio, jobs, reshaper));
    runtime.spawn(moved_drives::follow(overview.clone(), mailbox.clone()));
    if core == CoreId(0) {
        runtime.spawn(memory::watch(runtime.clone(), shared.config.memory_bytes));
        let (looks, cores) = (shared.looks.clone(), shared.config.cores);
        runtime.spawn(overview.clone().watch(store.clone(), minio.clone(), looks, cores));
    }
    let seen = (overview.clone(), witness, freeze);
    let server = serve_s3(&runtime, &shared, store.clone(), seen, pages, minio.clone());
    if core == CoreId(0) {
        server.start_node_workers(&runner);
    }
    takeover::follow(&runtime, &shared, &server, minio);
    initial_buckets::start(&runtime, &shared, &server);
    drives::start_deployment_workers(&runner, &store, &shared, peers.as_ref());
    drives::start_services(&runner, &server, &shared, &adjusted);
    if let Some((endpoint, peers)) = for_peers.as_ref().zip(peers.clone()) {
        pools::follow(&shared, &endpoint.serving, peers);
    }
    if shared.plan.pending_sets > 0 {
        let (shared, workers) = (Arc::clone(&shared), (runner.clone(), server.clone()));
        runtime.spawn(pools::add_pending(
            shared,
            hosts.clone(),
            workers,
            peers.clone(),
            adjusted.clone(),
        ));
    }
    let telling = systemd::notify_forever(gathering.clone(), overview.clone());
    let (collector, log) = (gathering.clone(), shared.traffic.clone());
    if core == CoreId(0) && peers.is_some() {
        runtime.spawn(console::log_traffic(log.clone(), collector.clone()));
    }
    let sampled = ClusterTraffic { overview: overview.clone(), collector, log };
    runtime.spawn(settings::follow(store, overview.clone(), server.clone(), adjusted.clone()));
    gathering.attach(inlets.words, {
        let (server, hosts, index_bytes_max) =
            (server.clone(), hosts.clone(), shared.config.index_bytes);
        let drives = move || hosts.values().filter_map(|host| host.drive()).collect::<Vec<_>>();
        move |question| match question {
            CoreQuery::Counts => CoreReport::Counts(Box::new(stats::Counts {
                drive_requests: mailbox.asked(),
                frames: frames_sent(),
                core_messages: basalt_net::cores::messages_received(),
                index_bytes: drives().iter().map(|drive| drive.index_memory_bytes()).sum(),
                index_bytes_max: drives().len() as u64 * index_bytes_max,
                read_copy_bytes: drives().iter().map(|drive| drive.read_copy_bytes()).sum(),
                ..server.counts()
            })),
            CoreQuery::Traces { wanted, after, until } => {
                CoreReport::Lines(server.trace_subscribers().poll(&wanted, after, until))
            }
            CoreQuery::Events { awaited, after, until } => {
                CoreReport::Lines(server.listeners().poll(awaited, after, until))
            }
            CoreQuery::Workers => CoreReport::Workers(runner.statuses()),
            CoreQuery::Services => CoreReport::Services(Box::new(server.service_status())),
            CoreQuery::Sessions(filter) => {
                CoreReport::Sessions(server.identities().issued_sessions(&filter))
            }
            CoreQuery::Pulse => CoreReport::Done,
            CoreQuery::Background { wants_scan } => {
                CoreReport::Background(Box::new(gauges.read(wants_scan)))
            }
            CoreQuery::Freeze(is_frozen) => {
                server.freeze(is_frozen);
                CoreReport::Done
            }
        }
    });
    let ready = readiness::await_if_alone(&runtime, &shared, &overview);
    select(std::pin::pin!(ready), stopped.clone()).await;
    let last = server.clone();
    let (config, balancer) = (&shared.config, Arc::clone(&shared.balancer));
    let door = CoreListener::new(&runtime, config, server, for_peers, balancer, stopped.clone());
    let opened = door.and_then(|door| {
        let peer_address = config.cluster.as_ref().and_then(|cluster| cluster.peer_address);
        door.listen(config.address, peer_address, inlets.connections)?;
        if let (CoreId(0), Some(site)) = (core, &shared.config.settings.console) {
            console::open(&runtime, site, &door, sampled);
        }
        Ok(door)
    });
    let door = match opened {
        Ok(door) => Some(door),
        Err(error) => {
            tracing::error!(core = core.0, %error, "this core cannot listen");
            None
        }
    };
    if core == CoreId(0) {
        shared.load_watch.begin();
        let telling = async {
            takeover::await_serving(&shared, &runtime).await;
            last.await_buckets().await;
            last.settings().await_cluster_start().await;
            (shared.ready)(&adjusted.borrow());
            telling.await;
        };
        select(std::pin::pin!(await_signal(&runtime, &shared)), std::pin::pin!(telling)).await;
        systemd::notify_stopping(shared.ending.ended());
    }
    stopped.await;
    last.freeze(false);
    // Other nodes go on writing to these drives meanwhile.
    let (shards, began) = (local_drives::drain(&hosts), runtime.now());
    futures_util::join!(shards, join_all(door.iter().map(|door| door.drain(began))));
    stopping.await_others().await;
    join_all(door.iter().map(|door| door.close_to_clients(began))).await;
    if core == CoreId(0) {
        services::store_sessions(&last, &gathering).await;
    }
    last.settle_webhooks().await;
    last.store().registers().await_certificates().await;
    stopping.await_others().await;
    door.iter().for_each(CoreListener::close_to_peers);
    local_drives::close(&hosts).await;
}

/// Waits for SIGTERM or SIGINT and tells every core.
async fn await_signal(runtime: &CoreRuntime, shared: &Shared) {
    shared.signals.arrived(runtime).await;
    tracing::info!("stopping: waiting for requests in flight");
    shutdown::broadcast_stop(&shared.stops, shared.config.cores, Stop::Begun);
}
