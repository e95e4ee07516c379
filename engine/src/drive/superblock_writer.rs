//! The transition from one data file to several. A release that supports only one file would miss
//! the data in the others, so the superblock switches to a format that it rejects before the second
//! file is created.

use super::Drive;
use crate::error::{Error, Result};
use crate::removed_pools::RemovedPools;
use crate::seam::{Runtime, Storage};
use crate::superblock::{self, Copies, Superblock};
use crate::units::{BlockCount, BlockIndex};

impl<R: Runtime, S: Storage> Drive<R, S> {
    /// Grows the storage to `length`.
    pub(super) async fn grow_to(&self, length: BlockCount) -> Result<()> {
        let has_several = self.state.borrow().superblock.files.are_several;
        if !has_several && length > self.storage.first_file_max() {
            self.allow_several_files().await.inspect_err(|error| self.fence(error.clone()))?;
        }
        self.storage.grow(length).await
    }

    /// Makes the list durable, unless the drive has a later one.
    pub(super) async fn record_removed_pools(&self, removed: RemovedPools) -> Result<()> {
        if self.state.borrow().superblock.sets.removed >= removed {
            return Ok(());
        }
        self.check_writable()?;
        let written = self.rewrite_superblock(|superblock| superblock.learn_removed(removed)).await;
        written.map(drop).inspect_err(|error| self.fence(error.clone()))
    }

    /// Changes the stored superblock without a checkpoint, which may be waiting for space.
    async fn rewrite_superblock(&self, change: impl Fn(&mut Superblock)) -> Result<Superblock> {
        let _turn = self.superblock_lock.lock().await;
        self.journal.check()?;
        let sequence = self.state.borrow().superblock.sequence;
        let salt = self.state.borrow().superblock.salt;
        let copies = Copies::read(&*self.storage).await?;
        let own = copies.chosen().filter(|found| (found.sequence, found.salt) == (sequence, salt));
        let mut next =
            own.cloned().ok_or(Error::Corrupt { what: "the superblock", at: BlockIndex(0) })?;
        // As at a checkpoint: a new superblock must not make an overwritten drive pass for whole.
        self.check_superblock(next.drive).await?;
        next.sequence += 1;
        change(&mut next);
        superblock::write(&*self.storage, &next).await?;
        let superblock = &mut self.state.borrow_mut().superblock;
        superblock.sequence = next.sequence;
        change(superblock);
        Ok(next)
    }

    async fn allow_several_files(&self) -> Result<()> {
        let next =
            self.rewrite_superblock(|superblock| superblock.files.are_several = true).await?;
        tracing::info!(
            set = next.set.0,
            position = next.position,
            "drive extended with an additional data file and upgraded to format {}: releases \
             before 0.2.0 can no longer open it",
            next.stored_format()
        );
        Ok(())
    }
}
