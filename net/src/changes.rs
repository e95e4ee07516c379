//! Tracks whether anything in the cluster has changed, so that a node's cores need not poll an idle
//! cluster.
//!
//! Each node sends every other node a *beacon* every [`BEACON_INTERVAL`]. It says whether the
//! node's drives or connections have changed since the previous one. The first change after an
//! idle interval is announced at once.
//!
//! Invariant: the cluster counts as unchanged only while the beacons of all nodes arrive on time.
//! An offline node, or one of a release without beacons, therefore keeps all polls running.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use basalt_engine::request::Request;
use basalt_engine::seam::{Clock, Moment};

use crate::link::heartbeats::CLIENT_CHECK_INTERVAL;
use crate::node::NodeIndex;

pub const BEACON_INTERVAL: Duration = Duration::from_millis(700);
/// The time after a beacon at which the next one is overdue.
pub const OVERDUE_AFTER: Duration = Duration::from_secs(1);

/// Shared by the cores of one node through clones.
#[derive(Clone)]
pub struct Changes {
    shared: Arc<Shared>,
}

struct Shared {
    /// This node has a change that it has not announced.
    is_pending: AtomicBool,
    /// The [`Moment`] until which announced changes may continue without a further announcement.
    changing_until: AtomicU64,
    /// By node, including this one: the [`Moment`] at which its next beacon is overdue.
    overdue_at: Box<[AtomicU64]>,
}

impl Changes {
    pub(crate) fn new(nodes: usize) -> Self {
        let shared = Shared {
            is_pending: AtomicBool::new(true),
            changing_until: AtomicU64::new(0),
            overdue_at: (0..nodes).map(|_| AtomicU64::new(0)).collect(),
        };
        Self { shared: Arc::new(shared) }
    }

    /// Makes the next beacon announce a change on this node.
    #[inline]
    pub fn note_change(&self) {
        // Under load the flag is nearly always set, and the cores only read its cache line.
        if !self.shared.is_pending.load(Ordering::Acquire) {
            self.shared.is_pending.store(true, Ordering::Release);
        }
    }

    /// Notes a change if this request to a local drive can alter a record or a map.
    #[inline]
    pub fn note_request(&self, request: &Request) {
        if matches!(
            request,
            Request::Accept { .. }
                | Request::Learn { .. }
                | Request::Certify { .. }
                | Request::InstallMap { .. }
                | Request::RecordRemovedPools(_)
        ) {
            self.note_change();
        }
    }

    pub fn note_beacon(&self, from: NodeIndex, has_changed: bool, now: Moment) {
        // The handshake does not check the range of the peer's index.
        let Some(overdue_at) = self.shared.overdue_at.get(usize::from(from.0)) else { return };
        let next = now.plus(OVERDUE_AFTER).0;
        if has_changed || self.is_overdue(from, now) {
            self.shared.changing_until.fetch_max(next, Ordering::AcqRel);
        }
        overdue_at.fetch_max(next, Ordering::AcqRel);
    }

    /// Whether a poll that began at `began` would still give the same result.
    pub fn is_unchanged_since(&self, began: Moment, now: Moment) -> bool {
        self.shared.overdue_at.iter().all(|at| now.0 < at.load(Ordering::Acquire))
            && self.shared.changing_until.load(Ordering::Acquire) <= began.0
    }

    pub(crate) fn is_overdue(&self, node: NodeIndex, now: Moment) -> bool {
        self.shared.overdue_at[usize::from(node.0)].load(Ordering::Acquire) <= now.0
    }
}

/// Decides when a node sends its beacons.
#[derive(Default)]
pub(crate) struct BeaconSchedule {
    /// The number of the [`BEACON_INTERVAL`] in which the last beacon was sent.
    interval: Option<u128>,
    announced_change: bool,
}

impl BeaconSchedule {
    /// If a beacon is due, whether it announces a change.
    pub(crate) fn take_due(&mut self, changes: &Changes, now: Moment) -> Option<bool> {
        let interval = Some(u128::from(now.0) / BEACON_INTERVAL.as_nanos());
        let is_pending = &changes.shared.is_pending;
        let is_urgent = !self.announced_change && is_pending.load(Ordering::Acquire);
        if self.interval == interval && !is_urgent {
            return None;
        }
        *self = Self { interval, announced_change: is_pending.swap(false, Ordering::AcqRel) };
        Some(self.announced_change)
    }
}

/// Sleeps until the clock's next multiple of 100 ms. All tasks that do so share one wake-up of
/// their core.
pub async fn next_tick(clock: &impl Clock) {
    let period = CLIENT_CHECK_INTERVAL.as_nanos() as u64;
    clock.sleep(Duration::from_nanos(period - clock.now().0 % period)).await;
}
