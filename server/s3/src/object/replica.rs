//! Receives replication requests in MinIO's format: versions, delete markers, deletes, and changes
//! to tags, retention or legal hold.
//!
//! Invariant: a replication request requires the ordinary permissions of its operation and the
//! replication permission. It never bypasses retention.

use basalt_engine::record::ExternalVersionId;
use basalt_engine::seam::Clock;
use basalt_notify::events::{Kind, Version};
use basalt_store::rules::replication::uuid;
use basalt_store::{
    Condition, Deleted, Deletion, Error, ObjectInfo, Put, ReplicaOrigin, ReplicaUpdate, VersionName,
};
use basalt_wire::date;
use basalt_wire::xml::Writer;
use bytes::Bytes;
use http::StatusCode;
use http_body::Body;
use md5::{Digest, Md5};

use super::ObjectApi;
use crate::auth::Authorized;
use crate::error::S3Error;
use crate::limits::timeouts::ConnectionWatchdog;
use crate::names::DELETE_MARKER;
use crate::protocol::body::{BodyExpectations, ChecksumScope, RequestBody, checked_size};
use crate::protocol::lock::RequestedLock;
use crate::protocol::operation::Operation;
use crate::protocol::replication::{MODIFIED, PROXY_REQUEST, is_marker, is_replication};
use crate::protocol::request::Request;
use crate::protocol::response::{self, S3Response, write_response};
use crate::protocol::version_id::{requested_version, set_version};
use crate::protocol::{attributes, tagging};

/// So far the time of a replica may be ahead: until then it would stay current among those that follow.
const AHEAD_MS_MAX: u64 = 15 * 60 * 1000;

/// The null version of another store is not the one of this: it gets an id, the same each time.
fn id_of(request: &Request, name: VersionName, telling: &str) -> ExternalVersionId {
    let name = match name {
        VersionName::Null => {
            let sum = Md5::new().chain_update(request.key()).chain_update(telling).finalize();
            uuid(u128::from_be_bytes(sum.into()))
        }
        name => name.to_string(),
    };
    ExternalVersionId::new(name.as_bytes()).expect("no name is longer")
}

/// The source version ID of a replication request.
pub(crate) fn original_id(request: &Request) -> Result<Option<ExternalVersionId>, S3Error> {
    let name = requested_version(request)?.filter(|_| is_replication(&request.headers));
    // CreateMultipartUpload carries no modification time.
    let telling = request.header("x-minio-source-etag").or(request.header(MODIFIED));
    Ok(name.map(|name| id_of(request, name, telling.unwrap_or_default())))
}

fn amendment(request: &Request) -> Result<ReplicaUpdate, S3Error> {
    let RequestedLock { retention, is_held } = RequestedLock::of(&request.headers)?;
    let keeps_tags =
        request.operation == Operation::CopyObject && !tagging::are_replaced(&request.headers)?;
    let has_tags = !keeps_tags && request.headers.contains_key("x-amz-tagging");
    let tags = has_tags.then(|| tagging::of_headers(&request.headers)).transpose()?;
    Ok(ReplicaUpdate { tags, retention, is_held })
}

impl ObjectApi {
    /// The source modification time of a replication request.
    pub(crate) fn original_ms(&self, request: &Request) -> Result<Option<u64>, S3Error> {
        if !is_replication(&request.headers) {
            return Ok(None);
        }
        let (said, now_ms) =
            (request.header(MODIFIED).unwrap_or_default(), self.store.runtime().wall().0);
        let modified_ms = date::parse_iso(said).filter(|said| *said <= now_ms + AHEAD_MS_MAX);
        let text = "A replica needs the modification time of its source version, in ISO 8601 \
            and not in the future; check the clocks of both servers.";
        modified_ms.map(Some).ok_or_else(|| S3Error::argument(MODIFIED, said, text))
    }

    fn original(&self, request: &Request) -> Result<ReplicaOrigin, S3Error> {
        let both = original_id(request)?.zip(self.original_ms(request)?);
        let (id, modified_ms) = both.expect("it is a request of replication that names a version");
        Ok(ReplicaOrigin { id, modified_ms })
    }

