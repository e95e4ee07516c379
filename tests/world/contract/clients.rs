//! Clients that never retry, and the check of each request's outcome and duration.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::seam::{Clock, Moment};
use basalt_engine::sim::Prng;
use futures_util::future::{join, join_all};

use super::requests::{OwnKeys, Request};
use crate::scripted::{ScriptedCluster, run_on};

/// No request takes longer on a healthy cluster.
const HEALTHY_MAX: Duration = Duration::from_millis(500);
/// A request that takes longer has waited for a timeout.
const DELAYED_AFTER: Duration = Duration::from_millis(1_500);

/// What clients may notice of a fault.
#[derive(Default)]
pub(super) struct Tolerance {
    /// The nodes whose own clients get no promise, except that their results are correct.
    pub exempt: BTreeSet<usize>,
    /// The delay that the clients of each core may notice once; `None` is any delay, at any time.
    pub delay: Option<Duration>,
}

pub(super) struct Clients<'a> {
    cluster: &'a ScriptedCluster,
    keys: Vec<Rc<OwnKeys>>,
    tolerance: RefCell<Tolerance>,
    /// When the first delayed request of this fault ended, by node and core.
    delayed_until: RefCell<BTreeMap<(usize, usize), Moment>>,
    /// The longest pause between two requests of a client.
    pub pause_max: Cell<Duration>,
    pub requests: Cell<u64>,
    /// Chooses the requests of [`Self::during`].
    pub draw: fn(&mut Prng) -> Request,
}

impl<'a> Clients<'a> {
    pub(super) fn new(cluster: &'a ScriptedCluster, count: usize) -> Self {
        let keys = |client| Rc::new(OwnKeys::new(client, cluster.shared.observer.clone()));
        Self {
            cluster,
            keys: (0..count).map(keys).collect(),
            tolerance: RefCell::default(),
            delayed_until: RefCell::default(),
            pause_max: Cell::default(),
            requests: Cell::new(0),
            draw: Request::draw,
        }
    }

    /// Applies to all requests that end from now on.
    pub(super) fn tolerate(&self, tolerance: Tolerance) {
        self.tolerance.replace(tolerance);
        self.delayed_until.take();
    }

    /// Sends requests until `work` ends, at first with hardly any pause.
    pub(super) async fn during(&self, work: impl Future<Output = ()>) {
        let (world, has_ended) = (&self.cluster.world, Cell::new(false));
        self.pause_max.set(Duration::from_millis(2));
        let run = async |keys| {
            while !has_ended.get() {
                self.send(keys, world.draw(self.draw)).await;
                world.sleep(world.delay(Duration::ZERO..self.pause_max.get())).await;
            }
        };
        let work = async {
            work.await;
            has_ended.set(true);
        };
        join(join_all(self.keys.iter().map(run)), work).await;
    }

    /// Lists and reads every acknowledged object.
    pub(super) async fn read_all(&self) {
        let read = async |keys: &Rc<OwnKeys>| {
            self.send(keys, Request::List).await;
            for key in keys.acknowledged() {
                self.send(keys, Request::Get { key }).await;
            }
        };
        join_all(self.keys.iter().map(read)).await;
    }

    async fn send(&self, keys: &Rc<OwnKeys>, request: Request) {
        let (world, mut nodes) = (&self.cluster.world, self.cluster.shared.serving());
        let is_exempt = |node: usize| self.tolerance.borrow().exempt.contains(&node);
        nodes.retain(|node| !is_exempt(node.number));
        if nodes.is_empty() {
            return;
        }
        let node = &nodes[world.draw(|prng| prng.index(nodes.len()))];
        let core = world.draw(|prng| prng.index(node.cores.len()));
        let (keys, store, unique) =
            (keys.clone(), node.stores[core].clone(), world.draw(Prng::next_u64));
        let began = world.now();
        let name = format!("{request:?} on node {} core {core} at {began:?}", node.number);
        tracing::debug!(name, "sending a request");
        let sending = async move { keys.send(&store, request, unique).await };
        let outcome = run_on(world, &node.cores[core], sending).await;
        self.requests.update(|count| count + 1);
        if is_exempt(node.number) {
            return;
        }
        let took = world.now().since(began);
        assert_eq!(outcome, Some(Ok(())), "{name} failed after {took:?}");
        let Some(delay) = self.tolerance.borrow().delay else { return };
        assert!(took <= HEALTHY_MAX + delay, "{name} took {took:?}");
        if took > DELAYED_AFTER {
            let mut delayed_until = self.delayed_until.borrow_mut();
            let first = *delayed_until.entry((node.number, core)).or_insert(world.now());
            assert!(began < first, "{name} took {took:?}, after an earlier delay");
        }
    }
}
