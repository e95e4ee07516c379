//! Converts a batch of keys and removes their files. A batch takes at most a part of the free space,
//! and its removal frees about as much, so conversion works on nearly full drives.

use basalt_engine::seam::{Clock, Moment};
use basalt_sets::error::{Error, Result};
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use futures_util::{StreamExt, stream};

use super::JOB;
use super::key::{Outcome, SourceBucket};
use super::limits::needs_all_drives;
use super::passes::{Found, SetConversion};
use super::progress::{Amount, Pass, Progress, Removing};
use super::removal::hash;

const KEYS_IN_FLIGHT: usize = 128;
const BATCH_BYTES_MAX: u64 = 2 << 30;
/// Under a bandwidth limit, a batch takes about this long, so that progress stays current.
const BATCH_SECONDS: u64 = 2;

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
            let (mut converted, mut removable, mut files) =
                (Amount::default(), Vec::new(), Vec::new());
            for (key, amount, outcome) in outcomes.collect::<Vec<_>>().await {
                let name = || format!("{}/{}", bucket.name, String::from_utf8_lossy(&key));
                match outcome {
                    Ok(Outcome::Removable(found)) => {
                        converted.add(amount);
                        removable.push(key);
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
                        self.converter.store.registers().report_skipped(
                            JOB,
                            (&bucket.name, &key),
                            &error,
                        );
                        progress.defer(format!("{error}: {}", name()));
                    }
                }
            }
            Box::pin(self.hide_directories(bucket, &removable)).await?;
            if converted.keys > 0 && progress.deferred == 0 {
                progress.obstacle = None;
            }
            let hashes: Vec<u64> = removable.iter().map(|key| hash(key)).collect();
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
                self.converter.store.runtime().now().since(began).as_millis() as u64,
            );
            let (minio, imported) = (self.converter.store.minio(), self.throttle.take_imported());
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
        let set = converter.store.registers().place(&bucket.name, &key).set;
        let free = *self.free.get(&set).ok_or_else(|| needs_all_drives(set))?;
        converter.convert_key((bucket, &key), found, (&self.throttle, free)).await
    }
}
