//! Lets the concurrent downloads of an object on one node read each window from the drives only once.
//!
//! Every large download registers its range. While two ranges of an object overlap, its windows are
//! *shared*: a task of their own reads and verifies them, and the downloads of all cores take their
//! bytes from memory. Other downloads keep no window, and pay only for the registration.
//!
//! Windows are found by the record that a quorum has just returned and by the id of a payload, whose
//! bytes never change. They hold what the drives store, so each request decrypts with its own key.
//!
//! Invariant: no download waits for memory here. It reads from the drives if no window can be evicted
//! for it, or if its window has expired. A slow client thus delays no other.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::Duration;

use basalt_engine::abort_guard::AbortGuard;
use basalt_engine::record::Layout;
use basalt_engine::seam::{Clock, Moment, Spawn};
use basalt_engine::units::{Key, OperationId, PayloadId};
use bytes::Bytes;
use futures_channel::oneshot;
use futures_util::FutureExt;
use futures_util::future::Shared;

use super::PayloadIo;
use super::admission::Admission;
use super::read::{PayloadReader, ReadAdmission};
use super::window::Window;
use crate::shared_memory::{Charge, Purpose, SharedMemory};
use crate::span::Span;

/// Shorter downloads do not register.
const DOWNLOAD_BYTES_MIN: u64 = 512 << 10;
/// How long a window stays in memory, unless it is evicted.
const LIFETIME: Duration = Duration::from_secs(10);
/// An object's windows are shared for this long after two downloads last wanted the same bytes, because
/// clients that read range by range pause between their requests.
const SHARING_LASTS: Duration = Duration::from_secs(2);
/// The pool divided by this is the longest window, so that the share of the pool holds at least eight.
const WINDOW_DIVISOR: u64 = 32;
/// How many of the oldest windows are considered for an eviction.
const EVICTION_CANDIDATES: usize = 64;
/// The number of locks over which the objects are spread.
const TABLES: usize = 64;

/// The shared windows of a node.
pub struct SharedReads {
    pool: SharedMemory,
    tables: [Mutex<BTreeMap<OperationId, Object>>; TABLES],
    /// All windows, oldest first. No table is locked while this is.
    by_age: Mutex<VecDeque<Weak<SharedWindow>>>,
    /// Whether a task removes the windows as they expire.
    is_expiring: AtomicBool,
}

/// A version that is being downloaded, or has windows.
#[derive(Default)]
struct Object {
    downloads: Vec<Span>,
    /// By their payload and first byte. They do not overlap.
    windows: BTreeMap<(PayloadId, u64), Arc<SharedWindow>>,
    shared_until: Moment,
}

struct SharedWindow {
    object: OperationId,
    payload: PayloadId,
    span: Span,
    /// Unset while it is being read.
    expires: OnceLock<Moment>,
    /// The verified bytes, each piece with its position in the payload.
    pieces: OnceLock<Vec<(u64, Bytes)>>,
    /// Ends when the read has succeeded or failed.
    reading: Shared<oneshot::Receiver<()>>,
    _memory: Charge,
}

