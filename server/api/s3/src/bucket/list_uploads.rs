//! Handles ListMultipartUploads and ListParts.

use basalt_encoding::date;
use basalt_encoding::xml::Writer;
use basalt_store::{
    ListUploads, ListedPart, ListedUpload, OpenUpload, PartListing, UploadChecksum, UploadListing,
    UploadsFrom,
};
use bytes::Bytes;

use super::list_objects::{NameEncoding, limit};
use super::{BucketApi, owner};
use crate::auth::Authorized;
use crate::error::S3Error;
use crate::names;
use crate::protocol::multipart::{part_marker, upload_id};
use crate::protocol::request::{OWNER_ID, OWNER_NAME, Request, check_key};
use crate::protocol::response::{self, S3Response};
use crate::protocol::{attributes, checksum};

/// A page has at most so many uploads and common prefixes, or parts.
const ENTRIES_MAX: u32 = 1000;

impl BucketApi {
    pub(crate) async fn list_uploads(
        &self,
        request: &Request,
        _authorized: Authorized,
    ) -> Result<S3Response, S3Error> {
        let page = UploadsPage::of(request)?;
        let bytes = |text: &str| Bytes::copy_from_slice(text.as_bytes());
        let listing = if page.limit == 0 {
            self.store.buckets().get(request.bucket()).await?;
            UploadListing::default()
        } else {
            let list = ListUploads {
                bucket: request.bucket().to_owned(),
                prefix: bytes(page.prefix),
                delimiter: page.delimiter.map(bytes),
                after: page.after(),
                limit: page.limit,
            };
            self.store.uploads().list(list).await?
        };
        Ok(response::xml(page.document(&listing)))
    }

    pub(crate) async fn list_parts(
        &self,
        request: &Request,
        _authorized: Authorized,
    ) -> Result<S3Response, S3Error> {
        let limit = limit(request, "max-parts", ENTRIES_MAX)?;
        let after = part_marker(request.parameter("part-number-marker"))?;
        let (bucket, key, id) = (request.bucket(), request.key(), upload_id(request));
        let listing = self.store.uploads().list_parts(bucket, key, id, after, limit).await?;
        Ok(response::xml(parts_document(request, after, limit, &listing, self.time_format())?))
    }
}

struct UploadsPage<'a> {
    request: &'a Request,
    prefix: &'a str,
    delimiter: Option<&'a str>,
    limit: u32,
    shown: NameEncoding,
}

impl<'a> UploadsPage<'a> {
    fn of(request: &'a Request) -> Result<Self, S3Error> {
        let query = &request.target.query;
        for name in ["prefix", "key-marker"] {
            check_key(query.get(name).unwrap_or_default().as_bytes())?;
        }
        Ok(Self {
            request,
            prefix: query.get("prefix").unwrap_or_default(),
            delimiter: query.filled("delimiter"),
            limit: limit(request, "max-uploads", ENTRIES_MAX)?,
            shown: NameEncoding::of(request)?,
        })
    }

    /// Without a key, the marker of an id means nothing.
    fn after(&self) -> Option<UploadsFrom> {
        let query = &self.request.target.query;
        let marker = query.filled("key-marker")?;
        let key = Bytes::copy_from_slice(marker.as_bytes());
        if let Some(id) = query.filled("upload-id-marker") {
            return Some(UploadsFrom::Upload(key, id.to_owned()));
        }
        // What the page before ended with stands for everything under it.
        let below = self.delimiter.zip(marker.strip_prefix(self.prefix));
        let is_common_prefix = below.is_some_and(|(delimiter, below)| {
            below.find(delimiter).is_some_and(|at| at + delimiter.len() == below.len())
        });
        Some(if is_common_prefix { UploadsFrom::Prefix(key) } else { UploadsFrom::Key(key) })
    }

