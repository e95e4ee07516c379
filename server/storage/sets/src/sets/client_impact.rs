//! Measures what a move needs to know in order to yield to clients: whether a node has any, and how long a
//! small write takes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use basalt_engine::drive::PROBE_KEY_NAME;
use basalt_engine::request::{Request, SmallShard};
use basalt_engine::seam::{Clock, Random, Spawn};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{
    DriveIndex, Incarnation, Key, Keyspace, OperationId, PayloadId, SetIndex,
};
use basalt_net::wire::message::call::CallAnswer;
use bytes::Bytes;

use super::ErasureSets;

/// The name under which a node reports whether it has active clients.
pub const CLIENTS_REPORT: &str = "active-clients";
/// A node counts as having clients for about this long after a request.
const ACTIVE_FOR: Duration = Duration::from_secs(60);
/// The cores write the shared time this seldom.
const ACTIVE_STEP: Duration = Duration::from_secs(1);
const PROBE_TIME_MAX: Duration = Duration::from_secs(1);

/// The time until which a node counts as having clients. Its cores share it through clones.
#[derive(Clone, Default)]
pub struct ClientActivity(Arc<AtomicU64>);

impl ErasureSets {
    /// Makes this core use the node's record of clients.
    pub fn share_client_activity(&self, activity: ClientActivity) {
        self.state.client_activity.replace(activity);
    }

    #[inline]
    pub fn note_client_request(&self) {
        let (until, now) = (&self.state.client_activity.borrow().0, self.runtime().now());
        if until.load(Ordering::Relaxed) < now.plus(ACTIVE_FOR - ACTIVE_STEP).0 {
            until.store(now.plus(ACTIVE_FOR).0, Ordering::Relaxed);
        }
    }

    pub(crate) fn node_has_clients(&self) -> bool {
        self.runtime().now().0 < self.state.client_activity.borrow().0.load(Ordering::Relaxed)
    }

    /// Answers [`CLIENTS_REPORT`].
    pub fn report_clients(&self) -> CallAnswer {
        CallAnswer::Report(self.node_has_clients().to_string())
    }

    /// Writes a byte to the journal of each drive that is not backed off, and discards it again. Returns the
    /// time until the last reply. A refusal counts as a reply.
    pub async fn time_small_write(&self, set: SetIndex) -> Duration {
        let (clock, backed_off) = (self.runtime(), self.backed_off(set));
        let drives = Vec::from_iter((DriveSet::all(self.drive_count(set)) - backed_off).iter());
        let (id, key) =
            (clock.random_u128(), Key::new(Keyspace::System, Incarnation(0), PROBE_KEY_NAME));
        let (payload, operation) = (PayloadId(id), OperationId(id));
        let shard = SmallShard::copy(payload, Bytes::from_static(&[0]));
        let stage = |drive: &DriveIndex| {
            (
                *drive,
                Request::StageSmall { payload, key: key.clone(), operation, shard: shard.clone() },
            )
        };
        let began = clock.now();
        let mut replies = self.mailbox().send(set, drives.iter().map(stage).collect());
        while self.next_before(&mut replies, began.plus(PROBE_TIME_MAX)).await.is_some() {}
        let this = self.clone();
        clock.spawn(async move {
            // A discard must not overtake its write. The orphan sweep frees what a lost one leaves.
            while replies.next().await.is_some() {}
            this.discard(set, payload, &drives);
        });
        clock.now().since(began)
    }
}
