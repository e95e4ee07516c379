//! Runs a request's operation on the erasure set of its key, and retries it if the key moves.

use basalt_engine::handle::RuntimeHandle;

use super::Objects;
use crate::error::{Error, Result};
use crate::handle::KeyScope;
use crate::payload::PayloadIo;
use crate::placement::KeyLocation;
use crate::register::Registers;
use crate::replication_queue::ReplicationQueue;
use crate::sets::ErasureSets;
use crate::staging::Stager;

/// How often a client's request is retried because the key's partition has moved.
const MOVES_MAX: usize = 4;

/// [`Objects`] bound to one key and its set for one request. Every step fails once the key has
/// moved. Only [`Objects::route`] creates it, from the assignment, so a request's operations on its
/// key are methods of this type.
pub struct RoutedKey {
    objects: Objects,
    pub place: KeyLocation,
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

    /// As [`Self::read_routed`], for writers. `write` must be safe to repeat.
    pub async fn write_routed<T>(
        &self,
        bucket: &str,
        key: &[u8],
        write: impl AsyncFn(RoutedKey) -> Result<T>,
    ) -> Result<T> {
        for _ in 0..MOVES_MAX {
            match write(self.route_to_write(bucket, key).await?).await {
                Err(Error::Moved) => {}
                done => return done,
            }
        }
        Err(Error::Moved)
    }

    pub async fn route(&self, bucket: &str, key: &[u8]) -> Result<RoutedKey> {
        let assignment = self.registers().assignment().await?;
        let partition = self.registers().partition(bucket, key);
        let home = assignment.set(partition);
        let this = self.with_scope(KeyScope::Request { partition, home });
        Ok(RoutedKey { objects: this, place: self.registers().place_on(home, bucket, key) })
    }

    /// Routes a key for writing. Waits until a move of its partition is open.
    pub async fn route_to_write(&self, bucket: &str, key: &[u8]) -> Result<RoutedKey> {
        loop {
            let home = self.route(bucket, key).await?;
            if !self.registers().wait_for_opening(home.place.set).await? {
                return Ok(home);
            }
        }
    }
}

impl RoutedKey {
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
