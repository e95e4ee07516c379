//! The drive's side of the slot protocol: makes the acceptor's state durable before replying.
//!
//! A drive accepts no record for a closing bucket, not even during recovery. Once R voting drives
//! have closed the bucket, no new record can be decided in it, and a listing sees all earlier
//! decisions.

use std::cell::Cell;
use std::rc::Rc;

use super::{Drive, PendingReply, State};
use crate::acceptor::KeyState;
use crate::error::Result;
use crate::format::{Entry, Origin};
use crate::index::Index;
use crate::index::memory::RequiredRows;
use crate::index::{KeyUpdate, PayloadLocation, StoredPayload};
use crate::journal::{Mutation, Reservation};
use crate::record::{Kind, Layout, Record};
use crate::request::{Certificate, Digest, Refusal, Reply, SmallShard};
use crate::seam::{Clock, Runtime, Storage};
use crate::superseded;
use crate::units::{Ballot, Epoch, Key, Keyspace, PayloadId, Slot};

impl<R: Runtime, S: Storage> Drive<R, S> {
    pub(super) async fn digest(self: &Rc<Self>, key: &Key, wanted: Attachments) -> Result<Reply> {
        self.load_rows(&RequiredRows::digest(key)).await?;
        let (mut digest, wait_for) = self.state.borrow().digest(key);
        self.durable(wait_for).await?;
        let attached = self.state.borrow().attached_payload(&digest, wanted);
        if let Some(payload) = attached {
            digest.copy = self.read_small(payload).await.ok();
        }
        Ok(Reply::Digest(digest))
    }

    pub(super) async fn prepare(
        self: &Rc<Self>,
        epoch: Epoch,
        key: Key,
        slot: Slot,
        ballot: Ballot,
        base: Option<Certificate>,
    ) -> Result<Reply> {
        let step = Step { key: &key, epoch, record: None, copy: None };
        let prepared = self.step(step, |_| None, |state| state.prepare(slot, ballot, base)).await?;
        match prepared.map_err(|refused| self.state.borrow().name_winner(refused, &key, slot)) {
            Ok(accepted) => {
                let copy = self.copy_of(accepted.as_ref().map(|(_, record)| record)).await;
                Ok(Reply::Promised { accepted, copy })
            }
            Err(refused) => Ok(refused.reply()),
        }
    }

    #[expect(clippy::too_many_arguments, reason = "the fields of one request")]
    pub(super) fn accept(
        self: &Rc<Self>,
        room: Reservation<R, S>,
        epoch: Epoch,
        key: &Key,
        slot: Slot,
        ballot: Ballot,
        base: Option<Certificate>,
        record: &Record,
        copy: Option<&SmallShard>,
        fresh: bool,
    ) -> PendingReply {
        let step = Step { key, epoch, record: Some(record), copy };
        let admit = |state: &State| state.refuse_new(key, slot, ballot, fresh, record);
        let accept = |state: &mut KeyState| state.accept(slot, ballot, base, record);
        match self.step_in(room, step, admit, accept) {
            Ok(()) => {
                let state = self.state.borrow();
                let wait_for = Cell::new(state.index.mutation_of(key));
                let has_shards = state.index.has_shards(record, &wait_for);
                drop(state);
                let lacking = (!has_shards).then(|| record.clone());
                PendingReply {
                    wait_for: wait_for.get(),
                    reply: Reply::Accepted { has_shards },
                    lacking,
                }
            }
            Err(refusal) => {
                if refusal == Refusal::Full {
                    self.space.measure_soon(self);
                }
                let (refused, wait_for) = self.state.borrow().refused(refusal, key);
                let reply = self.state.borrow().name_winner(refused, key, slot).reply();
                PendingReply { wait_for, reply, lacking: None }
            }
        }
    }

    pub(super) async fn learn(
        self: &Rc<Self>,
        epoch: Epoch,
        key: Key,
        slot: Slot,
        record: Record,
        copy: Option<SmallShard>,
    ) -> Result<Reply> {
        let step = Step { key: &key, epoch, record: Some(&record), copy: copy.as_ref() };
        let learn = |state: &mut KeyState| state.learn(slot, &record);
        match self.step(step, |_| None, learn).await? {
            Ok(_) => self.accepted(&record).await,
            Err(refused) => Ok(refused.reply()),
        }
    }

