//! Maps buckets and their configuration to site metadata, and maintains the rules that replicate
//! versions to the other sites.
//!
//! Invariants: a bucket that holds a version is never deleted, and no bucket loses object lock.
//! An operator's rules and targets last as long as their bucket. A bucket accepts no writes from a
//! site until it has the rules that replicate its deletes, and none that are meant for its successor.

use basalt_iam::identity::RemoteTarget;
use basalt_notify::events::{Kind, Version};
use basalt_s3::bucket::replication::config::REMOVALS_PENDING;
use basalt_s3::error::{Code, S3Error};
use basalt_s3::protocol::configuration::Configuration;
use basalt_s3::protocol::context::EventContext;
use basalt_s3::protocol::encryption;
use basalt_s3::protocol::lock::lock_document;
use basalt_s3::protocol::request::check_bucket_name;
use basalt_sets::rules::replication::{ARN_PREFIX, Rule, Rules, SITE_RULE_PREFIX, TargetId, uuid};
use basalt_store::{Bucket, BucketSetting, Error, Lock, Versioning, VersioningExclusions};
use bytes::Bytes;

use super::SiteGroup;
use super::merge::{Entry, Item, ItemGeneration, LocalItem, POLICY, State, Values, fingerprint};

pub(super) const LOCK: &str = "lock";
pub(super) const ENCRYPTION: &str = "encryption";
pub(super) const QUOTA: &str = "quota";
pub(super) const TAGS: &str = BucketSetting::Tags.site_field().expect("sites share it");
const PUBLIC_ACCESS: &str = BucketSetting::PublicAccess.site_field().expect("sites share it");

const NOT_PUBLIC: &[u8] =
    b"<PublicAccessBlockConfiguration><BlockPublicAcls>true</BlockPublicAcls>\
    <IgnorePublicAcls>true</IgnorePublicAcls><BlockPublicPolicy>true</BlockPublicPolicy>\
    <RestrictPublicBuckets>true</RestrictPublicBuckets></PublicAccessBlockConfiguration>";

/// The outcome of deleting a bucket because another site has deleted it.
enum BucketDeletion {
    Done,
    HasVersions,
    /// The bucket is empty, but deleting it would drop deletes that other sites still need.
    HasPendingDeletes,
}

/// The field and the stored name of each setting that sites share as it is stored.
fn shared_settings() -> Vec<(&'static str, &'static str)> {
    BucketSetting::ALL.iter().filter_map(|it| Some((it.site_field()?, it.name()))).collect()
}

fn deletes_pending() -> S3Error {
    S3Error::new(Code::BucketNotEmpty, REMOVALS_PENDING)
}

