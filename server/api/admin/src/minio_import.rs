//! Checks and imports the identities, settings and buckets on MinIO's drives.
//!
//! [`preflight`] turns MinIO's documents into a [`Plan`] of validated records, without a store.
//! [`run`] stores that plan, and [`check`] adds a scan of the objects. None of them contacts a
//! tier, replication target, webhook or identity provider.
//!
//! Invariant: whatever is not in the plan is named in a [`Finding`]. It is a refusal if serving
//! without it would widen access, weaken the protection of data or make objects unreadable. Anything
//! else that clients would notice is a [`Difference`], which the operator has to accept.

mod buckets;
mod differences;
mod effective;
mod estimate;
mod findings;
mod identities;
mod lifecycle;
mod plan;
mod policies;
mod report;
mod scan;
mod settings;
mod unsupported;
mod write;

use std::sync::Arc;

use basalt_cluster::takeover::space::FileSystemShare;
use basalt_engine::handle::RuntimeHandle;
use basalt_iam::identity::Identities;
use basalt_minio::{Deployment, DriveId};
use basalt_settings::BaseConfig;
use basalt_store::Store;
use futures_util::future::LocalBoxFuture;

pub use differences::{Accepted, Difference};
pub use estimate::{Measurement, SetSpace, TimeEstimate};
pub use findings::{Error, Finding};
pub use plan::{Counts, Plan};
pub use report::Report;
pub use scan::{ObjectCounts, Progress};

/// The parts of a node's configuration that decide what can be imported.
#[derive(Clone)]
pub struct Setup {
    pub root_user: String,
    /// The names in the users file.
    pub file_users: Vec<String>,
    /// The name of the master key.
    pub master_key: Option<String>,
    pub has_key_service: bool,
    pub base_config: Arc<BaseConfig>,
    pub accepted: Accepted,
    /// Each pool as the command line names it.
    pub pool_arguments: Vec<String>,
}

/// Reads and validates everything but the objects.
pub fn preflight<'a>(
    runtime: &'a RuntimeHandle,
    minio: &'a Deployment,
    setup: &'a Setup,
) -> LocalBoxFuture<'a, Result<Plan, Error>> {
    Box::pin(async move {
        let plan = Plan::read(runtime, minio, setup).await?;
        plan.findings.verdict().map(|()| plan)
    })
}

/// Returns when the import has ended. It can be repeated after an error or a crash.
///
/// Exactly one core of the deployment `is_importer`, the same at every start; the others only wait.
/// A second importer could stall, and then restore a user whom an administrator has removed since.
pub fn run<'a>(
    store: &'a Store,
    identities: &'a Identities,
    minio: &'a Deployment,
    setup: &'a Setup,
    is_importer: bool,
) -> LocalBoxFuture<'a, Result<(), Error>> {
    Box::pin(async move {
        if !is_importer {
            return write::await_import(store).await;
        }
        if write::has_ended(store).await? {
            return Ok(());
        }
        // The differences were accepted before the drives were fenced, perhaps by an earlier start.
        let plan = Plan::read(store.runtime(), minio, setup).await?;
        plan.findings.require_no_refusals()?;
        write::import(store, identities, setup, &plan).await
    })
}

/// Reports what a takeover would find, refusals included. It reads the metadata of every object
/// and the data of a sample, and calls `progress` about once a second.
pub fn check<'a>(
    runtime: &'a RuntimeHandle,
    minio: &'a Deployment,
    setup: &'a Setup,
    drives: &'a [(DriveId, FileSystemShare)],
    progress: &'a dyn Fn(&Progress),
) -> LocalBoxFuture<'a, Result<Report, Error>> {
    Box::pin(async move {
        let plan = Plan::read(runtime, minio, setup).await?;
        let mut scan = scan::scan(runtime, minio, &plan, progress).await?;
        let time = estimate::time(runtime, minio, &mut scan).await;
        Ok(Report {
            is_refused: plan.findings.verdict().is_err(),
            root_access: plan.settings.effective.as_ref().is_none_or(|it| it.permits_root),
            compression: plan
                .settings
                .effective
                .as_ref()
                .is_some_and(|it| it.compression.is_some()),
            targets: Vec::from_iter(
                plan.settings
                    .effective
                    .iter()
                    .flat_map(|it| it.events.iter().chain(&it.audits))
                    .cloned(),
            ),
            found: plan.counts(),
            space: estimate::space(&scan.sets, drives),
            empty_drives: Vec::new(),
            time,
            objects: scan.counts,
            scan_seconds: scan.elapsed.as_secs_f64(),
            problems: scan.problems,
            refusals: plan.findings.refusals,
            left_behind: plan.findings.left_behind,
            differences: plan.findings.differences,
        })
    })
}
