//! Stops or restarts nodes at an administrator's request. As with a signal, requests in flight
//! finish first. A deployment restarts one node at a time.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use basalt_engine::seam::{Clock, Spawn};
use basalt_net::node::NodeIndex;
use basalt_net::wire::message::Call;
use futures_channel::oneshot;
use rustix::process::{Signal, getpid, kill_process};

use crate::layout::DeploymentInventory;
use crate::peers::nodes::{NodeState, Nodes};

/// A node that is not back by then has a fault; the others stay as they are.
const BACK_WITHIN: Duration = Duration::from_secs(300);
/// Shorter than proxy timeouts: a retry after the round would start another.
const ANSWERED_WITHIN: Duration = Duration::from_secs(25);
const ABSENT: &str = "it is not connected";
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The action to take after the node has stopped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ExitAction {
    ForGood,
    /// The program is to be started again, as it was.
    ToStart,
}

/// A handle that stops this process. Clones share their state.
#[derive(Clone, Default, Debug)]
pub struct ShutdownHandle(Arc<State>);

#[derive(Default, Debug)]
struct State {
    restarts: AtomicBool,
    /// This node is ending others, one after the other.
    is_at_it: AtomicBool,
}

impl ShutdownHandle {
    pub fn end(&self, restarts: bool) {
        self.0.restarts.store(restarts, Ordering::SeqCst);
        if let Err(error) = kill_process(getpid(), Signal::TERM) {
            tracing::error!(%error, "cannot signal this process to stop");
        }
    }

    pub fn ended(&self) -> ExitAction {
        if self.0.restarts.load(Ordering::SeqCst) {
            ExitAction::ToStart
        } else {
            ExitAction::ForGood
        }
    }
}

/// The result for each node.
pub type Outcomes = Vec<Result<(), String>>;

/// An error for each node that is not connected.
pub fn connected_nodes(nodes: &Nodes, places: &DeploymentInventory) -> Outcomes {
    let connected = |node| nodes.is_connected(node).then_some(()).ok_or(ABSENT.to_owned());
    places.all_nodes().map(connected).collect()
}

/// Stops all other nodes and then this one, and returns when this node begins to stop. For a
/// restart, each node waits until the previous one serves. A long operation continues in the
/// background; the result then reports only offline nodes.
pub async fn stop_all_nodes(
    (nodes, places): (&Nodes, &DeploymentInventory),
    (restarts, is_dry): (bool, bool),
    ending: &ShutdownHandle,
) -> Outcomes {
    let foreseen = connected_nodes(nodes, places);
    // A client that lost the response retries, which must not start another round.
    if is_dry || ending.0.is_at_it.swap(true, Ordering::SeqCst) {
        return foreseen;
    }
    let (tell, notified) = oneshot::channel();
    let round = RollingStop { nodes: nodes.clone(), places: places.clone(), restarts };
    let ending = ending.clone();
    nodes.runtime().spawn(async move {
        // The caller may have stopped waiting.
        let _ = tell.send(round.run(&ending).await);
    });
    match nodes.runtime().timeout(ANSWERED_WITHIN, notified).await {
        Some(Ok(outcomes)) => outcomes,
        _ => foreseen,
    }
}

struct RollingStop {
    nodes: Nodes,
    places: DeploymentInventory,
    restarts: bool,
}

impl RollingStop {
    async fn run(self, ending: &ShutdownHandle) -> Outcomes {
        let Self { nodes, places, restarts } = self;
        let mut outcomes = vec![
            Err("the operation ended before it reached this node".to_owned());
            places.nodes.len()
        ];
        for node in places.all_nodes().filter(|node| *node != places.this) {
            let (name, outcome) = (places.endpoint(node), &mut outcomes[usize::from(node.0)]);
            *outcome = nodes.order(node, &Call::End { restarts }).await;
            if let Err(reason) = outcome {
                tracing::warn!(
                    "node {name} was not stopped; stop or restart it manually: {reason}"
                );
            } else if restarts && !is_back(&nodes, node).await {
                let seconds = BACK_WITHIN.as_secs();
                tracing::error!(
                    "node {name} is not serving {seconds} s after its restart: see its log. The \
                     remaining nodes, including this one, are not restarted"
                );
                *outcome = Err("it did not come back online".to_owned());
                ending.0.is_at_it.store(false, Ordering::SeqCst);
                return outcomes;
            } else {
                tracing::info!(restarts, "node {name} was stopped");
            }
        }
        ending.end(restarts);
        outcomes[usize::from(places.this.0)] = Ok(());
        outcomes
    }
}

async fn is_back(nodes: &Nodes, node: NodeIndex) -> bool {
    let began = nodes.now();
    loop {
        nodes.runtime().sleep(CHECK_INTERVAL).await;
        let waited = nodes.now().since(began);
        match &nodes.ask(std::iter::once(node)).await[..] {
            // It may not have gone yet.
            [NodeState::Serving(description)] if description.up_seconds <= waited.as_secs() => {
                return true;
            }
            _ if waited > BACK_WITHIN => return false,
            _ => {}
        }
    }
}
