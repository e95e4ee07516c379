//! Holds a salvage back while it would drop shards that the other drives cannot rebuild, and tells the
//! operator. Until then a rescue can still find those shards on the drive.

use std::cell::{Cell, RefCell};
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::drive::Drive;
use basalt_engine::seam::{Moment, Runtime};
use basalt_engine::units::{DriveId, Key};
use basalt_jobs::Jobs;
use basalt_sets::set_name;
use basalt_sets::warnings::Warning;
use basalt_store::Store;
use futures_util::future::{Either, select};

use super::liveness::DRIVE_CHECK_INTERVAL;
use super::{DriveLocation, DriveSupervisor};

/// The least time between two searches, if the first has found keys.
const SEARCH_INTERVAL: Duration = Duration::from_secs(30);
const REASON: &str = "the other drives of its set cannot rebuild its shard on a damaged drive. \
    Export the object if you need it, and then delete or overwrite it";

#[derive(Default)]
pub(super) struct LastShards {
    /// What the last search found, and when.
    keys: RefCell<Vec<Key>>,
    searched_at: Cell<Moment>,
    /// The drive that was closed for a salvage after a search had found nothing.
    pub(super) cleared: Cell<Option<DriveId>>,
}

impl<B: DriveLocation, R: Runtime> DriveSupervisor<B, R> {
    /// As [`Self::salvage_loses_nothing`]. The search may take hours, and ends when `drive` is closed.
    pub(super) async fn salvage_of_open_loses_nothing(
        &self,
        drive: &Rc<Drive<R, B::Storage>>,
        store: &Store,
    ) -> bool {
        let closed = pin!(async {
            while self.has(drive) {
                self.runtime.sleep(DRIVE_CHECK_INTERVAL).await;
            }
        });
        let search = Box::pin(self.salvage_loses_nothing(store));
        matches!(select(search, closed).await, Either::Left((true, _)))
    }

    /// Whether every shard of this position is either readable, or can be rebuilt without it.
    pub(super) async fn salvage_loses_nothing(&self, store: &Store) -> bool {
        let (state, drive, set) = (&self.last_shards, self.location.name(), self.set.0);
        let suspects = state.keys.borrow().clone();
        let is_recent = self.runtime.now().since(state.searched_at.get()) < SEARCH_INTERVAL;
        if !suspects.is_empty() && is_recent {
            return false;
        }
        let inspector = store.inspector();
        let keys = match inspector.keys_needing((self.set, self.position), suspects).await {
            Ok(keys) => keys,
            Err(error) => {
                tracing::debug!(drive, set, %error, "the salvage has to wait");
                return false;
            }
        };
        if keys.is_empty() {
            self.forget_last_shards(store);
            return true;
        }
        state.keys.replace(keys.clone());
        state.searched_at.set(self.runtime.now());
        let text = format!(
            "Drive {} of erasure {} stays damaged, because its repair would destroy objects. The \
             log names them, and what to do.",
            self.position.0 + 1,
            set_name::of(self.set)
        );
        if store.sets().warnings().raise(Warning::KeptData, &self.warning_subject(), text) {
            tracing::error!(
                drive,
                set,
                last_resort = crate::LAST_RESORT,
                "drive stays damaged: a salvage would drop shards that the other drives cannot \
                 rebuild. Save the objects that the job `salvage` names with `basalt export`. Then \
                 delete or overwrite them, or put an empty drive in this one's place"
            );
        }
        for key in &keys {
            store.registers().report_skipped_key("salvage", key, REASON).await;
        }
        false
    }

    /// Withdraws the warning once the position has a healthy drive.
    pub(super) fn review_last_shards(&self, store: &Store) {
        let is_healthy =
            |it: Rc<Drive<R, B::Storage>>| it.damaged().is_none() && !it.has_index_faults();
        if !self.last_shards.keys.borrow().is_empty() && self.drive().is_some_and(is_healthy) {
            self.forget_last_shards(store);
        }
    }

    fn forget_last_shards(&self, store: &Store) {
        self.last_shards.keys.take();
        store.sets().warnings().clear(Warning::KeptData, &self.warning_subject());
    }

    fn warning_subject(&self) -> String {
        format!("salvage of {}", self.location.name())
    }
}
