//! Adds an HTTP server and its workers to each simulated node, and owns their clocks and faults.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use basalt_cluster::positions::{SetPositions, deployment_ownership};
use basalt_cluster::runner::{Runner, Scope, Setting};
use basalt_config::pacing::ExpiryPace;
use basalt_engine::seam::{Clock, Spawn};
use basalt_engine::sim::{SimRuntime, WallSkew};
use basalt_fixture::admin::ROOT;
use basalt_fixture::node::{incoming, send_to, server_over};
use basalt_fixture::requests::master;
use basalt_fixture::world::{RequestSpec, Response, plain};
use basalt_http::server::Server;
use basalt_net::node::NodeIndex;
use basalt_services::lifecycle;
use basalt_store::DAY_MS;
use basalt_tests::world::clients::Shared;
use basalt_tests::world::node::{Machine, Node};
use basalt_tests::world::processes;
use basalt_tests::world::scripted::ScriptedCluster;
use basalt_transport::outbound::testing::Mock;
use basalt_transport::outbound::{self, Transport};
use basalt_wire::date;

const START_MAX: Duration = Duration::from_secs(60);
/// Short enough to find a worker in the middle of its work.
const WORKER_POLL: Duration = Duration::from_millis(5);

pub(super) struct Cluster {
    pub world: SimRuntime,
    pub is_target_offline: Cell<bool>,
    pub requests: Cell<u64>,
    machine: Machine,
    shared: Rc<Shared>,
    /// The nodes that run, by number.
    servers: RefCell<BTreeMap<usize, (Server, Runner)>>,
    faulty: Cell<Option<usize>>,
    skew: Cell<WallSkew>,
}

impl Cluster {
    pub(super) async fn start(stores: &ScriptedCluster) -> Rc<Self> {
        let cluster = Rc::new(Self {
            world: stores.world.clone(),
            is_target_offline: Cell::default(),
            requests: Cell::default(),
            machine: stores.machine.clone(),
            shared: stores.shared.clone(),
            servers: RefCell::default(),
            faulty: Cell::default(),
            skew: Cell::default(),
        });
        // A run starts at noon, so only `skip_days` changes the day.
        cluster.advance_clocks(DAY_MS + DAY_MS / 2 - cluster.world.wall().0 % DAY_MS);
        cluster.recover().await;
        cluster
    }

    /// Opens all links and starts whatever does not run.
    pub(super) async fn recover(self: &Rc<Self>) {
        let skews = Rc::new(vec![self.skew.get(); self.machine.nodes()]);
        let machine = Machine { skews, ..self.machine.clone() };
        machine.wires.fleet.network.calm();
        for node in 0..machine.nodes() {
            processes::launch_if_down(&machine, &self.shared, &self.world, node);
        }
        processes::all_serve(&self.shared, &self.world, START_MAX).await;
        for node in self.shared.serving() {
            self.servers.borrow_mut().entry(node.number).or_insert_with(|| self.serve(&node));
        }
        self.faulty.set(None);
    }

    /// Starts the workers as the server's `node::drives` and `node::services` do.
    fn serve(self: &Rc<Self>, node: &Node) -> (Server, Runner) {
        let (core, store, here) = (&node.cores[0], &node.stores[0], NodeIndex(node.number as u16));
        let server = server_over(store, self.transport(), ROOT, master(1, &[]));
        core.spawn(store.keyring().rewrap_at_start());
        core.spawn(server.identities().clone().renew_keys_at_start());

        let runner = node.runner(&self.machine, core);
        let start_lifecycle = |scope, ownership| {
            let pace = Setting::fixed(ExpiryPace::default());
            lifecycle::start(&runner, (scope, ownership), store, server.notifier(), pace);
        };
        let nodes_of = |set| self.machine.wires.fleet.seats.of_set(set);
        let nodes = store.sets().indexes().map(nodes_of).collect();
        let ownership = deployment_ownership(&runner, store, nodes, here);
        server.replicator().start_until_upgraded(&runner, ownership.clone());
        start_lifecycle(Scope::Deployment, ownership);
        for set in store.sets().indexes() {
            let positions = SetPositions::new(nodes_of(set), here);
            let ownership = positions.spread_ownership(&runner, store, set);
            server.replicator().start_for_set(&runner, set, ownership);
            start_lifecycle(Scope::Set(set), positions.ownership(&runner, store, set));
        }
        (server, runner)
    }

