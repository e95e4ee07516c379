//! Adds an HTTP server and its workers to each simulated node, and owns their clocks, faults and
//! the requests to them.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use basalt_cluster::activation;
use basalt_cluster::clock::{lone, majority};
use basalt_cluster::positions::{SetPositions, deployment_ownership};
use basalt_cluster::runner::{Runner, Setting};
use basalt_config::pacing::ExpiryPace;
use basalt_encoding::admin::encryption::encrypt_admin_body_fast;
use basalt_encoding::date;
use basalt_engine::node_clock::NodeClock;
use basalt_engine::seam::{Clock, Spawn};
use basalt_engine::sim::{Prng, SimRuntime, WallSkew};
use basalt_engine::units::SetIndex;
use basalt_fixture::admin::{ROOT, Signer};
use basalt_fixture::node::{send_to, server_over};
use basalt_fixture::requests::{COMPRESS_ALL, content_md5, master};
use basalt_fixture::world::{RequestSpec, Response, adjust, plain};
use basalt_http::server::Server;
use basalt_net::changes::BEACON_INTERVAL;
use basalt_net::node::NodeIndex;
use basalt_net::peer_clocks::Source;
use basalt_s3::testing::TestRequest;
use basalt_sets::wrapping::WrappingKeys;
use basalt_store::{DAY_MS, Store};
use basalt_world::clients::Shared;
use basalt_world::node::{Machine, Node};
use basalt_world::node_failure::{self, DETECTION, Failure};
use basalt_world::processes::{self, Fleet, Spread};
use basalt_world::scripted::ScriptedCluster;
use futures_util::FutureExt;

use super::outside::Outside;

/// The host name of a load balancer over the healthy nodes.
pub(super) const HOST: &str = "cluster.test";
/// Allows for the longest backoff of replication and webhooks, and then several lifecycle intervals.
pub(super) const WORK_MAX: Duration = Duration::from_secs(300);
/// Short enough to find a worker in the middle of its work.
const WORKER_POLL: Duration = Duration::from_millis(5);
/// Spreads the faults over the steps of the work.
const FAULT_DELAY_MAX: Duration = Duration::from_millis(100);

/// The error describes a failed request.
pub(super) type Outcome<T> = Result<T, String>;

/// Connects a starting node to its key services, and returns its master keys.
type KeySetup = Box<dyn Fn(&Store) -> WrappingKeys>;

pub(super) struct Cluster {
    pub world: SimRuntime,
    pub outside: Rc<Outside>,
    pub requests: Cell<u64>,
    pub faults: Cell<u64>,
    /// Whether nodes find the file that marks a backup when they start.
    pub is_copy: Cell<bool>,
    /// A canary: each node takes its system clock for confirmed.
    confirms_own_clock: bool,
    /// How far the clock of each node is ahead of the others.
    steps_ms: RefCell<Vec<i64>>,
    machine: Machine,
    shared: Rc<Shared>,
    /// The nodes that run, by number.
    servers: RefCell<BTreeMap<usize, (Server, Runner)>>,
    faulty: Cell<Option<usize>>,
    skew: Cell<WallSkew>,
    settings: Cell<&'static [(&'static str, &'static str)]>,
    keys: RefCell<KeySetup>,
}

impl Cluster {
    pub(super) async fn start(stores: &ScriptedCluster, confirms_own_clock: bool) -> Rc<Self> {
        let cluster = Rc::new(Self {
            world: stores.world.clone(),
            outside: Outside::new(&stores.world),
            faults: Cell::default(),
            is_copy: Cell::default(),
            confirms_own_clock,
            steps_ms: RefCell::new(vec![0; stores.machine.nodes()]),
            settings: Cell::default(),
            keys: RefCell::new(Box::new(|_| master(1, &[]))),
            requests: Cell::default(),
            machine: stores.machine.clone(),
            shared: stores.shared.clone(),
            servers: RefCell::default(),
            faulty: Cell::default(),
            skew: Cell::default(),
        });
        let balanced = Rc::downgrade(&cluster);
        cluster.outside.add_host(HOST, move |head, body| {
            let cluster = balanced.upgrade();
            let response = cluster.map(|it| send_to(it.server(it.any_node()), &head, &body));
            async move { response?.await }.boxed_local()
        });
        // A run starts at noon, so only `skip_days` changes the day.
        cluster.advance_clocks(DAY_MS + DAY_MS / 2 - cluster.world.wall().0 % DAY_MS);
        cluster.recover().await;
        cluster
    }

