//! Bucket creation, lookup and deletion. Each bucket is a register in the system keyspace of the
//! first erasure set.
//!
//! A bucket gets a new incarnation each time it is created. Object keys include the incarnation, so
//! a late PUT to a deleted bucket cannot land in its successor.
//!
//! Deletion decides the state "closing", makes at least R drives of every set reject new values for
//! the incarnation, looks for live keys, and then decides "deleted" or reopens the bucket. A
//! request that finds an abandoned deletion finishes it. A request that finds a drive rejecting an
//! open bucket reopens the bucket on that drive. Only the operation whose record is in the register
//! may close or open the bucket.

pub(crate) mod closed;
pub(crate) mod confirmed;
pub(crate) mod encryption;
pub(crate) mod exempt;
pub(crate) mod incarnations;
pub(crate) mod lock;
pub(crate) mod quota;
pub(crate) mod rules;
pub(crate) mod setting;
mod stored;
mod usage;

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_engine::record::{Etag, Fields, Kind, PayloadForm, Record};
use basalt_engine::request::{Reply, Request};
use basalt_engine::seam::{Clock, Moment, Random};
use basalt_engine::units::{
    DriveIndex, Incarnation, Key, Keyspace, OperationId, SetIndex, VersionId,
};
use basalt_net::mailbox::Mailbox;
use bytes::Bytes;

use crate::api::{Bucket, Condition, Versioning};
use crate::error::{Error, Result};
use crate::key::head::KeyRead;
use crate::key::register::Write;
use crate::list::Range;
use crate::store::Store;
use exempt::VersioningExclusions;
use lock::Lock;
use rules::RulesRevision;
use stored::{OPENING_CLASS, State, Value};

/// The set that holds the system keyspace.
pub const SYSTEM_SET: SetIndex = SetIndex(0);
pub(crate) const NAME_PREFIX: &[u8] = b"bucket/";
/// A closing or opening that is older than this is finished by whoever meets it.
const STALE_AFTER: Duration = Duration::from_secs(10);
const UNFINISHED_MAX: usize = 10_000;
/// Times that a change begins anew because another came in between.
const ATTEMPTS: u32 = 16;

/// When this core first saw each unfinished bucket operation of another caller.
#[derive(Default)]
pub(crate) struct UnfinishedBucketOps(BTreeMap<Incarnation, (OperationId, Moment)>);

impl UnfinishedBucketOps {
    fn met(&mut self, bucket: Incarnation, operation: OperationId, now: Moment) -> Moment {
        if self.0.len() >= UNFINISHED_MAX {
            self.0.clear();
        }
        let known = self.0.entry(bucket).or_insert((operation, now));
        if known.0 != operation {
            *known = (operation, now);
        }
        known.1
    }
}

/// The incarnation that a bucket's record gives it.
pub fn incarnation_of(record: &Record) -> Option<Incarnation> {
    Value::of(record).map(|value| value.incarnation)
}

pub fn bucket_key(name: &str) -> Key {
    Key::new(Keyspace::System, Incarnation::default(), &[NAME_PREFIX, name.as_bytes()].concat())
}

impl Store {
    pub async fn bucket(&self, name: &str) -> Result<Bucket> {
        let drives = self.quorums(SYSTEM_SET).drives as u64;
        // The looks at one bucket are spread over the drives.
        let start = DriveIndex((self.runtime().random_u64() % drives) as u8);
        let begun = self.confirmed().borrow().now();
        let read = self.read_head(SYSTEM_SET, &bucket_key(name), start, false).await?;
        let bucket = read.live().and_then(Value::of).map(|value| value.bucket(name));
        self.remember_bucket(name, bucket.as_ref());
        if let Some(bucket) = &bucket {
            self.confirmed().borrow_mut().note_bucket(bucket, begun);
        }
        bucket.ok_or(Error::NoSuchBucket)
    }

