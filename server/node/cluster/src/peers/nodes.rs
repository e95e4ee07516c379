//! One core's view of the deployment's nodes: their connection state and the status that they
//! report to admin calls.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::runtime::CoreRuntime;
use basalt_engine::seam::{Clock, Moment};
use basalt_net::node::NodeIndex;
use basalt_net::wire::message::{
    Call, CallAnswer, Description, ServedPosition, StreamBatch, Topic,
};
use futures_util::future::{LocalBoxFuture, join_all};

use super::connection::NodePeers;
use crate::connectivity::Connectivity;

/// How long a node may take to report its status.
const TIMEOUT: Duration = Duration::from_secs(1);
/// How long it may take to answer a health check, for which it asks drives.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone)]
pub struct Nodes {
    runtime: CoreRuntime,
    began: Moment,
    this: NodeIndex,
    /// `None`: there is no other node.
    peers: Option<NodePeers>,
}

/// The status of a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum NodeState {
    Serving(Description),
    /// It runs, and does not serve yet.
    Starting,
    /// It is not connected, or does not respond.
    Away,
}

impl Nodes {
    /// This node serves from now on.
    pub fn new(runtime: &CoreRuntime, this: NodeIndex, peers: Option<NodePeers>) -> Self {
        Self { runtime: runtime.clone(), began: runtime.now(), this, peers }
    }

    pub fn is_connected(&self, node: NodeIndex) -> bool {
        node == self.this || self.peers.as_ref().is_some_and(|peers| peers.is_connected(node))
    }

    /// The status that this node reports.
    pub fn describe(&self) -> Description {
        let connected = self.peers.as_ref().map_or_else(Vec::new, NodePeers::serving);
        Description {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            up_seconds: self.runtime.now().since(self.began).as_secs(),
            connected,
        }
    }

    /// `None` if the node does not answer in time.
    pub(crate) fn call(
        &self,
        node: NodeIndex,
        call: Call,
    ) -> LocalBoxFuture<'static, Option<CallAnswer>> {
        let Self { runtime, peers, .. } = self.clone();
        Box::pin(async move { runtime.timeout(CHECK_TIMEOUT, peers?.call(node, &call)).await? })
    }

    /// Sends a command to another node and returns its result.
    pub async fn order(&self, node: NodeIndex, order: &Call) -> Result<(), String> {
        let peers = self.peers.as_ref().ok_or("there is no other node")?;
        let answer = peers.call(node, order);
        match self.runtime.timeout(TIMEOUT, answer).await {
            Some(Some(CallAnswer::Done)) => Ok(()),
            Some(Some(CallAnswer::Refused(reason))) => Err(reason),
            _ => Err("it is not connected".to_owned()),
        }
    }

    /// Another node's status report in JSON, or the reason why there is none.
    pub async fn report(&self, node: NodeIndex, name: &str) -> Result<String, String> {
        self.report_within(TIMEOUT, node, name).await
    }

    pub(crate) async fn report_within(
        &self,
        timeout: Duration,
        node: NodeIndex,
        name: &str,
    ) -> Result<String, String> {
        let peers = self.peers.as_ref().ok_or("there is no other node")?;
        let call = Call::Report { name: name.to_owned() };
        match self.runtime.timeout(timeout, peers.call(node, &call)).await {
            Some(Some(CallAnswer::Report(json))) => Ok(json),
            Some(Some(CallAnswer::Refused(reason))) => Err(reason),
            Some(_) => Err("it is not connected".to_owned()),
            None => Err("it did not respond in time".to_owned()),
        }
    }

    /// Another node's entries for `topic` after `after`; `None` if the node does not respond.
    pub async fn poll_stream(
        &self,
        node: NodeIndex,
        topic: Topic,
        after: u64,
    ) -> Option<StreamBatch> {
        let call = Call::Tell { topic, after };
        let answer = self.peers.as_ref()?.call(node, &call);
        match self.runtime.timeout(TIMEOUT, answer).await {
            Some(Some(CallAnswer::StreamBatch(batch))) => Some(batch),
            _ => None,
        }
    }

    /// The drive positions that another node serves; none if it does not respond.
    pub async fn positions_of(&self, node: NodeIndex) -> Vec<ServedPosition> {
        let Some(peers) = self.peers.as_ref().filter(|_| node != self.this) else {
            return Vec::new();
        };
        match self.runtime.timeout(TIMEOUT, peers.call(node, &Call::Positions)).await {
            Some(Some(CallAnswer::Positions(served))) => served,
            _ => Vec::new(),
        }
    }

    pub fn runtime(&self) -> &CoreRuntime {
        &self.runtime
    }

    pub fn now(&self) -> Moment {
        self.runtime.now()
    }

    /// Queries the status of each of `nodes`.
    pub async fn ask(&self, nodes: impl Iterator<Item = NodeIndex>) -> Vec<NodeState> {
        join_all(nodes.map(|node| self.ask_one(node))).await
    }

    /// A node that does not respond in time counts with its last response, so that one late reply moves no work.
    pub fn connectivity(&self) -> Connectivity {
        let (nodes, last) = (self.clone(), Rc::new(RefCell::new(BTreeMap::new())));
        let caller = self.clone();
        Connectivity::new(move |node| {
            let (nodes, last) = (nodes.clone(), Rc::clone(&last));
            async move {
                if let NodeState::Serving(description) = nodes.ask_one(node).await {
                    last.borrow_mut().insert(node, description.connected);
                }
                last.borrow().get(&node).cloned()
            }
        })
        .with_calls(move |node, call| caller.call(node, call))
    }

    async fn ask_one(&self, node: NodeIndex) -> NodeState {
        if node == self.this {
            return NodeState::Serving(self.describe());
        }
        let Some(peers) = &self.peers else { return NodeState::Away };
        let answer = peers.call(node, &Call::Describe);
        match self.runtime.timeout(TIMEOUT, answer).await {
            Some(Some(CallAnswer::Description(of))) => NodeState::Serving(of),
            Some(Some(CallAnswer::Refused(_))) => NodeState::Starting,
            _ => NodeState::Away,
        }
    }
}
