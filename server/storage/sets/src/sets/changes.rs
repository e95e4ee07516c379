//! Follows which key ranges of an erasure set change, so that background work can skip the others.
//!
//! Invariant: a write quorum and a read quorum share a drive. If a read quorum of drives reports
//! all its changes since the last poll, every write that was acknowledged meanwhile is among them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use basalt_engine::changes::{ChangeCursor, Changes};
use basalt_engine::request::{Reply, Request};
use basalt_engine::seam::Clock;
use basalt_engine::units::{DriveIndex, Incarnation, Key, Keyspace, SetIndex};
use futures_util::future::join_all;

use super::ErasureSets;
use super::query::HEDGE_DELAY_MAX;

const RANGES_MAX: u32 = 2000;
/// Drives reply from memory.
const DEADLINE: Duration = Duration::from_secs(1);

/// One reader's position in the changes of a set.
pub struct ChangeFeed {
    set: SetIndex,
    cursors: BTreeMap<DriveIndex, ChangeCursor>,
}

/// What may have changed between two polls.
pub enum Changed {
    /// At the first poll, and if too many drives are offline, have restarted or run an earlier release.
    Anything,
    /// As [`Changes::ranges`].
    Ranges(BTreeSet<Key>),
}

impl Changed {
    /// Whether the bucket's objects, versions or uploads may have changed.
    pub fn has_objects_of(&self, bucket: Incarnation) -> bool {
        self.has_range(&Key::new(Keyspace::Objects, bucket, b""))
    }

    pub fn has_range(&self, range: &Key) -> bool {
        match self {
            Self::Anything => true,
            Self::Ranges(ranges) => ranges.contains(range),
        }
    }
}

impl ChangeFeed {
    pub fn new(set: SetIndex) -> Self {
        Self { set, cursors: BTreeMap::new() }
    }

    /// Sends one request to each drive. A read that starts afterwards sees the reported changes,
    /// unless they are still in progress. Those are reported again.
    pub async fn poll(&mut self, sets: &ErasureSets) -> Changed {
        let request = |drive| {
            let since = self.cursors.get(&drive).copied();
            (drive, Request::Changes { since, limit: RANGES_MAX })
        };
        let requests = sets.all_drives(self.set).into_iter().map(request).collect();
        let mut replies = sets.mailbox().send(self.set, requests);
        let mut deadline = sets.runtime().now().plus(DEADLINE);
        let (mut changed, mut missing) = (BTreeSet::new(), sets.quorums(self.set).read);
        while let Some((drive, reply)) = sets.next_before(&mut replies, deadline).await {
            let Reply::Changes(Changes { cursor, ranges }) = reply else { continue };
            self.cursors.insert(drive, cursor);
            let Some(ranges) = ranges else { continue };
            changed.extend(ranges);
            missing = missing.saturating_sub(sets.is_voting(self.set, drive).into());
            if missing == 0 {
                deadline = deadline.min(sets.runtime().now().plus(HEDGE_DELAY_MAX));
            }
        }
        if missing == 0 { Changed::Ranges(changed) } else { Changed::Anything }
    }
}

/// The feeds of several sets, which may differ from poll to poll.
#[derive(Default)]
pub struct ChangeFeeds(BTreeMap<SetIndex, ChangeFeed>);

impl ChangeFeeds {
    /// What may have changed on any of the `watched` sets.
    pub async fn poll(&mut self, sets: &ErasureSets, watched: &[SetIndex]) -> Changed {
        self.0.retain(|set, _| watched.contains(set));
        for &set in watched {
            self.0.entry(set).or_insert_with(|| ChangeFeed::new(set));
        }
        let mut all = BTreeSet::new();
        for changed in join_all(self.0.values_mut().map(|feed| feed.poll(sets))).await {
            let Changed::Ranges(ranges) = changed else { return Changed::Anything };
            all.extend(ranges);
        }
        Changed::Ranges(all)
    }
}
