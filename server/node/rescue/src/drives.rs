//! The drives of a rescue: where each belongs, whether it is current, and reads from all of them.
//!
//! A drive is *current* if it may take part in a read quorum: it has lost no journal batch, it
//! votes in its set's newest map, and no other drive proves it to be an old copy. That affects
//! only the report. Every drive is read.

mod placement;

use std::collections::{BTreeMap, BTreeSet};

use basalt_engine::Error;
use basalt_engine::acceptor::KeyState;
use basalt_engine::drive::rescue::RescuedDrive;
use basalt_engine::request::Reply;
use basalt_engine::seam::Storage;
use basalt_engine::units::{DeploymentId, DriveIndex, Key, PayloadId, SetIndex};
use futures_util::future::join_all;

use crate::report::Finding;

pub use placement::SeveralDeployments;

pub struct GivenDrive<S> {
    /// Its path, for the report.
    pub name: String,
    pub drive: RescuedDrive<S>,
}

pub(crate) struct PlacedDrive<S> {
    pub(crate) name: String,
    pub(crate) drive: RescuedDrive<S>,
    pub(crate) set: SetIndex,
    /// `None` if nothing tells it. The drive then has only whole copies, which fit any position.
    pub(crate) position: Option<DriveIndex>,
    pub(crate) is_current: bool,
}

/// The states that the drives have of one key, each with the number of its drive.
pub(crate) type States = Vec<(usize, KeyState)>;

/// The keys of all drives from some position on.
#[derive(Default)]
pub(crate) struct MergedPage {
    pub(crate) keys: BTreeMap<Key, States>,
    /// The last key that the page covers. `None` if no other follows.
    pub(crate) end: Option<Key>,
}

impl MergedPage {
    pub(crate) fn end_at(&mut self, end: Option<Key>) {
        self.end = self.end.take().into_iter().chain(end).min();
        if let Some(end) = &self.end {
            self.keys.retain(|key, _| key <= end);
        }
    }
}

pub(crate) struct Drives<S> {
    pub(crate) all: Vec<PlacedDrive<S>>,
    /// `None` if no drive has a superblock.
    pub(crate) deployment: Option<DeploymentId>,
    pub(crate) founded_sets: u16,
    /// The number of drives that each set had, or 0 if no map of it is left.
    pub(crate) widths: Vec<usize>,
    /// What the placement found out about drives and sets.
    pub(crate) findings: Vec<Finding>,
}

impl<S: Storage> Drives<S> {
    pub(crate) fn has_set(&self, set: u16) -> bool {
        usize::from(set) < self.widths.len()
    }

    /// With fewer current drives, an acknowledged write may be on none of them.
    pub(crate) fn read_quorum(&self, set: SetIndex) -> usize {
        self.widths[usize::from(set.0)].div_ceil(2).max(1)
    }

    pub(crate) fn write_quorum(&self, set: SetIndex) -> usize {
        self.widths[usize::from(set.0)] / 2 + 1
    }

    pub(crate) fn current(&self, set: SetIndex) -> impl Iterator<Item = &PlacedDrive<S>> {
        self.all.iter().filter(move |it| it.set == set && it.is_current)
    }

    /// Whether `drives` of `set` make a read quorum. Copies of one drive count once.
    pub(crate) fn is_quorum<'a>(
        &self,
        set: SetIndex,
        drives: impl Iterator<Item = &'a PlacedDrive<S>>,
    ) -> bool {
        BTreeSet::from_iter(drives.map(|it| it.position)).len() >= self.read_quorum(set)
    }

    /// Whether a read quorum of current drives has lost no page that may have a state of `key`.
    pub(crate) async fn are_certain_of(&self, set: SetIndex, key: &Key) -> bool {
        let mut certain = Vec::new();
        for drive in self.current(set) {
            certain.extend(drive.drive.is_certain_of(key).await.then_some(drive));
        }
        self.is_quorum(set, certain.into_iter())
    }

    /// Whether any record may be missing, as far as the pages that were read so far show.
    pub(crate) fn may_lack_records(&self) -> bool {
        !self.findings.is_empty() || self.all.iter().any(|it| it.drive.has_lost_pages())
    }

    pub(crate) async fn states(&self, key: &Key) -> States {
        let states = join_all(self.all.iter().map(|it| it.drive.states(key))).await;
        let numbered =
            |(number, states): (usize, Vec<_>)| states.into_iter().map(move |it| (number, it));
        states.into_iter().enumerate().flat_map(numbered).collect()
    }

    /// The keys from the stored form `from` on that begin with `prefix`, about `limit` of them.
    pub(crate) async fn page(&self, from: &[u8], prefix: &[u8], limit: usize) -> MergedPage {
        let pages = join_all(self.all.iter().map(|it| it.drive.page(from, prefix, limit))).await;
        let end = pages.iter().filter_map(|page| page.end.clone()).min();
        let mut merged = MergedPage { keys: BTreeMap::new(), end };
        for (number, page) in pages.into_iter().enumerate() {
            for (key, state) in page.states {
                if merged.end.as_ref().is_none_or(|end| key <= *end) {
                    merged.keys.entry(key).or_default().push((number, state));
                }
            }
        }
        merged
    }

    /// Every drive that has stood at a position.
    fn at(&self, set: SetIndex, position: DriveIndex) -> impl Iterator<Item = &RescuedDrive<S>> {
        let placed =
            self.all.iter().filter(move |it| it.set == set && it.position == Some(position));
        let unplaced = self.all.iter().filter(move |it| it.set == set && it.position.is_none());
        placed.chain(unplaced).map(|it| &it.drive)
    }

    pub(crate) async fn holds(
        &self,
        set: SetIndex,
        position: DriveIndex,
        payload: PayloadId,
    ) -> bool {
        for drive in self.at(set, position) {
            if drive.holds(payload).await {
                return true;
            }
        }
        false
    }

    pub(crate) async fn read_small(
        &self,
        (set, position): (SetIndex, DriveIndex),
        payload: PayloadId,
    ) -> Reply {
        let mut failure = Error::PayloadMissing { payload };
        for drive in self.at(set, position) {
            match drive.read_small(payload).await {
                Ok(shard) => return Reply::Small(shard),
                Err(Error::PayloadMissing { .. }) => {}
                Err(error) => failure = error,
            }
        }
        Reply::Failed(failure)
    }

    pub(crate) async fn read_run(
        &self,
        (set, position): (SetIndex, DriveIndex),
        payload: PayloadId,
        (first_block, blocks): (u64, u64),
    ) -> Reply {
        let mut best = Err(Error::PayloadMissing { payload });
        for drive in self.at(set, position) {
            match drive.read_run(payload, first_block, blocks).await {
                Ok(run) if run.is_intact => return Reply::Run(run.read),
                Err(Error::PayloadMissing { .. }) => {}
                outcome => best = best.or(outcome),
            }
        }
        best.map_or_else(Reply::Failed, |run| Reply::Run(run.read))
    }
}
