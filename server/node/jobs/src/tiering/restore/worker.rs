//! Runs the restore tasks of one erasure set. Each queue has its own limit of concurrent tasks and
//! its own memory, so a tier that hangs delays neither other tiers, nor expiries, nor PUTs.
//!
//! Invariant: a task is deleted only once its successor is durable, or its version neither has a
//! restore status nor can get one from the task's request. Several nodes may run the same task.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use basalt_engine::record::Record;
use basalt_engine::seam::{Clock, Spawn};
use basalt_engine::units::{Key, SetIndex};
use basalt_sets::api::RestoreStatus;
use basalt_sets::error::{Error, Result};
use basalt_sets::format::set_keys::SET_TIER_REFERENCES;
use basalt_sets::format::tier_stub::{Stub, restore_of};
use basalt_sets::payload::admission::Admission;
use basalt_sets::payload::tier::TierRequest;
use basalt_sets::register::range::Range;
use basalt_sets::register::skipped::SkippedItems;
use basalt_sets::register::write::Write;
use basalt_sets::staging::Stager;
use basalt_sets::warnings::Warning;
use basalt_store::Span;
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::{self, StreamExt, TryStreamExt};

use super::download::Download;
use super::task::{self, RestoreTask};
use crate::Jobs;
use crate::tiering::Tiering;
use crate::tiering::events::{TierEvent, TierEventKind, TierEventSink};
use crate::tiering::reference::TierReference;

const JOB: &str = "restore";
/// The limits of one queue.
const TASKS_IN_MEMORY: usize = 512;
const TASKS_IN_FLIGHT: u64 = 8;
const CHECKS_IN_FLIGHT: usize = 4;
const WRITE_BUDGET_BYTES: u64 = 16 << 20;
/// Below the size limit of a payload.
const SEGMENT_BYTES_MAX: u64 = 4 << 30;
/// A request that has not committed after this long is cancelled.
const REQUEST_TIMEOUT_MS: u64 = 60_000;
const RETRY_MS_MIN: u64 = 2_000;
const RETRY_MS_MAX: u64 = 600_000;

/// Downloads and expires the restored copies of one erasure set.
pub struct Restorer {
    tiering: Tiering,
    set: SetIndex,
    events: TierEventSink,
    segment_bytes_max: u64,
    queues: BTreeMap<Key, Rc<Queue>>,
}

struct Queue {
    tiering: Tiering,
    set: SetIndex,
    events: TierEventSink,
    segment_bytes_max: u64,
    stager: Stager,
    in_flight: Admission,
    started: RefCell<BTreeSet<Key>>,
}

impl Restorer {
    pub fn new(tiering: &Tiering, set: SetIndex, events: TierEventSink) -> Self {
        let (tiering, queues) = (tiering.store.for_records().tiering(), BTreeMap::new());
        Self { tiering, set, events, segment_bytes_max: SEGMENT_BYTES_MAX, queues }
    }

    #[must_use]
    pub fn with_segments_of(self, segment_bytes_max: u64) -> Self {
        Self { segment_bytes_max, ..self }
    }

    /// Starts the tasks that are due, without waiting for them.
    pub fn start_due(&mut self) -> LocalBoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let mut queues = Range::all(self.set, task::queues())
                .grouped_by(Some(Bytes::from_static(b"/")))
                .skipping_failures(Some(&SkippedItems::new(JOB)));
            while queues.has_more() {
                for prefix in queues.next_page(&self.tiering.store.registers()).await? {
                    if prefix.key().name() != SET_TIER_REFERENCES.as_bytes() {
                        self.queue(prefix.key()).start_due(prefix.key()).await?;
                    }
                }
            }
            Ok(())
        })
    }

    fn queue(&mut self, prefix: &Key) -> Rc<Queue> {
        let create = || {
            Rc::new(Queue {
                tiering: self.tiering.clone(),
                set: self.set,
                events: self.events.clone(),
                segment_bytes_max: self.segment_bytes_max,
                stager: self.tiering.store.stager_with_budget(WRITE_BUDGET_BYTES),
                in_flight: Admission::new(TASKS_IN_FLIGHT),
                started: RefCell::default(),
            })
        };
        self.queues.entry(prefix.clone()).or_insert_with(create).clone()
    }
}

impl Queue {
    async fn start_due(self: Rc<Self>, prefix: &Key) -> Result<()> {
        let mut tasks = Range::all(self.set, prefix.clone())
            .in_pages_of(64)
            .skipping_failures(Some(&SkippedItems::new(JOB)));
        while self.started.borrow().len() < TASKS_IN_MEMORY {
            let next = tasks.next(&self.tiering.store.registers()).await?;
            let Some((key, _)) = next.filter(|(key, _)| task::due_ms(key) <= Some(self.now_ms()))
            else {
                break;
            };
            if !self.started.borrow_mut().insert(key.clone()) {
                continue;
            }
            let queue = Rc::clone(&self);
            self.tiering.store.sets().runtime().spawn(async move {
                let _permit = queue.in_flight.admit_at_last(1).await;
                if let Err(error) = Box::pin(queue.run(&key)).await {
                    queue.tiering.store.registers().report_skipped(JOB, ("", key.name()), &error);
                }
                queue.started.borrow_mut().remove(&key);
            });
        }
        Ok(())
    }

