//! Assembles the S3 server of a rescue: one core, no peers and no background work.

use std::collections::BTreeMap;
use std::future::ready;
use std::rc::Rc;

use basalt_admin::monitoring::Metrics;
use basalt_cluster::health::{Health, HealthResponse};
use basalt_engine::runtime::CoreRuntime;
use basalt_engine::runtime::balancer::ConnectionBalancer;
use basalt_engine::runtime::signals::Signals;
use basalt_engine::seam::{Clock, Spawn};
use basalt_http::server::{NodeServices, Server, ServerSettings};
use basalt_notify::webhook::CoreShare;
use basalt_store::{Error, Store};
use basalt_transport::{http_transport, tcp_dialer};
use futures_channel::oneshot;
use futures_util::FutureExt;

use super::listener::{Arrival, CoreListener};
use super::{NodeConfig, StartFailure, memory};

/// Also gives `store` the keys and the clients of key services and tiers.
pub(crate) fn server(runtime: &CoreRuntime, config: &NodeConfig, store: &Store) -> Server {
    let health = |question| {
        let is_good = matches!(question, Health::Live | Health::Ready | Health::ClusterRead);
        ready(HealthResponse { is_good, headers: Vec::new() }).boxed_local()
    };
    let no_status = Error::NotLoaded { what: "the status of a rescue's drives" };
    let services = NodeServices {
        part: CoreShare { node: config.address.to_string(), core: 0, cores: 1 },
        health: Box::new(health),
        metrics: Metrics {
            are_public: true,
            page: Box::new(|_| ready(String::new()).boxed_local()),
        },
        admin: Rc::new(move |_| ready(Err(no_status.clone())).boxed_local()),
        poll_nodes: Rc::new(|_, _| ready(Vec::new()).boxed_local()),
        sessions: Rc::new(|_| ready(Vec::new()).boxed_local()),
        probes: Default::default(),
        transport: http_transport::transport(runtime, config.authorities.clone()),
        lines: tcp_dialer::dialer(runtime, config.authorities.clone()),
        brokers: None,
    };
    store.set_shared_memory(config.shared_memory.clone());
    let connect = |trust| http_transport::transport(runtime, trust);
    store.keyring().use_services(config.kms.clients(store.runtime(), &connect));
    let settings = ServerSettings { users: Vec::new(), console: None, ..config.settings.clone() };
    let server = Server::new(store.clone(), settings, services);
    server.limit_to_rescue();
    runtime.spawn(memory::watch(runtime.clone(), config.memory_bytes));
    server
}

/// Starts to listen. The future ends after a stop signal, once the requests in flight have.
pub(crate) fn listen<'a>(
    runtime: &'a CoreRuntime,
    config: &NodeConfig,
    server: Server,
    signals: &'a Signals,
) -> Result<impl Future<Output = ()> + use<'a>, StartFailure> {
    let (stop, stopped) = oneshot::channel::<()>();
    let (balancer, mut inlets) =
        ConnectionBalancer::new(1, Arrival::CLASSES, &[], &BTreeMap::new());
    let address = config.address;
    let listener = CoreListener::new(
        runtime,
        config,
        server,
        None,
        balancer.into(),
        stopped.map(drop).shared(),
    )
    .and_then(|it| it.listen(address, None, inlets.remove(0)).map(|()| it))
    .map_err(|error| StartFailure::Address { address, reason: error.to_string() })?;
    Ok(async move {
        signals.arrived(runtime).await;
        drop(stop);
        listener.close_to_clients(runtime.now()).await;
    })
}
