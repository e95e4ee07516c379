//! Decides what a source may release of one object's forwarding records (`docs/internals/rebalancing.md`).
//!
//! A forwarding record retains the payloads of the record that it replaced. On the new set they may
//! be needed by the key's head, a noncurrent version, a part or a multipart object. Needed payloads
//! are rewritten on the sets that hold those records, and the records are updated. A tombstone
//! follows the forwarding record once its payloads are no longer needed.
//!
//! The source keeps a payload until every drive of the new set has confirmed the record and shards
//! that replace it, so a later read there cannot need the source.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use basalt_engine::record::{Kind, Layout, PayloadForm, Record};
use basalt_engine::request::{Orphan, SlotDigest};
use basalt_engine::seam::{Clock, Moment};
use basalt_engine::units::{Key, Keyspace, OperationId, PayloadId, SetIndex};
use basalt_sets::error::{Error, Result};
use basalt_sets::format::epoch;
use basalt_sets::format::forwarding::{is_narrowed, sealed};
use basalt_sets::handle::KeyScope;
use basalt_sets::register::head::KeyRead;
use basalt_sets::register::write::Write;
use basalt_sets::version::may_have_archives;
use basalt_store::repair::settle::{LARGE_BYTES, SettleOutcome};

use super::Rebalancer;
use super::arrivals::KEPT_AFTER_RESTORE;
use super::open_uploads::MovedParts;
use super::pass::Pass;
use super::payloads::{ForwardedKey, JOB, bytes_of, object_of};
use super::rewrite::{STEP_BYTES_MAX, copies_any};
use super::versions::WaitingVersions;
use crate::Jobs;

pub(super) const KEPT_AFTER_LOSS: &str = "it moved to an erasure set that was given up and has no record of \
    it, so its previous set keeps the data. Delete the object or write it again to free that data; \
    see docs/operating/lost-set.md";

/// A tombstone is written after a read of its key that is at most this old.
const READ_LASTS: Duration = Duration::from_secs(1);

/// The reads that have found the forwarding records of an object, and when each began.
pub(super) type SourceReads = BTreeMap<Key, (Moment, KeyRead)>;

/// What a pass did with one forwarding record.
#[derive(Clone)]
pub(super) enum SealOutcome {
    Kept,
    /// This record follows it, and retains fewer payloads.
    Narrowed(Record),
    /// Overflow records retain its payloads instead.
    Replaced,
    Ended,
    Failed,
}

/// The payloads that the versions of an object list.
pub(super) struct ReferencedPayloads {
    pub payloads: BTreeSet<PayloadId>,
    /// A version is lost, and may have listed others.
    pub has_lost: bool,
}

fn operation_of(read: &KeyRead) -> Option<OperationId> {
    read.head().map(|(_, record)| record.operation())
}

/// Whether the object of a forwarding record may have other versions, or a copy in an internal upload.
fn has_parts((key, seal): &ForwardedKey) -> bool {
    key.space() != Keyspace::Objects
        || seal.lineage().is_some()
        || seal.etag().parts > 0
        || seal.payload_count() > 1
        || seal.form() == PayloadForm::Manifest
        || sealed(seal).is_some_and(|it| is_narrowed(&it.head.1))
}

fn is_of_version(key: &Key) -> bool {
    matches!(key.space(), Keyspace::Objects | Keyspace::Versions)
}

