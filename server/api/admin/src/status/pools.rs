//! Builds the pool list for `mc admin decommission status`.

use basalt_admin_types::pools::{DecommissionInfo, PoolStatus};
use basalt_cluster::health::SetState;
use basalt_cluster::layout::DeploymentInventory;
use basalt_encoding::admin::call::Parameters;
use basalt_encoding::admin::error::{AdminError, Reason};
use basalt_encoding::date::iso;
use basalt_engine::request::DriveStatus;
use basalt_engine::seam::WallMs;
use basalt_engine::units::SetIndex;
use basalt_sets::placement::assignment::control::{Decommission, Phase};

use super::rebalance::RebalanceInputs;
use super::usage::NEVER;

pub(crate) fn message(
    places: &DeploymentInventory,
    sets: &[SetState],
    moves: Option<&RebalanceInputs>,
    now: WallMs,
) -> Vec<PoolStatus> {
    let pools = places.arguments.iter().enumerate().map(|(id, argument)| {
        let sum = |figure| sum_without_parity(places, sets, id, figure);
        let numbers = places.pools[id].set_numbers();
        let mut info = DecommissionInfo {
            start_time: NEVER.to_owned(),
            total_size: sum(|drive| drive.capacity_bytes),
            current_size: sum(|drive| drive.free_bytes),
            bytes_left: Some(stored_bytes(places, sets, id)),
            ..DecommissionInfo::default()
        };
        if let Some(moves) = moves
            && let Some(decommission) = moves.assignment.decommission_of(SetIndex(numbers.start))
        {
            add_progress(&mut info, decommission, moves);
            if matches!(decommission.phase, Phase::Draining | Phase::Closing) {
                let (is_stalled, obstacle) = moves.obstacle(&decommission.sets, (places, sets));
                (info.stalled, info.obstacle) = (Some(is_stalled), obstacle);
            }
        }
        PoolStatus {
            id,
            sets: numbers,
            cmdline: argument.clone(),
            last_update: iso(now.0),
            decommission_info: info,
            reshape: None,
        }
    });
    pools.collect()
}

fn add_progress(info: &mut DecommissionInfo, decommission: &Decommission, moves: &RebalanceInputs) {
    let totals = || decommission.sets.clone().map(|set| &moves.moved[usize::from(set)]);
    info.start_time = iso(decommission.started_ms);
    info.start_size = decommission.free_bytes;
    info.complete = decommission.phase == Phase::Complete;
    info.canceled = decommission.phase == Phase::Canceled;
    info.objects_decommissioned = totals().map(|set| set.moved_keys()).sum();
    info.bytes_decommissioned = totals().map(|set| set.bytes).sum();
    info.versions_lost = Some(totals().map(|set| set.lost).sum());
    if decommission.phase == Phase::Complete {
        // Its drives are no longer polled.
        info.total_size = decommission.capacity_bytes;
        info.current_size = decommission.capacity_bytes;
        info.bytes_left = Some(0);
    } else {
        if matches!(decommission.phase, Phase::Draining | Phase::Closing) {
            let left = totals().map(|set| Some(set.left_bytes? + set.overflow_bytes));
            info.bytes_left = left.sum::<Option<u64>>().or(info.bytes_left);
        }
        info.objects_decommissioned_failed =
            totals().map(|set| set.failed_logs + set.failed_payloads).sum();
        info.bytes_decommissioned_failed = totals().map(|set| set.failed_bytes).sum();
    }
}

/// The space that the objects of a pool take, without their parity.
fn stored_bytes(places: &DeploymentInventory, sets: &[SetState], pool: usize) -> u64 {
    let numbers = places.pools[pool].set_numbers();
    let of_set = |set: &SetState| {
        basalt_jobs::stored_bytes(set.drives.iter().map(|(_, drive)| drive), set.data_drives as u64)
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
pub fn named(all: &str, parameters: &Parameters) -> Result<PoolStatus, AdminError> {
    let mut all: Vec<PoolStatus> = serde_json::from_str(all).expect("it was written here");
    let name = parameters.one("pool");
    let found = match parameters.one("by-id") {
        "true" => name.parse().ok().filter(|id| *id < all.len()),
        _ => all.iter().position(|pool| pool.cmdline == name),
    };
    found.map(|id| all.remove(id)).ok_or_else(|| {
        let there: Vec<&str> = all.iter().map(|pool| pool.cmdline.as_str()).collect();
        let what = format!("there is no pool '{name}'; specify one of {}", there.join(", "));
        AdminError::because(Reason::InvalidArgument, what)
    })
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
            assert_eq!(pools[0].decommission_info.bytes_left, Some(2 * 600), "{drives}");
        }
    }
}