    /// Enables versioning (except for excluded keys) or suspends it. The change applies to every
    /// write that starts after this returns, because each write reads the register.
    pub async fn set_versioning(
        &self,
        name: &str,
        versioning: Versioning,
        exempt: VersioningExclusions,
    ) -> Result<()> {
        assert!(versioning != Versioning::Unset, "versions that are there cannot be made unseen");
        self.change_bucket(name, &|value| Value { versioning, exempt: exempt.clone(), ..value })
            .await
            .map(drop)
    }

    /// Sets the quota in bytes; `None` removes it. It applies to every write that starts after this
    /// returns.
    pub async fn set_quota(&self, name: &str, quota_bytes: Option<u64>) -> Result<()> {
        self.change_bucket(name, &|value| Value { quota_bytes, ..value }).await.map(drop)
    }

    /// Has these replication rules count. Answers the bucket as it was.
    pub(crate) async fn name_replication(
        &self,
        name: &str,
        replication: Option<RulesRevision>,
    ) -> Result<Bucket> {
        Ok(self.change_bucket(name, &|value| Value { replication, ..value }).await?.bucket(name))
    }

    /// Answers what the change was made to. Tools set several things of one bucket side by side.
    async fn change_bucket(&self, name: &str, change: &dyn Fn(Value) -> Value) -> Result<Value> {
        for _ in 0..ATTEMPTS {
            let (before, value) = self.bucket_value(name).await?;
            let value = value.ok_or(Error::NoSuchBucket)?;
            if value.state != State::Open {
                self.finish_stale(name, &before, value).await?;
                return Err(Error::Conflict);
            }
            let changed = change(value.clone());
            if changed == value {
                return Ok(value);
            }
            let exempts = changed.exempt != VersioningExclusions::default();
            if changed.lock.is_some() && (exempts || changed.versioning != Versioning::Enabled) {
                return Err(Error::LockNeedsVersions);
            }
            if changed.replication.is_some() && changed.versioning != Versioning::Enabled {
                return Err(Error::ReplicationNeedsVersions);
            }
            if changed.quota_bytes.is_some() || exempts {
                self.require_upgraded(SYSTEM_SET, "a quota or versioning exclusion").await?;
            }
            match self.write_bucket(name, &changed, before.condition(), &before).await {
                Err(Error::PreconditionFailed) => continue,
                written => written.map_err(conflict)?,
            };
            self.remember_bucket(name, Some(&changed.bucket(name)));
            return Ok(value);
        }
        Err(Error::Conflict)
    }

    pub async fn create_bucket(&self, name: &str) -> Result<Bucket> {
        self.create_bucket_with(name, None).await
    }

    /// Creates a bucket. With object lock, versioning is enabled from the start.
    pub async fn create_bucket_with(&self, name: &str, lock: Option<Lock>) -> Result<Bucket> {
        if lock.is_some() {
            self.require_sets_upgraded("object lock").await?;
        }
        let (before, value) = self.bucket_value(name).await?;
        match value {
            Some(Value { state: State::Open | State::Opening, .. }) => {
                return Err(Error::BucketExists);
            }
            Some(closing) => {
                self.finish_stale(name, &before, closing).await?;
                return Err(Error::Conflict);
            }
            None => {}
        }
        // Never 0 (the system's own), and ordered by nothing: two lives never share one.
        let incarnation = Incarnation(self.runtime().random_u64().max(1));
        let created_ms = self.runtime().wall().0;
        let (state, exempt, quota_bytes, rules) =
            (State::Open, VersioningExclusions::default(), None, None);
        let versioning = if lock.is_some() { Versioning::Enabled } else { Versioning::Unset };
        let value = Value {
            incarnation,
            created_ms,
            state,
            versioning,
            exempt,
            quota_bytes,
            lock,
            rules,
            replication: None,
            encryption: None,
        };
        match self.write_bucket(name, &value, Condition::Absent, &before).await {
            Ok(_) => Ok(value.bucket(name)),
            Err(Error::PreconditionFailed) => Err(Error::BucketExists),
            Err(error) => Err(error),
        }
    }