impl Rebalancer {
    /// Deletes those forwarding records of one object whose payloads are no longer needed.
    pub(super) async fn delete_forwarding_records(
        &self,
        pass: &Pass,
        seals: &[ForwardedKey],
        at_source: &SourceReads,
    ) -> Result<Vec<SealOutcome>> {
        let (set, all_kept) = (pass.source, || Ok(vec![SealOutcome::Kept; seals.len()]));
        let (mut at_home, mut listed, mut parts) =
            (vec![None; seals.len()], None, MovedParts::default());
        let (mut home, mut doubt, mut waiting) = (None, None, WaitingVersions::default());
        let mut stays_here = false;
        if let Some(partition) = self.store.registers().partition_of_key(&seals[0].0).await? {
            let assignment = self.store.registers().assignment().await?;
            let moving = assignment.move_of(partition);
            if moving.is_some_and(|one| one.from != set || !one.is_open) {
                return all_kept();
            }
            let (from, set) = (set, assignment.set(partition));
            // Every step on the new set fails if the partition moves on.
            let routed =
                self.store.with_scope(KeyScope::Request { partition, home: set }).rebalancer();
            Box::pin(routed.delegate(pass, set, seals)).await?;
            if self.store.registers().assignment_cache().known().is_paused() {
                return all_kept();
            }
            if moving.is_some() {
                // Listings need the forwarding records until the move ends, but the data can be copied now.
                if seals[0].0.space() == Keyspace::Objects {
                    Box::pin(routed.move_payloads(pass, set, &seals[0].0)).await?;
                }
                return all_kept();
            }
            let reads = routed.read_all(set, seals).await?;
            at_home = reads.iter().map(operation_of).collect();
            let absent = seals.iter().zip(&at_home).filter(|(_, at_home)| at_home.is_none());
            let absent = absent.map(|(seal, _)| seal).find(|(_, seal)| seal.payload_count() > 0);
            if Box::pin(routed.is_absent_after_loss(set, &seals[0].0)).await? {
                doubt = Some(KEPT_AFTER_LOSS);
            } else if let Some((key, seal)) = absent {
                let via = sealed(seal).map_or(set, |sealed| sealed.to);
                let may_be_lost = Box::pin(routed.may_be_lost_in_restore((via, set), key)).await?;
                doubt = may_be_lost.then_some(KEPT_AFTER_RESTORE);
            }
            if seals[0].0.space() == Keyspace::Parts {
                parts = Box::pin(routed.move_open_parts(pass, set, seals)).await;
            }
            if let Some(object) = &object_of(&seals[0].0) {
                let (rewritings, moved) = if seals.iter().any(has_parts) {
                    // In this order: an upload that begins later may still be needed.
                    let rewritings = routed.rewritings(set, object, seals).await?;
                    (rewritings, Box::pin(routed.move_payloads(pass, set, object)).await?)
                } else {
                    assert_eq!(seals[0].0, *object, "the read is of the object's own key");
                    (Vec::new(), routed.move_payloads_after(pass, set, object, &reads[0]).await?)
                };
                let Some(versions) = moved else { return all_kept() };
                waiting = versions;
                // Otherwise a rebalance would not end, and the key could not return after a cancellation.
                stays_here = self.may_keep(from)
                    && !waiting.has_failed_otherwise
                    && (waiting.lacks_room || waiting.is_unreadable && assignment.is_leaving(set));
                for names in rewritings.iter().filter(|it| !copies_any(it, &waiting.scattered)) {
                    routed.end_rewriting(names, &mut listed).await?;
                }
                if let Some(record) =
                    waiting.only_record.as_ref().filter(|_| !seals.iter().any(has_parts))
                {
                    let payloads = record.payloads().map(|layout| layout.payload).collect();
                    listed = Some(ReferencedPayloads { payloads, has_lost: false });
                    at_home[0] = Some(record.operation());
                } else if waiting.has_changed {
                    let now = routed.read_all(set, seals).await?;
                    // Whether a key is absent was decided above.
                    for (operation, now) in at_home.iter_mut().zip(&now) {
                        *operation = operation.and(operation_of(now).or(*operation));
                    }
                }
            }
            home = Some((routed, set));
        }
        let mut outcomes = Vec::new();
        for (seal, at_home) in seals.iter().zip(at_home) {
            if let Some(doubt) = doubt.filter(|_| at_home.is_none() && seal.1.payload_count() > 0) {
                self.report_kept(JOB, (set, &seal.0), doubt).await;
                pass.note(self.object_obstacle(&seal.0, doubt).await);
                outcomes.push(SealOutcome::Failed);
                continue;
            }
            let ending = async {
                match &home {
                    Some((routed, home)) if waiting.need(&seal.1) => {
                        let Some(object) = object_of(&seal.0) else {
                            return Ok(SealOutcome::Kept);
                        };
                        let listed = routed.listed_once(*home, &object, &mut listed).await?;
                        Box::pin(self.release_some(
                            (set, *home),
                            seal,
                            (listed, &waiting),
                            stays_here,
                        ))
                        .await
                    }
                    Some((routed, home))
                        if !parts.released.contains(&seal.0)
                            && routed
                                .needs_forwarding_record((set, *home), seal, at_home, &mut listed)
                                .await? =>
                    {
                        Ok(SealOutcome::Kept)
                    }
                    _ => {
                        let read = at_source.get(&seal.0);
                        self.delete_forwarding_record(set, seal, read, SealOutcome::Ended).await
                    }
                }
            };
            outcomes.push(match ending.await {
                Ok(SealOutcome::Kept)
                    if waiting.has_failed_otherwise
                        || waiting.is_unreadable
                        || parts.failed.contains(&seal.0) =>
                {
                    SealOutcome::Failed
                }
                Ok(outcome) => outcome,
                Err(error) => {
                    self.note_failure(pass, &seal.0, &error).await;
                    SealOutcome::Failed
                }
            });
        }
        Ok(outcomes)
    }

    /// Whether `source` may keep payloads as overflow. Not during a conversion from MinIO, whose internal
    /// uploads look the same as theirs.
    fn may_keep(&self, source: SetIndex) -> bool {
        !self.store.registers().assignment_cache().known().is_leaving(source)
            && !self.store.minio().may_have_keys()
    }

