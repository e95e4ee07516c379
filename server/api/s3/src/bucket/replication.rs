//! The S3 side of bucket replication: rules, remote targets, and sending and receiving replicas.
//!
//! Invariant: rules refer only to targets configured for their bucket.

pub mod config;
pub(super) mod document;
mod received;
pub mod responses;
mod resync;
mod stats;

use basalt_encoding::admin::error::{AdminError, Reason};
use basalt_engine::seam::Random;
use basalt_store::{Error, Versioning};
use http::StatusCode;

use super::BucketApi;
use crate::error::{Code, S3Error};
use crate::protocol::request::Request;
use crate::protocol::response::{self, S3Response};

pub(super) use config::refuse_own_source;

impl BucketApi {
    pub(crate) async fn get_replication(&self, request: &Request) -> Result<S3Response, S3Error> {
        let bucket = self.store.buckets().get(request.bucket()).await?;
        let rules = self.store.replication_queue().rules(&bucket).await?;
        let rules = rules.ok_or_else(|| S3Error::of(Code::ReplicationConfigurationNotFound))?;
        Ok(match request.parameter("replication-metrics") {
            Some(version) => response::json(
                self.replication.replication_metrics(&bucket, &rules, version).await?,
            ),
            None => response::xml(document::write(&rules)),
        })
    }

    pub(crate) async fn put_replication(
        &self,
        request: &Request,
        text: &[u8],
    ) -> Result<S3Response, S3Error> {
        let bucket = self.store.buckets().get(request.bucket()).await?;
        self.replication.refuse_rules_at_site().await?;
        let mut rules = document::parse(text)?;
        if bucket.versioning != Versioning::Enabled {
            return Err(Error::ReplicationNeedsVersions.into());
        }
        let targets = self.replication.targets_of(&bucket).await?;
        for rule in &mut rules.0 {
            if !targets.iter().any(|target| target.arn == rule.arn) {
                let what = format!("{}; `mc replicate add` sets one", rule.arn);
                return Err(AdminError::because(Reason::RemoteTargetMissing, what).into());
            }
            if rule.id.is_empty() {
                rule.id = format!("{:032x}", self.store.runtime().random_u128());
            }
        }
        self.replication.check_new_rules(&bucket, &rules).await?;
        self.store.replication_queue().set_rules(&bucket.name, Some(&rules)).await?;
        Ok(response::empty(StatusCode::OK))
    }

    /// Deletes the replication rules and their targets.
    pub(crate) async fn delete_replication(
        &self,
        request: &Request,
    ) -> Result<S3Response, S3Error> {
        let bucket = self.store.buckets().get(request.bucket()).await?;
        if bucket.replication.is_none() {
            return Ok(response::empty(StatusCode::NO_CONTENT));
        }
        self.replication.refuse_rules_at_site().await?;
        self.store.replication_queue().set_rules(&bucket.name, None).await?;
        self.replication.forget_targets(&bucket.name).await;
        // MinIO's clients take S3's 204 for a failure.
        Ok(response::empty(StatusCode::OK))
    }
}
