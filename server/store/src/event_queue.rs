//! Stores undelivered events on the erasure set of their objects, in one queue per target.
//!
//! A batch of events is a system key with a payload, so it is coded and healed like an object. The
//! keys have a reserved incarnation and no pending flag: they outlive their bucket, and neither
//! record sync nor replication has to scan past them.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::record::{Kind, Record};
use basalt_engine::request::{Reply, Request};
use basalt_engine::seam::{Clock, Moment, Random, Spawn, WallMs};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{Key, Keyspace, SetIndex};
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;

use crate::api::Condition;
use crate::error::{Error, Result};
use crate::format::set_keys::EVENTS_INCARNATION;
use crate::layer::Layer;
use crate::payload::PayloadState;
use crate::register::cluster::{PayloadWriter, StagedValue};
use crate::register::range::Range;
use crate::register::skipped::SkippedItems;
use crate::register::write::Write;
use crate::register::{RegisterState, Registers};
use crate::sets::ErasureSets;
use crate::sets::query::STEP_DEADLINE;
use crate::staging::StagerState;

/// A drive with less free space counts as full.
const FREE_BYTES_MIN: u64 = 4 << 20;
const SPACE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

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

    /// Makes one or more single-line documents durable.
    pub fn add<'a>(
        &'a self,
        set: SetIndex,
        target: &'a str,
        documents: &'a [Bytes],
    ) -> LocalBoxFuture<'a, Result<EventBatch>> {
        Box::pin(async move {
            let add = async |set| {
                self.require_space(set).await?;
                let (registers, runtime) = (self.registers(), self.sets().runtime());
                let name = format!("{:016x}{:032x}", runtime.wall().0, runtime.random_u128());
                let key = batch_key(target, &name);
                let before = registers.read_key(set, &key).await?;

                let count = Bytes::copy_from_slice(&(documents.len() as u64).to_le_bytes());
                let fields = registers.system_record(count).fields();
                let lines = Bytes::from(documents.join(&b'\n'));
                let stager = self.lower_layer(&self.state.stager);
                let staged =
                    stager.stage_value((set, &key), fields.operation, lines, &before).await?;
                let batch = EventBatch::new(set, key.clone(), &staged.record(fields.clone()));
                let write =
                    StagedValue::write(Some(staged), (key, fields), Condition::None, &before);
                registers.write_key(set, write).await.map(|()| batch)
            };
            self.registers().store_task(set, add).await
        })
    }

    pub fn scan(&self, set: SetIndex, target: &str) -> EventScan {
        let skip_log = SkippedItems::new("events");
        let range = Range::all(set, batch_key(target, "")).skipping_failures(Some(&skip_log));
        EventScan { registers: self.registers(), set, range }
    }

    /// Returns no documents if the batch was removed, or if healing has recorded it as lost.
    pub fn read<'a>(&'a self, batch: &'a EventBatch) -> LocalBoxFuture<'a, Result<Vec<Bytes>>> {
        Box::pin(async move {
            let read = self.registers().read_key(batch.set, &batch.key).await?;
            let Some(record) = read.live() else { return Ok(Vec::new()) };
            let Some(layout) = record.payloads().next().filter(|_| record.kind() == Kind::Data)
            else {
                tracing::error!(set = batch.set.0, key = ?batch.key, "queued events were lost with their drives");
                return Ok(Vec::new());
            };
            let text =
                self.lower_layer(&self.state.payload_io).whole_payload(&batch.key, &layout).await?;
            Ok(text.split(|byte| *byte == b'\n').map(|line| text.slice_ref(line)).collect())
        })
    }

    pub fn remove<'a>(&'a self, batch: &'a EventBatch) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let (registers, key) = (self.registers(), batch.key.clone());
            let before = registers.read_key(batch.set, &key).await?;
            let write = Write::tombstone(key, registers.tombstone(), Condition::None, &before);
            registers.write_key(batch.set, write).await
        })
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

fn batch_key(target: &str, name: &str) -> Key {
    Key::new(Keyspace::System, EVENTS_INCARNATION, format!("{target}/{name}").as_bytes())
}
