//! The composition root: builds the layers of the store for one core, and hands out their handles.

use std::any::Any;
use std::cell::OnceCell;
use std::rc::Rc;

use basalt_engine::handle::RuntimeHandle;
use basalt_net::mailbox::Mailbox;
use basalt_net::quorum::Quorums;
use basalt_sets::payload::{PayloadIo, PayloadState};
use basalt_sets::register::{RegisterState, Registers};
use basalt_sets::sets::removed::or_placeholder;
use basalt_sets::sets::{Deployment, ErasureSets};
use basalt_sets::shared_memory::SharedMemory;
use basalt_sets::staging::{Stager, StagerState};

use crate::bucket::{Buckets, BucketsState};
use crate::catalog::CatalogRecords;
use crate::event_queue::{EventQueue, EventQueueState};
use crate::keyring::{Keyring, KeyringState};
use crate::layer::Layer;
use crate::list::{Lister, ListerState};
use crate::membership::{MembershipState, SetMembership};
use crate::minio::{Minio, MinioState};
use crate::object::{Objects, ObjectsState};
use crate::repair::{Repair, RepairState};
use crate::replication_queue::{QueueState, ReplicationQueue};
use crate::upload::{Uploads, UploadsState};
use crate::value::{SystemValues, ValuesState};

/// One core's object store. Its accessors return the layers, with this handle's request context.
pub type Store = Layer<Layers>;

/// The layers of a [`Store`], lowest first.
pub struct Layers {
    sets: ErasureSets,
    payload_io: Rc<PayloadState>,
    registers: Rc<RegisterState>,
    stager: Rc<StagerState>,
    values: Rc<ValuesState>,
    keyring: Rc<KeyringState>,
    minio: Rc<MinioState>,
    event_queue: Rc<EventQueueState>,
    lister: Rc<ListerState>,
    buckets: Rc<BucketsState>,
    membership: Rc<MembershipState>,
    repair: Rc<RepairState>,
    replication_queue: Rc<QueueState>,
    objects: Rc<ObjectsState>,
    uploads: Rc<UploadsState>,
    job_state: OnceCell<Box<dyn Any>>,
}

impl Layers {
    fn new(sets: ErasureSets, deployment: &Deployment) -> Self {
        let payload_io = PayloadState::new(&sets, deployment.admitted_bytes_max);
        let registers = RegisterState::new(&sets, &payload_io, deployment.founded_sets);
        let stager =
            StagerState::new(&sets, &payload_io, &registers, deployment.admitted_bytes_max);
        let values = Rc::new(ValuesState {
            sets: sets.clone(),
            registers: registers.clone(),
            stager: stager.clone(),
        });
        let keyring = KeyringState::new(&sets, &values);
        let minio = MinioState::new(&sets, &registers, &values);
        let event_queue = EventQueueState::new(&sets, &payload_io, &registers, &stager);
        let lister = Rc::new(ListerState {
            sets: sets.clone(),
            minio: minio.clone(),
            registers: registers.clone(),
            recent_changes: Default::default(),
        });
        let buckets = BucketsState::new(&sets, &registers, &values, &keyring, &lister);
        let membership =
            Rc::new(MembershipState { sets: sets.clone(), registers: registers.clone() });
        let repair = RepairState::new(
            &sets,
            &payload_io,
            &registers,
            &buckets,
            &membership,
            deployment.lost_after,
        );
        let replication_queue = QueueState::new(&sets, &registers, &buckets);
        let objects = Rc::new(ObjectsState {
            sets: sets.clone(),
            payload_io: payload_io.clone(),
            registers: registers.clone(),
            stager: stager.clone(),
            keyring: keyring.clone(),
            lister: lister.clone(),
            buckets: buckets.clone(),
            repair: repair.clone(),
            replication_queue: replication_queue.clone(),
            shard_guesses: Default::default(),
        });
        let uploads = Rc::new(UploadsState {
            sets: sets.clone(),
            payload_io: payload_io.clone(),
            registers: registers.clone(),
            stager: stager.clone(),
            keyring: keyring.clone(),
            buckets: buckets.clone(),
            replication_queue: replication_queue.clone(),
            objects: objects.clone(),
            part_bytes_min: deployment.part_bytes_min,
            one_payload_bytes_max: crate::upload::large_put::ONE_PAYLOAD_BYTES_MAX.into(),
        });
        Self {
            sets,
            payload_io,
            registers,
            stager,
            values,
            keyring,
            minio,
            event_queue,
            lister,
            buckets,
            membership,
            repair,
            replication_queue,
            objects,
            uploads,
            job_state: OnceCell::new(),
        }
    }
}

