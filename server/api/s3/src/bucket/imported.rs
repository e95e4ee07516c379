//! A bucket's S3 documents as read from MinIO's drives. They are validated without a store, by the
//! parsers of their S3 requests, and stored later without contacting a tier, target or webhook.

use basalt_engine::seam::Random;
use basalt_iam::policy::without_empty_lists;
use basalt_sets::encryption::key_name_in;
use basalt_sets::rules::lifecycle::{self, Presentation};
use basalt_sets::rules::replication;
use basalt_store::{
    DefaultEncryption, EncryptionError, Error, Lock, Store, Versioning, VersioningExclusions,
};
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;

use super::tagging::{BUCKET_TAGS, encode_bucket_tags};
use super::{policy, versioning};
use crate::error::{Code, S3Error};
use crate::protocol::configuration::POLICY;
use crate::protocol::{encryption, lock, notification, tagging};

/// Versioning and then object lock must be added first, because other documents depend on them.
pub struct ImportedBucket {
    name: String,
    versioning: Versioning,
    exclusions: VersioningExclusions,
    lock: Option<Lock>,
    encryption: Option<DefaultEncryption>,
    lifecycle: Option<(lifecycle::Rules, Presentation)>,
    replication: Option<replication::Rules>,
    /// Documents in their stored form, by the name of the bucket setting.
    settings: Vec<(&'static str, Bytes)>,
}

impl ImportedBucket {
    pub fn new(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            versioning: Versioning::Unset,
            exclusions: VersioningExclusions::default(),
            lock: None,
            encryption: None,
            lifecycle: None,
            replication: None,
            settings: Vec::new(),
        }
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    /// The ARNs that the replication rules name.
    pub fn destinations(&self) -> impl Iterator<Item = &str> {
        self.replication.iter().flat_map(|rules| &rules.0).map(|rule| rule.arn.as_str())
    }

    pub fn lifecycle_rules(&self) -> impl Iterator<Item = &lifecycle::Rule> {
        self.lifecycle.iter().flat_map(|(rules, _)| &rules.0)
    }

    pub fn add_versioning(&mut self, document: &[u8]) -> Result<(), S3Error> {
        (self.versioning, self.exclusions) = versioning::parse(document)?;
        Ok(())
    }

    pub fn add_lock(&mut self, document: &[u8]) -> Result<(), S3Error> {
        self.lock = Some(lock::parse_lock(document)?);
        if self.versioning == Versioning::Suspended
            || self.exclusions != VersioningExclusions::default()
        {
            return Err(Error::LockNeedsVersions.into());
        }
        self.versioning = Versioning::Enabled;
        Ok(())
    }

    pub fn add_policy(&mut self, document: &[u8]) -> Result<(), S3Error> {
        if !policy::has_no_statements(document) {
            let document = &without_empty_lists(document)[..];
            self.settings.push((POLICY, policy::validate(&self.name, document)?.1));
        }
        Ok(())
    }

    pub fn add_tags(&mut self, document: &[u8]) -> Result<(), S3Error> {
        let tags = tagging::parse(document)?;
        tagging::check_of_bucket(&tags)?;
        self.settings.extend(encode_bucket_tags(&tags).map(|stored| (BUCKET_TAGS, stored)));
        Ok(())
    }

    /// `master_key` is the name of the server's master key. A key service may have any key.
    pub fn add_encryption(
        &mut self,
        document: &[u8],
        (master_key, has_service): (Option<&str>, bool),
    ) -> Result<(), S3Error> {
        let Some(default) = encryption::parse(document)?.0 else { return Ok(()) };
        let named = key_name_in(default.master_key.as_deref().unwrap_or_default());
        let present = if has_service { Some(named) } else { master_key };
        let present = present.ok_or(Error::from(EncryptionError::NoMasterKey))?;
        if !named.is_empty() && named != present {
            let (named, present) = (named.to_owned(), present.to_owned());
            return Err(Error::from(EncryptionError::OtherMasterKey { named, present }).into());
        }
        self.encryption = Some(default);
        Ok(())
    }

    pub fn add_lifecycle(
        &mut self,
        document: &[u8],
        is_tier: &dyn Fn(&str) -> bool,
    ) -> Result<(), S3Error> {
        let (rules, filters) = super::lifecycle::document::parse_from_minio(document)?;
        super::lifecycle::check_against_lock(&rules, self.lock.is_some())?;
        if let Some(tier) = rules.0.iter().flat_map(|rule| rule.tiers()).find(|tier| !is_tier(tier))
        {
            let text = format!("The tier {tier} does not exist or cannot be carried over.");
            return Err(S3Error::new(Code::InvalidStorageClass, text));
        }
        self.lifecycle = Some((rules, Presentation { minimum_size: None, filters }));
        Ok(())
    }

    pub fn add_replication(&mut self, document: &[u8]) -> Result<(), S3Error> {
        let rules = super::replication::document::parse_from_minio(document)?;
        if self.versioning != Versioning::Enabled {
            return Err(Error::ReplicationNeedsVersions.into());
        }
        self.replication = Some(rules);
        Ok(())
    }

    /// Returns the destination and error of each rule that is left out.
    pub fn add_notification(
        &mut self,
        document: &[u8],
        is_target: &dyn Fn(&str) -> bool,
    ) -> Result<Vec<(String, S3Error)>, S3Error> {
        let (rules, dropped) = notification::Rules::parse_supported(document, is_target)?;
        if !rules.is_empty() {
            self.settings.push((notification::SETTING, rules.document("").into()));
        }
        Ok(dropped)
    }

    /// Creates the bucket with all its documents. It can be repeated.
    pub fn create<'a>(
        &'a self,
        store: &'a Store,
        created_ms: u64,
    ) -> LocalBoxFuture<'a, basalt_store::Result<()>> {
        Box::pin(async move {
            let (buckets, name, exclusions) =
                (store.buckets(), self.name(), self.exclusions.clone());
            let fill_id = |id: &mut String| {
                if id.is_empty() {
                    *id = format!("{:032x}", store.runtime().random_u128());
                }
            };
            buckets
                .import_from_minio(name, created_ms, self.versioning, exclusions, self.lock)
                .await?;
            if self.encryption.is_some() {
                buckets.import_encryption(name, self.encryption.clone()).await?;
            }
            for (setting, stored) in &self.settings {
                buckets.set_setting(name, setting, Some(stored.clone())).await?;
            }
            if let Some(mut rules) = self.replication.clone() {
                rules.0.iter_mut().for_each(|rule| fill_id(&mut rule.id));
                store.replication_queue().set_rules(name, Some(&rules)).await?;
            }
            if let Some((rules, presentation)) = &self.lifecycle {
                let mut rules = rules.clone();
                rules.0.iter_mut().for_each(|rule| fill_id(&mut rule.id));
                buckets.set_presented_rules(name, Some(&rules), Some(presentation)).await?;
            }
            Ok(())
        })
    }
}
