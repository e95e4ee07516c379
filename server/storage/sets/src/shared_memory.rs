//! The part of a node's memory budget that workers, queues and large admin calls share, across cores.
//!
//! Each consumer, such as one core's uploads to one tier, has an [`Account`]. An account grows only
//! to half of the memory that the others leave, so consumers slow down as the pool fills. A consumer
//! that cannot wait has a [`Charge`] instead, which its [`Purpose`] may limit.
//!
//! Invariant: an account that holds nothing gets its next lease at once. A stalled consumer therefore
//! cannot stop another, and a task may wait on one account while it holds a lease of another.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use basalt_engine::handle::RuntimeHandle;
use basalt_engine::seam::Clock;
use futures_channel::oneshot;

/// How soon a waiting task notices memory that another account has released.
const RECHECK: Duration = Duration::from_secs(1);

/// A kind of consumer with a limit for the whole node. The limit does not depend on how full the pool is.
#[derive(Clone, Copy, Debug)]
pub enum Purpose {
    /// Users and policies, which every request needs. No other cache may displace them.
    IdentityCaches,
    BucketPolicies,
    /// The temporary credentials that cores remember for listings.
    Sessions,
    VersionCaches,
    ManifestCaches,
    /// The windows that concurrent downloads of an object share.
    SharedReads,
    /// What workers can find again in a later pass.
    WorkerLists,
    /// Traces and log lines that wait for their subscribers.
    Streams,
    /// Events that wait for their listeners. Stalled traces must not displace them.
    Events,
    /// Identity listings and exports, while they are built.
    Listings,
    WebhookQueues,
}

impl Purpose {
    const COUNT: usize = Self::WebhookQueues as usize + 1;

    /// Whether a consumer may grow by `bytes` to `grown`, if all of this purpose hold `used` so far.
    fn allows(self, capacity: u64, used: u64, bytes: u64, grown: u64) -> bool {
        match self {
            // These may stay idle for long, so each takes only half of what the others leave.
            Self::IdentityCaches
            | Self::BucketPolicies
            | Self::Sessions
            | Self::VersionCaches
            | Self::ManifestCaches
            | Self::WorkerLists
            | Self::Streams
            | Self::Events => used + bytes + grown <= capacity / 4,
            Self::SharedReads => used + bytes <= capacity / 4,
            Self::Listings | Self::WebhookQueues => used + bytes <= capacity,
        }
    }
}

/// A charge of this size is never refused.
pub const CHARGE_BYTES_MIN: u64 = 64 << 10;

/// A node's pool. Clones share it.
#[derive(Clone, Debug)]
pub struct SharedMemory {
    counters: Arc<Counters>,
    purpose: Option<Purpose>,
}

#[derive(Debug, Default)]
struct Counters {
    capacity: u64,
    used: AtomicU64,
    used_for: [AtomicU64; Purpose::COUNT],
}

impl SharedMemory {
    pub fn new(capacity: u64) -> Self {
        Self { counters: Arc::new(Counters { capacity, ..Counters::default() }), purpose: None }
    }

    pub fn unlimited() -> Self {
        Self::new(u64::MAX)
    }

    /// The same pool. Charges and leases through this handle also count towards the limit of `purpose`.
    #[must_use]
    pub fn for_purpose(&self, purpose: Purpose) -> Self {
        Self { counters: Arc::clone(&self.counters), purpose: Some(purpose) }
    }

    pub fn capacity_bytes(&self) -> u64 {
        self.counters.capacity
    }

    pub fn used_bytes(&self) -> u64 {
        self.counters.used.load(Relaxed)
    }

    pub fn free_bytes(&self) -> u64 {
        self.capacity_bytes().saturating_sub(self.used_bytes())
    }

    /// Whether the limit of this handle's purpose lets a consumer that holds `held` take `bytes` more.
    pub fn allows(&self, held: u64, bytes: u64) -> bool {
        self.purpose.is_none_or(|purpose| {
            let used = self.counters.used_for[purpose as usize].load(Relaxed);
            purpose.allows(self.capacity_bytes(), used, bytes, held + bytes)
        })
    }

