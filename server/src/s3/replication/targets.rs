//! Sets, lists and removes a bucket's remote targets. They are stored like identities, so their
//! secrets are encrypted like those of users.
//!
//! Invariants: no response contains a secret. A target is accepted only if it responds and its
//! bucket can accept the replicas.

use basalt_engine::handle::RuntimeHandle;
use basalt_engine::seam::{Aside, Clock, Random, Runtime, Spawn};
use basalt_net::mailbox::Mailbox;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use serde_json::{Value, json};

use crate::admin::refusal::{Reason, Refusal};
use crate::admin::targets;
use crate::identity::{RemoteTarget, Unchanged};
use crate::object::Bucket;
use crate::replication::{ARN_PREFIX, TargetId, uuid};
use crate::s3::answer::{self, Answer};
use crate::s3::error::{Code, Failure};
use crate::s3::remote::{Call, Remote, Trouble, region_of_location};
use crate::s3::request::check_bucket_name;
use crate::s3::target::Query;
use crate::s3::{Server, date, xml};

/// Each stands in the record of a version that it is owed.
const TARGETS_MAX: usize = 16;
/// With it a target is asked whether it keeps versions: the incarnation of the bucket that is to be replicated.
const SOURCE: HeaderName = HeaderName::from_static("x-basalt-replication-source");

fn name_of(bucket: &str, target: TargetId) -> String {
    format!("{bucket}/{target}")
}

/// Fails if a bucket is probed as its own target, where it would appear to hold every replica.
pub(in crate::s3) fn refuse_own_source(
    headers: &HeaderMap,
    bucket: &Bucket,
) -> Result<(), Failure> {
    match headers.get(SOURCE).is_some_and(|source| *source == bucket.incarnation.0.to_string()) {
        true => Err(Failure::new(Code::InvalidRequest, "A bucket cannot be its own target.")),
        false => Ok(()),
    }
}

impl Server {
    pub(in crate::s3) async fn manage_targets(
        &self,
        call: targets::Call,
        query: &Query,
        body: &[u8],
    ) -> Result<Answer, Failure> {
        let named = query.filled("bucket");
        let bucket = async || self.store().bucket(named.unwrap_or_default()).await;
        match call {
            targets::Call::Set => {
                let is_update = query.get("update") == Some("true");
                let arn =
                    self.set_target(&bucket().await?, targets::parse(body)?, is_update).await?;
                Ok(answer::json(json!(arn).to_string()))
            }
            targets::Call::List => {
                let buckets = match named {
                    Some(_) => vec![bucket().await?],
                    None => self.store().buckets().await?,
                };
                let is_meant = query.filled("type").is_none_or(|kind| kind == "replication");
                let told = self.tell_targets(if is_meant { &buckets } else { &[] }).await?;
                Ok(answer::json(json!(told).to_string()))
            }
            targets::Call::Remove => {
                self.remove_target(&bucket().await?, query.get("arn").unwrap_or_default()).await?;
                Ok(answer::empty(StatusCode::NO_CONTENT))
            }
        }
    }

    /// Lists a bucket's targets without their secrets.
    pub(super) async fn targets_of(&self, bucket: &Bucket) -> Result<Vec<RemoteTarget>, Failure> {
        let all = self.identities().list::<RemoteTarget>().await?.into_iter().map(|(_, one)| one);
        Ok(all.filter(|target| target.source == bucket.incarnation.0).collect())
    }

    /// Returns a target with its secret.
    pub(super) async fn target(
        &self,
        bucket: &Bucket,
        id: TargetId,
    ) -> Result<RemoteTarget, Failure> {
        let target = self.identities().read::<RemoteTarget>(&name_of(&bucket.name, id)).await?;
        let target = target.filter(|target| target.source == bucket.incarnation.0);
        Ok(target.ok_or(Refusal::from(Reason::RemoteTargetMissing))?)
    }

    /// Answers its ARN. One that leads to the same bucket as another is that one.
    async fn set_target(
        &self,
        bucket: &Bucket,
        mut target: RemoteTarget,
        is_update: bool,
    ) -> Result<String, Failure> {
        self.store().require_all_upgraded("replication").await?;
        self.refuse_rules_at_site().await?;
        check_bucket_name(&target.bucket)?;
        let others = self.targets_of(bucket).await?;
        let leads_there = |other: &RemoteTarget| {
            (&other.endpoint, &other.bucket) == (&target.endpoint, &target.bucket)
        };
        let former = others.iter().find(|other| match is_update {
            true => other.arn == target.arn,
            false => leads_there(other),
        });
        let id_of =
            |arn: &str| TargetId::of_arn(arn).ok_or(Refusal::from(Reason::RemoteTargetMissing));
        match former {
            Some(former) if former.bucket != target.bucket => {
                let why = "the target bucket cannot be changed, because versions are marked as \
                    replicated to it; add a rule for the new bucket";
                return Err(Refusal::because(Reason::InvalidArgument, why).into());
            }
            Some(former) => {
                let is_same = leads_there(former) && former.is_secure == target.is_secure;
                if is_same && target.secret.reveal().is_empty() {
                    let kept = self.target(bucket, id_of(&former.arn)?).await?;
                    (target.access_key, target.secret) = (kept.access_key, kept.secret);
                }
                target.arn.clone_from(&former.arn);
            }
            None if is_update => return Err(Refusal::from(Reason::RemoteTargetMissing).into()),
            None if others.len() >= TARGETS_MAX => {
                let why = format!("a bucket may have {TARGETS_MAX} targets at most");
                return Err(Refusal::because(Reason::InvalidArgument, why).into());
            }
            None => {
                let uuid = uuid(self.inner.runtime.random_u128());
                target.arn = format!("{ARN_PREFIX}{}:{uuid}:{}", target.region, target.bucket);
            }
        }
        if target.access_key.is_empty() || target.secret.reveal().is_empty() {
            return Err(Refusal::from(Reason::SecretMissing).into());
        }
        target.source = bucket.incarnation.0;
        let target = self.checked(bucket, target).await?;
        self.keep_target(&name_of(&bucket.name, id_of(&target.arn)?), Some(&target)).await?;
        Ok(target.arn)
    }

