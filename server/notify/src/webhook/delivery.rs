//! Delivers one core's queue to one webhook or broker. Entries are batched, written to a file if the
//! target has a queue directory, and then sent.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::backoff::Backoff;
use basalt_engine::handle::RuntimeHandle;
use basalt_engine::seam::{Clock, Spawn, SpawnBlocking};
use basalt_engine::units::SetIndex;
use basalt_store::LastError;
use basalt_store::shared_memory::{Account, Lease, Purpose, SharedMemory};
use basalt_transport::outbound::{OutboundClient, OutboundRequest, retry_after};
use bytes::Bytes;
use futures_channel::mpsc::{UnboundedReceiver, UnboundedSender, unbounded};
use futures_util::{StreamExt, stream};
use http::header::{AUTHORIZATION, CONTENT_TYPE, USER_AGENT};
use http::{HeaderMap, HeaderValue, Method, Uri};

use super::queue_dir::{self, QueueFile};
use super::status::FailureState;
use super::target::{Destination, QUEUE_BYTES_MIN, Target};
use super::{CoreShare, DeliveryStats, WebhookStatus};
use crate::broker::{Broker, Brokers};

/// Documents that are packed together at most.
const PACK_DOCUMENTS_MAX: usize = 1000;
/// Requests of one core to one target at a time.
const AT_ONCE: usize = 8;
/// No pause between two attempts is longer.
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// Of a file, with pauses of a minute together.
const READS_MAX: u32 = 6;
const READ_BACKOFF: Backoff = Backoff::new(Duration::from_secs(2), PAUSE_MAX);
/// The rest of a longer response is not read.
const ANSWER_BYTES_MAX: usize = 64 << 10;

pub(super) const NO_BROKERS: &str = "this server was built without the feature `brokers`";
pub(super) const INVALID_SETTINGS: &str = "the stored settings of the target are invalid";

pub(super) struct DeliveryQueue {
    way: Rc<DeliveryState>,
    documents: UnboundedSender<(Bytes, Lease)>,
}

struct DeliveryState {
    runtime: RuntimeHandle,
    client: OutboundClient,
    part: CoreShare,
    /// Of the documents that wait in memory.
    memory: Account,
    /// Limits all queues of the node together.
    pool: SharedMemory,
    target: RefCell<Target>,
    /// `None` for a webhook, and in a build without brokers.
    broker: RefCell<Option<Broker>>,
    /// Where files are, if there are any.
    folder: Option<PathBuf>,
    /// No more entries arrive, and those that cannot be sent at once are not retried.
    is_dismissed: Cell<bool>,
    endpoint: FailureState,
    directory: FailureState,
    sent: Cell<DeliveryStats>,
    last_error: RefCell<Option<LastError>>,
    /// Of those that wait, the ones that would be lost with this process.
    unsettled: Cell<usize>,
    /// Of all that wait. Those of a pack count until its last document is through.
    bytes: Cell<usize>,
    /// The events on each erasure set whose worker runs on this core.
    backlog: RefCell<BTreeMap<SetIndex, u64>>,
}

/// A target's endpoint and counters, for documents that are queued on the drives.
pub struct Webhook(Rc<DeliveryState>);

impl Webhook {
    /// How many documents one post may have.
    pub fn batch_size(&self) -> usize {
        self.0.target.borrow().batch
    }

    /// Returns whether the target accepted the documents.
    pub(crate) async fn post_once(&self, documents: &[Bytes]) -> bool {
        self.0.post(documents).await.is_ok()
    }

    /// Retries with backoff. Returns `false` if the target is removed first.
    pub async fn post_until_accepted(&self, documents: &[Bytes]) -> bool {
        !self.is_removed() && self.0.post_with_retries(documents).await
    }

    /// Whether the target is a broker that this node can use now.
    pub async fn reaches_broker(&self) -> bool {
        let check = self.0.broker.borrow().as_ref().map(|broker| broker.client.check());
        let Some(check) = check else { return false };
        check.await.is_ok()
    }

    /// Whether a change of settings has removed or replaced this target.
    pub fn is_removed(&self) -> bool {
        self.0.is_dismissed.get()
    }

    /// Whether a queue of this size has reached the limit of one node.
    pub fn is_full_at(&self, documents: u64, bytes: u64) -> bool {
        let target = self.0.target.borrow();
        documents >= target.queue as u64 || bytes >= target.queue_bytes() as u64
    }

