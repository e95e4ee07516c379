//! Tier references for the objects that MinIO put on a tier. Conversion stores one before it removes
//! the metadata that names such an object.
//!
//! Invariant: several versions can share one object, so none is deleted until all keys are converted
//! and the references list all of them.

use basalt_engine::units::Keyspace;
use basalt_minio::Version;
use basalt_store::error::{Error, Result};
use basalt_store::minio::{derived_id, records};
use basalt_store::payload::tier::TierRequest;
use basalt_store::register::bucket_record::CachedBucket;
use basalt_store::version::VersionName;
use serde::{Deserialize, Serialize};

use super::sweep::ReferenceState;
use super::{Tiering, reference};

#[derive(Serialize, Deserialize)]
pub(super) struct MinioTierReference {
    tier: String,
    object: String,
    versions: Vec<ReferringVersion>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct ReferringVersion {
    bucket: String,
    key: Vec<u8>,
    name: String,
    id: u128,
}

fn name_of(tier: &str, object: &str) -> String {
    format!("{}minio-{:032x}", reference::folder_of(tier), derived_id(&[object.as_bytes()]))
}

impl Tiering {
    /// Records that `version` refers to its object on a tier, if it has one.
    pub(crate) async fn refer_to_minio_object(
        &self,
        at @ (bucket, key): (&str, &[u8]),
        version: &Version,
    ) -> Result<()> {
        let Some(object) = &version.tier else { return Ok(()) };
        let referring = ReferringVersion {
            bucket: bucket.to_owned(),
            key: key.to_vec(),
            name: records::name_of(version).to_string(),
            id: records::version_id(at, version).0,
        };
        let add = |stored: Option<MinioTierReference>| {
            let mut versions = stored.map(|stored| stored.versions).unwrap_or_default();
            if !versions.contains(&referring) {
                versions.push(referring.clone());
            }
            Ok(MinioTierReference {
                tier: object.tier.clone(),
                object: object.name.clone(),
                versions,
            })
        };
        self.store.minio().update(&name_of(&object.tier, &object.name), add).await
    }

    /// Deletes the object and its reference if no version needs them.
    pub(super) async fn sweep_minio_object(
        &self,
        MinioTierReference { tier, object, versions }: &MinioTierReference,
        is_tier_down: bool,
    ) -> Result<ReferenceState> {
        let (objects, minio) = (self.store.objects(), self.store.minio());
        for ReferringVersion { bucket, key, name, id } in versions {
            self.store
                .sets()
                .require_current(self.store.registers().place(bucket, key).set)
                .await?;
            let known = CachedBucket::versioned(minio.incarnation(bucket));
            let (key, name) = (key.clone().into(), VersionName::parse(name));
            match objects.object_in(bucket, known, &key, name, false).await {
                Ok(found) if found.record.version().0 == *id => {
                    let is_head = found.key.space() == Keyspace::Objects;
                    return Ok(ReferenceState::Held { bytes: found.record.size(), is_head });
                }
                Ok(_) | Err(Error::NoSuchVersion | Error::IsMarker { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        if is_tier_down || minio.has_files().await? {
            return Ok(ReferenceState::Open);
        }
        let before = self.store.values().get_for_update(&name_of(tier, object)).await?;
        let now = before.bytes.as_deref().and_then(MinioTierReference::decode);
        if now.is_some_and(|now| now.versions != *versions) {
            return Ok(ReferenceState::Open);
        }
        self.store
            .payload_io()
            .request_tier(tier, TierRequest::Remove { name: object.clone() })
            .await?;
        self.store.values().update(before, None).await?;
        Ok(ReferenceState::None)
    }
}

impl MinioTierReference {
    pub(super) fn first_user(&self) -> (&str, &[u8]) {
        self.versions.first().map_or(("", b""), |first| (&first.bucket, &first.key))
    }

    /// `None` for the reference of a transition by Basalt.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok()
    }
}
