//! Carries jobs between simulated nodes and cores, as `basalt_cluster::job_router` does in the server.

use std::rc::Rc;

use basalt_cluster::job_router;
use basalt_engine::seam::Spawn;
use basalt_net::node::NodeIndex;
use basalt_net::wire::message::call::{Call, CallAnswer};
use basalt_sets::payload::delegation::{Job, JobTransport};
use futures_channel::oneshot;
use futures_util::future::LocalBoxFuture;

use super::node::Machine;
use super::peering::SimPeers;
use super::processes::Process;
use super::start::call_over_model;

/// The transport of one core of the node `here`.
#[derive(Clone)]
pub struct SimJobs {
    pub machine: Machine,
    pub here: usize,
    /// Set if nodes use the production peer connections.
    pub peers: Option<SimPeers>,
}

impl JobTransport for SimJobs {
    fn cores(&self) -> usize {
        self.machine.cores
    }

    fn send(
        &self,
        node: Option<NodeIndex>,
        job: Job,
    ) -> LocalBoxFuture<'static, Option<CallAnswer>> {
        if let Some(node) = node {
            return self.call(node, job.into_call());
        }
        let Self { machine, here, .. } = self.clone();
        Box::pin(async move {
            Some(run(&machine, here, &machine.wires.fleet.process(here)?, job).await)
        })
    }

    fn call(&self, node: NodeIndex, call: Call) -> LocalBoxFuture<'static, Option<CallAnswer>> {
        let Self { machine, here, peers } = self.clone();
        Box::pin(async move {
            match peers {
                Some(peers) => peers.call(node, &call).await,
                None => call_over_model(&machine, (here, node.0.into()), call).await,
            }
        })
    }
}

/// Runs `job` on its core of `node`.
pub async fn run(machine: &Machine, node: usize, process: &Rc<Process>, job: Job) -> CallAnswer {
    let Some(stores) = process.stores.get() else {
        return CallAnswer::Refused("this node is still starting".to_owned());
    };
    let core = job.core(stores.len());
    let (store, observer) = (stores[core].clone(), machine.wires.observer.clone());
    let (sender, answer) = oneshot::channel();
    stores[core].runtime().spawn(async move {
        let answer = job_router::run(&store, job).await;
        if matches!(answer, CallAnswer::Rebuilt(drives) if !drives.is_empty()) {
            *observer.decodes.borrow_mut().entry((node, core)).or_default() += 1;
        }
        // The sender of the job may have timed out.
        let _ = sender.send(answer);
    });
    answer.await.unwrap_or_else(|_| CallAnswer::Refused("this node has stopped".to_owned()))
}
