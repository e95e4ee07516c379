//! Clients that read, list, overwrite, tag and delete MinIO's keys, and check each response.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use basalt_engine::record::Etag;
use basalt_engine::seam::{Clock, Moment};
use basalt_engine::sim::{Prng, SimRuntime};
use basalt_store::testing::minio::{list_all, list_all_versions, put, read};
use basalt_store::{BodyDigests, Deletion, Error, Result, Store, VersionName, Versioning};
use bytes::Bytes;

use super::model::{ABSENT, KeyModel, MARKER, Register};

pub(super) const BUCKETS: [(&str, Versioning); 3] = [
    ("enabled", Versioning::Enabled),
    ("plain", Versioning::Unset),
    ("suspended", Versioning::Suspended),
];
pub(super) const KEYS: [&str; 6] = ["a", "a-b", "a/b", "a/c/d", "e/f", "g"];

/// Indexes into [`BUCKETS`] and [`KEYS`].
pub(super) type KeyIndex = (usize, usize);

#[derive(Default)]
pub(super) struct Expected {
    pub keys: RefCell<BTreeMap<KeyIndex, KeyModel>>,
    /// The body of each object, by ETag.
    pub bodies: RefCell<BTreeMap<String, Bytes>>,
    pub acknowledged: Cell<u64>,
}

pub(super) struct Client {
    pub world: SimRuntime,
    pub store: Store,
    pub expected: Rc<Expected>,
}

fn parse(name: &str) -> Option<VersionName> {
    Some(VersionName::parse(name).expect("a version id"))
}

impl Client {
    pub(super) async fn act(&self, prng: &mut Prng) -> Result<()> {
        let at = (prng.index(BUCKETS.len()), prng.index(KEYS.len()));
        let ((bucket, versioning), key) = (BUCKETS[at.0], Bytes::from(KEYS[at.1]));
        let old = self.expected.keys.borrow()[&at].old.clone();
        // Unless versioning is enabled, a client may have overwritten the null version by now.
        let old = old.get(prng.index(old.len() + 1));
        let old = old.filter(|(name, _)| name != "null" || versioning == Versioning::Enabled);
        let objects = self.store.objects();
        match (prng.below(12), old) {
            (0, _) => {
                let body = super::body(prng);
                let etag = Etag { md5: BodyDigests::of(&body).md5, parts: 0 }.to_string();
                self.expected.bodies.borrow_mut().insert(etag.clone(), body.clone());
                let write = async { Ok(put(&self.store, bucket, KEYS[at.1], body).await?.name) };
                self.new_version(at, &etag, write).await
            }
            (1, _) => {
                let value = if versioning == Versioning::Unset { ABSENT } else { MARKER };
                let delete =
                    async { Ok(objects.delete(bucket, &Deletion::of(key)).await?.version) };
                self.new_version(at, value, delete).await
            }
            (2 | 3, Some((name, _))) => {
                let deletion = Deletion { version: parse(name), ..Deletion::of(key) };
                let version = Register::Version(name.clone());
                self.write(at, version, ABSENT, objects.delete(bucket, &deletion)).await.map(drop)
            }
            (4, Some((name, value))) if value != MARKER => {
                let (tags, start) =
                    (vec![("by".to_owned(), prng.next_u64().to_string())], self.world.now());
                let tag = objects.set_tags(bucket, &key, parse(name), &tags);
                match self.write(at, Register::Tags(name.clone()), &tags[0].1, tag).await {
                    Err(Error::NoSuchVersion) => {
                        self.check(at, Register::Version(name.clone()), ABSENT, start)
                    }
                    tagged => drop(tagged?),
                }
                Ok(())
            }
            (5 | 6, _) => self.list(at.0, 1 + prng.below(6) as u32).await,
            (_, old) => self.get(at, old.map(|(name, _)| name.clone())).await,
        }
    }

    pub(super) async fn read_all(&self) -> Result<()> {
        for bucket in 0..BUCKETS.len() {
            self.list(bucket, 1000).await?;
            for at in (0..KEYS.len()).map(|key| (bucket, key)) {
                let names = self.expected.keys.borrow()[&at].names(self.world.now());
                for name in names.into_iter().map(Some).chain([None]) {
                    self.get(at, name).await?;
                }
            }
        }
        Ok(())
    }

