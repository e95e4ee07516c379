//! The S3 API over HTTP.
//!
//! Every request takes one path. The connection runs HTTP/1.1 on a stream. The router decodes the
//! request target, authenticates the caller, identifies and authorizes the operation, and calls its
//! handler. Handlers read request data only through the body reader, which decodes and verifies it.
//! Errors become S3 codes in a single module.
//!
//! The same server provides health, metrics, the admin API, tracing, event notifications and
//! replication. The console is a client of these APIs on a separate port.
//!
//! Nothing here is `Send`: each [`Server`] belongs to one core.

mod browsers;
pub(crate) mod connection;
mod cors;
mod freeze;
mod initial_buckets;
mod keep_alive;
mod rescue;
mod router;
mod takeover;
mod trace;
mod wiring;
mod workers;

use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use basalt_admin::api::AdminApi;
use basalt_admin::monitoring::Monitoring;
use basalt_admin::status::activity::ServiceStatus;
use basalt_cluster::takeover::gate::Gate;
use basalt_encoding::allowed_origins::Origins;
use basalt_engine::handle::RuntimeHandle;
use basalt_iam::identity::Identities;
use basalt_iceberg::{Catalog, IcebergApi};
use basalt_notify::events::Listeners;
use basalt_notify::trace::{Audit, TraceSubscribers};
use basalt_notify::webhook::Webhooks;
use basalt_s3::api::S3Api;
use basalt_s3::auth::Authorizer;
use basalt_s3::events::Notifier;
use basalt_s3::limits::memory;
use basalt_s3::limits::spool::Spool;
use basalt_s3::limits::throttle::RequestLimit;
use basalt_s3::limits::timeouts::ConnectionTimeouts;
use basalt_s3::protocol::endpoint::Endpoint;
use basalt_s3::stats::{self, Counts};
use basalt_services::replication::scheduler::Replicator;
use basalt_services::sites::SiteReplicator;
use basalt_settings::DynamicConfig;
use basalt_store::Store;
use futures_util::future::join;

use crate::console_endpoint::ConsoleEndpoint;
use crate::sts::TokenService;

pub use initial_buckets::InitialBuckets;
pub use wiring::{NodeServices, ServerSettings};

/// The S3 endpoint of one core. Clones share it.
#[derive(Clone)]
pub struct Server {
    inner: Rc<Inner>,
}

struct Inner {
    // The APIs that requests are routed to.
    api: S3Api,
    iceberg: IcebergApi,
    administration: Rc<AdminApi>,
    monitoring: Monitoring,
    tokens: Rc<TokenService>,
    console: Option<ConsoleEndpoint>,

    // Shared with these APIs.
    store: Store,
    runtime: RuntimeHandle,
    identities: Identities,
    settings: basalt_settings::Settings,
    auth: Rc<Authorizer>,
    endpoint: Rc<Endpoint>,
    events: Rc<Notifier>,
    limit: Rc<RequestLimit>,
    replicator: Rc<Replicator>,
    spool: Spool,

    timeouts: ConnectionTimeouts,
    request_memory: memory::RequestMemory,
    origins: RefCell<Origins>,
    counters: Rc<stats::RequestCounters>,
    trace_subscribers: Rc<TraceSubscribers>,
    audits: Rc<Webhooks>,
    reports: Rc<Webhooks>,
    freeze: freeze::FreezeGate,
    /// Set if the deployment was taken over from MinIO.
    takeover: OnceCell<Arc<Gate>>,
    is_rescue: Cell<bool>,
    awaited_buckets: RefCell<Option<initial_buckets::Awaited>>,
}

impl Server {
    pub(crate) fn runtime(&self) -> &RuntimeHandle {
        &self.inner.runtime
    }

    pub(crate) fn authorizer(&self) -> &Rc<Authorizer> {
        &self.inner.auth
    }

    pub(crate) fn endpoint(&self) -> &Endpoint {
        &self.inner.endpoint
    }

    pub(crate) fn monitoring(&self) -> &Monitoring {
        &self.inner.monitoring
    }

    pub fn notifier(&self) -> Rc<Notifier> {
        Rc::clone(&self.inner.events)
    }

    pub fn replicator(&self) -> Rc<Replicator> {
        Rc::clone(&self.inner.replicator)
    }

