//! Heals a replacement drive so that it can vote ([`crate::membership`]). A full comparison copies
//! every key known to R voting drives.
//!
//! Most keys are settled on all of those drives. Such a key is copied from one of them, at the cost
//! of three single-drive messages and the shard rebuild. Any other key goes through settling, which
//! takes several rounds to all drives.
//!
//! Each learner has its own comparison, and votes by its result alone. The comparisons share their decodes
//! ([`basalt_sets::payload::delegation`]): the first to reach a key gives it to the other learners too.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use basalt_engine::generation::has_expired;
use basalt_engine::record::{Layout, Record};
use basalt_engine::request::{Certificate, Reply, Request};
use basalt_engine::seam::Clock;
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DriveIndex, Key, SetIndex, Slot};
use basalt_net::proposer::copy_for;
use basalt_sets::error::{Error, Result};
use basalt_sets::payload::admission::Admission;
use basalt_sets::sets::query::STEP_DEADLINE;
use futures_util::future::{LocalBoxFuture, join_all};
use futures_util::stream::{self, StreamExt};

use super::Repair;
use super::differences::{Differences, DriveKeyStates, rest_of};
use super::settle::{HealingLimits, LARGE_BYTES, SettleOutcome};

/// Records that are handed on at the same time, at least: they are small, and share the flushes of the new drive.
const RECORDS_IN_FLIGHT: usize = 64;
/// So many keys that the learner lacks are tried again at the end of a compare, for this long and at this interval.
const LACKING_MAX: usize = 1_000;
const LOOK_AGAIN_FOR: Duration = Duration::from_secs(20);
const LOOK_AGAIN: Duration = Duration::from_millis(100);

/// The progress of a full comparison.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct CompareProgress {
    /// Keys that were not at rest on the learner and all others, and are now, but for those lacking.
    pub brought: u64,
    /// Keys that the learner still lacks something of: it must not vote yet.
    pub lacking: u64,
}

/// A head that all others have settled, and the generation under which one of them said so.
struct SettledHead {
    slot: Slot,
    record: Record,
    seen: u32,
}

/// The progress of copying one key to the learner.
enum KeyCopyState {
    /// It has everything.
    Entirely,
    /// Its shards are to be rebuilt before it learns the record, as in any write.
    NeedsShards(Key, SettledHead),
    /// It has to be settled.
    Not(Key),
}

