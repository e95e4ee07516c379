//! Finds a key's versions by [`Position`], their order across sites. Replicas arrive in any order,
//! so in a key with external ids (version ids used in replication) the slots do not give that
//! order.

use basalt_engine::record::Record;
use basalt_engine::units::{Key, SetIndex, Slot};
use basalt_net::reader::Head;
use futures_util::future::{LocalBoxFuture, try_join_all};

use super::Registers;
use super::head::KeyRead;
use super::noncurrent::Version;
use super::position::Position;
use super::version_cache::{SharedIndex, archived_below};
use crate::error::Result;
use crate::format::replication_status::VersionReplication;
use crate::version::{Removal, VersionSelector, has_external_ids};

/// Whether the head is a replica that arrived after a version with a higher position.
pub fn is_late(head: &Record) -> bool {
    has_external_ids(head)
        && head.kind().is_version()
        && VersionReplication::of(head.metadata()).is_late
}

/// Reads the versions that a key has under one head, from the highest position down.
pub struct Descending {
    set: SetIndex,
    key: Key,
    head: Head,
    index: SharedIndex,
    /// The exclusive upper bound of the positions still to be returned.
    pub bound: Option<Position>,
}

impl Descending {
    pub async fn new(registers: &Registers, set: SetIndex, key: &Key, head: &Head) -> Result<Self> {
        let index = registers.version_index(set, key, head).await?;
        Ok(Self { set, key: key.clone(), head: head.clone(), index, bound: None })
    }

    pub fn position_of(&self, version: &Version) -> Position {
        let mut slot = self.head.0;
        match (version.which, &version.archived) {
            (VersionSelector::Of(origin), _) => slot = origin,
            (VersionSelector::Null, Some(archive)) => slot.sequence = archive.slot().generation,
            (VersionSelector::Null, None) => {}
        }
        self.index.borrow().position_of(slot, &version.record)
    }

    /// Returns up to `count` more versions, or an empty list at the end.
    pub async fn next(
        &mut self,
        registers: &Registers,
        count: usize,
    ) -> Result<Vec<(Position, Version)>> {
        loop {
            let candidates = self.candidates(count);
            let Some((last, _)) = candidates.last() else { return Ok(Vec::new()) };
            self.bound = Some(*last);
            let reads = candidates.into_iter().map(|candidate| self.read(registers, candidate));
            let found: Vec<_> = try_join_all(reads).await?.into_iter().flatten().collect();
            if !found.is_empty() {
                return Ok(found);
            }
        }
    }

    /// The version with an id that was first decided in `slot`.
    pub async fn in_slot(&self, registers: &Registers, slot: Slot) -> Result<Option<Version>> {
        let (which, generation) = (VersionSelector::Of(slot), self.head.0.generation);
        match self.head_version().filter(|head| head.which == which) {
            None => {
                registers.noncurrent_version(self.set, &self.key, generation, which, false).await
            }
            head => Ok(head),
        }
    }

    fn head_version(&self) -> Option<Version> {
        Version::of_head(&KeyRead::of_head(self.head.clone()))
    }

    fn candidates(&self, count: usize) -> Vec<(Position, VersionSelector)> {
        let head = self.head_version().map(|head| (self.position_of(&head), head.which));
        let removed = Removal::of(&self.head.1).map(|removal| removal.which);
        let (skipped, below) =
            (removed.or(head.map(|(_, which)| which)), archived_below(&self.head));
        let index = self.index.borrow();
        let archived = index
            .below(self.bound)
            .filter(|(at, which)| at.slot < below && Some(*which) != skipped);
        let head = head.filter(|(at, _)| self.bound.is_none_or(|bound| *at < bound));
        let mut candidates: Vec<_> = archived.take(count).chain(head).collect();
        candidates.sort_by_key(|(at, _)| std::cmp::Reverse(*at));
        candidates.truncate(count);
        candidates
    }

    async fn read(
        &self,
        registers: &Registers,
        (position, which): (Position, VersionSelector),
    ) -> Result<Option<(Position, Version)>> {
        if let Some(head) = self.head_version().filter(|head| head.which == which) {
            return Ok(Some((position, head)));
        }
        let generation = self.head.0.generation;
        let version =
            registers.noncurrent_version(self.set, &self.key, generation, which, false).await?;
        // A later null version may have taken over the version key.
        let version = version.filter(|version| self.position_of(version).slot == position.slot);
        if version.is_none() {
            self.index.borrow_mut().note_removed(position);
        }
        Ok(version.map(|version| (position, version)))
    }
}

impl Registers {
    /// The version with the highest position, other than `except`.
    pub fn highest_version<'a>(
        &'a self,
        (set, key): (SetIndex, &'a Key),
        head: &'a Head,
        except: Option<VersionSelector>,
    ) -> LocalBoxFuture<'a, Result<Option<(Position, Version)>>> {
        Box::pin(async move {
            let mut versions = Descending::new(self, set, key, head).await?;
            loop {
                match versions.next(self, 1).await?.pop() {
                    Some((_, version)) if Some(version.which) == except => {}
                    found => return Ok(found),
                }
            }
        })
    }

    /// The position of the current version. A replicated head normally gives it without any read.
    pub(crate) async fn highest_position(
        &self,
        at: (SetIndex, &Key),
        read: &KeyRead,
    ) -> Result<Option<Position>> {
        let Some(head @ (slot, record)) = read.head() else { return Ok(None) };
        if !record.kind().is_version() && Removal::of(record).is_none() {
            return Ok(None);
        }
        if record.extension().external_id.is_some() && !is_late(record) {
            return Ok(Some(Position::of(*slot, record, None)));
        }
        Ok(self.highest_version(at, head, None).await?.map(|(position, _)| position))
    }

    /// The version that is current once `removed` is gone.
    pub async fn next_current(
        &self,
        (set, key): (SetIndex, &Key),
        head: &Head,
        removed: VersionSelector,
    ) -> Result<Option<VersionSelector>> {
        if !has_external_ids(&head.1) {
            return self.newest_noncurrent(set, key, head.0.generation, removed).await;
        }
        let highest = self.highest_version((set, key), head, Some(removed)).await?;
        Ok(highest.map(|(_, version)| version.which))
    }
}
