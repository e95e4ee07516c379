//! The composition root: builds the layers of the store for one core, and hands out their handles.

use std::cell::RefCell;
use std::rc::Rc;

use basalt_engine::handle::RuntimeHandle;
use basalt_net::mailbox::Mailbox;
use basalt_net::quorum::Quorums;

use crate::bucket::{Buckets, BucketsState};
use crate::conversion::{Converter, ConverterState};
use crate::event_queue::{EventQueue, EventQueueState};
use crate::handle::Handle;
use crate::inspect::{Inspector, InspectorState};
use crate::keyring::{Keyring, KeyringState};
use crate::lifecycle::{Lifecycle, LifecycleState};
use crate::list::{Lister, ListerState};
use crate::membership::{MembershipState, SetMembership};
use crate::minio::{Minio, MinioState};
use crate::object::{Objects, ObjectsState};
use crate::payload::{PayloadIo, PayloadState};
use crate::purge::{Purger, PurgerState};
use crate::rebalance::{Rebalancer, RebalancerState};
use crate::register::{RegisterState, Registers};
use crate::repair::{Repair, RepairState};
use crate::replication::{Replication, ReplicationState};
use crate::replication_queue::{QueueState, ReplicationQueue};
use crate::sets::removed::or_placeholder;
use crate::sets::{Deployment, ErasureSets};
use crate::staging::{Stager, StagerState};
use crate::tiering::{Tiering, TieringState};
use crate::upload::{Uploads, UploadsState};
use crate::value::{SystemValues, ValuesState};

/// One core's object store. Its accessors return the layers, with this handle's request context.
pub type Store = Handle<Layers>;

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
    inspector: Rc<InspectorState>,
    replication: Rc<ReplicationState>,
    purger: Rc<PurgerState>,
    rebalancer: Rc<RebalancerState>,
    tiering: Rc<TieringState>,
    lifecycle: Rc<LifecycleState>,
    converter: Rc<ConverterState>,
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
        });
        let inspector = Rc::new(InspectorState {
            sets: sets.clone(),
            payload_io: payload_io.clone(),
            registers: registers.clone(),
            repair: repair.clone(),
            objects: objects.clone(),
        });
        let replication = Rc::new(ReplicationState {
            repair: repair.clone(),
            sets: sets.clone(),
            registers: registers.clone(),
            lister: lister.clone(),
            buckets: buckets.clone(),
            replication_queue: replication_queue.clone(),
            objects: objects.clone(),
            status_writes: Default::default(),
        });
        let purger = Rc::new(PurgerState {
            sets: sets.clone(),
            payload_io: payload_io.clone(),
            registers: registers.clone(),
            stager: stager.clone(),
            lister: lister.clone(),
            membership: membership.clone(),
        });
        let rebalancer = Rc::new(RebalancerState {
            sets: sets.clone(),
            payload_io: payload_io.clone(),
            registers: registers.clone(),
            stager: stager.clone(),
            membership: membership.clone(),
            repair: repair.clone(),
            uploads: uploads.clone(),
            purger: purger.clone(),
        });
        let tiering = Rc::new(TieringState {
            sets: sets.clone(),
            payload_io: payload_io.clone(),
            registers: registers.clone(),
            stager: stager.clone(),
            values: values.clone(),
            buckets: buckets.clone(),
            objects: objects.clone(),
        });
        let lifecycle = Rc::new(LifecycleState {
            sets: sets.clone(),
            payload_io: payload_io.clone(),
            registers: registers.clone(),
            lister: lister.clone(),
            buckets: buckets.clone(),
            replication_queue: replication_queue.clone(),
            objects: objects.clone(),
            uploads: uploads.clone(),
            tiering: tiering.clone(),
            expiry: RefCell::default(),
        });
        let converter = Rc::new(ConverterState {
            sets: sets.clone(),
            registers: registers.clone(),
            stager: stager.clone(),
            keyring: keyring.clone(),
            lister: lister.clone(),
            buckets: buckets.clone(),
            repair: repair.clone(),
            replication_queue: replication_queue.clone(),
            objects: objects.clone(),
            uploads: uploads.clone(),
            tiering: tiering.clone(),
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
            inspector,
            replication,
            purger,
            rebalancer,
            tiering,
            lifecycle,
            converter,
        }
    }
}

impl Store {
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

    pub fn runtime(&self) -> &RuntimeHandle {
        self.state.sets.runtime()
    }

    pub fn sets(&self) -> &ErasureSets {
        &self.state.sets
    }

    pub fn payload_io(&self) -> PayloadIo {
        self.layer(&self.state.payload_io)
    }

    pub fn registers(&self) -> Registers {
        self.layer(&self.state.registers)
    }

    pub(crate) fn stager(&self) -> Stager {
        self.layer(&self.state.stager)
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

    pub fn converter(&self) -> Converter {
        self.layer(&self.state.converter).for_records()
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

    pub fn uploads(&self) -> Uploads {
        self.layer(&self.state.uploads)
    }

    pub fn inspector(&self) -> Inspector {
        self.layer(&self.state.inspector)
    }

    pub fn replication(&self) -> Replication {
        self.layer(&self.state.replication)
    }

    pub fn purger(&self) -> Purger {
        self.layer(&self.state.purger)
    }

    pub fn rebalancer(&self) -> Rebalancer {
        self.layer(&self.state.rebalancer)
    }

    pub fn tiering(&self) -> Tiering {
        self.layer(&self.state.tiering)
    }

    pub fn lifecycle(&self) -> Lifecycle {
        self.layer(&self.state.lifecycle)
    }
}
