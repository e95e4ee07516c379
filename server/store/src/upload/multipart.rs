//! Multipart uploads. The upload id is a register of its own, next to the object's key on the same
//! set: open, then completing or gone, then completed. Each part is a register too, so parts are
//! independent and the last writer of a part number wins.

use std::collections::BTreeSet;

use basalt_engine::record::{Etag, Fields, Kind, Layout, PayloadForm, Record, RecordExtension};
use basalt_engine::seam::{Clock, Random};
use basalt_engine::units::{Key, OperationId, PayloadId, VersionId};
use bytes::Bytes;
use futures_util::future::join_all;

use super::completion::RACES_MAX;
use super::{State, Upload, UploadLocation, family, id_text, new_id};
use crate::api::{Algorithm, Condition, NewUpload, Source, UploadInfo, Written};
use crate::bucket::encryption::DefaultEncryption;
use crate::encryption::envelope::{Envelope, ObjectKey};
use crate::encryption::enveloped;
use crate::error::{Error, Result};
use crate::key::register::Write;
use crate::list::Range;
use crate::metadata::{check_length, decode_metadata, encode_checksums, encode_metadata};
use crate::replication::upload_attributes;
use crate::store::Store;

/// S3's smallest part, the last one excepted.
pub const PART_BYTES_MIN: u64 = 5 << 20;
/// S3's highest part number.
pub const PART_NUMBER_MAX: u32 = 10_000;
/// Part keys that are cleaned up at the same time.
const CLEANUPS_IN_FLIGHT: usize = 32;

impl Upload {
    pub(super) fn info(self, key: &Bytes) -> UploadInfo {
        let Self { class, checksum, attributes, protection, envelope, .. } = self;
        let (_, tags) = decode_metadata(attributes).unwrap_or_default();
        UploadInfo { key: key.clone(), checksum, class, tags, protection, envelope }
    }
}

impl Store {
    /// Returns the upload id (text for clients).
    pub async fn create_upload(&self, bucket: &str, key: &Bytes, new: NewUpload) -> Result<String> {
        Ok(self.begin_upload(bucket, key, new).await?.0)
    }

    /// As [`Self::create_upload`], and also returns the envelope if the object will be encrypted.
    pub async fn begin_upload(
        &self,
        bucket: &str,
        key: &Bytes,
        new: NewUpload,
    ) -> Result<(String, Option<Envelope>)> {
        let id = new_id(self.runtime().wall().0, self.runtime().random_u128());
        let (store, names) = self.upload_place(bucket, key, id).await?;
        let attributes = upload_attributes(encode_metadata(&new.metadata, &new.tags), new.original);
        check_length(&attributes)?;
        let NewUpload { class, checksum, protection, .. } = new;
        let absent = store.read_key(names.place.set, &names.upload).await?;
        if checksum.is_some_and(|checksum| checksum.algorithm > Algorithm::Sha256) {
            store.require_upgraded(names.place.set, "an upload with that checksum").await?;
        }
        self.check_not_blocked(bucket).await?;
        let wanted = self.wanted(names.encryption.as_ref().map(DefaultEncryption::asked));
        let envelope = self.new_key(names.place.set, wanted).await?.map(|key| key.envelope);
        let extension = enveloped(
            RecordExtension { protection, external_id: new.original, ..RecordExtension::default() },
            envelope.as_ref(),
        );
        store.admit_annex(names.place.set, &extension, names.versioning).await?;
        let upload =
            Upload { state: State::Open, class, checksum, attributes, protection, envelope };
        let record = store.upload_record(&upload);
        let write = Write::staged(names.upload, record, Condition::Absent, &absent, None);
        store.write_key(names.place.set, write).await?;
        Ok((id_text(id), upload.envelope))
    }

    /// Describes an upload that is in progress.
    pub async fn upload(&self, bucket: &str, key: &Bytes, id: &str) -> Result<UploadInfo> {
        let (store, names) = self.upload_named(bucket, key, id).await?;
        let upload = store.visible_upload(&names).await?;
        Ok(upload.info(key))
    }