    pub async fn buckets(&self) -> Result<Vec<Bucket>> {
        let mut buckets = Vec::new();
        let prefix = Key::new(Keyspace::System, Incarnation::default(), NAME_PREFIX);
        let mut range = Range::all(SYSTEM_SET, prefix);
        while let Some((key, record)) = range.next(self).await? {
            let name = String::from_utf8_lossy(&key.name()[NAME_PREFIX.len()..]).into_owned();
            buckets.extend(Value::of(&record).map(|value| value.bucket(&name)));
        }
        Ok(buckets)
    }

    pub async fn delete_bucket(&self, name: &str) -> Result<()> {
        let (before, value) = self.bucket_value(name).await?;
        let value = value.ok_or(Error::NoSuchBucket)?;
        if value.state != State::Open {
            self.finish_stale(name, &before, value).await?;
            return Err(Error::Conflict);
        }
        // A bucket that is plainly not empty is not closed for the look.
        if !self.is_empty(value.incarnation).await? {
            return Err(Error::BucketNotEmpty);
        }
        let closing = Value { state: State::Closing, ..value };
        let write = self.write_bucket(name, &closing, before.condition(), &before);
        let operation = write.await.map_err(conflict)?;
        self.close(name, closing, operation).await
    }

    /// The second half of a deletion, from "closing" decided by `operation` to deleted or open again.
    async fn close(&self, name: &str, closing: Value, operation: OperationId) -> Result<()> {
        let incarnation = closing.incarnation;
        let emptied = match self.close_on_quorums(incarnation).await {
            Ok(()) => self.is_empty(incarnation).await,
            Err(error) => Err(error),
        };
        let emptied = match emptied {
            // A slot may have been decided and cannot be seen to be while the bucket is closing.
            Err(Error::BucketClosing) => Ok(false),
            emptied => emptied,
        };
        if let Ok(true) = emptied {
            let before = self.held_by(name, operation).await?;
            let write =
                Write::tombstone(bucket_key(name), self.tombstone(), before.condition(), &before);
            self.write_key(SYSTEM_SET, write).await.map_err(conflict)?;
            // Nothing reads them any more; the deletion does not fail with them.
            if let Err(error) = self.remove_settings(incarnation).await {
                tracing::warn!(bucket = name, %error, "could not remove the settings of a deleted bucket");
            }
            return Ok(());
        }
        self.open(name, closing, operation).await?;
        emptied.and(Err(Error::BucketNotEmpty))
    }

    /// Has all drives that answer take writes to a bucket again, and then says so in the register.
    async fn open(&self, name: &str, value: Value, operation: OperationId) -> Result<()> {
        let incarnation = value.incarnation;
        let claim = Request::ClaimClosing { incarnation, by: operation };
        let mut claimed = Vec::new();
        for set in self.sets() {
            claimed.push((set, self.on_quorum(set, self.all_drives(set), &claim).await?));
        }
        // Whoever closes the bucket from now on voids the claims.
        self.held_by(name, operation).await?;
        let reopen = Request::ReopenBucket { incarnation, by: Some(operation) };
        for (set, drives) in claimed {
            self.on_quorum(set, drives, &reopen).await?;
        }
        let before = self.held_by(name, operation).await?;
        let open = Value { state: State::Open, ..value };
        let write = self.write_bucket(name, &open, before.condition(), &before);
        write.await.map_err(conflict).map(drop)
    }

    /// The register of a bucket that `operation` closes or opens, if its record stands there still. Who was
    /// relieved decides nothing: what it saw or did is nothing to go by, however long it has been waiting.
    async fn held_by(&self, name: &str, operation: OperationId) -> Result<KeyRead> {
        let (read, _) = self.bucket_value(name).await?;
        let is_held = read.live().is_some_and(|record| record.operation() == operation);
        if is_held { Ok(read) } else { Err(Error::Conflict) }
    }