impl Repair {
    /// Scans every key known to R voting drives. Keys that are not settled on all of those and the
    /// learner are healed on every responding drive.
    ///
    /// A key that stays incomplete on the learner, because it is being written or a drive did not
    /// reply, is retried before the end. Under load such keys always exist, so restarting the scan
    /// for them would never finish.
    pub fn compare(
        &self,
        set: SetIndex,
        learner: DriveIndex,
    ) -> LocalBoxFuture<'_, Result<CompareProgress>> {
        Box::pin(async move {
            let mut compared = CompareProgress::default();
            let mut lacking = Vec::new();
            let mut differences = Differences::new(set, Some(learner));
            while let Some(keys) = differences.next(self).await? {
                compared.brought += keys.len() as u64;
                let unsettled = self.copy_settled(set, learner, keys).await;
                lacking.extend(self.bring(set, learner, unsettled).await);
                // Keys that cannot be brought now do not keep the drive from getting those behind them.
                compared.lacking += lacking.len().saturating_sub(LACKING_MAX) as u64;
                lacking.truncate(LACKING_MAX);
            }
            let heads = self.head_slots(set, &lacking).await;
            let give_up = self.runtime().now().plus(LOOK_AGAIN_FOR);
            while !lacking.is_empty() && self.runtime().now() < give_up {
                self.runtime().clone().sleep(LOOK_AGAIN).await;
                lacking = self.bring(set, learner, lacking).await;
                lacking = self.without_overwritten(set, learner, lacking, &heads).await;
            }
            compared.lacking += lacking.len() as u64;
            Ok(compared)
        })
    }

    /// The slots of the keys' heads, as far as they can be read.
    async fn head_slots(&self, set: SetIndex, keys: &[Key]) -> BTreeMap<Key, Slot> {
        let read = async |key: &Key| {
            let (slot, _) = self.registers().decide_head(set, key).await.ok()??;
            Some((key.clone(), slot))
        };
        let heads = stream::iter(keys).map(read).buffer_unordered(RECORDS_IN_FLIGHT);
        heads.filter_map(std::future::ready).collect().await
    }

    /// Drops the keys of which the learner holds a certified slot after that in `heads`. It needs only what was
    /// decided before the comparison, and may never catch up with a key that is overwritten all the time.
    async fn without_overwritten(
        &self,
        set: SetIndex,
        learner: DriveIndex,
        keys: Vec<Key>,
        heads: &BTreeMap<Key, Slot>,
    ) -> Vec<Key> {
        let check = async |key: Key| {
            let Some(head) = heads.get(&key) else { return Some(key) };
            let digest = Request::Digest { key: key.clone(), payload: false };
            let is_overwritten = matches!(
                self.ask_one(set, learner, digest).await,
                Some(Reply::Digest(digest))
                    if digest.slots.iter().any(|held| held.slot > *head && held.certified)
            );
            (!is_overwritten).then_some(key)
        };
        let checked = stream::iter(keys).map(check).buffer_unordered(RECORDS_IN_FLIGHT);
        checked.filter_map(std::future::ready).collect().await
    }

    /// Gives the learner the keys that are at rest on all others. Returns the keys for which that was not
    /// enough.
    async fn copy_settled(
        &self,
        set: SetIndex,
        learner: DriveIndex,
        keys: BTreeMap<Key, DriveKeyStates>,
    ) -> Vec<Key> {
        let handing =
            keys.into_iter().map(|(key, reported)| self.copy_head(set, learner, key, reported));
        let HealingLimits { small, large, total } = self.healing_limits(set);
        let handed = stream::iter(handing).buffer_unordered(small.max(RECORDS_IN_FLIGHT));
        let [small, large] = &[small, large].map(|keys| Admission::new(keys as u64));
        let completed = handed.map(|handed| async move {
            match handed {
                KeyCopyState::Entirely => None,
                KeyCopyState::Not(key) => Some(key),
                KeyCopyState::NeedsShards(key, head) => {
                    let keys = if head.record.size() > LARGE_BYTES { large } else { small };
                    let _turn = keys.admit_at_last(1).await;
                    let is_there = self.copy_payload(set, learner, &key, &head).await;
                    (!is_there).then_some(key)
                }
            }
        });
        let completed = completed.buffer_unordered(total);
        completed.filter_map(std::future::ready).collect().await
    }

    /// Gives the learner a record, and the copy that travels with it, if that is all there is of it.
    async fn copy_head(
        &self,
        set: SetIndex,
        learner: DriveIndex,
        key: Key,
        reported: DriveKeyStates,
    ) -> KeyCopyState {
        let Some(head) = self.record_at_rest(set, learner, &key, &reported).await else {
            return KeyCopyState::Not(key);
        };
        if head.record.payloads().any(|layout| !layout.is_co_staged()) {
            return KeyCopyState::NeedsShards(key, head);
        }
        match self.copy_to_learner(set, learner, &key, &head, &[]).await {
            true => KeyCopyState::Entirely,
            false => KeyCopyState::Not(key),
        }
    }

    /// The record that all others have settled, from one of them.
    async fn record_at_rest(
        &self,
        set: SetIndex,
        learner: DriveIndex,
        key: &Key,
        reported: &DriveKeyStates,
    ) -> Option<SettledHead> {
        let slot = rest_of(reported, learner)?;
        let others = reported.keys().copied().filter(|drive| *drive != learner);
        let source = others.min_by_key(|drive| self.sets().mailbox().remote_node(set, *drive))?;
        let digest = Request::Digest { key: key.clone(), payload: false };
        let Some(Reply::Digest(digest)) = self.ask_one(set, source, digest).await else {
            return None;
        };
        // Whatever came since has to be settled.
        let [held] = &digest.slots[..] else { return None };
        let (_, record) = held.accepted.clone()?;
        (held.slot == slot && held.settled).then_some(SettledHead {
            slot,
            record,
            seen: digest.generation,
        })
    }

    /// Has the learner's shards rebuilt, and then gives it the record. Other learners that received their shards get
    /// the record too, because the shards would be orphans without it. Returns whether `learner` has everything now.
    async fn copy_payload(
        &self,
        set: SetIndex,
        learner: DriveIndex,
        key: &Key,
        head: &SettledHead,
    ) -> bool {
        let record = &head.record;
        let Ok(payloads) = self.payload_io().payloads_of(key, record).await else { return false };
        let drives = BTreeSet::from([learner]);
        let learners = self.sets().occupied(set) - self.sets().voting_drives(set);
        let completed =
            self.payload_io().heal_shards(set, key, record, &payloads, &drives, learners).await;
        let listed = payloads.get(record.payload_count()..).unwrap_or_default();
        let copy = async |drive| (drive, self.copy_to_learner(set, drive, key, head, listed).await);
        join_all(completed.drives.iter().map(&copy)).await.contains(&(learner, true))
    }

    /// Has the learner learn a record that all others have settled, and call it settled as well. Returns whether
    /// it has everything of it.
    async fn copy_to_learner(
        &self,
        set: SetIndex,
        learner: DriveIndex,
        key: &Key,
        head: &SettledHead,
        listed: &[Layout],
    ) -> bool {
        let (slot, record) = (head.slot, &head.record);
        let is_copied = record
            .payloads()
            .next()
            .is_some_and(|layout| layout.is_co_staged() && layout.shard_of(learner.0).is_some());
        let copy = if is_copied { self.copy_in_hand(set, record).await } else { None };
        let copy = copy_for(record, learner, copy.as_ref());
        if has_expired(head.seen, self.sets().generation(set)) {
            return false;
        }
        let epoch = self.sets().map(set).epoch;
        let learn = Request::Learn { epoch, key: key.clone(), slot, record: record.clone(), copy };
        let learned = self.ask_one(set, learner, learn).await;
        if !matches!(learned, Some(Reply::Accepted { has_shards: true })) {
            return false;
        }
        let certificate = Certificate { slot, operation: record.operation() };
        // What it does not hear of now, the next compare finds.
        let learner = DriveSet::one(learner);
        let _ = self.sets().certify_settled(set, learner, key, certificate, listed).await;
        self.note_settled();
        true
    }

    async fn ask_one(&self, set: SetIndex, drive: DriveIndex, request: Request) -> Option<Reply> {
        let mut replies = self.sets().mailbox().send(set, vec![(drive, request)]);
        let deadline = self.runtime().now().plus(STEP_DEADLINE);
        self.sets().next_before(&mut replies, deadline).await.map(|(_, reply)| reply)
    }

    /// Brings keys to every drive that answers, some at a time. Those come back of which the learner
    /// still lacks something, or may.
    async fn bring(&self, set: SetIndex, learner: DriveIndex, keys: Vec<Key>) -> Vec<Key> {
        let bringing = keys.into_iter().map(|key| async move {
            let brought = match self.settle_key(set, &key).await {
                Ok(SettleOutcome::Absent) => Ok(true),
                Ok(_) => self.is_complete_on(set, &key, learner).await,
                Err(error) => Err(error),
            };
            // Unreadable, or drives do not answer: it keeps the learner waiting.
            let is_there = brought.unwrap_or_else(|error| {
                tracing::debug!(set = set.0, %error, "a key is not healed onto the new drive yet");
                false
            });
            (!is_there).then_some(key)
        });
        // The sizes of these objects are not known: all count as large.
        let brought = stream::iter(bringing).buffer_unordered(self.healing_limits(set).large);
        brought.filter_map(std::future::ready).collect().await
    }

    async fn is_complete_on(&self, set: SetIndex, key: &Key, drive: DriveIndex) -> Result<bool> {
        let Some((slot, record)) = self.registers().decide_head(set, key).await? else {
            return Ok(true);
        };
        let digests = self.sets().digests(set, key).await;
        let held = digests.get(&drive).and_then(|digest| {
            digest
                .slots
                .iter()
                .filter(|held| held.slot >= slot && held.certified)
                .max_by_key(|held| held.slot)
        });
        let Some(held) = held else { return Ok(false) };
        if held.slot > slot || held.has_shards {
            return Ok(true);
        }
        // Voting needs only the record. The key stays pending heal, in case its shards return.
        let is_unrecoverable = self.is_unrecoverable(set, key, &record).await;
        if is_unrecoverable {
            let error = Error::Unreadable { set, short_by: 1 };
            self.registers().report_skipped_key("drive healing", key, &error).await;
        }
        Ok(is_unrecoverable)
    }
}

