//! Sends a multipart version in its original parts, several at a time, so that the replica has the
//! same ETag and checksums. A checkpoint lets any node resume an interrupted upload.

use std::pin::pin;
use std::time::Duration;

use basalt_encoding::percent::encoded;
use basalt_encoding::xml::Writer;
use basalt_engine::record::Etag;
use basalt_engine::seam::Clock;
use basalt_jobs::{Jobs, PendingVersion, UploadCheckpoint};
use basalt_s3::names::checksum_type;
use basalt_s3::protocol::attributes::unquoted;
use basalt_s3::protocol::replication::ETAG;
use basalt_s3::protocol::{checksum, encryption};
use basalt_s3::xml;
use basalt_store::{ObjectInfo, ObjectPart};
use basalt_transport::outbound::Response;
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use futures_util::future::{Either, select};
use futures_util::{StreamExt, stream};
use http::Method;
use md5::{Digest, Md5};

use super::{KeyReplication, Presence, ask_for_encryption, header, is_from_basalt, set_checksum};
use crate::remote::{RemoteCall, RemoteError};

const PARTS_IN_FLIGHT: usize = 16;
/// A shorter upload stores a checkpoint only if it fails.
const FIRST_CHECKPOINT: Duration = Duration::from_secs(1);
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(5);
/// The errors with which targets reject a checksum algorithm that they lack.
const UNKNOWN_ALGORITHM: [&str; 3] =
    ["InvalidArgument", "InvalidRequest", "InvalidRequestParameter"];

pub(super) struct MultipartReplica<'a> {
    pub transfer: &'a KeyReplication<'a>,
    /// The version's ID at the target.
    pub id: &'a str,
    pub version: &'a PendingVersion,
    pub info: &'a ObjectInfo,
    pub parts: &'a [ObjectPart],
}

struct Upload {
    checkpoint: UploadCheckpoint,
    /// The number of parts in the stored checkpoint, if there is one.
    saved_parts: Option<usize>,
}

impl Upload {
    fn query(&self) -> String {
        format!("uploadId={}", encoded(&self.checkpoint.upload_id))
    }
}

