//! ListObjectVersions: every version and delete marker, in order of keys, the newest of a key first.

use basalt_encoding::xml::Writer;
use basalt_store::{
    ListVersions, ListedObject, ListedVersion, VersionListing, VersionName, VersionsFrom,
};
use bytes::Bytes;

use super::list_metadata::ListedMetadata;
use super::list_objects::{KEYS_MAX, NameEncoding, is_common_prefix, limit};
use super::{BucketApi, owner};
use crate::auth::Authorized;
use crate::error::S3Error;
use crate::names;
use crate::protocol::attributes;
use crate::protocol::request::{Request, check_key};
use crate::protocol::response::{self, S3Response};
use crate::protocol::version_id::parse_name;

/// The listing parameters as the client sent them.
struct ListVersionsQuery<'a> {
    request: &'a Request,
    prefix: &'a str,
    delimiter: Option<&'a str>,
    limit: u32,
    shown: NameEncoding,
    time: super::TimeFormat,
}

impl BucketApi {
    pub(crate) async fn list_object_versions(
        &self,
        request: &Request,
        authorized: Authorized,
    ) -> Result<S3Response, S3Error> {
        let page = ListVersionsQuery::of(request, self.time_format())?;
        let after = page.after()?;
        check_key(page.prefix.as_bytes())?;
        let listing = if page.limit == 0 {
            self.store.buckets().get(request.bucket()).await?;
            VersionListing::default()
        } else {
            let list = ListVersions {
                bucket: request.bucket().to_owned(),
                prefix: Bytes::copy_from_slice(page.prefix.as_bytes()),
                delimiter: page.delimiter.map(|text| Bytes::copy_from_slice(text.as_bytes())),
                after,
                limit: page.limit,
            };
            self.store.lister().for_plain_read().list_versions_promptly(list).await?
        };
        let objects = listing.entries.iter().filter_map(|entry| match entry {
            ListedVersion::Version { object, name, .. } => Some((object, Some(name.to_string()))),
            ListedVersion::CommonPrefix(_) => None,
        });
        let extras = self.extras(request, &authorized.requester(), objects).await;
        Ok(response::xml(page.document(&listing, &extras)))
    }
}

impl<'a> ListVersionsQuery<'a> {
    fn of(request: &'a Request, time: super::TimeFormat) -> Result<Self, S3Error> {
        let query = &request.target.query;
        Ok(Self {
            request,
            prefix: query.get("prefix").unwrap_or_default(),
            delimiter: query.filled("delimiter"),
            limit: limit(request, "max-keys", KEYS_MAX)?,
            shown: NameEncoding::of(request)?,
            time,
        })
    }

    /// Where the page begins.
    fn after(&self) -> Result<Option<VersionsFrom>, S3Error> {
        let query = &self.request.target.query;
        let marker = query.filled("version-id-marker");
        let version = marker.map(parse_name).transpose()?;
        let Some(marker) = query.filled("key-marker") else {
            let text = "A version-id marker cannot be specified without a key marker.";
            return match marker {
                Some(marker) => Err(S3Error::argument("version-id-marker", marker, text)),
                None => Ok(None),
            };
        };
        check_key(marker.as_bytes())?;
        let bytes = Bytes::copy_from_slice(marker.as_bytes());
        Ok(Some(match version {
            Some(version) => VersionsFrom::Version(bytes, version),
            None if is_common_prefix(marker, self.prefix, self.delimiter) => {
                VersionsFrom::Prefix(bytes)
            }
            None => VersionsFrom::Key(bytes),
        }))
    }

    /// `extras` are those of the versions, in order, where they are asked for.
    fn document(&self, listing: &VersionListing, extras: &[ListedMetadata]) -> String {
        let mut extras = extras.iter();
        let query = &self.request.target.query;
        let mut xml = Writer::s3("ListVersionsResult");
        xml.text("Name", self.request.bucket());
        xml.text("Prefix", &self.shown.text(self.prefix));
        if let Some(delimiter) = self.delimiter {
            xml.text("Delimiter", &self.shown.text(delimiter));
        }
        xml.text("KeyMarker", &self.shown.text(query.get("key-marker").unwrap_or_default()));
        xml.text("VersionIdMarker", query.get("version-id-marker").unwrap_or_default());
        xml.number("MaxKeys", self.limit.into());
        if self.shown.is_encoded() {
            xml.text("EncodingType", "url");
        }
        xml.flag("IsTruncated", listing.next.is_some());
        match &listing.next {
            None => {}
            Some(VersionsFrom::Key(key) | VersionsFrom::Prefix(key)) => {
                xml.text("NextKeyMarker", &self.shown.bytes(key));
            }
            Some(VersionsFrom::Version(key, version)) => {
                xml.text("NextKeyMarker", &self.shown.bytes(key));
                xml.text("NextVersionIdMarker", &version.to_string());
            }
        }
        for entry in &listing.entries {
            if let ListedVersion::Version { object, name, is_latest, is_marker } = entry {
                let extras = extras.next().filter(|_| !is_marker);
                self.version(object, *name, *is_latest, *is_marker, extras, &mut xml);
            }
        }
        for entry in &listing.entries {
            if let ListedVersion::CommonPrefix(prefix) = entry {
                xml.element("CommonPrefixes", |xml| {
                    xml.text("Prefix", &self.shown.bytes(prefix));
                });
            }
        }
        xml.finish()
    }

    fn version(
        &self,
        object: &ListedObject,
        name: VersionName,
        is_latest: bool,
        is_marker: bool,
        extras: Option<&ListedMetadata>,
        xml: &mut Writer,
    ) {
        xml.element(if is_marker { "DeleteMarker" } else { "Version" }, |xml| {
            xml.text("Key", &self.shown.bytes(&object.key));
            xml.text("VersionId", &name.to_string());
            xml.flag("IsLatest", is_latest);
            xml.text("LastModified", &(self.time)(object.modified_ms));
            if !is_marker {
                xml.text("ETag", &format!("\"{}\"", object.etag));
                for one in &object.checksums {
                    xml.text("ChecksumAlgorithm", one.algorithm.name());
                    xml.text("ChecksumType", names::checksum_type(one.composite));
                }
                xml.number("Size", object.size);
                xml.text(
                    "StorageClass",
                    attributes::shown_class(object.class, object.tier.as_deref()),
                );
            }
            owner(xml);
            if let Some(extras) = extras {
                extras.write(xml);
            }
        });
    }
}
