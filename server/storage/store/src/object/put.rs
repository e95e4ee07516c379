//! The PUT path: read the bucket and the key, stage the body, decide the record, respond. Data
//! written before the decision is invisible and reclaimable.

use std::rc::Rc;

use basalt_engine::record::{
    Etag, ExternalVersionId, Fields, Kind, PayloadForm, Record, RecordExtension,
};
use basalt_engine::seam::{Clock, Moment, Random};
use basalt_engine::units::{Incarnation, Key, Keyspace, OperationId, Slot, VersionId};
use basalt_sets::api::bucket_config::DefaultEncryption;
use basalt_sets::api::{Bucket, Condition, Put, Source, Versioning, Written};
use basalt_sets::encryption::envelope::ObjectKey;
use basalt_sets::error::Result;
use basalt_sets::format::envelope::enveloped;
use basalt_sets::format::metadata::{check_length, encode_metadata, stored_checksums};
use basalt_sets::payload::layout::Content;
use basalt_sets::placement::KeyLocation;
use basalt_sets::preview::{Expected, Preview};
use basalt_sets::register::head::KeyRead;
use basalt_sets::register::records::own_id;
use basalt_sets::register::write::Write;
use basalt_sets::rules::replication::Rules;
use basalt_sets::sets::Feature;
use basalt_sets::staging::stage::Staged;
use basalt_sets::version::{VersionName, VersionSelector};
use bytes::Bytes;
use futures_util::future::{LocalBoxFuture, OptionFuture, join};

use super::Objects;
use super::extension::check_extension;
use super::routed::{RoutedKey, WritableKey};
use crate::bucket::quota::{QuotaReservation, replaced_bytes};
use crate::replication_queue::{ReplicaOrigin, mark_new_pending};

/// A larger PUT always asks all drives whether they are online: encoding it again would cost more.
const SHORT_READ_BYTES_MAX: u64 = 1 << 20;

/// Why an object is written.
#[derive(Clone, Copy)]
pub(crate) enum PutPurpose {
    Ordinary,
    Replica(ReplicaOrigin),
    /// The write lets other objects be deleted, so the bucket's quota does not refuse it.
    FreeingSpace,
}

/// The state of a PUT that has passed its checks and may read its body.
struct PreparedPut {
    begun: Moment,
    home: WritableKey,
    bucket: Rc<Bucket>,
    key: Key,
    before: KeyRead,
    metadata: Bytes,
    extension: RecordExtension,
    object_key: Option<ObjectKey>,
    rules: Option<Rc<Rules>>,
    quota: Option<QuotaReservation>,
}

impl Objects {
    pub async fn put(&self, put: Put, body: &mut impl Source) -> Result<Written> {
        self.put_extended(put, RecordExtension::default(), body).await
    }

    /// As [`Self::put`], with a record extension. A version id that the key already has fails the
    /// write like a precondition.
    pub async fn put_extended(
        &self,
        put: Put,
        extension: RecordExtension,
        body: &mut impl Source,
    ) -> Result<Written> {
        self.put_version(put, extension, PutPurpose::Ordinary, body).await
    }

    /// As [`Self::put`], but the bucket may exceed its quota.
    pub async fn put_to_free_space(&self, put: Put, body: &mut impl Source) -> Result<Written> {
        self.put_version(put, RecordExtension::default(), PutPurpose::FreeingSpace, body).await
    }

    pub(crate) async fn put_version(
        &self,
        put: Put,
        extension: RecordExtension,
        purpose: PutPurpose,
        body: &mut impl Source,
    ) -> Result<Written> {
        let mut prepared = self.prepare_put(&put, extension, purpose).await?;
        let PreparedPut { home, bucket, key, before, object_key, .. } = &prepared;
        let stager = self.stager().with_read_copies_at(bucket.training.map(|_| home.place));
        let object_key = object_key.as_ref();
        let operation = OperationId(self.runtime().random_u128());
        let bytes = ObjectKey::payload_bytes(object_key, put.size);
        let data_shards_max = bucket.training.unwrap_or_default().data_shards_max(bytes);
        let content = (Content::uncompressed(bytes, 0), data_shards_max);
        let layout = stager.layout_within(operation, home.place, put.class, content, before)?;
        let layout = stager.with_room(key, put.class, layout).await?;
        let offered_id = self.offer_preview(&put, &prepared, operation);
        let encoding = stager.encoding(&put.key, || &put.metadata, put.size, object_key);
        let staged = stager.stage_body((key, operation), layout, encoding, body).await?;
        if self.preview().is_some_and(Preview::withdraw) {
            prepared.extension.external_id = offered_id;
        }
        let original = match purpose {
            PutPurpose::Replica(original) => Some(original),
            PutPurpose::Ordinary | PutPurpose::FreeingSpace => None,
        };
        self.commit_put(put, prepared, staged, original).await
    }

