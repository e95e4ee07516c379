//! Provides the request body as a [`Source`]: decoded, hashed once per requested algorithm, and
//! verified at its end. Payload bytes are not copied.
//!
//! [`RequestBody::finish`] succeeds only after the whole body has arrived and its length, chunk and
//! trailer signatures, payload hash, checksums and MD5 are verified.

use std::future::poll_fn;
use std::pin::Pin;

use basalt_sets::error::SourceError;
use basalt_store::{Algorithm, BodyDigests, Checksum, Hasher, Source};
use bytes::{Bytes, BytesMut};
use http::HeaderMap;
use http::header::{CONTENT_LENGTH, TRANSFER_ENCODING};
use http_body::Body;

use super::checksum;
use super::chunked::Decoder;
use super::incoming::Incoming;
use super::payload::Payload;
use super::request::Request;
use super::target::parse_decimal;
use crate::error::{Code, S3Error};
use crate::limits::memory::UNRESERVED_BYTES;
use crate::limits::timeouts::ConnectionWatchdog;
use crate::names;
use crate::protocol::headers::HeaderLookup;
use crate::xml::{DOCUMENT_BYTES_MAX, too_long};

/// A request holds its document, what was parsed from it, and what it makes of that.
const DOCUMENT_COPIES: u64 = 3;

/// The encoding, length and checksums that the request head declares for the body.
pub struct BodyExpectations {
    decoder: Option<Decoder>,
    /// Decoded length; `None` only where neither header says it.
    length: Option<u64>,
    /// The body ends where it ends: no length is stated at all.
    is_open: bool,
    checks: Vec<Check>,
    content_md5: Option<[u8; 16]>,
    /// Takes the place of the MD5, which no check needs then.
    etag: Option<[u8; 16]>,
}

/// One hash over the body, and what it is compared with.
struct Check {
    algorithm: Algorithm,
    /// `None` where it is among the sums that `finish` is given.
    hasher: Option<Hasher>,
    stated: ChecksumSource,
    /// The payload hash of the signature, where it is this algorithm's.
    signed: Option<[u8; 32]>,
}

enum ChecksumSource {
    /// By a header.
    Value(Vec<u8>),
    /// By a trailer that was announced.
    Trailer,
    /// Nothing is stated: computed to be kept.
    Kept,
    /// Computed for the signature alone.
    Nothing,
}

/// The data that a request's x-amz-checksum headers apply to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ChecksumScope {
    /// Of the body; this one is computed and kept where the client states none.
    BodyOr(Algorithm),
    /// Of the body; this one is computed and kept in any case.
    BodyAnd(Algorithm),
    /// Of the object that the request completes, not of its body.
    Object,
}

impl ChecksumScope {
    /// Of a body that is an object, or a document.
    pub const BODY: Self = Self::BodyOr(Algorithm::DEFAULT);
}

impl BodyExpectations {
    pub fn new(
        payload: impl Into<Payload>,
        headers: &HeaderMap,
        checksums: ChecksumScope,
    ) -> Result<Self, S3Error> {
        let announced = announced_trailer(headers)?;
        let length_of = |name: &str| -> Result<Option<u64>, S3Error> {
            let Some(value) = headers.get(name) else { return Ok(None) };
            let length = value.to_str().ok().and_then(parse_decimal);
            length.map(Some).ok_or_else(|| {
                let shown = String::from_utf8_lossy(value.as_bytes());
                S3Error::argument(name, shown, format!("The header {name} is not a valid length."))
            })
        };
        let has_no_length =
            !headers.contains_key(CONTENT_LENGTH) && headers.contains_key(TRANSFER_ENCODING);
        let decoded_length = || match length_of("x-amz-decoded-content-length") {
            Ok(None) if has_no_length => Ok(None),
            Ok(Some(length)) => Ok(Some(length)),
            Ok(None) | Err(_) => {
                let text = "A chunked upload needs its length in x-amz-decoded-content-length.";
                Err(S3Error::new(Code::MissingContentLength, text))
            }
        };
        let mut signed_hash = None;
        let (decoder, length, has_trailers) = match payload.into() {
            Payload::Hash(hash) => {
                signed_hash = Some(hash);
                (None, length_of("content-length")?, false)
            }
            Payload::Unsigned => (None, length_of("content-length")?, false),
            Payload::SignedChunks { chain, trailers } => {
                let length = decoded_length()?;
                (Some(Decoder::new(Some(*chain), trailers, length)), length, trailers)
            }
            Payload::UnsignedChunks => {
                let length = decoded_length()?;
                (Some(Decoder::new(None, true, length)), length, true)
            }
        };
        if announced.is_some() && !has_trailers {
            let text = "x-amz-trailer is set, but x-amz-content-sha256 says there is no trailer.";
            return Err(S3Error::new(Code::InvalidRequest, text));
        }
        let checks = checks(headers, announced, checksums, signed_hash)?;
        let is_open = has_no_length && length.is_none();
        let content_md5 = checksum::content_md5(headers)?;
        Ok(Self { decoder, length, is_open, checks, content_md5, etag: None })
    }

