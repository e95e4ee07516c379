//! Rebalancing of keys between erasure sets (`docs/internals/rebalancing.md`). A key's log moves
//! first, and its payload follows.

use basalt_store::Store;

mod arrivals;
pub(crate) mod budget;
mod closing;
pub(crate) mod commands;
#[cfg(test)]
pub(crate) mod decommission_tests;
pub(crate) mod largest;
mod lost;
pub(crate) mod obstacle;
mod open_uploads;
pub(crate) mod overflow;
#[cfg(test)]
mod overflow_tests;
mod partial_release;
pub(crate) mod partitions;
mod pass;
pub(crate) mod payloads;
pub(crate) mod recode;
#[cfg(test)]
mod recode_tests;
mod release;
pub(crate) mod reshape;
mod rewrite;
pub(crate) mod room;
#[cfg(test)]
mod room_tests;
pub(crate) mod space;
mod versions;
mod window;

#[cfg(test)]
mod tests;

/// Moves partitions to added pools, and out of decommissioned ones.
#[derive(Clone)]
pub struct Rebalancer {
    pub(crate) store: Store,
}

impl Rebalancer {
    /// Whether any key may have changed its set, as far as this core knows.
    pub fn may_have_moved_keys(&self) -> bool {
        self.store.sets().has_grown()
            || self.store.registers().assignment_cache().known().has_decommissions()
    }
}
