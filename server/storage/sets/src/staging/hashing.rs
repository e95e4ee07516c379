//! Hashes request bodies: MD5 for the ETag unless that is already decided, CRC64NVME as the default
//! checksum, and SHA-256 in the same pass if the signature or checksum needs it. A core hashes all
//! of its bodies in parallel lanes ([`basalt_engine::md5`]). Each body queues the buffers that
//! drives are writing, and the first that needs its hash also advances the others.
//!
//! A long body that is alone on its core is hashed on another CPU, window by window, while its core
//! receives the next window. If most cores have such a body, they use the node's [`SharedLanes`].

use std::cell::{Cell, OnceCell, RefCell};
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;

use basalt_engine::checksum::{Crc64, RunChecksums};
use basalt_engine::handle::RuntimeHandle;
use basalt_engine::md5::{DetachedStream, Hashes, SharedLanes, StreamId, Streams};
use basalt_engine::seam::Runtime;
use basalt_engine::units::BLOCK_BYTES;
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, MaybeDone, maybe_done};

use crate::api::{BodyDigests, Source};

/// Below this a body is hashed at once: company would save less than looking for it costs.
const COMPANY_BYTES: usize = 16 << 10;
/// For fewer bytes, shared lanes would save less than the handover to another thread costs.
const SHARED_BYTES_MIN: u64 = 1 << 20;

/// The hashes under way on one core. Clones share them.
#[derive(Clone, Default)]
pub struct Hashing(Rc<CoreHashes>);

#[derive(Default)]
struct CoreHashes {
    streams: RefCell<Streams>,
    shared: OnceCell<(Arc<SharedLanes>, RuntimeHandle)>,
    /// How many of the streams are of long bodies.
    long_bodies: Cell<usize>,
    /// The bytes that were given to MD5.
    md5_bytes: Cell<u64>,
}

/// The hashes of one body.
pub struct BodyHash {
    crc: Crc64,
    /// Takes the place of the MD5.
    etag: Option<[u8; 16]>,
    /// `None` if neither MD5 nor SHA-256 is needed.
    stream: Option<BodyStream>,
}

/// One body's stream among those of its core.
struct BodyStream {
    core: Rc<CoreHashes>,
    id: StreamId,
    has_sha256: bool,
    is_long: bool,
    pushed_bytes: u64,
    elsewhere: Option<Box<OffloadedHash>>,
    finished: bool,
}

/// A body's hash state while another CPU works on it.
struct OffloadedHash {
    hashed: MaybeDone<LocalBoxFuture<'static, DetachedStream>>,
    /// Bytes of the body that were hashed before.
    from: u64,
    pushed_since: Vec<Bytes>,
}

impl Hashing {
    /// Lets this core use the node's lanes. Call it once, before the first body.
    pub fn share_lanes(&self, lanes: Arc<SharedLanes>, runtime: RuntimeHandle) {
        assert!(self.0.shared.set((lanes, runtime)).is_ok(), "a core belongs to one node");
    }

    /// How many bytes this core has computed an MD5 of.
    pub fn md5_bytes(&self) -> u64 {
        self.0.md5_bytes.get()
    }

    /// For all bytes of `body`, with the SHA-256 if that is to be checked.
    pub fn begin_for(&self, body: &mut impl Source) -> BodyHash {
        self.begin_with(body.etag(), body.delegate_sha256())
    }

    pub fn begin(&self) -> BodyHash {
        self.begin_with(None, false)
    }

    /// With an `etag`, the MD5 is skipped.
    pub fn begin_with(&self, etag: Option<[u8; 16]>, has_sha256: bool) -> BodyHash {
        let stream = (etag.is_none() || has_sha256).then(|| {
            let mut streams = self.0.streams.borrow_mut();
            let id = streams.open();
            if has_sha256 {
                streams.ask_for_sha256(id);
            }
            if etag.is_some() {
                streams.skip_md5(id);
            }
            BodyStream {
                core: self.0.clone(),
                id,
                has_sha256,
                is_long: false,
                pushed_bytes: 0,
                elsewhere: None,
                finished: false,
            }
        });
        BodyHash { crc: Crc64::default(), etag, stream }
    }
}

impl CoreHashes {
    /// The node counts a core as busy while it has a long body.
    fn set_long_bodies(&self, count: usize) {
        let before = self.long_bodies.replace(count);
        match (self.shared.get(), before, count) {
            (Some((lanes, _)), 0, 1..) => lanes.add_busy_core(),
            (Some((lanes, _)), 1.., 0) => lanes.remove_busy_core(),
            _ => {}
        }
    }
}

impl BodyHash {
    /// Announces the length of the body. Only long ones use the node's lanes.
    #[must_use]
    pub(crate) fn of_length(mut self, bytes: u64) -> Self {
        if let Some(stream) = self.stream.as_mut().filter(|_| bytes >= SHARED_BYTES_MIN) {
            stream.is_long = true;
            stream.core.set_long_bodies(stream.core.long_bodies.get() + 1);
        }
        self
    }

