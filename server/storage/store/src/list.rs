//! Lists a bucket's current objects. Each erasure set is scanned as a [`Range`], and [`merge`]
//! combines the sets.
//!
//! If partitions are moving or have moved since the listing began, sets also return keys with
//! forwarding records. A forwarded key that its new set did not list is looked up there.

pub(crate) mod merge;
mod minio;
mod versions;

use std::collections::VecDeque;
use std::rc::Rc;

use basalt_engine::request::ListAfter;
use basalt_engine::units::{Incarnation, Key, Keyspace, SetIndex};
use basalt_sets::api::{List, ListFrom, Listed, Listing};
use basalt_sets::error::Result;
use basalt_sets::register::range::{ConfirmedEntry, LOOKUPS_IN_FLIGHT, Range};
use basalt_sets::register::{RegisterState, Registers};
use basalt_sets::sets::ErasureSets;
use futures_util::future::LocalBoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};

use self::merge::{Merge, Source};
use crate::layer::Layer;
use crate::minio::{Minio, MinioState};

/// Lists the objects and versions of a bucket.
pub type Lister = Layer<ListerState>;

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
        self.lower_layer(&self.state.registers)
    }

    pub(crate) fn minio(&self) -> Minio {
        self.layer(&self.state.minio)
    }

    /// Until a conversion has ended, a page can be short or empty although the listing continues.
    pub fn list(&self, list: List) -> LocalBoxFuture<'_, Result<Listing>> {
        Box::pin(async move {
            let bucket = self.registers().read_bucket(&list.bucket).await?.incarnation;
            let page = match self.minio().backs(&list.bucket, bucket) {
                true => self.list_with_minio(bucket, list.clone()).await,
                false => self.list_in(bucket, list.clone()).await,
            };
            match page {
                Err(error) => self.tentative_after(error)?.list(list).await,
                page => page,
            }
        })
    }

    /// Lists catalog records only if the prefix is one of theirs.
    pub(crate) fn list_in(
        &self,
        bucket: Incarnation,
        list: List,
    ) -> LocalBoxFuture<'_, Result<Listing>> {
        Box::pin(async move {
            let key = |name: &[u8]| Key::new(Keyspace::Objects, bucket, name);
            let after = list.after.as_ref().map(|from| match from {
                ListFrom::Key(name) => ListAfter::Key(key(name)),
                ListFrom::Prefix(name) => ListAfter::Prefix(key(name)),
            });
            let scan = async || {
                let registers = self.registers();
                let ranges = self.sets().indexes().map(|set| {
                    Range::from(set, key(&list.prefix), after.clone())
                        .grouped_by(list.delimiter.clone())
                        .starting_small()
                });
                let mut merge = Merge::new(&registers, self.registers(), &list.bucket, ranges);
                merge.includes_catalog = key(&list.prefix).is_catalog_record();
                self.page(merge, list.limit as usize).await
            };
            self.registers().with_stable_assignment(scan).await
        })
    }

    /// The next `limit` entries over all sets, in key order.
    async fn page(&self, mut merge: Merge<'_, Range>, limit: usize) -> Result<Listing> {
        let (mut entries, registers) = (Vec::new(), self.registers());
        // Each pass replaces the forwarded keys that turned out to be deleted.
        while entries.len() < limit {
            let mut found = Vec::new();
            while let left @ 1.. = limit - entries.len() - found.len()
                && let Some(entry) = merge.next(left + 1).await?
            {
                found.push(entry);
            }
            if found.is_empty() {
                break;
            }
            let lookups = found.iter().filter_map(|(source, entry)| match entry {
                ConfirmedEntry::Forwarded(key, _) => {
                    Some(merge.source(*source).look_at(&registers, key))
                }
                ConfirmedEntry::Live(..) | ConfirmedEntry::Group(_) => None,
            });
            let heads = stream::iter(lookups).buffered(LOOKUPS_IN_FLIGHT);
            let mut heads: VecDeque<_> = heads.try_collect().await?;
            entries.extend(found.into_iter().filter_map(|(_, entry)| match entry {
                ConfirmedEntry::Forwarded(key, _) => {
                    let (slot, record) = heads.pop_front().expect("the key was looked up")?;
                    Some(ConfirmedEntry::Live(key, slot, record).listed())
                }
                entry => Some(entry.listed()),
            }));
        }
        let is_truncated = merge.next(1).await?.is_some();
        let next = entries.last().filter(|_| is_truncated).map(|last| match last {
            Listed::Object(object) => ListFrom::Key(object.key.clone()),
            Listed::CommonPrefix(prefix) => ListFrom::Prefix(prefix.clone()),
        });
        Ok(Listing { entries, next })
    }
}

impl Source for Range {
    type Entry = ConfirmedEntry;
    type Layer = Registers;

    fn set(&self) -> SetIndex {
        self.set()
    }

    fn position(entry: &ConfirmedEntry) -> (&Key, bool) {
        (entry.key(), matches!(entry, ConfirmedEntry::Group(_)))
    }

    async fn read(
        &mut self,
        registers: &Registers,
        count: usize,
        entries: &mut VecDeque<ConfirmedEntry>,
    ) -> Result<bool> {
        let wanted = entries.len() + count;
        self.expect(count);
        while entries.len() < wanted && self.has_more() {
            entries.extend(self.next_page(registers).await?);
        }
        Ok(self.has_more())
    }
}