#[cfg(test)]
mod tests {
    use basalt_engine::units::Keyspace;

    use super::*;
    use crate::testing::{TestStore, WALL_START_MS};
    use basalt_sets::api::{Condition, Put, StorageClass};
    use basalt_sets::staging::stage::BytesSource;

    #[test]
    fn a_learner_stops_waiting_for_a_key_only_once_it_holds_a_later_write() {
        let (world, set, learner) = (TestStore::new(1, WALL_START_MS), SetIndex(0), DriveIndex(0));
        let (store, off) = (world.store.clone(), world.mailbox.off.clone());
        world.simulation.block_on(&world.runtime, async move {
            let bucket = store.buckets().create("bucket").await.unwrap().incarnation;
            let put = async |key: &'static str| {
                let put = Put {
                    bucket: "bucket".into(),
                    key: key.into(),
                    size: 3,
                    class: StorageClass::Standard,
                    metadata: Vec::new(),
                    tags: Vec::new(),
                    condition: Condition::None,
                };
                store.objects().put(put, &mut BytesSource::new("new".into())).await.unwrap();
                store.runtime().sleep(Duration::from_secs(1)).await;
                Key::new(Keyspace::Objects, bucket, key.as_bytes())
            };
            let keys = [put("idle").await, put("missed").await, put("received").await];
            let repair = store.for_records().repair();
            let heads = repair.head_slots(set, &keys).await;
            put("received").await;
            off.borrow_mut().push(learner);
            put("missed").await;
            off.borrow_mut().clear();
            let mut lacking = repair.without_overwritten(set, learner, keys.to_vec(), &heads).await;
            lacking.sort();
            assert_eq!(lacking, keys[..2]);
        });
    }
}
