//! Parses object attributes from request headers: metadata, storage class, conditions and ranges.
//!
//! Only the headers listed here and `x-amz-meta-` headers reach an object's metadata, so clients
//! cannot set internal fields.

use std::borrow::Cow;

use basalt_encoding::date;
use basalt_sets::format::metadata::PAIRS_BYTES_MAX;
use basalt_settings::Compat;
use basalt_store::{Condition, HOLD_OFF, Metadata, ObjectInfo, Span, StorageClass};
use http::{HeaderMap, HeaderName, HeaderValue};

use super::encoded_word;
use super::lock::HOLD;
use crate::error::{Code, S3Error};
use crate::protocol::headers::HeaderLookup;

/// Content headers that are kept with an object.
pub(crate) const CONTENT_HEADERS: [&str; 6] = [
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-type",
    "expires",
];
/// All names and values of user metadata together, in bytes, as S3 counts them.
const USER_METADATA_BYTES_MAX: usize = 2048;
/// All stored names and values together, with user metadata counted as above.
const METADATA_BYTES_MAX: usize = 8 << 10;
/// What a pair takes in the object's record beyond its name and value.
const PAIR_OVERHEAD_BYTES: usize = 4;
pub const USER_PREFIX: &str = "x-amz-meta-";
/// The object's website redirect. It is stored and returned, but this server never redirects by it.
pub(crate) const REDIRECT: &str = "x-amz-website-redirect-location";
/// MinIO's second prefix for user metadata.
pub(crate) const MINIO_USER_PREFIX: &str = "x-minio-meta-";

/// The metadata that a write's headers give the object.
pub(crate) fn metadata(headers: &HeaderMap, compat: Compat) -> Result<Metadata, S3Error> {
    // A replica keeps what its source has, which only Basalt encodes for the transfer.
    let is_replica = super::replication::is_replication(headers);
    let keeps_minio_prefix = compat.minio_metadata || is_replica;
    let is_encoded = is_replica && headers.contains_key(super::replication::STATE);
    let is_verbatim = keeps_minio_prefix && !is_encoded;
    let mut metadata = Metadata::new();
    let mut user_bytes = 0;
    for name in headers.keys() {
        let name_text = name.as_str();
        let is_user = name_text.starts_with(USER_PREFIX)
            || (keeps_minio_prefix && name_text.starts_with(MINIO_USER_PREFIX));
        if !is_user && !CONTENT_HEADERS.contains(&name_text) && name_text != REDIRECT {
            continue;
        }
        let mut value = joined(headers, name, is_verbatim)?;
        let leads_somewhere = ["/", "http://", "https://"].iter().any(|way| value.starts_with(way));
        if name_text == REDIRECT && !leads_somewhere {
            return Err(S3Error::of(Code::InvalidRedirectLocation));
        }
        if name_text == "content-encoding" {
            value = without_aws_chunked(&value);
        }
        if is_user {
            user_bytes += name_text.len() - USER_PREFIX.len() + value.len();
        } else if value.is_empty() {
            continue;
        }
        metadata.push((name_text.to_owned(), value));
    }
    let is_off = |value: &HeaderValue| value.as_bytes().eq_ignore_ascii_case(HOLD_OFF.1.as_bytes());
    if headers.get(HOLD).is_some_and(is_off) {
        metadata.push((HOLD_OFF.0.to_owned(), HOLD_OFF.1.to_owned()));
    }
    if user_bytes > USER_METADATA_BYTES_MAX {
        let text = format!(
            "The user metadata has {user_bytes} bytes; {USER_METADATA_BYTES_MAX} are allowed."
        );
        return Err(too_large(user_bytes, USER_METADATA_BYTES_MAX, text));
    }
    check_length(&metadata).map(|()| metadata)
}

/// The metadata that a copy inherits from its source: everything except the redirect and the legal
/// hold.
pub(crate) fn copied(source: &Metadata, headers: &HeaderMap) -> Result<Metadata, S3Error> {
    let is_own = |(name, _): &&(String, String)| name == REDIRECT || name == HOLD_OFF.0;
    let own = metadata(headers, Compat::default())?;
    let kept = source.iter().filter(|pair| !is_own(pair));
    let copied = kept.chain(own.iter().filter(is_own)).cloned().collect();
    check_length(&copied).map(|()| copied)
}

