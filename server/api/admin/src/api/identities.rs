//! Handles admin API calls for users, groups, policies and service accounts.

use std::sync::Arc;

use basalt_encoding::secret::Secret;
use basalt_iam::admin_caller::AdminCaller;
use basalt_s3::error::S3Error;
use basalt_s3::protocol::response::S3Response;
use basalt_s3::protocol::target::Query;
use http::StatusCode;

use super::memory::Turn;
use super::{AdminApi, parameters};
use crate::calls::iam::{Call, Context};
use crate::calls::listing::ListingMemory;

impl AdminApi {
    /// Runs an IAM call. `secret` is the secret key of the authorized caller.
    pub(super) async fn manage(
        &self,
        (call, query, body): (Call, &Query, Vec<u8>),
        (asking, secret): (&AdminCaller<'_>, &Secret),
        now_ms: u64,
        turn: Option<Arc<Turn>>,
    ) -> Result<S3Response, S3Error> {
        let parameters = &parameters(query);
        let (runtime, authenticator) = (self.store.runtime(), &self.auth.authenticator);
        let revoking = call.may_revoke(asking).then(|| self.identities.for_revoking());
        let identities = revoking.as_ref().unwrap_or(&self.identities);
        let is_reserved = &|name: &str| authenticator.is_reserved(name);
        let directories = &self.directories;
        let memory = &ListingMemory::new(&self.store.shared_memory());
        let context = Context {
            runtime,
            identities,
            directories,
            asking,
            secret,
            parameters,
            is_reserved,
            now_ms,
            memory,
            turn: turn.map(|turn| turn as _),
        };
        let output = context.run(call, body).await?;
        let mut answer = self.document_response(call.answers(), output, secret).await?;
        *answer.status_mut() = StatusCode::from_u16(call.status()).expect("a valid status");
        Ok(answer)
    }
}
