//! Builds the APIs of one core from the operator's settings and the node's services.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use basalt_admin::api::{AdminApi, AdminMemory};
use basalt_admin::bench::Probes;
use basalt_admin::monitoring::{Metrics, Monitoring};
use basalt_admin::status::usage_cache::UsageCache;
use basalt_admin::status::{self, NodeQueries};
use basalt_cluster::health::{Health, HealthResponse};
use basalt_encoding::allowed_origins::Origins;
use basalt_encoding::public_url::PublicUrl;
use basalt_encoding::trusted_proxies::TrustedProxies;
use basalt_iam::identity::{GatherSessions, Identities};
use basalt_iam::providers::{ldap, openid};
use basalt_iam::users_file::User;
use basalt_iceberg::{Catalog, IcebergApi};
use basalt_notify::broker::{Brokers, OpenBroker};
use basalt_notify::subscription::{self, PollNodes};
use basalt_notify::trace::TraceSubscribers;
use basalt_notify::webhook::{CoreShare, Webhooks};
use basalt_s3::api::S3Api;
use basalt_s3::auth::{self, Authorizer, Credentials};
use basalt_s3::bucket::BucketApi;
use basalt_s3::bucket::replication::config::ReplicationConfig;
use basalt_s3::events::Notifier;
use basalt_s3::limits::memory;
use basalt_s3::limits::spool::Spool;
use basalt_s3::limits::throttle::{RequestLimit, Throttle};
use basalt_s3::limits::timeouts::ConnectionTimeouts;
use basalt_s3::object::ObjectApi;
use basalt_s3::protocol::endpoint::Endpoint;
use basalt_s3::protocol::virtual_hosts::Domains;
use basalt_services::remote::RemoteClient;
use basalt_services::replication::scheduler::Replicator;
use basalt_services::sites::SiteReplicator;
use basalt_services::tiers::Tiers;
use basalt_sets::wrapping::WrappingKeys;
use basalt_settings::BaseConfig;
use basalt_store::Store;
use basalt_transport::outbound::{Dialer, Service, Transport};
use futures_util::future::LocalBoxFuture;

use super::{Inner, Server, freeze};
use crate::console_endpoint::ConsoleEndpoint;
use crate::sts::TokenService;
use crate::sts::bearer::BearerSessions;

/// Operator settings for the S3 endpoint.
#[derive(Clone, Debug)]
pub struct ServerSettings {
    pub credentials: Credentials,
    /// The keys that protect stored users' secrets and the key of encrypted objects.
    pub wrapping: WrappingKeys,
    pub base_config: Arc<BaseConfig>,
    /// The users of the users file.
    pub users: Vec<User>,
    /// `None`: clients may sign for any region.
    pub region: Option<String>,
    /// Whether Signature Version 2 is accepted too.
    pub takes_version_2: bool,
    /// Uploads get a random ETag, unless their MD5 has to be verified.
    pub skips_md5: bool,
    /// How clients speak to this server: `http` or `https`.
    pub scheme: &'static str,
    pub public_url: PublicUrl,
    pub console: Option<ConsoleEndpoint>,
    /// Names this server in its answers.
    pub host_id: String,
    pub timeouts: ConnectionTimeouts,
    /// What the requests of one core may hold in memory, apart from object data.
    pub request_bytes: u64,
    pub admin_memory: AdminMemory,
    pub spool: Spool,
    pub throttle: Throttle,
    /// The domains of virtual-hosted buckets.
    pub domains: Domains,
    pub trusted_proxies: TrustedProxies,
    /// The origins that CORS allows.
    pub origins: Origins,
}

/// The services that a node provides to the S3 endpoints of its cores.
pub struct NodeServices {
    pub part: CoreShare,
    pub health: Box<dyn Fn(Health) -> LocalBoxFuture<'static, HealthResponse>>,
    pub metrics: Metrics,
    /// Builds the status reports of the admin API.
    pub admin: NodeQueries,
    pub poll_nodes: PollNodes,
    pub sessions: GatherSessions,
    pub probes: Probes,
    /// Sends outbound HTTP requests.
    pub transport: Rc<dyn Transport>,
    /// Opens outbound connections for other protocols.
    pub lines: Dialer,
    /// `None` in a build without brokers.
    pub brokers: Option<OpenBroker>,
}