    /// Delivers each outbound request to any healthy node, as a load balancer would.
    fn transport(self: &Rc<Self>) -> Rc<dyn Transport> {
        let cluster = Rc::downgrade(self);
        Mock::transport(move |request| {
            let cluster = cluster.upgrade().filter(|cluster| !cluster.is_target_offline.get());
            let response = cluster.map(|cluster| {
                send_to(cluster.server(cluster.any_node()), &incoming(request), &request.body)
            });
            async move {
                let Response { status, headers, body } = response?.await?;
                let status = status.try_into().expect("a status");
                Some(outbound::Response { status, headers, body: body.into() })
            }
        })
    }

    /// Sends a request as root. Returns `None` if the node is killed before it responds.
    pub(super) async fn send(&self, node: usize, request: RequestSpec<'_>) -> Option<Response> {
        let ((method, target, headers, body), now) = (request, date::compact(self.world.wall().0));
        let mut head = plain(method, target, headers, body).with("x-amz-date", &now);
        head.scope.timestamp = now;
        self.requests.update(|count| count + 1);
        let response = send_to(self.server(node), &head.sign(), body).await;
        let status = response.as_ref().map(|response| response.status);
        tracing::debug!(now = ?self.world.now(), node, status, "{method} {target}");
        response
    }

    /// Kills or partitions the next node that expires, or that replicates, a version.
    pub(super) async fn fail_busy_node(&self) {
        let worker = ["lifecycle", "replication"][self.below(2)];
        let node = self.next_busy_node(worker).await.unwrap_or_else(|| self.any_node());
        self.faulty.set(Some(node));
        if self.below(3) == 0 {
            tracing::debug!(node, worker, "killing a node");
            processes::kill(&self.machine, &self.shared, node, self.below(2) == 0);
            self.servers.borrow_mut().remove(&node);
            return;
        }
        let (mut others, is_outbound) = (self.healthy_nodes(), self.below(2) == 0);
        for _ in 0..=self.below(others.len()) {
            let other = others.swap_remove(self.below(others.len()));
            let direction = if is_outbound { (node, other) } else { (other, node) };
            tracing::debug!(node, worker, ?direction, "blocking a link");
            self.machine.wires.fleet.network.block(direction, true);
        }
    }

    /// Waits for up to one lifecycle interval until `worker` makes progress on a node.
    async fn next_busy_node(&self, worker: &str) -> Option<usize> {
        let processed = |node: usize| -> u64 {
            let statuses = self.servers.borrow()[&node].1.statuses();
            statuses.iter().filter(|one| one.name == worker).map(|one| one.progress.processed).sum()
        };
        let before: Vec<u64> = (0..self.machine.nodes()).map(processed).collect();
        let deadline = self.world.now().plus(ExpiryPace::default().interval);
        while self.world.now() < deadline {
            self.world.sleep(WORKER_POLL).await;
            if let Some(node) = (0..before.len()).find(|node| processed(*node) > before[*node]) {
                return Some(node);
            }
        }
        None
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
        self.shared.serving().iter().for_each(|node| node.cores[0].set_wall(self.skew.get()));
    }

    pub(super) fn healthy_nodes(&self) -> Vec<usize> {
        (0..self.machine.nodes()).filter(|node| Some(*node) != self.faulty.get()).collect()
    }

    /// A random healthy node.
    pub(super) fn any_node(&self) -> usize {
        let nodes = self.healthy_nodes();
        nodes[self.below(nodes.len())]
    }

    pub(super) fn below(&self, limit: usize) -> usize {
        self.world.draw(|prng| prng.index(limit))
    }

    fn server(&self, node: usize) -> Server {
        self.servers.borrow()[&node].0.clone()
    }
}
