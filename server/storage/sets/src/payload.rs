//! Stored payloads: their layout, reading them from drives and tiers, and rebuilding their shards.
//! This layer owns the read memory budget. [`crate::staging`] writes new payloads.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use basalt_engine::handle::RuntimeHandle;
use basalt_engine::seam::{Clock, Moment};
use basalt_engine::units::SetIndex;
use basalt_net::reply_backlog::ReplyBacklog;

use crate::handle::Handle;
use crate::sets::ErasureSets;
use crate::shared_memory::{Account, SharedMemory};
use admission::Admission;
use delegation::Delegation;
use manifest_cache::ManifestCache;
use pace::Pace;
use pacing::Pacing;
use read::WindowCounts;
use read::read_copy::ReadCopyPolicy;
use sharing::SharedReads;
use tier::TierTransport;
use tier::budgets::TierBudgets;
use tier::stats::TierStats;

pub mod admission;
pub mod body;
mod decode;
pub mod delegation;
pub mod heal;
pub mod layout;
pub mod long_reads;
mod manifest_cache;
mod manifests;
pub mod minio;
pub mod pace;
pub mod pacing;
mod prefetch;
pub mod read;
pub(crate) mod rebuild;
pub mod sharing;
pub mod tier;
pub mod training;
pub mod window;

/// Healing gets this many buffers for a set even if the shared memory is full. Queues of offline webhooks can fill it
/// indefinitely.
const HEALING_BUFFERS_MIN: usize = 4;
/// Up to this many downloads on a core leave the connections to its peers their share of the link.
const FEW_DOWNLOADS: usize = 16;

/// Reads payloads from drives and tiers, and rebuilds their shards.
pub type PayloadIo = Handle<PayloadState>;

/// The layers that [`PayloadIo`] uses, and its state on one core.
pub struct PayloadState {
    sets: ErasureSets,

    read_budget: Admission,
    /// Half of the budget above, so that anonymous clients cannot take all of it.
    anonymous_budget: Admission,
    /// When a slow download last gave back its memory.
    released_at: Cell<Option<Moment>>,
    windows: RefCell<WindowCounts>,
    manifests: RefCell<ManifestCache>,
    read_copies: ReadCopyPolicy,
    shared_reads: OnceCell<Arc<SharedReads>>,
    /// Each large download on this core holds a clone.
    downloads: Rc<()>,
    long_reads: RefCell<long_reads::LongReads>,
    reply_backlog: OnceCell<ReplyBacklog>,
    tier_transport: RefCell<Option<TierTransport>>,
    tier_budgets: TierBudgets,
    tier_stats: RefCell<BTreeMap<String, TierStats>>,
    pub shared_memory: RefCell<SharedMemory>,
    /// By set, so that a hung drive delays no other set.
    healing_memory: RefCell<BTreeMap<SetIndex, Account>>,
    delegation: Delegation,
    pacing: Pacing,
}

impl PayloadState {
    pub fn new(sets: &ErasureSets, budget_bytes: u64) -> Rc<Self> {
        let read_budget = Admission::for_transfers(budget_bytes);
        Rc::new(Self {
            sets: sets.clone(),
            anonymous_budget: read_budget.half(),
            released_at: Cell::default(),
            windows: RefCell::default(),
            manifests: RefCell::default(),
            read_copies: ReadCopyPolicy::default(),
            shared_reads: OnceCell::new(),
            downloads: Rc::default(),
            long_reads: RefCell::default(),
            reply_backlog: OnceCell::new(),
            tier_transport: RefCell::default(),
            tier_budgets: TierBudgets::new(budget_bytes),
            tier_stats: RefCell::default(),
            shared_memory: RefCell::new(SharedMemory::unlimited()),
            healing_memory: RefCell::default(),
            delegation: Delegation::default(),
            pacing: Pacing::default(),
            read_budget,
        })
    }
}

impl PayloadIo {
    fn runtime(&self) -> &RuntimeHandle {
        self.state.sets.runtime()
    }

    fn sets(&self) -> &ErasureSets {
        &self.state.sets
    }

    pub fn admitted_bytes(&self) -> u64 {
        self.state.read_budget.admitted_bytes()
    }

    /// The memory budget for payload that is read from drives.
    pub fn read_budget(&self) -> &Admission {
        if self.is_anonymous() { &self.state.anonymous_budget } else { &self.state.read_budget }
    }

    /// Whether a reader is blocked because the read memory budget is exhausted.
    pub fn is_read_budget_exhausted(&self) -> bool {
        self.state.read_budget.is_waited_for()
    }

    /// Tracks the rate of the downloads on one connection.
    pub fn download_pace(&self) -> Pace {
        Pace::new(&self.state.read_budget, 2 * read::NARROW_BYTES)
    }

    /// Lets this core's downloads share their reads with the node's others. Call it once.
    pub fn share_reads(&self, node: Arc<SharedReads>) {
        assert!(self.state.shared_reads.set(node).is_ok(), "a core belongs to one node");
    }

    /// Makes this core's downloads wait while the node's shards for its peers do. Call it once.
    pub fn yield_to_peers(&self, node: ReplyBacklog) {
        assert!(self.state.reply_backlog.set(node).is_ok(), "a core belongs to one node");
    }

    async fn wait_behind_peers(&self) {
        let are_many = Rc::strong_count(&self.state.downloads) - 1 > FEW_DOWNLOADS;
        let backlog = self.state.reply_backlog.get().filter(|_| are_many);
        let delay = backlog.map(|it| it.delay(self.runtime().now()));
        if let Some(delay) = delay.filter(|it| !it.is_zero()) {
            Box::pin(self.runtime().sleep(delay)).await;
        }
    }

    /// Opens an account in the node's shared memory.
    pub fn memory_account(&self, limit_bytes: u64) -> Account {
        self.state.shared_memory.borrow().account(limit_bytes, self.runtime())
    }

    fn healing_memory(&self, set: SetIndex) -> Account {
        let open = || self.memory_account(u64::MAX).with_guaranteed_leases(HEALING_BUFFERS_MIN);
        let mut accounts = self.state.healing_memory.borrow_mut();
        accounts.entry(set).or_insert_with(open).clone()
    }

    /// This core's read window counters.
    pub fn windows(&self) -> WindowCounts {
        *self.state.windows.borrow()
    }

    pub(crate) fn count_windows(&self, count: impl FnOnce(&mut WindowCounts)) {
        count(&mut self.state.windows.borrow_mut());
    }
}
