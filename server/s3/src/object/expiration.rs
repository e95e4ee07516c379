//! Sets the `x-amz-expiration` header, which says when a lifecycle rule will expire an object.

use basalt_store::rules::lifecycle::Rules;
use basalt_store::{ObjectInfo, Tags, Written};
use basalt_wire::date;
use basalt_wire::percent::encoded;
use http::HeaderName;

use super::ObjectApi;
use crate::protocol::request::Request;
use crate::protocol::response::{self, S3Response};

impl ObjectApi {
    /// Adds the expiration header to a read response, unless the request names a version, which may
    /// be noncurrent.
    pub(crate) async fn set_expiration_header(
        &self,
        answer: &mut S3Response,
        request: &Request,
        info: &ObjectInfo,
    ) {
        if request.parameter("versionId").is_none()
            && let Some(rules) = self.store.buckets().rules_for_response(request.bucket()).await
            && let Some(told) = expiry(&rules, request, info.size, &info.tags, info.modified_ms)
        {
            response::set(answer, EXPIRATION, &told);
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
            && let Some(told) =
                expiry(&rules, request, written.size, &written.tags, written.modified_ms)
        {
            response::set(answer, EXPIRATION, &told);
        }
    }
}

pub const EXPIRATION: HeaderName = HeaderName::from_static("x-amz-expiration");

pub(super) fn expiry(
    rules: &Rules,
    request: &Request,
    size: u64,
    tags: &Tags,
    modified_ms: u64,
) -> Option<String> {
    let (expiry_ms, id) = rules.expiry(request.key(), size, tags, modified_ms)?;
    let is_plain = id.bytes().all(|byte| (b' '..=b'~').contains(&byte) && byte != b'"');
    let id = if is_plain { id.to_owned() } else { encoded(id) };
    Some(format!("expiry-date=\"{}\", rule-id=\"{id}\"", date::http(expiry_ms)))
}
