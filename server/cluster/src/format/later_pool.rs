//! Recognises the sets of a pool that was added after the backup from which the other sets were
//! restored. Their records belong to a history that the restore has abandoned.
//!
//! The drives of an added set are *confirmed* only after W drives of every earlier set have recorded
//! it. Any R drives of an earlier set include one of those, unless they went back in time.

use basalt_engine::units::{DeploymentId, SetIndex};
use basalt_net::quorum::Quorums;

use super::{Identity, LayoutMismatch, LocationContents, identities};

pub(super) fn check(
    found: &[Vec<LocationContents>],
    deployment: DeploymentId,
) -> Result<(), LayoutMismatch> {
    let own = identities(found).map(|(_, _, drive)| drive);
    let own = Vec::from_iter(own.filter(|it| it.deployment == deployment && !it.forming));
    // A replacement is always confirmed, so one drive is not enough.
    let is_confirmed = |set: SetIndex| {
        let drives = own.iter().filter(|drive| drive.set == set);
        2 * drives.clone().filter(|drive| drive.is_confirmed).count() >= drives.count()
    };
    let mut added = own.iter().filter(|drive| drive.is_confirmed).map(|drive| drive.set);
    match added.find(|set| is_confirmed(*set) && is_unknown_to_earlier_sets(&own, *set)) {
        Some(set) => Err(LayoutMismatch::AfterBackup { set }),
        None => Ok(()),
    }
}

fn is_unknown_to_earlier_sets(drives: &[&Identity], added: SetIndex) -> bool {
    let earlier = Vec::from_iter(drives.iter().copied().filter(|drive| drive.set < added));
    if earlier.iter().any(|drive| drive.sets.formed > added.0) {
        return false;
    }
    let has_quorum = |set: SetIndex| {
        let shown = Vec::from_iter(earlier.iter().filter(|drive| drive.set == set));
        shown.first().is_some_and(|it| shown.len() >= Quorums::of(it.map.drives.len()).read)
    };
    let is_removed =
        |set: SetIndex, by: &[&Identity]| by.iter().any(|drive| drive.sets.removed.contains(set));
    let sets = Vec::from_iter((0..added.0).map(SetIndex).filter(|it| !is_removed(*it, &earlier)));
    // A removed set learns of no further pools, so it proves nothing while another set is missing.
    sets.iter().any(|set| has_quorum(*set) && !is_removed(*set, drives))
        || (!sets.is_empty() && sets.iter().all(|set| has_quorum(*set)))
}
