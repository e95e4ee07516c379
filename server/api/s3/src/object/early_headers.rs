//! Builds the response headers of a copy or a completion that is still running.

use basalt_engine::seam::Clock;
use basalt_sets::preview::Preview;

use super::ObjectApi;
use super::expiration::EXPIRATION;
use crate::protocol::encryption::set_encryption_headers;
use crate::protocol::request::Request;
use crate::protocol::response::{self, S3Response};
use crate::protocol::version_id::set_written_version;

impl ObjectApi {
    /// Returns `None` while the version ID is not known.
    pub(super) async fn early_headers(
        &self,
        request: &Request,
        preview: &Preview,
    ) -> Option<S3Response> {
        let rules = self.store.buckets().rules_for_response(request.bucket()).await;
        let expected = preview.announce()?;
        let mut head = response::xml(String::new());
        set_written_version(&mut head, expected.name);
        set_encryption_headers(&mut head, expected.envelope.as_ref(), &request.headers);
        if let Some((rules, (size, tags))) = rules.zip(expected.size_and_tags)
            && let Some(text) =
                self.expiry(&rules, request, size, &tags, self.store.runtime().wall().0)
        {
            response::set(&mut head, EXPIRATION, &text);
        }
        Some(head)
    }
}
