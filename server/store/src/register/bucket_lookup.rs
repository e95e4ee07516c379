//! Gives a request the state of its bucket, normally from the erasure set of the request's key alone.
//!
//! The request reads that set's copy of the record, and uses the core's cached state if the copy is
//! no newer. Invariant: a change of a bucket is acknowledged only once every set has it, or every
//! cached state from before it has expired. No clock matters unless a set has missed a change.
//!
//! A GET or HEAD uses the cached state until it expires, without reading the copy.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use basalt_engine::units::SetIndex;
use basalt_net::cross_set::Ballot;
use futures_util::FutureExt;

use super::Registers;
use super::bucket_record::{CachedBucket, bucket_key};
use crate::api::Bucket;
use crate::error::Result;
use crate::shared_read::{Fetched, Leased, Read, SharedRead};

/// One core's reads of one bucket.
#[derive(Default)]
pub(super) struct BucketLookups {
    cached: Rc<Leased<(Ballot, Rc<Bucket>)>>,
    by_set: RefCell<BTreeMap<SetIndex, Rc<SharedRead<Rc<Bucket>>>>>,
}

impl Registers {
    /// The bucket, with every change that was acknowledged before this call.
    pub async fn bucket_for_key(&self, name: &str, key: &[u8]) -> Result<Rc<Bucket>> {
        self.bucket_on(self.place(name, key).set, name).await
    }

    /// The cached state of the bucket, unless it has expired. Renews it in the background.
    pub(crate) fn leased_bucket(&self, name: &str) -> Option<CachedBucket> {
        let fetch = || fetch(self.clone(), name.to_owned()).boxed_local();
        let (_, bucket) = self.state.bucket_lookups.of(name).cached.get(self.runtime(), fetch)?;
        Some(CachedBucket::of(&bucket))
    }

    /// Reads the bucket for [`Self::leased_bucket`].
    pub(crate) async fn lease_bucket(&self, name: &str) -> Result<CachedBucket> {
        let fetch = || fetch(self.clone(), name.to_owned()).boxed_local();
        let lookups = self.state.bucket_lookups.of(name);
        Ok(CachedBucket::of(&lookups.cached.read(self.runtime(), fetch).await?.1))
    }

    /// As [`Self::bucket_for_key`], for a key of `set`.
    pub(crate) async fn bucket_on(&self, set: SetIndex, name: &str) -> Result<Rc<Bucket>> {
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
        if let Some((ballot, bucket)) = lookups.cached.get(registers.runtime(), fetch)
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
