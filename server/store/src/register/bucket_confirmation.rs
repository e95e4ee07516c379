//! Tracks when a core last confirmed that a bucket exists. Drives eventually drop a deleted
//! bucket's closed mark, so a slow writer must check for itself.
//!
//! Invariant: a core writes to a bucket under a set's generation only if it found the bucket in a
//! read that started after it learned that generation. Usually this is the request's first read.

use ahash::AHashMap;
use basalt_engine::record::{Kind, Record};
use basalt_engine::units::{Incarnation, Key, SetIndex};

use super::Registers;
use crate::api::Bucket;
use crate::error::{Error, Result};
use crate::format::set_keys::EVENTS_INCARNATION;

const BUCKETS_MAX: usize = 10_000;

/// The last confirmation of each bucket. Time is the number of generations that the core has
/// learned, over all sets.
#[derive(Default)]
pub(crate) struct BucketConfirmations {
    /// When the last read began that found the bucket, and its name.
    buckets: AHashMap<Incarnation, (u64, String)>,
}

impl BucketConfirmations {
    pub(crate) fn note_bucket(&mut self, bucket: &Bucket, begun: u64) {
        if self.buckets.len() >= BUCKETS_MAX {
            self.buckets.clear();
        }
        let known =
            self.buckets.entry(bucket.incarnation).or_insert_with(|| (begun, bucket.name.clone()));
        known.0 = known.0.max(begun);
    }
}

impl Registers {
    /// To be called after `key` was read, and before `record` is proposed for it.
    pub(crate) async fn confirm_bucket(
        &self,
        set: SetIndex,
        key: &Key,
        record: &Record,
    ) -> Result<()> {
        let adds = matches!(record.kind(), Kind::Data | Kind::Marker);
        let has_bucket = ![Incarnation::default(), EVENTS_INCARNATION].contains(&key.bucket());
        if !adds || !has_bucket || self.sets().generation(set) <= 1 {
            return Ok(());
        }
        let is_confirmed = {
            let confirmed = self.state.bucket_confirmations.borrow();
            let known = confirmed.buckets.get(&key.bucket());
            known.is_some_and(|(begun, _)| *begun >= self.sets().generation_learned_at(set))
        };
        if is_confirmed { Ok(()) } else { Box::pin(self.bucket_of(key)).await.map(drop) }
    }

    /// Reads the bucket that `key` belongs to.
    pub async fn bucket_of(&self, key: &Key) -> Result<Bucket> {
        let known = self.state.bucket_confirmations.borrow().buckets.get(&key.bucket()).cloned();
        let name = match known {
            Some((_, name)) => name,
            None => {
                Box::pin(self.name_of_bucket(key.bucket())).await?.ok_or(Error::NoSuchBucket)?
            }
        };
        let bucket = self.read_bucket(&name).await?;
        if bucket.incarnation == key.bucket() { Ok(bucket) } else { Err(Error::NoSuchBucket) }
    }
}
