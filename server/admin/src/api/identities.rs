//! Handles admin API calls for users, groups, policies and service accounts.

use basalt_engine::seam::{Aside, Clock, Random, Runtime, Spawn};
use basalt_iam::admin_caller::Asking;
use basalt_net::mailbox::Mailbox;
use basalt_s3::error::Failure;
use basalt_s3::protocol::response::Answer;
use basalt_s3::protocol::target::Query;
use basalt_wire::secret::Secret;
use http::StatusCode;

use super::{AdminApi, parameters};
use crate::calls::iam::{Call, Context};

impl AdminApi {
    /// Runs an IAM call. `secret` is the secret key of the authorized caller.
    pub(super) async fn manage(
        &self,
        (call, query, body): (Call, &Query, Vec<u8>),
        (asking, secret): (&Asking<'_>, &Secret),
        now_ms: u64,
    ) -> Result<Answer, Failure> {
        let parameters = &parameters(query);
        let (runtime, identities, gate) = (self.store.runtime(), &self.identities, &self.auth.gate);
        let is_reserved = &|name: &str| gate.is_reserved(name);
        let directories = &self.directories;
        let context = Context {
            runtime,
            identities,
            directories,
            asking,
            secret,
            parameters,
            is_reserved,
            now_ms,
        };
        let told = context.run(call, body).await?;
        let mut answer = self.told(call.answers(), told, secret).await?;
        *answer.status_mut() = StatusCode::from_u16(call.status()).expect("a valid status");
        Ok(answer)
    }
}
