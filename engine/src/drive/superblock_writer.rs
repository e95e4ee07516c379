//! Serialises the writes of an open drive's superblock, and detects that it was overwritten.

use std::cell::RefCell;
use std::rc::Rc;

use futures_util::lock::{Mutex, MutexGuard};

use super::{Drive, State};
use crate::error::{Error, Result};
use crate::removed_pools::RemovedPools;
use crate::seam::{Runtime, Storage};
use crate::superblock::{self, Copies, Superblock};
use crate::units::{BlockCount, BlockIndex, DriveId};

/// The number of failed checks after which the superblock counts as overwritten.
const READ_ATTEMPTS: usize = 3;

pub(super) struct SuperblockWriter<S> {
    storage: Rc<S>,
    lock: Mutex<()>,
}

impl<S: Storage> SuperblockWriter<S> {
    pub(super) fn new(storage: Rc<S>) -> Self {
        Self { storage, lock: Mutex::new(()) }
    }

    /// Takes the lock that a writer must hold while it replaces the superblock.
    pub(super) async fn lock(&self) -> MutexGuard<'_, ()> {
        self.lock.lock().await
    }

    /// Checks that the stored superblock belongs to drive `of` and is current. A read that overlaps
    /// several writes may see unrelated copies, so it is repeated.
    pub(super) async fn check(&self, state: &RefCell<State>, of: DriveId) -> Result<()> {
        let mut error = Error::Corrupt { what: "the superblock", at: BlockIndex(0) };
        for _ in 0..READ_ATTEMPTS {
            let written = state.borrow().superblock.sequence;
            let copies = Copies::read_first_four(&*self.storage).await?;
            match copies.chosen().filter(|_| copies.are_of(of)) {
                Some(found) if found.sequence >= written => return Ok(()),
                Some(_) => {
                    error = Error::Unavailable {
                        reason: "it was overwritten with an older copy of itself",
                    }
                }
                None => {}
            }
        }
        Err(error)
    }

    /// Changes the stored superblock without a checkpoint, which may be waiting for space.
    async fn rewrite(
        &self,
        drive: &Drive<impl Runtime, S>,
        change: impl Fn(&mut Superblock),
    ) -> Result<Superblock> {
        let _turn = self.lock().await;
        drive.journal.check()?;
        let sequence = drive.state.borrow().superblock.sequence;
        let salt = drive.state.borrow().superblock.salt;
        let copies = Copies::read_first_four(&*self.storage).await?;
        let own = copies.chosen().filter(|found| (found.sequence, found.salt) == (sequence, salt));
        let mut next =
            own.cloned().ok_or(Error::Corrupt { what: "the superblock", at: BlockIndex(0) })?;
        // As in a checkpoint: a new superblock must not make an overwritten drive look healthy.
        self.check(&drive.state, next.drive).await?;
        next.sequence += 1;
        change(&mut next);
        superblock::write(&*self.storage, &next).await?;
        let superblock = &mut drive.state.borrow_mut().superblock;
        superblock.sequence = next.sequence;
        change(superblock);
        Ok(next)
    }

    /// Grows the storage. Before a second data file is created, the superblock switches to a format
    /// that releases with one data file reject: they would miss the data in the others.
    pub(super) async fn grow(&self, drive: &Drive<impl Runtime, S>, to: BlockCount) -> Result<()> {
        let has_several = drive.state.borrow().superblock.files.are_several;
        if !has_several && to > self.storage.first_file_max() {
            let next = self.rewrite(drive, |superblock| superblock.files.are_several = true).await;
            let next = next.inspect_err(|error| drive.fence(error.clone()))?;
            tracing::info!(
                set = next.set.0,
                position = next.position,
                "drive extended with an additional data file and upgraded to format {}: releases \
                 before 0.2.0 can no longer open it",
                next.stored_format()
            );
        }
        self.storage.grow(to).await
    }
}

impl<R: Runtime, S: Storage> Drive<R, S> {
    /// Whether the stored superblock is the one this drive wrote last, so no other writer has
    /// touched it.
    pub async fn is_untouched(&self) -> Result<bool> {
        let last = || self.state.borrow().superblock.sequence;
        let before = last();
        let copies = Copies::read_first_four(&*self.storage).await?;
        // The next superblock may be in the middle of being written.
        let newest = last() + u64::from(self.superblock_writer.lock.try_lock().is_none());
        let is_last = |chosen: &Superblock| {
            chosen.drive == self.id() && (before..=newest).contains(&chosen.sequence)
        };
        Ok(copies.chosen().is_some_and(is_last))
    }

    /// Makes the number of erasure sets durable, unless the stored number is at least as high. The
    /// drive is no longer provisional afterwards.
    pub(super) async fn record_set_count(&self, formed: u16, last_pool: u64) -> Result<()> {
        if self.state.borrow().superblock.sets.formed >= formed && !self.is_provisional() {
            return Ok(());
        }
        self.check_writable()?;
        let raise = |it: &mut Superblock| {
            if formed > it.sets.formed {
                (it.sets.formed, it.sets.last_pool) = (formed, last_pool);
            }
            it.provisional = false;
        };
        let written = self.superblock_writer.rewrite(self, raise).await;
        written.map(drop).inspect_err(|error| self.fence(error.clone()))
    }

    /// Makes the list of removed pools durable, unless the drive already has a newer list.
    pub(super) async fn record_removed_pools(&self, removed: RemovedPools) -> Result<()> {
        if self.state.borrow().superblock.sets.removed >= removed {
            return Ok(());
        }
        self.check_writable()?;
        let written = self.superblock_writer.rewrite(self, |it| it.learn_removed(removed)).await;
        written.map(drop).inspect_err(|error| self.fence(error.clone()))
    }
}
