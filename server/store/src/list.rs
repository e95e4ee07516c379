//! Object listing, which merges pages from R voting drives of every set under the same rule as a
//! read.
//!
//! One drive returns a page in key order and the others return its fingerprint. If they match, the
//! page is used. Otherwise all return pages, which are merged, and each key on which they differ is
//! read individually. A common prefix carries a witness, the first key under it that the drive
//! considers live; if witnesses differ, the prefix is scanned. A page that ends early (at its
//! limit, or after many tombstones) bounds the merge, and the listing continues from there. A short
//! page never means the end.
//!
//! If partitions are moving or have moved since the listing began, sets also return keys with
//! forwarding records. Older sets are read before the newer sets that keys move to, so every key
//! appears in one of them. A forwarded key that its new set did not list is looked up there.

mod minio;
mod versions;

use std::rc::Rc;

use basalt_engine::request::ListAfter;
use basalt_engine::units::{Incarnation, Key, Keyspace, SetIndex};
use futures_util::future::LocalBoxFuture;

use crate::api::{List, ListFrom, Listed, ListedObject, Listing, Metadata, Tags};
use crate::error::Result;
use crate::format::metadata::{decode_metadata, decode_with_hold};
use crate::handle::Handle;
use crate::minio::{Minio, MinioState};
use crate::register::range::{ConfirmedEntry, Range};
use crate::register::{RegisterState, Registers};
use crate::sets::ErasureSets;

/// Lists the objects and versions of a bucket.
pub type Lister = Handle<ListerState>;

/// The layers that [`Lister`] uses.
pub struct ListerState {
    pub(crate) sets: ErasureSets,
    pub(crate) registers: Rc<RegisterState>,
    pub(crate) minio: Rc<MinioState>,
    pub(crate) recent_changes: minio::RecentChanges,
}

impl Lister {
    fn sets(&self) -> &ErasureSets {
        &self.state.sets
    }

    fn registers(&self) -> Registers {
        self.layer(&self.state.registers)
    }

    pub(crate) fn minio(&self) -> Minio {
        self.layer(&self.state.minio)
    }

    /// Until a conversion has ended, a page can be short or empty although the listing continues.
    pub fn list(&self, list: List) -> LocalBoxFuture<'_, Result<Listing>> {
        Box::pin(async move {
            let bucket = self.registers().read_bucket(&list.bucket).await?.incarnation;
            match self.minio().backs(&list.bucket, bucket) {
                true => self.list_with_minio(bucket, list).await,
                false => self.list_in(bucket, list).await,
            }
        })
    }

    fn list_in(&self, bucket: Incarnation, list: List) -> LocalBoxFuture<'_, Result<Listing>> {
        Box::pin(async move {
            let key = |name: &[u8]| Key::new(Keyspace::Objects, bucket, name);
            let after = list.after.as_ref().map(|from| match from {
                ListFrom::Key(name) => ListAfter::Key(key(name)),
                ListFrom::Prefix(name) => ListAfter::Prefix(key(name)),
            });
            let scan = async || {
                let mut sets: Vec<Range> = self
                    .sets()
                    .indexes()
                    .map(|set| {
                        Range::from(set, key(&list.prefix), after.clone())
                            .grouped_by(list.delimiter.clone())
                            .in_pages_of(list.limit.saturating_add(1))
                    })
                    .collect();
                self.merge_sets(&list.bucket, &mut sets, list.limit as usize).await
            };
            self.registers().with_stable_assignment(scan).await
        })
    }

    /// The next `limit` entries over all sets, in key order.
    async fn merge_sets(&self, bucket: &str, sets: &mut [Range], limit: usize) -> Result<Listing> {
        let mut listing = Listing::default();
        loop {
            for set in sets.iter_mut() {
                set.fill(&self.registers()).await?;
            }
            let rank = |key: &Key, set| self.registers().listing_rank(bucket, key, set);
            let Some(least) = least(sets, rank) else { return Ok(listing) };
            if listing.entries.len() == limit {
                listing.next = listing.entries.last().map(|last| match last {
                    Listed::Object(object) => ListFrom::Key(object.key.clone()),
                    Listed::CommonPrefix(prefix) => ListFrom::Prefix(prefix.clone()),
                });
                return Ok(listing);
            }
            let found = sets[least].found.pop_front().expect("it has the least entry");
            // A key that two sets report has moved, and the one that is right comes last.
            let is_listed_again = |range: &Range| {
                range
                    .found
                    .front()
                    .is_some_and(|other| other.is_of_key() && other.key() == found.key())
            };
            if found.is_of_key() && sets.iter().any(is_listed_again) {
                continue;
            }
            let found = match found {
                ConfirmedEntry::Forwarded(key) => {
                    match sets[least].look_at(&self.registers(), &key).await? {
                        Some((slot, record)) => ConfirmedEntry::Live(key, slot, record),
                        None => continue,
                    }
                }
                found => found,
            };
            // Several sets may have keys under one prefix.
            let same = |last: Option<&Listed>| match (last, &found) {
                (Some(Listed::CommonPrefix(last)), ConfirmedEntry::Group(prefix)) => {
                    *last == prefix.name_bytes()
                }
                _ => false,
            };
            if !same(listing.entries.last()) {
                listing.entries.push(found.listed());
            }
        }
    }
}

/// The set whose next entry is the least.
fn least<R: Ord>(sets: &[Range], rank: impl Fn(&Key, SetIndex) -> R) -> Option<usize> {
    (0..sets.len())
        .filter_map(|set| sets[set].found.front().map(|found| (found.key(), set)))
        .min_by(|(key, set), (other_key, other)| {
            key.cmp(other_key)
                .then_with(|| rank(key, sets[*set].set()).cmp(&rank(key, sets[*other].set())))
        })
        .map(|(_, set)| set)
}

impl ListedObject {
    #[cfg(any(test, feature = "testing"))]
    pub fn new(key: bytes::Bytes, etag: basalt_engine::record::Etag) -> Self {
        let (class, checksums) = (crate::api::StorageClass::Standard, Vec::new());
        Self {
            tier: None,
            key,
            size: 5,
            etag,
            modified_ms: 0,
            class,
            checksums,
            kept: bytes::Bytes::new(),
            is_lost: false,
            is_pending: false,
            operation: basalt_engine::units::OperationId(0),
            protection: Default::default(),
            encryption: None,
        }
    }

    /// `None` if no legal hold was ever set.
    pub fn legal_hold(&self) -> Option<bool> {
        let is_off = decode_with_hold(self.kept.clone()).is_some_and(|(.., is_off)| is_off);
        (self.protection.is_held || is_off).then_some(self.protection.is_held)
    }

    pub fn attributes(&self) -> (Metadata, Tags) {
        decode_metadata(self.kept.clone()).unwrap_or_default()
    }
}
