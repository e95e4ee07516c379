//! Handles admin API calls for server settings, including identity providers.

use crate::s3::administration::AdminApi;
use basalt_engine::handle::RuntimeHandle;
use basalt_engine::seam::{Aside, Clock, Random, Runtime, Spawn};
use basalt_net::mailbox::Mailbox;
use http::{HeaderName, HeaderValue};

use super::parameters;
use crate::admin::providers;
use crate::admin::settings::Call;
use crate::identity::Secret;
use crate::s3::Server;
use crate::s3::answer::Answer;
use crate::s3::error::Failure;
use crate::s3::target::Query;

/// Tells clients that no restart is needed.
const APPLIED: HeaderName = HeaderName::from_static("x-minio-config-applied");

impl AdminApi {
    /// Runs a settings call. Bodies are encrypted with the authorized caller's `secret`.
    pub(super) async fn configure(
        &self,
        (call, query, body): (Call, &Query, &[u8]),
        secret: &Secret,
    ) -> Result<Answer, Failure> {
        let parameters = &parameters(query);
        let targets = &self.events.targets;
        let try_out = async |target: &_| targets.try_out(target).await;
        let told = call.run(&self.settings, parameters, body, try_out).await?;
        let mut answer = self.told(call.answers(), told.into(), secret).await?;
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
    ) -> Result<Answer, Failure> {
        let told = call.run(&self.settings, body).await?;
        let mut answer = self.told(call.answers(), told.into(), secret).await?;
        if call.is_change() {
            answer.headers_mut().insert(APPLIED, HeaderValue::from_static("true"));
        }
        Ok(answer)
    }
}
