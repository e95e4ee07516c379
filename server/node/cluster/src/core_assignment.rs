//! Assigns drives to cores for the lifetime of the process.
//!
//! Each round of a request costs a message per owning core, and a set's throughput is limited by
//! its busiest owner. Sets therefore get their own cores first, and span several only if cores
//! remain. If many remain, owners accept no connections.

use std::collections::BTreeSet;

use basalt_engine::runtime::CoreId;
use basalt_net::cores::{Owner, Owners, cores_among};
use basalt_net::node::NodeIndex;

/// With fewer cores no set is divided: one for its drives leaves the other enough to do for connections.
const DIVIDING_CORES_MIN: usize = 3;
/// Owners are spared connections where there are so many cores, in all and for each of them. Drives have a quarter of the
/// work of most requests.
const SPARING_CORES_MIN: usize = 16;
const CORES_OF_SPARED: usize = 4;

/// Assigns the drives of node `this` to its `cores`. `sets` has the node of each drive position.
pub fn assign_owners(sets: &[Vec<NodeIndex>], this: NodeIndex, cores: usize) -> Owners {
    let here = |set_nodes: &Vec<NodeIndex>| set_nodes.iter().filter(|node| **node == this).count();
    let all_here = sets.iter().map(here).sum::<usize>().max(1);
    let (mut owners, mut first) = (Owners::new(), 0);
    for set_nodes in sets {
        let drives = here(set_nodes);
        let count = match drives {
            0 => 0,
            _ if cores < DIVIDING_CORES_MIN => 1,
            _ => (cores * drives / all_here).clamp(1, drives),
        };
        // Neighbours share a core: a read asks drives that follow each other.
        let mut own = (0..drives).map(|drive| (first + drive * count / drives) % cores);
        let owner = |node: &NodeIndex| match *node == this {
            true => Owner::Core(CoreId(own.next().expect("they were counted") as u16)),
            false => Owner::Node(*node),
        };
        owners.push(set_nodes.iter().map(owner).collect());
        first += count;
    }
    owners
}

/// The cores that take no connections.
pub fn drive_only_cores(owners: &Owners, cores: usize) -> Vec<CoreId> {
    let owners: BTreeSet<CoreId> = owners.iter().flat_map(|set| cores_among(set)).collect();
    let are_enough = cores >= SPARING_CORES_MIN.max(owners.len() * CORES_OF_SPARED);
    owners.into_iter().filter(|_| are_enough).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word is a set, with the core of each drive; a dot is a drive of another node.
    fn check(cores: usize, expected: &str) {
        let node = |symbol| NodeIndex((symbol == '.').into());
        let sets: Vec<Vec<_>> =
            expected.split(' ').map(|set| set.chars().map(node).collect()).collect();
        let shown = |owner: &Owner| match owner {
            Owner::Core(core) => format!("{:x}", core.0),
            Owner::Node(_) => ".".to_owned(),
        };
        let dealt: Vec<String> = assign_owners(&sets, NodeIndex(0), cores)
            .iter()
            .map(|set| set.iter().map(shown).collect())
            .collect();
        assert_eq!(dealt.join(" "), expected, "on {cores} cores");
    }

    #[test]
    fn a_set_is_not_split_between_cores_when_cores_are_few() {
        check(1, "0000 0000");
        check(2, "0000000000000000");
        check(3, "0000 1111 2222 0000");
    }

    #[test]
    fn a_set_is_split_between_cores_when_there_are_more_cores_than_sets() {
        check(4, "0000111122223333");
        check(4, "000111 222333");
        check(64, "0123456789ab");
        check(6, "00112 334 5");
    }

    #[test]
    fn owner_cores_are_drive_only_if_three_times_as_many_other_cores_remain() {
        for (cores, drives, count) in [(8, 1, 0), (16, 2, 4), (47, 6, 0), (48, 6, 12)] {
            let owners = assign_owners(&vec![vec![NodeIndex(0); drives]; 2], NodeIndex(0), cores);
            assert_eq!(drive_only_cores(&owners, cores), Vec::from_iter((0..count).map(CoreId)));
        }
    }

    #[test]
    fn drives_of_other_nodes_take_no_core() {
        check(2, "00.. .... ..11");
        check(8, ".0.1.2.3 ....");
        check(8, "....");
    }
}
