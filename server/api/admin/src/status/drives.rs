//! Describes drives for the admin API.

use basalt_admin_types::drives::{Drive, HealProgress};
use basalt_cluster::health::{DriveState, SetState, state_of};
use basalt_cluster::layout::DeploymentInventory;
use basalt_encoding::date::iso;
use basalt_engine::request::DriveStatus;
use basalt_engine::units::{DriveIndex, SetIndex};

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
) -> Drive {
    let location = places.drive(set, position);
    let (pool, set_in_pool) = places.pool_of(set);
    let state = state(sets, set, position);
    // The states that MinIO's clients know. They recognize a healing drive by `healing`.
    let minio_state = match state {
        DriveState::Voting | DriveState::Healing => "ok",
        DriveState::Damaged | DriveState::PartlyDamaged => "corrupt",
        DriveState::Joining | DriveState::Offline => "offline",
    };
    let known = state_of(sets, set);
    // The set's map names the drive at this position.
    let uuid = known.map(|set| set.members[usize::from(position.0)].drive.to_string());
    let status = known.and_then(|set| set.status(position));
    let fill = known.and_then(|set| set.works.get(&position)?.fill).filter(|_| status.is_some());
    let heal_info = fill.zip(uuid.clone()).map(|(fill, id)| HealProgress {
        id,
        endpoint: location.name.clone(),
        path: location.path.clone(),
        pool_index: pool,
        set_index: set_in_pool,
        disk_index: position.0,
        started: iso(fill.since.0),
        last_update: iso(fill.until().0),
        objects_total_size: fill.all,
        bytes_done: fill.done,
    });
    Drive {
        endpoint: location.name.clone(),
        path: location.path.clone(),
        state: minio_state.to_owned(),
        condition: state.name().to_owned(),
        local: location.node == places.this,
        pool_index: pool,
        set_index: set_in_pool,
        disk_index: position.0,
        uuid,
        healing: status.map(|_| state == DriveState::Healing),
        totalspace: status.map(|status| status.capacity_bytes),
        usedspace: status.map(used_bytes),
        availspace: status.map(|status| status.free_bytes),
        heal_info,
        ..Drive::default()
    }
}

/// All drive positions, ordered by erasure set.
pub(crate) fn all_drive_positions(
    places: &DeploymentInventory,
) -> impl Iterator<Item = (SetIndex, DriveIndex)> + '_ {
    places.sets_in_use().flat_map(|(set, drives)| {
        (0..drives.len() as u8).map(move |position| (set, DriveIndex(position)))
    })
}
