//! Takes snapshots of all drives of a one-node deployment at one moment, and reads them for
//! `basalt backup`.
//!
//! No drive resumes its journal before all have paused, so the snapshots together are what a power
//! cut would have left. The drives keep all state, and any core can serve any step.

use std::time::Duration;

use basalt_engine::format::Extent;
use basalt_engine::removed_pools::RemovedPools;
use basalt_engine::request::{Reply, Request};
use basalt_engine::seam::{Clock, Random};
use basalt_engine::snapshot::{Answer, Step, Verification};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{BlockCount, BlockIndex, DriveIndex, SetIndex};
use basalt_sets::placement::assignment::control::Decommission;
use basalt_store::{Error, Result, StorageClass, Store};
use futures_util::future::join_all;

/// Shorter than the pause that a drive allows, so that the others are still paused when one is
/// found not to respond.
const PAUSE_WITHIN: Duration = Duration::from_millis(500);
const STEP_WITHIN: Duration = Duration::from_secs(90);
/// How long a backup waits for the last step of a decommission.
const REMOVAL_WITHIN: Duration = Duration::from_secs(10);

type Position = (SetIndex, DriveIndex);

/// A backup that may have begun on another core.
pub struct Backup {
    store: Store,
    pub id: u64,
}

pub struct DriveSnapshot {
    pub position: Position,
    /// The length of the drive's copy and the extents of its superblock and journal, or why the
    /// drive is left out.
    pub taken: std::result::Result<(BlockCount, Vec<Extent>), String>,
}

impl Backup {
    pub fn of(store: &Store, id: u64) -> Self {
        Self { store: store.clone(), id }
    }

    /// Takes the snapshots, and lists all drives by set and position. Offline drives are left out if
    /// the parity covers them.
    pub async fn begin(store: &Store) -> Result<(Self, Vec<DriveSnapshot>)> {
        let backup = Self::of(store, store.runtime().random_u64());
        backup.check_possible()?;
        let removed = backup.await_recorded_removal().await?;
        let taken = backup.take().await;
        let taken = backup.check_same_pools(removed).and(taken);
        if taken.is_err() {
            backup.end().await;
        }
        taken.map(|drives| (backup, drives))
    }

    fn check_possible(&self) -> Result<()> {
        let mailbox = self.store.sets().mailbox();
        let reason = if self
            .positions()
            .any(|(set, drive)| mailbox.remote_node(set, drive).is_some())
        {
            "this deployment has several nodes. Replicate its buckets, or copy its drives while all nodes \
             are stopped (docs/runbooks/backup-and-restore.md)"
        } else if self.store.minio().may_have_keys() {
            "some objects are still in MinIO's files, which a backup does not hold. Finish `basalt minio \
             convert` first"
        } else {
            return Ok(());
        };
        Err(Error::Backup { reason: reason.to_owned(), is_temporary: false })
    }

    /// Returns the pools that the backup leaves out. A node starts without a pool only if the other
    /// drives record its removal, which they do a moment after the cores have stopped using it.
    async fn await_recorded_removal(&self) -> Result<RemovedPools> {
        let (runtime, registers) = (self.store.runtime(), self.store.registers());
        let deadline = runtime.now().plus(REMOVAL_WITHIN);
        loop {
            let removed = self.store.sets().removed();
            if removed.is_empty() {
                return Ok(removed);
            }
            let assignment = registers.current_assignment().await?;
            let is_gone = |one: &Decommission| removed.contains(SetIndex(one.sets.start));
            if !assignment.decommission().is_some_and(is_gone) {
                return Ok(removed);
            }
            if runtime.now() >= deadline {
                return Err(pool_removal());
            }
            runtime.sleep(REMOVAL_WITHIN / 100).await;
        }
    }

    fn check_same_pools(&self, removed: RemovedPools) -> Result<()> {
        if self.store.sets().removed() == removed { Ok(()) } else { Err(pool_removal()) }
    }

    fn failure_to_read(&self, at: Position, reply: Option<Reply>) -> Error {
        if self.store.sets().removed().contains(at.0) { pool_removal() } else { failure(at, reply) }
    }