    async fn write<T>(
        &self,
        at: KeyIndex,
        register: Register,
        value: &str,
        request: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let keys = &self.expected.keys;
        let write =
            keys.borrow_mut().entry(at).or_default().begin(&register, value, self.world.now());
        let response = request.await?;
        keys.borrow_mut().entry(at).or_default().acknowledge(&register, write, self.world.now());
        Ok(response)
    }

    async fn new_version(
        &self,
        at: KeyIndex,
        value: &str,
        request: impl Future<Output = Result<Option<VersionName>>>,
    ) -> Result<()> {
        let current = if value == MARKER { ABSENT } else { value };
        let request = self.write(at, Register::Current, current, request);
        if BUCKETS[at.0].1 != Versioning::Enabled {
            return self
                .write(at, Register::Version("null".to_owned()), value, request)
                .await
                .map(drop);
        }
        let name = request.await?.expect("a new version has an id").to_string();
        self.write(at, Register::Version(name), value, async { Ok(()) }).await
    }

    fn check(&self, at: KeyIndex, register: Register, value: &str, start: Moment) {
        let model = &self.expected.keys.borrow()[&at];
        assert!(
            model.allows(&register, value, start),
            "{}/{}: {register:?} is {value} in a read from {start:?} to {:?}: {model:?}",
            BUCKETS[at.0].0,
            KEYS[at.1],
            self.world.now()
        );
    }

    async fn get(&self, at: KeyIndex, name: Option<String>) -> Result<()> {
        let (start, version) = (self.world.now(), name.as_deref().and_then(parse));
        let value = match read(&self.store, BUCKETS[at.0].0, KEYS[at.1], version).await {
            Ok((info, body)) => {
                let etag = info.etag.to_string();
                assert!(
                    self.expected.bodies.borrow().get(&etag) == Some(&body),
                    "wrong bytes for {etag}"
                );
                let version = (info.version.unwrap_or(VersionName::Null).to_string(), etag);
                if self.expected.keys.borrow()[&at].old.contains(&version) {
                    self.check(at, Register::Tags(version.0), &info.tags[0].1, start);
                }
                version.1
            }
            Err(Error::NoSuchKey | Error::NoSuchVersion | Error::Deleted { .. }) => {
                ABSENT.to_owned()
            }
            Err(Error::IsMarker { .. }) => MARKER.to_owned(),
            Err(error) => return Err(error),
        };
        self.check(at, name.map_or(Register::Current, Register::Version), &value, start);
        Ok(())
    }

    async fn list(&self, bucket: usize, page: u32) -> Result<()> {
        let start = self.world.now();
        let current = list_all(&self.store, BUCKETS[bucket].0, None, page).await?;
        let top = list_all(&self.store, BUCKETS[bucket].0, Some("/"), page).await?;
        let versions = list_all_versions(&self.store, BUCKETS[bucket].0, page).await?;
        for listing in [&current, &top] {
            assert!(listing.is_sorted_by(|a, b| a.0 < b.0), "out of order: {listing:?}");
        }
        for (index, key) in KEYS.into_iter().enumerate() {
            let at = (bucket, index);
            let etag =
                current.iter().find(|(listed, _)| listed == key).map(|(_, etag)| etag.as_str());
            self.check(at, Register::Current, etag.unwrap_or(ABSENT), start);
            if top
                .iter()
                .all(|(listed, _)| Some(listed.as_str()) != key.split_inclusive('/').next())
            {
                self.check(at, Register::Current, ABSENT, start);
            }
            let names = self.expected.keys.borrow()[&at].names(start);
            // A null version that is replaced between two page requests moves to an earlier page,
            // so the listing may miss it.
            let may_move = |name: &str| {
                name == "null" && page < 1000 && BUCKETS[bucket].1 == Versioning::Suspended
            };
            for name in names.into_iter().filter(|name| !may_move(name)) {
                let listed = versions.iter().find(|(listed, id, _)| listed == key && *id == name);
                let value = listed.map_or(ABSENT, |(.., etag)| etag.as_deref().unwrap_or(MARKER));
                self.check(at, Register::Version(name), value, start);
            }
        }
        Ok(())
    }
}
