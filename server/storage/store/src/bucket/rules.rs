//! Storage of a bucket's lifecycle rules. Each revision is an immutable bucket setting, and the
//! bucket's record names the current one. Reading the bucket therefore shows whether it has rules
//! and whether cached rules are current. Unreferenced revisions that were left behind are removed
//! with the bucket.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::seam::{Clock, Moment, Random};
use basalt_sets::api::bucket_config::RulesRevision;
use basalt_sets::error::{Error, Result};
use basalt_sets::format::bucket::Value;
use basalt_sets::lru::Lru;
use basalt_sets::rules::lifecycle::{Presentation, Rules};
use basalt_sets::sets::Feature;
use futures_util::future::LocalBoxFuture;

use super::{ATTEMPTS, Buckets};

/// How long responses use cached rules without reading the bucket.
const CACHED_FOR: Duration = Duration::from_secs(1);
/// The limit on rules, over all revisions that a core caches.
const RULES_MAX: u64 = 10_000;

/// The revisions that a core has cached, and when each was last seen to be current.
#[derive(Default)]
pub(crate) struct LifecycleRulesCache(RefCell<Lru<RulesRevision, (Rc<Rules>, Moment), RULES_MAX>>);

impl LifecycleRulesCache {
    fn confirm(&self, revision: RulesRevision, now: Moment) -> Option<Rc<Rules>> {
        let mut known = self.0.borrow_mut();
        let (rules, seen) = known.get(&revision)?;
        *seen = now;
        Some(Rc::clone(rules))
    }

    fn learn(&self, revision: RulesRevision, stored: &[u8], now: Moment) -> Result<Rc<Rules>> {
        let rules: Rc<Rules> =
            Rc::new(serde_json::from_slice(stored).map_err(|_| Error::RulesUnreadable)?);
        let weight = rules.0.len().max(1) as u64;
        self.0.borrow_mut().insert_weighted(revision, (Rc::clone(&rules), now), weight);
        Ok(rules)
    }
}

/// Resolves to `None` if the bucket has no rules.
type Lookup<'a, T> = LocalBoxFuture<'a, Result<Option<T>>>;

impl Buckets {
    /// Replaces the lifecycle rules. No deletion under the old rules starts after this returns.
    pub fn set_rules<'a>(
        &'a self,
        bucket: &'a str,
        rules: Option<&'a Rules>,
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move { self.set_presented_rules(bucket, rules, None).await })
    }

    /// As [`Self::set_rules`], and stores how the client wrote them.
    pub fn set_presented_rules<'a>(
        &'a self,
        bucket: &'a str,
        rules: Option<&'a Rules>,
        presentation: Option<&'a Presentation>,
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let new = rules.map(|_| RulesRevision(self.runtime().random_u64()));
            if let Some((revision, rules)) = new.zip(rules) {
                self.sets().require(Feature::LIFECYCLE_RULES).await?;
                let stored = serde_json::to_vec(rules).expect("texts, numbers and lists");
                self.set_setting(bucket, &revision.setting(), Some(stored.into())).await?;
                if let Some(presentation) = presentation {
                    let stored = serde_json::to_vec(presentation).expect("texts, flags and lists");
                    self.set_setting(bucket, &revision.presentation(), Some(stored.into())).await?;
                }
            }
            let before = self.change_bucket(bucket, &|value| Value { rules: new, ..value }).await?;
            let former = before.rules.filter(|former| Some(*former) != new);
            for setting in former.into_iter().flat_map(|it| [it.setting(), it.presentation()]) {
                if let Err(error) = self.set_setting(bucket, &setting, None).await {
                    tracing::debug!(bucket, %error, "could not remove the previous lifecycle rules; they have no effect");
                }
            }
            Ok(())
        })
    }

    /// The current rules, and how they were written. Rules that an earlier release stored get the default presentation.
    pub fn presented_rules<'a>(&'a self, bucket: &'a str) -> Lookup<'a, (Rc<Rules>, Presentation)> {
        Box::pin(async move {
            for _ in 0..ATTEMPTS {
                let Some((revision, rules)) = self.rules(bucket).await? else { return Ok(None) };
                let stored = self.setting(bucket, &revision.presentation()).await?;
                // It is also missing if other rules have just replaced these.
                if stored.is_some() || self.get(bucket).await?.rules == Some(revision) {
                    let presentation =
                        stored.and_then(|stored| serde_json::from_slice(&stored).ok());
                    return Ok(Some((rules, presentation.unwrap_or_default())));
                }
            }
            Err(Error::Conflict)
        })
    }

    /// The current lifecycle rules.
    pub fn rules<'a>(&'a self, bucket: &'a str) -> Lookup<'a, (RulesRevision, Rc<Rules>)> {
        Box::pin(async move {
            for _ in 0..ATTEMPTS {
                let now = self.runtime().now();
                let Some(revision) = self.get(bucket).await?.rules else {
                    return Ok(None);
                };
                if let Some(rules) = self.state.lifecycle_rules.confirm(revision, now) {
                    return Ok(Some((revision, rules)));
                }
                // Where it is not there, another has just taken its place.
                if let Some(stored) = self.setting(bucket, &revision.setting()).await? {
                    return Ok(Some((
                        revision,
                        self.state.lifecycle_rules.learn(revision, &stored, now)?,
                    )));
                }
            }
            Err(Error::RulesUnreadable)
        })
    }

    /// The rules for response headers, never for deletion. Reads nothing if the bucket had no rules
    /// when this core last read it.
    pub async fn rules_for_response(&self, bucket: &str) -> Option<Rc<Rules>> {
        let revision = self.registers().cached_bucket(bucket)?.rules?;
        let known = self.state.lifecycle_rules.0.borrow_mut().get(&revision).cloned();
        match known {
            Some((rules, seen)) if self.runtime().now().since(seen) < CACHED_FOR => Some(rules),
            _ => {
                // One looks, and the others go on meanwhile.
                self.state.lifecycle_rules.confirm(revision, self.runtime().now());
                self.rules(bucket).await.ok()?.map(|(_, rules)| rules)
            }
        }
    }
}
