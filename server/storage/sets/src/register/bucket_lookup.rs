//! Gives a request the state of its bucket, normally from the erasure set of the request's key
//! alone.
//!
//! The request reads that set's copy of the record, and uses the core's cached state if the copy is
//! no newer. Invariant: a change of a bucket is acknowledged only once every set has it, or every
//! cached state from before it has expired. No clock matters unless a set has missed a change.
//!
//! A GET or HEAD uses the cached state until it expires, without reading the copy.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::seam::{Clock, Moment};
use basalt_engine::units::SetIndex;
use basalt_net::cross_set::Ballot;
use futures_util::FutureExt;

use super::Registers;
use super::bucket_record::{CachedBucket, bucket_key};
use crate::api::Bucket;
use crate::error::{Error, Result};
use crate::renewal::RenewalTimers;
use crate::shared_read::{Fetched, Leased, Read, SharedRead};

/// How long a GET or HEAD waits for its bucket's record.
const LEASE_WAIT_MAX: Duration = Duration::from_millis(500);
/// How long GET and HEAD stop trying to lease a bucket's record after a read of it has failed or
/// timed out.
const LEASE_BACKOFF: Duration = Duration::from_secs(10);
/// The maximum number of cached bucket records and settings whose leases a core renews in the
/// background. Each needs one timer.
pub(super) const RENEWAL_TIMERS: usize = 16;

/// One core's reads of one bucket.
#[derive(Default)]
pub(super) struct BucketLookups {
    cached: Rc<Leased<(Ballot, Rc<Bucket>)>>,
    lease_failed_at: Cell<Option<Moment>>,
    by_set: RefCell<BTreeMap<SetIndex, Rc<SharedRead<Rc<Bucket>>>>>,
}

impl Registers {
    /// The bucket, with every change that was acknowledged before this call.
    pub async fn bucket_for_key(&self, name: &str, key: &[u8]) -> Result<Rc<Bucket>> {
        self.bucket_on(self.place(name, key).set, name).await
    }

    /// The cached state of the bucket, unless it has expired. Renews it in the background.
    #[inline]
    pub fn leased_bucket(&self, name: &str) -> Option<CachedBucket> {
        let (_, bucket) = self.use_lease(&self.state.bucket_lookups.of(name), name)?;
        Some(CachedBucket::of(&bucket))
    }

    fn use_lease(&self, lookups: &BucketLookups, name: &str) -> Option<(Ballot, Rc<Bucket>)> {
        let fetcher = || {
            let (this, name) = (self.detached(), name.to_owned());
            move || fetch(this.clone(), name.clone()).boxed_local()
        };
        lookups.cached.note_use(self.runtime(), self.bucket_timers(), fetcher);
        lookups.cached.get(self.runtime(), || fetcher()())
    }

    /// How many cached bucket records and settings have their leases renewed in the background on
    /// this core.
    pub fn renewed_leases(&self) -> usize {
        RENEWAL_TIMERS - self.bucket_timers().free()
    }

    pub fn bucket_timers(&self) -> &RenewalTimers {
        &self.state.bucket_timers
    }

    /// Reads the bucket for [`Self::leased_bucket`], unless that is slow or has failed recently.
    pub async fn lease_bucket(&self, name: &str) -> Option<CachedBucket> {
        let fetch = || fetch(self.clone(), name.to_owned()).boxed_local();
        let lookups = self.state.bucket_lookups.of(name);
        let runtime = self.runtime();
        if lookups.lease_failed_at.get().is_some_and(|at| runtime.now().since(at) < LEASE_BACKOFF) {
            return None;
        }
        let read = lookups.cached.read(runtime, fetch);
        match runtime.timeout(LEASE_WAIT_MAX, read).await {
            Some(Ok((_, bucket))) => return Some(CachedBucket::of(&bucket)),
            Some(Err(Error::NoSuchBucket | Error::BucketClosing)) => {}
            _ => lookups.lease_failed_at.set(Some(runtime.now())),
        }
        None
    }

    /// As [`Self::bucket_for_key`], for a key of `set`.
    pub async fn bucket_on(&self, set: SetIndex, name: &str) -> Result<Rc<Bucket>> {
        let lookups = self.state.bucket_lookups.of(name);
        let reads = lookups.by_set.borrow_mut().entry(set).or_default().clone();
        reads.join(self.runtime(), || look_up(self.clone(), lookups, set, name.to_owned())).await
    }
}

fn look_up(
    registers: Registers,
    lookups: Rc<BucketLookups>,
    set: SetIndex,
    name: String,
) -> Read<Rc<Bucket>> {
    Box::pin(async move {
        let records = registers.cluster_records();
        if registers.sets().count() == 1
            || !records.are_on_all_sets()
            || registers.sets().removed().contains(set)
        {
            return registers.read_bucket(&name).await.map(Rc::new);
        }
        let fetch = || fetch(registers.clone(), name.clone()).boxed_local();
        if let Some((ballot, bucket)) = registers.use_lease(&lookups, &name)
            && let Ok(copy) = records.read_copy(set, &bucket_key(&name)).await
            && copy.state.promised <= ballot
        {
            return Ok(bucket);
        }
        Ok(lookups.cached.read(registers.runtime(), fetch).await?.1)
    })
}

async fn fetch(registers: Registers, name: String) -> Result<Fetched<(Ballot, Rc<Bucket>)>> {
    let read = registers.read_bucket_record(&name).await?;
    Ok(Fetched { value: (read.ballot, Rc::new(read.bucket)), may_cache: read.is_open })
}