    /// Counts memory that has a limit of its own and cannot wait. Accounts shrink to make room.
    pub fn charge(&self, bytes: u64) -> Charge {
        let mut charge = Charge { pool: self.clone(), bytes: 0 };
        charge.resize(bytes);
        charge
    }

    /// Opens an account that grows to at most `limit_bytes`.
    pub fn account(&self, limit_bytes: u64, runtime: &RuntimeHandle) -> Account {
        Account(Rc::new(AccountState {
            pool: self.clone(),
            runtime: runtime.clone(),
            limit_bytes,
            held_bytes: Cell::new(0),
            leases: Cell::new(0),
            guaranteed_leases: Cell::new(1),
            waiting: RefCell::default(),
        }))
    }
}

/// Memory that counts against the pool until this is dropped, on any thread.
pub struct Charge {
    pool: SharedMemory,
    bytes: u64,
}

impl Charge {
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    pub fn resize(&mut self, bytes: u64) {
        if bytes != self.bytes {
            let (counters, change) = (&self.pool.counters, bytes.wrapping_sub(self.bytes));
            counters.used.fetch_add(change, Relaxed);
            if let Some(purpose) = self.pool.purpose {
                counters.used_for[purpose as usize].fetch_add(change, Relaxed);
            }
            self.bytes = bytes;
        }
    }

    pub fn grow(&mut self, bytes: u64) {
        self.resize(self.bytes + bytes);
    }

    /// Whether the limit of the charge's purpose allows it a total of `bytes`. That may be less than
    /// it holds, if other consumers have grown.
    pub(crate) fn may_hold(&self, bytes: u64) -> bool {
        let allows = |purpose: Purpose| {
            let others = self.pool.counters.used_for[purpose as usize].load(Relaxed) - self.bytes;
            purpose.allows(self.pool.capacity_bytes(), others, bytes, bytes)
        };
        bytes <= CHARGE_BYTES_MIN || self.pool.purpose.is_none_or(allows)
    }

    /// Grows unless that exceeds the limit of the charge's purpose.
    #[must_use]
    pub fn try_grow(&mut self, bytes: u64) -> bool {
        let fits = self.bytes + bytes <= CHARGE_BYTES_MIN || self.pool.allows(self.bytes, bytes);
        if fits {
            self.grow(bytes);
        }
        fits
    }

    /// As [`Self::try_grow`], to a total. Shrinking always succeeds.
    #[must_use]
    pub fn try_resize(&mut self, bytes: u64) -> bool {
        if bytes > self.bytes {
            return self.try_grow(bytes - self.bytes);
        }
        self.resize(bytes);
        true
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.resize(0);
    }
}

/// One consumer on one core. It grants leases first come, first served. Clones share it.
#[derive(Clone)]
pub struct Account(Rc<AccountState>);

struct AccountState {
    pool: SharedMemory,
    runtime: RuntimeHandle,
    limit_bytes: u64,
    held_bytes: Cell<u64>,
    leases: Cell<usize>,
    guaranteed_leases: Cell<usize>,
    waiting: RefCell<VecDeque<(u64, oneshot::Sender<Lease>)>>,
}

impl Account {
    /// Grants this many leases at a time even if the pool is full.
    #[must_use]
    pub fn with_guaranteed_leases(self, leases: usize) -> Self {
        self.0.guaranteed_leases.set(leases);
        self
    }

    pub fn held_bytes(&self) -> u64 {
        self.0.held_bytes.get()
    }

    /// Waits for `bytes`. The caller must not hold a lease of this account.
    pub async fn reserve(&self, bytes: u64) -> Lease {
        if let Some(lease) = self.try_reserve(bytes) {
            return lease;
        }
        let (grant, mut granted) = oneshot::channel();
        self.0.waiting.borrow_mut().push_back((bytes, grant));
        loop {
            self.grant_waiting();
            if let Some(lease) = self.0.runtime.timeout(RECHECK, &mut granted).await {
                return lease.expect("a waiter leaves the queue only with a lease");
            }
        }
    }

    pub fn try_reserve(&self, bytes: u64) -> Option<Lease> {
        (self.0.waiting.borrow().is_empty() && self.has_room(bytes)).then(|| self.take(bytes))
    }

