//! Delivers the traces of one core to subscribers and to the audit log.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::seam::Moment;
use basalt_net::wire::message::TraceStreamFilter;
use basalt_sets::shared_memory::{Purpose, SharedMemory};

use super::{Service, Trace};
use crate::ring_buffer::Ring;

/// A subscriber that has not polled for this long has left.
const TIMEOUT: Duration = Duration::from_secs(3);
/// What a core keeps for those who look on. They ask four times a second.
const BYTES_MAX: usize = 4 << 20;

pub struct TraceSubscribers {
    /// Whether there are any: all that a request looks at while there are none.
    is_active: Cell<bool>,
    /// Traces are collected until this time.
    wanted_until: Cell<Moment>,
    recent: RefCell<Ring<BufferedTrace>>,
    audit: RefCell<Option<Audit>>,
    /// What operators call this node.
    node: String,
}

/// Writes the audit entry of each request.
pub type Audit = Rc<dyn Fn(&Trace)>;

/// A formatted trace with the fields that subscribers filter on.
struct BufferedTrace {
    is_of_s3: bool,
    has_failed: bool,
    lasted: Duration,
    event: String,
}

impl BufferedTrace {
    fn is(&self, wanted: &TraceStreamFilter) -> bool {
        let is_of_kind = if self.is_of_s3 { wanted.s3 } else { wanted.internal };
        is_of_kind
            && (self.has_failed || !wanted.only_failed)
            && self.lasted >= Duration::from_nanos(wanted.nanos_min)
    }
}

impl TraceSubscribers {
    pub fn new(node: String, pool: &SharedMemory) -> Self {
        Self {
            is_active: Cell::new(false),
            wanted_until: Cell::default(),
            recent: RefCell::new(Ring::within(pool, Purpose::Streams, BYTES_MAX)),
            audit: RefCell::default(),
            node,
        }
    }

    pub fn is_active(&self) -> bool {
        self.is_active.get()
    }

    /// Enables or disables audit logging. As in MinIO, monitoring requests are never audited.
    pub fn audit(&self, audit: Option<Audit>) {
        self.is_active.set(self.is_active.get() || audit.is_some());
        self.audit.replace(audit);
    }

    /// Records a request that has just ended.
    pub fn see(&self, now: Moment, trace: &Trace) {
        let audit = self.audit.borrow().clone();
        if let Some(audit) = &audit
            && !matches!(trace.asked.of, Service::Health | Service::Metrics)
        {
            audit(trace);
        }
        if now > self.wanted_until.get() {
            self.is_active.set(audit.is_some());
            self.recent.borrow_mut().clear();
            return;
        }
        let event = trace.event(&self.node);
        let seen = BufferedTrace {
            is_of_s3: trace.asked.of.is_client_api(),
            has_failed: trace.has_failed(),
            lasted: trace.lasted,
            event,
        };
        self.recent.borrow_mut().push(now.0, seen.event.len(), seen);
    }

    /// Returns the requests that ended in `(after, until]` and keeps collecting such traces for a
    /// while.
    pub fn poll(
        &self,
        wanted: &TraceStreamFilter,
        after: Moment,
        until: Moment,
    ) -> Vec<(Moment, String)> {
        self.wanted_until.set(until.plus(TIMEOUT));
        self.is_active.set(true);
        let recent = self.recent.borrow();
        let seen = recent.after(after.0).take_while(|(at, _)| *at <= until.0);
        let seen = seen.filter(|(_, seen)| seen.is(wanted));
        seen.map(|(at, seen)| (Moment(at), seen.event.clone())).collect()
    }
}
