//! Decides whether this node may be stopped: `/minio/health/cluster?maintenance=true`.
//!
//! Every set has to keep its read and write quorum without this node's drives. That covers settled objects of class
//! STANDARD, which have all their shards. Any other acknowledged version is unsettled on one of the voting drives
//! that remain, because a read quorum meets every write quorum. The shards of these versions are counted one by one.
//! MinIO's unconverted objects need a read quorum of the drives that have their files.
//! [`peer_check`] adds what the other nodes reach, and their uploads and downloads.
//! The work is bounded by [`UNSETTLED_MAX`] keys for each set and by [`DEADLINE`]; beyond either, the node has to stay.

use std::time::Duration;

use basalt_engine::request::DriveStatus;
use basalt_engine::seam::Clock;
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DriveIndex, Key, SetIndex};
use basalt_jobs::Jobs;
use basalt_jobs::redundancy::{UNSETTLED_MAX, Unsettled};
use basalt_sets::set_name;
use basalt_sets::sets::full_drives::is_full;
use basalt_store::Store;
use futures_util::stream::{self, StreamExt, TryStreamExt};

use super::peer_check::{self, CallPeer};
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

/// Why drives have to stay.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MaintenanceBlocker {
    OnlyNode,
    Quorum(SetIndex),
    Full(SetIndex),
    Shards(SetIndex),
    MinioFiles(SetIndex),
    TooMany(SetIndex),
    NoAnswer(SetIndex),
    PeerQuorum(String),
    Writes(String),
    SilentPeer(String),
    Timeout,
}

impl MaintenanceBlocker {
    /// `stopping` is what was checked, such as "this node".
    pub(crate) fn text(&self, stopping: &str) -> String {
        let name = |set: &SetIndex| set_name::of(*set);
        match self {
            Self::OnlyNode => "this is the only node".to_owned(),
            Self::Quorum(set) => format!("{} has no write quorum without {stopping}", name(set)),
            Self::Full(set) => {
                format!("{} has too few drives with free space without {stopping}", name(set))
            }
            Self::Shards(set) => {
                format!("objects of {} are pending heal and need {stopping}", name(set))
            }
            Self::MinioFiles(set) => {
                format!("unconverted objects from MinIO in {} need {stopping}", name(set))
            }
            Self::TooMany(set) => format!(
                "{} has more than {UNSETTLED_MAX} objects pending heal, too many to check",
                name(set)
            ),
            Self::NoAnswer(set) => format!("the drives of {} did not answer the check", name(set)),
            Self::PeerQuorum(node) => {
                format!("node {node} reaches no write quorum without {stopping}")
            }
            Self::Writes(node) => {
                format!("an upload or download through node {node} needs {stopping}")
            }
            Self::SilentPeer(node) => format!("node {node} did not answer the check"),
            Self::Timeout => format!("the check did not finish within {} s", DEADLINE.as_secs()),
        }
    }
}

/// `last` is the latest poll.
pub async fn check(
    store: &Store,
    places: &DeploymentInventory,
    last: &[SetState],
    call: CallPeer<'_>,
) -> Result<(), MaintenanceBlocker> {
    if places.nodes.len() == 1 {
        return Err(MaintenanceBlocker::OnlyNode);
    }
    within_deadline(
        store,
        check_without(store, places, last, &|set| drives_here(places, set), call),
    )
    .await
}

/// The check for some drives of a node that keeps running, and whose own uploads therefore count too.
pub async fn check_drives(
    store: &Store,
    places: &DeploymentInventory,
    last: &[SetState],
    stopping: &dyn Fn(SetIndex) -> DriveSet,
    call: CallPeer<'_>,
) -> Result<(), MaintenanceBlocker> {
    let checks = async {
        check_without(store, places, last, stopping, call).await?;
        let here = &places.nodes[usize::from(places.this.0)].endpoint;
        match store.stager().has_transfer_that_needs(stopping).await {
            true => Err(MaintenanceBlocker::Writes(here.clone())),
            false => Ok(()),
        }
    };
    within_deadline(store, checks).await
}

