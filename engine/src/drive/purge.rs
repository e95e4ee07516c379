//! The drive's side of the purge (`docs/internals/membership.md`, "Purge"): reports and removes
//! purgeable keys.
//!
//! Invariants:
//! - A key is reported as purgeable only when that state is durable, including its certificate.
//! - A key is purged only under the requester's map, and only if it has not changed since.
//! - A drive that fell behind its erasure set never holds both its old keys and a current map.

use std::rc::Rc;

use bytes::Bytes;

use super::scan::{Selection, page_limit, scan_entry};
use super::{Drive, State};
use crate::acceptor::KeyState;
use crate::error::{Error, Result};
use crate::format::Entry;
use crate::generation::is_left_behind;
use crate::index::memory::RequiredRows;
use crate::index::rows::key_of;
use crate::journal::Mutation;
use crate::request::{Reply, SetMap};
use crate::seam::{Runtime, Storage};
use crate::units::{Epoch, Key, Slot};
use crate::yielding::ITEMS_PER_YIELD;

/// Keys purged per mutation. This many keys of maximum length fit in a batch of a small journal.
const PURGED_AT_ONCE: usize = 32;

impl<R: Runtime, S: Storage> Drive<R, S> {
    pub(super) async fn purgeable(
        self: &Rc<Self>,
        epoch: Epoch,
        after: Option<Key>,
        limit: u32,
    ) -> Result<Reply> {
        if let Some(refused) = self.refuse_epoch(epoch) {
            return Ok(refused);
        }
        let purgeable = self.scan_purgeable(after, limit).await?;
        Ok(self.refuse_epoch(epoch).unwrap_or(purgeable))
    }

    /// Lists purgeable keys. Unlike other scans, this omits keys whose state changed before their
    /// rows were loaded.
    async fn scan_purgeable(self: &Rc<Self>, mut after: Option<Key>, limit: u32) -> Result<Reply> {
        let limit = page_limit(limit);
        let (mut entries, mut more) = (Vec::new(), true);
        while more && entries.len() < limit {
            let count = ITEMS_PER_YIELD.min(limit - entries.len());
            let mut spent = Selection::Spent.after(after.as_ref());
            let keys = self.reader().next(&mut spent, count, key_of).await?;
            (more, after) = (keys.len() == count, keys.last().cloned());
            self.load_rows(&RequiredRows { keys: &keys, ..RequiredRows::default() }).await?;
            entries.extend(keys.into_iter().filter_map(|key| {
                let state = self.state.borrow();
                state.index.key(&key).filter(|known| known.is_purgeable())?;
                let (digest, _) = state.digest(&key);
                scan_entry(key, &digest)
            }));
            self.yield_now().await;
        }
        // A key may be reported as purgeable only once its certificate is durable. No other reply
        // waits for certificates.
        self.durable(self.journal.last()).await?;
        Ok(Reply::Scanned { entries, more })
    }

    pub(super) async fn purge(
        self: &Rc<Self>,
        epoch: Epoch,
        purgeable: &[(Key, Slot)],
    ) -> Result<Reply> {
        for purgeable in purgeable.chunks(PURGED_AT_ONCE) {
            let keys: Vec<Key> = purgeable.iter().map(|(key, _)| key.clone()).collect();
            let may_go = |map: &SetMap, at: usize, known: &KeyState| {
                map.epoch == epoch && known.may_be_purged(purgeable[at].1)
            };
            self.forget(&keys, may_go).await?;
        }
        self.durable(self.journal.last()).await?;
        Ok(self.refuse_epoch(epoch).unwrap_or(Reply::Done))
    }

    /// Removes the `keys` for which `may_go`, given the key's index, returns true.
    async fn forget(
        self: &Rc<Self>,
        keys: &[Key],
        may_go: impl Fn(&SetMap, usize, &KeyState) -> bool,
    ) -> Result<()> {
        let bound = |state: &State| {
            let entries = keys.iter().map(|key| 1 + state.frees_at_most(key)).sum();
            (entries, keys.iter().map(|key| key.as_bytes().len()).sum())
        };
        let room = self.reserve(&RequiredRows { keys, ..RequiredRows::default() }, bound).await?;
        let (mut mutation, number) = (Mutation::default(), self.journal.last() + 1);
        for (at, key) in keys.iter().enumerate() {
            let mut state = self.state.borrow_mut();
            if state.index.key(key).is_some_and(|known| may_go(&state.superblock.map, at, known)) {
                let freed = state.index.purge(key);
                state.index.set_mutation(key, number);
                mutation.push(&Entry::KeySet { key: key.clone(), state: Bytes::new() });
                state.release(freed, &mut mutation, number);
            }
        }
        self.append_if_any(room, mutation, number, true);
        self.yield_now().await;
        Ok(())
    }

    fn refuse_epoch(&self, epoch: Epoch) -> Option<Reply> {
        let refusal = self.state.borrow().superblock.map.refuse(epoch)?;
        Some(Reply::Refused { refusal, digest: Box::default() })
    }

    /// Fences a drive that `map` shows to be stale. It stays fenced until it is reopened and
    /// rejoins.
    pub(super) fn fence_if_left_behind(&self, map: &SetMap) -> Result<()> {
        if !is_left_behind(self.id(), self.map().generation, map) {
            return Ok(());
        }
        let error = Error::Unavailable {
            reason: "it missed a purge of deleted keys and must rejoin its erasure set",
        };
        self.fence(error.clone());
        Err(error)
    }

    /// Installs, on a drive that is not in use, a map in which it does not vote. A drive that
    /// missed a purge first drops all its keys. It keeps its shards for the records that healing
    /// will restore.
    pub(super) async fn rejoin_uncontained(self: &Rc<Self>, map: SetMap) -> Result<()> {
        if let Some(damage) = self.damaged() {
            return Err(damage);
        }
        let mut after = None;
        let mut has_more = is_left_behind(self.id(), self.map().generation, &map);
        if has_more {
            self.upgrade_legacy_format().await?;
        }
        while has_more {
            let Reply::Scanned { entries, more } =
                self.scan(Selection::All, after, u32::MAX).await?
            else {
                unreachable!("a scan is answered so")
            };
            let keys: Vec<Key> = entries.into_iter().map(|entry| entry.key).collect();
            for keys in keys.chunks(PURGED_AT_ONCE) {
                self.forget(keys, |_, _, _| true).await?;
            }
            (has_more, after) = (more, keys.last().cloned());
        }
        self.durable(self.journal.last()).await?;
        self.install_map(map).await.map(drop)
    }
}
