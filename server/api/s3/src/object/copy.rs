//! Handles CopyObject and UploadPartCopy. They read, verify and rewrite the source's data, unless a
//! copy onto the same unversioned key changes only metadata.
//!
//! The copy reads a single version of the source, so concurrent writes to its key are not visible.

mod source;

use std::rc::Rc;

use basalt_encoding::date;
use basalt_encoding::xml::Writer;
use basalt_engine::record::RecordExtension;
use basalt_engine::seam::Clock;
use basalt_notify::events::{Kind, Version};
use basalt_store::object::update;
use basalt_store::{
    Algorithm, Condition, InPlaceCopy, Metadata, ObjectInfo, Put, Span, StorageClass, Store, Tags,
    UploadChecksum, Written,
};
use http::{HeaderMap, HeaderName};

use self::source::CopyStream;
use super::ObjectApi;
use crate::auth::{Authorized, of_copied_tags};
use crate::error::{Code, S3Error};
use crate::protocol::body::{check_size, object_size};
use crate::protocol::multipart::{part_number, upload_id};
use crate::protocol::request::Request;
use crate::protocol::response::{self, S3Response};
use crate::protocol::target::parse_decimal;
use crate::protocol::version_id::set_written_version;
use crate::protocol::{attributes, checksum, encryption, tagging};

/// With `true`, CopyObject fails unless the source is plain. That spares Basalt's client a HEAD. With
/// any value, the result shows that the server knows the header.
const IF_PLAIN: &str = "x-basalt-copy-source-if-plain";

/// What a CopyObject request asks for.
struct CopyRequest<'a> {
    request: &'a Request,
    authorized: Authorized,
    replaces_metadata: bool,
    /// `None` if the source's are copied.
    tags: Option<Tags>,
    class: StorageClass,
    condition: Condition,
    algorithm: Option<Algorithm>,
    /// Encrypts as the request asks.
    store: Store,
}

impl CopyRequest<'_> {
    /// A copy of a named version is not one onto itself: it makes that version current.
    fn is_onto_itself(&self) -> bool {
        let (request, origin) = (self.request, self.request.origin());
        origin.bucket == request.bucket()
            && origin.key == *request.key()
            && origin.version.is_none()
    }

    fn replaces_attributes(&self) -> bool {
        self.replaces_metadata || self.tags.is_some()
    }

    /// Whether `source` already has the checksum that the request asks for, if any.
    fn keeps_checksum(&self, source: &ObjectInfo) -> bool {
        self.algorithm.is_none_or(|algorithm| {
            source.checksums.iter().any(|sum| sum.algorithm == algorithm && !sum.composite)
        })
    }
}

/// Whether it has no attribute that a client has to carry over to a copy.
fn is_plain(source: &ObjectInfo) -> bool {
    source.envelope.is_none()
        && source.protection == Default::default()
        && source.tags.is_empty()
        && !source.metadata.iter().any(|(name, _)| name == attributes::REDIRECT)
}

/// A copy that is committed.
struct Copied {
    source: ObjectInfo,
    metadata: Metadata,
    written: Written,
}

impl ObjectApi {
    pub(crate) async fn copy_object(
        &self,
        request: &Request,
        authorized: Authorized,
    ) -> Result<S3Response, S3Error> {
        let headers = &request.headers;
        let replaces_metadata = replaces_metadata(headers)?;
        let tags = tagging::are_replaced(headers)?.then_some(tagging::of_headers(headers)?);
        let class = attributes::storage_class(headers)?;
        let condition = attributes::write_condition(headers)?;
        let algorithm = checksum::algorithm_of_copy(headers)?;
        let extension = self.requested_extension(request.bucket(), headers).await?;
        let store = self.store_to_write(headers)?;
        let copy = CopyRequest {
            request,
            authorized,
            replaces_metadata,
            tags,
            class,
            condition,
            algorithm,
            store,
        };
        // A copy onto itself that replaces nothing is meant to encrypt or recall the data.
        let in_place =
            match copy.is_onto_itself() && copy.replaces_attributes() && extension.is_empty() {
                true => Box::pin(self.copy_in_place(&copy)).await?,
                false => None,
            };
        let Copied { source, metadata, written } = match in_place {
            Some(copied) => copied,
            None => self.copy_with_data(&copy, extension).await?,
        };
        let mut answer =
            self.copied("CopyObjectResult", &written, &source, request.header(IF_PLAIN));
        let replacement = self.events.replacement_of(request, Kind::Copy, &written).await;
        let version = || replacement.unwrap_or_else(|| Version::written(&written, class, metadata));
        self.events.announce_response(request, Kind::Copy, &answer, version);
        set_written_version(&mut answer, written.name);
        encryption::set_encryption_headers(&mut answer, written.envelope.as_ref(), headers);
        self.set_write_expiration_header(&mut answer, request, &written).await;
        Ok(answer)
    }

