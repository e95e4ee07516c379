//! Cleans up abandoned multipart uploads: aborts stale ones, finishes interrupted completions, and
//! removes completed uploads and those of deleted buckets.
//!
//! A client request could take each of these steps too, so a sweep can stop at any point and
//! several can run concurrently. Only authoritative reads decide what may be removed; the clock
//! only limits how long an upload may be idle.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_engine::record::Record;
use basalt_engine::request::ListAfter;
use basalt_engine::seam::Clock;
use basalt_engine::units::{DriveIndex, Incarnation, Key, Keyspace, SetIndex, Slot};
use basalt_sets::error::{Error, Result};
use basalt_sets::format::upload::{State, names_in};
use basalt_sets::placement::KeyLocation;
use basalt_sets::register::cluster::Consistency;
use basalt_sets::register::head::KeyRead;
use basalt_sets::register::range::Range;
use basalt_sets::register::skipped::SkippedItems;
use futures_util::future::LocalBoxFuture;

use super::{UploadLocation, Uploads, is_of_store};

/// What one sweep of a set did, in uploads.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct UploadSweepCounts {
    pub aborted: u64,
    pub completed: u64,
    pub forgotten: u64,
    /// Uploads of which only parts were left.
    pub orphaned: u64,
}

impl UploadSweepCounts {
    pub fn is_nothing(self) -> bool {
        self == Self::default()
    }
}

impl Uploads {
    /// Sweeps the uploads of one set that have been idle for longer than `age`.
    pub fn sweep(
        &self,
        set: SetIndex,
        age: Duration,
    ) -> LocalBoxFuture<'_, Result<UploadSweepCounts>> {
        Box::pin(async move {
            self.registers().assignment().await?;
            // In this order: an upload begins after its bucket.
            let found =
                self.sets().incarnations(set, &[Keyspace::Uploads, Keyspace::Parts]).await?;
            if found.is_empty() {
                return Ok(UploadSweepCounts::default());
            }
            let scan = self.registers().scan_buckets(Consistency::Linearizable).await?;
            let buckets: BTreeMap<Incarnation, &str> =
                scan.buckets.iter().map(|it| (it.incarnation, it.name.as_str())).collect();
            let (mut swept, skip_log) =
                (UploadSweepCounts::default(), &SkippedItems::new("upload sweep"));
            for incarnation in found {
                let bucket = buckets.get(&incarnation).copied();
                if bucket.is_none() && !scan.is_complete() {
                    continue;
                }
                // Uploads of a deleted bucket need not be idle.
                let age = if bucket.is_some() { age } else { Duration::ZERO };
                let sweep = Sweep { uploads: self, set, bucket, incarnation, age, skip_log };
                sweep.registers(&mut swept).await?;
                sweep.parts_without_register(&mut swept).await?;
            }
            Ok(swept)
        })
    }
}

/// The sweep of one incarnation's uploads on one set.
struct Sweep<'a> {
    uploads: &'a Uploads,
    set: SetIndex,
    bucket: Option<&'a str>,
    incarnation: Incarnation,
    age: Duration,
    skip_log: &'a SkippedItems,
}

