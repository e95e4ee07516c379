//! Background work on cluster records: copies them to added sets, repairs the copies of sets that
//! missed a change, and removes deleted records.

use basalt_engine::record::{Kind, Record};
use basalt_engine::removed_pools::RemovedPools;
use basalt_engine::seam::Clock;
use basalt_engine::units::{Incarnation, Key, Keyspace};
use basalt_net::cross_set::{CopyState, History, Members};
use futures_util::future::{LocalBoxFuture, try_join_all};
use futures_util::{StreamExt, stream};

use super::ClusterRecords;
use super::copy::{SetCopy, states};
use crate::sets::{ErasureSets, Feature};

use super::read::Consistency;
use super::write::is_contention;
use crate::api::DAY_MS;
use crate::error::{Error, Result};
use crate::format::set_keys::TIER_REFERENCES;

const RECORDS_IN_FLIGHT: usize = 16;
/// How long a deletion outranks the record's copy on a set that is restored from a snapshot.
pub(super) const DELETION_KEPT_MS: u64 = 30 * DAY_MS;
/// Tier references are many, and one that returns is deleted again. No writer retries for this long.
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

impl ClusterRecords {
    /// Makes all sets members, unless a record fails. Every set must be writable, and no node of
    /// release 0.1.0 may remain.
    pub fn grow<'a>(
        &'a self,
        progress: &'a dyn Fn(&SyncCounts),
    ) -> LocalBoxFuture<'a, Result<SyncCounts>> {
        Box::pin(async move {
            self.sets().require(Feature::RECORD_COPIES).await?;
            // An interrupted announcement may have reached a single set.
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

    /// Starts to remove the last of the `removed` pools from the members, or repeats that. Returns the
    /// joint membership, or `None` if the pool is no member any more.
    pub async fn begin_shrinking(&self, removed: RemovedPools) -> Result<Option<Members>> {
        self.sets().learn_removals(removed);
        // An interrupted announcement may have reached a single set.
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

    /// Rewrites all records and ends the change, unless a record fails. The maps of all sets must have
    /// been renewed since [`Self::begin_shrinking`].
    pub async fn finish_shrinking(&self, members: Members) -> Result<SyncCounts> {
        let counts = self.copy_to(members, &|_| ()).await?;
        if counts.failed == 0 {
            self.announce(members.towards(members.target)).await?;
        }
        Ok(counts)
    }

    /// The second pass finds records that a late writer created, and that a reader may have seen.
    async fn copy_to(
        &self,
        members: Members,
        progress: &dyn Fn(&SyncCounts),
    ) -> Result<SyncCounts> {
        let first = self.sync_all(members, progress).await?;
        if first.failed > 0 {
            return Ok(first);
        }
        self.announce_copied_once(members).await?;
        let second = self.sync_all(members, progress).await?;
        Ok(SyncCounts { repaired: first.repaired + second.repaired, ..second })
    }

    /// Compares the copies of all records, and repairs those that differ.
    pub fn sync<'a>(
        &'a self,
        progress: &'a dyn Fn(&SyncCounts),
    ) -> LocalBoxFuture<'a, Result<SyncCounts>> {
        Box::pin(async move {
            let members = self.members().await?;
            let counts = self.sync_all(members, progress).await?;
            // A restored set may lack the membership. One that is offline gets it in a later pass.
            if let Err(error) = self.announce(members).await {
                tracing::debug!(%error, "could not check the record membership on every set");
            }
            Ok(counts)
        })
    }

    async fn sync_all(
        &self,
        members: Members,
        progress: &dyn Fn(&SyncCounts),
    ) -> Result<SyncCounts> {
        let mut counts = SyncCounts::default();
        self.sync_keys_of(Incarnation::default(), members, &mut counts, progress).await;
        // A growth must not miss a bucket; a repair finds it in the next pass.
        let consistency = if members.is_changing() {
            Consistency::Linearizable
        } else {
            Consistency::Acknowledged
        };
        for bucket in self.registers.read_buckets(consistency).await? {
            self.sync_keys_of(bucket.incarnation, members, &mut counts, progress).await;
        }
        Ok(counts)
    }

    async fn sync_keys_of(
        &self,
        bucket: Incarnation,
        members: Members,
        counts: &mut SyncCounts,
        progress: &dyn Fn(&SyncCounts),
    ) {
        let (prefix, mut next) = (Key::new(Keyspace::System, bucket, b""), Some(None));
        while let Some(after) = next {
            let sets = (members, self.all_members(members), Consistency::Acknowledged);
            let page = match self.merged_page(sets, &prefix, after.clone(), None).await {
                Ok(page) => page,
                Err(error) => return counts.add(&after.unwrap_or(prefix), Err(error)),
            };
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
        let now_ms = self.runtime().wall().0;
        let kept_ms = match key.name().starts_with(TIER_REFERENCES.as_bytes()) {
            true => TIER_DELETION_KEPT_MS,
            false => DELETION_KEPT_MS,
        };
        let is_old = |record: &Record| now_ms.abs_diff(record.modified_ms()) >= kept_ms;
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

/// Whether writing the record again would change none of these copies.
fn is_in_sync(sets: &ErasureSets, members: Members, copies: &[SetCopy]) -> bool {
    let is_lost = |copy: &SetCopy| copy.record().is_some_and(|record| record.kind() == Kind::Lost);
    let can_restore = copies.iter().any(is_lost) && !copies.iter().all(is_lost);
    let states = states(sets, members, copies);
    states.agree() && !can_restore && (states.is_complete() || !members.is_changing())
}
