//! Handles requests for a bucket's CORS rules, public access block and ownership controls. A
//! document is validated before it is stored, and returned in S3's format.

use bytes::Bytes;
use http::StatusCode;
use http_body::Body;

use super::BucketApi;
use crate::auth::decision::Authorized;
use crate::error::S3Error;
use crate::limits::timeouts::ConnectionWatchdog;
use crate::protocol::body::document;
use crate::protocol::configuration::Configuration;
use crate::protocol::request::Request;
use crate::protocol::response::{self, S3Response};

impl BucketApi {
    pub(crate) async fn get_configuration(
        &self,
        request: &Request,
        _authorized: Authorized,
        which: Configuration,
    ) -> Result<S3Response, S3Error> {
        let kept = self.store.buckets().setting(request.bucket(), which.setting().name()).await?;
        let kept = kept.ok_or_else(|| which.missing())?;
        Ok(response::xml(String::from_utf8_lossy(&kept).into_owned()))
    }

    pub(crate) async fn put_configuration<B: Body<Data = Bytes> + Unpin>(
        &self,
        request: &Request,
        authorized: Authorized,
        which: Configuration,
        body: &mut B,
        watch: &ConnectionWatchdog,
    ) -> Result<S3Response, S3Error> {
        let text = document(request, authorized, body, watch).await?;
        self.configure_bucket(request.bucket(), which, &text).await?;
        Ok(response::empty(StatusCode::OK))
    }

    /// Validates and stores a configuration document.
    pub async fn configure_bucket(
        &self,
        bucket: &str,
        which: Configuration,
        document: &[u8],
    ) -> Result<(), S3Error> {
        self.store.buckets().get(bucket).await?;
        let kept = Bytes::from(which.normalize(document)?);
        Ok(self.store.buckets().set_setting(bucket, which.setting().name(), Some(kept)).await?)
    }

    pub(crate) async fn delete_configuration(
        &self,
        request: &Request,
        _authorized: Authorized,
        which: Configuration,
    ) -> Result<S3Response, S3Error> {
        self.store.buckets().set_setting(request.bucket(), which.setting().name(), None).await?;
        Ok(response::empty(StatusCode::NO_CONTENT))
    }
}
