//! A bucket's object lock configuration and default retention. Both are stored in the bucket's
//! record, which every write reads anyway.
//!
//! Invariants: object lock cannot be disabled, and a bucket with object lock keeps every version of
//! every key.

use basalt_sets::api::bucket_config::Lock;
use basalt_sets::error::Result;
use basalt_sets::format::bucket::Value;
use basalt_sets::sets::Feature;
use futures_util::future::LocalBoxFuture;

use super::Buckets;

impl Buckets {
    /// Enables object lock on a fully versioned bucket, or changes its default retention. Existing
    /// versions do not change.
    pub fn set_lock<'a>(&'a self, name: &'a str, lock: Lock) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            self.sets().require(Feature::OBJECT_LOCK).await?;
            self.change_bucket(name, &|value| Value { lock: Some(lock), ..value }).await.map(drop)
        })
    }
}

#[cfg(test)]
mod tests {
    use basalt_engine::record::{ObjectLockState, Retention, RetentionMode};

    use super::*;
    use crate::{DAY_MS, Period};

    #[test]
    fn the_default_retention_replaces_an_expired_one() {
        let mode = RetentionMode::Compliance;
        let until = |until_ms| ObjectLockState {
            retention: Some(Retention { mode, until_ms }),
            is_held: false,
        };
        let lock = Lock { default: Some((mode, Period::Days(1))) };
        assert_eq!(lock.protection(until(5), 4), until(5));
        assert_eq!(lock.protection(until(5), 5), until(5 + DAY_MS));
    }
}