    /// Gives the body `etag` instead of its MD5, unless that is computed for a check anyway.
    pub(crate) fn with_etag(self, etag: Option<[u8; 16]>) -> Self {
        let needs_md5 = self.content_md5.is_some()
            || self.checks.iter().any(|check| check.algorithm == Algorithm::Md5);
        Self { etag: etag.filter(|_| !needs_md5), ..self }
    }

    /// The decoded length, for operations that cannot do without.
    pub fn length(&self) -> Result<u64, S3Error> {
        self.length.ok_or_else(|| {
            S3Error::new(Code::MissingContentLength, "The request needs a Content-Length.")
        })
    }

    /// Whether the length shows only at the end.
    pub fn is_open(&self) -> bool {
        self.is_open
    }

    /// The algorithm of the checksum that the client states.
    pub(crate) fn stated_algorithm(&self) -> Option<Algorithm> {
        let stated = |check: &&Check| {
            matches!(check.stated, ChecksumSource::Value(_) | ChecksumSource::Trailer)
        };
        self.checks.iter().find(stated).map(|check| check.algorithm)
    }

    /// Whether a checksum or Content-MD5 protects the body.
    pub(crate) fn is_checked(&self) -> bool {
        self.content_md5.is_some() || self.stated_algorithm().is_some()
    }
}

/// The document that is the body of a request, verified.
pub async fn document<B: Body<Data = Bytes> + Unpin>(
    request: &Request,
    payload: impl Into<Payload>,
    body: &mut B,
    watch: &ConnectionWatchdog,
) -> Result<Bytes, S3Error> {
    let expected = BodyExpectations::new(payload, &request.headers, ChecksumScope::BODY)?;
    RequestBody::new(body, watch, expected).document().await
}

/// Like [`document`], but rejects a body above `bytes_max` with the error from `long`, without
/// reading it.
pub(crate) async fn document_within<B: Body<Data = Bytes> + Unpin>(
    bytes_max: usize,
    long: impl Fn() -> S3Error,
    request: &Request,
    payload: impl Into<Payload>,
    body: &mut B,
    watch: &ConnectionWatchdog,
) -> Result<Bytes, S3Error> {
    let expected = BodyExpectations::new(payload, &request.headers, ChecksumScope::BODY)?;
    RequestBody::new(body, watch, expected).document_within(bytes_max, long).await
}

/// A body of up to `bytes_max` as it arrives. The caller verifies it.
pub async fn raw_document(
    headers: &HeaderMap,
    (body, bytes_max): (&mut Incoming<'_>, usize),
    watch: &ConnectionWatchdog,
) -> Result<Bytes, S3Error> {
    let framing = [CONTENT_LENGTH, TRANSFER_ENCODING].into_iter();
    let headers = HeaderMap::from_iter(
        framing.filter_map(|name| headers.get(&name).cloned().map(|value| (name, value))),
    );
    let expected = BodyExpectations::new(Payload::Unsigned, &headers, ChecksumScope::Object)?;
    RequestBody::new(body, watch, expected).document_within(bytes_max, || too_long(bytes_max)).await
}

/// The checksum that a trailer will carry.
fn announced_trailer(headers: &HeaderMap) -> Result<Option<Algorithm>, S3Error> {
    let mut announced = None;
    for value in headers.values_of("x-amz-trailer") {
        for name in value.to_str().unwrap_or("?").split(',') {
            let name = name.trim().to_ascii_lowercase();
            let algorithm = checksum::algorithm_of_header(&name).ok_or_else(|| {
                let text = "The value specified in the x-amz-trailer header is not supported";
                S3Error::new(Code::InvalidRequest, text).with("Header", &name)
            })?;
            if announced.replace(algorithm).is_some() {
                let text = "More than one trailer is announced; one is allowed.";
                return Err(S3Error::new(Code::InvalidRequest, text));
            }
        }
    }
    Ok(announced)
}

fn checks(
    headers: &HeaderMap,
    announced: Option<Algorithm>,
    checksums: ChecksumScope,
    signed_hash: Option<[u8; 32]>,
) -> Result<Vec<Check>, S3Error> {
    let mut checks = Vec::new();
    let mut add = |algorithm, stated| checks.push(Check::new(algorithm, stated));
    let stated = match checksums {
        ChecksumScope::BodyOr(_) | ChecksumScope::BodyAnd(_) => checksum::stated(headers)?,
        ChecksumScope::Object => None,
    };
    match (stated, announced) {
        (Some(_), Some(_)) => return Err(checksum::several()),
        (Some((algorithm, text)), None) => {
            checksum::check_announced(headers, algorithm)?;
            let value = checksum::parse(algorithm, text);
            add(
                algorithm,
                ChecksumSource::Value(value.ok_or_else(|| checksum::invalid(algorithm))?),
            );
        }
        (None, Some(algorithm)) => {
            checksum::check_announced(headers, algorithm)?;
            add(algorithm, ChecksumSource::Trailer);
        }
        (None, None) => {
            if let ChecksumScope::BodyOr(algorithm) = checksums {
                add(algorithm, ChecksumSource::Kept);
            }
        }
    }
    if let ChecksumScope::BodyAnd(algorithm) = checksums
        && !checks.iter().any(|check| check.algorithm == algorithm)
    {
        checks.push(Check::new(algorithm, ChecksumSource::Kept));
    }
    if signed_hash.is_some() {
        if !checks.iter().any(|check| check.algorithm == Algorithm::Sha256) {
            checks.push(Check::new(Algorithm::Sha256, ChecksumSource::Nothing));
        }
        let sha256 = checks.iter_mut().find(|check| check.algorithm == Algorithm::Sha256);
        sha256.expect("there is one now").signed = signed_hash;
    }
    Ok(checks)
}

impl Check {
    fn new(algorithm: Algorithm, stated: ChecksumSource) -> Self {
        let hasher = (!BodyDigests::have(algorithm)).then(|| Hasher::new(algorithm));
        Self { algorithm, hasher, stated, signed: None }
    }
}

/// A body as it arrives.
pub struct RequestBody<'a, B> {
    incoming: &'a mut B,
    watch: &'a ConnectionWatchdog,
    expected: BodyExpectations,
    /// What the decoder has not taken yet.
    encoded: Bytes,
    received: u64,
    /// The body arrived whole and well-formed.
    complete: bool,
}

