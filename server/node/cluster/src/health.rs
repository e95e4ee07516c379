//! Each core's snapshot of the state of all erasure sets, and the health checks based on it.
//!
//! One core polls all drives ([`probe`]) and sends the result to the others. [`state`] interprets
//! the responses. In an idle cluster, each node polls only its own drives ([`local_changes`]).

mod backlog;
mod capacity;
mod copied;
mod impairments;
pub(crate) mod links;
pub mod local_changes;
pub mod maintenance;
mod minio_files;
pub mod peer_check;
mod probe;
pub mod progress;
mod readiness;
mod state;
mod state_log;
pub mod testing;

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use basalt_engine::runtime::core_queue::{CoreReceiver, Outbox, outbox};
use basalt_engine::runtime::{CoreId, CoreRuntime};
use basalt_engine::seam::Clock;
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DriveIndex, SetIndex};
use basalt_sets::warnings::Warning;
use basalt_store::Store;
use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, WeakShared, join_all};

use crate::connectivity::Connectivity;
use crate::layout::DeploymentInventory;
use crate::peers::nodes::Nodes;
use crate::takeover::router::Router;
use backlog::Backlog;
use capacity::{LastReported, SharedSpace};
use maintenance::MaintenanceBlocker;
use minio_files::MinioFiles;
use progress::SetProgress;
use readiness::Readiness;
use state_log::Redundancy;

pub use capacity::Capacity;
pub use minio_files::MinioRedundancy;
pub use state::{DriveState, SetState, State};

const REFRESH: Duration = Duration::from_secs(1);

/// Snapshots queued for a core, which needs only the latest.
const QUEUE_SNAPSHOTS: usize = 4;

/// The state of all erasure sets at the last poll.
pub type SetsSnapshot = Arc<Vec<SetState>>;

type Check = WeakShared<LocalBoxFuture<'static, Result<(), MaintenanceBlocker>>>;

/// A snapshot has no removed or pending sets, and none at all before the first poll.
pub fn state_of(sets: &[SetState], set: SetIndex) -> Option<&SetState> {
    sets.binary_search_by_key(&set, |state| state.set).ok().map(|at| &sets[at])
}

pub fn queues(cores: u16) -> (Outbox<SetsSnapshot>, Vec<CoreReceiver<SetsSnapshot>>) {
    outbox(cores, QUEUE_SNAPSHOTS)
}

#[derive(Clone)]
pub struct Overview {
    sets: Rc<RefCell<SetsSnapshot>>,
    /// The maintenance check that runs on this core.
    check: Rc<RefCell<Option<Check>>>,
    pub places: Rc<DeploymentInventory>,
    pub nodes: Nodes,
}

impl Overview {
    /// No state is known before the first poll.
    pub fn new(
        runtime: &CoreRuntime,
        places: Rc<DeploymentInventory>,
        nodes: Nodes,
        looks: CoreReceiver<SetsSnapshot>,
    ) -> Self {
        let overview = Self { sets: Rc::default(), check: Rc::default(), places, nodes };
        let sets = overview.sets.clone();
        let places = overview.places.clone();
        looks.attach(runtime, move |fresh| {
            let all = (0..places.drives.len() as u16).map(SetIndex);
            places.removed.replace(all.filter(|set| state_of(&fresh, *set).is_none()).collect());
            sets.replace(fresh);
        });
        overview
    }

    /// Probes the sets while the core runs, logs changes of state, and sends each snapshot to every core.
    pub async fn watch(
        self,
        store: Store,
        takeover: Option<Rc<Router>>,
        looks: Outbox<SetsSnapshot>,
        cores: u16,
    ) {
        let publish = |sets: SetsSnapshot| {
            for core in 0..cores {
                // A core whose queue is full gets the next snapshot.
                let _ = looks.post(CoreId(core), Arc::clone(&sets));
            }
        };
        probe::await_comparisons(&store).await;
        poll_forever(store, takeover, self.places, self.nodes.connectivity(), publish).await;
    }

