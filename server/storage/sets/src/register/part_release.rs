//! Frees the part payloads of deleted objects that had a manifest. On a drive, only the name of the
//! part's key links such a payload to its object, so deleting the object does not free it. Each
//! node scans these payloads on its own drives and releases those that no current or noncurrent
//! version lists. Deleting or replacing an object also triggers a check without waiting for that
//! scan ([`super::part_groups`]). Both hold at most one page in memory.
//!
//! A part's payload becomes relocated (it outlives its part's key) only after its object is
//! decided, and no other object ever lists it. Once an authoritative read no longer finds it
//! listed, no later read will.

use std::collections::{BTreeMap, BTreeSet};

use basalt_engine::record::{Layout, Record};
use basalt_engine::request::{Orphan, Reply, Request};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DriveIndex, Key, Keyspace, PayloadId, SetIndex};
use futures_util::stream::{self, StreamExt};

use super::Registers;
use super::range::Range;
use crate::error::Result;
use crate::format::upload::object_key;
use crate::payload::heal::IN_FLIGHT;
use crate::version::{archived_in, archives_of, may_have_archives};

/// The number of payloads requested from a drive per page.
const PAGE_PAYLOADS: u32 = 1024;
/// How many payloads of one object are released concurrently.
const RELEASES_IN_FLIGHT: usize = 64;

/// The result of one page of the scan.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Released {
    /// Shards that were freed.
    pub shards: usize,
    /// Objects that were checked.
    pub objects: usize,
    /// Whether work remains: an object could not be checked, or a payload is still kept for a
    /// reader.
    pub is_put_off: bool,
    /// Where the next page begins; `None` at the end.
    pub next: Option<PayloadId>,
}

/// Relocated payloads and the drives that hold shards of them.
type Holders = BTreeMap<PayloadId, Vec<DriveIndex>>;

impl Registers {
    /// Frees the unreferenced payloads in one page of relocated payloads on `drives`, starting
    /// after `after`.
    pub async fn release_relocated(
        &self,
        set: SetIndex,
        drives: DriveSet,
        after: Option<PayloadId>,
    ) -> Result<Released> {
        Ok(self.release_up_to(set, drives, after, PayloadId(u128::MAX)).await)
    }

    /// Like [`Self::release_relocated`], but ignores payloads with ids above `last`.
    pub(crate) async fn release_up_to(
        &self,
        set: SetIndex,
        drives: DriveSet,
        after: Option<PayloadId>,
        last: PayloadId,
    ) -> Released {
        let request = || Request::Relocated { after, limit: PAGE_PAYLOADS };
        let (page, next) = self.payload_page(set, drives, request).await;
        let mut objects: BTreeMap<Key, Holders> = BTreeMap::new();
        for (drive, entry) in page.into_iter().filter(|(_, entry)| entry.payload <= last) {
            let Some(object) = object_of(&entry.key) else { continue };
            objects.entry(object).or_default().entry(entry.payload).or_default().push(drive);
        }
        let mut released = Released { objects: objects.len(), next, ..Released::default() };
        if !objects.is_empty() && self.sets().require_current(set).await.is_err() {
            return Released { is_put_off: true, ..released };
        }
        let releasing = objects
            .into_iter()
            .map(|(object, payloads)| self.release_parts_of(set, object, payloads));
        let mut releasing = stream::iter(releasing).buffer_unordered(IN_FLIGHT);
        while let Some((shards, is_all)) = releasing.next().await {
            released.shards += shards;
            released.is_put_off |= !is_all;
        }
        released
    }

    /// Frees those of `parts` that no record of `object` on `set` lists, without waiting for the scan. A
    /// decided manifest must have listed them.
    pub async fn release_former_parts(&self, set: SetIndex, object: &Key, parts: &[Layout]) {
        let here = parts.iter().filter(|layout| layout.set == set.0);
        let holders = Holders::from_iter(here.map(|it| (it.payload, it.drives().iter().collect())));
        if !holders.is_empty() && self.sets().require_current(set).await.is_ok() {
            self.for_records().release_parts_of(set, object.clone(), holders).await;
        }
    }

    /// Frees those of an object's relocated payloads that its versions no longer list. Returns the
    /// number of freed shards, and whether nothing is left to retry.
    async fn release_parts_of(
        &self,
        set: SetIndex,
        object: Key,
        payloads: Holders,
    ) -> (usize, bool) {
        let listed = self.payloads_listed(set, &object, &payloads.keys().copied().collect()).await;
        match listed {
            Ok(Some(listed)) => {
                let vain = payloads.into_iter().filter(|(payload, _)| !listed.contains(payload));
                self.release(set, vain.collect()).await
            }
            Ok(None) => (0, true),
            Err(error) => {
                self.report_skipped_key("release of parts", &object, &error).await;
                (0, false)
            }
        }
    }