    pub fn site_replicator(&self) -> Rc<SiteReplicator> {
        Rc::clone(&self.inner.administration.sites)
    }

    pub fn catalog(&self) -> &Rc<Catalog> {
        &self.inner.iceberg.catalog
    }

    pub fn token_service(&self) -> Rc<TokenService> {
        Rc::clone(&self.inner.tokens)
    }

    pub fn request_limit(&self) -> &RequestLimit {
        &self.inner.limit
    }

    pub fn request_memory(&self) -> &memory::RequestMemory {
        &self.inner.request_memory
    }

    pub fn identities(&self) -> &Identities {
        &self.inner.identities
    }

    pub fn settings(&self) -> &basalt_settings::Settings {
        &self.inner.settings
    }

    /// The webhooks, for the core that ships the node's log.
    pub fn reports(&self) -> Rc<Webhooks> {
        Rc::clone(&self.inner.reports)
    }

    /// The subscribers to this core's events.
    pub fn listeners(&self) -> &Rc<Listeners> {
        &self.inner.events.listeners
    }

    /// The subscribers to this core's request traces.
    pub fn trace_subscribers(&self) -> &Rc<TraceSubscribers> {
        &self.inner.trace_subscribers
    }

    /// Freezes or unfreezes S3 requests.
    pub fn freeze(&self, is_frozen: bool) {
        self.inner.freeze.set(is_frozen);
    }

    pub fn service_status(&self) -> ServiceStatus {
        let webhooks: [&Webhooks; 3] =
            [&self.inner.audits, &self.inner.reports, &self.inner.events.targets];
        ServiceStatus {
            is_frozen: self.inner.freeze.is_frozen(),
            webhooks: webhooks.into_iter().flat_map(Webhooks::statuses).collect(),
            tiers: self.store().payload_io().tier_stats(),
            compression: self.store().stager().compression_counts(),
            replication_errors: self.inner.replicator.state.last_errors.borrow().clone(),
            site_errors: self.inner.administration.sites.last_errors.borrow().clone(),
        }
    }

    /// What this core counted so far.
    pub fn counts(&self) -> Counts {
        Counts {
            audits: self.inner.audits.sent(),
            reports: self.inner.reports.sent(),
            events: self.inner.events.targets.sent(),
            endpoints: self.inner.administration.endpoints.borrow().clone(),
            replicated: self.inner.replicator.replicated.get(),
            replication_targets: self.inner.replicator.metrics(),
            received_replicas: self.inner.replicator.replication.received(),
            windows: self.store().payload_io().windows(),
            compression: self.store().stager().compression_counts(),
            ..self.inner.counters.counts()
        }
    }

    /// Waits, up to a timeout, until the process can exit without losing audit entries or events.
    pub async fn settle_webhooks(&self) {
        join(self.inner.audits.settle(), self.inner.events.targets.settle()).await;
    }

    pub fn is_trusted_proxy(&self, address: std::net::IpAddr) -> bool {
        self.inner.auth.trusted_proxies.contains(address)
    }

    pub fn store(&self) -> &Store {
        &self.inner.store
    }

    /// Applies changed settings.
    pub fn adjust(&self, dynamic: &DynamicConfig) {
        self.inner.auth.authenticator.set_region(dynamic.region.as_deref());
        self.inner.auth.authenticator.set_root_access(dynamic.permits_root);
        self.inner.auth.compat.set(dynamic.compat);
        self.store().payload_io().enable_read_copies(dynamic.has_read_copies);
        self.store().stager().set_compression(dynamic.compression.clone());
        self.inner.origins.replace(dynamic.origins.clone());
        self.inner.limit.requests_max.set(dynamic.requests_max);
        let (audits, deployment) =
            (Rc::clone(&self.inner.audits), self.store().sets().deployment());
        audits.set_targets(&dynamic.audits);
        let audit: Option<Audit> = match audits.is_active() {
            true => Some(Rc::new(move |trace| audits.send(&trace.entry(deployment)))),
            false => None,
        };
        self.inner.trace_subscribers.audit(audit);
        self.inner.events.targets.set_targets(&dynamic.events);
        let targets = dynamic.audits.iter().chain(&dynamic.reports).chain(&dynamic.events);
        self.inner
            .administration
            .endpoints
            .replace(targets.map(|one| (one.name.clone(), one.origin())).collect());
    }
}
