//! Stores, returns and caches a bucket's notification rules.
//!
//! Each core caches rules for [`FRESH`]. A change waits that long before it returns, so it is then
//! in force everywhere.

use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::seam::{Clock, Moment, Spawn};
use basalt_store::Feature;

use bytes::Bytes;
use futures_channel::oneshot;
use futures_util::future::{Either, FutureExt, Shared, select};
use http::StatusCode;
use http_body::Body;

use super::Notifier;
use crate::auth::Authorized;
use crate::error::S3Error;
use crate::limits::timeouts::ConnectionWatchdog;
use crate::protocol::body::document;
use crate::protocol::notification::{Rules, SETTING};
use crate::protocol::request::Request;
use crate::protocol::response::{self, S3Response};

const FRESH: Duration = Duration::from_millis(500);
pub(super) const BUCKETS_MAX: u64 = 10_000;
/// For this long after a failed read, requests use the cached rules without waiting for the next
/// read.
const FAILING: Duration = Duration::from_secs(10);

/// One core's cached rules for a bucket.
#[derive(Clone)]
pub(super) struct CachedNotificationRules {
    /// When the last read began. All who come while that is fresh share its answer.
    asked: Moment,
    answer: Shared<oneshot::Receiver<basalt_store::Result<Rc<Rules>>>>,
    last: Option<Rc<Rules>>,
    failed: Option<Moment>,
}

impl Notifier {
    pub(crate) async fn get_notification(
        &self,
        request: &Request,
        _authorized: Authorized,
    ) -> Result<S3Response, S3Error> {
        Ok(response::xml(self.notification(request.bucket()).await?))
    }

    pub(crate) async fn put_notification<B: Body<Data = Bytes> + Unpin>(
        &self,
        request: &Request,
        authorized: Authorized,
        body: &mut B,
        watch: &ConnectionWatchdog,
    ) -> Result<S3Response, S3Error> {
        let document = document(request, authorized, body, watch).await?;
        self.set_notification(request.bucket(), &document).await?;
        Ok(response::empty(StatusCode::OK))
    }

    /// Returns the configuration without rules whose target no longer exists. Clients write back
    /// what they read, and those rules would be rejected.
    pub async fn notification(&self, bucket: &str) -> basalt_store::Result<String> {
        let mut rules = self.kept_rules(bucket).await?;
        if !rules.is_empty() {
            self.require_targets().await?;
        }
        rules.retain(|target| self.may_exist(target));
        Ok(rules.document(self.auth.region().as_deref().unwrap_or_default()))
    }

    pub async fn set_notification(&self, bucket: &str, document: &[u8]) -> Result<(), S3Error> {
        let before = self.store.buckets().setting(bucket, SETTING).await?;
        self.require_targets().await?;
        // Without usable settings, only the stored rules show which other targets exist.
        let stored = match self.settings.are_undecodable() {
            true => self.kept_rules(bucket).await?,
            false => Rules::default(),
        };
        let is_target = |target: &str| {
            self.targets.have(target) || (self.may_exist(target) && stored.has_target(target))
        };
        let rules = Rules::parse(document, self.auth.region().as_deref(), &is_target)?;
        let kept = (!rules.is_empty()).then(|| Bytes::from(rules.document("")));
        if kept.is_none() && before.is_none() {
            return Ok(());
        }
        self.store.sets().require(Feature::EVENT_RULES).await?;
        if let Some(name) = rules.name_that_needs_upgrade()
            && !self.store.sets().supports(Feature::EXTENDED_EVENT_TYPES)
        {
            let text = "This event type is unavailable until all nodes are upgraded.";
            return Err(S3Error::argument("Event", name.to_owned(), text));
        }
        if rules.has_broker() {
            self.store.sets().require(Feature::BROKER_RULES).await?;
        }
        self.store.buckets().set_setting(bucket, SETTING, kept).await?;
        self.store.runtime().sleep(FRESH).await;
        Ok(())
    }

