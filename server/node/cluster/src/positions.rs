//! Which drives of an erasure set are on this node, and which node owns background work.

use std::cell::Cell;

use basalt_engine::checksum::crc64;
use basalt_engine::request::{Reply, Request};
use basalt_engine::seam::Clock;
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DriveIndex, Key, SET_DRIVES_MAX, SetIndex};
use basalt_net::node::NodeIndex;
use basalt_store::{StorageClass, Store};

use crate::connectivity::{Connectivity, Need, SetLayout, SetView, Work};
use crate::runner::{Ownership, Role, Runner};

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
        assert!(nodes.contains(&here), "this node has a drive in the set");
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
        self.drives_of(&[self.here])
    }

    /// The drives of the nodes that reach less of the set than this one.
    pub(crate) async fn worse_connected_drives(&self, connectivity: &Connectivity) -> DriveSet {
        self.drives_of(&connectivity.worse_connected(self.here, &self.nodes).await)
    }

    fn drives_of(&self, nodes: &[NodeIndex]) -> DriveSet {
        let drives = (0..).map(DriveIndex).zip(&self.nodes);
        drives.filter(|(_, node)| nodes.contains(node)).map(|(drive, _)| drive).collect()
    }

    /// Gives work to the node that has the first online drive of `set`, unless another reaches more quorums.
    pub fn ownership(&self, runner: &Runner, store: &Store, set: SetIndex) -> Ownership {
        self.ownership_for(Need::Quorums, runner, store, set)
    }

    /// As [`Self::ownership`], but set N starts the search at its Nth drive, so that sets on the same
    /// nodes have different owners. An owner also learns whether it may be [`Role::Contested`].
    pub fn spread_ownership(&self, runner: &Runner, store: &Store, set: SetIndex) -> Ownership {
        if self.are_all_here() {
            return Ownership::Local;
        }
        let (own, connectivity) = (self.clone(), runner.connectivity());
        let start = usize::from(set.0) % self.count();
        checked_after_changes(store, async move |store| {
            let view = view(store, set, &own.nodes, own.here, start).await;
            let role = if !connectivity.is_owner(&view, &work(store, own.here, Need::Quorums)).await
            {
                Role::Standby
            } else if connectivity.may_be_partitioned(&view).await {
                Role::Contested
            } else {
                Role::Owner
            };
            Decision { role, are_all_online: view.offline.is_empty() }
        })
    }

    pub(crate) fn ownership_for(
        &self,
        need: Need,
        runner: &Runner,
        store: &Store,
        set: SetIndex,
    ) -> Ownership {
        if self.are_all_here() {
            return Ownership::when(async || true);
        }
        let (own, connectivity) = (self.clone(), runner.connectivity());
        checked_after_changes(store, async move |store| {
            let view = view(store, set, &own.nodes, own.here, 0).await;
            let is_owner = connectivity.is_owner(&view, &work(store, own.here, need)).await;
            Decision::new(is_owner, view.offline.is_empty())
        })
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

/// The result of an ownership check.
struct Decision {
    role: Role,
    /// Every drive that was asked has replied. A drive may miss a check without any change being announced.
    are_all_online: bool,
}

impl Decision {
    fn new(is_owner: bool, are_all_online: bool) -> Self {
        Self { role: if is_owner { Role::Owner } else { Role::Standby }, are_all_online }
    }
}

/// Repeats `check` only if the cluster has changed since the last one.
fn checked_after_changes(
    store: &Store,
    check: impl AsyncFn(&Store) -> Decision + 'static,
) -> Ownership {
    let (store, last) = (store.clone(), Cell::new(None));
    Ownership::by_role(async move || {
        if let Some((began, role)) = last.get()
            && store.sets().is_unchanged_since(began)
        {
            return role;
        }
        let began = store.runtime().now();
        let Decision { role, are_all_online } = check(&store).await;
        last.set(are_all_online.then_some((began, role)));
        role
    })
}

/// Queries the drives of `set`, which are on `nodes`. The order of preference begins at position `start`.
async fn view(
    store: &Store,
    set: SetIndex,
    nodes: &[NodeIndex],
    here: NodeIndex,
    start: usize,
) -> SetView {
    let drives = online_drives(store, set).await;
    let nodes_where = |is_online| {
        let positions = (start..nodes.len()).chain(0..start);
        let matching = positions.filter(|at| drives.contains(DriveIndex(*at as u8)) == is_online);
        matching.map(|at| nodes[at]).collect()
    };
    let write_quorum = write_quorum(store, set);
    SetView { here, online: nodes_where(true), offline: nodes_where(false), write_quorum }
}

fn write_quorum(store: &Store, set: SetIndex) -> usize {
    let (quorums, parity) =
        (store.sets().quorums(set), store.sets().parity(set, StorageClass::Standard));
    quorums.accept.max(quorums.drives - usize::from(parity))
}

fn work(store: &Store, here: NodeIndex, need: Need) -> Work {
    let mailbox = store.sets().mailbox();
    let layout = |set| {
        let drives = DriveSet::all(mailbox.drive_count(set)).iter();
        let nodes = drives.map(|drive| mailbox.remote_node(set, drive).unwrap_or(here)).collect();
        SetLayout { nodes, write_quorum: write_quorum(store, set) }
    };
    Work { need, sets: store.sets().indexes().map(layout).collect() }
}

/// Gives work for the whole deployment to the owner of the first set that has an online drive on a node that is not
/// cut off. `nodes` has the node of each drive, by set and then by position.
pub fn deployment_ownership(
    runner: &Runner,
    store: &Store,
    nodes: Vec<Vec<NodeIndex>>,
    here: NodeIndex,
) -> Ownership {
    if nodes.iter().flatten().all(|node| *node == here) {
        return Ownership::Local;
    }
    let connectivity = runner.connectivity();
    checked_after_changes(store, async move |store| {
        let (work, mut are_all_online) = (work(store, here, Need::Quorums), true);
        for set in store.sets().indexes() {
            let view = view(store, set, &nodes[usize::from(set.0)], here, 0).await;
            are_all_online &= view.offline.is_empty();
            if connectivity.has_candidate(&view, &work).await {
                return Decision::new(connectivity.is_owner(&view, &work).await, are_all_online);
            }
        }
        Decision::new(false, are_all_online)
    })
}

pub(crate) async fn first_online_drive_of_deployment(
    store: &Store,
) -> Option<(SetIndex, DriveIndex)> {
    for set in store.sets().indexes() {
        if let Some(drive) = first_online_drive(store, set).await {
            return Some((set, drive));
        }
    }
    None
}

async fn first_online_drive(store: &Store, set: SetIndex) -> Option<DriveIndex> {
    online_drives(store, set).await.iter().next()
}

async fn online_drives(store: &Store, set: SetIndex) -> DriveSet {
    let drives = DriveSet::all(store.sets().mailbox().drive_count(set));
    let requests = drives.iter().map(|drive| (drive, Request::Status)).collect();
    let mut replies = store.sets().mailbox().send(set, requests);
    let mut answering = DriveSet::EMPTY;
    while let Some((drive, reply)) = replies.next().await {
        if !matches!(reply, Reply::Failed(_)) {
            answering.insert(drive);
        }
    }
    answering
}

#[cfg(test)]
mod tests {
    use basalt_engine::units::{Incarnation, Keyspace};
    use basalt_store::testing::TestStore;

    use super::*;

    fn positions(here: u16) -> SetPositions {
        SetPositions::new([0, 1, 2, 0, 1, 2].map(NodeIndex).to_vec(), NodeIndex(here))
    }

    #[test]
    fn exactly_one_node_heals_a_key_first_whichever_drives_report_it_unsettled() {
        for number in 0..100u64 {
            let key = Key::new(Keyspace::Objects, Incarnation(1), &number.to_le_bytes());
            for some in 1..1 << 6 {
                let drives =
                    (0..6).filter(|drive| some >> drive & 1 == 1).map(DriveIndex).collect();
                let first = (0..3).filter(|here| positions(*here).has_first(&key, drives));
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
            let own = keys.filter(|key| positions(0).has_first(key, drives)).count();
            assert!(own.abs_diff(share) < 150, "{own} keys of {drives:?}");
        }
    }

    #[test]
    fn one_node_owns_the_deployments_work_whichever_sets_are_offline() {
        let test = TestStore::grown(1);
        let runner = Runner::new(test.runtime.clone());
        let nodes = [[0; 4], [1, 2, 1, 2], [3; 4]].map(|set| set.map(NodeIndex).to_vec());
        for (offline, owner) in [(0, 0), (3, 0), (4, 1), (5, 2), (8, 3)] {
            test.mailbox.off.replace((0..offline).map(DriveIndex).collect());
            for here in 0..4 {
                let ownership =
                    deployment_ownership(&runner, &test.store, nodes.to_vec(), NodeIndex(here));
                let check = async move { ownership.is_owner().await };
                let is_owner = test.simulation.block_on(&test.runtime, check);
                assert_eq!(is_owner, here == owner, "node {here}, {offline} drives offline");
            }
        }
    }

    #[test]
    fn a_node_has_only_its_own_positions() {
        assert_eq!(positions(1).drives(), [1, 4].map(DriveIndex).into_iter().collect());
        assert!(!positions(1).are_all_here());
        assert!(SetPositions::all_here(4).are_all_here());
        assert_eq!(SetPositions::all_here(4).drives(), DriveSet::all(4));
    }
}
