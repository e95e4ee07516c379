//! The payload rule: how many data shards a new payload gets, and which of its shards must be
//! durable before a write is acknowledged. See "Writing" in docs/internals/protocol.md.

use basalt_engine::record::{Layout, Record};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DriveIndex, SET_DRIVES_MAX, SetIndex};
use smallvec::SmallVec;

use crate::latency::DriveStates;
use crate::quorum::Quorums;

/// A drive in back-off gets no shard if the payload grows by at most this many percent without it.
const AVOIDANCE_PERCENT_MAX: usize = 3;

/// The drives of one erasure set, grouped by node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FailureDomains {
    nodes: [DriveSet; SET_DRIVES_MAX],
    count: u8,
}

impl FailureDomains {
    /// `nodes` has the node of each drive, by position.
    pub fn of<N: PartialEq>(nodes: impl IntoIterator<Item = N>) -> Self {
        let mut names = SmallVec::<N, SET_DRIVES_MAX>::new();
        let mut groups = [DriveSet::EMPTY; SET_DRIVES_MAX];
        for (drive, node) in (0..).map(DriveIndex).zip(nodes) {
            let known = names.iter().position(|name| *name == node);
            groups[known.unwrap_or(names.len())].insert(drive);
            names.extend(known.is_none().then_some(node));
        }
        Self { nodes: groups, count: names.len() as u8 }
    }

    pub fn one_node(drives: usize) -> Self {
        Self::of((0..drives).map(drop))
    }

    fn nodes(&self) -> impl Iterator<Item = DriveSet> {
        self.nodes[..usize::from(self.count)].iter().copied()
    }

    fn all(&self) -> DriveSet {
        self.nodes().fold(DriveSet::EMPTY, |all, node| all | node)
    }

    /// The drives of the node that has `drive`.
    pub fn node_of(&self, drive: DriveIndex) -> DriveSet {
        self.nodes().find(|node| node.contains(drive)).unwrap_or_default()
    }

    /// The largest number of `drives` that share a node.
    pub fn most_on_one_node(&self, drives: DriveSet) -> usize {
        self.nodes().map(|node| (node & drives).len()).max().unwrap_or(0)
    }

    /// Whether `parity` shards make up for the drives of any node.
    pub fn are_covered_by(&self, parity: u8) -> bool {
        self.nodes().all(|node| node.len() <= usize::from(parity))
    }

    /// How many of `holders` an acknowledged payload must be able to lose.
    fn spare_shards(&self, parity: u8, holders: DriveSet) -> usize {
        match self.are_covered_by(parity) {
            true => self.most_on_one_node(holders),
            false => usize::from(parity.min(1)),
        }
    }

    /// How many more shards the payload needs to be [protected](Self::protect).
    pub fn shortfall(&self, layout: &Layout, holders: DriveSet) -> usize {
        let holders = holders & layout.drives();
        let spare = self.spare_shards(layout.parity_shards, holders);
        (usize::from(layout.data_shards) + spare).saturating_sub(holders.len())
    }

    /// Whether the shards on `holders` survive the loss of any drive, and of any node, as far as
    /// the payload's parity allows.
    pub fn protect(&self, layout: &Layout, holders: DriveSet) -> bool {
        self.shortfall(layout, holders) == 0
    }

    /// Whether the set stays writable without some node, but the payload's other shards are then
    /// unprotected.
    pub fn has_critical_node(&self, layout: &Layout, quorums: Quorums) -> bool {
        let drives = layout.drives();
        let is_critical = |node: DriveSet| {
            quorums.drives - node.len() >= quorums.accept && !self.protect(layout, drives - node)
        };
        self.are_covered_by(layout.parity_shards) && self.nodes().any(is_critical)
    }

    /// Reorders `drives` so that each node's first drive precedes any node's second, and so on.
    pub fn interleave(
        &self,
        drives: impl Iterator<Item = DriveIndex>,
    ) -> SmallVec<DriveIndex, SET_DRIVES_MAX> {
        let mut drives = SmallVec::<_, SET_DRIVES_MAX>::from_iter(drives);
        if self.count > 1 {
            let (mut earlier, mut ranks) = (DriveSet::EMPTY, [0; SET_DRIVES_MAX]);
            for drive in &drives {
                ranks[usize::from(drive.0)] = (self.node_of(*drive) & earlier).len();
                earlier.insert(*drive);
            }
            drives.sort_by_key(|drive| ranks[usize::from(drive.0)]);
        }
        drives
    }

