//! Parses `x-amz-copy-source`.

use basalt_encoding::percent::decode;
use basalt_store::VersionName;
use bytes::Bytes;
use http::HeaderMap;

use super::request::{check_bucket_name, check_key};
use super::version_id::parse_name;
use crate::error::{Code, S3Error};

/// Where a copy comes from.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct CopySourceObject {
    pub(crate) bucket: String,
    pub(crate) key: Bytes,
    pub(crate) version: Option<VersionName>,
}

impl CopySourceObject {
    pub(crate) fn bucket(&self) -> &str {
        &self.bucket
    }

    pub(crate) fn key(&self) -> &Bytes {
        &self.key
    }

    /// A failure is about the source, not about what the request writes.
    pub(crate) fn named_in(&self, failure: S3Error) -> S3Error {
        let key = String::from_utf8_lossy(&self.key);
        match failure.code {
            Code::NoSuchBucket => failure.with("BucketName", &self.bucket),
            Code::NoSuchKey => failure.with("Key", key),
            Code::NoSuchVersion => {
                failure.with("Key", key).with("VersionId", self.version().unwrap_or_default())
            }
            _ => failure,
        }
    }

    /// The source version ID in request syntax.
    pub(crate) fn version(&self) -> Option<String> {
        self.version.map(|version| version.to_string())
    }

    pub(crate) fn of(headers: &HeaderMap) -> Result<Self, S3Error> {
        let value = headers.get("x-amz-copy-source").expect("the operation was told by it");
        let shown = String::from_utf8_lossy(value.as_bytes());
        let invalid = |text: &'static str| S3Error::argument("x-amz-copy-source", &*shown, text);
        let value = value.to_str().map_err(|_| invalid("x-amz-copy-source is not text."))?;
        let (path, version) = match value.split_once("?versionId=") {
            Some((path, version)) => (path, Some(version)),
            None => (value, None),
        };
        let version = version.filter(|id| !id.is_empty()).map(parse_name).transpose()?;
        let path = decode(path, false).ok_or_else(|| invalid("Invalid copy source encoding"))?;
        let (bucket, key) = path
            .strip_prefix('/')
            .unwrap_or(&path)
            .split_once('/')
            .filter(|(_, key)| !key.is_empty())
            .ok_or_else(|| invalid("x-amz-copy-source must name a bucket and a key."))?;
        check_bucket_name(bucket)?;
        check_key(key.as_bytes())?;
        let key = Bytes::copy_from_slice(key.as_bytes());
        Ok(Self { bucket: bucket.to_owned(), key, version })
    }
}
