//! Small shards that a GET requests with the digests, before it knows the record.
//!
//! The lookup ends with a read quorum, and leaves its replies and outstanding requests to the
//! payload's reader. The reader keeps the shards of its own payload, verifies them like any other,
//! and requests what is missing. A late drive is thus handled as in every other read.
//!
//! Invariant: the shards are admitted before they are requested, and no task waits for read memory
//! while it holds that permit.

use basalt_engine::record::Layout;
use basalt_engine::request::{Reply, SmallShard};
use basalt_engine::subset::{DriveSet, ShardSet};
use basalt_engine::units::{DriveIndex, PayloadId, SetIndex};
use basalt_net::lag::Lag;
use basalt_net::lookup::{Lookup, ShardRequests};
use basalt_net::wire::message::VERSION_DIGEST_WITH_SHARD;

use super::read_copy::ReadCopyRequest;
use super::{PayloadReader, Requested, WindowRead};
use crate::api::StorageClass;
use crate::payload::PayloadIo;
use crate::payload::admission::Permit;
use crate::payload::decode::WindowShards;
use crate::payload::window::Window;
use crate::sets::query::DriveQuery;

/// What a download has requested of its payload before it knew the record.
#[derive(Default)]
pub struct EarlyRequests {
    pub shards: Option<Box<EarlyShards>>,
    pub read_copy: Option<Box<ReadCopyRequest>>,
}

/// What a lookup with [`ShardRequests`] has received, and what is still to come.
pub struct EarlyShards {
    set: SetIndex,
    received: Vec<(DriveIndex, (PayloadId, SmallShard))>,
    outstanding: DriveQuery,
    admitted_bytes: u64,
    room: Permit,
}

fn memory_bytes(requests: ShardRequests) -> u64 {
    requests.from.len() as u64 * u64::from(requests.bytes_max)
}

impl PayloadIo {
    /// The requests for the data shards of a key whose first drive is `start`, and their memory.
    /// `None` unless those drives are healthy and the memory is spare.
    pub(crate) fn admit_early_shards(
        &self,
        set: SetIndex,
        start: DriveIndex,
        bytes_max: u32,
    ) -> Option<(ShardRequests, Permit)> {
        let sets = self.sets();
        let parity = usize::from(sets.parity(set, StorageClass::Standard));
        let from = sets.drives_from(set, start, sets.quorums(set).drives.saturating_sub(parity));
        let healthy = sets.voting_drives(set) - sets.backed_off(set) - sets.lag(set, Lag::lagging);
        if parity == 0
            || !from.is_subset(healthy)
            || !sets.connected_peers_support(VERSION_DIGEST_WITH_SHARD)
        {
            return None;
        }
        let requests = ShardRequests { from, bytes_max };
        Some((requests, self.read_budget().try_admit_spare(memory_bytes(requests))?))
    }
}

impl EarlyShards {
    /// `None` if `outstanding` does not belong to requests for shards, because the lookup was
    /// repeated or had to decide a slot.
    pub(crate) fn of(
        set: SetIndex,
        lookup: &Lookup,
        outstanding: DriveQuery,
        room: Permit,
    ) -> Option<Box<Self>> {
        let requests = lookup.shard_requests().filter(|_| outstanding.work.is_read())?;
        let digests = lookup.reading().digests().iter();
        let received =
            digests.filter_map(|(drive, digest)| Some((drive, digest.shard()?))).collect();
        let admitted_bytes = memory_bytes(requests);
        Some(Box::new(Self { set, received, outstanding, admitted_bytes, room }))
    }

    /// Whether a reader of `layout` can continue from here, within the admitted memory.
    pub fn fit(&self, layout: &Layout) -> bool {
        layout.set == self.set.0
            && layout.is_small()
            && layout.shard_bytes() * u64::from(layout.data_shards) <= self.admitted_bytes
    }
}

impl PayloadReader {
    /// Starts the payload's only window from `early` instead of requesting it.
    pub(in crate::payload) fn continuing(mut self, early: EarlyRequests) -> Self {
        self.read_copy = early.read_copy;
        let Some(early) = early.shards else { return self };
        assert!(early.fit(&self.layout), "the GET has checked the layout");
        let EarlyShards { received, outstanding, admitted_bytes, room, .. } = *early;
        let window = Window::first(&self.layout, self.ahead, u64::MAX);
        self.ahead.start = window.span.end;
        self.payload_io.count_windows(|counts| counts.read += 1);
        let mut reading = Box::new(WindowRead {
            gathered: WindowShards::new(&self.layout, window),
            in_lookup: outstanding.open,
            asked: outstanding,
            failed: ShardSet::EMPTY,
            away: ShardSet::EMPTY,
            answered: ShardSet::EMPTY,
            bytes: admitted_bytes,
            room: Some(room),
        });
        for (drive, (payload, shard)) in received {
            if payload == self.layout.payload {
                self.take(&mut reading, drive, Reply::Small(shard));
            }
        }
        self.following = Some(Requested::Own(reading));
        self
    }
}

impl WindowRead {
    /// Turns a reply to the lookup into that of a shard read. `None` if it has no shard of
    /// `payload`, which says nothing about the shard: a drive may refuse digests and still serve
    /// reads.
    pub(super) fn shard_reply(
        &mut self,
        drive: DriveIndex,
        reply: Reply,
        payload: PayloadId,
    ) -> Option<Reply> {
        let was_in_lookup = self.in_lookup.contains(drive);
        self.in_lookup -= DriveSet::one(drive);
        match reply {
            Reply::Digest(digest) => {
                digest.shard().filter(|(of, _)| *of == payload).map(|(_, it)| Reply::Small(it))
            }
            // The lookup's reply may have been lost, and the shard requested since.
            Reply::Small(_) => Some(reply),
            _ => (!was_in_lookup).then_some(reply),
        }
    }
}
