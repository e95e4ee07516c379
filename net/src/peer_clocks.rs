//! The latest readings of the other nodes' clocks, shared by a node's cores.
//!
//! A reading comes with each beacon and each handshake, so comparing clocks costs no message. It is
//! kept relative to this node's uptime, and a delay makes the peer's clock look early, never late.

use std::sync::{Arc, Mutex, PoisonError};

use basalt_engine::node_clock::Times;
use basalt_engine::seam::WallMs;

use crate::node::NodeIndex;

/// How long a reading counts.
const LIFETIME_MS: u64 = 10_000;

/// Where a reading came from. A current reading is not replaced by one of an earlier variant.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Source {
    /// A handshake that failed because of the clocks. The peer is not authenticated.
    Refusal,
    /// A handshake, which has the time that the peer follows.
    Handshake,
    /// A beacon, which has the peer's system time.
    Beacon,
}

#[derive(Clone, Copy)]
struct Reading {
    offset_ms: i64,
    read_at_ms: u64,
    source: Source,
    /// The peer's release sends no time in its beacons.
    lasts_while_connected: bool,
}

impl Reading {
    fn is_recent(&self, now: &Times) -> bool {
        now.uptime_ms.saturating_sub(self.read_at_ms) < LIFETIME_MS
    }
}

#[derive(Clone)]
pub struct PeerClocks(Arc<Mutex<Vec<Option<Reading>>>>);

impl PeerClocks {
    pub(crate) fn new(nodes: usize) -> Self {
        Self(Arc::new(Mutex::new(vec![None; nodes])))
    }

    /// The clock of `node` shows `time` as of `now`.
    pub fn note(&self, node: NodeIndex, source: Source, time: WallMs, now: &Times) {
        self.store(node, (source, false), time, now);
    }

    /// As [`Self::note`], for the handshake of a peer that will send no further reading.
    pub(crate) fn note_only(&self, node: NodeIndex, time: WallMs, now: &Times) {
        self.store(node, (Source::Handshake, true), time, now);
    }

    fn store(&self, node: NodeIndex, (source, lasts): (Source, bool), time: WallMs, now: &Times) {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // The handshake does not check the range of the peer's index.
        let Some(slot) = all.get_mut(usize::from(node.0)) else { return };
        if slot.is_none_or(|known| known.source <= source || !known.is_recent(now)) {
            let (offset_ms, read_at_ms) = (now.offset_of(time), now.uptime_ms);
            *slot = Some(Reading { offset_ms, read_at_ms, source, lasts_while_connected: lasts });
        }
    }

    /// What the clock of `node` shows as of `now`, if that is known.
    pub(crate) fn read(
        &self,
        node: NodeIndex,
        is_connected: bool,
        now: &Times,
    ) -> Option<(WallMs, Source)> {
        let reading = self.0.lock().unwrap_or_else(PoisonError::into_inner)[usize::from(node.0)]?;
        (reading.is_recent(now) || reading.lasts_while_connected && is_connected)
            .then(|| (now.at_offset(reading.offset_ms), reading.source))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: NodeIndex = NodeIndex(1);

    fn at(uptime_ms: u64) -> Times {
        Times::of_system(WallMs(7), uptime_ms)
    }

    #[test]
    fn a_reading_advances_with_the_uptime_until_it_is_too_old() {
        let clocks = PeerClocks::new(2);
        clocks.note(PEER, Source::Beacon, WallMs(500), &at(100));
        clocks.note(PEER, Source::Refusal, WallMs(9_000_000), &at(110));
        assert_eq!(clocks.read(PEER, true, &at(130)), Some((WallMs(530), Source::Beacon)));
        assert_eq!(clocks.read(PEER, true, &at(100 + LIFETIME_MS)), None);
    }

    #[test]
    fn the_handshake_of_an_earlier_release_counts_while_it_is_connected() {
        let (clocks, later) = (PeerClocks::new(2), at(100 + 9 * LIFETIME_MS));
        clocks.note_only(PEER, WallMs(500), &at(100));
        let expected = (WallMs(500 + 9 * LIFETIME_MS), Source::Handshake);
        assert_eq!(clocks.read(PEER, true, &later), Some(expected));
        assert_eq!(clocks.read(PEER, false, &later), None);
    }
}