async fn within_deadline(
    store: &Store,
    checks: impl Future<Output = Result<(), MaintenanceBlocker>>,
) -> Result<(), MaintenanceBlocker> {
    store.runtime().timeout(DEADLINE, checks).await.unwrap_or(Err(MaintenanceBlocker::Timeout))
}

/// Whether the deployment can do without the `stopping` drives of each set.
async fn check_without(
    store: &Store,
    places: &DeploymentInventory,
    last: &[SetState],
    stopping: &dyn Fn(SetIndex) -> DriveSet,
    call: CallPeer<'_>,
) -> Result<(), MaintenanceBlocker> {
    let check = async |set| {
        // The last poll may be older than the stop of the previous node.
        let mut state = probe::drives(store, places, set).await;
        state.minio = state_of(last, set).and_then(|last| last.minio);
        check_set(store, &state, stopping).await.map(|()| (state, stopping(set)))
    };
    let sets = stream::iter(store.sets().indexes()).map(&check).buffered(SETS_AT_ONCE);
    peer_check::check(places, &sets.try_collect::<Vec<_>>().await?, call).await
}

async fn check_set(
    store: &Store,
    state: &SetState,
    stopping: &dyn Fn(SetIndex) -> DriveSet,
) -> Result<(), MaintenanceBlocker> {
    let set = state.set;
    // The outage of one pool does not hold up the repair of another.
    if stopping(set).is_empty() && !state.state().can_write() {
        return Ok(());
    }
    let remaining = drives_to_check(state, stopping(set))?;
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
    keys.try_for_each_concurrent(KEYS_AT_ONCE, |key| check_key(store, stopping, set, key)).await
}

/// The drives whose unsettled keys have to be checked before `stopping` go offline.
fn drives_to_check(state: &SetState, stopping: DriveSet) -> Result<DriveSet, MaintenanceBlocker> {
    // A drive with unreadable index pages may lack any key.
    if !state.state_without(stopping | state.with(DriveState::PartlyDamaged)).can_write() {
        return Err(MaintenanceBlocker::Quorum(state.set));
    }
    let takes_data = |(at, status): &&(DriveIndex, DriveStatus)| {
        state.drive_state(*at).is_online() && !is_full(status)
    };
    let with_space: DriveSet = state.drives.iter().filter(takes_data).map(|(at, _)| *at).collect();
    // A set that is full anyway may still be maintained.
    let quorum = state.quorums.accept;
    if with_space.len() >= quorum && (with_space - stopping).len() < quorum {
        return Err(MaintenanceBlocker::Full(state.set));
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
    stopping: &dyn Fn(SetIndex) -> DriveSet,
    set: SetIndex,
    key: &Key,
) -> Result<(), MaintenanceBlocker> {
    let mut attempts = 1;
    loop {
        let obstacle = match store.inspector().depends_on(set, key, stopping).await {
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

pub(super) fn drives_here(places: &DeploymentInventory, set: SetIndex) -> DriveSet {
    let all = DriveSet::all(places.drives[usize::from(set.0)].len()).iter();
    all.filter(|position| places.drive(set, *position).node == places.this).collect()
}

#[cfg(test)]
mod tests {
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

    #[test]
    fn full_drives_do_not_count_unless_the_set_is_full_anyway() {
        let may_stop = |full: &[u8], stopping| {
            let mut state = drawn("vvvv");
            for (position, status) in &mut state.drives {
                status.free_bytes = if full.contains(&position.0) { 0 } else { 1 << 30 };
            }
            drives_to_check(&state, DriveSet::one(DriveIndex(stopping))).map(drop)
        };
        assert_eq!(may_stop(&[0], 1), Err(MaintenanceBlocker::Full(SetIndex(0))));
        assert_eq!([may_stop(&[0], 0), may_stop(&[0, 2], 1)], [Ok(()), Ok(())]);
    }
}
