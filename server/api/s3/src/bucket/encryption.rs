//! Handles requests for a bucket's default encryption.

use basalt_store::Bucket;
use http::StatusCode;

use super::BucketApi;
use crate::auth::decision::Authorized;
use crate::error::{Code, S3Error};
use crate::protocol::encryption::{parse, write};
use crate::protocol::request::Request;
use crate::protocol::response::{self, S3Response};

impl BucketApi {
    pub(crate) async fn get_encryption(
        &self,
        request: &Request,
        _authorized: Authorized,
    ) -> Result<S3Response, S3Error> {
        let bucket = self.store.buckets().get(request.bucket()).await?;
        let none = || S3Error::of(Code::ServerSideEncryptionConfigurationNotFound);
        Ok(response::xml(self.encryption_document(&bucket).await?.ok_or_else(none)?))
    }

    pub async fn encryption_document(
        &self,
        bucket: &Bucket,
    ) -> basalt_store::Result<Option<String>> {
        let blocks = self.store.buckets().blocks_customer_keys(&bucket.name).await?;
        let default = bucket.encryption.as_ref();
        Ok((default.is_some() || blocks.is_some()).then(|| write(default, blocks)))
    }

    /// Replaces the default encryption and the blocked types.
    pub async fn set_encryption(&self, bucket: &str, document: &[u8]) -> Result<(), S3Error> {
        let (default, blocks) = parse(document)?;
        self.store.buckets().set_encryption(bucket, default).await?;
        Ok(self.store.buckets().block_customer_keys(bucket, blocks).await?)
    }

    /// Sites share the default encryption, and not the blocked types.
    pub async fn set_shared_encryption(
        &self,
        bucket: &str,
        document: &[u8],
    ) -> Result<(), S3Error> {
        Ok(self.store.buckets().import_encryption(bucket, parse(document)?.0).await?)
    }

    pub(crate) async fn delete_encryption(
        &self,
        request: &Request,
        _authorized: Authorized,
    ) -> Result<S3Response, S3Error> {
        self.store.buckets().set_encryption(request.bucket(), None).await?;
        self.store.buckets().block_customer_keys(request.bucket(), None).await?;
        Ok(response::empty(StatusCode::NO_CONTENT))
    }
}
