//! The S3 side of bucket replication: rules, remote targets, and sending and receiving replicas.
//!
//! Invariant: rules refer only to targets configured for their bucket.

pub(super) mod config;
mod document;
mod figures;
pub(super) mod receiving;
pub(super) mod sender;
mod sending;
mod targets;
#[cfg(test)]
mod tests;

use crate::s3::bucket::BucketApi;
use basalt_engine::handle::RuntimeHandle;
use basalt_engine::seam::{Aside, Clock, Random, Runtime, Spawn};
use basalt_net::mailbox::Mailbox;
use http::StatusCode;

use super::Server;
use super::answer::{self, Answer};
use super::error::{Code, Failure};
use super::request::Request;
use crate::admin::refusal::{Reason, Refusal};
use crate::object::{Error, Versioning};
pub(super) use config::refuse_own_source;
pub use figures::Replicated;

impl BucketApi {
    pub(crate) async fn get_replication(&self, request: &Request) -> Result<Answer, Failure> {
        let bucket = self.store.bucket(request.bucket()).await?;
        let rules = self.store.replication(&bucket).await?;
        let rules = rules.ok_or_else(|| Failure::of(Code::ReplicationConfigurationNotFound))?;
        Ok(match request.parameter("replication-metrics") {
            Some(version) => {
                answer::json(self.replication.replication_metrics(&bucket, &rules, version).await?)
            }
            None => answer::xml(document::write(&rules)),
        })
    }

    pub(crate) async fn put_replication(
        &self,
        request: &Request,
        text: &[u8],
    ) -> Result<Answer, Failure> {
        let bucket = self.store.bucket(request.bucket()).await?;
        self.replication.refuse_rules_at_site().await?;
        let mut rules = document::parse(text)?;
        if bucket.versioning != Versioning::Enabled {
            return Err(Error::ReplicationNeedsVersions.into());
        }
        let targets = self.replication.targets_of(&bucket).await?;
        for rule in &mut rules.0 {
            if !targets.iter().any(|target| target.arn == rule.arn) {
                let what = format!("{}; `mc replicate add` sets one", rule.arn);
                return Err(Refusal::because(Reason::RemoteTargetMissing, what).into());
            }
            if rule.id.is_empty() {
                rule.id = format!("{:032x}", self.store.runtime().random_u128());
            }
        }
        self.store.set_replication(&bucket.name, Some(&rules)).await?;
        Ok(answer::empty(StatusCode::OK))
    }

    /// Deletes the replication rules and their targets.
    pub(crate) async fn delete_replication(&self, request: &Request) -> Result<Answer, Failure> {
        let bucket = self.store.bucket(request.bucket()).await?;
        if bucket.replication.is_none() {
            return Ok(answer::empty(StatusCode::NO_CONTENT));
        }
        self.replication.refuse_rules_at_site().await?;
        self.store.set_replication(&bucket.name, None).await?;
        self.replication.forget_targets(&bucket.name).await;
        // MinIO's clients take S3's 204 for a failure.
        Ok(answer::empty(StatusCode::OK))
    }
}
