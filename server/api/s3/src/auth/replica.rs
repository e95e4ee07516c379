//! Authorizes what a replication request changes in a stored version.
//!
//! Invariant: the decision depends on the stored and the resulting attributes. A request can remove
//! an attribute by leaving out its header, so the headers do not tell what it needs.

use basalt_iam::policy::{Action, Verdict};
use basalt_sets::rules::merge::{Attributes, shortens};
use basalt_store::Tags;

use super::decision::Requester;
use super::permissions::{DELETE_TAGS, PUT_TAGS, RequiredPermission};
use crate::error::S3Error;
use crate::protocol::lock::RequestedLock;

impl Requester {
    /// The same caller, asking to release a legal hold.
    pub(crate) fn releasing_hold(&self) -> Self {
        self.asking_for(RequestedLock { retention: None, is_held: Some(false) }, 0)
    }

    fn asking_for(&self, lock: RequestedLock, now_ms: u64) -> Self {
        let mut requester = self.with_facts(self.facts().clone());
        requester.add_protection(lock, now_ms);
        requester
    }

    /// Unlike [`Self::judge`], it leaves out no check under MinIO's rules.
    fn require(&self, need: &RequiredPermission, stored: Option<&Tags>) -> Result<(), S3Error> {
        let is_implied = self.follows_minio() && need.whole.is_some();
        match self.evaluate(need, stored) {
            Verdict::Allowed => Ok(()),
            Verdict::Silent if is_implied => Ok(()),
            Verdict::Denied | Verdict::Silent => Err(self.refusal_of(need.action)),
        }
    }

    /// Fails unless the caller may make each change from `before` to `after`.
    pub(crate) fn check_replicated_change(
        &self,
        (bucket, key, version): (&str, &[u8], &str),
        before: &Attributes,
        after: &Attributes,
        now_ms: u64,
    ) -> Result<(), S3Error> {
        let need = |action| RequiredPermission::of_version([action; 2], bucket, key, Some(version));
        if self.is_root() {
            return Ok(());
        }
        let (from, to, stored) = (before.protection, after.protection, Some(&before.tags));
        if to.retention != from.retention {
            let asking =
                self.asking_for(RequestedLock { retention: to.retention, is_held: None }, now_ms);
            asking.require(&need(Action::PutObjectRetention), stored)?;
            if shortens(from.retention, to.retention, now_ms) {
                asking.require(&need(Action::BypassGovernanceRetention), stored)?;
            }
        }
        if to.is_held != from.is_held {
            let lock = RequestedLock { retention: None, is_held: Some(to.is_held) };
            self.asking_for(lock, now_ms).require(&need(Action::PutObjectLegalHold), stored)?;
        }
        if after.tags == before.tags {
            return Ok(());
        }
        let mut asking = self.with_facts(self.facts().clone());
        asking.add_tags(&after.tags);
        let mut replicating = need(Action::ReplicateTags);
        replicating.whole = Some(Action::ReplicateObject);
        asking.require(&replicating, stored)?;
        // The permission to replicate tags replaces the Allow of these actions, but not their Deny.
        let ordinary = if after.tags.is_empty() { DELETE_TAGS } else { PUT_TAGS };
        let denied = ordinary.into_iter().find(|action| asking.is_denied(&need(*action), stored));
        denied.map_or(Ok(()), |action| Err(self.refusal_of(action)))
    }
}
