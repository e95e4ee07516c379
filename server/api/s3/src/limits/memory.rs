//! Accounts for the memory that requests hold on one core: documents, forms, listings, tarballs and unsent responses.
//! Object data on its way to or from the drives has a budget of its own in the store.
//!
//! There are two pools, so that requests that are not authenticated cannot take the memory of those that are. One user, or
//! one anonymous client address, gets only a share of a pool. A request reserves before it allocates, and waits if it has to.
//!
//! Invariant: reservations exceed a pool by at most one oversized request, that is, one that needs more than a share.
//! The excess counts against the node's shared memory.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use ahash::RandomState;
use basalt_encoding::client_address::ClientAddress;
use basalt_engine::seam::Clock;
use basalt_sets::shared_memory::{Charge, SharedMemory};
use futures_channel::oneshot;

use crate::error::{Code, S3Error};

/// A request may hold this much without a reservation. The limit on connections accounts for it.
pub(crate) const UNRESERVED_BYTES: u64 = 16 << 10;
/// How long a request waits for memory before it is answered with SlowDown.
pub const WAIT_MAX: Duration = Duration::from_secs(20);

/// The pools of one core. Clones share them.
#[derive(Clone)]
pub struct RequestMemory {
    pub authenticated: Rc<RefCell<Pool>>,
    pub anonymous: Rc<RefCell<Pool>>,
}

impl RequestMemory {
    pub fn new(bytes: u64, shared: &SharedMemory) -> Self {
        let anonymous = bytes / 4;
        let authenticated = bytes - anonymous;
        Self {
            authenticated: Rc::new(RefCell::new(Pool::new(
                authenticated,
                authenticated / 2,
                shared,
            ))),
            anonymous: Rc::new(RefCell::new(Pool::new(anonymous, anonymous / 4, shared))),
        }
    }

    /// The account of a connection from `peer`.
    pub fn account(&self, peer: IpAddr) -> MemoryAccount {
        MemoryAccount { pools: self.clone(), client: Client::at(peer).into(), held: None.into() }
    }
}

/// The holder of a share of a pool.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Client {
    Anonymous(ClientAddress),
    /// By a hash of the name. All access keys and addresses of a user count together.
    User(u64),
}

impl Client {
    fn at(address: IpAddr) -> Self {
        Self::Anonymous(ClientAddress::of(address))
    }
}

/// The memory held by a connection's current request.
pub struct MemoryAccount {
    pools: RequestMemory,
    client: Cell<Client>,
    held: RefCell<Option<Reservation>>,
}

impl MemoryAccount {
    /// A request begins, and is anonymous so far. Behind a proxy, each request of a connection may have another address.
    pub fn begin(&self, from: IpAddr) {
        self.release();
        self.client.set(Client::at(from));
    }

    pub(crate) fn release(&self) {
        self.held.take();
    }

    /// The request's signature is valid: what it holds moves to the share of `user`.
    pub(crate) fn authenticate(&self, user: &str) {
        self.client.set(Client::User(RandomState::with_seeds(1, 2, 3, 4).hash_one(user)));
        if let Some(held) = self.held.take() {
            self.charge(held.claim.bytes);
        }
    }

    /// Waits until the request may hold `bytes` in total.
    pub(crate) async fn reserve(&self, bytes: u64, clock: &impl Clock) -> Result<(), S3Error> {
        let held = self.held.borrow().as_ref().map_or(0, |held| held.claim.bytes);
        if bytes <= UNRESERVED_BYTES.max(held) {
            return Ok(());
        }
        // Requests that kept their smaller reservations while they wait could block each other.
        self.held.take();
        let reservation = Box::pin(self.wait_for(bytes, clock)).await;
        self.held.replace(Some(reservation.ok_or_else(|| self.exhausted())?));
        Ok(())
    }

    pub(crate) fn has_plenty(&self, bytes: u64) -> bool {
        let pool = self.pool().borrow();
        pool.used + bytes <= pool.capacity / 2
            && pool.used_by(self.client.get()) + bytes <= pool.share / 2
    }

    async fn wait_for(&self, bytes: u64, clock: &impl Clock) -> Option<Reservation> {
        let pool = self.pool();
        let claim = pool.borrow().claim(self.client.get(), bytes);
        let (grant, mut granted) = oneshot::channel();
        pool.borrow_mut().waiting.push((claim, grant));
        Reservation::grant_waiting(pool);
        if let Ok(Some(reservation)) = granted.try_recv() {
            return Some(reservation);
        }
        if let Some(granted) = clock.timeout(WAIT_MAX, granted).await {
            return granted.ok();
        }
        // The claims that waited behind this one may fit.
        Reservation::grant_waiting(pool);
        None
    }

    /// The request now holds only its response, of which `bytes` wait in memory until the client takes them.
    ///
    /// Fails if the request `may_fail`, has reserved less, and responses already exceed the pool or the client's share.
    pub fn hold_response(&self, bytes: u64, may_fail: bool) -> Result<(), S3Error> {
        let was_reserved = self.held.take().is_some_and(|held| held.claim.bytes >= bytes);
        if bytes <= UNRESERVED_BYTES {
            return Ok(());
        }
        if may_fail && !was_reserved && self.pool().borrow().is_overdrawn(self.client.get()) {
            return Err(self.exhausted());
        }
        self.charge(bytes);
        Ok(())
    }

