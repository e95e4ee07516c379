//! Clients that never retry. Each has its own keys, so it knows the result of every request.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::seam::{Clock, Spawn};
use basalt_engine::sim::{Prng, SimRuntime};
use basalt_store::{Condition, Deletion, List, Store};
use bytes::Bytes;

use crate::clients::Shared;
use crate::scripted::{BUCKET, ScriptedCluster, put_on, run_on};

const KEYS: usize = 12;
const PAUSE_MAX: Duration = Duration::from_millis(800);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Clone, Default)]
pub(super) struct SteadyClients(Rc<State>);

#[derive(Default)]
struct State {
    is_stopped: Cell<bool>,
    /// The node of each request in flight, by client.
    in_flight: RefCell<BTreeMap<usize, usize>>,
}

/// The size of each object, which determines its contents.
type Objects = BTreeMap<String, usize>;

impl SteadyClients {
    pub(super) async fn start(&self, world: &SimRuntime, shared: &Rc<Shared>, prng: &mut Prng) {
        let store = shared.serving()[0].stores[0].clone();
        store.buckets().create(BUCKET).await.expect("a sound cluster makes buckets");
        for number in 0..3 {
            world.spawn(self.clone().run(number, world.clone(), shared.clone(), prng.fork()));
        }
    }

    pub(super) async fn await_idle(&self, world: &SimRuntime, node: usize) {
        while self.0.in_flight.borrow().values().any(|busy| *busy == node) {
            world.sleep(POLL_INTERVAL).await;
        }
    }

    pub(super) async fn stop(&self, world: &SimRuntime) {
        self.0.is_stopped.set(true);
        while Rc::strong_count(&self.0) > 1 {
            world.sleep(POLL_INTERVAL).await;
        }
    }

    async fn run(self, number: usize, world: SimRuntime, shared: Rc<Shared>, mut prng: Prng) {
        let mut objects = Objects::new();
        while !self.0.is_stopped.get() {
            let serving = shared.serving();
            let node = serving[prng.index(serving.len())].clone();
            let core = prng.index(node.cores.len());
            self.0.in_flight.borrow_mut().insert(number, node.number);
            let request = request(node.stores[core].clone(), number, objects, prng.fork());
            objects = match run_on(&world, &node.cores[core], request).await {
                Some(Ok(objects)) => objects,
                failure => {
                    panic!("a request to node {} at {:?}: {failure:?}", node.number, world.now())
                }
            };
            self.0.in_flight.borrow_mut().remove(&number);
            world.sleep(prng.duration(Duration::ZERO..PAUSE_MAX)).await;
        }
    }
}

/// Makes one request and checks its result. Returns the client's objects afterwards.
async fn request(
    store: Store,
    client: usize,
    mut objects: Objects,
    mut prng: Prng,
) -> Result<Objects, String> {
    let prefix = format!("{client}/");
    let key = format!("{prefix}{}", prng.index(KEYS));
    match (prng.below(12), objects.get(&key)) {
        (0, _) => {
            let name = format!("passing-{client}");
            store
                .buckets()
                .create(&name)
                .await
                .map_err(|error| format!("CreateBucket: {error}"))?;
            store
                .buckets()
                .delete(&name)
                .await
                .map_err(|error| format!("DeleteBucket: {error}"))?;
        }
        (1..=3, _) => {
            let (bucket, prefix) = (BUCKET.to_owned(), Bytes::from(prefix));
            let list = List { bucket, prefix, delimiter: None, after: None, limit: 100 };
            let listing =
                store.lister().list(list).await.map_err(|error| format!("LIST: {error}"))?;
            if listing.entries.len() != objects.len() {
                return Err(format!("LIST returns {:?} for {objects:?}", listing.entries));
            }
        }
        (4, Some(_)) => {
            objects.remove(&key);
            let (key, condition) = (Bytes::from(key), Condition::None);
            let deletion = Deletion { key, version: None, condition, may_bypass_governance: false };
            store
                .objects()
                .delete(BUCKET, &deletion)
                .await
                .map_err(|error| format!("DELETE: {error}"))?;
        }
        (5..=9, Some(bytes)) => ScriptedCluster::read_on(&store, &key, 1, *bytes).await?,
        _ => {
            let bytes = if prng.coin() { 1 + prng.index(1_000) } else { prng.index(40_000) + 1 };
            put_on(&store, BUCKET, &key, bytes).await.map_err(|error| format!("PUT: {error}"))?;
            objects.insert(key, bytes);
        }
    }
    Ok(objects)
}
