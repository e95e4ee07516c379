//! What a deployment stores while it is backed up, and the check that a restored node has it:
//! the keys of clients that write throughout, and versions that only a move touches.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::seam::{Clock, Spawn};
use basalt_engine::sim::Prng;
use basalt_store::{
    Body, CompletionClaims, Condition, Deletion, Error, NewUpload, ObjectInfo, PartName, Put,
    Result, Span, StorageClass, VersionName, Written,
};
use bytes::Bytes;

use super::{CLIENTS, KEYS, SIZES, name};
use crate::node::{Node, SimStore};
use crate::scripted::{BUCKET, ScriptedCluster, Whole, run_on};

/// The versioned bucket.
pub(super) const ARCHIVE: &str = "archive";
const ARCHIVE_KEYS: usize = 12;
const ARCHIVE_VERSIONS: usize = 18;
const RETRY_AFTER: Duration = Duration::from_millis(100);
/// No fault lasts for as many attempts.
const ATTEMPTS: u32 = 600;

/// The bytes of an object.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Content {
    /// Tells the writes of one key apart.
    number: u32,
    /// Zero for a plain PUT.
    parts: u32,
    part_bytes: usize,
}

impl Content {
    fn draw(number: usize, sizes: &[usize], prng: &mut Prng) -> Self {
        let part_bytes = sizes[prng.index(sizes.len())] + number;
        Self { number: number as u32, parts: [0, 0, 0, 2][prng.index(4)], part_bytes }
    }

    /// Random, so that compression leaves it its size.
    fn part(self, part: u32) -> Bytes {
        let mut prng = Prng::new(u64::from(self.number) << 8 | u64::from(part));
        let mut bytes = vec![0; self.part_bytes.next_multiple_of(8)];
        bytes.chunks_mut(8).for_each(|word| word.copy_from_slice(&prng.next_u64().to_le_bytes()));
        Bytes::from(bytes).slice(..self.part_bytes)
    }

    fn bytes(self) -> Vec<u8> {
        Vec::from_iter((1..=self.parts.max(1)).map(|part| self.part(part))).concat()
    }

    async fn write(self, store: &SimStore, bucket: &str, key: &Bytes) -> Result<Written> {
        let size = self.part_bytes as u64;
        if self.parts == 0 {
            let put = Put {
                bucket: bucket.to_owned(),
                key: key.clone(),
                size,
                class: StorageClass::Standard,
                metadata: Vec::new(),
                tags: Vec::new(),
                condition: Condition::None,
            };
            return store.objects().put(put, &mut Whole::new(self.part(1))).await;
        }
        let (uploads, mut parts) = (store.uploads(), Vec::new());
        let id = uploads.create(bucket, key, NewUpload::default()).await?;
        for number in 1..=self.parts {
            let mut body = Whole::new(self.part(number));
            let part = uploads.put_part(bucket, key, &id, number, size, &mut body).await?;
            parts.push(PartName { number, etag: part.etag.to_string(), checksums: Vec::new() });
        }
        let claims = CompletionClaims::default();
        uploads.complete(bucket, key, &id, &parts, Condition::None, &claims).await
    }
}

/// `None` if the key does not exist.
async fn read(
    store: &SimStore,
    (bucket, key): (&str, &Bytes),
    version: Option<VersionName>,
) -> Option<Vec<u8>> {
    let whole = |info: &ObjectInfo| Some(Span { start: 0, end: info.size });
    let mut object = match store.objects().get(bucket, key, version, whole).await {
        Ok((_, object)) => object.expect("it is not empty"),
        Err(Error::NoSuchKey) => return None,
        Err(error) => panic!("GET {bucket} {key:?}: {error}"),
    };
    let mut bytes = Vec::new();
    while let Some(piece) = object.next().await.unwrap_or_else(|error| panic!("{key:?}: {error}")) {
        bytes.extend_from_slice(&piece);
    }
    Some(bytes)
}

/// A version in [`ARCHIVE`].
#[derive(Clone, Debug)]
pub(super) struct Archived {
    pub(super) key: Bytes,
    pub(super) name: Option<VersionName>,
    content: Content,
}

/// Adds versions to `archive`. All are large enough to have shards.
pub(super) async fn extend_archive(store: &SimStore, archive: &mut Vec<Archived>, prng: &mut Prng) {
    for number in archive.len()..archive.len() + ARCHIVE_VERSIONS {
        let key = Bytes::from(format!("{:02}", number % ARCHIVE_KEYS));
        let content = Content::draw(number, &[70_000, 150_000, 300_000], prng);
        let written = content.write(store, ARCHIVE, &key).await.expect("the node takes writes");
        archive.push(Archived { key, name: written.name, content });
    }
}

