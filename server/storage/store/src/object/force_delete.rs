//! Forced deletion of a bucket or folder, including all versions and delete markers.
//!
//! Each version is deleted as by a separate request. An interrupted call leaves the remaining
//! versions and can be repeated, so its error never says that nothing has changed.
//! Versions that the caller's `may_remove` refuses are kept.

use basalt_sets::api::{Condition, Deletion, ListVersions, ListedVersion};
use basalt_sets::error::{Error, Result};
use bytes::Bytes;

use super::Objects;
use super::delete::OnDeleted;

/// Versions that are listed, and then removed, at once.
const PAGE: u32 = 1000;
/// How often a bucket is emptied while other clients keep writing to it.
const ATTEMPTS: u32 = 3;

impl Objects {
    /// Deletes a bucket and its contents.
    pub async fn force_delete_bucket(
        &self,
        name: &str,
        may_remove: &impl AsyncFn(&Deletion) -> bool,
        removed: OnDeleted<'_>,
    ) -> Result<()> {
        let delete = async {
            for _ in 0..ATTEMPTS {
                self.clear(name, Bytes::new(), |_| true, may_remove, removed).await?;
                match self.buckets().delete(name).await {
                    Err(Error::BucketNotEmpty) => {}
                    deleted => return deleted,
                }
            }
            Err(Error::BucketNotEmpty)
        };
        delete.await.map_err(Error::after_change)
    }

    /// Deletes the object `name` and all objects under `name/`.
    pub async fn delete_folder(
        &self,
        bucket: &str,
        name: &Bytes,
        may_remove: &impl AsyncFn(&Deletion) -> bool,
        removed: OnDeleted<'_>,
    ) -> Result<()> {
        let name = name.strip_suffix(b"/").unwrap_or(name);
        self.clear(bucket, Bytes::copy_from_slice(name), |key| key == name, may_remove, removed)
            .await
            .map_err(Error::after_change)?;
        let folder = Bytes::from([name, b"/"].concat());
        self.clear(bucket, folder, |_| true, may_remove, removed).await.map_err(Error::after_change)
    }

    /// Removes what is listed under `prefix`, as long as it `is_meant`.
    async fn clear(
        &self,
        bucket: &str,
        prefix: Bytes,
        is_meant: impl Fn(&[u8]) -> bool,
        may_remove: &impl AsyncFn(&Deletion) -> bool,
        removed: OnDeleted<'_>,
    ) -> Result<()> {
        let mut after = None;
        loop {
            let (bucket, prefix) = (bucket.to_owned(), prefix.clone());
            let list = ListVersions { bucket, prefix, delimiter: None, after, limit: PAGE };
            let bucket = list.bucket.clone();
            let listing = self.lister().list_versions(list).await?;
            let found = listing.entries.len();
            let deletion = |entry| match entry {
                ListedVersion::Version { object, name, .. } if is_meant(&object.key) => {
                    let (version, condition) = (Some(name), Condition::None);
                    Some(Deletion {
                        key: object.key,
                        version,
                        condition,
                        may_bypass_governance: false,
                    })
                }
                _ => None,
            };
            let deletions: Vec<Deletion> =
                listing.entries.into_iter().map_while(deletion).collect();
            let (is_past_end, mut allowed) = (deletions.len() < found, Vec::new());
            for deletion in deletions {
                if may_remove(&deletion).await {
                    allowed.push(deletion);
                }
            }
            for deleted in self.delete_many(&bucket, &allowed, removed).await? {
                match deleted {
                    Ok(_) | Err(Error::NoSuchKey) => {}
                    Err(error) => return Err(error),
                }
            }
            after = match listing.next {
                Some(next) if !is_past_end => Some(next),
                _ => return Ok(()),
            };
        }
    }
}
