//! What the loss of one node would mean for a pool whose layout does not tolerate it.

use basalt_config::topology::{DriveEndpoint, Topology};
use basalt_net::quorum::Quorums;
use basalt_store::ClassParity;

/// Ordered by severity.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum NodeLoss {
    LosesReducedRedundancy,
    StopsWrites,
    /// The parity must cover the `drives` of one node, and can be at most half of a set.
    LosesObjects {
        exceeds_half: bool,
        drives: usize,
    },
}

impl NodeLoss {
    /// The worst effect on each pool. `parity` is by erasure set. A single node is not judged.
    pub(crate) fn by_pool(topology: &Topology, parity: &[ClassParity]) -> Vec<Option<Self>> {
        let mut parity = parity.iter();
        let pools = topology.pools.iter().map(|pool| {
            let sets = pool.sets().zip(&mut parity);
            sets.filter_map(|(drives, parity)| Self::of_set(drives, *parity)).max()
        });
        pools.map(|worst| worst.filter(|_| topology.nodes.len() > 1)).collect()
    }

    fn of_set(drives: &[DriveEndpoint], parity: ClassParity) -> Option<Self> {
        let on_node = |node| drives.iter().filter(|drive| drive.node == node).count();
        let lost = drives.iter().map(|drive| on_node(drive.node)).max()?;
        if lost > parity.standard.into() {
            Some(Self::LosesObjects { exceeds_half: 2 * lost > drives.len(), drives: lost })
        } else if drives.len() - lost < Quorums::of(drives.len()).accept {
            Some(Self::StopsWrites)
        } else {
            (lost > parity.reduced_redundancy.into()).then_some(Self::LosesReducedRedundancy)
        }
    }

    pub(crate) fn effect(self) -> &'static str {
        match self {
            Self::LosesReducedRedundancy => {
                "STANDARD objects survive the loss of a node, unless written with less parity; \
                 REDUCED_REDUNDANCY objects do not"
            }
            Self::StopsWrites => "writes fail while one node is offline",
            Self::LosesObjects { .. } => {
                "objects are unreadable while one node is offline, and lost if its drives are lost"
            }
        }
    }

    /// `None` if only clients that ask for less redundancy are affected.
    pub(crate) fn remedy(self) -> Option<String> {
        match self {
            Self::LosesReducedRedundancy => None,
            Self::StopsWrites | Self::LosesObjects { exceeds_half: true, .. } => {
                Some("Spread each erasure set evenly over at least three nodes.".to_owned())
            }
            Self::LosesObjects { drives, .. } => Some(format!(
                "Use more nodes, or run `mc admin config set ALIAS storage_class standard=EC:{drives}` \
                 and then `basalt admin heal --recursive --update-parity ALIAS`, which applies it to existing objects. \
                 MINIO_STORAGE_CLASS_STANDARD overrides that setting, and all nodes must restart \
                 together when it changes."
            )),
        }
    }
}
