//! Carries rebuild jobs between simulated nodes and cores, as `basalt_cluster::rebuild_router` does in the server.

use std::rc::Rc;

use basalt_engine::seam::Spawn;
use basalt_engine::subset::DriveSet;
use basalt_net::node::NodeIndex;
use basalt_net::wire::message::call::{Call, CallAnswer, RebuildJob};
use basalt_store::payload::delegation::{RebuildTransport, core_for};
use futures_channel::oneshot;
use futures_util::future::LocalBoxFuture;

use super::node::Machine;
use super::peering::SimPeers;
use super::processes::Process;
use super::start::call_over_model;

/// The transport of one core of the node `here`.
#[derive(Clone)]
pub struct SimRebuilds {
    pub machine: Machine,
    pub here: usize,
    /// Set if nodes use the production peer connections.
    pub peers: Option<SimPeers>,
}

impl RebuildTransport for SimRebuilds {
    fn cores(&self) -> usize {
        self.machine.cores
    }

    fn send(
        &self,
        node: Option<NodeIndex>,
        job: RebuildJob,
    ) -> LocalBoxFuture<'static, Option<DriveSet>> {
        let Self { machine, here, peers } = self.clone();
        Box::pin(async move {
            let answer = match (node, peers) {
                (None, _) => run(&machine, here, &machine.wires.fleet.process(here)?, job).await,
                (Some(node), Some(peers)) => peers.call(node, &Call::Rebuild(job)).await?,
                (Some(node), None) => {
                    call_over_model(&machine, (here, node.0.into()), Call::Rebuild(job)).await?
                }
            };
            match answer {
                CallAnswer::Rebuilt(drives) => Some(drives),
                _ => None,
            }
        })
    }
}

/// Runs `job` on its core of `node`.
pub async fn run(
    machine: &Machine,
    node: usize,
    process: &Rc<Process>,
    job: RebuildJob,
) -> CallAnswer {
    let Some(stores) = process.stores.get() else {
        return CallAnswer::Refused("this node is still starting".to_owned());
    };
    let core = core_for(job.layout.payload, stores.len());
    let (payload_io, observer) = (stores[core].payload_io(), machine.wires.observer.clone());
    let (sender, rebuilt) = oneshot::channel();
    stores[core].runtime().spawn(async move {
        let drives = payload_io.run_rebuild(job).await;
        if !drives.is_empty() {
            *observer.decodes.borrow_mut().entry((node, core)).or_default() += 1;
        }
        // The sender of the job may have timed out.
        let _ = sender.send(drives);
    });
    let stopped = |_| CallAnswer::Refused("this node has stopped".to_owned());
    rebuilt.await.map_or_else(stopped, CallAnswer::Rebuilt)
}
