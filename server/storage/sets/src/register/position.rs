//! The total order of a key's versions, which is the same at every site. See
//! `docs/internals/convergence.md`.

use basalt_engine::checksum::crc64;
use basalt_engine::record::Record;
use basalt_engine::units::{Slot, VersionId};

use super::records::own_id;
use crate::format::replication_status::VersionReplication;
use crate::rules::NS_PER_MS;
use crate::version::{VersionName, VersionSelector};

const TIE_BREAK_BITS: u32 = 48;
/// A tag in the low bits of a listing marker. It shows that the marker encodes a position rather
/// than a version's random id.
const MARKER_TAG: u16 = 0xba5a;

/// A version's place in the order. The highest is current.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Position {
    pub time_ns: u64,
    pub tie_break: u64,
    /// The local slot. It ranks the delete marker of an expiry above the version that it hides.
    pub slot: Slot,
}

impl Position {
    /// The position of the version in `slot`, where `previous` is the highest of the earlier slots.
    pub fn of(slot: Slot, record: &Record, previous: Option<Self>) -> Self {
        Self::resolve(Self::claimed(slot, record), previous)
    }

    /// The position derived from the record alone, and whether it is final. If it is not,
    /// [`Self::resolve`] may raise it above earlier versions.
    pub(crate) fn claimed(slot: Slot, record: &Record) -> (Self, bool) {
        let state = VersionReplication::of(record.metadata());
        let which = VersionSelector::of(slot, record);
        let (slot, name) = match which {
            VersionSelector::Of(origin) => (origin, which.name(record)),
            // Replication targets know a null version by this id.
            VersionSelector::Null => (slot, VersionName::Foreign(own_id(record.version()))),
        };
        let time_ns = state.stamps.time_ns(record.modified_ms());
        let tie_break = state.expiry_of.unwrap_or_else(|| tie_break(name));
        (Self { time_ns, tie_break, slot }, state.is_replica || state.stamps.order_ns.is_some())
    }

    /// Turns a claimed position into the final one. A local write ranks above all earlier versions
    /// at its site, regardless of the writers' clocks.
    pub(crate) fn resolve((claimed, is_fixed): (Self, bool), previous: Option<Self>) -> Self {
        let least = previous.filter(|_| !is_fixed).map_or(0, |previous| previous.time_ns + 1);
        Self { time_ns: claimed.time_ns.max(least), ..claimed }
    }

    /// The earliest modification time of a version that is to rank above this one.
    pub(crate) fn next_ms(self) -> u64 {
        self.time_ns / NS_PER_MS + 1
    }

    /// A listing marker that stays valid after the version is deleted.
    pub fn marker(self) -> VersionName {
        let low = self.tie_break << u16::BITS | u64::from(MARKER_TAG);
        let version = VersionId(u128::from(self.time_ns) << u64::BITS | u128::from(low));
        VersionName::Id { slot: self.slot, version }
    }

    pub fn of_marker(marker: VersionName) -> Option<Self> {
        let VersionName::Id { slot, version: VersionId(bits) } = marker else { return None };
        let (time_ns, tie_break) = ((bits >> u64::BITS) as u64, bits as u64 >> u16::BITS);
        (bits as u16 == MARKER_TAG).then_some(Self { time_ns, tie_break, slot })
    }
}

/// Orders versions that have the same time. An id that encodes a slot sorts by that slot, which
/// orders replicas from release 0.1.0 within one millisecond. Other ids sort by their hash.
fn tie_break(name: VersionName) -> u64 {
    const SLOT_BITS: u32 = 20;
    let hash = crc64(name.to_string().as_bytes()) >> (u64::BITS - TIE_BREAK_BITS + 1);
    let VersionName::Id { slot, .. } = name else { return hash };
    let rank = 1 << SLOT_BITS | (u64::from(slot.sequence) % (1 << SLOT_BITS));
    rank << (TIE_BREAK_BITS - SLOT_BITS - 1) | hash >> SLOT_BITS
}