    /// The width of a new payload; `None` unless the `prompt` drives, which have just replied, are
    /// a write quorum.
    pub fn width(&self, parity: u8, prompt: DriveSet, states: &DriveStates) -> Option<Width> {
        let quorum = Quorums::of(self.all().len()).accept;
        if prompt.len() < quorum {
            return None;
        }
        // A hung drive answers lookups from memory. Waiting for a late or slow drive is the better choice.
        let without_hung = |states: &DriveStates| {
            let width = self.width_on(parity, prompt - states.hung, states);
            width.filter(|width| width.online.len() >= quorum)
        };
        let only_hung = DriveStates { slow: states.hung, lagging: DriveSet::EMPTY, ..*states };
        without_hung(states)
            .or_else(|| without_hung(&only_hung))
            .or_else(|| self.width_on(parity, prompt, states))
    }

    fn width_on(&self, parity: u8, prompt: DriveSet, states: &DriveStates) -> Option<Width> {
        let (all, parity_shards) = (self.all(), usize::from(parity));
        let offline = states.failed - prompt;
        let without = |avoided: DriveSet| {
            let online = all - offline - (avoided - prompt);
            let spare = self.spare_shards(parity, online).max(usual_spare_shards(parity));
            let data = ((online | offline).len().saturating_sub(parity_shards))
                .min(online.len().saturating_sub(spare))
                // If the late drives hang, the payload can still be read and coded again.
                .min(prompt.len());
            Width { data: data as u8, prompt, online, offline }
        };
        let (wide, narrow) = (without(states.slow), without(states.slow | states.lagging));
        let [k_wide, k_narrow] = [wide.data, narrow.data].map(usize::from);
        let is_cheap = 100 * (k_narrow + parity_shards) * k_wide
            <= (100 + AVOIDANCE_PERCENT_MAX) * (k_wide + parity_shards) * k_narrow;
        Some(if is_cheap { narrow } else { wide }).filter(|width| width.data > 0)
    }
}

/// The data shards of a new payload, and the drives that may get a shard. All others are too slow.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Width {
    pub data: u8,
    pub prompt: DriveSet,
    /// The prompt drives, and the late ones for which the write will wait.
    pub online: DriveSet,
    /// Their shards are left to healing.
    pub offline: DriveSet,
}

/// The drives that a payload can lose if it is written while others are offline.
fn usual_spare_shards(parity: u8) -> usize {
    usize::from(parity.div_ceil(2).min(2))
}

pub fn is_readable(layout: &Layout, holders: DriveSet) -> bool {
    (layout.drives() & holders).len() >= usize::from(layout.data_shards)
}

/// Whether drives may free what this payload supersedes.
pub fn has_spare_shard(layout: &Layout, holders: DriveSet) -> bool {
    (layout.drives() & holders).len()
        >= usize::from(layout.data_shards + layout.parity_shards.min(1))
}

/// The drives' reports about the shards of a decided record. All other drives have failed.
#[derive(Clone, Copy)]
pub(crate) struct ShardReports {
    pub holders: DriveSet,
    pub lacking: DriveSet,
    /// The drives that may still reply.
    pub pending: DriveSet,
    /// `Some` if copies of the first payload are sent with the record: the drives that stored
    /// theirs beforehand. Any other payload met the rule when it was staged.
    pub staged_copies: Option<DriveSet>,
}

/// Whether a decided record may be acknowledged, from worst to best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Durability {
    /// More replies are needed.
    Insufficient,
    /// Shards are missing. The writer must rebuild them, unless the record is already superseded.
    ShardsMissing,
    /// It may be acknowledged if the drives that lack their copies are hung.
    AwaitsCopies,
    /// It may be acknowledged, but further replies could reveal a missing shard.
    Sufficient,
    Complete,
}

impl ShardReports {
    /// A payload on another set is skipped: it was durable there before a record could list it.
    pub(crate) fn judge(
        &self,
        record: &Record,
        set: SetIndex,
        nodes: &FailureDomains,
    ) -> Durability {
        let payloads = record.payloads().enumerate();
        let here = payloads.filter(|(_, layout)| record.needs_payload() && layout.set == set.0);
        let each = here.map(|(index, layout)| match self.staged_copies.filter(|_| index == 0) {
            Some(staged) => self.judge_copies(&layout, staged, nodes),
            None => self.judge_staged(&layout, nodes),
        });
        each.min().unwrap_or(Durability::Complete)
    }

    /// The drives whose replies can still improve the verdict.
    pub(crate) fn awaited(&self, record: &Record) -> DriveSet {
        record.payloads().fold(DriveSet::EMPTY, |all, layout| all | layout.drives()) & self.pending
    }