    /// Runs a task, then replaces it with its successor.
    async fn run(&self, key: &Key) -> Result<()> {
        let registers = self.tiering.store.registers();
        let read = registers.read_key(self.set, key).await?;
        let Some(record) = read.live() else { return Ok(()) };
        let task = RestoreTask::decode(record.metadata());
        let task = task.ok_or(Error::InvalidAnnex("the restore task cannot be decoded"))?;
        let successor = self.advance(&task).await.unwrap_or_else(|error| {
            if !matches!(error, Error::PreconditionFailed | Error::NoSuchKey | Error::Moved) {
                registers.report_skipped(
                    JOB,
                    (&task.reference.bucket, &task.reference.key),
                    &error,
                );
            }
            Some(self.retry_key(&task))
        });
        match successor {
            // The clock was set back.
            Some(successor) if successor == *key => return Ok(()),
            Some(successor) => task.store(&registers, self.set, successor).await?,
            None => {}
        }
        let delete = Write::tombstone(key.clone(), registers.tombstone(), read.condition(), &read);
        match registers.write_key(self.set, delete).await {
            Err(Error::PreconditionFailed | Error::NoSuchKey) => Ok(()),
            deleted => deleted,
        }
    }

    /// Does what the version's restore status requires now. Returns the key of the task's successor.
    async fn advance(&self, task: &RestoreTask) -> Result<Option<Key>> {
        let reference = &task.reference;
        while let Some(record) = self.record_of(reference).await? {
            match restore_of(&record.extension()) {
                status if record.operation() == task.follows => {
                    if self.now_ms().abs_diff(task.requested_ms) < REQUEST_TIMEOUT_MS {
                        return Ok(Some(self.retry_key(task)));
                    }
                    // An identical record makes the request's conditional write fail.
                    self.tiering.set_restore_status(reference, task.follows, status).await?;
                }
                None => break,
                Some(RestoreStatus::Ongoing { .. }) => {
                    let home = self
                        .tiering
                        .store
                        .objects()
                        .route_when_open(&reference.bucket, &reference.key)
                        .await?;
                    let (stager, segment_bytes_max) = (&self.stager, self.segment_bytes_max);
                    let download = Download { home, stager, reference, segment_bytes_max };
                    if Box::pin(download.next_segment()).await? {
                        self.publish(TierEventKind::Restored, reference).await;
                    }
                }
                Some(RestoreStatus::Restored { expiry_ms }) if self.confirmed_ms() < expiry_ms => {
                    return Ok(Some(task.expiry_key(expiry_ms)));
                }
                Some(RestoreStatus::Restored { .. }) => {
                    Box::pin(self.check_tier_has(&reference.stub)).await?;
                    self.tiering.set_restore_status(reference, record.operation(), None).await?;
                    self.publish(TierEventKind::RestoreExpired, reference).await;
                    break;
                }
            }
        }
        self.tiering.store.sets().warnings().clear(Warning::KeptData, &subject_of(&reference.stub));
        Ok(None)
    }

    /// Fails unless the tier has every chunk. After a backup was restored, the local copy can be the
    /// last one: the original may have deleted the version.
    async fn check_tier_has(&self, stub: &Stub) -> Result<()> {
        let (sets, payload_io) = (self.tiering.store.sets(), self.tiering.store.payload_io());
        let fetch = async |number| {
            let name = stub.tier_chunk_name(sets.deployment(), number);
            let end = stub.stored_bytes() - number * stub.tier_chunk_bytes();
            let end = end.min(stub.tier_chunk_bytes());
            let last = TierRequest::Fetch { name, span: Span { start: end - 1, end } };
            match payload_io.request_tier(&stub.tier, last).await?.len() {
                1 => Ok(()),
                _ => Err(Error::Tier { tier: stub.tier.clone(), reason: "a chunk is cut".into() }),
            }
        };
        let fetches = stream::iter(0..stub.tier_chunks()).map(&fetch);
        let checked = fetches.buffer_unordered(CHECKS_IN_FLIGHT).try_collect::<()>().await;
        let text = "Restored objects are kept beyond their expiry, because their tier cannot return \
                    them. The log names them. Repair the tier, or copy them.";
        if checked.is_err() {
            sets.warnings().raise(Warning::KeptData, &subject_of(stub), text.to_owned());
        }
        checked
    }

    /// The version's record; `None` if the version was deleted or replaced.
    async fn record_of(&self, reference: &TierReference) -> Result<Option<Record>> {
        let set = self.tiering.store.registers().place(&reference.bucket, &reference.key).set;
        self.tiering.store.sets().require_current(set).await?;
        let record = self.tiering.referenced_version(reference).await?.map(|object| object.record);
        Ok(record.filter(|record| reference.stub.is_in(&record.extension())))
    }

    /// The delay is the age of the request, so it doubles with each attempt.
    fn retry_key(&self, task: &RestoreTask) -> Key {
        let now_ms = self.now_ms();
        task.download_key(
            now_ms + now_ms.saturating_sub(task.requested_ms).clamp(RETRY_MS_MIN, RETRY_MS_MAX),
        )
    }

    async fn publish(&self, kind: TierEventKind, reference: &TierReference) {
        let (bucket, key) = (reference.bucket.clone(), reference.key.clone());
        (self.events)(TierEvent { kind, bucket, key, version: reference.version }).await;
    }

    fn now_ms(&self) -> u64 {
        self.tiering.store.sets().runtime().wall().0
    }

    fn confirmed_ms(&self) -> u64 {
        self.tiering.store.sets().runtime().confirmed_wall().0
    }
}

/// The subject of the warning about a restored copy that is kept.
fn subject_of(stub: &Stub) -> String {
    format!("restore {:032x}", stub.id.0)
}
