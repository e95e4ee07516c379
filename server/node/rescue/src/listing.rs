//! Walks the chosen records in key order, and builds the pages that a drive would return for them.
//!
//! A page leaves out lost objects, because most clients abandon a copy at the first error.

use std::time::Duration;

use basalt_engine::index::list::{PAGE_ENTRIES_MAX, behind_all, group_bytes};
use basalt_engine::record::Kind;
use basalt_engine::request::{ListAfter, ListEntry, ListRequest, ListedSlot};
use basalt_engine::seam::{Clock, Storage};
use basalt_engine::tree::scan::successor_name;
use basalt_engine::units::Key;
use futures_util::{StreamExt, stream};

use crate::drives::States;
use crate::records::{Choice, Records};

/// The keys that each drive is asked for at once.
const KEYS_AT_ONCE: usize = 128;
const CHOICES_AT_ONCE: usize = 16;
/// A page ends early after this long, because the store waits only so long for it.
const PAGE_DURATION: Duration = Duration::from_millis(250);

/// The choices of all keys that begin with a prefix.
pub(crate) struct Cursor<'a, S> {
    records: &'a Records<S>,
    prefix: Key,
    /// The stored form at which the next page begins. `None` at the end.
    from: Option<Vec<u8>>,
}

impl<'a, S: Storage> Cursor<'a, S> {
    pub(crate) fn new(records: &'a Records<S>, prefix: Key) -> Self {
        Self { records, from: Some(prefix.as_bytes().to_vec()), prefix }
    }

    /// A page may be empty although another follows.
    pub(crate) async fn next_page(&mut self) -> Option<Vec<(Key, Choice)>> {
        // Cached pages need no I/O, so nothing else would let other tasks run.
        self.records.runtime.sleep(Duration::ZERO).await;
        let page = self.records.page(&self.from.take()?, &self.prefix, KEYS_AT_ONCE).await;
        self.from = page.end.map(|end| successor_name(end.as_bytes()).to_vec());
        Some(self.records.choose_all(page.keys).await)
    }
}

fn position_after(after: &ListAfter) -> Vec<u8> {
    match after {
        ListAfter::Key(key) => successor_name(key.as_bytes()).to_vec(),
        ListAfter::Prefix(group) => behind_all(group.as_bytes()).to_vec(),
    }
}

impl<S: Storage> Records<S> {
    async fn choose_all(
        &self,
        keys: impl IntoIterator<Item = (Key, States)>,
    ) -> Vec<(Key, Choice)> {
        let choose = async |(key, states): (Key, States)| {
            self.choose(&key, &states).await.map(|choice| (key, choice))
        };
        let choices = stream::iter(keys).map(choose).buffered(CHOICES_AT_ONCE);
        choices.filter_map(std::future::ready).collect().await
    }

    /// The entries of one page, and where the next begins.
    pub(crate) async fn list(&self, request: &ListRequest) -> (Vec<ListEntry>, Option<ListAfter>) {
        let limit = request.limit.clamp(1, PAGE_ENTRIES_MAX) as usize;
        let (prefix, deadline) =
            (request.prefix.as_bytes(), self.runtime.now().plus(PAGE_DURATION));
        let group_of =
            |key: &Key| group_bytes(key.as_bytes(), prefix.len(), request.delimiter.as_deref());
        let mut from =
            request.after.as_ref().map(position_after).unwrap_or_default().max(prefix.into());
        let mut entries = Vec::new();
        loop {
            let wanted = (limit - entries.len()).clamp(CHOICES_AT_ONCE, KEYS_AT_ONCE);
            let page = self.page(&from, &request.prefix, wanted).await;
            let (mut keys, mut passed) = (page.keys.into_iter().peekable(), None);
            while let Some(first) = keys.next() {
                // One live key stands for its group, so those are chosen one by one.
                let (mut last, group) = (ListAfter::Key(first.0.clone()), group_of(&first.0));
                let mut some = vec![first];
                while group.is_none()
                    && some.len() < CHOICES_AT_ONCE.min(limit - entries.len())
                    && let Some(next) = keys.next_if(|(key, _)| group_of(key).is_none())
                {
                    last = ListAfter::Key(next.0.clone());
                    some.push(next);
                }
                for (key, choice) in self.choose_all(some).await {
                    if self.is_listed(&choice, request.markers) {
                        let entry = entry(key, group, choice);
                        last = if group.is_some() {
                            ListAfter::Prefix(entry.position())
                        } else {
                            last
                        };
                        entries.push(entry);
                    }
                }
                if entries.len() == limit || self.runtime.now() >= deadline {
                    return (entries, Some(last));
                }
                from = position_after(&last);
                while keys.next_if(|(key, _)| key.as_bytes() < &from[..]).is_some() {}
                passed = Some(last);
            }
            let Some(end) = page.end.map(ListAfter::Key) else { return (entries, None) };
            let passed = passed.into_iter().chain([end]).max_by_key(position_after);
            if self.runtime.now() >= deadline {
                return (entries, passed);
            }
            from = passed.as_ref().map_or(from, position_after);
        }
    }

    fn is_listed(&self, Choice { record, .. }: &Choice, with_markers: bool) -> bool {
        // A listing of versions reaches the noncurrent ones only through their head.
        let leads_to_versions = with_markers && record.lineage().is_some();
        match record.kind() {
            Kind::Data => {
                leads_to_versions || self.found_lost.borrow_mut().get(&record.operation()).is_none()
            }
            Kind::Marker => with_markers,
            Kind::Removed => true,
            Kind::Lost | Kind::Tombstone | Kind::Relocated | Kind::Moved => false,
        }
    }
}

fn entry(key: Key, group: Option<usize>, Choice { slot, record, .. }: Choice) -> ListEntry {
    let slots = [ListedSlot { slot, certified: true, accepted: Some(record) }].into();
    ListEntry { key, group_bytes: group.map(|bytes| bytes as u32), slots }
}
