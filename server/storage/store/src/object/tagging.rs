//! Tagging of existing objects. The record is decided again with the new tags; the version keeps
//! its id, time and payload.

use basalt_engine::record::Fields;
use basalt_engine::seam::Clock;
use basalt_engine::units::{Key, Keyspace};
use basalt_sets::api::{Tags, Versioning};
use basalt_sets::error::Result;
use basalt_sets::format::metadata::with_tags;
use basalt_sets::format::replication_status::VersionReplication;
use basalt_sets::rules::merge::Attribute;
use basalt_sets::version::VersionName;
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;

use super::Objects;
use super::routed::WritableKey;
use crate::replication_queue::mark_change_pending;

impl Objects {
    /// Replaces all tags of the current object or the given version. Returns the version's name if
    /// the bucket is versioned.
    pub fn set_tags<'a>(
        &'a self,
        bucket: &'a str,
        key: &'a Bytes,
        name: Option<VersionName>,
        tags: &'a Tags,
    ) -> LocalBoxFuture<'a, Result<Option<VersionName>>> {
        Box::pin(async move {
            let found = self.registers().bucket_for_key(bucket, key).await?;
            let object = Key::new(Keyspace::Objects, found.incarnation, key);
            let keeps_versions = found.versioning != Versioning::Unset;
            let rules = self.replication_queue().rules_for_key(&found, key).await?;
            let change = |fields: &mut Fields| {
                let replication_state = VersionReplication::of(fields.metadata.clone());
                fields.metadata = with_tags(fields.metadata.clone(), tags)?;
                let change = Some((Attribute::Tags, self.runtime().wall().0));
                mark_change_pending(fields, replication_state, change, rules.as_deref(), key);
                Ok(())
            };
            let tag = async |home: WritableKey| {
                let tagged = home.update_version(&object, keeps_versions, name, change).await?;
                // A rule may have judged it by the tags that it had.
                if let Some(name) = tagged.filter(|_| found.rules.is_some()) {
                    Box::pin(home.fence_removals(&object, name)).await?;
                }
                Ok(tagged)
            };
            self.write_routed(&found, key, tag).await
        })
    }
}
