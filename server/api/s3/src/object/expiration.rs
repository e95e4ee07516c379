//! Sets the `x-amz-expiration` header, which says when a lifecycle rule will expire an object.

use std::cmp::Reverse;

use basalt_encoding::date;
use basalt_encoding::percent::encoded;
use basalt_sets::rules::lifecycle::Rules;
use basalt_store::{ObjectInfo, Tags, Written};
use http::HeaderName;

use super::ObjectApi;
use crate::protocol::request::Request;
use crate::protocol::response::{self, S3Response};

impl ObjectApi {
    /// Adds the expiration header to a read response, unless the request names a version, which may
    /// be noncurrent. MinIO sends it for the current version by its ID too.
    pub(crate) async fn set_expiration_header(
        &self,
        answer: &mut S3Response,
        request: &Request,
        info: &ObjectInfo,
    ) {
        let names_version = request.parameter("versionId").is_some();
        if (!names_version || self.auth.compat.get().minio_responses)
            && let Some(rules) = self.store.buckets().rules_for_response(request.bucket()).await
            && let Some(expiration) =
                self.expiry(&rules, request, info.size, &info.tags, info.modified_ms)
            && (!names_version || Box::pin(self.is_current(request, info)).await)
        {
            response::set(answer, EXPIRATION, &expiration);
        }
    }

    /// Adds the expiration header to a write response.
    pub(crate) async fn set_write_expiration_header(
        &self,
        answer: &mut S3Response,
        request: &Request,
        written: &Written,
    ) {
        if let Some(rules) = self.store.buckets().rules_for_response(request.bucket()).await
            && let Some(expiration) =
                self.expiry(&rules, request, written.size, &written.tags, written.modified_ms)
        {
            response::set(answer, EXPIRATION, &expiration);
        }
    }

    /// The value of the header.
    pub(super) fn expiry(
        &self,
        rules: &Rules,
        request: &Request,
        size: u64,
        tags: &Tags,
        modified_ms: u64,
    ) -> Option<String> {
        let expiries = rules.expiries(request.key(), size, tags, modified_ms);
        let (expiry_ms, id) = match self.auth.compat.get().minio_responses {
            // Of rules with the same date, MinIO names the last.
            true => expiries.max_by_key(|(expiry_ms, _)| Reverse(*expiry_ms))?,
            false => expiries.min()?,
        };
        let is_plain = id.bytes().all(|byte| (b' '..=b'~').contains(&byte) && byte != b'"');
        let id = if is_plain { id.to_owned() } else { encoded(id) };
        Some(format!("expiry-date=\"{}\", rule-id=\"{id}\"", date::http(expiry_ms)))
    }

    async fn is_current(&self, request: &Request, info: &ObjectInfo) -> bool {
        let current = self.store.objects().head(request.bucket(), request.key(), None).await;
        current.is_ok_and(|current| current.version == info.version)
    }
}

pub const EXPIRATION: HeaderName = HeaderName::from_static("x-amz-expiration");
