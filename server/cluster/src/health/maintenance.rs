//! Decides whether this node may be stopped: `/minio/health/cluster?maintenance=true`.
//!
//! Every set has to keep its read and write quorum without this node's drives. That covers settled objects of class
//! STANDARD, which have all their shards. Any other acknowledged version is unsettled on one of the voting drives
//! that remain, because a read quorum meets every write quorum. The shards of these versions are counted one by one.
//! MinIO's unconverted objects need a read quorum of the drives that have their files.
//! The work is bounded by [`UNSETTLED_MAX`] keys for each set and by [`DEADLINE`]; beyond either, the node has to stay.

use std::time::Duration;

use basalt_engine::seam::Clock;
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{Key, SetIndex};
use basalt_jobs::Jobs;
use basalt_jobs::redundancy::{UNSETTLED_MAX, Unsettled};
use basalt_store::Store;
use basalt_store::set_name;
use futures_util::stream::{self, StreamExt, TryStreamExt};

use super::state::{DriveState, SetState};
use super::{probe, state_of};
use crate::layout::DeploymentInventory;

const DEADLINE: Duration = Duration::from_secs(10);
/// In this time a write in flight usually gets its remaining shards.
const PAUSE: Duration = Duration::from_millis(250);
/// How often a key is checked before it counts as an obstacle.
const ATTEMPTS: u32 = 4;
const SETS_AT_ONCE: usize = 4;
const KEYS_AT_ONCE: usize = 16;

/// Why the node has to stay.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum MaintenanceBlocker {
    #[error("this is the only node")]
    OnlyNode,
    #[error("{} has no write quorum without this node", set_name::of(*.0))]
    Quorum(SetIndex),
    #[error("objects of {} are pending heal and need this node's drives", set_name::of(*.0))]
    Shards(SetIndex),
    #[error("unconverted objects from MinIO in {} need this node's drives", set_name::of(*.0))]
    MinioFiles(SetIndex),
    #[error("{} has more than {} objects pending heal, too many to check", set_name::of(*.0), UNSETTLED_MAX)]
    TooMany(SetIndex),
    #[error("the drives of {} did not answer the check", set_name::of(*.0))]
    NoAnswer(SetIndex),
    #[error("the check did not finish within {} s", DEADLINE.as_secs())]
    Timeout,
}

pub(super) async fn check(
    store: &Store,
    places: &DeploymentInventory,
    last: &[SetState],
) -> Result<(), MaintenanceBlocker> {
    if places.nodes.len() == 1 {
        return Err(MaintenanceBlocker::OnlyNode);
    }
    let sets = stream::iter(store.sets().indexes()).map(Ok);
    let checks =
        sets.try_for_each_concurrent(SETS_AT_ONCE, |set| check_set(store, places, last, set));
    store.runtime().timeout(DEADLINE, checks).await.unwrap_or(Err(MaintenanceBlocker::Timeout))
}

async fn check_set(
    store: &Store,
    places: &DeploymentInventory,
    last: &[SetState],
    set: SetIndex,
) -> Result<(), MaintenanceBlocker> {
    // The last look may be older than the stop of the previous node.
    let mut state = probe::drives(store, places, set).await;
    state.minio = state_of(last, set).and_then(|last| last.minio);
    let remaining = drives_to_check(&state, drives_here(places, set))?;
    let unsettled = async || match store.inspector().unsettled(set, remaining).await {
        Unsettled::Keys(keys) => Ok(keys),
        Unsettled::TooMany => Err(MaintenanceBlocker::TooMany(set)),
        Unsettled::NoAnswer => Err(MaintenanceBlocker::NoAnswer(set)),
    };
    let mut keys = unsettled().await?;
    if keys.is_empty() {
        return Ok(());
    }
    // Most of these are writes in flight, which need no check once they are settled.
    store.runtime().sleep(PAUSE).await;
    let still = unsettled().await?;
    keys.retain(|key, _| still.contains_key(key));
    let keys = stream::iter(keys.keys()).map(Ok);
    keys.try_for_each_concurrent(KEYS_AT_ONCE, |key| check_key(store, places, set, key)).await
}

/// The drives whose unsettled keys have to be checked before `stopping` go offline.
fn drives_to_check(state: &SetState, stopping: DriveSet) -> Result<DriveSet, MaintenanceBlocker> {
    // A drive with unreadable index pages may lack any key.
    if !state.state_without(stopping | state.with(DriveState::PartlyDamaged)).can_write() {
        return Err(MaintenanceBlocker::Quorum(state.set));
    }
    if let Some(minio) = state.minio
        && !stopping.is_subset(minio.without_files)
        && !state.state_without(stopping | minio.without_files).can_read()
    {
        return Err(MaintenanceBlocker::MinioFiles(state.set));
    }
    match stopping.is_subset(state.with(DriveState::Offline)) {
        true => Ok(DriveSet::EMPTY),
        false => Ok(state.with(DriveState::Voting) - stopping),
    }
}

async fn check_key(
    store: &Store,
    places: &DeploymentInventory,
    set: SetIndex,
    key: &Key,
) -> Result<(), MaintenanceBlocker> {
    let mut attempts = 1;
    loop {
        let obstacle =
            match store.inspector().depends_on(set, key, |set| drives_here(places, set)).await {
                Ok(false) => return Ok(()),
                Ok(true) => MaintenanceBlocker::Shards(set),
                Err(_) => MaintenanceBlocker::NoAnswer(set),
            };
        if attempts == ATTEMPTS {
            return Err(obstacle);
        }
        attempts += 1;
        store.runtime().sleep(PAUSE).await;
    }
}

fn drives_here(places: &DeploymentInventory, set: SetIndex) -> DriveSet {
    let all = DriveSet::all(places.drives[usize::from(set.0)].len()).iter();
    all.filter(|position| places.drive(set, *position).node == places.this).collect()
}

#[cfg(test)]
mod tests {
    use basalt_engine::units::DriveIndex;

    use super::*;
    use crate::health::testing::drawn;

    #[test]
    fn only_drives_that_serve_count_towards_the_remaining_quorum() {
        let remaining = |drives| {
            drives_to_check(&drawn(drives), DriveSet::one(DriveIndex(0))).map(DriveSet::len)
        };
        assert_eq!(remaining("vvvv"), Ok(3));
        assert_eq!(remaining("vvvh"), Ok(2));
        assert_eq!(remaining("dvvv"), Ok(3), "a damaged drive still serves its shards");
        assert_eq!(remaining("-vvv"), Ok(0), "stopping an offline drive changes nothing");
        for drives in ["vvv-", "vvvd", "vvvj", "vvhh"] {
            assert_eq!(remaining(drives), Err(MaintenanceBlocker::Quorum(SetIndex(0))), "{drives}");
        }
    }
}