impl SiteGroup<'_> {
    pub(super) async fn find_bucket(&self, name: &str) -> Result<Option<LocalItem>, S3Error> {
        let store = &self.server.store;
        let bucket = match store.buckets().get(name).await {
            Err(Error::NoSuchBucket) => return Ok(None),
            bucket => bucket?,
        };
        let mut fields = vec![
            (LOCK, bucket.lock.map(lock_document)),
            (ENCRYPTION, bucket.encryption.as_ref().map(encryption::document)),
            (QUOTA, bucket.quota_bytes.map(|bytes| bytes.to_string())),
        ];
        for (field, setting) in shared_settings() {
            let kept = store.buckets().setting(name, setting).await?;
            fields.push((field, kept.map(|text| String::from_utf8_lossy(&text).into_owned())));
        }
        let set = fields.into_iter().filter_map(|(field, value)| Some((field.to_owned(), value?)));
        Ok(Some(LocalItem { mark: bucket.incarnation.0, values: set.collect() }))
    }

    /// Reads the bucket, and fails with a conflict if a client has replaced it since it had `mark`.
    pub(super) async fn same_bucket(&self, name: &str, mark: u64) -> Result<Bucket, Error> {
        match self.server.store.buckets().get(name).await {
            Ok(bucket) if bucket.incarnation.0 == mark => Ok(bucket),
            Ok(_) | Err(Error::NoSuchBucket) => Err(Error::Conflict),
            Err(error) => Err(error),
        }
    }

    fn announce(&self, kind: Kind, name: &str) {
        let nobody = (&EventContext::default(), &http::HeaderMap::new());
        self.server.events.announce_of(nobody, (kind, name, b""), Version::default);
    }

    async fn delete_bucket(&self, name: &str, mark: u64) -> Result<BucketDeletion, S3Error> {
        let (store, bucket) = (&self.server.store, self.same_bucket(name, mark).await?);
        // Versions come first: pending deletes may wait for the bucket to return at the other sites.
        if !store.buckets().is_empty(name, bucket.incarnation).await? {
            return Ok(BucketDeletion::HasVersions);
        }
        if store.replication_queue().has_pending_removals(&bucket).await? {
            return Ok(BucketDeletion::HasPendingDeletes);
        }
        match store.buckets().delete(name).await {
            Err(Error::BucketNotEmpty) => return Ok(BucketDeletion::HasVersions),
            deleted => deleted?,
        }
        self.announce(Kind::BucketRemoved, name);
        self.server.replication.forget_targets(name).await;
        Ok(BucketDeletion::Done)
    }

    /// Deletes the local bucket if `next` belongs to a bucket that a client has created in its
    /// place. A bucket that cannot be deleted loses its settings instead, except that object lock
    /// stays enabled for the versions that it protects. Returns the bucket's entry afterwards.
    pub(super) async fn retire_bucket(
        &self,
        entry: Entry,
        next: &mut State,
    ) -> Result<Entry, S3Error> {
        let (name, recreations) = (&entry.item.name, next.life.recreations());
        let is_former = |life: ItemGeneration| life.recreations() < recreations;
        let is_replaced = entry.state.as_ref().is_some_and(|ours| is_former(ours.life));
        let Some(found) = entry.found().filter(|_| is_replaced) else { return Ok(entry) };
        let lock = found.values.contains_key(LOCK).then(|| lock_document(Lock::default()));
        // If `next` is expected, an earlier attempt has done this.
        if entry.expected.is_none_or(is_former) {
            match self.delete_bucket(name, found.mark).await? {
                BucketDeletion::Done => return self.notice_before(&entry.item, next).await,
                BucketDeletion::HasPendingDeletes if lock.is_some() => {
                    return Err(deletes_pending());
                }
                BucketDeletion::HasPendingDeletes => {}
                BucketDeletion::HasVersions => tracing::warn!(
                    bucket = name,
                    keeps_object_lock = lock.is_some(),
                    "another site deleted a bucket and created it again; the versions on this \
                     site become part of the new bucket"
                ),
            }
            self.server.buckets.clear_local_settings(name).await?;
        }
        if next.life.is_over {
            let kept = lock.map(|lock| (LOCK.to_owned(), lock)).into_iter().collect();
            self.apply_settings(name, &found, &kept).await?;
            return self.notice_before(&entry.item, next).await;
        }
        if let Some(lock) = lock {
            next.set_fallback(LOCK, lock);
        }
        Ok(entry)
    }

    /// Records the local bucket's state. Fails with a conflict if a client has created a bucket
    /// meanwhile that `next` may not outrank.
    async fn notice_before(&self, item: &Item, next: &State) -> Result<Entry, S3Error> {
        let entry = self.notice(item).await?;
        match entry.state.as_ref().is_some_and(|ours| ours.life < next.life) {
            true => Ok(entry),
            false => Err(Error::Conflict.into()),
        }
    }

    /// Brings the bucket to the `wanted` state and returns its mark. Any remaining difference is
    /// recorded as a local change and replicated back.
    pub(super) async fn make_bucket(
        &self,
        name: &str,
        found: Option<&LocalItem>,
        wanted: Option<&Values>,
    ) -> Result<u64, S3Error> {
        match (found, wanted) {
            (None, None) => Ok(0),
            (Some(found), None) => match self.delete_bucket(name, found.mark).await? {
                BucketDeletion::Done => Ok(0),
                BucketDeletion::HasPendingDeletes => Err(deletes_pending()),
                BucketDeletion::HasVersions => {
                    self.keep_deleted_bucket(name, found).await.map(|()| found.mark)
                }
            },
            (Some(found), Some(wanted)) => {
                self.apply_settings(name, found, wanted).await.map(|()| found.mark)
            }
            (None, Some(wanted)) => {
                check_bucket_name(name)?;
                let buckets = self.server.store.buckets();
                let mark = buckets.create_versioned(name, None, true).await?.incarnation.0;
                self.announce(Kind::BucketCreated, name);
                let blank = LocalItem { mark, values: Values::new() };
                self.apply_settings(name, &blank, wanted).await.map(|()| mark)
            }
        }
    }

    /// Blocks public access, so that the bucket's policy does not open it again where it was deleted.
    async fn keep_deleted_bucket(&self, name: &str, found: &LocalItem) -> Result<(), S3Error> {
        let is_blocked = found.values.contains_key(POLICY);
        if is_blocked {
            let buckets = &self.server.buckets;
            buckets.configure_bucket(name, Configuration::PublicAccess, NOT_PUBLIC).await?;
        }
        tracing::warn!(
            bucket = name,
            public_access_blocked = is_blocked,
            "another site deleted a bucket that has versions on this site; the bucket is kept and \
             will be recreated on the other site"
        );
        Ok(())
    }

    async fn apply_settings(
        &self,
        name: &str,
        found: &LocalItem,
        wanted: &Values,
    ) -> Result<(), S3Error> {
        let (api, buckets) = (&self.server.buckets, self.server.store.buckets());
        // A change waits for caches to expire, which gives a client time to replace the bucket.
        let must_set = async |field: &str| match found.values.get(field) == wanted.get(field) {
            true => Ok(false),
            false => self.same_bucket(name, found.mark).await.map(|_| true),
        };
        let mut settings = shared_settings();
        // A public access block is set before the policy that it restricts, and removed after it.
        if wanted.contains_key(PUBLIC_ACCESS) {
            settings.reverse();
        }
        for (field, setting) in settings {
            if must_set(field).await? {
                let value = wanted.get(field).cloned().map(Bytes::from);
                buckets.set_setting(name, setting, value).await?;
            }
        }
        if must_set(QUOTA).await? {
            buckets.set_quota(name, wanted.get(QUOTA).and_then(|bytes| bytes.parse().ok())).await?;
        }
        if let Some(lock) = wanted.get(LOCK)
            && must_set(LOCK).await?
        {
            api.import_lock(name, lock.as_bytes()).await?;
        }
        if must_set(ENCRYPTION).await? {
            match wanted.get(ENCRYPTION) {
                Some(document) => api.set_shared_encryption(name, document.as_bytes()).await?,
                None => buckets.set_encryption(name, None).await?,
            }
        }
        Ok(())
    }

    /// Gives a bucket one rule per peer site and removes those of former sites. A different `life`
    /// gets new targets, which receive the existing versions.
    pub(super) async fn wire(
        &self,
        bucket: &Bucket,
        life: Option<ItemGeneration>,
    ) -> Result<(), S3Error> {
        let (store, name) = (&self.server.store, &bucket.name);
        if !self.others.is_empty() && bucket.versioning != Versioning::Enabled {
            store
                .buckets()
                .set_versioning(name, Versioning::Enabled, VersioningExclusions::default())
                .await?;
        }
        let before = store.replication_queue().rules(bucket).await?.map(|rules| rules.0.clone());
        let before = before.unwrap_or_default();
        let mut rules: Vec<Rule> =
            before.iter().filter(|one| !one.is_for_site()).cloned().collect();
        let recreations = life.and_then(ItemGeneration::recreations);
        let name_of = |target: TargetId| format!("{name}/{target}");
        for (ticket, site) in &self.others {
            let bits = u128::from(fingerprint(&(&self.own.ticket, ticket, life)));
            let arn = format!("{ARN_PREFIX}:{}:{name}", uuid(bits << 64 | bits));
            let id = TargetId::of_arn(&arn).expect("it was made here");
            let target = site.address.target(name, self.own.access_key(), site.secret.clone());
            let target = RemoteTarget {
                arn: arn.clone(),
                source: bucket.incarnation.0,
                recreations,
                is_synchronous: site.link.is_synchronous,
                bandwidth: Some(site.link.bytes_per_second).filter(|limit| *limit > 0),
                ..target
            };
            if self.server.identities.read_even_if_locked(&name_of(id)).await?.as_ref()
                != Some(&target)
            {
                self.server.update_record(&name_of(id), |_| Ok(Some(target.clone()))).await?;
            }
            let is_free = |priority: &u32| rules.iter().all(|rule| rule.priority != *priority);
            rules.push(Rule {
                id: format!("{SITE_RULE_PREFIX}{}", site.address.deployment),
                is_enabled: true,
                priority: (1..u32::MAX).find(is_free).expect("rules are few"),
                prefix: String::new(),
                tags: Vec::new(),
                arn,
                target: id,
                class: None,
                sends_markers: true,
                sends_removals: true,
                sends_existing: true,
                sends_changes_of_replicas: true,
                hands_on_before_ms: Some(site.address.joined_ms)
                    .filter(|joined_ms| *joined_ms > self.own.address.joined_ms),
                recreations,
            });
        }
        if rules == before {
            return Ok(());
        }
        let rules = Rules(rules);
        store
            .replication_queue()
            .set_rules(name, Some(&rules).filter(|rules| !rules.0.is_empty()))
            .await?;
        for former in before.iter().filter(|rule| !rules.targets().contains(&rule.target)) {
            self.server
                .update_record::<RemoteTarget>(&name_of(former.target), |_| Ok(None))
                .await?;
        }
        Ok(())
    }
}
