//! A request after its signature was verified: names checked, headers merged.

use basalt_engine::units::OBJECT_KEY_BYTES_MAX;
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method};

use super::checksum;
use super::context::EventContext;
use super::copy_source::CopySourceObject;
use super::keep_alive::KeepAlive;
use super::operation::Operation;
use super::target::Target;
use crate::error::{Code, S3Error};
use crate::protocol::headers::HeaderLookup;

/// The id that this server shows as the owner of everything.
pub const OWNER_ID: &str = "6261736c74000000000000000000000000000000000000000000000000000001";
pub(crate) const OWNER_NAME: &str = "basalt";

/// Optional headers that SDKs send empty when a program leaves the setting blank; a star stands for any ending. The source
/// of a copy, conditions and digests are not listed: a write without them could destroy data.
const ABSENT_IF_EMPTY: [&str; 19] = [
    "x-amz-acl",
    "x-amz-checksum-algorithm",
    "x-amz-checksum-type",
    "x-amz-copy-source-server-side-encryption-*",
    "x-amz-expected-bucket-owner",
    "x-amz-grant-*",
    "x-amz-max-parts",
    "x-amz-metadata-directive",
    "x-amz-mfa",
    "x-amz-object-lock-*",
    "x-amz-object-ownership",
    "x-amz-part-number-marker",
    "x-amz-sdk-checksum-algorithm",
    "x-amz-server-side-encryption*",
    "x-amz-source-expected-bucket-owner",
    "x-amz-storage-class",
    "x-amz-tagging*",
    "x-amz-transition-default-minimum-object-size",
    "x-amz-website-redirect-location",
];

pub struct Request {
    pub(crate) operation: Operation,
    pub(crate) target: Target,
    pub(crate) headers: HeaderMap,
    /// What a copy comes from: read once, for the check and for the copy.
    pub(crate) origin: Option<CopySourceObject>,
    pub(crate) event_context: EventContext,
    pub(crate) is_anonymous: bool,
    pub(crate) keep_alive: KeepAlive,
}

impl Request {
    /// `hoisted` are parameters of a presigned URL that stand for headers; the signature covers
    /// them.
    pub(crate) fn new(
        method: &Method,
        mut target: Target,
        mut headers: HeaderMap,
        hoisted: Vec<(String, String)>,
    ) -> Result<Self, S3Error> {
        let (of_body, others) = hoisted.into_iter().partition(|(name, _)| states_checksum(name));
        merge(&mut headers, others)?;
        remove_empty(&mut headers);
        target.query.remove_if_empty("versionId");
        let operation = Operation::of(method, &target, &headers)?;
        // This one's checksum is of the object.
        if operation == Operation::CompleteUpload {
            merge(&mut headers, of_body)?;
        }
        if let Some(bucket) = &target.bucket {
            check_bucket_name(bucket)?;
        }
        if let Some(key) = &target.key {
            check_key(key)?;
        }
        // Every bucket has the same owner, that of a copy's source too.
        for name in ["x-amz-expected-bucket-owner", "x-amz-source-expected-bucket-owner"] {
            if headers.values_of(name).any(|owner| owner.as_bytes() != OWNER_ID.as_bytes()) {
                let reason = "The bucket's owner is not the expected one.";
                return Err(S3Error::with_reason(Code::AccessDenied, "Access Denied.", reason));
            }
        }
        let origin = match operation {
            Operation::CopyObject | Operation::CopyPart => Some(CopySourceObject::of(&headers)?),
            _ => None,
        };
        Ok(Self {
            operation,
            target,
            headers,
            origin,
            event_context: EventContext::default(),
            is_anonymous: false,
            keep_alive: KeepAlive::default(),
        })
    }

    /// Of an operation on a bucket or object.
    pub(crate) fn bucket(&self) -> &str {
        self.target.bucket.as_deref().expect("the operation was told by it")
    }

    /// Of an operation on an object.
    pub(crate) fn key(&self) -> &Bytes {
        self.target.key.as_ref().expect("the operation was told by it")
    }

    /// Of a copy.
    pub(crate) fn origin(&self) -> &CopySourceObject {
        self.origin.as_ref().expect("the operation was told by it")
    }

    pub(crate) fn parameter(&self, name: &str) -> Option<&str> {
        self.target.query.get(name)
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.value_of(name).and_then(|value| value.to_str().ok())
    }
}

