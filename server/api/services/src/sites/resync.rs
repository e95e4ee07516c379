//! Sends all versions to a peer site again (`mc admin replicate resync`).
//!
//! A site resync is one bucket resync per bucket, all with the same ID. It has no state of its own.

use basalt_encoding::date;
use basalt_engine::seam::{Clock, Random};
use basalt_jobs::{Jobs, Resync, ResyncProgress, ResyncRequest, ResyncState};
use basalt_s3::error::S3Error;
use basalt_s3::protocol::target::Query;
use basalt_sets::rules::replication::{SITE_RULE_PREFIX, TargetId, uuid};
use basalt_store::{Bucket, Error, Feature};
use futures_util::future::LocalBoxFuture;
use serde_json::{Value, json};

use super::SiteReplicator;
use super::calls::NamedSite;
use super::membership::refusal;

/// The progress of a site resync.
pub struct ResyncReport {
    /// One entry of MinIO's metrics stream.
    pub document: String,
    pub has_ended: bool,
}

impl SiteReplicator {
    pub(super) async fn resync_site(&self, query: &Query, body: &[u8]) -> Result<Value, S3Error> {
        let deployment = NamedSite::parse(body)?.deployment;
        self.require_site_group().await?.peer(&deployment)?;
        let (operation, mut outcomes) = (query.get("operation").unwrap_or_default(), Vec::new());
        let id = match operation {
            "start" => {
                self.store.sets().require(Feature::RESYNC).await?;
                let id = uuid(self.store.runtime().random_u128());
                for bucket in self.store.buckets().list().await? {
                    let outcome = self.start_resync(&bucket, &deployment, &id).await;
                    outcomes.push((bucket.name, outcome));
                }
                id
            }
            "cancel" => {
                let mut id = None;
                for (bucket, Resync { request, progress, .. }) in self.resyncs(&deployment).await? {
                    if progress.state == ResyncState::Ongoing {
                        let outcome =
                            self.store.replication().cancel_resync(&bucket, request.target).await;
                        outcomes.push((bucket.name, outcome.map(drop).map_err(S3Error::from)));
                        id = Some(request.id);
                    }
                }
                id.ok_or_else(|| refusal("no resync to this site is running"))?
            }
            _ => return Err(refusal("the resync operation must be start or cancel")),
        };
        Ok(operation_response(operation, &id, &outcomes))
    }

    async fn start_resync(
        &self,
        bucket: &Bucket,
        deployment: &str,
        id: &str,
    ) -> Result<(), S3Error> {
        let target = self.site_target(bucket, deployment).await?;
        let target =
            target.ok_or_else(|| refusal("the bucket is not replicated to this site yet"))?;
        // The peer may have lost versions that it wrote itself.
        let request =
            ResyncRequest { id: id.to_owned(), target, before_ms: None, includes_replicas: true };
        Ok(self.store.replication().start_resync(bucket, request).await?)
    }

    /// The bucket's replication target for the site with this deployment ID.
    pub(super) async fn site_target(
        &self,
        bucket: &Bucket,
        deployment: &str,
    ) -> Result<Option<TargetId>, Error> {
        let rules = self.store.replication_queue().rules(bucket).await?.unwrap_or_default();
        let id = format!("{SITE_RULE_PREFIX}{deployment}");
        Ok(rules.0.iter().find(|rule| rule.id == id).map(|rule| rule.target))
    }

    /// Each bucket's latest resync to the site.
    async fn resyncs(&self, deployment: &str) -> Result<Vec<(Bucket, Resync)>, Error> {
        let read = async |bucket: &Bucket| match self.site_target(bucket, deployment).await? {
            Some(target) => self.store.replication().resync(bucket, target).await,
            None => Ok(None),
        };
        let mut resyncs = Vec::new();
        for bucket in self.store.buckets().list().await? {
            match read(&bucket).await {
                Err(Error::NoSuchBucket) => {}
                resync => resyncs.extend(resync?.map(|resync| (bucket, resync))),
            }
        }
        Ok(resyncs)
    }

    /// Reports the latest resync to the site. `is_last` says that no further report will follow.
    pub fn resync_report<'a>(
        &'a self,
        deployment: &'a str,
        is_last: bool,
    ) -> LocalBoxFuture<'a, Result<ResyncReport, S3Error>> {
        Box::pin(async move {
            let resyncs = self.resyncs(deployment).await?;
            report(&resyncs, deployment, self.store.runtime().wall().0, is_last)
                .ok_or_else(|| refusal("no resync to this site has been started"))
        })
    }
}

fn operation_response(
    operation: &str,
    id: &str,
    outcomes: &[(String, Result<(), S3Error>)],
) -> Value {
    let (mut buckets, mut failures) = (Vec::new(), Vec::new());
    for (bucket, outcome) in outcomes {
        buckets.push(match outcome {
            Ok(()) => json!({ "bucket": bucket, "status": "success" }),
            Err(S3Error { message, .. }) => {
                failures.push(format!("{bucket}: {message}"));
                json!({ "bucket": bucket, "status": "failed", "errorDetail": message })
            }
        });
    }
    let mut response =
        json!({ "op": operation, "id": id, "status": "success", "buckets": buckets });
    if !failures.is_empty() {
        let failures = failures.join("\n");
        response["status"] = "failed".into();
        response["errorDetail"] =
            format!("The command failed for these buckets; repeat it.\n{failures}").into();
    }
    response
}

fn report(
    resyncs: &[(Bucket, Resync)],
    deployment: &str,
    now_ms: u64,
    is_last: bool,
) -> Option<ResyncReport> {
    let all = || resyncs.iter().map(|(_, resync)| resync);
    let (bucket, latest) = resyncs.iter().max_by_key(|(_, resync)| resync.progress.updated_ms)?;
    let sum =
        |figure: fn(&ResyncProgress) -> u64| all().map(|one| figure(&one.progress)).sum::<u64>();
    let buckets_in = |state| -> Vec<&str> {
        let matching = resyncs.iter().filter(|(_, resync)| resync.progress.state == state);
        matching.map(|(bucket, _)| bucket.name.as_str()).collect()
    };
    let has_ended = buckets_in(ResyncState::Ongoing).is_empty();
    let status = match (has_ended, buckets_in(ResyncState::Canceled).is_empty()) {
        (false, _) => "Ongoing",
        (true, false) => "Canceled",
        // `mc` knows no other end. It shows a failure if the count of failed objects is not zero.
        (true, true) => "Completed",
    };
    let metrics = json!({
        "collected": date::precise(now_ms),
        "resyncStatus": status,
        "resyncID": latest.request.id,
        "deplID": deployment,
        "startTime": date::precise(all().map(|resync| resync.started_ms).min()?),
        "lastUpdate": date::precise(latest.progress.updated_ms),
        "numBuckets": resyncs.len(),
        "replicationCount": sum(|progress| progress.replicated_count),
        "completedReplicationSize": sum(|progress| progress.replicated_bytes),
        "failedReplicationCount": sum(|progress| progress.failed_count),
        "failedReplicationSize": sum(|progress| progress.failed_bytes),
        "failedBuckets": buckets_in(ResyncState::Failed),
        "bucket": bucket.name,
        "object": latest.progress.last_key,
    });
    let document =
        json!({ "aggregated": { "siteResync": metrics }, "final": has_ended || is_last });
    Some(ResyncReport { document: document.to_string(), has_ended })
}
