//! Handles requests for the tags of a bucket.

use basalt_store::BucketSetting;
use basalt_store::Tags;
use bytes::Bytes;
use http::StatusCode;
use http_body::Body;

use super::BucketApi;
use crate::auth::decision::Authorized;
use crate::error::{Code, S3Error};
use crate::limits::timeouts::ConnectionWatchdog;
use crate::protocol::body;
use crate::protocol::request::Request;
use crate::protocol::response::{self, S3Response};
use crate::protocol::tagging::{check_of_bucket, document, parse};

impl BucketApi {
    pub(crate) async fn get_bucket_tags(
        &self,
        request: &Request,
        _authorized: Authorized,
    ) -> Result<S3Response, S3Error> {
        match self.store.buckets().setting(request.bucket(), BUCKET_TAGS).await? {
            Some(kept) => Ok(response::xml(document(&parse(&kept)?))),
            None => Err(S3Error::of(Code::NoSuchTagSet)),
        }
    }

    pub(crate) async fn put_bucket_tags<B: Body<Data = Bytes> + Unpin>(
        &self,
        request: &Request,
        authorized: Authorized,
        body: &mut B,
        watch: &ConnectionWatchdog,
    ) -> Result<S3Response, S3Error> {
        let document = body::document(request, authorized, body, watch).await?;
        self.tag_bucket(request.bucket(), &document).await?;
        Ok(response::empty(StatusCode::NO_CONTENT))
    }

    /// Gives a bucket the tags of a document.
    pub async fn tag_bucket(&self, bucket: &str, document: &[u8]) -> Result<(), S3Error> {
        let tags = parse(document)?;
        check_of_bucket(&tags)?;
        Ok(self.store.buckets().set_setting(bucket, BUCKET_TAGS, encode_bucket_tags(&tags)).await?)
    }

    pub(crate) async fn delete_bucket_tags(
        &self,
        request: &Request,
        _authorized: Authorized,
    ) -> Result<S3Response, S3Error> {
        self.store.buckets().set_setting(request.bucket(), BUCKET_TAGS, None).await?;
        Ok(response::empty(StatusCode::NO_CONTENT))
    }
}

/// The setting of a bucket that holds the document of its tags.
pub(super) const BUCKET_TAGS: &str = BucketSetting::Tags.name();

/// Encodes tags as the stored bucket setting.
pub(crate) fn encode_bucket_tags(tags: &Tags) -> Option<Bytes> {
    (!tags.is_empty()).then(|| Bytes::from(document(tags)))
}