    /// With the region that it is to be signed for.
    async fn checked(
        &self,
        bucket: &Bucket,
        mut target: RemoteTarget,
    ) -> Result<RemoteTarget, Refusal> {
        let ask = async |target: &RemoteTarget, subresource: &str| {
            let mut call = Call::of_bucket(Method::GET, subresource);
            call.headers.insert(SOURCE, HeaderValue::from(bucket.incarnation.0));
            Remote { server: self, target }.ask(call).await
        };
        let text = |document: &[u8], root: &str, name: &str| {
            xml::parse(document, root).ok()?.child_text(name).map(str::to_owned)
        };
        let refusal = |trouble: Trouble| match trouble.code.as_str() {
            "NoSuchBucket" => Refusal::because(Reason::RemoteTargetMissing, trouble),
            _ => Refusal::because(Reason::RemoteTargetUnanswered, trouble),
        };
        let is_region_unknown = target.region.is_empty();
        if is_region_unknown {
            // Who may not ask where the bucket is may still be right about it.
            target.region = match ask(&target, "location").await {
                Ok(told) => xml::parse(&told.body, "LocationConstraint")
                    .map(|root| region_of_location(&root.text).to_owned())
                    .unwrap_or_default(),
                Err(trouble) if trouble.status.is_none() => return Err(refusal(trouble)),
                Err(trouble) => trouble.region,
            };
        }
        let versioning = match ask(&target, "versioning").await {
            Err(trouble) if is_region_unknown && !trouble.region.is_empty() => {
                target.region = trouble.region;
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
                Err(trouble) if trouble.status == Some(StatusCode::NOT_FOUND) => {
                    return Err(Reason::RemoteTargetWithoutLock.into());
                }
                told => told.map(drop).map_err(refusal)?,
            }
        }
        Ok(target)
    }

    async fn keep_target(&self, name: &str, target: Option<&RemoteTarget>) -> Result<(), Failure> {
        match self.identities().change(name, |_| Ok::<_, Failure>(target.cloned())).await {
            Ok(()) => Ok(()),
            Err(Unchanged::Failed(error)) => Err(error.into()),
            Err(Unchanged::Refused(failure)) => Err(failure),
        }
    }

    async fn remove_target(&self, bucket: &Bucket, arn: &str) -> Result<(), Failure> {
        let is_there = self.targets_of(bucket).await?.iter().any(|target| target.arn == arn);
        let id = TargetId::of_arn(arn).filter(|_| is_there);
        let id = id.ok_or(Refusal::from(Reason::RemoteTargetMissing))?;
        if self
            .store()
            .replication(bucket)
            .await?
            .is_some_and(|rules| rules.targets().contains(&id))
        {
            return Err(Refusal::from(Reason::RemoteTargetInUse).into());
        }
        self.keep_target(&name_of(&bucket.name, id), None).await
    }

    /// Removes the targets of a bucket that was deleted or has no rules. Leftover targets have no
    /// effect.
    pub(in crate::s3) async fn forget_targets(&self, bucket: &str) {
        let forget = async {
            for (name, _) in self.identities().list::<RemoteTarget>().await? {
                if name.split_once('/').is_some_and(|(of, _)| of == bucket) {
                    self.keep_target(&name, None).await?;
                }
            }
            Ok::<(), Failure>(())
        };
        if let Err(failure) = Box::pin(forget).await {
            tracing::warn!(
                bucket,
                "unused replication targets could not be removed: {}",
                failure.message
            );
        }
    }

    async fn tell_targets(&self, buckets: &[Bucket]) -> Result<Vec<Value>, Failure> {
        let mut told = Vec::new();
        for (_, target) in self.identities().list::<RemoteTarget>().await? {
            let Some(bucket) = buckets.iter().find(|one| one.incarnation.0 == target.source) else {
                continue;
            };
            let mut all = self.figures_of(&bucket.name).await?;
            let figures =
                TargetId::of_arn(&target.arn).and_then(|id| all.remove(&id)).unwrap_or_default();
            let now_ms = self.inner.runtime.wall().0;
            told.push(json!({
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
                "replicationSync": false,
                "healthCheckDuration": target.pause_max_s.saturating_mul(1_000_000_000),
                "disableProxy": true,
                "isOnline": figures.down_since_ms.is_none(),
                "lastOnline": date::precise(figures.down_since_ms.unwrap_or(now_ms)),
                "totalDowntime": figures.down_ms(now_ms).saturating_mul(1_000_000),
            }));
        }
        Ok(told)
    }
}
