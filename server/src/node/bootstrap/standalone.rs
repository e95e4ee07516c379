//! Bootstrap of a single-node deployment: examines every drive location and formats new erasure
//! sets.

use basalt_cluster::drives::location::LocalDriveLocation;
use basalt_cluster::format::command_line::{Planner, Reports};
use basalt_cluster::format::{Decision, LocationContents, Plan, Step};
use basalt_cluster::local_drives;
use basalt_cluster::supervisor::DriveSupervisor;
use basalt_engine::level::FeatureLevel;
use basalt_engine::runtime::CoreRuntime;
use basalt_engine::seam::{Clock, Random};
use futures_util::future::{join_all, try_join_all};

use super::distributed::{log_formatted, log_misplaced};
use crate::node::drives::new_supervisor;
use crate::node::{DriveSlot, NodeConfig, StartFailure};

/// Formats new erasure sets if needed, and returns the plan for opening the drives.
pub(crate) async fn form(runtime: &CoreRuntime, config: &NodeConfig) -> Result<Plan, StartFailure> {
    let mut found = Vec::new();
    for slots in &config.sets {
        let looks = slots.iter().map(|slot| async move {
            match slot {
                DriveSlot::Here(drive) => {
                    LocalDriveLocation::new(runtime.clone(), drive.clone())
                        .look_with_timeout()
                        .await
                }
                DriveSlot::There(_) => unreachable!("a node alone has every seat"),
            }
        });
        found.push(join_all(looks).await);
    }
    let (here, nodes) = (config.this(), super::distributed::nodes(config, config.this()));
    let reports = Reports {
        found: &found,
        nodes: &nodes,
        pool_sets: &config.pool_sets,
        served: Some(Vec::new()),
    };
    let mut plan =
        match Planner::default().decide(&reports, here, runtime.now(), || runtime.random_u128())? {
            Decision::Start(plan) | Decision::Form(plan) => plan,
            Decision::Wait(waiting) => unreachable!("there is no node to wait for: {waiting}"),
        };
    report_refused(config, &found);
    log_misplaced(config, &found, &plan);
    if plan.forms.is_some() {
        super::takeover::prepare_alone(runtime, config, &mut plan).await?;
        plan.start_at(FeatureLevel::NEWEST);
        found_drives(runtime, &super::drive_paths::by_position(config, &plan), &plan).await?;
        log_formatted(config, &plan);
    }
    Ok(plan)
}

fn report_refused(config: &NodeConfig, found: &[Vec<LocationContents>]) {
    for (slots, found) in config.sets.iter().zip(found) {
        for (slot, found) in slots.iter().zip(found) {
            if let (DriveSlot::Here(drive), LocationContents::Unusable(reason)) = (slot, found) {
                tracing::warn!(drive = %drive.path.display(), reason, last_resort = basalt_cluster::LAST_RESORT, "drive stays offline");
            }
        }
    }
}

/// Formats every new drive, and only then marks them as formed.
async fn found_drives(
    runtime: &CoreRuntime,
    config: &NodeConfig,
    plan: &Plan,
) -> Result<(), StartFailure> {
    let mut founded = Vec::new();
    for (set, steps) in plan.steps.iter().enumerate() {
        for (position, step) in steps.iter().enumerate() {
            let Step::Found(drive) = step else { continue };
            let Some(host) = new_supervisor(runtime, config, plan, set, position) else { continue };
            founded.push((host, *drive, plan.map_to_format(set)));
        }
    }
    let failure = |host: &DriveSupervisor<LocalDriveLocation, CoreRuntime>, error| {
        let drive = host.name();
        StartFailure::Drive { drive, error }
    };
    let format = founded.iter().map(|(host, drive, map)| async move {
        local_drives::format(host, *drive, map.clone()).await.map_err(|error| failure(host, error))
    });
    try_join_all(format).await?;
    let mark = founded.iter().map(|(host, _, _)| async move {
        local_drives::mark_formatted(host).await.map_err(|error| failure(host, error))
    });
    try_join_all(mark).await?;
    Ok(())
}
