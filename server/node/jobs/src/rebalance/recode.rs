//! Codes the versions on an erasure set again: with the current parity of their storage class, or with
//! all data shards if an outage left them with fewer. [`super::rewrite`] does the copying.
//!
//! A version is coded again only while every drive of its set takes writes. It keeps its old shards
//! until the new record is decided, as in any overwrite.

use std::time::Duration;

use basalt_engine::record::{COPY_BYTES_MAX, Kind, Layout, PayloadForm, Record};
use basalt_engine::request::ListAfter;
use basalt_engine::seam::Clock;
use basalt_engine::units::{Incarnation, Key, Keyspace, SetIndex};
use basalt_sets::api::{Bucket, StorageClass};
use basalt_sets::error::{Error, Result};
use basalt_sets::format::upload::names_in;
use basalt_sets::handle::KeyScope;
use basalt_sets::register::cluster::Consistency;
use basalt_sets::register::range::Range;
use basalt_sets::register::skipped::SkippedItems;
use basalt_sets::version::{archives_of, may_have_archives};
use basalt_store::Feature;
use basalt_store::upload::{RECODING_MS, UploadLocation, begun_ms};
use futures_util::future::LocalBoxFuture;

use super::Rebalancer;
use super::payloads::object_of;
use super::rewrite::{Purpose, STEP_BYTES_MAX, Selection, first_that_fit, recoding_id, upload_at};
use super::room::Room;
use super::versions::Version;
use crate::Jobs;

const JOB: &str = "widening";
/// The keys that one step of a pass reads.
const STEP_KEYS: usize = 1024;
/// A payload up to this size is copied without asking the drives for their free space.
const UNMEASURED_BYTES_MAX: u64 = 16 << 20;
/// How long, and at which interval, a step waits for the drives to reclaim the space of the previous one.
const RECLAIM_TIME: Duration = Duration::from_secs(60);
const RECLAIM_RECHECK: Duration = Duration::from_secs(1);
/// Uploads come first, so that an interrupted change of parity is finished with that parity.
const SPACES: [Keyspace; 3] = [Keyspace::Uploads, Keyspace::Objects, Keyspace::Versions];

/// The layout that a payload should get.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Recode {
    /// On all drives, with the parity that it has.
    Widen,
    /// On all drives, with the parity that a new object of its storage class gets.
    UpdateParity,
}

/// The result of one step of a pass over a set.
#[derive(Default, Debug)]
pub struct WideningStep {
    pub versions: u64,
    pub resume_after: Option<Key>,
    /// Whether the next version has to wait for a drive that is slow or full.
    pub is_paused: bool,
}

impl WideningStep {
    pub fn ends_pass(&self) -> bool {
        self.resume_after.is_none() && !self.is_paused
    }
}

impl Recode {
    pub(super) fn parity(self, rebalancer: &Rebalancer, record: &Record, layout: &Layout) -> u8 {
        let class = StorageClass::from_stored(record.class());
        match self {
            Self::Widen => layout.parity_shards,
            Self::UpdateParity => rebalancer.store.sets().parity(SetIndex(layout.set), class),
        }
    }

    pub(super) fn changes(self, rebalancer: &Rebalancer, record: &Record, layout: &Layout) -> bool {
        let drives = rebalancer.store.sets().drive_count(SetIndex(layout.set));
        let is_copied = layout.bytes <= COPY_BYTES_MAX && layout.original_bytes == 0;
        layout.parity_shards != self.parity(rebalancer, record, layout)
            || !is_copied && layout.shards() < drives
    }
}

