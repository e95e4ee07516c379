//! Healing of an erasure set: settling records, comparing drives, healing replacement drives, and
//! marking unrecoverable versions as lost.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::handle::RuntimeHandle;
use basalt_engine::seam::{Clock, Moment};
use basalt_sets::payload::{PayloadIo, PayloadState};
use basalt_sets::register::{RegisterState, Registers};
use basalt_sets::sets::ErasureSets;

use crate::bucket::{Buckets, BucketsState};
use crate::layer::Layer;
use crate::membership::{MembershipState, SetMembership};
use lost::LossCandidates;

mod closed_bucket;
pub(crate) mod differences;
pub(crate) mod lost;
pub mod progress;
mod replacement;
pub mod settle;
mod undecided;

/// Heals the records and shards of an erasure set.
pub type Repair = Layer<RepairState>;

/// The layers that [`Repair`] uses, and its state on one core.
pub struct RepairState {
    sets: ErasureSets,
    payload_io: Rc<PayloadState>,
    registers: Rc<RegisterState>,
    buckets: Rc<BucketsState>,
    membership: Rc<MembershipState>,

    lost_after: Duration,
    loss_candidates: RefCell<LossCandidates>,
    settled: Cell<(u64, Moment)>,
}

impl RepairState {
    pub(crate) fn new(
        sets: &ErasureSets,
        payload_io: &Rc<PayloadState>,
        registers: &Rc<RegisterState>,
        buckets: &Rc<BucketsState>,
        membership: &Rc<MembershipState>,
        lost_after: Duration,
    ) -> Rc<Self> {
        Rc::new(Self {
            sets: sets.clone(),
            payload_io: payload_io.clone(),
            registers: registers.clone(),
            buckets: buckets.clone(),
            membership: membership.clone(),
            loss_candidates: RefCell::default(),
            settled: Cell::default(),
            lost_after,
        })
    }
}

impl Repair {
    fn runtime(&self) -> &RuntimeHandle {
        self.state.sets.runtime()
    }

    fn sets(&self) -> &ErasureSets {
        &self.state.sets
    }

    fn payload_io(&self) -> PayloadIo {
        self.lower_layer(&self.state.payload_io)
    }

    fn registers(&self) -> Registers {
        self.lower_layer(&self.state.registers)
    }

    fn buckets(&self) -> Buckets {
        self.layer(&self.state.buckets)
    }

    fn membership(&self) -> SetMembership {
        self.layer(&self.state.membership)
    }

    /// How many keys this core has settled on all drives, and when the last one.
    pub fn settled(&self) -> (u64, Moment) {
        self.state.settled.get()
    }

    pub(crate) fn note_settled(&self) {
        self.state.settled.update(|(keys, _)| (keys + 1, self.runtime().now()));
    }
}
