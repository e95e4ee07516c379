//! Copies an unversioned object onto its own key without rewriting its data: the record is decided
//! again with new metadata and a new time, and keeps its ETag, checksums, parts and payloads.
//!
//! Invariant: the new record directly follows the one that the caller has read, in the same key.
//! Its payloads therefore still exist, and no other object ever names them.

use basalt_engine::record::{Fields, Kind, Record, RecordExtension};
use basalt_engine::seam::{Clock, Random};
use basalt_engine::units::{Key, Keyspace, OperationId};
use basalt_sets::api::bucket_config::DefaultEncryption;
use basalt_sets::api::{Bucket, ObjectInfo, Put, Versioning, Written};
use basalt_sets::encryption::envelope::Envelope;
use basalt_sets::error::{Error, Result};
use basalt_sets::format::envelope::enveloped;
use basalt_sets::format::metadata::{check_length, encode_metadata};
use basalt_sets::register::write::Write;
use futures_util::future::LocalBoxFuture;

use super::Objects;
use super::routed::WritableKey;

/// The outcome of [`Objects::copy_in_place`].
#[derive(Debug)]
pub enum InPlaceCopy {
    Written(Box<Written>),
    /// Another write came after the source was read. Nothing was changed.
    SourceChanged,
    /// The copy needs payloads of its own. Nothing was changed.
    NeedsRewrite,
}

impl Objects {
    /// Gives `source`, the current object of the key of `put`, the metadata and tags of `put`.
    pub fn copy_in_place<'a>(
        &'a self,
        source: &'a ObjectInfo,
        put: &'a Put,
    ) -> LocalBoxFuture<'a, Result<InPlaceCopy>> {
        Box::pin(async move {
            let bucket = self.registers().bucket_for_key(&put.bucket, &put.key).await?;
            // A conversion from MinIO may still restore the headers that are in its files.
            if bucket.versioning != Versioning::Unset
                || self.minio().backs(&bucket.name, bucket.incarnation)
                || put.class != source.class
                || !self.keeps_encryption(&bucket, source.envelope.as_ref())
            {
                return Ok(InPlaceCopy::NeedsRewrite);
            }
            self.buckets().check_not_blocked(&put.bucket).await?;
            let key = Key::new(Keyspace::Objects, bucket.incarnation, &put.key);
            let copy = async |home: WritableKey| home.replace_metadata(&key, source, put).await;
            self.write_routed(&bucket, &put.key, copy).await
        })
    }

    /// Whether this request would encrypt a new object in `bucket` as `envelope` describes.
    fn keeps_encryption(&self, bucket: &Bucket, envelope: Option<&Envelope>) -> bool {
        let keyring = self.keyring();
        let default = bucket.encryption.as_ref().map(DefaultEncryption::asked);
        match (keyring.effective_encryption(default), envelope) {
            (None, None) => true,
            (Some(requested), Some(stored)) if keyring.is_encrypted_as(&requested, stored) => {
                !stored.is_of_customer() || keyring.check_key(envelope).is_ok()
            }
            _ => false,
        }
    }
}

impl WritableKey {
    async fn replace_metadata(
        &self,
        key: &Key,
        source: &ObjectInfo,
        put: &Put,
    ) -> Result<InPlaceCopy> {
        let (registers, set) = (self.registers(), self.place.set);
        let head = registers.read_head(set, key, self.place.first_drive, true).await?;
        let current = registers.current_version(set, key, &head, true).await?;
        let Some(current) = current.filter(|one| one.record.operation() == source.operation) else {
            return Ok(InPlaceCopy::SourceChanged);
        };
        let record = &current.record;
        // Anything else in the extension, such as a tier stub, must not be carried over to a copy.
        let plain = enveloped(RecordExtension::default(), source.envelope.as_ref());
        if record.kind() != Kind::Data || record.lineage().is_some() || record.extension() != plain
        {
            return Ok(InPlaceCopy::NeedsRewrite);
        }
        put.condition.check(Some(record))?;
        let mut fields = Fields {
            operation: OperationId(self.runtime().random_u128()),
            modified_ms: self.runtime().wall().0,
            metadata: encode_metadata(&put.metadata, &put.tags),
            ..record.fields()
        };
        check_length(&fields.metadata)?;
        if !fields.fit() {
            return Ok(InPlaceCopy::NeedsRewrite);
        }
        let copy = match self.travelling(key, current.copy.clone(), &mut fields).await {
            // It may have been overwritten just now. A rewrite reads the key again.
            Err(Error::Unreadable { .. }) => return Ok(InPlaceCopy::NeedsRewrite),
            copy => copy?,
        };
        let write = Write::restated(key.clone(), record, Record::encode(&fields), &head, copy);
        match registers.write_key(set, write).await {
            Err(Error::PreconditionFailed | Error::NoSuchKey) => Ok(InPlaceCopy::SourceChanged),
            Err(error) => Err(error),
            Ok(()) => Ok(InPlaceCopy::Written(Box::new(Written {
                is_replaced: false,
                etag: fields.etag,
                version: fields.version,
                name: None,
                checksums: source.checksums.clone(),
                size: fields.size,
                modified_ms: fields.modified_ms,
                tags: put.tags.clone(),
                envelope: source.envelope.clone(),
            }))),
        }
    }
}

#[cfg(test)]
mod tests;