    pub async fn put_part(
        &self,
        bucket: &str,
        key: &Bytes,
        id: &str,
        number: u32,
        size: u64,
        body: &mut impl Source,
    ) -> Result<Written> {
        assert!((1..=PART_NUMBER_MAX).contains(&number), "checked by the caller");
        let (store, names) = self.upload_named(bucket, key, id).await?;
        let (_, upload) = store.open_upload(&names).await?;
        self.check_key(upload.envelope.as_ref())?;
        self.check_not_blocked(bucket).await?;
        let object_key = match &upload.envelope {
            Some(envelope) => Some(self.key_in(envelope).await?),
            None => None,
        };
        // Parts count once they are an object; what could never be one is refused at once.
        let _room = store.claim_room(names.quota, size).await?;
        let part = names.part(number);
        let before = store.read_key(names.place.set, &part).await?;
        let operation = OperationId(store.runtime().random_u128());
        let part_number = u16::try_from(number).expect("checked above");
        let bytes = ObjectKey::payload_bytes(object_key.as_ref(), size);
        let layout =
            store.layout(operation, names.place, upload.class, bytes, part_number, &before)?;
        let layout = layout.map(|layout| family::adopt(&names.upload, layout));
        let staged =
            store.stage_body((&part, operation), layout, object_key.as_ref(), body).await?;
        let fields = Fields {
            operation: staged.operation,
            version: VersionId(staged.operation.0),
            kind: Kind::Data,
            class: upload.class as u8,
            incarnation: names.incarnation,
            lineage: None,
            modified_ms: store.runtime().wall().0,
            size,
            etag: Etag { md5: staged.sums.md5, parts: 0 },
            form: if staged.layout.is_some() { PayloadForm::Inline } else { PayloadForm::None },
            payloads: staged.layout.into_iter().collect(),
            checksums: encode_checksums(&staged.checksums),
            metadata: Bytes::new(),
            extension: RecordExtension {
                transform: upload.transform(),
                ..RecordExtension::default()
            },
        };
        let record = Record::encode(&fields);
        let write = Write::staged(part.clone(), record, Condition::None, &before, staged.copy);
        store.write_key(names.place.set, write).await?;
        // A part that arrives after the end is swept by whoever brought it.
        if let Err(gone) = store.open_upload(&names).await {
            store.remove_part(&names, &part, Kind::Tombstone).await?;
            return Err(gone);
        }
        let checksums = staged.checksums;
        let Fields { etag, version, modified_ms, .. } = fields;
        let (tags, envelope) = (Vec::new(), upload.envelope);
        Ok(Written { etag, version, name: None, checksums, size, modified_ms, tags, envelope })
    }

    /// Aborts an upload. A completion in progress is finished first, so a client that gets "no such
    /// upload" finds the object.
    pub async fn abort_upload(&self, bucket: &str, key: &Bytes, id: &str) -> Result<()> {
        let (store, names) = self.upload_named(bucket, key, id).await?;
        for _ in 0..RACES_MAX {
            let (before, upload) = store.upload_value(&names).await?;
            let ended = match upload.state.clone() {
                State::Open => store.end_upload(&names, &before).await,
                State::Completing(record, base) => {
                    match store.finish_completion(&names, upload, record, base, None).await {
                        Ok(_) => return Err(Error::NoSuchUpload),
                        // Another write had come between, and so it ended without an object.
                        Err(Error::NoSuchUpload) => return Ok(()),
                        Err(error) => Err(error),
                    }
                }
                State::Completed(..) => return Err(Error::NoSuchUpload),
            };
            match ended {
                // Somebody completes it, or aborted it as well.
                Err(Error::Conflict) => {}
                Err(error) => return Err(error),
                Ok(()) => return store.remove_parts(&names, &[]).await,
            }
        }
        Err(Error::Busy)
    }

    /// The payloads of the parts that make the object of `record`.
    pub(crate) async fn parts_payloads(&self, key: &Key, record: &Record) -> Result<Vec<Layout>> {
        match record.form() {
            PayloadForm::None => Ok(Vec::new()),
            PayloadForm::Inline => Ok(record.payloads().collect()),
            PayloadForm::Manifest => self.manifest(key, &record.payload(0)).await,
        }
    }

    /// Ends the parts' keys: those whose payloads are in `kept` release them, the others free them.
    pub(crate) async fn remove_parts(&self, names: &UploadLocation, kept: &[Layout]) -> Result<()> {
        let kept: BTreeSet<PayloadId> = kept.iter().map(|layout| layout.payload).collect();
        self.end_parts(names, |payload| kept.contains(&payload)).await
    }

    /// As [`Self::remove_parts`], with those kept that `is_kept` says.
    pub(crate) async fn end_parts(
        &self,
        names: &UploadLocation,
        is_kept: impl Fn(PayloadId) -> bool,
    ) -> Result<()> {
        let mut parts = Vec::new();
        self.take_over_all(names.place.set, &names.parts).await?;
        let mut range = Range::all(names.place.set, names.parts.clone());
        while let Some((key, record)) = range.next(self).await? {
            let relocated = record.payloads().any(|layout| is_kept(layout.payload));
            parts.push((key, if relocated { Kind::Relocated } else { Kind::Tombstone }));
        }
        for parts in parts.chunks(CLEANUPS_IN_FLIGHT) {
            let removals = parts.iter().map(|(key, kind)| self.remove_part(names, key, *kind));
            join_all(removals).await.into_iter().collect::<Result<Vec<()>>>()?;
        }
        Ok(())
    }

    async fn remove_part(&self, names: &UploadLocation, part: &Key, kind: Kind) -> Result<()> {
        let before = self.read_key(names.place.set, part).await?;
        if before.live().is_none() {
            return Ok(());
        }
        let record = Record::encode(&Fields { kind, ..self.tombstone().fields() });
        let write = Write::tombstone(part.clone(), record, Condition::None, &before);
        self.write_key(names.place.set, write).await
    }
}
