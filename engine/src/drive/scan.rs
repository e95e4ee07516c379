//! Handles requests for scans, buckets, maps and drive status. A scan examines a bounded number of
//! rows, yields between batches, and returns a continuation point.

use std::ops::Bound::{Excluded, Unbounded};
use std::rc::Rc;
use std::time::Duration;

use super::{Drive, State};
use crate::changes::{ChangeCursor, ChangeLog};
use crate::error::{Class, Error, Result};
use crate::format::Entry;
use crate::index::list::{ListPageBuilder, PAGE_ENTRIES_MAX};
use crate::index::memory::RequiredRows;
use crate::index::range::RangeHasher;
use crate::index::rows::{key_of, payload_name, payload_of};
use crate::journal::Mutation;
use crate::request::{Digest, DriveStatus, ListPage, Orphan, Reply, ScanEntry, SetMap, SlotDigest};
use crate::seam::{Moment, Runtime, Storage};
use crate::tree::Table;
use crate::tree::scan::Scan;
use crate::units::{Incarnation, Key, OperationId, PayloadId};
use crate::yielding::ITEMS_PER_YIELD;

/// Subsets of keys that can be scanned without reading the others.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Selection {
    All,
    Unsettled,
    /// Keys whose head has pending work.
    Pending,
    /// Purgeable keys: they are settled, and no listing shows them.
    Spent,
}

impl Selection {
    pub(super) fn tables(self) -> &'static [Table] {
        match self {
            Self::All => &[Table::Keys, Table::Spent],
            Self::Unsettled => &[Table::Unsettled],
            Self::Pending => &[Table::Pending],
            Self::Spent => &[Table::Spent],
        }
    }

    pub(super) fn after(self, key: Option<&Key>) -> Scan {
        Scan::after(self.tables(), key.map(Key::as_bytes)).skipping_deleted()
    }
}

impl<R: Runtime, S: Storage> Drive<R, S> {
    pub(super) async fn list(&self, mut walk: ListPageBuilder<'_>) -> Result<ListPage> {
        self.reader().walk(&mut walk.scan(), &mut |index, row| walk.visit(index, row)).await?;
        let (mut page, wait_for) = walk.end();
        page.fingerprint.epoch = self.state.borrow().superblock.map.epoch;
        self.durable(wait_for).await?;
        Ok(page)
    }

    /// If the scan reaches a lost index page, the reply ends before it and sets `more`. The next
    /// request fails.
    pub(super) async fn scan(
        self: &Rc<Self>,
        selection: Selection,
        mut after: Option<Key>,
        limit: u32,
    ) -> Result<Reply> {
        let limit = page_limit(limit);
        let (mut entries, mut wait_for, mut read) = (Vec::new(), 0, Ok(()));
        while entries.len() < limit {
            let count = ITEMS_PER_YIELD.min(limit - entries.len());
            let mut keys = Vec::new();
            let has_unsettled = self.state.borrow().index.counts.totals().unsettled > 0;
            if has_unsettled || selection != Selection::Unsettled {
                let mut rows = selection.after(after.as_ref());
                (keys, read) = self.reader().next_until_failure(&mut rows, count, key_of).await;
            }
            let recalled =
                self.load_rows(&RequiredRows { digests: &keys, ..RequiredRows::default() }).await;
            for key in &keys {
                if recalled.is_err()
                    && let Err(error) = self.load_rows(&RequiredRows::digest(key)).await
                {
                    read = Err(error);
                    break;
                }
                let (digest, mutation) = self.state.borrow().index.digest(key);
                wait_for = mutation.max(wait_for);
                // The key may have been purged meanwhile, and then yields no entry.
                entries.extend(scan_entry(key.clone(), &digest));
            }
            if keys.len() < count || read.is_err() {
                break;
            }
            after = keys.pop();
            self.yield_now().await;
        }
        if entries.is_empty() {
            read.clone()?;
        }
        self.durable(wait_for).await?;
        let more = entries.len() == limit || read.is_err();
        Ok(Reply::Scanned { entries, more })
    }

    pub(super) async fn hash_range(
        self: &Rc<Self>,
        after: Option<Key>,
        limit: u32,
    ) -> Result<Reply> {
        let mut walk = RangeHasher::new(page_limit(limit));
        let mut keys = Selection::All.after(after.as_ref());
        self.reader().walk(&mut keys, &mut |index, row| walk.visit(index, row)).await?;
        let (range, wait_for) = walk.end();
        self.durable(wait_for).await?;
        Ok(Reply::RangeHash(range))
    }