    /// Fails as the PUT would before it reads its body. Otherwise as [`Self::offer_preview`].
    pub(crate) async fn check_put(
        &self,
        put: &Put,
        extension: RecordExtension,
    ) -> Result<Option<ExternalVersionId>> {
        let prepared = self.prepare_put(put, extension, PutPurpose::Ordinary).await?;
        Ok(self.offer_preview(put, &prepared, OperationId(self.runtime().random_u128())))
    }

    /// Offers the expected result to a caller that wants it, and returns the version ID in it. An
    /// ordinary ID contains the slot, which only the commit decides, so this is an external one.
    fn offer_preview(
        &self,
        put: &Put,
        prepared: &PreparedPut,
        operation: OperationId,
    ) -> Option<ExternalVersionId> {
        // The condition is decided at the commit, and clients recognise its failure by the status.
        let preview = self.preview().filter(|_| put.condition == Condition::None)?;
        let has_id = prepared.bucket.versioning_of(&put.key) == Versioning::Enabled;
        // A set without generations may have nodes that cannot read external IDs.
        if has_id && self.sets().generation(prepared.home.place.set) == 0 {
            return None;
        }
        let id = prepared.extension.external_id.or(has_id.then(|| own_id(VersionId(operation.0))));
        preview.offer(Expected {
            name: id.map(VersionName::Foreign),
            envelope: prepared.object_key.as_ref().map(|key| key.envelope.clone()),
            size_and_tags: Some((put.size, put.tags.clone())),
        });
        id
    }

