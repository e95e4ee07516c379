//! Holds the bytes of a slow upload on drives until they fill a window, so that they take no memory.
//!
//! A chunk is an unsealed shard: it costs no flush or journal entry, and a restart frees it. Each has
//! two copies, on this node's drives if possible, so it survives restarts of other nodes and the failure
//! of one drive. Chunks are encrypted with a key that exists only in memory, because their object may
//! be encrypted.

use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use basalt_engine::buffer::{Buffer, SharedBuffer};
use basalt_engine::drive::{SPOOL_KEY_NAME, STAGING_RENEWAL};
use basalt_engine::request::{Reply, Request};
use basalt_engine::seam::{Clock, Moment, Random};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{
    BLOCK_BYTES, BlockCount, DriveIndex, Incarnation, Key, Keyspace, OperationId, PayloadId,
    SetIndex,
};
use basalt_engine::{Error as DriveError, checksum};
use bytes::Bytes;
use futures_util::future::{join_all, try_join_all};
use smallvec::SmallVec;

use super::Stager;
use crate::encryption::chunks::TAG_BYTES;
use crate::error::{Error, Result};
use crate::payload::admission::{Admission, Permit};
use crate::payload::pace::jitter;

const COPIES: usize = 2;
/// The spools of a core share their budget equally, within these chunk sizes. The limit on connections
/// accounts for the smallest.
const CHUNK_BLOCKS: (u64, u64) = (4, 63);
/// What a socket receives without being read, at the least.
const SOCKET_BYTES: usize = 64 << 10;
const READ_AT_ONCE: usize = 4;
/// How long a drive may take for a request before another one is used.
const DEADLINE: Duration = Duration::from_secs(5);

type Drive = (SetIndex, DriveIndex);

/// A queue of bytes. Dropping it frees them.
pub(super) struct Spool {
    stager: Stager,
    /// Each spool of the core holds one reference.
    budget: Rc<Admission>,
    cipher: LessSafeKey,
    /// The drives to write to, best last.
    drives: Vec<Drive>,
    /// The queue is `head`, then `chunks`, then `tail`.
    head: VecDeque<Bytes>,
    chunks: VecDeque<Chunk>,
    tail: Vec<u8>,
    tail_permit: Option<Permit>,
    bytes: u64,
    renewed: Moment,
    /// When the last chunk was written.
    written: Moment,
}

struct Chunk {
    payload: PayloadId,
    /// Includes the tag.
    bytes: usize,
    /// Every drive that may have a copy. The last ones do.
    drives: SmallVec<Drive, COPIES>,
}

impl Chunk {
    fn nonce(&self) -> Nonce {
        let id = self.payload.0.to_le_bytes();
        Nonce::assume_unique_for_key(*id.first_chunk::<NONCE_LEN>().expect("an id is longer"))
    }

    fn blocks(&self) -> u64 {
        BlockCount::covering(self.bytes as u64).0
    }
}

impl Spool {
    pub(super) fn new(stager: &Stager) -> Self {
        let key = UnboundKey::new(&AES_256_GCM, &stager.runtime().random_secret());
        let (drives, head, chunks, tail, tail_permit, bytes) = Default::default();
        let cipher = LessSafeKey::new(key.expect("the key has 256 bits"));
        let (budget, renewed) = (stager.state.spool_budget.clone(), stager.runtime().now());
        Self {
            stager: stager.clone(),
            budget,
            cipher,
            drives,
            head,
            chunks,
            tail,
            tail_permit,
            bytes,
            renewed,
            written: renewed,
        }
    }

    pub(super) fn len(&self) -> u64 {
        self.bytes
    }

    pub(super) fn is_on_drives(&self) -> bool {
        !self.chunks.is_empty()
    }

