//! Answers the admin calls that report on the cluster, and those that stop or freeze its nodes.

pub mod activity;
pub mod backup;
mod consent;
pub(crate) mod degraded;
mod drives;
pub(crate) mod heal_sequence;
mod healing;
mod info;
pub mod offline_drives;
pub mod pools;
mod rebalance;
pub mod reshape;
mod scanner;
pub mod sessions;
pub(crate) mod storage;
pub mod takeover;
#[cfg(test)]
mod tests;
pub mod traffic;
mod usage;
pub mod usage_cache;
mod workers;

use std::rc::Rc;
use std::time::Duration;

use basalt_admin_types::pools::PoolStatus;
use basalt_admin_types::service::{NodeResult, ServiceResult};
use basalt_cluster::drive_control::DriveOrder;
use basalt_cluster::health::Overview;
use basalt_cluster::reshape::Reshaper;
use basalt_cluster::shutdown::{Outcomes, ShutdownHandle, connected_nodes, stop_all_nodes};
use basalt_cluster::takeover::router::Router;
use basalt_engine::seam::Clock;
use basalt_engine::units::DeploymentId;
use basalt_iam::policy::action::Action;
use basalt_store::Store;
use futures_util::future::{LocalBoxFuture, join};
use serde_json::json;

use crate::calls::listing::json;
use crate::freeze::FreezeControl;
use crate::metrics::MetricPages;
use usage_cache::UsageCache;

/// After this long, the heal status reports the last known usage, so that a hung drive does not delay it.
const USAGE_WAIT_MAX: Duration = Duration::from_millis(500);

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum StatusQuery {
    /// Nodes, drives, sets and pools.
    Info,
    /// Drives, and how they are used.
    StorageInfo,
    /// Bucket usage and capacity.
    DataUsageInfo,
    /// Sets, and the drives that are healing.
    Healing,
    /// A page of the versions that have less than full redundancy.
    Degraded(degraded::Query),
    Pools,
    Reshape(reshape::ReshapeCall),
    Takeover(takeover::TakeoverCall),
    BeginBackup,
    /// Lets a restored backup replace its original.
    Activate,
    /// Adopts a step of a single node's clock. The request was checked against the one of the node's
    /// two times that is nearer to the caller's.
    ConfirmClock {
        checked_at_ms: u64,
    },
    /// Takes a drive offline, or brings it back online.
    Drive(DriveOrder),
    /// The background workers of this node.
    Workers,
    /// The workers and outbound queues of every node.
    Activity,
    /// How far keys have moved to pools that were added.
    Rebalance,
    /// A heal sequence: the drive state of each version in a bucket.
    Walk(heal_sequence::HealSequenceRequest),
    /// Scanner progress on these `hosts`, or else on all. `is_last` marks the last of the
    /// responses that a client reads.
    Scanning {
        hosts: Vec<String>,
        is_last: bool,
    },
    /// Each set's scan status for the bucket with this name.
    ScanningOf(String),
    /// Restarts or stops every node. A dry run only lists the nodes.
    Service {
        restarts: bool,
        is_dry: bool,
    },
    /// Freezes or unfreezes S3 requests on every node. A dry run only lists the nodes.
    Freeze {
        is_frozen: bool,
        is_dry: bool,
    },
}

impl StatusQuery {
    /// The caller needs permission for one of these actions.
    pub fn actions(&self) -> &'static [Action] {
        match self {
            Self::Info | Self::Workers | Self::Activity => &[Action::ServerInfo],
            Self::Takeover(call) => call.actions(),
            Self::StorageInfo | Self::BeginBackup => &[Action::StorageInfo],
            Self::Activate | Self::ConfirmClock { .. } => &[Action::ConfigUpdate],
            Self::DataUsageInfo => &[Action::DataUsageInfo],
            Self::Healing | Self::Degraded(_) | Self::Walk(_) => &[Action::Heal],
            Self::Pools | Self::Reshape(reshape::ReshapeCall::Status) => {
                &[Action::ServerInfo, Action::Decommission]
            }
            Self::Reshape(_) => &[Action::Decommission],
            Self::Rebalance => &[Action::Rebalance],
            Self::Scanning { .. } | Self::ScanningOf(_) => &[Action::ServerInfo],
            Self::Service { restarts: true, .. } => &[Action::ServiceRestart],
            Self::Service { restarts: false, .. } | Self::Drive(_) => &[Action::ServiceStop],
            Self::Freeze { .. } => &[Action::ServiceFreeze],
        }
    }
}