    /// Reads the bucket and the key, checks the preconditions, and resolves encryption, replication
    /// and quota.
    fn prepare_put<'a>(
        &'a self,
        put: &'a Put,
        extension: RecordExtension,
        purpose: PutPurpose,
    ) -> LocalBoxFuture<'a, Result<PreparedPut>> {
        Box::pin(async move {
            let metadata = encode_metadata(&put.metadata, &put.tags);
            check_length(&metadata)?;
            let read = async |home: RoutedKey| {
                let (bucket, key, mut before) = home.read_bucket_and_key(put).await?;
                let home = home
                    .into_writable_for_put((&bucket, &key), &put.condition, &mut before)
                    .await?;
                home.registers()
                    .check_condition(home.place.set, &key, &before, &put.condition)
                    .await?;
                Ok((home, bucket, key, before))
            };
            let begun = self.runtime().now();
            let (home, bucket, key, before) =
                self.run_when_open(&put.bucket, &put.key, read).await?;
            let versioning = bucket.versioning_of(&put.key);
            self.buckets().check_not_blocked(&put.bucket).await?;
            let wanted = self
                .keyring()
                .effective_encryption(bucket.encryption.as_ref().map(DefaultEncryption::asked));
            let object_key = self.keyring().new_key(home.place.set, wanted).await?;
            let extension = enveloped(extension, object_key.as_ref().map(|key| &key.envelope));
            if !extension.is_empty() || bucket.lock.is_some() {
                self.sets().require_on(home.place.set, Feature::EXTENDED_METADATA).await?;
                check_extension(&extension, versioning)?;
            }
            let rules = self.replication_queue().rules_for_key(&bucket, &put.key).await?;
            let replaced = replaced_bytes(versioning, before.live());
            let added = put.size.saturating_sub(replaced);
            let quota = match purpose {
                PutPurpose::FreeingSpace => None,
                _ => self.buckets().reserve_quota(bucket.quota(), added).await?,
            };
            Ok(PreparedPut {
                begun,
                home,
                bucket,
                key,
                before,
                metadata,
                extension,
                object_key,
                rules,
                quota,
            })
        })
    }

    /// Builds the version's record and decides it, which makes the version visible.
    async fn commit_put(
        &self,
        put: Put,
        prepared: PreparedPut,
        staged: Staged,
        original: Option<ReplicaOrigin>,
    ) -> Result<Written> {
        let PreparedPut {
            begun,
            home,
            bucket,
            key,
            before,
            metadata,
            extension,
            object_key,
            rules,
            quota,
        } = prepared;
        let checksums = stored_checksums(&staged.checksums, object_key.as_ref());
        let mut fields =
            Fields { extension, checksums, metadata, ..self.version_fields(&put, &staged) };
        if let Some(lock) = bucket.lock.filter(|_| original.is_none()) {
            fields.extension.protection =
                lock.protection(fields.extension.protection, fields.modified_ms);
        }
        let rules =
            self.replication_queue().rules_at_commit(&bucket, &put.key, rules, begun).await?;
        match (original, rules) {
            (Some(original), _) => original.stamp(&mut fields),
            (None, Some(rules)) => mark_new_pending(&mut fields, &rules, &put.key, &put.tags),
            (None, None) => {}
        }
        let condition = put.condition;
        let write = Write::staged(key, Record::encode(&fields), condition, &before, staged.copy);
        let write = write.in_bucket(bucket.versioning_of(&put.key));
        let write = if original.is_none() { write.sharing_commit() } else { write };
        let decided =
            home.objects().commit_staged((&put.bucket, &put.key), home.place.set, write).await;
        self.replication_queue().catch_up_behind_write(&put.bucket, bucket.replication, begun);
        let decided = decided?;
        let is_replaced = decided.is_none();
        if let Some(quota) = quota.filter(|_| !is_replaced) {
            quota.written();
        }
        let name = decided.and_then(|(slot, record)| response_version(slot, &record));
        let (etag, version, size) = (fields.etag, fields.version, fields.size);
        let (modified_ms, tags) = (fields.modified_ms, put.tags);
        let (checksums, envelope) = (staged.checksums, object_key.map(|key| key.envelope));
        Ok(Written {
            etag,
            version,
            name,
            checksums,
            size,
            modified_ms,
            tags,
            envelope,
            is_replaced,
        })
    }

    fn version_fields(&self, put: &Put, staged: &Staged) -> Fields {
        let operation = staged.operation;
        Fields {
            operation,
            version: VersionId(operation.0),
            kind: Kind::Data,
            class: put.class as u8,
            incarnation: Default::default(),
            lineage: None,
            modified_ms: self.runtime().wall().0,
            size: put.size,
            etag: Etag { md5: staged.sums.md5, parts: 0 },
            form: if staged.layout.is_some() { PayloadForm::Inline } else { PayloadForm::None },
            payloads: staged.layout.iter().cloned().collect(),
            checksums: Default::default(),
            metadata: Default::default(),
            extension: Default::default(),
        }
    }
}

impl RoutedKey {
    /// Reads a bucket and the head of a key in it: concurrently, if the bucket's incarnation is cached.
    async fn read_bucket_and_key(&self, put: &Put) -> Result<(Rc<Bucket>, Key, KeyRead)> {
        let (registers, KeyLocation { set, first_drive }) = (self.registers(), self.place);
        let read_in = async |incarnation: Incarnation| {
            let key = Key::new(Keyspace::Objects, incarnation, &put.key);
            let read = match put.size <= SHORT_READ_BYTES_MAX
                && self.sets().survives_a_node(set, put.class)
            {
                true => registers.read_key_to_put(set, &key, first_drive).await,
                false => Box::pin(registers.read_key(set, &key)).await,
            };
            (key, read)
        };
        let early = registers.cached_bucket(&put.bucket).map(|known| read_in(known.incarnation));
        let (bucket, early) =
            join(registers.bucket_on(set, &put.bucket), OptionFuture::from(early)).await;
        let bucket = bucket?;
        let (key, read) = match early.filter(|(key, _)| key.bucket() == bucket.incarnation) {
            Some(early) => early,
            None => Box::pin(read_in(bucket.incarnation)).await,
        };
        Ok((bucket, key, read?))
    }
}

/// The version id in the response to a write; `None` if the key keeps no versions.
pub(crate) fn response_version(slot: Slot, record: &Record) -> Option<VersionName> {
    record.lineage().map(|_| VersionSelector::of(slot, record).name(record))
}
