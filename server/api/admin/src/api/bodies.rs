//! Reads and writes admin API bodies, with encryption where the call requires it.

use std::sync::Arc;

use basalt_encoding::admin::call::BodyFormat;
use basalt_encoding::admin::encryption;
use basalt_encoding::admin::error::{AdminError, Reason};
use basalt_encoding::secret::Secret;
use basalt_engine::seam::{Spawn, SpawnBlocking};
use basalt_s3::error::S3Error;
use basalt_s3::limits::timeouts::ConnectionWatchdog;
use basalt_s3::protocol::body::{BodyExpectations, ChecksumScope, RequestBody};
use basalt_s3::protocol::payload::Payload;
use basalt_s3::protocol::response::{self, S3Response};
use bytes::Bytes;
use futures_channel::oneshot;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, StatusCode};
use http_body::Body;

use super::AdminApi;
use crate::calls::iam::Error;

/// MinIO takes as much.
const BODY_BYTES_MAX: usize = 262_272;
/// Of a zip of all identities.
const ARCHIVE_BYTES_MAX: usize = 32 << 20;

/// The body of a request, still to be read.
pub(super) struct AdminBody<'a, B> {
    pub(super) headers: &'a HeaderMap,
    pub(super) payload: Payload,
    pub(super) body: &'a mut B,
    pub(super) watch: &'a ConnectionWatchdog,
}

impl<B: Body<Data = Bytes> + Unpin> AdminBody<'_, B> {
    async fn read(self, bytes_max: usize) -> Result<Bytes, S3Error> {
        let expected = BodyExpectations::new(self.payload, self.headers, ChecksumScope::BODY)?;
        let long = || {
            AdminError::because(Reason::BodyTooLong, format!("{bytes_max} bytes are allowed"))
                .into()
        };
        let body = RequestBody::new(self.body, self.watch, expected);
        body.document_within(bytes_max, long).await
    }
}

impl AdminApi {
    /// Reads the request body and, if it is encrypted, decrypts it with the caller's `secret`.
    pub(super) async fn carried<B: Body<Data = Bytes> + Unpin>(
        &self,
        form: BodyFormat,
        sent: AdminBody<'_, B>,
        secret: &Secret,
    ) -> Result<Vec<u8>, S3Error> {
        match form {
            BodyFormat::Nothing => Ok(Vec::new()),
            BodyFormat::Plain => Ok(sent.read(BODY_BYTES_MAX).await?.into()),
            BodyFormat::Archive => Ok(sent.read(ARCHIVE_BYTES_MAX).await?.into()),
            BodyFormat::Sealed => {
                let (secret, body) = (secret.clone(), sent.read(BODY_BYTES_MAX).await?.into());
                let work = move || encryption::decrypt_admin_body(secret.reveal(), body);
                let unsealed = self.run_in_turn(work).await?;
                unsealed.map_err(|error| AdminError::because(Reason::BodyUnreadable, error).into())
            }
        }
    }

    /// Runs `work` on another thread, for one request of this core at a time. A client that disconnects cannot stop the
    /// thread, so the turn ends with the work and not with the request.
    pub(super) async fn run_in_turn<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        let turn = Arc::clone(&self.body_thread).lock_owned().await;
        let (runtime, (finish, finished)) = (self.store.runtime().clone(), oneshot::channel());
        self.store.runtime().spawn(async move {
            drop(finish.send(runtime.spawn_blocking(work).await));
            drop(turn);
        });
        finished.await.map_err(std::io::Error::other).flatten().map_err(Error::Aside)
    }

    /// Builds a response that carries a document in the given encoding.
    pub(super) async fn document_response(
        &self,
        form: BodyFormat,
        document: Vec<u8>,
        secret: &Secret,
    ) -> Result<S3Response, S3Error> {
        Ok(match form {
            BodyFormat::Plain if !document.is_empty() => response::json(document),
            BodyFormat::Nothing | BodyFormat::Plain => response::empty(StatusCode::OK),
            BodyFormat::Archive => {
                let mut answer = response::json(document);
                response::set(&mut answer, CONTENT_TYPE, "application/zip");
                answer
            }
            BodyFormat::Sealed => {
                let secret = secret.clone();
                let work = move || encryption::encrypt_admin_body(secret.reveal(), &document);
                response::json(self.run_in_turn(work).await?)
            }
        })
    }
}
