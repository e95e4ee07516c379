//! The JSON description of drives in the admin API.

use basalt_cluster::health::progress::Progress;
use basalt_cluster::health::{DriveState, SetState, state_of};
use basalt_cluster::layout::DeploymentInventory;
use basalt_encoding::date::iso;
use basalt_engine::request::DriveStatus;
use basalt_engine::units::{DriveIndex, SetIndex};
use serde_json::{Value, json};

pub(crate) fn used_bytes(status: &DriveStatus) -> u64 {
    status.capacity_bytes.saturating_sub(status.free_bytes)
}

/// The state of a drive. No drive counts as online before the first probe.
pub(crate) fn state(sets: &[SetState], set: SetIndex, position: DriveIndex) -> DriveState {
    state_of(sets, set).map_or(DriveState::Offline, |set| set.drive_state(position))
}

/// Describes the drive at a position. The device number is always reported as 0:0.
pub(crate) fn drive(
    places: &DeploymentInventory,
    sets: &[SetState],
    set: SetIndex,
    position: DriveIndex,
) -> Value {
    let location = places.drive(set, position);
    let (pool, set_in_pool) = places.pool_of(set);
    let state = state(sets, set, position);
    let mut drive = json!({
        "endpoint": location.name,
        "path": location.path,
        // The states that MinIO's clients know. They recognize a healing drive by `healing`.
        "state": match state {
            DriveState::Voting | DriveState::Healing => "ok",
            DriveState::Damaged | DriveState::PartlyDamaged => "corrupt",
            DriveState::Joining | DriveState::Offline => "offline",
        },
        "condition": state.name(),
        "local": location.node == places.this,
        "major": 0,
        "minor": 0,
        "used_inodes": 0,
        "pool_index": pool,
        "set_index": set_in_pool,
        "disk_index": position.0,
    });
    if let Some(known) = state_of(sets, set) {
        // The set's map names the drive at this position.
        let member = &known.members[usize::from(position.0)];
        drive["uuid"] = member.drive.to_string().into();
        if let Some(status) = known.status(position) {
            drive["healing"] = (state == DriveState::Healing).into();
            drive["totalspace"] = status.capacity_bytes.into();
            drive["usedspace"] = used_bytes(status).into();
            drive["availspace"] = status.free_bytes.into();
        }
        let fill = known.works.get(&position).and_then(|work| work.fill);
        if let Some(fill) = fill.filter(|_| known.status(position).is_some()) {
            drive["heal_info"] = heal_info(&drive, &fill);
        }
    }
    drive
}

/// The progress of a drive's healing, from which clients estimate the remaining time.
fn heal_info(drive: &Value, fill: &Progress) -> Value {
    json!({
        "id": drive["uuid"],
        "endpoint": drive["endpoint"],
        "path": drive["path"],
        "pool_index": drive["pool_index"],
        "set_index": drive["set_index"],
        "disk_index": drive["disk_index"],
        "started": iso(fill.since.0),
        "last_update": iso(fill.until().0),
        "objects_total_size": fill.all,
        "bytes_done": fill.done,
    })
}

/// All drive positions, ordered by erasure set.
pub(crate) fn all_drive_positions(
    places: &DeploymentInventory,
) -> impl Iterator<Item = (SetIndex, DriveIndex)> + '_ {
    places.sets_in_use().flat_map(|(set, drives)| {
        (0..drives.len() as u8).map(move |position| (set, DriveIndex(position)))
    })
}