/// JSON.
pub type ReportFuture = LocalBoxFuture<'static, basalt_store::Result<String>>;

/// Builds status reports on one core.
#[derive(Clone)]
pub struct ClusterStatus {
    store: Store,
    overview: Overview,
    reshaper: Reshaper,
    deployment: DeploymentId,
    region: Option<String>,
    ending: ShutdownHandle,
    freeze: FreezeControl,
    metrics: MetricPages,
    usage_cache: UsageCache,
    /// Set if the deployment was taken over from MinIO.
    takeover: Option<Rc<Router>>,
}

impl ClusterStatus {
    pub fn new(
        store: Store,
        reshaper: Reshaper,
        deployment: DeploymentId,
        region: Option<String>,
        ending: ShutdownHandle,
        freeze: FreezeControl,
        metrics: MetricPages,
    ) -> Self {
        Self {
            store,
            overview: reshaper.overview.clone(),
            reshaper,
            deployment,
            region,
            ending,
            freeze,
            metrics,
            usage_cache: UsageCache::default(),
            takeover: None,
        }
    }

    pub fn with_takeover(self, takeover: Option<Rc<Router>>) -> Self {
        Self { takeover, ..self }
    }

    pub fn answer(self, question: StatusQuery) -> ReportFuture {
        // Boxed, so that the reports are compiled in this crate and not in the caller's.
        Box::pin(self.report(question))
    }

    async fn report(self, question: StatusQuery) -> basalt_store::Result<String> {
        let places = &*self.overview.places;
        match question {
            StatusQuery::Info => {
                let nodes = self.overview.nodes.ask(places.all_nodes()).await;
                // The rest of the report is still useful when too few drives answer to count the usage.
                let (usage, region) = join(self.usage_cache.take(&self.store), self.region()).await;
                let about = info::InfoInputs {
                    nodes: &nodes,
                    deployment: self.deployment,
                    region: region.as_deref(),
                    used: usage.failure.map_or(Ok(&usage.used[..]), |error| Err(error.to_string())),
                    by_set: self.usage_cache.by_set(self.store.sets().indexes()),
                };
                let mut info = self.overview.look(|sets| info::message(places, sets, &about));
                let reporter = self.metrics.activity_reporter();
                offline_drives::explain(&mut info, &self.overview, &reporter).await;
                Ok(json(&info))
            }
            StatusQuery::StorageInfo => {
                Ok(self.overview.look(|sets| storage::message(places, sets)).to_string())
            }
            StatusQuery::DataUsageInfo => {
                let known = self.usage_cache.take(&self.store).await;
                Ok(self.overview.look(|sets| usage::message(sets, &known)).to_string())
            }
            StatusQuery::Healing => {
                let scanned = self.metrics.scanned_versions().await;
                let nodes = self.overview.nodes.ask(places.all_nodes()).await;
                self.store
                    .runtime()
                    .timeout(USAGE_WAIT_MAX, self.usage_cache.take(&self.store))
                    .await;
                let by_set = self.usage_cache.by_set(self.store.sets().indexes());
                let message = |sets: &_| healing::message(places, sets, &nodes, &by_set, scanned);
                Ok(json(&self.overview.look(message)))
            }
            StatusQuery::Degraded(query) => {
                Ok(degraded::page(&self.store, places, query).await?.to_string())
            }
            StatusQuery::Pools => Ok(json(&self.pools().await?)),
            StatusQuery::Reshape(call) => Ok(self.reshape(call).await?.to_string()),
            StatusQuery::Takeover(call) => Ok(self.take_over(call).await?.to_string()),
            StatusQuery::BeginBackup => self.begin_backup().await,
            StatusQuery::Activate => Ok(self.activate().await?.to_string()),
            StatusQuery::ConfirmClock { checked_at_ms } => {
                Ok(self.confirm_clock(checked_at_ms).await?.to_string())
            }
            StatusQuery::Drive(order) => {
                let drive = order.carry_out(&self.store, &self.overview).await;
                let drive = drive.map_err(basalt_store::Error::DriveOrder)?;
                Ok(json!({ "drive": drive, "offline": order.is_offline }).to_string())
            }
            StatusQuery::Workers => {
                let all = self.metrics.workers().await.ok_or(basalt_store::Error::Overloaded)?;
                Ok(workers::message(places, &all).to_string())
            }
            StatusQuery::Activity => {
                let reporter = self.metrics.activity_reporter();
                Ok(reporter.of_cluster(&self.overview.nodes).await.to_string())
            }
            StatusQuery::Rebalance => {
                let about = rebalance::RebalanceInputs::read(&self.store).await?;
                Ok(json(&self.overview.look(|sets| about.message(places, sets))))
            }
            StatusQuery::Walk(asked) => {
                let walks = heal_sequence::HealSequences { store: &self.store, places };
                Ok(walks.answer(asked).await?.to_string())
            }
            StatusQuery::Scanning { hosts, is_last } => {
                let cycles = self.metrics.clone().cycles().await;
                let now = self.store.runtime().wall();
                let message =
                    |sets: &_| scanner::message(places, (sets, &cycles), &hosts, now, is_last);
                Ok(self.overview.look(message).to_string())
            }
            StatusQuery::ScanningOf(bucket) => {
                self.store.buckets().get(&bucket).await?;
                let cycles = self.metrics.clone().cycles().await;
                let now = self.store.runtime().wall();
                Ok(self
                    .overview
                    .look(|sets| scanner::of_bucket(places, sets, &cycles, now))
                    .to_string())
            }
            StatusQuery::Service { restarts, is_dry } => Ok(self.end(restarts, is_dry).await),
            StatusQuery::Freeze { is_frozen, is_dry } => Ok(self.freeze(is_frozen, is_dry).await),
        }
    }
}