    /// Whether this connection holds memory of a pool that cannot serve other requests.
    pub fn is_in_the_way(&self) -> bool {
        self.held.borrow().as_ref().is_some_and(|held| {
            let pool = held.pool.borrow();
            pool.waiting.iter().any(|(_, grant)| !grant.is_canceled())
                || pool.is_overdrawn(self.client.get())
        })
    }

    /// Counts memory that is allocated already.
    fn charge(&self, bytes: u64) {
        let pool = Rc::clone(self.pool());
        let claim = pool.borrow().claim(self.client.get(), bytes);
        pool.borrow_mut().take(claim);
        self.held.replace(Some(Reservation { pool, claim }));
    }

    fn pool(&self) -> &Rc<RefCell<Pool>> {
        match self.client.get() {
            Client::User(_) => &self.pools.authenticated,
            Client::Anonymous(_) => &self.pools.anonymous,
        }
    }

    fn exhausted(&self) -> S3Error {
        let what = match self.client.get() {
            Client::User(_) => "requests, or this user's share of it",
            Client::Anonymous(_) => "unauthenticated requests, or this address's share of it",
        };
        let text = format!(
            "The node's memory for {what}, is in use. Send fewer requests at a time, or raise BASALT_MEMORY."
        );
        S3Error::new(Code::SlowDown, text)
    }
}

/// Memory of a pool, which returns to it when this is dropped.
struct Reservation {
    pool: Rc<RefCell<Pool>>,
    claim: Claim,
}

impl Reservation {
    fn grant_waiting(pool: &Rc<RefCell<Pool>>) {
        let granted = pool.borrow_mut().admit_waiting();
        for (claim, grant) in granted {
            drop(grant.send(Self { pool: Rc::clone(pool), claim }));
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.pool.borrow_mut().give_back(self.claim);
        Self::grant_waiting(&self.pool);
    }
}

#[derive(Clone, Copy)]
struct Claim {
    client: Client,
    bytes: u64,
    /// What the pool counts: `bytes`, but at most one share.
    counted: u64,
}

impl Claim {
    fn is_oversized(&self) -> bool {
        self.bytes > self.counted
    }
}

type Waiter = (Claim, oneshot::Sender<Reservation>);

pub struct Pool {
    capacity: u64,
    share: u64,
    pub used: u64,
    used_by: BTreeMap<Client, u64>,
    oversized: usize,
    /// What oversized requests hold beyond their shares.
    excess: Charge,
    /// Oldest first.
    waiting: Vec<Waiter>,
}

impl Pool {
    fn new(capacity: u64, share: u64, shared: &SharedMemory) -> Self {
        let (used_by, waiting) = Default::default();
        Self { capacity, share, used: 0, used_by, oversized: 0, excess: shared.charge(0), waiting }
    }

    fn claim(&self, client: Client, bytes: u64) -> Claim {
        Claim { client, bytes, counted: bytes.min(self.share) }
    }

    fn used_by(&self, client: Client) -> u64 {
        self.used_by.get(&client).copied().unwrap_or(0)
    }

    fn is_overdrawn(&self, client: Client) -> bool {
        self.used > self.capacity || self.used_by(client) > self.share
    }

    /// Takes the waiting claims that fit. A claim that waits for its client's share delays only that client; one that waits
    /// for the pool delays all later ones, so that small claims cannot starve it.
    fn admit_waiting(&mut self) -> Vec<Waiter> {
        let (mut admitted, mut delayed_clients, mut is_full) = (Vec::new(), Vec::new(), false);
        for (claim, grant) in std::mem::take(&mut self.waiting) {
            if grant.is_canceled() {
                continue;
            }
            let has_to_wait = is_full
                || delayed_clients.contains(&claim.client)
                || (claim.is_oversized() && self.oversized > 0);
            if !has_to_wait {
                if self.used_by(claim.client) + claim.counted > self.share {
                    delayed_clients.push(claim.client);
                } else if self.used + claim.counted > self.capacity {
                    is_full = true;
                } else {
                    self.take(claim);
                    admitted.push((claim, grant));
                    continue;
                }
            }
            self.waiting.push((claim, grant));
        }
        admitted
    }

    fn take(&mut self, claim: Claim) {
        self.used += claim.counted;
        self.excess.resize(self.excess.bytes() + (claim.bytes - claim.counted));
        self.oversized += usize::from(claim.is_oversized());
        *self.used_by.entry(claim.client).or_default() += claim.counted;
    }

    fn give_back(&mut self, claim: Claim) {
        self.used -= claim.counted;
        self.excess.resize(self.excess.bytes() - (claim.bytes - claim.counted));
        self.oversized -= usize::from(claim.is_oversized());
        match self.used_by(claim.client) - claim.counted {
            0 => self.used_by.remove(&claim.client),
            rest => self.used_by.insert(claim.client, rest),
        };
    }
}

#[cfg(test)]
mod tests;
