//! Receives replication requests in MinIO's format: versions, delete markers, deletes, and changes
//! to tags, retention or legal hold.
//!
//! Invariant: a replication request requires the ordinary permissions of its operation and the
//! replication permission. Its changes to a stored version are authorized by their result, whatever
//! headers it has.

pub(crate) mod minio;

use std::cell::Cell;

use basalt_encoding::date;
use basalt_encoding::xml::Writer;
use basalt_engine::record::{ExternalVersionId, RecordExtension, Retention, RetentionMode};
use basalt_engine::seam::Clock;
use basalt_iam::policy::Action;
use basalt_jobs::Jobs;
use basalt_notify::events::{Kind, Version};
use basalt_sets::rules::NS_PER_MS;
use basalt_sets::rules::merge::Attributes;
use basalt_store::{
    Authority, Condition, Deleted, DeletedState, Deletion, Error, ObjectInfo, Put, ReplicaOrigin,
    ReplicaUpdate, Stamps, VersionName,
};
use bytes::Bytes;
use http::StatusCode;
use http_body::Body;

use super::ObjectApi;
use crate::auth::permissions::DELETE;
use crate::auth::{Authorized, Requester, RequiredPermission};
use crate::error::S3Error;
use crate::limits::timeouts::ConnectionWatchdog;
use crate::names::DELETE_MARKER;
use crate::protocol::body::{BodyExpectations, ChecksumScope, RequestBody, object_size};
use crate::protocol::lock::RequestedLock;
use crate::protocol::operation::Operation;
use crate::protocol::replication::{
    MODIFIED, PROXY_REQUEST, STAMPS, STATE, SourceState, is_marker, is_replication,
};
use crate::protocol::request::Request;
use crate::protocol::response::{self, S3Response, write_response};
use crate::protocol::version_id::{requested_version, set_version};
use crate::protocol::{attributes, tagging};

/// How far in the future a replica's time may be. Until that time it would stay current, even after newer writes.
const AHEAD_MS_MAX: u64 = 15 * 60 * 1000;

/// The source version ID of a replication request.
pub(crate) fn original_id(request: &Request) -> Result<Option<ExternalVersionId>, S3Error> {
    let name = requested_version(request)?.filter(|_| is_replication(&request.headers));
    Ok(name.map(|name| match name {
        VersionName::Null => minio::id_of_null(request.key(), minio::identity_of_null(request)),
        name => ExternalVersionId::new(name.to_string().as_bytes()).expect("no name is longer"),
    }))
}

fn source_state(request: &Request) -> Result<Option<SourceState>, S3Error> {
    let parse = |text| {
        serde_json::from_str(text).map_err(|_| {
            S3Error::argument(STATE, text, "The state of the source version is not valid JSON.")
        })
    };
    request.header(STATE).map(parse).transpose()
}

/// The stamps in MinIO's headers. Release 0.1.0 has none, and puts the time of sending into all three.
fn minio_times(request: &Request) -> Option<[u64; 3]> {
    let time = |name| request.header(name).and_then(date::parse_iso).unwrap_or_default();
    let times = STAMPS.map(time);
    match times == [time(MODIFIED); 3] {
        true => Some([0; 3]),
        false => (times != [times[0]; 3]).then_some(times),
    }
}

fn minio_stamps(request: &Request) -> Stamps {
    let [tags_ms, retention_ms, hold_ms] = minio_times(request).unwrap_or_default();
    let order_ns = request
        .header(MODIFIED)
        .and_then(date::parse_iso_ns)
        .and_then(|ns| u64::try_from(ns).ok())
        .filter(|ns| ns % NS_PER_MS != 0);
    Stamps {
        order_ns,
        tags_ms,
        retention_ms,
        bypass_ms: retention_ms,
        hold_ms,
        ..Stamps::default()
    }
}

