//! Decides how a node starts, from its own drives and those that peers report: format a new
//! deployment, open an existing one, format an added pool, wait, or fail. The decision is a pure
//! function, so every case can be tested.
//!
//! Erasure sets are initialised in two steps: all drives are formatted as *forming*, then all are
//! marked *formed*. A crash in between leaves either no formed drive, and the process restarts, or
//! at least one, which proves that all were formatted. [`initialize`] has the protocol between
//! nodes.
//!
//! **No set is formed twice**, however many of its drives are blank or missing. Sets are formed in
//! command-line order, at the first start or when their pool is added. A drive records the number
//! of sets ([`SetCount`]) when it is formatted and each time it is opened, before it serves any
//! request. Trailing sets are formed only if none of their drives is formed, R drives of every
//! earlier set are present, and none of those records them. That never holds for a set of the first
//! start, because every drive was formatted with a count that includes it. An added set stores
//! nothing until W drives of every set record
//! the higher count, and any R drives include one of them (R + W > D). So an unrecorded set is
//! empty, and a recorded set whose drives are all blank is reported and left untouched, until the
//! operator gives it up. [`later_pool`] refuses a set that a restore has made unrecorded again.
//!
//! A cluster node polls its peers and calls [`decide`] until the decision is not to wait. A single
//! node decides at once ([`plan`]). [`grace`] limits the wait for sets whose nodes are down.

pub mod arrangement;
pub mod command_line;
mod error;
pub mod grace;
pub mod initialize;
mod later_pool;
pub mod round;

use std::collections::{BTreeMap, BTreeSet};

use basalt_engine::generation::turned;
use basalt_engine::level::{FIRST_GENERATION, FeatureLevel};
use basalt_engine::removed_pools::RemovedPools;
use basalt_engine::request::{Member, SetMap};
use basalt_engine::superblock::{SetCount, Superblock};
use basalt_engine::units::{DeploymentId, DriveId, DriveIndex, Epoch, SetIndex};
use basalt_net::node::NodeIndex;
use basalt_net::quorum::Quorums;
use basalt_net::wire::message::PositionState;
use basalt_sets::format::epoch;

pub use error::{BootstrapWait, FormatReason, LayoutMismatch};

/// The identity in a formatted drive's superblock.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Identity {
    pub drive: DriveId,
    pub deployment: DeploymentId,
    pub set: SetIndex,
    pub position: DriveIndex,
    pub sets: SetCount,
    pub forming: bool,
    /// Its set was added, and the earlier sets have recorded that.
    pub is_confirmed: bool,
    pub map: SetMap,
}

impl Identity {
    pub fn of(superblock: &Superblock) -> Self {
        let Superblock { drive, deployment, set, sets, forming, .. } = *superblock;
        let (position, map) = (DriveIndex(superblock.position), superblock.map.clone());
        let is_confirmed = sets.is_added(set) && !superblock.provisional;
        Self { drive, deployment, set, position, sets, forming, is_confirmed, map }
    }

    /// Whether the drive was formatted as a replacement, but a crash came before it entered its
    /// set's map. Such a drive holds no data.
    pub fn never_joined(&self) -> bool {
        let member = self.map.drives.get(usize::from(self.position.0));
        member.is_none_or(|member| member.drive != self.drive)
    }

    /// Whether its set is formed. A replacement is formatted only for a set that is.
    pub fn is_of_formed_set(&self) -> bool {
        !self.forming || self.never_joined()
    }
}

/// The contents of a drive location.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LocationContents {
    Blank,
    Ours(Identity),
    /// Not usable now, with the reason: missing, foreign or unreadable.
    Unusable(String),
    /// Its node has not reported yet.
    Unreached,
}

/// For other nodes.
impl From<LocationContents> for PositionState {
    fn from(found: LocationContents) -> Self {
        match found {
            LocationContents::Blank => Self::Blank,
            LocationContents::Ours(identity) => {
                let Identity { drive, deployment, set, position, sets, forming, is_confirmed, map } =
                    identity;
                Self::Drive { drive, deployment, set, position, sets, forming, is_confirmed, map }
            }
            LocationContents::Unusable(reason) => Self::Unusable(reason),
            LocationContents::Unreached => unreachable!("every node knows its own seats"),
        }
    }
}

