//! Converts a batch of keys and removes their files. A batch takes at most a part of the free space,
//! and its removal frees about as much, so conversion works on nearly full drives.

use std::collections::BTreeMap;

use basalt_engine::seam::{Clock, Moment};
use basalt_minio::{DriveError, DriveId, KeyFiles};
use bytes::Bytes;
use futures_util::future::{LocalBoxFuture, join_all};
use futures_util::{StreamExt, stream};

use super::JOB;
use super::key::{Outcome, SourceBucket};
use super::limits::needs_all_drives;
use super::passes::{Found, SetConversion};
use super::progress::{Amount, Pass, Progress, Removing};
use crate::error::{Error, Result};
use crate::minio::{Removal, derived_id};

const KEYS_IN_FLIGHT: usize = 128;
const BATCH_BYTES_MAX: u64 = 2 << 30;
/// Under a bandwidth limit, a batch takes about this long, so that progress stays current.
const BATCH_SECONDS: u64 = 2;

fn hash(key: &[u8]) -> u64 {
    derived_id(&[key]) as u64
}

fn amount((_, found): &Found) -> Amount {
    found.as_ref().map(Amount::of).unwrap_or_default()
}

impl SetConversion {
    /// Converts the first keys of a page that ends at `last`.
    pub(super) fn convert_page<'a>(
        &'a self,
        bucket: &'a SourceBucket,
        (mut keys, mut last): (Vec<Found>, Bytes),
        progress: &'a mut Progress,
        began: Moment,
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            if progress.pass == Pass::Degraded {
                keys.retain(|(_, found)| found.as_ref().is_ok_and(|found| found.is_degraded));
            }
            let length = self.batch_length(&keys).await?;
            if length < keys.len() {
                keys.truncate(length);
                last = keys[length - 1].0.clone();
            }
            let convert =
                async |one: Found| (one.0.clone(), amount(&one), self.convert(bucket, one).await);
            let outcomes = stream::iter(keys).map(convert).buffer_unordered(KEYS_IN_FLIGHT);
            let (mut converted, mut hashes, mut files) =
                (Amount::default(), Vec::new(), Vec::new());
            for (key, amount, outcome) in outcomes.collect::<Vec<_>>().await {
                let name = || format!("{}/{}", bucket.name, String::from_utf8_lossy(&key));
                match outcome {
                    Ok(Outcome::Removable(found)) => {
                        converted.add(amount);
                        hashes.push(hash(&key));
                        files.extend(found.files);
                    }
                    Ok(Outcome::Kept { is_unreadable: false }) => {}
                    Ok(Outcome::Kept { is_unreadable: true }) => progress.defer(format!(
                        "a key is unreadable; restore its files, or move them off the drives: {}",
                        name()
                    )),
                    Err(
                        Error::Busy | Error::Moved | Error::PreconditionFailed | Error::NoSuchKey,
                    ) => {
                        progress.deferred += 1;
                    }
                    Err(error) => {
                        self.converter.registers().report_skipped(
                            JOB,
                            (&bucket.name, &key),
                            &error,
                        );
                        progress.defer(format!("{error}: {}", name()));
                    }
                }
            }
            let after = progress.after.replace(last.to_vec());
            progress.removing = (!hashes.is_empty()).then_some(Removing { after, hashes });
            progress.converted.add(converted);
            match self.converter.save(self.set, progress).await {
                // The removal makes the room that the record needs.
                Ok(()) | Err(Error::Full { .. } | Error::Unknown { is_full: true, .. }) => {}
                Err(error) => return Err(error),
            }
            self.remove(files).await?;
            progress.removing = None;
            progress.note_rate(
                converted,
                self.converter.runtime().now().since(began).as_millis() as u64,
            );
            let (minio, imported) = (self.converter.minio(), self.throttle.take_imported());
            minio.change_usage((self.set, &bucket.name), imported, u64::saturating_sub).await
        })
    }

    /// At least one.
    async fn batch_length(&self, keys: &[Found]) -> Result<usize> {
        let of_space = self.free.values().min().map_or(0, |free| free / 4);
        let limit = self.throttle.bytes_per_second(&self.converter).await?.unwrap_or(u64::MAX);
        let mut budget =
            Some(BATCH_BYTES_MAX.min(of_space).min(limit.saturating_mul(BATCH_SECONDS)));
        let fits = |key: &&Found| {
            budget = budget.and_then(|bytes| bytes.checked_sub(amount(key).bytes));
            budget.is_some()
        };
        Ok(keys.iter().take_while(fits).count().max(1))
    }

    async fn convert(&self, bucket: &SourceBucket, (key, found): Found) -> Result<Outcome> {
        let converter = &self.converter;
        let set = converter.registers().place(&bucket.name, &key).set;
        let free = *self.free.get(&set).ok_or_else(|| needs_all_drives(set))?;
        let found = converter.in_all_pools((&bucket.name, &key), found).await;
        converter.convert_key((bucket, &key), found, (&self.throttle, free)).await
    }

    /// Finishes a removal that was interrupted.
    pub(super) async fn resume_removal(&self, progress: &mut Progress) -> Result<()> {
        let Some(Removing { mut after, hashes }) = progress.removing.take() else { return Ok(()) };
        let minio = self.converter.minio();
        loop {
            let (keys, next) = self.page(&progress.bucket, after.as_deref()).await?;
            let mut files = Vec::new();
            for (key, _) in keys.iter().filter(|(key, _)| hashes.contains(&hash(key))) {
                files.extend(minio.deployment()?.files_of(&progress.bucket, key).await?);
            }
            self.remove(files).await?;
            after = next.map(Vec::from);
            if after.is_none() || after >= progress.after {
                return Ok(());
            }
        }
    }

    /// This set comes last, because an interrupted removal finds its keys there.
    pub(super) async fn remove(&self, files: Vec<(DriveId, KeyFiles)>) -> Result<()> {
        let mut by_drive: [BTreeMap<DriveId, Vec<KeyFiles>>; 2] = Default::default();
        for (drive, files) in files {
            by_drive[usize::from(drive.set == self.set.0)].entry(drive).or_default().push(files);
        }
        for drives in by_drive {
            let remove = |(drive, keys)| self.remove_from(drive, Removal::Keys(keys));
            join_all(drives.into_iter().map(remove)).await.into_iter().collect::<Result<()>>()?;
        }
        Ok(())
    }

    pub(super) async fn remove_from(&self, drive: DriveId, removal: Removal) -> Result<()> {
        match self.converter.minio().remover()?.remove(drive, removal).await {
            Ok(()) | Err(DriveError::Blank) => Ok(()),
            Err(DriveError::Offline(reason)) => {
                Err(Error::Takeover(format!("MinIO's files could not be removed: {reason}")))
            }
        }
    }
}
