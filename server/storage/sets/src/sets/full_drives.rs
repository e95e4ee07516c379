//! Finds out when drives that have refused data have space again. No client's write is spent on that,
//! because it fails if too many of its shards are refused.

use std::time::Duration;

use basalt_engine::request::{DriveStatus, Reply, Request};
use basalt_engine::seam::Spawn;
use basalt_engine::units::SetIndex;

use super::ErasureSets;

/// A drive is full below a hundredth of its capacity, within these bounds. The capacity shrinks as other
/// files fill its volume.
const FULL_BYTES: (u64, u64) = (1 << 20, 1 << 30);
const DEADLINE: Duration = Duration::from_secs(1);

pub fn is_full(status: &DriveStatus) -> bool {
    status.free_bytes < (status.capacity_bytes / 100).clamp(FULL_BYTES.0, FULL_BYTES.1)
}

impl ErasureSets {
    /// Asks the full drives in the background, if that is due.
    pub(crate) fn recheck_full_drives(&self, set: SetIndex) {
        let due = self.state.latencies.with(set, |latency, now| latency.take_full_to_check(now));
        if due.is_empty() {
            return;
        }
        let this = self.clone();
        self.runtime().spawn(async move {
            for (drive, reply) in this.poll(set, due, DEADLINE, || Request::Status).await {
                if !matches!(&reply, Reply::Status(status) if is_full(status)) {
                    this.state.latencies.with(set, |latency, _| latency.has_space(drive));
                }
            }
        });
    }
}