    /// Takes `bytes` even if there is no room, for memory that has a limit of its own.
    pub fn take(&self, bytes: u64) -> Lease {
        self.0.held_bytes.update(|held| held + bytes);
        self.0.leases.update(|leases| leases + 1);
        Lease { account: self.clone(), charge: self.0.pool.charge(bytes) }
    }

    fn has_room(&self, bytes: u64) -> bool {
        let (held, left) = (self.held_bytes(), self.0.pool.free_bytes().saturating_sub(bytes));
        held == 0
            || self.0.leases.get() < self.0.guaranteed_leases.get()
            || held + bytes <= self.0.limit_bytes.min(left)
    }

    fn grant_waiting(&self) {
        while let Some((bytes, grant)) = self.next_with_room() {
            drop(grant.send(self.take(bytes)));
        }
    }

    fn next_with_room(&self) -> Option<(u64, oneshot::Sender<Lease>)> {
        let mut waiting = self.0.waiting.borrow_mut();
        while waiting.front()?.1.is_canceled() {
            waiting.pop_front();
        }
        self.has_room(waiting.front()?.0).then(|| waiting.pop_front())?
    }
}

/// Memory of an account, released on drop.
pub struct Lease {
    account: Account,
    charge: Charge,
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.account.0.held_bytes.update(|held| held - self.charge.bytes);
        self.account.0.leases.update(|leases| leases - 1);
        self.charge.resize(0);
        self.account.grant_waiting();
    }
}

#[cfg(test)]
mod tests {
    use basalt_engine::sim::Simulation;
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn stalled_accounts_stay_within_the_pool_and_stop_no_other() {
        let simulation = Simulation::new(1);
        let (pool, runtime) = (SharedMemory::new(64), simulation.group().into());
        let fill = |limit| {
            let account = pool.account(limit, &runtime);
            std::iter::from_fn(|| account.try_reserve(1)).collect::<Vec<_>>()
        };
        let held = [64, 64, 64, 2].map(fill);
        assert_eq!(held.each_ref().map(Vec::len), [32, 16, 8, 2]);
        let import = pool.charge(64);
        assert_eq!(fill(64).len(), 1);
        let guaranteed = pool.account(64, &runtime).with_guaranteed_leases(2);
        let leases = [1; 3].map(|bytes| guaranteed.try_reserve(bytes));
        assert_eq!(leases.each_ref().map(Option::is_some), [true, true, false]);
        drop((held, import, leases));
        assert_eq!(pool.used_bytes(), 0);
    }

    #[test]
    fn a_purpose_has_its_own_limit_and_counts_in_the_pool() {
        const MIB: u64 = 1 << 20;
        let pool = SharedMemory::new(64 * MIB);
        let workers = pool.charge(64 * MIB);
        let fill = |purpose| {
            let mut charge = pool.for_purpose(purpose).charge(0);
            while charge.try_grow(MIB) {}
            charge
        };
        let mut held = [
            Purpose::IdentityCaches,
            Purpose::IdentityCaches,
            Purpose::Listings,
            Purpose::Listings,
        ]
        .map(fill);
        assert_eq!(held.each_ref().map(|charge| charge.bytes() / MIB), [8, 4, 64, 0]);
        assert_eq!(pool.used_bytes(), 140 * MIB);
        assert!(held[3].try_grow(CHARGE_BYTES_MIN) && !held[3].try_grow(1));
        drop((workers, held));
        assert_eq!((pool.used_bytes(), fill(Purpose::IdentityCaches).bytes()), (0, 8 * MIB));
    }

    #[test]
    fn a_waiter_gets_what_its_own_account_or_another_releases() {
        let simulation = Simulation::new(1);
        let (pool, runtime) = (SharedMemory::new(64), simulation.group().into());
        let (account, import) = (pool.account(64, &runtime), pool.charge(64));
        let first = account.take(1);
        let mut waiters = [1; 3].map(|bytes| Box::pin(account.reserve(bytes)));
        assert!(waiters.iter_mut().all(|waiter| waiter.now_or_never().is_none()));
        let [cancelled, second, mut third] = waiters;
        drop((cancelled, first));
        let _second = second.now_or_never().expect("the account was empty");
        assert!((&mut third).now_or_never().is_none());
        drop(import);
        simulation.run_for(RECHECK);
        assert!(third.now_or_never().is_some());
    }
}
