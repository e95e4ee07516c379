//! Makes the writers of a contended key take turns, because ballots that race mostly outbid each
//! other. One drive, chosen by the key's hash, keeps the queue.
//!
//! A writer queues after it has lost a race, if its core has just seen the key contended, or if it
//! could share the commit of another write of its core. [`basalt_engine::turn_queue`] says why
//! sharing is safe. Otherwise safety does not depend on turns.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::ControlFlow;
use std::time::Duration;

use basalt_engine::checksum::crc64;
use basalt_engine::request::{Reply, Request};
use basalt_engine::seam::{Clock, Moment, Random};
use basalt_engine::subset::DriveSet;
use basalt_engine::turn_queue::Grant;
use basalt_engine::units::{DriveIndex, Key, Keyspace, SetIndex, Slot};
use futures_util::future::join;

use super::Registers;
use super::head::KeyRead;
use crate::error::{Error, Result};
use crate::lru::Lru;
use crate::sets::query::HUNG_AFTER;

/// A write fails if it is still losing races after this time.
const RACES_DEADLINE: Duration = Duration::from_secs(60);
/// How long a key counts as contended after a write has met another.
const CONTENTION_LASTS: Duration = Duration::from_secs(1);
const FIND_HUNG_DRIVES_AFTER: Duration = Duration::from_millis(200);

/// When each key was last seen contended.
pub(super) type ContendedKeys = Lru<Key, Moment, 256>;

/// One write's place in the queue of its key. Dropping it passes the turn on.
pub struct Turn<'a> {
    registers: &'a Registers,
    pub(super) set: SetIndex,
    pub(super) key: &'a Key,
    /// `None` until the write first queues.
    deadline: Option<Moment>,
    /// The drive that keeps the queue, and this write's ticket there.
    ticket: Option<(DriveIndex, u64)>,
    has_met_others: bool,
    may_share: bool,
    /// What the drive of `ticket` has granted before the latest read.
    grant: Option<Grant>,
    has_committed: bool,
}

/// The keys that this core's sharing writes are committing or waiting for, each with their number.
#[derive(Default)]
pub(super) struct SharedWrites(RefCell<BTreeMap<Key, u32>>);

impl Registers {
    /// Costs nothing until the write has to queue.
    pub fn turn<'a>(&'a self, set: SetIndex, key: &'a Key) -> Turn<'a> {
        Turn {
            registers: self,
            set,
            key,
            deadline: None,
            ticket: None,
            has_met_others: false,
            may_share: false,
            grant: None,
            has_committed: false,
        }
    }

    pub(super) fn note_contention(&self, key: &Key) {
        if has_queue(key) {
            self.state.contended_keys.borrow_mut().insert(key.clone(), self.runtime().now());
        }
    }

    pub(super) fn is_contended(&self, key: &Key) -> bool {
        let mut keys = self.state.contended_keys.borrow_mut();
        let is_over = |seen: &Moment| self.runtime().now().since(*seen) > CONTENTION_LASTS;
        keys.count() > 0 && keys.get_unexpired(key, is_over).is_some()
    }
}

/// Maps and other system keys are written while drives still refuse most requests.
fn has_queue(key: &Key) -> bool {
    key.space() != Keyspace::System
}