impl Store {
    /// Waits until a client's request for an object, or without a `key` for many, may begin.
    /// Fails if the drives are so overloaded that it would wait too long.
    pub async fn admit(&self, bucket: &str, key: Option<&[u8]>) -> crate::Result<()> {
        let sets = self.sets();
        sets.note_client_request();
        // Placing the key costs a hash, which no request should pay unless it may have to wait.
        if sets.has_room_everywhere() {
            return Ok(());
        }
        sets.admit(key.map(|key| self.registers().place(bucket, key).set)).await
    }

    pub fn new(
        mailbox: impl Mailbox,
        runtime: impl Into<RuntimeHandle>,
        deployment: Deployment,
    ) -> Self {
        let quorums = deployment
            .maps
            .iter()
            .map(|map| Quorums::of(or_placeholder(map).drive_count()))
            .collect();
        Self::with_quorums(mailbox, runtime, deployment, quorums)
    }

    /// As [`Self::new`], with explicit quorums for each set, for tests.
    pub fn with_quorums(
        mailbox: impl Mailbox,
        runtime: impl Into<RuntimeHandle>,
        deployment: Deployment,
        quorums: Vec<Quorums>,
    ) -> Self {
        let sets = ErasureSets::new(Box::new(mailbox), runtime.into(), &deployment, quorums);
        Self::root(Layers::new(sets, &deployment))
    }

    /// Bytes of payload that this core has in memory.
    pub fn admitted_bytes(&self) -> u64 {
        self.stager().admitted_bytes() + self.payload_io().admitted_bytes()
    }

    /// Sets the node's pool, which is unlimited otherwise. Call it before any worker starts.
    pub fn set_shared_memory(&self, pool: SharedMemory) {
        self.state.payload_io.shared_memory.replace(pool);
    }

    pub fn shared_memory(&self) -> SharedMemory {
        self.state.payload_io.shared_memory.borrow().clone()
    }

    /// The state that `basalt-jobs` keeps on this core. Every call must name the same type.
    pub fn job_state<T: Any + Default>(&self) -> &T {
        let state = self.state.job_state.get_or_init(|| Box::new(T::default()));
        state.downcast_ref().expect("the jobs have one type of state")
    }

    pub fn runtime(&self) -> &RuntimeHandle {
        self.state.sets.runtime()
    }

    pub fn sets(&self) -> &ErasureSets {
        &self.state.sets
    }

    pub fn payload_io(&self) -> PayloadIo {
        self.lower_layer(&self.state.payload_io)
    }

    pub fn registers(&self) -> Registers {
        self.lower_layer(&self.state.registers)
    }

    pub fn stager(&self) -> Stager {
        self.lower_layer(&self.state.stager)
    }

    /// A new stager, whose memory budget is separate from that of requests.
    pub fn stager_with_budget(&self, budget_bytes: u64) -> Stager {
        let Layers { sets, payload_io, registers, .. } = &*self.state;
        self.lower_layer(&StagerState::new(sets, payload_io, registers, budget_bytes))
    }

    pub fn values(&self) -> SystemValues {
        self.layer(&self.state.values)
    }

    pub fn keyring(&self) -> Keyring {
        self.layer(&self.state.keyring)
    }

    pub fn minio(&self) -> Minio {
        self.layer(&self.state.minio)
    }

    pub fn event_queue(&self) -> EventQueue {
        self.layer(&self.state.event_queue)
    }

    pub fn lister(&self) -> Lister {
        self.layer(&self.state.lister)
    }

    pub fn buckets(&self) -> Buckets {
        self.layer(&self.state.buckets)
    }

    pub fn membership(&self) -> SetMembership {
        self.layer(&self.state.membership)
    }

    pub fn repair(&self) -> Repair {
        self.layer(&self.state.repair)
    }

    pub fn replication_queue(&self) -> ReplicationQueue {
        self.layer(&self.state.replication_queue)
    }

    pub fn objects(&self) -> Objects {
        self.layer(&self.state.objects)
    }

    pub fn catalog_records(&self) -> CatalogRecords {
        CatalogRecords { objects: self.objects(), lister: self.lister(), values: self.values() }
    }

    pub fn uploads(&self) -> Uploads {
        self.layer(&self.state.uploads)
    }
}
