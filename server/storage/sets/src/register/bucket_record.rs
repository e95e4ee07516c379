//! Reads and writes the registers of buckets, and reopens a bucket whose deletion was abandoned.

use std::cell::RefCell;
use std::time::Duration;

use basalt_engine::record::Record;
use basalt_engine::request::Request;
use basalt_engine::seam::{Clock, Moment};
use basalt_engine::units::{Incarnation, Key, Keyspace, OperationId};
use basalt_net::cross_set::Ballot;
use futures_util::future::join_all;

use super::Registers;
use super::cluster::{Consistency, Content, RecordRead, Stored};
use crate::api::bucket_config::RulesRevision;
use crate::api::{Bucket, Versioning};
use crate::error::{Error, Result};
use crate::format::bucket::{State, Value};
use crate::lru::Lru;
use crate::shared_read::LEASE_EXPIRY;

pub const NAME_PREFIX: &[u8] = b"bucket/";

/// The time after which any request may finish an interrupted closing or opening of a bucket.
const STALE_AFTER: Duration = Duration::from_secs(10);

const UNFINISHED_MAX: u64 = 10_000;

/// When this core first saw each unfinished bucket operation of another caller.
#[derive(Default)]
pub(crate) struct UnfinishedBucketOps(Lru<Incarnation, (OperationId, Moment), UNFINISHED_MAX>);

impl UnfinishedBucketOps {
    fn met(&mut self, bucket: Incarnation, operation: OperationId, now: Moment) -> Moment {
        let known = self.0.get_or_insert_with(&bucket, || (operation, now));
        if known.0 != operation {
            *known = (operation, now);
        }
        known.1
    }
}

/// The key of a bucket's record. A name that does not fit in a key is truncated; it is then still
/// too long for a bucket, so the lookup finds nothing.
pub fn bucket_key(name: &str) -> Key {
    let name = &name.as_bytes()[..name.len().min(basalt_engine::units::OBJECT_KEY_BYTES_MAX)];
    Key::new(Keyspace::System, Incarnation::default(), &[NAME_PREFIX, name].concat())
}

/// The operation that wrote a bucket's record. All copies share its version id.
pub fn writer_of(record: &Record) -> OperationId {
    OperationId(record.version().0)
}

pub struct BucketRead {
    pub bucket: Bucket,
    pub ballot: Ballot,
    pub is_open: bool,
}

impl Registers {
    pub async fn read_bucket(&self, name: &str) -> Result<Bucket> {
        Ok(self.read_bucket_record(name).await?.bucket)
    }

    pub async fn read_bucket_record(&self, name: &str) -> Result<BucketRead> {
        let begun = self.sets().maps_learned();
        let (read, value) = self.bucket_value(name).await?;
        let state = value.as_ref().map(|value| value.state);
        let bucket = value.map(|value| value.bucket(name));
        self.cache_bucket(name, bucket.as_ref());
        let bucket = bucket.ok_or(Error::NoSuchBucket)?;
        if state != Some(State::Closing) {
            self.state.bucket_confirmations.borrow_mut().note_bucket(&bucket, begun);
        }
        Ok(BucketRead { bucket, ballot: read.ballot(), is_open: state == Some(State::Open) })
    }

    /// Leaves out the buckets whose records cannot be decoded, so it does not prove that one was
    /// deleted. [`Self::scan_buckets`] does.
    pub async fn read_buckets(&self, consistency: Consistency) -> Result<Vec<Bucket>> {
        Ok(self.scan_buckets(consistency).await?.buckets)
    }

    /// Makes all reachable drives accept writes to a bucket again, then marks it open in its
    /// register.
    pub async fn open_bucket(
        &self,
        name: &str,
        value: Value,
        operation: OperationId,
    ) -> Result<()> {
        let incarnation = value.incarnation;
        let claim = Request::ClaimClosing { incarnation, by: operation };
        let sets = self.sets();
        let in_use: Vec<_> = sets.indexes().collect();
        let claims = join_all(
            in_use.iter().copied().map(|set| sets.on_quorum(set, sets.all_drives(set), &claim)),
        )
        .await;
        // Check that this operation still owns the bucket's record. If the bucket is closed again
        // after this check, that voids the claims, and the drives refuse to reopen it.
        self.held_by(name, operation).await?;
        let reopen = Request::ReopenBucket { incarnation, by: Some(operation) };
        let reopen_on =
            async |(set, claimed): (_, Result<_>)| sets.on_quorum(set, claimed?, &reopen).await;
        // A set that is offline is reopened by the first write that it rejects.
        let reopened = join_all(in_use.into_iter().zip(claims).map(reopen_on)).await;
        reopened.into_iter().reduce(Result::or).expect("there is a set")?;
        let before = self.held_by(name, operation).await?;
        let open = Value { state: State::Open, ..value };
        self.write_bucket(name, &open, &before).await.map(drop)
    }

    /// Reads the register of a bucket that `operation` closes or opens, if it still holds that
    /// operation's record. An operation that was taken over must decide nothing, because its
    /// observations are out of date.
    pub async fn held_by(&self, name: &str, operation: OperationId) -> Result<RecordRead> {
        let (read, _) = self.bucket_value(name).await?;
        let is_held = read.live().is_some_and(|record| writer_of(record) == operation);
        if is_held { Ok(read) } else { Err(Error::Conflict) }
    }

