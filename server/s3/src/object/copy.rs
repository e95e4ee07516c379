//! Handles CopyObject and UploadPartCopy, which read, verify and rewrite the source's data.
//!
//! The copy reads a single version of the source, so concurrent writes to its key are not visible.

use std::rc::Rc;

use basalt_engine::seam::Clock;
use basalt_notify::events::{Kind, Version};
use basalt_store::error::SourceError;
use basalt_store::{
    Algorithm, Body, BodyDigests, Checksum, Hasher, ObjectBody, ObjectInfo, Put, Source, Span,
    Store, UploadChecksum, Written,
};
use basalt_wire::date;
use basalt_wire::xml::Writer;
use bytes::Bytes;
use http::{HeaderMap, HeaderName};

use super::ObjectApi;
use super::get::{OVERWRITE_RETRIES_MAX, unsatisfiable};
use crate::auth::{Authorized, of_copied_tags};
use crate::error::{Code, S3Error};
use crate::protocol::attributes::{self, PreconditionResult, ReadConditions};
use crate::protocol::body::{check_size, object_size};
use crate::protocol::copy_source::CopySourceObject;
use crate::protocol::multipart::{part_number, upload_id};
use crate::protocol::request::Request;
use crate::protocol::response::{self, S3Response};
use crate::protocol::target::parse_decimal;
use crate::protocol::version_id::set_written_version;
use crate::protocol::{checksum, encryption, tagging};

impl ObjectApi {
    pub(crate) async fn copy_object(
        &self,
        request: &Request,
        authorized: Authorized,
    ) -> Result<S3Response, S3Error> {
        let headers = &request.headers;
        let origin = request.origin();
        let replaces = replaces_metadata(headers)?;
        let replaces_tags = tagging::are_replaced(headers)?;
        let new_tags = tagging::of_headers(headers)?;
        let class = attributes::storage_class(headers)?;
        let condition = attributes::write_condition(headers)?;
        let algorithm = checksum::algorithm_of_copy(headers)?;
        let extension = self.requested_extension(request.bucket(), headers).await?;
        let store = self.store_to_write(headers)?;
        let is_same = origin.bucket == request.bucket() && origin.key == *request.key();
        let (info, body) = self.open(&authorized, origin, headers, None).await?;
        if !replaces_tags && !info.tags.is_empty() && !authorized.requester().follows_minio() {
            let (requester, target) =
                (authorized.requester(), (request.bucket(), &request.key()[..]));
            self.auth.check(&requester, &of_copied_tags(request)).await?;
            self.auth.check_write(&requester, target, headers, &info.tags).await?;
        }
        // A former version of itself becomes the current one.
        let is_same = is_same && origin.version.is_none();
        let changes_metadata =
            replaces || replaces_tags || class != info.class || info.tier.is_some();
        let changes_encryption =
            encryption::has_encryption_headers(headers) || info.envelope.is_some();
        if is_same
            && !changes_metadata
            && !changes_encryption
            && !store.buckets().encrypts(request.bucket()).await?
        {
            let text = "This copy request is illegal because it is trying to copy an object to itself \
                        without changing the object's metadata, storage class, website redirect \
                        location or encryption attributes.";
            return Err(S3Error::new(Code::InvalidRequest, text));
        }
        object_size(info.size)?;
        let metadata = || match replaces {
            true => attributes::metadata(headers, self.auth.compat.get()),
            false => attributes::copied(&info.metadata, headers),
        };
        let put = Put {
            bucket: request.bucket().to_owned(),
            key: request.key().clone(),
            size: info.size,
            class,
            metadata: metadata()?,
            tags: if replaces_tags { new_tags } else { info.tags.clone() },
            condition,
        };
        let kept = algorithm.or(info.checksums.first().map(|checksum| checksum.algorithm));
        let mut copied = CopyStream::new(body, kept.unwrap_or(Algorithm::DEFAULT));
        let preview = Rc::default();
        let uploads = store.uploads().with_preview(&preview);
        let write = Box::pin(uploads.put(put, extension, &mut copied));
        let head =
            async || Some(with_source_version(self.early_headers(request, &preview).await?, &info));
        let written = request.keep_alive.during(write, head).await;
        let written = written.map_err(|error| copied.cause(error))?;
        self.events.announce(request, Kind::Copy, || {
            Version::written(&written, metadata().unwrap_or_default())
        });
        let mut answer = self.copied("CopyObjectResult", &written, &info);
        set_written_version(&mut answer, written.name);
        encryption::set_encryption_headers(&mut answer, written.envelope.as_ref(), headers);
        self.set_write_expiration_header(&mut answer, request, &written).await;
        Ok(answer)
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
        let (info, body) =
            self.open(&authorized, request.origin(), &request.headers, range).await?;
        let size = range.map_or(info.size, |span| span.end - span.start);
        check_size(size)?;
        let sum = upload.checksum.unwrap_or(UploadChecksum::DEFAULT);
        let mut copied = CopyStream::new(body, sum.algorithm);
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
        let mut answer = self.copied("CopyPartResult", &written, &info);
        encryption::set_encryption_headers(
            &mut answer,
            written.envelope.as_ref(),
            &request.headers,
        );
        Ok(answer)
    }