    /// Takes the next bytes.
    pub fn push(&mut self, bytes: Bytes) {
        self.crc.add(&bytes);
        self.push_to_stream(bytes);
    }

    /// As [`Self::push`], of bytes that begin with data block `block` of a run.
    pub(crate) fn push_of_run(&mut self, bytes: Bytes, run: &RunChecksums<'_>, block: u64) {
        let whole = bytes.len() / BLOCK_BYTES;
        run.crcs(block..block + whole as u64).for_each(|crc| self.crc.add_block(crc));
        self.crc.add(&bytes[whole * BLOCK_BYTES..]);
        self.push_to_stream(bytes);
    }

    /// The bytes are hashed later.
    fn push_to_stream(&mut self, bytes: Bytes) {
        let Some(stream) = &mut self.stream else { return };
        if self.etag.is_none() {
            stream.core.md5_bytes.update(|count| count + bytes.len() as u64);
        }
        stream.pushed_bytes += bytes.len() as u64;
        match &mut stream.elsewhere {
            Some(elsewhere) => elsewhere.pushed_since.push(bytes),
            None => stream.core.streams.borrow_mut().push(stream.id, bytes),
        }
    }

    /// As [`Self::go_ahead_if_alone`], for callers that read more of the body meanwhile.
    pub(crate) async fn go_elsewhere_if_alone(&mut self, runtime: &impl Runtime) {
        let Some(stream) = &mut self.stream else { return };
        stream.come_back().await;
        if stream.is_alone() {
            stream.offload(runtime.clone(), stream.shared_lanes().map(|(lanes, _)| lanes)).await;
        }
    }

    /// Hashes what was pushed, or starts that in the node's lanes, if no other body of this core
    /// could join: waiting would gain nothing.
    pub(crate) async fn go_ahead_if_alone(&mut self) {
        let Some(stream) = &mut self.stream else { return };
        stream.come_back().await;
        if stream.is_alone()
            && stream.pending_bytes() as u64 >= SHARED_BYTES_MIN
            && let Some((lanes, runtime)) = stream.shared_lanes()
        {
            return stream.offload(runtime, Some(lanes)).await;
        }
        while stream.pending_bytes() > 0 && stream.is_alone() {
            stream.turn(0).await;
        }
    }

    /// Hashes at least the first `bytes` of the body.
    pub async fn reach(&mut self, bytes: u64) {
        if let Some(stream) = &mut self.stream {
            stream.reach(bytes).await;
        }
    }

    pub async fn finish(mut self) -> BodyDigests {
        let Hashes { md5, sha256 } = match &mut self.stream {
            Some(stream) => stream.finish().await,
            None => Hashes { md5: None, sha256: None },
        };
        let md5 = self.etag.or(md5).expect("only a body with an ETag skips the MD5");
        BodyDigests { md5, crc64: self.crc.finish(), sha256 }
    }
}

impl BodyStream {
    /// The node's lanes, if this body should use them now. SHA-256 has no lanes, so bodies that
    /// need it would only wait for each other there.
    fn shared_lanes(&self) -> Option<(Arc<SharedLanes>, RuntimeHandle)> {
        let shared = self.core.shared.get().filter(|_| self.is_long && !self.has_sha256);
        shared.filter(|(lanes, _)| lanes.is_node_busy()).cloned()
    }

    /// Starts to hash what was pushed on another CPU.
    async fn offload(&mut self, runtime: impl Runtime, lanes: Option<Arc<SharedLanes>>) {
        let from = self.pushed_bytes - self.pending_bytes() as u64;
        let lent = self.core.streams.borrow_mut().lend(self.id);
        let hashed = async move {
            // Where no thread is to be had, it comes back as it went.
            let as_it_went = lent.clone();
            let hash = move || match lanes {
                Some(lanes) => lanes.hash(lent),
                None => lent.hashed(),
            };
            runtime.spawn_compute(hash).await.unwrap_or(as_it_went)
        };
        let mut hashed = maybe_done(hashed.boxed_local());
        // It begins with the first look.
        let _ = futures_util::poll!(&mut hashed);
        self.elsewhere = Some(Box::new(OffloadedHash { hashed, from, pushed_since: Vec::new() }));
    }

    async fn come_back(&mut self) {
        let Some(elsewhere) = &mut self.elsewhere else { return };
        (&mut elsewhere.hashed).await;
        let mut streams = self.core.streams.borrow_mut();
        streams
            .take_back(self.id, Pin::new(&mut elsewhere.hashed).take_output().expect("it is done"));
        elsewhere.pushed_since.drain(..).for_each(|bytes| streams.push(self.id, bytes));
        self.elsewhere = None;
    }

    async fn reach(&mut self, bytes: u64) {
        if self.elsewhere.as_ref().is_some_and(|elsewhere| bytes <= elsewhere.from) {
            return;
        }
        self.come_back().await;
        let left = self.pushed_bytes.checked_sub(bytes).expect("no more than was pushed");
        let left = usize::try_from(left).expect("what is pushed and not hashed is in memory");
        while self.pending_bytes() > left {
            self.turn(left).await;
        }
    }