    /// Only the maintenance check asks drives; the other answers come from the last poll.
    pub async fn health(&self, store: &Store, question: Health) -> HealthResponse {
        let mut answer = self.look(|sets| health(sets, &self.places, question));
        let warnings = store.sets().warnings();
        let shown = Warning::ALL.into_iter().filter(|_| question != Health::Live);
        answer.headers.extend(shown.filter_map(|it| Some((it.header(), warnings.summary(it)?))));
        if question == Health::ClusterWithoutNode
            && let Err(obstacle) = self.check_maintenance(store).await
        {
            answer.is_good = false;
            answer.headers.push(("x-basalt-maintenance", obstacle.text("this node")));
        }
        answer
    }

    /// The question needs no credentials, so callers that overlap share one check.
    async fn check_maintenance(&self, store: &Store) -> Result<(), MaintenanceBlocker> {
        let running = self.check.borrow().as_ref().and_then(WeakShared::upgrade);
        let check = running.unwrap_or_else(|| {
            let (store, this) = (store.clone(), self.clone());
            let last = Arc::clone(&self.sets.borrow());
            let check = async move {
                let call = |node, call| this.nodes.call(node, call);
                let verdict = maintenance::check(&store, &this.places, &last, &call).await;
                this.check.take();
                verdict
            };
            let check = check.boxed_local().shared();
            self.check.replace(check.downgrade());
            check
        });
        check.await
    }

    /// The maintenance check for some of this node's drives.
    pub(crate) async fn check_drives(
        &self,
        store: &Store,
        stopping: &dyn Fn(SetIndex) -> DriveSet,
    ) -> Result<(), MaintenanceBlocker> {
        let last = Arc::clone(&self.sets.borrow());
        let call = |node, call| self.nodes.call(node, call);
        maintenance::check_drives(store, &self.places, &last, stopping, &call).await
    }

    /// Whether a drive answers requests now.
    pub(crate) async fn serves(&self, store: &Store, (set, drive): (SetIndex, DriveIndex)) -> bool {
        probe::drives(store, &self.places, set).await.drive_state(drive) != DriveState::Offline
    }

    /// Shows the sets, as they were when last asked.
    pub fn look<T>(&self, look: impl FnOnce(&[SetState]) -> T) -> T {
        look(&self.sets.borrow())
    }
}

/// Polls all drives every second, except while they are healthy and no node announces a change.
pub async fn poll_forever(
    store: Store,
    takeover: Option<Rc<Router>>,
    places: Rc<DeploymentInventory>,
    connectivity: Connectivity,
    publish: impl Fn(SetsSnapshot),
) {
    let runtime = store.runtime();
    let minio_files = MinioFiles::watch(&store, takeover).await;
    let shared_space = SharedSpace::of(&places);
    let mut redundancy = Redundancy::new(places.clone());
    let mut readiness = Readiness::new(connectivity);
    let mut impairments = impairments::Impairments::default();
    let mut backlogs: Vec<Backlog> = (0..store.sets().count()).map(|_| Backlog::new()).collect();
    let mut copies = Vec::from_iter(backlogs.iter().map(|_| copied::CopyCheck::default()));
    let mut capacities = vec![LastReported::default(); store.sets().count().into()];
    let (mut looked, mut works) =
        (runtime.now(), vec![SetProgress::new(); store.sets().count().into()]);
    loop {
        let began = runtime.now();
        let sets =
            (0..).map(SetIndex).zip(&mut backlogs).filter(|(set, _)| store.sets().is_in_use(*set));
        let fresh = sets.map(|(set, backlog)| probe::look(&store, &places, set, backlog));
        let mut fresh = join_all(fresh).await;
        readiness.update(&places, &mut fresh).await;
        let elapsed = runtime.now().since(std::mem::replace(&mut looked, runtime.now()));
        for set in &mut fresh {
            set.copy = copies[usize::from(set.set.0)].verdict(&store, set).await;
            minio_files.add_to(set);
            shared_space.divide(set, |other| store.sets().is_in_use(other));
            let works = &mut works[usize::from(set.set.0)];
            *works = progress::update_progress(std::mem::take(works), set, elapsed, runtime.wall());
            set.works.clone_from(works);
            set.capacity = capacities[usize::from(set.set.0)].update(set);
            progress::log_progress(set, &places, elapsed);
        }
        let fresh = Arc::new(fresh);
        redundancy.see(&fresh);
        publish(Arc::clone(&fresh));
        impairments.update((&store, &places), &fresh, &readiness.missing_links);
        let is_at_rest = fresh.iter().all(|set| set.is_at_rest() && redundancy.has_logged(set))
            && readiness.is_at_rest()
            && !impairments.has_scores()
            && !minio_files.is_active();
        runtime.sleep(readiness.early_pause().unwrap_or(REFRESH)).await;
        // A conversion may begin or end during the pause.
        if is_at_rest && !minio_files.is_active() {
            store.sets().await_change_since(began).await;
        }
    }
}

