//! Continues the multipart uploads that clients began on MinIO. MinIO's files do not name an upload's
//! key, so an upload gets its register when a request first names it. MinIO's parts stay in the files
//! until a completion needs them.

use basalt_engine::record::Etag;
use basalt_engine::units::Incarnation;
use basalt_minio::{Decoder, Sse, StoredReader, Version};
use basalt_sets::api::{
    BodyDigests, Checksum, ListUploads, ListedPart, ListedUpload, PartName, Source, UploadChecksum,
    UploadListing, UploadsFrom,
};
use basalt_sets::encryption::{RequestedEncryption, key_name_in};
use basalt_sets::error::{Error, Result, SourceError};
use basalt_sets::format::upload::{State, Upload};
use basalt_sets::register::write::Write;
use basalt_sets::rules::NS_PER_MS;
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};

use super::multipart::PartOf;
use super::{UploadLocation, Uploads, id_text, new_id, parse_id};
use crate::minio::{derived_id, records};

const PARTS_IN_FLIGHT: usize = 8;

fn own_id(started_ms: u64, (bucket, key, id): (&str, &[u8], &str)) -> u128 {
    new_id(started_ms, derived_id(&[bucket.as_bytes(), key, id.as_bytes()]))
}

fn mark_of(own_id: u128) -> String {
    format!("minio/upload/{own_id:032x}")
}