impl<'a, B: Body<Data = Bytes> + Unpin> RequestBody<'a, B> {
    pub fn new(
        incoming: &'a mut B,
        watch: &'a ConnectionWatchdog,
        expected: BodyExpectations,
    ) -> Self {
        Self { incoming, watch, expected, encoded: Bytes::new(), received: 0, complete: false }
    }

    /// The whole body of a request that carries a document, verified.
    pub async fn document(self) -> Result<Bytes, S3Error> {
        self.document_within(DOCUMENT_BYTES_MAX, || too_long(DOCUMENT_BYTES_MAX)).await
    }

    /// Like [`Self::document`], but rejects a body above `bytes_max` with the error from `long`,
    /// without reading it.
    pub async fn document_within(
        mut self,
        bytes_max: usize,
        long: impl Fn() -> S3Error,
    ) -> Result<Bytes, S3Error> {
        if self.expected.length.is_some_and(|length| length > bytes_max as u64) {
            return Err(long());
        }
        let mut document = BytesMut::new();
        while let Some(bytes) = self.next().await? {
            if document.len() + bytes.len() > bytes_max {
                return Err(long());
            }
            // A length that was only stated reserves nothing.
            if (document.len() + bytes.len()) as u64 > UNRESERVED_BYTES / 2 {
                let length = self.expected.length.unwrap_or(bytes_max as u64);
                self.watch.reserve(length * DOCUMENT_COPIES).await?;
                document.reserve(length as usize - document.len());
            }
            document.extend_from_slice(&bytes);
        }
        self.finish(&BodyDigests::of(&document))?;
        Ok(document.freeze())
    }

    /// The next bytes as they came; `None` at the end of the HTTP body.
    async fn frame(&mut self) -> Result<Option<Bytes>, SourceError> {
        loop {
            let incoming = &mut *self.incoming;
            let watch = self.watch;
            let frame = poll_fn(|task| {
                watch.poll_body(task, |task| Pin::new(&mut *incoming).poll_frame(task))
            });
            match frame.await? {
                None => return Ok(None),
                Some(Err(_)) => return Err(SourceError::Incomplete),
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) if !data.is_empty() => {
                        watch.body_progress(data.len());
                        return Ok(Some(data));
                    }
                    // Trailers of HTTP itself mean nothing to S3.
                    Ok(_) | Err(_) => {}
                },
            }
        }
    }

    async fn advance(&mut self) -> Result<Option<Bytes>, SourceError> {
        loop {
            if let Some(decoder) = &mut self.expected.decoder
                && let Some(data) = decoder.decode(&mut self.encoded)?
            {
                return Ok(Some(data));
            }
            match (self.frame().await?, &self.expected.decoder) {
                (Some(bytes), Some(_)) => self.encoded = bytes,
                (Some(bytes), None) => return Ok(Some(bytes)),
                (None, Some(decoder)) => return decoder.finish().map(|()| None),
                (None, None) => return Ok(None),
            }
        }
    }
}

