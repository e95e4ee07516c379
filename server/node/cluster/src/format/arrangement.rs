//! Maps a node's paths to its drive positions, as a pure function of their contents. Device names
//! and mounts can change at a reboot, so the superblock decides rather than the command-line order.
//!
//! This step stays within one node. A path without a drive of this deployment gets an
//! unclaimed position, so an empty path is never formatted for a drive that is at another path.

use std::collections::{BTreeMap, BTreeSet};

use basalt_engine::units::{DeploymentId, DriveIndex, SetIndex};

use super::{Identity, LocationContents, identities, is_member, newest_map, places};

pub type SetPosition = (SetIndex, DriveIndex);

/// The path given for position `from` serves position `to`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Move {
    pub from: SetPosition,
    pub to: SetPosition,
    /// The path has that position's drive. Otherwise it takes an unclaimed position.
    pub has_drive: bool,
}

/// The paths that serve a position other than their own. `found` is indexed by set, then by
/// position, with [`LocationContents::Unreached`] for other nodes' drives. Afterwards every local position has
/// exactly one path.
pub fn moves(found: &[Vec<LocationContents>]) -> Vec<Move> {
    let drives = of_main_deployment(found);
    let fits = |identity: &Identity| {
        let set = found.get(usize::from(identity.set.0));
        set.is_some_and(|set| set.len() == identity.map.drives.len())
    };
    // The sets on the command line may have other numbers, which only `command_line` works out.
    if drives.iter().any(|(_, identity)| !identity.sets.removed.is_empty()) {
        return Vec::new();
    }
    // The command line describes other sets: formation refuses it, and says why.
    if !drives.iter().all(|(_, identity)| fits(identity)) {
        return Vec::new();
    }
    // The paths of a pool that is being added take no part: a drive among them is a mistake in the arguments.
    let known_sets = drives.iter().map(|(_, identity)| identity.sets.formed).max();
    let known_sets = known_sets.filter(|sets| *sets > 0).unwrap_or(u16::MAX);
    let own = places(found)
        .filter(|(set, _, found)| **found != LocationContents::Unreached && set.0 < known_sets);
    let slots: Vec<SetPosition> = own.map(|(set, position, _)| (set, position)).collect();

    let mut claims: Vec<_> = drives
        .iter()
        .map(|(from, identity)| (*from, (identity.set, identity.position), identity))
        .filter(|(from, to, _)| slots.contains(from) && slots.contains(to))
        .collect();
    // Of two drives for one position, the one that the newest map names wins; of two copies the newer, then the one in place.
    claims.sort_by_key(|(from, to, identity)| {
        let is_named = is_member(identity, newest_map(found, identity.set, identity.deployment));
        (identity.is_of_formed_set(), is_named, identity.map.epoch, from == to)
    });
    let path_of: BTreeMap<SetPosition, SetPosition> =
        claims.iter().map(|(from, to, _)| (*to, *from)).collect();

    let is_claimed = |slot: &&SetPosition| path_of.contains_key(slot);
    let is_used = |slot: &&SetPosition| path_of.values().any(|from| from == *slot);
    let displaced = slots.iter().filter(|slot| is_claimed(slot) && !is_used(slot));
    let vacated = slots.iter().filter(|slot| is_used(slot) && !is_claimed(slot));
    let left =
        displaced.zip(vacated).map(|(from, to)| Move { from: *from, to: *to, has_drive: false });
    let claimed = path_of.iter().map(|(to, from)| Move { from: *from, to: *to, has_drive: true });
    let mut moves: Vec<Move> = claimed.chain(left).filter(|it| it.from != it.to).collect();
    moves.sort_by_key(|it| it.from);
    moves
}

/// Whether sets have taken each other's paths as a whole, although there are several pools. Mounts
/// that have changed places hardly do that, but pools in another order do. `pool_sets` counts the sets
/// of each pool, and `usual_set` returns the set on the command line that has a drive's usual path.
pub fn are_pools_reordered(
    found: &[Vec<LocationContents>],
    pool_sets: &[usize],
    usual_set: impl Fn(SetIndex) -> Option<SetIndex>,
) -> bool {
    let mut owners: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for ((listed, _), drive) in of_main_deployment(found) {
        owners.entry(listed).or_default().insert(usual_set(drive.set));
    }
    owners.retain(|listed, owners| owners.len() == 1 && !owners.contains(&Some(*listed)));
    BTreeSet::from_iter(owners.keys().map(|set| pool_of(pool_sets, *set))).len() > 1
}

pub(super) fn pool_of(pool_sets: &[usize], set: SetIndex) -> Option<usize> {
    let mut end = 0;
    pool_sets.iter().position(|sets| {
        end += sets;
        usize::from(set.0) < end
    })
}

/// The drives of the deployment that has most of them here, each with its position on the command line.
pub(super) fn of_main_deployment(found: &[Vec<LocationContents>]) -> Vec<(SetPosition, &Identity)> {
    let mut counts: BTreeMap<DeploymentId, usize> = BTreeMap::new();
    for (_, _, identity) in identities(found) {
        *counts.entry(identity.deployment).or_default() += 1;
    }
    let most = counts.values().max();
    let main = identities(found).filter(|(_, _, it)| counts.get(&it.deployment) == most);
    main.map(|(set, position, identity)| ((set, position), identity)).collect()
}
