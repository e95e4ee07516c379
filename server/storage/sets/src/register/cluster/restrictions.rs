//! Pending restrictions: revocations of access that were made while their record lacked a write
//! quorum. Readers apply them to the record's value until they are finished, that is, written into
//! it.
//!
//! Invariants:
//! - A reader gets the restrictions before the value, and a restriction is marked as finished only
//!   after it is written into the value. The reader therefore sees it in one of the two.
//! - A writer finishes a record's restrictions before its own change, and the mark is permanent.
//!   A finished restriction therefore never undoes a later change.

mod drives;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use basalt_engine::seam::{Clock, Moment, Random};
use basalt_engine::units::{Incarnation, Key, Keyspace};
use basalt_net::cross_set::Expected;
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use futures_util::{FutureExt, StreamExt, stream};

use super::read::READS_MAX;
use super::{ClusterRecords, Consistency};
use crate::error::{Error, Result};
use crate::format::restriction::{Edit, Restriction};
use crate::shared_read::{Fetched, LEASE_EXPIRY, Leased};

/// The key prefix of the cluster records that mark restrictions as finished.
const FINISHED: &str = "restriction-finished/";
const READS_IN_FLIGHT: usize = 16;

type ById = BTreeMap<u128, Rc<Restriction>>;

/// The restrictions that were pending at one moment.
#[derive(Clone, Default)]
pub struct Restrictions(Rc<ById>);

impl Restrictions {
    pub fn ids(&self) -> impl Iterator<Item = u128> {
        self.0.keys().copied()
    }

    /// Whether the record has a restriction.
    pub fn cover(&self, bucket: Incarnation, name: &str) -> bool {
        self.0.values().any(|one| one.is_of(bucket, name))
    }

    /// Applies the record's restrictions to a value that was read after them.
    pub fn apply(&self, bucket: Incarnation, name: &str, value: Option<Bytes>) -> Option<Bytes> {
        let own = self.0.values().filter(|one| one.is_of(bucket, name));
        own.fold(value, |value, restriction| restriction.apply(value))
    }
}

/// One core's view of the restrictions. A known restriction stays pending even if its drives go
/// offline.
#[derive(Default)]
pub(crate) struct KnownRestrictions {
    pending: RefCell<Restrictions>,
    finished: RefCell<BTreeSet<u128>>,
    last_finished_at: Cell<Option<Moment>>,
    /// The ids that the drives last listed, finished or not.
    listed: Rc<Leased<Rc<[u128]>>>,
}

impl KnownRestrictions {
    fn note_pending(&self, id: u128, restriction: Rc<Restriction>) {
        if !self.finished.borrow().contains(&id) {
            Rc::make_mut(&mut self.pending.borrow_mut().0).insert(id, restriction);
        }
    }

    fn note_finished(&self, id: u128, now: Moment) {
        Rc::make_mut(&mut self.pending.borrow_mut().0).remove(&id);
        self.finished.borrow_mut().insert(id);
        self.last_finished_at.set(Some(now));
    }
}

fn system_key(name: &str) -> Key {
    Key::new(Keyspace::System, Incarnation::default(), name.as_bytes())
}

fn finished_key(id: u128) -> Key {
    system_key(&format!("{FINISHED}{id:032x}"))
}

impl ClusterRecords {
    fn known(&self) -> &KnownRestrictions {
        &self.registers.state.restrictions
    }

