//! The supervised drives that one core owns.

use std::collections::BTreeMap;
use std::rc::Rc;

use basalt_engine::drive::ScrubRate;
use basalt_engine::runtime::GlommioRuntime;
use basalt_engine::seam::Spawn;
use basalt_engine::units::{DriveIndex, SetIndex};
use basalt_store::Store;

use crate::drives::location::LocalDriveLocation;
use crate::runner::{Runner, Setting};
use crate::supervisor::DriveSupervisor;
use crate::supervisor::liveness::StallDetector;
use crate::supervisor::replacement::MOUNT_GRACE_PERIOD;

pub type LocalSupervisor = Rc<DriveSupervisor<LocalDriveLocation, GlommioRuntime>>;

/// The supervisors of one core's drives.
pub type CoreSupervisors = Rc<BTreeMap<(SetIndex, DriveIndex), LocalSupervisor>>;

/// Starts supervising and scrubbing each of the core's drives.
pub fn start(
    supervisors: &CoreSupervisors,
    runner: &Runner,
    store: &Store,
    stalls: &StallDetector,
    scrub_rate: &Setting<Option<ScrubRate>>,
) {
    let runtime = store.runtime();
    for supervisor in supervisors.values() {
        runtime.spawn(supervisor.clone().watch(store.clone(), MOUNT_GRACE_PERIOD, stalls.clone()));
        runtime.spawn(supervisor.clone().scrub(runner, store.clone(), scrub_rate.clone()));
    }
}
