//! The part of a first start that takes over MinIO's drives. The coordinator runs it just before it
//! formats, and from the beginning after any interruption.
//!
//! Invariants: nothing is written until every check has passed. No drive is formatted until all
//! are fenced and a running MinIO has noticed.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use basalt_admin::minio_import;
use basalt_cluster::format::Plan;
use basalt_cluster::peers::connection::NodePeers;
use basalt_cluster::takeover::calls::{Answer, Call, Conclusion, Failure};
use basalt_cluster::takeover::description::Slot;
use basalt_cluster::takeover::marker::{Marker, Stage};
use basalt_cluster::takeover::node::{LocalService, Mode, Node};
use basalt_cluster::takeover::router::{MinioDrives, Router};
use basalt_cluster::takeover::survey::{self, CommandLine, Survey, refused};
use basalt_cluster::takeover::tagged;
use basalt_config::error::CommandError;
use basalt_config::memory::directory_cache_bytes;
use basalt_engine::runtime::CoreRuntime;
use basalt_engine::seam::Clock;
use basalt_engine::units::SetIndex;
use basalt_minio::{Deployment, Kind};

use super::distributed;
use crate::node::{NodeConfig, systemd};

/// MinIO takes no lock on erasure-coded drives, but gives up a fenced one within seconds.
const FENCE_DELAY: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
pub(crate) enum Obstacle {
    #[error("{}", .0.one_line())]
    Refused(CommandError),
    /// Another attempt may succeed.
    #[error("{0}")]
    Unavailable(String),
}

pub(crate) fn node(config: &NodeConfig, mode: Mode) -> Arc<Node> {
    let drives = distributed::local_drive_slots(config).into_iter();
    let drives = drives.map(|(set, at, drive)| (Slot { set: set.0, position: at.0 }, drive));
    let cache_bytes = directory_cache_bytes(config.index_bytes) as usize;
    Node::new(mode, drives, config.minio.fingerprints(), cache_bytes)
}

pub(crate) fn router(
    config: &NodeConfig,
    local: LocalService,
    peers: Option<NodePeers>,
) -> Rc<Router> {
    let this = config.this();
    Router::new(local, this, peers, distributed::nodes(config, this), None)
}

pub(super) fn service(runtime: &CoreRuntime, config: &NodeConfig) -> LocalService {
    LocalService::new(runtime, node(config, Mode::Starting))
}

/// Fails if the coordinator has refused the takeover.
pub(super) fn check_not_refused(local: &LocalService) -> Result<(), CommandError> {
    match local.node.conclusion.get() {
        Some(Conclusion::Refused { what, cause, remedy }) => {
            Err(CommandError::machine(what, cause, remedy))
        }
        _ => Ok(()),
    }
}

/// As [`prepare`], for a node without peers.
pub(super) async fn prepare_alone(
    runtime: &CoreRuntime,
    config: &NodeConfig,
    plan: &mut Plan,
) -> Result<(), CommandError> {
    let router = router(config, service(runtime, config), None);
    prepare(runtime, config, &router, plan).await.map_err(|obstacle| match obstacle {
        Obstacle::Refused(refusal) => refusal,
        Obstacle::Unavailable(cause) => refused(
            cause,
            "check the drives and start again, or go back with `basalt minio revert --offline`",
        ),
    })
}

/// If `plan` founds a deployment on MinIO's drives, fences them and makes it the plan of a
/// takeover. A refusal is sent to all nodes.
pub(super) async fn prepare(
    runtime: &CoreRuntime,
    config: &NodeConfig,
    router: &Rc<Router>,
    plan: &mut Plan,
) -> Result<(), Obstacle> {
    if plan.forms != Some(SetIndex(0)) {
        return Ok(());
    }
    let checked = check(runtime, config, router).await;
    if let Err(Obstacle::Refused(refusal)) = &checked {
        router.call_all(Call::Conclude(refusal.clone().into())).await;
    }
    let Some(Survey { minio, blank, .. }) = checked? else { return Ok(()) };
    plan.deployment = tagged(plan.deployment);
    let kind = minio.layout.kind;
    let marker = Marker { deployment: plan.deployment.to_string(), stage: Stage::Fenced, minio };
    let failures = router.failures(Call::Fence(Box::new(marker))).await;
    if !failures.is_empty() {
        return Err(Obstacle::Unavailable(format!("fencing failed: {}", failures.join("; "))));
    }
    tracing::info!("MinIO is fenced off the drives; `basalt minio revert` returns them");
    for drive in blank.values() {
        tracing::warn!(
            drive,
            "empty drive replaces one of MinIO's, whose shards count as lost; if that drive still \
             exists, see docs/getting-started/migration.md before you convert"
        );
    }
    if kind == Kind::Erasure {
        runtime.sleep(FENCE_DELAY).await;
    }
    Ok(())
}

async fn check(
    runtime: &CoreRuntime,
    config: &NodeConfig,
    router: &Rc<Router>,
) -> Result<Option<Survey>, Obstacle> {
    let Some(survey) = survey(config, router).await? else { return Ok(None) };
    systemd::notify_status("taking over MinIO's drives");
    let (minio, runtime) = (preview(runtime, config, router, &survey), runtime.clone().into());
    let setup = config.minio.for_import(&config.settings.base_config);
    match minio_import::preflight(&runtime, &minio, &setup).await {
        Ok(_) => Ok(Some(survey)),
        Err(minio_import::Error::Unavailable(cause)) => Err(Obstacle::Unavailable(cause)),
        Err(differences @ minio_import::Error::Differs(_)) => Err(Obstacle::Refused(refused(
            differences.to_string(),
            "remove each difference, or accept it with --accept NAME or BASALT_ACCEPT=NAME. This \
             start changed nothing",
        ))),
        Err(findings) => Err(Obstacle::Refused(refused(
            findings.to_string(),
            "correct this, and verify it with `basalt minio check`. This start changed nothing",
        ))),
    }
}

/// `None` if no node has a drive of MinIO.
pub(crate) async fn survey(
    config: &NodeConfig,
    router: &Router,
) -> Result<Option<Survey>, Obstacle> {
    let mut nodes = Vec::new();
    for (name, answer) in router.call_all(Call::Survey).await {
        match answer {
            Ok(Answer::Survey(node)) => nodes.push(node),
            // Such a release does not start on MinIO's drives.
            Ok(_) | Err(Failure::Unsupported) => {}
            Err(failure) => return Err(Obstacle::Unavailable(format!("{name}: {failure}"))),
        }
    }
    let parity = config.adjustable.parity.iter().map(|parity| parity.standard).collect();
    let given = CommandLine { names: &config.names, pool_sets: &config.pool_sets, parity };
    survey::decide(&given, &nodes).map_err(Obstacle::Refused)
}

/// Reads drives that are not taken over yet.
pub(crate) fn preview(
    runtime: &CoreRuntime,
    config: &NodeConfig,
    router: &Rc<Router>,
    survey: &Survey,
) -> Deployment {
    let blank = survey.blank.keys().copied().collect();
    let drives = MinioDrives::preview(Rc::clone(router), survey.minio.clone(), blank);
    config.minio.deployment(runtime, survey.minio.layout.clone(), drives)
}
