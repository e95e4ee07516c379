//! ListObjectVersions, which merges a [`walk`] over each erasure set.
//!
//! During rebalancing a set also lists keys with forwarding records. If the new set was read before
//! such a key arrived, the key is listed separately.

mod walk;

use basalt_engine::units::{Incarnation, Key, Keyspace, SetIndex};
use basalt_sets::api::{ListVersions, VersionListing};
use basalt_sets::error::Result;
use basalt_sets::register::skipped::{SkippedItems, or_skip};
use futures_util::future::LocalBoxFuture;

use self::walk::{Entry, Walk};
use super::Lister;
use super::merge::{Merge, Source};

impl Lister {
    pub fn list_versions(&self, list: ListVersions) -> LocalBoxFuture<'_, Result<VersionListing>> {
        Box::pin(async move { self.list_versions_for(list, None).await })
    }

    /// For a client that must not wait long. As with [`Self::list`], the page can be short or empty.
    pub fn list_versions_promptly(
        &self,
        list: ListVersions,
    ) -> LocalBoxFuture<'_, Result<VersionListing>> {
        Box::pin(async move {
            let incarnation = self.registers().read_bucket(&list.bucket).await?.incarnation;
            let page = match self.minio().backs(&list.bucket, incarnation) {
                true => {
                    self.list_versions_with_minio(incarnation, (list.clone(), true), None).await
                }
                false => self.list_versions_in(incarnation, list.clone(), None).await,
            };
            match page {
                Err(error) => self.tentative_after(error)?.list_versions_promptly(list).await,
                page => page,
            }
        })
    }

    /// With `skip_log`, for a background job: keys and versions that cannot be read are left out, and noted there.
    pub async fn list_versions_for(
        &self,
        list: ListVersions,
        skip_log: Option<&SkippedItems>,
    ) -> Result<VersionListing> {
        let incarnation = self.registers().read_bucket(&list.bucket).await?.incarnation;
        if self.minio().backs(&list.bucket, incarnation) {
            return self.list_versions_with_minio(incarnation, (list, false), skip_log).await;
        }
        self.list_versions_in(incarnation, list, skip_log).await
    }

    /// The versions that all erasure sets hold, without MinIO's files.
    pub(super) async fn list_versions_in(
        &self,
        incarnation: Incarnation,
        list: ListVersions,
        skip_log: Option<&SkippedItems>,
    ) -> Result<VersionListing> {
        let scan = async || self.list_versions_on(None, incarnation, list.clone(), skip_log).await;
        self.registers().with_stable_assignment(scan).await
    }

    /// As [`Self::list_versions_for`], optionally for `only` one set. Both sets of a moving key may list it.
    pub async fn list_versions_on(
        &self,
        only: Option<SetIndex>,
        incarnation: Incarnation,
        list: ListVersions,
        skip_log: Option<&SkippedItems>,
    ) -> Result<VersionListing> {
        let this = &self.for_records();
        let mut walks = Vec::new();
        for set in self.sets().indexes().filter(|set| only.is_none_or(|only| only == *set)) {
            walks.push(Walk::begin(this, set, incarnation, &list, skip_log).await?);
        }
        let mut merge = Merge::new(this, this.registers(), &list.bucket, walks);
        let (mut listing, limit) = (VersionListing::default(), list.limit as usize);
        while let Some((walk, entry)) = merge.next(limit - listing.entries.len() + 1).await? {
            if listing.entries.len() == limit {
                return Ok(listing);
            }
            if let Entry::Forwarded(key) = entry {
                let set = merge.source(walk).set;
                let walk = Walk::of_key(this, set, key.clone(), list.limit, skip_log).await;
                if let Some(walk) = or_skip((&this.registers(), skip_log), &key, walk).await? {
                    merge.add(walk);
                }
                continue;
            }
            listing.next = Some(entry.position());
            listing.entries.push(entry.listed());
        }
        listing.next = None;
        Ok(listing)
    }

    /// Whether there is a version of anything in the incarnation on that set.
    pub async fn has_versions(&self, set: SetIndex, incarnation: Incarnation) -> Result<bool> {
        let mut walk = Walk::over(set, Key::new(Keyspace::Objects, incarnation, b""), None, 1000)
            .starting_small();
        let this = &self.for_records();
        while let Some(entry) = walk.next(this).await? {
            if <Walk as Source>::position(&entry).0.is_catalog_record() {
                break;
            }
            let Entry::Forwarded(key) = entry else { return Ok(true) };
            if Walk::of_key(this, set, key, 1000, None).await?.next(this).await?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
