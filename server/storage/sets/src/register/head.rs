//! Reads a key's head and derives the state that a writer needs. This is the I/O shell around the
//! protocol's pure state machines: it only carries their requests and replies.

use std::cell::Cell;
use std::time::Duration;

use basalt_engine::generation;
use basalt_engine::record::Record;
use basalt_engine::request::{Certificate, SmallShard};
use basalt_engine::seam::{Clock, Moment, Random};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DriveIndex, Epoch, Key, SetIndex, Slot};
use basalt_net::lookup::{FoundHead, Lookup, ShardRequests};
use basalt_net::proposer::{ProposalContext, ProposalError};
use basalt_net::reader::{Head, QuorumRead};
use bytes::Bytes;

use super::Registers;
use super::moved_log::{Absence, Source};
use crate::api::Condition;
use crate::error::{Error, Result};
use crate::payload::read::early::EarlyShards;
use crate::sets::maps::MAPS_MAX;
use crate::sets::query::{DriveQuery, STEP_DEADLINE, Waiter};

/// How long a writer assumes that drives which replied are still online.
const ONLINE_LASTS: Duration = Duration::from_millis(100);

/// A key's head as it was read.
#[derive(Clone, Debug)]
pub struct KeyRead {
    pub found: FoundHead,
    /// The drives that answered.
    pub answered: DriveSet,
    /// The payload, if it was requested, is stored with the record and was received.
    pub copy: Option<Bytes>,
    /// Whether the head was found on the source set of a partition move, and the key's log has not
    /// been copied to its new set yet.
    pub(crate) is_elsewhere: bool,
    /// The epoch under which the head was read, if it was read on the key's own set.
    pub epoch: Option<Epoch>,
    /// When the read ended. `None` unless the key was read individually.
    pub(crate) at: Option<Moment>,
}

impl KeyRead {
    /// A head that was read as part of a listing.
    pub fn of_head(head: Head) -> Self {
        Self::listed(Some(head))
    }

    /// A head from a listing, or its absence.
    pub(super) fn listed(head: Option<Head>) -> Self {
        // Generation 0, so that no write relies on this read.
        Self::of_found(FoundHead { head, generation: 0, answered: DriveSet::EMPTY })
    }

    pub(super) fn of_found(found: FoundHead) -> Self {
        let answered = found.answered;
        Self { found, answered, copy: None, is_elsewhere: false, epoch: None, at: None }
    }

    /// Adds the head that the key's log had on another set to a read that found the key absent.
    pub(crate) fn with_head(self, head: Head) -> Self {
        Self { found: FoundHead { head: Some(head), ..self.found }, ..self }
    }

    pub fn head(&self) -> Option<&Head> {
        self.found.head.as_ref()
    }

    pub fn found(&self) -> &FoundHead {
        &self.found
    }

    /// The record, unless the key is absent or deleted.
    pub fn live(&self) -> Option<&Record> {
        live(self.found.head.as_ref())
    }

    /// The head's slot; 0.0 if there is none.
    pub fn slot(&self) -> Slot {
        self.found.head.as_ref().map_or(Slot::default(), |(slot, _)| *slot)
    }

    /// Proof of the head's slot.
    pub fn certificate(&self) -> Option<Certificate> {
        self.found.head.as_ref().map(certificate_of)
    }

    /// The next slot in the log of `key`.
    pub fn next_slot(&self, key: &Key) -> Slot {
        generation::next(key, self.head(), self.found.generation).slot
    }

    /// The condition that the key still has the same ETag, or is still absent.
    pub fn condition(&self) -> Condition {
        match self.live() {
            Some(record) => Condition::Matches(record.etag().to_string()),
            None => Condition::Absent,
        }
    }
}

pub fn certificate_of((slot, record): &Head) -> Certificate {
    Certificate { slot: *slot, operation: record.operation() }
}

pub(crate) fn live(head: Option<&Head>) -> Option<&Record> {
    head.map(|(_, record)| record).filter(|record| record.kind().is_live())
}

