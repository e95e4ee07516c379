//! Operations that write one object, or delete it.

pub mod copy;
pub(crate) mod delete;
pub mod encryption;
pub mod get;
pub mod lock;
pub mod multipart;
mod post;
pub mod replica;
pub mod tagging;
pub(crate) mod tarball;

use std::rc::Rc;

use basalt_notify::events::{Kind, Version};
use basalt_store::{
    Checksum, Condition, Deleted, Deletion, Error, PIECE_BYTES, Put, Store, Written,
};
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use http::StatusCode;
use http::header::{ETAG, HeaderName};
use http_body::Body;

use crate::auth::{Authorized, Authorizer};
use crate::bucket::versioning::{
    DELETE_MARKER, requested_version, set_version, set_written_version,
};
use crate::error::{Code, S3Error};
use crate::events::Notifier;
use crate::limits::spool::Spool;
use crate::limits::throttle::RequestLimit;
use crate::limits::timeouts::ConnectionWatchdog;
use crate::protocol::body::{BodyExpectations, ChecksumScope, RequestBody};
use crate::protocol::endpoint::Endpoint;
use crate::protocol::request::Request;
use crate::protocol::response::{self, S3Response};
use crate::protocol::{attributes, checksum};
use delete::is_forced;

/// Longest object or part of one PUT, in bytes.
const PUT_BYTES_MAX: u64 = 5 << 30;

/// The handlers of operations on objects.
pub struct ObjectApi {
    pub store: Store,
    pub auth: Rc<Authorizer>,
    pub events: Rc<Notifier>,
    pub endpoint: Rc<Endpoint>,
    pub limit: Rc<RequestLimit>,
    pub spool: Spool,
    pub storage_info: StorageInfoSource,
}

impl ObjectApi {
    pub(crate) async fn put_object<B: Body<Data = Bytes> + Unpin>(
        &self,
        request: &Request,
        authorized: Authorized,
        body: &mut B,
        watch: &ConnectionWatchdog,
    ) -> Result<S3Response, S3Error> {
        let expected = BodyExpectations::new(authorized, &request.headers, ChecksumScope::BODY)?;
        let is_open = expected.is_open();
        let put = Put {
            bucket: request.bucket().to_owned(),
            key: request.key().clone(),
            size: if is_open { PUT_BYTES_MAX } else { checked_size(&expected)? },
            class: attributes::storage_class(&request.headers)?,
            metadata: attributes::metadata(&request.headers)?,
            tags: tagging::of_headers(&request.headers)?,
            condition: attributes::write_condition(&request.headers)?,
        };
        let extension = self.requested_extension(&put.bucket, &request.headers).await?;
        let store = self.store_to_write(&request.headers)?.for_client(request.is_anonymous);
        let mut body = RequestBody::new(body, watch, expected);
        let written = match is_open {
            // An idle anonymous upload must not hold the memory that signed ones wait for.
            true if request.is_anonymous => {
                self.check_prospect(&put).await?;
                watch.reserve(PIECE_BYTES as u64).await?;
                Box::pin(store.put_in_reserved_pieces(put, extension.protection, &mut body)).await?
            }
            true => {
                self.check_prospect(&put).await?;
                store.put_in_pieces(put, extension.protection, &mut body).await?
            }
            false => store.put_extended(put, extension, &mut body).await?,
        };
        self.events.announce(request, Kind::Put, || {
            Version::written(&written, attributes::metadata(&request.headers).unwrap_or_default())
        });
        let mut answer = written_answer(&written);
        encryption::set_encryption_headers(
            &mut answer,
            written.envelope.as_ref(),
            &request.headers,
        );
        self.set_write_expiration_header(&mut answer, request, &written).await;
        if !written.checksums.is_empty() {
            set_checksum_type(&mut answer, &written.checksums);
        }
        Ok(answer)
    }

    /// Fails where a body of unknown length would be gathered in vain. Its condition is weighed again where the version
    /// is decided.
    async fn check_prospect(&self, put: &Put) -> Result<(), Error> {
        if matches!(put.condition, Condition::None) {
            return self.store.bucket(&put.bucket).await.map(drop);
        }
        let etag = match self.store.head(&put.bucket, &put.key, None).await {
            Ok(info) => Some(info.etag.to_string()),
            Err(Error::NoSuchKey | Error::Deleted { .. }) => None,
            Err(error) => return Err(error),
        };
        match (&put.condition, &etag) {
            (Condition::Present | Condition::Matches(_), None) => Err(Error::NoSuchKey),
            (Condition::Absent, Some(_)) => Err(Error::PreconditionFailed),
            (Condition::Matches(named), Some(etag)) if named != etag => {
                Err(Error::PreconditionFailed)
            }
            (Condition::Differs(named), Some(etag)) if named == etag => {
                Err(Error::PreconditionFailed)
            }
            _ => Ok(()),
        }
    }

