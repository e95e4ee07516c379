//! Checks that a set can be written, without proposing anything.

use std::time::Duration;

use basalt_engine::request::{Member, Reply, Request};
use basalt_engine::seam::Clock;
use basalt_engine::subset::DriveSet;
use basalt_engine::units::SetIndex;

use super::ErasureSets;

const WAIT_MAX: Duration = Duration::from_secs(1);

impl ErasureSets {
    /// Whether enough voting drives for a write reply promptly.
    pub(crate) async fn finds_write_quorum(&self, set: SetIndex) -> bool {
        let drives = DriveSet::all(self.drive_count(set)).iter();
        let requests = drives.map(|drive| (drive, Request::Status)).collect();
        let mut replies = self.mailbox().send(set, requests);
        let deadline = self.runtime().now().plus(WAIT_MAX);
        let (members, mut voters) = (self.map(set).drives, 0);
        while voters < self.quorums(set).accept {
            match self.next_before(&mut replies, deadline).await {
                Some((position, Reply::Status(status))) => {
                    let voter = Member { drive: status.drive, voting: true };
                    voters += usize::from(members[usize::from(position.0)] == voter);
                }
                Some(_) => {}
                None => return false,
            }
        }
        true
    }
}