    /// Sees to the bucket of `key`, which drives take for one that is closing or gone, for who wants to write to it.
    /// Whoever closed it may not have come to the end, and some drives may have been away when it was opened
    /// again. Succeeds where the bucket is open now, on every drive that answers.
    pub(crate) async fn open_again(&self, key: &Key) -> Result<()> {
        let name = self.name_of_bucket(key.bucket()).await?.ok_or(Error::NoSuchBucket)?;
        let (before, value) = self.bucket_value(&name).await?;
        let value = value.filter(|value| value.incarnation == key.bucket());
        let value = value.ok_or(Error::NoSuchBucket)?;
        let record = before.live().expect("it has a value");
        if value.state != State::Open && !self.is_stale(value.incarnation, record) {
            return Err(Error::BucketClosing);
        }
        // Nobody closes it meanwhile.
        let opening = Value { state: State::Opening, ..value };
        let write = self.write_bucket(&name, &opening, before.condition(), &before);
        let operation = write.await.map_err(conflict)?;
        self.open(&name, opening, operation).await?;
        tracing::info!(bucket = name, "bucket reopened on drives that had marked it as deleted");
        Ok(())
    }

    /// Brings to its end what whoever closes or opens the bucket seems to have left.
    pub(crate) async fn finish(&self, name: &str) -> Result<()> {
        let (before, value) = self.bucket_value(name).await?;
        match value.filter(|value| value.state != State::Open) {
            Some(left) => self.finish_stale(name, &before, left).await,
            None => Ok(()),
        }
    }

    /// The bucket of an incarnation; `None` where it was deleted.
    pub(crate) async fn name_of_bucket(&self, incarnation: Incarnation) -> Result<Option<String>> {
        let buckets = self.buckets().await?;
        let found = buckets.into_iter().find(|bucket| bucket.incarnation == incarnation);
        Ok(found.map(|bucket| bucket.name))
    }

