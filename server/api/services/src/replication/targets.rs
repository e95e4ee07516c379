//! Sets, lists and removes a bucket's remote targets. They are stored like identities, so their
//! secrets are encrypted like those of users.
//!
//! Invariants: no response contains a secret. A target is accepted only if it responds and its
//! bucket can accept the replicas.

use basalt_encoding::admin::error::{AdminError, Reason};
use basalt_encoding::date;
use basalt_engine::seam::{Clock, Random};
use basalt_iam::identity::RemoteTarget;
use basalt_jobs::{Jobs, ResyncRequest};
use basalt_s3::bucket::replication::config::{SOURCE, name_of};
use basalt_s3::bucket::replication::responses::CACHE_TTL;
use basalt_s3::error::S3Error;
use basalt_s3::protocol::request::check_bucket_name;
use basalt_s3::xml;
use basalt_sets::rules::replication::{ARN_PREFIX, TargetId, uuid};
use basalt_store::{Bucket, Feature};
use http::{HeaderValue, Method, StatusCode};
use serde_json::{Value, json};

use super::scheduler::Replicator;
use crate::remote::{Remote, RemoteCall, RemoteError, region_of_location};

/// A version's record lists each target for which it is pending.
pub const TARGETS_MAX: usize = 16;

impl Replicator {
    /// Answers its ARN. One that leads to the same bucket as another is that one.
    pub async fn set_target(
        &self,
        bucket: &Bucket,
        mut target: RemoteTarget,
        is_update: bool,
    ) -> Result<String, S3Error> {
        self.store.sets().require(Feature::REPLICATION_TARGETS).await?;
        self.replication.refuse_rules_at_site().await?;
        check_bucket_name(&target.bucket)?;
        let others = self.replication.targets_of(bucket).await?;
        if target.is_synchronous || target.bandwidth.is_some() {
            self.replication.require(Feature::TARGET_OPTIONS)?;
        }
        let leads_there = |other: &RemoteTarget| {
            (&other.endpoint, &other.bucket) == (&target.endpoint, &target.bucket)
        };
        let former = others.iter().find(|other| match is_update {
            true => other.arn == target.arn,
            false => leads_there(other),
        });
        let id_of =
            |arn: &str| TargetId::of_arn(arn).ok_or(AdminError::from(Reason::RemoteTargetMissing));
        match former {
            Some(former) if former.bucket != target.bucket => {
                let why = "the target bucket cannot be changed, because versions are marked as \
                    replicated to it; add a rule for the new bucket";
                return Err(AdminError::because(Reason::InvalidArgument, why).into());
            }
            Some(former) => {
                let is_same = leads_there(former) && former.is_secure == target.is_secure;
                if is_same && target.secret.reveal().is_empty() {
                    let kept = self.replication.target(bucket, id_of(&former.arn)?).await?;
                    (target.access_key, target.secret) = (kept.access_key, kept.secret);
                }
                target.arn.clone_from(&former.arn);
            }
            None if is_update => return Err(AdminError::from(Reason::RemoteTargetMissing).into()),
            None if others.len() >= TARGETS_MAX => {
                let why = format!("a bucket may have {TARGETS_MAX} targets at most");
                return Err(AdminError::because(Reason::InvalidArgument, why).into());
            }
            None => {
                let uuid = uuid(self.store.runtime().random_u128());
                target.arn = format!("{ARN_PREFIX}{}:{uuid}:{}", target.region, target.bucket);
            }
        }
        if target.access_key.is_empty() || target.secret.reveal().is_empty() {
            return Err(AdminError::from(Reason::SecretMissing).into());
        }
        target.source = bucket.incarnation.0;
        let target = self.checked(bucket, target).await?;
        let id = id_of(&target.arn)?;
        let rules = self.store.replication_queue().rules(bucket).await?.unwrap_or_default();
        if let Some(rule) = rules.0.iter().find(|rule| rule.target == id && rule.is_enabled) {
            self.replication.target_check.check(bucket, rule, &target).await?;
        }
        // The server at a new address may lack versions that are marked as replicated. The first
        // resync survives a crash after the change, and the second cannot start before it.
        let has_moved = former.is_some_and(|former| former.endpoint != target.endpoint);
        if has_moved {
            self.resync_moved_target(bucket, id).await?;
        }
        self.replication.keep_target(&name_of(&bucket.name, id), Some(&target)).await?;
        if has_moved {
            self.resync_moved_target(bucket, id).await?;
            // Afterwards no core reports a version as `COMPLETED` for the former address.
            self.store.runtime().sleep(CACHE_TTL).await;
        }
        Ok(target.arn)
    }

    async fn resync_moved_target(&self, bucket: &Bucket, target: TargetId) -> Result<(), S3Error> {
        let replication = self.store.replication();
        let replaced = replication.ongoing_resync(bucket, target).await?;
        let request = ResyncRequest {
            id: uuid(self.store.runtime().random_u128()),
            target,
            before_ms: None,
            includes_replicas: replaced.is_some_and(|resync| resync.request.includes_replicas),
        };
        Ok(replication.start_resync(bucket, request).await?)
    }