/// Another node's report on one of its drives.
impl From<PositionState> for LocationContents {
    fn from(standing: PositionState) -> Self {
        match standing {
            PositionState::Blank => Self::Blank,
            PositionState::Drive {
                drive,
                deployment,
                set,
                position,
                sets,
                forming,
                is_confirmed,
                map,
            } => Self::Ours(Identity {
                drive,
                deployment,
                set,
                position,
                sets,
                forming,
                is_confirmed,
                map,
            }),
            PositionState::Unusable(reason) => Self::Unusable(reason),
        }
    }
}

/// What to do with one drive.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// Format it as one of the first members of its set, forming.
    Found(DriveId),
    /// Open it; it is the expected drive.
    Open(DriveId),
    /// It is not the drive that the map names, but may join the set: an empty directory, or a drive
    /// that was replaced or has not joined yet.
    Join,
    /// Leave it alone, for this reason.
    Refuse(String),
    /// Nothing is known of it; its own node decides.
    Leave,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Plan {
    pub deployment: DeploymentId,
    /// The number of sets at the first start. Further sets were added later.
    pub founded_sets: u16,
    /// The first set that this start formats. It formats all later sets too.
    pub forms: Option<SetIndex>,
    /// The newest map of each set that any superblock holds. A set without any drive gets a
    /// placeholder of epoch 0, which is older than every real map.
    pub maps: Vec<SetMap>,
    /// By set, then by position.
    pub steps: Vec<Vec<Step>>,
    pub removed: RemovedPools,
    /// As in [`SetCount`].
    pub last_pool: u64,
    /// The number of trailing sets that are not formatted yet. The node serves without them, and
    /// [adds them](crate::pool_change) later.
    pub pending_sets: u16,
    /// Where the command line lists each position. [`command_line::Planner`] fills this in.
    pub paths: command_line::Paths,
    /// The level at which a new deployment starts.
    pub level: FeatureLevel,
}

impl Plan {
    /// Makes a new deployment start at `level`, which all its nodes must support. It starts at the
    /// initial level instead, and upgrades itself, if `level` has no format code.
    pub fn start_at(&mut self, level: FeatureLevel) {
        if self.forms == Some(SetIndex(0)) && level.format_code().is_some() {
            self.maps.iter_mut().for_each(|map| map.generation = FIRST_GENERATION);
            self.level = level;
        }
    }

    /// A set's map as the command to format its drives carries it. [`first_map`] is the inverse.
    pub fn map_to_format(&self, set: usize) -> SetMap {
        let map = self.maps[set].clone();
        SetMap { generation: self.level.format_code().unwrap_or(map.generation), ..map }
    }

    /// The set count that drives record once the plan is carried out.
    pub fn set_count(&self) -> SetCount {
        SetCount {
            founded: self.founded_sets,
            formed: count(self.maps.len()) - self.pending_sets,
            removed: self.removed,
            last_pool: self.last_pool,
        }
    }

    pub fn is_pending(&self, set: SetIndex) -> bool {
        set.0 >= self.set_count().formed
    }

    /// Appends a pending set of so many drives.
    fn push_pending(&mut self, drives: usize) {
        self.maps.push(placeholder_map(drives));
        self.steps.push(vec![Step::Leave; drives]);
        self.pending_sets += 1;
    }

    /// Whether R members of the set were found. Otherwise its map may be outdated.
    pub fn has_quorum(&self, set: SetIndex) -> bool {
        let steps = &self.steps[usize::from(set.0)];
        let members = steps.iter().filter(|step| matches!(step, Step::Open(_) | Step::Found(_)));
        members.count() >= Quorums::of(steps.len()).read
    }

