//! Makes the writers of a contended key take turns, because ballots that race mostly outbid each
//! other. One drive, chosen by the key's hash, keeps the queue.
//!
//! A writer queues after it has lost a race, or if its core has just seen the key contended.
//! Safety does not depend on turns.

use std::time::Duration;

use basalt_engine::checksum::crc64;
use basalt_engine::request::{Reply, Request};
use basalt_engine::seam::{Clock, Moment, Random};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DriveIndex, Key, Keyspace, SetIndex, Slot};

use super::Registers;
use super::head::KeyRead;
use crate::error::{Error, Result};
use crate::lru::Lru;
use crate::sets::query::HUNG_AFTER;

/// A write fails if it is still losing races after this time.
const RACES_DEADLINE: Duration = Duration::from_secs(60);
/// How long a key counts as contended after a write has met another.
const CONTENTION_LASTS: Duration = Duration::from_secs(1);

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
}

impl Registers {
    /// Costs nothing until the write has to queue.
    pub fn turn<'a>(&'a self, set: SetIndex, key: &'a Key) -> Turn<'a> {
        Turn { registers: self, set, key, deadline: None, ticket: None, has_met_others: false }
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
    /// Waits for the turn, and then reads the key again. `before` is the slot of its last known head.
    pub(super) async fn wait(&mut self, before: Slot) -> Result<KeyRead> {
        let now = self.registers.runtime().now();
        let deadline = *self.deadline.get_or_insert(now.plus(RACES_DEADLINE));
        if now >= deadline {
            return Err(Error::Busy);
        }
        if has_queue(self.key) {
            self.queue(deadline).await;
        }
        let read = self.registers.read_key(self.set, self.key).await?;
        self.has_met_others |= read.slot() != before;
        Ok(read)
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

    /// Returns without the turn at the deadline, or if no drive keeps a queue.
    async fn queue(&mut self, deadline: Moment) {
        let (sets, clock, set) = (self.registers.sets(), self.registers.runtime(), self.set);
        let drives = sets.drive_count(set) as u64;
        let first = crc64(self.key.as_bytes()) % drives;
        let ticket = self.ticket.map_or_else(|| clock.random_u64(), |(_, ticket)| ticket);
        let (key, mut silent) = (self.key, sets.drive_states(set).hung);
        for drive in (0..drives).map(|step| DriveIndex(((first + step) % drives) as u8)) {
            while clock.now() < deadline && !silent.contains(drive) {
                self.ticket = Some((drive, ticket));
                let request = || Request::TakeTurn { key: key.clone(), ticket };
                let asked_at = clock.now();
                let hung_after = sets.timeout(set, HUNG_AFTER);
                match sets.poll(set, DriveSet::one(drive), hung_after, request).await[..] {
                    [(_, Reply::Done)] => return,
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
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        if let Some((drive, ticket)) = self.ticket {
            let end = Request::EndTurn { key: self.key.clone(), ticket };
            self.registers.sets().mailbox().notify(self.set, vec![(drive, end)]);
        }
        if self.has_met_others {
            self.registers.note_contention(self.key);
        }
    }
}