fn check_length(metadata: &Metadata) -> Result<(), S3Error> {
    let bytes: usize = metadata.iter().map(|(name, value)| name.len() + value.len()).sum();
    let of_user = metadata.iter().filter(|(name, _)| name.starts_with(USER_PREFIX)).count();
    let bytes_max = (METADATA_BYTES_MAX + of_user * USER_PREFIX.len())
        .min(PAIRS_BYTES_MAX.saturating_sub(PAIR_OVERHEAD_BYTES * metadata.len()));
    if bytes <= bytes_max {
        return Ok(());
    }
    Err(too_large(
        bytes,
        bytes_max,
        format!("The metadata has {bytes} bytes; {bytes_max} are allowed."),
    ))
}

fn too_large(bytes: usize, bytes_max: usize, text: String) -> S3Error {
    S3Error::too_large(Code::MetadataTooLarge, bytes as u64, bytes_max as u64, text)
}

fn joined(headers: &HeaderMap, name: &HeaderName, is_verbatim: bool) -> Result<String, S3Error> {
    let mut joined = String::new();
    for value in headers.get_all(name) {
        let value = std::str::from_utf8(value.as_bytes()).map_err(|_| {
            let shown = String::from_utf8_lossy(value.as_bytes());
            S3Error::argument(name.as_str(), shown, format!("The header {name} is not UTF-8."))
        })?;
        if !joined.is_empty() {
            joined.push(',');
        }
        match is_verbatim {
            true => joined.push_str(value.trim()),
            false => joined.push_str(&encoded_word::decode(value.trim())),
        }
    }
    Ok(joined)
}

/// `aws-chunked` is the encoding of the upload, not of the object.
fn without_aws_chunked(value: &str) -> String {
    let kept: Vec<&str> = value
        .split(',')
        .map(str::trim)
        .filter(|coding| !coding.is_empty() && !coding.eq_ignore_ascii_case("aws-chunked"))
        .collect();
    kept.join(", ")
}

/// Encodes a stored metadata value for a response header. Standard headers stay in UTF-8, because
/// browsers do not reliably decode encoded words in a file name.
pub fn response_header_value<'a>(name: &str, value: &'a str) -> Cow<'a, str> {
    match name.starts_with(USER_PREFIX) {
        true => encoded_word::encode(value),
        false => encoded_word::encode_controls(value),
    }
}

pub(crate) fn storage_class(headers: &HeaderMap) -> Result<StorageClass, S3Error> {
    match headers.value_of("x-amz-storage-class").map(http::HeaderValue::as_bytes) {
        None | Some(b"STANDARD") => Ok(StorageClass::Standard),
        Some(b"REDUCED_REDUNDANCY") => Ok(StorageClass::ReducedRedundancy),
        Some(other) => Err(S3Error::new(
            Code::InvalidStorageClass,
            "The storage class is not supported; STANDARD and REDUCED_REDUNDANCY are.",
        )
        .with("StorageClassRequested", String::from_utf8_lossy(other))),
    }
}

/// The storage class to report. For a transitioned version this is the tier's name.
pub(crate) fn shown_class(class: StorageClass, tier: Option<&str>) -> &str {
    tier.unwrap_or(storage_class_name(class))
}

pub fn storage_class_name(class: StorageClass) -> &'static str {
    match class {
        StorageClass::Standard => "STANDARD",
        StorageClass::ReducedRedundancy => "REDUCED_REDUNDANCY",
    }
}

/// The one text value of a header.
fn text<'a>(headers: &'a HeaderMap, name: &str) -> Result<Option<&'a str>, S3Error> {
    let mut values = headers.values_of(name);
    let Some(value) = values.next() else { return Ok(None) };
    if values.next().is_some() {
        let text = format!("The header {name} occurs more than once.");
        return Err(S3Error::argument(name, String::from_utf8_lossy(value.as_bytes()), text));
    }
    let value = value.to_str().map_err(|_| {
        let shown = String::from_utf8_lossy(value.as_bytes());
        S3Error::argument(name, shown, format!("The header {name} is not text."))
    })?;
    Ok(Some(value.trim()))
}

