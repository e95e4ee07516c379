//! Handles lost payloads: their drives were replaced, and fewer than k shards remain.
//!
//! An unreadable payload is not necessarily lost. A shard that fails verification may read
//! correctly again after a transient controller, cable or memory fault. A version therefore counts
//! as lost only if too few drives hold any shard of it, and this has lasted for hours
//! ([`Deployment::lost_after`](crate::Deployment)). Until then its key returns 503
//! and accepts writes.
//!
//! An unreadable record that may have been chosen blocks every write. No other record can take its
//! slot, so it is decided unchanged as soon as its shards are known to be gone.
//!
//! A lost version is followed by a record that marks it as lost and references the same payloads.
//! The key stays listed and keeps the data that the version superseded. If an old drive returns
//! with enough shards, the version is readable again and a further record clears the mark
//! ([`Repair::take_back`]).
//!
//! No writer may still be about to acknowledge the version, so both conditions must hold
//! (`docs/internals/protocol.md`, "Lost"):
//! - Every drive of the current map replies as a member with that map. The missing shards were thus
//!   on drives that may never return, or were discarded.
//! - The same record already lacked shards under an older map, and a newer map has since been
//!   installed ([`Repair::fence_lost_writers`]). A writer proposes in one epoch and drives
//!   reject steps of older epochs, so no copy is in flight and the writer cannot succeed.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_engine::Error as DriveError;
use basalt_engine::record::{Fields, Kind, Layout, PayloadForm, Record};
use basalt_engine::request::{Reply, Request};
use basalt_engine::seam::{Clock, Moment, Random, Spawn};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DriveIndex, Epoch, Key, OperationId, SetIndex, Slot};
use basalt_net::loss::{
    self, LossVerdict, NewestRecord, ShardCensus, SuspectedLoss, found_record, lost_record,
};
use basalt_net::reader::{Head, QuorumRead};
use basalt_sets::api::StorageClass;
use basalt_sets::error::{Error, Result};
use basalt_sets::format::tier_stub::{restore_of, set_restore};
use basalt_sets::sets::query::STEP_DEADLINE;
use basalt_sets::shared_memory::{Charge, SharedMemory};
use basalt_sets::version::{VersionSelector, archived_in};
use futures_util::future::LocalBoxFuture;

use super::Repair;

/// How long a version must be unreachable, with all drives responding, before it counts as lost.
pub const LOST_AFTER: Duration = Duration::from_secs(6 * 3600);
/// How many decided records are tracked. The others return 503 too, and are marked as lost later.
const DECIDED_MAX: usize = 65_536;
/// Further room for undecided records, which block their keys and the healing of a drive.
const UNDECIDED_MAX: usize = 4_096;

/// The records that were found without enough shards.
#[derive(Default)]
pub(crate) struct LossCandidates {
    records: BTreeMap<(SetIndex, Key), LossCandidate>,
    memory: Option<Charge>,
}

fn entry_bytes(key: &Key) -> u64 {
    (2 * size_of::<((SetIndex, Key), LossCandidate)>() + key.name().len()) as u64
}

#[derive(Clone, Copy)]
struct LossCandidate {
    /// The record, and the map under which it was first found without enough shards.
    what: SuspectedLoss,
    since: Moment,
}

/// Whether enough shards of a payload remain on all drives together.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum RemainingShards {
    Enough,
    /// Enough only if shards that failed verification are counted.
    InDoubt,
    TooFew,
}

impl LossCandidates {
    /// Tracks the record if there is room, and returns its first observation.
    fn note(
        &mut self,
        place: (SetIndex, Key),
        now: LossCandidate,
        is_decided: bool,
        pool: &SharedMemory,
    ) -> LossCandidate {
        let known = self.remove(&place).filter(|known| known.what.is_same(&now.what));
        let first = known.unwrap_or(now);
        let room = if is_decided { DECIDED_MAX } else { DECIDED_MAX + UNDECIDED_MAX };
        if known.is_some() || self.records.len() < room {
            self.memory.get_or_insert_with(|| pool.charge(0)).grow(entry_bytes(&place.1));
            self.records.insert(place, first);
        }
        first
    }

    pub(super) fn forget(&mut self, set: SetIndex, key: &Key) {
        self.remove(&(set, key.clone()));
    }