    pub(crate) fn count_stored(&self, documents: u64) {
        self.0.count(|sent| sent.documents += documents);
    }

    pub fn count_dropped(&self, documents: u64) {
        self.0.count(|sent| {
            sent.failures += documents;
            sent.skipped += documents;
        });
    }

    pub fn set_backlog(&self, set: SetIndex, documents: u64) {
        self.0.backlog.borrow_mut().insert(set, documents);
    }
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
        self.way.is_dismissed.set(true);
    }
}

impl DeliveryQueue {
    pub(super) fn new(
        runtime: &RuntimeHandle,
        client: &OutboundClient,
        part: &CoreShare,
        memory: &SharedMemory,
        target: &Target,
    ) -> Self {
        let folder = |directory: &PathBuf| queue_dir::folder(directory, part, &target.name);
        let pool = memory.for_purpose(Purpose::WebhookQueues);
        let way = Rc::new(DeliveryState {
            runtime: runtime.clone(),
            client: Rc::clone(client),
            part: part.clone(),
            memory: pool.account(u64::MAX, runtime),
            pool,
            folder: target.directory.as_ref().map(folder),
            target: RefCell::new(target.clone()),
            broker: RefCell::default(),
            is_dismissed: Cell::new(false),
            endpoint: FailureState::new(target.name.clone()),
            directory: FailureState::new(format!("queue_dir of {}", target.name)),
            sent: Cell::default(),
            last_error: RefCell::default(),
            unsettled: Cell::new(0),
            bytes: Cell::new(0),
            backlog: RefCell::default(),
        });
        let (documents, left) = unbounded();
        let (packs, packed) = unbounded();
        runtime.spawn(Rc::clone(&way).pack(left, packs));
        runtime.spawn(Rc::clone(&way).send_all(packed));
        Self { way, documents }
    }

    /// Whether the existing queue can be used with this new target configuration.
    pub(super) fn can_retarget(&self, target: &Target) -> bool {
        self.way.target.borrow().directory == target.directory
    }

    pub(super) fn retarget(&self, target: &Target, brokers: Option<&Brokers>) {
        if let Destination::Broker(config) = &target.destination {
            let kept = self.way.broker.take().filter(|broker| broker.config == *config);
            self.way.broker.replace(kept.or_else(|| Some(brokers?.broker(&target.name, config))));
        }
        self.way.target.replace(target.clone());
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

    pub(super) fn sent(&self) -> DeliveryStats {
        let mut sent = self.way.sent.get();
        sent.waiting += self.way.backlog.borrow().values().sum::<u64>();
        sent
    }

    pub(super) fn status(&self) -> WebhookStatus {
        WebhookStatus {
            origin: self.way.target.borrow().origin(),
            stats: self.sent(),
            last_error: self.way.last_error.borrow().clone(),
        }
    }

    pub(super) fn webhook(&self) -> Webhook {
        Webhook(Rc::clone(&self.way))
    }

    pub(super) fn is_settled(&self) -> bool {
        self.way.unsettled.get() == 0
    }
}

impl DeliveryState {
    /// In this core's share of the queue, for one more document however long.
    fn has_room(&self) -> bool {
        let (target, cores) = (self.target.borrow(), usize::from(self.part.cores));
        self.sent.get().waiting < target.queue.div_ceil(cores) as u64
            && self.bytes.get() < target.queue_bytes().div_ceil(cores)
    }

    /// A short queue always gets memory, so that busy workers cannot cause the loss of audit entries.
    /// So does a queue whose size the operator has set, until the queues alone fill the shared memory.
    fn reserve(&self, bytes: usize) -> Option<Lease> {
        let guaranteed = QUEUE_BYTES_MIN.div_ceil(self.part.cores.into());
        let (held, is_configured) =
            (self.memory.held_bytes(), self.target.borrow().is_queue_configured);
        match held < guaranteed as u64 || (is_configured && self.pool.allows(held, bytes as u64)) {
            true => Some(self.memory.take(bytes as u64)),
            false => self.memory.try_reserve(bytes as u64),
        }
    }

