//! Handles GetObject, HeadObject and GetObjectAttributes.

pub mod veeam;

use basalt_encoding::date;
use basalt_encoding::xml::Writer;
use basalt_notify::events::{Kind, Version};
use basalt_settings::Compat;
use basalt_store::{ObjectBody, ObjectInfo, ObjectPart, Span, StorageClass, Store, VersionName};
use bytes::Bytes;
use http::header::{
    ACCEPT_RANGES, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, HeaderName, LAST_MODIFIED,
};
use http::{HeaderValue, StatusCode};

use super::ObjectApi;
use crate::auth::Authorized;
use crate::error::{Code, S3Error};
use crate::names;
use crate::protocol::attributes::{self, PreconditionResult, ReadConditions, Selection};
use crate::protocol::request::Request;
use crate::protocol::response::{
    self, S3Response, S3ResponseBody, set_checksum_type, set_checksums,
};
use crate::protocol::version_id::{requested_version, set_version};
use crate::protocol::{checksum, encryption};

/// The query parameters by which a GET overrides response headers, each with its header.
const OVERRIDES: [(&str, &str); 6] = [
    ("response-cache-control", "cache-control"),
    ("response-content-disposition", "content-disposition"),
    ("response-content-encoding", "content-encoding"),
    ("response-content-language", "content-language"),
    ("response-content-type", "content-type"),
    ("response-expires", "expires"),
];
/// The usual number of response headers, apart from metadata.
const USUAL_HEADERS: usize = 10;
/// The largest page of parts in GetObjectAttributes.
const PARTS_MAX: u32 = 1000;
/// How many concurrent overwrites a read tolerates while it fetches its first bytes.
pub(crate) const OVERWRITE_RETRIES_MAX: u32 = 8;

/// What a GET or HEAD sends of an object.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ReadSelection {
    Whole,
    Part(Span),
    NotModified,
    PreconditionFailed,
    Unsatisfiable,
    NoSuchPart,
}

impl ReadSelection {
    /// Bytes of the answer's body.
    fn length(self, info: &ObjectInfo) -> u64 {
        match self {
            Self::Whole => info.size,
            Self::Part(span) => span.end - span.start,
            Self::NotModified | Self::PreconditionFailed => 0,
            Self::Unsatisfiable | Self::NoSuchPart => 0,
        }
    }

    fn span(self, info: &ObjectInfo) -> Option<Span> {
        match self {
            Self::Whole if info.size > 0 => Some(Span { start: 0, end: info.size }),
            Self::Part(span) => Some(span),
            _ => None,
        }
    }
}

type OpenedRead = (ObjectInfo, Vec<ObjectPart>, Result<ReadSelection, S3Error>, Option<ObjectBody>);

impl ObjectApi {
    pub(crate) async fn get_object(
        &self,
        request: &Request,
        authorized: Authorized,
    ) -> Result<S3Response, S3Error> {
        let asked = ReadParameters::of(request, self.auth.compat.get())?;
        let (bucket, key, version) = (request.bucket(), request.key(), requested_version(request)?);
        let mut exchanges = 0;
        loop {
            let (info, parts, sent, body) = match self.find(request, &asked).await {
                Ok(found) => found,
                Err(failure) => return self.generate_or_fail(&asked, &authorized, failure).await,
            };
            // Authorize first, so that other errors reveal nothing about the object.
            authorized.check_tags(bucket, key, request.parameter("versionId"), &info.tags)?;
            let sent = sent?;
            let mut answer = asked.head_of_answer(&info, &parts, sent)?;
            self.set_lock_headers(&mut answer, request, &authorized, &info).await;
            self.set_expiration_header(&mut answer, request, &info).await;
            let Some(body) = body else {
                assert_eq!(sent.length(&info), 0, "bytes were selected, and none are sent");
                if sent != ReadSelection::NotModified {
                    self.events
                        .announce_response(request, Kind::Get, &answer, || Version::read(&info));
                }
                return Ok(answer);
            };
            let error = match S3ResponseBody::streamed(body, sent.length(&info)).await {
                Ok(body) => {
                    *answer.body_mut() = body;
                    self.events
                        .announce_response(request, Kind::Get, &answer, || Version::read(&info));
                    return Ok(answer);
                }
                Err(error) => error,
            };
            exchanges += 1;
            if !matches!(error, basalt_store::Error::Unreadable { .. })
                || exchanges == OVERWRITE_RETRIES_MAX
                || !self.is_exchanged(bucket, key, version, &info).await
            {
                return Err(error.into());
            }
        }
    }

