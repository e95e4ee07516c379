//! Bucket creation, lookup and deletion. Each bucket is a cluster record.
//!
//! A bucket gets a new incarnation each time it is created. Object keys include the incarnation, so
//! a late PUT to a deleted bucket cannot land in its successor.
//!
//! Deletion decides the state "closing", makes at least R drives of every set reject new values for
//! the incarnation, looks for live keys, and then decides "deleted" or reopens the bucket. A
//! request that finds an abandoned deletion finishes it. A request that finds a drive rejecting an
//! open bucket reopens the bucket on that drive. Only the operation whose record is in the register
//! may close or open the bucket.

pub(crate) mod encryption;
pub(crate) mod lock;
mod minio;
pub(crate) mod parts;
pub(crate) mod quota;
pub(crate) mod rules;
pub(crate) mod setting;
pub(crate) mod setting_table;
mod usage;
pub(crate) mod watch;

use std::rc::Rc;

use basalt_engine::handle::RuntimeHandle;
use basalt_engine::record::Record;
use basalt_engine::request::Request;
use basalt_engine::seam::{Clock, Random};
use basalt_engine::units::{Incarnation, OperationId, SetIndex};
use basalt_net::effect::{Effect, Intent};
use basalt_sets::api::bucket_config::Training;
use basalt_sets::api::bucket_config::{Lock, RulesRevision};
use basalt_sets::api::versioning_exclusions::VersioningExclusions;
use basalt_sets::api::{Bucket, Versioning};
use basalt_sets::error::{Error, Result};
use basalt_sets::format::bucket::{State, Value};
use basalt_sets::register::bucket_record::{bucket_key, writer_of};
use basalt_sets::register::cluster::{Consistency, RecordRead};
use basalt_sets::register::{RegisterState, Registers};
use basalt_sets::sets::{ErasureSets, Feature};
use basalt_sets::shared_read::{LEASE_EXPIRY, PerBucket};
use bytes::Bytes;
use futures_util::future::{LocalBoxFuture, join_all, try_join_all};

use crate::keyring::{Keyring, KeyringState};
use crate::layer::Layer;
use crate::list::{Lister, ListerState};
use crate::minio::Minio;
use crate::value::{SystemValues, ValuesState};
use quota::QuotaCache;
use rules::LifecycleRulesCache;
use setting::CachedSettings;

/// How often a change is retried because another came in between.
const ATTEMPTS: u32 = 16;

/// The incarnation that a bucket's record gives it.
pub fn incarnation_of(record: &Record) -> Option<Incarnation> {
    Value::of(record).map(|value| value.incarnation)
}

/// Creates, configures and deletes buckets.
pub type Buckets = Layer<BucketsState>;

/// The layers that [`Buckets`] uses, and its state on one core.
pub struct BucketsState {
    sets: ErasureSets,
    registers: Rc<RegisterState>,
    values: Rc<ValuesState>,
    keyring: Rc<KeyringState>,
    lister: Rc<ListerState>,

    settings: PerBucket<CachedSettings>,
    quotas: QuotaCache,
    part_quotas: QuotaCache,
    lifecycle_rules: LifecycleRulesCache,
}

impl BucketsState {
    pub(crate) fn new(
        sets: &ErasureSets,
        registers: &Rc<RegisterState>,
        values: &Rc<ValuesState>,
        keyring: &Rc<KeyringState>,
        lister: &Rc<ListerState>,
    ) -> Rc<Self> {
        Rc::new(Self {
            sets: sets.clone(),
            registers: registers.clone(),
            values: values.clone(),
            keyring: keyring.clone(),
            lister: lister.clone(),
            settings: PerBucket::default(),
            quotas: QuotaCache::default(),
            part_quotas: QuotaCache::default(),
            lifecycle_rules: LifecycleRulesCache::default(),
        })
    }
}

impl Buckets {
    fn runtime(&self) -> &RuntimeHandle {
        self.state.sets.runtime()
    }

    fn sets(&self) -> &ErasureSets {
        &self.state.sets
    }

    fn registers(&self) -> Registers {
        self.lower_layer(&self.state.registers)
    }

    fn values(&self) -> SystemValues {
        self.layer(&self.state.values)
    }

    fn keyring(&self) -> Keyring {
        self.layer(&self.state.keyring)
    }

    fn minio(&self) -> Minio {
        self.layer(&self.state.lister.minio)
    }

