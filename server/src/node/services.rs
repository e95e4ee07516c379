//! Assembles one core's S3 server, peer service and connections to peers.

use std::rc::Rc;
use std::sync::Arc;

use basalt_admin::bench::Probes;
use basalt_admin::freeze::FreezeControl;
use basalt_admin::metrics::gather::CoreCollector;
use basalt_admin::metrics::{self, MetricPages};
use basalt_admin::monitoring;
use basalt_admin::status::activity::ActivityReporter;
use basalt_admin::status::{ClusterStatus, sessions};
use basalt_admin::stream_source::ActivityFeed;
use basalt_bench::probe;
use basalt_cluster::drives::{DATA_FILE, is_previous};
use basalt_cluster::health::{self, Overview};
use basalt_cluster::job_router::JobRouter;
use basalt_cluster::peers::config::Cluster;
use basalt_cluster::peers::connection::{self, NodeDial, NodePeers};
use basalt_cluster::peers::nodes::Nodes;
use basalt_cluster::reshape::Reshaper;
use basalt_cluster::shutdown::ExitAction;
use basalt_cluster::takeover::router::Router;
use basalt_engine::runtime::{CoreId, CoreRuntime};
use basalt_engine::seam::Spawn;
use basalt_http::server::{self, Server};
use basalt_net::cores::{CoreMailbox, Forward};
use basalt_net::peers::Peers;
use basalt_net::wire::handshake::Identity;
use basalt_notify::webhook::CoreShare;
use basalt_store::Store;
use basalt_transport::outbound::Origin;
use basalt_transport::{http_transport, tcp_dialer};
use futures_util::FutureExt;

use super::bootstrap::distributed;
use super::listener::PeerEndpoint;
use super::peer_service::RunningPeerService;
use super::{DriveSlot, NodeConfig, Shared, layout};

/// Creates this core's connections to other nodes.
pub(super) fn peers(runtime: &CoreRuntime, shared: &Shared, cluster: &Cluster) -> NodePeers {
    let dial = NodeDial::new(runtime, Rc::new(cluster.clone()), shared.config.certificates.clone());
    let tells = runtime.core() == CoreId(0);
    Peers::new(runtime.clone(), dial, identity(shared, cluster), shared.reach.clone(), tells)
}

fn identity(shared: &Shared, cluster: &Cluster) -> Identity {
    let views = shared.pools().change.views.clone();
    Identity { views, ..connection::identity(cluster, Some(shared.plan.deployment)) }
}

pub(super) fn forward(peers: Option<NodePeers>) -> Forward {
    match peers {
        Some(peers) => Rc::new(move |node, set, requests, answers| {
            peers.ask(node, set, requests, answers);
        }),
        None => Rc::new(|_, _, _, _| unreachable!("all drives are here")),
    }
}

/// Creates this core's peer service.
pub(super) fn for_peers(
    runtime: &CoreRuntime,
    shared: &Shared,
    mailbox: &CoreMailbox,
    store: &Store,
    nodes: &Nodes,
    (witness, freeze, reporter): (&ActivityFeed, &FreezeControl, ActivityReporter),
    (minio, jobs, reshaper): (&Option<Rc<Router>>, JobRouter, Reshaper),
) -> Option<PeerEndpoint> {
    let cluster = shared.config.cluster.as_ref()?;
    let deployment = shared.plan.deployment;
    Some(PeerEndpoint {
        identity: identity(shared, cluster),
        reach: shared.reach.clone(),
        credit_bytes: connection::credit_bytes(cluster, shared.config.arena_bytes),
        serving: Rc::new(RunningPeerService {
            runtime: runtime.clone(),
            mailbox: mailbox.clone(),
            deployment,
            pools: Arc::clone(&shared.pools().change),
            new_drives: shared.pools().new_drives(runtime, shared),
            store: store.clone(),
            paths: shared.plan.paths.clone(),
            slots: Rc::new(distributed::local_drive_slots(&shared.config)),
            nodes: nodes.clone(),
            traffic: shared.traffic.clone(),
            reach: shared.reach.clone(),
            ending: shared.ending.clone(),
            witness: witness.clone(),
            freeze: freeze.clone(),
            reporter,
            minio: minio.as_ref().map(|router| router.local.clone()),
            jobs,
            reshaper,
        }),
    })
}

