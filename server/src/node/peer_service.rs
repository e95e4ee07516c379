//! Answers the requests and calls of other nodes.

use basalt_admin::status::activity::{self, ActivityReporter};
use basalt_admin::status::{offline_drives, sessions, traffic};
use basalt_cluster::format::command_line::Paths;
use basalt_sets::payload::delegation::Job;
use basalt_sets::sets::client_impact::CLIENTS_REPORT;
use basalt_store::Store;
use serde_json::json;
use std::rc::Rc;
use std::sync::Arc;

use basalt_admin::freeze::FreezeControl;
use basalt_admin::stream_source::ActivityFeed;
use basalt_cluster::activation;
use basalt_cluster::drive_control::{self, DriveOrder};
use basalt_cluster::drives::Drive;
use basalt_cluster::drives::location::LocalDriveLocation;
use basalt_cluster::format::initialize::BootstrapRound;
use basalt_cluster::health::peer_check;
use basalt_cluster::job_router::JobRouter;
use basalt_cluster::peers::nodes::Nodes;
use basalt_cluster::pool_change::PoolChange;
use basalt_cluster::reshape::{self, Reshaper};
use basalt_cluster::shutdown::ShutdownHandle;
use basalt_cluster::takeover::node::LocalService;
use basalt_engine::request::{Reply, Request};
use basalt_engine::runtime::CoreRuntime;
use basalt_engine::seam::WallMs;
use basalt_engine::superblock::SetCount;
use basalt_engine::units::{DeploymentId, DriveIndex, SetIndex};
use basalt_net::cores::CoreMailbox;
use basalt_net::mailbox::Replies;
use basalt_net::node::NodeIndex;
use basalt_net::reachability::Reachability;
use basalt_net::reply_backlog::ReplyBacklog;
use basalt_net::service::Service;
use basalt_net::wire::message::RequestBatch;
use basalt_net::wire::message::call::{
    Call, CallAnswer, PositionReport, PositionState, ServedPosition,
};
use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, join_all};

use super::bootstrap::new_drives::NewDrives;

/// This node's drive positions and their locations.
pub(super) type LocalDriveSlots = Vec<(SetIndex, DriveIndex, Drive)>;

/// The service that a running node offers to peers.
#[derive(Clone)]
pub(super) struct RunningPeerService {
    pub(super) runtime: CoreRuntime,
    pub(super) mailbox: CoreMailbox,
    pub(super) deployment: DeploymentId,
    pub(super) pools: Arc<PoolChange>,
    /// The drives of the sets that were pending when the node started.
    pub(super) new_drives: Option<NewDrives>,
    pub(super) store: Store,
    pub(super) paths: Paths,
    pub(super) slots: Rc<LocalDriveSlots>,
    pub(super) nodes: Nodes,
    pub(super) reach: Reachability,
    pub(super) traffic: traffic::TrafficLog,
    pub(super) ending: ShutdownHandle,
    pub(super) witness: ActivityFeed,
    pub(super) freeze: FreezeControl,
    pub(super) reporter: ActivityReporter,
    pub(super) minio: Option<LocalService>,
    pub(super) jobs: JobRouter,
    pub(super) reshaper: Reshaper,
}

impl Service for RunningPeerService {
    fn ask(&self, asked: RequestBatch) -> Replies {
        self.mailbox.send_to_own(asked.set, asked.requests)
    }

    fn reply_backlog(&self) -> Option<ReplyBacklog> {
        Some(self.reach.reply_backlog().clone())
    }

    fn beacon(&self, from: NodeIndex, has_changed: bool, time: Option<WallMs>) {
        self.reach.note_beacon(from, (has_changed, time), &self.runtime);
    }

