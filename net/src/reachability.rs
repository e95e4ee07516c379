//! Peer reachability, shared by a node's cores. Each core has its own connections, and learns here
//! when another core has reconnected to a node.
//!
//! Invariant: a node counts as reconnected only when its number of connected channels, over all
//! cores, rises from zero. Each outage therefore ends exactly once.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU32, Ordering};

use basalt_engine::node_clock::Times;
use basalt_engine::seam::{Clock, WallMs};

use crate::changes::Changes;
use crate::node::NodeIndex;
use crate::peer_clocks::{PeerClocks, Source};
use crate::reply_backlog::ReplyBacklog;
use crate::wire::handshake::Identity;

/// Peer reachability, shared by the cores of one node through clones.
#[derive(Clone)]
pub struct Reachability {
    nodes: Arc<[NodeReachability]>,
    /// The oldest message version that new connections may use.
    version_oldest: Arc<AtomicU8>,
    changes: Changes,
    clocks: PeerClocks,
    reply_backlog: ReplyBacklog,
}

#[derive(Default)]
struct NodeReachability {
    lanes: AtomicU32,
    returns: AtomicU32,
}

/// Counts a channel as connected until dropped.
pub struct ChannelGuard {
    reach: Reachability,
    node: NodeIndex,
}

impl Reachability {
    /// For a deployment of `nodes` nodes, none of which is reached yet.
    pub fn new(nodes: usize) -> Self {
        Self {
            nodes: (0..nodes).map(|_| NodeReachability::default()).collect(),
            version_oldest: Arc::default(),
            changes: Changes::new(nodes),
            clocks: PeerClocks::new(nodes),
            reply_backlog: ReplyBacklog::new(nodes),
        }
    }

    pub fn changes(&self) -> &Changes {
        &self.changes
    }

    pub fn clocks(&self) -> &PeerClocks {
        &self.clocks
    }

    pub fn reply_backlog(&self) -> &ReplyBacklog {
        &self.reply_backlog
    }

    /// What the clock of another node shows as of `now`, if that is known.
    pub fn clock_of(&self, node: NodeIndex, now: &Times) -> Option<(WallMs, Source)> {
        self.clocks.read(node, self.of(node).lanes.load(Ordering::Acquire) > 0, now)
    }

    pub fn note_beacon(&self, from: NodeIndex, said: (bool, Option<WallMs>), clock: &impl Clock) {
        let (has_changed, time) = said;
        self.changes.note_beacon(from, has_changed, clock.now());
        if let Some(time) = time {
            self.clocks.note(from, Source::Beacon, time, &clock.times());
        }
    }

    /// Rejects nodes that support neither `version` nor a later one from now on.
    pub fn require(&self, version: u8) {
        self.version_oldest.fetch_max(version, Ordering::AcqRel);
    }

    /// `identity` without the protocol versions that are no longer accepted.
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

    /// How many times the node went from no connected channel to one.
    pub fn returns(&self, node: NodeIndex) -> u32 {
        self.of(node).returns.load(Ordering::Acquire)
    }

    /// Counts a channel to the node as connected until the result is dropped.
    pub fn connected(&self, node: NodeIndex) -> ChannelGuard {
        let reached = self.of(node);
        if reached.lanes.fetch_add(1, Ordering::AcqRel) == 0 {
            reached.returns.fetch_add(1, Ordering::AcqRel);
        }
        self.changes.note_change();
        ChannelGuard { reach: self.clone(), node }
    }

    fn of(&self, node: NodeIndex) -> &NodeReachability {
        &self.nodes[usize::from(node.0)]
    }
}

impl Drop for ChannelGuard {
    fn drop(&mut self) {
        self.reach.of(self.node).lanes.fetch_sub(1, Ordering::AcqRel);
        self.reach.changes.note_change();
    }
}