impl Turn<'_> {
    /// Lets the write share a commit with others. Returns whether this core has such another.
    pub(super) fn share(&mut self) -> bool {
        assert!(self.ticket.is_none() && !self.may_share, "a write shares from its start");
        self.may_share = true;
        let mut writes = self.registers.state.shared_writes.0.borrow_mut();
        let count = writes.entry(self.key.clone()).or_default();
        *count += 1;
        *count > 1
    }

    /// For a write that has come to need a commit of its own. It loses its place if it had shared.
    pub(super) fn without_sharing(self) -> Self {
        if self.may_share { self.registers.turn(self.set, self.key) } else { self }
    }

    /// Ends the turn of a write that has committed after its latest wait.
    pub(super) fn end_with_commit(mut self) {
        self.has_committed = true;
    }

    /// Waits for the turn, and then reads the key again. `before` is the slot of its last known head.
    pub(super) async fn wait(&mut self, before: Slot) -> Result<KeyRead> {
        assert!(!self.may_share, "a write that shares may be replaced");
        Ok(self.wait_unless_replaced(before).await?.expect("only a write that shares is replaced"))
    }

    /// As [`Self::wait`]. `None` if the write has shared another's commit, and is complete.
    pub(super) async fn wait_unless_replaced(&mut self, before: Slot) -> Result<Option<KeyRead>> {
        let now = self.registers.runtime().now();
        let deadline = *self.deadline.get_or_insert(now.plus(RACES_DEADLINE));
        if now >= deadline {
            return Err(Error::Busy);
        }
        if has_queue(self.key) && self.queue(deadline).await.is_break() {
            self.has_met_others = true;
            return Ok(None);
        }
        let read = self.registers.read_key(self.set, self.key).await?;
        self.has_met_others |= read.slot() != before;
        Ok(Some(read))
    }

    /// As [`Self::wait`], for a write that takes several steps between its read and its proposal,
    /// and has lost the slot after `before`.
    pub async fn wait_after_loss(&mut self, before: &KeyRead) -> Result<KeyRead> {
        let had_turn = self.ticket.is_some();
        let read = self.wait(before.slot()).await?;
        if had_turn && read.head().is_some() {
            // A faster writer never loses, and so never queues. A ballot in its way changes that.
            let (slot, base) = (read.next_slot(self.key), read.certificate());
            if let Err(error) = self.registers.winner(self.set, self.key, slot, base).await {
                tracing::debug!(key = ?self.key, %error, "next slot not prepared");
            }
        }
        Ok(read)
    }

    /// The writer ahead may be waiting for a hung drive. This core learns of that drive meanwhile,
    /// or the writers of each core would wait for it one after another.
    async fn queue(&mut self, deadline: Moment) -> ControlFlow<()> {
        let (registers, set) = (self.registers, self.set);
        let mut turn = Box::pin(self.ask_for_turn(deadline));
        match registers.runtime().timeout(FIND_HUNG_DRIVES_AFTER, turn.as_mut()).await {
            Some(outcome) => outcome,
            None => join(turn, Box::pin(registers.sets().find_hung_drives(set))).await.0,
        }
    }

    /// Returns without the turn at the deadline, or if no drive keeps a queue. Breaks if the write
    /// has been replaced.
    async fn ask_for_turn(&mut self, deadline: Moment) -> ControlFlow<()> {
        let may_share = self.may_share;
        self.grant = None;
        let (sets, clock, set) = (self.registers.sets(), self.registers.runtime(), self.set);
        let drives = sets.drive_count(set) as u64;
        let first = crc64(self.key.as_bytes()) % drives;
        let ticket = self.ticket.map_or_else(|| clock.random_u64(), |(_, ticket)| ticket);
        let (key, mut silent) = (self.key, sets.drive_states(set).hung);
        for drive in (0..drives).map(|step| DriveIndex(((first + step) % drives) as u8)) {
            while clock.now() < deadline && !silent.contains(drive) {
                self.ticket = Some((drive, ticket));
                let request = || Request::TakeTurn { key: key.clone(), ticket, may_share };
                let asked_at = clock.now();
                let hung_after = sets.timeout(set, HUNG_AFTER);
                match sets.poll(set, DriveSet::one(drive), hung_after, request).await[..] {
                    [(_, Reply::Done)] => return ControlFlow::Continue(()),
                    [(_, Reply::Granted(grant))] => {
                        self.grant = Some(grant);
                        return ControlFlow::Continue(());
                    }
                    [(_, Reply::Replaced)] if may_share => return ControlFlow::Break(()),
                    [(_, Reply::Queued)] => {}
                    [] => {
                        if clock.now().since(asked_at) >= hung_after {
                            sets.note_hung(set, DriveSet::one(drive));
                        }
                        silent |= sets.failure_domains(set).node_of(drive);
                    }
                    _ => break,
                }
            }
        }
        ControlFlow::Continue(())
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        if let Some((drive, ticket)) = self.ticket {
            let committed = self.grant.filter(|_| self.has_committed);
            let end = Request::EndTurn { key: self.key.clone(), ticket, committed };
            self.registers.sets().mailbox().notify(self.set, vec![(drive, end)]);
        }
        let mut writes = self.registers.state.shared_writes.0.borrow_mut();
        if self.may_share
            && let Entry::Occupied(mut count) = writes.entry(self.key.clone())
        {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
        if self.has_met_others {
            self.registers.note_contention(self.key);
        }
    }
}