    /// Lists payloads that no record references: either the relocated ones or the orphans. Orphans
    /// include payloads that are still being staged, and exclude those that a later record marks as
    /// relocated.
    pub(super) async fn unnamed(
        self: &Rc<Self>,
        table: Table,
        mut after: Option<PayloadId>,
        limit: u32,
    ) -> Result<Reply> {
        let (limit, sifted) = (page_limit(limit), table == Table::Orphans);
        let (mut entries, mut wait_for) = (Vec::new(), 0);
        loop {
            let count = ITEMS_PER_YIELD.min(limit - entries.len());
            let name = after.map(payload_name);
            let mut scan =
                Scan::after(&[table], name.as_ref().map(|name| &name[..])).skipping_deleted();
            let mut payloads = self.reader().next(&mut scan, count, payload_of).await?;
            if sifted {
                payloads.extend(self.state.borrow().staged_after(after).take(count));
                payloads.sort_unstable();
                payloads.dedup();
                payloads.truncate(count);
            }
            // Prefetches concurrently the rows that the loop would otherwise read one by one.
            self.reader().try_load_rows(&RequiredRows::payloads(&payloads)).await?;
            for payload in &payloads {
                let looked_up = async {
                    let is_relocated = sifted && self.is_relocated(*payload).await?;
                    self.load_payload_row(*payload).await.map(|()| is_relocated)
                };
                let is_relocated = match looked_up.await {
                    // The payload's row or its key is in a lost page. It is kept, and the others
                    // are still listed.
                    Err(error) if error.class() == Class::Drive => continue,
                    looked_up => looked_up?,
                };
                if is_relocated {
                    self.state.borrow_mut().index.note_relocated(*payload);
                    continue;
                }
                let state = self.state.borrow();
                let (found, mutation) = state.orphan_entry(*payload, self.runtime.now());
                entries.extend(found);
                wait_for = wait_for.max(mutation);
            }
            after = payloads.last().copied();
            if payloads.len() < count || entries.len() == limit {
                break;
            }
            self.yield_now().await;
        }
        self.durable(wait_for).await?;
        let more = entries.len() == limit;
        Ok(Reply::Orphans { entries, more })
    }

    pub(super) async fn holds(self: &Rc<Self>, payloads: &[PayloadId]) -> Result<Reply> {
        let (holds, wait_for) = self.stored_payloads(payloads).await?;
        self.durable(wait_for).await?;
        Ok(Reply::Holds(holds))
    }

    pub(super) fn changes(&self, since: Option<ChangeCursor>, limit: u32) -> Reply {
        let changes = &mut self.state.borrow_mut().index.changes;
        let log = changes.get_or_insert_with(|| ChangeLog::new(self.runtime.random_u64()));
        Reply::Changes(log.since(since, page_limit(limit)))
    }

    /// Closes a bucket to new writes, or reopens it. If `by` is set, that operation must still be
    /// the one that last claimed the closed bucket (`State::claims`).
    pub(super) async fn set_closed(
        self: &Rc<Self>,
        incarnation: Incarnation,
        closed: bool,
        by: Option<OperationId>,
    ) -> Result<Reply> {
        // Journal the entry even if nothing changes: an earlier identical change may not be durable
        // yet.
        let reservation = self.reserve(&RequiredRows::default(), |_| (1, 0)).await?;
        {
            let mut state = self.state.borrow_mut();
            let is_claimed = by.is_none() || state.claims.get(&incarnation).copied() == by;
            if state.index.is_closed(incarnation) && !is_claimed {
                return Err(Error::Unavailable {
                    reason: "the bucket was closed again in the meantime",
                });
            }
            state.index.set_closed(incarnation, closed);
            state.claims.remove(&incarnation);
        }
        let mut mutation = Mutation::default();
        mutation.push(&match closed {
            true => Entry::BucketClosed { incarnation },
            false => Entry::BucketReopened { incarnation },
        });
        let number = self.append(reservation, mutation, true);
        self.durable(number).await?;
        Ok(Reply::Done)
    }

