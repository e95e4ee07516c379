//! The reader's side of [read copies](basalt_engine::read_copy).
//!
//! A download of small shards tells the key's first drive of the read, concurrently with the lookup.
//! If the bucket's recent downloads had copies, that request also fetches the copy, and no shards are
//! requested with the digests. The quorum's record decides whether the copy is used. A copy that is
//! absent, late, outdated or corrupt only means that the shards are read.
//!
//! Invariant: a copy is made only of verified bytes, and is verified before it is returned.

use std::cell::Cell;

use basalt_engine::read_copy::{
    OfferReason, READ_COPY_BYTES_MAX, READ_COPY_DATA_SHARDS_MIN, ReadCopy, ReadCopyState,
};
use basalt_engine::record::Layout;
use basalt_engine::request::{Reply, Request};
use basalt_engine::seam::{Clock, Spawn};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DriveIndex, Incarnation, Key, SetIndex};
use basalt_net::lag::Lag;
use basalt_net::wire::message::VERSION_READ_COPIES;
use bytes::Bytes;

use super::PayloadReader;
use crate::api::StorageClass;
use crate::payload::PayloadIo;
use crate::payload::admission::Permit;
use crate::payload::window::SLICE_BYTES;
use crate::sets::query::{DriveQuery, LAST_RESORT, STEP_DEADLINE};

/// Buckets whose incarnations are equal modulo this share a score.
const SCORES: usize = 1024;
const SCORE_MIN: i8 = -1;
const SCORE_MAX: i8 = 4;

/// One core's setting for read copies, and its guesses of which buckets have them.
pub(crate) struct ReadCopyPolicy {
    is_enabled: Cell<bool>,
    /// A download that finds a copy adds one, and others subtract one. Copies are fetched while it is positive.
    scores: Box<[Cell<i8>]>,
}

impl Default for ReadCopyPolicy {
    fn default() -> Self {
        Self { is_enabled: Cell::new(true), scores: vec![Cell::new(0); SCORES].into() }
    }
}

impl ReadCopyPolicy {
    fn expects_copy(&self, bucket: Incarnation, has_training_data: bool) -> bool {
        self.score(bucket).get() + i8::from(has_training_data) > 0
    }

    fn note(&self, bucket: Incarnation, has_copy: bool) {
        let change = if has_copy { 1 } else { -1 };
        self.score(bucket).update(|score| (score + change).clamp(SCORE_MIN, SCORE_MAX));
    }

    fn score(&self, bucket: Incarnation) -> &Cell<i8> {
        &self.scores[(bucket.0 % SCORES as u64) as usize]
    }
}

/// A download's request to the drive that keeps the key's read copy.
pub struct ReadCopyRequest {
    set: SetIndex,
    drive: DriveIndex,
    query: DriveQuery,
    /// The memory for the copy, if it was requested.
    room: Option<Permit>,
    /// The reply has come, and shows that the drive needs a copy.
    is_wanted: bool,
    /// That is because its copy is outdated or corrupt.
    is_unusable: bool,
}

impl ReadCopyRequest {
    pub fn fetches_copy(&self) -> bool {
        self.room.is_some()
    }
}

/// Whether a payload may have a read copy.
pub fn qualifies(layout: &Layout) -> bool {
    layout.bytes <= READ_COPY_BYTES_MAX && layout.data_shards >= READ_COPY_DATA_SHARDS_MIN
}

impl PayloadIo {
    /// Applies the setting `read_copies enable`. The supervisors pass it on to their drives.
    pub fn enable_read_copies(&self, is_enabled: bool) {
        self.state.read_copies.is_enabled.set(is_enabled);
    }

    pub fn has_read_copies(&self) -> bool {
        self.state.read_copies.is_enabled.get()
    }

    /// Whether GETs ask this set for copies: they are on, and its standard class has enough data shards.
    pub fn uses_read_copies(&self, set: SetIndex) -> bool {
        self.has_read_copies() && self.standard_data_shards(set) >= READ_COPY_DATA_SHARDS_MIN
    }

    fn standard_data_shards(&self, set: SetIndex) -> u8 {
        let drives = self.sets().quorums(set).drives as u8;
        drives.saturating_sub(self.sets().parity(set, StorageClass::Standard))
    }