impl MultipartReplica<'_> {
    pub(super) async fn send(&self) -> Result<Response, RemoteError> {
        let KeyReplication { store, bucket, target, .. } = *self.transfer;
        // An unreadable checkpoint only costs the parts that it lists.
        let stored =
            store.replication().checkpoint(bucket, target, self.version).await.unwrap_or_default();
        let is_resumed = stored.is_some();
        let may_have_twin = self.info.stamps.has_changed() || self.info.stamps.are_dropped;
        let mut upload = match stored {
            Some(checkpoint) => Upload { saved_parts: Some(checkpoint.etags.len()), checkpoint },
            None => Upload { checkpoint: self.create().await?, saved_parts: None },
        };
        let verified = match self.send_parts(&mut upload).await {
            Ok(()) if self.has_same_etag(&upload.checkpoint) => Ok(true),
            // Reading a stale shard again would confirm nothing. Conversion checks it against parity.
            Ok(()) if self.info.is_unconverted => Ok(false),
            Ok(()) => Box::pin(self.verify_parts(&mut upload)).await,
            Err(error) => Err(error),
        };
        let result = match verified {
            Ok(false) => {
                self.abort(&upload).await;
                return Err(RemoteError::own(
                    "the part ETags on the target differ from those of the source",
                ));
            }
            Ok(true) => self.complete(&upload).await,
            Err(error) => Err(error),
        };
        match &result {
            Ok(_) => self.remove_checkpoint(&upload).await,
            Err(error) if error.is_rejection() => self.abort(&upload).await,
            Err(_) => self.save_checkpoint(&mut upload).await,
        }
        let response = result?;
        if is_resumed || may_have_twin {
            // The upload, or a copy that arrived before its completion, may have older tags or protection.
            if is_from_basalt(&response) {
                self.transfer.amend_by_copy(self.id, self.info, self.version.is_released).await?;
            } else if let Presence::Version(head) = self.transfer.head(self.id).await? {
                self.transfer.amend(self.id, (self.info, self.version), &head).await?;
            }
        }
        Ok(response)
    }

    async fn create(&self) -> Result<UploadCheckpoint, RemoteError> {
        let has_part_checksums = self.parts.iter().all(|part| !part.checksums.is_empty());
        let mut checksum = self.info.checksums.first().filter(|_| has_part_checksums);
        let response = loop {
            let mut call = self.transfer.of_replica(Method::POST, self.id, "uploads=&")?;
            self.transfer.describe(&mut call, self.info)?;
            ask_for_encryption(&mut call, self.info)?;
            if let Some(checksum) = checksum {
                call.set("x-amz-checksum-algorithm", checksum.algorithm.name())?;
                call.set("x-amz-checksum-type", checksum_type(checksum.composite))?;
            }
            match self.transfer.remote.ask(call).await {
                Err(error)
                    if checksum.is_some() && UNKNOWN_ALGORITHM.contains(&error.code.as_str()) =>
                {
                    checksum = None
                }
                response => break response?,
            }
        };
        let document = xml::parse(&response.body, "InitiateMultipartUploadResult").ok();
        let upload_id = document.as_ref().and_then(|document| document.child_text("UploadId"));
        let upload_id = upload_id.ok_or_else(|| {
            RemoteError::of_target("the target returned no ID for the multipart upload")
        })?;
        Ok(UploadCheckpoint {
            upload_id: upload_id.to_owned(),
            has_checksums: checksum.is_some(),
            has_md5_etags: self.info.envelope.is_none()
                && !response.headers.contains_key(encryption::ALGORITHM),
            etags: Default::default(),
        })
    }

    async fn send_parts(&self, upload: &mut Upload) -> Result<(), RemoteError> {
        let (runtime, query) = (self.transfer.store.runtime(), upload.query());
        let UploadCheckpoint { has_checksums, has_md5_etags, ref etags, .. } = upload.checkpoint;
        let missing: Vec<_> =
            self.parts.iter().filter(|part| !etags.contains_key(&part.number)).collect();
        let send = async |part: &ObjectPart| {
            let _admitted = self.transfer.budget.admit_body(part.span.end - part.span.start).await;
            let md5 = match has_checksums || has_md5_etags {
                true => None,
                false => Some(self.transfer.md5_of(self.version.name, self.info, part.span).await?),
            };
            let etag = self.send_part(part, &query, has_checksums, md5).await?;
            Ok::<_, RemoteError>((part.number, etag))
        };
        let mut sent = stream::iter(missing).map(&send).buffer_unordered(PARTS_IN_FLIGHT);
        let mut timer = pin!(runtime.sleep(FIRST_CHECKPOINT));
        loop {
            match select(timer.as_mut(), sent.next()).await {
                Either::Left(_) => {
                    self.save_checkpoint(upload).await;
                    timer.set(runtime.sleep(CHECKPOINT_INTERVAL));
                }
                Either::Right((Some(part), _)) => upload.checkpoint.etags.extend([part?]),
                Either::Right((None, _)) => return Ok(()),
            }
        }
    }

    /// Returns the target's ETag for the part.
    async fn send_part(
        &self,
        part: &ObjectPart,
        query: &str,
        has_checksums: bool,
        md5: Option<[u8; 16]>,
    ) -> Result<String, RemoteError> {
        let mut call =
            self.transfer.call(Method::PUT, format!("partNumber={}&{query}", part.number))?;
        if has_checksums {
            set_checksum(&mut call, &part.checksums)?;
        }
        if let Some(md5) = md5 {
            call.set("content-md5", &BASE64.encode(md5))?;
        }
        let response = self.transfer.upload(call, self.version.name, self.info, part.span).await?;
        Ok(unquoted(header(&response, "etag").unwrap_or_default()).to_owned())
    }

    /// Whether the target's ETag of each part is the MD5 of the data here. With `--no-compat` on
    /// either side, the ETag of the whole cannot show that. A part with another ETag is sent again
    /// with Content-MD5, which such a target verifies and returns.
    async fn verify_parts(&self, upload: &mut Upload) -> Result<bool, RemoteError> {
        let (query, checkpoint) = (upload.query(), &mut upload.checkpoint);
        for part in self.parts {
            let _admitted = self.transfer.budget.admit_body(part.span.end - part.span.start).await;
            let md5 = self.transfer.md5_of(self.version.name, self.info, part.span).await?;
            let expected = Etag { md5, parts: 0 }.to_string();
            let etag = checkpoint.etags.entry(part.number).or_default();
            if !etag.eq_ignore_ascii_case(&expected) {
                *etag = self.send_part(part, &query, checkpoint.has_checksums, Some(md5)).await?;
            }
            if !etag.eq_ignore_ascii_case(&expected) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn has_same_etag(&self, checkpoint: &UploadCheckpoint) -> bool {
        let mut md5 = Md5::new();
        for etag in checkpoint.etags.values() {
            md5.update(u128::from_str_radix(etag, 16).unwrap_or_default().to_be_bytes());
        }
        !checkpoint.has_md5_etags || md5.finalize()[..] == self.info.etag.md5
    }

    async fn complete(&self, upload: &Upload) -> Result<Response, RemoteError> {
        let mut document = Writer::s3("CompleteMultipartUpload");
        for (part, etag) in self.parts.iter().zip(upload.checkpoint.etags.values()) {
            document.element("Part", |xml| {
                xml.number("PartNumber", part.number.into());
                xml.text("ETag", etag);
                if let Some(sum) =
                    part.checksums.first().filter(|_| upload.checkpoint.has_checksums)
                {
                    xml.text(checksum::element_name(sum.algorithm), &BASE64.encode(&sum.value));
                }
            });
        }
        let mut call = self.transfer.call(Method::POST, upload.query())?;
        self.transfer.describe_completion(&mut call, self.info)?;
        call.set(ETAG, &self.info.etag.to_string())?;
        call.set("x-minio-replication-actual-object-size", &self.info.size.to_string())?;
        call.body = document.finish().into();
        self.transfer.remote.ask(call).await
    }

    async fn abort(&self, upload: &Upload) {
        self.remove_checkpoint(upload).await;
        let call = RemoteCall::of_object(Method::DELETE, self.transfer.key, upload.query());
        if let Err(error) = self.transfer.remote.ask(call).await {
            let bucket = &self.transfer.bucket.name;
            tracing::debug!(bucket, %error, "a multipart upload could not be aborted on the replication target");
        }
    }

    async fn save_checkpoint(&self, upload: &mut Upload) {
        let parts = upload.checkpoint.etags.len();
        if upload.saved_parts.replace(parts) != Some(parts) {
            self.set_checkpoint(Some(&upload.checkpoint)).await;
        }
    }

    async fn remove_checkpoint(&self, upload: &Upload) {
        if upload.saved_parts.is_some() {
            self.set_checkpoint(None).await;
        }
    }

    async fn set_checkpoint(&self, checkpoint: Option<&UploadCheckpoint>) {
        let KeyReplication { store, bucket, key, target, .. } = *self.transfer;
        let replication = store.replication();
        if let Err(error) =
            Box::pin(replication.set_checkpoint((bucket, key), target, self.version, checkpoint))
                .await
        {
            tracing::debug!(bucket = bucket.name, %error, "the checkpoint of a multipart replica could not be updated");
        }
    }
}