    /// The bytes that [`Self::push`] takes without writing to a drive.
    pub(super) fn room_in_memory(&mut self) -> usize {
        if self.tail.capacity() == 0 {
            let share = self.budget.limit_bytes() / Rc::strong_count(&self.budget) as u64;
            let blocks = (share / BLOCK_BYTES as u64).clamp(CHUNK_BLOCKS.0, CHUNK_BLOCKS.1);
            self.tail_permit = self.budget.try_admit(BlockCount(blocks).bytes());
            let blocks = if self.tail_permit.is_some() { blocks } else { CHUNK_BLOCKS.0 };
            self.tail.reserve_exact(blocks as usize * BLOCK_BYTES - TAG_BYTES);
        }
        self.tail.capacity() - self.tail.len()
    }

    pub(super) async fn push(&mut self, mut bytes: &[u8]) -> Result<()> {
        self.renew();
        self.bytes += bytes.len() as u64;
        loop {
            let (now, later) = bytes.split_at(bytes.len().min(self.room_in_memory()));
            self.tail.extend_from_slice(now);
            if later.is_empty() {
                return Ok(());
            }
            self.write_tail().await?;
            bytes = later;
        }
    }

    /// Removes up to `bytes_max` bytes from a queue that is not empty.
    pub(super) async fn pop(&mut self, bytes_max: usize) -> Result<Bytes> {
        if self.head.is_empty() {
            let reads = self.chunks.iter().take(READ_AT_ONCE).map(|chunk| self.read(chunk));
            self.head = try_join_all(reads).await?.into();
            self.discard(self.head.len());
        }
        let mut rest =
            self.head.pop_front().unwrap_or_else(|| std::mem::take(&mut self.tail).into());
        let bytes = rest.split_to(bytes_max.min(rest.len()));
        if !rest.is_empty() {
            self.head.push_front(rest);
        }
        self.bytes -= bytes.len() as u64;
        Ok(bytes)
    }

    /// Before a push that writes a chunk, waits for at most the time that the client needs to fill its socket.
    pub(super) async fn stagger(&mut self, push_bytes: usize) {
        if push_bytes <= self.room_in_memory() {
            return;
        }
        let (runtime, bytes) = (self.stager.runtime(), self.tail.capacity());
        let period = runtime.now().since(self.written);
        let buffered = period.mul_f64(SOCKET_BYTES.min(bytes) as f64 / bytes as f64);
        if let Some(delay) = jitter(runtime, buffered) {
            runtime.sleep(delay).await;
        }
    }

    async fn write_tail(&mut self) -> Result<()> {
        let payload = PayloadId(self.stager.runtime().random_u128());
        let chunk = Chunk { payload, bytes: self.tail.len() + TAG_BYTES, drives: SmallVec::new() };
        let buffer = self.encode_tail(&chunk);
        self.chunks.push_back(chunk);
        if self.drives.len() < COPIES {
            self.drives = self.ranked_drives();
        }
        let (mut written, mut failure) = (Vec::new(), Error::Overloaded);
        while written.len() < COPIES && !self.drives.is_empty() {
            let tried =
                self.drives.split_off(self.drives.len().saturating_sub(COPIES - written.len()));
            self.chunks.back_mut().expect("it was added").drives.extend_from_slice_copy(&tried);
            let writes = tried.iter().map(|drive| self.write(*drive, payload, &buffer));
            for (drive, result) in tried.iter().zip(join_all(writes).await) {
                result.map_or_else(|error| failure = error, |()| written.push(*drive));
            }
        }
        self.drives.extend(&written);
        (self.tail_permit, self.written) = (None, self.stager.runtime().now());
        if written.is_empty() { Err(failure) } else { Ok(()) }
    }

    fn encode_tail(&mut self, chunk: &Chunk) -> SharedBuffer {
        let tail = std::mem::take(&mut self.tail);
        let mut buffer = Buffer::unwritten(BlockCount(1 + chunk.blocks()));
        let (data, rest) = buffer[BLOCK_BYTES..].split_at_mut(tail.len());
        data.copy_from_slice(&tail);
        let tag = self.cipher.seal_in_place_separate_tag(chunk.nonce(), Aad::empty(), data);
        rest.fill(0);
        rest[..TAG_BYTES].copy_from_slice(tag.expect("a chunk is short").as_ref());
        checksum::seal_run(&mut buffer, chunk.payload, 0, 0);
        buffer.into()
    }

