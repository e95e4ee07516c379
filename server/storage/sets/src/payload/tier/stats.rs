//! Counts one core's transitions and requests for each tier. Counters restart with the process.

use std::collections::BTreeMap;

use crate::last_error::LastError;
use crate::payload::PayloadIo;

#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct TierStats {
    /// Unfinished transitions that lifecycle scans have found so far.
    pub queued: u64,
    pub transitioned: u64,
    pub sent_bytes: u64,
    pub received_bytes: u64,
    /// Failed requests.
    pub errors: u64,
    pub last_error: Option<LastError>,
}

impl TierStats {
    pub fn add(&mut self, other: Self) {
        self.queued += other.queued;
        self.transitioned += other.transitioned;
        self.sent_bytes += other.sent_bytes;
        self.received_bytes += other.received_bytes;
        self.errors += other.errors;
        self.last_error = self.last_error.take().max(other.last_error);
    }
}

impl PayloadIo {
    /// The counters of every tier that this core has used, by name.
    pub fn tier_stats(&self) -> BTreeMap<String, TierStats> {
        self.state.tier_stats.borrow().clone()
    }

    pub fn count_tier(&self, tier: &str, count: impl FnOnce(&mut TierStats)) {
        count(self.state.tier_stats.borrow_mut().entry(tier.to_owned()).or_default());
    }
}
