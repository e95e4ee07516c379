//! The part of the maintenance check that only other nodes can answer: whether they can do without some
//! drives. Each must reach a write quorum without them, and have no upload or download that needs them.

use std::collections::BTreeSet;

use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DriveIndex, SetIndex};
use basalt_net::node::NodeIndex;
use basalt_net::wire::message::{Call, CallAnswer};
use basalt_store::Store;
use futures_util::future::{LocalBoxFuture, try_join_all};

use super::maintenance::MaintenanceBlocker;
use super::state::SetState;
use crate::layout::DeploymentInventory;

/// Begins the names of the reports on a node's writes in flight.
pub const WRITES_REPORT: &str = "writes/";
/// Whether a write needs the drives that follow.
const NEED: &str = "need";
/// Whether a write waits for them to catch up.
pub(super) const AWAIT: &str = "await";

/// Calls another node. `None` if it does not answer.
pub type CallPeer<'a> = &'a dyn Fn(NodeIndex, Call) -> LocalBoxFuture<'static, Option<CallAnswer>>;

pub(super) fn writes_call(
    question: &str,
    drives: impl Iterator<Item = (SetIndex, DriveSet)>,
) -> Call {
    let of_set = |(set, drives): (SetIndex, DriveSet)| {
        drives.iter().map(move |drive| format!("{}:{},", set.0, drive.0))
    };
    Call::Report {
        name: format!("{WRITES_REPORT}{question}/{}", String::from_iter(drives.flat_map(of_set))),
    }
}

pub(crate) fn is_yes(answer: &CallAnswer) -> bool {
    matches!(answer, CallAnswer::Report(text) if text == "true")
}

/// Answers a [`writes_call`].
pub async fn report_writes(store: Store, name: String) -> CallAnswer {
    let (question, list) =
        name.trim_start_matches(WRITES_REPORT).split_once('/').unwrap_or_default();
    let drives = list.split_terminator(',').map(|drive| {
        let (set, position) = drive.split_once(':')?;
        Some((SetIndex(set.parse().ok()?), DriveIndex(position.parse().ok()?)))
    });
    let Some(drives) = drives.collect::<Option<Vec<_>>>() else {
        return CallAnswer::Refused("the list of drives is malformed".to_owned());
    };
    let of_set = |set| {
        let all = DriveSet::all(store.sets().mailbox().drive_count(set)).iter();
        all.filter(|position| drives.contains(&(set, *position))).collect()
    };
    let answer = match question {
        AWAIT => store.stager().has_transfer_that_awaits(of_set).await,
        _ => store.stager().has_transfer_that_needs(of_set).await,
    };
    CallAnswer::Report(answer.to_string())
}

/// `sets` has the present state of each set, and its drives that are to stop.
pub(super) async fn check(
    places: &DeploymentInventory,
    sets: &[(SetState, DriveSet)],
    call: CallPeer<'_>,
) -> Result<(), MaintenanceBlocker> {
    let mut peers = BTreeSet::new();
    for (state, _) in sets {
        let online = state.drives.iter().map(|(drive, _)| places.drive(state.set, *drive).node);
        peers.extend(online.filter(|node| *node != places.this));
    }
    let ask = async |peer: NodeIndex| {
        let endpoint = || places.nodes[usize::from(peer.0)].endpoint.clone();
        let Some(CallAnswer::Description(description)) = call(peer, Call::Describe).await else {
            return Err(MaintenanceBlocker::SilentPeer(endpoint()));
        };
        let reaches = |node| node == peer || description.connected.contains(&node);
        if sets.iter().any(|(state, stopping)| needs(places, state, *stopping, reaches)) {
            return Err(MaintenanceBlocker::PeerQuorum(endpoint()));
        }
        let stopping = sets.iter().map(|(state, stopping)| (state.set, *stopping));
        match call(peer, writes_call(NEED, stopping)).await {
            Some(answer) if is_yes(&answer) => Err(MaintenanceBlocker::Writes(endpoint())),
            // An earlier release refuses the report.
            Some(_) => Ok(()),
            None => Err(MaintenanceBlocker::SilentPeer(endpoint())),
        }
    };
    try_join_all(peers.into_iter().map(&ask)).await.map(drop)
}

/// Whether a node that `reaches` these nodes can write to a set only with its `stopping` drives.
fn needs(
    places: &DeploymentInventory,
    state: &SetState,
    stopping: DriveSet,
    reaches: impl Fn(NodeIndex) -> bool,
) -> bool {
    let all = DriveSet::all(state.quorums.drives).iter();
    let unreached: DriveSet =
        all.filter(|it| !reaches(places.drive(state.set, *it).node)).collect();
    state.state_without(unreached).can_write()
        && !state.state_without(unreached | stopping).can_write()
}
