//! Clients whose bytes pass the network card of the node that they use.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::handle::RuntimeHandle;
use basalt_engine::seam::{Clock, Spawn};
use basalt_sets::error::SourceError;
use basalt_store::{
    Body, BodyDigests, Checksum, CompletionClaims, Condition, Error, List, NewUpload, PartName,
    Put, Source, Span, StorageClass, Store,
};
use basalt_world::cards::{Direction, Flow};
use basalt_world::network::Network;
use basalt_world::scripted::{BUCKET, ScriptedCluster};
use bytes::Bytes;
use futures_channel::oneshot;
use futures_util::future::join_all;

/// The data that a connection has in transit.
const WINDOW: &[u8] = &[0; 512 << 10];

/// What a group of clients has done. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Load {
    pub(crate) bytes: Rc<Cell<u64>>,
    latencies: Rc<RefCell<Vec<Duration>>>,
    is_stopped: Rc<Cell<bool>>,
}

impl Load {
    /// The client `number` of `node`.
    pub(crate) fn client(&self, cluster: &ScriptedCluster, node: usize, number: usize) -> Client {
        let fleet = &cluster.machine.wires.fleet;
        let store = fleet.process(node).unwrap().stores.get().unwrap()
            [number % cluster.machine.cores]
            .clone();
        store.stager().set_compression(None);
        Client {
            store,
            network: fleet.network.clone(),
            node,
            flow: Flow::default(),
            load: self.clone(),
        }
    }

    /// In bytes per second, over the next `window`.
    pub(crate) async fn rate(&self, cluster: &ScriptedCluster, window: Duration) -> f64 {
        let before = self.bytes.get();
        cluster.pass(window).await;
        (self.bytes.get() - before) as f64 / window.as_secs_f64()
    }

    /// The p99 of the requests that have ended since the last call.
    pub(crate) fn take_p99(&self) -> Duration {
        p99(self.take_latencies())
    }

    pub(crate) fn take_latencies(&self) -> Vec<Duration> {
        self.latencies.take()
    }

    pub(crate) fn stop(&self) {
        self.is_stopped.set(true);
    }
}

pub(crate) fn p99(mut latencies: Vec<Duration>) -> Duration {
    latencies.sort_unstable();
    latencies[latencies.len() * 99 / 100]
}

#[derive(Clone)]
pub(crate) struct Client {
    store: Store,
    network: Rc<Network>,
    node: usize,
    flow: Flow,
    load: Load,
}

impl Client {
    /// After `delay`, calls `request` with rising numbers until the load is stopped.
    pub(crate) fn repeat(self, delay: Duration, request: impl AsyncFn(&Self, usize) + 'static) {
        let clock = self.store.runtime().clone();
        clock.clone().spawn(async move {
            clock.sleep(delay).await;
            for number in (0..).take_while(|_| !self.load.is_stopped.get()) {
                let began = clock.now();
                request(&self, number).await;
                self.load.latencies.borrow_mut().push(clock.now().since(began));
            }
        });
    }

    async fn transfer(&self, direction: Direction, bytes: usize) {
        let (sender, passed) = oneshot::channel();
        self.network.pass_card((self.node, direction), &self.flow, bytes, || _ = sender.send(()));
        passed.await.unwrap();
        self.load.bytes.update(|before| before + bytes as u64);
    }

    pub(crate) fn runtime(&self) -> &RuntimeHandle {
        self.store.runtime()
    }

    pub(crate) async fn try_list(&self, limit: u32) -> Result<(), Error> {
        self.store.admit(BUCKET, None).await?;
        let (bucket, prefix) = (BUCKET.to_owned(), Bytes::new());
        self.store
            .lister()
            .list(List { bucket, prefix, delimiter: None, after: None, limit })
            .await
            .map(drop)
    }

    pub(crate) async fn put(&self, key: &str, bytes: usize) {
        self.try_put(key, bytes).await.unwrap();
    }