    /// The pending restrictions, at most one lease old.
    pub fn restrictions(&self) -> LocalBoxFuture<'_, Result<Restrictions>> {
        Box::pin(async move {
            self.listed_restrictions().await?;
            Ok(self.known().pending.borrow().clone())
        })
    }

    async fn listed_restrictions(&self) -> Result<Rc<[u128]>> {
        let fetch = || self.clone().fetch_restrictions().boxed_local();
        match self.known().listed.get(self.runtime(), fetch) {
            Some(ids) => Ok(ids),
            None => self.known().listed.read(self.runtime(), fetch).await,
        }
    }

    async fn fetch_restrictions(self) -> Result<Fetched<Rc<[u128]>>> {
        let (known, mut found) = (self.known(), self.list_on_drives().await?);
        let listed = found.keys().copied().collect();
        found.extend(ById::clone(&known.pending.borrow().0));
        found.retain(|id, _| !known.finished.borrow().contains(id));
        let check = async |(id, restriction)| match self.is_finished(id).await {
            Ok(true) => known.note_finished(id, self.runtime().now()),
            // If the finished mark cannot be read, keep the restriction in force. That affects only
            // the one record.
            Ok(false) | Err(_) => known.note_pending(id, restriction),
        };
        stream::iter(found).for_each_concurrent(READS_IN_FLIGHT, check).await;
        Ok(Fetched { value: listed, may_cache: true })
    }

    async fn is_finished(&self, id: u128) -> Result<bool> {
        Ok(self.read(&finished_key(id), Consistency::Acknowledged).await?.live().is_some())
    }

    /// Stores a restriction on the online drives. It is in force after
    /// [`Self::await_restrictions`].
    pub fn restrict(&self, restriction: Restriction) -> LocalBoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let id = self.store_on_drives(&restriction).await?;
            tracing::warn!(
                record = restriction.name,
                "access was revoked without a write quorum; the change is finished when enough drives are online"
            );
            self.known().note_pending(id, Rc::new(restriction));
            Ok(())
        })
    }

    /// Waits until the cores' cached restrictions have expired, and then the values derived from
    /// them.
    pub async fn await_restrictions(&self) {
        self.runtime().sleep(2 * LEASE_EXPIRY).await;
    }

    /// Finishes the restrictions of one record, so that it can be changed.
    pub fn finish_restrictions_of<'a>(
        &'a self,
        bucket: Incarnation,
        name: &'a str,
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let pending = self.restrictions().await?;
            for (id, restriction) in pending.0.iter().filter(|(_, one)| one.is_of(bucket, name)) {
                self.finish(*id, restriction).await?;
            }
            self.await_finished().await;
            Ok(())
        })
    }

    /// Whether [`Self::finish_restrictions`] has work.
    pub async fn has_restrictions(&self) -> Result<bool> {
        Ok(!self.listed_restrictions().await?.is_empty()
            || !self.known().pending.borrow().0.is_empty())
    }

    /// Finishes all restrictions that it can, and removes the finished ones from the drives.
    /// Returns one result for each that was pending.
    pub fn finish_restrictions(&self) -> LocalBoxFuture<'_, Result<Vec<Result<()>>>> {
        Box::pin(async move {
            let (pending, mut results) = (self.restrictions().await?, Vec::new());
            for (id, restriction) in &*pending.0 {
                results.push(self.finish(*id, restriction).await);
            }
            let mut finished = self.listed_restrictions().await?.to_vec();
            finished.retain(|id| self.known().finished.borrow().contains(id));
            self.await_finished().await;
            for id in finished {
                // The finished mark may come from an interrupted write, so commit it before the
                // restriction is removed.
                if self.complete(&finished_key(id)).await.is_ok()
                    && self.is_finished(id).await == Ok(true)
                {
                    self.remove_from_drives(id).await;
                }
            }
            Ok(results)
        })
    }

    /// Waits until no core applies a restriction that this core knows to be finished.
    async fn await_finished(&self) {
        let age = self.known().last_finished_at.get().map(|at| self.runtime().now().since(at));
        if let Some(rest) = age.and_then(|age| LEASE_EXPIRY.checked_sub(age)) {
            self.runtime().sleep(rest).await;
        }
    }

    async fn finish(&self, id: u128, restriction: &Restriction) -> Result<()> {
        self.write_restricted(id, restriction).await?;
        if let Some(name) = &restriction.revision {
            let revision = Bytes::copy_from_slice(&self.runtime().random_u128().to_le_bytes());
            self.write(&system_key(name), Expected::Anything, Some(self.content(revision))).await?;
        }
        self.write(&finished_key(id), Expected::Anything, Some(self.content(Bytes::new()))).await?;
        self.known().note_finished(id, self.runtime().now());
        tracing::info!(record = restriction.name, "the revocation is now stored on a write quorum");
        Ok(())
    }

    async fn write_restricted(&self, id: u128, restriction: &Restriction) -> Result<()> {
        let key = restriction.key();
        for _ in 0..READS_MAX {
            let (read, value) = match restriction.edits[..] {
                // An unreadable value must not prevent its own deletion.
                [Edit::Delete] => (self.read(&key, Consistency::Acknowledged).await?, None),
                _ => self.read_value(&key).await?,
            };
            // Another node may mark the restriction as finished after this check. Any later change
            // of the record then makes the conditional write below fail, so it is not undone.
            if self.is_finished(id).await? {
                return Ok(());
            }
            let content = restriction.apply(value).map(|value| self.content_by_size(value));
            match self.write(&key, read.unchanged(), content).await {
                Err(Error::Conflict) => {}
                Ok(_) | Err(Error::NoSuchBucket) => return Ok(()),
                Err(error) => return Err(error),
            }
        }
        Err(Error::Busy)
    }
}