    pub fn sets_without_quorum(&self) -> impl Iterator<Item = SetIndex> {
        (0..self.set_count().formed)
            .map(SetIndex)
            .filter(|set| !self.removed.contains(*set) && !self.has_quorum(*set))
    }
}

/// The level and the map with which the drives of a new set are formatted. The generation of an added
/// set proves no level, so its drives get theirs once they serve.
pub(crate) fn first_map(sets: SetCount, map: SetMap) -> (FeatureLevel, SetMap) {
    let is_first_start = sets.formed == sets.founded;
    let is_named = |level: FeatureLevel| level.format_code() == Some(map.generation);
    match FeatureLevel::highest(|level| is_first_start && is_named(level)) {
        FeatureLevel::Initial => (FeatureLevel::Initial, map),
        level => (level, SetMap { generation: FIRST_GENERATION, ..map }),
    }
}

/// The node that coordinates formatting: the first on the command line.
pub const BOOTSTRAP_COORDINATOR: NodeIndex = NodeIndex(0);

/// What a node does next at its start.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Decision {
    /// Open the drives of this node by the plan, and serve.
    Start(Plan),
    /// Only on the coordinator: have every drive formatted by the plan, then have all marked as
    /// formed, then decide again.
    Form(Plan),
    /// Ask again in a while.
    Wait(BootstrapWait),
}

/// Decides the start of a node that has all drives. `random` draws ids.
pub fn plan(
    found: &[Vec<LocationContents>],
    random: impl FnMut() -> u128,
) -> Result<Plan, LayoutMismatch> {
    let nodes: Vec<Vec<NodeIndex>> =
        found.iter().map(|set| vec![BOOTSTRAP_COORDINATOR; set.len()]).collect();
    match decide(found, &nodes, BOOTSTRAP_COORDINATOR, random)? {
        Decision::Start(plan) | Decision::Form(plan) => Ok(plan),
        Decision::Wait(waiting) => unreachable!("there is nobody to wait for: {waiting}"),
    }
}

/// Decides the next step of node `here`. `found` and `nodes` are indexed by set, then by position.
/// `random` generates ids.
pub fn decide(
    found: &[Vec<LocationContents>],
    nodes: &[Vec<NodeIndex>],
    here: NodeIndex,
    mut random: impl FnMut() -> u128,
) -> Result<Decision, LayoutMismatch> {
    if !identities(found).any(|(_, _, identity)| identity.is_of_formed_set()) {
        return form(found, nodes, here, None, &mut random);
    }
    // Sets that no drive knows of may be new, and need no formatted drives.
    let known = match reported_sets(found, |_| true) {
        SetCount { founded: 0, .. } => found.len(),
        SetCount { formed, .. } => found.len().min(formed.into()),
    };
    if let Ok(deployment) = deployment(found)
        && let Some(waiting) = later_pool::check(found, nodes, deployment)?
    {
        return Ok(Decision::Wait(waiting));
    }
    if let Some(waiting) = too_few(&found[..known], nodes) {
        return Ok(Decision::Wait(waiting));
    }
    let deployment = deployment(found)?;
    let sets = count_sets(found, deployment)?;
    let plan = resume(&found[..usize::from(sets.formed)], deployment, sets)?;
    if plan.maps.len() == found.len() {
        return Ok(Decision::Start(plan));
    }
    // If the existing arguments have changed, the drives that they add are not a new pool.
    for (set, position, identity) in identities(found) {
        let (expected, found) = ((set, position), (identity.set, identity.position));
        if identity.deployment == deployment && identity.is_of_formed_set() && expected != found {
            return Err(LayoutMismatch::WrongPosition { expected, found });
        }
    }
    for (set, steps) in
        (0..).map(SetIndex).zip(&plan.steps).filter(|(set, _)| !sets.removed.contains(*set))
    {
        let shown = steps.iter().filter(|step| matches!(step, Step::Open(_))).count();
        let needed = Quorums::of(steps.len()).read;
        if shown >= needed {
            continue;
        }
        let at = usize::from(set.0);
        let silent = unreached(found[at].iter().zip(&nodes[at]));
        return match silent.is_empty() {
            false => {
                Ok(Decision::Wait(BootstrapWait::Identities { set, shown, needed, nodes: silent }))
            }
            true => Err(LayoutMismatch::TooFewToAdd { set, shown, needed }),
        };
    }
    form(found, nodes, here, Some(plan), &mut random)
}

