//! Which drives of a set a node has, and the smaller background tasks that it runs for them: following the set's map,
//! sweeping abandoned uploads, and freeing the parts of deleted objects.

use std::time::Duration;

use basalt_config::pacing::{UploadExpiry, sleep_unless_changed};
use basalt_engine::checksum::crc64;
use basalt_engine::request::{Reply, Request};
use basalt_engine::seam::{Clock, Spawn};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DriveIndex, Key, SET_DRIVES_MAX, SetIndex};
use basalt_net::mailbox::Mailbox;
use basalt_net::node::NodeIndex;
use basalt_store::Store;

/// Between two checks of the map.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// Between two looks for parts whose objects are gone.
const SWEEP_INTERVAL: Duration = Duration::from_secs(20);
/// Between two pages of parts, while there are some whose objects are gone.
const RELEASE_INTERVAL: Duration = Duration::from_millis(100);
/// Else so long for each object of a page.
const OBJECT_REST: Duration = Duration::from_millis(100);
/// Uploads are swept so soon after a start, however long the interval: servers are restarted.
const FIRST_UPLOAD_SWEEP: Duration = Duration::from_secs(300);
/// An odd multiplier that spreads the bits of a hash: 2^64 divided by the golden ratio.
const MIX: u64 = 0x9e37_79b9_7f4a_7c15;

/// The node of each drive position of one erasure set, and which positions are local.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SetPositions {
    nodes: Vec<NodeIndex>,
    here: NodeIndex,
}

impl SetPositions {
    /// `nodes` by position; this one is `here`.
    pub fn new(nodes: Vec<NodeIndex>, here: NodeIndex) -> Self {
        assert!((1..=SET_DRIVES_MAX).contains(&nodes.len()));
        assert!(nodes.contains(&here), "nobody looks after a set in which it has no seat");
        Self { nodes, here }
    }

    /// A set whose drives are all on this node.
    pub fn all_here(drives: usize) -> Self {
        Self::new(vec![NodeIndex(0); drives], NodeIndex(0))
    }

    /// How many drives the set has.
    pub fn count(&self) -> usize {
        self.nodes.len()
    }

    /// The drives of this node.
    pub fn drives(&self) -> DriveSet {
        let drives = (0..).map(DriveIndex).zip(&self.nodes);
        drives.filter(|(_, node)| **node == self.here).map(|(drive, _)| drive).collect()
    }

    pub(crate) fn are_all_here(&self) -> bool {
        self.nodes.iter().all(|node| *node == self.here)
    }

    /// Whether the first of `drives`, in the key's own order, is on this node. By rendezvous hashing, the keys of a
    /// missing drive are spread over all others.
    pub(crate) fn has_first(&self, key: &Key, drives: DriveSet) -> bool {
        let hash = crc64(key.as_bytes());
        let weight =
            |drive: &DriveIndex| hash.rotate_left(4 * u32::from(drive.0)).wrapping_mul(MIX);
        let first = drives.iter().min_by_key(weight);
        first.is_some_and(|drive| self.nodes[usize::from(drive.0)] == self.here)
    }
}

/// Keeps the set's map current on each core of a set that spans several. Supervisors use their
/// core's map, and the core may serve no request that would refresh it, so this task polls the
/// drives in turn. Losses found by the core's comparisons are also known only to that core.
pub async fn follow_map_forever(store: Store, set: SetIndex) {
    // A renewal may wait for a drive that hangs.
    store.runtime().spawn(fence_forever(store.clone(), set));
    for drive in (0..store.mailbox().drive_count(set) as u8).map(DriveIndex).cycle() {
        store.runtime().sleep(LOOK_INTERVAL).await;
        store.fetch_map(set, drive).await;
    }
}

async fn fence_forever(store: Store, set: SetIndex) {
    loop {
        store.runtime().sleep(LOOK_INTERVAL).await;
        if let Err(error) = store.fence_lost_writers(set).await {
            tracing::debug!(set = set.0, %error, "erasure set map not refreshed yet");
        }
    }
}

