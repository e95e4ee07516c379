//! Exchanges the map of an erasure set with its drives.

use basalt_engine::request::{Reply, Request, SetMap};
use basalt_engine::seam::Clock;
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DriveIndex, Epoch, SET_DRIVES_MAX, SetIndex};
use basalt_net::proposer::ProposalError;

use super::ErasureSets;
use super::broadcast::{FENCED_WITHIN, Gathered};
use super::query::STEP_DEADLINE;
use crate::error::{Error, Result};

/// The epoch of the map of a set of which no drive was found at the start. Real maps begin at 1.
pub const PLACEHOLDER: Epoch = Epoch(0);

impl ErasureSets {
    /// Whether this core has a map of the set that came from a drive.
    pub fn knows_map(&self, set: SetIndex) -> bool {
        self.epoch(set) != PLACEHOLDER
    }

    /// Makes `map` durable on every drive that answers, at least on W of them. Returns which.
    pub async fn install(&self, set: SetIndex, map: &SetMap) -> Result<DriveSet> {
        let drives = DriveSet::all(self.mailbox().drive_count(set));
        let request = Request::InstallMap { map: map.clone() };
        let (mut done, needed) = (DriveSet::EMPTY, self.quorums(set).accept);
        // Drives ignore an older map but acknowledge it, which callers would take for a fence.
        if map.epoch == PLACEHOLDER {
            let short_by = needed as u32;
            return Err(Error::Unavailable { set, action: "update its membership", short_by });
        }
        for send in self.tries() {
            let others = drives - done;
            let take = &mut |drive, reply| {
                if matches!(reply, Reply::Done) {
                    done.insert(drive);
                }
                if done.len() >= needed { Gathered::Enough } else { Gathered::TooFew }
            };
            if self.gather(set, send, (others, &request), FENCED_WITHIN, take).await {
                self.learn_map(set, map.clone());
                return Ok(done);
            }
        }
        let short_by = (needed - done.len()) as u32;
        Err(Error::Unavailable { set, action: "update its membership", short_by })
    }

    /// Brings the present map to `drives`, which have an older one and are needed now. Upkeep would take seconds.
    pub(crate) async fn send_map(&self, set: SetIndex, drives: DriveSet) {
        let map = self.map(set);
        let request = |drive| (drive, Request::InstallMap { map: map.clone() });
        let mut replies = self.mailbox().send_required(set, drives.iter().map(request).collect());
        let deadline = self.runtime().now().plus(STEP_DEADLINE);
        while let Some((drive, reply)) = self.next_before(&mut replies, deadline).await {
            tracing::debug!(
                set = set.0,
                drive = drive.0,
                epoch = map.epoch.0,
                ?reply,
                "set map sent to drive"
            );
        }
    }

    /// Prepares another attempt after a change of the set's map or lost ballots; any other end is an error.
    pub(crate) async fn take_newer_map(
        &self,
        set: SetIndex,
        ended: ProposalError,
        action: &'static str,
    ) -> Result<()> {
        match ended {
            ProposalError::OtherMap(map) => self.learn_map(set, *map),
            ProposalError::NewerMapAt(drive) => self.fetch_map(set, drive).await,
            ProposalError::NewerEpoch => self.install(set, &self.map(set)).await.map(drop)?,
            ProposalError::OtherGeneration | ProposalError::Outbid => {}
            ended => return Err(self.error_of(set, ended, action)),
        }
        Ok(())
    }

    /// Learns the map that `drive` has installed. Should its node be away just now, that is worth a wait.
    pub async fn fetch_map(&self, set: SetIndex, drive: DriveIndex) {
        let mut replies = self.mailbox().send_required(set, vec![(drive, Request::Status)]);
        let deadline = self.runtime().now().plus(STEP_DEADLINE);
        if let Some((_, Reply::Status(status))) = self.next_before(&mut replies, deadline).await {
            self.learn_map(set, status.map);
        }
    }

    pub fn error_of(&self, set: SetIndex, ended: ProposalError, action: &'static str) -> Error {
        match ended {
            ProposalError::Short(by) => {
                let short_by = u32::try_from(by).expect("at most sixteen");
                Error::Unavailable { set, action, short_by }
            }
            ProposalError::PayloadOutOfReach => Error::Unreadable { set, short_by: 1 },
            ProposalError::BucketClosing => Error::BucketClosing,
            ProposalError::Full => Error::Full { set },
            ProposalError::OtherGeneration | ProposalError::Outbid => Error::Busy,
            ProposalError::Unknown
            | ProposalError::Nothing
            | ProposalError::Passed(..)
            | ProposalError::OtherMap(_)
            | ProposalError::NewerMapAt(_)
            | ProposalError::NewerEpoch => Error::unknown(set),
        }
    }
}

/// The id of a map's proposer. Its lowest bits mark the drives that the proposer treats as
/// non-voting.
pub fn proposer_of_map(random: u64, voting: DriveSet) -> u64 {
    let all = random | ((1 << SET_DRIVES_MAX) - 1);
    voting.iter().fold(all, |id, drive| id & !(1 << drive.0))
}

/// How often one read, listing or write is retried because the map of its set changed.
pub(crate) const MAPS_MAX: u32 = 16;
