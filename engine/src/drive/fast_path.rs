//! The fast path for the most common drive requests. They execute in memory within the call, and at
//! most wait for durability afterwards. They need no task, future or copy of the request.
//!
//! A request falls back to the slow path, without side effects, if it must wait for space,
//! reads the storage, or is refused in the drive's current state.

use std::rc::Rc;

use super::backpressure::{Demand, is_full};
use super::direct_shards::is_direct;
use super::protocol::Attachments;
use super::{Drive, State};
use crate::error::Result;
use crate::index::JournaledShard;
use crate::index::PayloadLocation;
use crate::index::memory::RequiredRows;
use crate::journal::Reservation;
use crate::record::Record;
use crate::request::{Reply, Request, SmallShard};
use crate::seam::{Runtime, Storage};
use crate::units::{Key, PayloadId};
use crate::yielding::ITEMS_PER_YIELD;

/// The result of the fast path for a request.
#[derive(Debug)]
pub enum FastPathResult {
    Answered(Reply),
    /// Executed, but the reply must wait until the change is durable: see [`Drive::finish`].
    Until(PendingReply),
    /// Not executed: the request needs the slow path.
    Later,
}

/// A reply that waits for a mutation to be durable.
#[derive(Debug)]
pub struct PendingReply {
    pub(super) wait_for: u64,
    pub(super) reply: Reply,
    /// The accepted record, if this drive lacked its shards. They may arrive while the reply waits,
    /// so they are looked up again before it is sent.
    pub(super) lacking: Option<Record>,
}

impl PendingReply {
    fn new(reply: Reply, wait_for: u64) -> Self {
        Self { wait_for, reply, lacking: None }
    }

    /// Whether the reply is final once its mutation is durable.
    pub fn waits_only_for_journal(&self) -> bool {
        self.lacking.is_none()
    }

    /// The reply, once [`Drive::is_finished`].
    #[inline]
    pub fn into_reply(self) -> Reply {
        self.reply
    }
}

impl<R: Runtime, S: Storage> Drive<R, S> {
    /// Whether [`Self::finish`] would return the reply unchanged, without waiting.
    #[inline]
    pub fn is_finished(&self, pending: &PendingReply) -> bool {
        pending.waits_only_for_journal()
            && pending.wait_for <= self.journal.durable_reached()
            && !self.journal.has_failed()
    }

    /// Executes a request in memory. `None` if it needs the slow path.
    pub(super) fn try_execute(self: &Rc<Self>, request: &Request) -> Option<PendingReply> {
        self.is_writable().then_some(())?;
        match request {
            Request::Digest { key, payload } => {
                self.try_digest(key, Attachments::copy_if(*payload))
            }
            &Request::DigestWithShard { ref key, payload: copy, shard_bytes_max, .. } => {
                self.try_digest(key, Attachments { copy, shard_bytes_max })
            }
            Request::ReadSmall { payload } => self.state.borrow().try_read_small(*payload),
            Request::ReadCopy { key, bytes_max } => {
                Some(PendingReply::new(self.read_copier.try_read(self, key, *bytes_max)?, 0))
            }
            Request::StageSmall { shard, .. } if is_direct(shard) => None,
            _ if self.compactor.is_urgent() && Demand::of(request).is_some() => None,
            Request::Accept { .. } | Request::StageSmall { .. } | Request::Certify { .. } => {
                let pending = self.apply_reserved(self.try_reserve_for(request)?, request);
                (!is_full(&pending.reply)).then_some(pending)
            }
            _ => None,
        }
    }

    /// Returns `None` if the digest needs a read from the storage.
    fn try_digest(&self, key: &Key, wanted: Attachments) -> Option<PendingReply> {
        self.load_cached_rows(&RequiredRows::digest(key)).then_some(())?;
        let (mut digest, mut wait_for) = self.state.borrow().digest(key);
        let attached = self.state.borrow().attached_payload(&digest, wanted);
        if let Some(payload) = attached {
            self.load_cached_rows(&RequiredRows::payload(&payload)).then_some(())?;
            if let Some(held) = self.state.borrow().index.held(payload) {
                let PayloadLocation::Journal { checksum, bytes } = &held.place else { return None };
                digest.copy = Some(SmallShard { checksum: *checksum, bytes: bytes.clone() });
                wait_for = wait_for.max(held.mutation);
            }
        }
        Some(PendingReply::new(Reply::Digest(digest), wait_for))
    }

