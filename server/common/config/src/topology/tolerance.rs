//! What a pool's layout holds and which losses it survives, and the search for a better layout.

use std::collections::BTreeMap;

use basalt_net::node::NodeIndex;
use serde::Serialize;

use super::Pool;
use super::set_size::{Shape, set_size};
use super::storage_class::StorageClasses;
use crate::error::CommandError;

/// The search adds at most this many nodes, and this many drives to each.
const STEPS_MAX: usize = 4;

/// The figures of a pool, at the parity of STANDARD.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Tolerance {
    pub nodes: usize,
    pub drives: usize,
    pub sets: usize,
    pub set_drives: usize,
    /// The number of drive losses that the pool always survives.
    pub parity: usize,
    /// The number of node losses that the pool always survives.
    pub node_losses: usize,
}

impl Tolerance {
    pub fn of(pool: &Pool, classes: StorageClasses) -> Result<Self, CommandError> {
        let nodes = Vec::from_iter(pool.drives.iter().map(|drive| drive.node));
        Self::of_drives(&nodes, pool.set_drives, classes)
    }

    /// `nodes` has the node of each drive.
    fn of_drives(
        nodes: &[NodeIndex],
        set_drives: usize,
        classes: StorageClasses,
    ) -> Result<Self, CommandError> {
        let classes = if set_drives == 1 { StorageClasses::default() } else { classes };
        let parity = classes.on_set(set_drives)?.standard.into();
        let node_losses = |set: &[NodeIndex]| {
            let mut lost = 0;
            let is_survived = |drives: &usize| {
                lost += drives;
                lost <= parity
            };
            drives_by_node(set).into_iter().take_while(is_survived).count()
        };
        Ok(Self {
            nodes: drives_by_node(nodes).len(),
            drives: nodes.len(),
            sets: nodes.len() / set_drives,
            set_drives,
            parity,
            node_losses: nodes.chunks(set_drives).map(node_losses).min().unwrap_or(0),
        })
    }

    /// The usable capacity, in drives.
    pub fn data_drives(self) -> usize {
        self.sets * (self.set_drives - self.parity)
    }

    pub fn tolerates_less_than(self, other: Self) -> bool {
        self.parity < other.parity || self.node_losses < other.node_losses
    }

    /// Whether it has no fewer drives than `before`, and no more capacity.
    pub fn holds_no_more_than(self, before: Self) -> bool {
        self.drives >= before.drives && self.data_drives() <= before.data_drives()
    }

    /// As [`Self::holds_no_more_than`], and it tolerates no more failures than `before` either.
    pub fn gains_nothing_over(self, before: Self) -> bool {
        self.holds_no_more_than(before) && !before.tolerates_less_than(self)
    }

    /// The smallest extension of this layout that tolerates as many failures as `before`. It must also have more
    /// capacity than `before`, unless this layout has fewer drives than `before`.
    pub fn nearest_good(self, before: Self, classes: StorageClasses) -> Option<Self> {
        let is_good = |other: &Self| {
            !other.tolerates_less_than(before)
                && (self.drives < before.drives || other.data_drives() > before.data_drives())
        };
        let mut layouts = Vec::new();
        for nodes in self.nodes..=self.nodes + if self.nodes > 1 { STEPS_MAX } else { 0 } {
            for each in (self.drives.div_ceil(self.nodes)..).take(STEPS_MAX + 1) {
                let drives = (0..nodes * each).map(|at| NodeIndex((at % nodes) as u16));
                let (drives, shape) =
                    (Vec::from_iter(drives), Shape { drives: nodes * each, leftmost: None, nodes });
                let sizes = (2..=drives.len()).filter_map(|size| set_size(shape, Some(size)).ok());
                layouts
                    .extend(sizes.filter_map(|size| Self::of_drives(&drives, size, classes).ok()));
            }
        }
        let distance = |it: &Self| (it.drives, it.nodes, std::cmp::Reverse(it.data_drives()));
        layouts.into_iter().filter(is_good).min_by_key(distance)
    }
}

/// The number of drives on each node, largest first.
fn drives_by_node(nodes: &[NodeIndex]) -> Vec<usize> {
    let mut counts = BTreeMap::new();
    nodes.iter().for_each(|node| *counts.entry(node).or_default() += 1);
    let mut counts = Vec::from_iter(counts.into_values());
    counts.sort_unstable_by(|one: &usize, other| other.cmp(one));
    counts
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::topology::Topology;

    fn of(argument: &str) -> Tolerance {
        let topology = Topology::parse(&[argument.to_owned()], None, Path::new("/"), 9000).unwrap();
        Tolerance::of(&topology.pools[0], StorageClasses::default()).unwrap()
    }

    #[test]
    fn a_layout_survives_the_nodes_whose_drives_its_parity_covers() {
        for (argument, expected) in [
            ("/d", (1, 0, 0)),
            ("/d{1...5}", (3, 2, 0)),
            ("http://n{1...4}/d", (2, 2, 2)),
            ("http://n{1...4}/d{1...4}", (12, 4, 1)),
            ("http://n{1...5}/d{1...4}", (12, 4, 2)),
            ("http://n{1...2}/d{1...8}", (12, 4, 0)),
        ] {
            let layout = of(argument);
            assert_eq!(
                (layout.data_drives(), layout.parity, layout.node_losses),
                expected,
                "{argument}"
            );
        }
    }

    #[test]
    fn the_nearest_good_layout_is_found_for_a_worse_one() {
        let (before, after) = (of("http://n{1...4}/d{1...4}"), of("http://n{1...4}/d{1...5}"));
        assert!(after.tolerates_less_than(before) && after.data_drives() < before.data_drives());
        let good = after.nearest_good(before, StorageClasses::default()).unwrap();
        assert_eq!((good.nodes, good.drives, good.set_drives), (4, 24, 12));
        let five_nodes = of("http://n{1...5}/d{1...4}");
        assert!(five_nodes.holds_no_more_than(before) && !five_nodes.gains_nothing_over(before));
        let good = five_nodes.nearest_good(before, StorageClasses::default()).unwrap();
        assert!(good.data_drives() > before.data_drives() && good.drives <= 25, "{good:?}");
        assert!(!of("/d{1...2}").gains_nothing_over(of("/d1")));
        assert!(!of("/d{1...4}").gains_nothing_over(of("/d{1...5}")));
    }
}
