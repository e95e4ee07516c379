//! Finds the shards of a record's payloads that drives lack, and has them rebuilt.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use basalt_engine::record::{Layout, Record};
use basalt_engine::request::{Reply, Request};
use basalt_engine::seam::{Clock, Spawn};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DriveIndex, Key, SetIndex};
use basalt_net::wire::message::call::RebuildJob;
use futures_channel::oneshot;
use futures_util::future::{LocalBoxFuture, ready};
use futures_util::stream::{self, StreamExt};

use super::PayloadIo;
use super::rebuild::rebuild_shards;
use crate::error::Error;
use crate::sets::reachability::{Probe, Redundancy, by_set};

/// How many keys of a set a batch job processes concurrently.
pub const IN_FLIGHT: usize = 8;
/// The payloads of a record that this core rebuilds at the same time, if there is memory.
const PAYLOADS_IN_FLIGHT: usize = 4;

/// The result of healing a record's shards.
pub struct ShardHealOutcome {
    /// Drives that have everything.
    pub drives: DriveSet,
    /// No rebuilding failed for want of shards.
    pub is_readable: bool,
    /// A drive has no room for its shard.
    pub is_full: bool,
}

/// The shards that drives report as missing.
struct MissingShards {
    /// The drives that said so, each complete once it has what it lacks.
    complete: BTreeSet<DriveIndex>,
    /// What they lack, by the index of the payload.
    shards: BTreeMap<usize, Vec<(DriveIndex, usize)>>,
}

