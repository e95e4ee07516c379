//! Polls this node's own drives and announces their changes, so that other nodes need not poll
//! them while the cluster is idle.

use std::time::Duration;

use basalt_engine::request::{DriveStatus, SetMap};
use basalt_engine::seam::{Clock, Runtime, Spawn};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DriveId, DriveIndex, SetIndex};
use basalt_net::changes::{self, Changes};
use basalt_net::peers::{Dial, Peers};
use basalt_store::Store;
use futures_util::future::join_all;

use super::probe;

/// Between two polls, in ticks of 100 ms.
const INTERVAL_TICKS: u32 = 5;
/// Drives reply from memory, so a later reply means that a core is stalled.
const LATE_AFTER: Duration = Duration::from_millis(250);

/// What other nodes must learn at once about the local drives of one set.
#[derive(PartialEq)]
struct Summary {
    drives: Vec<(DriveIndex, DriveSummary)>,
    serving: DriveSet,
    refusing: DriveSet,
    failing: DriveSet,
}

/// Omits the figures that move on an idle drive: the scrub's position, the journal, and the free
/// space of a shared file system.
#[derive(PartialEq)]
struct DriveSummary {
    drive: DriveId,
    map: SetMap,
    capacity_gib: u64,
    used_bytes: u64,
    keys: u64,
    unsettled: u64,
    payload_bytes: u64,
    corrupt: u64,
    unreadable_pages: u64,
    is_torn: bool,
}

impl DriveSummary {
    fn of(status: DriveStatus) -> Self {
        Self {
            drive: status.drive,
            map: status.map,
            capacity_gib: status.capacity_bytes >> 30,
            used_bytes: status.capacity_bytes.saturating_sub(status.free_bytes),
            keys: status.keys,
            unsettled: status.unsettled,
            payload_bytes: status.payload_bytes,
            corrupt: status.corrupt,
            unreadable_pages: status.unreadable_pages,
            is_torn: status.is_torn,
        }
    }
}

/// Lets a core skip its polls while the cluster is idle. The node's first core also announces its changes.
pub fn start(store: &Store, peers: &Peers<impl Runtime, impl Dial>, is_first_core: bool) {
    store.sets().follow_changes(peers.changes().clone());
    if is_first_core {
        peers.start_beacons();
        store.runtime().spawn(announce_forever(store.clone(), peers.changes().clone()));
    }
}

async fn announce_forever(store: Store, changes: Changes) {
    let mut previous = None;
    loop {
        let summaries = join_all(store.sets().indexes().map(|set| summary(&store, set)));
        let current = store.runtime().timeout(LATE_AFTER, summaries).await;
        if current.is_none() || current != previous {
            changes.note_change();
        }
        previous = current;
        for _ in 0..INTERVAL_TICKS {
            changes::next_tick(store.runtime()).await;
        }
    }
}

async fn summary(store: &Store, set: SetIndex) -> Option<Summary> {
    let mailbox = store.sets().mailbox();
    let all = DriveSet::all(mailbox.drive_count(set)).iter();
    let local: DriveSet = all.filter(|drive| mailbox.remote_node(set, *drive).is_none()).collect();
    if local.is_empty() {
        return None;
    }
    let answers = probe::ask(store, set, local).await;
    let mut drives: Vec<_> =
        answers.statuses.into_iter().map(|(at, status)| (at, DriveSummary::of(status))).collect();
    drives.sort_by_key(|(position, _)| *position);
    let (serving, refusing, failing) = (answers.serving, answers.refusing, answers.failing);
    Some(Summary { drives, serving, refusing, failing })
}
