//! Removes the versions and delete markers that replaced exports leave in a versioned bucket. A busy
//! table replaces its export every minute or more often, and each listing would have to pass them all.

use basalt_store::{Deletion, ListVersions, ListedVersion, Versioning};

use crate::error::Result;
use crate::warehouse::Warehouse;

impl Warehouse<'_> {
    /// Looks at the first `pages` of `limit` versions. What object lock protects, or replication has yet to
    /// send, stays for a later call.
    pub(crate) async fn prune_exports(
        &self,
        prefix: &str,
        (pages, limit): (u32, u32),
    ) -> Result<()> {
        let mut after = None;
        for _ in (0..pages).filter(|_| self.bucket.versioning != Versioning::Unset) {
            let (bucket, prefix) = (self.name().to_owned(), prefix.to_owned().into());
            let list = ListVersions { bucket, prefix, delimiter: None, after, limit };
            let listing = self.store().lister().list_versions(list).await?;
            let (versions, mut markers) = deleted_keys(&listing.entries, listing.next.is_some());
            // Without its marker, a version that stays would be current again.
            for (version, result) in versions.iter().zip(self.delete_each(&versions).await?) {
                if result.is_err() {
                    markers.retain(|marker| marker.key != version.key);
                }
            }
            self.delete_each(&markers).await?;
            after = listing.next;
            if after.is_none() {
                break;
            }
        }
        Ok(())
    }
}

/// The earlier versions and the current markers of the keys that are deleted, and wholly on this page.
fn deleted_keys(page: &[ListedVersion], has_more: bool) -> (Vec<Deletion>, Vec<Deletion>) {
    let page = Vec::from_iter(page.iter().filter_map(|entry| match entry {
        ListedVersion::Version { object, name, is_latest, is_marker } => {
            let deletion = Deletion { version: Some(*name), ..Deletion::of(object.key.clone()) };
            Some((deletion, *is_latest && *is_marker, object.is_pending))
        }
        ListedVersion::CommonPrefix(_) => None,
    }));
    let mut keys = Vec::from_iter(page.chunk_by(|one, next| one.0.key == next.0.key));
    keys.truncate(keys.len().saturating_sub(has_more.into()));
    keys.retain(|versions| versions[0].1 && versions.iter().all(|(_, _, is_pending)| !is_pending));
    let earlier = keys.iter().flat_map(|versions| &versions[1..]);
    (earlier.map(|it| it.0.clone()).collect(), keys.iter().map(|it| it[0].0.clone()).collect())
}
