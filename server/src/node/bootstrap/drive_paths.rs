//! Assigns each of this node's drive positions the path where its drive is found at start-up, as
//! decided by `basalt_cluster::format::arrangement`. All later code, from bootstrap to metrics, uses
//! those paths.

use std::sync::Arc;

use basalt_cluster::drives::Label;
use basalt_cluster::drives::device::is_device_path;
use basalt_cluster::drives::location::LocalDriveLocation;
use basalt_cluster::format::LocationContents;
use basalt_cluster::format::Plan;
use basalt_cluster::format::arrangement::{self, Move};
use basalt_engine::runtime::CoreRuntime;
use basalt_engine::units::{DeploymentId, DriveIndex, SetIndex};
use futures_util::future::join_all;

use crate::node::{DriveSlot, NodeConfig};

/// Reads the superblocks of this node's drives, and puts the paths in `config` into their order.
pub(crate) async fn arrange(runtime: &CoreRuntime, config: &mut NodeConfig) {
    let look = async |slot: &DriveSlot| match slot {
        DriveSlot::Here(drive) => {
            LocalDriveLocation::new(runtime.clone(), drive.clone()).look_with_timeout().await
        }
        DriveSlot::There(_) => LocationContents::Unreached,
    };
    let found = join_all(config.sets.iter().map(|slots| join_all(slots.iter().map(look)))).await;
    let (slots, names) = (config.sets.clone(), config.names.clone());
    let index =
        |(set, position): arrangement::SetPosition| (usize::from(set.0), usize::from(position.0));
    // The formation refuses that order. The names of block devices, however, can change at a reboot.
    let has_devices =
        slots.iter().flatten().filter_map(DriveSlot::here).any(|it| is_device_path(&it.path));
    if !has_devices && arrangement::are_pools_reordered(&found, &config.pool_sets, Some) {
        return;
    }
    let mut messages = Vec::new();
    for Move { from, to, has_drive } in arrangement::moves(&found) {
        let ((set, position), (to_set, to_position)) = (index(from), index(to));
        config.sets[to_set][to_position] = slots[set][position].clone();
        config.names[to_set][to_position].clone_from(&names[set][position]);
        let (here, former) = (&names[set][position], &names[to_set][to_position]);
        messages.push(match has_drive {
            true => format!("{here} has the drive of {former}"),
            false => format!("{here} takes the place of {former}"),
        });
    }
    if !messages.is_empty() {
        tracing::info!(
            "drives have changed places, and are identified by their superblocks: {}",
            messages.join("; ")
        );
    }
}

/// The configuration with each path at the position that it serves, and no drives for unlisted sets.
pub(crate) fn by_position(config: &NodeConfig, plan: &Plan) -> NodeConfig {
    NodeConfig {
        sets: plan.paths.arrange(&config.sets),
        names: plan.paths.arrange(&config.names),
        ..config.clone()
    }
}

/// Logs where the plan differs from the command line.
pub(crate) fn log_plan(config: &NodeConfig, plan: &Plan) {
    let name = |(set, drive): arrangement::SetPosition| {
        &config.names[usize::from(set.0)][usize::from(drive.0)]
    };
    let moved: Vec<String> = plan
        .paths
        .iter()
        .filter_map(|one| {
            let usual = (plan.paths.listed_number(one.served.0), one.served.1);
            (one.listed != usual)
                .then(|| format!("{} takes the place of {}", name(one.listed), name(usual)))
        })
        .collect();
    if !moved.is_empty() {
        tracing::info!(
            "drives have moved, and are identified by their superblocks: {}",
            moved.join("; ")
        );
    }
    if plan.paths.unlisted().count() < plan.removed.set_count()
        && config.reshape.layout.reshape().is_none()
    {
        tracing::warn!(
            "a decommissioned pool is still on the command line and is not used; remove it, and restart one node at a time. If it is a new pool, make its drives available first"
        );
    }
}

/// Records for each drive location the expected drive and the node's other paths.
pub(crate) fn label(config: &mut NodeConfig, deployment: DeploymentId) {
    let drives = config.sets.iter().flatten().filter_map(DriveSlot::here);
    let paths: Arc<[_]> = drives.map(|drive| drive.path.clone()).collect();
    for (slots, set) in config.sets.iter_mut().zip((0..).map(SetIndex)) {
        for (slot, position) in slots.iter_mut().zip((0..).map(DriveIndex)) {
            if let DriveSlot::Here(drive) = slot {
                drive.terms.accepts_minio = false;
                drive.label = Some(Label { deployment, set, position, paths: Arc::clone(&paths) });
            }
        }
    }
}
