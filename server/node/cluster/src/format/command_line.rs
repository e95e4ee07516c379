//! Maps the paths of all nodes to drive positions, and decides the start on that basis. The two differ
//! if the command line leaves out a removed pool, or if a drive is on another node of its pool.
//!
//! Invariants: every path serves exactly one position. A running node keeps its positions, so no
//! other node opens or formats a drive for them.

use std::collections::BTreeMap;
use std::ops::Range;

use basalt_engine::seam::Moment;
use basalt_engine::superblock::SetCount;
use basalt_engine::units::{DriveIndex, SetIndex};
use basalt_net::node::NodeIndex;
use basalt_net::wire::message::ServedPosition;

use super::arrangement::{SetPosition, are_pools_reordered, of_main_deployment, pool_of};
use super::grace::{GRACE_PERIOD, GracePeriod};
use super::{
    BootstrapWait, Decision, FormatReason, Identity, LayoutMismatch, LocationContents, count,
    decide, is_member, newest_map, reported_sets,
};

/// What the nodes report, by the sets that the command line lists.
pub struct Reports<'a> {
    pub found: &'a [Vec<LocationContents>],
    pub nodes: &'a [Vec<NodeIndex>],
    /// How many sets each pool has.
    pub pool_sets: &'a [usize],
    /// By the nodes that are running. `None` if one is too old to find a drive on another node.
    pub served: Option<Vec<ServedPosition>>,
}

/// By set and position: the place on the command line. A set that is left out has none.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Paths(Vec<Vec<SetPosition>>);

impl Paths {
    /// Reorders a table from the order of the command line to that of the positions.
    pub fn arrange<T: Clone>(&self, listed: &[Vec<T>]) -> Vec<Vec<T>> {
        self.0
            .iter()
            .map(|set| set.iter().map(|path| at(listed, *path).clone()).collect())
            .collect()
    }

    pub fn path_of(&self, position: SetPosition) -> SetPosition {
        *at(&self.0, position)
    }

    /// The sets that the command line leaves out.
    pub fn unlisted(&self) -> impl Iterator<Item = SetIndex> {
        (0..).map(SetIndex).zip(&self.0).filter(|(_, paths)| paths.is_empty()).map(|(set, _)| set)
    }

    /// The number of a set among those that the command line lists.
    pub fn listed_number(&self, set: SetIndex) -> SetIndex {
        SetIndex(set.0 - self.unlisted().filter(|other| *other < set).count() as u16)
    }

    /// The shorter command lines that other nodes may have while pools are added or dropped: without
    /// the sets that are not formed, without the removed ones, and without both.
    pub fn shorter_lines(&self, known: SetCount) -> Vec<ShorterLine> {
        let listed = (0..).map(SetIndex).zip(&self.0).filter(|(_, paths)| !paths.is_empty());
        let listed: Vec<SetIndex> = listed.map(|(set, _)| set).collect();
        let line = |(set_count, keeps_removed): (u16, bool)| {
            let keeps = |set: SetIndex| {
                set.0 < set_count && (keeps_removed || !known.removed.contains(set))
            };
            let kept = (0..).map(SetIndex).zip(&listed).filter(|(_, set)| keeps(**set));
            ShorterLine { sets: kept.map(|(number, _)| number).collect(), set_count }
        };
        let all = count(self.0.len());
        let lines = [(known.formed, true), (known.formed, false), (all, false)].map(line);
        lines.into_iter().filter(|line| (1..listed.len()).contains(&line.sets.len())).collect()
    }

    pub fn iter(&self) -> impl Iterator<Item = ServedPosition> {
        (0..).map(SetIndex).zip(&self.0).flat_map(|(set, paths)| {
            (0..).zip(paths).map(move |(drive, path)| ServedPosition {
                listed: *path,
                served: (set, DriveIndex(drive)),
            })
        })
    }
}

/// A part of this node's command line.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ShorterLine {
    /// The sets that it keeps, by their numbers on the whole command line.
    pub sets: Vec<SetIndex>,
    /// It lists every set in use while the deployment has no more than these, including removed ones.
    pub set_count: u16,
}

fn at<T>(table: &[Vec<T>], (set, drive): SetPosition) -> &T {
    &table[usize::from(set.0)][usize::from(drive.0)]
}

/// The decisions of one start.
#[derive(Default)]
pub struct Planner {
    grace: GracePeriod,
    awaits_new_pool_since: Option<Moment>,
    /// Whether another node was running before the latest reports were collected.
    has_running_peer: bool,
}

