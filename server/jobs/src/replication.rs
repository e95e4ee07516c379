//! The store operations of the replication sender: finding pending work and recording its
//! completion.

use std::rc::Rc;

use basalt_engine::handle::RuntimeHandle;

use crate::bucket::{Buckets, BucketsState};
use crate::handle::Handle;
use crate::list::{Lister, ListerState};
use crate::object::{Objects, ObjectsState};
use crate::register::{RegisterState, Registers};
use crate::repair::{Repair, RepairState};
use crate::replication_queue::{QueueState, ReplicationQueue};
use crate::sets::ErasureSets;

pub(crate) mod backlog;
pub(crate) mod resync;
pub(crate) mod scan;
pub(crate) mod sender_state;
mod tasks;

/// Finds pending replication and records its completion.
pub type Replication = Handle<ReplicationState>;

/// The layers that [`Replication`] uses.
pub struct ReplicationState {
    pub(crate) sets: ErasureSets,
    pub(crate) registers: Rc<RegisterState>,
    pub(crate) lister: Rc<ListerState>,
    pub(crate) buckets: Rc<BucketsState>,
    pub(crate) repair: Rc<RepairState>,
    pub(crate) replication_queue: Rc<QueueState>,
    pub(crate) objects: Rc<ObjectsState>,
    pub(crate) status_writes: backlog::StatusWrites,
}

impl Replication {
    fn runtime(&self) -> &RuntimeHandle {
        self.state.sets.runtime()
    }

    fn sets(&self) -> &ErasureSets {
        &self.state.sets
    }

    fn registers(&self) -> Registers {
        self.layer(&self.state.registers)
    }

    fn lister(&self) -> Lister {
        self.layer(&self.state.lister)
    }

    fn buckets(&self) -> Buckets {
        self.layer(&self.state.buckets)
    }

    fn replication_queue(&self) -> ReplicationQueue {
        self.layer(&self.state.replication_queue)
    }

    fn repair(&self) -> Repair {
        self.layer(&self.state.repair)
    }

    fn objects(&self) -> Objects {
        self.layer(&self.state.objects)
    }
}
