//! Multipart uploads: begin, parts, complete, abort.

use std::rc::Rc;

use basalt_encoding::xml::Writer;
use basalt_store::PART_NUMBER_MAX;
use basalt_store::{Algorithm, Checksum, CompletionClaims, NewUpload, PartName, Written};
use bytes::Bytes;
use http::header::HeaderName;
use http::{HeaderMap, StatusCode};
use http_body::Body;

use super::ObjectApi;
use super::replica::{self, minio};
use crate::auth::Authorized;
use crate::error::{Code, S3Error};
use crate::limits::timeouts::ConnectionWatchdog;
use crate::names;
use crate::protocol::attributes::{self, unquoted};
use crate::protocol::body::{BodyExpectations, ChecksumScope, RequestBody, checked_size};
use crate::protocol::multipart::{part_number, upload_id};
use crate::protocol::request::Request;
use crate::protocol::response::{self, S3Response, write_response};
use crate::protocol::target::parse_decimal;
use crate::protocol::version_id::set_written_version;
use crate::protocol::{checksum, encryption, tagging};
use crate::xml::{self, Element, malformed};

/// Enough for that many parts with SHA-512 checksums, sizes and dates.
pub const COMPLETION_BYTES_MAX: usize = 4 << 20;

impl ObjectApi {
    pub(crate) async fn create_upload(
        &self,
        request: &Request,
        _authorized: Authorized,
    ) -> Result<S3Response, S3Error> {
        let headers = &request.headers;
        let sum = match minio::is_sender(headers) {
            true => minio::upload_checksum(headers)?,
            false => checksum::of_upload(headers)?,
        };
        let (original, extension) = match replica::original_id(request)? {
            Some(id) => {
                (Some((id, self.source_stamps(request)?)), self.replica_extension(request).await?)
            }
            None => (None, self.requested_extension(request.bucket(), headers).await?),
        };
        let new = NewUpload {
            class: attributes::storage_class(headers)?,
            metadata: attributes::metadata(headers, self.auth.compat.get())?,
            tags: tagging::of_headers(headers)?,
            checksum: sum,
            protection: extension.protection,
            original,
        };
        let (bucket, key) = (request.bucket(), request.key());
        let (id, envelope) =
            self.store_to_write(headers)?.uploads().begin(bucket, key, new).await?;
        let mut xml = Writer::s3("InitiateMultipartUploadResult");
        xml.text("Bucket", bucket);
        xml.text("Key", &String::from_utf8_lossy(key));
        xml.text("UploadId", &id);
        let mut answer = response::xml(xml.finish());
        encryption::set_encryption_headers(&mut answer, envelope.as_ref(), headers);
        if let Some(sum) = sum {
            let name = HeaderName::from_static("x-amz-checksum-algorithm");
            response::set(&mut answer, name, sum.algorithm.name());
            let name = HeaderName::from_static("x-amz-checksum-type");
            response::set(&mut answer, name, names::checksum_type(sum.composite));
        }
        Ok(answer)
    }

    pub(crate) async fn put_part<B: Body<Data = Bytes> + Unpin>(
        &self,
        request: &Request,
        authorized: Authorized,
        body: &mut B,
        watch: &ConnectionWatchdog,
    ) -> Result<S3Response, S3Error> {
        let number = part_number(request.parameter("partNumber").unwrap_or_default())?;
        let (bucket, key, id) = (request.bucket(), request.key(), upload_id(request));
        let upload = self.store.uploads().info(bucket, key, id).await?;
        // The checksum of the whole is made from those of the parts, so a part gets one even where
        // the client states none, or another.
        let checksums = match &upload.checksum {
            Some(sum) => ChecksumScope::BodyOr(sum.algorithm),
            None => ChecksumScope::BodyAnd(Algorithm::DEFAULT),
        };
        let expected = BodyExpectations::new(authorized, &request.headers, checksums)?;
        if let (Some(sum), Some(stated)) = (&upload.checksum, expected.stated_algorithm()) {
            check_algorithm(sum.algorithm, stated)?;
        }
        let size = checked_size(&expected)?;
        let expected = expected.with_etag(self.random_etag(&request.headers));
        let mut body = RequestBody::new(body, watch, expected);
        let store = self.store_to_write(&request.headers)?.for_client(request.is_anonymous);
        let written = store.uploads().put_part(bucket, key, id, number, size, &mut body).await?;
        let mut answer = write_response(&written);
        encryption::set_encryption_headers(
            &mut answer,
            written.envelope.as_ref(),
            &request.headers,
        );
        Ok(answer)
    }

