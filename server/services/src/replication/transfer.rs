//! Sends one version, delete marker or delete to one target, in MinIO's request format.
//!
//! Invariants: every request is safe to repeat. A version counts as replicated only if the target
//! kept its ID and the MD5 of its data was compared. A body uses no more memory than an ordinary
//! read.

mod metadata;

use basalt_s3::names::VERSION_ID;
use basalt_s3::protocol::attributes::unquoted;
use basalt_s3::protocol::encryption;
use basalt_s3::protocol::replication::{PROXY_REQUEST, REPLICA, REQUEST, STATUS};
use basalt_s3::xml;
use basalt_store::rules::replication::{Rules, TargetId};
use basalt_store::{
    Body, Bucket, Error, ObjectBody, ObjectInfo, ObjectPart, PendingVersion, Span, Store,
    VersionName,
};
use basalt_transport::outbound::{Response, StreamingBody};
use basalt_wire::percent::encoded;
use basalt_wire::xml::Writer;
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use futures_util::stream;
use http::{Method, StatusCode};
use md5::{Digest, Md5};

use crate::remote::{Remote, RemoteCall, RemoteError};

/// The outcome of a pending replication to one target.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ReplicationOutcome {
    /// With the number of bytes sent.
    Arrived(u64),
    /// There is nothing to send: the version is gone, lost or under a customer's key, or is a replica that the target does
    /// not have.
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
}

fn header<'a>(answer: &'a Response, name: &str) -> Option<&'a str> {
    answer.headers.get(name)?.to_str().ok()
}

/// A target that encrypts may make ETags of other bytes.
fn is_encrypted(answer: &Response) -> bool {
    answer.headers.contains_key(encryption::ALGORITHM)
}

/// What is encrypted here is so at the target, under the key that it has, or is not there.
fn ask_for_encryption(call: &mut RemoteCall, info: &ObjectInfo) -> Result<(), RemoteError> {
    info.envelope.iter().try_for_each(|_| call.set(encryption::ALGORITHM, encryption::AES))
}

/// A store that knows nothing of replicas would make a version of its own.
fn check_id(answer: &Response, id: &str) -> Result<(), RemoteError> {
    match header(answer, VERSION_ID.as_str()) == Some(id) {
        true => Ok(()),
        false => Err(RemoteError::of_target(
            "the target does not preserve version IDs; check that its versioning is enabled",
        )),
    }
}

