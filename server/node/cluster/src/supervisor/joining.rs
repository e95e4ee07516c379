//! Makes the drive at a location a member of its erasure set.
//!
//! - The drive named in the set's map is opened.
//! - An empty location is formatted if [`super::replacement`] allows it.
//! - Any other drive of this position, replaced meanwhile or not yet joined, joins with all its
//!   data. The drive that replaced it is dropped, because it is no longer present.
//! - A drive old enough to hold purged keys joins with its shards only.
//!
//! A joining drive does not vote until a full comparison finds nothing missing. Only blank
//! locations are formatted.

use std::rc::Rc;
use std::time::Duration;

use basalt_engine::Error;
use basalt_engine::drive::{Drive, FormatOptions, Peers, segment_length};
use basalt_engine::error::Class;
use basalt_engine::generation::is_left_behind;
use basalt_engine::level::FeatureLevel;
use basalt_engine::request::{Member, Reply, Request, SetMap};
use basalt_engine::seam::Runtime;
use basalt_engine::units::{BlockCount, DriveId};
use basalt_store::Store;
use basalt_store::membership::QuorumCount;
use basalt_store::membership::other_drives::OtherDrives;
use futures_util::future::join_all;

use super::replacement::{self, EmptyLocation};
use super::rollback::Freshness;
use super::{DriveLocation, DriveSupervisor};
use crate::format::Identity;

/// A larger drive in memory gets the segments and journal of this size, so that it reserves little.
const MEMORY_LAYOUT_BYTES: u64 = 512 << 20;
const MEMORY_JOURNAL: BlockCount = BlockCount(16 << 20 >> 12);

impl<B: DriveLocation, R: Runtime> DriveSupervisor<B, R> {
    /// Reopens the drive at this location, or has it join its set.
    pub(super) async fn take_back(&self, identity: &Identity, store: &Store) -> Result<(), String> {
        let here = (self.deployment, self.set, self.position);
        if (identity.deployment, identity.set, identity.position) != here {
            return Err(format!(
                "it belongs to deployment {}, set {}, position {}. If drives changed places, \
                 restart this node",
                identity.deployment,
                u32::from(identity.set.0) + 1,
                identity.position.0
            ));
        }
        // The node may have started without this drive, and without a pool that holds data.
        if identity.sets.formed > self.sets.get().formed {
            return Err(format!(
                "it records {} erasure sets, but this node uses {}. If the command line lacks a pool, \
                 add it and restart this node",
                identity.sets.formed,
                self.sets.get().formed
            ));
        }
        // A drive installs decided maps only; this one may be the first to show a newer one.
        store.sets().learn_map(self.set, identity.map.clone());
        if self.is_of_lost_set(identity.map.epoch, store).await {
            return Err(crate::lost_set::OLD_DRIVE.to_owned());
        }
        let text = |error: &dyn std::fmt::Display| error.to_string();
        if self.awaits_quorum.get() {
            self.open().await.map_err(|error| text(&error))?;
            tracing::info!(drive = self.location.name(), set = self.set.0, "drive is back online");
            return Ok(());
        }
        if self.salvage(identity.drive, store).await.map_err(|error| text(&error))? {
            // It is another one now, which joins at the next look.
            return Ok(());
        }
        let map = store.sets().map(self.set);
        if is_left_behind(identity.drive, identity.map.generation, &map) {
            return self.take_back_without_keys(identity.drive, store).await;
        }
        if map.drives[usize::from(self.position.0)].drive == identity.drive {
            self.open().await.map_err(|error| text(&error))?;
            tracing::info!(drive = self.location.name(), set = self.set.0, "drive is back online");
            return Ok(());
        }
        // It says nothing by a map in which it still votes.
        self.open_to_join(identity.drive, map).await.map_err(|error| text(&error))?;
        self.join(identity.drive, store).await.map_err(|error| failure_reason(&error))
    }

