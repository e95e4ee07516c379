//! Examines and formats this node's drives at the coordinator's command, until they are opened: all drives
//! of a starting node, and those of a pending pool on a serving one.

use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use basalt_cluster::drives::Drive;
use basalt_cluster::drives::location::LocalDriveLocation;
use basalt_cluster::format::LocationContents;
use basalt_cluster::format::initialize::{BootstrapRejection, BootstrapRound, BootstrapState};
use basalt_cluster::local_drives;
use basalt_cluster::supervisor::{DriveSupervisor, Sizes};
use basalt_engine::request::SetMap;
use basalt_engine::runtime::CoreRuntime;
use basalt_engine::seam::Clock;
use basalt_engine::superblock::SetCount;
use basalt_engine::units::{DeploymentId, DriveIndex, SetIndex};
use basalt_net::node::NodeIndex;
use basalt_net::wire::message::{Call, CallAnswer, PositionReport};
use futures_util::future::join_all;

use crate::node::NodeConfig;
use crate::node::peer_service::LocalDriveSlots;

const TURN_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// State that the cores of a node share, because a peer's call may arrive on any of them.
#[derive(Default)]
pub(crate) struct Bootstrap {
    state: Mutex<BootstrapState>,
    /// Examining or formatting a drive locks it, and a second user would report it as in use by another
    /// process. Calls therefore take turns.
    is_taken: AtomicBool,
}

struct Turn<'a>(&'a AtomicBool);

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Release);
    }
}

/// One core's access to the drives that are not opened yet.
#[derive(Clone)]
pub(crate) struct NewDrives {
    runtime: CoreRuntime,
    shared: Arc<Bootstrap>,
    /// Indexed by the sets that the command line lists.
    slots: Rc<LocalDriveSlots>,
    /// The number of sets on the command line.
    listed_sets: usize,
}

impl NewDrives {
    pub(crate) fn new(
        runtime: &CoreRuntime,
        config: &NodeConfig,
        shared: Arc<Bootstrap>,
        slots: LocalDriveSlots,
    ) -> Self {
        let listed_sets = config.pool_sets.iter().sum();
        Self { runtime: runtime.clone(), shared, slots: Rc::new(slots), listed_sets }
    }

    /// Carries out a command to format or to mark the drives.
    pub(crate) async fn obey(&self, command: Call) -> CallAnswer {
        let outcome = match command {
            Call::Format { ticket, deployment, founded_sets, first, maps } => {
                self.format(ticket, deployment, founded_sets, first, &maps).await
            }
            Call::Mark { ticket, deployment, first } => self.mark(ticket, deployment, first).await,
            other => unreachable!("{other:?} is no command for new drives"),
        };
        outcome.map_or_else(CallAnswer::Refused, |()| CallAnswer::Done)
    }

    /// Ends all use of the drives, so that they can be opened. Returns false while a command is running.
    pub(crate) async fn close(&self) -> bool {
        let _turn = self.turn().await;
        self.state().close().is_ok()
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.state().is_closed()
    }

    fn state(&self) -> MutexGuard<'_, BootstrapState> {
        self.shared.state.lock().expect("no core panicked here")
    }

    async fn turn(&self) -> Turn<'_> {
        while self.shared.is_taken.swap(true, Ordering::Acquire) {
            self.runtime.sleep(TURN_POLL_INTERVAL).await;
        }
        Turn(&self.shared.is_taken)
    }

    pub(crate) async fn identify(
        &self,
        asker: NodeIndex,
        ticket: BootstrapRound,
    ) -> Result<Vec<PositionReport>, String> {
        self.state().question(asker, ticket).map_err(text)?;
        let slots = self.slots.iter().zip(self.look(SetIndex(0)).await?);
        let slots = slots.map(|((set, position, _), found)| PositionReport {
            set: *set,
            position: *position,
            state: found.into(),
        });
        Ok(slots.collect())
    }

    /// This node's drives in set `first` and in later sets.
    fn slots_from(&self, first: SetIndex) -> impl Iterator<Item = &(SetIndex, DriveIndex, Drive)> {
        self.slots.iter().filter(move |(set, _, _)| *set >= first)
    }

    async fn look(&self, first: SetIndex) -> Result<Vec<LocationContents>, String> {
        let _turn = self.turn().await;
        if self.is_closed() {
            return Err(text(BootstrapRejection::Started));
        }
        let looks = self.slots_from(first).map(|(_, _, drive)| async move {
            LocalDriveLocation::new(self.runtime.clone(), drive.clone()).look_with_timeout().await
        });
        Ok(join_all(looks).await)
    }

    async fn format(
        &self,
        ticket: BootstrapRound,
        deployment: DeploymentId,
        founded: u16,
        first: SetIndex,
        maps: &[SetMap],
    ) -> Result<(), String> {
        let formed = u16::try_from(usize::from(first.0) + maps.len());
        let sets = SetCount::with_new_sets(
            founded,
            formed.map_err(|_| "the plan has too many sets")?,
            maps,
        );
        // The new sets end the command line, which may leave out removed sets before them.
        let unlisted = sets
            .formed
            .checked_sub(self.listed_sets as u16)
            .filter(|unlisted| *unlisted <= first.0)
            .ok_or("the plan does not fit the command line")?;
        let first = SetIndex(first.0 - unlisted);
        let found = self.look(first).await?;
        self.state().format(ticket, &found).map_err(text)?;
        let _turn = self.turn().await;
        let formatting = self.slots_from(first).map(|(set, position, drive)| async move {
            let map = maps.get(usize::from(set.0 - first.0)).ok_or("the plan lacks a set")?;
            let member =
                map.drives.get(usize::from(position.0)).ok_or("the plan lacks a drive position")?;
            let host = self.host(deployment, sets, SetIndex(set.0 + unlisted), *position, drive);
            let formatted = local_drives::format(&host, member.drive, map.clone()).await;
            formatted.map_err(|error| format!("{}: {error}", host.name()))
        });
        let formatted: Result<Vec<()>, String> = join_all(formatting).await.into_iter().collect();
        self.state().formatted(ticket, formatted.is_ok());
        formatted.map(|_| ())
    }

    async fn mark(
        &self,
        ticket: BootstrapRound,
        deployment: DeploymentId,
        first: SetIndex,
    ) -> Result<(), String> {
        self.state().mark(ticket).map_err(text)?;
        let _turn = self.turn().await;
        let marking = self.slots_from(first).map(|(set, position, drive)| async move {
            // The drives have stored the number of sets since they were formatted.
            let host = self.host(deployment, SetCount::default(), *set, *position, drive);
            // After a failure, the drive is marked when it is opened later.
            if let Err(error) = local_drives::mark_formatted(&host).await {
                tracing::warn!(drive = host.name(), %error, "drive not marked as formatted yet");
            }
        });
        join_all(marking).await;
        self.state().marked(ticket);
        Ok(())
    }

    fn host(
        &self,
        deployment: DeploymentId,
        sets: SetCount,
        set: SetIndex,
        position: DriveIndex,
        drive: &Drive,
    ) -> Rc<DriveSupervisor<LocalDriveLocation, CoreRuntime>> {
        let bay = LocalDriveLocation::new(self.runtime.clone(), drive.clone());
        DriveSupervisor::new(
            bay,
            self.runtime.clone(),
            deployment,
            sets,
            set,
            position,
            Sizes::default(),
        )
    }
}

fn text(declined: BootstrapRejection) -> String {
    declined.to_string()
}