    fn remove(&mut self, place: &(SetIndex, Key)) -> Option<LossCandidate> {
        let (removed, memory) = (self.records.remove(place)?, self.memory.as_mut()?);
        memory.resize(memory.bytes() - entry_bytes(&place.1));
        Some(removed)
    }

    fn any_since(&self, set: SetIndex, epoch: Epoch) -> bool {
        self.records.iter().any(|((of, _), known)| (*of, known.what.since) == (set, epoch))
    }
}

impl Repair {
    /// Checks whether the newest record of the key is lost, and acts on that. Returns whether
    /// another record is the newest now, or this one is decided.
    pub(crate) fn consider_loss<'a>(
        &'a self,
        set: SetIndex,
        key: &'a Key,
    ) -> LocalBoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            let epoch = self.sets().map(set).epoch;
            let Some(newest) = self.newest(set, key).await else {
                return Ok(false);
            };
            let (slot, record) = &newest.head;
            let left = self.left_of(set, key, record).await.unwrap_or(RemainingShards::Enough);
            if left == RemainingShards::Enough {
                self.state.loss_candidates.borrow_mut().forget(set, key);
                return Ok(false);
            }
            let now = self.runtime().now();
            let what = SuspectedLoss::of(&newest.head, epoch);
            let miss = LossCandidate { what, since: now };
            let candidates = &self.state.loss_candidates;
            let pool = self.state.payload_io.shared_memory.borrow().clone();
            let first =
                candidates.borrow_mut().note((set, key.clone()), miss, newest.decided, &pool);
            let is_fenced = self.sets().epoch(set) == epoch && first.what.is_certain(&what);
            // A new drive cannot vote and a move cannot end until the slot is decided, and no other
            // record can take it.
            let has_learner = self.sets().voting_drives(set) != self.sets().occupied(set);
            let is_moving = self.registers().assignment_cache().known().is_moving(set);
            let blocks_others = !newest.decided && (has_learner || is_moving);
            let is_due = blocks_others || now.since(first.since) >= self.state.lost_after;
            match loss::judge(newest.decided, left == RemainingShards::TooFew, is_fenced, is_due) {
                LossVerdict::Wait => return Ok(false),
                LossVerdict::Decide => {
                    let operation = record.operation();
                    self.registers()
                        .decide_without_payload(set, key, *slot, newest.base, operation)
                        .await?;
                }
                LossVerdict::Lost => self.decide_lost(set, key, newest).await?,
            }
            candidates.borrow_mut().forget(set, key);
            Ok(true)
        })
    }

    /// Whether a payload of the record has too few intact shards on the drives of `set` that reply.
    /// If more drives are missing than the payload's parity, that proves nothing, so the others are
    /// assumed to have their shards. The learner then waits, which keeps a drive that is only
    /// unmounted from being replaced automatically.
    pub(super) async fn is_unrecoverable(&self, set: SetIndex, key: &Key, record: &Record) -> bool {
        let listed = self.payload_io().payloads_of(key, record).await;
        let mut layouts = listed.unwrap_or_else(|_| record.payloads().collect());
        layouts.retain(|layout| layout.set == set.0);
        let drives = DriveSet::all(self.sets().drive_count(set));
        let holds = || Request::Holds { payloads: layouts.iter().map(|one| one.payload).collect() };
        let replies = self.sets().poll(set, drives, STEP_DEADLINE, holds).await;
        let replied = replies.iter().filter(|(_, reply)| matches!(reply, Reply::Holds(_)));
        let online: DriveSet = replied.map(|(drive, _)| *drive).collect();
        let missing = (drives - online) | (drives - self.sets().voting_drives(set));
        let parity = self.sets().parity(set, StorageClass::Standard);
        let is_beyond = |it: &Layout| missing.len() > usize::from(parity.min(it.parity_shards));
        let assumed = Vec::from_iter(layouts.iter().map(is_beyond));
        let mut census = ShardCensus::of(layouts);
        for drive in drives.iter() {
            match replies.iter().find(|(from, _)| *from == drive) {
                Some((_, Reply::Holds(holds))) => census.take(drive, holds),
                _ => census.take(drive, &assumed),
            }
        }
        census.too_few(drives) == Some(true)
    }

    /// Renews the map if records were found without enough shards under the current one.
    pub async fn fence_lost_writers(&self, set: SetIndex) -> Result<()> {
        let epoch = self.sets().map(set).epoch;
        let needed = self.state.loss_candidates.borrow().any_since(set, epoch);
        if needed { self.membership().renew_map(set).await } else { Ok(()) }
    }

    /// The newest record of the key that is decided, or else may be, and whether it is decided.
    /// Every member must reply under the current map; otherwise `None`.
    async fn newest(&self, set: SetIndex, key: &Key) -> Option<NewestRecord> {
        let map = self.sets().map(set);
        let mut reading = QuorumRead::new(self.sets().quorums(set), self.sets().voting_drives(set));
        for (drive, digest) in self.sets().digests(set, key).await {
            reading.add(drive, digest);
        }
        NewestRecord::of(&reading, DriveSet::all(map.drive_count()), map.epoch)
    }

    /// Whether all drives together have enough shards of the record's payloads; `None` if a drive does not answer.
    async fn left_of(&self, set: SetIndex, key: &Key, record: &Record) -> Option<RemainingShards> {
        if record.kind() != Kind::Data {
            return Some(RemainingShards::Enough);
        }
        let own: Vec<Layout> = record.payloads().collect();
        match self.left_of_payloads(set, &own).await? {
            RemainingShards::Enough if record.form() == PayloadForm::Manifest => {
                let all = self.payload_io().payloads_of(key, record).await.ok()?;
                self.left_of_payloads(set, &all).await
            }
            left => Some(left),
        }
    }

    async fn left_of_payloads(&self, set: SetIndex, layouts: &[Layout]) -> Option<RemainingShards> {
        // A payload on another set is checked by that set.
        let here = layouts.iter().filter(|layout| layout.set == set.0).cloned().collect::<Vec<_>>();
        let short = self.short_of(set, here, |layouts| {
            let payloads = layouts.iter().map(|layout| layout.payload).collect();
            Request::Holds { payloads }
        });
        let mut left = RemainingShards::Enough;
        for layout in short.await? {
            left = RemainingShards::InDoubt;
            let look = |layouts: &[Layout]| first_of(&layouts[0]);
            if !self.short_of(set, vec![layout], look).await?.is_empty() {
                return Some(RemainingShards::TooFew);
            }
        }
        Some(left)
    }

    /// The `layouts` for which fewer than k drives report a shard in reply to `question`; `None` if
    /// a drive does not answer.
    async fn short_of(
        &self,
        set: SetIndex,
        layouts: Vec<Layout>,
        question: impl Fn(&[Layout]) -> Request,
    ) -> Option<Vec<Layout>> {
        if layouts.is_empty() {
            return Some(layouts);
        }
        let drives = DriveSet::all(self.sets().drive_count(set));
        let ask = |drive| (drive, question(&layouts));
        let mut replies = self.sets().mailbox().send(set, drives.iter().map(ask).collect());
        let mut census = ShardCensus::of(layouts);
        while let Some((drive, reply)) = replies.next().await {
            match reply {
                Reply::Holds(holds) => census.take(drive, &holds),
                // The shard exists, whether or not it can be read.
                Reply::Run(_)
                | Reply::Small(_)
                | Reply::Failed(DriveError::Corrupt { .. } | DriveError::Io { .. }) => {
                    census.take(drive, &[true]);
                }
                Reply::Failed(DriveError::PayloadMissing { .. }) => census.take(drive, &[false]),
                _ => {}
            }
        }
        census.short(drives)
    }

    /// Decides a record that marks the version as lost, if its record is still the head. A
    /// transitioned version loses only its restored copy.
    async fn decide_lost(&self, set: SetIndex, key: &Key, newest: NewestRecord) -> Result<()> {
        let (slot, record) = newest.head.clone();
        let operation = OperationId(self.runtime().random_u128());
        let lost = if restore_of(&record.extension()).is_some() {
            tracing::warn!(set = set.0, ?key, "a restored copy is lost; reads use the tier again");
            let mut fields = Fields { operation, ..record.fields() };
            set_restore(&mut fields, None);
            Record::encode(&fields)
        } else {
            tracing::error!(
                set = set.0,
                ?key,
                version = %record.version(),
                "object data is lost: too few shards remain, and the drives that held the others \
                 were replaced. The key returns 503 until it is overwritten or deleted, or one of \
                 those drives is put back"
            );
            lost_record(&record, operation)
        };
        let lost = after_update(key, slot, lost);
        let wish =
            move |head: Option<&Head>| loss::loss_write_intent(record.operation(), slot, head);
        self.registers().write_after(set, key, lost, newest.found(), wish).await
    }

    /// Rebuilds a lost version if enough shards have returned, and decides a record that clears the
    /// mark. Returns whether the version is restored.
    pub(crate) fn take_back<'a>(
        &'a self,
        set: SetIndex,
        key: &'a Key,
        head: &'a Head,
    ) -> LocalBoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            let (slot, lost) = head;
            if !lost.may_be_found_again() {
                return Ok(false);
            }
            let found = found_record(lost, OperationId(self.runtime().random_u128()));
            let Ok(payloads) = self.payload_io().payloads_of(key, &found).await else {
                return Ok(false);
            };
            let drives = (0..self.sets().drive_count(set) as u8).map(DriveIndex).collect();
            self.payload_io().complete_shards(set, key, &found, &payloads, &drives).await;
            if !self.sets().are_within_reach(payloads.into_iter()).await {
                return Ok(false);
            }
            let read = self.registers().read_key_here(set, key).await?;
            let (operation, slot) = (lost.operation(), *slot);
            let wish = move |head: Option<&Head>| loss::loss_write_intent(operation, slot, head);
            let version = found.version();
            let found = after_update(key, slot, found);
            self.registers().write_after(set, key, found, read.found().clone(), wish).await?;
            tracing::warn!(set = set.0, ?key, %version, "a lost version is readable again");
            Ok(true)
        })
    }

    /// The record to read from. A lost version is readable if enough of its shards have returned.
    pub(crate) async fn readable(
        &self,
        set: SetIndex,
        key: &Key,
        record: Record,
    ) -> Result<Record> {
        if record.kind() != Kind::Lost {
            return Ok(record);
        }
        let lost = Error::Lost { set, version: record.version() };
        if record.payload_count() == 0 {
            return Err(lost);
        }
        let found = found_record(&record, record.operation());
        let is_there = match self.payload_io().payloads_of(key, &found).await {
            Ok(payloads) => self.sets().are_within_reach(payloads.into_iter()).await,
            Err(_) => false,
        };
        if !is_there {
            return Err(lost);
        }
        // Settling the key clears the mark permanently.
        let (this, key) = (self.clone(), key.clone());
        self.runtime().spawn(async move {
            if let Err(error) = this.settle_key(set, &key).await {
                tracing::debug!(set = set.0, ?key, %error, "a lost version is not restored yet");
            }
        });
        Ok(found)
    }
}

