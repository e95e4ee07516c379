//! Settles records: makes them decided and certified, with every shard durable on every drive.
//!
//! This is the one mechanism behind certificate spreading, repair and catch-up. Every drive keeps the
//! set of its unsettled keys; the owner core of a set walks the union of them and settles key by key.
//! Each step may be repeated, and stopping anywhere loses nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use basalt_engine::generation::has_expired;
use basalt_engine::record::{Kind, Layout, Record};
use basalt_engine::request::{Certificate, Digest, Orphan, Refusal, Reply, Request, SmallShard};
use basalt_engine::seam::{Clock, Moment};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DriveIndex, Key, Keyspace, SetIndex, Slot};
use basalt_net::proposer::copy_for;
use basalt_net::redundancy::has_spare_shard;
use basalt_sets::error::{Error, Result};
use basalt_sets::format::upload::{State, Upload, object_key, upload_key};
use basalt_sets::payload::heal::IN_FLIGHT;
use basalt_sets::version::{archived_in, may_have_archives};
use futures_util::future::LocalBoxFuture;

use super::Repair;

/// Orphans that one request asks for.
const ORPHANS_PAGE: u32 = 256;
/// Times that a key is looked at again after something pending was ended.
const ATTEMPTS: u32 = 16;

/// The result of settling one key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SettleOutcome {
    /// Every drive of the set has its record and its shards.
    Fully,
    /// Complete on every drive that answers; the others are pending heal.
    OnLiveDrives,
    /// There is nothing there.
    Absent,
}

/// The most small objects that a node heals at the same time in one set.
const HEALING_CONCURRENCY_MAX: usize = 256;
/// Healing an object above this size takes up to a MiB of memory for each shard.
pub const LARGE_BYTES: u64 = 256 << 10;
/// The response time of drives up to which healing works on [`IN_FLIGHT`] keys at a time.
const UNLOADED_RESPONSE: Duration = Duration::from_millis(2);

/// Cores and drives serve requests in order of arrival, so a task's share is its share of the requests in flight.
/// As clients lengthen the queues, healing sends more requests at once, in proportion, and so keeps its rate.
/// Healing a key waits for every drive, so the longest queue counts.
fn concurrency_at(response: Duration) -> usize {
    let scaled = IN_FLIGHT as u128 * response.as_micros() / UNLOADED_RESPONSE.as_micros();
    (scaled as usize).clamp(IN_FLIGHT, HEALING_CONCURRENCY_MAX)
}

/// How many keys of a set a node heals at the same time.
#[derive(Clone, Copy, Debug)]
pub struct HealingLimits {
    pub small: usize,
    /// Objects above [`LARGE_BYTES`]. The drive's budget limits the bytes of their shards as well.
    pub large: usize,
    pub total: usize,
}

