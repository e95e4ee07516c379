//! Tracks when a core last confirmed that a bucket exists. Drives reject writes to a bucket that
//! they have marked as closed (being deleted). But they eventually drop the mark, and a replacement
//! drive may never get it, so a slow writer must check for itself. Both events change the set's
//! map.
//!
//! Invariant: a core writes to a bucket under a set's map only if it found the bucket, and not
//! closing, in a read that started after it learned that map. Usually this is the request's first
//! read.

use basalt_engine::record::{Kind, Record};
use basalt_engine::units::{Incarnation, Key, Keyspace, SetIndex};

use super::Registers;
use crate::api::Bucket;
use crate::error::{Error, Result};
use crate::format::set_keys::EVENTS_INCARNATION;
use crate::lru::Lru;

const BUCKETS_MAX: u64 = 10_000;

/// The last confirmation of each bucket. Time is the number of maps that the core has
/// learned, over all sets.
#[derive(Default)]
pub(crate) struct BucketConfirmations {
    /// For each bucket, the start time of the last read that found it, and its name.
    buckets: Lru<Incarnation, (u64, String), BUCKETS_MAX>,
}

impl BucketConfirmations {
    pub(crate) fn note_bucket(&mut self, bucket: &Bucket, begun: u64) {
        let known =
            self.buckets.get_or_insert_with(&bucket.incarnation, || (begun, bucket.name.clone()));
        known.0 = known.0.max(begun);
    }
}

impl Registers {
    /// Fails unless the bucket of `key` still exists. Call this after choosing the set map and
    /// before proposing `record`.
    pub(crate) async fn confirm_bucket(
        &self,
        set: SetIndex,
        key: &Key,
        record: &Record,
    ) -> Result<()> {
        let adds = matches!(record.kind(), Kind::Data | Kind::Marker);
        let has_bucket = ![Incarnation::default(), EVENTS_INCARNATION].contains(&key.bucket());
        let needs_check = key.space() == Keyspace::Objects || self.sets().generation(set) > 1;
        if !adds || !has_bucket || !needs_check {
            return Ok(());
        }
        let learned_at = self.sets().map_learned_at(set);
        let is_confirmed = || {
            let mut confirmed = self.state.bucket_confirmations.borrow_mut();
            confirmed.buckets.get(&key.bucket()).is_some_and(|(begun, _)| *begun >= learned_at)
        };
        if is_confirmed() {
            return Ok(());
        }
        Box::pin(self.bucket_of(key)).await?;
        // A bucket that exists and is still not confirmed is closing.
        if is_confirmed() { Ok(()) } else { Box::pin(self.reopen_bucket(key)).await }
    }

    /// Reads the bucket that `key` belongs to.
    pub async fn bucket_of(&self, key: &Key) -> Result<Bucket> {
        let known =
            self.state.bucket_confirmations.borrow_mut().buckets.get(&key.bucket()).cloned();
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
