//! How long this node's shards wait before they are sent to its peers.
//!
//! TCP shares a link equally between connections. Hundreds of downloads would therefore leave almost
//! nothing to the few connections of the peers, whose own downloads all need this node's shards.
//! A download that waits as long as those shards restores equal shares.
//!
//! Correctness does not depend on this module: it only delays downloads.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use basalt_engine::seam::Moment;
use smallvec::SmallVec;

use crate::node::NodeIndex;

/// A shard waits this long behind others even if the link has room.
const USUAL: Duration = Duration::from_millis(2);
const DELAY_MAX: Duration = Duration::from_millis(200);
/// A wait shows the present backlog for this long.
const CURRENT_FOR: Duration = Duration::from_millis(200);

/// Shared by the cores of one node through clones.
#[derive(Clone)]
pub struct ReplyBacklog {
    peers: Arc<[LastWait]>,
}

/// In nanoseconds. A reader may combine the fields of two consecutive waits.
#[derive(Default)]
struct LastWait {
    length: AtomicU64,
    expires: AtomicU64,
}

impl ReplyBacklog {
    pub(crate) fn new(nodes: usize) -> Self {
        Self { peers: (0..nodes).map(|_| LastWait::default()).collect() }
    }

    /// Records that a shard for `peer` has left its queue after `waited`.
    pub fn note(&self, peer: NodeIndex, waited: Duration, now: Moment) {
        let Some(last) = self.peers.get(usize::from(peer.0)) else { return };
        last.length.store(waited.as_nanos() as u64, Ordering::Relaxed);
        last.expires.store(now.plus(CURRENT_FOR).0, Ordering::Relaxed);
    }

    /// How long a download should wait. A backlog at a single peer or at a minority is caused by
    /// those peers, and delays no download.
    pub fn delay(&self, now: Moment) -> Duration {
        let current = self.peers.iter().filter(|it| now.0 < it.expires.load(Ordering::Relaxed));
        let mut waits: SmallVec<u64, 16> =
            current.map(|it| it.length.load(Ordering::Relaxed)).collect();
        // One of the entries is this node's own.
        let majority = ((self.peers.len() - 1) / 2 + 1).max(2);
        let Some(at) = waits.len().checked_sub(majority) else { return Duration::ZERO };
        let wait = Duration::from_nanos(*waits.select_nth_unstable(at).1);
        wait.saturating_sub(USUAL).min(DELAY_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn downloads_are_delayed_only_while_most_peers_have_a_backlog() {
        let delay = |waits: &[u64], after| {
            let (backlog, now) = (ReplyBacklog::new(4), Moment::default());
            for (peer, ms) in (0..).map(NodeIndex).zip(waits) {
                backlog.note(peer, Duration::from_millis(*ms), now);
            }
            backlog.delay(now.plus(after)).as_millis()
        };
        for waits in [&[][..], &[900], &[900, 1], &[900, 2, 1]] {
            assert_eq!(delay(waits, Duration::ZERO), 0, "{waits:?}");
        }
        assert_eq!(delay(&[900, 12, 1], Duration::ZERO), 10);
        assert_eq!(delay(&[900, 900], Duration::ZERO), DELAY_MAX.as_millis());
        assert_eq!(delay(&[900, 900], CURRENT_FOR), 0);
    }
}