impl PayloadIo {
    /// Rebuilds the shards that drives lack, on this core.
    pub fn complete_shards<'a>(
        &'a self,
        set: SetIndex,
        key: &'a Key,
        record: &'a Record,
        payloads: &'a [Layout],
        drives: &'a BTreeSet<DriveIndex>,
    ) -> LocalBoxFuture<'a, ShardHealOutcome> {
        Box::pin(async move {
            let missing = self.missing_on(set, drives, payloads).await;
            self.rebuild_here(set, key, record, payloads, missing).await
        })
    }

    /// As [`Self::complete_shards`], but a payload that is large, or that a learner lacks, is
    /// [delegated](super::delegation) within the drive's budget. Its decode also serves those of `others` that lack
    /// it, and the outcome then covers them too.
    pub fn heal_shards<'a>(
        &'a self,
        set: SetIndex,
        key: &'a Key,
        record: &'a Record,
        payloads: &'a [Layout],
        drives: &'a BTreeSet<DriveIndex>,
        others: DriveSet,
    ) -> LocalBoxFuture<'a, ShardHealOutcome> {
        Box::pin(async move {
            let mut missing = self.missing_on(set, drives, payloads).await;
            let voting = self.sets().voting_drives(set);
            let jobs = missing.shards.iter().filter_map(|(payload, lacking)| {
                let (layout, (first, _)) = (&payloads[*payload], lacking[0]);
                let lacking: DriveSet = lacking.iter().map(|(drive, _)| *drive).collect();
                (!layout.is_small() || !lacking.is_subset(voting)).then_some(async move {
                    let _room = self.admit_rebuild(first, layout).await;
                    let (key, operation) = (key.clone(), record.healing_operation());
                    let (layout, drives) = (layout.clone(), lacking | others);
                    lacking
                        | self.delegate_rebuild(RebuildJob { key, operation, layout, drives }).await
                })
            });
            let served = stream::iter(jobs).buffer_unordered(2 * self.drive_workers());
            let served = served.fold(DriveSet::EMPTY, |all, drives| ready(all | drives)).await;
            if !served.is_empty() {
                let drives = drives.iter().copied().chain(served.iter()).collect();
                missing = self.missing_on(set, &drives, payloads).await;
            }
            self.rebuild_here(set, key, record, payloads, missing).await
        })
    }

    async fn rebuild_here(
        &self,
        set: SetIndex,
        key: &Key,
        record: &Record,
        payloads: &[Layout],
        MissingShards { mut complete, shards }: MissingShards,
    ) -> ShardHealOutcome {
        let (memory, operation) = (self.healing_memory(set), record.healing_operation());
        let (mut is_readable, mut is_full) = (true, false);
        let rebuilds = shards.iter().map(|(payload, lacking)| {
            rebuild_shards(self, &memory, key, operation, &payloads[*payload], lacking)
        });
        let mut rebuilds = stream::iter(rebuilds).buffer_unordered(PAYLOADS_IN_FLIGHT);
        while let Some(outcomes) = rebuilds.next().await {
            for (drive, rebuilt) in outcomes {
                if let Err(error) = rebuilt {
                    tracing::debug!(set = set.0, drive = drive.0, %error, "shard not rebuilt");
                    complete.remove(&drive);
                    is_readable &= !matches!(error, Error::Unreadable { .. });
                    is_full |= matches!(error, Error::Full { .. });
                }
            }
        }
        ShardHealOutcome { drives: complete.into_iter().collect(), is_readable, is_full }
    }

    /// Asks drives which shards of the payloads they have.
    async fn missing_on(
        &self,
        set: SetIndex,
        drives: &BTreeSet<DriveIndex>,
        payloads: &[Layout],
    ) -> MissingShards {
        let targets_for = |drive: DriveIndex| {
            let here = payloads.iter().enumerate().filter(|(_, layout)| layout.set == set.0);
            here.filter_map(move |(payload, layout)| Some((payload, layout.shard_of(drive.0)?)))
        };
        let (asked, content): (BTreeSet<DriveIndex>, BTreeSet<DriveIndex>) =
            drives.iter().partition(|drive| targets_for(**drive).next().is_some());
        let request = |&drive: &DriveIndex| {
            let expected =
                targets_for(drive).map(|(payload, _)| payloads[payload].payload).collect();
            (drive, Request::Holds { payloads: expected })
        };
        let mut missing = MissingShards { complete: content, shards: BTreeMap::new() };
        let mut replies = self.sets().mailbox().send(set, asked.iter().map(request).collect());
        while let Some((drive, reply)) = replies.next().await {
            let Reply::Holds(holds) = reply else { continue };
            assert_eq!(holds.len(), targets_for(drive).count(), "one answer for each payload");
            missing.complete.insert(drive);
            for ((payload, shard), _) in targets_for(drive).zip(holds).filter(|(_, has)| !has) {
                missing.shards.entry(payload).or_default().push((drive, shard));
            }
        }
        missing
    }

    /// Counts the shards of some of a record's payloads for its writer. If they are unprotected, it
    /// first rebuilds what online drives lack: a drive that has returned replaces one that has failed.
    pub fn protect<'a>(
        &'a self,
        key: &'a Key,
        record: &'a Record,
        payloads: &'a [Layout],
        probe: Probe,
    ) -> LocalBoxFuture<'a, Redundancy> {
        Box::pin(async move {
            let mut lowest = Redundancy::Protected;
            for (set, layouts) in by_set(payloads.iter().cloned()) {
                let count =
                    || self.sets().count_shards(set, &layouts, probe, Redundancy::Protected);
                let (mut found, lacking) = count().await;
                if found < Redundancy::CompleteOnline && !lacking.is_empty() {
                    self.rebuild_for_writer(set, (key, record), layouts.clone(), lacking).await;
                    found = count().await.0;
                }
                lowest = lowest.min(found);
            }
            lowest
        })
    }

    /// Whether a decided record may be acknowledged, after [`Self::protect`]. A staged payload met
    /// the payload rule before, so drives that have failed since count against it. Copies that were
    /// sent with the record (`has_copy`) have yet to meet it.
    pub async fn may_acknowledge(&self, key: &Key, record: &Record, has_copy: bool) -> bool {
        let payloads = Vec::from_iter(record.payloads().filter(|_| record.needs_payload()));
        let (copies, staged) = payloads.split_at(usize::from(has_copy).min(payloads.len()));
        self.protect(key, record, copies, Probe::Holds).await == Redundancy::Protected
            && self.protect(key, record, staged, Probe::Holds).await >= Redundancy::Readable
    }

    async fn rebuild_for_writer(
        &self,
        set: SetIndex,
        (key, record): (&Key, &Record),
        payloads: Vec<Layout>,
        drives: DriveSet,
    ) {
        let this = self.for_records();
        let (key, record, drives) = (key.clone(), record.clone(), drives.iter().collect());
        let (rebuilding, rebuilt) = oneshot::channel::<()>();
        self.runtime().spawn(async move {
            // A late write or a heal of the same shard may make an attempt fail.
            for _ in 0..MAKING_UP_ATTEMPTS {
                let completed = this.complete_shards(set, &key, &record, &payloads, &drives).await;
                if completed.drives.len() == drives.len()
                    || !completed.is_readable
                    || completed.is_full
                {
                    break;
                }
                this.runtime().sleep(MAKING_UP_PAUSE).await;
            }
            drop(rebuilding);
        });
        self.runtime().timeout(MAKING_UP_MAX, rebuilt).await;
    }
}

/// How long a writer waits for shards to be rebuilt.
const MAKING_UP_MAX: Duration = Duration::from_secs(10);

const MAKING_UP_ATTEMPTS: u32 = 5;

const MAKING_UP_PAUSE: Duration = Duration::from_millis(200);
