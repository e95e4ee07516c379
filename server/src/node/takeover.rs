//! Runs a node of a deployment that was taken over from MinIO: attaches MinIO's drives to every
//! core, imports, and follows the phase of the takeover.
//!
//! Invariants: a core starts no worker of an erasure set before it is attached. The node admits no
//! client before all its cores are attached and the import is complete.

use std::path::PathBuf;
use std::rc::Rc;
use std::sync::atomic::{AtomicU16, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use basalt_admin::minio_import;
use basalt_cluster::drives::hung::is_hung;
use basalt_cluster::format::{BOOTSTRAP_COORDINATOR, Plan};
use basalt_cluster::peers::connection::NodePeers;
use basalt_cluster::takeover::calls::Call;
use basalt_cluster::takeover::gate::Admission;
use basalt_cluster::takeover::marker::{Marker, Stage};
use basalt_cluster::takeover::node::{LocalService, Mode, Node};
use basalt_cluster::takeover::router::{MinioDrives, Router};
use basalt_cluster::takeover::{fence, is_takeover};
use basalt_config::error::CommandError;
use basalt_engine::backoff::Backoff;
use basalt_engine::runtime::{CoreId, CoreRuntime};
use basalt_engine::seam::{Clock, Random, Spawn};
use basalt_engine::units::SetIndex;
use basalt_http::server::Server;
use basalt_jobs::Jobs;
use basalt_minio::Deployment;
use basalt_net::cores::CoreMailbox;
use basalt_store::Store;
use basalt_store::minio::Phase;

use super::bootstrap::{distributed, takeover as bootstrap};
use super::{DriveSlot, NodeConfig, Shared, systemd};

/// The cluster record with MinIO's layout, for nodes whose drives have no marker.
const DESCRIPTION: &str = "minio/description";
const START_POLL_INTERVAL: Duration = Duration::from_millis(20);
const PHASE_POLL_INTERVAL: Duration = Duration::from_millis(500);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// How often a wait is logged, and replacement drives get their markers.
const REPEAT_INTERVAL: Duration = Duration::from_secs(5);

/// The state that a node's cores share.
pub(super) struct NodeTakeover {
    node: Arc<Node>,
    paths: Vec<PathBuf>,
    attached_cores: AtomicU16,
    /// Why the node has stopped itself.
    refusal: OnceLock<CommandError>,
}

impl NodeTakeover {
    /// `None` unless the deployment was taken over. This call blocks.
    pub(super) fn of(config: &NodeConfig, plan: &Plan) -> Result<Option<Arc<Self>>, CommandError> {
        if !is_takeover(plan.deployment) {
            return Ok(None);
        }
        let drives = config.sets.iter().flatten().filter_map(DriveSlot::here);
        let takeover = Self {
            node: bootstrap::node(config, Mode::Running),
            paths: drives.map(|drive| drive.path.clone()).collect(),
            attached_cores: AtomicU16::new(0),
            refusal: OnceLock::new(),
        };
        // Without a readable marker, the cluster record is used.
        let responding = takeover.paths.iter().filter(|path| !is_hung(path));
        let markers = responding.filter_map(|path| Marker::read(path).ok()?);
        let markers = markers.filter(|marker| marker.deployment == plan.deployment.to_string());
        if let Some(marker) = markers.max_by_key(|marker| marker.stage) {
            let stage = marker.stage;
            // Conversion may have finished since the marker was written; the cluster record decides.
            if let (Err(refusal), Stage::Fenced) = (takeover.adopt(config, marker), stage) {
                return Err(refusal);
            }
        }
        Ok(Some(Arc::new(takeover)))
    }

    fn adopt(&self, config: &NodeConfig, marker: Marker) -> Result<(), CommandError> {
        if marker.stage != Stage::Converted {
            config.minio.require_master_keys(&marker.minio)?;
        }
        self.node.takeover.get_or_init(|| Arc::new(marker));
        Ok(())
    }

    /// Completes a revert once the drives are closed.
    pub(super) fn finish(&self) -> Result<(), CommandError> {
        if self.node.gate.admission() == Admission::Reads && fence::finish_revert(&self.paths)? {
            tracing::info!("this node's drives are returned to MinIO");
        }
        self.refusal.get().cloned().map_or(Ok(()), Err)
    }
}

/// Attaches MinIO's drives to this core, at once if their layout is known. Returns the core's
/// router, or `None` unless the deployment was taken over.
pub(super) fn attach(
    runtime: &CoreRuntime,
    shared: &Arc<Shared>,
    store: &Store,
    peers: Option<NodePeers>,
    mailbox: &CoreMailbox,
) -> Option<Rc<Router>> {
    let takeover = shared.takeover.clone()?;
    let node = Arc::clone(&takeover.node);
    let (local, this) = (LocalService::new(runtime, node.clone()), shared.config.this());
    let owners = distributed::nodes(&shared.config, this);
    let router = Router::new(local, this, peers, owners, Some(mailbox.clone()));
    let (shared, minio, used) = (Arc::clone(shared), store.minio(), Rc::clone(&router));
    let runtime = runtime.clone();
    when(
        store,
        move || node.takeover.get().is_some(),
        move || {
            let (deployment, drives) = deployment(&runtime, &shared, &used);
            minio.attach(deployment, drives);
            takeover.attached_cores.fetch_add(1, SeqCst);
        },
    );
    Some(router)
}

fn deployment(
    runtime: &CoreRuntime,
    shared: &Shared,
    router: &Rc<Router>,
) -> (Deployment, Rc<MinioDrives>) {
    let minio = &router.local.node.takeover.get().expect("the layout is known").minio;
    let drives = MinioDrives::new(Rc::clone(router), minio.clone());
    let (mut decommissioned, mut first_set) = (Vec::new(), 0);
    for (index, pool) in minio.layout.pools.iter().enumerate() {
        if shared.plan.removed.contains(SetIndex(first_set)) {
            decommissioned.push(index);
        }
        first_set += pool.sets;
    }
    let all = shared.config.minio.deployment(runtime, minio.layout.clone(), drives.clone());
    (all.without_pools(&decommissioned), drives)
}

/// Calls `start` once this core can read MinIO's drives; without a takeover, at once.
pub(super) fn when_attached(shared: &Shared, store: &Store, start: impl FnOnce() + 'static) {
    let minio = shared.takeover.as_ref().map(|_| store.minio());
    when(store, move || minio.as_ref().is_none_or(|minio| minio.is_attached()), start);
}

/// Calls `start` once the import is complete, unless it was reverted; without a takeover, at once.
pub(super) fn when_serving(shared: &Shared, store: &Store, start: impl FnOnce() + 'static) {
    let takeover = shared.takeover.clone();
    when(store, move || takeover.as_ref().is_none_or(|it| it.node.gate.is_ready()), start);
}

pub(super) async fn await_serving(shared: &Shared, runtime: &CoreRuntime) {
    until(runtime, || shared.takeover.as_ref().is_none_or(|it| it.node.gate.is_ready())).await;
}

/// Whether the node still rejects all requests, because it does not know the takeover's phase.
pub(super) fn admits_nothing(shared: &Shared) -> bool {
    shared.takeover.as_ref().is_some_and(|it| it.node.gate.admission() == Admission::Nothing)
}

fn when(store: &Store, holds: impl Fn() -> bool + 'static, act: impl FnOnce() + 'static) {
    if holds() {
        return act();
    }
    let runtime = store.runtime().clone();
    store.runtime().spawn(async move {
        until(&runtime, holds).await;
        act();
    });
}

async fn until(clock: &impl Clock, holds: impl Fn() -> bool) {
    while !holds() {
        clock.sleep(START_POLL_INTERVAL).await;
    }
}

/// Puts the node's gate before this core's requests. The first core opens and closes it.
pub(super) fn follow(
    runtime: &CoreRuntime,
    shared: &Arc<Shared>,
    server: &Server,
    router: Option<Rc<Router>>,
) {
    let Some((takeover, router)) = shared.takeover.clone().zip(router) else { return };
    server.set_takeover_gate(Arc::clone(&takeover.node.gate));
    if server.store().runtime().core() == CoreId(0) {
        let (runtime, shared) = (runtime.clone(), Arc::clone(shared));
        let follower = Follower { runtime, shared, takeover, router, server: server.clone() };
        server.store().runtime().spawn(follower.run());
    }
}

struct Follower {
    runtime: CoreRuntime,
    shared: Arc<Shared>,
    takeover: Arc<NodeTakeover>,
    router: Rc<Router>,
    server: Server,
}

type Outcome<T> = Result<T, Box<dyn std::error::Error>>;

impl Follower {
    async fn run(self) {
        let (runtime, node) = (self.server.store().runtime(), &self.takeover.node);
        let marker = match node.takeover.get() {
            Some(marker) => Marker::clone(marker),
            None => self.retry(async || self.stored_marker().await).await,
        };
        if let Err(refusal) = self.takeover.adopt(&self.shared.config, marker.clone()) {
            self.takeover.refusal.get_or_init(|| refusal);
            return self.shared.ending.end(false);
        }
        until(runtime, || self.takeover.attached_cores.load(SeqCst) == self.shared.config.cores)
            .await;
        let mut phase = match marker.stage {
            Stage::Converted => Phase::Converted,
            _ => self.retry(async || self.import(&marker).await).await,
        };
        let mut marked = None;
        loop {
            node.gate.advance(match phase {
                Phase::Importing => Admission::Nothing,
                Phase::Serving => Admission::Revertible,
                Phase::Converting | Phase::Converted => Admission::Everything,
                Phase::Reverted => Admission::Reads,
            });
            if marked.is_none_or(|(before, _)| before != phase) {
                announce(phase);
                marked = None;
            }
            if marked.is_none_or(|(_, at)| runtime.now().since(at) >= REPEAT_INTERVAL) {
                // The supervisor reports drives that are offline.
                let outcome = self.router.call_here(Call::Mark(stage_of(phase))).await;
                if phase == Phase::Reverted || (phase == Phase::Converted && outcome.is_ok()) {
                    return;
                }
                marked = Some((phase, runtime.now()));
            }
            runtime.sleep(PHASE_POLL_INTERVAL).await;
            phase = self.phase().await.unwrap_or(phase);
        }
    }

    async fn phase(&self) -> Outcome<Phase> {
        let minio = self.server.store().minio();
        let phase = minio.state().await?.map_or(Phase::Importing, |state| state.phase);
        if phase == Phase::Reverted {
            // A read may see a change that is undecided, and the gate never reopens.
            minio.revert().await?;
        }
        Ok(phase)
    }

    async fn stored_marker(&self) -> Outcome<Marker> {
        let stored = self.server.store().values().get(DESCRIPTION).await?;
        let minio = serde_json::from_slice(&stored.ok_or("MinIO's layout is not stored yet")?)?;
        let deployment = self.shared.plan.deployment.to_string();
        Ok(Marker { deployment, stage: stage_of(self.phase().await?), minio })
    }

    /// Returns the phase after the import. Only the first node imports, so no delayed write of
    /// another node can undo a client's change.
    async fn import(&self, marker: &Marker) -> Outcome<Phase> {
        if self.router.this == BOOTSTRAP_COORDINATOR && self.phase().await? == Phase::Importing {
            let (store, config) = (self.server.store(), &self.shared.config);
            systemd::notify_status("importing MinIO's users and settings");
            let before = store.values().get_for_update(DESCRIPTION).await?;
            store.values().update(before, Some(serde_json::to_vec(&marker.minio)?.into())).await?;
            // MinIO has filled its pools by capacity, and conversion has little space to spare.
            let sets = marker.minio.sets.iter().zip(&config.adjustable.parity);
            let usable = sets.map(|(set, parity)| {
                set.drive_bytes * (set.positions.len() as u64 - u64::from(parity.standard))
            });
            store.rebalancer().assign_by_capacity(&usable.collect::<Vec<_>>()).await?;
            let (minio, _) = deployment(&self.runtime, &self.shared, &self.router);
            let setup = config.minio.for_import(&config.settings.base_config);
            if let Err(error) =
                minio_import::run(store, self.server.identities(), &minio, &setup, true).await
            {
                store.runtime().sleep(RETRY_INTERVAL).await;
                return Err(format!("the import failed and is retried: {error}").into());
            }
        }
        match self.phase().await? {
            Phase::Importing => {
                Err("the first node is importing MinIO's users and settings".into())
            }
            phase => Ok(phase),
        }
    }

    async fn retry<T>(&self, attempt: impl AsyncFn() -> Outcome<T>) -> T {
        let runtime = self.server.store().runtime();
        let backoff = Backoff::new(START_POLL_INTERVAL, PHASE_POLL_INTERVAL);
        let (mut logged_at, mut retry) = (runtime.now(), 0);
        loop {
            match attempt().await {
                Ok(result) => return result,
                Err(error) if runtime.now().since(logged_at) >= REPEAT_INTERVAL => {
                    tracing::warn!("not serving yet: {error}");
                    systemd::notify_status(&format!("not serving yet: {error}"));
                    logged_at = runtime.now();
                }
                Err(_) => {}
            }
            runtime.sleep(backoff.delay(retry, runtime.random_u64())).await;
            retry += 1;
        }
    }
}

/// The drives of a reverted takeover stay fenced until the command has listed the changes.
fn stage_of(phase: Phase) -> Stage {
    match phase {
        Phase::Importing | Phase::Serving | Phase::Reverted => Stage::Fenced,
        Phase::Converting => Stage::Converting,
        Phase::Converted => Stage::Converted,
    }
}

fn announce(phase: Phase) {
    match phase {
        Phase::Serving => tracing::info!(
            "serving from MinIO's files; continue with `basalt minio convert start`, or go back \
             with `basalt minio revert`"
        ),
        Phase::Reverted => tracing::warn!(
            "writes are rejected, because a revert has begun; if it was interrupted, repeat \
             `basalt minio revert`"
        ),
        Phase::Importing | Phase::Converting | Phase::Converted => {}
    }
}