/// Formats the sets after those of `formed`, or all sets of a new deployment, once each of their
/// drives is present and empty.
fn form(
    found: &[Vec<LocationContents>],
    nodes: &[Vec<NodeIndex>],
    here: NodeIndex,
    formed: Option<Plan>,
    random: &mut impl FnMut() -> u128,
) -> Result<Decision, LayoutMismatch> {
    let first = formed.as_ref().map_or(0, |plan| plan.maps.len());
    let occasion = if formed.is_some() { FormatReason::NewPool } else { FormatReason::FirstStart };
    let locations = found[first..].iter().flatten().zip(nodes[first..].iter().flatten());
    let silent = unreached(locations);
    for (set, position, place) in places(found).filter(|(set, _, _)| usize::from(set.0) >= first) {
        let reason = match place {
            LocationContents::Unusable(reason) => reason.clone(),
            LocationContents::Ours(identity) if identity.is_of_formed_set() => format!(
                "it contains a drive of deployment {}, set {}, position {}",
                identity.deployment,
                u32::from(identity.set.0) + 1,
                identity.position.0
            ),
            LocationContents::Blank | LocationContents::Ours(_) | LocationContents::Unreached => {
                continue;
            }
        };
        let node = nodes[usize::from(set.0)][usize::from(position.0)];
        return match node == here {
            // A node that has not responded may have formatted drives, in which case these must not be formatted.
            true if !silent.is_empty() => break,
            true => Err(LayoutMismatch::NotAllBlank { occasion, set, position, reason }),
            false => {
                Ok(Decision::Wait(BootstrapWait::Drive { occasion, set, position, node, reason }))
            }
        };
    }
    match silent.is_empty() {
        false => Ok(Decision::Wait(BootstrapWait::Nodes { occasion, nodes: silent })),
        true if here != BOOTSTRAP_COORDINATOR => {
            Ok(Decision::Wait(BootstrapWait::Founder(occasion)))
        }
        true => Ok(Decision::Form(with_new_sets(formed, &found[first..], random))),
    }
}

/// Finds a set of which fewer than R drives have reported, while others still may. With R drives, the
/// newest map among them is at least as new as any under which something was decided on those drives.
fn too_few(found: &[Vec<LocationContents>], nodes: &[Vec<NodeIndex>]) -> Option<BootstrapWait> {
    let removed = command_line::known_sets(found).removed;
    for ((drives, nodes), set) in found.iter().zip(nodes).zip(0u16..) {
        let set = SetIndex(set);
        // The drives of a new pool do not know yet that a set without paths is removed.
        if removed.contains(set) || drives.is_empty() {
            continue;
        }
        let is_in_position = |(drive, position): &(&LocationContents, u8)| match drive {
            LocationContents::Ours(identity) => {
                (identity.set, identity.position) == (set, DriveIndex(*position))
                    && is_member(identity, newest_map(found, set, identity.deployment))
            }
            _ => false,
        };
        let shown = drives.iter().zip(0u8..).filter(is_in_position).count();
        let needed = Quorums::of(drives.len()).read;
        let silent = unreached(drives.iter().zip(nodes));
        if shown < needed && !silent.is_empty() {
            return Some(BootstrapWait::Identities { set, shown, needed, nodes: silent });
        }
    }
    None
}

/// The newest map of a set that any of its drives shows.
fn newest_map(
    found: &[Vec<LocationContents>],
    set: SetIndex,
    deployment: DeploymentId,
) -> Option<&SetMap> {
    identities(found)
        .filter(|(_, _, identity)| identity.set == set && identity.deployment == deployment)
        .map(|(_, _, identity)| &identity.map)
        .max_by_key(|map| map.epoch)
}

