//! MinIO's files on the simulated drives. Requests share the nodes, links and faults of Basalt's own
//! drives, and a removal proceeds file by file, so a crash can interrupt it anywhere.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::future::Future;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::seam::{Clock, Spawn};
use basalt_engine::sim::SimRuntime;
use basalt_minio::testing::MemoryFiles;
use basalt_minio::{Deployment, Drive, DriveError, DriveId, Drives, Keys, Layout, Reply, Request};
use basalt_store::Store;
use basalt_store::minio::{FileRemover, Removal};
use futures_channel::oneshot;
use futures_util::future::{Either, LocalBoxFuture, select};

use crate::drive_location::Place;
use crate::network::Delays;
use crate::node::Machine;

const TIMEOUT: Duration = Duration::from_secs(5);

pub struct MinioFiles {
    pub layout: Layout,
    pub keys: Keys,
    pub drives: BTreeMap<DriveId, (MemoryFiles, Rc<Drive<MemoryFiles>>)>,
    /// The longest time that one file operation takes.
    pub latency: Duration,
    /// The node that last asked to remove files.
    pub remover: Cell<Option<usize>>,
}

/// One core's access to the files.
struct Access {
    files: Rc<MinioFiles>,
    machine: Machine,
    node: usize,
    core: SimRuntime,
}

impl MinioFiles {
    pub fn attach(
        self: &Rc<Self>,
        store: &Store,
        machine: &Machine,
        node: usize,
        core: &SimRuntime,
    ) {
        let access =
            Access { files: self.clone(), machine: machine.clone(), node, core: core.clone() };
        let access = Rc::new(access);
        let deployment = Deployment::new(self.layout.clone(), access.clone(), self.keys.clone());
        store.minio().attach(deployment, access);
        store.keyring().wrap_with(basalt_store::testing::minio::wrapping_keys());
    }
}

/// A drive on its own node.
struct Local {
    place: Rc<Place>,
    runtime: SimRuntime,
    latency: Duration,
}

impl Local {
    async fn operate(&self) -> Result<(), DriveError> {
        self.runtime.sleep(self.runtime.delay(Duration::ZERO..self.latency)).await;
        while self.place.disk().is_some_and(|disk| disk.is_stalled()) {
            self.runtime.sleep(Duration::from_millis(100)).await;
        }
        match self.place.disk().filter(|_| !self.place.is_unplugged()) {
            None => Err(DriveError::Offline("the drive is not mounted".to_owned())),
            Some(_) if self.place.has_lost_files() => Err(DriveError::Blank),
            Some(_) => Ok(()),
        }
    }
}

impl Access {
    fn on_drive<T: 'static, F: Future<Output = Result<T, DriveError>> + 'static>(
        &self,
        drive: DriveId,
        work: impl FnOnce(Local) -> F + 'static,
    ) -> LocalBoxFuture<'static, Result<T, DriveError>> {
        let (set, position) = (usize::from(drive.set), usize::from(drive.position));
        let (node, place) =
            (self.machine.node_of(set, position), self.machine.places[set][position].clone());
        let (fleet, latency) = (self.machine.wires.fleet.clone(), self.files.latency);
        let serve = move |answer: Box<dyn FnOnce(Result<T, DriveError>)>| {
            let runtime = fleet.process(node).expect("the request has reached it").group.clone();
            let work = work(Local { place, runtime: runtime.clone(), latency });
            runtime.spawn(async move { answer(work.await) });
        };
        let (sender, receiver) = oneshot::channel();
        let deliver = move |reply| drop(sender.send(reply));
        if node == self.node {
            serve(Box::new(deliver));
        } else {
            let delay = || self.machine.wires.wire.borrow().delay(&self.core);
            let delays = Delays { there: delay(), back: delay() };
            // A call that cannot be sent drops its sender.
            let _ =
                self.machine.wires.fleet.network.call((self.node, node), delays, serve, deliver);
        }
        let core = self.core.clone();
        Box::pin(async move {
            match select(receiver, std::pin::pin!(core.sleep(TIMEOUT))).await {
                Either::Left((Ok(reply), _)) => reply,
                _ => Err(DriveError::Offline("the drive does not reply".to_owned())),
            }
        })
    }
}

impl Drives for Access {
    fn request(
        &self,
        drive: DriveId,
        request: Request,
    ) -> LocalBoxFuture<'static, Result<Reply, DriveError>> {
        let reader = self.files.drives[&drive].1.clone();
        self.on_drive(drive, async move |local| {
            local.operate().await.and_then(|()| reader.serve(request))
        })
    }
}

impl FileRemover for Access {
    fn remove(
        &self,
        drive: DriveId,
        removal: Removal,
    ) -> LocalBoxFuture<'static, Result<(), DriveError>> {
        self.files.remover.set(Some(self.node));
        let files = self.files.drives[&drive].0.clone();
        self.on_drive(drive, async move |local| {
            for step in basalt_store::testing::minio::removal_steps(removal) {
                local.operate().await?;
                step(&files);
            }
            Ok(())
        })
    }
}
