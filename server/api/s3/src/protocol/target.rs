//! The request target: its raw bytes for signatures, its decoded parts for everything else.
//!
//! Percent-decoding happens once. Nothing is normalised: no dot segments, no merged slashes; a key
//! is whatever follows the bucket's slash. What does not decode to UTF-8 without NUL is refused.

use basalt_encoding::percent::decode;
use bytes::Bytes;
use http::{Method, Uri};

use crate::error::{Code, S3Error};

/// Path and query of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    pub raw_path: String,
    pub bucket: Option<String>,
    /// The host names the bucket, and the path does not.
    pub(crate) is_hosted: bool,
    pub key: Option<Bytes>,
    pub query: Query,
}

/// The parameters after the question mark, in the order in which they came. A name occurs once.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Query {
    parameters: Vec<Parameter>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Parameter {
    pub name: String,
    pub value: String,
}

impl Target {
    /// Parses a request target. `hosted` is the bucket from the host name, if any.
    pub fn of(hosted: Option<String>, uri: &Uri) -> Result<Self, S3Error> {
        match hosted {
            Some(bucket) => Self::hosted(bucket, uri.path(), uri.query()),
            None => Self::parse(uri.path(), uri.query()),
        }
    }

    /// Parses a virtual-host style target, whose whole path is the key.
    pub fn hosted(
        bucket: String,
        raw_path: &str,
        raw_query: Option<&str>,
    ) -> Result<Self, S3Error> {
        let query = Query::parse(raw_query.unwrap_or_default())?;
        let key = raw_path.strip_prefix('/').ok_or_else(|| malformed("path"))?;
        let key = decode(key, false).ok_or_else(|| malformed("key"))?;
        Ok(Self {
            raw_path: raw_path.to_owned(),
            bucket: Some(bucket),
            is_hosted: true,
            key: (!key.is_empty()).then(|| Bytes::from(key)),
            query,
        })
    }

    pub fn parse(raw_path: &str, raw_query: Option<&str>) -> Result<Self, S3Error> {
        let query = Query::parse(raw_query.unwrap_or_default())?;
        let below_root = raw_path.strip_prefix('/').ok_or_else(|| malformed("path"))?;
        let (bucket, key) = below_root.split_once('/').unwrap_or((below_root, ""));
        let bucket = decode(bucket, false).ok_or_else(|| malformed("bucket name"))?;
        let key = decode(key, false).ok_or_else(|| malformed("key"))?;
        if bucket.is_empty() && !key.is_empty() {
            return Err(S3Error::new(Code::InvalidBucketName, "The bucket name is empty."));
        }
        Ok(Self {
            raw_path: raw_path.to_owned(),
            bucket: (!bucket.is_empty()).then_some(bucket),
            is_hosted: false,
            key: (!key.is_empty()).then(|| Bytes::from(key)),
            query,
        })
    }

    /// Changes the key as the setting `compat drop_leading_slash` asks, but not the raw path.
    pub fn drop_leading_slash(&mut self) -> Result<(), S3Error> {
        self.key.as_mut().map_or(Ok(()), super::leading_slash::normalize)
    }

    /// Adds the request fields that S3 echoes for the error's code.
    pub fn annotate(&self, error: S3Error, method: &Method) -> S3Error {
        let bucket = self.bucket.as_deref().unwrap_or_default();
        let key = || String::from_utf8_lossy(self.key.as_deref().unwrap_or_default());
        let parameter = |name| self.query.get(name).unwrap_or_default();
        match error.code {
            Code::BucketAlreadyExists
            | Code::BucketAlreadyOwnedByYou
            | Code::BucketNotEmpty
            | Code::InvalidBucketName
            | Code::NoSuchBucket
            | Code::NoSuchBucketPolicy
            | Code::NoSuchCorsConfiguration
            | Code::NoSuchLifecycleConfiguration
            | Code::NoSuchPublicAccessBlock
            | Code::NoSuchTagSet
            | Code::NoSuchWebsiteConfiguration
            | Code::ObjectLockConfigurationNotFound
            | Code::OwnershipControlsNotFound
            | Code::ReplicationConfigurationNotFound
            | Code::ServerSideEncryptionConfigurationNotFound => error.with("BucketName", bucket),
            Code::NoSuchKey => error.with("Key", key()),
            Code::NoSuchVersion => {
                error.with("Key", key()).with("VersionId", parameter("versionId"))
            }
            Code::NoSuchUpload | Code::InvalidPartOrder => {
                error.with("UploadId", parameter("uploadId"))
            }
            Code::InvalidPart if self.query.has("uploadId") => {
                error.with("UploadId", parameter("uploadId"))
            }
            Code::MethodNotAllowed | Code::AccessForbidden => {
                let resource = match (&self.bucket, &self.key) {
                    (None, _) => "SERVICE",
                    (Some(_), None) => "BUCKET",
                    (Some(_), Some(_)) => "OBJECT",
                };
                error.with("Method", method.as_str()).with("ResourceType", resource)
            }
            _ => error,
        }
    }
}