impl ClusterStatus {
    async fn pools(&self) -> basalt_store::Result<Vec<PoolStatus>> {
        let (now, places) = (self.store.runtime().wall(), &*self.overview.places);
        let moves = match self.store.sets().may_rebalance() {
            true => Some(rebalance::RebalanceInputs::read(&self.store).await?),
            false => None,
        };
        let mut pools =
            self.overview.look(|sets| pools::message(places, sets, moves.as_ref(), now));
        self.mark_reshaped(&mut pools);
        Ok(pools)
    }

    /// The region from the environment, or else from the stored settings.
    async fn region(&self) -> Option<String> {
        if self.region.is_some() {
            return self.region.clone();
        }
        let stored =
            basalt_iam::identity::stored_settings::load_stored_settings(&self.store).await.ok()?;
        stored.get("site", "region").or(stored.get("region", "name")).map(str::to_owned)
    }

    async fn end(&self, restarts: bool, is_dry: bool) -> String {
        let Overview { nodes, places, .. } = &self.overview;
        let outcomes = stop_all_nodes((nodes, places), (restarts, is_dry), &self.ending).await;
        self.service_results(if restarts { "restart" } else { "stop" }, is_dry, outcomes)
    }

    async fn freeze(&self, is_frozen: bool, is_dry: bool) -> String {
        let outcomes = match is_dry {
            true => connected_nodes(&self.overview.nodes, &self.overview.places),
            false => self.freeze.clone().set_all(is_frozen).await,
        };
        self.service_results(if is_frozen { "freeze" } else { "unfreeze" }, is_dry, outcomes)
    }

    /// The response to a service action, with each node's outcome if it is already known.
    fn service_results(&self, action: &str, is_dry: bool, outcomes: Outcomes) -> String {
        let outcomes = outcomes.into_iter().chain(std::iter::repeat(Ok(())));
        let results = self.overview.places.nodes.iter().zip(outcomes);
        let results =
            results.map(|(node, it)| NodeResult { host: node.endpoint.clone(), err: it.err() });
        let (action, results) = (action.to_owned(), results.collect());
        json(&ServiceResult { action, dry_run: is_dry, results })
    }
}

/// Answers the admin calls that need the state of the node.
pub type NodeQueries = Rc<dyn Fn(StatusQuery) -> ReportFuture>;
