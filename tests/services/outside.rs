//! The hosts that the cluster's nodes send requests to, and the network in between.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::time::Duration;

use basalt_engine::seam::{Clock, Spawn};
use basalt_engine::sim::SimRuntime;
use basalt_fixture::node::incoming;
use basalt_fixture::world::Response;
use basalt_iam::providers::ldap::testing::TestDirectory;
use basalt_notify::attempt::{Attempt, Outcome};
use basalt_notify::broker::{BrokerCall, BrokerClient, OpenBroker, RowChange};
use basalt_s3::testing::TestRequest;
use basalt_transport::outbound::testing::Mock;
use basalt_transport::outbound::{self, Transport};
use bytes::Bytes;
use futures_channel::oneshot;
use futures_util::future::LocalBoxFuture;

use super::tables::Table;

/// In each direction.
const LATENCY_MAX: Duration = Duration::from_millis(40);
/// A request fails this long after it or its response was dropped.
const TIMEOUT: Duration = Duration::from_secs(30);

/// How long a request may wait in a database, even after its node has died.
const DATABASE_DELAY_MAX: Duration = Duration::from_secs(8);

type Host = Rc<dyn Fn(TestRequest, Vec<u8>) -> LocalBoxFuture<'static, Option<Response>>>;

pub(super) struct Outside {
    /// Whether all hosts refuse connections.
    pub is_offline: Cell<bool>,
    /// A node, and whether it loses its requests rather than their responses.
    pub cut_off: Cell<Option<(usize, bool)>>,
    pub directory: TestDirectory,
    pub table: RefCell<Table>,
    world: SimRuntime,
    hosts: RefCell<BTreeMap<&'static str, Host>>,
    /// By node and method.
    requests: RefCell<BTreeMap<(usize, &'static str), u64>>,
}

impl Outside {
    pub(super) fn new(world: &SimRuntime) -> Rc<Self> {
        let (is_offline, cut_off, directory, table, hosts, requests) = Default::default();
        let world = world.clone();
        Rc::new(Self { is_offline, cut_off, directory, table, world, hosts, requests })
    }

    pub(super) fn add_host(
        &self,
        name: &'static str,
        serve: impl Fn(TestRequest, Vec<u8>) -> LocalBoxFuture<'static, Option<Response>> + 'static,
    ) {
        self.hosts.borrow_mut().insert(name, Rc::new(serve));
    }

    pub(super) fn requests_from(&self, node: usize, method: &'static str) -> u64 {
        self.requests.borrow().get(&(node, method)).copied().unwrap_or_default()
    }

    /// The outbound connections of a node, or of a server that is not part of the cluster.
    pub(super) fn transport(self: &Rc<Self>, node: Option<usize>) -> Rc<dyn Transport> {
        let outside = Rc::downgrade(self);
        Mock::transport(move |request| {
            let (outside, head, body) =
                (outside.upgrade(), incoming(request), request.body.to_vec());
            let host = request.to.host().expect("a host").to_owned();
            async move {
                let Response { status, headers, body } =
                    outside?.exchange(node, &host, head, body).await?;
                let status = status.try_into().expect("a status");
                Some(outbound::Response { status, headers, body: body.into() })
            }
        })
    }

    /// Every broker of a node is the database that has [`Self::table`].
    pub(super) fn brokers(self: &Rc<Self>, node: usize) -> OpenBroker {
        let outside = Rc::downgrade(self);
        Rc::new(move |_, _| Rc::new(Database { outside: outside.clone(), node }))
    }

    async fn exchange(
        &self,
        node: Option<usize>,
        host: &str,
        head: TestRequest,
        body: Vec<u8>,
    ) -> Option<Response> {
        let serve = self.hosts.borrow().get(host).filter(|_| !self.is_offline.get())?.clone();
        if let Some(node) = node {
            *self.requests.borrow_mut().entry((node, head.method)).or_default() += 1;
        }
        self.travel(node, true).await?;
        let response = serve(head, body).await;
        self.travel(node, false).await?;
        response
    }

    /// Returns `None` if the message is dropped.
    async fn travel(&self, node: Option<usize>, is_outbound: bool) -> Option<()> {
        self.world.sleep(self.world.delay(Duration::ZERO..LATENCY_MAX)).await;
        if node.is_some_and(|node| self.cut_off.get() == Some((node, is_outbound))) {
            self.world.sleep(TIMEOUT).await;
            return None;
        }
        Some(())
    }
}

struct Database {
    outside: Weak<Outside>,
    node: usize,
}

impl Database {
    fn call<T: 'static>(&self, apply: impl FnOnce(&Outside) -> T + 'static) -> BrokerCall<T> {
        let (outside, node) = (self.outside.upgrade(), Some(self.node));
        let (sender, result) = oneshot::channel();
        if let Some(outside) = outside.filter(|outside| !outside.is_offline.get()) {
            outside.world.clone().spawn(async move {
                let (world, is_late) =
                    (&outside.world, outside.world.draw(|prng| prng.below(4) == 0));
                let exchange = async {
                    outside.travel(node, true).await?;
                    if is_late {
                        world.sleep(world.delay(Duration::ZERO..DATABASE_DELAY_MAX)).await;
                    }
                    let reply = apply(&outside);
                    outside.travel(node, false).await.map(|()| reply)
                };
                drop(exchange.await.map(|reply| sender.send(reply)));
            });
        }
        Box::pin(async { result.await.map_err(|_| "no response".to_owned()) })
    }
}

impl BrokerClient for Database {
    fn check(&self) -> BrokerCall<()> {
        self.call(|_| ())
    }

    fn publish(&self, _: Vec<Bytes>) -> BrokerCall<Attempt> {
        unreachable!("the target has the namespace format")
    }

    fn ticket(&self) -> BrokerCall<i64> {
        self.call(|outside| outside.world.now().0.cast_signed())
    }

    fn update(&self, changes: Vec<RowChange>) -> BrokerCall<Attempt> {
        let accepted = Attempt::all(changes.len(), Outcome::Accepted);
        self.call(|outside| {
            outside.table.borrow_mut().update(changes);
            accepted
        })
    }
}
