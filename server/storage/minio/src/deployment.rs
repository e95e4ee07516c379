//! All drives of a MinIO deployment as one read-only store, and the lookup of a key in it.

mod buckets;
pub(crate) mod kes;
mod key_files;
mod list;
mod read;
mod requests;
mod shards;
mod upload;

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};

pub use self::list::{Entry, ListQuery, Page};
pub use self::read::StoredReader;
pub use self::upload::Upload;
use crate::error::damaged;
use crate::metadata::container::Parser;
use crate::object::PLAIN_DRIVE;
use crate::quorum::{SetVotes, Vote};
use crate::version::Name;
use crate::{DriveError, DriveId, Drives, Error, Keys, Kind, Layout, Object, Result};

type Call<T> = LocalBoxFuture<'static, Result<T>>;

#[derive(Clone)]
pub struct Deployment(Rc<Inner>);

#[derive(Clone)]
struct Inner {
    /// The erasure sets that are read, ascending.
    sets: Vec<u16>,
    layout: Layout,
    drives: Rc<dyn Drives>,
    keys: Keys,
    kes: Option<kes::KesDecrypt>,
}

impl Deployment {
    pub fn new(layout: Layout, drives: Rc<dyn Drives>, keys: Keys) -> Self {
        let sets = (0..layout.set_count()).collect();
        Self(Rc::new(Inner { sets, layout, drives, keys, kes: None }))
    }

    /// Treats these pools as empty. All erasure sets keep their numbers.
    pub fn without_pools(&self, pools: &[usize]) -> Self {
        let (mut inner, mut first) = (Inner::clone(&self.0), 0);
        for (index, pool) in self.layout().pools.iter().enumerate() {
            if pools.contains(&index) {
                inner.sets.retain(|set| !(first..first + pool.sets).contains(set));
            }
            first += pool.sets;
        }
        Self(Rc::new(inner))
    }

    fn sets_of(&self, key: &[u8]) -> Vec<u16> {
        let mut sets = self.layout().sets_of(key);
        sets.retain(|set| self.0.sets.binary_search(set).is_ok());
        sets
    }

    pub fn layout(&self) -> &Layout {
        &self.0.layout
    }

    pub fn keys(&self) -> &Keys {
        &self.0.keys
    }

    pub fn set_count(&self) -> u16 {
        self.layout().set_count()
    }

    pub fn drives_of(&self, set: u16) -> Vec<DriveId> {
        self.layout().drives_of(set)
    }

    /// Returns as soon as further replies cannot change the versions. An absent or impossible key
    /// has no versions and no files.
    pub fn lookup(&self, bucket: &str, key: &[u8]) -> Call<Object> {
        self.clone().find(Name::new(bucket, key), self.sets_of(key), false).boxed_local()
    }

    /// As [`Self::lookup`], but waits for every drive.
    pub fn inspect(&self, bucket: &str, key: &[u8]) -> Call<Object> {
        self.clone().find(Name::new(bucket, key), self.sets_of(key), true).boxed_local()
    }

    /// The decoded content of a key's current version.
    pub fn read_whole(&self, bucket: &str, key: &[u8]) -> Call<Option<Bytes>> {
        let (this, lookup) = (self.clone(), self.lookup(bucket, key));
        Box::pin(async move {
            let object = lookup.await?;
            let Some(version) = object.versions.first().filter(|it| !it.is_marker) else {
                return Ok(None);
            };
            this.unlock(std::slice::from_ref(version)).await?;
            let key = version.object_key(this.keys())?;
            let (stored, mut decoder) = version.encoding.decoder(key.as_ref(), 0..version.size)?;
            let (mut reader, mut whole) = (this.read(version, stored), Vec::new());
            while let Some(bytes) = reader.next().await? {
                decoder.push(bytes);
                while let Some(plain) = decoder.pull()? {
                    whole.extend_from_slice(&plain);
                }
            }
            Ok(Some(whole.into()))
        })
    }

    async fn find(self, name: Arc<Name>, sets: Vec<u16>, waits_for_all: bool) -> Result<Object> {
        if self.layout().kind == Kind::Plain {
            let (found, _) = self.ask_key(PLAIN_DRIVE, &name).await.map_err(only_drive_failed)?;
            return Object::plain(name, &found);
        }
        let (this, name) = (&self, &name);
        let (mut replies, mut all) = (FuturesUnordered::new(), Vec::new());
        for (index, set) in sets.into_iter().enumerate() {
            let drives = self.drives_of(set);
            let votes = vec![Vote::Pending; drives.len()];
            all.push(Arc::new(SetVotes { set, name: name.clone(), votes }));
            for drive in drives {
                replies.push(async move { (index, drive, this.ask_key(drive, name).await) });
            }
        }
        let mut parser = Parser::default();
        loop {
            for (index, drive, reply) in arrived(&mut replies).await {
                let votes = &mut Arc::make_mut(&mut all[index]).votes;
                let vote = match reply {
                    Ok((found, healing)) => Vote::new(&found, healing, votes.len(), &mut parser),
                    Err(error) => Vote::failed(&error),
                };
                votes[usize::from(drive.position)] = vote;
            }
            if replies.is_empty() {
                return Object::decide(self.layout(), &all);
            }
            if !waits_for_all
                && all.iter().all(|set| set.has_enough_replies())
                && let Ok(object) = Object::decide(self.layout(), &all)
            {
                return Ok(object);
            }
        }
    }
}

/// Waits for one reply, and returns it with all others that have arrived.
async fn arrived<F: Future>(replies: &mut FuturesUnordered<F>) -> Vec<F::Output> {
    let capacity = replies.len().max(1);
    replies.ready_chunks(capacity).next().await.unwrap_or_default()
}

fn only_drive_failed(error: DriveError) -> Error {
    match error {
        DriveError::Offline(cause) => Error::Unavailable(cause),
        DriveError::Blank => damaged("the only drive has no format.json"),
    }
}
