//! Stores undelivered events on the erasure set of their objects, in one queue per target.
//!
//! A batch of events is a system key with a payload, so it is coded and healed like an object. The
//! keys have a reserved incarnation and no pending flag: they outlive their bucket, and neither
//! record sync nor replication has to scan past them.
//!
//! Invariant: a batch sorts after every batch that was stored before it began and is still queued,
//! whatever the nodes' clocks say.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::record::{Kind, Record};
use basalt_engine::request::{ListAfter, Reply, Request};
use basalt_engine::seam::{Clock, Moment, Random, Spawn, WallMs};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DriveIndex, Key, Keyspace, SetIndex};
use basalt_net::write_watch::WriteWatch;
use basalt_sets::api::Condition;
use basalt_sets::error::{Error, Result};
use basalt_sets::format::set_keys::EVENTS_INCARNATION;
use basalt_sets::payload::PayloadState;
use basalt_sets::register::cluster::{PayloadWriter, StagedValue};
use basalt_sets::register::head::KeyRead;
use basalt_sets::register::range::Range;
use basalt_sets::register::skipped::SkippedItems;
use basalt_sets::register::write::Write;
use basalt_sets::register::{RegisterState, Registers};
use basalt_sets::sets::ErasureSets;
use basalt_sets::sets::query::STEP_DEADLINE;
use basalt_sets::staging::StagerState;
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;

use crate::layer::Layer;

/// A drive with less free space counts as full.
const FREE_BYTES_MIN: u64 = 4 << 20;
const SPACE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A batch's name begins with its position: a time in milliseconds, and a counter of so many bits.
const COUNTER_BITS: u32 = 32;
const POSITION_DIGITS: usize = 24;
/// A random number follows.
const NAME_DIGITS: usize = 48;

/// Identifies a stored batch.
#[derive(Clone, Debug)]
pub struct EventBatch {
    set: SetIndex,
    pub key: Key,
    pub events: u64,
    pub bytes: u64,
    pub stored_at: WallMs,
}

impl EventBatch {
    fn new(set: SetIndex, key: Key, record: &Record) -> Self {
        let events = <[u8; 8]>::try_from(&record.metadata()[..]).map_or(1, u64::from_le_bytes);
        Self { set, key, events, bytes: record.size(), stored_at: WallMs(record.modified_ms()) }
    }
}

/// A batch that has been read.
pub struct OpenBatch {
    pub batch: EventBatch,
    /// Empty if the batch was removed, or if healing has recorded it as lost.
    pub documents: Vec<Bytes>,
    read: KeyRead,
}

/// Iterates over one queue, oldest batch first. It skips batches that cannot be listed.
pub struct EventScan {
    registers: Registers,
    set: SetIndex,
    range: Range,
}

impl EventScan {
    pub fn next_batch(&mut self) -> LocalBoxFuture<'_, Result<Option<EventBatch>>> {
        Box::pin(async move {
            let found = self.range.next(&self.registers).await?;
            Ok(found.map(|(key, record)| EventBatch::new(self.set, key, &record)))
        })
    }
}

/// Adds, reads and removes batches of events.
pub type EventQueue = Layer<EventQueueState>;

/// The layers that [`EventQueue`] uses, and its state on one core.
pub struct EventQueueState {
    sets: ErasureSets,
    payload_io: Rc<PayloadState>,
    registers: Rc<RegisterState>,
    stager: Rc<StagerState>,
    /// By set.
    space: Vec<SpaceCheck>,
    /// How far the fastest clock that has named a batch is ahead of this node's.
    ahead_ms: Cell<u64>,
}

#[derive(Default)]
struct SpaceCheck {
    due: Cell<Moment>,
    is_full: Cell<bool>,
}

impl EventQueueState {
    pub(crate) fn new(
        sets: &ErasureSets,
        payload_io: &Rc<PayloadState>,
        registers: &Rc<RegisterState>,
        stager: &Rc<StagerState>,
    ) -> Rc<Self> {
        Rc::new(Self {
            sets: sets.clone(),
            payload_io: payload_io.clone(),
            registers: registers.clone(),
            stager: stager.clone(),
            space: (0..sets.count()).map(|_| SpaceCheck::default()).collect(),
            ahead_ms: Cell::new(0),
        })
    }
}