    fn ranked_drives(&self) -> Vec<Drive> {
        let sets = self.stager.sets();
        let of_set =
            |set| DriveSet::all(sets.drive_count(set)).iter().map(move |drive| (set, drive));
        let mut drives: Vec<Drive> = sets.indexes().flat_map(of_set).collect();
        drives.sort_by_cached_key(|&(set, drive)| {
            let is_local = sets.mailbox().remote_node(set, drive).is_none();
            (is_local, !sets.backed_off(set).contains(drive), sets.runtime().random_u64())
        });
        // Another node forgets its chunks when it restarts, so it gets at most one copy.
        let mut nodes = BTreeSet::new();
        let is_usable = |&(set, drive): &Drive| {
            sets.mailbox().remote_node(set, drive).is_none_or(|node| nodes.insert(node))
        };
        let mut usable: Vec<Drive> = drives.into_iter().rev().filter(is_usable).collect();
        usable.reverse();
        usable
    }

    async fn write(&self, drive: Drive, payload: PayloadId, buffer: &SharedBuffer) -> Result<()> {
        // No record has this key, so the orphan sweep frees what a node leaves on another's drives.
        let key = Key::new(Keyspace::System, Incarnation(0), SPOOL_KEY_NAME);
        let (operation, length_blocks) = (OperationId(payload.0), buffer.length_blocks().0 - 1);
        self.ask(drive, Request::StageOpen { payload, key, operation, length_blocks }).await?;
        self.ask(drive, Request::StageWrite { payload, run: 0, buffer: buffer.clone() })
            .await
            .map(drop)
    }

    async fn read(&self, chunk: &Chunk) -> Result<Bytes> {
        // A drive that was late once is asked again.
        for drive in chunk.drives.iter().rev().cycle().take(2 * chunk.drives.len()) {
            let request = Request::ReadRun {
                payload: chunk.payload,
                first_block: 0,
                blocks: chunk.blocks(),
                keeps: true,
            };
            let Ok(Reply::Run(mut run)) = self.ask(*drive, request).await else { continue };
            let start = run.data_start_blocks as usize * BLOCK_BYTES;
            let Some(sealed) = run.buffer.get_mut(start..start + chunk.bytes) else { continue };
            if self.cipher.open_in_place(chunk.nonce(), Aad::empty(), sealed).is_ok() {
                return Ok(
                    Bytes::from_owner(run.buffer).slice(start..start + chunk.bytes - TAG_BYTES)
                );
            }
        }
        Err(unavailable(chunk.drives[0].0))
    }

    async fn ask(&self, (set, drive): Drive, request: Request) -> Result<Reply> {
        let sets = self.stager.sets();
        let mut replies = sets.mailbox().send(set, vec![(drive, request)]);
        match sets.next_before(&mut replies, sets.runtime().now().plus(DEADLINE)).await {
            Some((_, Reply::Failed(DriveError::Full { .. }))) => Err(Error::Full { set }),
            Some((_, Reply::Failed(_))) | None => Err(unavailable(set)),
            Some((_, reply)) => Ok(reply),
        }
    }

    fn renew(&mut self) {
        let now = self.stager.runtime().now();
        if now.since(self.renewed) >= STAGING_RENEWAL {
            self.renewed = now;
            self.notify(self.chunks.len(), |payload| Request::Keep { payloads: vec![payload] });
        }
    }

    /// Frees the first `count` chunks.
    fn discard(&mut self, count: usize) {
        self.notify(count, |payload| Request::Discard { payload });
        self.chunks.drain(..count);
    }

    fn notify(&self, count: usize, request: impl Fn(PayloadId) -> Request) {
        for chunk in self.chunks.iter().take(count) {
            for (set, drive) in &chunk.drives {
                self.stager.sets().mailbox().notify(*set, vec![(*drive, request(chunk.payload))]);
            }
        }
    }
}

impl Drop for Spool {
    fn drop(&mut self) {
        self.discard(self.chunks.len());
    }
}

fn unavailable(set: SetIndex) -> Error {
    Error::Unavailable { set, action: "buffer a slow upload (upload it again)", short_by: 1 }
}