    /// Opens all links, starts the stopped nodes, and waits until the nodes have noticed.
    pub(super) async fn recover(&self) {
        let skews = Rc::new((0..self.machine.nodes()).map(|node| self.skew_of(node)).collect());
        let machine = Machine { skews, ..self.machine.clone() };
        node_failure::recover(&machine, &self.shared, &self.world).await;
        for node in self.shared.serving() {
            self.servers.borrow_mut().entry(node.number).or_insert_with(|| self.serve(&node));
        }
        self.faulty.set(None);
        self.outside.cut_off.set(None);
        self.world.sleep(DETECTION).await;
    }

    pub(super) async fn restart_with_added_sets(&self) {
        for node in 0..self.machine.nodes() {
            processes::kill(&self.machine, &self.shared, node, false);
        }
        self.servers.borrow_mut().clear();
        self.recover().await;
    }

    pub(super) fn unplug(&self, set: SetIndex) {
        self.machine.places[usize::from(set.0)].iter().for_each(|drive| drive.unplug());
    }

    /// Starts the workers as the server's `node::drives` and `node::services` do.
    fn serve(&self, node: &Node) -> (Server, Runner) {
        let (core, store, here) = (&node.cores[0], &node.stores[0], NodeIndex(node.number as u16));
        self.watch_clock(node);
        if self.is_copy.get() {
            activation::hold(&store.sets().warnings());
        }
        let (transport, directory) =
            (self.outside.transport(Some(node.number)), &self.outside.directory);
        let brokers = self.outside.brokers(node.number);
        let keys = self.keys.borrow()(store);
        let server = server_over(store, (transport, Some(brokers)), directory, ROOT, keys);
        adjust(&server, &[COMPRESS_ALL, self.settings.get()].concat());
        let runner = node.runner(&self.machine, core);
        server.start_node_workers(&runner);
        let owned = (server.clone(), runner.clone(), self.machine.wires.fleet.spread);
        core.spawn(async move {
            let (server, runner, spread) = owned;
            activation::establish(server.store()).await;
            Self::start_workers(&server, &runner, spread, here);
        });
        (server, runner)
    }

    fn start_workers(server: &Server, runner: &Runner, spread: Spread, here: NodeIndex) {
        let (store, pace) = (server.store(), || Setting::fixed(ExpiryPace::default()));
        let nodes = store.sets().indexes().map(|set| spread.of_set(set)).collect();
        server.start_deployment_workers(
            runner,
            deployment_ownership(runner, store, nodes, here),
            pace(),
        );
        for set in store.sets().indexes() {
            let positions = SetPositions::new(spread.of_set(set), here);
            let owners = (
                positions.ownership(runner, store, set),
                positions.spread_ownership(runner, store, set),
            );
            server.start_set_workers(runner, set, owners, pace());
        }
    }