    /// The object to copy, and the bytes of `range`, once the conditions on it hold.
    async fn open(
        &self,
        authorized: &Authorized,
        origin: &CopySourceObject,
        headers: &HeaderMap,
        range: Option<Span>,
    ) -> Result<(ObjectInfo, Option<ObjectBody>), S3Error> {
        let conditions = ReadConditions::of_copy(headers)?;
        let CopySourceObject { bucket, key, version } = origin;
        let store = self.store_to_copy_from(headers)?;
        let mut exchanges = 0;
        loop {
            let (info, body) =
                Self::find_source(&store, authorized, origin, &conditions, range).await?;
            let Some(mut body) = body else { return Ok((info, None)) };
            // It is read when there is room to write it. Whether it can be is seen then.
            exchanges += 1;
            if body.hold().await
                || exchanges == OVERWRITE_RETRIES_MAX
                || !self.is_exchanged(bucket, key, *version, &info).await
            {
                return Ok((info, Some(body.without_admission())));
            }
        }
    }

    async fn find_source(
        store: &Store,
        authorized: &Authorized,
        origin: &CopySourceObject,
        conditions: &ReadConditions<'_>,
        range: Option<Span>,
    ) -> Result<(ObjectInfo, Option<ObjectBody>), S3Error> {
        let mut refusal = None;
        let select = |info: &ObjectInfo| {
            if let Err(error) = store.keyring().check_key(info.envelope.as_ref()) {
                refusal = Some(error.into());
                return None;
            }
            if conditions.check(info) != PreconditionResult::Holds {
                let text = "A condition on the source of the copy does not hold.";
                refusal = Some(S3Error::new(Code::PreconditionFailed, text));
                return None;
            }
            if range.is_some_and(|span| span.end > info.size) {
                let asked = range.map(|span| format!("bytes={}-{}", span.start, span.end - 1));
                refusal = Some(unsatisfiable(asked.as_deref(), info.size));
                return None;
            }
            range.or((info.size > 0).then_some(Span { start: 0, end: info.size }))
        };
        let source = store.objects().get(&origin.bucket, &origin.key, origin.version, select).await;
        let (info, body) = source.map_err(|error| match error {
            basalt_store::Error::IsMarker { .. } => {
                let text = "The source of a copy must not be a delete marker.";
                S3Error::new(Code::InvalidRequest, text)
            }
            error => origin.named_in(error.into()),
        })?;
        let version = origin.version();
        authorized.check_tags(&origin.bucket, &origin.key, version.as_deref(), &info.tags)?;
        refusal.map_or(Ok((info, body)), Err)
    }

