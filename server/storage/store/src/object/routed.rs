//! Runs a request's operation on the erasure set of its key, and retries it if the key moves.
//!
//! Invariant: only this module creates a [`WritableKey`], so it alone decides whether a change needs
//! the key's versions imported from MinIO's files.

use std::ops::Deref;

use basalt_engine::handle::RuntimeHandle;
use basalt_engine::record::Fields;
use basalt_engine::units::{Key, Keyspace, OperationId};
use basalt_sets::api::{Bucket, Condition, Versioning};
use basalt_sets::error::{Error, Result};
use basalt_sets::handle::KeyScope;
use basalt_sets::payload::PayloadIo;
use basalt_sets::placement::KeyLocation;
use basalt_sets::register::Registers;
use basalt_sets::register::head::KeyRead;
use basalt_sets::sets::ErasureSets;
use basalt_sets::staging::Stager;
use basalt_sets::version::VersionName;
use futures_util::future::LocalBoxFuture;

use super::Objects;
use crate::replication_queue::ReplicationQueue;

/// How often a client's request is retried because the key's partition has moved.
const MOVES_MAX: usize = 4;

/// [`Objects`] bound to one key and its set for one request. Every step fails once the key has
/// moved. Only [`Objects::route`] creates it, from the assignment, so a request's operations on its
/// key are methods of this type.
pub struct RoutedKey {
    objects: Objects,
    pub place: KeyLocation,
}

/// A [`RoutedKey`] whose log has every version on which a change can depend, including those that
/// MinIO wrote. Operations that change an object are methods of this type, or take it.
pub struct WritableKey(RoutedKey);

impl Deref for WritableKey {
    type Target = RoutedKey;

    fn deref(&self) -> &RoutedKey {
        &self.0
    }
}

/// Runs an operation that routes its key, and again if the key moves meanwhile.
pub(crate) async fn retry_moved<T>(operation: impl AsyncFn() -> Result<T>) -> Result<T> {
    for _ in 0..MOVES_MAX {
        match operation().await {
            Err(Error::Moved) => {}
            done => return done,
        }
    }
    Err(Error::Moved)
}

impl Objects {
    /// Runs `read` on the key's set, and again if the key moves meanwhile.
    pub async fn read_routed<T>(
        &self,
        bucket: &str,
        key: &[u8],
        read: impl AsyncFn(RoutedKey) -> Result<T>,
    ) -> Result<T> {
        for _ in 0..MOVES_MAX {
            match read(self.route(bucket, key).await?).await {
                Err(Error::Moved) => {}
                done => return done,
            }
        }
        Err(Error::Moved)
    }

    /// As [`Self::read_routed`], with the key from [`Self::route_when_open`].
    pub async fn run_when_open<T>(
        &self,
        bucket: &str,
        key: &[u8],
        step: impl AsyncFn(RoutedKey) -> Result<T>,
    ) -> Result<T> {
        for _ in 0..MOVES_MAX {
            match step(self.route_when_open(bucket, key).await?).await {
                Err(Error::Moved) => {}
                done => return done,
            }
        }
        Err(Error::Moved)
    }

    /// As [`Self::read_routed`], for writers. `write` must be safe to repeat.
    pub async fn write_routed<T>(
        &self,
        bucket: &Bucket,
        key: &[u8],
        write: impl AsyncFn(WritableKey) -> Result<T>,
    ) -> Result<T> {
        for _ in 0..MOVES_MAX {
            match write(self.writable_key(bucket, key).await?).await {
                Err(Error::Moved) => {}
                done => return done,
            }
        }
        Err(Error::Moved)
    }

    /// Routes a key for a change, and imports it if MinIO's files still define it.
    pub async fn writable_key(&self, bucket: &Bucket, key: &[u8]) -> Result<WritableKey> {
        match self.minio().backs(&bucket.name, bucket.incarnation) {
            true => self.route_and_import(bucket, key).await,
            false => self.route_when_open(&bucket.name, key).await.map(WritableKey),
        }
    }

    fn route_and_import<'a>(
        &'a self,
        bucket: &'a Bucket,
        key: &'a [u8],
    ) -> LocalBoxFuture<'a, Result<WritableKey>> {
        Box::pin(self.run_when_open(&bucket.name, key, async move |home: RoutedKey| {
            let key = Key::new(Keyspace::Objects, bucket.incarnation, key);
            let read = home.registers().read_key(home.place.set, &key).await?;
            home.import(bucket, &key, read).await?;
            self.lister().note_import((&bucket.name, bucket.incarnation), key.name());
            Ok(WritableKey(home))
        }))
    }

    /// As [`WritableKey::update_version_from`], whether or not the bucket still exists. No import is
    /// needed, because the update applies only to a record that the log already has.
    pub async fn update_stored_version(
        &self,
        (bucket, key): (&str, &Key),
        name: VersionName,
        operation: OperationId,
        change: impl Fn(&mut Fields),
    ) -> Result<()> {
        self.run_when_open(bucket, key.name(), async |home: RoutedKey| {
            WritableKey(home).update_version_from(key, name, operation, &change).await
        })
        .await
    }

    pub async fn route(&self, bucket: &str, key: &[u8]) -> Result<RoutedKey> {
        let assignment = self.registers().assignment().await?;
        let partition = self.registers().partition(bucket, key);
        let home = assignment.set(partition);
        let this = self.with_scope(KeyScope::Request { partition, home });
        Ok(RoutedKey { objects: this, place: self.registers().place_on(home, bucket, key) })
    }

    /// Waits until a move of the key's partition is open, as every write must. Uploads and copies of
    /// stored data use this directly; a change of the object needs [`Self::writable_key`].
    pub async fn route_when_open(&self, bucket: &str, key: &[u8]) -> Result<RoutedKey> {
        loop {
            let home = self.route(bucket, key).await?;
            if !self.registers().wait_for_opening(home.place.set).await? {
                return Ok(home);
            }
        }
    }
}

impl RoutedKey {
    /// As [`Objects::writable_key`], for a PUT that has already `read` the key. An import updates `read`.
    /// An unconditional PUT to an unversioned bucket replaces all versions, and so needs no import.
    pub(super) async fn into_writable_for_put(
        self,
        (bucket, key): (&Bucket, &Key),
        condition: &Condition,
        read: &mut KeyRead,
    ) -> Result<WritableKey> {
        let replaces_all = bucket.versioning == Versioning::Unset && *condition == Condition::None;
        if !replaces_all && self.objects.minio().backs(&bucket.name, bucket.incarnation) {
            *read = self.import(bucket, key, read.clone()).await?;
        }
        Ok(WritableKey(self))
    }

    pub fn objects(&self) -> &Objects {
        &self.objects
    }

    pub fn runtime(&self) -> &RuntimeHandle {
        self.objects.runtime()
    }

    pub fn sets(&self) -> &ErasureSets {
        self.objects.sets()
    }

    pub fn payload_io(&self) -> PayloadIo {
        self.objects.payload_io()
    }

    pub fn registers(&self) -> Registers {
        self.objects.registers()
    }

    pub fn stager(&self) -> Stager {
        self.objects.stager()
    }

    pub(crate) fn replication_queue(&self) -> ReplicationQueue {
        self.objects.replication_queue()
    }
}
