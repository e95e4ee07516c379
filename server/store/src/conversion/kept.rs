//! The keys whose files conversion does not remove, with the reasons. Each is a cluster record, which
//! lasts as long as the files do.

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use serde::{Deserialize, Serialize};

use super::key::Outcome;
use super::passes::SetConversion;
use super::{Converter, JOB};
use crate::error::{Error, Result};
use crate::minio::{derived_id, from_json};

const FOLDER: &str = "minio/kept/";

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeptKey {
    pub bucket: String,
    pub key: String,
    pub reason: String,
}

#[derive(Serialize, Deserialize)]
struct Stored {
    bucket: String,
    key: Vec<u8>,
    reason: String,
    finding: Finding,
}

/// A later finding replaces an earlier one only if it is further down this list.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Finding {
    DoubtfulData,
    /// The import may have missed a version, so its absence from the log does not prove a delete.
    DoubtfulVersions,
    /// The key is converted, and only the removal of its files has failed.
    Unremovable,
}

fn name_of((bucket, key): (&str, &[u8])) -> String {
    format!("{FOLDER}{bucket}/{:032x}", derived_id(&[key]))
}

impl Converter {
    async fn kept_record(&self, at: (&str, &[u8])) -> Result<Option<Stored>> {
        let name = name_of(at);
        self.minio().values().get(&name).await?.map(|bytes| from_json(&name, &bytes)).transpose()
    }

    pub(super) async fn had_doubtful_versions(&self, at: (&str, &[u8])) -> Result<bool> {
        Ok(self
            .kept_record(at)
            .await?
            .is_some_and(|kept| kept.finding == Finding::DoubtfulVersions))
    }

    pub(super) fn keep<'a>(
        &'a self,
        at @ (bucket, key): (&'a str, &'a [u8]),
        error: &'a Error,
        finding: Finding,
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let reason = error.to_string();
            let is_same = |kept: Stored| {
                kept.finding == Finding::Unremovable
                    || kept.reason == reason && kept.finding >= finding
            };
            if self.kept_record(at).await?.is_some_and(is_same) {
                return Ok(());
            }
            tracing::warn!(
                bucket, key = ?String::from_utf8_lossy(key), reason,
                "MinIO's files of this key are kept; see `basalt minio convert status`"
            );
            let store = |old: Option<Stored>| {
                let finding = old.map_or(finding, |old| old.finding.max(finding));
                let (bucket, key, reason) = (bucket.to_owned(), key.to_vec(), reason.clone());
                Ok(Stored { bucket, key, reason, finding })
            };
            self.minio().update(&name_of(at), store).await
        })
    }

    /// A page of the kept keys, and the position of the next page.
    pub fn kept(
        &self,
        after: Option<String>,
        limit: usize,
    ) -> LocalBoxFuture<'_, Result<(Vec<KeptKey>, Option<String>)>> {
        Box::pin(async move {
            let (values, mut page, mut last) = (self.minio().values(), Vec::new(), after);
            let mut scan = values.scan(FOLDER);
            while let Some((name, bytes)) = scan.next(&values).await? {
                if Some(&name) <= last.as_ref() {
                    continue;
                } else if page.len() == limit {
                    return Ok((page, last));
                }
                let Stored { bucket, key, reason, .. } = from_json(&name, &bytes)?;
                page.push(KeptKey { bucket, key: String::from_utf8_lossy(&key).into(), reason });
                last = Some(name);
            }
            Ok((page, None))
        })
    }

    pub(super) async fn count_kept(&self) -> Result<u64> {
        let (values, mut count) = (self.minio().values(), 0);
        let mut scan = values.scan(FOLDER);
        while scan.next(&values).await?.is_some() {
            count += 1;
        }
        Ok(count)
    }
}

impl SetConversion {
    /// Converts the kept keys that were repaired or deleted since. Returns how many remain.
    pub(super) fn retry_kept(&self) -> LocalBoxFuture<'_, Result<u64>> {
        Box::pin(async move {
            let (values, mut remaining) = (self.converter.minio().values(), 0);
            let mut scan = values.scan(FOLDER);
            while let Some((name, bytes)) = scan.next(&values).await? {
                let Stored { bucket, key, finding, .. } = from_json(&name, &bytes)?;
                let retried = self.retry(&bucket, &key.clone().into(), finding).await;
                if let Err(error) = &retried {
                    self.converter.registers().report_skipped(JOB, (&bucket, &key), error);
                }
                remaining += u64::from(retried != Ok(true));
            }
            Ok(remaining)
        })
    }

    async fn retry(&self, bucket: &str, key: &Bytes, finding: Finding) -> Result<bool> {
        let (converter, minio) = (&self.converter, self.converter.minio());
        let files = if finding == Finding::Unremovable {
            minio.deployment()?.files_of(bucket, key).await?
        } else {
            let source = converter.source_bucket(bucket).await?;
            let found = minio.deployment()?.inspect(bucket, key).await;
            let outcome = converter.convert_key((&source, key), found, (&self.throttle, u64::MAX));
            let Outcome::Removable(found) = outcome.await? else { return Ok(false) };
            found.files
        };
        self.remove(files).await?;
        let before = minio.values().get_for_update(&name_of((bucket, key))).await?;
        minio.values().update(before, None).await.map(|()| true)
    }
}
