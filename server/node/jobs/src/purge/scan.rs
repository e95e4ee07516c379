//! Finds the keys that are purgeable on all drives of a set, page by page.
//!
//! Invariant: under one steady generation, each drive has reported the key as durably purgeable or
//! unknown. A key that is missing from a drive's page may be live there, so that drive is queried.

use std::collections::BTreeMap;

use basalt_engine::generation::is_turning;
use basalt_engine::request::{Reply, Request, ScanEntry};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DriveIndex, Key, Keyspace, SetIndex, Slot};
use basalt_sets::error::{Error, Result};
use futures_util::stream::{self, StreamExt};

use super::{IN_FLIGHT, Purger};

pub(crate) const PAGE_KEYS: u32 = 1024;

/// A key, and the newest slot that any drive has of it.
#[derive(Hash)]
pub(super) struct PurgeableKey {
    pub key: Key,
    pub slot: Slot,
    /// Otherwise there are only promises in that slot.
    is_decided: bool,
}

pub(super) struct Page {
    /// Ascending.
    pub keys: Vec<PurgeableKey>,
    /// Behind which the next page begins; `None` at the end of the keyspace.
    pub next: Option<Key>,
}

/// What a drive answers to a scan, and whether there is more.
type Scanned = (Vec<ScanEntry>, bool);

pub(crate) fn scanned(reply: Reply) -> Option<Scanned> {
    match reply {
        Reply::Scanned { entries, more } => Some((entries, more)),
        _ => None,
    }
}

/// The key up to which all pages reach; `None` where all are the last.
pub(crate) fn end_of(pages: &[(DriveIndex, Scanned)]) -> Option<Key> {
    let ends = pages.iter().filter_map(|(_, (entries, more))| entries.last().filter(|_| *more));
    ends.map(|last| &last.key).min().cloned()
}

impl Purger {
    /// The next keys behind `after` in its keyspace.
    pub(super) async fn purgeable_page(
        &self,
        set: SetIndex,
        generation: u32,
        after: &Key,
        limit: u32,
    ) -> Result<Page> {
        if is_turning(generation) {
            return Err(Error::Busy);
        }
        let request = |epoch| Request::Spent { epoch, after: Some(after.clone()), limit };
        let pages = self.store.sets().ask_all(set, generation, request, scanned).await?;
        let next = end_of(&pages).filter(|end| end.space() == after.space());
        let is_within = |entry: &ScanEntry| {
            entry.key.space() == after.space() && next.as_ref().is_none_or(|end| entry.key <= *end)
        };
        let all: DriveSet = pages.iter().map(|(drive, _)| *drive).collect();
        let mut reported = BTreeMap::new();
        for (drive, (entries, _)) in pages {
            for ScanEntry { key, slot, certified, .. } in entries.into_iter().take_while(is_within)
            {
                let (newest, silent) = reported.entry(key).or_insert(((slot, certified), all));
                *newest = (slot, certified).max(*newest);
                silent.remove(drive);
            }
        }
        let (mut keys, mut doubtful) = (Vec::new(), Vec::new());
        for (key, ((slot, is_decided), silent)) in reported {
            if slot.generation <= generation || key.space() == Keyspace::Versions {
                let spent = PurgeableKey { key, slot, is_decided };
                if silent.is_empty() { keys.push(spent) } else { doubtful.push((spent, silent)) }
            }
        }
        let looks = doubtful.into_iter().map(|(spent, silent)| async move {
            self.is_absent_on(set, generation, &spent.key, silent).await.then_some(spent)
        });
        let looked: Vec<_> = stream::iter(looks).buffered(IN_FLIGHT).collect().await;
        keys.extend(looked.into_iter().flatten());
        keys.sort_by(|one, other| one.key.cmp(&other.key));
        Ok(Page { keys, next })
    }

    async fn is_absent_on(
        &self,
        set: SetIndex,
        generation: u32,
        key: &Key,
        mut drives: DriveSet,
    ) -> bool {
        let request = |drive| (drive, Request::Digest { key: key.clone(), payload: false });
        let mut replies =
            self.store.sets().mailbox().send(set, drives.iter().map(request).collect());
        while let Some((drive, Reply::Digest(digest))) = replies.next().await {
            if digest.slots.is_empty()
                && digest.generation == generation
                && digest.epoch == self.store.sets().epoch(set)
                && self.store.sets().is_voting(set, drive)
            {
                drives.remove(drive);
            }
        }
        drives.is_empty()
    }
}