    fn document(&self, listing: &UploadListing) -> String {
        let query = &self.request.target.query;
        let mut xml = Writer::s3("ListMultipartUploadsResult");
        xml.text("Bucket", self.request.bucket());
        xml.text("KeyMarker", &self.shown.text(query.get("key-marker").unwrap_or_default()));
        xml.text("UploadIdMarker", query.get("upload-id-marker").unwrap_or_default());
        if let Some(next) = &listing.next {
            let (key, id) = match next {
                UploadsFrom::Key(key) | UploadsFrom::Prefix(key) => (key, ""),
                UploadsFrom::Upload(key, id) => (key, id.as_str()),
            };
            xml.text("NextKeyMarker", &self.shown.bytes(key));
            xml.text("NextUploadIdMarker", id);
        }
        xml.text("Prefix", &self.shown.text(self.prefix));
        if let Some(delimiter) = self.delimiter {
            xml.text("Delimiter", &self.shown.text(delimiter));
        }
        xml.number("MaxUploads", self.limit.into());
        if self.shown.is_encoded() {
            xml.text("EncodingType", "url");
        }
        xml.flag("IsTruncated", listing.next.is_some());
        for entry in &listing.entries {
            if let ListedUpload::Upload(upload) = entry {
                xml.element("Upload", |xml| self.upload(upload, xml));
            }
        }
        for entry in &listing.entries {
            if let ListedUpload::CommonPrefix(prefix) = entry {
                xml.element("CommonPrefixes", |xml| xml.text("Prefix", &self.shown.bytes(prefix)));
            }
        }
        xml.finish()
    }

    fn upload(&self, upload: &OpenUpload, xml: &mut Writer) {
        xml.text("Key", &self.shown.bytes(&upload.key));
        xml.text("UploadId", &upload.id);
        initiator(xml);
        owner(xml);
        xml.text("StorageClass", attributes::storage_class_name(upload.class));
        xml.text("Initiated", &date::iso(upload.begun_ms));
        upload_checksum(upload.checksum, xml);
    }
}

fn initiator(xml: &mut Writer) {
    xml.element("Initiator", |xml| {
        xml.text("ID", OWNER_ID);
        xml.text("DisplayName", OWNER_NAME);
    });
}

fn upload_checksum(checksum: Option<UploadChecksum>, xml: &mut Writer) {
    if let Some(checksum) = checksum {
        xml.text("ChecksumAlgorithm", checksum.algorithm.name());
        xml.text("ChecksumType", names::checksum_type(checksum.composite));
    }
}

fn parts_document(
    request: &Request,
    after: u32,
    limit: u32,
    listing: &PartListing,
    time: super::TimeFormat,
) -> Result<String, S3Error> {
    let shown = NameEncoding::of(request)?;
    let mut xml = Writer::s3("ListPartsResult");
    xml.text("Bucket", request.bucket());
    xml.text("Key", &shown.bytes(request.key()));
    xml.text("UploadId", upload_id(request));
    initiator(&mut xml);
    owner(&mut xml);
    xml.text("StorageClass", attributes::storage_class_name(listing.upload.class));
    xml.number("PartNumberMarker", after.into());
    let last = listing.parts.last().map_or(after, |part| part.number);
    xml.number("NextPartNumberMarker", last.into());
    xml.number("MaxParts", limit.into());
    if shown.is_encoded() {
        xml.text("EncodingType", "url");
    }
    xml.flag("IsTruncated", listing.is_truncated);
    upload_checksum(listing.upload.checksum, &mut xml);
    for part in &listing.parts {
        xml.element("Part", |xml| listed_part(part, time, xml));
    }
    Ok(xml.finish())
}

fn listed_part(part: &ListedPart, time: super::TimeFormat, xml: &mut Writer) {
    xml.number("PartNumber", part.number.into());
    xml.text("LastModified", &time(part.modified_ms));
    xml.text("ETag", &format!("\"{}\"", part.etag));
    xml.number("Size", part.size);
    for one in &part.checksums {
        xml.text(checksum::element_name(one.algorithm), &checksum::text(one, 0));
    }
}
