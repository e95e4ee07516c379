//! The stored configuration of replication: the remote targets of buckets, and membership in a site group.

use std::collections::BTreeSet;
use std::time::Duration;

use basalt_encoding::admin::error::{AdminError, Reason};
use basalt_engine::seam::Clock;
use basalt_iam::identity::{Identities, IdentityUpdateError, Membership, RemoteTarget, Site};
use basalt_sets::rules::replication::{Rule, Rules, SITE_RULE_PREFIX, TargetId};
use basalt_store::{Bucket, Feature, Store};
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use http::{HeaderMap, HeaderName};

use super::responses::ResponseState;
use crate::error::{Code, S3Error};
use crate::protocol::request::Request;

/// Sent with the request that checks a target's versioning. It holds the incarnation of the source bucket.
pub const SOURCE: HeaderName = HeaderName::from_static("x-basalt-replication-source");

/// In a site's request, how often its bucket has been deleted and created again.
pub const RECREATIONS: &str = "x-basalt-bucket-recreations";

pub const REMOVALS_PENDING: &str =
    "Another site still has versions that were removed here; try again when it has caught up.";

pub fn name_of(bucket: &str, target: TargetId) -> String {
    format!("{bucket}/{target}")
}

/// How often, and at which interval, the deletion of a bucket polls for its pending version deletes.
const LOOKS: u32 = 50;

const LOOK_INTERVAL: Duration = Duration::from_millis(200);

/// Fails if a bucket is probed as its own target, where it would appear to hold every replica.
pub(crate) fn refuse_own_source(headers: &HeaderMap, bucket: &Bucket) -> Result<(), S3Error> {
    match headers.get(SOURCE).is_some_and(|source| *source == bucket.incarnation.0.to_string()) {
        true => Err(S3Error::new(Code::InvalidRequest, "A bucket cannot be its own target.")),
        false => Ok(()),
    }
}

/// Reads from a remote target. An error is the reason for the failure.
pub trait TargetReader {
    /// The keys and subfolders that are directly in a folder. The keys are sorted.
    fn list<'a>(
        &'a self,
        target: &'a RemoteTarget,
        folder: &'a str,
    ) -> LocalBoxFuture<'a, Result<Vec<String>, String>>;

    /// An object of up to 64 KiB.
    fn get<'a>(
        &'a self,
        target: &'a RemoteTarget,
        key: &'a str,
    ) -> LocalBoxFuture<'a, Result<Bytes, String>>;
}

/// Asks a remote target whether it can hold a rule's replicas.
pub trait TargetCheck {
    /// Fails only if the target is known to be unsuitable, and not if it is offline.
    fn check<'a>(
        &'a self,
        bucket: &'a Bucket,
        rule: &'a Rule,
        target: &'a RemoteTarget,
    ) -> LocalBoxFuture<'a, Result<(), AdminError>>;
}

pub struct ReplicationConfig {
    pub store: Store,
    pub identities: Identities,
    pub responses: ResponseState,
    pub target_check: Box<dyn TargetCheck>,
    pub target_reader: Box<dyn TargetReader>,
}

impl ReplicationConfig {
    /// Fails while the sender may be a node of release 0.1.0, which would ignore the `feature`.
    pub fn require(&self, feature: Feature) -> Result<(), S3Error> {
        if self.store.sets().supports(feature) {
            return Ok(());
        }
        let mut text =
            format!("{} is available once all nodes are upgraded and connected.", feature.name);
        text[..1].make_ascii_uppercase();
        Err(S3Error::new(Code::ServiceUnavailable, text))
    }

    /// Lists a bucket's targets without their secrets.
    pub async fn targets_of(&self, bucket: &Bucket) -> Result<Vec<RemoteTarget>, S3Error> {
        let all = self.identities.list::<RemoteTarget>().await?.into_iter().map(|(_, one)| one);
        Ok(all.filter(|target| target.source == bucket.incarnation.0).collect())
    }

    /// Returns a target with its secret.
    pub async fn target(&self, bucket: &Bucket, id: TargetId) -> Result<RemoteTarget, S3Error> {
        let target = self.identities.read::<RemoteTarget>(&name_of(&bucket.name, id)).await?;
        let target = target.filter(|target| target.source == bucket.incarnation.0);
        Ok(target.ok_or(AdminError::from(Reason::RemoteTargetMissing))?)
    }