    /// Reopens the bucket of `key` for a writer, after drives rejected it as closing or deleted. A
    /// deletion may have been abandoned, or drives may have been offline when it was reopened.
    /// Succeeds if the bucket is now open on every drive that answers.
    pub async fn reopen_bucket(&self, key: &Key) -> Result<()> {
        let name = self.name_of_bucket(key.bucket()).await?.ok_or(Error::NoSuchBucket)?;
        let (before, value) = self.bucket_value(&name).await?;
        let value = value.filter(|value| value.incarnation == key.bucket());
        let value = value.ok_or(Error::NoSuchBucket)?;
        let record = before.live().expect("it has a value");
        if value.state != State::Open && !self.is_stale(value.incarnation, record) {
            return Err(Error::BucketClosing);
        }
        // The opening state keeps other operations from closing the bucket meanwhile.
        let opening = Value { state: State::Opening, ..value };
        let operation = self.write_bucket(&name, &opening, &before).await?;
        self.open_bucket(&name, opening, operation).await?;
        tracing::info!(bucket = name, "bucket reopened on drives that had marked it as deleted");
        Ok(())
    }

    /// The name of the bucket with this incarnation, or `None` if it was deleted.
    pub async fn name_of_bucket(&self, incarnation: Incarnation) -> Result<Option<String>> {
        if let Ok(Some(name)) =
            self.scan_buckets(Consistency::Acknowledged).await?.name_of(incarnation)
        {
            return Ok(Some(name.to_owned()));
        }
        let scan = self.scan_buckets(Consistency::Linearizable).await?;
        Ok(scan.name_of(incarnation)?.map(str::to_owned))
    }

    /// Whether a bucket has been closing or opening for [`STALE_AFTER`], measured from the record's
    /// timestamp or, because that clock may be wrong, from when this core first saw the record.
    pub fn is_stale(&self, bucket: Incarnation, record: &Record) -> bool {
        let age = self.runtime().wall().0.saturating_sub(record.modified_ms());
        let now = self.runtime().now();
        let met = self.unfinished_bucket_ops().borrow_mut().met(bucket, writer_of(record), now);
        now.since(met).max(Duration::from_millis(age)) >= STALE_AFTER
    }

    /// Reads a bucket's record. Absence is confirmed by a linearizable read, because background
    /// jobs delete the remaining data of an absent bucket.
    pub async fn bucket_value(&self, name: &str) -> Result<(RecordRead, Option<Value>)> {
        let (records, key) = (self.cluster_records(), bucket_key(name));
        let mut read = records.read(&key, Consistency::Acknowledged).await?;
        if read.live().is_none() && read.consistency != Consistency::Linearizable {
            read = records.read(&key, Consistency::Linearizable).await?;
        }
        let value = read.live().and_then(Value::of);
        if value.is_none() && read.live().is_some() {
            self.report_undecodable_bucket(name);
            return Err(Error::BucketUnreadable);
        }
        Ok((read, value))
    }

    /// Whether object lock is committed for the bucket, so that every later read sees it, whichever
    /// sets it reaches.
    pub async fn is_lock_decided(&self, bucket: &Bucket) -> Result<bool> {
        let (records, key) = (self.cluster_records(), bucket_key(&bucket.name));
        let value = records.read(&key, Consistency::Linearizable).await?.live().and_then(Value::of);
        Ok(value.is_some_and(|it| it.incarnation == bucket.incarnation && it.lock.is_some()))
    }

    /// Fails with [`Error::Conflict`] if the record has changed since `before`.
    pub async fn write_bucket(
        &self,
        name: &str,
        value: &Value,
        before: &RecordRead,
    ) -> Result<OperationId> {
        let records = self.cluster_records();
        let content = Content { class: value.class(), ..records.content(value.encode()) };
        let operation = OperationId(content.version.0);
        let stored = records.write(&bucket_key(name), before.unchanged(), Some(content)).await?;
        self.publish_bucket(stored).await;
        Ok(operation)
    }

    /// Returns when every new request sees a change of a bucket's record.
    pub async fn publish_bucket(&self, stored: Stored) {
        if !stored.is_everywhere {
            self.runtime().sleep(LEASE_EXPIRY).await;
        }
    }

    /// The bucket's attributes when this core last read them. It may have been deleted since.
    pub fn cached_bucket(&self, name: &str) -> Option<CachedBucket> {
        self.state.buckets.borrow_mut().get(name).copied()
    }

    pub fn cache_bucket(&self, name: &str, bucket: Option<&Bucket>) {
        let mut buckets = self.state.buckets.borrow_mut();
        match bucket {
            None => drop(buckets.remove(name)),
            Some(bucket) => {
                let cached = CachedBucket::of(bucket);
                *buckets.get_or_insert_with(name, || cached) = cached;
            }
        }
    }

    pub(crate) fn unfinished_bucket_ops(&self) -> &RefCell<UnfinishedBucketOps> {
        &self.state.unfinished_bucket_ops
    }
}

/// A core's cached attributes of a bucket.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CachedBucket {
    pub incarnation: Incarnation,
    /// Whether responses include version ids. No write depends on it.
    pub keeps_versions: bool,
    /// The rules from which responses compute expiry dates.
    pub rules: Option<RulesRevision>,
    /// Whether the bucket has replication rules, so that a write may have to wait for a synchronous
    /// target.
    pub is_replicated: bool,
    pub has_training_data: bool,
}

impl CachedBucket {
    /// Attributes for reading a version by its id, whether or not its bucket still exists.
    pub fn versioned(incarnation: Incarnation) -> Self {
        Self {
            incarnation,
            keeps_versions: true,
            rules: None,
            is_replicated: false,
            has_training_data: false,
        }
    }

    pub fn of(bucket: &Bucket) -> Self {
        let keeps_versions = bucket.versioning != Versioning::Unset;
        Self {
            incarnation: bucket.incarnation,
            keeps_versions,
            rules: bucket.rules,
            is_replicated: bucket.replication.is_some(),
            has_training_data: bucket.training.is_some(),
        }
    }
}
