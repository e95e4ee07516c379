//! The supervised drives that one core owns. The functions here are not generic and return boxed
//! futures, so that the drive's code is compiled in this crate only.

use std::collections::BTreeMap;
use std::rc::Rc;

use basalt_engine::Error;
use basalt_engine::drive::ScrubRate;
use basalt_engine::request::{Reply, SetMap};
use basalt_engine::runtime::CoreRuntime;
use basalt_engine::seam::Spawn;
use basalt_engine::units::{DriveId, DriveIndex, SetIndex};
use basalt_net::changes::Changes;
use basalt_net::cores::Serve;
use basalt_store::Store;
use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, join_all};

use crate::drives::location::LocalDriveLocation;
use crate::format::Plan;
use crate::pool_change::PoolChange;
use crate::runner::{Runner, Setting};
use crate::supervisor::liveness::StallDetector;
use crate::supervisor::replacement::MOUNT_GRACE_PERIOD;
use crate::supervisor::{AcceptQueue, DriveSupervisor};

pub type LocalSupervisor = Rc<DriveSupervisor<LocalDriveLocation, CoreRuntime>>;

/// The supervisors of one core's drives.
pub type CoreSupervisors = Rc<BTreeMap<(SetIndex, DriveIndex), LocalSupervisor>>;

/// Formats a drive as an initial member of its set.
pub fn format(
    supervisor: &LocalSupervisor,
    drive: DriveId,
    map: SetMap,
) -> LocalBoxFuture<'_, Result<(), Error>> {
    Box::pin(supervisor.found(drive, map))
}

/// Marks a drive as fully formatted, which opening it does.
pub fn mark_formatted(supervisor: &LocalSupervisor) -> LocalBoxFuture<'_, Result<(), Error>> {
    Box::pin(async move {
        let opened = supervisor.open().await;
        supervisor.close().await;
        opened
    })
}

/// Hands the requests of the core's mailbox to its drives.
pub fn serve(supervisors: CoreSupervisors, changes: Changes) -> Serve {
    let queues: BTreeMap<_, _> = supervisors
        .iter()
        .map(|(position, supervisor)| (*position, AcceptQueue::start(supervisor.clone())))
        .collect();
    Rc::new(move |set, drive, request, to| match queues.get(&(set, drive)) {
        Some(queue) => {
            changes.note_request(&request);
            queue.serve(request, to)
        }
        None => {
            let error = Error::Unavailable { reason: "no core of this node owns the drive" };
            to.send(drive, Reply::Failed(error));
            None
        }
    })
}

pub fn open<'a>(supervisors: &'a CoreSupervisors, plan: &'a Plan) -> LocalBoxFuture<'a, ()> {
    Box::pin(join_all(supervisors.values().map(|supervisor| supervisor.start(plan))).map(drop))
}

/// See [`PoolChange::add_to_core`].
pub fn add_pool<'a>(
    change: &'a PoolChange,
    store: &'a Store,
    supervisors: &'a CoreSupervisors,
    watch: &'a dyn Fn(),
) -> LocalBoxFuture<'a, ()> {
    let supervisors = Vec::from_iter(supervisors.values().cloned());
    Box::pin(async move { change.add_to_core(store, &supervisors, watch).await })
}

/// Waits for the shards that are being written.
pub fn drain(supervisors: &CoreSupervisors) -> LocalBoxFuture<'_, ()> {
    let drives = supervisors.values().filter_map(|supervisor| supervisor.drive());
    Box::pin(join_all(drives.map(|drive| drive.drain_staging())).map(drop))
}

pub fn close(supervisors: &CoreSupervisors) -> LocalBoxFuture<'_, ()> {
    Box::pin(join_all(supervisors.values().map(|supervisor| supervisor.close())).map(drop))
}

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
