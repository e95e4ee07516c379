//! Parses the fields of a version 4 signature and checks that it covers the required headers. It
//! does not verify the signature. Errors use S3's messages.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt::Display;

use basalt_encoding::date;
use http::HeaderMap;

use super::denied;
use crate::error::{Code, S3Error};
use crate::protocol::extensions::FORCE;
use crate::protocol::headers::HeaderLookup;
use crate::protocol::signature::sigv4::{self, Scope};
use crate::protocol::target::Query;

/// Parameters of presigned URLs that are not headers in another place.
pub(super) const PRESIGN_PARAMETERS: [&str; 7] = [
    "x-amz-algorithm",
    "x-amz-credential",
    "x-amz-date",
    "x-amz-expires",
    "x-amz-signedheaders",
    "x-amz-signature",
    "x-amz-security-token",
];

pub(super) const NO_DATE: &str = "AWS authentication requires a valid Date or x-amz-date header.";
/// As long as the name of a host.
const REGION_BYTES_MAX: usize = 253;

/// The part of the request that holds the signature fields.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ClaimLocation {
    Header,
    Query,
    /// In the fields of a form.
    Form,
}

impl ClaimLocation {
    /// The error for a malformed version 4 credential.
    pub(super) fn malformed(self, credential: &str, what: impl Display) -> S3Error {
        match self {
            Self::Header => {
                let text = format!("The authorization header is malformed; {what}");
                S3Error::new(Code::AuthorizationHeaderMalformed, text)
            }
            Self::Query => {
                query_error(format!("Error parsing the X-Amz-Credential parameter; {what}"))
            }
            Self::Form => S3Error::argument("x-amz-credential", credential, what.to_string()),
        }
    }
}

/// The error for a malformed version 4 presigned URL.
pub(super) fn query_error(text: impl Into<Cow<'static, str>>) -> S3Error {
    S3Error::new(Code::AuthorizationQueryParametersError, text)
}

/// The fields common to all kinds of version 4 signature.
pub(super) struct SignatureClaim<'a> {
    pub(super) credential: &'a str,
    pub(super) access_key: &'a str,
    pub(super) scope: Scope,
    pub(super) signed_at_ms: u64,
    pub(super) header_names: Vec<&'a str>,
    pub(super) signature: &'a str,
}

impl<'a> SignatureClaim<'a> {
    pub(super) fn new(
        credential: &'a str,
        timestamp: &str,
        header_names: &'a str,
        signature: &'a str,
        stands: ClaimLocation,
    ) -> Result<Self, S3Error> {
        let malformed = |what: String| stands.malformed(credential, what);
        let of_other_form = || {
            let form = "<YOUR-AKID>/YYYYMMDD/REGION/SERVICE/aws4_request";
            malformed(format!("the Credential is mal-formed; expecting \"{form}\"."))
        };
        // An access key may hold a slash.
        let mut parts = credential.rsplitn(5, '/');
        let mut part = || parts.next().ok_or_else(of_other_form);
        let (terminator, service, region, day) = (part()?, part()?, part()?, part()?);
        let access_key = part()?;
        if terminator != "aws4_request" {
            if access_key.contains('/') {
                return Err(of_other_form());
            }
            let text = "This endpoint uses \"aws4_request\".";
            return Err(malformed(format!("incorrect terminal \"{terminator}\". {text}")));
        }
        let service = match service {
            "s3" => "s3",
            "sts" => "sts",
            "s3tables" => "s3tables",
            "execute-api" => "execute-api",
            other => {
                let text = "This endpoint belongs to \"s3\".";
                return Err(malformed(format!("incorrect service \"{other}\". {text}")));
            }
        };
        if day.len() != 8 || !day.bytes().all(|byte| byte.is_ascii_digit()) {
            let text = "This date in the credential must be in the format \"yyyyMMdd\".";
            return Err(malformed(format!("incorrect date format \"{day}\". {text}")));
        }
        // Some clients name none, and some the host.
        if region.len() > REGION_BYTES_MAX || !region.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(malformed("the region is not valid.".to_owned()));
        }
        let signed_at_ms = date::parse_compact(timestamp).ok_or_else(|| match stands {
            ClaimLocation::Header => denied(NO_DATE),
            ClaimLocation::Query => query_error(
                "X-Amz-Date must be in the ISO8601 Long Format \"yyyyMMdd'T'HHmmss'Z'\"",
            ),
            ClaimLocation::Form => {
                let why = "X-Amz-Date must be formated via ISO8601 Long format";
                S3Error::argument("X-Amz-Date", timestamp, why)
            }
        })?;
        if day != &timestamp[..8] {
            let (is, signed) = (format!("Invalid credential date \"{day}\"."), &timestamp[..8]);
            return Err(match stands {
                ClaimLocation::Header | ClaimLocation::Form => malformed(
                    "Invalid credential date. Date is not the same as X-Amz-Date.".to_owned(),
                ),
                ClaimLocation::Query => query_error(format!(
                    "{is} This date is not the same as X-Amz-Date: \"{signed}\"."
                )),
            });
        }
        let mut header_names: Vec<&str> = header_names.split(';').collect();
        header_names.sort_unstable();
        let count = header_names.len();
        header_names.dedup();
        if header_names.len() != count {
            return Err(malformed("a header is named twice in SignedHeaders.".to_owned()));
        }
        let scope = Scope { timestamp: timestamp.to_owned(), region: region.to_owned(), service };
        Ok(Self { credential, access_key, scope, signed_at_ms, header_names, signature })
    }
}

