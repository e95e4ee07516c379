//! Maps buckets and their configuration to site metadata, and maintains the rules that replicate
//! versions to the other sites.
//!
//! Invariants: a bucket that holds a version is never deleted, and no bucket loses object lock.
//! Rules and targets set by an operator are left unchanged. A bucket accepts no writes from a site
//! until it has the rules that replicate its deletes.

use basalt_iam::identity::RemoteTarget;
use basalt_notify::events::{Kind, Version};
use basalt_s3::bucket::replication::config::REMOVALS_PENDING;
use basalt_s3::bucket::tagging::BUCKET_TAGS;
use basalt_s3::error::{Code, S3Error};
use basalt_s3::protocol::configuration::{self, Configuration};
use basalt_s3::protocol::context::EventContext;
use basalt_s3::protocol::encryption;
use basalt_s3::protocol::lock::lock_document;
use basalt_s3::protocol::request::check_bucket_name;
use basalt_store::rules::replication::{ARN_PREFIX, Rule, Rules, SITE_RULE_PREFIX, TargetId, uuid};
use basalt_store::{Bucket, Error, Versioning, VersioningExclusions};
use bytes::Bytes;

use super::SiteGroup;
use super::merge::{ItemGeneration, LocalItem, POLICY, Values, fingerprint};

pub(super) const LOCK: &str = "lock";
pub(super) const ENCRYPTION: &str = "encryption";
pub(super) const QUOTA: &str = "quota";
pub(super) const TAGS: &str = "tags";
const PUBLIC_ACCESS: &str = "public-access";
/// Fields that are settings as they are kept.
const SETTINGS: [(&str, &str); 3] = [
    (PUBLIC_ACCESS, Configuration::PublicAccess.setting()),
    (POLICY, configuration::POLICY),
    (TAGS, BUCKET_TAGS),
];

const NOT_PUBLIC: &[u8] =
    b"<PublicAccessBlockConfiguration><BlockPublicAcls>true</BlockPublicAcls>\
    <IgnorePublicAcls>true</IgnorePublicAcls><BlockPublicPolicy>true</BlockPublicPolicy>\
    <RestrictPublicBuckets>true</RestrictPublicBuckets></PublicAccessBlockConfiguration>";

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
        for (field, setting) in SETTINGS {
            let kept = store.buckets().setting(name, setting).await?;
            fields.push((field, kept.map(|text| String::from_utf8_lossy(&text).into_owned())));
        }
        let set = fields.into_iter().filter_map(|(field, value)| Some((field.to_owned(), value?)));
        Ok(Some(LocalItem { mark: bucket.incarnation.0, values: set.collect() }))
    }

    /// Brings the bucket to the `wanted` state and returns its mark. Any remaining difference is
    /// recorded as a local change and replicated back.
    pub(super) async fn make_bucket(
        &self,
        name: &str,
        found: Option<&LocalItem>,
        wanted: Option<&Values>,
    ) -> Result<u64, S3Error> {
        let (server, store) = (self.server, &self.server.store);
        let announce = |kind| {
            let nobody = (&EventContext::default(), &http::HeaderMap::new());
            server.events.announce_of(nobody, (kind, name, b""), Version::default);
        };
        let (mark, wanted) = match (found, wanted) {
            (None, None) => return Ok(0),
            (Some(found), None) => {
                // One that stays does not wait for its removals: these may wait behind versions that need it at the others.
                let bucket = store.buckets().get(name).await?;
                let deleted = match store.buckets().is_empty(bucket.incarnation).await? {
                    false => Err(Error::BucketNotEmpty),
                    true if store.replication_queue().has_pending_removals(&bucket).await? => {
                        return Err(S3Error::new(Code::BucketNotEmpty, REMOVALS_PENDING));
                    }
                    true => store.buckets().delete(name).await,
                };
                match deleted {
                    Ok(()) => {
                        announce(Kind::BucketRemoved);
                        server.replication.forget_targets(name).await;
                    }
                    Err(Error::BucketNotEmpty) => {
                        // Its policy went with it at the other site, and is not to open it to everybody there again.
                        let is_blocked = found.values.contains_key(POLICY);
                        if is_blocked {
                            server
                                .buckets
                                .configure_bucket(name, Configuration::PublicAccess, NOT_PUBLIC)
                                .await?;
                        }
                        tracing::warn!(
                            bucket = name,
                            public_access_blocked = is_blocked,
                            "another site deleted a bucket that has versions on this site; the \
                             bucket is kept and will be recreated on the other site"
                        );
                    }
                    Err(error) => return Err(error.into()),
                }
                return Ok(0);
            }
            (Some(found), Some(wanted)) => (found.mark, wanted),
            (None, Some(wanted)) => {
                check_bucket_name(name)?;
                let bucket = store.buckets().create(name).await?;
                store
                    .buckets()
                    .set_versioning(name, Versioning::Enabled, VersioningExclusions::default())
                    .await?;
                announce(Kind::BucketCreated);
                (bucket.incarnation.0, wanted)
            }
        };
        let differs = |field| found.and_then(|found| found.values.get(field)) != wanted.get(field);
        let mut settings = SETTINGS;
        // A block is there before the policy that it holds back, and goes after it.
        if !wanted.contains_key(PUBLIC_ACCESS) {
            settings.reverse();
        }
        for (field, setting) in settings.into_iter().filter(|(field, _)| differs(*field)) {
            store
                .buckets()
                .set_setting(name, setting, wanted.get(field).cloned().map(Bytes::from))
                .await?;
        }
        if differs(QUOTA) {
            store
                .buckets()
                .set_quota(name, wanted.get(QUOTA).and_then(|bytes| bytes.parse().ok()))
                .await?;
        }
        if let Some(lock) = wanted.get(LOCK).filter(|_| differs(LOCK)) {
            server.buckets.import_lock(name, lock.as_bytes()).await?;
        }
        match wanted.get(ENCRYPTION) {
            _ if !differs(ENCRYPTION) => {}
            Some(document) => {
                server.buckets.set_shared_encryption(name, document.as_bytes()).await?
            }
            None => store.buckets().set_encryption(name, None, None).await?,
        }
        Ok(mark)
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
        let name_of = |target: TargetId| format!("{name}/{target}");
        for (ticket, site) in &self.others {
            let bits = u128::from(fingerprint(&(&self.own.ticket, ticket, life)));
            let arn = format!("{ARN_PREFIX}:{}:{name}", uuid(bits << 64 | bits));
            let id = TargetId::of_arn(&arn).expect("it was made here");
            let target = site.address.target(name, self.own.access_key(), site.secret.clone());
            let target = RemoteTarget { arn: arn.clone(), source: bucket.incarnation.0, ..target };
            if self.server.identities.read(&name_of(id)).await?.as_ref() != Some(&target) {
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
