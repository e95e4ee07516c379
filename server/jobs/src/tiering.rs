//! Tiering: versions whose data is in a bucket of another store. The record stays local, with a
//! stub in place of its payloads. A transition uploads the data as tier chunks, and reads fetch
//! them. The sweep finds the chunks of deleted versions through tier references and removes them.
//!
//! Invariants: only the record with the stub releases the payloads, and it is proposed only after
//! the tier has acknowledged every chunk by its MD5 and returned one. No chunk is sent before its
//! tier reference is durable. A tier never sees plaintext, and data that it has altered is never
//! returned.

use std::rc::Rc;

use crate::bucket::{Buckets, BucketsState};
use crate::handle::Handle;
use crate::object::{Objects, ObjectsState};
use crate::payload::{PayloadIo, PayloadState};
use crate::register::{RegisterState, Registers};
use crate::sets::ErasureSets;
use crate::staging::{Stager, StagerState};
use crate::value::{SystemValues, ValuesState};

pub(crate) mod events;
mod minio;
mod reference;
pub(crate) mod restore;
pub(crate) mod sweep;
#[cfg(test)]
mod tests;
mod transition;
mod upload;

/// Transitions versions to tiers and accounts for them there.
pub type Tiering = Handle<TieringState>;

/// The layers that [`Tiering`] uses.
pub struct TieringState {
    pub(crate) sets: ErasureSets,
    pub(crate) payload_io: Rc<PayloadState>,
    pub(crate) registers: Rc<RegisterState>,
    pub(crate) stager: Rc<StagerState>,
    pub(crate) values: Rc<ValuesState>,
    pub(crate) buckets: Rc<BucketsState>,
    pub(crate) objects: Rc<ObjectsState>,
}

impl Tiering {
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

    fn values(&self) -> SystemValues {
        self.layer(&self.state.values)
    }

    fn buckets(&self) -> Buckets {
        self.layer(&self.state.buckets)
    }

    fn objects(&self) -> Objects {
        self.layer(&self.state.objects)
    }
}