    async fn finish(&mut self) -> Hashes {
        self.come_back().await;
        if self.pending_bytes() > COMPANY_BYTES {
            let_others_run().await;
            self.reach(self.pushed_bytes).await;
        }
        self.finished = true;
        self.core.streams.borrow_mut().finish(self.id)
    }

    async fn turn(&self, left_bytes: usize) {
        self.core.streams.borrow_mut().turn(self.id, left_bytes);
        let_others_run().await;
    }

    fn is_alone(&self) -> bool {
        self.core.streams.borrow().is_alone()
    }

    fn pending_bytes(&self) -> usize {
        self.core.streams.borrow().pending_bytes(self.id)
    }
}

impl Drop for BodyStream {
    fn drop(&mut self) {
        if !self.finished {
            self.core.streams.borrow_mut().close(self.id);
        }
        if self.is_long {
            self.core.set_long_bodies(self.core.long_bodies.get() - 1);
        }
    }
}

/// Gives every task that can run its turn.
async fn let_others_run() {
    let mut waited = false;
    poll_fn(|context| {
        if waited {
            return Poll::Ready(());
        }
        waited = true;
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

#[cfg(test)]
mod tests {
    use basalt_engine::sim::Simulation;
    use futures_util::future::join_all;

    use super::*;

    fn is_elsewhere(hash: &BodyHash) -> bool {
        hash.stream.as_ref().is_some_and(|stream| stream.elsewhere.is_some())
    }

    #[test]
    fn batched_hashing_gives_the_same_hashes_as_hashing_each_body_alone() {
        let hashing = Hashing::default();
        let bodies = (0..5usize).map(|number| {
            let hashing = hashing.clone();
            async move {
                let body: Bytes = (0..number * 300_000).map(|at| (at * 7 / 5) as u8).collect();
                let mut hash = hashing.begin();
                for (at, piece) in body.chunks(70_001).enumerate() {
                    hash.push(body.slice_ref(piece));
                    if at % 3 == number % 3 {
                        hash.reach(70_001 * at as u64).await;
                    }
                }
                assert_eq!(hash.finish().await, BodyDigests::of(&body));
            }
        });
        let mut all = Box::pin(join_all(bodies));
        let polls = (0..1000).find(|_| all.as_mut().now_or_never().is_some());
        assert!(polls.is_some_and(|polls| polls > 0), "they wait for each other, and end");
    }

    #[test]
    fn hashing_is_offloaded_while_a_body_is_alone_and_gives_the_same_hashes() {
        let simulation = Simulation::new(1);
        let runtime = simulation.group();
        simulation.block_on(&runtime.clone(), async move {
            let hashing = Hashing::default();
            let body: Bytes = (0..700_000).map(|at| (at * 7 / 5) as u8).collect();
            let mut hash = hashing.begin();
            for (at, piece) in body.chunks(70_001).enumerate() {
                let company = (at % 4 == 2).then(|| hashing.begin());
                hash.push(body.slice_ref(piece));
                hash.go_elsewhere_if_alone(&runtime).await;
                assert_eq!(is_elsewhere(&hash), company.is_none());
                hash.reach(70_001 * at as u64).await;
            }
            assert_eq!(hash.finish().await, BodyDigests::of(&body));
        });
    }

    #[test]
    fn cores_share_hash_lanes_only_while_most_of_them_have_a_single_body() {
        let simulation = Simulation::new(1);
        let runtime = simulation.group();
        simulation.block_on(&runtime.clone(), async move {
            let lanes = Arc::new(SharedLanes::new(16));
            let body: Bytes = (0..SHARED_BYTES_MIN).map(|at| (at * 7 / 5) as u8).collect();
            let begin = |has_sha256| {
                let core = Hashing::default();
                core.share_lanes(lanes.clone(), runtime.clone().into());
                core.begin_with(None, has_sha256).of_length(SHARED_BYTES_MIN)
            };
            for (other_cores, has_sha256, is_shared) in
                [(15, false, true), (15, true, false), (7, false, false), (0, false, false)]
            {
                let _others = Vec::from_iter((0..other_cores).map(|_| begin(false)));
                let mut hash = begin(has_sha256);
                hash.push(body.clone());
                hash.go_ahead_if_alone().await;
                assert_eq!(is_elsewhere(&hash), is_shared, "{other_cores} other cores");
                assert_eq!(hash.finish().await.md5, BodyDigests::of(&body).md5);
            }
        });
    }

    #[test]
    fn a_dropped_body_does_not_affect_the_next_hash() {
        let hashing = Hashing::default();
        let mut given_up = hashing.begin();
        given_up.push(Bytes::from_static(b"half"));
        drop(given_up);
        let next = hashing.begin().finish().now_or_never().expect("it need not wait");
        assert_eq!(next, BodyDigests::of(b""));
    }
}
