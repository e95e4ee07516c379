//! Lists the keys whose files are kept, and retries them.

use std::cell::Cell;

use basalt_minio::{Entry, ListQuery};
use basalt_sets::error::Result;
use basalt_store::minio::kept::{FOLDER, Finding, Stored, name_of};
use basalt_store::minio::{from_json, is_too_long};
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use serde::{Deserialize, Serialize};

use super::key::Outcome;
use super::passes::SetConversion;
use super::{Converter, JOB};

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeptKey {
    pub bucket: String,
    pub key: String,
    pub reason: String,
}

impl Converter {
    /// A page of the kept keys, and the position of the next page.
    pub fn kept(
        &self,
        after: Option<String>,
        limit: usize,
    ) -> LocalBoxFuture<'_, Result<(Vec<KeptKey>, Option<String>)>> {
        Box::pin(async move {
            let (values, mut page, mut last) = (self.store.minio().values(), Vec::new(), after);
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
        let (values, mut count) = (self.store.minio().values(), 0);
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
            let (values, mut remaining) = (self.converter.store.minio().values(), 0);
            let mut scan = values.scan(FOLDER);
            while let Some((name, bytes)) = scan.next(&values).await? {
                let Stored { bucket, key, finding, .. } = from_json(&name, &bytes)?;
                let retried = self.retry(&bucket, &key.clone().into(), finding).await;
                if let Err(error) = &retried {
                    self.converter.store.registers().report_skipped(JOB, (&bucket, &key), error);
                }
                remaining += u64::from(retried != Ok(true));
            }
            Ok(remaining)
        })
    }

    async fn retry(&self, bucket: &str, key: &Bytes, finding: Finding) -> Result<bool> {
        let (converter, minio) = (&self.converter, self.converter.store.minio());
        if is_too_long(key) {
            return self.forget_if_gone(bucket, key).await;
        }
        let source = converter.source_bucket(bucket).await?;
        let found = minio.deployment()?.inspect(bucket, key).await;
        let files = if finding == Finding::Unremovable
            && Box::pin(converter.is_still_converted((&source, key), &found)).await?
        {
            minio.deployment()?.files_of(bucket, key).await?
        } else {
            let outcome = converter.convert_key((&source, key), found, (&self.throttle, u64::MAX));
            let Outcome::Removable(found) = outcome.await? else { return Ok(false) };
            if !found.files.is_empty() {
                if minio.is_unconverted().await? {
                    Box::pin(self.hide_directories(&source, std::slice::from_ref(key))).await?;
                }
                // After a crash, the remains must not look like damage.
                let is_first = Cell::new(false);
                let removing = |old: Option<Stored>| {
                    is_first.set(old.is_some_and(|old| old.finding != Finding::Unremovable));
                    Ok(Stored {
                        bucket: bucket.to_owned(),
                        key: key.to_vec(),
                        reason: "the key is converted, and its files are being removed".to_owned(),
                        finding: Finding::Unremovable,
                    })
                };
                minio.update(&name_of((bucket, key)), removing).await?;
                if is_first.get() {
                    Box::pin(converter.count_retried((bucket, &key[..]), &found)).await?;
                }
            }
            found.files
        };
        self.remove(files).await?;
        self.forget_if_gone(bucket, key).await
    }

    /// Lists every set, since a lookup misses files in a set where the key does not belong.
    async fn forget_if_gone(&self, bucket: &str, key: &Bytes) -> Result<bool> {
        let minio = self.converter.store.minio();
        for set in 0..minio.deployment()?.set_count() {
            let query = ListQuery {
                bucket: bucket.to_owned(),
                prefix: key.clone(),
                after: None,
                folders: false,
                only_set: Some(set),
                limit: 1,
            };
            let page = minio.deployment()?.list(&query).await?;
            if page.may_lack_keys
                || matches!(page.entries.first(), Some(Entry::Key(first, _)) if first == key || is_too_long(key))
            {
                return Ok(false);
            }
        }
        let before = minio.values().get_for_update(&name_of((bucket, key))).await?;
        minio.values().update(before, None).await.map(|()| true)
    }
}
