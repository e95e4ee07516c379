//! The kinds of move, and how far one has come according to a node's records.

use basalt_engine::record::{Kind, Layout};
use basalt_engine::units::{Key, Keyspace, SetIndex};
use basalt_net::layout::PARTITIONS;
use basalt_sets::register::range::Range;
use basalt_store::{Result, StorageClass};
use futures_util::future::try_join_all;

use super::contents::{ARCHIVE, Archived};
use crate::node::SimStore;
use crate::overflow;

/// The set that data leaves, if it moves between pools.
pub(super) const SOURCE: SetIndex = SetIndex(0);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Move {
    Rebalance,
    Decommission,
    Reshape,
    /// To the second pool, and back.
    Overflow,
    Widening,
    Parity,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Phase {
    Before,
    During,
    After,
}

impl Move {
    pub(super) const ALL: [Self; 6] = [
        Self::Rebalance,
        Self::Decommission,
        Self::Reshape,
        Self::Overflow,
        Self::Widening,
        Self::Parity,
    ];

    pub(super) fn removes_pool(self) -> bool {
        matches!(self, Self::Decommission | Self::Reshape)
    }

    /// Whether the move has yet to copy the data of a version whose key has its final set.
    pub(super) async fn awaits(self, store: &SimStore, version: &Archived) -> Result<bool> {
        let object = store.objects().object(ARCHIVE, &version.key, version.name, false).await?;
        let home = store.registers().place(ARCHIVE, &version.key).set;
        let (sets, io) = (store.sets(), store.payload_io());
        let is_due = |layout: &Layout| match self {
            Self::Widening => layout.bytes > 50_000 && layout.shards() < sets.drive_count(home),
            Self::Parity => layout.parity_shards != sets.parity(home, StorageClass::Standard),
            _ => layout.set != home.0,
        };
        Ok(io.payloads_of(&object.key, &object.record).await?.iter().any(is_due))
    }

    /// The versions for which [`Self::awaits`] holds.
    pub(super) async fn awaited(
        self,
        store: &SimStore,
        archive: &[Archived],
    ) -> Result<Vec<Archived>> {
        let awaits = try_join_all(archive.iter().map(|it| self.awaits(store, it))).await?;
        Ok(archive.iter().zip(awaits).filter(|(_, due)| *due).map(|(it, _)| it.clone()).collect())
    }

    /// Whether keys have begun to move between pools. A move that is not open yet may be taken back.
    pub(super) async fn moves_keys(self, store: &SimStore) -> Result<bool> {
        let assignment = store.registers().current_assignment().await?;
        let (counts, moves) = (assignment.counts(), assignment.moves());
        let unopened = moves.iter().filter(|one| !one.is_open).map(|one| one.partitions.len());
        // A move has several steps, and the target keeps the partitions of earlier ones.
        let at_first = if self == Self::Decommission { PARTITIONS / 2 } else { 0 };
        let least = usize::from(at_first) + unopened.sum::<usize>();
        Ok(counts.get(1).is_some_and(|count| usize::from(*count) > least))
    }

    /// `is_ordered` says whether the operator has done what starts the move.
    pub(super) async fn phase(
        self,
        store: &SimStore,
        archive: &[Archived],
        is_ordered: bool,
    ) -> Result<Phase> {
        let assignment = store.registers().current_assignment().await?;
        let awaited = self.awaited(store, archive).await?.len();
        let (has_begun, has_work) = match self {
            Self::Rebalance => (
                self.moves_keys(store).await?,
                awaited > 0 || assignment.has_moves_left() || has_forwarded_data(store).await?,
            ),
            Self::Decommission | Self::Reshape => (
                self.moves_keys(store).await?,
                assignment.decommission().is_some()
                    || assignment.counts()[usize::from(SOURCE.0)] > 0,
            ),
            Self::Overflow => {
                let has_work = awaited > 0 || overflow::remaining(store).await?.is_some();
                (is_ordered || has_work, has_work)
            }
            Self::Widening => (awaited < archive.len(), awaited > 0),
            Self::Parity => (is_ordered && awaited < archive.len(), awaited > 0),
        };
        Ok(match (has_begun, has_work) {
            (false, _) => Phase::Before,
            (true, true) => Phase::During,
            (true, false) => Phase::After,
        })
    }
}

async fn has_forwarded_data(store: &SimStore) -> Result<bool> {
    let registers = store.for_records().registers();
    for space in [Keyspace::Objects, Keyspace::Versions] {
        for bucket in store.sets().incarnations(SOURCE, &[space]).await? {
            let mut range = Range::all(SOURCE, Key::new(space, bucket, b"")).with_forwarded();
            while let Some((_, record)) = range.next_here(&registers).await? {
                if record.kind() == Kind::Moved && record.payload_count() > 0 {
                    return Ok(true);
                }
            }
        }
    }
    Ok(false)
}