    /// Returns `None` if the data has to be rewritten. After a concurrent write, the conditions and
    /// permissions are checked again for the new source.
    async fn copy_in_place(&self, copy: &CopyRequest<'_>) -> Result<Option<Copied>, S3Error> {
        for _ in 0..update::ATTEMPTS {
            let source = self.head_source(&copy.authorized, copy.request).await?;
            if !copy.keeps_checksum(&source) {
                break;
            }
            let put = self.destination(copy, &source).await?;
            match copy.store.objects().copy_in_place(&source, &put).await? {
                InPlaceCopy::Written(written) => {
                    return Ok(Some(Copied { source, metadata: put.metadata, written: *written }));
                }
                InPlaceCopy::SourceChanged => {}
                InPlaceCopy::NeedsRewrite => break,
            }
        }
        Ok(None)
    }

    async fn copy_with_data(
        &self,
        copy: &CopyRequest<'_>,
        extension: RecordExtension,
    ) -> Result<Copied, S3Error> {
        let request = copy.request;
        let (source, body) = self.open_source(&copy.authorized, request, None).await?;
        let put = self.destination(copy, &source).await?;
        let metadata = put.metadata.clone();
        let kept = copy.algorithm.or(source.checksums.first().map(|checksum| checksum.algorithm));
        let etag = source.md5().or_else(|| self.random_etag(&request.headers));
        let mut copied = CopyStream::new(body, kept.unwrap_or(Algorithm::DEFAULT), etag);
        let preview = Rc::default();
        let uploads = copy.store.uploads().with_preview(&preview);
        let write = Box::pin(uploads.put(put, extension, &mut copied));
        let head = async || {
            Some(with_source_version(self.early_headers(request, &preview).await?, &source))
        };
        let written = request.keep_alive.during(write, head).await;
        let written = written.map_err(|error| copied.cause(error))?;
        Ok(Copied { source, metadata, written })
    }

    /// Describes the copy of `source`, and checks that the request may make it.
    async fn destination(
        &self,
        copy: &CopyRequest<'_>,
        source: &ObjectInfo,
    ) -> Result<Put, S3Error> {
        let (request, requester) = (copy.request, copy.authorized.requester());
        let headers = &request.headers;
        if request.header(IF_PLAIN) == Some("true") && !is_plain(source) {
            let text = "The source has encryption, an object lock, tags or a redirect.";
            return Err(S3Error::new(Code::PreconditionFailed, text));
        }
        if copy.tags.is_none() && !source.tags.is_empty() && !requester.follows_minio() {
            let target = (request.bucket(), &request.key()[..]);
            self.auth.check(&requester, &of_copied_tags(request)).await?;
            self.auth.check_write(&requester, target, headers, &source.tags).await?;
        }
        let changes_metadata =
            copy.replaces_attributes() || copy.class != source.class || source.tier.is_some();
        let changes_encryption =
            encryption::has_encryption_headers(headers) || source.envelope.is_some();
        if copy.is_onto_itself()
            && !changes_metadata
            && !changes_encryption
            && !copy.store.buckets().encrypts(request.bucket()).await?
        {
            let text = "This copy request is illegal because it is trying to copy an object to itself \
                        without changing the object's metadata, storage class, website redirect \
                        location or encryption attributes.";
            return Err(S3Error::new(Code::InvalidRequest, text));
        }
        Ok(Put {
            bucket: request.bucket().to_owned(),
            key: request.key().clone(),
            size: object_size(source.size)?,
            class: copy.class,
            metadata: match copy.replaces_metadata {
                true => attributes::metadata(headers, self.auth.compat.get())?,
                false => attributes::copied(&source.metadata, headers)?,
            },
            tags: copy.tags.as_ref().unwrap_or(&source.tags).clone(),
            condition: copy.condition.clone(),
        })
    }

    pub(crate) async fn copy_part(
        &self,
        request: &Request,
        authorized: Authorized,
    ) -> Result<S3Response, S3Error> {
        let number = part_number(request.parameter("partNumber").unwrap_or_default())?;
        let range = request.header("x-amz-copy-source-range").map(parse_range).transpose()?;
        let (bucket, key, id) = (request.bucket(), request.key(), upload_id(request));
        let upload = self.store.uploads().info(bucket, key, id).await?;
        let (info, body) = self.open_source(&authorized, request, range).await?;
        let size = range.map_or(info.size, |span| span.end - span.start);
        check_size(size)?;
        let sum = upload.checksum.unwrap_or(UploadChecksum::DEFAULT);
        let md5 = info.md5().filter(|_| size == info.size);
        let etag = md5.or_else(|| self.random_etag(&request.headers));
        let mut copied = CopyStream::new(body, sum.algorithm, etag);
        let uploads = self.store_to_write(&request.headers)?.uploads();
        let write = Box::pin(uploads.put_part(bucket, key, id, number, size, &mut copied));
        let head = async || {
            let mut head = response::xml(String::new());
            encryption::set_encryption_headers(
                &mut head,
                upload.envelope.as_ref(),
                &request.headers,
            );
            Some(with_source_version(head, &info))
        };
        let written = request.keep_alive.during(write, head).await;
        let written = written.map_err(|error| copied.cause(error))?;
        let mut answer = self.copied("CopyPartResult", &written, &info, None);
        encryption::set_encryption_headers(
            &mut answer,
            written.envelope.as_ref(),
            &request.headers,
        );
        Ok(answer)
    }

