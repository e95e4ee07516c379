//! Handles admin API calls for users, groups, policies and service accounts.

use crate::s3::administration::AdminApi;
use basalt_engine::handle::RuntimeHandle;
use basalt_engine::seam::{Aside, Clock, Random, Runtime, Spawn};
use basalt_net::mailbox::Mailbox;
use http::StatusCode;

use super::parameters;
use crate::admin::asking::Asking;
use crate::admin::identities::{Call, Context};
use crate::identity::Secret;
use crate::s3::Server;
use crate::s3::answer::Answer;
use crate::s3::error::Failure;
use crate::s3::target::Query;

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

#[cfg(test)]
mod tests;