pub fn unquoted(etag: &str) -> &str {
    etag.strip_prefix('"').and_then(|etag| etag.strip_suffix('"')).unwrap_or(etag)
}

/// Whether the text can be a single ETag: not a list, a weak ETag or a quoted star.
fn is_etag(text: &str) -> bool {
    let is_part = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
    !text.is_empty() && text.bytes().all(is_part)
}

/// Parses the precondition of a write. Conditions that S3 defines only for reads are rejected.
pub(crate) fn write_condition(headers: &HeaderMap) -> Result<Condition, S3Error> {
    for name in ["if-modified-since", "if-unmodified-since"] {
        if headers.contains_key(name) {
            return Err(S3Error::not_implemented(&format!("The header {name} on a write request")));
        }
    }
    match (text(headers, "if-match")?, text(headers, "if-none-match")?) {
        (None, None) => Ok(Condition::None),
        (None, Some("*")) => Ok(Condition::Absent),
        (None, Some(etag)) if is_etag(unquoted(etag)) => {
            Ok(Condition::Differs(unquoted(etag).to_owned()))
        }
        // If such a value were treated as an ETag, the condition would hold for every object.
        (None, Some(other)) => {
            let text = "If-None-Match on a write request must be * or a single ETag.";
            Err(S3Error::argument("If-None-Match", other, text))
        }
        (Some("*"), None) => Ok(Condition::Present),
        (Some(etag), None) => Ok(Condition::Matches(unquoted(etag).to_owned())),
        (Some(_), Some(_)) => {
            Err(S3Error::not_implemented("If-Match together with If-None-Match on a write request"))
        }
    }
}

/// Parses the precondition of a delete. `If-None-Match` is rejected.
pub(crate) fn delete_condition(headers: &HeaderMap) -> Result<Condition, S3Error> {
    match headers.has("if-none-match") {
        true => Err(S3Error::not_implemented("The header if-none-match on a delete request")),
        false => write_condition(headers),
    }
}

/// The conditions of a read.
#[derive(Debug, Default)]
pub(crate) struct ReadConditions<'a> {
    matches: Option<&'a str>,
    matches_none: Option<&'a str>,
    modified_since: Option<i64>,
    unmodified_since: Option<i64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PreconditionResult {
    Holds,
    NotModified,
    Failed,
}

impl<'a> ReadConditions<'a> {
    pub(crate) fn is_empty(&self) -> bool {
        let Self { matches, matches_none, modified_since, unmodified_since } = *self;
        matches.or(matches_none).is_none() && modified_since.or(unmodified_since).is_none()
    }

    pub(crate) fn of(headers: &'a HeaderMap) -> Result<Self, S3Error> {
        let names = ["if-match", "if-none-match", "if-modified-since", "if-unmodified-since"];
        Self::named(headers, names)
    }

    /// The conditions on the source of a copy.
    pub(crate) fn of_copy(headers: &'a HeaderMap) -> Result<Self, S3Error> {
        let names = [
            "x-amz-copy-source-if-match",
            "x-amz-copy-source-if-none-match",
            "x-amz-copy-source-if-modified-since",
            "x-amz-copy-source-if-unmodified-since",
        ];
        Self::named(headers, names)
    }

    fn named(headers: &'a HeaderMap, names: [&str; 4]) -> Result<Self, S3Error> {
        let [if_match, if_none_match, if_modified_since, if_unmodified_since] = names;
        let since = |name| -> Result<Option<i64>, S3Error> {
            Ok(text(headers, name)?.and_then(date::parse_http))
        };
        Ok(Self {
            matches: text(headers, if_match)?,
            matches_none: text(headers, if_none_match)?,
            modified_since: since(if_modified_since)?,
            unmodified_since: since(if_unmodified_since)?,
        })
    }