pub(super) async fn check_archive(store: &SimStore, archive: &[Archived]) {
    for version in archive {
        let found = read(store, (ARCHIVE, &version.key), version.name).await;
        assert!(found == Some(version.content.bytes()), "{version:?} is missing or differs");
    }
}

/// The contents of each of a client's keys.
pub(super) type Keys = [Option<Content>; KEYS];

/// It repeats each operation until that is acknowledged, so at most one is in doubt at any time.
#[derive(Default)]
struct Client {
    /// The client's state before its first operation, and after each that it has begun.
    states: RefCell<Vec<Keys>>,
    acknowledged: Cell<usize>,
    is_stopped: Cell<bool>,
}

pub(super) struct Clients(Vec<Rc<Client>>);

impl Clients {
    pub(super) fn start(cluster: &ScriptedCluster, pause_max: Duration, prng: &mut Prng) -> Self {
        Self(Vec::from_iter((0..CLIENTS).map(|it| start(cluster, it, pause_max, prng.fork()))))
    }

    /// How many operations of each client are acknowledged.
    pub(super) fn acknowledged(&self) -> Vec<usize> {
        self.0.iter().map(|client| client.acknowledged.get()).collect()
    }

    /// The states that each client may have had at any moment since `acknowledged`.
    pub(super) fn states_since(&self, acknowledged: Vec<usize>) -> Moments {
        let clients = self.0.iter().zip(acknowledged);
        Moments(clients.map(|(it, from)| it.states.borrow()[from..].to_vec()).collect())
    }

    pub(super) async fn stop(&self, cluster: &ScriptedCluster) {
        self.0.iter().for_each(|client| client.is_stopped.set(true));
        while self.0.iter().any(|client| Rc::strong_count(client) > 1) {
            cluster.pass(RETRY_AFTER).await;
        }
    }
}

fn start(cluster: &ScriptedCluster, number: usize, pause: Duration, mut prng: Prng) -> Rc<Client> {
    let client =
        Rc::new(Client { states: RefCell::new(vec![Keys::default()]), ..Client::default() });
    let (own, world, shared) = (client.clone(), cluster.world.clone(), cluster.shared.clone());
    cluster.world.spawn(async move {
        let mut keys = Keys::default();
        for operation in (1..).take_while(|_| !own.is_stopped.get()) {
            let at = prng.index(KEYS);
            keys[at] = (prng.below(5) > 0).then(|| Content::draw(operation, &SIZES, &mut prng));
            own.states.borrow_mut().push(keys);
            let (key, content) = (Bytes::from(name(number, at)), keys[at]);
            for attempt in 0.. {
                let mut done = None;
                let on_core = |node: &Rc<Node>| {
                    let core = number % node.cores.len();
                    (node.cores[core].clone(), node.stores[core].clone())
                };
                let serving = shared.serving().first().map(on_core);
                if let Some((core, store)) = serving {
                    done = run_on(&world, &core, change(store, key.clone(), content)).await;
                }
                if done == Some(Ok(())) {
                    break;
                }
                assert!(attempt < ATTEMPTS, "{key:?} cannot be written: {done:?}");
                world.sleep(RETRY_AFTER).await;
            }
            own.acknowledged.set(operation);
            world.sleep(prng.duration(Duration::ZERO..pause) * prng.below(2) as u32).await;
        }
    });
    client
}

async fn change(store: SimStore, key: Bytes, content: Option<Content>) -> Result<()> {
    match content {
        Some(content) => content.write(&store, BUCKET, &key).await.map(drop),
        None => store.objects().delete(BUCKET, &Deletion::of(key)).await.map(drop),
    }
}

/// For each client, the consecutive states of which a restored node must have one.
pub(super) struct Moments(Vec<Vec<Keys>>);

impl Moments {
    /// Checks every byte. From then on, only the operation that was in doubt may still take effect.
    pub(super) async fn check(&mut self, store: &SimStore) {
        for (client, states) in self.0.iter_mut().enumerate() {
            let mut fits = vec![true; states.len()];
            for at in 0..KEYS {
                let key = Bytes::from(name(client, at));
                let found = read(store, (BUCKET, &key), None).await;
                for (fits, state) in fits.iter_mut().zip(&*states) {
                    *fits = *fits && state[at].map(Content::bytes) == found;
                }
                let size = found.map(|bytes| bytes.len());
                assert!(fits.contains(&true), "{key:?} of {size:?} bytes is in none of {states:?}");
            }
            let first = fits.iter().position(|fits| *fits).expect("one fits");
            let last = fits.iter().rposition(|fits| *fits).expect("one fits");
            states.truncate(last + 2);
            states.drain(..first);
        }
    }
}