    /// Settings that this node cannot decode may define any target.
    pub(super) fn may_exist(&self, target: &str) -> bool {
        self.targets.have(target) || self.settings.are_undecodable()
    }

    /// Fails while this core does not know the stored targets.
    async fn require_targets(&self) -> basalt_store::Result<()> {
        self.settings.await_first_load().await;

        match self.settings.are_unread() {
            true => Err(basalt_store::Error::NotLoaded { what: "the notification targets" }),
            false => Ok(()),
        }
    }

    /// The wait for the settings may time out. Storing an event needs only the rules.
    pub(super) async fn rules_while_awaiting_settings(&self, bucket: &str) -> Option<Rc<Rules>> {
        match select(pin!(self.kept_rules(bucket)), pin!(self.settings.await_first_load())).await {
            Either::Left((rules, settings)) => {
                settings.await;
                rules.ok().map(Rc::new)
            }
            Either::Right(_) => None,
        }
    }

    /// Returns the bucket's rules, or the last known rules while the drives cannot be read.
    pub async fn recent_rules(self: &Rc<Self>, bucket: &str) -> Result<Rc<Rules>, S3Error> {
        let now = self.store.runtime().now();
        let known = self.rules.borrow_mut().get(bucket).cloned();
        let CachedNotificationRules { answer, last, failed, .. } = match known {
            Some(known) if now.since(known.asked) < FRESH => known,
            known => self.ask_for_rules(bucket, known),
        };
        match last {
            Some(last) if failed.is_some_and(|failed| now.since(failed) < FAILING) => Ok(last),
            last => {
                let answer = answer.await.unwrap_or(Err(basalt_store::Error::Overloaded));
                Ok(answer.or_else(|error| last.ok_or(error))?)
            }
        }
    }

    fn ask_for_rules(
        self: &Rc<Self>,
        bucket: &str,
        before: Option<CachedNotificationRules>,
    ) -> CachedNotificationRules {
        let (sender, receiver) = oneshot::channel();
        let (last, failed) = before.map(|before| (before.last, before.failed)).unwrap_or_default();
        let known = CachedNotificationRules {
            asked: self.store.runtime().now(),
            answer: receiver.shared(),
            last,
            failed,
        };
        self.rules.borrow_mut().insert(bucket.to_owned(), known.clone());
        let (notifier, bucket) = (self.clone(), bucket.to_owned());
        self.store.runtime().spawn(async move {
            let answer = match notifier.kept_rules(&bucket).await {
                // The operation says so, in its own way.
                Err(basalt_store::Error::NoSuchBucket) => Ok(Rc::default()),
                answer => answer.map(Rc::new),
            };
            if let Some(known) = notifier.rules.borrow_mut().get(&bucket) {
                known.failed = answer.is_err().then(|| notifier.store.runtime().now());
                known.last = answer.clone().ok().or(known.last.take());
            }
            // All who asked may have gone.
            let _ = sender.send(answer);
        });
        known
    }

    /// Waits for a deleted bucket's cached rules to expire, so that a new bucket of that name does
    /// not use them.
    pub(crate) async fn await_rule_cache_expiry(&self, request: &Request) {
        if request.event_context.rules.as_ref().is_some_and(|rules| !rules.is_empty()) {
            self.store.runtime().sleep(FRESH).await;
        }
    }

    async fn kept_rules(&self, bucket: &str) -> basalt_store::Result<Rules> {
        let kept = self.store.buckets().setting(bucket, SETTING).await?;
        let Some(kept) = kept else { return Ok(Rules::default()) };
        Ok(Rules::parse(&kept, None, &|_| true).unwrap_or_else(|failure| {
            let reason = failure.message;
            tracing::error!(bucket, %reason, "stored notification rules cannot be parsed and are ignored; set them again");
            Rules::default()
        }))
    }
}
