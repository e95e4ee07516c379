//! Handles a drive that cannot read its journal, its manifest or an index page needed to open it
//! ([`super::index_repair`] handles single pages). A controller, cable or memory fault may be
//! transient, so the drive is reread periodically and reopened once it is fully readable.
//!
//! If the damage persists and all other drives of the set are healthy and voting, the drive is
//! salvaged: it becomes a learner, keeps its readable data and is healed. If two drives of a set
//! are damaged, neither is salvaged. Nor is one that may hold the last shards of an object
//! ([`super::last_shards`]).

use std::cell::Cell;
use std::rc::{Rc, Weak};
use std::time::Duration;

use basalt_engine::Error;
use basalt_engine::backoff::Backoff;
use basalt_engine::drive::{Drive, SalvageProgress};
use basalt_engine::seam::Runtime;
use basalt_engine::units::DriveId;
use basalt_store::Store;
use basalt_store::membership::other_drives::OtherDrives;

use super::{DriveLocation, DriveSupervisor};

/// The delay between finding the damage and the first reread. It then doubles each time, up to the maximum.
const READ_AGAIN: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(300));
/// The interval between log lines about a salvage.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

impl<B: DriveLocation, R: Runtime> DriveSupervisor<B, R> {
    /// Starts recovery of a damaged open drive, once per drive. The drive has `grace_period` to become
    /// readable again.
    pub(super) fn recover_damaged(
        self: &Rc<Self>,
        drive: &Rc<Drive<R, B::Storage>>,
        store: &Store,
        grace_period: Duration,
    ) {
        let same = Weak::ptr_eq(&self.read_again.borrow(), &Rc::downgrade(drive));
        let Some(damage) = drive.damaged().filter(|_| !same) else { return };
        let (name, set) = (self.location.name(), self.set.0);
        if drive.is_read_only() {
            tracing::error!(
                drive = name,
                set,
                %damage,
                last_resort = crate::LAST_RESORT,
                "drive is damaged: it cannot read an index page that it needs for writing. It \
                 serves reads of all other keys, and retries the page periodically. Check the \
                 health of its device. If this persists, copy the objects to another store"
            );
        } else {
            tracing::error!(
                drive = name,
                set,
                %damage,
                last_resort = crate::LAST_RESORT,
                "drive is damaged: its journal or index lost acknowledged state. It serves only \
                 shard reads, and is reread periodically in case the error was transient. Lost \
                 index pages are rebuilt at once. A lost journal or manifest is repaired at the \
                 first reread after {} s if all other drives of its set are healthy. If the \
                 drive is too full for a second index, put an empty drive in its place. Check \
                 the health of its device, unless it is a torn copy, made while its server ran",
                grace_period.as_secs()
            );
        }
        self.read_again.replace(Rc::downgrade(drive));
        let (supervisor, drive, store) = (self.clone(), Rc::downgrade(drive), store.clone());
        self.runtime.spawn(async move {
            let since = supervisor.runtime.now();
            for retry in 0.. {
                supervisor.runtime.sleep(READ_AGAIN.ceiling(retry)).await;
                let Some(drive) = drive.upgrade().filter(|drive| supervisor.has(drive)) else {
                    return;
                };
                if drive.is_readable_again().await {
                    tracing::info!(
                        drive = supervisor.location.name(),
                        set = supervisor.set.0,
                        "damaged drive is fully readable again; reopening it"
                    );
                    supervisor.retire(&drive, "it is being reopened");
                    return;
                }
                if supervisor.runtime.now().since(since) >= grace_period
                    && drive.has_room_for_salvage().await
                    && supervisor.can_be_spared(&store).await
                    && supervisor.salvage_of_open_loses_nothing(&drive, &store).await
                {
                    return supervisor.retire_for_salvage(&drive);
                }
            }
        });
    }

    /// Closes a drive whose salvage loses nothing. The watch salvages it at its next look.
    pub(super) fn retire_for_salvage(&self, drive: &Rc<Drive<R, B::Storage>>) {
        if self.retire(drive, "it is damaged, and is being salvaged") {
            self.to_salvage.set(Some(drive.id()));
            self.last_shards.cleared.set(Some(drive.id()));
        }
    }

    /// Whether the set has all its data without this drive, which is the only missing one.
    async fn can_be_spared(&self, store: &Store) -> bool {
        let muster = store.membership().count_quorum(self.set).await;
        muster.missing == 1
            && muster.spare > 0
            && muster.deciding_without > 0
            && OtherDrives::of(&store.membership(), self.set, self.position).are_healthy().await
    }

    /// Salvages the drive at this location if it was closed for salvage. Returns whether it did.
    pub(super) async fn salvage(&self, found: DriveId, store: &Store) -> Result<bool, Error> {
        let is_cleared = self.last_shards.cleared.take() == Some(found);
        if self.to_salvage.take() != Some(found)
            || !self.can_be_spared(store).await
            || !(is_cleared || Box::pin(self.salvage_loses_nothing(store)).await)
        {
            return Ok(false);
        }
        let (drive, set, began) = (self.location.name(), self.set.0, self.runtime.now());
        let last_logged = Cell::new(began);
        let tell = |SalvageProgress { kept, of }| {
            let now = self.runtime.now();
            if now.since(last_logged.get()) >= LOG_INTERVAL {
                last_logged.set(now);
                let per_second = kept / now.since(began).as_secs();
                let seconds_left = of.saturating_sub(kept).checked_div(per_second);
                tracing::info!(
                    drive,
                    set,
                    kept,
                    of,
                    per_second,
                    seconds_left,
                    "drive is being salvaged"
                );
            }
        };
        let (storage, id) = (self.location.open().await?, DriveId(self.runtime.random_u128()));
        let spared = async || self.can_be_spared(store).await;
        let salvage = Drive::salvage(
            self.runtime.clone(),
            storage,
            id,
            self.sizes.memory_bytes,
            &tell,
            spared,
        );
        let SalvageProgress { kept, of } = Box::pin(salvage).await?;
        tracing::info!(
            drive,
            set,
            kept,
            of,
            "drive salvaged: its missing keys and shards are healed from the other drives"
        );
        Ok(true)
    }
}