    pub(crate) async fn complete_upload<B: Body<Data = Bytes> + Unpin>(
        &self,
        request: &Request,
        authorized: Authorized,
        body: &mut B,
        watch: &ConnectionWatchdog,
    ) -> Result<S3Response, S3Error> {
        let condition = attributes::write_condition(&request.headers)?;
        let mut claims = CompletionClaims {
            original_etag: minio::original_etag(request),
            original_ms: self.original_ms(request)?,
            order_ns: self.source_stamps(request)?.order_ns,
            ..claims(&request.headers)?
        };
        if minio::is_sender(&request.headers) {
            // MinIO may name the wrong type. The value is verified all the same.
            claims.composite = None;
        }
        let expected = BodyExpectations::new(authorized, &request.headers, ChecksumScope::Object)?;
        let body = RequestBody::new(body, watch, expected);
        let too_long = || xml::too_long(COMPLETION_BYTES_MAX);
        let document = body.document_within(COMPLETION_BYTES_MAX, too_long).await?;
        let parts = parse_completion(&document)?;
        let (bucket, key, id) = (request.bucket(), request.key(), upload_id(request));
        // minio-java 8.5 cannot parse a completion with the checksum that S3 adds by default.
        let shows_checksum = !self.auth.compat.get().minio_responses
            || request.headers.keys().any(|name| name.as_str().starts_with("x-amz-checksum-"))
            || parts.iter().any(|part| !part.checksums.is_empty())
            || self
                .store
                .uploads()
                .info(bucket, key, id)
                .await
                .is_ok_and(|it| it.checksum.is_some());
        let preview = Rc::default();
        let uploads = self.store.uploads().with_preview(&preview);
        let write = uploads.complete(bucket, key, id, &parts, condition, &claims);
        let head = async || self.early_headers(request, &preview).await;
        let mut written = request.keep_alive.during(write, head).await?;
        written.checksums.retain(|_| shows_checksum);
        if claims.original_ms.is_some() {
            self.store.objects().make_latest_current(bucket, key).await?;
        }
        let location = self.endpoint.location(&request.headers, bucket, key);
        let mut answer = response::xml(completion(request, &location, &written));
        self.events.announce_completion(request, &written, &answer).await;
        set_written_version(&mut answer, written.name);
        encryption::set_encryption_headers(
            &mut answer,
            written.envelope.as_ref(),
            &request.headers,
        );
        self.set_write_expiration_header(&mut answer, request, &written).await;
        Ok(answer)
    }

    pub(crate) async fn abort_upload(
        &self,
        request: &Request,
        _authorized: Authorized,
    ) -> Result<S3Response, S3Error> {
        let (bucket, key) = (request.bucket(), request.key());
        self.store.uploads().abort(bucket, key, upload_id(request)).await?;
        Ok(response::empty(StatusCode::NO_CONTENT))
    }
}

fn check_algorithm(of_upload: Algorithm, stated: Algorithm) -> Result<(), S3Error> {
    if of_upload == stated {
        return Ok(());
    }
    let text = format!(
        "Checksum Type mismatch occurred, expected checksum Type: {}, actual checksum Type: {}",
        of_upload.name(),
        stated.name()
    );
    Err(S3Error::new(Code::InvalidRequest, text))
}

