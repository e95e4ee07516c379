//! Multipart uploads. The upload id is a register of its own, next to the object's key on the same
//! set: open, then completing or gone, then completed. Each part is a register too, so parts are
//! independent and the last writer of a part number wins.

use std::cell::RefCell;
use std::collections::BTreeSet;

use basalt_engine::record::{Etag, Fields, Kind, Layout, PayloadForm, Record, RecordExtension};
use basalt_engine::seam::{Clock, Random};
use basalt_engine::units::{Key, OperationId, PayloadId, VersionId};
use basalt_net::effect::Effect;
use basalt_sets::api::bucket_config::DefaultEncryption;
use basalt_sets::api::{Algorithm, Condition, NewUpload, Source, UploadInfo, Versioning, Written};
use basalt_sets::encryption::envelope::{Envelope, ObjectKey};
use basalt_sets::error::{Error, Result};
use basalt_sets::format::envelope::enveloped;
use basalt_sets::format::metadata::{
    check_length, decode_metadata, encode_checksums, encode_metadata,
};
use basalt_sets::format::upload::{State, Upload};
use basalt_sets::payload::layout::Content;
use basalt_sets::register::head::KeyRead;
use basalt_sets::register::part_groups;
use basalt_sets::register::range::Range;
use basalt_sets::register::write::Write;
use basalt_sets::sets::Feature;
use basalt_sets::staging::stage::Staged;
use bytes::Bytes;
use futures_util::future::{LocalBoxFuture, join_all};

use super::completion::{RACES_MAX, leave_to_sweep};
use super::{UploadLocation, Uploads, id_text, new_id};
use crate::bucket::quota::{Allowance, QuotaReservation, replaced_bytes};
use crate::object::routed::retry_moved;
use crate::replication_queue::upload_attributes;

/// S3's smallest part, the last one excepted.
pub const PART_BYTES_MIN: u64 = 5 << 20;
/// S3's highest part number.
pub const PART_NUMBER_MAX: u32 = 10_000;
/// Part keys that are cleaned up at the same time.
const CLEANUPS_IN_FLIGHT: usize = 32;

/// What a part belongs to.
#[derive(Clone, Copy)]
pub(super) enum PartOf<'a> {
    Upload,
    /// A single PUT, from its byte `start` on. Like any PUT, it holds the quota for versions while it runs,
    /// so other clients' unfinished parts do not refuse it.
    Put {
        start: u64,
        reserved: &'a RefCell<Vec<QuotaReservation>>,
    },
}

/// The state of a part upload that has passed its checks and may read its body.
pub(super) struct PreparedPart {
    names: UploadLocation,
    upload: Upload,
    part: Key,
    pub before: KeyRead,
    object_key: Option<ObjectKey>,
    part_quota: Option<QuotaReservation>,
}