impl ObjectApi {
    /// The stamps of a replication request's version.
    pub(crate) fn source_stamps(&self, request: &Request) -> Result<Stamps, S3Error> {
        let state = source_state(request)?;
        let stamps = state.map_or_else(|| minio_stamps(request), |state| state.stamps);

        let times = [
            stamps.time_ns(0) / NS_PER_MS,
            stamps.tags_ms,
            stamps.retention_ms,
            stamps.bypass_ms,
            stamps.hold_ms,
        ];
        match times.into_iter().find(|ms| *ms > self.store.runtime().wall().0 + AHEAD_MS_MAX) {
            Some(ms) => Err(S3Error::argument(
                MODIFIED,
                ms.to_string(),
                "A replica has a time in the future; check the clocks of both servers.",
            )),
            None => Ok(stamps),
        }
    }

    /// The source modification time of a replication request.
    pub(crate) fn original_ms(&self, request: &Request) -> Result<Option<u64>, S3Error> {
        if !is_replication(&request.headers) {
            return Ok(None);
        }
        let (said, now_ms) =
            (request.header(MODIFIED).unwrap_or_default(), self.store.runtime().wall().0);
        let modified_ms = source_state(request)?
            .map(|state| state.modified_ms)
            .or(date::parse_iso(said))
            .filter(|said| *said <= now_ms + AHEAD_MS_MAX);
        let text = "A replica needs the modification time of its source version, in ISO 8601 \
            and not in the future; check the clocks of both servers.";
        modified_ms.map(Some).ok_or_else(|| S3Error::argument(MODIFIED, said, text))
    }

    fn original(&self, request: &Request) -> Result<ReplicaOrigin, S3Error> {
        let both = original_id(request)?.zip(self.original_ms(request)?);
        let (id, modified_ms) = both.expect("it is a request of replication that names a version");
        let (stamps, etag) = (self.source_stamps(request)?, minio::original_etag(request));
        Ok(ReplicaOrigin { id, modified_ms, stamps, etag })
    }

    /// As [`Self::requested_extension`]. A replica also keeps a retention that has expired.
    pub(crate) async fn replica_extension(
        &self,
        request: &Request,
    ) -> Result<RecordExtension, S3Error> {
        let mut extension = self.requested_extension(request.bucket(), &request.headers).await?;
        if let Some((is_compliance, until_ms)) =
            source_state(request)?.and_then(|state| state.expired_retention)
        {
            if self.store.runtime().confirmed_wall().0 < until_ms {
                // It would be in force here, without the checks of the usual headers.
                return Err(Error::Busy.into());
            }
            let mode =
                if is_compliance { RetentionMode::Compliance } else { RetentionMode::Governance };
            extension.protection.retention.get_or_insert(Retention { mode, until_ms });
        }
        Ok(extension)
    }

    async fn authority(&self, request: &Request, requester: &Requester) -> Authority {
        let may = async |requester: &Requester, action| {
            let need = RequiredPermission::of_version(
                [action; 2],
                request.bucket(),
                request.key(),
                request.parameter("versionId"),
            );
            Box::pin(self.auth.check(requester, &need)).await.is_ok()
        };
        Authority {
            may_bypass_governance: may(requester, Action::BypassGovernanceRetention).await,
            may_set_hold: may(&requester.releasing_hold(), Action::PutObjectLegalHold).await,
        }
    }

    async fn requested_update(&self, request: &Request) -> Result<ReplicaUpdate, S3Error> {
        let (headers, stamps) = (&request.headers, self.source_stamps(request)?);
        let is_complete = headers.contains_key(STATE) && !stamps.are_dropped;
        let retention = self.replica_extension(request).await?.protection.retention;
        let has_tags = headers.contains_key(STATE)
            || match request.operation {
                Operation::CopyObject => tagging::are_replaced(headers)?,
                // MinIO sends each change of a null version as a PUT.
                _ => {
                    headers.contains_key("x-amz-tagging")
                        || requested_version(request)? == Some(VersionName::Null)
                }
            };
        // MinIO sends a cleared retention as a stamp without a value.
        let is_stamped_by_minio = minio::is_sender(headers) && stamps.retention_ms > 0;
        let has_retention = is_complete || is_stamped_by_minio || retention.is_some();
        Ok(ReplicaUpdate {
            tags: has_tags.then(|| tagging::of_headers(headers)).transpose()?,
            retention: has_retention.then_some(retention),
            is_held: RequestedLock::of(headers)?
                .is_held
                .or((is_complete && stamps.hold_ms > 0).then_some(false)),
            stamps,
            is_unstamped: stamps.are_dropped || !is_complete && minio_times(request).is_none(),
        })
    }