    fn copied(&self, root: &'static str, written: &Written, source: &ObjectInfo) -> S3Response {
        let mut xml = Writer::s3(root);
        xml.text("LastModified", &date::iso(self.store.runtime().wall().0));
        xml.text("ETag", &format!("\"{}\"", written.etag));
        for one in &written.checksums {
            let text = checksum::text(one, written.etag.parts);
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

/// Streams the source object's data into the destination.
struct CopyStream<B> {
    body: Option<B>,
    kept: Algorithm,
    /// `None` where it is among the sums that every body gets.
    hasher: Option<Hasher>,
    /// Why the source could not be read to its end.
    failed: Option<basalt_store::Error>,
}

impl<B: Body> CopyStream<B> {
    fn new(body: Option<B>, kept: Algorithm) -> Self {
        let hasher = (!BodyDigests::have(kept)).then(|| Hasher::new(kept));
        Self { body, kept, hasher, failed: None }
    }

    /// What `error` of the write really comes from.
    fn cause(&mut self, error: basalt_store::Error) -> basalt_store::Error {
        self.failed.take().unwrap_or(error)
    }
}

impl<B: Body> Source for CopyStream<B> {
    async fn next(&mut self) -> Result<Option<Bytes>, SourceError> {
        let Some(body) = &mut self.body else { return Ok(None) };
        match body.next().await {
            Ok(None) => {
                self.body = None;
                Ok(None)
            }
            Ok(Some(bytes)) => {
                if let Some(hasher) = &mut self.hasher {
                    hasher.update(&bytes);
                }
                Ok(Some(bytes))
            }
            Err(error) => {
                self.failed = Some(error);
                Err(SourceError::Incomplete)
            }
        }
    }

    fn finish(&mut self, sums: &BodyDigests) -> Result<Vec<Checksum>, SourceError> {
        if self.body.is_some() || self.failed.is_some() {
            return Err(SourceError::Incomplete);
        }
        let value = match self.hasher.take() {
            Some(hasher) => hasher.finish(),
            None => sums.value(self.kept).expect("it needs no hasher"),
        };
        Ok(vec![Checksum { algorithm: self.kept, value, composite: false }])
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use basalt_engine::units::SetIndex;

    use basalt_store::VersionName;

    use super::*;
    use crate::testing::run;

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

    struct Pieces(VecDeque<basalt_store::Result<Bytes>>);

    impl Body for Pieces {
        async fn next(&mut self) -> basalt_store::Result<Option<Bytes>> {
            self.0.pop_front().transpose()
        }
    }

    #[test]
    fn a_source_that_fails_is_the_cause() {
        let lost = basalt_store::Error::Unreadable { set: SetIndex(1), short_by: 1 };
        let pieces = VecDeque::from([Ok(Bytes::from_static(b"a")), Err(lost.clone())]);
        let mut copied = CopyStream::new(Some(Pieces(pieces)), Algorithm::Crc32);
        assert!(run(copied.next()).is_ok());
        assert_eq!(copied.finish(&BodyDigests::of(b"")), Err(SourceError::Incomplete));
        assert_eq!(run(copied.next()), Err(SourceError::Incomplete));
        assert_eq!(copied.finish(&BodyDigests::of(b"")), Err(SourceError::Incomplete));
        assert_eq!(copied.cause(SourceError::Incomplete.into()), lost);
    }

    #[test]
    fn a_copy_keeps_a_checksum() {
        let pieces = VecDeque::from([Ok(Bytes::from_static(b"123456789"))]);
        let mut copied = CopyStream::new(Some(Pieces(pieces)), Algorithm::Crc32);
        while run(copied.next()).expect("readable").is_some() {}
        let kept = copied.finish(&BodyDigests::of(b"")).expect("complete");
        assert_eq!(kept[0].value, 0xcbf4_3926_u32.to_be_bytes());
    }
}
