//! Reads a bucket's settings: `.metadata.bin`, or the separate files of releases before 2020-05.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;

use super::{flag, json, malformed, versioned_map};
use crate::error::damaged;
use crate::keys::{Context, Envelope};
use crate::metadata::Attributes;
use crate::msgpack::Access;
use crate::{Deployment, Keys, Result, dare};

/// A document may depend on those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Document {
    Versioning,
    ObjectLock,
    Policy,
    Tagging,
    Encryption,
    Lifecycle,
    Notification,
    Replication,
    Quota,
}

/// Each document with its member in `.metadata.bin` and its separate file.
const DOCUMENTS: [(Document, &str, &str); 9] = [
    (Document::Versioning, "VersioningConfigXML", "versioning.xml"),
    (Document::ObjectLock, "ObjectLockConfigXML", "object-lock.xml"),
    (Document::Policy, "PolicyConfigJSON", "policy.json"),
    (Document::Tagging, "TaggingConfigXML", "tagging.xml"),
    (Document::Encryption, "EncryptionConfigXML", "bucket-encryption.xml"),
    (Document::Lifecycle, "LifecycleConfigXML", "lifecycle.xml"),
    (Document::Notification, "NotificationConfigXML", "notification.xml"),
    (Document::Replication, "ReplicationConfigXML", "replication.xml"),
    (Document::Quota, "QuotaConfigJSON", "quota.json"),
];
const TARGETS: &str = "BucketTargetsConfigJSON";
const TARGETS_ENCRYPTION: &str = "BucketTargetsConfigMetaJSON";
const LOCK_ENABLED: &str = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled></ObjectLockConfiguration>";

impl Document {
    pub fn name(self) -> &'static str {
        match self {
            Self::Versioning => "versioning",
            Self::ObjectLock => "object lock",
            Self::Policy => "policy",
            Self::Tagging => "tags",
            Self::Encryption => "default encryption",
            Self::Lifecycle => "lifecycle rules",
            Self::Notification => "notification rules",
            Self::Replication => "replication rules",
            Self::Quota => "quota",
        }
    }
}

#[derive(Default)]
pub struct BucketMetadata {
    /// Old releases did not record it.
    pub created_ms: Option<u64>,
    /// Those that are set, as clients send them.
    pub documents: BTreeMap<Document, Vec<u8>>,
    /// Each replication target by ARN, as the admin API's JSON document with its secret key.
    pub targets: BTreeMap<String, String>,
    /// Members that hold a document of an unknown kind.
    pub unknown: Vec<String>,
}

impl BucketMetadata {
    pub async fn read(minio: &Deployment, bucket: &str) -> Result<Self> {
        let read = async |file: &str| super::read(minio, &format!("buckets/{bucket}/{file}")).await;
        if let Some(bytes) = read(".metadata.bin").await? {
            let root = versioned_map(&bytes, 1)?;
            let envelope = root.member(TARGETS_ENCRYPTION).bytes().and_then(|it| envelope(it).ok());
            let sealed = envelope.map(|envelope| envelope.data_key(targets_context(bucket)));
            return Self::decode(&bytes, bucket, &minio.keys_for(sealed).await?);
        }
        let mut metadata = Self::default();
        for (kind, _, file) in DOCUMENTS {
            metadata.documents.extend(read(file).await?.map(|document| (kind, document.to_vec())));
        }
        if read("object-lock-enabled.json").await?.is_some() {
            metadata.enable_lock();
        }
        Ok(metadata)
    }

    pub fn decode(bytes: &[u8], bucket: &str, keys: &Keys) -> Result<Self> {
        let root = versioned_map(bytes, 1)?;
        let content = |member: &str| root.member(member).bytes().ok_or_else(malformed);
        let mut metadata = Self {
            created_ms: root
                .member("Created")
                .time_ns()
                .map(|ns| ns / 1_000_000)
                .filter(|ms| *ms > 0),
            targets: targets(content(TARGETS)?, content(TARGETS_ENCRYPTION)?, bucket, keys)?,
            ..Self::default()
        };
        for (member, value) in root.members().ok_or_else(malformed)? {
            let member = member.text().ok_or_else(malformed)?;
            match (DOCUMENTS.iter().find(|(_, known, _)| *known == member), value.bytes()) {
                (_, Some([])) | (None, None) => {}
                (Some((kind, ..)), Some(document)) => {
                    drop(metadata.documents.insert(*kind, document.to_vec()))
                }
                (Some(_), None) => return Err(malformed()),
                (None, Some(_)) if ["Name", TARGETS, TARGETS_ENCRYPTION].contains(&member) => {}
                (None, Some(_)) => metadata.unknown.push(member.to_owned()),
            }
        }
        if flag(root.member("LockEnabled"))? {
            metadata.enable_lock();
        }
        Ok(metadata)
    }

    fn enable_lock(&mut self) {
        self.documents.entry(Document::ObjectLock).or_insert_with(|| LOCK_ENABLED.into());
    }
}

fn targets(
    stored: &[u8],
    encryption: &[u8],
    bucket: &str,
    keys: &Keys,
) -> Result<BTreeMap<String, String>> {
    #[derive(Deserialize)]
    struct Targets {
        #[serde(alias = "Targets")]
        targets: Option<Vec<Value>>,
    }

    if stored.is_empty() {
        return Ok(BTreeMap::new());
    }
    let list: Option<Targets> = match encryption {
        [] => json(stored)?,
        _ => json(&decrypt_targets(stored, encryption, bucket, keys)?)?,
    };
    let by_arn =
        |target: Value| (target["arn"].as_str().unwrap_or_default().to_owned(), target.to_string());
    Ok(list.and_then(|list| list.targets).into_iter().flatten().map(by_arn).collect())
}

fn envelope(encryption: &[u8]) -> Result<Envelope> {
    let mut attributes = Attributes::default();
    for (name, value) in json::<BTreeMap<String, String>>(encryption)? {
        attributes.insert(&name, value.as_bytes());
    }
    Envelope::parse(&attributes)?
        .ok_or_else(|| damaged("the replication targets have no sealed key"))
}

fn targets_context(bucket: &str) -> Context {
    Context::from([bucket, "bucket-targets.json"].map(|name| (name.into(), name.into())))
}

fn decrypt_targets(stored: &[u8], encryption: &[u8], bucket: &str, keys: &Keys) -> Result<Vec<u8>> {
    let key = envelope(encryption)?.open(keys, bucket.as_bytes(), targets_context(bucket))?;
    dare::decrypt(&key, stored)
        .ok_or_else(|| damaged("the replication targets failed authentication"))
}
