//! Parses and writes server-side encryption headers and a bucket's encryption configuration.
//! An SSE-C key never appears in a response.

use basalt_encoding::xml::Writer;
use basalt_sets::encryption::{KEY_ARN, key_name_in};
use basalt_store::{DefaultEncryption, Encryption, Envelope, RequestedEncryption};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use http::{HeaderMap, HeaderName};

use super::response::{self, S3Response};
use crate::error::{Code, S3Error};
use crate::protocol::headers::HeaderLookup;
use crate::xml::{self, Element, malformed};

/// The algorithm header, and the prefix of the other encryption headers of a read or write.
pub const ALGORITHM: &str = "x-amz-server-side-encryption";
pub const KEY_ID: &str = "x-amz-server-side-encryption-aws-kms-key-id";
pub const CONTEXT: &str = "x-amz-server-side-encryption-context";
pub const BUCKET_KEY: &str = "x-amz-server-side-encryption-bucket-key-enabled";
/// Algorithm, key, and the key's MD5.
pub const CUSTOMER: [&str; 3] = [
    "x-amz-server-side-encryption-customer-algorithm",
    "x-amz-server-side-encryption-customer-key",
    "x-amz-server-side-encryption-customer-key-md5",
];
pub const CUSTOMER_OF_SOURCE: [&str; 3] = [
    "x-amz-copy-source-server-side-encryption-customer-algorithm",
    "x-amz-copy-source-server-side-encryption-customer-key",
    "x-amz-copy-source-server-side-encryption-customer-key-md5",
];

pub const AES: &str = "AES256";
pub const KMS: &str = "aws:kms";
/// In base64; it rests in the object's envelope.
const CONTEXT_BYTES_MAX: usize = 512;
pub const ROOT: &str = "ServerSideEncryptionConfiguration";
const DEFAULT: &str = "ApplyServerSideEncryptionByDefault";
const BLOCKED: &str = "BlockedEncryptionTypes";

/// Whether a header of that name is one of those that are understood here.
pub(crate) fn is_known(name: &str) -> bool {
    [ALGORITHM, KEY_ID, CONTEXT, BUCKET_KEY].contains(&name)
        || CUSTOMER.contains(&name)
        || CUSTOMER_OF_SOURCE.contains(&name)
}

/// Whether the headers say anything about the encryption of the request's own object.
pub(crate) fn has_encryption_headers(headers: &HeaderMap) -> bool {
    headers.keys().any(|name| name.as_str().starts_with(ALGORITHM))
}

/// A policy is asked about one value, so there must be no other.
pub fn one<'a>(headers: &'a HeaderMap, name: &str) -> Result<Option<&'a str>, S3Error> {
    let mut values = headers.values_of(name).map(http::HeaderValue::to_str);
    match (values.next().transpose(), values.next()) {
        (Ok(value), None) => Ok(value),
        _ => Err(S3Error::new(
            Code::InvalidArgument,
            format!("{name} must be a single ASCII value."),
        )),
    }
}

pub(crate) fn of_server(headers: &HeaderMap) -> Result<Option<RequestedEncryption>, S3Error> {
    if let Some(value) = one(headers, BUCKET_KEY)?.filter(|value| !is_flag(value)) {
        return Err(S3Error::argument(BUCKET_KEY, value, "The value must be true or false."));
    }
    match (one(headers, ALGORITHM)?, one(headers, KEY_ID)?, one(headers, CONTEXT)?) {
        (None, None, None) => Ok(None),
        (Some(AES), None, None) => Ok(Some(RequestedEncryption::Server)),
        (Some(KMS), named, context) => {
            let name =
                named.filter(|named| !named.is_empty()).map(|named| key_name_in(named).to_owned());
            let context = context.map(checked_context).transpose()?.unwrap_or_default();
            Ok(Some(RequestedEncryption::Master { name, context }))
        }
        (None | Some(AES), ..) => {
            let text = "Server Side Encryption with AWS KMS managed key requires HTTP header \
                        x-amz-server-side-encryption : aws:kms";
            Err(S3Error::new(Code::InvalidArgument, text))
        }
        (Some(other), ..) => Err(S3Error::argument(
            ALGORITHM,
            other,
            "The encryption method specified is not supported",
        )),
    }
}

fn is_flag(text: &str) -> bool {
    text.eq_ignore_ascii_case("true") || text.eq_ignore_ascii_case("false")
}

