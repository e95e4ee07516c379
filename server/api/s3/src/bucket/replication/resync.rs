//! MinIO's calls that start a resync and report its status.

use std::collections::BTreeMap;

use basalt_encoding::admin::error::{AdminError, Reason};
use basalt_encoding::{date, duration};
use basalt_engine::seam::{Clock, Random};
use basalt_jobs::{Jobs, Resync, ResyncRequest, ResyncState};
use basalt_sets::rules::replication::{TargetId, uuid};
use basalt_store::{Bucket, DAY_MS, Feature};
use serde_json::{Value, json};

use crate::bucket::BucketApi;
use crate::error::{Code, S3Error};
use crate::protocol::request::Request;
use crate::protocol::response::{self, S3Response};

fn parse_age_ms(text: &str) -> Result<u64, S3Error> {
    match duration::nanos(text) {
        // `mc` sends the number of days as nanoseconds.
        Some(days @ ..1_000_000) => Ok(days * DAY_MS),
        Some(nanos) => Ok(nanos / 1_000_000),
        None => {
            Err(S3Error::argument("older-than", text, "The age must be a duration such as 48h."))
        }
    }
}

fn describe(bucket: &Bucket, arn: &str, Resync { request, started_ms, progress }: Resync) -> Value {
    let status = match progress.state {
        ResyncState::Ongoing => "Ongoing",
        ResyncState::Completed => "Completed",
        ResyncState::Failed => "Failed",
        ResyncState::Canceled => "Canceled",
    };
    json!({
        "arn": arn,
        "resetid": request.id,
        "startTime": date::precise(started_ms),
        "endTime": date::precise(progress.updated_ms),
        "resyncStatus": status,
        "replicationCount": progress.replicated_count,
        "completedReplicationSize": progress.replicated_bytes,
        "failedReplicationCount": progress.failed_count,
        "failedReplicationSize": progress.failed_bytes,
        "bucket": bucket.name,
        "object": progress.last_key,
    })
}

impl BucketApi {
    pub(crate) async fn start_resync(&self, request: &Request) -> Result<S3Response, S3Error> {
        let (bucket, mut targets) = self.requested_targets(request).await?;
        let Some((target, arn)) = targets.pop_first().filter(|_| targets.is_empty()) else {
            let text = "The bucket has several replication targets; name one by its ARN.";
            return Err(S3Error::new(Code::InvalidRequest, text));
        };
        self.replication.require(Feature::RESYNC)?;
        let runtime = self.store.runtime();
        let age_ms = request.parameter("older-than").map(parse_age_ms).transpose()?;
        let before_ms = age_ms.map(|age_ms| runtime.wall().0.saturating_sub(age_ms));
        let id = request
            .parameter("reset-id")
            .map_or_else(|| uuid(runtime.random_u128()), str::to_owned);
        let document = json!({ "target": [{ "arn": arn, "resetid": id }] });
        let resync = ResyncRequest { id, target, before_ms, includes_replicas: true };
        self.store.replication().start_resync(&bucket, resync).await?;
        Ok(response::json(document.to_string()))
    }

    pub(crate) async fn resync_status(&self, request: &Request) -> Result<S3Response, S3Error> {
        let (bucket, targets) = self.requested_targets(request).await?;
        let mut resyncs = Vec::new();
        for (target, arn) in targets {
            let resync = self.store.replication().resync(&bucket, target).await?;
            resyncs.extend(resync.map(|resync| describe(&bucket, &arn, resync)));
        }
        Ok(response::json(json!({ "target": resyncs }).to_string()))
    }

    /// The target that the request names, or else all that the rules name, with their ARNs.
    async fn requested_targets(
        &self,
        request: &Request,
    ) -> Result<(Bucket, BTreeMap<TargetId, String>), S3Error> {
        let bucket = self.store.buckets().get(request.bucket()).await?;
        let rules = self.store.replication_queue().rules(&bucket).await?;
        let rules = rules.ok_or_else(|| S3Error::of(Code::ReplicationConfigurationNotFound))?;
        let named = rules
            .0
            .iter()
            .filter(|rule| request.parameter("arn").is_none_or(|arn| arn == rule.arn));
        let targets: BTreeMap<_, _> = named.map(|rule| (rule.target, rule.arn.clone())).collect();
        if targets.is_empty() {
            return Err(AdminError::from(Reason::RemoteTargetMissing).into());
        }
        Ok((bucket, targets))
    }
}