    /// In the order of RFC 9110, 13.2.2: a condition on ETags makes the one on dates moot.
    pub(crate) fn check(&self, info: &ObjectInfo) -> PreconditionResult {
        let etag = info.etag.to_string();
        let modified = i64::try_from(info.modified_ms / 1000).unwrap_or(i64::MAX);
        let failed = match (self.matches, self.unmodified_since) {
            (Some(list), _) => !lists(list, &etag),
            (None, Some(since)) => modified > since,
            (None, None) => false,
        };
        if failed {
            return PreconditionResult::Failed;
        }
        let not_modified = match (self.matches_none, self.modified_since) {
            (Some(list), _) => lists(list, &etag),
            (None, Some(since)) => modified <= since,
            (None, None) => false,
        };
        if not_modified { PreconditionResult::NotModified } else { PreconditionResult::Holds }
    }
}

/// Names the condition to report in a 412 response. A write has at most one, and a read reports the
/// first that is evaluated. Returns `None` if the copy source has conditions too.
pub fn failing_condition(headers: &HeaderMap) -> Option<&'static str> {
    let names = [
        ("if-match", "If-Match"),
        ("if-unmodified-since", "If-Unmodified-Since"),
        ("if-none-match", "If-None-Match"),
    ];
    let (_, named) = names.into_iter().find(|(name, _)| headers.has(name))?;
    let mut others = headers.keys().map(HeaderName::as_str);
    (!others.any(|name| name.starts_with("x-amz-copy-source-if-"))).then_some(named)
}

/// Whether `list`, as If-Match has it, names `etag`.
fn lists(list: &str, etag: &str) -> bool {
    list.split(',')
        .map(str::trim)
        .any(|one| one == "*" || unquoted(one.strip_prefix("W/").unwrap_or(one)) == etag)
}

/// What a Range header selects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Selection {
    Whole,
    Part(Span),
    /// Nothing of the object lies in the range.
    Unsatisfiable,
}

/// Evaluates the Range header. Anything but a single byte range selects the whole object, as HTTP
/// specifies.
pub(crate) fn select(headers: &HeaderMap, info: &ObjectInfo) -> Result<Selection, S3Error> {
    let Some(range) = text(headers, "range")? else { return Ok(Selection::Whole) };
    if let Some(validator) = text(headers, "if-range")?
        && unquoted(validator) != info.etag.to_string()
        && date::parse_http(validator) != i64::try_from(info.modified_ms / 1000).ok()
    {
        return Ok(Selection::Whole);
    }
    Ok(select_bytes(range, info.size).unwrap_or(Selection::Whole))
}

pub(crate) fn select_bytes(range: &str, size: u64) -> Option<Selection> {
    let (first, last) = range.strip_prefix("bytes=")?.split_once('-')?;
    let number = |text: &str| -> Option<u64> {
        let digits = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
        digits.then(|| text.parse().unwrap_or(u64::MAX))
    };
    let (start, end) = match (first, last) {
        // A suffix range of an empty object selects the whole object.
        ("", suffix) if size == 0 && number(suffix)? > 0 => return None,
        ("", suffix) => (size.saturating_sub(number(suffix)?), size),
        (first, "") => (number(first)?, size),
        (first, last) => {
            let (first, last) = (number(first)?, number(last)?);
            if last < first {
                return None;
            }
            (first, last.saturating_add(1).min(size))
        }
    };
    if start < end {
        Some(Selection::Part(Span { start, end }))
    } else {
        Some(Selection::Unsatisfiable)
    }
}

#[cfg(test)]
mod tests {
    use basalt_engine::record::Etag;
    use basalt_engine::units::OperationId;

    use super::*;

    fn metadata(headers: &HeaderMap) -> Result<Metadata, S3Error> {
        super::metadata(headers, Compat::default())
    }

    fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
        let mut map = HeaderMap::new();
        for (name, value) in pairs {
            map.append(*name, value.parse().expect("a value"));
        }
        map
    }

    fn object(size: u64) -> ObjectInfo {
        ObjectInfo {
            legal_hold: None,
            stamps: basalt_store::Stamps::default(),
            protection: Default::default(),
            envelope: None,
            tier: None,
            restore: None,
            is_unconverted: false,
            operation: OperationId(1),
            size,
            etag: Etag { md5: [0xab; 16], parts: 0 },
            modified_ms: 1_369_353_600_500,
            class: StorageClass::Standard,
            version: None,
            metadata: Vec::new(),
            tags: Vec::new(),
            checksums: Vec::new(),
            checksum_parts: 0,
            only_part_checksums: Vec::new(),
        }
    }
    const ETAG: &str = "\"abababababababababababababababab\"";
    const MODIFIED: &str = "Fri, 24 May 2013 00:00:00 GMT";
    const BEFORE: &str = "Thu, 23 May 2013 00:00:00 GMT";

    #[test]
    fn only_content_and_user_headers_become_metadata() {
        let got = metadata(&headers(&[
            ("content-type", "text/plain"),
            ("content-encoding", "aws-chunked, gzip"),
            ("x-amz-meta-a", "1"),
            ("x-amz-meta-a", "2"),
            ("x-amz-replication-status", "REPLICA"),
            ("x-minio-internal-sse", "x"),
            ("host", "h"),
            ("expires", ""),
        ]));
        let mut got = got.expect("valid");
        got.sort();
        let expected =
            [("content-encoding", "gzip"), ("content-type", "text/plain"), ("x-amz-meta-a", "1,2")];
        assert_eq!(got, expected.map(|(name, value)| (name.to_owned(), value.to_owned())));
        assert_eq!(metadata(&headers(&[("content-encoding", "aws-chunked")])), Ok(Vec::new()));
    }

    #[test]
    fn user_metadata_is_limited() {
        let value = "v".repeat(USER_METADATA_BYTES_MAX - 1);
        assert!(metadata(&headers(&[("x-amz-meta-a", &value)])).is_ok());
        let value = "v".repeat(USER_METADATA_BYTES_MAX);
        let failure = metadata(&headers(&[("x-amz-meta-a", &value)])).expect_err("too large");
        assert_eq!(failure.code, Code::MetadataTooLarge);
    }

    #[test]
    fn ranges_are_evaluated_as_http_specifies() {
        use Selection::{Part, Unsatisfiable, Whole};
        let part = |start, end| Part(Span { start, end });
        let expected = [
            ("bytes=0-9", 100, part(0, 10)),
            ("bytes=0-0", 100, part(0, 1)),
            ("bytes=90-", 100, part(90, 100)),
            ("bytes=90-1000", 100, part(90, 100)),
            ("bytes=-10", 100, part(90, 100)),
            ("bytes=-1000", 100, part(0, 100)),
            ("bytes=0-99999999999999999999999", 100, part(0, 100)),
            ("bytes=100-", 100, Unsatisfiable),
            ("bytes=100-200", 100, Unsatisfiable),
            ("bytes=-0", 100, Unsatisfiable),
            ("bytes=0-", 0, Unsatisfiable),
            ("bytes=-5", 0, Whole),
            ("bytes=-0", 0, Unsatisfiable),
            ("bytes=9-5", 100, Whole),
            ("bytes=-", 100, Whole),
            ("bytes=a-b", 100, Whole),
            ("bytes=0-1,5-6", 100, Whole),
            ("bytes= -1", 100, Whole),
            ("bytes=0 -1", 100, Whole),
            ("lines=0-1", 100, Whole),
        ];
        for (range, size, selection) in expected {
            assert_eq!(
                select(&headers(&[("range", range)]), &object(size)),
                Ok(selection),
                "{range}"
            );
        }
        let stale = headers(&[("range", "bytes=0-9"), ("if-range", "\"other\"")]);
        assert_eq!(select(&stale, &object(100)), Ok(Whole));
        for validator in [ETAG, MODIFIED] {
            let fresh = headers(&[("range", "bytes=0-9"), ("if-range", validator)]);
            assert_eq!(select(&fresh, &object(100)), Ok(part(0, 10)));
        }
    }

    #[test]
    fn read_preconditions_are_evaluated_as_http_specifies() {
        use PreconditionResult::{Failed, Holds, NotModified};
        let expected: [(&[(&'static str, &str)], PreconditionResult); 11] = [
            (&[], Holds),
            (&[("if-match", ETAG)], Holds),
            (&[("if-match", "\"x\"")], Failed),
            (&[("if-match", "*")], Holds),
            (&[("if-none-match", ETAG)], NotModified),
            (&[("if-none-match", "\"x\", W/\"abababababababababababababababab\"")], NotModified),
            (&[("if-modified-since", MODIFIED)], NotModified),
            (&[("if-modified-since", BEFORE)], Holds),
            (&[("if-unmodified-since", BEFORE)], Failed),
            (&[("if-match", ETAG), ("if-unmodified-since", BEFORE)], Holds),
            (&[("if-none-match", "\"x\""), ("if-modified-since", MODIFIED)], Holds),
        ];
        for (pairs, verdict) in expected {
            let map = headers(pairs);
            let conditions = ReadConditions::of(&map).expect("valid");
            assert_eq!(conditions.check(&object(1)), verdict, "{pairs:?}");
        }
    }

    #[test]
    fn writes_support_only_if_match_or_if_none_match() {
        let of = |pairs: &[(&'static str, &str)]| write_condition(&headers(pairs));
        assert_eq!(of(&[]), Ok(Condition::None));
        assert_eq!(of(&[("if-none-match", "*")]), Ok(Condition::Absent));
        assert_eq!(of(&[("if-none-match", "\"e\"")]), Ok(Condition::Differs("e".to_owned())));
        assert_eq!(of(&[("if-match", "*")]), Ok(Condition::Present));
        assert_eq!(of(&[("if-match", "\"e\"")]), Ok(Condition::Matches("e".to_owned())));
        for pairs in [
            &[("if-none-match", "*"), ("if-match", "\"e\"")][..],
            &[("if-modified-since", MODIFIED)],
            &[("if-unmodified-since", MODIFIED)],
        ] {
            assert_eq!(of(pairs).expect_err("refused").code, Code::NotImplemented);
        }
        for list in ["\"*\"", "\"a\", \"b\"", "W/\"a\"", ""] {
            let refused = of(&[("if-none-match", list)]).expect_err("it is no ETag");
            assert_eq!(refused.code, Code::InvalidArgument, "{list}");
        }
        let twice = of(&[("if-none-match", "\"a\""), ("if-none-match", "*")]);
        assert_eq!(twice.expect_err("two of them").code, Code::InvalidArgument);
        let delete = |pairs: &[(&'static str, &str)]| delete_condition(&headers(pairs));
        assert_eq!(delete(&[("if-match", "*")]), Ok(Condition::Present));
        let refused = delete(&[("if-none-match", "*")]).expect_err("refused");
        assert_eq!(refused.code, Code::NotImplemented);
    }

    #[test]
    fn only_standard_and_reduced_redundancy_are_accepted() {
        let of = |class| storage_class(&headers(&[("x-amz-storage-class", class)]));
        assert_eq!(of("REDUCED_REDUNDANCY"), Ok(StorageClass::ReducedRedundancy));
        assert_eq!(of("STANDARD"), Ok(StorageClass::Standard));
        assert_eq!(of("GLACIER").expect_err("refused").code, Code::InvalidStorageClass);
    }

    #[test]
    fn neither_a_put_nor_a_copy_can_exceed_the_total_metadata_limit() {
        let header = |name: &str, length| {
            (name.parse().expect("a name"), "/".repeat(length).parse().expect("a value"))
        };
        let source = vec![("content-disposition".to_owned(), "d".repeat(7000))];
        let redirect = |length| copied(&source, &HeaderMap::from_iter([header(REDIRECT, length)]));
        assert!(redirect(1000).is_ok());
        assert_eq!(redirect(5200).map_err(|failure| failure.code), Err(Code::MetadataTooLarge));
        let many = (100..600).map(|number| header(&format!("{USER_PREFIX}{number}"), 1));
        let headers = many.chain([header("content-disposition", 4200)]).collect();
        assert_eq!(metadata(&headers).map_err(|failure| failure.code), Err(Code::MetadataTooLarge));
    }
}