impl Registers {
    /// Reads a key's head and decides any pending proposal. Takes over a log that is moving to this
    /// set.
    pub async fn read_key(&self, set: SetIndex, key: &Key) -> Result<KeyRead> {
        let here = async || self.read_key_here(set, key).await;
        match self.read_certainly(set, key, here).await? {
            (read, None) => Ok(read),
            (read, Some(source)) => self.take_over(&source, key, read).await,
        }
    }

    /// Like [`Self::read_key`], but asks only a read quorum of drives from `start` on while the set
    /// is known to be healthy. A drive that has just failed is then handled as if it failed during
    /// the write.
    pub async fn read_key_to_put(
        &self,
        set: SetIndex,
        key: &Key,
        start: DriveIndex,
    ) -> Result<KeyRead> {
        if self.is_known_online(set) {
            let read = self.read_head(set, key, start, false).await?;
            if self.is_healthy(set) && self.assignment_cache().known().moves().is_empty() {
                return Ok(self.as_if_all_answered(set, read));
            }
        }
        Box::pin(self.read_key_noting_drives(set, key)).await
    }

    /// Like [`Self::read_key_to_put`], but reads only this set's log and ignores moves.
    pub async fn read_here_to_write(&self, set: SetIndex, key: &Key) -> Result<KeyRead> {
        if self.is_known_online(set) {
            let read = self.read_head_here(set, key, self.random_drive(set), false).await?;
            if self.is_healthy(set) {
                return Ok(self.as_if_all_answered(set, read));
            }
        }
        let read = self.read_key_here(set, key).await;
        self.note_online_drives(set, &read);
        read
    }

    pub(super) fn random_drive(&self, set: SetIndex) -> DriveIndex {
        DriveIndex((self.runtime().random_u64() % self.sets().drive_count(set) as u64) as u8)
    }

    fn as_if_all_answered(&self, set: SetIndex, mut read: KeyRead) -> KeyRead {
        let all = DriveSet::all(self.sets().drive_count(set));
        (read.answered, read.found.answered) = (all, all);
        read
    }

    /// The drives on which a write of `key` can place a payload.
    pub async fn online_drives(&self, set: SetIndex, key: &Key) -> Result<DriveSet> {
        if self.is_known_online(set) {
            return Ok(DriveSet::all(self.sets().drive_count(set)));
        }
        Ok(Box::pin(self.read_key_noting_drives(set, key)).await?.answered)
    }

    /// Makes the next write ask which drives are online.
    pub fn forget_online_drives(&self, set: SetIndex) {
        self.state.all_online_at[usize::from(set.0)].set(None);
    }

    fn is_healthy(&self, set: SetIndex) -> bool {
        let usable = self.sets().voting_drives(set) - self.sets().backed_off(set);
        usable == DriveSet::all(self.sets().drive_count(set))
    }

    /// Whether the set is healthy, and all its drives have just replied.
    fn is_known_online(&self, set: SetIndex) -> bool {
        let is_recent = |at| self.runtime().now().since(at) < ONLINE_LASTS;
        self.state.all_online_at[usize::from(set.0)].get().is_some_and(is_recent)
            && self.is_healthy(set)
    }

    async fn read_key_noting_drives(&self, set: SetIndex, key: &Key) -> Result<KeyRead> {
        let read = self.read_key(set, key).await;
        self.note_online_drives(set, &read);
        read
    }

    /// Notes for [`Self::is_known_online`] whether all drives replied to `read`.
    fn note_online_drives(&self, set: SetIndex, read: &Result<KeyRead>) {
        let all = DriveSet::all(self.sets().drive_count(set));
        self.state.all_online_at[usize::from(set.0)]
            .set(read.as_ref().ok().filter(|read| read.answered == all).and_then(|read| read.at));
    }