    /// Whether the object in `info` has since been replaced, deleted or given a new record. Its
    /// data may be freed soon afterwards, so the read must use the current state.
    pub(crate) async fn is_exchanged(
        &self,
        bucket: &str,
        key: &Bytes,
        version: Option<VersionName>,
        info: &ObjectInfo,
    ) -> bool {
        !self
            .store
            .objects()
            .head(bucket, key, version)
            .await
            .is_ok_and(|now| now.operation == info.operation)
    }

    /// Finds the object of a GET, with its parts if one is requested. The result has the bytes to
    /// send, or the reason why none are sent.
    async fn find(
        &self,
        request: &Request,
        asked: &ReadParameters<'_>,
    ) -> Result<OpenedRead, S3Error> {
        let (bucket, key, version) = (request.bucket(), request.key(), requested_version(request)?);
        let store =
            asked.on(self.store_to_read(&request.headers)?).for_client(request.is_anonymous);
        let mut sent = None;
        let mut select = |info: &ObjectInfo, parts: &[ObjectPart]| {
            let has_key = store.keyring().check_key(info.envelope.as_ref()).map_err(S3Error::from);
            let selected = has_key.and_then(|()| asked.select(info, parts));
            let span = selected.as_ref().ok().and_then(|sent| sent.span(info));
            sent = Some(selected);
            span
        };
        let (info, parts, body) = match asked.part {
            Some(_) => store.objects().get_with_parts(bucket, key, version, select).await?,
            None => {
                let select = |info: &ObjectInfo| select(info, &[]);
                let (info, body) = store.objects().download(bucket, key, version, select).await?;
                (info, Vec::new(), body)
            }
        };
        let sent = sent.expect("a body was chosen or refused");
        Ok((info, parts, sent, body))
    }

    pub(crate) async fn head_object(
        &self,
        request: &Request,
        authorized: Authorized,
    ) -> Result<S3Response, S3Error> {
        let asked = ReadParameters::of(request, self.auth.compat.get())?;
        let (bucket, key, version) = (request.bucket(), request.key(), requested_version(request)?);
        self.receive_version_probe(request).await?;
        let store = asked.on(self.store_to_read(&request.headers)?);
        let found = match asked.part {
            Some(_) => store.objects().head_with_parts(bucket, key, version).await,
            None => store.objects().head(bucket, key, version).await.map(|info| (info, Vec::new())),
        };
        let (info, parts) = match found {
            Ok(found) => found,
            Err(error) => return self.generate_or_fail(&asked, &authorized, error.into()).await,
        };
        authorized.check_tags(bucket, key, request.parameter("versionId"), &info.tags)?;
        store.keyring().check_key(info.envelope.as_ref())?;
        let sent = asked.select(&info, &parts)?;
        let mut answer = asked.head_of_answer(&info, &parts, sent)?;
        self.set_lock_headers(&mut answer, request, &authorized, &info).await;
        self.set_expiration_header(&mut answer, request, &info).await;
        if sent != ReadSelection::NotModified {
            self.events.announce_response(request, Kind::Head, &answer, || Version::read(&info));
        }
        Ok(answer)
    }

    pub(crate) async fn object_attributes(
        &self,
        request: &Request,
        authorized: Authorized,
    ) -> Result<S3Response, S3Error> {
        let (bucket, key, version) = (request.bucket(), request.key(), requested_version(request)?);
        let wanted = RequestedAttributes::of(request, self.auth.compat.get());
        if wanted.is_err() {
            // NoSuchBucket takes precedence over this error.
            self.store.buckets().get(bucket).await?;
        }
        let (wanted, store) = (wanted?, self.store_to_read(&request.headers)?);
        let (info, parts) = match wanted.has("ObjectParts") {
            true => store.objects().head_with_parts(bucket, key, version).await?,
            false => (store.objects().head(bucket, key, version).await?, Vec::new()),
        };
        authorized.check_tags(bucket, key, request.parameter("versionId"), &info.tags)?;
        store.keyring().check_key(info.envelope.as_ref())?;
        let mut answer = response::xml(wanted.document(&info, &parts));
        self.events.announce_response(request, Kind::Attributes, &answer, || Version::read(&info));
        response::set(&mut answer, LAST_MODIFIED, &date::http(info.modified_ms));
        set_version(&mut answer, info.version);
        Ok(answer)
    }
}