impl Server {
    pub fn new(store: Store, configured: ServerSettings, mut node: NodeServices) -> Self {
        let runtime = store.runtime().clone();
        let account = || store.shared_memory().account(u64::MAX, &runtime);
        node.lines = ldap::counted(Rc::clone(&node.lines), account(), runtime.clone());
        node.poll_nodes = subscription::counted(Rc::clone(&node.poll_nodes), account());
        let auth = Rc::new(authorizer(&store, &configured, &node));
        let identities = auth.identities.clone();
        let settings = basalt_settings::Settings::new(
            store.clone(),
            identities.clone(),
            Arc::clone(&configured.base_config),
        );
        let shared = store.shared_memory();
        let audits = Rc::new(targets(&store, &node, node.part.clone()));
        let reports =
            Rc::new(targets(&store, &node, CoreShare { core: 0, cores: 1, ..node.part.clone() }));
        let api = s3_api(&auth, &settings, &configured, &node);
        let administration = Rc::new(admin_api(&api, &settings, &configured, &node));
        store.payload_io().set_tier_transport(administration.tiers.carrier());
        let endpoint = Rc::clone(&api.objects.endpoint);
        let providers = basalt_transport::outbound::client(
            &runtime,
            &node.transport,
            Service::IdentityProvider,
        );
        let tokens = Rc::new(TokenService {
            runtime: runtime.clone(),
            identities: identities.clone(),
            auth: Rc::clone(&auth),
            endpoint: Rc::clone(&endpoint),
            verifier: openid::Verifier::new(runtime.clone(), providers),
            bearers: BearerSessions::new(&shared),
            directories: Rc::clone(&administration.directories),
        });
        let NodeServices { health, metrics, admin, part, .. } = node;
        let inner = Inner {
            iceberg: IcebergApi {
                catalog: Catalog::new(
                    &store,
                    Rc::clone(&api.events),
                    Rc::clone(&auth),
                    Rc::clone(&administration.replicator.replication),
                ),
                providers: Rc::<TokenService>::clone(&tokens),
                auth: Rc::clone(&auth),
                limit: Rc::clone(&api.limit),
                endpoint: Rc::clone(&endpoint),
            },
            monitoring: Monitoring { auth: Rc::clone(&auth), health, metrics, admin },
            events: Rc::clone(&api.events),
            limit: Rc::clone(&api.limit),
            replicator: Rc::clone(&administration.replicator),
            api,
            administration,
            tokens,
            store,
            runtime,
            identities,
            settings,
            auth,
            endpoint,
            audits,
            reports,
            console: configured.console,
            spool: configured.spool,
            timeouts: configured.timeouts,
            request_memory: memory::RequestMemory::new(configured.request_bytes, &shared),
            origins: RefCell::new(configured.origins),
            counters: Rc::default(),
            trace_subscribers: Rc::new(TraceSubscribers::new(part.node, &shared)),
            freeze: freeze::FreezeGate::default(),
            takeover: Default::default(),
            is_rescue: Cell::new(false),
            awaited_buckets: Default::default(),
        };
        Self { inner: Rc::new(inner) }
    }
}

fn authorizer(store: &Store, configured: &ServerSettings, node: &NodeServices) -> Authorizer {
    let ServerSettings {
        credentials, users, region, wrapping, base_config, trusted_proxies, ..
    } = configured.clone();
    let root = credentials.access_key().to_owned();
    let authenticator =
        auth::Authenticator::new(credentials, users, region, configured.takes_version_2);
    store.keyring().wrap_with(wrapping.clone());
    let identities = Identities::new(
        store.clone(),
        &root,
        authenticator.declared(),
        wrapping,
        Arc::new(base_config.environment.clone()),
    )
    .with_other_cores(Rc::clone(&node.sessions))
    .with_ldap(ldap::Client::new(store.runtime().clone(), Rc::clone(&node.lines)));
    let mut authorizer = Authorizer::new(
        store.clone(),
        identities,
        authenticator,
        configured.scheme,
        trusted_proxies,
    );
    authorizer.is_takeover = basalt_cluster::takeover::is_takeover(store.sets().deployment());
    authorizer
}

