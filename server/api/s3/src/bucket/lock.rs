//! Handles requests for a bucket's object lock configuration.

use basalt_store::{Lock, Versioning, VersioningExclusions};
use http::StatusCode;

use super::BucketApi;
use crate::auth::decision::Authorized;
use crate::error::{Code, S3Error};
use crate::protocol::lock;
use crate::protocol::request::Request;
use crate::protocol::response::{self, S3Response};

impl BucketApi {
    pub(crate) async fn get_lock(
        &self,
        request: &Request,
        _authorized: Authorized,
    ) -> Result<S3Response, S3Error> {
        let lock = self.store.buckets().get(request.bucket()).await?.lock;
        let lock = lock.ok_or_else(|| S3Error::of(Code::ObjectLockConfigurationNotFound))?;
        Ok(response::xml(lock::lock_document(lock)))
    }

    pub(crate) async fn put_lock(
        &self,
        request: &Request,
        document: &[u8],
    ) -> Result<S3Response, S3Error> {
        self.set_lock(request.bucket(), lock::parse_lock(document)?).await?;
        Ok(response::empty(StatusCode::OK))
    }

    /// Imports an object lock configuration. The archive need not enable versioning explicitly.
    pub async fn import_lock(&self, bucket: &str, document: &[u8]) -> Result<(), S3Error> {
        let lock = lock::parse_lock(document)?;
        if self.store.buckets().get(bucket).await?.versioning == Versioning::Unset {
            self.store
                .buckets()
                .set_versioning(bucket, Versioning::Enabled, VersioningExclusions::default())
                .await?;
        }
        self.set_lock(bucket, lock).await
    }

    async fn set_lock(&self, bucket: &str, lock: Lock) -> Result<(), S3Error> {
        if self
            .store
            .buckets()
            .rules(bucket)
            .await?
            .is_some_and(|(_, rules)| rules.take_all_versions())
        {
            let text = "Remove the lifecycle rules with ExpiredObjectAllVersions or DelMarkerExpiration first.";
            return Err(S3Error::new(Code::InvalidBucketState, text));
        }
        Ok(self.store.buckets().set_lock(bucket, lock).await?)
    }
}