    pub(crate) async fn receive_version<B: Body<Data = Bytes> + Unpin>(
        &self,
        request: &Request,
        authorized: Authorized,
        body: &mut B,
        watch: &ConnectionWatchdog,
    ) -> Result<S3Response, S3Error> {
        let (original, headers) = (self.original(request)?, &request.headers);
        let expected = BodyExpectations::new(authorized, headers, ChecksumScope::BODY)?;
        let metadata = attributes::metadata(headers)?;
        let put = Put {
            bucket: request.bucket().to_owned(),
            key: request.key().clone(),
            size: checked_size(&expected)?,
            class: attributes::storage_class(headers)?,
            metadata: metadata.clone(),
            tags: tagging::of_headers(headers)?,
            condition: Condition::None,
        };
        let extension = self.requested_extension(&put.bucket, headers).await?;
        let mut body = RequestBody::new(body, watch, expected);
        let store = self.store_to_write(headers)?;
        if let Some(written) =
            store.objects().put_replica(put, extension, original, &mut body).await?
        {
            self.events.announce(request, Kind::Put, || Version::written(&written, metadata));
            let mut answer = write_response(&written);
            crate::protocol::encryption::set_encryption_headers(
                &mut answer,
                written.envelope.as_ref(),
                headers,
            );
            return Ok(answer);
        }
        let info = self.amended(request, original.id).await?;
        let mut answer = response::empty(StatusCode::OK);
        response::set(&mut answer, http::header::ETAG, &format!("\"{}\"", info.etag));
        set_version(&mut answer, info.version);
        Ok(answer)
    }

    /// Runs before a sender's HEAD for a version. A version that exists is not sent again, but its
    /// first delivery may have been interrupted before the latest version was made current again.
    pub(crate) async fn receive_version_probe(&self, request: &Request) -> Result<(), S3Error> {
        if request.header(PROXY_REQUEST) == Some("false") {
            self.store.objects().make_latest_current(request.bucket(), request.key()).await?;
        }
        Ok(())
    }

    /// The version, with the tags and the protection that the request says.
    async fn amended(
        &self,
        request: &Request,
        id: ExternalVersionId,
    ) -> Result<ObjectInfo, S3Error> {
        let (bucket, key, amendment) = (request.bucket(), request.key(), amendment(request)?);
        if amendment != ReplicaUpdate::default() {
            // Fails where there is no lock for what is asked.
            self.requested_extension(bucket, &request.headers).await?;
            self.store.objects().update_replica(bucket, key, id, &amendment).await?;
        }
        Ok(self.store.objects().head(bucket, key, VersionName::parse(id.as_str())).await?)
    }

    /// Applies a replicated metadata change, which arrives as a copy of a version onto itself.
    pub(crate) async fn receive_metadata_update(
        &self,
        request: &Request,
    ) -> Result<S3Response, S3Error> {
        let origin = request.origin();
        let is_itself = (origin.bucket(), origin.key()) == (request.bucket(), request.key())
            && origin.version().as_deref() == request.parameter("versionId");
        if !is_itself {
            return Err(S3Error::not_implemented(
                "A replication request that copies a different version",
            ));
        }
        let id =
            original_id(request)?.expect("it is a request of replication that names a version");
        let info = self.amended(request, id).await?;
        let mut xml = Writer::s3("CopyObjectResult");
        xml.text("LastModified", &date::iso(info.modified_ms));
        xml.text("ETag", &format!("\"{}\"", info.etag));
        let mut answer = response::xml(xml.finish());
        set_version(&mut answer, info.version);
        Ok(answer)
    }

    /// A delete marker, or the removal of a version.
    pub(crate) async fn receive_deletion(&self, request: &Request) -> Result<S3Response, S3Error> {
        let (bucket, key) = (request.bucket(), request.key());
        let mut deletion = Deletion::of(key.clone());
        let deleted = match (is_marker(request), requested_version(request)?) {
            (true, _) => {
                self.store
                    .objects()
                    .put_marker_replica(bucket, key, self.original(request)?)
                    .await?
            }
            (false, None | Some(VersionName::Null)) => Deleted::absent(Some(VersionName::Null)),
            (false, version) => {
                deletion.version = version;
                match self.store.objects().remove_replica(bucket, &deletion).await {
                    Err(Error::NoSuchKey) => Deleted::absent(version),
                    deleted => deleted?,
                }
            }
        };
        self.events.announce_deletion(request, &deletion, deleted);
        let mut answer = response::empty(StatusCode::NO_CONTENT);
        set_version(&mut answer, deleted.version);
        if deleted.marker {
            response::set(&mut answer, DELETE_MARKER, "true");
        }
        Ok(answer)
    }
}