impl Rebalancer {
    /// Codes the version in `key` again if it differs from `goal`, and returns whether it did. A version
    /// that is moving is left alone, because the move codes it.
    pub fn recode<'a>(&'a self, key: &'a Key, goal: Recode) -> LocalBoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            self.store.sets().require(Feature::RECODING).await?;
            let Some((home, routed)) = self.settled_home(key).await? else { return Ok(false) };
            let (object, room) = (object_of(key).expect("it is a version"), Room::new());
            let (clock, mut stepped_at) = (self.store.runtime(), None);
            loop {
                let read = routed.store.registers().read_key(home, key).await?;
                let Some(version) = Version::of(key, &read) else { return Ok(false) };
                if !routed.is_due(home, key, version.record, goal).await? {
                    return Ok(false);
                }
                let names = upload_at(home, &object, recoding_id(version.record));
                match routed.recode_some((&names, &room), version, goal).await {
                    Ok(Some(0)) => return Ok(true),
                    Ok(Some(_)) => stepped_at = Some(clock.now()),
                    Ok(None) => return Ok(false),
                    Err(error)
                        if (error.is_slow_or_full() || matches!(error, Error::Full { .. }))
                            && stepped_at
                                .is_some_and(|at| clock.now().since(at) < RECLAIM_TIME) =>
                    {
                        clock.sleep(RECLAIM_RECHECK).await;
                    }
                    Err(error) => return Err(error),
                }
            }
        })
    }

    /// Codes as many parts of the version again as there is room for, and frees the old ones. Returns the
    /// number of parts that remain, or `None` if the version has changed.
    async fn recode_some(
        &self,
        (names, room): (&UploadLocation, &Room),
        version: Version<'_>,
        goal: Recode,
    ) -> Result<Option<usize>> {
        let (home, record) = (names.place.set, version.record);
        let mut due = self.store.payload_io().parts_payloads(version.key, record).await?;
        due.retain(|layout| goal.changes(self, record, layout));
        let grant = match &due[..] {
            [] => None,
            [only] if only.bytes <= UNMEASURED_BYTES_MAX => None,
            [first, ..] => {
                let most = due.iter().map(|layout| layout.bytes).sum::<u64>().min(STEP_BYTES_MAX);
                let grant = room.take(self, home, (first.bytes, 2 * most)).await;
                // An attempt would fill the drives, for clients too.
                Some(grant.ok_or(Error::Full { set: home })?)
            }
        };
        // No space is reserved from clients, and the new record needs some too, so a step takes half of the room.
        let only =
            Selection::from_iter(first_that_fit(&due, grant.as_ref().map_or(0, |it| it.bytes / 2)));
        let rewriting = self.rewrite_version(Purpose::Recode(goal), home, version, &only);
        let Some(written) = rewriting.await? else { return Ok(None) };
        let listed = self.store.payload_io().parts_payloads(version.key, &written).await?;
        let listed = Selection::from_iter(listed.iter().map(|layout| layout.payload));
        let (left, replaced): (Vec<_>, Vec<_>) =
            due.into_iter().partition(|it| listed.contains(&it.payload));
        if !left.is_empty() && record.form() == PayloadForm::Manifest {
            self.store.registers().release_former_parts(home, &names.object, &replaced).await;
        }
        Ok(Some(left.len()))
    }

    /// Widens the versions of `set` that follow the key `after`, and finishes interrupted copies.
    pub fn widen_some(
        &self,
        set: SetIndex,
        after: Option<Key>,
    ) -> LocalBoxFuture<'_, Result<WideningStep>> {
        Box::pin(async move {
            let (registers, skipped) = (self.store.registers(), SkippedItems::new(JOB));
            let mut buckets = None;
            let (mut step, mut keys, mut done) = (WideningStep::default(), 0, after.clone());
            for mut range in self.ranges_after(set, after).await? {
                range = range.skipping_failures(Some(&skipped));
                while let Some((key, record)) = range.next(&registers).await? {
                    match self.widen(set, &key, &record, &mut buckets).await {
                        Ok(is_widened) => step.versions += u64::from(is_widened),
                        // A failed drive is no reason to wait, because a damaged key can cause that.
                        Err(error) if error.is_slow_or_full() => {
                            return Ok(WideningStep {
                                resume_after: done,
                                is_paused: true,
                                ..step
                            });
                        }
                        Err(error) => skipped.add(&registers, &key, &error).await,
                    }
                    (keys, done) = (keys + 1, Some(key));
                    if keys == STEP_KEYS {
                        return Ok(WideningStep { resume_after: done, ..step });
                    }
                }
            }
            Ok(step)
        })
    }

    /// Whether every drive of the set responds and votes.
    pub async fn has_all_drives(&self, set: SetIndex) -> bool {
        let drives = self.store.sets().drive_count(set);
        self.statuses(set).await.len() == drives
            && self.store.sets().voting_drives(set).len() == drives
    }

    async fn ranges_after(&self, set: SetIndex, after: Option<Key>) -> Result<Vec<Range>> {
        let place = |space: Keyspace, bucket: Incarnation| {
            (SPACES.iter().position(|other| *other == space), bucket)
        };
        let (start, mut ranges) =
            (after.as_ref().map(|it| place(it.space(), it.bucket())), Vec::new());
        for space in SPACES {
            for bucket in self.store.sets().incarnations(set, &[space]).await? {
                let (here, prefix) = (Some(place(space, bucket)), Key::new(space, bucket, b""));
                let after = after.clone().filter(|_| here == start).map(ListAfter::Key);
                ranges.extend((here >= start).then(|| Range::from(set, prefix, after)));
            }
        }
        Ok(ranges)
    }

    /// Whether the version has the fewer data shards that its bucket has chosen. `buckets` are read once.
    async fn has_chosen_width(
        &self,
        key: &Key,
        record: &Record,
        buckets: &mut Option<Vec<Bucket>>,
    ) -> Result<bool> {
        let Some(layout) = record.small_shard_layout() else { return Ok(false) };
        if buckets.is_none() {
            *buckets = Some(self.store.registers().read_buckets(Consistency::Acknowledged).await?);
        }
        let bucket = buckets.iter().flatten().find(|bucket| bucket.incarnation == key.bucket());
        let training = bucket.and_then(|bucket| bucket.training);
        Ok(training.is_some_and(|it| layout.data_shards >= it.data_shards_max(layout.bytes)))
    }

    async fn widen(
        &self,
        set: SetIndex,
        key: &Key,
        record: &Record,
        buckets: &mut Option<Vec<Bucket>>,
    ) -> Result<bool> {
        if key.space() != Keyspace::Uploads {
            let is_due = self.is_due(set, key, record, Recode::Widen).await?
                && !self.has_chosen_width(key, record, buckets).await?;
            return Ok(is_due && self.recode(key, Recode::Widen).await?);
        }
        let id = names_in(key.name()).map(|(_, id)| id).filter(|id| begun_ms(*id) == RECODING_MS);
        let Some((id, object)) = id.zip(object_of(key)) else { return Ok(false) };
        let Some((home, routed)) = self.settled_home(key).await? else { return Ok(false) };
        let names = upload_at(home, &object, id);
        let Some(version) = routed.recoded_key(&names, id).await? else {
            return routed.end_rewriting(&names, &mut None).await.map(|()| false);
        };
        // Only a new record ends the upload, so one is written even if the version is as it should be by now.
        let read = routed.store.registers().read_key(home, &version).await?;
        let found = Version::of(&version, &read).filter(|it| recoding_id(it.record) == id);
        let Some(found) = found else { return Ok(false) };
        let payloads = routed.store.payload_io().payloads_of(&version, found.record).await?;
        if payloads.iter().any(|layout| layout.set != home.0) {
            return Ok(false);
        }
        match routed.recode_some((&names, &Room::new()), found, Recode::UpdateParity).await? {
            Some(1..) => self.recode(&version, Recode::UpdateParity).await,
            left => Ok(left.is_some()),
        }
    }

    async fn is_due(
        &self,
        set: SetIndex,
        key: &Key,
        record: &Record,
        goal: Recode,
    ) -> Result<bool> {
        if record.kind() != Kind::Data {
            return Ok(false);
        }
        let payloads = self.store.payload_io().payloads_of(key, record).await?;
        Ok(payloads.iter().all(|layout| layout.set == set.0)
            && payloads.iter().any(|layout| goal.changes(self, record, layout)))
    }

    /// The set of a key that is not moving, and a handle whose steps fail once it does.
    async fn settled_home(&self, key: &Key) -> Result<Option<(SetIndex, Self)>> {
        let registers = self.store.registers();
        let Some(partition) = registers.partition_of_key(key).await? else { return Ok(None) };
        let assignment = registers.assignment().await?;
        let home = assignment.set(partition);
        let stays = assignment.move_of(partition).is_none() && !assignment.is_leaving(home);
        let routed = self.store.with_scope(KeyScope::Request { partition, home }).rebalancer();
        Ok(stays.then_some((home, routed)))
    }

    /// The key of the record that the upload `id` is to replace, if a version still has that record.
    /// The head is read first, because a version only moves from there to its version key.
    pub(super) async fn recoded_key(
        &self,
        names: &UploadLocation,
        id: u128,
    ) -> Result<Option<Key>> {
        let (registers, set) = (self.store.registers(), names.place.set);
        let head = registers.decide_head(set, &names.object).await?;
        if head.as_ref().is_some_and(|(_, record)| recoding_id(record) == id) {
            return Ok(Some(names.object.clone()));
        }
        if may_have_archives(head.as_ref()) {
            registers.take_over_all(set, &archives_of(&names.object)).await?;
            let mut archives = Range::all(set, archives_of(&names.object));
            while let Some((archive, record)) = archives.next(&registers).await? {
                if recoding_id(&record) == id {
                    return Ok(Some(archive));
                }
            }
        }
        Ok(None)
    }
}
