//! Adds the code-specific fields of S3 error documents. Programs read them, for example the object
//! size from InvalidRange, the signing region, or the failed condition.

use std::borrow::Cow;

use http::Method;

use super::{Code, S3Error};
use crate::protocol::target::Target;

impl S3Error {
    /// Creates an error with one of S3's several messages for the code. `reason` is the specific
    /// cause.
    pub fn told(code: Code, text: impl Into<Cow<'static, str>>, reason: impl Into<String>) -> Self {
        Self::new(code, text).with("Reason", reason)
    }

    /// Creates an error for the value of a header, parameter or element.
    pub(crate) fn argument(
        name: &str,
        value: impl Into<String>,
        message: impl Into<Cow<'static, str>>,
    ) -> Self {
        Self::new(Code::InvalidArgument, message)
            .with("ArgumentName", name)
            .with("ArgumentValue", value)
    }

    /// Creates an error for an exceeded size limit.
    pub(crate) fn too_large(
        code: Code,
        size: u64,
        size_max: u64,
        message: impl Into<Cow<'static, str>>,
    ) -> Self {
        let size_name = if code == Code::EntityTooLarge { "ProposedSize" } else { "Size" };
        Self::new(code, message)
            .with(size_name, size.to_string())
            .with("MaxSizeAllowed", size_max.to_string())
    }

    /// Adds a field unless it is already set.
    pub fn with(mut self, name: &'static str, value: impl Into<String>) -> Self {
        if self.detail(name).is_none() {
            self.details.push((name, value.into()));
        }
        self
    }

    pub fn detail(&self, name: &str) -> Option<&str> {
        self.details.iter().find(|(known, _)| *known == name).map(|(_, value)| value.as_str())
    }

    /// Adds the request fields that S3 echoes for this code.
    pub fn of_request(self, method: &Method, target: &Target) -> Self {
        let bucket = target.bucket.as_deref().unwrap_or_default();
        let key = || String::from_utf8_lossy(target.key.as_deref().unwrap_or_default());
        let parameter = |name| target.query.get(name).unwrap_or_default();
        match self.code {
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
            | Code::ServerSideEncryptionConfigurationNotFound => self.with("BucketName", bucket),
            Code::NoSuchKey => self.with("Key", key()),
            Code::NoSuchVersion => {
                self.with("Key", key()).with("VersionId", parameter("versionId"))
            }
            Code::NoSuchUpload | Code::InvalidPartOrder => {
                self.with("UploadId", parameter("uploadId"))
            }
            Code::InvalidPart if target.query.has("uploadId") => {
                self.with("UploadId", parameter("uploadId"))
            }
            Code::MethodNotAllowed | Code::AccessForbidden => {
                let resource = match (&target.bucket, &target.key) {
                    (None, _) => "SERVICE",
                    (Some(_), None) => "BUCKET",
                    (Some(_), Some(_)) => "OBJECT",
                };
                self.with("Method", method.as_str()).with("ResourceType", resource)
            }
            _ => self,
        }
    }
}
