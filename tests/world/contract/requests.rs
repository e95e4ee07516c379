//! The requests of the contract's clients, and what each client knows about its own keys.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use basalt_engine::sim::Prng;
use basalt_store::{
    Body, CompletionClaims, Condition, Deletion, Error, List, Listed, NewUpload, PartName, Put,
    Result, Span, StorageClass, Store, Written,
};
use bytes::Bytes;

use crate::observer::Observer;
use crate::scripted::{BUCKET, Whole};

/// The number of keys of each client.
pub(super) const KEYS: usize = 4;
/// How often the S3 API reads an object that is overwritten each time.
const READS_MAX: usize = 8;
/// All clients write this key.
pub(super) const SHARED_KEY: Bytes = Bytes::from_static(b"shared");

#[derive(Clone, Copy, Debug)]
pub(super) enum Request {
    Put { key: usize, bytes: usize },
    Upload { key: usize, parts: usize, part_bytes: usize },
    Tag { key: usize },
    Delete { key: usize },
    Get { key: usize },
    List,
    PutShared { bytes: usize },
    GetShared,
    DeleteShared,
    CreateAndDeleteBucket,
}

impl Request {
    pub(super) fn draw(prng: &mut Prng) -> Self {
        let key = prng.index(KEYS);
        match prng.below(64) {
            0..12 => Self::Put { key, bytes: 1 << 10 },
            12..24 => Self::Put { key, bytes: 9_000 + prng.index(100_000) },
            24..26 => Self::Put { key, bytes: 1 << 20 },
            // Shards of several runs.
            26 if prng.below(4) == 0 => Self::Put { key, bytes: 13 << 20 },
            26..29 => Self::Upload { key, parts: 2, part_bytes: 1 << (10 + prng.index(9)) },
            // So many parts need a manifest.
            29 => Self::Upload { key, parts: 17, part_bytes: 9_000 },
            30..34 => Self::Tag { key },
            34..37 => Self::Delete { key },
            37..43 => Self::List,
            43..49 => Self::PutShared { bytes: 1 << 10 },
            49..51 => Self::CreateAndDeleteBucket,
            _ => Self::Get { key },
        }
    }

    /// Most of these requests are for the shared key.
    pub(super) fn draw_contended(prng: &mut Prng) -> Self {
        match prng.below(10) {
            0 => Self::PutShared { bytes: 1 << 10 },
            1..4 => Self::PutShared { bytes: 9_000 + prng.index(100_000) },
            4 => Self::DeleteShared,
            5..9 => Self::GetShared,
            _ => Self::draw(prng),
        }
    }
}

/// The contents of a key; `None` if it is absent.
type Contents = Option<Bytes>;

#[derive(Default)]
struct KeyHistory {
    acknowledged: Contents,
    /// Writes without a response. Each may take effect at any later time.
    interrupted: Vec<Contents>,
}

/// One client's keys. No other client writes them.
pub(super) struct OwnKeys {
    client: usize,
    keys: RefCell<BTreeMap<usize, KeyHistory>>,
    observer: Rc<Observer>,
}

impl OwnKeys {
    pub(super) fn new(client: usize, observer: Rc<Observer>) -> Self {
        let keys = RefCell::new((0..KEYS).map(|key| (key, KeyHistory::default())).collect());
        Self { client, keys, observer }
    }

    /// Panics if the result is wrong. `unique` distinguishes the request's body from all others.
    pub(super) async fn send(&self, store: &Store, request: Request, unique: u64) -> Result<()> {
        match request {
            Request::Put { key, bytes } => {
                let body = unique_body(unique, bytes);
                self.change(key, Some(body.clone()), self.put(store, self.name(key), body)).await
            }
            Request::Upload { key, parts, part_bytes } => {
                let (name, body) = (self.name(key), unique_body(unique, parts * part_bytes));
                let upload = upload(store, &self.observer, &name, &body, part_bytes);
                self.change(key, Some(body.clone()), upload).await
            }
            Request::Tag { key } => {
                let tags = vec![("tag".into(), unique.to_string())];
                match store.objects().set_tags(BUCKET, &self.name(key), None, &tags).await {
                    Err(Error::NoSuchKey | Error::Deleted { .. }) => {
                        self.check(key, Option::is_none)
                    }
                    tagged => drop(tagged?),
                }
                Ok(())
            }
            Request::Delete { key } => self.change(key, None, delete(store, self.name(key))).await,
            Request::Get { key } => {
                let found = get(&store.for_plain_read(), &self.name(key)).await?;
                self.check(key, |contents| *contents == found);
                Ok(())
            }
            Request::List => self.list(&store.for_plain_read()).await,
            Request::PutShared { bytes } => {
                self.put(store, SHARED_KEY, unique_body(unique, bytes)).await
            }
            Request::GetShared => get_shared(&store.for_plain_read()).await,
            Request::DeleteShared => delete(store, SHARED_KEY).await,
            Request::CreateAndDeleteBucket => {
                let name = format!("bucket-{unique}");
                store.buckets().create(&name).await?;
                store.buckets().delete(&name).await
            }
        }
    }

    /// The keys whose last acknowledged write stored an object.
    pub(super) fn acknowledged(&self) -> Vec<usize> {
        (0..KEYS).filter(|key| self.keys.borrow()[key].acknowledged.is_some()).collect()
    }

    fn name(&self, key: usize) -> Bytes {
        format!("{}/{key}", self.client).into()
    }