/// No critical section leaves its data inconsistent.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl SharedReads {
    pub fn new(pool: &SharedMemory) -> Arc<Self> {
        Arc::new(Self {
            pool: pool.for_purpose(Purpose::SharedReads),
            tables: std::array::from_fn(|_| Mutex::default()),
            by_age: Mutex::default(),
            is_expiring: false.into(),
        })
    }

    fn with_object<T>(&self, id: OperationId, change: impl FnOnce(&mut Object) -> T) -> T {
        // The low bits of an id are random.
        let mut table = lock(&self.tables[(id.0 >> 8) as usize % TABLES]);
        let object = table.entry(id).or_default();
        let result = change(object);
        if object.downloads.is_empty() && object.windows.is_empty() {
            table.remove(&id);
        }
        result
    }

    /// The memory for a window. Evicts the oldest ones for it, but none that is being read or awaited:
    /// under overload, most windows would else be read twice.
    fn make_room(&self, bytes: u64) -> Option<Charge> {
        let mut memory = self.pool.charge(0);
        while !memory.try_grow(bytes) {
            // Its reading task and each download that is not done with it have a reference too.
            let is_unused = |window: &Weak<SharedWindow>| window.weak_count() <= 1;
            let mut by_age = lock(&self.by_age);
            let at = by_age.iter().take(EVICTION_CANDIDATES).position(is_unused)?;
            let oldest = by_age.remove(at)?;
            drop(by_age);
            self.remove(&oldest);
        }
        Some(memory)
    }

    /// Removes each window at the end of its lifetime, until none is left. Returns at once if another task does that.
    async fn expire(&self, clock: &impl Clock) {
        if self.is_expiring.swap(true, SeqCst) {
            return;
        }
        while let Some((oldest, expires)) = self.next_to_expire() {
            let Some(expires) = expires else {
                clock.sleep(LIFETIME).await;
                continue;
            };
            clock.sleep(expires.since(clock.now())).await;
            lock(&self.by_age).pop_front_if(|window| window.ptr_eq(&oldest));
            self.remove(&oldest);
        }
    }

    fn next_to_expire(&self) -> Option<(Weak<SharedWindow>, Option<Moment>)> {
        let mut by_age = lock(&self.by_age);
        while let Some(oldest) = by_age.front() {
            if let Some(window) = oldest.upgrade() {
                return Some((oldest.clone(), window.expires.get().copied()));
            }
            by_age.pop_front();
        }
        // Under the lock, so that the task of the next window takes over.
        self.is_expiring.store(false, SeqCst);
        None
    }

    fn remove(&self, window: &Weak<SharedWindow>) {
        if let Some(window) = window.upgrade() {
            self.with_object(window.object, |object| {
                let place = (window.payload, window.span.start);
                let same =
                    object.windows.extract_if(place..=place, |_, it| Arc::ptr_eq(it, &window));
                same.for_each(drop);
            });
        }
        let mut by_age = lock(&self.by_age);
        while by_age.pop_front_if(|window| window.strong_count() == 0).is_some() {}
    }
}

impl Object {
    fn window_at(&self, payload: PayloadId, position: u64) -> Option<&Arc<SharedWindow>> {
        let (_, window) = self.windows.range((payload, 0)..=(payload, position)).next_back()?;
        (position < window.span.end).then_some(window)
    }

    /// `span` up to the next window.
    fn gap(&self, payload: PayloadId, span: Span) -> Span {
        let next = self.windows.range((payload, span.start)..(payload, span.end)).next();
        Span { end: next.map_or(span.end, |((_, start), _)| *start), ..span }
    }
}

/// One download of an object, until this is dropped.
pub(super) struct Download {
    node: Arc<SharedReads>,
    object: OperationId,
    /// In bytes of the object.
    span: Span,
    _counted: Rc<()>,
}

impl Download {
    pub(super) fn register(
        payload_io: &PayloadIo,
        object: OperationId,
        span: Span,
    ) -> Option<Self> {
        let node = payload_io.state.shared_reads.get()?;
        (span.end - span.start >= DOWNLOAD_BYTES_MIN).then(|| {
            node.with_object(object, |object| object.downloads.push(span));
            Self {
                node: Arc::clone(node),
                object,
                span,
                _counted: payload_io.state.downloads.clone(),
            }
        })
    }

    /// The start of `ahead` in a shared window. If there is none but the object is shared, this
    /// starts to read one, provided that it `may_read` and there is memory.
    pub(super) fn join(
        &self,
        payload_io: &PayloadIo,
        (key, layout): (&Key, &Layout),
        ahead: Span,
        may_read: bool,
    ) -> Option<SharedSlice> {
        let (payload, now) = (layout.payload, payload_io.runtime().now());
        let (found, gap) = self.node.with_object(self.object, |object| {
            let found = object.window_at(payload, ahead.start).map(|it| SharedSlice::of(it, ahead));
            let mut overlapping = object.downloads.iter().filter(|span| span.overlaps(self.span));
            if found.is_some() || overlapping.nth(1).is_some() {
                object.shared_until = now.plus(SHARING_LASTS);
            }
            (found, (now < object.shared_until).then(|| object.gap(payload, ahead)))
        });
        if found.is_some() {
            payload_io.count_windows(|counts| counts.shared += 1);
        }
        found.or_else(|| self.start(payload_io, (key, layout), gap.filter(|_| may_read)?))
    }