impl Uploads {
    /// Lists MinIO's uploads too: those that a request has named, and, as MinIO does, those whose key
    /// is the prefix. They appear under MinIO's id, because only that id leads to their parts.
    pub(super) fn list_with_minio(
        &self,
        incarnation: Incarnation,
        mut list: ListUploads,
    ) -> LocalBoxFuture<'_, Result<UploadListing>> {
        Box::pin(async move {
            let started_ms = self.minio().takeover("list uploads").await?.started_ms;
            if !list.prefix.is_empty() {
                self.import_uploads_to(&list.bucket, &list.prefix, started_ms).await?;
            }
            if let Some(UploadsFrom::Upload(key, id)) = &mut list.after
                && parse_id(id).is_err()
                && self
                    .minio()
                    .deployment()?
                    .upload_ids(&list.bucket, key)
                    .await
                    .concat()
                    .contains(id)
            {
                *id = id_text(own_id(started_ms, (&list.bucket, key, id)));
            }
            let scan = async || self.list_on(None, incarnation, list.clone(), None).await;
            let mut listing = self.registers().with_stable_assignment(scan).await?;
            for entry in &mut listing.entries {
                if let ListedUpload::Upload(upload) = entry
                    && upload.begun_ms == started_ms
                {
                    let ids =
                        self.minio().deployment()?.upload_ids(&list.bucket, &upload.key).await;
                    let is_same = |id: &String| {
                        id_text(own_id(started_ms, (&list.bucket, &upload.key, id))) == upload.id
                    };
                    if let Some(id) = ids.into_iter().flatten().find(is_same) {
                        upload.id = id;
                    }
                }
            }
            Ok(listing)
        })
    }

    async fn import_uploads_to(&self, bucket: &str, key: &Bytes, started_ms: u64) -> Result<()> {
        let minio = self.minio();
        for [id, other_id] in minio.deployment()?.upload_ids(bucket, key).await {
            let other_mark = mark_of(own_id(started_ms, (bucket, key, &other_id)));
            if minio.values().get(&other_mark).await?.is_some() {
                continue;
            }
            match self.import_minio_upload(bucket, key, &id).await {
                Ok(_) | Err(Error::NoSuchUpload) => {}
                // It cannot be continued, and must not hide the others.
                Err(error) if error.is_of_minio_data() => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Creates the register of an upload that began on MinIO, once. Returns Basalt's id for it.
    pub(super) fn import_minio_upload<'a>(
        &'a self,
        bucket: &'a str,
        key: &'a Bytes,
        id: &'a str,
    ) -> LocalBoxFuture<'a, Result<u128>> {
        Box::pin(async move {
            let (found, minio) = (self.registers().read_bucket(bucket).await?, self.minio());
            if !minio.is_attached() || found.incarnation != minio.incarnation(bucket) {
                return Err(Error::NoSuchUpload);
            }
            let started_ms = minio.takeover("continue an upload").await?.started_ms;
            let own_id = own_id(started_ms, (bucket, key, id));
            let (routed, names) = self.upload_place(bucket, key, own_id).await?;
            // The mark outlasts the register's tombstone, so an ended upload is not imported again.
            let mark = mark_of(own_id);
            let before = routed.registers().read_key(names.place.set, &names.upload).await?;
            if minio.values().get(&mark).await?.is_some() {
                return Ok(own_id);
            }
            if before.head().is_none() {
                let found = minio.deployment()?.upload(bucket, key, id).await?;
                let upload = routed.translate(&names, found.ok_or(Error::NoSuchUpload)?).await?;
                let write =
                    Write::shared(names.upload.clone(), self.upload_record(&upload), &before);
                if let Err(error) = routed.registers().write_key(names.place.set, write).await {
                    let now = routed.registers().read_key(names.place.set, &names.upload).await?;
                    now.head().ok_or(error)?;
                }
            }
            minio.update(&mark, |_| Ok(true)).await?;
            Ok(own_id)
        })
    }

    async fn translate(
        &self,
        names: &UploadLocation,
        found: basalt_minio::Upload,
    ) -> Result<Upload> {
        let wanted = match found.version.encoding.encryption.clone() {
            None => None,
            Some(Sse::S3) => Some(RequestedEncryption::Server),
            Some(Sse::Kms { key_id, context }) => {
                // The master key may have been renamed.
                let needs_kes = found.version.needs_kes(self.minio().deployment()?.keys());
                let name = needs_kes.then(|| key_name_in(&key_id).to_owned());
                Some(RequestedEncryption::Master { name, context })
            }
            // A completion does not carry the key that the parts need. Clients start again.
            Some(Sse::Customer(_)) => return Err(Error::NoSuchUpload),
        };
        Ok(Upload {
            state: State::Open,
            class: records::class_of(&found.version),
            checksum: found.checksum.map(|(kind, composite)| UploadChecksum {
                algorithm: records::algorithm_of(kind),
                composite,
            }),
            attributes: records::attributes_of(&found.version),
            protection: records::protection_of(&found.version),
            envelope: self
                .keyring()
                .new_key(names.place.set, wanted)
                .await?
                .map(|key| key.envelope),
        })
    }

    /// The parts in MinIO's files. An upload that began on Basalt has none.
    pub(super) fn minio_parts<'a>(
        &'a self,
        (bucket, key, id): (&'a str, &'a Bytes, &'a str),
    ) -> LocalBoxFuture<'a, Result<Vec<(ListedPart, Version)>>> {
        Box::pin(async move {
            if parse_id(id).is_ok() {
                return Ok(Vec::new());
            }
            let minio = self.minio();
            let deployment = minio.deployment()?;
            let describe = |(number, part): (u32, Version)| {
                let (md5, parts) = part.etag(deployment.keys())?;
                let object_key = part.object_key(deployment.keys())?;
                let listed = ListedPart {
                    number,
                    size: part.size,
                    etag: Etag { md5, parts },
                    modified_ms: part.time_ns / NS_PER_MS,
                    checksums: records::checksums_of(&part.encoding, object_key.as_ref()),
                };
                Ok((listed, part))
            };
            let found = deployment.upload(bucket, key, id).await?;
            let (numbers, parts): (Vec<u32>, Vec<Version>) =
                found.into_iter().flat_map(|upload| upload.parts).unzip();
            deployment.unlock(&parts).await?;
            numbers.into_iter().zip(parts).map(describe).collect()
        })
    }

    /// Copies the `named` parts that are only in MinIO's files.
    pub(super) fn copy_minio_parts<'a>(
        &'a self,
        upload: (&'a str, &'a Bytes, &'a str),
        named: &'a [PartName],
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let mut parts = self.minio_parts(upload).await?;
            parts.retain(|(part, _)| {
                named.binary_search_by_key(&part.number, |one| one.number).is_ok()
            });
            let copies = stream::iter(parts).map(|part| self.copy_minio_part(upload, part));
            match copies.buffer_unordered(PARTS_IN_FLIGHT).try_collect().await {
                // The upload is no longer open, and the completion reports its outcome.
                Err(Error::NoSuchUpload) => Ok(()),
                copied => copied,
            }
        })
    }

    async fn copy_minio_part(
        &self,
        (bucket, key, id): (&str, &Bytes, &str),
        (listed, part): (ListedPart, Version),
    ) -> Result<()> {
        let (routed, prepared) =
            self.prepare_part(PartOf::Upload, (bucket, key, id), listed.number, part.size).await?;
        if prepared.before.live().is_some() {
            return Ok(());
        }
        let minio = self.minio();
        let object_key = part.object_key(minio.deployment()?.keys())?;
        let (stored, decoder) = part.encoding.decoder(object_key.as_ref(), 0..part.size)?;
        let reader = minio.deployment()?.read(&part, stored);
        let mut body = PartBody { reader, decoder, checksums: listed.checksums, failure: None };
        let staged = routed.stage_part(&prepared, listed.number, part.size, &mut body).await;
        let staged = body.failure.map_or(staged, |failure| Err(failure.into()))?;
        routed.commit_part(bucket, prepared, staged, part.size, listed.etag).await.map(drop)
    }
}

struct PartBody {
    reader: StoredReader,
    decoder: Decoder,
    checksums: Vec<Checksum>,
    failure: Option<basalt_minio::Error>,
}

impl Source for PartBody {
    async fn next(&mut self) -> std::result::Result<Option<Bytes>, SourceError> {
        let next =
            basalt_sets::payload::minio::next_decoded(&mut self.reader, &mut self.decoder).await;
        next.map_err(|failure| {
            self.failure = Some(failure);
            SourceError::Incomplete
        })
    }

    fn finish(&mut self, _: &BodyDigests) -> std::result::Result<Vec<Checksum>, SourceError> {
        Ok(std::mem::take(&mut self.checksums))
    }
}
