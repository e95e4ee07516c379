//! Takes over the log of a key whose partition has moved to this set
//! (`docs/internals/rebalancing.md`).
//!
//! During a move, a key that is absent on the new set may still be on the source set. A reader
//! looks there. A writer takes the log over: it ends the source's log with a forwarding record,
//! which points to the new set, then copies the last head to a write quorum of the new set. All
//! callers see the same forwarding record, so concurrent takeovers agree.
//!
//! Forwarding records are eventually deleted and purged. The source's answer is therefore valid
//! only if the key is still absent on the new set afterwards.

use std::cell::RefCell;

use basalt_engine::seam::Random;
use basalt_engine::units::{Key, Keyspace, OperationId, SetIndex};
use basalt_net::lookup::FoundHead;
use basalt_net::reader::Head;
use futures_util::future::{LocalBoxFuture, join_all};

use super::Registers;
use super::head::KeyRead;
use super::range::Range;
use super::write::Write;
use crate::error::{Error, Result};
use crate::format::forwarding::{ForwardingRecord, seal, sealed};
use crate::lru::Lru;
use crate::placement::assignment::{Assignment, Move};
use crate::version::archived_in;

/// How many times a log is reread because another writer extended or forwarded it.
const ATTEMPTS: u32 = 16;
/// How many logs of one object are taken over concurrently.
const IN_FLIGHT: usize = 32;

/// The capacity of [`TakenOver`].
const TAKEN_OVER_MAX: u64 = 1024;

/// The objects whose version keys have all been taken over, each with the assignment number. An
/// entry stays true: once the new set accepts writes, writers create version keys only there.
#[derive(Default)]
pub(crate) struct TakenOver(RefCell<Lru<(u32, SetIndex, Key), (), TAKEN_OVER_MAX>>);

/// The source that may still hold the log of a key that is absent on its new set.
pub(crate) struct Source {
    from: SetIndex,
    home: SetIndex,
    is_open: bool,
}

/// Whether a key that was not found is certainly absent.
pub(crate) enum Absence {
    Certain,
    /// The key is absent unless this source set has its log.
    Elsewhere(Source),
    /// A move may have begun and ended since the read, which must be repeated.
    Unsure,
}

impl Registers {
    /// Determines whether a key that `read` did not find on `set` is really absent. `then` is the
    /// assignment that was known when the read began.
    pub(crate) async fn absence(
        &self,
        set: SetIndex,
        key: &Key,
        read: &KeyRead,
        then: &Assignment,
    ) -> Result<Absence> {
        if read.head().is_some() || key.space() == Keyspace::System {
            return Ok(Absence::Certain);
        }
        let now = self.assignment().await?;
        let mut moving = now.move_to(set);
        if moving.is_some() && (self.sets().generation(set) > 1 || now.has_moved_back()) {
            // Consult the source only if the key's own partition is moving. A key from an earlier
            // move may have been purged here, and its old forwarding record on the source would
            // bring it back.
            let partition = Box::pin(self.partition_of_key(key)).await?;
            moving =
                moving.filter(|one| partition.is_some_and(|of| one.partitions.contains(&of.0)));
        }
        Ok(match moving {
            Some(one) => {
                Absence::Elsewhere(Source { from: one.from, home: set, is_open: one.is_open })
            }
            None if now.number == then.number => Absence::Certain,
            None => Absence::Unsure,
        })
    }

    /// For readers: finds the head of a key that was `read` as absent on its new set. It may still
    /// be on the old one.
    pub(crate) async fn look_elsewhere(
        &self,
        source: &Source,
        key: &Key,
        read: KeyRead,
        copy: bool,
    ) -> Result<KeyRead> {
        let at_source = self.for_records();
        let start = |set| self.random_drive(set);
        let from = source.from;
        let there = at_source.read_head_here(from, key, start(from), copy).await?;
        let home = source.home;
        let now = self.read_head_here(home, key, start(home), copy).await?;
        if now.head().is_some() {
            return Ok(now);
        }
        let Some((_, record)) = there.head() else { return Ok(read) };
        let Some(ForwardingRecord { head, .. }) = sealed(record) else {
            let found = FoundHead { generation: read.found.generation, ..there.found };
            return Ok(KeyRead { found, is_elsewhere: true, epoch: None, ..there });
        };
        self.bring_over(home, key, &head, &read).await?;
        Ok(read.with_head(head))
    }

