//! The memory of one core for data in transit to and from tiers. Each tier has its own budgets, so
//! a tier that hangs holds no memory that local requests or other tiers wait for.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use crate::payload::PayloadIo;
use crate::payload::admission::Admission;
use crate::shared_memory::Account;

/// The limit for each direction. It covers 1.6 GB/s at a round-trip time of 80 ms.
const BYTES_MAX: u64 = 128 << 20;

pub struct TierBudget {
    pub downloads: Admission,
    /// Half of `downloads`.
    pub anonymous_downloads: Admission,
    /// Counts downloads in the node's shared memory, and limits their read-ahead.
    pub fetches: Account,
    /// The buffers in which restores write to the drives.
    pub restores: Account,
    pub uploads: Account,
    /// Limits the versions that are read from the drives for upload.
    pub sources: Account,
}

pub(crate) struct TierBudgets {
    bytes: u64,
    by_tier: RefCell<BTreeMap<String, Rc<TierBudget>>>,
}

impl TierBudgets {
    pub(crate) fn new(local_budget_bytes: u64) -> Self {
        Self { bytes: local_budget_bytes.min(BYTES_MAX), by_tier: RefCell::default() }
    }

    pub(crate) fn of(&self, tier: &str, payload_io: &PayloadIo) -> Rc<TierBudget> {
        let create = || {
            let downloads = Admission::new(self.bytes);
            let [uploads, sources] = [self.bytes; 2].map(|limit| payload_io.memory_account(limit));
            Rc::new(TierBudget {
                anonymous_downloads: downloads.half(),
                downloads,
                fetches: payload_io.memory_account(u64::MAX),
                restores: payload_io.memory_account(u64::MAX),
                uploads,
                sources,
            })
        };
        self.by_tier.borrow_mut().entry(tier.to_owned()).or_insert_with(create).clone()
    }
}
