//! One core's own queue for one webhook or broker. Entries are batched, written to a file if the
//! target has a queue directory, and then sent.

use std::cell::{Cell, Ref};
use std::io;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::backoff::Backoff;
use basalt_engine::handle::RuntimeHandle;
use basalt_engine::seam::{Clock, Spawn, SpawnBlocking};
use basalt_sets::shared_memory::{Account, Lease, Purpose, SharedMemory};
use basalt_store::{Feature, Store, set_aside_queue};
use bytes::Bytes;
use futures_channel::mpsc::{UnboundedReceiver, UnboundedSender, unbounded};
use futures_util::{StreamExt, stream};

use super::endpoint::{Endpoint, PAUSE_MAX, retry_pause};
use super::queue_dir::{self, QueueFile};
use super::status::FailureState;
use super::target::{QUEUE_BYTES_MIN, Target};
use super::{CoreShare, DeliveryStats, Webhooks};
use crate::attempt::{Attempt, Outcome};
use crate::events::Subject;

/// The most documents in one batch.
const PACK_DOCUMENTS_MAX: usize = 1000;
/// Requests of one core to one target at a time.
const AT_ONCE: usize = 8;
const RETRIES_BEFORE_SETTING_ASIDE: u32 = 3;
/// The attempts to read a queue file. The pauses between them add up to a minute.
const READS_MAX: u32 = 6;
const READ_BACKOFF: Backoff = Backoff::new(Duration::from_secs(2), PAUSE_MAX);
/// How often a copy with queued events checks whether it is activated.
const ACTIVATION_POLL: Duration = Duration::from_secs(1);

pub(super) struct DeliveryQueue {
    way: Rc<DeliveryState>,
    documents: UnboundedSender<(Bytes, Lease)>,
}

struct DeliveryState {
    runtime: RuntimeHandle,
    endpoint: Rc<Endpoint>,
    part: CoreShare,
    /// Counts the memory of the documents that are queued in memory.
    memory: Account,
    /// Limits all queues of the node together.
    pool: SharedMemory,
    /// Set if the target takes events.
    event_store: Option<Store>,
    /// The folder of the queue files, if the target has a queue directory.
    folder: Option<PathBuf>,
    directory: FailureState,
    /// The number of queued documents that would be lost if this process ended.
    unsettled: Cell<usize>,
    /// The size of all queued documents. Those of a batch count until its last document is finished.
    bytes: Cell<usize>,
}

/// A batch of entries that is delivered before the next one is started.
enum DeliveryBatch {
    Held(Vec<Bytes>, Vec<Lease>),
    Kept(QueueFile),
}

impl DeliveryBatch {
    fn bytes(&self) -> usize {
        match self {
            Self::Held(documents, _) => documents.iter().map(Bytes::len).sum(),
            Self::Kept(kept) => kept.bytes,
        }
    }
}

impl Drop for DeliveryQueue {
    fn drop(&mut self) {
        self.way.endpoint.mark_removed();
    }
}

impl DeliveryQueue {
    pub(super) fn new(webhooks: &Webhooks, target: &Target) -> Self {
        let Webhooks { runtime, client, part, memory, event_store, .. } = webhooks;
        let folder = |directory: &PathBuf| queue_dir::folder(directory, part, &target.name);
        let pool = memory.for_purpose(Purpose::WebhookQueues);
        let way = Rc::new(DeliveryState {
            runtime: runtime.clone(),
            endpoint: Rc::new(Endpoint::new(runtime, client, target)),
            part: part.clone(),
            memory: pool.account(u64::MAX, runtime),
            pool,
            event_store: event_store.clone(),
            folder: target.directory.as_ref().map(folder),
            directory: FailureState::new(format!("queue_dir of {}", target.name)),
            unsettled: Cell::new(0),
            bytes: Cell::new(0),
        });
        let (documents, left) = unbounded();
        let (packs, packed) = unbounded();
        runtime.spawn(Rc::clone(&way).pack(left, packs));
        runtime.spawn(Rc::clone(&way).send_all(packed));
        Self { way, documents }
    }

    /// Whether the existing queue can be used with this new target configuration.
    pub(super) fn can_retarget(&self, target: &Target) -> bool {
        self.way.target().directory == target.directory
    }

