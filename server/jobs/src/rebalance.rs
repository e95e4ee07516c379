//! Rebalancing of keys between erasure sets (`docs/internals/rebalancing.md`). A key's log moves
//! first, and its payload follows.

use std::rc::Rc;

use basalt_engine::handle::RuntimeHandle;

use crate::handle::Handle;
use crate::membership::{MembershipState, SetMembership};
use crate::payload::{PayloadIo, PayloadState};
use crate::purge::{Purger, PurgerState};
use crate::register::{RegisterState, Registers};
use crate::repair::{Repair, RepairState};
use crate::sets::ErasureSets;
use crate::staging::{Stager, StagerState};
use crate::upload::{Uploads, UploadsState};

mod closing;
pub(crate) mod commands;
#[cfg(test)]
pub(crate) mod decommission_tests;
mod open_uploads;
pub(crate) mod partitions;
pub(crate) mod payloads;
mod rewrite;
mod space;

#[cfg(test)]
mod tests;

/// Moves partitions to added pools, and out of decommissioned ones.
pub type Rebalancer = Handle<RebalancerState>;

/// The layers that [`Rebalancer`] uses.
pub struct RebalancerState {
    pub(crate) sets: ErasureSets,
    pub(crate) payload_io: Rc<PayloadState>,
    pub(crate) registers: Rc<RegisterState>,
    pub(crate) stager: Rc<StagerState>,
    pub(crate) membership: Rc<MembershipState>,
    pub(crate) repair: Rc<RepairState>,
    pub(crate) uploads: Rc<UploadsState>,
    pub(crate) purger: Rc<PurgerState>,
}

impl Rebalancer {
    /// Whether any key may have changed its set, as far as this core knows.
    pub fn may_have_moved_keys(&self) -> bool {
        self.sets().has_grown() || self.registers().assignment_cache().known().has_decommissions()
    }

    fn runtime(&self) -> &RuntimeHandle {
        self.state.sets.runtime()
    }

    fn sets(&self) -> &ErasureSets {
        &self.state.sets
    }

    fn payload_io(&self) -> PayloadIo {
        self.layer(&self.state.payload_io)
    }

    fn registers(&self) -> Registers {
        self.layer(&self.state.registers)
    }

    fn stager(&self) -> Stager {
        self.layer(&self.state.stager)
    }

    fn membership(&self) -> SetMembership {
        self.layer(&self.state.membership)
    }

    fn repair(&self) -> Repair {
        self.layer(&self.state.repair)
    }

    fn uploads(&self) -> Uploads {
        self.layer(&self.state.uploads)
    }

    fn purger(&self) -> Purger {
        self.layer(&self.state.purger)
    }
}