/// Removes the optional headers that have no value. Call it after the signature, which covers them, is verified.
pub(crate) fn remove_empty(headers: &mut HeaderMap) {
    let is_optional = |name: &HeaderName| {
        ABSENT_IF_EMPTY.iter().any(|pattern| match pattern.strip_suffix('*') {
            Some(beginning) => name.as_str().starts_with(beginning),
            None => name == pattern,
        })
    };
    let empty = headers.iter().filter(|(name, value)| value.is_empty() && is_optional(name));
    for name in empty.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
        if headers.get_all(&name).iter().all(HeaderValue::is_empty) {
            headers.remove(name);
        }
    }
}

/// A link is made before there is a body, and SDKs write the checksum of an empty one into it: what a
/// link says of its body binds none.
fn states_checksum(parameter: &str) -> bool {
    checksum::algorithm_of_header(parameter).is_some()
}

fn merge(headers: &mut HeaderMap, hoisted: Vec<(String, String)>) -> Result<(), S3Error> {
    for (name, value) in hoisted {
        let invalid = || {
            let text = format!("The parameter {name} is not a valid header.");
            S3Error::argument(&name, &value, text)
        };
        let header: HeaderName = name.parse().map_err(|_| invalid())?;
        let value = HeaderValue::from_bytes(value.as_bytes()).map_err(|_| invalid())?;
        if headers.get(&header).is_some_and(|there| *there != value) {
            let text = format!("{name} has different values as a query parameter and as a header.");
            return Err(S3Error::argument(
                &name,
                &*String::from_utf8_lossy(value.as_bytes()),
                text,
            ));
        }
        headers.insert(header, value);
    }
    Ok(())
}

pub(crate) fn check_key(key: &[u8]) -> Result<(), S3Error> {
    if key.len() <= OBJECT_KEY_BYTES_MAX {
        return Ok(());
    }
    let text = format!("The key has {} bytes; {OBJECT_KEY_BYTES_MAX} are allowed.", key.len());
    Err(S3Error::too_large(Code::KeyTooLong, key.len() as u64, OBJECT_KEY_BYTES_MAX as u64, text))
}

/// S3's rules for names of buckets, and this server's own reserved one.
pub fn check_bucket_name(name: &str) -> Result<(), S3Error> {
    let plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let bytes = name.as_bytes();
    let well_formed = (3..=63).contains(&bytes.len())
        && bytes.iter().all(|&byte| plain(byte) || byte == b'-' || byte == b'.')
        && plain(bytes[0])
        && plain(bytes[bytes.len() - 1])
        && !["..", ".-", "-."].iter().any(|pair| name.contains(pair));
    let is_address = name.parse::<std::net::Ipv4Addr>().is_ok();
    let is_reserved = name.starts_with("xn--")
        || name.starts_with("sthree-")
        || name.ends_with("-s3alias")
        || name.ends_with("--ol-s3")
        || name == HEALTH_BUCKET;
    if well_formed && !is_address && !is_reserved {
        return Ok(());
    }
    Err(S3Error::new(
        Code::InvalidBucketName,
        "The bucket name is not valid: use 3 to 63 characters from a-z, 0-9, '-' and '.', \
         beginning and ending with a letter or digit. IP addresses and reserved names are not \
         allowed.",
    )
    .about_limit())
}

/// The first path segment of what monitoring asks; no bucket can have this name.
pub const HEALTH_BUCKET: &str = "minio";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_names_follow_the_rules() {
        for name in ["abc", "a-b.c", "123", "my.bucket-1", &"a".repeat(63)] {
            assert!(check_bucket_name(name).is_ok(), "{name}");
        }
        let long = "a".repeat(64);
        for name in [
            "ab",
            &long,
            "Abc",
            "a_b",
            "-abc",
            "abc-",
            ".abc",
            "abc.",
            "a.-b",
            "a-.b",
            "a..b",
            "1.2.3.4",
            "xn--abc",
            "abc-s3alias",
            "minio",
            "a/b",
            "..",
            "a b",
            "äbc",
        ] {
            assert!(check_bucket_name(name).is_err(), "{name}");
        }
    }

    #[test]
    fn keys_have_up_to_1024_bytes() {
        assert!(check_key(&[b'k'; 1024]).is_ok());
        assert_eq!(check_key(&[b'k'; 1025]).expect_err("too long").code, Code::KeyTooLong);
    }

    #[test]
    fn parameters_that_stand_for_headers_must_agree_with_them() {
        let parameter = |value: &str| vec![("x-amz-meta-a".to_owned(), value.to_owned())];
        let mut headers = HeaderMap::new();
        merge(&mut headers, parameter("1")).expect("merges");
        assert_eq!(headers["x-amz-meta-a"], "1");
        merge(&mut headers, parameter("1")).expect("says the same");
        assert!(merge(&mut headers, parameter("2")).is_err());
        assert!(merge(&mut headers, parameter("a\nb")).is_err());
    }
}