impl Planner {
    /// Decides the start while other nodes serve without the pools that [`Reports::lists_new_sets`] finds,
    /// or do not list them. This node then starts without them too, and formats nothing. `None` if it has
    /// only drives of those pools, or if the command line does not fit the drives.
    pub fn decide_without_new_sets(
        &mut self,
        reports: &Reports<'_>,
        here: NodeIndex,
        now: Moment,
    ) -> Option<Decision> {
        let paths = reports.with_drives_in_place(reports.numbered(true));
        let (found, nodes) = (paths.arrange(reports.found), paths.arrange(reports.nodes));
        let formed = usize::from(known_sets(reports.found).formed);
        let ((found, new), nodes) = (found.split_at(formed), &nodes[..formed]);
        if !nodes.iter().flatten().any(|node| *node == here) {
            return None;
        }
        let decision = decide(found, nodes, here, || 0).ok()?;
        let mut decision = self.grace.apply(decision, found, now);
        match &mut decision {
            Decision::Start(plan) => {
                new.iter().for_each(|set| plan.push_pending(set.len()));
                plan.paths = paths;
            }
            Decision::Wait(_) => {}
            Decision::Form(_) => return None,
        }
        Some(decision)
    }

    /// Decides the next step of a serving node that started with `paths` and has pending sets.
    pub fn decide_pending_sets(
        &mut self,
        reports: &Reports<'_>,
        paths: &Paths,
        here: NodeIndex,
        now: Moment,
        random: impl FnMut() -> u128,
    ) -> Result<Decision, LayoutMismatch> {
        let found = paths.arrange(reports.found);
        let decision = decide(&found, &paths.arrange(reports.nodes), here, random)?;
        let mut decision = self.grace.apply(decision, &found, now);
        if let Decision::Start(plan) | Decision::Form(plan) = &mut decision {
            plan.paths = paths.clone();
        }
        Ok(decision)
    }

    pub fn decide(
        &mut self,
        reports: &Reports<'_>,
        here: NodeIndex,
        now: Moment,
        mut random: impl FnMut() -> u128,
    ) -> Result<Decision, LayoutMismatch> {
        let mut decide_for = |may_add_pool| {
            let paths = reports.with_drives_in_place(reports.numbered(may_add_pool));
            let found = paths.arrange(reports.found);
            let decision = decide(&found, &paths.arrange(reports.nodes), here, &mut random)?;
            let mut decision = self.grace.apply(decision, &found, now);
            if let Decision::Start(plan) | Decision::Form(plan) = &mut decision {
                plan.paths = paths;
            }
            Ok(decision)
        };
        let decision = decide_for(true);
        // What looks like a new pool may be a removed one that was switched off or lost its drives.
        let has_empty_drives =
            reports.found.last().is_some_and(|set| set.contains(&LocationContents::Blank));
        let may_be_removed = match &decision {
            Ok(Decision::Start(_)) => false,
            // No node starts before a new pool is formatted.
            _ if self.has_running_peer => true,
            _ if has_empty_drives => false,
            Err(LayoutMismatch::NotAllBlank { .. })
            | Ok(Decision::Wait(BootstrapWait::Drive { .. })) => true,
            Ok(Decision::Wait(BootstrapWait::Nodes {
                occasion: FormatReason::NewPool, ..
            })) => now.since(*self.awaits_new_pool_since.get_or_insert(now)) >= GRACE_PERIOD,
            _ => false,
        };
        self.has_running_peer = reports.served.as_ref().is_some_and(|served| !served.is_empty());
        if may_be_removed
            && reports.numbered(false) != reports.numbered(true)
            && let Ok(start @ Decision::Start(_)) = decide_for(false)
        {
            return Ok(start);
        }
        match decision {
            Ok(Decision::Form(_)) if self.has_running_peer => {
                Ok(Decision::Wait(BootstrapWait::Founder(FormatReason::NewPool)))
            }
            decision => decision,
        }
    }
}

/// What the deployment with the most drives knows of its sets.
pub(super) fn known_sets(found: &[Vec<LocationContents>]) -> SetCount {
    let main = of_main_deployment(found).first().map(|(_, identity)| identity.deployment);
    reported_sets(found, |deployment| Some(deployment) == main)
}