/// Whether the map has the drive at the position that its superblock names.
fn is_member(identity: &Identity, map: Option<&SetMap>) -> bool {
    let member = map.and_then(|map| map.drives.get(usize::from(identity.position.0)));
    member.is_some_and(|member| member.drive == identity.drive)
}

fn unreached<'a>(
    locations: impl Iterator<Item = (&'a LocationContents, &'a NodeIndex)>,
) -> Vec<NodeIndex> {
    let silent = locations
        .filter(|(found, _)| **found == LocationContents::Unreached)
        .map(|(_, node)| *node);
    BTreeSet::from_iter(silent).into_iter().collect()
}

fn identities(
    found: &[Vec<LocationContents>],
) -> impl Iterator<Item = (SetIndex, DriveIndex, &Identity)> {
    places(found).filter_map(|(set, position, found)| match found {
        LocationContents::Ours(identity) => Some((set, position, identity)),
        LocationContents::Blank | LocationContents::Unusable(_) | LocationContents::Unreached => {
            None
        }
    })
}

fn places(
    found: &[Vec<LocationContents>],
) -> impl Iterator<Item = (SetIndex, DriveIndex, &LocationContents)> {
    found.iter().zip(0u16..).flat_map(|(drives, set)| {
        drives
            .iter()
            .zip(0u8..)
            .map(move |(found, position)| (SetIndex(set), DriveIndex(position), found))
    })
}

/// Adds a set for each of `new` to the `formed` plan, or creates a new deployment from them.
fn with_new_sets(
    formed: Option<Plan>,
    new: &[Vec<LocationContents>],
    random: &mut impl FnMut() -> u128,
) -> Plan {
    let set = |drives: &Vec<LocationContents>| drives.iter().map(|_| DriveId(random())).collect();
    let sets: Vec<Vec<DriveId>> = new.iter().map(set).collect();
    let mut plan = formed.unwrap_or_else(|| Plan {
        deployment: DeploymentId(random()),
        founded_sets: count(new.len()),
        forms: None,
        maps: Vec::new(),
        steps: Vec::new(),
        removed: RemovedPools::default(),
        last_pool: 0,
        pending_sets: 0,
        paths: Default::default(),
        level: FeatureLevel::Initial,
    });
    plan.forms = Some(SetIndex(count(plan.maps.len())));
    // A moved log keeps its slots, so a new set must not start behind a set whose keys it takes over.
    let generation = plan.maps.iter().map(|map| turned(map.generation)).max().unwrap_or(0);
    let term = plan.maps.iter().map(|map| epoch::term(map.epoch)).max().unwrap_or(0);
    for ids in sets {
        let drives = ids.iter().map(|&drive| Member { drive, voting: true }).collect();
        plan.maps.push(SetMap { epoch: epoch::raised_to(Epoch(1), term), generation, drives });
        plan.steps.push(ids.into_iter().map(Step::Found).collect());
    }
    plan.last_pool =
        SetCount::with_new_sets(plan.founded_sets, count(plan.maps.len()), &plan.maps).last_pool;
    plan
}

fn count(sets: usize) -> u16 {
    u16::try_from(sets).expect("fewer than 2^16 sets")
}

/// The highest counts that formed drives of these deployments record. A drive proves that its own
/// set and all earlier ones exist.
fn reported_sets(found: &[Vec<LocationContents>], of: impl Fn(DeploymentId) -> bool) -> SetCount {
    let (mut reported, mut last_pools) = (SetCount::default(), BTreeMap::<_, usize>::new());
    for (_, _, identity) in identities(found) {
        if identity.is_of_formed_set() && of(identity.deployment) {
            reported.removed = reported.removed.max(identity.sets.removed);
            reported.founded = reported.founded.max(identity.sets.founded);
            reported.formed =
                reported.formed.max(identity.sets.formed).max(identity.set.0.saturating_add(1));
            *last_pools.entry((identity.sets.formed, identity.sets.last_pool)).or_default() += 1;
        }
    }
    // A drive that was offline may name a pool that was formatted again.
    last_pools.retain(|(formed, id), _| *formed == reported.formed && *id != 0);
    let last_pool = last_pools.into_iter().max_by_key(|(_, drives)| *drives).map_or(0, |it| it.0.1);
    SetCount { last_pool, ..reported }
}

