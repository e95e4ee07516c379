//! Updates the tags, retention and legal hold of a replica at MinIO, with one request for each that
//! differs.
//!
//! MinIO replicates such changes as a copy of the version onto itself, but that is not safe: the copy
//! can decrypt, encrypt or recompress the data, joins its parts, and cannot remove tags.

use basalt_encoding::percent::encoded;
use basalt_engine::record::{ObjectLockState, Retention, RetentionMode};
use basalt_engine::seam::Clock;
use basalt_s3::error::S3Error;
use basalt_s3::protocol::lock::{self, RequestedLock, hold_document, retention_document};
use basalt_s3::protocol::tagging;
use basalt_sets::rules::merge::weakens;
use basalt_store::ObjectInfo;
use basalt_transport::outbound::Response;
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use http::Method;
use md5::{Digest, Md5};

use super::{KeyReplication, header};
use crate::remote::{RemoteCall, RemoteError};

const NO_RETENTION: &str = "<Retention></Retention>";

/// The protection that a response shows. Without the permission to read it, there seems to be none.
pub(super) fn protection_in(head: &Response) -> ObjectLockState {
    let lock = RequestedLock::of(&head.headers).unwrap_or_default();
    ObjectLockState { retention: lock.retention, is_held: lock.is_held == Some(true) }
}

/// Older releases of MinIO show only the number of tags.
fn shows_same_tags(head: &Response, info: &ObjectInfo) -> bool {
    match info.tags.is_empty() {
        true => header(head, "x-amz-tagging-count").is_none_or(|count| count == "0"),
        false => tagging::of_headers(&head.headers).is_ok_and(|tags| tags == info.tags),
    }
}

impl KeyReplication<'_> {
    /// As [`protection_in`], of an SSE-C replica, whose HEAD needs the key.
    pub(super) async fn ask_for_protection(
        &self,
        id: &str,
    ) -> Result<ObjectLockState, RemoteError> {
        let ask = async |subresource: &str, parse: fn(&[u8]) -> Result<RequestedLock, S3Error>| {
            let call =
                self.call(Method::GET, format!("{subresource}=&versionId={}", encoded(id)))?;
            match self.remote.ask(call).await {
                Ok(response) => Ok(parse(&response.body).unwrap_or_default()),
                Err(error) if error.status.is_some_and(|status| status.is_client_error()) => {
                    Ok(RequestedLock::default())
                }
                Err(error) => Err(error),
            }
        };
        Ok(ObjectLockState {
            retention: ask("retention", lock::parse_retention).await?.retention,
            is_held: ask("legal-hold", lock::parse_hold).await?.is_held == Some(true),
        })
    }

    /// Attempts every change, so that a rejected one does not hold back the others.
    pub(super) async fn amend_by_documents(
        &self,
        id: &str,
        (info, is_released): (&ObjectInfo, bool),
        head: &Response,
    ) -> Result<(), RemoteError> {
        let (own, theirs, mut changes) = (info.protection, protection_in(head), Vec::new());
        // A hold that a client has set at the target stays, unless one was released here.
        if own.is_held && !theirs.is_held || !own.is_held && is_released {
            let call = self.document(id, "legal-hold", hold_document(own.is_held))?;
            changes.push((call, "the legal hold was not updated (s3:PutObjectLegalHold)"));
        }
        if let Some(call) = self.retention_change(id, info, theirs.retention)? {
            changes.push((call, "the retention was not updated (s3:PutObjectRetention)"));
        }
        if !shows_same_tags(head, info) {
            let call = self.document(id, "tagging", tagging::document(&info.tags))?;
            changes.push((call, "the tags were not updated (s3:PutObjectTagging)"));
        }
        let mut result = Ok(());
        for (call, failure) in changes {
            match self.remote.ask(call).await {
                Err(error) if error.is_of_target => return Err(error),
                sent => result = result.and(sent.map(drop).map_err(|error| error.during(failure))),
            }
        }
        result
    }

    /// The target keeps a stronger retention, unless the last change here has bypassed governance.
    fn retention_change(
        &self,
        id: &str,
        info: &ObjectInfo,
        theirs: Option<Retention>,
    ) -> Result<Option<RemoteCall>, RemoteError> {
        let (own, stamps) = (self.binding(info), info.stamps);
        let was_bypassed = stamps.bypass_ms > 0 && stamps.bypass_ms >= stamps.retention_ms;
        let is_needed = match own {
            None => was_bypassed,
            Some(_) => {
                own != theirs
                    && (was_bypassed
                        || !weakens(theirs, own, self.store.runtime().confirmed_wall().0))
            }
        };
        if !is_needed {
            return Ok(None);
        }
        let document = own.map_or_else(|| NO_RETENTION.to_owned(), retention_document);
        let mut call = self.document(id, "retention", document)?;
        // MinIO also counts the change from governance to compliance mode as a bypass.
        if was_bypassed || own.is_some_and(|own| own.mode == RetentionMode::Compliance) {
            call.set("x-amz-bypass-governance-retention", "true")?;
        }
        Ok(Some(call))
    }

    fn document(
        &self,
        id: &str,
        subresource: &str,
        body: String,
    ) -> Result<RemoteCall, RemoteError> {
        let mut call =
            self.call(Method::PUT, format!("{subresource}=&versionId={}", encoded(id)))?;
        call.set("content-md5", &BASE64.encode(Md5::digest(&body)))?;
        call.body = body.into();
        Ok(call)
    }
}
