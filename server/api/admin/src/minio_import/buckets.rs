//! Validates the settings and replication targets of MinIO's buckets.

use std::collections::{BTreeMap, BTreeSet};

use basalt_iam::identity::{RemoteTarget, Tier};
use basalt_iam::policy::PolicyOwner;
use basalt_minio::system::bucket::{BucketMetadata, Document};
use basalt_s3::bucket::imported::ImportedBucket;
use basalt_s3::error::S3Error;
use basalt_s3::protocol::request::check_bucket_name;
use basalt_services::replication::TARGETS_MAX;
use basalt_sets::rules::replication::TargetId;

use super::Setup;
use super::findings::Findings;
use super::policies::report_differences;
use super::settings::PlannedSettings;
use crate::calls::{quota, targets};

pub(super) struct PlannedBucket {
    pub settings: ImportedBucket,
    pub created_ms: u64,
    pub quota_bytes: Option<u64>,
    /// They keep their ARNs, by which MinIO's versions record their pending replication.
    pub targets: BTreeMap<TargetId, RemoteTarget>,
}

/// What a bucket's settings may refer to.
pub(super) struct Context<'a> {
    pub setup: &'a Setup,
    pub settings: &'a PlannedSettings,
    pub tiers: &'a BTreeMap<String, Tier>,
}

impl Context<'_> {
    pub(super) fn plan(
        &self,
        name: &str,
        directory_ms: u64,
        metadata: &BucketMetadata,
        findings: &mut Findings,
    ) -> PlannedBucket {
        if let Err(error) = check_bucket_name(name) {
            let remedy = "move its objects to another bucket in MinIO, and remove it";
            findings.refuse(format!("bucket {name}"), error.message, remedy);
        }
        let mut bucket = PlannedBucket {
            settings: ImportedBucket::new(name),
            created_ms: metadata.created_ms.unwrap_or(directory_ms),
            quota_bytes: None,
            targets: BTreeMap::new(),
        };
        for (kind, document) in &metadata.documents {
            if let Err(error) = self.add(&mut bucket, *kind, document, findings) {
                let reason = error.detail("Reason").unwrap_or(&error.message);
                findings.unsupported(format!("{} of bucket {name}", kind.name()), reason);
            }
        }
        for member in &metadata.unknown {
            findings.unsupported(
                format!("{member} of bucket {name}"),
                "Basalt does not know this setting",
            );
        }
        add_targets(&mut bucket, metadata, findings);
        super::lifecycle::compare(&bucket.settings, findings);
        bucket
    }

    fn add(
        &self,
        bucket: &mut PlannedBucket,
        kind: Document,
        document: &[u8],
        findings: &mut Findings,
    ) -> Result<(), S3Error> {
        let settings = &mut bucket.settings;
        match kind {
            Document::Versioning => settings.add_versioning(document)?,
            Document::ObjectLock => settings.add_lock(document)?,
            Document::Policy => {
                settings.add_policy(document)?;
                let name = settings.name();
                report_differences(
                    (name, document),
                    PolicyOwner::Bucket(name),
                    self.setup,
                    findings,
                );
            }
            Document::Tagging => settings.add_tags(document)?,
            Document::Encryption => {
                let keys = (self.setup.master_key.as_deref(), self.setup.has_key_service);
                settings.add_encryption(document, keys)?
            }
            Document::Lifecycle => {
                settings.add_lifecycle(document, &|tier| self.tiers.contains_key(tier))?
            }
            Document::Replication => settings.add_replication(document)?,
            Document::Quota => bucket.quota_bytes = quota::parse(document)?,
            Document::Notification => {
                let is_target = |name: &str| self.settings.has_event_target(name);
                for (arn, error) in settings.add_notification(document, &is_target)? {
                    let cause = match basalt_notify::events::parse_arn(&arn).is_some() {
                        true => &*error.message,
                        false => "Basalt does not support this kind of target",
                    };
                    let reason = format!("its rule for {arn} is dropped: {cause}");
                    findings.differs("event-rule", settings.name(), reason);
                }
            }
        }
        Ok(())
    }
}

/// Every rule needs its target. A target without a rule may be left behind.
fn add_targets(bucket: &mut PlannedBucket, metadata: &BucketMetadata, findings: &mut Findings) {
    let PlannedBucket { settings, targets: planned, .. } = bucket;
    let item = |arn: &str| format!("replication target {arn} of bucket {}", settings.name());
    let mut add = |arn: &str| {
        let document = metadata.targets.get(arn).ok_or("a rule names it, but it does not exist")?;
        let target = targets::parse(document.as_bytes()).map_err(|error| error.to_string())?;
        let id = TargetId::of_arn(arn).ok_or("its ARN does not begin with 8 hexadecimal digits")?;
        if planned.contains_key(&id) {
            return Err(format!("another target's id also begins with {id}"));
        }
        if planned.len() == TARGETS_MAX {
            return Err(format!("a bucket may have at most {TARGETS_MAX} targets"));
        }
        planned.insert(id, target);
        Ok(())
    };
    let needed: BTreeSet<&str> = settings.destinations().collect();
    for arn in &needed {
        add(arn).unwrap_or_else(|reason| findings.unsupported(item(arn), reason));
    }
    for arn in metadata.targets.keys().filter(|arn| !needed.contains(arn.as_str())) {
        add(arn).unwrap_or_else(|reason| findings.leave(item(arn), reason));
    }
}
