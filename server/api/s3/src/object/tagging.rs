//! Handles requests for the tags of an object version.

use basalt_notify::events::Kind;
use basalt_store::Tags;
use bytes::Bytes;
use http::StatusCode;
use http_body::Body;

use super::ObjectApi;
use crate::auth::decision::{Authorized, PendingAuthorization};
use crate::auth::permissions::{PUT_TAGS, RequiredPermission};
use crate::error::S3Error;
use crate::limits::timeouts::ConnectionWatchdog;
use crate::protocol::body;
use crate::protocol::request::Request;
use crate::protocol::response::{self, S3Response};
use crate::protocol::tagging::{check_of_object, document, parse};
use crate::protocol::version_id::{requested_version, set_version};

impl ObjectApi {
    pub(crate) async fn get_object_tags(
        &self,
        request: &Request,
        authorized: Authorized,
    ) -> Result<S3Response, S3Error> {
        let version = requested_version(request)?;
        let info = self.store.objects().head(request.bucket(), request.key(), version).await?;
        let asked = request.parameter("versionId");
        authorized.check_tags(request.bucket(), request.key(), asked, &info.tags)?;
        let mut answer = response::xml(document(&info.tags));
        set_version(&mut answer, info.version);
        Ok(answer)
    }

    pub(crate) async fn put_object_tags<B: Body<Data = Bytes> + Unpin>(
        &self,
        request: &Request,
        admitted: PendingAuthorization,
        body: &mut B,
        watch: &ConnectionWatchdog,
    ) -> Result<S3Response, S3Error> {
        let PendingAuthorization { mut requester, payload } = admitted;
        requester.require_any_policy()?;
        let tags = parse(&body::document(request, payload, body, watch).await?)?;
        check_of_object(&tags)?;
        requester.add_tags(&tags);
        let version = request.parameter("versionId");
        let need =
            RequiredPermission::of_version(PUT_TAGS, request.bucket(), request.key(), version);
        self.auth.check(&requester, &need).await?;
        self.set_tags(request, &tags, Kind::PutTags, StatusCode::OK).await
    }

    pub(crate) async fn delete_object_tags(
        &self,
        request: &Request,
        _authorized: Authorized,
    ) -> Result<S3Response, S3Error> {
        self.set_tags(request, &Tags::new(), Kind::DeleteTags, StatusCode::NO_CONTENT).await
    }

    async fn set_tags(
        &self,
        request: &Request,
        tags: &Tags,
        kind: Kind,
        status: StatusCode,
    ) -> Result<S3Response, S3Error> {
        let asked = requested_version(request)?;
        let version =
            self.store.objects().set_tags(request.bucket(), request.key(), asked, tags).await?;
        self.events.announce_unread(request, kind, version).await;
        let mut answer = response::empty(status);
        set_version(&mut answer, version);
        Ok(answer)
    }
}
