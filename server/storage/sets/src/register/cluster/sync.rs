//! Background work on cluster records: copies them to added sets, repairs the copies of sets that
//! missed a change, and removes deleted records.

use std::collections::BTreeSet;

use basalt_engine::record::{Kind, Record};
use basalt_engine::removed_pools::RemovedPools;
use basalt_engine::seam::Clock;
use basalt_engine::units::{Incarnation, Key, Keyspace};
use basalt_net::cross_set::{CopyState, History, Members};
use futures_util::future::{LocalBoxFuture, try_join_all};
use futures_util::{StreamExt, stream};

use super::ClusterRecords;
use super::copy::{SetCopy, states};
use crate::sets::changes::{ChangeFeeds, Changed};
use crate::sets::{ErasureSets, Feature};

use super::read::Consistency;
use super::write::is_contention;
use crate::api::DAY_MS;
use crate::error::{Error, Result};
use crate::format::set_keys::{TIER_REFERENCES, belongs_to_set};

const RECORDS_IN_FLIGHT: usize = 16;
/// How long a deleted record is kept, to override the copy on a set restored from a snapshot.
pub const DELETION_KEPT_MS: u64 = 30 * DAY_MS;
/// How long a deleted tier reference is kept. This is short because they are numerous, and one that
/// reappears is just deleted again. It still outlasts any writer's retries.
const TIER_DELETION_KEPT_MS: u64 = 10 * 60 * 1000;

/// The work of one pass so far.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct SyncCounts {
    pub checked: u64,
    pub repaired: u64,
    pub failed: u64,
    /// The name of the last record that failed, and the reason.
    pub last_failure: Option<(String, Error)>,
}

impl SyncCounts {
    fn add(&mut self, key: &Key, repaired: Result<bool>) {
        self.checked += 1;
        match repaired {
            Ok(repaired) => self.repaired += u64::from(repaired),
            Err(Error::NoSuchBucket) => {}
            Err(error) => {
                self.failed += 1;
                self.last_failure = Some((String::from_utf8_lossy(key.name()).into_owned(), error));
            }
        }
    }
}

/// What earlier passes have found, so that a pass compares only the records that may differ.
#[derive(Default)]
pub struct SyncState {
    /// The membership and the day for which the findings hold. Deleted records become removable
    /// without any change, so all records are compared once a day.
    valid_for: (Members, u64),
    feeds: ChangeFeeds,
    buckets: Vec<Incarnation>,
    /// The buckets whose records were equal on all sets and have not changed since. The default
    /// incarnation stands for the records of the deployment, including the list of buckets.
    in_sync: BTreeSet<Incarnation>,
}

impl SyncState {
    async fn forget_changed(&mut self, sets: &ErasureSets, members: Members) {
        let valid_for = (members, sets.runtime().confirmed_wall().0 / DAY_MS);
        let changed = self.feeds.poll(sets, &Vec::from_iter(sets.member_sets(members))).await;
        match (changed, std::mem::replace(&mut self.valid_for, valid_for) == valid_for) {
            (Changed::Ranges(ranges), true) => {
                let has_records =
                    |range: &&Key| range.space() == Keyspace::System && !belongs_to_set(range);
                for range in ranges.iter().filter(has_records) {
                    self.in_sync.remove(&range.bucket());
                }
            }
            _ => self.in_sync.clear(),
        }
    }
}