    /// Reads a key until the location of its log is certain: this set or, if the key is absent
    /// here, possibly the source set of a move.
    async fn read_certainly(
        &self,
        set: SetIndex,
        key: &Key,
        here: impl AsyncFn() -> Result<KeyRead>,
    ) -> Result<(KeyRead, Option<Source>)> {
        loop {
            let then = self.assignment_cache().known();
            let read = here().await?;
            match self.absence(set, key, &read, &then).await? {
                Absence::Certain => return Ok((read, None)),
                Absence::Elsewhere(source) => return Ok((read, Some(source))),
                Absence::Unsure => {}
            }
        }
    }

    /// Like [`Self::read_key`], but reads only this set's log and ignores moves.
    pub async fn read_key_here(&self, set: SetIndex, key: &Key) -> Result<KeyRead> {
        let lookup = |context| Lookup::of_all(context, key.clone());
        self.look_up((set, key), Waiter::Client, lookup, |_, _| ()).await
    }

    /// As [`Self::read_key`], for callers that need not know which drives are online. It first asks
    /// a read quorum of drives from `start` on and, with `copy`, one of them for a payload stored
    /// with the record. A log that is moving to this set is read at its source.
    pub async fn read_head(
        &self,
        set: SetIndex,
        key: &Key,
        start: DriveIndex,
        copy: bool,
    ) -> Result<KeyRead> {
        let here = async || self.read_head_here(set, key, start, copy).await;
        match self.read_certainly(set, key, here).await? {
            (read, None) => Ok(read),
            (read, Some(source)) => Box::pin(self.look_elsewhere(&source, key, read, copy)).await,
        }
    }

    /// Like [`Self::read_head`] with `copy` set. If possible, the first lookup also requests data
    /// shards of up to `shard_bytes_max`.
    pub async fn read_head_and_shards(
        &self,
        set: SetIndex,
        key: &Key,
        start: DriveIndex,
        shard_bytes_max: u32,
    ) -> Result<(KeyRead, Option<Box<EarlyShards>>)> {
        let admitted = Cell::new(self.payload_io().admit_early_shards(set, start, shard_bytes_max));
        let early = Cell::new(None);
        let here = async || {
            let (mut requests, room) = admitted.take().unzip();
            let lookup = |context| match requests.take() {
                Some(requests) => self.lookup_with_shards(context, key, start, requests),
                None => self.lookup_of_head(context, key, start, true),
            };
            let keep = |lookup: &Lookup, outstanding| {
                early.set(room.and_then(|room| EarlyShards::of(set, lookup, outstanding, room)));
            };
            self.look_up((set, key), Waiter::Client, lookup, keep).await
        };
        match self.read_certainly(set, key, here).await? {
            (read, None) => {
                let layout = read.head().and_then(|(_, record)| record.small_shard_layout());
                Ok((read, early.take().filter(|_| layout.is_some())))
            }
            (read, Some(source)) => {
                Ok((Box::pin(self.look_elsewhere(&source, key, read, true)).await?, None))
            }
        }
    }

    /// Like [`Self::read_head`], but reads only this set's log and ignores moves.
    pub(crate) async fn read_head_here(
        &self,
        set: SetIndex,
        key: &Key,
        start: DriveIndex,
        copy: bool,
    ) -> Result<KeyRead> {
        let lookup = |context| self.lookup_of_head(context, key, start, copy);
        self.look_up((set, key), Waiter::Client, lookup, |_, _| ()).await
    }

    fn lookup_of_head(
        &self,
        context: ProposalContext,
        key: &Key,
        start: DriveIndex,
        copy: bool,
    ) -> Lookup {
        let set = context.set;
        let (first, _) = self.sets().drives_to_ask(set, start, context.quorums.read);
        let copies_from =
            if copy { self.sets().drive_with_copy(set, start, first) } else { DriveSet::EMPTY };
        Lookup::of_head(context, key.clone(), first, copies_from)
    }

    /// A lookup that also fetches shards. Its read quorum consists of the drives with data shards,
    /// which have to be asked anyway.
    fn lookup_with_shards(
        &self,
        context: ProposalContext,
        key: &Key,
        start: DriveIndex,
        requests: ShardRequests,
    ) -> Lookup {
        let first = self.sets().drives_from(context.set, start, context.quorums.read);
        let copies_from = self.sets().drive_with_copy(context.set, start, first);
        Lookup::of_head(context, key.clone(), first, copies_from).with_shards(requests)
    }