    /// Gives the node its clock as the server's `node::doubts` does.
    fn watch_clock(&self, node: &Node) {
        let (core, store, fleet) = (&node.cores[0], &node.stores[0], &self.machine.wires.fleet);
        let is_alone = self.machine.nodes() == 1;
        let clock = if is_alone { lone::new_clock } else { majority::new_clock }(core.times());
        core.use_node_clock(clock.clone());
        if self.confirms_own_clock {
            core.spawn(confirm_own_clock(core.clone(), clock.clone()));
        }
        if is_alone {
            return core.spawn(lone::run(store.for_records(), clock));
        }
        let names = (0..self.machine.nodes()).map(|node| format!("node {node}")).collect();
        let comparison = majority::Comparison::new(clock, NodeIndex(node.number as u16), names);
        let nodes =
            (0..self.machine.places.len()).map(|it| fleet.spread.of_set(SetIndex(it as u16)));
        let reach = fleet.process(node.number).expect("the node runs").reach.clone();
        core.spawn(comparison.run(store.clone(), reach, nodes.collect()));
        if !self.machine.frames {
            core.spawn(send_times(Rc::clone(fleet), node.number, core.clone()));
        }
    }

    /// Sets environment variables on all nodes, also for their later starts.
    pub(super) fn set_environment(&self, settings: &'static [(&'static str, &'static str)]) {
        self.settings.set(settings);
        let settings = [COMPRESS_ALL, settings].concat();
        self.servers.borrow().values().for_each(|(server, _)| adjust(server, &settings));
    }

    /// Takes effect at each node's next start.
    pub(super) fn set_keys(&self, setup: impl Fn(&Store) -> WrappingKeys + 'static) {
        *self.keys.borrow_mut() = Box::new(setup);
    }

    fn sign(&self, by: Signer, request: RequestSpec<'_>) -> TestRequest {
        let ((method, target, headers, body), now) = (request, date::compact(self.world.wall().0));
        let mut head = plain(method, target, headers, body).with("x-amz-date", &now);
        head.scope.timestamp = now;
        head.by(by).sign()
    }

    /// Sends a request as root. Returns `None` if the node is killed before it responds.
    pub(super) async fn send(&self, node: usize, request: RequestSpec<'_>) -> Option<Response> {
        self.send_to(self.server(node), ROOT, request).await
    }

    /// As [`Self::send`], for any user and any server.
    pub(super) async fn send_to(
        &self,
        server: Server,
        by: Signer,
        request: RequestSpec<'_>,
    ) -> Option<Response> {
        let (method, target, _, body) = request;
        self.requests.update(|count| count + 1);
        let response = send_to(server, &self.sign(by, request), body).await;
        let status = response.as_ref().map(|response| response.status);
        tracing::debug!(now = ?self.world.now(), status, "{method} {target}");
        response
    }

    /// Sends a request as root to a random healthy node.
    pub(super) async fn request(&self, request: RequestSpec<'_>) -> Outcome<Response> {
        self.request_at(self.server(self.any_node()), request).await
    }

    pub(super) async fn request_at(
        &self,
        server: Server,
        request: RequestSpec<'_>,
    ) -> Outcome<Response> {
        let (method, target, ..) = request;
        match self.send_to(server, ROOT, request).await {
            Some(response) if response.status < 300 => Ok(response),
            Some(response) => Err(format!("{method} {target}: {}", response.text())),
            None => Err(format!("{method} {target}: no response")),
        }
    }

    pub(super) async fn put(&self, target: &str, body: &[u8]) -> Response {
        let md5 = content_md5(body);
        let response = self.request(("PUT", target, &[("content-md5", &md5)], body)).await;
        response.expect("nodes with a quorum accept writes")
    }

    /// Makes an admin call with an encrypted body.
    pub(super) async fn admin(&self, method: &'static str, path: &str, document: &str) -> Response {
        self.admin_at(self.server(self.any_node()), (method, path), document).await
    }

