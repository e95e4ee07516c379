//! Repair of an index with unreadable pages. The drive serves all other keys meanwhile.
//!
//! The pages are read again first, since one bad read may be the fault of a cable or a controller. If they stay
//! unreadable, the drive goes offline, rebuilds its index ([`Drive::rebuild_index`]) and is opened again. Drives of a set
//! take turns: each decides a newer map first, and goes offline only if it has not been given that map by then. If
//! damage has cost the set its write quorum, one drive gives up its vote instead ([`OtherDrives`]).

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::Error;
use basalt_engine::backoff::Backoff;
use basalt_engine::drive::{Drive, KeyRange, RebuildReport};
use basalt_engine::request::{Reply, Request};
use basalt_engine::seam::{Moment, Runtime};
use basalt_engine::units::Key;
use basalt_store::Store;
use basalt_store::membership::other_drives::OtherDrives;

use super::{DriveLocation, DriveSupervisor};

/// Until the next attempt after one that failed. The delay doubles with each failure.
const RETRY_AFTER: Duration = Duration::from_secs(2);
/// The maximum of that delay: if the drive stayed online, and if it went offline without success.
const CHECK_AFTER_MAX: Duration = Duration::from_secs(60);
const REBUILD_AFTER_MAX: Duration = Duration::from_secs(6 * 3600);
/// For this long after the drive goes offline, consensus steps wait for it instead of failing. A write needs the drive
/// if another one has lost the same key. Other requests reach their quorum without waiting.
const HOLD_MAX: Duration = Duration::from_secs(2);
const HOLD_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The progress of the repair. It is kept when the drive is reopened.
#[derive(Default)]
pub(super) struct IndexRepair {
    step: Cell<Step>,
    /// When the damage was found.
    since: Cell<Option<Moment>>,
    not_before: Cell<Moment>,
    delay: Cell<Duration>,
    /// The last rebuild failed for a reason that need not stop a salvage.
    has_failed: Cell<bool>,
    /// The drive was opened again without a repair, and has to find its lost pages again.
    needs_verifying: Cell<bool>,
    /// See [`HOLD_MAX`].
    hold_until: Cell<Moment>,
}