impl Query {
    fn parse(raw: &str) -> Result<Self, S3Error> {
        let mut parameters: Vec<Parameter> = Vec::new();
        for pair in raw.split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let name = decode(name, true).ok_or_else(|| malformed("query"))?;
            let value = decode(value, true).ok_or_else(|| malformed("query"))?;
            let is_there = parameters.iter().any(|earlier| earlier.name == name);
            if is_there && !REPEATED.contains(&name.as_str()) {
                let message = format!("The query parameter {name} occurs more than once.");
                return Err(S3Error::argument(&name, value, message));
            }
            parameters.push(Parameter { name, value });
            if parameters.len() > PARAMETERS_MAX {
                let text = format!("The query has more than {PARAMETERS_MAX} parameters.");
                return Err(S3Error::new(Code::InvalidUri, text).about_limit());
            }
        }
        Ok(Self { parameters })
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.parameters.iter().find(|one| one.name == name).map(|one| one.value.as_str())
    }
    pub fn has(&self, name: &str) -> bool {
        self.get(name).is_some()
    }
    pub fn iter(&self) -> impl Iterator<Item = &Parameter> {
        self.parameters.iter()
    }
    pub(crate) fn remove_if_empty(&mut self, name: &str) {
        self.parameters.retain(|one| !one.value.is_empty() || one.name != name);
    }
    /// A parameter that is there and not empty.
    pub fn filled(&self, name: &str) -> Option<&str> {
        self.get(name).filter(|value| !value.is_empty())
    }
}

const PARAMETERS_MAX: usize = 64;
/// Names that stand there once for each of their values, in questions of administrators and for events.
const REPEATED: [&str; 6] = ["events", "group", "policy", "user", "userDNs", "users"];

fn malformed(what: &'static str) -> S3Error {
    let message = format!("The {what} of the request is not valid percent-encoded UTF-8.");
    S3Error::new(Code::InvalidUri, message)
}

/// Digits only: no sign, no blanks.
pub fn parse_decimal(text: &str) -> Option<u64> {
    let digits = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    if digits { text.parse().ok() } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(raw: &str) -> Result<Target, S3Error> {
        let (path, query) = raw.split_once('?').map_or((raw, None), |(p, q)| (p, Some(q)));
        Target::parse(path, query)
    }
    fn parts(raw: &str) -> (Option<String>, Option<String>) {
        let target = parse(raw).expect("parses");
        let key = target.key.map(|key| String::from_utf8(key.to_vec()).expect("UTF-8"));
        (target.bucket, key)
    }

    #[test]
    fn a_key_is_what_follows_the_bucket() {
        let some = |text: &str| Some(text.to_owned());
        assert_eq!(parts("/"), (None, None));
        assert_eq!(parts("/b"), (some("b"), None));
        assert_eq!(parts("/b/"), (some("b"), None));
        assert_eq!(parts("/b/a/b"), (some("b"), some("a/b")));
        assert_eq!(parts("/b//a"), (some("b"), some("/a")));
        assert_eq!(parts("/b/../c/./"), (some("b"), some("../c/./")));
        assert_eq!(parts("/b/%2e%2e/%2F%25"), (some("b"), some("..//%")));
        assert_eq!(parts("/b/a+b%20c"), (some("b"), some("a+b c")));
        assert_eq!(parts("/b/%01%C3%A9"), (some("b"), some("\u{1}é")));
    }

    #[test]
    fn with_the_bucket_in_the_host_the_path_is_the_key() {
        let hosted = |path| Target::hosted("b".to_owned(), path, None).expect("parses");
        assert_eq!(hosted("/").key, None);
        assert_eq!(hosted("//a%2Fb").key.as_deref(), Some(&b"/a/b"[..]));
        assert_eq!(hosted("/c/d").bucket.as_deref(), Some("b"));
        assert!(Target::hosted("b".to_owned(), "*", None).is_err());
    }

    #[test]
    fn malformed_targets_and_repeated_parameters_are_refused() {
        for raw in ["/b/%", "/b/%4", "/b/%zz", "/b/%ff", "/b/a%00b", "/b?x=%00", "b", "*", "//k"] {
            assert!(parse(raw).is_err(), "{raw}");
        }
        assert!(parse("/b?prefix=a&x=1&prefix=b").is_err());
        assert!(parse("/b?prefix=a&%70refix=b").is_err());
    }

    #[test]
    fn parameters_are_decoded_once() {
        let query = parse("/b?prefix=a%252F+b&delete&&max-keys=").expect("parses").query;
        assert_eq!(query.get("prefix"), Some("a%2F b"));
        assert_eq!(query.get("delete"), Some(""));
        assert_eq!(query.filled("max-keys"), None);
        assert!(!query.has("acl"));
    }
}