    /// Checks the targets of the enabled rules, except for those that ask the same as a present rule.
    pub(crate) async fn check_new_rules(
        &self,
        bucket: &Bucket,
        rules: &Rules,
    ) -> Result<(), S3Error> {
        let demand = |rule: &Rule| {
            let deletes = rule.sends_markers || rule.sends_removals;
            rule.is_enabled.then(|| (rule.target, rule.prefix.clone(), deletes))
        };
        // Rules that cannot be read must remain replaceable.
        let present = self.store.replication_queue().rules(bucket).await.ok().flatten();
        let mut checked: BTreeSet<_> =
            present.unwrap_or_default().0.iter().filter_map(demand).collect();
        for rule in &rules.0 {
            if demand(rule).is_some_and(|demand| checked.insert(demand)) {
                let target = self.target(bucket, rule.target).await?;
                self.target_check.check(bucket, rule, &target).await?;
            }
        }
        Ok(())
    }

    pub async fn keep_target(
        &self,
        name: &str,
        target: Option<&RemoteTarget>,
    ) -> Result<(), S3Error> {
        match self.identities.change(name, |_| Ok::<_, S3Error>(target.cloned())).await {
            Ok(()) => Ok(()),
            Err(IdentityUpdateError::Failed(error)) => Err(error.into()),
            Err(IdentityUpdateError::Refused(failure)) => Err(failure),
        }
    }

    /// Removes the targets of a bucket that was deleted or has no rules. Leftover targets have no
    /// effect.
    pub async fn forget_targets(&self, bucket: &str) {
        let forget = async {
            for (name, _) in self.identities.list::<RemoteTarget>().await? {
                if name.split_once('/').is_some_and(|(of, _)| of == bucket) {
                    self.keep_target(&name, None).await?;
                }
            }
            Ok::<(), S3Error>(())
        };
        if let Err(failure) = Box::pin(forget).await {
            tracing::warn!(
                bucket,
                "unused replication targets could not be removed: {}",
                failure.message
            );
        }
    }

    /// This site's membership in a site group, even if it has ended.
    pub async fn membership(&self) -> Result<Option<Membership>, S3Error> {
        Ok(self.identities.read(Membership::OWN).await?)
    }

    pub(crate) async fn is_site(&self) -> Result<bool, S3Error> {
        Ok(self.membership().await?.is_some_and(|own| !own.has_left))
    }

    pub async fn refuse_rules_at_site(&self) -> Result<(), S3Error> {
        let text = "Site replication manages the replication rules and targets of this \
            deployment's buckets.";
        if self.is_site().await? { Err(S3Error::new(Code::InvalidRequest, text)) } else { Ok(()) }
    }

    /// Fails unless the bucket has its rule for the sending `site` and is at least as new as the
    /// sender's. Called before a site may write to it.
    pub(crate) async fn require_rule_for_site(
        &self,
        request: &Request,
        site: &str,
    ) -> Result<(), S3Error> {
        let bucket = self.store.buckets().get(request.bucket()).await?;
        let rules = self.store.replication_queue().rules(&bucket).await?;
        // Nodes of release 0.1.0 write rules without the count.
        let sent = request
            .headers
            .get(RECREATIONS)
            .filter(|_| self.store.sets().supports(Feature::RECREATION_COUNTS));
        let sent = sent.and_then(|count| count.to_str().ok()?.parse().ok());
        let site = self.identities.read_even_if_locked::<Site>(site).await?;
        let id = site.map(|site| format!("{SITE_RULE_PREFIX}{}", site.address.deployment));
        let is_ready = |rule: &Rule| Some(&rule.id) == id.as_ref() && rule.recreations >= sent;
        let text =
            "The bucket is new on this site and is not set up for site replication yet; try again.";
        match rules.is_some_and(|rules| rules.0.iter().any(is_ready)) {
            true => Ok(()),
            false => Err(S3Error::new(Code::ServiceUnavailable, text)),
        }
    }

    /// Waits for a bucket's pending deletes. Deleting the bucket would drop them, and the other
    /// sites would keep the versions and therefore the bucket.
    pub(crate) async fn await_removals_at_sites(&self, name: &str) -> Result<(), S3Error> {
        if !self.is_site().await? {
            return Ok(());
        }
        let bucket = self.store.buckets().get(name).await?;
        for _ in 0..LOOKS {
            if !self.store.replication_queue().has_pending_removals(&bucket).await? {
                return Ok(());
            }
            self.store.runtime().sleep(LOOK_INTERVAL).await;
        }
        Err(S3Error::new(Code::BucketNotEmpty, REMOVALS_PENDING))
    }
}