impl ClusterRecords {
    /// Makes all sets members, unless copying a record fails. Every set must be writable, and no
    /// node of release 0.1.0 may remain.
    pub fn grow<'a>(
        &'a self,
        progress: &'a dyn Fn(&SyncCounts),
    ) -> LocalBoxFuture<'a, Result<SyncCounts>> {
        Box::pin(async move {
            assert!(!self.sets().has_pending(), "pending sets cannot become members");
            self.sets().require(Feature::RECORD_COPIES).await?;
            self.sets().record_count().await?;
            // An interrupted announcement may have reached a single set. Announcing the oldest
            // membership writes nothing, but learns the newest one from all sets.
            self.announce(Members::LEGACY).await?;
            let mut counts = SyncCounts::default();
            while !self.are_on_all_sets() && counts.failed == 0 {
                let members = self.sets().record_members();
                if members.is_shrinking() {
                    // The decommission finishes this change.
                    break;
                }
                let sets = self.sets().indexes().count() as u16;
                if members.is_changing() {
                    self.announce(members).await?;
                    counts = self.copy_to(members, progress).await?;
                }
                if counts.failed == 0 {
                    self.announce(members.towards(sets)).await?;
                }
            }
            Ok(counts)
        })
    }

    /// Starts or resumes removing the last of the `removed` pools from the members. Returns the
    /// transitional membership (old and new members), or `None` if the pool is no longer a member.
    pub async fn begin_shrinking(&self, removed: RemovedPools) -> Result<Option<Members>> {
        self.sets().learn_removals(removed);
        // An interrupted announcement may have reached a single set. Announcing the oldest
        // membership writes nothing, but learns the newest one from all sets.
        self.announce(Members::LEGACY).await?;
        let mut members = self.sets().record_members();
        let is_removed = usize::from(members.era / 2) >= removed.len();
        if !is_removed && !members.is_shrinking() {
            if !self.are_on_all_sets() {
                return Err(Error::Conflict);
            }
            members = members.towards(self.sets().count() - removed.set_count() as u16);
        }
        self.announce(members).await?;
        Ok((!is_removed).then_some(members))
    }

    /// Rewrites all records and ends the change, unless a record fails. The maps of all sets must
    /// have been renewed since [`Self::begin_shrinking`].
    pub async fn finish_shrinking(&self, members: Members) -> Result<SyncCounts> {
        let counts = self.copy_to(members, &|_| ()).await?;
        if counts.failed == 0 {
            self.announce(members.towards(members.target)).await?;
        }
        Ok(counts)
    }

    /// Copies all records in two passes. The second finds records that a late writer created, and
    /// that a reader may have seen.
    async fn copy_to(
        &self,
        members: Members,
        progress: &dyn Fn(&SyncCounts),
    ) -> Result<SyncCounts> {
        let first = self.sync_all(&mut SyncState::default(), members, progress).await?;
        if first.failed > 0 {
            return Ok(first);
        }
        self.announce_copied_once(members).await?;
        let second = self.sync_all(&mut SyncState::default(), members, progress).await?;
        Ok(SyncCounts { repaired: first.repaired + second.repaired, ..second })
    }

    /// Compares the copies of the records that may differ, and repairs those that do.
    pub fn sync<'a>(
        &'a self,
        state: &'a mut SyncState,
        progress: &'a dyn Fn(&SyncCounts),
    ) -> LocalBoxFuture<'a, Result<SyncCounts>> {
        Box::pin(async move {
            let members = self.members().await?;
            state.forget_changed(self.sets(), members).await;
            let counts = self.sync_all(state, members, progress).await?;
            // A restored set may lack the membership. One that is offline gets it in a later pass.
            if let Err(error) = self.announce(members).await {
                tracing::debug!(%error, "could not check the record membership on every set");
            }
            Ok(counts)
        })
    }

    async fn sync_all(
        &self,
        state: &mut SyncState,
        members: Members,
        progress: &dyn Fn(&SyncCounts),
    ) -> Result<SyncCounts> {
        let (mut counts, deployment) = (SyncCounts::default(), Incarnation::default());
        if !state.in_sync.contains(&deployment) {
            let is_in_sync = self.sync_keys_of(deployment, members, &mut counts, progress).await;
            // A membership change must not miss a bucket; a repair would find it in the next pass.
            let consistency = if members.is_changing() {
                Consistency::Linearizable
            } else {
                Consistency::Acknowledged
            };
            let buckets = self.registers.scan_buckets(consistency).await?;
            state.buckets = buckets.names().map(|(incarnation, _)| incarnation).collect();
            state.in_sync.extend(is_in_sync.then_some(deployment));
        }
        for &bucket in &state.buckets {
            if !state.in_sync.contains(&bucket)
                && self.sync_keys_of(bucket, members, &mut counts, progress).await
            {
                state.in_sync.insert(bucket);
            }
        }
        Ok(counts)
    }

    /// Returns whether all sets were listed and no record needed work, now or soon.
    async fn sync_keys_of(
        &self,
        bucket: Incarnation,
        members: Members,
        counts: &mut SyncCounts,
        progress: &dyn Fn(&SyncCounts),
    ) -> bool {
        let (prefix, mut next) = (Key::new(Keyspace::System, bucket, b""), Some(None));
        let mut is_finished = true;
        while let Some(after) = next {
            let sets = (members, self.all_members(members), Consistency::Acknowledged);
            let page = match self.merged_page(sets, &prefix, after.clone(), None).await {
                Ok(page) => page,
                Err(error) => {
                    counts.add(&after.unwrap_or(prefix), Err(error));
                    return false;
                }
            };
            is_finished &= page.sets == self.sets().member_sets(members).count()
                && page.records.iter().all(|(key, copies)| {
                    is_in_sync(self.sets(), members, copies) && !self.awaits_removal(key, copies)
                });
            let mut results =
                stream::iter(&page.records)
                    .map(|(key, copies)| async move {
                        (key, self.sync_record(key, members, copies).await)
                    })
                    .buffer_unordered(RECORDS_IN_FLIGHT);
            while let Some((key, result)) = results.next().await {
                counts.add(key, result);
            }
            progress(counts);
            next = page.next.clone().map(Some);
        }
        is_finished
    }

    /// Whether the record is deleted, and its removal cannot wait for the daily comparison.
    fn awaits_removal(&self, key: &Key, copies: &[SetCopy]) -> bool {
        self.is_removable(key, copies)
            || is_tier_reference(key) && copies.iter().all(|copy| copy.record().is_none())
    }

    /// Returns whether the record needed repair.
    async fn sync_record(&self, key: &Key, members: Members, copies: &[SetCopy]) -> Result<bool> {
        if self.is_removable(key, copies) {
            return match self.remove_deleted(key, members).await {
                Err(error) if !is_contention(&error) => Err(error),
                _ => Ok(false),
            };
        }
        if is_in_sync(self.sets(), members, copies) {
            return Ok(false);
        }
        let mut writable = self.read_all(key, members).await.replies;
        writable.retain(|copy| self.require_writable(copy).is_ok());
        if is_in_sync(self.sets(), members, &writable) {
            return Ok(false);
        }
        self.repair(key).await.map(|_| true)
    }

    fn is_removable(&self, key: &Key, copies: &[SetCopy]) -> bool {
        let now_ms = self.runtime().confirmed_wall().0;
        let kept_ms = match is_tier_reference(key) {
            true => TIER_DELETION_KEPT_MS,
            false => DELETION_KEPT_MS,
        };
        let is_old = |record: &Record| now_ms.saturating_sub(record.modified_ms()) >= kept_ms;
        self.are_on_all_sets()
            && copies.len() == self.sets().indexes().count()
            && copies
                .iter()
                .all(|copy| copy.record().is_none() && copy.read.live().is_none_or(is_old))
    }

    /// Removes all copies of a deleted record. Ballots start again from zero afterwards, so no set
    /// may keep an accepted ballot: each step must have reached every set before the next begins.
    async fn remove_deleted(&self, key: &Key, members: Members) -> Result<()> {
        let copies = self.read_all(key, members).await.replies;
        if !self.is_removable(key, &copies)
            || members.is_changing()
            || !self.is_valid(members, &copies).await?
        {
            return Ok(());
        }
        let ballot = self.next_ballot(&states(self.sets(), members, &copies));
        let loaded = self.load_contents(key, &copies).await;
        let mut written = self.promise(key, ballot, &loaded).await?;
        for state in [
            CopyState::accepted(ballot, History::default()),
            CopyState::default().promising(ballot),
        ] {
            if written.len() == copies.len() {
                written = self.accept(key, &written, &state, None).await?;
            }
        }
        if written.len() < copies.len() {
            return Ok(());
        }
        let remove = async |set| {
            let copy = self.read_own_copy(set, key, &written).await?;
            self.write_plain(key, &copy, copy.unchanged(), None).await
        };
        try_join_all(self.sets().indexes().map(remove)).await.map(drop)
    }
}

fn is_tier_reference(key: &Key) -> bool {
    key.name().starts_with(TIER_REFERENCES.as_bytes())
}

/// Whether these copies need no repair: writing the record again would change none of them.
fn is_in_sync(sets: &ErasureSets, members: Members, copies: &[SetCopy]) -> bool {
    let is_lost = |copy: &SetCopy| copy.record().is_some_and(|record| record.kind() == Kind::Lost);
    let can_restore = copies.iter().any(is_lost) && !copies.iter().all(is_lost);
    let states = states(sets, members, copies);
    states.agree() && !can_restore && (states.is_complete() || !members.is_changing())
}
