//! Ends a set's overflow records: frees the payloads that no version needs any more, and copies the
//! others to the sets of their keys once those have room (`docs/internals/overflow.md`).
//!
//! Invariant: a record is deleted only after it was closed, the map of its key's set was renewed, and
//! reads after that have shown that nothing depends on it.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use basalt_engine::request::Orphan;
use basalt_engine::seam::Clock;
use basalt_engine::units::{Key, Keyspace, OperationId, PayloadId, SetIndex};
use basalt_sets::error::Result;
use basalt_sets::format::epoch::first_term;
use basalt_sets::format::overflow::{self, Overflow};
use basalt_sets::handle::KeyScope;
use basalt_sets::register::range::{ConfirmedEntry, Range};
use basalt_sets::register::skipped::SkippedItems;
use futures_util::future::LocalBoxFuture;
use futures_util::{StreamExt, stream};

use super::Rebalancer;
use super::arrivals::KEPT_AFTER_RESTORE;
use super::obstacle::Obstacle;
use super::open_uploads::MovedParts;
use super::pass::Pass;
use super::release::{KEPT_AFTER_LOSS, ReferencedPayloads};
use super::rewrite::copies_any;
use super::versions::WaitingVersions;
use crate::Jobs;

const JOB: &str = "overflow";
/// Objects that are worked on at the same time.
const IN_FLIGHT: usize = 4;
/// A younger record is left to its writer. Safety does not depend on this.
const AGE_MIN_MS: u64 = 60_000;

const KEPT_FOR_LOST: &str = "one of its versions is lost, and may list data that another erasure \
    set keeps. Delete that version, or use `basalt admin rebalance mark-lost`, to free the data";

/// The result of a pass over a set's overflow records.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct OverflowProgress {
    pub records: u64,
    /// The records that were deleted, and the size of their payloads.
    pub ended: u64,
    pub bytes: u64,
    /// The size of the other records' payloads.
    pub kept_bytes: u64,
    /// Set at the end of the pass.
    pub obstacle: Option<Obstacle>,
}

/// Closed records of one object.
struct Closed<'a> {
    records: Vec<&'a Overflow>,
    /// Of the records as they were closed. A later one may retain its payload for another reason.
    operations: BTreeMap<PayloadId, OperationId>,
    /// The set of the object's key, and a handle whose steps fail once it has moved. `None` if its bucket is gone.
    home: Option<(SetIndex, Rebalancer)>,
    /// The object's payloads are to be on `home`.
    returns: bool,
}

