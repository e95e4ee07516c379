//! Learns and announces the membership: which erasure sets (the members) hold the cluster records.
//!
//! Invariant: records are copied to new members only after every set stores the new membership. An
//! operation under an earlier membership is therefore valid if any one set still stores that
//! membership afterwards. A core that believes all sets are members skips this check until it
//! learns a newer set map. The removal of a pool therefore gives every set a new map before it
//! copies records, which forces the check.

use std::time::Duration;

use basalt_engine::seam::Clock;
use basalt_engine::units::{Incarnation, Key, Keyspace, SetIndex};
use basalt_net::cross_set::Members;
use futures_util::future::{LocalBoxFuture, try_join_all};

use super::ClusterRecords;
use super::copy::SetCopy;
use super::gather::Targets;
use crate::error::{Error, Result};
use crate::format::copy_state::{StoredMembership, decode_membership, encode_membership};
use crate::format::set_keys::RECORD_MEMBERS;
use crate::placement::LEGACY_RECORD_SET;

/// How often a core checks whether an upgrade has ended, if no operation needs to know sooner.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

pub(super) fn members_key() -> Key {
    Key::new(Keyspace::System, Incarnation::default(), RECORD_MEMBERS.as_bytes())
}

impl ClusterRecords {
    /// Whether this core knows that every set is a member.
    pub fn are_on_all_sets(&self) -> bool {
        let members = self.sets().record_members();
        !members.is_changing()
            && usize::from(members.target) + self.sets().removed().set_count()
                == usize::from(self.sets().count())
    }

    /// The membership under which an operation starts.
    pub(super) async fn members(&self) -> Result<Members> {
        let read_at = self.registers.state.members_read_at.get();
        if !self.are_on_all_sets()
            && read_at.is_none_or(|at| self.runtime().now().since(at) >= REFRESH_INTERVAL)
        {
            self.refresh_members().await?;
        }
        Ok(self.sets().record_members())
    }

    /// Whether an operation that ran under `members` and saw `copies` is valid, because the
    /// membership has not changed meanwhile.
    pub(super) async fn is_valid(&self, members: Members, copies: &[SetCopy]) -> Result<bool> {
        if self.sets().count() == 1 {
            return Ok(true);
        }
        let promised =
            copies.iter().map(|copy| copy.state.promised.members).max().unwrap_or_default();
        self.sets().learn_record_members(promised);
        if promised > self.sets().record_members() {
            // Only the stored membership names the pool that is being removed.
            self.read_members(Targets::all(self.sets().indexes())).await?;
            self.sets().learn_record_members(promised);
            return if promised > self.sets().record_members() {
                Err(Error::Busy)
            } else {
                Ok(false)
            };
        }
        let (confirmed_at, maps) =
            (&self.registers.state.members_confirmed_at, Some(self.sets().maps_learned()));
        if !self.are_on_all_sets() || self.sets().may_rebalance() && confirmed_at.get() != maps {
            self.refresh_members().await?;
        }
        let is_valid = self.sets().record_members() == members;
        if is_valid {
            confirmed_at.set(maps);
        }
        Ok(is_valid)
    }

    /// Reads the membership from at least one set.
    pub fn refresh_members(&self) -> LocalBoxFuture<'_, Result<()>> {
        let sets: Vec<_> = self.sets().indexes().collect();
        let first = Members::stable(sets.len() as u16).read_quorum().max(2);
        // The end of a membership change may have reached only some sets, so ask all during one.
        self.read_members(match self.sets().record_members().is_changing() {
            true => Targets::all(sets.into_iter()),
            false => self.some_of(sets, first),
        })
    }

    fn read_members(&self, targets: Targets) -> LocalBoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let key = members_key();
            let query = |set| self.read_copy(set, &key);
            // A set that was just added stores no membership even if the others do, so its empty
            // reply proves nothing.
            let knows = |copy: &SetCopy| copy.record().is_some() || copy.set == LEGACY_RECORD_SET;
            let gathered = self.gather(targets, &query, &|copies| copies.iter().any(knows)).await;
            if !gathered.replies.iter().any(knows) {
                return Err(gathered.error());
            }
            for copy in &gathered.replies {
                self.learn_stored_members(copy)?;
            }
            self.registers.state.members_read_at.set(Some(self.runtime().now()));
            Ok(())
        })
    }

    /// Makes every set store `members` or a later membership, and learns what they store.
    pub(super) fn announce(&self, members: Members) -> LocalBoxFuture<'_, Result<()>> {
        Box::pin(async move {
            try_join_all(self.sets().indexes().map(|set| self.announce_to(set, (members, false))))
                .await?;
            self.sets().learn_record_members(members);
            Ok(())
        })
    }

    /// Records on every set that the first copy pass of the change to `members` has ended.
    pub(super) async fn announce_copied_once(&self, members: Members) -> Result<()> {
        try_join_all(self.sets().indexes().map(|set| self.announce_to(set, (members, true))))
            .await
            .map(drop)
    }

    /// Whether `set` has recorded that the first copy pass of the change to `members` has ended.
    pub(super) async fn is_copied_once(&self, set: SetIndex, members: Members) -> Result<bool> {
        Ok(self.learn_stored_members(&self.read_copy(set, &members_key()).await?)?
            > (members, false))
    }

    async fn announce_to(&self, set: SetIndex, membership: StoredMembership) -> Result<()> {
        let key = members_key();
        let before = self.read_copy_to_write(set, &key).await?;
        self.require_writable(&before)?;
        if self.learn_stored_members(&before)? >= membership {
            return Ok(());
        }
        let content = self.content(encode_membership(membership, self.sets().removals()));
        self.write_plain(&key, &before, before.unchanged(), Some(&content)).await
    }

    pub(super) fn learn_stored_members(&self, copy: &SetCopy) -> Result<StoredMembership> {
        let Some(record) = copy.record() else { return Ok((Members::LEGACY, false)) };
        let (membership, removals) = decode_membership(&record.metadata())
            .filter(|((members, _), _)| members.count() <= self.sets().count())
            .ok_or(Error::Unreadable { set: copy.set, short_by: 1 })?;
        self.sets().learn_removals(removals);
        self.sets().learn_record_members(membership.0);
        Ok(membership)
    }
}
