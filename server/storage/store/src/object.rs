//! Operations on objects and their versions: PUT, GET, HEAD, DELETE, tagging, retention and legal
//! hold, and incoming replicas.

use std::rc::Rc;

use basalt_engine::handle::RuntimeHandle;
use basalt_sets::payload::{PayloadIo, PayloadState};
use basalt_sets::register::{RegisterState, Registers};
use basalt_sets::sets::ErasureSets;
use basalt_sets::staging::{Stager, StagerState};
use shard_guess::ShardGuesses;

use crate::bucket::{Buckets, BucketsState};
use crate::keyring::{Keyring, KeyringState};
use crate::layer::Layer;
use crate::list::{Lister, ListerState};
use crate::minio::Minio;
use crate::repair::{Repair, RepairState};
use crate::replication_queue::{QueueState, ReplicationQueue};

mod commit;
pub(crate) mod copy_in_place;
pub(crate) mod delete;
pub mod extension;
mod force_delete;
pub mod get;
mod minio_import;
mod minio_read;
pub(crate) mod put;
pub(crate) mod replica;
pub mod routed;
mod shard_guess;
mod tagging;
pub mod update;

/// Writes, reads, updates and deletes objects and their versions.
pub type Objects = Layer<ObjectsState>;

/// The layers that [`Objects`] uses, and its state on one core.
pub struct ObjectsState {
    pub(crate) sets: ErasureSets,
    pub(crate) payload_io: Rc<PayloadState>,
    pub(crate) registers: Rc<RegisterState>,
    pub(crate) stager: Rc<StagerState>,
    pub(crate) keyring: Rc<KeyringState>,
    pub(crate) lister: Rc<ListerState>,
    pub(crate) buckets: Rc<BucketsState>,
    pub(crate) repair: Rc<RepairState>,
    pub(crate) replication_queue: Rc<QueueState>,

    pub(crate) shard_guesses: ShardGuesses,
}

impl Objects {
    fn runtime(&self) -> &RuntimeHandle {
        self.state.sets.runtime()
    }

    pub(crate) fn sets(&self) -> &ErasureSets {
        &self.state.sets
    }

    fn payload_io(&self) -> PayloadIo {
        self.lower_layer(&self.state.payload_io)
    }

    pub(crate) fn registers(&self) -> Registers {
        self.lower_layer(&self.state.registers)
    }

    fn stager(&self) -> Stager {
        self.lower_layer(&self.state.stager)
    }

    fn keyring(&self) -> Keyring {
        self.layer(&self.state.keyring)
    }

    pub(crate) fn minio(&self) -> Minio {
        self.layer(&self.state.lister.minio)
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
}