impl Reports<'_> {
    /// Whether the command line ends with sets of which no drive of the deployment knows.
    pub fn lists_new_sets(&self) -> bool {
        let known = known_sets(self.found);
        known.founded > 0 && self.numbered(true).0.len() > known.formed.into()
    }

    /// See [`Paths::shorter_lines`]. Until enough drives have reported, it is open whether a removed pool
    /// is listed. A wrong guess does no harm, because it matches no node that can start.
    pub fn shorter_lines(&self) -> Vec<ShorterLine> {
        let known = known_sets(self.found);
        let lines = |may_add_pool| self.numbered(may_add_pool).shorter_lines(known);
        if known.founded == 0 { Vec::new() } else { [true, false].map(lines).concat() }
    }

    /// Every path at its own position, with gaps for the pools that are left out.
    fn numbered(&self, may_add_pool: bool) -> Paths {
        let unlisted = self.unlisted_pools(may_add_pool);
        let mut listed = (0..).map(SetIndex).zip(self.found);
        let sets = (0..=u16::MAX).map_while(|number| {
            if unlisted.iter().any(|pool| pool.contains(&number)) {
                return Some(Vec::new());
            }
            let (set, drives) = listed.next()?;
            Some((0..drives.len() as u8).map(|drive| (set, DriveIndex(drive))).collect())
        });
        Paths(sets.collect())
    }

    /// Sets beyond those in use belong to removed pools whose drives are found, then to a new pool,
    /// and otherwise to the pools that were removed last.
    fn unlisted_pools(&self, may_add_pool: bool) -> Vec<Range<u16>> {
        let (known, mut drives) = (known_sets(self.found), of_main_deployment(self.found));
        drives.retain(|(_, identity)| identity.is_of_formed_set());
        let in_use = usize::from(known.formed).saturating_sub(known.removed.set_count());
        let mut extra = self.found.len().saturating_sub(in_use);
        let take = |extra: &mut usize, pool: &Range<u16>| {
            extra.checked_sub(pool.len()).map(|left| *extra = left).is_some()
        };
        let is_found =
            |pool: &Range<u16>| drives.iter().any(|(_, drive)| pool.contains(&drive.set.0));
        let mut unlisted: Vec<_> = known.removed.iter().rev().collect();
        unlisted.retain(|pool| !(is_found(pool) && take(&mut extra, pool)));
        let ends_with_drives =
            drives.iter().any(|((set, _), _)| usize::from(set.0) + extra >= self.found.len());
        if ends_with_drives || !may_add_pool {
            unlisted.retain(|pool| !take(&mut extra, pool));
        }
        unlisted
    }

    /// Gives each position the path that has its drive. The other paths take the positions that are left.
    fn with_drives_in_place(&self, mut paths: Paths) -> Paths {
        let Some(served) = &self.served else { return paths };
        let formed = known_sets(self.found).formed;
        // The paths of a pool that is being added take no part.
        let usual_path: BTreeMap<_, _> = paths
            .iter()
            .filter(|one| one.served.0.0 < formed)
            .map(|one| (one.served, one.listed))
            .collect();
        let usual_position: BTreeMap<_, _> =
            usual_path.iter().map(|(position, path)| (*path, *position)).collect();
        let (mut path_of, mut unused) = (BTreeMap::new(), usual_position.clone());
        for one in served.iter().copied().chain(self.claims(&usual_path)) {
            if usual_path.contains_key(&one.served)
                && !path_of.contains_key(&one.served)
                && unused.remove(&one.listed).is_some()
            {
                path_of.insert(one.served, one.listed);
            }
        }
        let leftovers = unused.into_iter().map(|(path, mut position)| {
            // Ends, because no path that has a claim leads back to the position of an unused one.
            while let Some(claimant) = path_of.get(&position) {
                position = usual_position[claimant];
            }
            (position, path)
        });
        for ((set, drive), path) in leftovers.chain(path_of.clone()) {
            paths.0[usize::from(set.0)][usize::from(drive.0)] = path;
        }
        paths
    }

    /// The positions that the drives name, strongest claim first.
    fn claims(&self, usual_path: &BTreeMap<SetPosition, SetPosition>) -> Vec<ServedPosition> {
        let drives = of_main_deployment(self.found);
        let fits = |drive: &Identity| {
            usual_path.get(&(drive.set, DriveIndex(0))).is_none_or(|(set, _)| {
                self.found[usize::from(set.0)].len() == drive.map.drives.len()
            })
        };
        // The command line describes other sets, and the decision explains that.
        let usual_set = |set| usual_path.get(&(set, DriveIndex(0))).map(|(listed, _)| *listed);
        if !drives.iter().all(|(_, drive)| fits(drive))
            || are_pools_reordered(self.found, self.pool_sets, usual_set)
        {
            return Vec::new();
        }
        let mut newest = BTreeMap::new();
        let mut claim = |(listed, drive): (SetPosition, &Identity)| {
            let served = (drive.set, drive.position);
            let usual = *usual_path.get(&served)?;
            let map = newest
                .entry(drive.set)
                .or_insert_with(|| newest_map(self.found, drive.set, drive.deployment));
            let is_named = is_member(drive, *map);
            // A former member must not take the position from its successor on a node that is down.
            let may_change_node = pool_of(self.pool_sets, listed.0)
                == pool_of(self.pool_sets, usual.0)
                && (is_named || *at(self.found, usual) != LocationContents::Unreached);

            let strength = (drive.is_of_formed_set(), is_named, drive.map.epoch, listed == usual);
            (may_change_node || at(self.nodes, listed) == at(self.nodes, usual))
                .then_some((strength, ServedPosition { listed, served }))
        };
        let mut claims: Vec<_> = drives.into_iter().filter_map(&mut claim).collect();
        claims.sort_by_key(|(strength, _)| std::cmp::Reverse(*strength));
        claims.into_iter().map(|(_, claim)| claim).collect()
    }
}