    /// Sends the payload that consists of `pieces` to a drive in the background, if memory is spare.
    pub(in crate::payload) fn offer_copy<'a>(
        &self,
        (set, drive): (SetIndex, DriveIndex),
        (key, layout): (&Key, &Layout),
        pieces: impl Iterator<Item = &'a Bytes>,
        reason: OfferReason,
    ) {
        let Some(room) = self.read_budget().try_admit_spare(layout.bytes) else { return };
        let mut bytes = pieces.map(|piece| &piece[..]).collect::<Vec<_>>().concat();
        bytes.truncate(layout.bytes as usize);
        let copy = ReadCopy::new(layout.payload, bytes.into());
        let offer = Request::OfferReadCopy { key: key.clone(), copy, reason };
        let sets = self.sets().clone();
        let mut replies = sets.mailbox().send(set, vec![(drive, offer)]);
        let until = self.runtime().now().plus(STEP_DEADLINE);
        self.runtime().spawn(async move {
            sets.next_before(&mut replies, until).await;
            drop(room);
        });
    }

    /// The drives that are worth asking for a copy. Training data counts on its copies, so a drive
    /// that is backed off only for being slower than the others still qualifies.
    pub(in crate::payload) fn healthy_drives(
        &self,
        set: SetIndex,
        has_training_data: bool,
    ) -> DriveSet {
        let sets = self.sets();
        let mut avoided = sets.backed_off(set);
        if has_training_data {
            let states = sets.drive_states(set);
            avoided = avoided & (states.failed | states.hung);
        }
        sets.voting_drives(set) - avoided - sets.lag(set, Lag::lagging)
    }

    /// Notes a download whose shards should have been requested with the digests.
    pub fn note_no_read_copy(&self, bucket: Incarnation) {
        self.state.read_copies.note(bucket, false);
    }

    /// Sends the request for a key whose first drive is `drive`, and whose shards probably have at
    /// most `shard_bytes_max`. `None` if copies are off or that drive is not healthy.
    pub fn request_read_copy(
        &self,
        (set, drive): (SetIndex, DriveIndex),
        key: &Key,
        shard_bytes_max: u32,
        has_training_data: bool,
    ) -> Option<Box<ReadCopyRequest>> {
        let (sets, policy) = (self.sets(), &self.state.read_copies);
        if !self.uses_read_copies(set)
            || !self.healthy_drives(set, has_training_data).contains(drive)
            || !sets.connected_peers_support(VERSION_READ_COPIES)
        {
            return None;
        }
        let data_shards = self.standard_data_shards(set);
        let bytes = (u64::from(shard_bytes_max) * u64::from(data_shards)).min(READ_COPY_BYTES_MAX);
        let expects_copy = policy.expects_copy(key.bucket(), has_training_data);
        let room = expects_copy.then(|| self.read_budget().try_admit_spare(bytes)).flatten();
        let bytes_max = if room.is_some() { bytes as u32 } else { 0 };
        let request = vec![(drive, Request::ReadCopy { key: key.clone(), bytes_max })];
        let query =
            if room.is_some() { sets.ask(set, request) } else { sets.ask_untimed(set, request) };
        Some(Box::new(ReadCopyRequest {
            set,
            drive,
            query,
            room,
            is_wanted: false,
            is_unusable: false,
        }))
    }
}

impl PayloadReader {
    pub(super) fn awaits_read_copy(&self) -> bool {
        !self.turn.has_begun && self.read_copy.as_ref().is_some_and(|it| it.fetches_copy())
    }

    /// Waits for the copy until it is late. If it is usable, the reader's whole span becomes ready.
    pub(super) async fn receive_read_copy(&mut self) {
        let Some(mut request) = self.read_copy.take() else { return };
        let (sets, since) = (self.payload_io.sets(), self.payload_io.runtime().now());
        let until = since.plus(sets.late_after(&request.query).min(LAST_RESORT));
        let reply = sets.next_answer(&mut request.query, until).await;
        if reply.is_none() {
            sets.note_waited(&request.query, since);
        }
        match reply.and_then(|(_, reply)| self.evaluate(&mut request, reply)) {
            Some(copy) => {
                let mut bytes = copy.slice(self.ahead.start as usize..self.ahead.end as usize);
                while bytes.len() >= 2 * SLICE_BYTES {
                    self.ready.push_back(bytes.split_to(SLICE_BYTES));
                }
                self.ready.push_back(bytes);
                (self.ahead.start, self.turn.has_begun) = (self.ahead.end, true);
                self.payload_io.count_windows(|counts| counts.from_read_copies += 1);
            }
            // A reader must hold no memory while it waits for that of the shards.
            None => request.room = None,
        }
        self.read_copy = Some(request);
    }

    /// Takes note of the drive's reply. Returns the payload if the reply has an intact copy of it.
    fn evaluate(&self, request: &mut ReadCopyRequest, reply: Reply) -> Option<Bytes> {
        let Reply::ReadCopy(state) = reply else { return None };
        let (has_copy, bytes) = match state {
            ReadCopyState::Attached(copy) if copy.is_copy_of(&self.layout) => {
                (true, Some(copy.bytes))
            }
            ReadCopyState::Present => (true, None),
            ReadCopyState::Absent => (false, None),
            ReadCopyState::Wanted | ReadCopyState::Attached(_) => {
                if matches!(&state, ReadCopyState::Attached(copy) if !copy.is_intact()) {
                    tracing::warn!(
                        set = request.set.0,
                        position = request.drive.0,
                        key = ?self.key,
                        "read copy is corrupt; the shards are read instead"
                    );
                }
                request.is_wanted = true;
                request.is_unusable = state != ReadCopyState::Wanted;
                (false, None)
            }
        };
        self.payload_io.state.read_copies.note(self.key.bucket(), has_copy);
        bytes
    }

    /// Offers the drive a copy if it wants one, and `first` and the ready pieces are the whole payload.
    pub(super) fn offer_read_copy(&mut self, first: &Bytes) {
        let Some(mut request) = self.read_copy.take() else { return };
        if let Some((_, reply)) = request.query.try_next() {
            self.evaluate(&mut request, reply);
        }
        let pieces = || std::iter::once(first).chain(&self.ready);
        let is_whole =
            || pieces().map(|piece| piece.len() as u64).sum::<u64>() == self.layout.bytes;
        if request.is_wanted && is_whole() {
            let reason =
                if request.is_unusable { OfferReason::Replacement } else { OfferReason::Wanted };
            let (drive, payload) = ((request.set, request.drive), (&self.key, &self.layout));
            self.payload_io.offer_copy(drive, payload, pieces(), reason);
        }
    }
}
