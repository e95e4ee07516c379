//! Postpones the start of a drive whose erasure set had no read quorum when the node started.
//!
//! Fewer than R drives may all have an outdated map, so the drive may have been replaced or
//! restored without knowing it. It is opened so that other nodes can count it, but it takes part in
//! no decision and installs no map. Once R members report, it is checked as at any other start.

use std::time::Duration;

use basalt_engine::request::{Request, SetMap};
use basalt_engine::seam::Runtime;
use basalt_engine::units::{DriveId, DriveIndex};
use basalt_net::quorum::Quorums;
use basalt_store::Store;

use super::liveness::StallDetector;
use super::rollback::reads_watermark;
use super::{DriveLocation, DriveSupervisor};
use crate::lost_set::poll_drives;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

impl<B: DriveLocation, R: Runtime> DriveSupervisor<B, R> {
    /// Returns once a read quorum of the set is online. Until then the drive is opened when it
    /// appears, and taken offline when it fails.
    pub(super) async fn await_quorum(
        &self,
        store: &Store,
        grace_period: Duration,
        stalls: &StallDetector,
    ) {
        loop {
            let has_quorum = self.finds_read_quorum(store).await;
            self.fence_if_of_lost_set(store).await;
            self.take_first_map(store).await;
            if has_quorum || self.is_removed.get() {
                break;
            }
            if self.location.is_held() {
                stalls.leave(self.set_position());
                self.stay_offline().await;
            } else if let Some(drive) = self.drive() {
                if let Err(reason) = self.probe(&drive, stalls).await {
                    stalls.leave(self.set_position());
                    self.fence(&drive, &reason);
                }
            } else {
                self.watch_down(store, grace_period).await;
            }
            self.release_if_down().await;
            self.runtime.sleep(POLL_INTERVAL).await;
        }
        if let Some(drive) = self.drive()
            && !is_member(&store.sets().map(self.set), self.position, drive.id())
        {
            // The next check of the location has the drive join under the current map.
            self.retire(&drive, "the drive was replaced while it was offline");
        }
        self.awaits_quorum.set(false);
    }

    /// Learns the newest map from the set's drives, and returns whether R of its members replied.
    async fn finds_read_quorum(&self, store: &Store) -> bool {
        let mut online = poll_drives(store, self.set).await;
        let map = store.sets().map(self.set);
        online.retain(|(position, drive, _)| is_member(&map, *position, *drive));
        online.len() >= Quorums::of(map.drive_count()).read
    }
}

fn is_member(map: &SetMap, position: DriveIndex, drive: DriveId) -> bool {
    map.drives[usize::from(position.0)].drive == drive
}

/// Whether a drive that waits for its set serves `request`.
pub(super) fn is_served(request: &Request) -> bool {
    match request {
        Request::Status => true,
        // Shards have checksums, and their object's key may have moved to another set.
        Request::ReadRun { .. } | Request::ReadSmall { .. } => true,
        // The health probe, so that operators see which drives are online.
        Request::Holds { payloads } => payloads.is_empty(),
        request => reads_watermark(request),
    }
}