/// Frees the parts of deleted objects on the set's local drives, page by page, while the core runs.
/// The next page follows sooner if the last one freed anything.
pub async fn release_relocated_forever(store: Store, set: SetIndex, seats: SetPositions) {
    let (mut after, mut rest) = (None, SWEEP_INTERVAL);
    loop {
        store.runtime().clone().sleep(rest).await;
        rest = SWEEP_INTERVAL;
        match store.release_relocated(set, seats.drives(), after).await {
            Ok(released) => {
                after = released.next;
                if released.shards > 0 {
                    rest = RELEASE_INTERVAL;
                } else if after.is_some() {
                    rest = (OBJECT_REST * released.objects as u32).clamp(LOOK_INTERVAL, rest);
                }
                if released.shards > 0 {
                    let freed = released.shards;
                    tracing::info!(set = set.0, freed, "freed shards of parts of deleted objects");
                }
            }
            Err(error) => {
                tracing::warn!(set = set.0, %error, "scan for parts of deleted objects failed; will retry")
            }
        }
    }
}

/// Aborts a set's idle multipart uploads while the core runs, on the node with the first responding
/// drive.
pub async fn sweep_uploads_forever(
    store: Store,
    set: SetIndex,
    seats: SetPositions,
    setting: impl Fn() -> UploadExpiry,
) {
    let rest = setting();
    sleep_unless_changed(store.runtime(), rest.interval.min(FIRST_UPLOAD_SWEEP), || {
        setting() != rest
    })
    .await;
    loop {
        let rest = setting();
        if !owns_first_online_drive(&store, set, &seats).await {
            sleep_unless_changed(store.runtime(), rest.interval, || setting() != rest).await;
            continue;
        }
        match store.sweep_uploads(set, rest.age).await {
            Ok(swept) if swept.is_nothing() => {}
            Ok(swept) => tracing::info!(
                set = set.0,
                aborted = swept.aborted,
                completed = swept.completed,
                forgotten = swept.forgotten,
                orphaned = swept.orphaned,
                "swept multipart uploads"
            ),
            Err(error) => {
                tracing::warn!(set = set.0, %error, "scan for idle multipart uploads failed; will retry")
            }
        }
        sleep_unless_changed(store.runtime(), rest.interval, || setting() != rest).await;
    }
}

/// Whether the first drive of the set that answers is on this node.
pub async fn owns_first_online_drive(store: &Store, set: SetIndex, seats: &SetPositions) -> bool {
    if seats.are_all_here() {
        return true;
    }
    let drives = DriveSet::all(store.mailbox().drive_count(set));
    let requests = drives.iter().map(|drive| (drive, Request::Status)).collect();
    let mut replies = store.mailbox().send(set, requests);
    let mut answering = DriveSet::EMPTY;
    while let Some((drive, reply)) = replies.next().await {
        if !matches!(reply, Reply::Failed(_)) {
            answering.insert(drive);
        }
    }
    answering.iter().next().is_some_and(|first| seats.drives().contains(first))
}

#[cfg(test)]
mod tests {
    use basalt_engine::units::{Incarnation, Keyspace};

    use super::*;

    fn seats(here: u16) -> SetPositions {
        SetPositions::new([0, 1, 2, 0, 1, 2].map(NodeIndex).to_vec(), NodeIndex(here))
    }

    #[test]
    fn one_node_begins_with_a_key_whichever_drives_call_it_unsettled() {
        for number in 0..100u64 {
            let key = Key::new(Keyspace::Objects, Incarnation(1), &number.to_le_bytes());
            for some in 1..1 << 6 {
                let drives =
                    (0..6).filter(|drive| some >> drive & 1 == 1).map(DriveIndex).collect();
                let first = (0..3).filter(|here| seats(*here).has_first(&key, drives));
                assert_eq!(first.count(), 1, "{key:?} of {drives:?}");
            }
        }
    }

    #[test]
    fn keys_are_spread_evenly_over_the_nodes_that_list_them() {
        let without_the_last_node = [0, 1, 3, 4].map(DriveIndex).into_iter().collect();
        for (drives, share) in [(DriveSet::all(6), 1000), (without_the_last_node, 1500)] {
            let keys = (0..3000).map(|number| format!("object {number}"));
            let keys =
                keys.map(|name| Key::new(Keyspace::Objects, Incarnation(1), name.as_bytes()));
            let own = keys.filter(|key| seats(0).has_first(key, drives)).count();
            assert!(own.abs_diff(share) < 150, "{own} keys of {drives:?}");
        }
    }

    #[test]
    fn the_seats_of_a_node_are_its_own() {
        assert_eq!(seats(1).drives(), [1, 4].map(DriveIndex).into_iter().collect());
        assert!(!seats(1).are_all_here());
        assert!(SetPositions::all_here(4).are_all_here());
        assert_eq!(SetPositions::all_here(4).drives(), DriveSet::all(4));
    }
}