    pub(super) async fn install_map(self: &Rc<Self>, map: SetMap) -> Result<Reply> {
        let members = self.state.borrow().superblock.map.drives.len();
        if map.drives.len() != members {
            return Err(Error::Limit {
                what: "drive count of the erasure set map",
                limit: members as u64,
            });
        }
        let epoch = map.epoch;
        if epoch <= self.installed.borrow().epoch {
            return Ok(Reply::Done);
        }
        if map.generation > 0 {
            // No node needs format 1 any more, and none of its releases would understand this map.
            self.upgrade_legacy_format().await?;
        }
        let bytes = crate::format::map_bytes(map.drives.len());
        let reservation = self.reserve(&RequiredRows::default(), |_| (1, bytes)).await?;
        let mut mutation = Mutation::default();
        {
            let mut state = self.state.borrow_mut();
            if map.epoch < state.superblock.map.epoch {
                return Ok(Reply::Done);
            }
            mutation.push(&Entry::Map(map.clone()));
            state.superblock.map = map.clone();
        }
        let number = self.append(reservation, mutation, true);
        self.durable(number).await?;
        // Before a drive is opened, set membership is read from its superblock alone. A map with
        // unchanged members is checkpointed in the background, because writers may be waiting for
        // this reply. The high half of the epoch records lost sets, and is read there too.
        let is_renewed = self.installed.borrow().drives == map.drives
            && self.installed.borrow().epoch.0 >> 32 == epoch.0 >> 32;
        match is_renewed {
            true => self.checkpointer.start(self),
            false => self.checkpoint().await?,
        }
        if epoch > self.installed.borrow().epoch {
            self.installed.replace(map);
        }
        Ok(Reply::Done)
    }

    pub(super) fn status(&self) -> DriveStatus {
        let mut state = self.state.borrow_mut();
        state.segments.collect(self.journal.durable_reached());
        let (capacity, free) = self.space.reported(&state);
        DriveStatus {
            drive: state.superblock.drive,
            map: state.superblock.map.clone(),
            capacity_bytes: capacity.bytes(),
            free_bytes: free.bytes(),
            keys: state.index.counts.totals().keys,
            unsettled: state.index.counts.totals().unsettled,
            journal_used_bytes: self.journal.used().bytes(),
            payload_bytes: state.index.payload_bytes(),
            scrubbed_bytes: self.scrubber.scrubbed_bytes(&state),
            corrupt: self.scrubber.corrupt(),
            unreadable_pages: state.index.tree.losses.count() as u64,
            is_torn: self.shard_check.is_torn(&state),
            is_comparing: self.shard_check.is_comparing(),
            is_live_copy: self.shard_check.is_live_copy(),
            is_provisional: state.superblock.provisional,
        }
    }
}

impl State {
    pub(super) fn usage(&self, after: Option<Incarnation>, limit: u32) -> Reply {
        let mut rest = self.index.counts.usages_after(after);
        let buckets = rest.by_ref().take(page_limit(limit)).collect();
        Reply::Usage { buckets, more: rest.next().is_some() }
    }

    pub(super) fn closed(&self, after: Option<Incarnation>, limit: u32) -> Reply {
        let rest = self.index.counts.closed().filter(|bucket| Some(*bucket) > after);
        Reply::Closed(rest.take(page_limit(limit)).collect())
    }

    fn staged_after(&self, after: Option<PayloadId>) -> impl Iterator<Item = PayloadId> {
        self.staging
            .range((after.map_or(Unbounded, Excluded), Unbounded))
            .filter(|(_, staging)| !staging.discarded)
            .map(|(payload, _)| *payload)
    }

    /// The entry for a stored or staged payload, and the mutation that must be durable before it is
    /// sent.
    fn orphan_entry(&self, payload: PayloadId, now: Moment) -> (Option<Orphan>, u64) {
        let held = self.index.held(payload);
        let staging = self.staging.get(&payload);
        let (origin, idle) = match (held, staging) {
            (Some(held), _) => (&held.origin, Duration::ZERO),
            (None, Some(staging)) => (&staging.origin, now.since(staging.touched)),
            (None, None) => return (None, 0),
        };
        let orphan = Orphan {
            payload,
            key: origin.key.clone(),
            operation: origin.operation,
            predates_restart: origin.life < self.superblock.life,
            sealed: held.is_some(),
            idle,
        };
        (Some(orphan), held.map_or(0, |held| held.mutation))
    }
}

pub(super) fn page_limit(limit: u32) -> usize {
    limit.clamp(1, PAGE_ENTRIES_MAX) as usize
}

pub(super) fn scan_entry(key: Key, digest: &Digest) -> Option<ScanEntry> {
    let SlotDigest { slot, certified, settled, has_shards, .. } = *digest.slots.last()?;
    Some(ScanEntry { key, slot, certified, settled, has_shards })
}