/// What the headers of a completion state of the whole object.
fn claims(headers: &HeaderMap) -> Result<CompletionClaims, S3Error> {
    let text = |name: &str| -> Result<Option<&str>, S3Error> {
        let value = headers.get(name).map(http::HeaderValue::to_str).transpose();
        value.map_err(|_| checksum::invalid_header(name))
    };
    let name = "x-amz-mp-object-size";
    let size = text(name)?.map(|size| match size.strip_prefix('-').and_then(parse_decimal) {
        None => parse_decimal(size).ok_or_else(|| checksum::invalid_header(name)),
        Some(_) => {
            let text = format!("Value for {name} header is less than zero: '{size}'");
            Err(S3Error::new(Code::InvalidRequest, text))
        }
    });
    let size = size.transpose()?;
    let composite = text("x-amz-checksum-type")?.map(checksum::is_composite).transpose()?;
    Ok(CompletionClaims {
        checksums: stated_for_whole(headers)?,
        size,
        composite,
        original_ms: None,
        order_ns: None,
        original_etag: None,
    })
}

/// The checksum that the headers of a completion state for the whole object. A composite one ends
/// in the number of parts.
fn stated_for_whole(headers: &HeaderMap) -> Result<Vec<Checksum>, S3Error> {
    let Some((algorithm, text)) = checksum::stated(headers)? else { return Ok(Vec::new()) };
    let (value, composite) = match text.split_once('-') {
        Some((value, parts)) if parse_decimal(parts).is_some() => (value, true),
        Some(_) => return Err(checksum::invalid(algorithm)),
        None => (text, false),
    };
    let value = checksum::parse(algorithm, value).ok_or_else(|| checksum::invalid(algorithm))?;
    Ok(vec![Checksum { algorithm, value, composite }])
}

pub fn parse_completion(document: &[u8]) -> Result<Vec<PartName>, S3Error> {
    // SDKs have given the root various names.
    let root = xml::parse_any(document)?;
    root.allow(&["Part"])?;
    if root.children.is_empty() || root.children.len() > PART_NUMBER_MAX as usize {
        return Err(malformed("it must hold 1 to 10000 parts").about_limit());
    }
    let parts = root.children.iter().map(parse_part).collect::<Result<Vec<_>, _>>()?;
    if !parts.is_sorted_by_key(|part| part.number) {
        let text = "The parts are not in ascending order.";
        return Err(S3Error::new(Code::InvalidPartOrder, text));
    }
    Ok(last_of_each(parts))
}

/// A client that sent a part twice may name both: the later one counts.
fn last_of_each(parts: Vec<PartName>) -> Vec<PartName> {
    let mut kept: Vec<PartName> = Vec::with_capacity(parts.len());
    for part in parts {
        if kept.last().is_some_and(|last| last.number == part.number) {
            kept.pop();
        }
        kept.push(part);
    }
    kept
}

fn parse_part(part: &Element) -> Result<PartName, S3Error> {
    let text = |name| part.child_text(name).map(str::trim);
    let number = text("PartNumber").ok_or_else(|| malformed("a part without a PartNumber"))?;
    if number == "0" || number.starts_with('-') {
        return Err(S3Error::argument("PartNumber", number, "PartNumber must be >= 1"));
    }
    let number = part_number(number)?;
    let etag = text("ETag").ok_or_else(|| malformed("a part without an ETag"))?;
    let mut checksums = Vec::new();
    for child in &part.children {
        let name = child.name.as_str();
        // Clients pass on what ListParts said, such as Size. A checksum is verified or refused.
        if !name.starts_with("Checksum") {
            continue;
        }
        let algorithm = Algorithm::ALL
            .into_iter()
            .find(|&algorithm| checksum::element_name(algorithm) == name)
            .ok_or_else(|| malformed(&format!("{name} in Part")))?;
        let value = checksum::parse(algorithm, child.text.trim()).ok_or_else(|| {
            let why = "Invalid Base64 or multiple checksums present in request";
            S3Error::argument("Checksum", child.text.trim(), why)
        })?;
        checksums.push(Checksum { algorithm, value, composite: false });
    }
    Ok(PartName { number, etag: unquoted(etag).to_owned(), checksums })
}

