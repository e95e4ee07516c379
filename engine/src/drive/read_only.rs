//! Opening the only drive of a set when an index page that opening needs is unreadable.
//!
//! No other drive can supply the lost rows, and without them the drive cannot tell which space is free. So it changes
//! nothing, and serves reads of all other keys: the journal is laid over the last checkpoint, in memory only.

use std::time::Duration;

use super::State;
use super::opening::LoadedDrive;
use super::page_loader::Reader;
use super::rebuild::read_apart;
use crate::error::{Class, Result};
use crate::index::journal_overlay::JournalOverlay;
use crate::index::memory::RequiredRows;
use crate::seam::{Runtime, Storage};
use crate::superblock::Superblock;
use crate::yielding::ITEMS_PER_YIELD;

impl LoadedDrive {
    /// Does nothing for a healthy drive, one that has peers, or one that has lost more than index pages.
    pub(super) async fn make_read_only_if_alone(
        &mut self,
        runtime: &impl Runtime,
        storage: &impl Storage,
        superblock: Superblock,
    ) -> Result<()> {
        let first = self.state.get_mut();
        if first.damage.is_none() || first.format1.is_some() || superblock.map.drive_count() > 1 {
            return Ok(());
        }
        let (root, memory_bytes) = (superblock.root, first.index.memory_limit());
        let turn = async || runtime.sleep(Duration::ZERO).await;
        let (apart, journaled) = match read_apart(storage, superblock, memory_bytes, turn).await {
            Err(error) if error.class() == Class::Drive => return Ok(()),
            read => read?,
        };
        Reader { storage, state: &apart.state, durable: 0, turn }.overlay(journaled).await?;
        let mut state = State { is_read_only: true, ..apart.state.into_inner() };
        state.superblock.root = root;
        (state.damage, state.lost_page) = (first.damage.take(), first.lost_page.take());
        state.index.tree.losses = std::mem::take(&mut first.index.tree.losses);
        std::mem::replace(first, state).forget_index(runtime);
        Ok(())
    }
}

impl<S: Storage, T: AsyncFn()> Reader<'_, S, T> {
    async fn overlay(&self, journaled: JournalOverlay) -> Result<()> {
        for key in journaled.certified_keys() {
            if self.try_load_rows(&RequiredRows::digest(key)).await? {
                let index = &mut self.state.borrow_mut().index;
                let state = index.key(key).cloned();
                if let Some((key, state)) = state.and_then(|it| journaled.update(key.clone(), it)) {
                    index.overlay_key(&key, state);
                }
            }
        }
        for (number, (key, state)) in journaled.keys.into_iter().enumerate() {
            self.state.borrow_mut().index.overlay_key(&key, state);
            self.yield_after(number).await;
        }
        for (number, (payload, entry)) in journaled.payloads.into_iter().enumerate() {
            self.state.borrow_mut().index.overlay_payload(payload, entry);
            self.yield_after(number).await;
        }
        for entry in journaled.others {
            self.state.borrow_mut().replay(entry);
        }
        Ok(())
    }

    async fn yield_after(&self, number: usize) {
        if (number + 1).is_multiple_of(ITEMS_PER_YIELD) {
            (self.turn)().await;
        }
    }
}
