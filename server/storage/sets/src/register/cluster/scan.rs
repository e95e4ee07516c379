//! Lists the cluster records under a prefix, by merging pages from several erasure sets.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use basalt_engine::request::ListAfter;
use basalt_engine::units::{Key, SetIndex};
use basalt_net::cross_set::Members;
use basalt_net::reader::Head;
use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, join_all};

use super::ClusterRecords;
use super::copy::{SetCopy, states};
use super::gather::Targets;
use super::read::{Consistency, RecordRead};
use super::restore::require_records;
use crate::error::Result;
use crate::format::epoch::{first_term, lacks_records};
use crate::format::set_keys::belongs_to_set;
use crate::register::head::KeyRead;
use crate::register::range::{ConfirmedEntry, LOOKUPS_IN_FLIGHT, Range};
use crate::register::skipped::{SkippedItems, or_skip};

/// Iterates over the live records in key order.
pub struct RecordScan {
    prefix: Key,
    consistency: Consistency,
    skip_log: Option<SkippedItems>,
    /// The key after which the next page begins; `None` at the end.
    next: Option<Option<Key>>,
    /// The keys of the current page. A key whose copies differ has no result until it is read
    /// individually.
    found: VecDeque<(Key, Option<Result<RecordRead>>)>,
}

/// The copies of some consecutive keys.
pub(super) struct MergedPage {
    pub records: Vec<(Key, Vec<SetCopy>)>,
    /// The key after which the next page begins.
    pub next: Option<Key>,
    /// The number of sets that were listed.
    pub sets: usize,
}

pub(super) struct SetPage {
    set: SetIndex,
    heads: BTreeMap<Key, Head>,
    next: Option<Key>,
}

impl RecordScan {
    pub fn new(prefix: Key, consistency: Consistency) -> Self {
        Self { prefix, consistency, skip_log: None, next: Some(None), found: VecDeque::new() }
    }

    pub fn starting_after(self, key: Key) -> Self {
        Self { next: Some(Some(key)), ..self }
    }

    /// Makes the scan skip and log the records that cannot be read, as background jobs need.
    pub fn skipping_failures(self, skip_log: &SkippedItems) -> Self {
        Self { skip_log: Some(skip_log.clone()), ..self }
    }

    pub fn next<'a>(
        &'a mut self,
        records: &'a ClusterRecords,
    ) -> LocalBoxFuture<'a, Result<Option<(Key, RecordRead)>>> {
        Box::pin(async move {
            loop {
                while let Some((key, read)) = self.pop(records).await {
                    let read =
                        or_skip((&records.registers, self.skip_log.as_ref()), &key, read).await?;
                    if let Some(read) = read.filter(|read| read.live().is_some()) {
                        return Ok(Some((key, read)));
                    }
                }
                let Some(after) = self.next.clone() else { return Ok(None) };
                self.fill(records, after).await?;
            }
        })
    }

    /// The next key of the page. If its copies differ, other such keys are read at the same time.
    async fn pop(&mut self, records: &ClusterRecords) -> Option<(Key, Result<RecordRead>)> {
        if self.found.front()?.1.is_none() {
            let consistency = self.consistency;
            let unread = self.found.iter_mut().filter(|(_, read)| read.is_none());
            let reads = unread.take(LOOKUPS_IN_FLIGHT).map(|(key, read)| async move {
                *read = Some(records.read(key, consistency).await);
            });
            join_all(reads).await;
        }
        let (key, read) = self.found.pop_front()?;
        Some((key, read.expect("it was read")))
    }

    async fn fill(&mut self, records: &ClusterRecords, after: Option<Key>) -> Result<()> {
        let members = records.members().await?;
        // Skip failures only with a single member: among several, a skipped copy would count as an
        // absent one.
        let skip_log = self.skip_log.as_ref().filter(|_| members.count() == 1);
        let targets = records.read_targets(members);
        let page = records
            .merged_page((members, targets, self.consistency), &self.prefix, after, skip_log)
            .await;
        if !records.is_valid(members, &[]).await? {
            return Ok(());
        }
        let page = page?;
        self.next = page.next.map(Some);
        self.found.extend(page.records.into_iter().map(|(key, copies)| {
            let current = states(records.sets(), members, &copies).current();
            (key, current.map(|state| Ok(RecordRead::new(&copies, state, self.consistency))))
        }));
        Ok(())
    }
}

impl ClusterRecords {
    /// Lists one page on at least a read quorum of sets.
    pub(super) fn merged_page<'a>(
        &'a self,
        (members, targets, consistency): (Members, Targets, Consistency),
        prefix: &'a Key,
        after: Option<Key>,
        skip_log: Option<&'a SkippedItems>,
    ) -> LocalBoxFuture<'a, Result<MergedPage>> {
        Box::pin(async move {
            let query = |set| self.set_page(set, prefix, after.clone(), skip_log).boxed_local();
            let suffice = |pages: &[SetPage]| {
                members.is_read_quorum(pages.iter().map(|page| self.sets().rank(members, page.set)))
                    && consistency.allows(members, pages.len())
            };
            let gathered = self.gather(targets, &query, &suffice).await;
            if suffice(&gathered.replies) {
                merge(&gathered.replies)
            } else {
                Err(gathered.error())
            }
        })
    }

    pub(super) async fn set_page(
        &self,
        set: SetIndex,
        prefix: &Key,
        after: Option<Key>,
        skip_log: Option<&SkippedItems>,
    ) -> Result<SetPage> {
        let (range, entries) = loop {
            let range = Range::from(set, prefix.clone(), after.clone().map(ListAfter::Key));
            let (mut range, before) = (range.skipping_failures(skip_log), self.sets().epoch(set));
            let entries = range.next_page(&self.registers).await?;
            let now = self.sets().epoch(set);
            require_records(set, now)?;
            // List again if the set was being restored or was replaced meanwhile, because the page
            // may then lack records.
            if !lacks_records(before) && first_term(before) == first_term(now) {
                break (range, entries);
            }
        };
        let next = entries.back().filter(|_| range.has_more()).map(|entry| entry.key().clone());
        let heads = entries.into_iter().filter_map(|entry| match entry {
            ConfirmedEntry::Live(key, slot, record) if !belongs_to_set(&key) => {
                Some((key, (slot, record)))
            }
            _ => None,
        });
        Ok(SetPage { set, heads: heads.collect(), next })
    }
}

/// Merges the pages of several sets by key. The result ends where the shortest page does.
pub(super) fn merge(pages: &[SetPage]) -> Result<MergedPage> {
    let next = pages.iter().filter_map(|page| page.next.clone()).min();
    let keys: BTreeSet<&Key> = pages.iter().flat_map(|page| page.heads.keys()).collect();
    let mut records = Vec::new();
    for key in keys.into_iter().take_while(|key| next.as_ref().is_none_or(|end| *key <= end)) {
        let copy =
            |page: &SetPage| SetCopy::of(page.set, KeyRead::listed(page.heads.get(key).cloned()));
        records.push((key.clone(), pages.iter().map(copy).collect::<Result<_>>()?));
    }
    Ok(MergedPage { records, next, sets: pages.len() })
}
