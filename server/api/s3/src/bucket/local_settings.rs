//! Removes the bucket settings that sites do not share.

use basalt_sets::rules::replication::Rules;
use basalt_store::{BucketSetting, Versioning, VersioningExclusions};
use futures_util::future::LocalBoxFuture;

use super::BucketApi;
use super::replication::config::name_of;
use crate::error::S3Error;

impl BucketApi {
    /// Gives a site's bucket the local settings of a new one.
    pub fn clear_local_settings<'a>(
        &'a self,
        name: &'a str,
    ) -> LocalBoxFuture<'a, Result<(), S3Error>> {
        Box::pin(async move {
            let buckets = self.store.buckets();
            buckets.set_rules(name, None).await?;
            buckets.set_training(name, None).await?;
            buckets
                .set_versioning(name, Versioning::Enabled, VersioningExclusions::default())
                .await?;
            for setting in BucketSetting::ALL.iter().filter(|it| it.site_field().is_none()) {
                buckets.set_setting(name, setting.name(), None).await?;
            }
            self.events.set_notification(name, b"<NotificationConfiguration/>").await?;
            self.remove_operator_replication(name).await
        })
    }

    async fn remove_operator_replication(&self, name: &str) -> Result<(), S3Error> {
        let queue = self.store.replication_queue();
        let rules = queue.rules(&self.store.buckets().get(name).await?).await?.unwrap_or_default();
        let kept = Rules(rules.0.iter().filter(|rule| rule.is_for_site()).cloned().collect());
        if kept != *rules {
            queue.set_rules(name, Some(&kept).filter(|kept| !kept.0.is_empty())).await?;
        }
        for target in &rules.targets() - &kept.targets() {
            self.replication.keep_target(&name_of(name, target), None).await?;
        }
        Ok(())
    }
}