    pub(super) async fn abandon(
        self: &Rc<Self>,
        epoch: Epoch,
        key: Key,
        slot: Slot,
        ballot: Ballot,
    ) -> Result<Reply> {
        let step = Step { key: &key, epoch, record: None, copy: None };
        let abandon = |state: &mut KeyState| {
            state.abandon(slot, ballot);
            Ok(())
        };
        let abandoned = self.step(step, |_| None, abandon).await?;
        Ok(abandoned.map_or_else(Refused::reply, |()| Reply::Done))
    }

    /// Notes that a record was decided. The reply does not wait for durability.
    pub(super) fn certify(
        self: &Rc<Self>,
        room: Reservation<R, S>,
        key: &Key,
        certificate: Certificate,
        settled: bool,
        listed: &[PayloadId],
    ) {
        let mut mutation = self.journal.new_mutation();
        let number = self.journal.last() + 1;
        let row_bytes = {
            let mut state = self.state.borrow_mut();
            let settled = settled && state.has_all(key, certificate, listed);
            let updated =
                state.update(key, &self.runtime, |state| state.certify(certificate, settled));
            if !updated.changed {
                return;
            }
            let row_bytes = state.index.key(key).map_or(0, KeyState::encoded_bytes);
            mutation.push(&Entry::Certified { key: key.clone(), certificate, settled });
            state.release(updated.freed, &mut mutation, number);
            row_bytes
        };
        // The journal entry is short, but the key's whole index row is rewritten, so count the
        // row's size for merge throttling.
        self.merger.note_change(self, row_bytes);
        self.append_if_any(room, mutation, number, false);
    }

    /// Drops the records that a decided one supersedes. The reply does not wait for durability.
    pub(super) async fn trim(self: &Rc<Self>, key: Key, certificate: Certificate) -> Result<Reply> {
        let bound = |state: &State| state.step_bound(&key, None, None);
        let room = self.reserve(&RequiredRows::key(&key), bound).await?;
        let (mut mutation, number) = (Mutation::default(), self.journal.last() + 1);
        {
            let mut state = self.state.borrow_mut();
            let updated = state.update(&key, &self.runtime, |state| state.trim_below(certificate));
            if !updated.changed {
                return Ok(Reply::Done);
            }
            state.index.push_key_entry(&key, &mut mutation);
            state.release(updated.freed, &mut mutation, number);
        }
        self.append_if_any(room, mutation, number, false);
        Ok(Reply::Done)
    }

    /// The reply for a record that is durable on this drive.
    pub(super) async fn accepted(&self, record: &Record) -> Result<Reply> {
        self.load_rows(&RequiredRows::record(record)).await?;
        let wait_for = Cell::new(0);
        let has_shards = self.state.borrow().index.has_shards(record, &wait_for);
        self.durable(wait_for.get()).await?;
        Ok(Reply::Accepted { has_shards })
    }

    /// Runs one protocol step. Unless the set map or `admit` refuses it, `change` is applied to the
    /// key. Returns once the change and all state that the reply depends on are durable.
    async fn step<T>(
        self: &Rc<Self>,
        step: Step<'_>,
        admit: impl FnOnce(&State) -> Option<Refusal>,
        change: impl FnOnce(&mut KeyState) -> std::result::Result<T, Refusal>,
    ) -> Result<std::result::Result<T, Refused>> {
        let bound = |state: &State| state.step_bound(step.key, step.record, step.copy);
        let needs = RequiredRows { record: step.record, ..RequiredRows::key(step.key) };
        let room = self.reserve(&needs, bound).await?;
        let key = step.key;
        let result = self.step_in(room, step, admit, change);
        let (found, wait_for) = match result {
            // The reply reveals the key's whole state, so wait until all of that state is durable.
            Ok(done) => (Ok(done), self.state.borrow().digest(key).1),
            Err(refusal) => {
                let (refused, wait_for) = self.state.borrow().refused(refusal, key);
                (Err(refused), wait_for)
            }
        };
        self.durable(wait_for).await?;
        Ok(found)
    }