/// How many sets the deployment has. Fails if the command line does not fit its drives.
fn count_sets(
    found: &[Vec<LocationContents>],
    deployment: DeploymentId,
) -> Result<SetCount, LayoutMismatch> {
    let reported = reported_sets(found, |of| of == deployment);
    if usize::from(reported.formed) > found.len() {
        return Err(LayoutMismatch::FewerSets {
            formed: reported.formed.saturating_sub(count(reported.removed.set_count())),
            given: found.iter().filter(|set| !set.is_empty()).count(),
        });
    }
    let own = || identities(found).filter(|(_, _, identity)| identity.deployment == deployment);
    for (drives, set) in found.iter().zip((0..).map(SetIndex)) {
        let formed = || own().filter(|(_, _, identity)| identity.is_of_formed_set());
        let here =
            || formed().filter(|(listed_set, _, _)| *listed_set == set).map(|(_, _, of)| of.set);
        let most = |other: &SetIndex| 2 * here().filter(|set| set == other).count() > drives.len();
        if let Some(found) = here().find(|other| *other != set && most(other)) {
            return Err(LayoutMismatch::OtherOrder { set, found });
        }
    }
    if reported.founded > 0 {
        return Ok(reported);
    }
    // The drives were formatted by a release that could not add pools.
    let sets = count(found.len());
    let unknown = (0..sets).map(SetIndex).find(|set| !own().any(|(_, _, of)| of.set == *set));
    match unknown {
        Some(set) => Err(LayoutMismatch::Uncounted { set }),
        None => Ok(SetCount::new(sets, sets)),
    }
}

fn placeholder_map(drives: usize) -> SetMap {
    let nobody = Member { drive: DriveId::default(), voting: true };
    SetMap { epoch: Epoch(0), generation: 0, drives: vec![nobody; drives] }
}

/// How the drives of formed sets are opened.
fn resume(
    found: &[Vec<LocationContents>],
    deployment: DeploymentId,
    SetCount { founded: founded_sets, removed, last_pool, .. }: SetCount,
) -> Result<Plan, LayoutMismatch> {
    let mut maps = Vec::new();
    let mut steps = Vec::new();
    let own = identities(found).filter(|(_, _, identity)| identity.deployment == deployment);
    let newest = own.map(|(_, _, identity)| identity.map.epoch).fold(Epoch(0), Epoch::max);
    for (drives, set) in found.iter().zip(0u16..).map(|(drives, set)| (drives, SetIndex(set))) {
        let map = match newest_map(found, set, deployment).filter(|_| !drives.is_empty()) {
            Some(map) if map.drives.len() != drives.len() => {
                let (formatted, given) = (map.drives.len(), drives.len());
                return Err(LayoutMismatch::OtherSetSize { set, formatted, given });
            }
            Some(map) => map.clone(),
            // No drive of this set is here: nothing is known, and nothing may be formatted.
            None => placeholder_map(drives.len()),
        };
        let newest = if removed.contains(set) { map.epoch } else { newest };
        let step = |(position, found): (u8, &LocationContents)| {
            step((deployment, set, DriveIndex(position)), found, &map, newest)
        };
        steps.push((0u8..).zip(drives).map(step).collect());
        maps.push(map);
    }
    Ok(Plan {
        deployment,
        founded_sets,
        forms: None,
        maps,
        steps,
        removed,
        last_pool,
        pending_sets: 0,
        paths: Default::default(),
        level: FeatureLevel::Initial,
    })
}