impl Sweep<'_> {
    async fn registers(&self, swept: &mut UploadSweepCounts) -> Result<()> {
        let prefix = Key::new(Keyspace::Uploads, self.incarnation, b"");
        let mut range = Range::all(self.set, prefix).skipping_failures(Some(self.skip_log));
        while let Some((key, record)) = range.next(&self.uploads.registers()).await? {
            let is_at_work = |(_, id)| is_of_store(id) && self.bucket.is_some();
            if !self.has_rested(&record) || names_in(key.name()).is_some_and(is_at_work) {
                continue;
            }
            let Some(names) = self.place_of(&key) else { continue };
            let ended = match self.has_young_parts(&names).await {
                Ok(true) => continue,
                Ok(false) => self.end(&names).await,
                Err(error) => Err(error),
            };
            match ended {
                Ok(ended) => ended.count(swept),
                // Another request is changing the upload, or has ended it.
                Err(Error::Conflict | Error::NoSuchUpload) => {}
                Err(error) => self.skip_log.add(&self.uploads.registers(), &key, &error).await,
            }
        }
        Ok(())
    }

    /// Whether parts have arrived recently. An upload may take days, unless its bucket is deleted.
    async fn has_young_parts(&self, names: &UploadLocation) -> Result<bool> {
        if self.bucket.is_none() {
            return Ok(false);
        }
        let mut parts = Range::all(self.set, names.parts.clone());
        while let Some((_, part)) = parts.next(&self.uploads.registers()).await? {
            if !self.has_rested(&part) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn has_rested(&self, record: &Record) -> bool {
        let now = self.uploads.runtime().confirmed_wall().0;
        let rested = Duration::from_millis(now.saturating_sub(record.modified_ms()));
        // On a copy, an upload is old only because the backup is.
        rested >= self.age && (self.age.is_zero() || !self.uploads.sets().is_copy())
    }

    /// The names of the upload that `key`, its own or a part's, belongs to.
    fn place_of(&self, key: &Key) -> Option<UploadLocation> {
        let (name, id) = names_in(key.name())?;
        // Keys of a deleted bucket are only deleted, so they need no placement.
        let place = match self.bucket {
            Some(bucket) => self.uploads.registers().place(bucket, name),
            None => KeyLocation { set: self.set, first_drive: DriveIndex(0) },
        };
        let names = UploadLocation::new(place, self.incarnation, name, id);
        (names.place.set == self.set).then_some(names)
    }

    async fn end(&self, names: &UploadLocation) -> Result<UploadSweepAction> {
        let (before, upload) = self.uploads.upload_value(names).await?;
        match upload.state.clone() {
            State::Open => self.abort(names, &before).await,
            State::Completing(..) if self.bucket.is_none() => self.abort(names, &before).await,
            State::Completing(record, base) => {
                let bucket = self.bucket.expect("of one that is gone it was aborted");
                let versioning = self
                    .uploads
                    .registers()
                    .read_bucket(bucket)
                    .await?
                    .versioning_of(names.object.name());
                let names = &UploadLocation { versioning, ..names.clone() };
                // No condition: if another write has come in between, no client waits for this one any more.
                self.uploads.finish_completion(names, upload, record, base, None).await?;
                Ok(UploadSweepAction::Completed)
            }
            State::Completed(record, slot) => {
                self.forget(names, &before, &record, slot).await?;
                Ok(UploadSweepAction::Forgotten)
            }
        }
    }

    async fn abort(&self, names: &UploadLocation, before: &KeyRead) -> Result<UploadSweepAction> {
        self.uploads.end_upload(names, before).await?;
        self.uploads.remove_parts(names, &[]).await?;
        Ok(UploadSweepAction::Aborted)
    }

    /// Removes the parts first, if the completion has not done so: only the upload's register shows
    /// which of them belong to the object.
    async fn forget(
        &self,
        names: &UploadLocation,
        before: &KeyRead,
        record: &Record,
        slot: Slot,
    ) -> Result<()> {
        // Without parts, nothing depends on the manifest, which may have moved to another set since.
        let registers = self.uploads.registers();
        registers.take_over_all(self.set, &names.parts).await?;
        let has_parts = Range::all(self.set, names.parts.clone()).next(&registers).await?.is_some();
        let is_there = has_parts
            && self
                .uploads
                .registers()
                .version_exists(self.set, &names.object, slot, record)
                .await?;
        let kept = match is_there {
            true => self.uploads.payload_io().parts_payloads(&names.object, record).await?,
            false => Vec::new(),
        };
        self.uploads.remove_parts(names, &kept).await?;
        self.uploads.end_upload(names, before).await
    }

    /// Parts whose upload is gone: they arrived late and their writer crashed before removing them,
    /// or an abort was interrupted.
    async fn parts_without_register(&self, swept: &mut UploadSweepCounts) -> Result<()> {
        let prefix = Key::new(Keyspace::Parts, self.incarnation, b"");
        let mut after = None;
        loop {
            let mut range =
                Range::from(self.set, prefix.clone(), after).skipping_failures(Some(self.skip_log));
            let Some((key, _)) = range.next(&self.uploads.registers()).await? else {
                return Ok(());
            };
            let Some(names) = self.place_of(&key) else {
                after = Some(ListAfter::Key(key));
                continue;
            };
            after = Some(ListAfter::Prefix(names.parts.clone()));
            let removing = async {
                if self
                    .uploads
                    .registers()
                    .read_key(self.set, &names.upload)
                    .await?
                    .live()
                    .is_none()
                {
                    self.uploads.remove_parts(&names, &[]).await?;
                    swept.orphaned += 1;
                }
                Ok::<(), Error>(())
            };
            if let Err(error) = removing.await {
                self.skip_log.add(&self.uploads.registers(), &key, &error).await;
            }
        }
    }
}

enum UploadSweepAction {
    Aborted,
    Completed,
    Forgotten,
}

impl UploadSweepAction {
    fn count(&self, swept: &mut UploadSweepCounts) {
        match self {
            Self::Aborted => swept.aborted += 1,
            Self::Completed => swept.completed += 1,
            Self::Forgotten => swept.forgotten += 1,
        }
    }
}