    /// The synchronous, in-memory part of a step.
    fn step_in<T>(
        self: &Rc<Self>,
        room: Reservation<R, S>,
        step: Step<'_>,
        admit: impl FnOnce(&State) -> Option<Refusal>,
        change: impl FnOnce(&mut KeyState) -> std::result::Result<T, Refusal>,
    ) -> std::result::Result<T, Refusal> {
        let mut state = self.state.borrow_mut();
        state.segments.collect(self.journal.durable_reached());
        let refusal = state.superblock.map.refuse(step.epoch).or_else(|| admit(&state));
        if let Some(refusal) = refusal {
            return Err(refusal);
        }
        let number = self.journal.last() + 1;
        let mut mutation = self.journal.new_mutation();
        let result = state.apply(&step, change, (&mut mutation, number), &self.runtime);
        drop(state);
        self.append_if_any(room, mutation, number, true);
        result
    }

    /// This drive's copy of the small object that was sent together with `record`, if it has one.
    async fn copy_of(self: &Rc<Self>, record: Option<&Record>) -> Option<SmallShard> {
        let payload = co_staged(record?)?;
        self.read_small(payload).await.ok()
    }
}

/// An upper bound on the payloads that a key's records reference.
fn names_at_most(state: &KeyState) -> usize {
    state.records().map(Record::payload_count).sum()
}

/// The data that a reader wants with a digest.
#[derive(Clone, Copy)]
pub(super) struct Attachments {
    /// Whether to attach a payload copy that was stored together with the record.
    pub(super) copy: bool,
    /// The longest small data shard to attach, in bytes. Zero attaches none.
    pub(super) shard_bytes_max: u32,
}

impl Attachments {
    pub(super) fn copy_if(copy: bool) -> Self {
        Self { copy, shard_bytes_max: 0 }
    }
}

/// The parameters common to all protocol steps.
struct Step<'a> {
    key: &'a Key,
    epoch: Epoch,
    record: Option<&'a Record>,
    copy: Option<&'a SmallShard>,
}

struct Refused {
    refusal: Refusal,
    digest: Digest,
}

impl Refused {
    fn reply(self) -> Reply {
        Reply::Refused { refusal: self.refusal, digest: Box::new(self.digest) }
    }
}

/// The payload that is sent together with `record`, if any.
fn co_staged(record: &Record) -> Option<PayloadId> {
    record.payloads().next().filter(Layout::is_co_staged).map(|layout| layout.payload)
}

impl State {
    /// The payload whose copy or shard goes with `digest`.
    pub(super) fn attached_payload(
        &self,
        digest: &Digest,
        wanted: Attachments,
    ) -> Option<PayloadId> {
        let record = digest.newest()?;
        let shard = || {
            let layout = record.small_shard_layout()?;
            let is_wanted = layout.set == self.superblock.set.0
                && layout.shard_of(self.superblock.position)? < usize::from(layout.data_shards)
                && layout.shard_bytes() <= u64::from(wanted.shard_bytes_max);
            is_wanted.then_some(layout.payload)
        };
        let copy = if wanted.copy { co_staged(record) } else { None };
        if wanted.shard_bytes_max > 0 { copy.or_else(shard) } else { copy }
    }

    fn name_winner(&self, mut refused: Refused, key: &Key, slot: Slot) -> Refused {
        refused.refusal = self.superseded.name_winner(refused.refusal, key, slot);
        refused
    }

    /// A refusal with the key's current digest, and the mutation that must be durable before it is
    /// sent.
    fn refused(&self, refusal: Refusal, key: &Key) -> (Refused, u64) {
        let (digest, wait_for) = self.digest(key);
        (Refused { refusal, digest }, wait_for)
    }

    /// Updates the state of `key`, and remembers the decided records that this removes. Their
    /// payloads are freed unless they are being read.
    fn update<T>(
        &mut self,
        key: &Key,
        clock: &impl Clock,
        change: impl FnOnce(&mut KeyState) -> T,
    ) -> KeyUpdate<T> {
        let before = self.index.key(key).map(superseded::before).unwrap_or_default();
        let newest = |index: &Index| index.key(key)?.records().last().map(Record::operation);
        let newest_before = self.read_copies.is_in_use().then(|| newest(&self.index));
        let mut updated = self.index.update(key, change);
        updated.freed.retain(|(payload, held)| {
            let is_read = self.readers.may_want_stored(*payload, &held.place, clock.now());
            if is_read {
                self.index.hold(*payload, held.clone());
            }
            !is_read
        });
        if updated.changed && newest_before.is_some_and(|before| before != newest(&self.index)) {
            let record = self.index.key(key).and_then(|state| state.records().last());
            self.read_copies.note_record(key, record);
        }
        if updated.changed && !before.is_empty() {
            self.superseded.note(key, before, self.index.key(key));
        }
        updated
    }