    fn count(&self, change: impl FnOnce(&mut DeliveryStats)) {
        let mut sent = self.sent.get();
        change(&mut sent);
        self.sent.set(sent);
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

    /// Has sent what an earlier process left, and gives out the number of the next file.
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

    /// `None` where there is no directory, or it cannot be written: then they are held in memory.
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

    /// A lack of descriptors or of memory passes. A file that stays unreadable is left for the next start.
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

    /// Whether all are delivered, or given up as the operator wants it.
    async fn send_each(&self, documents: &[Bytes]) -> bool {
        let batch = self.target.borrow().batch;
        let requests = documents.chunks(batch).map(|documents| self.deliver(documents));
        let outcomes = stream::iter(requests).buffer_unordered(AT_ONCE);
        outcomes.fold(true, |all, one| std::future::ready(all && one)).await
    }

    async fn deliver(&self, documents: &[Bytes]) -> bool {
        let is_done = self.post_with_retries(documents).await;
        self.count(|sent| sent.waiting -= documents.len() as u64);
        is_done
    }

    async fn post_with_retries(&self, documents: &[Bytes]) -> bool {
        let mut retry = 0;
        while let Err(asked_pause) = self.post(documents).await {
            let is_given_up =
                self.target.borrow().attempts.is_some_and(|most| u64::from(retry) + 1 >= most);
            if is_given_up || self.is_dismissed.get() {
                return is_given_up;
            }
            let interval = self.target.borrow().pause;
            // No jitter: the operator's interval and attempts decide how long an outage may last.
            let pause = Backoff::new(interval, PAUSE_MAX).ceiling(retry);
            self.runtime.sleep(pause.max(interval).max(asked_pause.min(PAUSE_MAX))).await;
            retry += 1;
        }
        true
    }

    /// Makes one attempt. The error is the pause that the endpoint asks for.
    async fn post(&self, documents: &[Bytes]) -> Result<(), Duration> {
        let count = documents.len() as u64;
        self.count(|sent| sent.sending += 1);
        let attempt = self.attempt(documents).await;
        self.count(|sent| sent.sending -= 1);
        let Err((trouble, asked_pause)) = attempt else {
            self.endpoint.ends("delivery has resumed");
            self.count(|sent| sent.delivered += count);
            return Ok(());
        };
        self.count(|sent| sent.failures += count);
        let place = self.target.borrow().place();
        self.endpoint
            .begins(&format!("cannot deliver to {place}, so entries stay queued: {trouble}"));
        self.last_error.replace(Some(LastError { at: self.runtime.wall(), message: trouble }));
        Err(asked_pause.unwrap_or_default())
    }

    async fn attempt(&self, documents: &[Bytes]) -> Result<(), (String, Option<Duration>)> {
        let request = match &*self.target.borrow() {
            target @ Target { destination: Destination::Webhook(url), .. } => {
                Some(outbound_request(target, url, documents))
            }
            Target { destination: Destination::Broker(_), .. } => None,
            Target { destination: Destination::Invalid, .. } => {
                return Err((INVALID_SETTINGS.to_owned(), None));
            }
        };
        let Some(request) = request else {
            let broker =
                self.broker.borrow().clone().ok_or_else(|| (NO_BROKERS.to_owned(), None))?;
            return Box::pin(broker.deliver(documents)).await.map_err(|cause| (cause, None));
        };
        match (self.client)(request).await {
            Ok(answer) if answer.status.is_success() => Ok(()),
            Ok(answer) => {
                let pause = retry_after(&answer, self.runtime.wall());
                Err((format!("the endpoint returned {}", answer.status), pause))
            }
            Err(unanswered) => Err((unanswered.reason, None)),
        }
    }
}

fn outbound_request(target: &Target, url: &Uri, documents: &[Bytes]) -> OutboundRequest {
    let mut headers = HeaderMap::new();
    headers.insert(
        USER_AGENT,
        HeaderValue::from_static(concat!("Basalt/", env!("CARGO_PKG_VERSION"))),
    );
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    if let Some(token) = &target.token {
        let mut value = HeaderValue::from_str(token.reveal()).expect("it was checked");
        value.set_sensitive(true);
        headers.insert(AUTHORIZATION, value);
    }
    OutboundRequest {
        method: Method::POST,
        to: url.clone(),
        headers,
        body: documents.join(&b'\n').into(),
        flow: None,
        answer_bytes_max: ANSWER_BYTES_MAX,
        timeout: target.timeout,
        progress: Default::default(),
        may_be_slow: !target.is_timeout_configured,
    }
}
