//! The S3 API over HTTP.
//!
//! Every request takes one path. The connection runs HTTP/1.1 on a stream. The service decodes the
//! request target, authenticates the caller, identifies and authorizes the operation, and calls its
//! handler. Handlers read request data only through the body reader, which decodes and verifies it.
//! Errors become S3 codes in a single module.
//!
//! The same server provides health, metrics, the admin API, tracing, event notifications and
//! replication. The console is a client of these APIs on a separate port.
//!
//! Nothing here is `Send`: each [`Server`] belongs to one core.

mod administration;
mod answer;
mod attributes;
mod auth;
mod body;
mod bucket;
mod bucket_policy;
mod checksum;
mod chunked;
mod configuration;
#[cfg(test)]
mod conformance;
mod connection;
mod console;
mod copy;
mod cors;
mod date;
mod deletion;
mod encoded_word;
mod encryption;
mod error;
mod events;
mod extras;
mod form;
mod frost;
#[cfg(test)]
mod fuzz;
mod hosts;
mod incoming;
mod lifecycle;
#[cfg(test)]
mod limit_tests;
mod listing;
mod location;
mod lock;
mod monitoring;
mod multipart;
mod object;
mod operation;
mod origins;
mod post;
mod post_policy;
mod read;
mod remote;
mod replication;
mod request;
mod request_memory;
mod service;
mod sigv2;
mod sigv4;
mod sites;
mod spool;
mod tagging;
mod tally;
mod tarball;
mod target;
#[cfg(test)]
mod testing;
mod throttle;
mod tiers;
mod token_service;
mod traced;
mod unset;
mod uploads;
mod version_listing;
mod versioning;
mod watch;
mod xml;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::num::NonZero;
use std::rc::Rc;
use std::sync::Arc;

use basalt_engine::handle::RuntimeHandle;
use basalt_engine::seam::{Aside, Clock, Random, Runtime, Spawn};
use basalt_net::mailbox::Mailbox;
use futures_util::future::{LocalBoxFuture, join};

use crate::admin;
use crate::admin::onlooking::Look;
use crate::console::Site;
use crate::events::Listeners;
use crate::identity::Identities;
use crate::object::Store;
use crate::outgoing::{self, Dialer, Service, Transport};
use crate::proxies::TrustedProxies;
use crate::settings::{self, Adjustable, Basis};
use crate::sign_in::{ldap, openid};
use crate::trace::{Audit, Onlookers};
use crate::users::User;
use crate::webhook::{Part, Webhooks};
use crate::wrapping::WrappingKeys;

pub use auth::Credentials;
pub(crate) use console::Console;
pub(crate) use date::{iso, precise};
pub use hosts::Domains;
pub use location::PublicUrl;
pub use monitoring::{Health, HealthAnswer, MetricsPage};
pub use origins::Origins;
pub use replication::Replicated;
pub use spool::Spool;
pub use tally::{ApiCounts, BucketCounts, Counts, FIRST_BYTE_MS, Rejection};
pub(crate) use target::{decode, encoded};
pub use throttle::Throttle;
pub use watch::Patience;

/// The first path segment of what monitoring asks; no bucket can have this name.
const HEALTH_BUCKET: &str = "minio";

/// Operator settings for the S3 endpoint.
#[derive(Clone, Debug)]
pub struct Settings {
    pub credentials: Credentials,
    /// What the secrets of the users who are kept in the store, and the key of encrypted objects, are sealed under.
    pub wrapping: WrappingKeys,
    pub basis: Arc<Basis>,
    /// Those beside root.
    pub users: Vec<User>,
    /// `None`: clients may sign for any region.
    pub region: Option<String>,
    /// Requests may be signed by version 2 too.
    pub takes_version_2: bool,
    /// How clients speak to this server: `http` or `https`.
    pub scheme: &'static str,
    pub public_url: PublicUrl,
    pub console: Option<Site>,
    /// Names this server in its answers.
    pub host_id: String,
    pub patience: Patience,
    /// What the requests of one core may hold in memory, apart from object data.
    pub request_bytes: u64,
    pub spool: Spool,
    pub throttle: Throttle,
    /// Below these a host's name is a bucket's.
    pub domains: Domains,
    pub trusted_proxies: TrustedProxies,
    /// Pages of these may use the server from a browser.
    pub origins: Origins,
}