fn completion(request: &Request, location: &str, written: &Written) -> String {
    let mut xml = Writer::s3("CompleteMultipartUploadResult");
    xml.text("Location", location);
    xml.text("Bucket", request.bucket());
    xml.text("Key", &String::from_utf8_lossy(request.key()));
    xml.text("ETag", &format!("\"{}\"", written.etag));
    for one in &written.checksums {
        let text = checksum::text(one, written.etag.parts);
        xml.text(checksum::element_name(one.algorithm), &text);
    }
    if let Some(first) = written.checksums.first() {
        xml.text("ChecksumType", names::checksum_type(first.composite));
    }
    xml.finish()
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn a_completion_names_its_parts() {
        let document = b"<CompleteMultipartUpload><Part><PartNumber>1</PartNumber>\
            <ETag>&quot;e1&quot;</ETag><ChecksumCRC32>DUoRhQ==</ChecksumCRC32></Part>\
            <Part><ETag>e3</ETag><PartNumber>3</PartNumber></Part></CompleteMultipartUpload>";
        let parts = parse_completion(document).expect("parses");
        assert_eq!((parts[0].number, parts[0].etag.as_str()), (1, "e1"));
        assert_eq!(parts[0].checksums[0].algorithm, Algorithm::Crc32);
        assert_eq!((parts[1].number, parts[1].etag.as_str()), (3, "e3"));
    }

    #[test]
    fn completions_that_are_not_valid_are_refused() {
        let part = |inner: &str| {
            let open = "<CompleteMultipartUpload>";
            format!("{open}<Part>{inner}</Part></CompleteMultipartUpload>")
        };
        let number = "<PartNumber>1</PartNumber>";
        let cases = [
            ("<CompleteMultipartUpload/>".to_owned(), Code::MalformedXml),
            (part(number), Code::MalformedXml),
            (part("<ETag>e</ETag>"), Code::MalformedXml),
            (part("<ETag>e</ETag><PartNumber>-1</PartNumber>"), Code::InvalidArgument),
            (part("<ETag>e</ETag><PartNumber>0</PartNumber>"), Code::InvalidArgument),
            (part("<ETag>e</ETag><PartNumber>10001</PartNumber>"), Code::InvalidArgument),
            (part(&format!("{number}<ETag>e</ETag><ChecksumOther/>")), Code::MalformedXml),
            (
                part(&format!(
                    "<PartNumber>2</PartNumber><ETag>e</ETag></Part><Part>{number}<ETag>e</ETag>"
                )),
                Code::InvalidPartOrder,
            ),
            (
                part(&format!("{number}<ETag>e</ETag><ChecksumCRC32>x</ChecksumCRC32>")),
                Code::InvalidArgument,
            ),
        ];
        for (document, code) in cases {
            let failure = parse_completion(document.as_bytes()).expect_err("refused");
            assert_eq!(failure.code, code, "{document}");
        }
    }

    #[test]
    fn the_later_entry_wins_if_a_part_is_listed_twice() {
        let part =
            |etag: &str| format!("<Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part>");
        let open = "<CompleteMultipartUpload>";
        let document = format!("{open}{}{}</CompleteMultipartUpload>", part("a"), part("b"));
        let parts = parse_completion(document.as_bytes()).expect("parses");
        assert_eq!((parts.len(), parts[0].etag.as_str()), (1, "b"));
    }

    #[test]
    fn the_object_checksum_may_be_composite() {
        let of = |value: &str| {
            let mut headers = HeaderMap::new();
            headers.insert("x-amz-checksum-crc32", value.parse().expect("a value"));
            stated_for_whole(&headers)
        };
        assert!(!of("DUoRhQ==").expect("valid")[0].composite);
        assert!(of("DUoRhQ==-3").expect("valid")[0].composite);
        assert!(of("DUoRhQ==-x").is_err());
    }
}