    /// Makes an outdated drive drop its keys and rejoin, once it does not vote and the others have every key.
    async fn take_back_without_keys(&self, drive: DriveId, store: &Store) -> Result<(), String> {
        let text = |error: &dyn std::fmt::Display| {
            format!(
                "it is older than the last purge of deleted keys, and cannot be healed yet: {error}. Bring \
                 the other drives online. If more than half of the set's drives are out of date, restore \
                 all of them from one point in time"
            )
        };
        let QuorumCount { missing, deciding_without, .. } =
            store.membership().count_quorum(self.set).await;
        if missing > deciding_without {
            return Err(text(&"too few other drives are current"));
        }
        tracing::warn!(
            drive = self.location.name(),
            set = self.set.0,
            "drive is older than the last purge of deleted keys: it keeps its shards, and its \
             metadata is healed from the other drives"
        );
        let map = store.sets().map(self.set);
        if map.drives.contains(&Member { drive, voting: true }) {
            return self.open_under(None, Freshness::OutOfDate).await.map_err(|error| text(&error));
        }
        self.open_to_join(drive, map).await.map_err(|error| text(&error))?;
        self.join(drive, store).await.map_err(|error| text(&failure_reason(&error)))
    }

    /// A drive that is too damaged to take over `map` is salvaged, because only an open drive rebuilds its index.
    async fn open_to_join(&self, drive: DriveId, map: SetMap) -> Result<(), Error> {
        let opened = self.open_under(Some(map), Freshness::Current).await;
        if opened.as_ref().is_err_and(|error| error.class() == Class::Drive) {
            self.to_salvage.set(Some(drive));
        }
        opened
    }

    /// Formats an empty location, if allowed, and has the new drive join the set.
    pub(super) async fn format_replacement(
        &self,
        empty_for: Duration,
        grace_period: Duration,
        store: &Store,
    ) -> Result<(), String> {
        if !store.sets().knows_map(self.set) {
            return Err("no drive of its erasure set is available to heal it from. If they are \
                        permanently lost, see docs/operating/lost-set.md"
                .to_owned());
        }
        let QuorumCount { missing, spare, deciding_without, majority_without } =
            store.membership().count_quorum(self.set).await;
        let is_given_up = self.location.is_given_up().await;
        let was_emptied = self.was_open.get();
        let vacancy = EmptyLocation {
            is_given_up,
            was_emptied,
            empty_for,
            grace_period,
            missing,
            spare,
            deciding_without,
            majority_without,
        };
        if let Err(hesitation) = vacancy.is_free() {
            let mut reason = hesitation.to_string();
            if hesitation.may_be_overruled() && !is_given_up {
                replacement::append_command(&mut reason, &self.location.name());
            }
            return Err(reason);
        }
        let text = |error: &dyn std::fmt::Display| error.to_string();
        let drive = DriveId(self.runtime.random_u128());
        let (level, map) = (store.sets().level(), store.sets().map(self.set));
        self.format(drive, level, map).await.map_err(|error| text(&error))?;
        self.open_under(None, Freshness::Current).await.map_err(|error| text(&error))?;
        self.join(drive, store).await.map_err(|error| failure_reason(&error))
    }

    /// Adds the drive to the set as a learner. Formatted as a candidate, or under a map that lacks
    /// it, the drive may already help to decide the map that admits it. Otherwise a set with fewer
    /// than W remaining drives could never be healed.
    pub async fn join(&self, drive: DriveId, store: &Store) -> Result<(), basalt_store::Error> {
        self.copy_closed_buckets(store).await;
        let map = store.membership().join(self.set, self.position, drive).await?;
        self.announce_joined(&map, store).await
    }

    /// Closes the buckets that other drives have closed, before this drive counts towards a write
    /// quorum. Otherwise healing could complete a failed write in a deleted bucket.
    pub(super) async fn copy_closed_buckets(&self, store: &Store) {
        /// Requests that share a flush.
        const BATCH: usize = 64;
        // Releases without generations cannot list their closed buckets.
        let Some(drive) = self.drive().filter(|_| store.sets().generation(self.set) > 0) else {
            return;
        };
        let mut others = OtherDrives::of(&store.membership(), self.set, self.position);
        others.note_closed_buckets().await;
        for buckets in others.closed().chunks(BATCH) {
            let close = |&incarnation| drive.handle(Request::CloseBucket { incarnation });
            for reply in join_all(buckets.iter().map(close)).await {
                if let Reply::Failed(error) = reply {
                    tracing::debug!(set = self.set.0, %error, "bucket not closed on a joining drive");
                }
            }
        }
    }