    pub(crate) async fn receive_version<B: Body<Data = Bytes> + Unpin>(
        &self,
        request: &Request,
        authorized: Authorized,
        body: &mut B,
        watch: &ConnectionWatchdog,
    ) -> Result<S3Response, S3Error> {
        let (original, headers) = (self.original(request)?, &request.headers);
        let requester = authorized.requester();
        let corrected = minio::without_composite_checksum(headers);
        let of_body = corrected.as_ref().unwrap_or(headers);
        let expected = BodyExpectations::new(authorized, of_body, ChecksumScope::BODY)?;
        let metadata = attributes::metadata(headers, self.auth.compat.get())?;
        let put = Put {
            bucket: request.bucket().to_owned(),
            key: request.key().clone(),
            size: object_size(expected.length()?)?,
            class: attributes::storage_class(headers)?,
            metadata: metadata.clone(),
            tags: tagging::of_headers(headers)?,
            condition: Condition::None,
        };
        let (class, extension) = (put.class, self.replica_extension(request).await?);
        let mut body = RequestBody::new(body, watch, expected);
        let store = self.store_to_write(headers)?;
        if let Some(written) =
            store.uploads().put_replica(put, extension, original, &mut body).await?
        {
            self.events
                .announce(request, Kind::Put, || Version::written(&written, class, metadata));
            let mut answer = write_response(&written);
            crate::protocol::encryption::set_encryption_headers(
                &mut answer,
                written.envelope.as_ref(),
                headers,
            );
            return Ok(answer);
        }
        let info = Box::pin(self.amended(request, &requester, original.id)).await?;
        // The attempt that stored the version may have ended before it stored the event.
        self.events.announce(request, Kind::Put, || Version::read(&info));
        let mut answer = response::empty(StatusCode::OK);
        response::set(&mut answer, http::header::ETAG, &format!("\"{}\"", info.etag));
        set_version(&mut answer, info.version);
        Ok(answer)
    }

    /// Runs before a sender's HEAD for a version. A version that exists is not sent again, but its
    /// first delivery may have been interrupted before the latest version was made current again.
    pub(crate) async fn receive_version_probe(&self, request: &Request) -> Result<(), S3Error> {
        if request.header(PROXY_REQUEST) != Some("false") {
            return Ok(());
        }
        self.store.objects().make_latest_current(request.bucket(), request.key()).await?;
        if requested_version(request)? == Some(VersionName::Null) {
            // MinIO does not send the delete of a delete marker that it cannot find.
            let replicas = Box::pin(self.replicas_of_null(request)).await?;
            if let Some(found) = replicas.first().filter(|replica| replica.is_marker) {
                let (marker, modified_ms) = (VersionName::Null, found.modified_ms);
                return Err(Error::IsMarker { marker, modified_ms }.into());
            }
        }
        Ok(())
    }