/// Access rule and source of the metrics pages.
pub struct Metrics {
    /// To anybody; otherwise to the bearer of a token of somebody who may.
    pub are_public: bool,
    /// Gathers one page, as Prometheus reads it.
    pub page: Box<dyn Fn(MetricsPage) -> LocalBoxFuture<'static, String>>,
}

/// What a node does for the S3 endpoints of its cores.
pub struct Node {
    pub part: Part,
    pub health: Box<dyn Fn(Health) -> LocalBoxFuture<'static, HealthAnswer>>,
    pub metrics: Metrics,
    /// Answers administrators.
    pub admin: Box<dyn Fn(admin::Question) -> admin::Answer>,
    pub look: Look,
    /// Runs what is asked of others.
    pub errands: Rc<dyn Transport>,
    /// Leads to those of them that do not speak HTTP.
    pub lines: Dialer,
}

/// The S3 endpoint of one core. Clones share it.
pub struct Server {
    inner: Rc<Inner>,
}

struct Inner {
    store: Store,
    runtime: RuntimeHandle,
    gate: auth::Gate,
    identities: Identities,
    settings: settings::Settings,
    /// Of the tokens of providers.
    verifier: openid::Verifier,
    directories: ldap::Client,
    errands: Rc<dyn Transport>,
    policies: auth::Policies,
    scheme: &'static str,
    public_url: PublicUrl,
    console: Option<Site>,
    host_id: String,
    patience: Patience,
    request_memory: request_memory::RequestMemory,
    spool: Spool,
    throttle: Throttle,
    requests_max: Cell<Option<NonZero<usize>>>,
    domains: Domains,
    trusted_proxies: TrustedProxies,
    origins: RefCell<Origins>,
    health: Box<dyn Fn(Health) -> LocalBoxFuture<'static, HealthAnswer>>,
    metrics: Metrics,
    admin: Box<dyn Fn(admin::Question) -> admin::Answer>,
    look: Look,
    tally: Rc<tally::Tally>,
    onlookers: Rc<Onlookers>,
    audits: Rc<Webhooks>,
    reports: Rc<Webhooks>,
    events: events::Events,
    /// Scheme and host of all their targets, by name.
    endpoints: RefCell<BTreeMap<String, String>>,
    replicated: Cell<Replicated>,
    frost: frost::Frost,
    census: admin::census::Census,
    sign_outs: console::SignOuts,
    /// Held while a thread seals or opens the body of an admin call.
    key_derivation: Arc<futures_util::lock::Mutex<()>>,
}

impl Clone for Server {
    fn clone(&self) -> Self {
        Self { inner: Rc::clone(&self.inner) }
    }
}

