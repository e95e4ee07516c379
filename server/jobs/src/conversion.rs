//! Converts MinIO's files to Basalt's format. See `docs/internals/minio.md`.
//!
//! [`passes`] walks one erasure set in batches, [`key`] decides whether a key's files may be removed,
//! [`copy`] writes a version's payloads, and [`verify`] compares them with the files.

mod batch;
pub(crate) mod changes;
mod copy;
pub(crate) mod kept;
mod key;
mod limits;
pub(crate) mod passes;
mod pieces;
mod pools;
mod progress;
mod removal;
pub(crate) mod status;
mod survey;
#[cfg(test)]
mod tests;
mod verify;

use std::rc::Rc;

use basalt_engine::handle::RuntimeHandle;

use crate::bucket::{Buckets, BucketsState};
use crate::handle::Handle;
use crate::keyring::{Keyring, KeyringState};
use crate::list::{Lister, ListerState};
use crate::minio::Minio;
use crate::object::{Objects, ObjectsState};
use crate::register::{RegisterState, Registers};
use crate::repair::{Repair, RepairState};
use crate::replication_queue::{QueueState, ReplicationQueue};
use crate::sets::ErasureSets;
use crate::staging::{Stager, StagerState};
use crate::tiering::{Tiering, TieringState};
use crate::upload::{Uploads, UploadsState};

const JOB: &str = "conversion";

/// Converts MinIO's files, and reports on them.
pub type Converter = Handle<ConverterState>;

/// The layers that [`Converter`] uses.
pub struct ConverterState {
    pub(crate) sets: ErasureSets,
    pub(crate) registers: Rc<RegisterState>,
    pub(crate) stager: Rc<StagerState>,
    pub(crate) keyring: Rc<KeyringState>,
    pub(crate) lister: Rc<ListerState>,
    pub(crate) buckets: Rc<BucketsState>,
    pub(crate) repair: Rc<RepairState>,
    pub(crate) replication_queue: Rc<QueueState>,
    pub(crate) objects: Rc<ObjectsState>,
    pub(crate) uploads: Rc<UploadsState>,
    pub(crate) tiering: Rc<TieringState>,
}

impl Converter {
    fn runtime(&self) -> &RuntimeHandle {
        self.state.sets.runtime()
    }

    fn sets(&self) -> &ErasureSets {
        &self.state.sets
    }

    fn minio(&self) -> Minio {
        self.lister().minio()
    }

    fn registers(&self) -> Registers {
        self.layer(&self.state.registers)
    }

    fn stager(&self) -> Stager {
        self.layer(&self.state.stager)
    }

    fn keyring(&self) -> Keyring {
        self.layer(&self.state.keyring)
    }

    fn lister(&self) -> Lister {
        self.layer(&self.state.lister)
    }

    fn buckets(&self) -> Buckets {
        self.layer(&self.state.buckets)
    }

    fn repair(&self) -> Repair {
        self.layer(&self.state.repair)
    }

    fn replication_queue(&self) -> ReplicationQueue {
        self.layer(&self.state.replication_queue)
    }

    fn objects(&self) -> Objects {
        self.layer(&self.state.objects)
    }

    fn uploads(&self) -> Uploads {
        self.layer(&self.state.uploads)
    }

    fn tiering(&self) -> Tiering {
        self.layer(&self.state.tiering)
    }
}