    /// With the region that it is to be signed for.
    async fn checked(
        &self,
        bucket: &Bucket,
        mut target: RemoteTarget,
    ) -> Result<RemoteTarget, AdminError> {
        let ask = async |target: &RemoteTarget, subresource: &str| {
            let mut call = RemoteCall::of_bucket(Method::GET, subresource);
            call.headers.insert(SOURCE, HeaderValue::from(bucket.incarnation.0));
            Remote { client: &self.client, target }.ask(call).await
        };
        let text = |document: &[u8], root: &str, name: &str| {
            xml::parse(document, root).ok()?.child_text(name).map(str::to_owned)
        };
        let refusal = |remote_error: RemoteError| match remote_error.code.as_str() {
            "NoSuchBucket" => AdminError::because(Reason::RemoteTargetMissing, remote_error),
            _ => AdminError::because(Reason::RemoteTargetUnanswered, remote_error),
        };
        let is_region_unknown = target.region.is_empty();
        if is_region_unknown {
            // The configured region may be right even if the credentials may not read the bucket's location.
            target.region = match ask(&target, "location").await {
                Ok(response) => xml::parse(&response.body, "LocationConstraint")
                    .map(|root| region_of_location(&root.text).to_owned())
                    .unwrap_or_default(),
                Err(remote_error) if remote_error.status.is_none() => {
                    return Err(refusal(remote_error));
                }
                Err(remote_error) => remote_error.region,
            };
        }
        let versioning = match ask(&target, "versioning").await {
            Err(remote_error) if is_region_unknown && !remote_error.region.is_empty() => {
                target.region = remote_error.region;
                ask(&target, "versioning").await
            }
            asked => asked,
        };
        let versioning = versioning.map_err(refusal)?;
        if text(&versioning.body, "VersioningConfiguration", "Status").as_deref() != Some("Enabled")
        {
            return Err(Reason::RemoteTargetUnversioned.into());
        }
        if bucket.lock.is_some() {
            match ask(&target, "object-lock").await {
                Err(remote_error) if remote_error.status == Some(StatusCode::NOT_FOUND) => {
                    return Err(Reason::RemoteTargetWithoutLock.into());
                }
                response => response.map(drop).map_err(refusal)?,
            }
        }
        Ok(target)
    }

    pub async fn remove_target(&self, bucket: &Bucket, arn: &str) -> Result<(), S3Error> {
        let is_there =
            self.replication.targets_of(bucket).await?.iter().any(|target| target.arn == arn);
        let id = TargetId::of_arn(arn).filter(|_| is_there);
        let id = id.ok_or(AdminError::from(Reason::RemoteTargetMissing))?;
        if self
            .store
            .replication_queue()
            .rules(bucket)
            .await?
            .is_some_and(|rules| rules.targets().contains(&id))
        {
            return Err(AdminError::from(Reason::RemoteTargetInUse).into());
        }
        self.replication.keep_target(&name_of(&bucket.name, id), None).await
    }

    pub async fn tell_targets(&self, buckets: &[Bucket]) -> Result<Vec<Value>, S3Error> {
        let mut listed = Vec::new();
        for (_, target) in self.identities.list::<RemoteTarget>().await? {
            let Some(bucket) = buckets.iter().find(|one| one.incarnation.0 == target.source) else {
                continue;
            };
            let Some(id) = TargetId::of_arn(&target.arn) else { continue };
            let figures = self.replication.statistics(bucket, id).await?;
            let latency = figures.latency_us;
            let [current_ns, mean_ns, max_ns] =
                [latency.current, latency.mean(), latency.max].map(|us| us * 1000);
            let now_ms = self.store.runtime().wall().0;
            listed.push(json!({
                "sourcebucket": bucket.name,
                "endpoint": target.endpoint,
                "credentials": { "accessKey": target.access_key },
                "targetbucket": target.bucket,
                "secure": target.is_secure,
                "path": target.path_style.map_or("auto", |is_on| if is_on { "on" } else { "off" }),
                "api": "s3v4",
                "arn": target.arn,
                "type": "replication",
                "region": target.region,
                "replicationSync": target.is_synchronous,
                "bandwidthlimit": target.bandwidth.unwrap_or_default(),
                "latency": { "curr": current_ns, "avg": mean_ns, "max": max_ns },
                "healthCheckDuration": target.pause_max_s.saturating_mul(1_000_000_000),
                "disableProxy": true,
                "isOnline": figures.down_since_ms.is_none(),
                "lastOnline": date::precise(figures.down_since_ms.unwrap_or(now_ms)),
                "lastError": figures.error,
                "totalDowntime": figures.down_ms(now_ms).saturating_mul(1_000_000),
            }));
        }
        Ok(listed)
    }
}
