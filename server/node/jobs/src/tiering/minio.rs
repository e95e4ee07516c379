//! Tier references for the objects that MinIO put on a tier. Conversion stores one before it removes
//! the metadata that names such an object. The sweep that visits them also ends MinIO's restores.
//!
//! Invariant: several versions can share one object, so none is deleted until all keys are converted
//! and the references list all of them.

use basalt_engine::record::{Fields, PayloadForm, Record};
use basalt_engine::seam::Random;
use basalt_engine::units::{Key, Keyspace, OperationId};
use basalt_minio::Version;
use basalt_sets::api::{Condition, ObjectInfo};
use basalt_sets::error::{Error, Result};
use basalt_sets::format::minio_stub::MinioStub;
use basalt_sets::payload::tier::TierRequest;
use basalt_sets::register::bucket_record::CachedBucket;
use basalt_sets::register::write::Write;
use basalt_sets::staging::stage::{self, BytesSource};
use basalt_sets::version::VersionName;
use basalt_store::Content;
use basalt_store::Span;
use basalt_store::minio::{derived_id, records};
use basalt_store::object::get::Object;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::sweep::{JOB, ReferenceState};
use super::{Tiering, reference};
use crate::Jobs;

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
    let id = derived_id(&[object.as_bytes()]);
    format!("{}{}{id:032x}", reference::folder_of(tier), reference::MINIO_PREFIX)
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
        let (objects, minio, mut held) = (self.store.objects(), self.store.minio(), None);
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
                    held.get_or_insert(ReferenceState::Held {
                        bytes: found.record.size(),
                        is_head,
                    });
                    if !is_tier_down
                        && let Err(error) =
                            Box::pin(self.expire_restore((bucket, &key), &found)).await
                    {
                        self.store.registers().report_skipped(JOB, (bucket, &key), &error);
                    }
                }
                Ok(_) | Err(Error::NoSuchVersion | Error::IsMarker { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        if let Some(held) = held {
            return Ok(held);
        }
        if is_tier_down || minio.has_files().await? {
            return Ok(ReferenceState::Open);
        }
        for ReferringVersion { bucket, key, .. } in versions {
            if Box::pin(self.store.rebalancer().may_be_lost_on_any_set(bucket, key)).await?
                && Box::pin(self.keeps(tier, object, (bucket, key))).await?
            {
                return Ok(ReferenceState::Kept);
            }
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

    /// Frees a copy that MinIO restored, once it has expired and the tier proves to have the data.
    async fn expire_restore(&self, (bucket, key): (&str, &Bytes), object: &Object) -> Result<()> {
        let (objects, minio, record) = (self.store.objects(), self.store.minio(), &object.record);
        if !MinioStub::has_restored_copy(record) {
            return Ok(());
        }
        let ObjectInfo { restore: None, tier: Some(tier), class, .. } = objects.info_of(object)
        else {
            return Ok(());
        };
        // While the files are there, conversion would copy the data again.
        if minio.is_unconverted().await? || minio.finding((bucket, key)).await?.is_some() {
            return Ok(());
        }
        let Some(descriptor) = objects.stored_descriptor(object).await? else { return Ok(()) };
        let (name, end) = (descriptor.tier_object.clone(), descriptor.encoding.stored_size());
        let last = TierRequest::Fetch { name, span: Span { start: end.saturating_sub(1), end } };
        if self.store.payload_io().request_tier(&tier, last).await?.len() != 1 {
            return Err(Error::Tier { tier, reason: "its object is truncated".to_owned() });
        }

        let home = objects.route_when_open(bucket, key).await?;
        let (registers, stager, set) = (home.registers(), home.stager(), home.place.set);
        let stored = Key::new(Keyspace::Objects, minio.incarnation(bucket), key);
        let (head, name) = (registers.read_key(set, &stored).await?, object.name);
        let found =
            registers.version_named(set, &stored, &head, name.unwrap_or(VersionName::Null), false);
        let Some(found) = found.await?.filter(|now| now.record.operation() == record.operation())
        else {
            return Ok(());
        };
        let (at, bytes) = (found.key(stored.clone()), descriptor.encode());
        let before = registers.read_key(set, &at).await?;
        let operation = OperationId(home.runtime().random_u128());
        let content = Content::uncompressed(bytes.len() as u64, 0);
        let layout = stager.layout(operation, home.place, class, content, &before)?;
        let (layout, mut body) =
            (layout.expect("a descriptor is not empty"), BytesSource::new(bytes));
        let staged = stage::stage(&stager, &at, operation, layout, &mut body).await?;
        let freed = Record::encode(&Fields {
            operation: staged.operation,
            form: PayloadForm::Inline,
            payloads: Vec::from_iter(staged.layout),
            lineage: record.lineage().map(|lineage| found.which.after_update(lineage)),
            ..record.fields()
        });
        let unchanged = Condition::Record(record.operation());
        registers.write_key(set, Write::staged(at, freed, unchanged, &before, staged.copy)).await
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