    /// Whether this drive stores all its shards of the certified record and of the `listed`
    /// payloads.
    fn has_all(&self, key: &Key, certificate: Certificate, listed: &[PayloadId]) -> bool {
        let mut records = self.index.key(key).into_iter().flat_map(KeyState::records);
        let record = records.find(|record| record.operation() == certificate.operation);
        record.is_some_and(|record| self.index.has_shards(record, &Cell::new(0)))
            && listed.iter().all(|payload| self.index.sound(*payload).is_some())
    }

    /// An upper bound on the journal entries and bytes that a protocol step adds.
    pub(super) fn step_bound(
        &self,
        key: &Key,
        record: Option<&Record>,
        copy: Option<&SmallShard>,
    ) -> (usize, usize) {
        let known = self.index.key(key);
        let state = known.map_or(0, KeyState::encoded_bytes);
        let frees = known.map_or(0, names_at_most);
        let record = record.map_or(0, |record| record.bytes().len());
        let name = key.as_bytes().len();
        let copy = copy.map_or(0, |copy| copy.bytes.len() + name);
        (3 + frees, name + state + record + copy)
    }

    /// An upper bound on the payloads that a change of `key` can free.
    pub(super) fn frees_at_most(&self, key: &Key) -> usize {
        self.index.key(key).map_or(0, names_at_most)
    }

    /// Applies a step as the mutation `number`, and adds its journal entries to `mutation`.
    fn apply<T>(
        &mut self,
        step: &Step<'_>,
        change: impl FnOnce(&mut KeyState) -> std::result::Result<T, Refusal>,
        (mutation, number): (&mut Mutation, u64),
        clock: &impl Clock,
    ) -> std::result::Result<T, Refusal> {
        let updated = self.update(step.key, clock, change);
        if updated.result.is_ok() {
            self.take_copy(step, mutation, number);
        }
        if updated.changed {
            self.index.set_mutation(step.key, number);
            self.index.push_key_entry(step.key, mutation);
            self.release(updated.freed, mutation, number);
        }
        updated.result
    }

    /// Stores the payload copy that came with a record, if the record places one on this drive.
    fn take_copy(&mut self, step: &Step<'_>, mutation: &mut Mutation, number: u64) {
        let (Some(copy), Some(record)) = (step.copy, step.record) else { return };
        let Some(payload) = co_staged(record) else { return };
        let is_wanted = record
            .payloads_on(self.superblock.set, self.superblock.position)
            .any(|it| it == payload);
        let missing =
            is_wanted && self.index.sound(payload).is_none() && self.index.is_named(payload);
        if missing && !copy.is_copy_of(&record.payload(0)) {
            // The stored copy may be intact, so a corrupt one must not replace it.
            tracing::warn!(%payload, key = ?step.key, "rejected an object copy that failed its checksum");
        } else if missing {
            let place =
                PayloadLocation::Journal { checksum: copy.checksum, bytes: copy.bytes.clone() };
            let origin = Origin {
                key: step.key.clone(),
                operation: record.operation(),
                life: self.superblock.life,
            };
            self.hold(payload, StoredPayload { origin, place, mutation: number }, mutation);
        }
    }

    /// Refuses a record that would add to a closing bucket or a full drive.
    fn refuse_new(
        &self,
        key: &Key,
        slot: Slot,
        ballot: Ballot,
        fresh: bool,
        record: &Record,
    ) -> Option<Refusal> {
        if !matches!(record.kind(), Kind::Data | Kind::Marker) {
            return None;
        }
        let state = self.index.key(key);
        if self.index.is_closed(key.bucket()) {
            let adds = state.is_none_or(|state| state.may_add(slot, ballot, record));
            return adds.then_some(Refusal::BucketClosing);
        }
        let held = state.is_some_and(|state| state.records().any(|held| held == record));
        if held || !fresh {
            return None;
        }
        // A delete marker needs no more space than any delete. System records are small, and must
        // be decided before space can be freed. Staged shards already passed the space check.
        if record.kind() == Kind::Marker || key.space() == Keyspace::System {
            return None;
        }
        let brings_nothing = || {
            record.payloads().any(|layout| layout.set == self.superblock.set.0)
                && self.index.has_shards(record, &Cell::new(0))
        };
        let room = self.takes_small_objects() || brings_nothing();
        (!room).then_some(Refusal::Full)
    }
}
