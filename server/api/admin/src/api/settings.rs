//! Handles admin API calls for server settings, including identity providers.

use basalt_encoding::secret::Secret;
use basalt_s3::error::S3Error;
use basalt_s3::protocol::response::S3Response;
use basalt_s3::protocol::target::Query;
use http::{HeaderName, HeaderValue};

use super::{AdminApi, parameters};
use crate::calls::providers;
use crate::calls::settings::Call;

/// Tells clients that no restart is needed.
const APPLIED: HeaderName = HeaderName::from_static("x-minio-config-applied");

impl AdminApi {
    /// Runs a settings call. Bodies are encrypted with the authorized caller's `secret`.
    pub(super) async fn configure(
        &self,
        (call, query, body): (Call, &Query, &[u8]),
        secret: &Secret,
    ) -> Result<S3Response, S3Error> {
        let parameters = &parameters(query);
        let targets = &self.events.targets;
        let probe = async |target: &_| targets.probe(target).await;
        let output = call.run(&self.settings, parameters, body, probe).await?;
        let mut answer = self.document_response(call.answers(), output.into(), secret).await?;
        if call.applies_at_once() {
            answer.headers_mut().insert(APPLIED, HeaderValue::from_static("true"));
        }
        Ok(answer)
    }

    /// As [`Self::configure`].
    pub(super) async fn provide(
        &self,
        (call, body): (providers::Call<'_>, &[u8]),
        secret: &Secret,
    ) -> Result<S3Response, S3Error> {
        let output = call.run(&self.settings, body).await?;
        let mut answer = self.document_response(call.answers(), output.into(), secret).await?;
        if call.is_change() {
            answer.headers_mut().insert(APPLIED, HeaderValue::from_static("true"));
        }
        Ok(answer)
    }
}