    pub(super) fn send(&self, document: Bytes) {
        let (way, bytes) = (&self.way, document.len());
        let is_left = way.has_room()
            && way
                .reserve(bytes)
                .is_some_and(|lease| self.documents.unbounded_send((document, lease)).is_ok());
        way.bytes.update(|all| all + if is_left { bytes } else { 0 });
        way.unsettled.set(way.unsettled.get() + usize::from(is_left));
        way.count(|sent| {
            sent.documents += 1;
            sent.waiting += u64::from(is_left);
            sent.failures += u64::from(!is_left);
            sent.skipped += u64::from(!is_left);
        });
    }

    pub(super) fn endpoint(&self) -> &Rc<Endpoint> {
        &self.way.endpoint
    }

    pub(super) fn is_settled(&self) -> bool {
        self.way.unsettled.get() == 0
    }
}

impl DeliveryState {
    fn target(&self) -> Ref<'_, Target> {
        self.endpoint.target()
    }

    /// Whether this core's share of the queue has space for one more document of any length.
    fn has_room(&self) -> bool {
        let (target, cores) = (self.target(), usize::from(self.part.cores));
        self.endpoint.waiting_on_node() < target.queue.div_ceil(cores) as u64
            && self.bytes.get() < target.queue_bytes().div_ceil(cores)
    }

    /// A short queue always gets memory, so that busy workers cannot cause the loss of audit entries.
    /// So does a queue whose size the operator has set, until the queues alone fill the shared memory.
    fn reserve(&self, bytes: usize) -> Option<Lease> {
        let guaranteed = QUEUE_BYTES_MIN.div_ceil(self.part.cores.into());
        let (held, is_configured) = (self.memory.held_bytes(), self.target().is_queue_configured);
        match held < guaranteed as u64 || (is_configured && self.pool.allows(held, bytes as u64)) {
            true => Some(self.memory.take(bytes as u64)),
            false => self.memory.try_reserve(bytes as u64),
        }
    }

    fn count(&self, change: impl FnOnce(&mut DeliveryStats)) {
        self.endpoint.count(change);
    }

    async fn pack(
        self: Rc<Self>,
        documents: UnboundedReceiver<(Bytes, Lease)>,
        packs: UnboundedSender<DeliveryBatch>,
    ) {
        let mut number = self.look_for_left(&packs).await;
        let mut documents = documents.ready_chunks(PACK_DOCUMENTS_MAX);
        while let Some(documents) = documents.next().await {
            let (documents, leases): (Vec<_>, Vec<_>) = documents.into_iter().unzip();
            let pack = match self.keep(number, &documents).await {
                Some(kept) => {
                    number = kept.next_number();
                    self.unsettled.set(self.unsettled.get() - documents.len());
                    DeliveryBatch::Kept(kept)
                }
                None => DeliveryBatch::Held(documents, leases),
            };
            if packs.unbounded_send(pack).is_err() {
                return;
            }
        }
    }

    /// Queues the files that an earlier process left, and returns the number of the next file.
    async fn look_for_left(&self, packs: &UnboundedSender<DeliveryBatch>) -> u64 {
        let Some(folder) = self.folder.clone() else { return 0 };
        let part = self.part.clone();
        let left = self
            .spawn_blocking(move || queue_dir::recover_queue_files(&folder, &part))
            .await
            .unwrap_or_default();
        // Files that are written from now on have greater numbers than all before.
        let next = left.last().map_or(0, QueueFile::next_number).max(self.runtime.wall().0);
        for kept in left {
            self.count(|sent| sent.waiting += kept.documents as u64);
            self.bytes.update(|all| all + kept.bytes);
            // The sending task lives as long as this one.
            let _ = packs.unbounded_send(DeliveryBatch::Kept(kept));
        }
        next
    }

    /// Writes a queue file. `None` if there is no directory or the write fails; the documents then stay in memory.
    async fn keep(&self, number: u64, documents: &[Bytes]) -> Option<QueueFile> {
        let (folder, core) = (self.folder.clone()?, self.part.core);
        let documents = documents.to_vec();
        self.spawn_blocking(move || queue_dir::write_queue_file(&folder, core, number, &documents))
            .await
    }

    /// Runs a call on the queue directory. A failure is logged and blocks nothing.
    async fn spawn_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Option<T> {
        match self.runtime.spawn_blocking(work).await.and_then(|done| done) {
            Ok(done) => {
                self.directory.ends("the directory is writable again");
                Some(done)
            }
            Err(error) => {
                self.directory.begins(&format!(
                    "cannot use the directory, so entries are queued in memory: {error}"
                ));
                None
            }
        }
    }

    async fn send_all(self: Rc<Self>, mut packs: UnboundedReceiver<DeliveryBatch>) {
        while let Some(pack) = packs.next().await {
            let bytes = pack.bytes();
            match pack {
                DeliveryBatch::Held(documents, _leases) => {
                    let count = documents.len();
                    self.send_each(&documents).await;
                    self.unsettled.set(self.unsettled.get() - count);
                }
                DeliveryBatch::Kept(kept) => {
                    let Some(documents) = self.read(&kept).await else {
                        let lost = kept.documents as u64;
                        self.count(|sent| {
                            sent.waiting -= lost;
                            sent.failures += lost;
                        });
                        self.bytes.update(|all| all - bytes);
                        continue;
                    };
                    if !self.send_each(&documents).await {
                        // The next scan finds them.
                        return;
                    }
                    self.spawn_blocking(move || kept.remove()).await;
                }
            }
            self.bytes.update(|all| all - bytes);
        }
    }

    /// Retries, because a lack of descriptors or memory is temporary. A file that stays unreadable
    /// is left for the next start.
    async fn read(&self, kept: &QueueFile) -> Option<Vec<Bytes>> {
        for attempt in 0..READS_MAX {
            if attempt > 0 {
                self.runtime.sleep(READ_BACKOFF.ceiling(attempt - 1)).await;
            }
            let kept = kept.clone();
            let read = move || match kept.read() {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
                read => read.map(Some),
            };
            if let Some(documents) = self.spawn_blocking(read).await {
                return documents;
            }
        }
        None
    }

    /// Returns whether all documents were delivered, or dropped after the operator's retry limit.
    async fn send_each(&self, documents: &[Bytes]) -> bool {
        let batch = self.target().batch;
        let requests = documents.chunks(batch).map(|documents| self.deliver(documents));
        let outcomes = stream::iter(requests).buffer_unordered(AT_ONCE);
        outcomes.fold(true, |all, one| std::future::ready(all && one)).await
    }

    /// Retries the documents that the target has not accepted. Returns `false` if it is removed first.
    async fn deliver(&self, documents: &[Bytes]) -> bool {
        let (mut left, mut retry) = (documents.to_vec(), 0);
        let is_done = loop {
            if self.event_store.as_ref().is_some_and(|store| store.sets().is_copy()) {
                if self.endpoint.is_removed() {
                    break false;
                }
                self.runtime.sleep(ACTIVATION_POLL).await;
                continue;
            }
            let Attempt { outcomes, retry_after, .. } = self.endpoint.post(&left).await;
            let mut kept = Vec::new();
            for (document, outcome) in left.into_iter().zip(outcomes) {
                let is_stuck = match &outcome {
                    Outcome::Accepted => continue,
                    Outcome::Pending => false,
                    Outcome::Failed(_) => retry >= RETRIES_BEFORE_SETTING_ASIDE,
                    Outcome::Rejected(_) => true,
                };
                if !(is_stuck && self.set_aside(&document, &outcome).await) {
                    kept.push(document);
                }
            }
            left = kept;
            let (attempts, interval) = (self.target().attempts, self.target().pause);
            if left.is_empty() || attempts.is_some_and(|most| u64::from(retry) + 1 >= most) {
                break true;
            }
            if self.endpoint.is_removed() {
                break false;
            }
            self.runtime.sleep(retry_pause(interval, retry, retry_after)).await;
            retry += 1;
        };
        self.count(|sent| sent.waiting -= documents.len() as u64);
        is_done
    }

    /// Moves an event to the drives, so that it delays no others. Audit entries stay here.
    async fn set_aside(&self, document: &Bytes, outcome: &Outcome) -> bool {
        let is_durable = |store: &&Store| store.sets().supports(Feature::DURABLE_EVENTS);
        let Some(store) = self.event_store.as_ref().filter(is_durable) else { return false };
        let (subject, queue) = (Subject::of(document), set_aside_queue(&self.target().name));
        let (bucket, key) = subject.key.split_once('/').unwrap_or_default();
        let set = store.registers().place(bucket, key.as_bytes()).set;
        let stored = store.event_queue().add(set, &queue, std::slice::from_ref(document)).await;
        stored.inspect(|()| self.endpoint.report_set_aside(document, outcome)).is_ok()
    }
}