/// The same version, described by another record than the one in `slot`.
fn after_update(key: &Key, slot: Slot, record: Record) -> Record {
    let archived = archived_in(key).map(|(_, which)| which);
    let which = archived.unwrap_or_else(|| VersionSelector::of(slot, &record));
    let lineage = record.lineage().map(|lineage| which.after_update(lineage));
    record.with_lineage(lineage)
}

/// A request that shows whether a drive has anything of a payload.
fn first_of(layout: &Layout) -> Request {
    match layout.is_small() {
        true => Request::ReadSmall { payload: layout.payload },
        false => {
            Request::ReadRun { payload: layout.payload, first_block: 0, blocks: 1, keeps: true }
        }
    }
}

#[cfg(test)]
mod tests {
    use basalt_engine::units::{Incarnation, Keyspace};

    use super::*;
    use basalt_sets::register::records::blank;

    #[test]
    fn decided_records_leave_room_for_those_that_block_healing() {
        let head = (Slot::first(1), blank(Kind::Tombstone, OperationId(1), 0));
        let (mut candidates, pool) = (LossCandidates::default(), SharedMemory::unlimited());
        let mut first_seen = |number: usize, epoch, is_decided| {
            let key = Key::new(Keyspace::Objects, Incarnation(1), number.to_string().as_bytes());
            let now = LossCandidate {
                what: SuspectedLoss::of(&head, Epoch(epoch)),
                since: Moment::default(),
            };
            candidates.note((SetIndex(0), key), now, is_decided, &pool).what.since.0
        };
        for number in 0..=DECIDED_MAX {
            first_seen(number, 1, true);
        }
        assert_eq!(first_seen(DECIDED_MAX, 2, false), 2);
        assert_eq!(first_seen(DECIDED_MAX, 3, false), 2);
        assert_eq!(first_seen(0, 3, true), 1);
        assert_eq!(
            pool.used_bytes(),
            candidates.records.keys().map(|(_, key)| entry_bytes(key)).sum::<u64>()
        );
    }
}
