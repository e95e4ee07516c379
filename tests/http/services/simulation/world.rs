//! The state of one run: the deployments with their background workers, and the way in which
//! clients reach them. A "site" is a deployment's index, in every topology.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use basalt_cluster::positions::SetPositions;
use basalt_cluster::runner::{Ownership, Runner, Setting};
use basalt_cluster::workers::{self, SetWorkers};
use basalt_config::pacing::{ExpiryPace, UploadExpiry};
use basalt_encoding::date;
use basalt_engine::level::FeatureLevel;
use basalt_engine::seam::{Clock, Spawn};
use basalt_engine::sim::SimRuntime;
use basalt_fixture::admin::Signer;
use basalt_fixture::node::Node;
use basalt_fixture::requests::{content_md5, master};
use basalt_fixture::tier::Tier;
use basalt_fixture::world::{Response, adjust, plain};
use basalt_http::server::Server;
use basalt_net::reachability::Reachability;
use basalt_s3::testing::TestRequest;
use basalt_store::testing::DRIVES;
use futures_util::FutureExt;

use super::canaries::Canary;
use super::history::History;
use super::network::{self, Network};
use super::options::{Options, pick};
use super::webhook::{self, Webhook};

pub(super) const ROOTS: [Signer; 3] =
    [("root-0", "secret-of-0"), ("root-1", "secret-of-1"), ("root-2", "secret-of-2")];
pub(super) const HOUR_MS: u64 = 3_600_000;
pub(super) const DAY_MS: u64 = 24 * HOUR_MS;

pub(super) struct World {
    pub runtime: SimRuntime,
    pub options: Options,
    pub canary: Option<Canary>,
    pub nodes: Vec<Node>,
    pub network: Network,
    pub tier: Tier,
    pub webhook: Webhook,
    pub history: RefCell<History>,
    /// The deployments that must converge. Empty while the operator changes them.
    pub members: RefCell<Vec<usize>>,
    /// The access key, secret key and token of temporary credentials, once they are issued.
    pub session: RefCell<Option<(Signer, String)>>,
    pub has_recreated_bucket: Cell<bool>,
}

/// A client's request, before it is signed.
#[derive(Clone)]
pub(super) struct Call {
    pub head: TestRequest,
    pub body: Vec<u8>,
}

impl Call {
    pub(super) fn new(method: &'static str, target: &str, body: impl AsRef<[u8]>) -> Self {
        let body = body.as_ref().to_vec();
        let mut head = plain(method, target, &[], &body);
        if !body.is_empty() {
            head = head.with("content-md5", &content_md5(&body));
        }
        Self { head, body }
    }

    pub(super) fn get(target: &str) -> Self {
        Self::new("GET", target, "")
    }

    pub(super) fn with(self, name: &str, value: &str) -> Self {
        Self { head: self.head.with(name, value), ..self }
    }
}

impl World {
    pub(super) fn new(runtime: SimRuntime, options: Options, canary: Option<Canary>) -> Self {
        let node = |site: usize| Node::new(&runtime, ROOTS[site], master(site as u8, &[]));
        Self {
            nodes: (0..options.deployments).map(node).collect(),
            runtime,
            options,
            canary,
            network: Network::default(),
            tier: Tier::default(),
            webhook: Webhook::default(),
            history: RefCell::default(),
            members: RefCell::default(),
            session: RefCell::default(),
            has_recreated_bucket: Cell::default(),
        }
    }

    pub(super) async fn start(self: &Rc<Self>, site: usize) {
        let server = self.nodes[site].start(network::transport(self, site)).await;
        if self.options.has_events {
            adjust(&server, &[webhook::SETTING]);
        }
        start_workers(&server);
    }

    /// Sends a request as root. Clients always reach their own deployment, unless it is down.
    pub(super) async fn send(&self, site: usize, call: Call) -> Option<Response> {
        self.send_as(site, ROOTS[site], call).await
    }

    pub(super) async fn send_as(&self, site: usize, by: Signer, call: Call) -> Option<Response> {
        let Call { mut head, body } = match self.canary {
            Some(canary) => canary.rewrite_call(site, call),
            None => call,
        };
        let now = date::compact(self.nodes[site].wall_ms());
        head.scope.timestamp.clone_from(&now);
        let head = head.with("x-amz-date", &now).by(by).sign();
        let response = self.nodes[site].send(&head, &body).await;
        self.trace(format_args!("client -> {site}"), &head, response.as_ref());
        response
    }

    pub(super) fn trace(
        &self,
        route: std::fmt::Arguments<'_>,
        TestRequest { method, path, query, .. }: &TestRequest,
        response: Option<&Response>,
    ) {
        let now = Duration::from_nanos(self.runtime.now().0);
        tracing::debug!("{now:.3?} {route}: {method} {path}?{query}: {}", describe(response));
    }

    /// Moves all wall clocks forward, without the timers that would fire in that time.
    pub(super) fn skip_time(&self, by_ms: u64) {
        tracing::debug!("{} hours pass", by_ms / HOUR_MS);
        self.nodes.iter().for_each(|node| node.shift_clock(by_ms as i64));
    }

    pub(super) fn below(&self, limit: usize) -> usize {
        self.runtime.draw(|prng| prng.index(limit))
    }

    pub(super) fn one_in(&self, count: usize) -> bool {
        self.below(count) == 0
    }

    pub(super) fn pick<T: Copy>(&self, choices: &[T]) -> T {
        self.runtime.draw(|prng| pick(prng, choices))
    }

    pub(super) async fn pause_up_to(&self, limit: Duration) {
        self.runtime.sleep(self.runtime.delay(Duration::ZERO..limit)).await;
    }
}

/// The status, and for an error its text.
pub(super) fn describe(response: Option<&Response>) -> String {
    match response {
        None => "no response".to_owned(),
        Some(response) if response.status < 300 => response.status.to_string(),
        Some(response) => match response.element("Message") {
            "" => format!("{} {}", response.status, response.text()),
            message => format!("{} {message}", response.status),
        },
    }
}

/// Starts the background work as the server's `node::drives` does, at scanner speed `fastest`.
fn start_workers(server: &Server) {
    let (store, records) = (server.store(), server.store().for_records());
    let (runtime, reach) = (store.runtime(), Reachability::new(1));
    let runner = Runner::new(runtime.clone());
    let pace = || Setting::fixed(ExpiryPace::of_speed("fastest"));
    for set in store.sets().indexes() {
        let workers =
            SetWorkers::new(&runner, &records, set, SetPositions::all_here(DRIVES.into()));
        runtime.spawn(
            workers.finish_upgrade(reach.clone(), Box::new(|| FeatureLevel::NEWEST)).map(drop),
        );
        workers.start(Setting::fixed(UploadExpiry::default()));
        server.start_set_workers(&runner, set, (Ownership::Local, Ownership::Local), pace());
    }
    let level = Box::new(|| FeatureLevel::NEWEST);
    workers::start_for_records((&runner, Ownership::Local), store, reach, level);
    server.start_node_workers(&runner);
    server.start_deployment_workers(&runner, Ownership::Local, pace());
}
