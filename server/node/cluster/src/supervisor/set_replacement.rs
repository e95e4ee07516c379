//! One drive's part in replacing a lost erasure set ([`crate::lost_set`]).
//!
//! An empty location that the operator has marked is formatted without members, and waits. The drive
//! at the first position stores the new set's first map, and the others take it from there.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use basalt_engine::request::{Member, Reply, Request, SetMap};
use basalt_engine::seam::Runtime;
use basalt_engine::units::{DriveIndex, Epoch};
use basalt_sets::format::epoch;
use basalt_store::Store;

use super::rollback::Freshness;
use super::{DriveLocation, DriveSupervisor};
use crate::lost_set::{self, WAITING};

#[derive(Default)]
pub(super) struct SetReplacement {
    /// The term in which the new set is to start.
    term: Cell<Option<u64>>,
    is_restoring: Cell<bool>,
    /// As last logged.
    obstacle: RefCell<String>,
}

impl<B: DriveLocation, R: Runtime> DriveSupervisor<B, R> {
    /// Formats the marked location, unless its set can still be read.
    pub(super) async fn format_for_new_set(&self, store: &Store) -> Result<(), String> {
        let count = store.membership().count_quorum(self.set).await;
        if count.missing <= count.deciding_without {
            return Err("it is marked to give up its erasure set, but at least half of the set's \
                        drives are online. Run `basalt replace` on it to have it healed"
                .to_owned());
        }
        self.set_replacement.term.take();
        let drives = vec![Member::VACANT; store.sets().drive_count(self.set)];
        let map = SetMap { epoch: WAITING, generation: lost_set::new_generation(store), drives };
        let drive = lost_set::waiting_drive_id(self.runtime.random_u128(), self.runtime.wall().0);
        self.format(drive, store.sets().level(), map).await.map_err(|error| error.to_string())?;
        tracing::info!(
            drive = self.location.name(),
            set = self.set.0,
            "drive formatted; its erasure set is given up once all its drives are marked"
        );
        self.open_under(None, Freshness::Current).await.map_err(|error| error.to_string())
    }

    /// Gives a waiting drive the first map of its set, once there can be one.
    pub(super) async fn take_first_map(&self, store: &Store) {
        let Some(drive) = self.drive().filter(|drive| drive.map().epoch == WAITING) else { return };
        let mut map = store.sets().map(self.set);
        if map.drives[usize::from(self.position.0)].drive != drive.id() {
            if self.position != DriveIndex(0) {
                return;
            }
            map = match lost_set::give_up(store, self.set, &self.set_replacement.term).await {
                Ok(map) => map,
                Err(obstacle) => return self.warn_not_replaced(&obstacle),
            };
        }
        self.set_replacement.term.take();
        if let Reply::Failed(error) = drive.handle(Request::InstallMap { map }).await {
            self.fence(&drive, &error.to_string());
        }
    }

    /// Has the set's first online drive copy the cluster records, if the set lacks them.
    pub(super) fn restore_records(self: &Rc<Self>, store: &Store) {
        let lacks_records = self.map().is_some_and(|map| epoch::lacks_records(map.epoch));
        if !lacks_records || self.set_replacement.is_restoring.replace(true) {
            return;
        }
        let (this, store) = (self.clone(), store.clone());
        self.runtime.spawn(async move {
            let online = lost_set::poll_drives(&store, this.set).await;
            if online.first().is_some_and(|(first, ..)| *first == this.position)
                && let Err(obstacle) = lost_set::restore_records(&store, this.set).await
            {
                this.warn_not_replaced(&obstacle);
            }
            this.set_replacement.is_restoring.set(false);
        });
    }

    /// Whether a drive whose map has the epoch `own` belongs to a set that was given up.
    pub(super) async fn is_of_lost_set(&self, own: Epoch, store: &Store) -> bool {
        let sets = store.sets();
        let seems_lost = || {
            let newest = sets.indexes().map(|set| sets.epoch(set)).fold(own, Epoch::max);
            !sets.removed().contains(self.set)
                && epoch::is_given_up(own, sets.epoch(self.set), newest)
        };
        if seems_lost() {
            // This core may only have missed the maps of its own set.
            lost_set::poll_drives(store, self.set).await;
        }
        seems_lost()
    }

    /// For a drive that was opened before this node learned of the loss.
    pub(super) async fn fence_if_of_lost_set(&self, store: &Store) {
        if let Some(drive) = self.drive()
            && self.is_of_lost_set(drive.map().epoch, store).await
        {
            self.fence(&drive, lost_set::OLD_DRIVE);
        }
    }

    fn warn_not_replaced(&self, obstacle: &lost_set::Obstacle) {
        let reason = obstacle.to_string();
        if self.set_replacement.obstacle.replace(reason.clone()) != reason {
            tracing::warn!(set = self.set.0, reason, "lost erasure set is not replaced yet");
        }
    }
}