impl Uploads {
    /// Returns the upload id (text for clients).
    pub fn create<'a>(
        &'a self,
        bucket: &'a str,
        key: &'a Bytes,
        new: NewUpload,
    ) -> LocalBoxFuture<'a, Result<String>> {
        Box::pin(async move { Ok(self.begin(bucket, key, new).await?.0) })
    }

    /// As [`Self::create`], and also returns the envelope if the object will be encrypted.
    pub fn begin<'a>(
        &'a self,
        bucket: &'a str,
        key: &'a Bytes,
        new: NewUpload,
    ) -> LocalBoxFuture<'a, Result<(String, Option<Envelope>)>> {
        Box::pin(retry_moved(async move || {
            let id = new_id(self.runtime().wall().0, self.runtime().random_u128());
            let (routed, names) = self.upload_place(bucket, key, id).await?;
            let attributes =
                upload_attributes(encode_metadata(&new.metadata, &new.tags), new.original);
            check_length(&attributes)?;
            let NewUpload { class, checksum, protection, .. } = new;
            let absent = routed.registers().read_key(names.place.set, &names.upload).await?;
            if checksum.is_some_and(|checksum| checksum.algorithm > Algorithm::Sha256) {
                routed.sets().require_on(names.place.set, Feature::UPLOAD_CHECKSUMS).await?;
            }
            self.buckets().check_not_blocked(bucket).await?;
            let wanted = self
                .keyring()
                .effective_encryption(names.encryption.as_ref().map(DefaultEncryption::asked));
            let envelope =
                self.keyring().new_key(names.place.set, wanted).await?.map(|key| key.envelope);
            let extension = enveloped(
                RecordExtension {
                    protection,
                    external_id: new.original.map(|(id, _)| id),
                    ..RecordExtension::default()
                },
                envelope.as_ref(),
            );
            routed.objects().admit_extension(names.place.set, &extension, names.versioning).await?;
            let upload =
                Upload { state: State::Open, class, checksum, attributes, protection, envelope };
            let record = routed.upload_record(&upload);
            let write = Write::staged(names.upload, record, Condition::Absent, &absent, None);
            routed.registers().write_key(names.place.set, write).await?;
            Ok((id_text(id), upload.envelope))
        }))
    }

    /// Describes an upload that is in progress.
    pub fn info<'a>(
        &'a self,
        bucket: &'a str,
        key: &'a Bytes,
        id: &'a str,
    ) -> LocalBoxFuture<'a, Result<UploadInfo>> {
        Box::pin(retry_moved(async move || {
            let (routed, names) = self.upload_named(bucket, key, id).await?;
            let upload = routed.visible_upload(&names).await?;
            Ok(upload.info(key))
        }))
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
        self.put_part_of(PartOf::Upload, (bucket, key, id), number, size, body).await
    }

    pub(super) async fn put_part_of(
        &self,
        whole: PartOf<'_>,
        (bucket, key, id): (&str, &Bytes, &str),
        number: u32,
        size: u64,
        body: &mut impl Source,
    ) -> Result<Written> {
        assert!((1..=PART_NUMBER_MAX).contains(&number), "checked by the caller");
        let (routed, prepared) = self.prepare_part(whole, (bucket, key, id), number, size).await?;
        let staged = routed.stage_part(&prepared, number, size, body).await?;
        let etag = Etag { md5: staged.sums.md5, parts: 0 };
        routed.commit_part(bucket, prepared, staged, size, etag).await
    }

    pub(super) async fn stage_part(
        &self,
        prepared: &PreparedPart,
        number: u32,
        size: u64,
        body: &mut impl Source,
    ) -> Result<Staged> {
        let PreparedPart { names, upload, part, before, object_key, .. } = prepared;
        let (stager, operation) = (self.stager(), OperationId(self.runtime().random_u128()));
        let part_number = u16::try_from(number).expect("part numbers are checked");
        let bytes = ObjectKey::payload_bytes(object_key.as_ref(), size);
        let content = Content::uncompressed(bytes, part_number);
        let layout = stager.layout(operation, names.place, upload.class, content, before)?;
        let layout = stager.with_room(part, upload.class, layout).await?;
        let layout = layout.map(|layout| part_groups::adopt(&names.upload, layout));
        let metadata = || decode_metadata(upload.attributes.clone()).unwrap_or_default().0;
        let encoding = stager.encoding(names.object.name(), metadata, size, object_key.as_ref());
        stager.stage_body((part, operation), layout, encoding, body).await
    }

    /// Checks that the upload accepts the part. Also returns the handle that is routed to the upload.
    pub(super) fn prepare_part<'a>(
        &'a self,
        whole: PartOf<'a>,
        (bucket, key, id): (&'a str, &'a Bytes, &'a str),
        number: u32,
        size: u64,
    ) -> LocalBoxFuture<'a, Result<(Self, PreparedPart)>> {
        Box::pin(retry_moved(async move || {
            let (routed, names) = self.upload_named(bucket, key, id).await?;
            let (_, upload) = routed.open_upload(&names).await?;
            self.keyring().check_key(upload.envelope.as_ref())?;
            self.buckets().check_not_blocked(bucket).await?;
            let object_key = match &upload.envelope {
                Some(envelope) => Some(self.keyring().unwrap_key(envelope).await?),
                None => None,
            };
            let part = names.part(number);
            let before = routed.registers().read_key(names.place.set, &part).await?;
            let part_quota = match whole {
                PartOf::Upload => {
                    // A part that would exceed the quota even as the whole object is rejected.
                    drop(routed.reserve_for_object(&names, 0..size).await?);
                    match size.saturating_sub(before.live().map_or(0, Record::size)) {
                        0 => None,
                        added => {
                            self.buckets().reserve(Allowance::Parts, names.quota, added).await?
                        }
                    }
                }
                PartOf::Put { start, reserved } => {
                    let more = routed.reserve_for_object(&names, start..start + size).await?;
                    reserved.borrow_mut().extend(more);
                    None
                }
            };
            Ok((routed, PreparedPart { names, upload, part, before, object_key, part_quota }))
        }))
    }

    /// Reserves what these `bytes` of the object add to the bucket.
    async fn reserve_for_object(
        &self,
        names: &UploadLocation,
        bytes: std::ops::Range<u64>,
    ) -> Result<Option<QuotaReservation>> {
        let mut replaced = 0;
        if names.quota.bytes_max.is_some() && names.versioning != Versioning::Enabled {
            let head = self.registers().read_key(names.place.set, &names.object).await?;
            replaced = replaced_bytes(names.versioning, head.live());
        }
        let added = bytes.end.saturating_sub(bytes.start.max(replaced));
        self.buckets().reserve_quota(names.quota, added).await
    }

    pub(super) fn commit_part<'a>(
        &'a self,
        bucket: &'a str,
        prepared: PreparedPart,
        staged: Staged,
        size: u64,
        etag: Etag,
    ) -> LocalBoxFuture<'a, Result<Written>> {
        Box::pin(async move {
            let PreparedPart { names, upload, part, before, part_quota, .. } = prepared;
            let fields = Fields {
                operation: staged.operation,
                version: VersionId(staged.operation.0),
                kind: Kind::Data,
                class: upload.class as u8,
                incarnation: names.incarnation,
                lineage: None,
                modified_ms: self.runtime().wall().0,
                size,
                etag,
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
            self.objects()
                .commit_staged((bucket, names.object.name()), names.place.set, write)
                .await?;
            part_quota.into_iter().for_each(QuotaReservation::written);
            // A part that arrives after the upload has ended is removed by its own request.
            let check =
                async |routed: &Self, names: &UploadLocation| match routed.open_upload(names).await
                {
                    Err(Error::NoSuchUpload) => {
                        routed.remove_part(names, &part, Kind::Tombstone).await.map(|()| false)
                    }
                    open => open.map(|_| true),
                };
            let is_open = self.following_moves(bucket, &names, check).await;
            if !is_open.map_err(|error| error.reported(Effect::Unknown, names.place.set))? {
                return Err(Error::NoSuchUpload);
            }
            let checksums = staged.checksums;
            let Fields { etag, version, modified_ms, .. } = fields;
            let (tags, envelope) = (Vec::new(), upload.envelope);
            Ok(Written {
                etag,
                version,
                name: None,
                checksums,
                size,
                modified_ms,
                tags,
                envelope,
                is_replaced: false,
            })
        })
    }

    /// Aborts an upload. A completion in progress is finished first, so a client that gets "no such
    /// upload" finds the object.
    pub fn abort<'a>(
        &'a self,
        bucket: &'a str,
        key: &'a Bytes,
        id: &'a str,
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(retry_moved(async move || {
            let (routed, names) = self.upload_named(bucket, key, id).await?;
            for _ in 0..RACES_MAX {
                let (before, upload) = routed.upload_value(&names).await?;
                let ended = match upload.state.clone() {
                    State::Open => routed.end_upload(&names, &before).await,
                    State::Completing(record, base) => {
                        match routed.finish_completion(&names, upload, record, base, None).await {
                            Ok(_) => return Err(Error::NoSuchUpload),
                            // Another write came in between, so the upload ended without an object.
                            Err(Error::NoSuchUpload) => return Ok(()),
                            Err(error) => Err(error),
                        }
                    }
                    State::Completed(..) => return Err(Error::NoSuchUpload),
                };
                match ended {
                    // Another request is completing the upload, or has aborted it too.
                    Err(Error::Conflict) => {}
                    Err(error) => return Err(error),
                    Ok(()) => {
                        let remove = async |routed: &Self, names: &UploadLocation| {
                            routed.remove_parts(names, &[]).await
                        };
                        leave_to_sweep(
                            &names,
                            routed.following_moves(bucket, &names, remove).await,
                        );
                        return Ok(());
                    }
                }
            }
            Err(Error::Busy)
        }))
    }

    /// Deletes the parts' keys. Payloads in `kept` outlive their keys, and the others are freed.
    pub async fn remove_parts(&self, names: &UploadLocation, kept: &[Layout]) -> Result<()> {
        let kept: BTreeSet<PayloadId> = kept.iter().map(|layout| layout.payload).collect();
        self.end_parts(names, |payload| kept.contains(&payload)).await
    }

    /// As [`Self::remove_parts`], but keeps the payloads for which `is_kept` is true.
    pub async fn end_parts(
        &self,
        names: &UploadLocation,
        is_kept: impl Fn(PayloadId) -> bool,
    ) -> Result<()> {
        let mut parts = Vec::new();
        self.registers().take_over_all(names.place.set, &names.parts).await?;
        let mut range = Range::all(names.place.set, names.parts.clone());
        while let Some((key, record)) = range.next(&self.registers()).await? {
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
        let before = self.registers().read_key(names.place.set, part).await?;
        if before.live().is_none() {
            return Ok(());
        }
        let record = Record::encode(&Fields { kind, ..self.registers().tombstone().fields() });
        let write = Write::tombstone(part.clone(), record, Condition::None, &before);
        self.registers().write_key(names.place.set, write).await
    }
}
