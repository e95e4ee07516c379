//! Sends one version, delete marker or delete to one target, in MinIO's request format.
//!
//! Invariants: every request is safe to repeat. A version counts as replicated only if the target
//! kept its ID and a checksum of its data was compared. No update rewrites a replica.

mod documents;
mod metadata;
mod multipart;
mod verification;

use std::rc::Rc;

use basalt_encoding::percent::encoded;
use basalt_engine::seam::Clock;
use basalt_jobs::PendingVersion;
use basalt_s3::bucket::replication::config::SOURCE;
use basalt_s3::bucket::replication::responses::MERGES_REPLICAS;
use basalt_s3::names::VERSION_ID;
use basalt_s3::protocol::replication::{PROXY_REQUEST, REPLICA, REQUEST, STATUS};
use basalt_s3::protocol::{checksum, encryption};
use basalt_s3::stats::replication::LARGE_OBJECT_BYTES;
use basalt_sets::rules::replication::{Rules, TargetId};
use basalt_store::{
    Body, Bucket, Checksum, Encryption, Envelope, Error, ObjectBody, ObjectInfo, Span, Store, Tags,
    VersionName,
};
use basalt_transport::outbound::{Response, StreamingBody};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use futures_util::stream;
use http::{Method, StatusCode};
use md5::{Digest, Md5};

use super::link::{Link, SMALL_BYTES, ServerBudget};
use crate::remote::{Remote, RemoteCall, RemoteError};
use multipart::MultipartReplica;

pub(super) type TransferResult = Result<ReplicationOutcome, RemoteError>;

/// The outcome of a pending replication to one target.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ReplicationOutcome {
    /// With the number of bytes sent.
    Arrived(u64),
    /// There is nothing to send: the version is deleted, lost or encrypted with SSE-C, or is a
    /// replica that the target does not have.
    Void,
}

/// The replication of one key to one target.
pub(crate) struct KeyReplication<'a> {
    pub(crate) store: &'a Store,
    pub(crate) remote: Remote<'a>,
    pub(crate) target: TargetId,
    pub(crate) rules: &'a Rules,
    pub(crate) bucket: &'a Bucket,
    pub(crate) key: &'a Bytes,
    pub(super) link: &'a Link,
    pub(super) budget: &'a ServerBudget,
}

fn header<'a>(answer: &'a Response, name: &str) -> Option<&'a str> {
    answer.headers.get(name)?.to_str().ok()
}

/// Whether a response is known to come from Basalt. A proxy may replace the server's name.
fn is_from_basalt(answer: &Response) -> bool {
    answer.headers.contains_key(MERGES_REPLICAS) || header(answer, "server") == Some("Basalt")
}

/// What a target has under a version's ID.
enum Presence {
    Absent,
    /// A delete marker, or something else that a HEAD does not describe.
    Opaque,
    /// With the response to a HEAD.
    Version(Box<Response>),
}

/// The target's own null version is a different version, so a null version is sent under its alias.
fn preferred_id<'a>(name: &'a str, alias: &'a str) -> &'a str {
    if name == VersionName::Null.to_string() { alias } else { name }
}

/// Requests the original's kind of encryption. No key is named, so the target uses its own.
fn ask_for_encryption(call: &mut RemoteCall, info: &ObjectInfo) -> Result<(), RemoteError> {
    if let Some(Encryption::Master { context, .. }) =
        info.envelope.as_ref().map(Envelope::encryption)
        && !context.is_empty()
    {
        call.set(encryption::CONTEXT, context)?;
    }
    encryption_name(info).map_or(Ok(()), |name| call.set(encryption::ALGORITHM, name))
}

fn encryption_name(info: &ObjectInfo) -> Option<&'static str> {
    info.envelope.as_ref().map(|envelope| match envelope.encryption() {
        Encryption::Master { .. } => encryption::KMS,
        _ => encryption::AES,
    })
}

/// The value of `x-amz-tagging`.
pub(super) fn tags_header(tags: &Tags) -> String {
    let pair = |(key, value): &(String, String)| format!("{}={}", encoded(key), encoded(value));
    tags.iter().map(pair).collect::<Vec<_>>().join("&")
}