impl EventQueue {
    fn sets(&self) -> &ErasureSets {
        &self.state.sets
    }

    fn registers(&self) -> Registers {
        self.lower_layer(&self.state.registers)
    }

    /// Makes one or more single-line documents durable at the end of a queue.
    pub fn add<'a>(
        &'a self,
        set: SetIndex,
        queue: &'a str,
        documents: &'a [Bytes],
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let add = async |set| {
                self.require_space(set).await?;
                self.append(set, queue, documents).await
            };
            self.registers().store_task(set, add).await
        })
    }

    /// As [`Self::add`], also on a full set: for documents that the caller then removes from another queue.
    pub fn transfer<'a>(
        &'a self,
        set: SetIndex,
        queue: &'a str,
        documents: &'a [Bytes],
    ) -> LocalBoxFuture<'a, Result<()>> {
        let append = async move |set| self.append(set, queue, documents).await;
        Box::pin(async move { self.registers().store_task(set, append).await })
    }

    async fn append(&self, set: SetIndex, queue: &str, documents: &[Bytes]) -> Result<()> {
        let (position, random) =
            (self.end_of(set, queue).await?, self.sets().runtime().random_u128());
        let key = batch_key(queue, &format!("{position:024x}{:024x}", random >> 32));
        let before = self.registers().read_key(set, &key).await?;
        self.write((set, key), documents, Condition::None, &before).await
    }

    /// A position after that of every batch in the queue. Only batches from a faster clock, or from
    /// this millisecond, have to be listed for it.
    async fn end_of(&self, set: SetIndex, queue: &str) -> Result<u128> {
        let (now_ms, ahead_ms) = (self.sets().runtime().wall().0, &self.state.ahead_ms);
        let mut end = u128::from(now_ms + ahead_ms.get()) << COUNTER_BITS;
        let mut later = self.scan_from(set, queue, Some(batch_key(queue, &format!("{end:024x}"))));
        while let Some(batch) = later.next_batch().await? {
            end = end.max(position_of(&batch.key).map_or(0, |position| position + 1));
        }
        let end_ms = (end >> COUNTER_BITS) as u64;
        let now_ms = self.sets().runtime().wall().0;
        ahead_ms.update(|ahead| ahead.max(end_ms.saturating_sub(now_ms)));
        Ok(end)
    }

    async fn write(
        &self,
        (set, key): (SetIndex, Key),
        documents: &[Bytes],
        condition: Condition,
        before: &KeyRead,
    ) -> Result<()> {
        let count = Bytes::copy_from_slice(&(documents.len() as u64).to_le_bytes());
        let fields = self.registers().system_record(count).fields();
        let (lines, stager) = (documents.join(&b'\n').into(), self.lower_layer(&self.state.stager));
        let staged = stager.stage_value((set, &key), fields.operation, lines, before).await?;
        let write = StagedValue::write(Some(staged), (key, fields), condition, before);
        self.registers().write_key(set, write).await
    }

    pub fn scan(&self, set: SetIndex, queue: &str) -> EventScan {
        self.scan_from(set, queue, None)
    }

    pub fn scan_from(&self, set: SetIndex, queue: &str, after: Option<Key>) -> EventScan {
        let range = Range::from(set, batch_key(queue, ""), after.map(ListAfter::Key));
        let range = range.skipping_failures(Some(&SkippedItems::new("events")));
        EventScan { registers: self.registers(), set, range }
    }

    /// Reports the writes to all queues whose names begin with `queue`.
    pub fn watch(&self, set: SetIndex, queue: &str) -> WriteWatch {
        let prefix = Key::new(Keyspace::System, EVENTS_INCARNATION, queue.as_bytes());
        self.sets().mailbox().write_watches().watch(set, prefix)
    }

    pub fn read(&self, batch: EventBatch) -> LocalBoxFuture<'_, Result<OpenBatch>> {
        Box::pin(async move {
            let read =
                self.registers().read_head(batch.set, &batch.key, DriveIndex(0), true).await?;
            let text = match read.live().map(|record| (record.kind(), record.payloads().next())) {
                None => Bytes::new(),
                Some((Kind::Data, Some(layout))) => match read.copy.clone() {
                    Some(copy) => copy,
                    None => {
                        let payload_io = self.lower_layer(&self.state.payload_io);
                        payload_io.whole_payload(&batch.key, &layout).await?
                    }
                },
                Some(_) => {
                    tracing::error!(set = batch.set.0, key = ?batch.key, "queued events were lost with their drives");
                    Bytes::new()
                }
            };
            let lines = text.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
            let documents = lines.map(|line| text.slice_ref(line)).collect();
            Ok(OpenBatch { batch, documents, read })
        })
    }

    /// Leaves only `documents` in the batch, or removes it if there are none. Does nothing if
    /// another node has changed the batch since it was read.
    pub fn retain<'a>(
        &'a self,
        OpenBatch { batch, read, .. }: &'a OpenBatch,
        documents: &'a [Bytes],
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let Some(record) = read.live() else { return Ok(()) };
            if documents.is_empty() {
                return self.remove_after(batch, read).await;
            }
            let (place, unchanged) =
                ((batch.set, batch.key.clone()), Condition::Record(record.operation()));
            // Staging needs to know all drives that are online, and `read` has asked only a quorum.
            let before = self.registers().read_key(batch.set, &batch.key).await?;
            match self.write(place, documents, unchanged, &before).await {
                Err(Error::PreconditionFailed | Error::NoSuchKey) => Ok(()),
                written => written,
            }
        })
    }

    pub fn remove<'a>(&'a self, batch: &'a EventBatch) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let before = self.registers().read_key(batch.set, &batch.key).await?;
            self.remove_after(batch, &before).await
        })
    }

    async fn remove_after(&self, batch: &EventBatch, before: &KeyRead) -> Result<()> {
        let (registers, key) = (self.registers(), batch.key.clone());
        let write = Write::tombstone(key, registers.tombstone(), Condition::None, before);
        registers.write_key(batch.set, write).await
    }

    /// The number of nodes that have a drive in the set.
    pub fn node_count(&self, set: SetIndex) -> u64 {
        let drives = DriveSet::all(self.sets().drive_count(set)).iter();
        let nodes = drives.map(|drive| self.sets().mailbox().remote_node(set, drive));
        nodes.collect::<BTreeSet<_>>().len() as u64
    }

    /// Drives let system keys use the space that they reserve for deletes, which a long queue could
    /// exhaust. While the set has space, no request waits for the check.
    async fn require_space(&self, set: SetIndex) -> Result<()> {
        let (runtime, check) = (self.sets().runtime(), &self.state.space[usize::from(set.0)]);
        if check.is_full.get() {
            self.check_space(set).await;
        } else if check.due.get() <= runtime.now() {
            check.due.set(runtime.now().plus(SPACE_CHECK_INTERVAL));
            let this = self.clone();
            runtime.spawn(async move { this.check_space(set).await });
        }
        if check.is_full.get() { Err(Error::Full { set }) } else { Ok(()) }
    }

    async fn check_space(&self, set: SetIndex) {
        let sets = self.sets();
        let drives = DriveSet::all(sets.drive_count(set));
        let requests = drives.iter().map(|drive| (drive, Request::Status)).collect();
        let mut replies = sets.mailbox().send(set, requests);
        let deadline = sets.runtime().now().plus(STEP_DEADLINE);
        let (mut full, spare) = (0, drives.len() - sets.quorums(set).accept);
        while full <= spare
            && let Some((_, reply)) = sets.next_before(&mut replies, deadline).await
        {
            full += usize::from(
                matches!(reply, Reply::Status(status) if status.free_bytes < FREE_BYTES_MIN),
            );
        }
        self.state.space[usize::from(set.0)].is_full.set(full > spare);
    }
}

/// The name of the queue for a target's events that failed. No target has this name.
pub fn set_aside_queue(target: &str) -> String {
    format!("{target}!aside")
}

fn batch_key(queue: &str, name: &str) -> Key {
    Key::new(Keyspace::System, EVENTS_INCARNATION, format!("{queue}/{name}").as_bytes())
}

fn position_of(key: &Key) -> Option<u128> {
    let name = key.name().last_chunk::<NAME_DIGITS>()?;
    u128::from_str_radix(str::from_utf8(&name[..POSITION_DIGITS]).ok()?, 16).ok()
}
