//! Hashes request bodies: MD5 for the ETag, CRC64NVME as the default checksum, and SHA-256 in the
//! same pass if the signature or checksum needs it. A core hashes all of its bodies in parallel
//! lanes ([`basalt_engine::md5`]). Each body queues the buffers that drives are writing, and the
//! first that needs its hash also advances the others.
//!
//! A long body that is alone on its core is hashed on another CPU, window by window, while its core
//! receives the next window.

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::Poll;

use basalt_engine::checksum::{Crc64, RunChecksums};
use basalt_engine::md5::{DetachedStream, Hashes, StreamId, Streams};
use basalt_engine::seam::Runtime;
use basalt_engine::units::BLOCK_BYTES;
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, MaybeDone, maybe_done};

use crate::api::{BodyDigests, Source};

/// Below this a body is hashed at once: company would save less than looking for it costs.
const COMPANY_BYTES: usize = 16 << 10;

/// The hashes under way on one core. Clones share them.
#[derive(Clone, Default)]
pub struct Hashing(Rc<RefCell<Streams>>);

/// The hashes of one body.
pub struct BodyHash {
    crc: Crc64,
    streams: Rc<RefCell<Streams>>,
    id: StreamId,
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
    /// For all bytes of `body`, with the SHA-256 if that is to be checked.
    pub(crate) fn begin_for(&self, body: &mut impl Source) -> BodyHash {
        let hash = self.begin();
        if body.delegate_sha256() {
            self.0.borrow_mut().ask_for_sha256(hash.id);
        }
        hash
    }

    pub fn begin(&self) -> BodyHash {
        let id = self.0.borrow_mut().open();
        BodyHash {
            crc: Crc64::default(),
            streams: self.0.clone(),
            id,
            pushed_bytes: 0,
            elsewhere: None,
            finished: false,
        }
    }
}

impl BodyHash {
    /// Takes the next bytes.
    pub fn push(&mut self, bytes: Bytes) {
        self.crc.add(&bytes);
        self.push_to_md5(bytes);
    }

    /// As [`Self::push`], of bytes that begin with data block `block` of a run.
    pub(crate) fn push_of_run(&mut self, bytes: Bytes, run: &RunChecksums<'_>, block: u64) {
        let whole = bytes.len() / BLOCK_BYTES;
        run.crcs(block..block + whole as u64).for_each(|crc| self.crc.add_block(crc));
        self.crc.add(&bytes[whole * BLOCK_BYTES..]);
        self.push_to_md5(bytes);
    }

    /// The MD5 is computed later.
    fn push_to_md5(&mut self, bytes: Bytes) {
        self.pushed_bytes += bytes.len() as u64;
        match &mut self.elsewhere {
            Some(elsewhere) => elsewhere.pushed_since.push(bytes),
            None => self.streams.borrow_mut().push(self.id, bytes),
        }
    }

    /// As [`Self::go_ahead_if_alone`], for callers that read more of the body meanwhile.
    pub(crate) async fn go_elsewhere_if_alone(&mut self, runtime: &impl Runtime) {
        self.come_back().await;
        if !self.streams.borrow().is_alone() {
            return;
        }
        let from = self.pushed_bytes - self.pending_bytes() as u64;
        let (lent, runtime) = (self.streams.borrow_mut().lend(self.id), runtime.clone());
        let hashed = async move {
            // Where no thread is to be had, it comes back as it went.
            let as_it_went = lent.clone();
            runtime.spawn_compute(move || lent.hashed()).await.unwrap_or(as_it_went)
        };
        let mut hashed = maybe_done(hashed.boxed_local());
        // It begins with the first look.
        let _ = futures_util::poll!(&mut hashed);
        self.elsewhere = Some(Box::new(OffloadedHash { hashed, from, pushed_since: Vec::new() }));
    }

    async fn come_back(&mut self) {
        let Some(elsewhere) = &mut self.elsewhere else { return };
        (&mut elsewhere.hashed).await;
        let mut streams = self.streams.borrow_mut();
        streams
            .take_back(self.id, Pin::new(&mut elsewhere.hashed).take_output().expect("it is done"));
        elsewhere.pushed_since.drain(..).for_each(|bytes| streams.push(self.id, bytes));
        self.elsewhere = None;
    }

    /// Hashes what was pushed if nobody else could go along: waiting would win nothing.
    pub(crate) async fn go_ahead_if_alone(&mut self) {
        self.come_back().await;
        while self.pending_bytes() > 0 && self.streams.borrow().is_alone() {
            self.streams.borrow_mut().turn(self.id, 0);
            let_others_run().await;
        }
    }

    /// Hashes at least the first `bytes` of the body.
    pub(crate) async fn reach(&mut self, bytes: u64) {
        if self.elsewhere.as_ref().is_some_and(|elsewhere| bytes <= elsewhere.from) {
            return;
        }
        self.come_back().await;
        let left = self.pushed_bytes.checked_sub(bytes).expect("no more than was pushed");
        let left = usize::try_from(left).expect("what is pushed and not hashed is in memory");
        while self.pending_bytes() > left {
            self.streams.borrow_mut().turn(self.id, left);
            let_others_run().await;
        }
    }

    pub async fn finish(mut self) -> BodyDigests {
        self.come_back().await;
        if self.pending_bytes() > COMPANY_BYTES {
            let_others_run().await;
            self.reach(self.pushed_bytes).await;
        }
        self.finished = true;
        let Hashes { md5, sha256 } = self.streams.borrow_mut().finish(self.id);
        BodyDigests { md5, crc64: self.crc.finish(), sha256 }
    }

    fn pending_bytes(&self) -> usize {
        self.streams.borrow().pending_bytes(self.id)
    }
}

impl Drop for BodyHash {
    fn drop(&mut self) {
        if !self.finished {
            self.streams.borrow_mut().close(self.id);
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

    #[test]
    fn bodies_taken_together_have_the_hashes_of_bodies_alone() {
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
    fn a_body_goes_elsewhere_while_it_is_alone_and_has_the_same_hashes() {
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
                assert_eq!(hash.elsewhere.is_some(), company.is_none());
                hash.reach(70_001 * at as u64).await;
            }
            assert_eq!(hash.finish().await, BodyDigests::of(&body));
        });
    }

    #[test]
    fn a_body_that_is_given_up_leaves_nothing() {
        let hashing = Hashing::default();
        let mut given_up = hashing.begin();
        given_up.push(Bytes::from_static(b"half"));
        drop(given_up);
        let next = hashing.begin().finish().now_or_never().expect("it need not wait");
        assert_eq!(next, BodyDigests::of(b""));
    }
}