impl Server {
    pub fn new(store: Store, runtime: RuntimeHandle, configured: Settings, node: Node) -> Self {
        let root = configured.credentials.access_key().to_owned();
        let gate = auth::Gate::new(
            configured.credentials,
            configured.users,
            configured.region,
            configured.takes_version_2,
        );
        let (declared, wrapping) = (gate.declared(), configured.wrapping);
        let basis = configured.basis;
        store.wrap_with(wrapping.clone());
        let identities =
            Identities::new(store.clone(), &root, declared, wrapping, Arc::clone(&basis));
        let providers = outgoing::client(&runtime, &node.errands, Service::IdentityProvider);
        let verifier = openid::Verifier::new(runtime.clone(), providers);
        let onlookers = Rc::new(Onlookers::new(node.part.node.clone()));
        let webhooks = |part| Webhooks::new(runtime.clone(), Rc::clone(&node.errands), part);
        let audits = webhooks(node.part.clone());
        let reports = webhooks(Part { core: 0, cores: 1, ..node.part.clone() });
        let events = events::Events::new(webhooks(node.part.clone()), node.part.node);
        let inner = Inner {
            settings: settings::Settings::new(store.clone(), identities.clone(), basis),
            identities,
            verifier,
            directories: ldap::Client::new(runtime.clone(), node.lines),
            errands: node.errands,
            store,
            runtime,
            gate,
            policies: auth::Policies::default(),
            scheme: configured.scheme,
            public_url: configured.public_url,
            console: configured.console,
            host_id: configured.host_id,
            patience: configured.patience,
            request_memory: request_memory::RequestMemory::new(configured.request_bytes),
            spool: configured.spool,
            throttle: configured.throttle,
            requests_max: Cell::new(None),
            domains: configured.domains,
            trusted_proxies: configured.trusted_proxies,
            origins: RefCell::new(configured.origins),
            health: node.health,
            metrics: node.metrics,
            admin: node.admin,
            look: node.look,
            tally: Rc::default(),
            onlookers,
            audits: Rc::new(audits),
            reports: Rc::new(reports),
            events,
            endpoints: RefCell::default(),
            replicated: Cell::default(),
            frost: frost::Frost::default(),
            census: admin::census::Census::default(),
            sign_outs: console::SignOuts::default(),
            key_derivation: Arc::default(),
        };
        let server = Self { inner: Rc::new(inner) };
        server.store().carry_with(server.carrier());
        server
    }

    pub fn identities(&self) -> &Identities {
        &self.inner.identities
    }

    pub fn settings(&self) -> &settings::Settings {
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
    pub fn onlookers(&self) -> &Rc<Onlookers> {
        &self.inner.onlookers
    }

    /// Freezes or unfreezes S3 requests.
    pub fn freeze(&self, is_frozen: bool) {
        self.inner.frost.set(is_frozen);
    }

    /// What this core counted so far.
    pub fn counts(&self) -> Counts {
        Counts {
            audits: self.inner.audits.sent(),
            reports: self.inner.reports.sent(),
            events: self.inner.events.targets.sent(),
            endpoints: self.inner.endpoints.borrow().clone(),
            replicated: self.inner.replicated.get(),
            windows: self.store().windows(),
            ..self.inner.tally.counts()
        }
    }

    /// Waits, up to a timeout, until the process can exit without losing audit entries or events.
    pub async fn settle_webhooks(&self) {
        join(self.inner.audits.settle(), self.inner.events.targets.settle()).await;
    }

    pub(crate) fn is_trusted_proxy(&self, address: std::net::IpAddr) -> bool {
        self.inner.trusted_proxies.contains(address)
    }

    fn store(&self) -> &Store {
        &self.inner.store
    }

    fn region(&self) -> Option<Rc<str>> {
        self.inner.gate.region()
    }

    /// Applies changed settings.
    pub fn adjust(&self, adjustable: &Adjustable) {
        self.inner.gate.set_region(adjustable.region.as_deref());
        self.inner.origins.replace(adjustable.origins.clone());
        self.inner.requests_max.set(adjustable.requests_max);
        let (audits, deployment) = (Rc::clone(&self.inner.audits), self.store().deployment());
        audits.aim(&adjustable.audits);
        let audit: Option<Audit> = match audits.are_there() {
            true => Some(Rc::new(move |trace| audits.send(&trace.entry(deployment)))),
            false => None,
        };
        self.inner.onlookers.audit(audit);
        self.inner.events.targets.aim(&adjustable.events);
        let targets = adjustable.audits.iter().chain(&adjustable.reports).chain(&adjustable.events);
        self.inner.endpoints.replace(targets.map(|one| (one.name.clone(), one.origin())).collect());
    }
}