impl IndexRepair {
    /// The index is healthy.
    fn reset(&self) {
        self.since.take();
        self.has_failed.take();
        self.delay.take();
        self.not_before.take();
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Step {
    #[default]
    Idle,
    /// A task reads the pages again, and asks the other drives.
    Checking,
    Rebuild,
    Salvage,
}

impl<B: DriveLocation, R: Runtime> DriveSupervisor<B, R> {
    /// Takes the next step, if one is due. The watch calls this, so that it does not open the drive during a rebuild.
    pub(super) async fn repair_index(self: &Rc<Self>, store: &Store, grace_period: Duration) {
        let repair = &self.index_repair;
        match repair.step.get() {
            Step::Idle => return self.begin_check(store, grace_period),
            Step::Checking => return,
            Step::Rebuild => Box::pin(self.rebuild_index(store, grace_period)).await,
            Step::Salvage => {
                if let Some(drive) = self.drive().filter(|drive| drive.unreadable_pages() > 0) {
                    self.retire_for_salvage(&drive);
                    repair.needs_verifying.set(true);
                }
            }
        }
        repair.step.set(Step::Idle);
    }

    fn begin_check(self: &Rc<Self>, store: &Store, grace_period: Duration) {
        let repair = &self.index_repair;
        let Some(drive) = self.drive() else { return };
        let needs_verifying = repair.needs_verifying.take();
        if !needs_verifying && !drive.has_index_faults() {
            return repair.reset();
        }
        if !needs_verifying && self.runtime.now() < repair.not_before.get() {
            return;
        }
        repair.step.set(Step::Checking);
        let (supervisor, store) = (self.clone(), store.clone());
        self.runtime.spawn(async move {
            let mut step = Step::Idle;
            if !needs_verifying {
                step = supervisor.check_index(&drive, &store, grace_period).await;
            } else if let Err(error) = drive.verify_index().await {
                tracing::debug!(drive = supervisor.location.name(), %error, "the index is still damaged");
            }
            supervisor.index_repair.step.set(step);
        });
    }

    /// Decides on the next step, without taking the drive offline.
    async fn check_index(
        &self,
        drive: &Rc<Drive<R, B::Storage>>,
        store: &Store,
        grace_period: Duration,
    ) -> Step {
        let Some(error) = drive.reread_index().await else { return Step::Idle };
        let (name, set, now) = (self.location.name(), self.set.0, self.runtime.now());
        let repair = &self.index_repair;
        let since = repair.since.get().unwrap_or_else(|| {
            tracing::error!(
                drive = name,
                set,
                pages = drive.unreadable_pages(),
                first_range = drive.lost_ranges().keys.first().map(describe),
                %error,
                "pages of the drive's index are unreadable: the drive fails requests for their keys until its index is \
                 rebuilt. Check the health of the device"
            );
            now
        });
        repair.since.set(Some(since));
        let others = OtherDrives::of(&store.membership(), self.set, self.position);
        // A salvage needs neither a write quorum of the present members nor a decision on each lost key.
        if repair.has_failed.get()
            && now.since(since) >= grace_period
            && others.parity() > 0
            && drive.has_room_for_salvage().await
            && others.are_healthy().await
            && self.salvage_of_open_loses_nothing(drive, store).await
        {
            return Step::Salvage;
        }
        match self.can_rebuild(drive, &others, grace_period).await {
            Ok(()) => Step::Rebuild,
            Err(error) => {
                self.retry_later(&error, CHECK_AFTER_MAX);
                Step::Idle
            }
        }
    }

    /// Fails if a rebuild is known to be futile, or the set cannot do without the drive now.
    async fn can_rebuild(
        &self,
        drive: &Drive<R, B::Storage>,
        others: &OtherDrives,
        grace_period: Duration,
    ) -> Result<(), Error> {
        let (lost, refuse) = (drive.lost_ranges(), |reason| Err(Error::Unavailable { reason }));
        if drive.keeps_legacy_format() || self.is_candidate(drive) {
            return refuse("it has not joined its set, or has format 1");
        }
        if lost.has_payloads && others.parity() == 0 {
            return refuse("its set has no parity from which to rebuild shards");
        }
        if !drive.has_room_for_salvage().await {
            return refuse("it has no space for a second index");
        }
        if drive.damaged().is_none()
            && !others.allow_going_offline().await
            && !others.need_a_learner(self.is_overdue(grace_period)).await
        {
            return refuse("too many other drives of its set are offline or healing");
        }
        for range in lost.keys {
            others.cover(range).await?;
        }
        Ok(())
    }

    fn is_overdue(&self, grace_period: Duration) -> bool {
        self.index_repair.since.get().is_some_and(|it| self.runtime.now().since(it) >= grace_period)
    }

    fn retry_later(&self, error: &dyn std::fmt::Display, delay_max: Duration) {
        let repair = &self.index_repair;
        let before = repair.delay.get();
        let delay = Backoff::new(RETRY_AFTER, delay_max.max(before)).after(before);
        repair.delay.set(delay);
        repair.not_before.set(self.runtime.now().plus(delay));
        if delay > before {
            tracing::warn!(
                drive = self.location.name(),
                set = self.set.0,
                %error,
                retry_s = delay.as_secs(),
                "the drive's index cannot be rebuilt yet, and the rebuild is retried. Check that the drive has free \
                 space, and that the other drives of its set are online and healthy"
            );
        }
    }

    async fn rebuild_index(&self, store: &Store, grace_period: Duration) {
        let Some(drive) = self.drive().filter(|drive| drive.unreadable_pages() > 0) else { return };
        let mut others = OtherDrives::of(&store.membership(), self.set, self.position);
        others.note_closed_buckets().await;
        let map = others.decide_newer_map().await;
        let is_needed_as_newcomer =
            map.is_err() && others.need_a_learner(self.is_overdue(grace_period)).await;
        if is_needed_as_newcomer {
            others.allow_giving_up_vote();
        }
        // A drive that is damaged as a whole is of no use online, and needs no newer map unless it has lost keys.
        let is_turn = match (&map, drive.damaged()) {
            _ if is_needed_as_newcomer => true,
            (Ok(_), Some(_)) => true,
            (Err(_), Some(_)) => drive.lost_ranges().keys.is_empty(),
            (Ok(map), None) => others.allow_going_offline().await && drive.map().epoch < map.epoch,
            (Err(_), None) => false,
        };
        let is_offline = is_turn && drive.unreadable_pages() > 0 && self.take_offline(drive).await;
        match map {
            Ok(map) => others.install(map).await,
            // It is the turn of another drive.
            Err(basalt_store::Error::Conflict | basalt_store::Error::PreconditionFailed) => {}
            Err(error) if !is_offline => {
                self.index_repair.has_failed.set(true);
                self.retry_later(&error, CHECK_AFTER_MAX);
            }
            Err(_) => {}
        }
        if !is_offline {
            return;
        }
        let rebuild = async {
            let (runtime, storage) = (self.runtime.clone(), self.location.open().await?);
            Drive::rebuild_index(runtime, storage, self.sizes.memory_bytes, &others).await
        };
        match rebuild.await {
            Ok(RebuildReport { lost_pages, has_new_id: true, .. }) => {
                self.index_repair.reset();
                tracing::info!(
                    drive = self.location.name(),
                    set = self.set.0,
                    lost_pages,
                    "the drive's index was rebuilt without its lost keys: the drive joins its set again and is healed"
                );
            }
            Ok(RebuildReport { lost_pages, keys, shards, .. }) => {
                self.index_repair.reset();
                tracing::info!(
                    drive = self.location.name(),
                    set = self.set.0,
                    lost_pages,
                    keys,
                    shards,
                    "the drive's index was rebuilt: lost keys came from the other drives, and lost shards are being healed"
                );
            }
            Err(error) => {
                let is_last_copy = matches!(error, Error::PayloadMissing { .. });
                self.index_repair.has_failed.set(!is_last_copy);
                let reason = match error {
                    Error::PayloadMissing { payload } => {
                        format!(
                            "a lost page locates a shard of payload {payload}, which the other drives cannot rebuild"
                        )
                    }
                    error => error.to_string(),
                };
                self.retry_later(&reason, REBUILD_AFTER_MAX);
                self.index_repair.needs_verifying.set(true);
            }
        }
        self.watch_down(store, grace_period).await;
        self.index_repair.hold_until.take();
    }

    /// Whether `request` should wait, because the drive is offline for a rebuild that may end soon.
    pub(super) fn holds(&self, request: &Request) -> bool {
        matches!(
            request,
            Request::Digest { .. }
                | Request::DigestWithShard { .. }
                | Request::Prepare { .. }
                | Request::Accept { .. }
        ) && self.runtime.now() < self.index_repair.hold_until.get()
    }

    pub(super) async fn handle_after_rebuild(self: Rc<Self>, request: Request) -> Reply {
        while self.drive().is_none() && self.holds(&request) {
            self.runtime.sleep(HOLD_POLL_INTERVAL).await;
        }
        self.handle(request).await
    }

    /// Closes the drive. It takes no request from the moment of the call. Returns whether it was still in use here.
    async fn take_offline(&self, drive: Rc<Drive<R, B::Storage>>) -> bool {
        if !self.has(&drive) {
            return false;
        }
        self.index_repair.hold_until.set(self.runtime.now().plus(HOLD_MAX));
        *self.state.borrow_mut() = super::State::Down("its index is being rebuilt".to_owned());
        tracing::info!(
            drive = self.location.name(),
            set = self.set.0,
            "drive goes offline to rebuild its index"
        );
        // Everything that it has acknowledged is in its journal.
        if let Err(error) = drive.close().await {
            tracing::debug!(drive = self.location.name(), %error, "drive was closed without a checkpoint");
        }
        true
    }
}

fn describe(KeyRange { after, last }: &KeyRange) -> String {
    let name = |key: &Key| format!("{:?}", String::from_utf8_lossy(key.name()));
    let after = after.as_ref().map_or("the start".to_owned(), name);
    format!("from {after} to {}", last.as_ref().map_or("the end".to_owned(), name))
}