/// States the checksum of a body, which the target verifies and keeps.
fn set_checksum(call: &mut RemoteCall, checksums: &[Checksum]) -> Result<(), RemoteError> {
    match checksums.iter().find(|sum| !sum.composite) {
        Some(sum) => call.set(checksum::header_name(sum.algorithm), &BASE64.encode(&sum.value)),
        None => Ok(()),
    }
}

/// Fails unless the target kept the version ID. A store that does not support replication would assign its own.
fn check_id(answer: &Response, id: &str) -> Result<(), RemoteError> {
    match header(answer, VERSION_ID.as_str()) == Some(id) {
        true => Ok(()),
        false => Err(RemoteError::of_target(
            "the target does not preserve version IDs; check that its versioning is enabled",
        )),
    }
}

impl KeyReplication<'_> {
    pub(crate) async fn version(&self, pending: &PendingVersion) -> TransferResult {
        let result = self.send_version(pending).await;
        let is_deleted = async || {
            let head =
                self.store.objects().head(&self.bucket.name, self.key, Some(pending.name)).await;
            matches!(head, Err(Error::NoSuchVersion))
        };
        match result {
            Err(error) if !error.is_of_target && is_deleted().await => Ok(ReplicationOutcome::Void),
            result => result,
        }
    }

    async fn send_version(&self, pending: &PendingVersion) -> TransferResult {
        let store = self.store;
        let found = match store
            .objects()
            .head_with_parts(&self.bucket.name, self.key, Some(pending.name))
            .await
        {
            Ok((info, _)) if store.keyring().check_key(info.envelope.as_ref()).is_err() => {
                return Ok(ReplicationOutcome::Void);
            }
            Ok(found) => Some(found),
            Err(Error::IsMarker { .. }) => None,
            Err(Error::NoSuchVersion | Error::Lost { .. }) => return Ok(ReplicationOutcome::Void),
            Err(error) => return Err(RemoteError::own(error)),
        };
        if self.key.starts_with(b"/") && !self.target_merges().await? {
            return Err(RemoteError::own("the target would drop the key's leading slash"));
        }
        let name = pending.name.to_string();
        let (id, presence) = match self.may_skip_head(pending) {
            true => (preferred_id(&name, &pending.alias).to_owned(), Presence::Absent),
            false => self.find(&name, &pending.alias).await?,
        };
        if found
            .as_ref()
            .is_some_and(|(info, _)| info.metadata.iter().any(|(_, value)| !value.is_ascii()))
        {
            // The encoding of such a value depends on the kind of target.
            self.target_merges().await?;
        }
        let is_sent_if_missing = !pending.is_replica
            || pending.stamps.has_changed() && self.rules.sites().contains(&self.target)
            || self.rules.hand_on(self.target, pending.modified_ms)
            || found.as_ref().is_some_and(|(info, _)| self.is_protected(info));
        let (answer, bytes) = match (&found, presence) {
            (_, Presence::Absent) if !is_sent_if_missing => return Ok(ReplicationOutcome::Void),
            (None, Presence::Absent) => (self.marker(&id, pending).await?, 0),
            (None, _) if self.target_merges().await? => (self.marker(&id, pending).await?, 0),
            // Other targets have nothing to merge, and may take the request for the marker's delete.
            (None, _) => return Ok(ReplicationOutcome::Arrived(0)),
            (Some(_), Presence::Opaque) => {
                return Err(RemoteError::own(
                    "the target has a delete marker with the version's ID",
                ));
            }
            (Some((info, _)), Presence::Version(head)) => {
                Box::pin(self.amend(&id, (info, pending), &head)).await?;
                return Ok(ReplicationOutcome::Arrived(0));
            }
            (Some((info, parts)), Presence::Absent) if parts.is_empty() => {
                (self.whole(&id, pending.name, info).await?, info.size)
            }
            (Some((info, parts)), Presence::Absent) => {
                let replica =
                    MultipartReplica { transfer: self, id: &id, version: pending, info, parts };
                (Box::pin(replica.send()).await?, info.size)
            }
        };
        self.note_merging(&answer);
        match is_from_basalt(&answer) {
            true => check_id(&answer, &id)?,
            false => {
                let info = found.as_ref().map(|(info, _)| info);
                Box::pin(self.verify_write(&id, info, &answer)).await?;
            }
        }
        Ok(ReplicationOutcome::Arrived(bytes))
    }

    /// Learns from the response to a replication request whether the target merges replicas.
    fn note_merging(&self, answer: &Response) {
        self.link.merges.set(Some(answer.headers.contains_key(MERGES_REPLICAS)));
    }

    /// Whether the target probably lacks the version, and a duplicate would be safe and cheap.
    fn may_skip_head(&self, pending: &PendingVersion) -> bool {
        let is_first_attempt =
            !pending.is_replica && !pending.has_failed && !pending.arrived.contains(&self.target);
        self.link.merges.get() == Some(true) && is_first_attempt && pending.size <= SMALL_BYTES
    }

    /// A protected version returns to a site that has deleted it concurrently.
    fn is_protected(&self, info: &ObjectInfo) -> bool {
        let now_ms = self.store.runtime().confirmed_wall().0;
        info.protection.is_held
            || info.protection.retention.is_some_and(|one| now_ms < one.until_ms)
    }

    /// Whether the target merges replicas. It is asked unless an earlier response has shown that.
    async fn target_merges(&self) -> Result<bool, RemoteError> {
        if let Some(merges) = self.link.merges.get() {
            return Ok(merges);
        }
        let mut call = RemoteCall::of_bucket(Method::GET, "versioning");
        call.headers.insert(SOURCE, self.bucket.incarnation.0.into());
        let merges = match self.remote.ask(call).await {
            Err(error) if error.is_rejection() => false,
            response => response?.headers.contains_key(MERGES_REPLICAS),
        };
        self.link.merges.set(Some(merges));
        Ok(merges)
    }

    /// The version's ID at the target, and whether it exists there.
    async fn find(&self, name: &str, alias: &str) -> Result<(String, Presence), RemoteError> {
        let mut id = preferred_id(name, alias);
        loop {
            let remote_error = match self.head(id).await {
                Ok(presence) => return Ok((id.to_owned(), presence)),
                Err(remote_error) => remote_error,
            };
            match remote_error.status {
                Some(StatusCode::BAD_REQUEST) if id != alias => id = alias,
                // The answer to a HEAD does not say why.
                Some(StatusCode::FORBIDDEN | StatusCode::BAD_REQUEST) => {
                    let why =
                        self.remote.ask(RemoteCall::of_bucket(Method::GET, "versioning")).await;
                    return Err(why.err().filter(|why| why.is_of_target).unwrap_or(remote_error));
                }
                _ => return Err(remote_error),
            }
        }
    }

    async fn head(&self, id: &str) -> Result<Presence, RemoteError> {
        let mut call =
            RemoteCall::of_object(Method::HEAD, self.key, format!("versionId={}", encoded(id)));
        call.set(PROXY_REQUEST, "false")?;
        // Asks MinIO to include the tags.
        call.set("x-amz-tagging-directive", "ACCESS")?;
        let began = self.store.runtime().now();
        let result = self.remote.ask(call).await;
        if !result.as_ref().is_err_and(|error| error.is_of_target) {
            self.link.note_latency(began);
        }
        match result {
            Ok(head) => Ok(Presence::Version(Box::new(head))),
            Err(error) if error.status == Some(StatusCode::METHOD_NOT_ALLOWED) => {
                Ok(Presence::Opaque)
            }
            Err(error) if error.status == Some(StatusCode::NOT_FOUND) => Ok(Presence::Absent),
            Err(error) => Err(error),
        }
    }

    fn call(&self, method: Method, query: String) -> Result<RemoteCall, RemoteError> {
        let mut call = RemoteCall::of_object(method, self.key, query);
        call.set(REQUEST, "true").map(|()| call)
    }

    fn of_replica(
        &self,
        method: Method,
        id: &str,
        subresource: &str,
    ) -> Result<RemoteCall, RemoteError> {
        let mut call = self.call(method, format!("{subresource}versionId={}", encoded(id)))?;
        call.set(STATUS, REPLICA).map(|()| call)
    }

    /// The only place that reads a version's bytes for a target. A null version may have been
    /// replaced since `info` was read.
    async fn open(
        &self,
        name: VersionName,
        info: &ObjectInfo,
        span: Span,
    ) -> Result<Option<ObjectBody>, RemoteError> {
        let is_it = |now: &ObjectInfo| (now.size, now.etag) == (info.size, info.etag);
        let select = |now: &ObjectInfo| (is_it(now) && span.start < span.end).then_some(span);
        let found = self.store.objects().get(&self.bucket.name, self.key, Some(name), select).await;
        let (now, body) = found.map_err(RemoteError::own)?;
        if is_it(&now) {
            Ok(body.map(ObjectBody::without_admission))
        } else {
            Err(RemoteError::own("the version was overwritten during replication"))
        }
    }

    /// Reads bytes an extra time, for a target that can verify them in no other way.
    async fn md5_of(
        &self,
        name: VersionName,
        info: &ObjectInfo,
        span: Span,
    ) -> Result<[u8; 16], RemoteError> {
        let mut md5 = Md5::new();
        if let Some(mut body) = self.open(name, info, span).await? {
            while let Some(bytes) = body.next().await.map_err(RemoteError::own)? {
                md5.update(bytes);
            }
        }
        Ok(md5.finalize().into())
    }

    /// Sends `call` with bytes `span` of the version as its body.
    async fn upload(
        &self,
        call: RemoteCall,
        name: VersionName,
        info: &ObjectInfo,
        span: Span,
    ) -> Result<Response, RemoteError> {
        let open = async || {
            let Some(body) = self.open(name, info, span).await? else { return Ok(None) };
            let state = (body, Bytes::new(), Rc::clone(&self.link.pacer));
            let is_large = info.size >= LARGE_OBJECT_BYTES;
            let pieces = stream::try_unfold(state, move |(mut body, mut rest, pacer)| async move {
                if rest.is_empty() {
                    let Some(next) = body.next().await.map_err(|error| error.to_string())? else {
                        return Ok(None);
                    };
                    rest = next;
                }
                let slice = pacer.next_slice(&mut rest).await;
                if is_large {
                    pacer.large_bytes.update(|bytes| bytes + slice.len() as u64);
                }
                Ok(Some((slice, (body, rest, pacer))))
            });
            Ok(Some(StreamingBody::new(span.end - span.start, pieces)))
        };
        self.remote.upload(call, open).await
    }

    async fn whole(
        &self,
        id: &str,
        name: VersionName,
        info: &ObjectInfo,
    ) -> Result<Response, RemoteError> {
        let mut call = self.of_replica(Method::PUT, id, "")?;
        self.describe(&mut call, info)?;
        ask_for_encryption(&mut call, info)?;
        set_checksum(&mut call, &info.checksums)?;
        let _admitted = self.budget.admit_body(info.size).await;
        let span = Span { start: 0, end: info.size };
        let computed_md5 = || Box::pin(self.md5_of(name, info, span));
        if info.etag.may_be_random() {
            call.set("content-md5", &BASE64.encode(computed_md5().await?))?;
        } else if info.etag.parts == 0 {
            call.set("content-md5", &BASE64.encode(info.etag.md5))?;
        }
        let began = self.store.runtime().now();
        let response = match self.upload(call.clone(), name, info, span).await {
            // An ETag that came from MinIO need not be the MD5 of the data.
            Err(error) if error.code == "BadDigest" => {
                call.set("content-md5", &BASE64.encode(computed_md5().await?))?;
                Box::pin(self.upload(call, name, info, span)).await?
            }
            response => response?,
        };
        if info.size <= SMALL_BYTES && self.remote.target.bandwidth.is_none() {
            self.link.note_latency(began);
        }
        Ok(response)
    }
}