/// What a GetObjectAttributes asks for.
struct RequestedAttributes {
    names: Vec<String>,
    parts_after: u32,
    parts_max: u32,
    compat: Compat,
}

impl RequestedAttributes {
    fn of(request: &Request, compat: Compat) -> Result<Self, S3Error> {
        let known = ["ETag", "Checksum", "ObjectParts", "StorageClass", "ObjectSize"];
        let mut names = Vec::new();
        for value in request.headers.get_all("x-amz-object-attributes") {
            let listed = value.to_str().unwrap_or("?").split(',').map(str::trim);
            names.extend(listed.filter(|name| !name.is_empty()).map(str::to_owned));
        }
        if names.is_empty() {
            let text = "The x-amz-object-attributes header specifying the attributes to be retrieved is \
                        either missing or empty";
            return Err(S3Error::new(Code::InvalidRequest, text));
        }
        if names.iter().any(|name| !known.contains(&name.as_str())) {
            let text = "Invalid attribute name specified.";
            return Err(S3Error::argument("x-amz-object-attributes", names.join(","), text));
        }
        let parts_after =
            crate::protocol::multipart::part_marker(request.header("x-amz-part-number-marker"))?;
        let parts_max = match request.header("x-amz-max-parts") {
            None => PARTS_MAX,
            Some(text) => {
                let number = crate::protocol::target::parse_decimal(text.trim());
                let number = number.and_then(|number| u32::try_from(number).ok());
                let invalid = || {
                    let why = "x-amz-max-parts must be a number.";
                    S3Error::argument("x-amz-max-parts", text, why)
                };
                number.ok_or_else(invalid)?.min(PARTS_MAX)
            }
        };
        Ok(Self { names, parts_after, parts_max, compat })
    }

    fn has(&self, name: &str) -> bool {
        self.names.iter().any(|one| one == name)
    }

    fn document(&self, info: &ObjectInfo, parts: &[ObjectPart]) -> String {
        let mut xml = Writer::s3("GetObjectAttributesResponse");
        if self.has("ETag") {
            xml.text("ETag", &info.etag.to_string());
        }
        if let Some(first) = info.checksums.first().filter(|_| self.has("Checksum")) {
            // A composite checksum omits its part count if PartsCount reports it.
            let omits_count = self.has("ObjectParts") || self.compat.minio_responses;
            let parts = if omits_count { 0 } else { info.etag.parts };
            xml.element("Checksum", |xml| {
                for one in &info.checksums {
                    let text = checksum::text(one, parts);
                    xml.text(checksum::element_name(one.algorithm), &text);
                }
                xml.text("ChecksumType", names::checksum_type(first.composite));
            });
        }
        if self.has("ObjectParts") && info.etag.parts > 0 {
            xml.element("ObjectParts", |xml| self.parts(info, parts, xml));
        } else if self.has("ObjectParts") && self.compat.minio_responses {
            let whole = ObjectPart {
                number: 1,
                span: Span { start: 0, end: info.size },
                checksums: info.only_part_checksums.clone(),
            };
            xml.element("ObjectParts", |xml| self.parts(info, &[whole], xml));
        }
        if self.has("StorageClass") {
            xml.text("StorageClass", attributes::shown_class(info.class, info.tier.as_deref()));
        }
        if self.has("ObjectSize") {
            xml.number("ObjectSize", info.size);
        }
        xml.finish()
    }

    fn parts(&self, info: &ObjectInfo, parts: &[ObjectPart], xml: &mut Writer) {
        let mut later = parts.iter().filter(|part| part.number > self.parts_after);
        let page: Vec<&ObjectPart> = later.by_ref().take(self.parts_max as usize).collect();
        xml.number("PartsCount", info.etag.parts.max(1).into());
        xml.number("PartNumberMarker", self.parts_after.into());
        let last = page.last().map_or(self.parts_after, |part| part.number);
        xml.number("NextPartNumberMarker", last.into());
        xml.number("MaxParts", self.parts_max.into());
        xml.flag("IsTruncated", later.next().is_some());
        for part in page {
            xml.element("Part", |xml| {
                xml.number("PartNumber", part.number.into());
                xml.number("Size", part.span.end - part.span.start);
                for one in &part.checksums {
                    xml.text(checksum::element_name(one.algorithm), &checksum::text(one, 0));
                }
            });
        }
    }
}