    fn call(&self, from: NodeIndex, call: Call) -> LocalBoxFuture<'static, CallAnswer> {
        match call {
            Call::Identify { ticket } => {
                let reports = self.clone().identify(from, ticket);
                reports
                    .map(|all| all.map_or_else(CallAnswer::Refused, CallAnswer::PositionReports))
                    .boxed_local()
            }
            Call::Format { .. } | Call::Mark { .. } => match self.new_drives.clone() {
                Some(drives) => async move { drives.obey(call).await }.boxed_local(),
                None => {
                    let refused = CallAnswer::Refused("this node has already started".to_owned());
                    std::future::ready(refused).boxed_local()
                }
            },
            Call::Pools => std::future::ready(CallAnswer::Pools(self.pools.state())).boxed_local(),
            Call::Positions => {
                let served = |&(set, position, _): &_| ServedPosition {
                    listed: self.paths.path_of((set, position)),
                    served: (set, position),
                };
                std::future::ready(CallAnswer::Positions(self.slots.iter().map(served).collect()))
                    .boxed_local()
            }
            Call::Minio(message) => match &self.minio {
                Some(minio) => minio.answer(message),
                None => {
                    let refused =
                        CallAnswer::Refused("this deployment has no MinIO drives".to_owned());
                    std::future::ready(refused).boxed_local()
                }
            },
            Call::Rebuild(job) => self.jobs.answer(Job::Rebuild(job)),
            Call::Move(object) => self.jobs.answer(Job::Move(object)),
            Call::Describe => {
                let description = CallAnswer::Description(self.nodes.describe());
                std::future::ready(description).boxed_local()
            }
            Call::End { restarts } => {
                tracing::info!(restarts, "an administrator requested a stop through another node");
                self.ending.end(restarts);
                std::future::ready(CallAnswer::Done).boxed_local()
            }
            Call::Freeze { is_frozen } => {
                let freezing = self.freeze.clone().set(is_frozen);
                let answer = |done: Result<(), _>| {
                    done.map_or_else(CallAnswer::Refused, |()| CallAnswer::Done)
                };
                freezing.map(answer).boxed_local()
            }
            Call::Report { name } if name.starts_with(reshape::REPORTS) => {
                let report = self.reshaper.clone().report(name);
                report
                    .map(|it| it.map_or_else(CallAnswer::Refused, CallAnswer::Report))
                    .boxed_local()
            }
            Call::Report { name } if name == activation::CALL => {
                self.clone().activate().boxed_local()
            }
            Call::Report { name } if name == activation::RECHECK_CALL => {
                self.clone().recheck_copy().boxed_local()
            }
            Call::Report { name } if name.starts_with(peer_check::WRITES_REPORT) => {
                peer_check::report_writes(self.store.clone(), name).boxed_local()
            }
            Call::Report { name } if name == CLIENTS_REPORT => {
                std::future::ready(self.store.sets().report_clients()).boxed_local()
            }
            Call::Report { name } if name == drive_control::LEAVING_REPORT => {
                std::future::ready(CallAnswer::Report(drive_control::report_leaving()))
                    .boxed_local()
            }
            Call::Report { name } if let Some(order) = DriveOrder::of_report(&name) => {
                let (store, overview) = (self.store.clone(), self.reshaper.overview.clone());
                async move { order.carry_out(&store, &overview).await }
                    .map(|it| it.map_or_else(CallAnswer::Refused, CallAnswer::Report))
                    .boxed_local()
            }
            Call::Report { name } => self.report(name),
            Call::Tell { topic, after } => {
                self.witness.clone().poll(topic, after).map(CallAnswer::StreamBatch).boxed_local()
            }
        }
    }
}

impl RunningPeerService {
    fn report(&self, name: String) -> LocalBoxFuture<'static, CallAnswer> {
        let (reporter, log) = (self.reporter.clone(), self.traffic.clone());
        Box::pin(async move {
            let report = match name.as_str() {
                activity::REPORT => reporter.of_node().await,
                offline_drives::REPORT => offline_drives::of_node(&reporter).await,
                traffic::REPORT => traffic::of_node(&reporter.collector).await.map(|it| json!(it)),
                name if name.starts_with(sessions::REPORT) => {
                    sessions::for_peer(&reporter.collector, name).await.map(|it| json!(it))
                }
                _ => match name.strip_prefix(traffic::HISTORY_REPORT) {
                    Some(ages) => log.report(&reporter.collector, ages).await.map(|it| json!(it)),
                    None => Err(format!("its release has no report named {name}")),
                },
            };
            report.map_or_else(CallAnswer::Refused, |json| CallAnswer::Report(json.to_string()))
        })
    }

    async fn activate(self) -> CallAnswer {
        let drives = self.slots.iter().map(|(.., drive)| drive.path.clone()).collect();
        match activation::activate(&self.store, drives).await {
            Ok(was_copy) => CallAnswer::Report(was_copy.to_string()),
            Err(error) => CallAnswer::Refused(error.to_string()),
        }
    }

    async fn recheck_copy(self) -> CallAnswer {
        match activation::recheck(&self.store).await {
            Ok(()) => CallAnswer::Report(String::new()),
            Err(error) => CallAnswer::Refused(error.to_string()),
        }
    }

    async fn identify(
        self,
        from: NodeIndex,
        ticket: BootstrapRound,
    ) -> Result<Vec<PositionReport>, String> {
        let mut reports = Vec::new();
        if let Some(drives) = &self.new_drives {
            match drives.identify(from, ticket).await {
                Ok(pending) => reports = pending,
                Err(reason) if !drives.is_closed() => return Err(reason),
                // Examining a drive would keep its core from opening it.
                Err(_) if !self.pools.are_drives_open() => {
                    return Err("it is opening the drives of a new pool".to_owned());
                }
                Err(_) => {}
            }
        }
        // The pending drives come last.
        let looks = (0..self.slots.len() - reports.len()).map(|index| self.look(index));
        reports.extend(join_all(looks).await);
        Ok(reports)
    }

    /// Reports on one of this node's drive positions. An open drive supplies the report itself.
    fn look(&self, index: usize) -> impl Future<Output = PositionReport> + use<> {
        let (set, position, drive) = self.slots[index].clone();
        let (runtime, deployment) = (self.runtime.clone(), self.deployment);
        let sets = SetCount { removed: self.store.sets().removed(), ..self.pools.set_count() };
        let listed = self.paths.path_of((set, position));
        let mut replies = self.mailbox.send_to_own(set, vec![(position, Request::Status)]);
        async move {
            let state = match replies.next().await {
                Some((_, Reply::Status(status))) => PositionState::Drive {
                    drive: status.drive,
                    deployment,
                    set,
                    position,
                    sets,
                    forming: false,
                    is_confirmed: sets.is_added(set) && !status.is_provisional,
                    map: status.map,
                },
                _ => LocalDriveLocation::new(runtime, drive).look_with_timeout().await.into(),
            };
            PositionReport { set: listed.0, position: listed.1, state }
        }
    }
}