    /// Whether the keys on `home` have to move again, while `source` stays.
    pub(super) fn returns_to(&self, source: SetIndex, home: SetIndex) -> bool {
        self.may_keep(source) && self.store.registers().assignment_cache().known().is_leaving(home)
    }

    /// Has another core copy a large object, if all of it has room.
    async fn delegate(&self, pass: &Pass, home: SetIndex, seals: &[ForwardedKey]) -> Result<()> {
        let Some(object) = object_of(&seals[0].0).filter(|_| bytes_of(seals) > LARGE_BYTES) else {
            return Ok(());
        };
        if let bytes @ 1..=STEP_BYTES_MAX = self.bytes_to_move(home, &object).await?
            && !self.returns_to(pass.source, home)
            && pass.room.is_ample(self, home, bytes).await
            && let Some(_grant) = pass.room.take(self, home, (bytes, bytes)).await
        {
            self.store.payload_io().delegate_move([pass.source, home], &object, bytes).await;
        }
        Ok(())
    }

    /// Reads each key on `home`.
    async fn read_all(&self, home: SetIndex, seals: &[ForwardedKey]) -> Result<Vec<KeyRead>> {
        let (registers, mut reads) = (self.store.registers(), Vec::new());
        for (key, _) in seals {
            let read = registers.read_here_to_write(home, key).await?;
            reads.push(match read.head() {
                Some(_) => read,
                None => Box::pin(registers.read_key(home, key)).await?,
            });
        }
        Ok(reads)
    }

    /// Releases the payloads of the `waiting` versions that are on `home` by now. If the rest
    /// `stays_here`, the forwarding record is deleted.
    async fn release_some(
        &self,
        (set, home): (SetIndex, SetIndex),
        seal: &ForwardedKey,
        (listed, waiting): (&ReferencedPayloads, &WaitingVersions),
        stays_here: bool,
    ) -> Result<SealOutcome> {
        // Only the records that the walk has seen are known to be safe.
        let needed = &listed.payloads | &waiting.payloads;
        if stays_here && self.leave_to_overflow((set, home), seal, &needed).await? {
            return self.delete_forwarding_record(set, seal, None, SealOutcome::Replaced).await;
        }
        if !is_of_version(&seal.0) {
            return Ok(SealOutcome::Kept);
        }
        let narrowed = self.narrow(set, seal, &|payload| needed.contains(payload)).await?;
        Ok(narrowed.map_or(SealOutcome::Kept, SealOutcome::Narrowed))
    }

    /// Whether `home` replaced a lost set and has no record of the object that `key` belongs to.
    /// That does not prove that the object was deleted.
    pub(super) async fn is_absent_after_loss(&self, home: SetIndex, key: &Key) -> Result<bool> {
        if epoch::first_term(self.store.sets().epoch(home)) == 0 {
            return Ok(false);
        }
        let Some(object) = object_of(key) else { return Ok(true) };
        Ok(self.store.registers().read_key(home, &object).await?.head().is_none())
    }

    /// Whether a forwarding record has to stay, although the copied versions of its object are
    /// complete on `home`. `at_home` is the operation of its key's head there.
    async fn needs_forwarding_record(
        &self,
        (set, home): (SetIndex, SetIndex),
        (key, seal): &ForwardedKey,
        at_home: Option<OperationId>,
        listed: &mut Option<ReferencedPayloads>,
    ) -> Result<bool> {
        let (object, head) = (object_of(key), sealed(seal).map(|sealed| sealed.head.1));
        let operation = head.map_or(seal.operation(), |record| record.operation());
        let is_current = at_home == Some(operation);
        let Some(Layout { payload, .. }) = seal.payloads().find(|layout| layout.set == set.0)
        else {
            // Markers, uploads and overflowed objects have no payload here, and must not end up on fewer drives.
            return Ok(is_current
                && !self.is_safe_on(home, key).await?
                && !self.is_recorded_everywhere(home, key).await?);
        };
        if let (Some(object), Keyspace::Objects | Keyspace::Versions) = (&object, key.space()) {
            // A payload that no version lists is never listed again, so an earlier scan of the versions suffices.
            let listed = self.listed_once(home, object, listed).await?;
            return Ok(is_current || listed.payloads.contains(&payload));
        }
        let (key, idle) = (key.clone(), Duration::ZERO);
        let orphan = Orphan { payload, key, operation, predates_restart: true, sealed: true, idle };
        self.store.repair().needs_orphan(home, &orphan).await
    }