    /// Brings to its end what whoever closes or opens a bucket seems to have left.
    async fn finish_stale(&self, name: &str, seen: &KeyRead, left: Value) -> Result<()> {
        let Some(record) = seen.live().filter(|record| self.is_stale(left.incarnation, record))
        else {
            return Ok(());
        };
        tracing::debug!(bucket = name, operation = %record.operation(), state = ?left.state, "found an unfinished bucket operation");
        // First it takes that over, so that whoever was at it decides nothing any more.
        let takeover = self.write_bucket(name, &left, seen.condition(), seen).await;
        let operation = match takeover.map_err(conflict) {
            Ok(operation) => operation,
            Err(Error::Conflict) => return Ok(()),
            Err(error) => return Err(error),
        };
        let finished = match left.state {
            State::Closing => self.close(name, left, operation).await,
            State::Opening | State::Open => self.open(name, left, operation).await,
        };
        match finished {
            Ok(()) | Err(Error::BucketNotEmpty | Error::Conflict) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Whether a bucket has been closing or opening for long: by the clock of who began it, or, where that may be
    /// wrong, since this core met it.
    fn is_stale(&self, bucket: Incarnation, record: &Record) -> bool {
        let age = self.runtime().wall().0.saturating_sub(record.modified_ms());
        let now = self.runtime().now();
        let met = self.unfinished().borrow_mut().met(bucket, record.operation(), now);
        now.since(met).max(Duration::from_millis(age)) >= STALE_AFTER
    }

    async fn close_on_quorums(&self, incarnation: Incarnation) -> Result<()> {
        for set in self.sets() {
            let close = Request::CloseBucket { incarnation };
            self.on_quorum(set, self.all_drives(set), &close).await?;
        }
        Ok(())
    }

    fn all_drives(&self, set: SetIndex) -> Vec<DriveIndex> {
        (0..self.mailbox().drive_count(set) as u8).map(DriveIndex).collect()
    }

    /// Has drives of a set do something about a bucket, durably, and says which did. At least R do.
    async fn on_quorum(
        &self,
        set: SetIndex,
        drives: Vec<DriveIndex>,
        request: &Request,
    ) -> Result<Vec<DriveIndex>> {
        let (mut done, mut short_by) = (Vec::new(), 0);
        for send in self.tries() {
            let others = drives.iter().filter(|drive| !done.contains(*drive));
            let requests = others.map(|drive| (*drive, request.clone())).collect();
            let mut replies = send(self.mailbox(), set, requests);
            while let Some((drive, reply)) = replies.next().await {
                // A claim is a question about its status to a node of an earlier release.
                if matches!(reply, Reply::Done | Reply::Status(_)) {
                    done.push(drive);
                }
            }
            let voting = done.iter().filter(|&&drive| self.is_voting(set, drive)).count();
            short_by = self.quorums(set).read.saturating_sub(voting);
            if short_by == 0 {
                return Ok(done);
            }
        }
        let short_by = u32::try_from(short_by).expect("at most sixteen");
        Err(Error::Unavailable { set, action: "close the bucket", short_by })
    }

    /// Whether there is no version of anything in the incarnation, on any set.
    pub async fn is_empty(&self, incarnation: Incarnation) -> Result<bool> {
        for set in self.sets() {
            if self.has_versions(set, incarnation).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn bucket_value(&self, name: &str) -> Result<(KeyRead, Option<Value>)> {
        let read = self.read_key(SYSTEM_SET, &bucket_key(name)).await?;
        let value = read.live().and_then(Value::of);
        Ok((read, value))
    }

    async fn write_bucket(
        &self,
        name: &str,
        value: &Value,
        condition: Condition,
        before: &KeyRead,
    ) -> Result<OperationId> {
        let class = if value.state == State::Opening { OPENING_CLASS } else { 0 };
        let record =
            Record::encode(&Fields { class, ..self.system_record(value.encode()).fields() });
        let operation = record.operation();
        let write = Write::staged(bucket_key(name), record, condition, before, None);
        self.write_key(SYSTEM_SET, write).await.map(|()| operation)
    }

    /// A record that is nothing but a system value. Its ETag tells one write from the next, so that
    /// conditions work on system values as they do on objects.
    pub(crate) fn system_record(&self, value: Bytes) -> Record {
        let operation = OperationId(self.runtime().random_u128());
        Record::encode(&Fields {
            operation,
            version: VersionId(operation.0),
            kind: Kind::Data,
            class: 0,
            incarnation: Incarnation::default(),
            lineage: None,
            modified_ms: self.runtime().wall().0,
            size: 0,
            etag: Etag { md5: operation.0.to_le_bytes(), parts: 0 },
            form: PayloadForm::None,
            payloads: Vec::new(),
            checksums: Bytes::new(),
            metadata: value,
            extension: Default::default(),
        })
    }
}

/// Somebody else changed the bucket in between.
pub(crate) fn conflict(error: Error) -> Error {
    match error {
        Error::PreconditionFailed | Error::NoSuchKey => Error::Conflict,
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TestStore;

    #[test]
    fn a_bucket_is_there_while_drives_are_told_that_it_is_open() {
        let world = TestStore::new(1, 1_700_000_000_000);
        let store = world.store.clone();
        world.simulation.block_on(&world.runtime, async move {
            let bucket = store.create_bucket("bucket").await.expect("all is well");
            let (before, value) = store.bucket_value("bucket").await.expect("all is well");
            let opening = Value { state: State::Opening, ..value.expect("it is there") };
            let written = store.write_bucket("bucket", &opening, before.condition(), &before).await;
            written.expect("nobody else is at it");
            let (read, value) = store.bucket_value("bucket").await.expect("all is well");
            assert_eq!(value, Some(opening));
            let stored = read.live().expect("it is there").metadata();
            assert_eq!(stored[16..], [2, 0], "as the first release knows it");
            assert_eq!(store.create_bucket("bucket").await, Err(Error::BucketExists));
            assert_eq!(store.bucket("bucket").await, Ok(bucket));
        });
    }
}
