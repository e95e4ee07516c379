//! Reports the redundancy of versions on demand, for health checks and `mc admin heal`.

use std::rc::Rc;

use basalt_engine::handle::RuntimeHandle;

use crate::handle::Handle;
use crate::object::{Objects, ObjectsState};
use crate::payload::{PayloadIo, PayloadState};
use crate::register::{RegisterState, Registers};
use crate::repair::{Repair, RepairState};
use crate::sets::ErasureSets;

pub mod examine;
pub mod redundancy;

/// Reports the redundancy of versions.
pub type Inspector = Handle<InspectorState>;

/// The layers that [`Inspector`] uses.
pub struct InspectorState {
    pub(crate) sets: ErasureSets,
    pub(crate) payload_io: Rc<PayloadState>,
    pub(crate) registers: Rc<RegisterState>,
    pub(crate) repair: Rc<RepairState>,
    pub(crate) objects: Rc<ObjectsState>,
}

impl Inspector {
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

    fn repair(&self) -> Repair {
        self.layer(&self.state.repair)
    }

    fn objects(&self) -> Objects {
        self.layer(&self.state.objects)
    }
}
