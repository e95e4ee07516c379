//! Limits the memory, connections and bandwidth of transfers.
//!
//! Invariants: a transfer uses none of the memory that clients read with. A small transfer never
//! waits for a large one.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::time::Duration;

use basalt_engine::handle::RuntimeHandle;
use basalt_engine::seam::{Clock, Moment};
use basalt_iam::identity::RemoteTarget;
use basalt_sets::payload::PayloadIo;
use basalt_sets::shared_memory::Account;
use bytes::Bytes;

use super::WINDOW_MAX;

/// The largest version that counts as small.
pub(crate) const SMALL_BYTES: u64 = 128 << 10;
/// The least that a small transfer reserves, which limits the number of connections.
const REQUEST_BYTES: u64 = 32 << 10;
const LARGE_TRANSFERS_MAX: u64 = 64;
/// A body holds at most two read windows.
const BODY_BYTES_MAX: u64 = 8 << 20;
/// A pacer that has fallen behind may catch up by this much.
const BURST: Duration = Duration::from_millis(100);
/// Bodies take turns this often, so that none of them stalls under a low limit.
const SLICES_PER_SECOND: u64 = 64;

/// One core's budgets by remote server. Buckets with the same server share a budget, so memory does
/// not grow with their number. A target with a bandwidth limit has its own.
#[derive(Default)]
pub(crate) struct Budgets(RefCell<BTreeMap<String, Weak<ServerBudget>>>);

impl Budgets {
    pub(super) fn of(&self, target: &RemoteTarget, payload_io: &PayloadIo) -> Rc<ServerBudget> {
        let name = if target.bandwidth.is_some() { &target.arn } else { &target.endpoint };
        let mut budgets = self.0.borrow_mut();
        if let Some(budget) = budgets.get(name).and_then(Weak::upgrade) {
            return budget;
        }
        let client_bytes = payload_io.read_budget().limit_bytes();
        let budget = Rc::new(ServerBudget {
            small: payload_io.memory_account(WINDOW_MAX as u64 * REQUEST_BYTES),
            large: payload_io.memory_account(LARGE_TRANSFERS_MAX * REQUEST_BYTES),
            bodies: payload_io.memory_account(client_bytes.min(16 * BODY_BYTES_MAX)),
        });
        budgets.retain(|_, budget| budget.strong_count() > 0);
        budgets.insert(name.clone(), Rc::downgrade(&budget));
        budget
    }
}

pub(crate) struct ServerBudget {
    small: Account,
    /// For large transfers without their bodies.
    large: Account,
    bodies: Account,
}

impl ServerBudget {
    /// Admits the transfer of a version of `size` bytes.
    pub(crate) async fn admit(&self, size: u64) -> impl Sized {
        match size <= SMALL_BYTES {
            true => self.small.reserve(size.max(REQUEST_BYTES)).await,
            false => self.large.reserve(REQUEST_BYTES).await,
        }
    }

    /// Admits one request body of an admitted transfer.
    pub(crate) async fn admit_body(&self, bytes: u64) -> impl Sized {
        match bytes <= SMALL_BYTES {
            true => None,
            false => Some(self.bodies.reserve(bytes.min(BODY_BYTES_MAX)).await),
        }
    }
}

/// Counts the bytes that one queue sends, and keeps them within its share of the bandwidth limit.
pub(crate) struct Pacer {
    runtime: RuntimeHandle,
    /// Bytes per second for the whole deployment.
    pub(super) limit: Cell<Option<u64>>,
    senders: usize,
    /// How many of the senders share the limit, once that is known.
    pub(super) active_senders: Cell<Option<usize>>,
    pub(super) streamed_bytes: Cell<u64>,
    /// The part of them that belongs to large objects.
    pub(crate) large_bytes: Cell<u64>,
    /// When the last slice is due.
    reserved_until: Cell<Moment>,
}

impl Pacer {
    pub(super) fn new(runtime: &RuntimeHandle, senders: usize) -> Self {
        let (limit, active_senders, streamed_bytes, large_bytes, reserved_until) =
            Default::default();
        Self {
            runtime: runtime.clone(),
            limit,
            senders,
            active_senders,
            streamed_bytes,
            large_bytes,
            reserved_until,
        }
    }

    /// Takes the next slice from `bytes`, and returns it when it may be sent.
    pub(crate) async fn next_slice(&self, bytes: &mut Bytes) -> Bytes {
        let mut length = bytes.len() as u64;
        if let Some(limit) = self.limit.get() {
            let rate = (limit / self.active_senders.get().unwrap_or(self.senders) as u64).max(1);
            length = length.min(rate.div_ceil(SLICES_PER_SECOND));
            let now = self.runtime.now();
            let due = self
                .reserved_until
                .get()
                .max(now)
                .plus(Duration::from_nanos(length * 1_000_000_000 / rate));
            self.reserved_until.set(due);
            if let Some(delay) = due.since(now).checked_sub(BURST) {
                self.runtime.sleep(delay).await;
            }
        }
        self.streamed_bytes.update(|streamed| streamed + length);
        bytes.split_to(length as usize)
    }
}