    /// Runs lookups until one finds the head, and passes that one to `on_found` with its
    /// outstanding requests.
    async fn look_up(
        &self,
        (set, key): (SetIndex, &Key),
        mut waiter: Waiter,
        mut lookup: impl FnMut(ProposalContext) -> Lookup,
        on_found: impl FnOnce(&Lookup, DriveQuery),
    ) -> Result<KeyRead> {
        // After this deadline, slow drives get no second wait.
        let patience = self.runtime().now().plus(STEP_DEADLINE);
        let (mut given_map, mut sent_epoch) = (DriveSet::EMPTY, None);
        for _ in 0..MAPS_MAX {
            let context = self.lookup_context(set, key).await?;
            let epoch = Some(context.epoch);
            if std::mem::replace(&mut sent_epoch, epoch) != epoch {
                given_map = DriveSet::EMPTY;
            }
            let mut lookup = lookup(context);
            let (outcome, outstanding) = self.sets().run(set, waiter, &mut lookup).await;
            // Do not penalise a drive that only receives the map a moment after the others.
            self.sets().note_useless(set, lookup.failed() - (lookup.behind() - given_map));
            if let Some(certificate) = lookup.certificate() {
                self.sets().certify_in_background(set, lookup.key().clone(), certificate);
            }
            let falls_short = match &outcome {
                Ok(_) => lookup.has_too_few_replies(),
                Err(ended) => matches!(ended, ProposalError::Short(_)),
            };
            let without_map = lookup.behind() - given_map;
            if falls_short && !without_map.is_empty() {
                self.sets().send_map(set, without_map).await;
                given_map |= without_map;
                continue;
            }
            if falls_short && waiter != Waiter::Insistent && self.runtime().now() < patience {
                waiter = Waiter::Insistent;
                continue;
            }
            match outcome {
                Ok(mut found) => {
                    if let Some(requests) = lookup.abandonment() {
                        drop(self.sets().mailbox().send(set, requests));
                    }
                    let copy = copy_in(lookup.reading(), found.head.as_ref());
                    on_found(&lookup, outstanding);
                    found.answered = self.sets().to_write_to(set, found.answered);
                    let at = Some(self.runtime().now());
                    return Ok(KeyRead { copy, epoch, at, ..KeyRead::of_found(found) });
                }
                Err(ended) => {
                    if let Some(read) = self.read_interrupted(set, &lookup, &ended) {
                        return read;
                    }
                    let (key, answered) = (lookup.key(), lookup.reading().answered());
                    tracing::debug!(
                        set = set.0,
                        ?key,
                        ?answered,
                        ?ended,
                        "could not read the key's head"
                    );
                    self.sets().take_newer_map(set, ended, "read").await?;
                }
            }
        }
        Err(Error::Busy)
    }

    /// Reads the head and its slot for background work, deciding any pending proposal.
    pub async fn decide_head(&self, set: SetIndex, key: &Key) -> Result<Option<(Slot, Record)>> {
        self.require_decided_reads(set, key)?;
        let lookup = |context| Lookup::of_all(context, key.clone());
        Ok(self.look_up((set, key), Waiter::Upkeep, lookup, |_, _| ()).await?.found.head)
    }
}

/// The head's only payload, if a digest included an intact copy of it.
fn copy_in(reading: &QuorumRead, head: Option<&Head>) -> Option<Bytes> {
    let layout = head.filter(|(_, record)| record.payload_count() == 1)?.1.payload(0);
    let copies = reading.digests().values().filter_map(|digest| digest.copy.as_ref());
    let sound = |copy: &&SmallShard| copy.is_copy_of(&layout);
    copies.filter(|_| layout.is_co_staged()).find(sound).map(|copy| copy.bytes.clone())
}