    async fn change(
        &self,
        key: usize,
        contents: Contents,
        write: impl Future<Output = Result<()>>,
    ) -> Result<()> {
        self.keys.borrow_mut().entry(key).or_default().interrupted.push(contents);
        write.await?;
        let mut keys = self.keys.borrow_mut();
        let history = keys.entry(key).or_default();
        history.acknowledged = history.interrupted.pop().expect("it was added above");
        Ok(())
    }

    fn check(&self, key: usize, matches: impl Fn(&Contents) -> bool) {
        let KeyHistory { acknowledged, interrupted } = &self.keys.borrow()[&key];
        let is_explained = matches(acknowledged) || interrupted.iter().any(matches);
        assert!(is_explained, "{:?} lacks its last acknowledged write", self.name(key));
    }

    async fn put(&self, store: &Store, key: Bytes, body: Bytes) -> Result<()> {
        self.observer
            .put((store, BUCKET, &key), put(store, key.clone(), body, Condition::None))
            .await
            .map(drop)
    }

    async fn list(&self, store: &Store) -> Result<()> {
        let (bucket, prefix) = (BUCKET.to_owned(), format!("{}/", self.client).into());
        let list = List { bucket, prefix, delimiter: None, after: None, limit: 100 };
        let listing = store.lister().list(list).await?;
        for key in 0..KEYS {
            let size = listing.entries.iter().find_map(|entry| match entry {
                Listed::Object(object) if object.key == self.name(key) => Some(object.size),
                _ => None,
            });
            self.check(key, |contents| contents.as_ref().map(|it| it.len() as u64) == size);
        }
        Ok(())
    }
}

/// Its period exceeds a compression frame and divides no stripe, so misplaced bytes are detected.
pub(super) fn unique_body(unique: u64, bytes: usize) -> Bytes {
    let (mut prng, words) = (Prng::new(unique), bytes.div_ceil(8).min(8_209));
    let period = Vec::from_iter((0..words).map(|_| prng.next_u64().to_le_bytes()));
    Bytes::from(period.as_flattened().repeat(bytes.div_ceil(8 * words))).slice(..bytes)
}

pub(super) async fn put(
    store: &Store,
    key: Bytes,
    body: Bytes,
    condition: Condition,
) -> Result<Written> {
    let (bucket, size, class) = (BUCKET.to_owned(), body.len() as u64, StorageClass::Standard);
    let put = Put { bucket, key, size, class, metadata: Vec::new(), tags: Vec::new(), condition };
    store.objects().put(put, &mut Whole::new(body)).await
}

pub(super) async fn upload(
    store: &Store,
    observer: &Observer,
    key: &Bytes,
    body: &Bytes,
    part_bytes: usize,
) -> Result<()> {
    let uploads = store.uploads();
    let id = uploads.create(BUCKET, key, NewUpload::default()).await?;
    let send_part = async |(number, part): (u32, &[u8])| {
        let (size, mut part) = (part.len() as u64, Whole::new(body.slice_ref(part)));
        let written = uploads.put_part(BUCKET, key, &id, number, size, &mut part).await?;
        observer.acknowledged(written.version);
        Ok::<_, Error>(PartName { number, etag: written.etag.to_string(), checksums: Vec::new() })
    };
    let parts = (1..).zip(body.chunks(part_bytes)).map(send_part);
    let parts = futures_util::future::try_join_all(parts).await?;
    let claims = CompletionClaims::default();
    let written = uploads.complete(BUCKET, key, &id, &parts, Condition::None, &claims).await?;
    observer.acknowledged(written.version);
    Ok(())
}

pub(super) async fn delete(store: &Store, key: Bytes) -> Result<()> {
    let condition = Condition::None;
    let deletion = Deletion { key, version: None, condition, may_bypass_governance: false };
    store.objects().delete(BUCKET, &deletion).await.map(drop)
}

/// Like the S3 API, it starts again if the data is unreadable and the object has been replaced.
async fn get_shared(store: &Store) -> Result<()> {
    let (objects, key, mut reads) = (store.objects(), SHARED_KEY, 0);
    loop {
        let found =
            objects.download(BUCKET, &key, None, |it| Some(Span { start: 0, end: it.size }));
        let (info, body) = match found.await {
            Err(Error::NoSuchKey | Error::Deleted { .. }) => return Ok(()),
            found => found?,
        };
        let Err(error) = read_to_end(body.expect("a range was selected")).await else {
            return Ok(());
        };
        reads += 1;
        if !matches!(error, Error::Unreadable { .. })
            || reads == READS_MAX
            || objects.head(BUCKET, &key, None).await.is_ok_and(|it| it.operation == info.operation)
        {
            return Err(error);
        }
    }
}

async fn get(store: &Store, key: &Bytes) -> Result<Contents> {
    let objects = store.objects();
    let found = objects.download(BUCKET, key, None, |info| Some(Span { start: 0, end: info.size }));
    match found.await {
        Err(Error::NoSuchKey | Error::Deleted { .. }) => Ok(None),
        found => read_to_end(found?.1.expect("a range was selected")).await.map(Some),
    }
}

async fn read_to_end(mut body: impl Body) -> Result<Bytes> {
    let mut bytes = Vec::new();
    while let Some(piece) = body.next().await? {
        bytes.extend_from_slice(&piece);
    }
    Ok(bytes.into())
}
