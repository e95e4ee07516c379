//! Builds the pool list for `mc admin decommission status`.

use std::ops::Range;

use basalt_cluster::health::SetState;
use basalt_cluster::layout::DeploymentInventory;
use basalt_encoding::admin::call::Parameters;
use basalt_encoding::admin::error::{AdminError, Reason};
use basalt_encoding::date::iso;
use basalt_engine::request::DriveStatus;
use basalt_engine::seam::WallMs;
use basalt_engine::units::SetIndex;
use basalt_sets::placement::assignment::control::{Decommission, Phase};
use serde_json::{Value, json};

use super::rebalance::RebalanceInputs;
use super::usage::NEVER;

pub(crate) fn message(
    places: &DeploymentInventory,
    sets: &[SetState],
    moves: Option<&RebalanceInputs>,
    now: WallMs,
) -> Value {
    let pools = places.arguments.iter().enumerate().map(|(id, argument)| {
        let sum = |figure| sum_without_parity(places, sets, id, figure);
        let numbers = places.pools[id].set_numbers();
        let mut pool = json!({
            "id": id,
            "sets": numbers,
            "cmdline": argument,
            "lastUpdate": iso(now.0),
            "decommissionInfo": {
                "startTime": NEVER,
                "startSize": 0,
                // For clients, `currentSize` means the free space.
                "totalSize": sum(|drive| drive.capacity_bytes),
                "currentSize": sum(|drive| drive.free_bytes),
                // Unlike the used space, this excludes journals, indexes and freed segments.
                "bytesLeft": stored_bytes(places, sets, id),
                "complete": false,
                "failed": false,
                "canceled": false,
                "objectsDecommissioned": 0,
                "objectsDecommissionedFailed": 0,
                "bytesDecommissioned": 0,
                "bytesDecommissionedFailed": 0,
            },
        });
        if let Some(moves) = moves
            && let Some(decommission) = moves.assignment.decommission_of(SetIndex(numbers.start))
        {
            add_progress(&mut pool["decommissionInfo"], decommission, moves);
            if matches!(decommission.phase, Phase::Draining | Phase::Closing) {
                moves.add_obstacle(
                    &mut pool["decommissionInfo"],
                    &decommission.sets,
                    (places, sets),
                );
            }
        }
        pool
    });
    pools.collect()
}

fn add_progress(info: &mut Value, decommission: &Decommission, moves: &RebalanceInputs) {
    let totals = || decommission.sets.clone().map(|set| &moves.moved[usize::from(set)]);
    let bytes: u64 = totals().map(|set| set.bytes).sum();
    info["startTime"] = iso(decommission.started_ms).into();
    info["startSize"] = decommission.free_bytes.into();
    info["complete"] = (decommission.phase == Phase::Complete).into();
    info["canceled"] = (decommission.phase == Phase::Canceled).into();
    info["objectsDecommissioned"] =
        totals().map(|set| set.keys + set.keys_of_open_move).sum::<u64>().into();
    info["bytesDecommissioned"] = bytes.into();
    info["versionsLost"] = totals().map(|set| set.lost).sum::<u64>().into();
    if decommission.phase == Phase::Complete {
        // Its drives are no longer polled.
        info["totalSize"] = decommission.capacity_bytes.into();
        info["currentSize"] = decommission.capacity_bytes.into();
    } else {
        // The drives were polled at another time, so a released object could count twice.
        if let Some(left) = totals().map(|set| set.left_bytes).sum::<Option<u64>>()
            && decommission.phase == Phase::Draining
        {
            info["bytesLeft"] = left.into();
        }
        info["objectsDecommissionedFailed"] =
            totals().map(|set| set.failed_logs + set.failed_payloads).sum::<u64>().into();
        info["bytesDecommissionedFailed"] =
            totals().map(|set| set.failed_bytes).sum::<u64>().into();
    }
}

/// The bytes of objects in a pool. An offline drive counts as holding the mean of the others in its set.
fn stored_bytes(places: &DeploymentInventory, sets: &[SetState], pool: usize) -> u64 {
    let numbers = places.pools[pool].set_numbers();
    let of_set = |set: &SetState| {
        let sum: u64 = set.drives.iter().map(|(_, drive)| drive.payload_bytes).sum();
        Some(sum.checked_div(set.drives.len() as u64)? * set.data_drives as u64)
    };
    sets.iter().filter(|set| numbers.contains(&set.set.0)).filter_map(of_set).sum()
}

/// Sums a figure over a pool's online drives and subtracts the parity share.
pub(crate) fn sum_without_parity(
    places: &DeploymentInventory,
    sets: &[SetState],
    pool: usize,
    figure: fn(&DriveStatus) -> u64,
) -> u64 {
    let pool = &places.pools[pool];
    let parity = u64::from(places.parity(pool.first_set).standard);
    let drives = sets
        .iter()
        .filter(|set| pool.set_numbers().contains(&set.set.0))
        .flat_map(|set| &set.drives);
    let sum: u64 = drives.map(|(_, drive)| figure(drive)).sum();
    sum / pool.drives as u64 * (pool.drives as u64 - parity)
}

/// Selects one pool from the response for `all` pools, by its command-line argument or its number.
pub fn named(all: &str, parameters: &Parameters) -> Result<String, AdminError> {
    let all: Vec<Value> = serde_json::from_str(all).expect("it was written here");
    let name = parameters.one("pool");
    let found = match parameters.one("by-id") {
        "true" => name.parse().ok().and_then(|id: usize| all.get(id)),
        _ => all.iter().find(|pool| pool["cmdline"] == name),
    };
    found.map(Value::to_string).ok_or_else(|| {
        let there: Vec<&str> = all.iter().filter_map(|pool| pool["cmdline"].as_str()).collect();
        let what = format!("there is no pool '{name}'; specify one of {}", there.join(", "));
        AdminError::because(Reason::InvalidArgument, what)
    })
}

/// The set numbers of the pool that [`named`] selects.
pub(crate) fn sets_of(all: &str, parameters: &Parameters) -> Result<Range<u16>, AdminError> {
    let mut pool: Value =
        serde_json::from_str(&named(all, parameters)?).expect("it was written here");
    Ok(serde_json::from_value(pool["sets"].take()).expect("it was written here"))
}

#[cfg(test)]
mod tests {
    use basalt_cluster::health::testing::drawn;
    use basalt_cluster::layout::testing::places;

    use super::*;

    #[test]
    fn the_bytes_left_do_not_fall_while_a_drive_is_offline() {
        for drives in ["vvvv", "vv-v"] {
            let pools = message(&places(2), &[drawn(drives)], None, WallMs(0));
            assert_eq!(pools[0]["decommissionInfo"]["bytesLeft"], 2 * 600, "{drives}");
        }
    }
}