    fn judge_copies(
        &self,
        layout: &Layout,
        staged: DriveSet,
        nodes: &FailureDomains,
    ) -> Durability {
        let holders = self.holders | (staged - self.lacking);
        match layout.drives() - holders {
            missing if missing.is_empty() => Durability::Complete,
            _ if !nodes.protect(layout, holders | self.pending) => Durability::ShardsMissing,
            _ if !nodes.protect(layout, holders) => Durability::Insufficient,
            missing if missing.is_disjoint(self.pending) => Durability::Complete,
            _ => Durability::AwaitsCopies,
        }
    }

    fn judge_staged(&self, layout: &Layout, nodes: &FailureDomains) -> Durability {
        let drives = layout.drives();
        match (drives & self.holders).len().checked_sub(layout.data_shards.into()) {
            None if is_readable(layout, self.holders | self.pending) => Durability::Insufficient,
            None => Durability::ShardsMissing,
            Some(_)
                if !drives.is_disjoint(self.lacking) && !nodes.protect(layout, self.holders) =>
            {
                Durability::ShardsMissing
            }
            Some(spare) if spare < usual_spare_shards(layout.parity_shards) => {
                Durability::Sufficient
            }
            Some(_) => Durability::Complete,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn round_robin(nodes: usize, drives: usize) -> FailureDomains {
        FailureDomains::of((0..drives).map(|drive| drive % nodes))
    }

    /// The data shards if `absent` are offline, slow, in back-off, and merely late.
    fn data_shards(nodes: FailureDomains, parity: u8, absent: &[u8]) -> [Option<u8>; 4] {
        let (absent, none) = (absent.iter().copied().map(DriveIndex).collect(), Default::default());
        let states = [
            DriveStates { failed: absent, ..none },
            DriveStates { slow: absent, ..none },
            DriveStates { lagging: absent, ..none },
            none,
        ];
        states.map(|states| Some(nodes.width(parity, nodes.all() - absent, &states)?.data))
    }

    #[test]
    fn a_new_payload_keeps_the_shards_of_one_node_spare() {
        assert_eq!(data_shards(round_robin(4, 16), 4, &[]), [Some(12); 4]);
        assert_eq!(data_shards(round_robin(4, 16), 4, &[3]), [11, 11, 11, 12].map(Some));
        assert_eq!(data_shards(round_robin(4, 16), 4, &[0, 4, 8, 12]), [8, 8, 12, 12].map(Some));
        assert_eq!(data_shards(round_robin(8, 16), 4, &[0, 8]), [12, 10, 12, 12].map(Some));
        assert_eq!(data_shards(round_robin(4, 4), 2, &[1]), [2, 1, 2, 2].map(Some));
        assert_eq!(data_shards(round_robin(3, 6), 3, &[0, 3]), [2, 1, 3, 3].map(Some));
    }

    #[test]
    fn a_hung_drive_that_answers_first_gets_a_shard_only_if_the_quorum_needs_it() {
        let drives = |drives: &[u8]| drives.iter().copied().map(DriveIndex).collect::<DriveSet>();
        let (hung, prompt) = (drives(&[1]), drives(&[0, 1]));
        let online = |states| round_robin(3, 3).width(1, prompt, &states).map(|it| it.online);
        let states = DriveStates { hung, slow: hung, ..Default::default() };
        assert_eq!(online(DriveStates { lagging: drives(&[2]), ..states }), Some(drives(&[0, 2])));
        assert_eq!(online(DriveStates { slow: drives(&[1, 2]), ..states }), Some(drives(&[0, 2])));
        assert_eq!(online(DriveStates { failed: drives(&[2]), ..states }), Some(prompt));
    }

    #[test]
    fn data_shards_shrink_with_the_online_drives_down_to_a_write_quorum() {
        let table = [(4, 2, 3, 2), (16, 4, 14, 12), (16, 4, 13, 11), (16, 4, 9, 7), (8, 4, 5, 3)];
        for (drives, parity, online, data) in table {
            let (node, offline) = (FailureDomains::one_node(drives), online..drives as u8);
            assert_eq!(data_shards(node, parity, &Vec::from_iter(offline))[0], Some(data));
        }
        assert_eq!(data_shards(FailureDomains::one_node(1), 0, &[]), [Some(1); 4]);
        assert_eq!(data_shards(FailureDomains::one_node(4), 2, &[0, 1]), [None; 4]);
        assert_eq!(data_shards(FailureDomains::one_node(16), 4, &Vec::from_iter(0..8)), [None; 4]);
    }
}
