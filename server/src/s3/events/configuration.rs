//! The rules of a bucket in the store: put, told, and remembered for a moment.
//!
//! A core goes by what it has read for [`FRESH`], and a change is answered that much later: then it binds everywhere.

use std::rc::Rc;
use std::time::Duration;

use basalt_engine::seam::Runtime;
use basalt_net::mailbox::Mailbox;
use bytes::Bytes;
use http::StatusCode;
use http_body::Body;

use super::rules::Rules;
use crate::object;
use crate::s3::Server;
use crate::s3::answer::{self, Answer};
use crate::s3::auth::Authorized;
use crate::s3::body::document;
use crate::s3::error::{Code, Failure};
use crate::s3::request::Request;
use crate::s3::watch::Watch;

/// The setting of a bucket that holds them.
const SETTING: &str = "notification";
const FRESH: Duration = Duration::from_millis(500);
const BUCKETS_REMEMBERED_MAX: usize = 10_000;

impl<M: Mailbox, R: Runtime> Server<M, R> {
    pub(in crate::s3) async fn get_notification(
        &self,
        request: &Request,
        _authorized: Authorized,
    ) -> Result<Answer<M, R>, Failure> {
        Ok(answer::xml(self.notification(request.bucket()).await?))
    }

    pub(in crate::s3) async fn put_notification<B: Body<Data = Bytes> + Unpin>(
        &self,
        request: &Request,
        authorized: Authorized,
        body: &mut B,
        watch: &Watch<R>,
    ) -> Result<Answer<M, R>, Failure> {
        let document = document(request, authorized, body, watch).await?;
        self.set_notification(request.bucket(), &document).await?;
        Ok(answer::empty(StatusCode::OK))
    }

    /// Without rules whose target is gone: clients put back what they were told, and would be refused for those.
    pub(in crate::s3) async fn notification(&self, bucket: &str) -> object::Result<String> {
        let mut rules = self.kept_rules(bucket).await?;
        rules.retain(|target| self.inner.events.targets.have(target));
        Ok(rules.document(self.region().as_deref().unwrap_or_default()))
    }

    pub(in crate::s3) async fn set_notification(
        &self,
        bucket: &str,
        document: &[u8],
    ) -> Result<(), Failure> {
        let before = self.store().bucket_setting(bucket, SETTING).await?;
        self.inner.settings.await_first_look().await;
        let is_target = |target: &str| self.inner.events.targets.have(target);
        let rules = Rules::parse(document, self.region().as_deref(), &is_target)?;
        let kept = (!rules.is_empty()).then(|| Bytes::from(rules.document("")));
        if kept.is_none() && before.is_none() {
            return Ok(());
        }
        self.store().require_all_upgraded("a rule for events")?;
        self.store().set_bucket_setting(bucket, SETTING, kept).await?;
        self.inner.runtime.sleep(FRESH).await;
        Ok(())
    }

    /// While drives do not tell them, those that were read last hold.
    pub(super) async fn recent_rules(&self, bucket: &str) -> Result<Rc<Rules>, Failure> {
        let (remembered, now) = (&self.inner.events.rules, self.inner.runtime.now());
        let last = remembered.borrow().get(bucket).cloned();
        if let Some((read, rules)) = &last
            && now.since(*read) < FRESH
        {
            return Ok(Rc::clone(rules));
        }
        let rules = match self.kept_rules(bucket).await.map_err(Failure::from) {
            Ok(rules) => Rc::new(rules),
            // The operation says so, in its own way.
            Err(failure) if failure.code == Code::NoSuchBucket => return Ok(Rc::default()),
            Err(failure) => return last.map(|(_, rules)| rules).ok_or(failure),
        };
        let mut remembered = remembered.borrow_mut();
        if remembered.len() >= BUCKETS_REMEMBERED_MAX {
            remembered.clear();
        }
        remembered.insert(bucket.to_owned(), (now, Rc::clone(&rules)));
        Ok(rules)
    }

    async fn kept_rules(&self, bucket: &str) -> object::Result<Rules> {
        let kept = self.store().bucket_setting(bucket, SETTING).await?;
        let Some(kept) = kept else { return Ok(Rules::default()) };
        Ok(Rules::parse(&kept, None, &|_| true).unwrap_or_else(|failure| {
            let reason = failure.message;
            tracing::error!(bucket, %reason, "rules for events have no effect: put them again");
            Rules::default()
        }))
    }
}
