//! Recognises the sets of a pool that was added after the backup from which the other sets were
//! restored. Their records belong to a history that the restore has abandoned.
//!
//! The drives of an added set are *confirmed* only after W drives of every earlier set have recorded
//! it. So fewer than R drives of such a set lack it, unless they went back in time. A pool that the
//! restored sets have added since has the same set numbers, but another id.

use basalt_engine::units::{DeploymentId, SetIndex};
use basalt_net::node::NodeIndex;
use basalt_net::quorum::Quorums;

use super::{BootstrapWait, Identity, LayoutMismatch, LocationContents, identities, unreached};

/// Returns the wait for the drives that will decide it, if that is open.
pub(super) fn check(
    found: &[Vec<LocationContents>],
    nodes: &[Vec<NodeIndex>],
    deployment: DeploymentId,
) -> Result<Option<BootstrapWait>, LayoutMismatch> {
    let own = identities(found).map(|(_, _, drive)| drive);
    let own = Vec::from_iter(own.filter(|it| it.deployment == deployment && !it.forming));
    let of_set = |set: SetIndex| own.iter().copied().filter(move |drive| drive.set == set);
    let sets = || (0..).map(SetIndex).zip(found.iter().zip(nodes));
    let mut wait = None;
    for (added, _) in sets() {
        // A replacement is always confirmed, so one drive is not enough.
        let confirmed = of_set(added).filter(|drive| drive.is_confirmed).count();
        let is_confirmed = confirmed > 0 && 2 * confirmed >= of_set(added).count();
        if !of_set(added).any(|drive| drive.sets.is_added(added)) {
            continue;
        }
        for (earlier, (drives, nodes)) in sets().take(added.0.into()) {
            if drives.is_empty() || is_removed_before(&own, earlier, added) {
                continue;
            }
            let quorum = Quorums::of(drives.len()).read;
            let is_contradicted = |drive: &Identity| {
                of_set(earlier).filter(|other| names_other_pool(other, drive)).count() >= quorum
            };
            if of_set(added).any(is_contradicted) {
                return Err(LayoutMismatch::OtherPool { set: added });
            }
            let knowing = of_set(earlier).filter(|drive| drive.sets.formed > added.0).count();
            let lacking = of_set(earlier).count() - knowing;
            let silent = drives.iter().filter(|it| **it == LocationContents::Unreached).count();
            // Half of the drives heal the others.
            let is_doubtful =
                knowing < quorum && (lacking >= quorum || (lacking > 0 && knowing == 0));
            if !is_confirmed || !is_doubtful || lacking + silent < quorum {
                continue;
            }
            if lacking >= quorum && knowing + silent < quorum {
                return Err(LayoutMismatch::AfterBackup { set: added });
            }
            let nodes = unreached(drives.iter().zip(nodes));
            wait.get_or_insert(BootstrapWait::LaterPool { set: added, nodes });
        }
    }
    Ok(wait)
}

/// Whether both drives name the last pool, of which `added` is a drive, and differently.
fn names_other_pool(earlier: &Identity, added: &Identity) -> bool {
    let (ours, theirs) = (earlier.sets, added.sets);
    (ours.formed, ours.formed) == (theirs.formed, added.set.0.saturating_add(1))
        && ours.last_pool != theirs.last_pool
        && ![ours.last_pool, theirs.last_pool].contains(&0)
}

/// Whether `set` may have been removed before `added` came, so that it never learned of it. One earlier
/// pool was in use then: if all are removed, the one that was removed last.
fn is_removed_before(drives: &[&Identity], set: SetIndex, added: SetIndex) -> bool {
    let removed = drives.iter().map(|drive| drive.sets.removed).max().unwrap_or_default();
    let are_all_removed = (0..added.0).all(|other| removed.contains(SetIndex(other)));
    let last = removed.iter().rfind(|pool| pool.start < added.0).filter(|_| are_all_removed);
    removed.contains(set) && !last.is_some_and(|pool| pool.contains(&set.0))
}