/// The deployment of the formed drives. Of several, it is the one that has the majority in enough of
/// its sets to start, if no other has the majority in any of them. The others' drives are strays.
fn deployment(found: &[Vec<LocationContents>]) -> Result<DeploymentId, LayoutMismatch> {
    let formed = identities(found).filter(|(_, _, identity)| identity.is_of_formed_set());
    let all: BTreeSet<DeploymentId> = formed.map(|(_, _, i)| i.deployment).collect();
    let majorities = |deployment: DeploymentId, sets: usize| {
        let is_own = |drive: &&LocationContents| matches!(drive, LocationContents::Ours(it) if it.deployment == deployment && !it.forming);
        found[..sets].iter().filter(|set| 2 * set.iter().filter(is_own).count() > set.len()).count()
    };
    let has_most = |deployment: &DeploymentId| {
        let known = reported_sets(found, |of| of == *deployment);
        let sets = found.len().min(known.formed.into());
        majorities(*deployment, sets)
            >= grace::sets_needed(sets.saturating_sub(known.removed.set_count()))
            && all.iter().all(|other| other == deployment || majorities(*other, sets) == 0)
    };
    let mut deployments = all.iter();
    match (deployments.next(), deployments.next()) {
        (Some(only), None) => Ok(*only),
        (Some(&one), Some(&other)) => {
            let chosen = all.iter().find(|deployment| has_most(deployment));
            chosen.copied().ok_or(LayoutMismatch::SeveralDeployments { one, other })
        }
        (None, _) => unreachable!("a formed drive was found"),
    }
}

type ExpectedIdentity = (DeploymentId, SetIndex, DriveIndex);

/// Describes each drive that [`arrangement`] could not assign to its position: where it is and
/// where it belongs, using `names`.
pub fn misplaced(
    found: &[Vec<LocationContents>],
    plan: &Plan,
    names: &[Vec<String>],
) -> Vec<String> {
    let name = |set: SetIndex, position: DriveIndex| {
        names.get(usize::from(set.0))?.get(usize::from(position.0))
    };
    let messages = identities(found).filter_map(|(set, position, identity)| {
        let (here, home) = (name(set, position)?, name(identity.set, identity.position)?);
        let is_own = identity.deployment == plan.deployment && identity.is_of_formed_set();
        (is_own && here != home).then(|| format!("{here} belongs where {home} is"))
    });
    messages.collect()
}

fn step(
    (deployment, set, position): ExpectedIdentity,
    found: &LocationContents,
    map: &SetMap,
    newest: Epoch,
) -> Step {
    match found {
        LocationContents::Unreached => Step::Leave,
        LocationContents::Unusable(reason) => Step::Refuse(reason.clone()),
        LocationContents::Blank if map.epoch == Epoch(0) => Step::Refuse(format!(
            "all drives of set {} are missing, so this empty drive cannot be healed and is not \
             formatted. Put the drives of the set back, or see docs/operating/lost-set.md",
            set.0 + 1
        )),
        LocationContents::Blank => Step::Join,
        LocationContents::Ours(identity) if identity.deployment != deployment => {
            Step::Refuse(format!(
                "this drive belongs to deployment {}, but this deployment is {deployment}. Put the \
             right drive here, or replace this one with an empty drive to have it healed",
                identity.deployment
            ))
        }
        LocationContents::Ours(identity)
            if (identity.set, identity.position) != (set, position) =>
        {
            Step::Refuse(format!(
                "this drive belongs to set {}, position {}, but its path is for set {}, \
                 position {}. Move it to the node that has its position, or remove it if that \
                 position already has a drive",
                u32::from(identity.set.0) + 1,
                identity.position.0,
                set.0 + 1,
                position.0
            ))
        }
        LocationContents::Ours(identity)
            if epoch::is_given_up(identity.map.epoch, map.epoch, newest) =>
        {
            Step::Refuse(crate::lost_set::OLD_DRIVE.to_owned())
        }
        LocationContents::Ours(identity) => {
            let member = map.drives[usize::from(position.0)];
            if member.drive == identity.drive { Step::Open(identity.drive) } else { Step::Join }
        }
    }
}

#[cfg(test)]
mod tests;