impl<B: Body<Data = Bytes> + Unpin> Source for RequestBody<'_, B> {
    async fn next(&mut self) -> Result<Option<Bytes>, SourceError> {
        let Some(bytes) = self.advance().await? else {
            if self.expected.length.is_some_and(|length| length != self.received) {
                return Err(SourceError::Incomplete);
            }
            self.complete = true;
            return Ok(None);
        };
        self.received += bytes.len() as u64;
        if self.expected.length.is_some_and(|length| length < self.received) {
            return Err(SourceError::TooLong);
        }
        for check in &mut self.expected.checks {
            if let Some(hasher) = &mut check.hasher {
                hasher.update(&bytes);
            }
        }
        Ok(Some(bytes))
    }

    fn delegate_sha256(&mut self) -> bool {
        let mut checks = self.expected.checks.iter_mut();
        let check = checks.find(|check| check.algorithm == Algorithm::Sha256);
        self.received == 0 && check.is_some_and(|check| check.hasher.take().is_some())
    }

    fn etag(&self) -> Option<[u8; 16]> {
        self.expected.etag
    }

    fn finish(&mut self, sums: &BodyDigests) -> Result<Vec<Checksum>, SourceError> {
        if !self.complete {
            return Err(SourceError::Incomplete);
        }
        let trailers = match &self.expected.decoder {
            None => &[],
            Some(decoder) => {
                decoder.finish()?;
                decoder.trailers()
            }
        };
        if let Some(stated) = self.expected.content_md5.filter(|stated| *stated != sums.md5) {
            return Err(bad_digest(names::CONTENT_MD5, &stated, &sums.md5));
        }
        let mut kept = Vec::new();
        let mut trailers_used = 0;
        for check in std::mem::take(&mut self.expected.checks) {
            let value = match check.hasher {
                Some(hasher) => hasher.finish(),
                None => sums.value(check.algorithm).expect("it needs no hasher"),
            };
            if let Some(signed) = check.signed.filter(|signed| signed[..] != value) {
                let found = value.try_into().expect("a SHA-256");
                return Err(SourceError::PayloadHashMismatch { signed, found });
            }
            let stated = match check.stated {
                ChecksumSource::Nothing => continue,
                ChecksumSource::Kept => value.clone(),
                ChecksumSource::Value(stated) => stated,
                ChecksumSource::Trailer => {
                    trailers_used += 1;
                    stated_by_trailer(check.algorithm, trailers)?
                }
            };
            if stated != value {
                return Err(bad_digest(check.algorithm.name(), &stated, &value));
            }
            kept.push(Checksum { algorithm: check.algorithm, value, composite: false });
        }
        if trailers.len() > trailers_used {
            return Err(SourceError::Trailers("a trailer was not announced"));
        }
        // Checks are used up: a second call must not find a body without any.
        self.complete = false;
        Ok(kept)
    }
}

fn bad_digest(name: &'static str, stated: &[u8], found: &[u8]) -> SourceError {
    SourceError::BadDigest { name, stated: stated.to_vec(), found: found.to_vec() }
}

fn stated_by_trailer(
    algorithm: Algorithm,
    trailers: &[(String, String)],
) -> Result<Vec<u8>, SourceError> {
    let name = checksum::header_name(algorithm);
    let text = trailers.iter().find(|(trailer, _)| trailer == name).map(|(_, text)| text);
    let text = text.ok_or(SourceError::Trailer(name))?;
    checksum::parse(algorithm, text).ok_or(SourceError::TrailerValue(name))
}

#[cfg(test)]
mod tests;

/// S3's limit for one request. It applies to parts, tar uploads, and bodies that are buffered or of unknown length.
pub(crate) const PART_BYTES_MAX: u64 = 5 << 30;

/// The declared size of a part or an archive, checked against the limit.
pub(crate) fn checked_size(expected: &BodyExpectations) -> Result<u64, S3Error> {
    let size = expected.length()?;
    check_size(size).map(|()| size)
}

pub(crate) fn check_size(size: u64) -> Result<(), S3Error> {
    within(size, PART_BYTES_MAX).map(drop)
}

/// The size of an object that one request creates, checked against the limit.
pub(crate) fn object_size(size: u64) -> Result<u64, S3Error> {
    within(size, basalt_store::PUT_BYTES_MAX)
}

fn within(size: u64, bytes_max: u64) -> Result<u64, S3Error> {
    if size <= bytes_max {
        return Ok(size);
    }
    let text = format!("The body has {size} bytes; {bytes_max} are allowed.");
    Err(S3Error::too_large(Code::EntityTooLarge, size, bytes_max, text))
}
