//! The PUT path: read the bucket and the key, stage the body, decide the record, respond. Data
//! written before the decision is invisible and reclaimable.

use basalt_engine::record::{Etag, Fields, Kind, Layout, PayloadForm, Record, RecordExtension};
use basalt_engine::seam::{Clock, Random};
use basalt_engine::units::{Incarnation, Key, Keyspace, OperationId, Slot, VersionId};
use futures_util::future::join;

use crate::api::{Bucket, Condition, Put, Source, StorageClass, Written};
use crate::bucket::encryption::DefaultEncryption;
use crate::bucket::quota::replaced_bytes;
use crate::encryption::envelope::ObjectKey;
use crate::encryption::enveloped;
use crate::error::Result;
use crate::home::RoutedKey;
use crate::key::head::KeyRead;
use crate::key::register::Write;
use crate::metadata::{check_length, encode_metadata, stored_checksums};
use crate::payload::layout;
use crate::payload::stage::Staged;
use crate::replication::{ReplicaOrigin, owe_new};
use crate::store::{KeyLocation, Store};
use crate::version::annex::check_annex;
use crate::version::{VersionName, VersionSelector};

impl Store {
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
        self.put_version(put, extension, None, body).await
    }

    /// As [`Self::put_extended`]; a replica where it has an `original`.
    pub(crate) async fn put_version(
        &self,
        put: Put,
        extension: RecordExtension,
        original: Option<ReplicaOrigin>,
        body: &mut impl Source,
    ) -> Result<Written> {
        let metadata = encode_metadata(&put.metadata, &put.tags);
        check_length(&metadata)?;
        let look = async |home: RoutedKey| {
            let (bucket, key, before) = home.look(&put.bucket, &put.key).await?;
            home.check_condition(home.place.set, &key, &before, &put.condition).await?;
            Ok((home, bucket, key, before))
        };
        let begun = self.runtime().now();
        let looked = self.at_home_to_write(&put.bucket, &put.key, look).await?;
        let (home, bucket, key, before) = looked;
        let versioning = bucket.versioning_of(&put.key);
        self.check_not_blocked(&put.bucket).await?;
        let wanted = self.wanted(bucket.encryption.as_ref().map(DefaultEncryption::asked));
        let object_key = self.new_key(home.place.set, wanted).await?;
        let envelope = object_key.as_ref().map(|key| key.envelope.clone());
        let extension = enveloped(extension, envelope.as_ref());
        if !extension.is_empty() || bucket.lock.is_some() {
            self.require_upgraded(home.place.set, "a version with extended metadata").await?;
            check_annex(&extension, versioning)?;
        }
        let rules = self.replication_of(&bucket, &put.key).await?;
        let replaced = replaced_bytes(versioning, before.live());
        let room = self.claim_room(bucket.quota(), put.size.saturating_sub(replaced)).await?;

        let operation = OperationId(self.runtime().random_u128());
        let bytes = ObjectKey::payload_bytes(object_key.as_ref(), put.size);
        let layout = self.layout(operation, home.place, put.class, bytes, 0, &before)?;
        let staged = self.stage_body((&key, operation), layout, object_key.as_ref(), body).await?;
        let checksums = stored_checksums(&staged.checksums, object_key.as_ref());
        let mut fields =
            Fields { extension, checksums, metadata, ..self.version_fields(&put, &staged) };
        if let Some(lock) = bucket.lock {
            fields.extension.protection =
                lock.protection(fields.extension.protection, fields.modified_ms);
        }
        match (original, rules) {
            (Some(original), _) => original.stamp(&mut fields),
            (None, Some(rules)) => owe_new(&mut fields, &rules, &put.key, &put.tags),
            (None, None) => {}
        }
        let condition = put.condition;
        let write = Write::staged(key, Record::encode(&fields), condition, &before, staged.copy);
        let write = write.in_bucket(versioning);
        let decided = home.write_key_at(home.place.set, write).await?;
        self.catch_up_behind_write(&put.bucket, bucket.replication, begun);
        if let Some(room) = room {
            room.written();
        }
        let name = decided.and_then(|(slot, record)| shown_name(slot, &record));
        let (etag, version, size) = (fields.etag, fields.version, fields.size);
        let (modified_ms, tags) = (fields.modified_ms, put.tags);
        let checksums = staged.checksums;
        Ok(Written { etag, version, name, checksums, size, modified_ms, tags, envelope })
    }

    /// How the one payload of `operation` will be spread, given which drives answered a moment ago; `None` where there
    /// is nothing to spread.
    pub(crate) fn layout(
        &self,
        operation: OperationId,
        place: KeyLocation,
        class: StorageClass,
        size: u64,
        part: u16,
        seen: &KeyRead,
    ) -> Result<Option<Layout>> {
        if size == 0 {
            return Ok(None);
        }
        let spread = self.spread(place, class, seen.answered)?;
        Ok(Some(layout::choose(layout::payload_of(operation), size, part, spread)))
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
    /// A bucket, and the head of a key in it. Both are asked for side by side where this core knows which
    /// life of the bucket's name it is probably about.
    async fn look(&self, bucket: &str, name: &[u8]) -> Result<(Bucket, Key, KeyRead)> {
        let set = self.place.set;
        let key_in = |life: Incarnation| Key::new(Keyspace::Objects, life, name);
        let Some(known) = self.remembered_bucket(bucket) else {
            let bucket = self.bucket(bucket).await?;
            let key = key_in(bucket.incarnation);
            let read = self.read_key(set, &key).await?;
            return Ok((bucket, key, read));
        };
        let key = key_in(known.incarnation);
        let (found, read) = join(self.bucket(bucket), self.read_key(set, &key)).await;
        let found = found?;
        if found.incarnation == known.incarnation {
            return Ok((found, key, read?));
        }
        let key = key_in(found.incarnation);
        let read = self.read_key(set, &key).await?;
        Ok((found, key, read))
    }
}

/// The name of a version as the answer to its write tells it: none where no versions are kept.
pub(crate) fn shown_name(slot: Slot, record: &Record) -> Option<VersionName> {
    record.lineage().map(|_| VersionSelector::of(slot, record).name(record))
}

impl Condition {
    /// Whether a write may follow `head`, the key's live record.
    pub(crate) fn holds(&self, head: Option<&Record>) -> bool {
        match (self, head) {
            (Self::None, _) => true,
            (Self::Absent, head) => head.is_none(),
            (Self::Present, head) => head.is_some(),
            (Self::Matches(etag), Some(record)) => record.etag().to_string() == *etag,
            (Self::Differs(etag), Some(record)) => record.etag().to_string() != *etag,
            (Self::Differs(_), None) => true,
            (Self::Record(operation), Some(record)) => record.operation() == *operation,
            (Self::Matches(_) | Self::Record(_), None) => false,
        }
    }

    pub(crate) fn check(&self, head: Option<&Record>) -> Result<()> {
        use crate::error::Error;
        match (self.holds(head), self, head) {
            (true, _, _) => Ok(()),
            (false, Self::Matches(_) | Self::Present | Self::Record(_), None) => {
                Err(Error::NoSuchKey)
            }
            (false, _, _) => Err(Error::PreconditionFailed),
        }
    }
}