const FIELDS: [&str; 3] = ["Credential", "SignedHeaders", "Signature"];

/// `Credential=..., SignedHeaders=..., Signature=...`, each exactly once, in any order.
pub(super) fn header_fields(fields: &str) -> Result<[&str; 3], S3Error> {
    let malformed = |what: String| ClaimLocation::Header.malformed("", what);
    let mut fields = fields.split(',').map(str::trim);
    let [Some(first), Some(second), Some(third), None] = std::array::from_fn(|_| fields.next())
    else {
        let text = "the authorization header requires three components: Credential, SignedHeaders, and \
                    Signature.";
        return Err(malformed(text.to_owned()));
    };
    let mut found: [Option<&str>; 3] = [None; 3];
    for field in [first, second, third] {
        let (name, value) = field.split_once('=').ok_or_else(|| {
            malformed(format!("the authorization component \"{field}\" is malformed."))
        })?;
        if let Some(index) = FIELDS.iter().position(|known| *known == name) {
            found[index] = Some(value);
        }
    }
    // Whatever else stands there, or stands there twice, takes the place of one of them.
    match found.iter().position(Option::is_none) {
        Some(index) => Err(malformed(format!("missing {}.", FIELDS[index]))),
        None => Ok(found.map(Option::unwrap_or_default)),
    }
}

/// Checks that every signed header is present, except `Expect`, which a proxy may remove, and that
/// every header that could change the request's meaning is signed.
pub(super) fn check_signed_headers(
    headers: &HeaderMap,
    names: &[&str],
    location: ClaimLocation,
) -> Result<(), S3Error> {
    for name in names {
        let is_lower_case = !name.bytes().any(|byte| byte.is_ascii_uppercase());
        if !is_lower_case || !(headers.has(name) || *name == sigv4::EXPECT) {
            let text = format!("The signed header '{name}' is not in the request.");
            return Err(denied(text));
        }
    }
    if headers.get_all(http::header::HOST).iter().count() > 1 {
        return Err(denied("The request has more than one host header."));
    }
    // The payload hash is the last line of the canonical request, so it is signed even if it is not listed.
    // A presigned URL lists every header that its holder may add.
    let is_hash =
        |name: &str| name == "x-amz-content-sha256" && matches!(location, ClaimLocation::Header);
    let is_signed = |name: &str| names.binary_search(&name).is_ok() || is_hash(name);
    let must_be_signed =
        std::iter::once("host").chain(headers.keys().map(http::HeaderName::as_str));
    let is_open = |name: &&str| {
        (["host", FORCE].contains(name) || name.starts_with("x-amz-")) && !is_signed(name)
    };
    let open: BTreeSet<&str> = must_be_signed.filter(is_open).collect();
    if open.is_empty() {
        return Ok(());
    }
    let names: Vec<&str> = open.into_iter().collect();
    let text = "There were headers present in the request which were not signed";
    Err(denied(text).with("HeadersNotSigned", names.join(", ")))
}

/// Removes the headers that a presigned URL does not cover, if they would have no effect anyway. MinIO
/// accepts them, and upload code for browsers often sends them.
pub(crate) fn remove_unsigned_without_effect(query: &Query, headers: &mut HeaderMap) {
    const WITHOUT_EFFECT: [(&str, Option<&str>); 7] = [
        ("x-amz-acl", None),
        ("x-amz-api-version", None),
        ("x-amz-content-sha256", Some(sigv4::UNSIGNED_PAYLOAD)),
        ("x-amz-date", None),
        ("x-amz-request-payer", None),
        ("x-amz-storage-class", Some("STANDARD")),
        ("x-amz-user-agent", None),
    ];
    let Some(signed) = query.get("X-Amz-SignedHeaders") else { return };
    for (name, only_value) in WITHOUT_EFFECT {
        let has_effect =
            only_value.is_some_and(|only| headers.get_all(name).iter().any(|it| it != only));
        if !has_effect && !signed.split(';').any(|it| it == name) {
            headers.remove(name);
        }
    }
}

/// What the query of a presigned URL says in place of headers.
pub(super) fn hoisted_headers(query: &Query) -> Vec<(String, String)> {
    query
        .iter()
        .map(|parameter| (parameter.name.to_ascii_lowercase(), parameter.value.clone()))
        .filter(|(name, _)| {
            name.starts_with("x-amz-") && !PRESIGN_PARAMETERS.contains(&name.as_str())
        })
        .collect()
}

/// The value of a header that may occur once.
pub(super) fn single_header<'a>(
    headers: &'a HeaderMap,
    name: &str,
) -> Result<Option<&'a str>, S3Error> {
    let mut values = headers.values_of(name);
    let first = values.next();
    if values.next().is_some() {
        let text = format!("The header {name} occurs more than once.");
        return Err(S3Error::new(Code::InvalidArgument, text));
    }
    match first.map(http::HeaderValue::to_str) {
        None => Ok(None),
        Some(Ok(value)) => Ok(Some(value.trim())),
        Some(Err(_)) => {
            Err(S3Error::new(Code::InvalidArgument, format!("The header {name} is not text.")))
        }
    }
}
