//! Tagging of existing objects. The record is decided again with the new tags; the version keeps
//! its id, time and payload.

use basalt_engine::record::Fields;
use basalt_engine::units::{Key, Keyspace};
use bytes::Bytes;

use crate::api::{Tags, Versioning};
use crate::error::Result;
use crate::home::RoutedKey;
use crate::metadata::with_tags;
use crate::replication::owe_change;
use crate::replication::tab::VersionReplication;
use crate::store::Store;
use crate::version::VersionName;

impl Store {
    /// Replaces all tags of the current object or the given version. Returns the version's name if
    /// the bucket is versioned.
    pub async fn set_tags(
        &self,
        bucket: &str,
        key: &Bytes,
        name: Option<VersionName>,
        tags: &Tags,
    ) -> Result<Option<VersionName>> {
        let found = self.bucket(bucket).await?;
        let object = Key::new(Keyspace::Objects, found.incarnation, key);
        let keeps_versions = found.versioning != Versioning::Unset;
        let rules = self.replication_of(&found, key).await?;
        let change = |fields: &mut Fields| {
            let tab = VersionReplication::of(fields.metadata.clone());
            fields.metadata = with_tags(fields.metadata.clone(), tags)?;
            owe_change(fields, tab, rules.as_deref(), key);
            Ok(())
        };
        let tag = async |home: RoutedKey| {
            let tagged = home.describe_anew(&object, keeps_versions, name, change).await?;
            // A rule may have judged it by the tags that it had.
            if let Some(name) = tagged.filter(|_| found.rules.is_some()) {
                Box::pin(home.fence_removals(home.place.set, &object, name)).await?;
            }
            Ok(tagged)
        };
        self.at_home_to_write(bucket, key, tag).await
    }
}