    /// A page of the payloads that these drives list, up to the point that all of them reached, and
    /// the start of the next page.
    pub async fn payload_page(
        &self,
        set: SetIndex,
        drives: DriveSet,
        request: impl Fn() -> Request,
    ) -> (Vec<(DriveIndex, Orphan)>, Option<PayloadId>) {
        let requests = drives.iter().map(|drive| (drive, request())).collect();
        let mut replies = self.sets().mailbox().send(set, requests);
        let mut page = Vec::new();
        let mut next: Option<PayloadId> = None;
        while let Some((drive, reply)) = replies.next().await {
            // A drive that does not reply is asked again in the next scan.
            let Reply::Orphans { entries, more } = reply else { continue };
            if let Some(last) = entries.last().filter(|_| more) {
                next = Some(next.map_or(last.payload, |next| next.min(last.payload)));
            }
            page.extend(entries.into_iter().map(|entry| (drive, entry)));
        }
        page.retain(|(_, entry)| next.is_none_or(|next| entry.payload <= next));
        (page, next)
    }

    /// The key whose manifest lists `payload`, which was staged under `staged`: the object's key or
    /// a version key. A version is briefly under both while it becomes noncurrent, so the version
    /// key, which lasts, is preferred.
    pub async fn key_that_lists(
        &self,
        set: SetIndex,
        staged: &Key,
        payload: PayloadId,
    ) -> Result<Option<Key>> {
        let Some(object) = object_of(staged) else { return Ok(None) };
        let head = self.decide_head(set, &object).await?;
        let mut archives = Range::all(set, archives_of(&object)).with_markers().with_forwarded();
        while let Some((archive, record)) = archives.next(self).await? {
            if self.names_or_lists(&archive, &record, payload).await? {
                return Ok(Some(archive));
            }
        }
        let Some((_, record)) = head else { return Ok(None) };
        Ok(self.names_or_lists(&object, &record, payload).await?.then_some(object))
    }

    async fn names_or_lists(&self, key: &Key, record: &Record, payload: PayloadId) -> Result<bool> {
        let payloads = self.payload_io().payloads_of(key, record).await?;
        Ok(payloads.iter().any(|layout| layout.payload == payload))
    }

    /// The `wanted` payloads that the key's versions list. Returns `None` if that is unknown: a
    /// version is lost and keeps its payloads, or the key is absent although the set has never
    /// purged, so that a deletion would have left a tombstone.
    async fn payloads_listed(
        &self,
        set: SetIndex,
        object: &Key,
        wanted: &BTreeSet<PayloadId>,
    ) -> Result<Option<BTreeSet<PayloadId>>> {
        let head = self.decide_head(set, object).await?;
        let listed = match &head {
            None if self.sets().generation(set) <= 1 => return Ok(None),
            None => Vec::new(),
            Some((_, record)) if record.may_be_found_again() => return Ok(None),
            Some((_, record)) => self.payload_io().payloads_of(object, record).await?,
        };
        let mut listed: BTreeSet<PayloadId> = listed
            .into_iter()
            .map(|layout| layout.payload)
            .filter(|id| wanted.contains(id))
            .collect();
        if may_have_archives(head.as_ref()) {
            let (archived, is_all) = self.noncurrent_payloads_among(set, object, wanted).await?;
            if !is_all {
                return Ok(None);
            }
            listed.extend(archived);
        }
        Ok(Some(listed))
    }

    /// Makes the drives free shards. Returns how many they freed, and whether they freed all.
    async fn release(&self, set: SetIndex, payloads: Holders) -> (usize, bool) {
        let asked: usize = payloads.values().map(Vec::len).sum();
        // One batch per payload, because a batch to another node holds only one request per drive.
        let releasing = payloads.into_iter().map(|(payload, drives)| async move {
            let release = |drive| (drive, Request::Release { payload });
            let mut replies =
                self.sets().mailbox().send(set, drives.into_iter().map(release).collect());
            let mut freed = 0;
            while let Some((_, reply)) = replies.next().await {
                freed += usize::from(matches!(reply, Reply::Done));
            }
            freed
        });
        let releasing = stream::iter(releasing).buffer_unordered(RELEASES_IN_FLIGHT);
        let freed = releasing.fold(0, async |all, freed| all + freed).await;
        (freed, freed == asked)
    }
}

/// The key of the object that owns a payload staged under `staged`. Healing stages rebuilt payloads
/// under the object's own key or a version key.
fn object_of(staged: &Key) -> Option<Key> {
    match staged.space() {
        Keyspace::Objects => Some(staged.clone()),
        Keyspace::Versions => archived_in(staged).map(|(object, _)| object),
        _ => object_key(staged),
    }
}
