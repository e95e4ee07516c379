//! Which other nodes this node reaches, known to all of its cores. Each core keeps connections of its own; here
//! one learns that another has found a node again which it still looks for itself.
//!
//! Invariant: a node returns when its first lane to any core is connected after a time without any, so an
//! outage ends once, and lanes that follow are no news.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU32, Ordering};

use crate::node::NodeIndex;
use crate::wire::handshake::Identity;

/// Shared by the cores of one node. All clones are one.
#[derive(Clone)]
pub struct Reach {
    nodes: Arc<[Reached]>,
    /// No connection is made in an earlier version of the messages.
    version_oldest: Arc<AtomicU8>,
}

#[derive(Default)]
struct Reached {
    lanes: AtomicU32,
    returns: AtomicU32,
}

/// A lane while it is connected.
pub struct Connected {
    reach: Reach,
    node: NodeIndex,
}

impl Reach {
    /// For a deployment of `nodes` nodes, none of which is reached yet.
    pub fn new(nodes: usize) -> Self {
        Self {
            nodes: (0..nodes).map(|_| Reached::default()).collect(),
            version_oldest: Arc::default(),
        }
    }

    /// From now on nodes are refused that do not speak `version`, or a later one.
    pub fn require(&self, version: u8) {
        self.version_oldest.fetch_max(version, Ordering::AcqRel);
    }

    /// What this node says of itself now: `identity`, without the versions that will not do any more.
    pub fn narrow(&self, mut identity: Identity) -> Identity {
        let required = self.version_oldest.load(Ordering::Acquire);
        identity.versions.oldest = identity.versions.oldest.max(required);
        identity
    }

    /// All nodes of the deployment, this one as well.
    pub fn nodes(&self) -> impl Iterator<Item = NodeIndex> + use<> {
        let nodes = u16::try_from(self.nodes.len()).expect("fewer than 2^16 nodes");
        (0..nodes).map(NodeIndex)
    }

    /// How often the node was found after nothing was connected to it.
    pub fn returns(&self, node: NodeIndex) -> u32 {
        self.of(node).returns.load(Ordering::Acquire)
    }

    /// A lane to the node is connected, until what is returned is dropped.
    pub fn connected(&self, node: NodeIndex) -> Connected {
        let reached = self.of(node);
        if reached.lanes.fetch_add(1, Ordering::AcqRel) == 0 {
            reached.returns.fetch_add(1, Ordering::AcqRel);
        }
        Connected { reach: self.clone(), node }
    }

    fn of(&self, node: NodeIndex) -> &Reached {
        &self.nodes[usize::from(node.0)]
    }
}

impl Drop for Connected {
    fn drop(&mut self) {
        self.reach.of(self.node).lanes.fetch_sub(1, Ordering::AcqRel);
    }
}