fn checked_context(text: &str) -> Result<String, S3Error> {
    type Pairs = std::collections::BTreeMap<String, String>;
    let are_pairs =
        BASE64.decode(text).is_ok_and(|json| serde_json::from_slice::<Pairs>(&json).is_ok());
    if are_pairs && text.len() <= CONTEXT_BYTES_MAX {
        return Ok(text.to_owned());
    }
    let why = format!(
        "The encryption context must be a JSON object of strings, in at most \
         {CONTEXT_BYTES_MAX} bytes of base64."
    );
    Err(S3Error::argument(CONTEXT, text, why))
}

/// Adds the response headers that describe the encryption of an object or upload.
pub(crate) fn set_encryption_headers(
    answer: &mut S3Response,
    envelope: Option<&Envelope>,
    asked: &HeaderMap,
) {
    let mut set = |name, value: &str| response::set(answer, HeaderName::from_static(name), value);
    match envelope.map(Envelope::encryption) {
        None => {}
        Some(Encryption::Server) => set(ALGORITHM, AES),
        Some(Encryption::Master { name, context }) => {
            set(ALGORITHM, KMS);
            let arn = if envelope.is_some_and(Envelope::has_bare_key_id) { "" } else { KEY_ARN };
            set(KEY_ID, &format!("{arn}{name}"));
            if !context.is_empty() {
                set(CONTEXT, context);
            }
        }
        Some(Encryption::Customer) => {
            set(CUSTOMER[0], AES);
            if let Ok(Some(md5)) = one(asked, CUSTOMER[2]) {
                set(CUSTOMER[2], md5);
            }
        }
    }
}

/// The default encryption, and whether SSE-C is blocked.
pub(crate) fn parse(document: &[u8]) -> Result<(Option<DefaultEncryption>, Option<bool>), S3Error> {
    let root = xml::parse(document, ROOT)?;
    root.allow_only(&["Rule"], &[])?;
    let rule = root.one("Rule")?;
    rule.allow_only(&[DEFAULT, "BucketKeyEnabled", BLOCKED], &[])?;
    let has_bucket_key = rule.flag("BucketKeyEnabled")?.unwrap_or(false);
    let default = rule.child(DEFAULT).map(|default| parse_default(default, has_bucket_key));
    let blocks = rule.child(BLOCKED).map(parse_blocked).transpose()?.flatten();
    if default.is_none() && blocks.is_none() {
        return Err(malformed(&format!("the Rule has neither {DEFAULT} nor {BLOCKED}")));
    }
    Ok((default.transpose()?, blocks))
}

fn parse_blocked(blocked: &Element) -> Result<Option<bool>, S3Error> {
    blocked.allow_only(&[], &["EncryptionType"])?;
    blocked.children.iter().try_fold(None, |blocks, one| match one.text.trim() {
        "SSE-C" => Ok(Some(true)),
        "NONE" => Ok(blocks.or(Some(false))),
        _ => Err(malformed("an EncryptionType must be SSE-C or NONE")),
    })
}

fn parse_default(default: &Element, has_bucket_key: bool) -> Result<DefaultEncryption, S3Error> {
    default.allow_only(&["SSEAlgorithm", "KMSMasterKeyID"], &[])?;
    let named = default.leaf("KMSMasterKeyID")?.unwrap_or_default().trim();
    let master_key = match default.leaf("SSEAlgorithm")?.map(str::trim) {
        Some(AES) if named.is_empty() => None,
        Some(AES) => return Err(malformed("KMSMasterKeyID is valid only with aws:kms")),
        Some(KMS) => Some(named.to_owned()),
        _ => return Err(malformed("the SSEAlgorithm has to be AES256 or aws:kms")),
    };
    Ok(DefaultEncryption { master_key, has_bucket_key })
}

/// The document of the default encryption alone.
pub fn document(default: &DefaultEncryption) -> String {
    write(Some(default), None)
}

pub(crate) fn write(default: Option<&DefaultEncryption>, blocks: Option<bool>) -> String {
    let mut xml = Writer::s3(ROOT);
    xml.element("Rule", |xml| {
        if let Some(DefaultEncryption { master_key, has_bucket_key }) = default {
            xml.element(DEFAULT, |xml| {
                xml.text("SSEAlgorithm", if master_key.is_some() { KMS } else { AES });
                if let Some(named) = master_key.as_ref().filter(|named| !named.is_empty()) {
                    xml.text("KMSMasterKeyID", named);
                }
            });
            if *has_bucket_key {
                xml.flag("BucketKeyEnabled", true);
            }
        }
        if let Some(blocks) = blocks {
            let name = if blocks { "SSE-C" } else { "NONE" };
            xml.element(BLOCKED, |xml| xml.text("EncryptionType", name));
        }
    });
    xml.finish()
}