    pub(crate) async fn delete_object(
        &self,
        request: &Request,
        authorized: Authorized,
    ) -> Result<S3Response, S3Error> {
        if is_forced(&request.headers)? {
            let is_of_one =
                ["if-match", "x-amz-if-match-last-modified-time", "x-amz-if-match-size"];
            if request.parameter("versionId").is_some()
                || is_of_one.iter().any(|name| request.headers.contains_key(*name))
            {
                let text = "x-minio-force-delete removes every version and cannot be combined \
                    with a versionId or a condition.";
                return Err(S3Error::new(Code::InvalidRequest, text));
            }
            self.auth.refuse_force(request.bucket(), Code::InvalidArgument).await?;
            let removed =
                |deletion: &_, deleted| self.events.announce_deletion(request, deletion, deleted);
            let (asker, bucket) = (authorized.asker(), request.bucket());
            let forced = self.auth.begin_forced(&asker, bucket).await?;
            let may_remove =
                async |deletion: &Deletion| self.auth.may_remove(&forced, deletion).await;
            Box::pin(self.store.delete_folder(bucket, request.key(), &may_remove, &removed))
                .await?;
            forced.outcome()?;
            return Ok(response::empty(StatusCode::NO_CONTENT));
        }
        let condition = attributes::delete_condition(&request.headers)?;
        let version = requested_version(request)?;
        let (key, named) = (request.key().clone(), request.parameter("versionId"));
        let may_bypass_governance =
            self.may_bypass_governance(request, &authorized.asker(), &key, named).await;
        let deletion = Deletion { key, version, condition, may_bypass_governance };
        let deleted = match self.store.delete(request.bucket(), &deletion).await {
            Ok(deleted) => {
                self.events.announce_deletion(request, &deletion, deleted);
                deleted
            }
            // Nothing to delete is a success, whatever it was to match.
            Err(Error::NoSuchKey) => Deleted::absent(version),
            Err(error) => return Err(error.into()),
        };
        let mut answer = response::empty(StatusCode::NO_CONTENT);
        set_version(&mut answer, deleted.version);
        if deleted.marker {
            response::set(&mut answer, DELETE_MARKER, "true");
        }
        Ok(answer)
    }
}

/// The size of a body that says it before it arrives.
pub(crate) fn checked_size(expected: &BodyExpectations) -> Result<u64, S3Error> {
    let size = expected.length()?;
    check_size(size).map(|()| size)
}

pub(crate) fn check_size(size: u64) -> Result<(), S3Error> {
    if size <= PUT_BYTES_MAX {
        return Ok(());
    }
    let text = format!("The body has {size} bytes; {PUT_BYTES_MAX} are allowed.");
    Err(S3Error::too_large(Code::EntityTooLarge, size, PUT_BYTES_MAX, text))
}

/// The answer to a PUT of an object or part.
pub(crate) fn written_answer(written: &Written) -> S3Response {
    let mut answer = response::empty(StatusCode::OK);
    response::set(&mut answer, ETAG, &format!("\"{}\"", written.etag));
    set_checksums(&mut answer, &written.checksums, written.etag.parts);
    set_written_version(&mut answer, written.name);
    answer
}

pub(crate) fn set_checksums(answer: &mut S3Response, checksums: &[Checksum], parts: u32) {
    for one in checksums {
        let name = HeaderName::from_static(checksum::header_name(one.algorithm));
        response::set(answer, name, &checksum::text(one, parts));
    }
}

pub(crate) fn set_checksum_type(answer: &mut S3Response, checksums: &[Checksum]) {
    if let Some(first) = checksums.first() {
        let name = HeaderName::from_static("x-amz-checksum-type");
        response::set(answer, name, checksum::type_name(first.composite));
    }
}

/// Returns the admin API's `storageinfo` document, from which the capacity of a bucket is computed.
pub(crate) type StorageInfoSource =
    Box<dyn Fn() -> LocalBoxFuture<'static, basalt_store::Result<String>>>;