    fn copied(
        &self,
        root: &'static str,
        written: &Written,
        source: &ObjectInfo,
        if_plain: Option<&str>,
    ) -> S3Response {
        let mut xml = Writer::s3(root);
        if let Some(condition) = if_plain {
            xml.text("IfPlain", if condition == "true" { "true" } else { "false" });
        }
        xml.text("LastModified", &date::iso(self.store.runtime().wall().0));
        xml.text("ETag", &format!("\"{}\"", written.etag));
        for one in &written.checksums {
            // Only a copy in place has a composite checksum.
            let text = checksum::text(one, source.checksum_parts);
            xml.text(checksum::element_name(one.algorithm), &text);
        }
        with_source_version(response::xml(xml.finish()), source)
    }
}

fn with_source_version(mut answer: S3Response, source: &ObjectInfo) -> S3Response {
    if let Some(version) = source.version {
        let name = HeaderName::from_static("x-amz-copy-source-version-id");
        response::set(&mut answer, name, &version.to_string());
    }
    answer
}

fn replaces_metadata(headers: &HeaderMap) -> Result<bool, S3Error> {
    match headers.get("x-amz-metadata-directive").map(http::HeaderValue::as_bytes) {
        None | Some(b"COPY") => Ok(false),
        Some(b"REPLACE") => Ok(true),
        Some(other) => {
            let text = "Unknown metadata directive.";
            let value = String::from_utf8_lossy(other);
            Err(S3Error::argument("x-amz-metadata-directive", value, text))
        }
    }
}

/// `bytes=first-last`, both of them there.
pub fn parse_range(text: &str) -> Result<Span, S3Error> {
    let span = text.strip_prefix("bytes=").and_then(|range| range.split_once('-'));
    let span = span.and_then(|(first, last)| {
        let end = parse_decimal(last)?.checked_add(1)?;
        Some(Span { start: parse_decimal(first)?, end })
    });
    span.filter(|span| span.start < span.end).ok_or_else(|| {
        let why = "The x-amz-copy-source-range value must be of the form bytes=first-last where first \
                   and last are the zero-based offsets of the first and last bytes to copy";
        S3Error::argument("x-amz-copy-source-range", text, why)
    })
}

#[cfg(test)]
mod tests {
    use basalt_store::VersionName;
    use bytes::Bytes;

    use super::*;
    use crate::protocol::copy_source::CopySourceObject;

    fn origin(value: &str) -> Result<CopySourceObject, Code> {
        let mut headers = HeaderMap::new();
        headers.insert("x-amz-copy-source", value.parse().expect("a value"));
        CopySourceObject::of(&headers).map_err(|failure| failure.code)
    }

    #[test]
    fn a_source_is_a_bucket_and_a_key() {
        let expected = |key: &str| {
            let key = Bytes::copy_from_slice(key.as_bytes());
            Ok(CopySourceObject { bucket: "bucket".to_owned(), key, version: None })
        };
        assert_eq!(origin("/bucket/key"), expected("key"));
        assert_eq!(origin("bucket/a/../b"), expected("a/../b"));
        assert_eq!(origin("bucket/a%20b+c%2F"), expected("a b+c/"));
        let of_version = expected("key")
            .map(|origin| CopySourceObject { version: Some(VersionName::Null), ..origin });
        assert_eq!(origin("bucket/key?versionId=null"), of_version);
        assert_eq!(origin("bucket/a%3FversionId=x"), expected("a?versionId=x"));
        assert_eq!(origin("bucket/key?versionId=x"), Err(Code::InvalidArgument));
        for value in ["", "/", "bucket", "bucket/", "/bucket/", "bucket/%zz", "bucket/%00"] {
            assert_eq!(origin(value), Err(Code::InvalidArgument), "{value}");
        }
        assert_eq!(origin("../key"), Err(Code::InvalidBucketName));
    }

    #[test]
    fn a_range_has_both_of_its_ends() {
        assert_eq!(parse_range("bytes=0-9"), Ok(Span { start: 0, end: 10 }));
        for text in ["bytes=0-", "bytes=-5", "0-9", "bytes=9-0", "bytes=+1-2", "bytes=0-1,3-4"] {
            assert!(parse_range(text).is_err(), "{text}");
        }
    }
}