    /// Takes over the log of a key that was `read` as absent on its new set, and returns its head.
    /// If `read` has a head, this only ends the source's log with a forwarding record.
    pub(crate) fn take_over<'a>(
        &'a self,
        source: &'a Source,
        key: &'a Key,
        read: KeyRead,
    ) -> LocalBoxFuture<'a, Result<KeyRead>> {
        Box::pin(async move {
            if !source.is_open || self.is_tentative(key) {
                // The new set accepts no writes yet. Writers wait until it does, so this caller
                // only reads.
                return self.look_elsewhere(source, key, read, false).await;
            }
            if let Some((object, _)) =
                archived_in(key).filter(|_| key.space() == Keyspace::Versions)
            {
                // Take over the object first: until its log is forwarded, all its version keys are
                // on the source.
                Box::pin(self.read_key(source.home, &object)).await?;
            }
            let at_source = self.for_records();
            for _ in 0..ATTEMPTS {
                let there = at_source.read_key_here(source.from, key).await?;
                if read.head().is_none() {
                    // Check the new set again. The key may also have arrived and been purged
                    // meanwhile, so the copy below uses the generation of the first read, and
                    // expires with it.
                    let now = self.read_key_here(source.home, key).await?;
                    if now.head().is_some() {
                        return Ok(now);
                    }
                }
                let Some(found) = there.head() else { return Ok(read) };
                let head = match sealed(&found.1) {
                    Some(ForwardingRecord { head, .. }) => head,
                    None => match at_source.end_log(source, key, &there).await {
                        Ok(()) => found.clone(),
                        // Another writer extended or forwarded the source's log.
                        Err(Error::Busy | Error::Moved) => continue,
                        Err(error) => return Err(error),
                    },
                };
                if read.head().is_some() {
                    return Ok(read);
                }
                self.bring_over(source.home, key, &head, &read).await?;
                return Ok(read.with_head(head));
            }
            Err(Error::Busy)
        })
    }

    /// Takes over a log that no other writer has touched since its move opened, with one read of each set.
    /// Returns `false` in any other case, and the caller then needs [`Self::read_key`].
    pub async fn forward_log(&self, one: &Move, key: &Key) -> Result<bool> {
        if key.space() == Keyspace::Versions {
            // The log of its object has to move first.
            return Ok(false);
        }
        // The copy expires with the generation from before both reads, as in `take_over`.
        let (then, generation) = (self.assignment().await?, self.sets().generation(one.to));
        let at_source = self.for_records();
        let there = at_source.read_here_to_write(one.from, key).await?;
        let Some(head) = there.head().filter(|(_, record)| record.kind().is_live()) else {
            return Ok(false);
        };
        let mut read = self.read_head_here(one.to, key, self.random_drive(one.to), false).await?;
        let source = match self.absence(one.to, key, &read, &then).await? {
            Absence::Elsewhere(source) if source.is_open && source.from == one.from => source,
            _ => return Ok(false),
        };
        match at_source.end_log(&source, key, &there).await {
            Err(Error::Busy | Error::Moved) => return Ok(false),
            ended => ended?,
        }
        read.found.generation = read.found.generation.min(generation);
        self.bring_over(one.to, key, head, &read).await.map(|()| true)
    }

    /// Moves a key's log to its new set if its partition is leaving `set`. Called before the key is
    /// settled on `set`. After the move has ended no logs are left (`Rebalancer::move_logs`).
    pub async fn hand_over(&self, set: SetIndex, key: &Key) -> Result<()> {
        let Some(home) = self.moved_to(set, key).await? else { return Ok(()) };
        let Some(partition) = self.partition_of_key(key).await? else { return Ok(()) };
        // Act only if the key's own partition is moving now. A key that left in an earlier move may
        // have been purged on its new set, and its forwarding record here would bring it back.
        let is_its = |one: &Move| one.from == set && one.partitions.contains(&partition.0);
        if !self
            .assignment_cache()
            .known()
            .move_to(home)
            .is_some_and(|one| one.is_open && is_its(one))
        {
            return Ok(());
        }
        let source = Source { from: set, home, is_open: true };
        let mut read = self.read_key_here(home, key).await?;
        if read.head().is_none() {
            read = self.take_over(&source, key, read).await?;
        }
        // End the old log, no matter which writer gave the key its head on the new set.
        if read.head().is_some() {
            self.take_over(&source, key, read).await?;
        }
        Ok(())
    }

    /// Decides a forwarding record in the slot after `read`.
    async fn end_log(&self, source: &Source, key: &Key, read: &KeyRead) -> Result<()> {
        let head = read.head().expect("there is a log to end");
        let seal = seal(head, source.home, OperationId(self.runtime().random_u128()));
        // Boxed because of recursion: any step of a write may call this function.
        Box::pin(self.write_key(source.from, Write::seal(key.clone(), seal, read))).await
    }

    /// Reads a key on `set` and follows its forwarding records. Returns the last set and its read.
    pub async fn read_following_moves(
        &self,
        set: SetIndex,
        key: &Key,
    ) -> Result<(SetIndex, KeyRead)> {
        let (mut set, mut read) = (set, self.read_key(set, key).await?);
        while let Some(ForwardingRecord { to, .. }) =
            read.head().and_then(|(_, record)| sealed(record))
        {
            // If the forwarding record points to a set that has since been removed, find the key's
            // set in the assignment.
            let to = match self.sets().removed().contains(to) {
                true => Box::pin(self.moved_to(set, key)).await?,
                false => Some(to),
            };
            let Some(to) = to else { break };
            (set, read) = (to, self.read_key(to, key).await?);
        }
        Ok((set, read))
    }

    /// Takes over every log whose key begins with `prefix`, before they are listed on the new set.
    /// The prefix must belong to one object.
    pub async fn take_over_all(&self, home: SetIndex, prefix: &Key) -> Result<()> {
        self.assignment().await?;
        self.wait_for_opening(home).await?;
        let assignment = self.assignment_cache().known();
        let Some(from) = assignment.move_to(home).map(|one| one.from) else { return Ok(()) };
        let object = (assignment.number, home, prefix.clone());
        if self.state.taken_over.0.borrow_mut().get(&object).is_some() {
            return Ok(());
        }
        let mut count = 0;
        let at_source = self.for_records();
        let mut range = Range::all(from, prefix.clone()).with_markers().with_forwarded();
        loop {
            // Boxed because of recursion: a listing may look up a current version, which calls
            // this.
            let page = Box::pin(range.next_page(&at_source)).await?;
            let keys: Vec<Key> = page.iter().map(|found| found.key().clone()).collect();
            if keys.is_empty() {
                break;
            }
            count += keys.len();
            for keys in keys.chunks(IN_FLIGHT) {
                let taken = join_all(keys.iter().map(|key| self.read_key(home, key))).await;
                taken.into_iter().collect::<Result<Vec<KeyRead>>>()?;
            }
        }
        if prefix.space() == Keyspace::Versions && count > 1 {
            self.state.taken_over.0.borrow_mut().insert(object, ());
        }
        Ok(())
    }

    /// Copies the last head of the source's log to a write quorum of the key's new set.
    async fn bring_over(
        &self,
        home: SetIndex,
        key: &Key,
        head: &Head,
        absent: &KeyRead,
    ) -> Result<()> {
        self.require_decided_reads(home, key)?;
        self.sets()
            .copy_record(
                home,
                key.clone(),
                head,
                absent.found.generation,
                "receive a rebalanced key",
            )
            .await
    }
}