/// What a GET or HEAD asks for.
struct ReadParameters<'a> {
    request: &'a Request,
    conditions: ReadConditions<'a>,
    part: Option<u32>,
    compat: Compat,
}

impl<'a> ReadParameters<'a> {
    fn of(request: &'a Request, compat: Compat) -> Result<Self, S3Error> {
        let part = match request.parameter("partNumber") {
            None => None,
            Some(_) if request.headers.contains_key("range") => {
                let text = "Cannot specify both Range header and partNumber query parameter";
                return Err(S3Error::new(Code::InvalidRequest, text));
            }
            Some(text) => Some(crate::protocol::multipart::part_number(text)?),
        };
        Ok(Self { request, conditions: ReadConditions::of(&request.headers)?, part, compat })
    }

    /// A condition is never evaluated against a write that may not take effect.
    fn on(&self, store: Store) -> Store {
        if self.conditions.is_empty() { store.for_plain_read() } else { store }
    }

    /// The part that the request names. If the part numbers have gaps, MinIO counts by position,
    /// and takes a number beyond the count for the last part.
    fn part_of<'p>(&self, parts: &'p [ObjectPart]) -> Option<&'p ObjectPart> {
        let number = self.part?;
        let numbered = || parts.iter().find(|part| part.number == number);
        match self.compat.minio_responses {
            true => parts.get(number as usize - 1).or_else(|| numbered().and(parts.last())),
            false => numbered(),
        }
    }

    /// `parts` are the object's, where one of them is asked for.
    fn select(&self, info: &ObjectInfo, parts: &[ObjectPart]) -> Result<ReadSelection, S3Error> {
        match self.conditions.check(info) {
            PreconditionResult::NotModified => return Ok(ReadSelection::NotModified),
            PreconditionResult::Failed => return Ok(ReadSelection::PreconditionFailed),
            PreconditionResult::Holds => {}
        }
        let Some(number) = self.part else {
            return Ok(match attributes::select(&self.request.headers, info)? {
                Selection::Whole => ReadSelection::Whole,
                Selection::Part(span) => ReadSelection::Part(span),
                Selection::Unsatisfiable => ReadSelection::Unsatisfiable,
            });
        };
        let whole = Span { start: 0, end: info.size };
        let span = match info.etag.parts {
            // An object that is not from a multipart upload is its own first part.
            0 => (number == 1).then_some(whole),
            _ => self.part_of(parts).map(|part| part.span),
        };
        Ok(match span {
            None => ReadSelection::NoSuchPart,
            Some(span) if span.start < span.end => ReadSelection::Part(span),
            Some(span) if span == whole => ReadSelection::Whole,
            Some(_) => ReadSelection::Unsatisfiable,
        })
    }

    /// Status and headers of the answer; Content-Length is that of the bytes to send.
    fn head_of_answer(
        &self,
        info: &ObjectInfo,
        parts: &[ObjectPart],
        sent: ReadSelection,
    ) -> Result<S3Response, S3Error> {
        let status = match sent {
            ReadSelection::Whole if self.part.is_some() && self.compat.minio_responses => {
                StatusCode::PARTIAL_CONTENT
            }
            ReadSelection::Whole => StatusCode::OK,
            ReadSelection::Part(_) => StatusCode::PARTIAL_CONTENT,
            ReadSelection::NotModified => {
                let mut answer = response::empty(StatusCode::NOT_MODIFIED);
                self.set_validators(&mut answer, info);
                return Ok(answer);
            }
            ReadSelection::PreconditionFailed => return Err(S3Error::of(Code::PreconditionFailed)),
            ReadSelection::Unsatisfiable => {
                return Err(unsatisfiable(self.request.header("range"), info.size));
            }
            ReadSelection::NoSuchPart => {
                return Err(S3Error::of(Code::InvalidPartNumber)
                    .with("PartNumberRequested", self.part.unwrap_or_default().to_string())
                    .with("ActualPartCount", info.etag.parts.max(1).to_string()));
            }
        };
        let mut answer = response::empty(status);
        answer.headers_mut().reserve(USUAL_HEADERS + info.metadata.len());
        for (name, value) in &info.metadata {
            let value = match self.compat.minio_metadata
                && HeaderValue::from_bytes(value.as_bytes()).is_ok()
            {
                true => value.into(),
                false => attributes::response_header_value(name, value),
            };
            if let Ok(name) = HeaderName::from_bytes(name.as_bytes()) {
                response::set(&mut answer, name, &value);
            }
        }
        if !answer.headers().contains_key(CONTENT_TYPE) {
            answer
                .headers_mut()
                .insert(CONTENT_TYPE, const { HeaderValue::from_static("binary/octet-stream") });
        }
        self.override_headers(&mut answer)?;
        self.set_validators(&mut answer, info);
        answer.headers_mut().insert(ACCEPT_RANGES, HeaderValue::from_static("bytes"));
        answer.headers_mut().insert(CONTENT_LENGTH, sent.length(info).into());
        if let ReadSelection::Part(Span { start, end }) = sent {
            let range = format!("bytes {start}-{}/{}", end - 1, info.size);
            response::set(&mut answer, CONTENT_RANGE, &range);
        }
        if info.class != StorageClass::Standard || info.tier.is_some() {
            let name = HeaderName::from_static("x-amz-storage-class");
            response::set(
                &mut answer,
                name,
                attributes::shown_class(info.class, info.tier.as_deref()),
            );
        }
        if let Some(status) = info.restore {
            super::restore::set_restore_header(&mut answer, status);
        }
        if !info.tags.is_empty() {
            let name = HeaderName::from_static("x-amz-tagging-count");
            response::set(&mut answer, name, &info.tags.len().to_string());
        }
        if self.part.is_some() && info.etag.parts > 0 {
            let name = HeaderName::from_static("x-amz-mp-parts-count");
            response::set(&mut answer, name, &info.etag.parts.to_string());
        }
        self.set_checksums(&mut answer, info, parts, sent);
        encryption::set_encryption_headers(
            &mut answer,
            info.envelope.as_ref(),
            &self.request.headers,
        );
        Ok(answer)
    }

    /// Adds the checksums of the whole object or of the requested part. None is stored for a range.
    fn set_checksums(
        &self,
        answer: &mut S3Response,
        info: &ObjectInfo,
        parts: &[ObjectPart],
        sent: ReadSelection,
    ) {
        let mode = self.request.header("x-amz-checksum-mode");
        if !mode.is_some_and(|mode| mode.eq_ignore_ascii_case("enabled")) {
            return;
        }
        let is_whole = sent == ReadSelection::Whole || sent.length(info) == info.size;
        if let Some(part) = self.part_of(parts).filter(|_| info.etag.parts > 0) {
            set_checksums(answer, &part.checksums, 0);
            set_checksum_type(answer, &info.checksums);
        } else if is_whole && (self.part.is_none() || info.checksum_parts == info.etag.parts) {
            set_checksums(answer, &info.checksums, info.checksum_parts);
            set_checksum_type(answer, &info.checksums);
        } else if is_whole && !info.only_part_checksums.is_empty() {
            set_checksums(answer, &info.only_part_checksums, 0);
            set_checksum_type(answer, &info.checksums);
        }
    }

    fn override_headers(&self, answer: &mut S3Response) -> Result<(), S3Error> {
        for (parameter, name) in OVERRIDES {
            let Some(value) = self.request.target.query.filled(parameter) else { continue };
            let value = HeaderValue::from_bytes(value.as_bytes()).map_err(|_| {
                let text = format!("The value of {parameter} is not a valid header value.");
                S3Error::argument(parameter, value, text)
            })?;
            answer.headers_mut().insert(HeaderName::from_static(name), value);
        }
        Ok(())
    }

    fn set_validators(&self, answer: &mut S3Response, info: &ObjectInfo) {
        response::set_etag(answer, info.etag);
        response::set(answer, LAST_MODIFIED, &date::http(info.modified_ms));
        if !(self.compat.minio_responses && info.version == Some(VersionName::Null)) {
            set_version(answer, info.version);
        }
    }
}

/// Clients learn the size of an empty object from this.
pub(crate) fn unsatisfiable(asked: Option<&str>, size: u64) -> S3Error {
    let mut failure = S3Error::of(Code::InvalidRange);
    if let Some(asked) = asked {
        failure = failure.with("RangeRequested", asked);
    }
    failure = failure.with("ActualObjectSize", size.to_string());
    let range = HeaderValue::from_bytes(format!("bytes */{size}").as_bytes()).expect("plain text");
    failure.headers.push((CONTENT_RANGE, range));
    failure
}