/// The result according to the last poll. A node that may be stopped has to pass [`maintenance::check`] as well.
pub fn health(sets: &[SetState], places: &DeploymentInventory, question: Health) -> HealthResponse {
    let state = State::of_all(sets);
    let torn = sets.iter().map(SetState::torn_drives).sum::<usize>();
    let is_good = match question {
        Health::Live => true,
        Health::Ready => !sets.is_empty() && !sets.iter().any(|set| set.is_cut_off),
        // Unlike other degraded sets, a torn one has lost objects that no healing brings back.
        Health::Cluster | Health::ClusterWithoutNode => state.can_write() && torn == 0,
        Health::ClusterRead => state.can_read(),
    };
    let most = |number: fn(&SetState) -> usize| {
        sets.iter().map(number).max().unwrap_or_default().to_string()
    };
    let mut headers = Vec::new();
    match question {
        Health::Live => return HealthResponse { is_good, headers },
        Health::Ready => {
            if !is_good {
                headers.push(("x-minio-server-status", "offline".to_owned()));
            }
        }
        Health::Cluster | Health::ClusterWithoutNode => {
            headers.push(("x-minio-write-quorum", most(SetState::write_quorum)));
            let defaults = places.has_default_classes().to_string();
            headers.push(("x-minio-storage-class-defaults", defaults));
        }
        Health::ClusterRead => {
            headers.push(("x-minio-read-quorum", most(SetState::read_quorum)));
        }
    }
    headers.push(("x-basalt-state", state.name().to_owned()));
    let healing: usize = sets.iter().map(SetState::healing).sum();
    if healing > 0 {
        headers.push(("x-minio-healing-drives", healing.to_string()));
    }
    if torn > 0 {
        headers.push(("x-basalt-torn-drives", torn.to_string()));
    }
    let pending: u64 = sets.iter().filter(|set| set.has_backlog).map(SetState::unsettled).sum();
    if pending > 0 {
        headers.push(("x-basalt-pending-heal", pending.to_string()));
    }
    HealthResponse { is_good, headers }
}

#[cfg(test)]
mod tests;

/// The kind of health check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Health {
    /// The process serves.
    Live,
    /// It can take requests, and is not cut off from the other nodes.
    Ready,
    /// Every set can be written, and none is on a torn copy.
    Cluster,
    /// Every set can be written, and every object read, without this node.
    ClusterWithoutNode,
    /// Every set can be read.
    ClusterRead,
}

/// The result of a health check.
#[derive(Clone, Debug, Default)]
pub struct HealthResponse {
    pub is_good: bool,
    /// What monitoring reads, by header.
    pub headers: Vec<(&'static str, String)>,
}