impl KeyReplication<'_> {
    pub(crate) async fn version(
        &self,
        pending: &PendingVersion,
    ) -> Result<ReplicationOutcome, RemoteError> {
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
        let (id, is_there) = self.find(&pending.name.to_string(), &pending.alias).await?;
        let (answer, bytes) = match (found, is_there) {
            (None, true) => return Ok(ReplicationOutcome::Arrived(0)),
            (_, false)
                if pending.is_replica && !self.rules.hand_on(self.target, pending.modified_ms) =>
            {
                return Ok(ReplicationOutcome::Void);
            }
            (None, false) => (self.marker(&id, pending).await?, 0),
            (Some((info, _)), true) => (self.amend(&id, &info, pending.is_released).await?, 0),
            (Some((info, parts)), false) if parts.is_empty() => {
                (self.whole(&id, pending.name, &info).await?, info.size)
            }
            (Some((info, parts)), false) => {
                (self.in_parts(&id, pending.name, &info, &parts).await?, info.size)
            }
        };
        check_id(&answer, &id).map(|()| ReplicationOutcome::Arrived(bytes))
    }

    /// What the version is called at the target, and whether it is there. The target's own null version is another one.
    async fn find(&self, name: &str, alias: &str) -> Result<(String, bool), RemoteError> {
        let mut id = if name == VersionName::Null.to_string() { alias } else { name };
        loop {
            let mut call =
                RemoteCall::of_object(Method::HEAD, self.key, format!("versionId={}", encoded(id)));
            call.set(PROXY_REQUEST, "false")?;
            let Err(remote_error) = self.remote.ask(call).await else {
                return Ok((id.to_owned(), true));
            };
            match remote_error.status {
                Some(StatusCode::METHOD_NOT_ALLOWED) => return Ok((id.to_owned(), true)),
                Some(StatusCode::NOT_FOUND) => return Ok((id.to_owned(), false)),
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

    /// The one place where the bytes of a version are read for a target. A null version may be another than `info` by now.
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
            Ok(body)
        } else {
            Err(RemoteError::own("the version was overwritten during replication"))
        }
    }

    async fn md5_of(
        &self,
        name: VersionName,
        info: &ObjectInfo,
        span: Span,
    ) -> Result<String, RemoteError> {
        let mut md5 = Md5::new();
        if let Some(mut body) = self.open(name, info, span).await? {
            while let Some(bytes) = body.next().await.map_err(RemoteError::own)? {
                md5.update(bytes);
            }
        }
        Ok(BASE64.encode(md5.finalize()))
    }

    async fn bytes_to_send(
        &self,
        name: VersionName,
        info: &ObjectInfo,
        span: Span,
    ) -> Result<Option<StreamingBody>, RemoteError> {
        let body = self.open(name, info, span).await?;
        Ok(body.map(|body| {
            let pieces = stream::try_unfold(body, async |mut body| {
                let next = body.next().await.map_err(|error| error.to_string())?;
                Ok(next.map(|bytes| (bytes, body)))
            });
            StreamingBody::new(span.end - span.start, pieces)
        }))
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
        if info.etag.parts == 0 {
            call.set("content-md5", &BASE64.encode(info.etag.md5))?;
        }
        let span = Span { start: 0, end: info.size };
        self.remote.upload(call, async || self.bytes_to_send(name, info, span).await).await
    }

    /// In the parts that it has here, so that its ETag is the same.
    async fn in_parts(
        &self,
        id: &str,
        name: VersionName,
        info: &ObjectInfo,
        parts: &[ObjectPart],
    ) -> Result<Response, RemoteError> {
        let mut call = self.of_replica(Method::POST, id, "uploads=&")?;
        self.describe(&mut call, info)?;
        ask_for_encryption(&mut call, info)?;
        let answer = self.remote.ask(call).await?;
        let is_comparable = info.envelope.is_none() && !is_encrypted(&answer);
        let begun = xml::parse(&answer.body, "InitiateMultipartUploadResult").ok();
        let upload = begun.as_ref().and_then(|begun| begun.child_text("UploadId"));
        let upload = upload.ok_or_else(|| {
            RemoteError::of_target("the target returned no ID for the multipart upload")
        })?;
        let upload = format!("uploadId={}", encoded(upload));
        let outcome = self.fill_upload((&upload, is_comparable), name, info, parts).await;
        if outcome.is_err()
            && let Err(remote_error) =
                self.remote.ask(RemoteCall::of_object(Method::DELETE, self.key, upload)).await
        {
            tracing::debug!(bucket = self.bucket.name, trouble = %remote_error, "a multipart upload could not be aborted on the replication target");
        }
        outcome
    }

    /// Where the ETags of parts are not comparable, each is read twice, so that the target can compare its MD5.
    async fn fill_upload(
        &self,
        (upload, is_comparable): (&str, bool),
        name: VersionName,
        info: &ObjectInfo,
        parts: &[ObjectPart],
    ) -> Result<Response, RemoteError> {
        let mut document = Writer::s3("CompleteMultipartUpload");
        let mut sums = Md5::new();
        for part in parts {
            let mut call =
                self.call(Method::PUT, format!("partNumber={}&{upload}", part.number))?;
            if !is_comparable {
                call.set("content-md5", &self.md5_of(name, info, part.span).await?)?;
            }
            let open = async || self.bytes_to_send(name, info, part.span).await;
            let answer = self.remote.upload(call, open).await?;
            let etag = unquoted(header(&answer, "etag").unwrap_or_default());
            sums.update(u128::from_str_radix(etag, 16).unwrap_or_default().to_be_bytes());
            document.element("Part", |xml| {
                xml.number("PartNumber", part.number.into());
                xml.text("ETag", etag);
            });
        }
        if is_comparable && sums.finalize()[..] != info.etag.md5 {
            return Err(RemoteError::own(
                "the part ETags on the target differ from those of the source",
            ));
        }
        let mut call = self.call(Method::POST, upload.to_owned())?;
        Self::describe_completion(&mut call, info)?;
        call.set("x-minio-source-etag", &info.etag.to_string())?;
        call.set("x-minio-replication-actual-object-size", &info.size.to_string())?;
        call.body = document.finish().into();
        self.remote.ask(call).await
    }
}