impl Repair {
    /// Settles one key as far as the responding drives allow. Works in any key scope.
    pub fn settle_key<'a>(
        &'a self,
        set: SetIndex,
        key: &'a Key,
    ) -> LocalBoxFuture<'a, Result<SettleOutcome>> {
        Box::pin(async move {
            let this = self.for_records();
            let settled = match this.settle_head(set, key).await {
                Err(Error::BucketClosing) => {
                    this.settle_in_closed_bucket(set, key).await?;
                    this.settle_head(set, key).await
                }
                settled => settled,
            };
            if matches!(settled, Ok(SettleOutcome::Fully)) {
                self.note_settled();
            }
            if matches!(settled, Ok(SettleOutcome::Fully | SettleOutcome::Absent)) {
                self.state.loss_candidates.borrow_mut().forget(set, key);
            }
            settled
        })
    }

    pub fn healing_limits(&self, set: SetIndex) -> HealingLimits {
        if let Some(workers) = self.payload_io().chosen_drive_workers() {
            return HealingLimits { small: workers, large: workers, total: workers };
        }
        let small = self.sets().response_time(set).map_or(IN_FLIGHT, concurrency_at);
        // An object spends over half of its time on its record, and the budget must never wait for one.
        let large = 4 * self.payload_io().drive_workers();
        HealingLimits { small, large, total: small + large }
    }

    fn settle_head<'a>(
        &'a self,
        set: SetIndex,
        key: &'a Key,
    ) -> LocalBoxFuture<'a, Result<SettleOutcome>> {
        Box::pin(async move {
            match self.registers().hand_over(set, key).await {
                // An undecided record without its data is in the way of the forwarding record.
                Err(Error::Unreadable { .. }) if self.consider_loss(set, key).await? => {
                    self.registers().hand_over(set, key).await?;
                }
                handed_over => handed_over?,
            }
            if key.space() == Keyspace::Versions {
                self.registers().reconcile_noncurrent(set, key).await?;
            }
            let seen = self.sets().generation(set);
            let head = match self.registers().decide_head(set, key).await {
                Err(Error::Unreadable { .. }) if self.consider_loss(set, key).await? => {
                    self.registers().decide_head(set, key).await?
                }
                head => head?,
            };
            let digests = self.sets().digests(set, key).await;
            self.end_stale_proposals(set, key, head.as_ref(), &digests).await?;
            let Some((slot, record)) = head else { return Ok(SettleOutcome::Absent) };
            if key.space() == Keyspace::Objects {
                self.registers().end_what_is_gone(set, key, slot, &record).await?;
            }
            let drives = self.sets().mailbox().drive_count(set);
            let taught = self.send_record(set, key, slot, &record, &digests, seen).await;
            if self.take_back(set, key, &(slot, record.clone())).await? {
                return self.settle_head(set, key).await;
            }
            let payloads = match self.payload_io().payloads_of(key, &record).await {
                // A manifest that cannot be read may be lost, too.
                Err(Error::Unreadable { .. }) => None,
                payloads => Some(payloads?),
            };
            let (mut is_readable, mut is_full) = (false, false);
            if let Some(payloads) = payloads {
                let completed = self
                    .payload_io()
                    .heal_shards(set, key, &record, &payloads, &taught, DriveSet::EMPTY)
                    .await;
                let certificate = Certificate { slot, operation: record.operation() };
                let needed = self.sets().drives_to_settle(set, &record);
                if needed.is_subset(completed.drives) {
                    let listed = payloads.get(record.payload_count()..).unwrap_or_default();
                    self.sets().certify_settled(set, needed, key, certificate, listed).await?;
                    return Ok(SettleOutcome::Fully);
                }
                if self.is_durable_on(set, completed.drives, &payloads) {
                    self.sets().trim(set, key, certificate).await;
                }
                (is_readable, is_full) = (completed.is_readable, completed.is_full);
            }
            // What could not be read although every drive answers may be lost.
            if !is_readable && taught.len() == drives && self.consider_loss(set, key).await? {
                return self.settle_head(set, key).await;
            }
            if is_full { Err(Error::Full { set }) } else { Ok(SettleOutcome::OnLiveDrives) }
        })
    }

    /// Whether superseded records could be dropped if only `drives` had the record and these payloads.
    fn is_durable_on(&self, set: SetIndex, drives: DriveSet, payloads: &[Layout]) -> bool {
        let mut here = payloads.iter().filter(|layout| layout.set == set.0);
        drives.len() >= self.sets().quorums(set).accept
            && here.all(|layout| has_spare_shard(layout, drives))
    }

    /// Has nothing of a key left that may still be decided. Every voting drive has to say so: one alone may know
    /// of it.
    pub async fn end_pending(&self, set: SetIndex, key: &Key) -> Result<()> {
        for _ in 0..ATTEMPTS {
            let head = self.registers().decide_head(set, key).await?;
            let digests = self.sets().digests(set, key).await;
            let silent =
                self.sets().voting_drives(set).iter().filter(|drive| !digests.contains_key(drive));
            let short_by = silent.count() as u32;
            if short_by > 0 {
                return Err(Error::Unavailable { set, action: "resolve pending writes", short_by });
            }
            if !self.end_stale_proposals(set, key, head.as_ref(), &digests).await? {
                return Ok(());
            }
        }
        Err(Error::Busy)
    }

    /// Decides or abandons what was accepted above the head by too few. Returns whether there was anything.
    async fn end_stale_proposals(
        &self,
        set: SetIndex,
        key: &Key,
        head: Option<&(Slot, Record)>,
        digests: &BTreeMap<DriveIndex, Digest>,
    ) -> Result<bool> {
        let above = digests
            .values()
            .flat_map(|digest| &digest.slots)
            .filter(|state| head.is_none_or(|(slot, _)| state.slot > *slot))
            .filter(|state| state.accepted.is_some())
            .map(|state| state.slot)
            .min();
        let Some(slot) = above else { return Ok(false) };
        let base =
            head.map(|(slot, record)| Certificate { slot: *slot, operation: record.operation() });
        self.registers().decide_slot(set, key, slot, base).await.map(|_| true)
    }

    /// Gives every drive that answers the head's record and certificate, as read under the generation `seen`.
    /// Returns those that have them.
    async fn send_record(
        &self,
        set: SetIndex,
        key: &Key,
        slot: Slot,
        record: &Record,
        digests: &BTreeMap<DriveIndex, Digest>,
        seen: u32,
    ) -> BTreeSet<DriveIndex> {
        let certificate = Certificate { slot, operation: record.operation() };
        let lacking: Vec<DriveIndex> = digests
            .iter()
            .filter(|(_, digest)| !knows(digest, certificate))
            .map(|(&drive, _)| drive)
            .collect();
        let mut knowing: BTreeSet<DriveIndex> = digests.keys().copied().collect();
        if lacking.is_empty() {
            return knowing;
        }
        let copy = self.copy_in_hand(set, record).await;
        let epoch = self.sets().map(set).epoch;
        knowing.retain(|drive| !lacking.contains(drive));
        if has_expired(seen, self.sets().generation(set)) {
            return knowing;
        }
        let requests = lacking
            .into_iter()
            .map(|drive| {
                let copy = copy_for(record, drive, copy.as_ref());
                let (key, record) = (key.clone(), record.clone());
                (drive, Request::Learn { epoch, key, slot, record, copy })
            })
            .collect();
        let mut replies = self.sets().mailbox().send(set, requests);
        let mut behind = false;
        while let Some((drive, reply)) = replies.next().await {
            match reply {
                Reply::Accepted { .. } => drop(knowing.insert(drive)),
                Reply::Refused { refusal: Refusal::NewEpoch(_), .. } => behind = true,
                Reply::Refused { refusal: Refusal::OldEpoch(map), .. } => {
                    self.sets().learn_map(set, *map)
                }
                _ => tracing::debug!(
                    set = set.0,
                    drive = drive.0,
                    ?reply,
                    "drive did not store the decided record"
                ),
            }
        }
        // The node of a drive that missed a map may not know of it either. It learns the next time.
        if behind && let Err(error) = self.sets().install(set, &self.sets().map(set)).await {
            tracing::debug!(set = set.0, %error, "map not installed yet");
        }
        knowing
    }

    /// The whole payload of a co-staged record, from any drive that has it.
    pub(crate) async fn copy_in_hand(&self, set: SetIndex, record: &Record) -> Option<SmallShard> {
        let layout = record.payloads().next().filter(Layout::is_co_staged)?;
        if layout.set != set.0 {
            return None;
        }
        let payload = layout.payload;
        let requests = layout.order[..layout.shards()]
            .iter()
            .map(|&drive| (DriveIndex(drive), Request::ReadSmall { payload }))
            .collect();
        let mut replies = self.sets().mailbox().send(set, requests);
        while let Some((_, reply)) = replies.next().await {
            if let Reply::Small(shard) = reply
                && shard.is_copy_of(&layout)
            {
                return Some(shard);
            }
        }
        None
    }

    /// The payloads staged on `drive` that none of its records references.
    pub fn orphans(
        &self,
        set: SetIndex,
        drive: DriveIndex,
    ) -> LocalBoxFuture<'_, Result<Vec<Orphan>>> {
        Box::pin(async move {
            let mut orphans: Vec<Orphan> = Vec::new();
            loop {
                let after = orphans.last().map(|orphan| orphan.payload);
                let request = Request::Orphans { after, limit: ORPHANS_PAGE };
                let mut replies = self.sets().mailbox().send(set, vec![(drive, request)]);
                let Some((_, Reply::Orphans { entries, more })) = replies.next().await else {
                    return Err(Error::Unavailable {
                        set,
                        action: "list orphaned shards",
                        short_by: 1,
                    });
                };
                orphans.extend(entries);
                if !more {
                    return Ok(orphans);
                }
            }
        })
    }

    /// Whether the payload of an apparently abandoned operation is still needed once its key is
    /// settled.
    pub fn is_needed<'a>(
        &'a self,
        set: SetIndex,
        orphan: &'a Orphan,
    ) -> LocalBoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            match self.settle_key(set, &orphan.key).await {
                // It may be orphans that take the room.
                Err(Error::Full { .. }) => self.end_pending(set, &orphan.key).await?,
                settled => settled.map(drop)?,
            }
            if self.needs_orphan(set, orphan).await? {
                return Ok(true);
            }
            // If the key has moved, its new set knows its state.
            match self.registers().moved_to(set, &orphan.key).await? {
                Some(home) => self.needs_orphan(home, orphan).await,
                None => Ok(false),
            }
        })
    }

    /// Whether a version of the orphan's object is lost, in which case it may have referenced the
    /// orphan.
    pub async fn may_belong_to_lost(&self, set: SetIndex, orphan: &Orphan) -> Result<bool> {
        let key = &orphan.key;
        let object = match key.space() {
            Keyspace::Versions => archived_in(key).map(|(object, _)| object),
            Keyspace::Uploads | Keyspace::Parts => object_key(key),
            Keyspace::Objects | Keyspace::System => Some(key.clone()),
        };
        let Some(object) = object else { return Ok(false) };
        let home = self.registers().moved_to(set, key).await?.unwrap_or(set);
        let read = self.registers().read_key(home, &object).await?;
        if read.head().is_some_and(|(_, record)| record.kind() == Kind::Lost) {
            return Ok(true);
        }
        Ok(may_have_archives(read.head())
            && !self
                .registers()
                .noncurrent_payloads_among(home, &object, &BTreeSet::new())
                .await?
                .1)
    }

    /// Frees a payload that an abandoned operation staged on `drives`, unless its record turns out
    /// to be decided or the fence's `deadline` passes. Returns the number of drives that no longer
    /// hold it. If the writer is still active, its PUT fails, because it checks the shards again.
    pub async fn free_orphan(
        &self,
        set: SetIndex,
        drives: &[DriveIndex],
        orphan: &Orphan,
        deadline: Moment,
    ) -> Result<usize> {
        if self.is_needed(set, orphan).await? || self.runtime().now() >= deadline {
            return Ok(0);
        }
        let discard = |&drive| (drive, Request::Discard { payload: orphan.payload });
        let mut replies = self.sets().mailbox().send(set, drives.iter().map(discard).collect());
        let mut freed = 0;
        while let Some((_, reply)) = replies.next().await {
            freed += usize::from(matches!(reply, Reply::Done));
        }
        Ok(freed)
    }

    /// Whether anything decided needs the payload: the head of the key under which it was staged, with
    /// what its manifest lists; for what was staged in an upload also the upload itself, while it is
    /// there, and the object that it made. Heads come before archives: versions go that way.
    pub async fn needs_orphan(&self, set: SetIndex, orphan: &Orphan) -> Result<bool> {
        let head = self.registers().decide_head(set, &orphan.key).await?;
        if let Some((_, record)) = &head
            && (record.operation() == orphan.operation || self.lists(record, orphan).await?)
        {
            return Ok(true);
        }
        let space = orphan.key.space();
        if space == Keyspace::Objects {
            return self.archives_need(set, &orphan.key, head.as_ref(), orphan).await;
        }
        if let Some((object, _)) = archived_in(&orphan.key) {
            return self.object_needs(set, &object, orphan).await;
        }
        if !matches!(space, Keyspace::Uploads | Keyspace::Parts) {
            return Ok(false);
        }
        let Some(upload) = upload_key(&orphan.key) else { return Ok(false) };
        if let Some((_, record)) = self.registers().decide_head(set, &upload).await?
            && let Some(upload) = Upload::of(&record)
        {
            match upload.state {
                // A completion under way may have chosen a part that was overwritten since.
                State::Open if space == Keyspace::Parts => return Ok(true),
                State::Completing(record, _) if self.lists(&record, orphan).await? => {
                    return Ok(true);
                }
                State::Open | State::Completing(..) | State::Completed(..) => {}
            }
        }
        let Some(object) = object_key(&orphan.key) else { return Ok(false) };
        self.object_needs(set, &object, orphan).await
    }

    /// Whether a version of the object needs the payload.
    async fn object_needs(&self, set: SetIndex, object: &Key, orphan: &Orphan) -> Result<bool> {
        let head = self.registers().decide_head(set, object).await?;
        if let Some((_, record)) = &head
            && self.lists(record, orphan).await?
        {
            return Ok(true);
        }
        self.archives_need(set, object, head.as_ref(), orphan).await
    }

    /// Whether a version of the object needs the payload that is not the `head` of its key.
    async fn archives_need(
        &self,
        set: SetIndex,
        object: &Key,
        head: Option<&(Slot, Record)>,
        orphan: &Orphan,
    ) -> Result<bool> {
        if !may_have_archives(head) {
            return Ok(false);
        }
        // A version that is lost needs nothing any more, whether as head or in its archive.
        let (listed, _) = self
            .registers()
            .noncurrent_payloads_among(set, object, &[orphan.payload].into())
            .await?;
        Ok(listed.contains(&orphan.payload))
    }

    async fn lists(&self, record: &Record, orphan: &Orphan) -> Result<bool> {
        let listed = self.payload_io().payloads_of(&orphan.key, record).await?;
        Ok(listed.iter().any(|layout| layout.payload == orphan.payload))
    }
}

/// Whether the drive holds the certified record, or one that came after it.
fn knows(digest: &Digest, certificate: Certificate) -> bool {
    digest.slots.iter().any(|slot| {
        slot.certified
            && (slot.slot > certificate.slot
                || (slot.slot == certificate.slot
                    && slot
                        .accepted
                        .as_ref()
                        .is_some_and(|(_, held)| held.operation() == certificate.operation)))
    })
}