    /// Waits until the request's mutation is durable, and returns the reply.
    pub(super) async fn finish_uncontained(self: &Rc<Self>, pending: PendingReply) -> Reply {
        if let Err(error) = self.durable(pending.wait_for).await {
            return Reply::Failed(error);
        }
        let Some(record) = &pending.lacking else { return pending.reply };
        Box::pin(self.accepted(record)).await.unwrap_or_else(Reply::Failed)
    }

    /// Applies `request` in memory, without waiting. `room` is its journal reservation.
    fn apply_reserved(self: &Rc<Self>, room: Reservation<R, S>, request: &Request) -> PendingReply {
        match *request {
            Request::Accept { epoch, ref key, slot, ballot, base, ref record, ref copy, fresh } => {
                self.accept(room, epoch, key, slot, ballot, base, record, copy.as_ref(), fresh)
            }
            Request::StageSmall { payload, ref key, operation, ref shard } => {
                match self.stage_small(room, payload, key.clone(), operation, shard.clone()) {
                    Ok(wait_for) => PendingReply::new(Reply::Done, wait_for),
                    Err(error) => PendingReply::new(Reply::Failed(error), 0),
                }
            }
            Request::Certify { ref key, certificate, settled, ref listed } => {
                self.certify(room, key, certificate, settled, listed);
                // A certificate stays true even if this drive loses it, so the reply need not wait.
                PendingReply::new(Reply::Done, 0)
            }
            ref other => unreachable!("{other:?} takes no room"),
        }
    }

    /// Applies `request` as [`Self::begin`] does, but waits for journal space and durability.
    pub(super) async fn reserve_and_apply(self: &Rc<Self>, mut request: Request) -> Result<Reply> {
        // The listed payloads are checked first, because their rows need not fit in memory together.
        if let Request::Certify { settled, listed, .. } = &mut request {
            let (here, _) = self.stored_payloads(&std::mem::take(listed)).await?;
            *settled &= !here.contains(&false);
        }
        let room = self.reserve(&needs_of(&request), |state| state.bound_of(&request)).await?;
        let pending = self.apply_reserved(room, &request);
        Ok(self.finish_uncontained(pending).await)
    }

    /// Reserves journal space for `request` without waiting. Returns `None` if there is no space, a
    /// required row is not cached, or the request exceeds a limit.
    fn try_reserve_for(self: &Rc<Self>, request: &Request) -> Option<Reservation<R, S>> {
        let needs = needs_of(request);
        if needs.payloads.len() > ITEMS_PER_YIELD || !self.load_cached_rows(&needs) {
            return None;
        }
        let (entries, bytes) = self.state.borrow().bound_of(request);
        self.try_reserve(&needs, entries, bytes).ok().flatten()
    }

    #[inline]
    pub(super) fn load_cached_rows(&self, needs: &RequiredRows<'_>) -> bool {
        let index = &mut self.state.borrow_mut().index;
        index.make_room(self.journal.durable_reached());
        index.load_cached_rows(needs)
    }
}

/// The rows that must be cached before `request` is applied.
fn needs_of(request: &Request) -> RequiredRows<'_> {
    match request {
        Request::Accept { key, record, .. } => {
            RequiredRows { record: Some(record), ..RequiredRows::key(key) }
        }
        Request::Certify { key, listed, .. } => {
            RequiredRows { payloads: listed, ..RequiredRows::key(key) }
        }
        Request::StageSmall { payload, key, .. } => {
            RequiredRows { payloads: std::slice::from_ref(payload), ..RequiredRows::key(key) }
        }
        other => unreachable!("{other:?} takes no room"),
    }
}

impl State {
    /// Returns a shard that is not packed yet, and therefore in memory.
    fn try_read_small(&self, payload: PayloadId) -> Option<PendingReply> {
        let JournaledShard { mutation, shard, .. } = self.index.in_journal().get(&payload)?;
        Some(PendingReply::new(Reply::Small(shard.clone()), *mutation))
    }

    /// The most journal entries that `request` can append, and their bytes beyond the fixed part.
    fn bound_of(&self, request: &Request) -> (usize, usize) {
        match request {
            Request::Accept { key, record, copy, .. } => {
                self.step_bound(key, Some(record), copy.as_ref())
            }
            Request::Certify { key, .. } => (1 + self.frees_at_most(key), key.as_bytes().len()),
            Request::StageSmall { key, shard, .. } => (1, key.as_bytes().len() + shard.bytes.len()),
            other => unreachable!("{other:?} takes no room"),
        }
    }
}