    /// Applies the request's tags, retention and legal hold to the version, and returns it.
    async fn amended(
        &self,
        request: &Request,
        requester: &Requester,
        id: ExternalVersionId,
    ) -> Result<ObjectInfo, S3Error> {
        let (bucket, key) = (request.bucket(), request.key());
        let authority = self.authority(request, requester).await;
        let update = self.requested_update(request).await?;
        let refusal = Cell::new(None);
        let may_change = |before: &Attributes, after: &Attributes| {
            let (version, now_ms) =
                ((bucket, &key[..], id.as_str()), self.store.runtime().confirmed_wall().0);
            let outcome = requester.check_replicated_change(version, before, after, now_ms);
            outcome.map_err(|error| refusal.set(Some(error))).is_ok()
        };
        let update = (&update, authority, &may_change as &dyn Fn(&Attributes, &Attributes) -> bool);
        let updated = self.store.objects().update_replica(bucket, key, id, update).await;
        updated.map_err(|error| refusal.take().unwrap_or_else(|| error.into()))?;
        Ok(self.store.objects().head(bucket, key, VersionName::parse(id.as_str())).await?)
    }

    /// Applies a replicated metadata change, which arrives as a copy of a version onto itself.
    pub(crate) async fn receive_metadata_update(
        &self,
        request: &Request,
        requester: &Requester,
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
        let info = self.amended(request, requester, id).await?;
        let mut xml = Writer::s3("CopyObjectResult");
        xml.text("LastModified", &date::iso(info.modified_ms));
        xml.text("ETag", &format!("\"{}\"", info.etag));
        let mut answer = response::xml(xml.finish());
        set_version(&mut answer, info.version);
        Ok(answer)
    }

    /// A delete marker, or the removal of a version.
    pub(crate) async fn receive_deletion(
        &self,
        request: &Request,
        requester: &Requester,
    ) -> Result<S3Response, S3Error> {
        let (bucket, key) = (request.bucket(), request.key());
        let version = requested_version(request)?.unwrap_or(VersionName::Null);
        let names = match source_state(request)? {
            None => self.versions_deleted_by_minio(request, version).await?,
            Some(_) if is_marker(request) || version == VersionName::Null => Vec::new(),
            Some(SourceState { if_sent_as: Some(target), is_from_site, .. }) => {
                let replication = self.store.replication();
                let at = (&key[..], version);
                if !replication.takes_repeated_delete(bucket, at, target, is_from_site).await? {
                    return Ok(response::empty(StatusCode::NO_CONTENT));
                }
                vec![version]
            }
            Some(_) => vec![version],
        };
        let mut deleted = Deleted::absent(Some(version));
        if names.is_empty() && is_marker(request) {
            let original = self.original(request)?;
            deleted = self.store.objects().put_marker_replica(bucket, key, original).await?;
            self.events.announce_deletion(request, &Deletion::of(key.clone()), deleted);
        }
        for name in names {
            deleted = Box::pin(self.remove_version(request, requester, name)).await?;
        }
        let mut answer = response::empty(StatusCode::NO_CONTENT);
        set_version(&mut answer, deleted.version);
        if deleted.marker {
            response::set(&mut answer, DELETE_MARKER, "true");
        }
        Ok(answer)
    }

    async fn remove_version(
        &self,
        request: &Request,
        requester: &Requester,
        name: VersionName,
    ) -> Result<Deleted, S3Error> {
        let (bucket, key) = (request.bucket(), request.key());
        if is_marker(request) {
            // So far the request is authorized only to create a delete marker.
            let need = RequiredPermission::of_version(DELETE, bucket, key, Some(&name.to_string()));
            self.auth.check(requester, &need).await?;
        }
        let authority = self.authority(request, requester).await;
        let mut deletion = Deletion { version: Some(name), ..Deletion::of(key.clone()) };
        let state = match source_state(request)? {
            Some(SourceState { bypassed_until_ms, .. }) => {
                let stamps = self.source_stamps(request)?;
                Some((DeletedState { stamps, bypassed_until_ms, was_original: false }, authority))
            }
            None => {
                // MinIO has checked the bypass at the source, and does not mention it.
                deletion.may_bypass_governance = authority.may_bypass_governance;
                None
            }
        };
        let deleted = match self.store.objects().remove_replica(bucket, &deletion, state).await {
            Err(Error::NoSuchKey) => Deleted::absent(Some(name)),
            deleted => deleted?,
        };
        self.events.announce_deletion(request, &deletion, deleted);
        Ok(deleted)
    }
}