fn s3_api(
    auth: &Rc<Authorizer>,
    settings: &basalt_settings::Settings,
    configured: &ServerSettings,
    node: &NodeServices,
) -> S3Api {
    let ServerSettings { scheme, public_url, domains, host_id, throttle, spool, .. } =
        configured.clone();
    let store = &auth.store;
    let endpoint = Rc::new(Endpoint { scheme, public_url, domains, host_id });
    let limit = Rc::new(RequestLimit { throttle, requests_max: Cell::new(None) });
    let events = Rc::new(Notifier::new(
        Rc::clone(auth),
        Rc::clone(&endpoint),
        settings.clone(),
        Rc::clone(&node.poll_nodes),
        targets(store, node, node.part.clone()).for_events(store.clone()),
        node.part.node.clone(),
    ));
    let replication = Rc::new(ReplicationConfig {
        store: store.clone(),
        identities: auth.identities.clone(),
        responses: Default::default(),
        target_check: Box::new(remote_client(store, node)),
        target_reader: Box::new(remote_client(store, node)),
    });
    let buckets = Rc::new(BucketApi {
        store: store.clone(),
        auth: Rc::clone(auth),
        events: Rc::clone(&events),
        replication: Rc::clone(&replication),
    });
    let query = Rc::clone(&node.admin);
    let objects = ObjectApi {
        store: store.clone(),
        auth: Rc::clone(auth),
        events: Rc::clone(&events),
        limit: Rc::clone(&limit),
        endpoint,
        spool,
        storage_info: Box::new(move || query(status::StatusQuery::StorageInfo)),
        skips_md5: configured.skips_md5,
    };
    S3Api { auth: Rc::clone(auth), limit, events, replication, buckets, objects }
}

fn targets(store: &Store, node: &NodeServices, part: CoreShare) -> Webhooks {
    let brokers = node.brokers.clone().map(|open| Brokers { open, store: store.clone() });
    Webhooks::new(store.runtime().clone(), Rc::clone(&node.transport), part, store.shared_memory())
        .with_brokers(brokers)
}

fn remote_client(store: &Store, node: &NodeServices) -> RemoteClient {
    RemoteClient {
        sets: store.sets().clone(),
        transport: Rc::clone(&node.transport),
        unknown_outcome_at: Rc::default(),
    }
}

fn admin_api(
    api: &S3Api,
    settings: &basalt_settings::Settings,
    configured: &ServerSettings,
    node: &NodeServices,
) -> AdminApi {
    let (store, identities) = (&api.auth.store, &api.auth.identities);
    let client = remote_client(store, node);
    let tiers =
        Tiers { store: store.clone(), identities: identities.clone(), client: client.clone() };
    let replicator = Replicator {
        store: store.clone(),
        identities: identities.clone(),
        replication: Rc::clone(&api.replication),
        client: client.clone(),
        events: Rc::clone(&api.events),
        replicated: Cell::default(),
        state: Default::default(),
    };
    let sites = SiteReplicator {
        store: store.clone(),
        identities: identities.clone(),
        auth: Rc::clone(&api.auth),
        events: Rc::clone(&api.events),
        buckets: Rc::clone(&api.buckets),
        replication: Rc::clone(&api.replication),
        client,
        last_errors: RefCell::default(),
    };
    AdminApi {
        store: store.clone(),
        identities: identities.clone(),
        auth: Rc::clone(&api.auth),
        endpoint: Rc::clone(&api.objects.endpoint),
        events: Rc::clone(&api.events),
        buckets: Rc::clone(&api.buckets),
        settings: settings.clone(),
        tiers: Rc::new(tiers),
        replicator: Rc::new(replicator),
        sites: Rc::new(sites),
        directories: Rc::new(ldap::Client::new(store.runtime().clone(), Rc::clone(&node.lines))),
        transport: Rc::clone(&node.transport),
        admin: Rc::clone(&node.admin),
        poll_nodes: Rc::clone(&node.poll_nodes),
        probes: node.probes.clone(),
        endpoints: RefCell::default(),
        usage_cache: UsageCache::default(),
        body_thread: Arc::default(),
        memory: configured.admin_memory.clone(),
    }
}