    fn start(
        &self,
        payload_io: &PayloadIo,
        (key, layout): (&Key, &Layout),
        ahead: Span,
    ) -> Option<SharedSlice> {
        let planned =
            Window::first(layout, ahead, self.node.pool.capacity_bytes() / WINDOW_DIVISOR);
        let memory = self.node.make_room(planned.bytes(layout))?;
        let (payload, (done, reading)) = (layout.payload, oneshot::channel());
        let (window, is_new) = self.node.with_object(self.object, |object| {
            // Another core may have been faster.
            if let Some(window) = object.window_at(payload, ahead.start) {
                return (Arc::clone(window), false);
            }
            let window = Arc::new(SharedWindow {
                object: self.object,
                payload,
                span: object.gap(payload, planned.span),
                expires: OnceLock::new(),
                pieces: OnceLock::new(),
                reading: reading.shared(),
                _memory: memory,
            });
            object.windows.insert((payload, ahead.start), Arc::clone(&window));
            (window, true)
        });
        let slice = SharedSlice::of(&window, ahead);
        if is_new {
            lock(&self.node.by_age).push_back(Arc::downgrade(&window));
            // The window has its memory already, so the reader may request all of it at once.
            let turn = ReadAdmission { admission: Some(Admission::unlimited()), has_begun: true };
            let (payload_io, span) = (payload_io.detached(), window.span);
            let reader =
                PayloadReader::new(payload_io.clone(), key.clone(), layout.clone(), span, turn);
            let (node, weak) = (Arc::clone(&self.node), Arc::downgrade(&window));
            let removal = AbortGuard::new(move || node.remove(&weak));
            let node = Arc::clone(&self.node);
            payload_io.runtime().clone().spawn(async move {
                if window.read(reader, done).await {
                    window.expires.get_or_init(|| payload_io.runtime().now().plus(LIFETIME));
                    drop(window);
                    removal.done();
                    node.expire(payload_io.runtime()).await;
                }
            });
        }
        Some(slice)
    }
}

impl Drop for Download {
    fn drop(&mut self) {
        self.node.with_object(self.object, |object| {
            let at = object.downloads.iter().position(|span| *span == self.span);
            object.downloads.swap_remove(at.expect("it was registered"));
        });
    }
}

impl SharedWindow {
    /// Returns whether it succeeded. Otherwise each download finds the cause with a read of its own.
    async fn read(&self, mut reader: PayloadReader, _done: oneshot::Sender<()>) -> bool {
        let (mut pieces, mut position) = (Vec::new(), self.span.start);
        while let Ok(Some(bytes)) = reader.next().await {
            let start = position;
            position += bytes.len() as u64;
            pieces.push((start, bytes));
        }
        position == self.span.end && self.pieces.set(pieces).is_ok()
    }
}

/// The bytes of a shared window that one download has yet to take.
pub(super) struct SharedSlice {
    window: Weak<SharedWindow>,
    pub span: Span,
}

/// The window was evicted, or could not be read.
pub(super) struct WindowGone;

impl SharedSlice {
    fn of(window: &Arc<SharedWindow>, ahead: Span) -> Self {
        let span = Span { end: ahead.end.min(window.span.end), ..ahead };
        Self { window: Arc::downgrade(window), span }
    }

    /// The next bytes; `None` at the end.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, WindowGone> {
        let Span { start, end } = self.span;
        if start == end {
            return Ok(None);
        }
        let unread = self.window.upgrade().filter(|window| window.pieces.get().is_none());
        if let Some(reading) = unread.map(|window| window.reading.clone()) {
            // The read ends by dropping the sender.
            let _ = reading.await;
        }
        let window = self.window.upgrade().ok_or(WindowGone)?;
        let pieces = window.pieces.get().ok_or(WindowGone)?;
        let (first, bytes) = &pieces[pieces.partition_point(|(first, _)| *first <= start) - 1];
        self.span.start = end.min(first + bytes.len() as u64);
        Ok(Some(bytes.slice((start - first) as usize..(self.span.start - first) as usize)))
    }
}