    pub(super) async fn admin_at(
        &self,
        server: Server,
        (method, path): (&'static str, &str),
        document: &str,
    ) -> Response {
        let body = match document {
            "" => Vec::new(),
            _ => encrypt_admin_body_fast(ROOT.1, document.as_bytes()),
        };
        let target = format!("/minio/admin/v3/{path}");
        let response = self.request_at(server, (method, &target, &[], &body)).await;
        response.expect("nodes with a quorum accept admin calls")
    }

    /// Waits for up to [`WORK_MAX`] until `is_done`.
    pub(super) async fn await_work(&self, work: &str, is_done: impl AsyncFnMut() -> bool) {
        node_failure::await_work(&self.world, work, WORK_MAX, is_done).await;
    }

    /// Fails the next node on which `worker` makes progress.
    pub(super) async fn fail_busy_node(&self, worker: &str) {
        let processed = |node: usize| -> u64 {
            let statuses = self.servers.borrow()[&node].1.statuses();
            statuses.iter().filter(|one| one.name == worker).map(|one| one.progress.processed).sum()
        };
        self.fail_next(processed).await;
    }

    /// Fails the next node on which `worker` ends a step, and so starts the work that is due.
    pub(super) async fn fail_stepping_node(&self, worker: &str) {
        let steps = |node: usize| -> u64 {
            let statuses = self.servers.borrow()[&node].1.statuses();
            statuses.iter().filter(|one| one.name == worker).map(|one| one.steps).sum()
        };
        self.fail_next(steps).await;
    }

    /// Fails the next node that sends a request with `method` to another host.
    pub(super) async fn fail_next_caller(&self, method: &'static str) {
        self.fail_next(|node| self.outside.requests_from(node, method)).await;
    }

    /// Waits for up to one lifecycle interval until `count` rises for a node, and fails that or any node.
    async fn fail_next(&self, count: impl Fn(usize) -> u64) {
        let before: Vec<u64> = (0..self.machine.nodes()).map(&count).collect();
        let deadline = self.world.now().plus(ExpiryPace::default().interval);
        while self.world.now() < deadline {
            self.world.sleep(WORKER_POLL).await;
            if let Some(node) = (0..before.len()).find(|node| count(*node) > before[*node]) {
                self.world.sleep(self.world.delay(Duration::ZERO..FAULT_DELAY_MAX)).await;
                return self.fail(node);
            }
        }
        self.fail(self.any_node());
    }

    /// Kills or partitions `node` until [`Self::recover`].
    pub(super) fn fail(&self, node: usize) {
        self.faulty.set(Some(node));
        self.faults.update(|count| count + 1);
        match node_failure::fail(&self.machine, &self.shared, &self.world, node) {
            Failure::Killed => drop(self.servers.borrow_mut().remove(&node)),
            Failure::Isolated { is_outbound } if self.below(2) == 0 => {
                self.outside.cut_off.set(Some((node, is_outbound)));
            }
            Failure::Isolated { .. } | Failure::Partial => {}
        }
    }

    /// Kills `node`, or cuts its power, until [`Self::recover`].
    pub(super) fn kill(&self, node: usize) {
        self.faulty.set(Some(node));
        self.faults.update(|count| count + 1);
        processes::kill(&self.machine, &self.shared, node, self.below(2) == 0);
        self.servers.borrow_mut().remove(&node);
    }

    /// How far all wall clocks have been moved.
    pub(super) fn clock_offset_ms(&self) -> i64 {
        self.skew.get().offset_ms
    }

    pub(super) fn today(&self) -> u64 {
        self.world.wall().0 / DAY_MS
    }

    /// Moves all wall clocks forward, without the timers that would fire in that time.
    pub(super) fn skip_days(&self, days: u64) {
        self.advance_clocks(days * DAY_MS);
    }

    fn advance_clocks(&self, by_ms: u64) {
        self.skew.update(|skew| WallSkew { offset_ms: skew.offset_ms + by_ms as i64, ..skew });
        self.world.set_wall(self.skew.get());
        self.shared.serving().iter().for_each(|node| node.cores[0].skip_time(by_ms));
    }

    /// Lets as much time pass as if each node's machine had been paused for one of the `pauses_ms`. Its
    /// uptime misses the pause, its connections end, and NTP then steps its clock.
    pub(super) async fn pause_machines(&self, pauses_ms: &[u64]) {
        let (network, nodes) = (&self.machine.wires.fleet.network, 0..self.machine.nodes());
        let links = nodes.clone().flat_map(|from| nodes.clone().map(move |to| (from, to)));
        links.filter(|(from, to)| from != to).for_each(|link| network.block(link, true));
        self.world.sleep(2 * DETECTION).await;
        let longest_ms = pauses_ms.iter().copied().max().unwrap_or_default();
        self.skew.update(|it| WallSkew { offset_ms: it.offset_ms + longest_ms as i64, ..it });
        self.world.set_wall(self.skew.get());
        for node in self.shared.serving() {
            node.cores[0].skip_time(longest_ms - pauses_ms[node.number]);
            self.step_clock(node.number, 0);
        }
        self.recover().await;
    }

    /// Steps the system clock of `node` to `ahead_ms` after the true time.
    pub(super) fn step_clock(&self, node: usize, ahead_ms: i64) {
        self.faults.update(|count| count + u64::from(ahead_ms != 0));
        self.steps_ms.borrow_mut()[node] = ahead_ms;
        let stepped = self.shared.serving().into_iter().find(|one| one.number == node);
        stepped.inspect(|stepped| stepped.cores[0].set_wall(self.skew_of(node)));
    }

    fn skew_of(&self, node: usize) -> WallSkew {
        let skew = self.skew.get();
        WallSkew { offset_ms: skew.offset_ms + self.steps_ms.borrow()[node], ..skew }
    }

    pub(super) fn healthy_nodes(&self) -> Vec<usize> {
        (0..self.machine.nodes()).filter(|node| Some(*node) != self.faulty.get()).collect()
    }

    /// The faulty node is among them unless it was killed.
    pub(super) fn running_nodes(&self) -> Vec<usize> {
        self.servers.borrow().keys().copied().collect()
    }

    pub(super) fn random_body(&self) -> Vec<u8> {
        // The largest size needs shards and several encrypted packages.
        let words = [1, 40, 500, 18_000][self.below(4)];
        // Half of the bodies can be compressed.
        let mask = [u64::MAX, 0xffff][self.below(2)];
        let word = |prng: &mut Prng| (prng.next_u64() & mask).to_le_bytes();
        self.world.draw(|prng| (0..words).flat_map(|_| word(prng)).collect())
    }

    /// A random healthy node.
    pub(super) fn any_node(&self) -> usize {
        let nodes = self.healthy_nodes();
        nodes[self.below(nodes.len())]
    }

    pub(super) fn below(&self, limit: usize) -> usize {
        self.world.draw(|prng| prng.index(limit))
    }

    /// The store of a random healthy node.
    pub(super) fn store(&self) -> Store {
        self.store_of(self.any_node())
    }

    pub(super) fn store_of(&self, node: usize) -> Store {
        let serving = self.shared.serving();
        serving.iter().find(|one| one.number == node).expect("the node runs").stores[0].clone()
    }

    pub(super) fn server(&self, node: usize) -> Server {
        self.servers.borrow()[&node].0.clone()
    }
}

/// Sends the time of `from` to its peers over the link model, as its beacons would.
async fn send_times(fleet: Rc<Fleet>, from: usize, core: SimRuntime) {
    loop {
        for to in fleet.network.connections_of(from, from).into_iter().flatten() {
            let Some(process) = fleet.process(to) else { continue };
            let Some((_, cores)) = process.serving.get() else { continue };
            let (from, time) = (NodeIndex(from as u16), core.times().system);
            process.reach.clocks().note(from, Source::Beacon, time, &cores[0].times());
        }
        core.sleep(BEACON_INTERVAL).await;
    }
}

async fn confirm_own_clock(core: SimRuntime, clock: NodeClock) {
    loop {
        clock.confirm(&core.times(), core.times().system);
        core.sleep(BEACON_INTERVAL / 20).await;
    }
}