impl Rebalancer {
    /// Makes one pass over the overflow records on `set`, and calls `progress` after each page.
    pub fn end_overflow<'a>(
        &'a self,
        set: SetIndex,
        progress: &'a dyn Fn(OverflowProgress),
    ) -> LocalBoxFuture<'a, Result<OverflowProgress>> {
        Box::pin(async move {
            let (registers, skipped) = (self.store.registers(), SkippedItems::new(JOB));
            let mut range = Range::all(set, overflow::prefix()).skipping_failures(Some(&skipped));
            let (mut done, mut pass) = (OverflowProgress::default(), Pass::new(self, set).await?);
            pass.releases_lost = registers.assignment().await?.is_leaving(set);
            while range.has_more() {
                let mut page = Vec::new();
                for entry in range.next_page(&registers).await? {
                    let ConfirmedEntry::Live(key, _, record) = entry else { continue };
                    match Overflow::decode(key.clone(), record) {
                        Some(found) => page.push(found),
                        None => skipped.add(&registers, &key, "it cannot be decoded").await,
                    }
                }
                done.records += page.len() as u64;
                done.kept_bytes += page.iter().map(|found| found.record.size()).sum::<u64>();
                for ended in Box::pin(self.end_page(&pass, &page)).await {
                    (done.ended, done.bytes) = (done.ended + 1, done.bytes + ended.record.size());
                    done.kept_bytes -= ended.record.size();
                }
                progress(done.clone());
            }
            if done.records + skipped.count() == done.ended {
                self.note_nothing_kept(JOB, set);
            }
            Ok(OverflowProgress {
                records: done.records + skipped.count(),
                obstacle: pass.obstacle(),
                ..done
            })
        })
    }

    /// Whether the set has any overflow record.
    pub(super) async fn has_overflow(&self, set: SetIndex) -> Result<bool> {
        let mut range = Range::all(set, overflow::prefix()).in_pages_of(1);
        Ok(range.next(&self.store.registers()).await?.is_some())
    }

    /// Returns the records that were deleted.
    async fn end_page<'a>(&self, pass: &Pass, page: &'a [Overflow]) -> Vec<&'a Overflow> {
        let close = async |records: &'a [Overflow]| {
            self.or_report(&records[0], self.close_due(pass.source, records).await).await.flatten()
        };
        let objects = page.chunk_by(|one, next| one.object() == next.object());
        let closed: Vec<_> = stream::iter(objects).map(close).buffered(IN_FLIGHT).collect().await;
        let (mut is_fenced, mut fenced) = (BTreeMap::new(), Vec::new());
        for object in closed.into_iter().flatten() {
            let Some((home, _)) = object.home else {
                fenced.push(object);
                continue;
            };
            if let Entry::Vacant(entry) = is_fenced.entry(home) {
                let renewed = self.or_report(object.records[0], self.fence(home).await).await;
                entry.insert(renewed.is_some());
            }
            fenced.extend(is_fenced[&home].then_some(object));
        }
        let end = async |object: Closed<'a>| {
            let ended = Box::pin(self.end_closed(pass, &object)).await;
            self.or_report(object.records[0], ended).await.unwrap_or_default()
        };
        stream::iter(fenced).map(end).buffered(IN_FLIGHT).concat().await
    }

    async fn or_report<T>(&self, record: &Overflow, result: Result<T>) -> Option<T> {
        if let Err(error) = &result {
            self.store.registers().report_skipped_key(JOB, &record.owner, error).await;
        }
        result.ok()
    }

    async fn fence(&self, home: SetIndex) -> Result<()> {
        self.store.sets().require_current(home).await?;
        self.store.membership().renew_map(home).await
    }

    /// Closes those records of one object that can probably be deleted now. `None` if there are none.
    async fn close_due<'a>(
        &self,
        set: SetIndex,
        records: &'a [Overflow],
    ) -> Result<Option<Closed<'a>>> {
        let (registers, now_ms) = (self.store.registers(), self.store.runtime().wall().0);
        let is_old = |one: &&Overflow| now_ms.abs_diff(one.record.modified_ms()) >= AGE_MIN_MS;
        let old: Vec<&Overflow> = records.iter().filter(is_old).collect();
        let Some(first) = old.first() else { return Ok(None) };
        let Some(partition) = registers.partition_of_key(&first.owner).await? else {
            let operations = old.iter().map(|one| (one.payload, one.record.operation())).collect();
            return Ok(Some(Closed { records: old, operations, home: None, returns: false }));
        };
        let assignment = registers.assignment().await?;
        if assignment.move_of(partition).is_some() {
            return Ok(None);
        }
        let (home, is_leaving) = (assignment.set(partition), assignment.is_leaving(set));
        let routed = self.store.with_scope(KeyScope::Request { partition, home }).rebalancer();
        // A copy's internal upload would look the same as those of the conversion.
        let may_return = !self.store.minio().may_have_keys()
            && !assignment.is_paused()
            && !assignment.is_leaving(home)
            && (is_leaving || home == set || self.store.stager().has_room_to_return(home).await);
        let (mut due, mut listed, mut returns) = (Vec::new(), None, false);
        let mut operations = BTreeMap::new();
        for one in old {
            let is_listed = routed.is_listed(home, one, &mut listed).await?;
            // No record of its own keeps a part on the set to which its object has moved. While a key
            // returns, its record also distinguishes an original from a copy.
            let can_return = home != set
                || one.owner.space() == Keyspace::Objects && assignment.decommission().is_none();
            let moves = may_return && can_return && (is_listed || is_leaving);
            returns |= moves;
            if moves || !routed.needs_overflow((set, home), one, &mut listed).await? {
                operations.insert(one.payload, registers.close_overflow(set, one).await?);
                due.push(one);
            }
        }
        Ok((!due.is_empty()).then_some(Closed {
            records: due,
            operations,
            home: Some((home, routed)),
            returns,
        }))
    }

    /// Returns the records that were deleted.
    async fn end_closed<'a>(&self, pass: &Pass, closed: &Closed<'a>) -> Result<Vec<&'a Overflow>> {
        let unneeded = match &closed.home {
            Some((home, routed)) => routed.unneeded(pass, *home, closed).await?,
            None => closed.records.clone(),
        };
        for one in &unneeded {
            self.store
                .registers()
                .delete_overflow(pass.source, (one, closed.operations[&one.payload]))
                .await?;
        }
        Ok(unneeded)
    }

    /// Copies the object's payloads to `home` if that is due, and returns the records that nothing needs.
    async fn unneeded<'a>(
        &self,
        pass: &Pass,
        home: SetIndex,
        Closed { records, returns, .. }: &Closed<'a>,
    ) -> Result<Vec<&'a Overflow>> {
        let (set, object, mut listed) = (pass.source, records[0].object(), None);
        let owners: BTreeMap<Key, _> =
            records.iter().map(|one| (one.owner.clone(), one.record.clone())).collect();
        for owner in owners.keys().chain([&object]).collect::<BTreeSet<_>>() {
            self.store.repair().end_pending(home, owner).await?;
        }
        let mut parts = MovedParts::default();
        if *returns {
            if self.store.registers().assignment().await?.is_leaving(set) {
                parts = Box::pin(self.move_open_parts(pass, home, &Vec::from_iter(owners))).await;
            }
            Box::pin(self.move_payloads(pass, home, &object)).await?;
        }
        // In this order: an upload that begins later may still be needed.
        let (rewritings, mut waiting) =
            (self.rewritings(home, &object, &[]).await?, WaitingVersions::default());
        if *returns || !rewritings.is_empty() {
            let Some(versions) = Box::pin(self.move_payloads(pass, home, &object)).await? else {
                return Ok(Vec::new());
            };
            waiting = versions;
            for names in rewritings.iter().filter(|it| !copies_any(it, &waiting.scattered)) {
                self.end_rewriting(names, &mut listed).await?;
            }
        }
        let mut unneeded = Vec::new();
        for one in records.iter().filter(|one| !waiting.payloads.contains(&one.payload)) {
            let has_own_record = *returns && home == set && one.owner.space() == Keyspace::Objects;
            if has_own_record && !self.listed_once(home, &object, &mut listed).await?.has_lost
                || home != set && parts.released.contains(&one.owner)
                || !self.needs_overflow((set, home), one, &mut listed).await?
            {
                unneeded.push(*one);
            }
        }
        // An earlier pass may have made a copy that not every drive has yet.
        let is_safe = *returns || Box::pin(self.are_versions_safe(pass, home, &object)).await?;
        Ok(if is_safe { unneeded } else { Vec::new() })
    }

    async fn is_listed(
        &self,
        home: SetIndex,
        one: &Overflow,
        listed: &mut Option<ReferencedPayloads>,
    ) -> Result<bool> {
        Ok(self.listed_once(home, &one.object(), listed).await?.payloads.contains(&one.payload))
    }

    /// Whether a version or an upload lists the payload, or may do so.
    async fn needs_overflow(
        &self,
        (set, home): (SetIndex, SetIndex),
        one: &Overflow,
        listed: &mut Option<ReferencedPayloads>,
    ) -> Result<bool> {
        let (object, is_part) = (one.object(), one.owner.space() == Keyspace::Parts);
        let listed = self.listed_once(home, &object, listed).await?;
        if listed.payloads.contains(&one.payload) {
            return Ok(true);
        }
        // Only a version with a payload on `home` is declared lost there.
        let may_be_of_lost = listed.has_lost && (is_part || home == set);
        let may_precede_loss = one.home != (home, first_term(self.store.sets().epoch(home)));
        if may_precede_loss && self.is_absent_after_loss(home, &object).await? {
            self.report_kept(JOB, (set, &object), KEPT_AFTER_LOSS).await;
            return Ok(true);
        }
        if may_be_of_lost {
            self.store.registers().report_skipped_key(JOB, &object, KEPT_FOR_LOST).await;
            return Ok(true);
        }
        let has_moved = one.home.0 != home;
        if has_moved && Box::pin(self.may_be_lost_in_restore((home, home), &object)).await? {
            self.report_kept(JOB, (set, &object), KEPT_AFTER_RESTORE).await;
            return Ok(true);
        }
        let orphan = Orphan {
            payload: one.payload,
            key: one.owner.clone(),
            operation: one.record.operation(),
            predates_restart: true,
            sealed: true,
            idle: Duration::ZERO,
        };
        Ok(is_part && Box::pin(self.store.repair().needs_orphan(home, &orphan)).await?)
    }
}