    pub(crate) async fn try_put(&self, key: &str, bytes: usize) -> Result<(), Error> {
        self.store.admit(BUCKET, Some(key.as_bytes())).await?;
        let put = Put {
            bucket: BUCKET.to_owned(),
            key: key.to_owned().into(),
            size: bytes as u64,
            class: StorageClass::Standard,
            metadata: Vec::new(),
            tags: Vec::new(),
            condition: Condition::None,
        };
        self.store.objects().put(put, &mut Zeros(self, bytes)).await.map(drop)
    }

    pub(crate) async fn upload(&self, key: &str, parts: u32, bytes: usize) {
        let (uploads, key) = (self.store.uploads(), Bytes::from(key.to_owned()));
        let id = uploads.create(BUCKET, &key, NewUpload::default()).await.unwrap();
        let part = async |number| {
            let mut body = Zeros(self, bytes);
            let part = uploads.put_part(BUCKET, &key, &id, number, bytes as u64, &mut body).await;
            PartName { number, etag: part.unwrap().etag.to_string(), checksums: Vec::new() }
        };
        let (parts, claims) = (join_all((1..=parts).map(&part)).await, CompletionClaims::default());
        uploads.complete(BUCKET, &key, &id, &parts, Condition::None, &claims).await.unwrap();
    }

    pub(crate) async fn get(&self, key: &str) {
        self.get_range(key, 0, usize::MAX).await;
    }

    pub(crate) async fn get_range(&self, key: &str, start: usize, length: usize) {
        self.try_get(key, start, length).await.unwrap();
    }

    pub(crate) async fn try_get(
        &self,
        key: &str,
        start: usize,
        length: usize,
    ) -> Result<(), Error> {
        self.store.admit(BUCKET, Some(key.as_bytes())).await?;
        let (key, start) = (Bytes::from(key.to_owned()), start as u64);
        let span = |size: u64| Span { start, end: size.min(start + length as u64) };
        let objects = self.store.objects();
        let got = objects.download(BUCKET, &key, None, |info| Some(span(info.size))).await;
        let (info, body) = got?;
        let (mut body, mut sent, mut unsent) = (body.unwrap(), 0, 0);
        while let Some(piece) = body.next().await? {
            unsent += piece.len();
            if unsent >= WINDOW.len() {
                self.transfer(Direction::Out, unsent).await;
                sent += std::mem::take(&mut unsent);
            }
        }
        drop(body);
        self.transfer(Direction::Out, unsent).await;
        assert_eq!(start + (sent + unsent) as u64, span(info.size).end);
        Ok(())
    }
}

/// Writes the objects `0..count` through all serving nodes.
pub(crate) async fn fill(cluster: &ScriptedCluster, count: usize, bytes: usize) {
    fill_under(cluster, "", count, bytes).await;
}

pub(crate) async fn fill_under(
    cluster: &ScriptedCluster,
    prefix: &str,
    count: usize,
    bytes: usize,
) {
    let (load, nodes) = (Load::default(), cluster.shared.serving());
    let writers = 4 * nodes.len();
    let write = async |first: usize| {
        let client = load.client(cluster, nodes[first % nodes.len()].number, first / nodes.len());
        for key in (first..count).step_by(writers) {
            client.put(&format!("{prefix}{key}"), bytes).await;
        }
    };
    join_all((0..writers).map(&write)).await;
    cluster.pass(Duration::from_secs(2)).await;
}

/// A body with this many bytes left. Simulated drives need no memory for zeros.
struct Zeros<'a>(&'a Client, usize);

impl Source for Zeros<'_> {
    async fn next(&mut self) -> Result<Option<Bytes>, SourceError> {
        let length = self.1.min(WINDOW.len());
        if length == 0 {
            return Ok(None);
        }
        self.1 -= length;
        self.0.transfer(Direction::In, length).await;
        Ok(Some(Bytes::from_static(&WINDOW[..length])))
    }

    /// MD5 would take most of a test's real time.
    fn etag(&self) -> Option<[u8; 16]> {
        Some([0; 16])
    }

    fn finish(&mut self, _sums: &BodyDigests) -> Result<Vec<Checksum>, SourceError> {
        Ok(Vec::new())
    }
}
