//! Where the lifecycle rules of a bucket are kept. Each edition is a setting of its own that never changes, and the
//! bucket's record names the one that counts. So whoever has read the bucket knows whether it has rules, and whether
//! those at hand still hold. An edition that nobody came to name, or to remove, goes with its bucket.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::seam::{Moment, Runtime};
use basalt_net::mailbox::Mailbox;

use super::{ATTEMPTS, SYSTEM_SET, Value};
use crate::lifecycle::{Presentation, Rules};
use crate::object::error::{Error, Result};
use crate::object::store::Store;

/// For so long answers tell of rules without a look at their bucket.
const TOLD_FOR: Duration = Duration::from_secs(1);
/// Of all editions that a core has at hand.
const RULES_MAX: usize = 10_000;

/// Tells one set of rules from every other, of any bucket.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Edition(pub(in crate::object) u64);

impl Edition {
    fn setting(self) -> String {
        format!("lifecycle/{:016x}", self.0)
    }

    fn presentation(self) -> String {
        format!("lifecycle-presentation/{:016x}", self.0)
    }
}

/// Those that a core has read, and when each was last seen to count.
#[derive(Default)]
pub(in crate::object) struct Editions(RefCell<BTreeMap<Edition, (Rc<Rules>, Moment)>>);

impl Editions {
    fn confirm(&self, edition: Edition, now: Moment) -> Option<Rc<Rules>> {
        let mut known = self.0.borrow_mut();
        let (rules, seen) = known.get_mut(&edition)?;
        *seen = now;
        Some(Rc::clone(rules))
    }

    fn learn(&self, edition: Edition, stored: &[u8], now: Moment) -> Result<Rc<Rules>> {
        let rules = Rc::new(serde_json::from_slice(stored).map_err(|_| Error::RulesUnreadable)?);
        let mut known = self.0.borrow_mut();
        if known.values().map(|(rules, _)| rules.0.len()).sum::<usize>() >= RULES_MAX {
            known.clear();
        }
        known.insert(edition, (Rc::clone(&rules), now));
        Ok(rules)
    }
}

impl<M: Mailbox, R: Runtime> Store<M, R> {
    /// No removal by the former rules begins when this has returned.
    pub async fn set_rules(&self, bucket: &str, rules: Option<&Rules>) -> Result<()> {
        self.set_presented_rules(bucket, rules, None).await
    }

    /// As [`Self::set_rules`], and stores how the client wrote them.
    pub async fn set_presented_rules(
        &self,
        bucket: &str,
        rules: Option<&Rules>,
        presentation: Option<&Presentation>,
    ) -> Result<()> {
        let new = rules.map(|_| Edition(self.runtime().random_u64()));
        if let Some((edition, rules)) = new.zip(rules) {
            self.require_upgraded(SYSTEM_SET, "a lifecycle rule").await?;
            let stored = serde_json::to_vec(rules).expect("texts, numbers and lists");
            self.set_bucket_setting(bucket, &edition.setting(), Some(stored.into())).await?;
            if let Some(presentation) = presentation {
                let stored = serde_json::to_vec(presentation).expect("texts, flags and lists");
                self.set_bucket_setting(bucket, &edition.presentation(), Some(stored.into()))
                    .await?;
            }
        }
        let before = self.change_bucket(bucket, &|value| Value { rules: new, ..value }).await?;
        let former = before.rules.filter(|former| Some(*former) != new);
        for setting in former.into_iter().flat_map(|it| [it.setting(), it.presentation()]) {
            if let Err(error) = self.set_bucket_setting(bucket, &setting, None).await {
                tracing::debug!(bucket, %error, "former lifecycle rules are left, without effect");
            }
        }
        Ok(())
    }

    /// The current rules, and how they were written. Rules that an earlier release stored get the default presentation.
    pub async fn presented_rules(&self, bucket: &str) -> Result<Option<(Rc<Rules>, Presentation)>> {
        for _ in 0..ATTEMPTS {
            let Some((edition, rules)) = self.rules(bucket).await? else { return Ok(None) };
            let stored = self.bucket_setting(bucket, &edition.presentation()).await?;
            // It is also missing if other rules have just replaced these.
            if stored.is_some() || self.bucket(bucket).await?.rules == Some(edition) {
                let presentation = stored.and_then(|stored| serde_json::from_slice(&stored).ok());
                return Ok(Some((rules, presentation.unwrap_or_default())));
            }
        }
        Err(Error::Conflict)
    }

    /// The rules that count now.
    pub async fn rules(&self, bucket: &str) -> Result<Option<(Edition, Rc<Rules>)>> {
        for _ in 0..ATTEMPTS {
            let now = self.runtime().now();
            let Some(edition) = self.bucket(bucket).await?.rules else { return Ok(None) };
            if let Some(rules) = self.editions().confirm(edition, now) {
                return Ok(Some((edition, rules)));
            }
            // Where it is not there, another has just taken its place.
            if let Some(stored) = self.bucket_setting(bucket, &edition.setting()).await? {
                return Ok(Some((edition, self.editions().learn(edition, &stored, now)?)));
            }
        }
        Err(Error::RulesUnreadable)
    }

    /// The rules for an answer to tell of; nothing is removed by these. Nothing is read where the bucket had none when
    /// this core last looked at it.
    pub async fn rules_to_tell(&self, bucket: &str) -> Option<Rc<Rules>> {
        let edition = self.remembered_bucket(bucket)?.rules?;
        let known = self.editions().0.borrow().get(&edition).cloned();
        match known {
            Some((rules, seen)) if self.runtime().now().since(seen) < TOLD_FOR => Some(rules),
            _ => {
                // One looks, and the others go on meanwhile.
                self.editions().confirm(edition, self.runtime().now());
                Box::pin(self.rules(bucket)).await.ok()?.map(|(_, rules)| rules)
            }
        }
    }
}
