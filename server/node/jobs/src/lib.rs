//! The steps of background jobs, on top of `basalt-store`. Workers in `basalt-cluster` and
//! `basalt-services` schedule them.
//!
//! [`Jobs`] adds an accessor for each job to a [`Store`], as in `store.rebalancer().pause()`.
//! [`Lifecycle`] and [`Converter`] use [`Tiering`], and [`Rebalancer`] uses [`Purger`]. The other jobs
//! are independent.

mod backup;
mod conversion;
mod inspect;
mod lifecycle;
mod purge;
mod rebalance;
mod replication;
mod tiering;
mod training;

use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Weak;

use basalt_sets::payload::admission::Admission;
use basalt_store::Store;

pub use backup::{Backup, DriveSnapshot};
pub use conversion::Converter;
pub use conversion::changes::{Change, ChangeKind};
pub use conversion::kept::KeptKey;
pub use conversion::passes::{ConversionStep, SetConversion};
pub use conversion::status::{ConversionStatus, Unconverted};
pub use inspect::{Inspector, examine, readability, redundancy};
pub use lifecycle::tables::{TableFiles, TableUse, TableUses};
pub use lifecycle::{ExpiryCounts, Lifecycle, LifecyclePass, LifecycleStep};
pub use purge::{Purge, Purged, Purger};
pub use rebalance::Rebalancer;
pub use rebalance::commands::PoolError;
pub use rebalance::largest::LargestPayload;
pub use rebalance::obstacle::Obstacle;
pub use rebalance::overflow::OverflowProgress;
pub use rebalance::partitions::{LogMoveProgress, MoveStart};
pub use rebalance::payloads::PayloadMoveProgress;
pub use rebalance::recode::{Recode, WideningStep};
pub use rebalance::reshape::{RESHAPE_RECORD, Reshape, ReshapePhase, ReshapeSide};
pub use rebalance::space::stored_bytes;
pub use replication::Replication;
pub use replication::backlog::PendingVersion;
pub use replication::resync::{
    RESYNC_DELAY_MS, Resync, ResyncProgress, ResyncRequest, ResyncState,
};
pub use replication::scan::{BacklogCursor, BacklogEntry, PendingItem, PendingSubject};
pub use replication::sender_state::UploadCheckpoint;
pub use tiering::Tiering;
pub use tiering::events::{TierEvent, TierEventKind, TierEventSink};
pub use tiering::restore::RestoreOutcome;
pub use tiering::restore::worker::Restorer;
pub use tiering::share::SweepShare;
pub use tiering::sweep::Sweep as TierSweep;
pub use tiering::usage::TierUsage;
pub use training::{TrainingCounts, TrainingPass};

/// Returns the jobs of a store, with the store's request context. No call allocates.
pub trait Jobs {
    fn converter(&self) -> Converter;
    fn inspector(&self) -> Inspector;
    fn lifecycle(&self) -> Lifecycle;
    fn purger(&self) -> Purger;
    fn rebalancer(&self) -> Rebalancer;
    fn replication(&self) -> Replication;
    fn tiering(&self) -> Tiering;
}

impl Jobs for Store {
    fn converter(&self) -> Converter {
        Converter { store: self.for_records() }
    }

    fn inspector(&self) -> Inspector {
        Inspector { store: self.clone() }
    }

    fn lifecycle(&self) -> Lifecycle {
        Lifecycle { store: self.clone() }
    }

    fn purger(&self) -> Purger {
        Purger { store: self.clone() }
    }

    fn rebalancer(&self) -> Rebalancer {
        Rebalancer { store: self.clone() }
    }

    fn replication(&self) -> Replication {
        Replication { store: self.clone() }
    }

    fn tiering(&self) -> Tiering {
        Tiering { store: self.clone() }
    }
}

/// The state that all handles of a job share on one core.
#[derive(Default)]
struct CoreState {
    expiry: RefCell<ExpiryCounts>,
    has_s3_lifecycle: Cell<bool>,
    table_files: RefCell<Option<Weak<dyn TableFiles>>>,
    /// Counts the objects that this core is moving for others.
    moves: OnceCell<Admission>,
    move_budgets: rebalance::budget::MoveBudgets,
    ample_room: rebalance::room::AmpleRoom,
    status_writes: replication::backlog::StatusWrites,
}

fn core_state(store: &Store) -> &CoreState {
    store.job_state()
}