    /// Whether every drive of `home` has the key. On a set that is being decommissioned, what a write
    /// needs is enough: the key can return only after its first set has released it.
    pub(super) async fn is_safe_on(&self, home: SetIndex, key: &Key) -> Result<bool> {
        let outcome = self.store.repair().settle_key(home, key).await?;
        if outcome != SettleOutcome::OnLiveDrives
            || !self.store.registers().assignment_cache().known().is_leaving(home)
        {
            return Ok(outcome == SettleOutcome::Fully);
        }
        let Some((_, record)) = self.store.registers().decide_head(home, key).await? else {
            return Ok(false);
        };
        let payloads = self.store.payload_io().payloads_of(key, &record).await?;
        Ok(self.store.sets().keep_protected(payloads.into_iter()).await)
    }

    /// Whether every drive of `set` has the head of `key`, whatever the state of its shards.
    pub(super) async fn is_recorded_everywhere(&self, set: SetIndex, key: &Key) -> Result<bool> {
        if self.store.repair().settle_key(set, key).await? == SettleOutcome::Fully {
            return Ok(true);
        }
        let Some((slot, record)) =
            self.store.for_records().registers().decide_head(set, key).await?
        else {
            return Ok(false);
        };
        let is_head = |state: &SlotDigest| {
            let held = state.accepted.as_ref().map(|(_, held)| held.operation());
            state.slot == slot && state.certified && held == Some(record.operation())
        };
        let digests = self.store.sets().digests(set, key).await;
        let holders = digests.values().filter(|digest| digest.slots.iter().any(is_head));
        Ok(holders.count() == self.store.sets().drive_count(set))
    }

    /// The payloads that the versions of `object` list. The result is cached in `known`.
    pub(super) async fn listed_once<'a>(
        &self,
        home: SetIndex,
        object: &Key,
        known: &'a mut Option<ReferencedPayloads>,
    ) -> Result<&'a ReferencedPayloads> {
        if let Some(listed) = known.take() {
            return Ok(known.insert(listed));
        }
        let head = self.store.registers().decide_head(home, object).await?;
        let (mut payloads, is_all) = match may_have_archives(head.as_ref()) {
            true => self.store.registers().noncurrent_payloads(home, object, &|_| true).await?,
            false => (BTreeSet::new(), true),
        };
        let mut has_lost = false;
        if let Some((_, record)) = &head {
            payloads.extend(
                self.store
                    .payload_io()
                    .payloads_of(object, record)
                    .await?
                    .iter()
                    .map(|one| one.payload),
            );
            has_lost = record.may_be_found_again() || !is_all;
        }
        Ok(known.insert(ReferencedPayloads { payloads, has_lost }))
    }

    /// Returns `outcome` if the key has no forwarding record afterwards. An `earlier` read of the key saves one.
    async fn delete_forwarding_record(
        &self,
        set: SetIndex,
        forwarded @ (key, seal): &ForwardedKey,
        earlier: Option<&(Moment, KeyRead)>,
        outcome: SealOutcome,
    ) -> Result<SealOutcome> {
        let has_seal = |read: &KeyRead| operation_of(read) == Some(seal.operation());
        if let Some((began, read)) = earlier
            && self.store.runtime().now().since(*began) < READ_LASTS
            && has_seal(read)
            && !has_parts(forwarded)
        {
            match self.write_tombstone(set, forwarded, read).await {
                // Another node has written the key since.
                Err(Error::Busy) => {}
                written => return written.map(|()| outcome),
            }
        }
        let read = Box::pin(self.store.registers().read_here_to_write(set, key)).await?;
        if !has_seal(&read) {
            // Another node may have narrowed it.
            let remains = read.head().is_some_and(|(_, record)| record.kind() == Kind::Moved);
            return Ok(if remains { SealOutcome::Kept } else { outcome });
        }
        Box::pin(self.write_tombstone(set, forwarded, &read)).await.map(|()| outcome)
    }

    /// Ends the forwarding record that `read` has found, and frees its payloads.
    async fn write_tombstone(
        &self,
        set: SetIndex,
        (key, seal): &ForwardedKey,
        read: &KeyRead,
    ) -> Result<()> {
        let registers = self.store.registers();
        let parts = match seal.form() == PayloadForm::Manifest && is_of_version(key) {
            // The scan finds the parts of a manifest that cannot be read.
            true => self.store.payload_io().parts_payloads(key, seal).await.unwrap_or_default(),
            false => Vec::new(),
        };
        // The tombstone keeps the lineage, because version keys may have forwarding records of their own.
        let tombstone = registers.tombstone().with_lineage(seal.lineage());
        registers.write_key(set, Write::end_forwarding(key.clone(), tombstone, read)).await?;
        if let Some(object) = object_of(key) {
            Box::pin(registers.release_former_parts(set, &object, &parts)).await;
        }
        Ok(())
    }
}