    /// Installs the map in which the drive has joined.
    pub(super) async fn announce_joined(
        &self,
        map: &SetMap,
        store: &Store,
    ) -> Result<(), basalt_store::Error> {
        store.sets().install(self.set, map).await?;
        tracing::info!(
            drive = self.location.name(),
            set = self.set.0,
            position = self.position.0,
            "healing started; the drive counts towards quorum when it ends"
        );
        Ok(())
    }

    pub(super) async fn format(
        &self,
        drive: DriveId,
        level: FeatureLevel,
        map: SetMap,
    ) -> Result<(), Error> {
        self.check_not_removed()?;
        let storage = self.location.create().await?;
        let now = basalt_engine::seam::Storage::geometry(&storage).length_max.bytes();
        let later = self.location.eventual_bytes().await;
        let grown = later.map(|later| basalt_store::minio::space::segment_length(now, later));
        let is_capped =
            later.is_none() && now > MEMORY_LAYOUT_BYTES && self.location.is_in_memory().await;
        let capped = is_capped.then(|| segment_length(MEMORY_LAYOUT_BYTES));
        let format = FormatOptions {
            drive,
            deployment: self.deployment,
            set: self.set,
            position: self.position.0,
            sets: self.sets.get(),
            map,
            level: match crate::takeover::is_takeover(self.deployment) {
                true => level.max(FeatureLevel::Migrations),
                false => level,
            },
            journal_blocks: self.sizes.journal_blocks.or(is_capped.then_some(MEMORY_JOURNAL)),
            segment_blocks: self.sizes.segment_blocks.or(grown).or(capped),
        };
        Drive::format(&self.runtime, &storage, &format).await
    }

    /// A drive that knows an older map gets the present one; a member without a vote is compared and
    /// admitted.
    pub(super) fn promote_learner(
        self: &Rc<Self>,
        drive: &Rc<Drive<R, B::Storage>>,
        store: &Store,
    ) {
        let map = store.sets().map(self.set);
        let behind = drive.map().epoch < map.epoch;
        let blank = !map.drives[usize::from(self.position.0)].voting;
        if (!behind && !blank) || self.comparing.get() || drive.damaged().is_some() {
            return;
        }
        self.comparing.set(true);
        let (supervisor, store) = (self.clone(), store.clone());
        self.runtime.spawn(async move {
            let result = if behind {
                store.sets().install(supervisor.set, &map).await.map(drop)
            } else {
                supervisor.compare_and_admit(&store).await
            };
            if let Err(error) = result {
                let error = failure_reason(&error);
                tracing::warn!(drive = supervisor.location.name(), %error, "healing drive does not count towards quorum yet");
            }
            supervisor.comparing.set(false);
        });
    }

    async fn compare_and_admit(&self, store: &Store) -> Result<(), basalt_store::Error> {
        // If the members change, the next check of this drive starts again.
        let Some(map) = store.membership().await_joining_drives(self.set).await else {
            return Ok(());
        };
        // The learner may lack anything decided before its map was durable on W drives.
        store.sets().install(self.set, &map).await?;
        let (name, set) = (self.location.name(), self.set.0);
        let compared = store.repair().compare(self.set, self.position).await?;
        if compared.lacking > 0 {
            tracing::info!(
                drive = name,
                set,
                lacking = compared.lacking,
                "healing needs another pass"
            );
            return Ok(());
        }
        store.membership().admit(self.set, self.position, &map.drives).await?;
        tracing::info!(
            drive = self.location.name(),
            set,
            keys = compared.brought,
            "drive healed: it counts towards quorum again"
        );
        Ok(())
    }
}

/// Why a change of the set's membership has failed.
fn failure_reason(error: &basalt_store::Error) -> String {
    match error {
        basalt_store::Error::Conflict | basalt_store::Error::PreconditionFailed => {
            "the erasure set's membership changed at the same time; will retry".to_owned()
        }
        error => error.to_string(),
    }
}
