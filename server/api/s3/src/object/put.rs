//! Handles PutObject.

use basalt_notify::events::Kind;
use basalt_notify::events::Version;
use basalt_store::{Condition, Error, PIECE_BYTES, Put};
use bytes::Bytes;
use http_body::Body;

use super::ObjectApi;
use crate::auth::decision::Authorized;
use crate::error::S3Error;
use crate::limits::timeouts::ConnectionWatchdog;
use crate::protocol::body::{
    BodyExpectations, ChecksumScope, PART_BYTES_MAX, RequestBody, object_size,
};
use crate::protocol::request::Request;
use crate::protocol::response::{S3Response, set_checksum_type, write_response};
use crate::protocol::{attributes, encryption, tagging};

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
            size: if is_open { PART_BYTES_MAX } else { object_size(expected.length()?)? },
            class: attributes::storage_class(&request.headers)?,
            metadata: attributes::metadata(&request.headers, self.auth.compat.get())?,
            tags: tagging::of_headers(&request.headers)?,
            condition: attributes::write_condition(&request.headers)?,
        };
        let class = put.class;
        let extension = self.requested_extension(&put.bucket, &request.headers).await?;
        let store = self.store_to_write(&request.headers)?.for_client(request.is_anonymous);
        let expected = expected.with_etag(self.random_etag(&request.headers));
        let mut body = RequestBody::new(body, watch, expected);
        let written = match is_open {
            // An idle anonymous upload must not hold the memory that signed ones wait for.
            true if request.is_anonymous => {
                self.check_before_receiving(&put).await?;
                watch.reserve(PIECE_BYTES as u64).await?;
                Box::pin(store.uploads().put_streaming_reserved(
                    put,
                    extension.protection,
                    &mut body,
                ))
                .await?
            }
            true => {
                self.check_before_receiving(&put).await?;
                store.uploads().put_streaming(put, extension.protection, &mut body).await?
            }
            false => store.uploads().put(put, extension, &mut body).await?,
        };
        let replacement = self.events.replacement_of(request, Kind::Put, &written).await;
        self.events.announce(request, Kind::Put, || {
            let metadata = || attributes::metadata(&request.headers, self.auth.compat.get());
            replacement.unwrap_or_else(|| {
                Version::written(&written, class, metadata().unwrap_or_default())
            })
        });
        let mut answer = write_response(&written);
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

    /// Fails early, before a body of unknown length is received, if the write cannot succeed. The
    /// store checks the condition again when it commits the version.
    async fn check_before_receiving(&self, put: &Put) -> Result<(), Error> {
        if matches!(put.condition, Condition::None) {
            return self.store.buckets().get(&put.bucket).await.map(drop);
        }
        let etag = match self.store.objects().head(&put.bucket, &put.key, None).await {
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
}