    fn lister(&self) -> Lister {
        self.layer(&self.state.lister)
    }

    /// Reads a bucket's record from a quorum of drives.
    pub fn get<'a>(&'a self, name: &'a str) -> LocalBoxFuture<'a, Result<Bucket>> {
        Box::pin(async move { self.registers().read_bucket(name).await })
    }

    /// All buckets, ordered by name.
    pub fn list(&self) -> LocalBoxFuture<'_, Result<Vec<Bucket>>> {
        Box::pin(async move { self.registers().read_buckets(Consistency::Acknowledged).await })
    }

    /// Enables versioning (except for excluded keys) or suspends it. The change applies to every
    /// request that starts after this returns.
    pub fn set_versioning<'a>(
        &'a self,
        name: &'a str,
        versioning: Versioning,
        exempt: VersioningExclusions,
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            assert!(
                versioning != Versioning::Unset,
                "versions that are there cannot be made unseen"
            );
            self.change_bucket(name, &|value| Value {
                versioning,
                exempt: exempt.clone(),
                ..value
            })
            .await?;
            // Reads use a cached state. A call that changes nothing waits too, because another may
            // have only just made the change.
            self.runtime().sleep(LEASE_EXPIRY).await;
            Ok(())
        })
    }

    /// Sets the quota in bytes; `None` removes it. It applies to every write that starts after this
    /// returns.
    pub fn set_quota<'a>(
        &'a self,
        name: &'a str,
        quota_bytes: Option<u64>,
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            // The first report of usage under the quota must include the writes before it.
            self.runtime().sleep(quota::COUNTED_AFTER).await;
            self.change_bucket(name, &|value| Value { quota_bytes, ..value }).await.map(drop)
        })
    }

    /// Marks the bucket as training data for the writes that start after this returns, or removes the mark.
    pub fn set_training<'a>(
        &'a self,
        name: &'a str,
        training: Option<Training>,
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            // An older node would drop the mark with its next change of the bucket.
            if training.is_some() {
                self.sets().require(Feature::TRAINING_DATA).await?;
            }
            self.change_bucket(name, &|value| Value { training, ..value }).await.map(drop)
        })
    }

    /// Makes this revision of the replication rules current. Returns the bucket as it was before.
    pub(crate) async fn name_replication(
        &self,
        name: &str,
        replication: Option<RulesRevision>,
    ) -> Result<Bucket> {
        Ok(self.change_bucket(name, &|value| Value { replication, ..value }).await?.bucket(name))
    }

    /// Returns the value before the change. It retries, because tools change several settings of a
    /// bucket concurrently.
    fn change_bucket<'a>(
        &'a self,
        name: &'a str,
        change: &'a dyn Fn(Value) -> Value,
    ) -> LocalBoxFuture<'a, Result<Value>> {
        Box::pin(async move {
            for _ in 0..ATTEMPTS {
                let (before, value) = self.registers().bucket_value(name).await?;
                let value = value.ok_or(Error::NoSuchBucket)?;
                if value.state != State::Open {
                    self.finish_stale(name, &before, value).await?;
                    return Err(Error::Conflict);
                }
                let changed = change(value.clone());
                if changed == value {
                    // An earlier attempt at this change may have been interrupted.
                    let stored =
                        self.registers().cluster_records().complete(&bucket_key(name)).await?;
                    self.registers().publish_bucket(stored).await;
                    if before.consistency == Consistency::Linearizable {
                        return Ok(value);
                    }
                    // The change that was finished may be another one, which the read did not see.
                    continue;
                }
                let exempts = changed.exempt != VersioningExclusions::default();
                if changed.lock.is_some() && (exempts || changed.versioning != Versioning::Enabled)
                {
                    return Err(Error::LockNeedsVersions);
                }
                if changed.replication.is_some() && changed.versioning != Versioning::Enabled {
                    return Err(Error::ReplicationNeedsVersions);
                }
                if changed.quota_bytes.is_some() || exempts {
                    self.sets().require(Feature::QUOTAS_AND_EXCLUSIONS).await?;
                }
                match self.registers().write_bucket(name, &changed, &before).await {
                    Err(Error::Conflict) => continue,
                    written => written?,
                };
                self.registers().cache_bucket(name, Some(&changed.bucket(name)));
                return Ok(value);
            }
            Err(Error::Conflict)
        })
    }

    pub fn create<'a>(&'a self, name: &'a str) -> LocalBoxFuture<'a, Result<Bucket>> {
        Box::pin(async move { self.create_with(name, None).await })
    }

    /// Creates a bucket. With object lock, versioning is enabled from the start.
    pub fn create_with<'a>(
        &'a self,
        name: &'a str,
        lock: Option<Lock>,
    ) -> LocalBoxFuture<'a, Result<Bucket>> {
        self.create_versioned(name, lock, false)
    }

    /// Creates a bucket. If it `is_versioned`, it never accepts a null version.
    pub fn create_versioned<'a>(
        &'a self,
        name: &'a str,
        lock: Option<Lock>,
        is_versioned: bool,
    ) -> LocalBoxFuture<'a, Result<Bucket>> {
        self.create_with_policy(name, lock, is_versioned, None)
    }

    /// As [`Self::create_versioned`]. The policy is stored first, so that the bucket never exists
    /// without it. An interrupted call may leave a policy record that nothing refers to.
    pub fn create_with_policy<'a>(
        &'a self,
        name: &'a str,
        lock: Option<Lock>,
        is_versioned: bool,
        policy: Option<Bytes>,
    ) -> LocalBoxFuture<'a, Result<Bucket>> {
        Box::pin(async move {
            if lock.is_some() {
                self.sets().require(Feature::OBJECT_LOCK).await?;
            }
            let (before, value) = self.registers().bucket_value(name).await?;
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
            // Random, so that two buckets of one name never share it. 0 is reserved for the system.
            let incarnation =
                Incarnation(self.runtime().random_u64().clamp(1, Incarnation::ANY.0 - 1));
            let created_ms = self.runtime().wall().0;
            let (state, exempt, quota_bytes, rules) =
                (State::Open, VersioningExclusions::default(), None, None);
            let versioning = if is_versioned || lock.is_some() {
                Versioning::Enabled
            } else {
                Versioning::Unset
            };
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
                training: None,
            };
            if let Some(policy) = &policy {
                self.write_first_policy(incarnation, policy.clone()).await?;
            }
            match self.registers().write_bucket(name, &value, &before).await {
                Ok(_) => Ok(value.bucket(name)),
                Err(Error::Conflict) if policy.is_some() => {
                    if self.get(name).await?.incarnation != incarnation {
                        self.remove_settings(incarnation).await?;
                    }
                    Err(Error::BucketExists)
                }
                Err(Error::Conflict) => Err(Error::BucketExists),
                Err(error) => Err(error),
            }
        })
    }

    pub fn delete<'a>(&'a self, name: &'a str) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let (before, value) = self.registers().bucket_value(name).await?;
            let value = value.ok_or(Error::NoSuchBucket)?;
            if value.state != State::Open {
                self.finish_stale(name, &before, value).await?;
                return Err(Error::Conflict);
            }
            // Check first, so that a bucket that is clearly not empty is never closed.
            if !self.is_empty(name, value.incarnation).await? {
                return Err(Error::BucketNotEmpty);
            }
            let closing = Value { state: State::Closing, ..value };
            let registers = self.registers();
            let write = registers.write_bucket(name, &closing, &before);
            let operation = write.await?;
            let mut effect = Effect::NotDone.after(Intent::Written(Effect::Done));
            let closed = self.close(name, closing, operation, &mut effect).await;
            closed.map_err(|error| error.reported(effect, SetIndex(0)))
        })
    }

    /// The second half of a deletion: after `operation` has decided "closing", deletes or reopens the bucket.
    async fn close(
        &self,
        name: &str,
        closing: Value,
        operation: OperationId,
        effect: &mut Effect,
    ) -> Result<()> {
        let incarnation = closing.incarnation;
        let emptied = match self.close_on_quorums(incarnation).await {
            Ok(()) => self.is_empty(name, incarnation).await,
            Err(error) => Err(error),
        };
        let emptied = match emptied {
            // A slot may have been decided, which cannot be confirmed while the bucket is closing.
            Err(Error::BucketClosing) => Ok(false),
            emptied => emptied,
        };
        if let Ok(true) = emptied {
            if self.minio().is_attached() && self.minio().incarnation(name) == incarnation {
                Box::pin(self.minio().note_bucket(name, true)).await?;
            }
            self.await_settings_expiry(incarnation).await;
            let before = self.registers().held_by(name, operation).await?;
            let records = self.registers().cluster_records();
            let stored = records.write(&bucket_key(name), before.unchanged(), None).await?;
            self.registers().publish_bucket(stored).await;
            // The settings are never read again, so a failure here does not fail the deletion.
            if let Err(error) = self.remove_settings(incarnation).await {
                tracing::warn!(bucket = name, %error, "could not remove the settings of a deleted bucket");
            }
            return Ok(());
        }
        self.registers().open_bucket(name, closing, operation).await?;
        *effect = effect.after(Intent::Withdrawn);
        emptied.and(Err(Error::BucketNotEmpty))
    }

    /// Finishes an apparently abandoned closing or opening of the bucket.
    pub(crate) fn finish<'a>(&'a self, name: &'a str) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let (before, value) = self.registers().bucket_value(name).await?;
            match value.filter(|value| value.state != State::Open) {
                Some(left) => self.finish_stale(name, &before, left).await,
                None => Ok(()),
            }
        })
    }

    /// Finishes a closing or opening of the bucket if it is stale.
    async fn finish_stale(&self, name: &str, seen: &RecordRead, left: Value) -> Result<()> {
        let Some(record) =
            seen.live().filter(|record| self.registers().is_stale(left.incarnation, record))
        else {
            return Ok(());
        };
        tracing::debug!(bucket = name, operation = %writer_of(record), state = ?left.state, "found an unfinished bucket operation");
        // Take the operation over first, so that its previous owner can decide nothing more.
        let takeover = self.registers().write_bucket(name, &left, seen).await;
        let operation = match takeover {
            Ok(operation) => operation,
            Err(Error::Conflict) => return Ok(()),
            Err(error) => return Err(error),
        };
        let finished = match left.state {
            State::Closing => self.close(name, left, operation, &mut Effect::Unknown).await,
            State::Opening | State::Open => {
                self.registers().open_bucket(name, left, operation).await
            }
        };
        match finished {
            Ok(()) | Err(Error::BucketNotEmpty | Error::Conflict) => Ok(()),
            Err(error) => Err(error),
        }
    }

    async fn close_on_quorums(&self, incarnation: Incarnation) -> Result<()> {
        // A writer on a set that enters the assignment after this read finds the bucket closing.
        let in_use = self.registers().current_sets().await?;
        let (sets, close) = (self.sets(), Request::CloseBucket { incarnation });
        let closings = in_use.map(|set| sets.on_quorum(set, sets.all_drives(set), &close));
        // After a failure the caller reopens the bucket, so only a hung drive may still be closing it.
        join_all(closings).await.into_iter().try_for_each(|closed| closed.map(drop))
    }

    /// Whether there is no version of anything in the incarnation, on any set.
    pub fn is_empty<'a>(
        &'a self,
        name: &'a str,
        incarnation: Incarnation,
    ) -> LocalBoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            if self.minio().backs(name, incarnation) {
                return self.lister().is_empty_with_minio(name, incarnation).await;
            }
            let scan = async || {
                let (lister, mut sets) = (self.lister(), self.sets().indexes());
                // The first set suffices for most buckets that are in use.
                let first = sets.next().expect("a deployment has an erasure set");
                if lister.has_versions(first, incarnation).await? {
                    return Ok(false);
                }
                let others = sets.map(|set| lister.has_versions(set, incarnation));
                Ok(!try_join_all(others).await?.contains(&true))
            };
            self.registers().with_stable_assignment(scan).await
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TestStore;

    #[test]
    fn a_bucket_exists_while_drives_are_notified_that_it_is_open() {
        let world = TestStore::new(1, 1_700_000_000_000);
        let store = world.store.clone();
        world.simulation.block_on(&world.runtime, async move {
            let bucket = store.buckets().create("bucket").await.expect("all is well");
            let (before, value) =
                store.registers().bucket_value("bucket").await.expect("all is well");
            let opening = Value { state: State::Opening, ..value.expect("it is there") };
            let written = store.registers().write_bucket("bucket", &opening, &before).await;
            written.expect("nobody else is at it");
            let (read, value) =
                store.registers().bucket_value("bucket").await.expect("all is well");
            assert_eq!(value, Some(opening));
            let stored = read.live().expect("it is there").metadata();
            assert_eq!(stored[16..], [2, 0], "as the first release knows it");
            assert_eq!(store.buckets().create("bucket").await, Err(Error::BucketExists));
            assert_eq!(store.buckets().get("bucket").await, Ok(bucket));
        });
    }
}