    async fn take(&self) -> Result<Vec<DriveSnapshot>> {
        let paused =
            join_all(self.positions().map(|at| self.ask(at, Step::Pause, PAUSE_WITHIN))).await;
        let resume = async |(position, paused): (Position, Option<Reply>)| {
            let reply = match paused {
                Some(Reply::Done) => self.ask(position, Step::Resume, STEP_WITHIN).await,
                // The drive acknowledges nothing, so it may as well have been lost before.
                Some(Reply::Failed(error))
                    if !matches!(error, basalt_engine::Error::Limit { .. }) =>
                {
                    return Ok(DriveSnapshot { position, taken: Err(error.to_string()) });
                }
                other => other,
            };
            match reply {
                Some(Reply::Snapshot(Answer::Taken { length, head })) => {
                    Ok(DriveSnapshot { position, taken: Ok((length, head)) })
                }
                other => Err(failure(position, other)),
            }
        };
        let drives = join_all(self.positions().zip(paused).map(resume)).await;
        let drives = drives.into_iter().collect::<Result<Vec<_>>>()?;
        self.check_enough(&drives).map(|()| drives)
    }

    fn check_enough(&self, drives: &[DriveSnapshot]) -> Result<()> {
        let sets = self.store.sets();
        for of_set in drives.chunk_by(|one, next| one.position.0 == next.position.0) {
            let set = of_set[0].position.0;
            let is_current =
                |it: &&DriveSnapshot| it.taken.is_ok() && sets.is_voting(set, it.position.1);
            let (current, all) = (of_set.iter().filter(is_current).count(), of_set.len());
            if current + usize::from(sets.parity(set, StorageClass::Standard)) < all {
                let cause = of_set.iter().find_map(|it| it.taken.as_ref().err());
                let reason = format!(
                    "erasure set {} has only {current} of {all} drives online ({}). `basalt export` reads what \
                     is left on damaged drives",
                    set.0 + 1,
                    cause.map_or("the others are healing", String::as_str)
                );
                return Err(Error::Backup { reason, is_temporary: true });
            }
        }
        Ok(())
    }

    /// Has a drive verify the shards of its snapshot, and returns how far it is.
    pub async fn verify(&self, at: Position) -> Result<Verification> {
        match self.ask(at, Step::Verify, STEP_WITHIN).await {
            Some(Reply::Snapshot(Answer::Verifying(verification))) => Ok(*verification),
            other => Err(self.failure_to_read(at, other)),
        }
    }

    /// The extents that a drive's copy needs from block `from` on, and where they continue.
    pub async fn extents(
        &self,
        at: Position,
        from: BlockIndex,
    ) -> Result<(Vec<Extent>, Option<BlockIndex>)> {
        match self.ask(at, Step::Extents(from), STEP_WITHIN).await {
            Some(Reply::Snapshot(Answer::Extents { extents, next })) => Ok((extents, next)),
            other => Err(self.failure_to_read(at, other)),
        }
    }

    /// The bytes of `extents`, and how many of their blocks were unreadable and are zeros.
    pub async fn read(&self, at: Position, extents: Vec<Extent>) -> Result<(Vec<u8>, u64)> {
        match self.ask(at, Step::Read(extents), STEP_WITHIN).await {
            Some(Reply::Snapshot(Answer::Blocks { bytes, unreadable })) => Ok((bytes, unreadable)),
            other => Err(self.failure_to_read(at, other)),
        }
    }

    /// Keeps the snapshots for another [`basalt_engine::snapshot::LEASE`]. One that has ended fails its next read.
    pub async fn renew(&self) {
        join_all(self.positions().map(|at| self.ask(at, Step::Renew, PAUSE_WITHIN))).await;
    }

    pub async fn end(&self) {
        join_all(self.positions().map(|at| self.ask(at, Step::End, PAUSE_WITHIN))).await;
    }

    fn positions(&self) -> impl Iterator<Item = Position> {
        let sets = self.store.sets();
        let drives = move |set| sets.all_drives(set).into_iter().map(move |drive| (set, drive));
        sets.indexes().flat_map(drives)
    }

    async fn ask(&self, at: Position, step: Step, within: Duration) -> Option<Reply> {
        if !self.positions().any(|known| known == at) {
            return None;
        }
        let request = || Request::Snapshot { id: self.id, step: step.clone() };
        let mut replies =
            self.store.sets().poll(at.0, DriveSet::from_iter([at.1]), within, request).await;
        replies.pop().map(|(_, reply)| reply)
    }
}

fn pool_removal() -> Error {
    let reason = "a pool is being removed. Take the backup again when its decommission is complete";
    Error::Backup { reason: reason.to_owned(), is_temporary: true }
}

fn failure((set, drive): Position, reply: Option<Reply>) -> Error {
    let cause = match reply {
        Some(Reply::Failed(basalt_engine::Error::Limit { limit: 1, .. })) => {
            "another backup is running".to_owned()
        }
        Some(Reply::Failed(error)) => error.to_string(),
        _ => "it did not respond in time".to_owned(),
    };
    let reason = format!("drive {} of erasure set {}: {cause}", drive.0 + 1, set.0 + 1);
    Error::Backup { reason, is_temporary: true }
}