/// Creates the probes of `basalt bench`, which all cores share.
pub(super) fn probes(config: &NodeConfig) -> Probes {
    let addresses = layout::of(config).nodes.into_iter().map(|node| node.endpoint).collect();
    let drives = config.sets.iter().flatten().filter_map(DriveSlot::here);
    let drives = drives.filter(|drive| !is_previous(&drive.path));
    let drives = drives.map(|drive| probe::Drive::new(drive.path.clone(), DATA_FILE)).collect();
    let node = probe::Node::new(addresses, config.this().0.into(), config.cores.into(), drives);
    let is_secure = config.certificates.is_some();
    let public = config.settings.public_url.get().and_then(|url| Origin::of(&url.parse().ok()?));
    let certified = public.filter(|url| is_secure && url.is_secure && config.cluster.is_none());
    Probes {
        node: Arc::new(node),
        authorities: is_secure.then(|| config.authorities.clone()),
        certified_address: certified.map(|url| url.to_string()),
    }
}

/// Stores the temporary credentials that this node's cores remember, before the node stops.
pub(super) async fn store_sessions(server: &Server, collector: &CoreCollector) {
    if let Ok(issued) = sessions::of_node(collector, Default::default()).await {
        server.identities().store_sessions(issued).await;
    }
}

pub(super) fn serve_s3(
    runtime: &CoreRuntime,
    shared: &Shared,
    store: Store,
    (overview, witness, freeze): (Overview, ActivityFeed, FreezeControl),
    pages: MetricPages,
    minio: Option<Rc<Router>>,
) -> Server {
    let config = &shared.config;
    let gate = minio.as_ref().map(|router| Arc::clone(&router.local.node.gate));
    let admin = ClusterStatus::new(
        store.clone(),
        super::pools::reshaper(shared, &store, &overview),
        shared.plan.deployment,
        config.settings.region.clone(),
        shared.ending.clone(),
        freeze,
        pages.clone(),
    )
    .with_takeover(minio);
    let admin = move |question| admin.clone().answer(question);
    let (cluster, collector) = (overview.clone(), pages.activity_reporter().collector);
    let sessions = move |filter| {
        sessions::of_cluster(cluster.clone(), collector.clone(), filter).boxed_local()
    };
    let (are_public, seen, counting) = (config.public_metrics, overview.clone(), store.clone());
    let page = Box::new(move |page| {
        let (pages, seen, store) = (pages.clone(), seen.clone(), counting.clone());
        let reply = async move {
            let used = match page {
                // While too few drives reply, these metrics are omitted rather than reported as
                // zero.
                metrics::MetricsPage::Cluster | metrics::MetricsPage::Bucket => {
                    store.buckets().list_with_usage().await.ok()
                }
                metrics::MetricsPage::Node | metrics::MetricsPage::Resource => None,
            };
            pages.page(page, seen, used.as_deref()).await
        };
        reply.boxed_local()
    });
    let metrics = monitoring::Metrics { are_public, page };
    let (places, nodes) = (overview.places.clone(), overview.nodes.clone());
    let look = move |topic, seen| witness.clone().ask_all(nodes.clone(), topic, seen);
    let ending = shared.ending.clone();
    let (checked, locked_secrets) = (store.clone(), Arc::clone(&shared.locked_secrets));
    // A client that has ordered a restart and waits for it may check health before the cores begin to stop.
    let health = move |question| {
        let (overview, store, ending) = (overview.clone(), checked.clone(), ending.clone());
        let is_open = gate.as_ref().is_none_or(|gate| gate.is_ready());
        let locked = locked_secrets.load(std::sync::atomic::Ordering::Relaxed);
        let answer = async move {
            let mut answer = overview.health(&store, question).await;
            answer.is_good &= question == health::Health::Live
                || (is_open && ending.ended() != ExitAction::ToStart);
            if locked > 0 && question != health::Health::Live {
                answer.headers.push(("x-basalt-locked-secrets", locked.to_string()));
            }
            answer
        };
        answer.boxed_local()
    };
    let node = server::NodeServices {
        part: CoreShare {
            node: places.endpoint(places.this).to_owned(),
            core: runtime.core().0,
            cores: config.cores,
        },
        health: Box::new(health),
        metrics,
        admin: Rc::new(admin),
        poll_nodes: Rc::new(look),
        sessions: Rc::new(sessions),
        probes: shared.probes.clone(),
        transport: http_transport::transport(runtime, config.authorities.clone()),
        lines: tcp_dialer::dialer(runtime, config.authorities.clone()),
        #[cfg(feature = "brokers")]
        brokers: Some(shared.brokers.on_core(runtime)),
        #[cfg(not(feature = "brokers"))]
        brokers: None,
    };
    let connect = |trust| http_transport::transport(runtime, trust);
    store.keyring().use_services(config.kms.clients(store.runtime(), &connect));
    let server = server::Server::new(store.clone(), config.settings.clone(), node);
    if runtime.core() == CoreId(0) {
        let locked_secrets = Arc::clone(&shared.locked_secrets);
        runtime.spawn(server.identities().clone().report_locked_secrets(locked_secrets));
    }
    server
}
