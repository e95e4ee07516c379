//! Joins the keys that MinIO has in several pools. The first erasure set with files of a key converts
//! it. That set's files are removed last, so it stays responsible until the end.

use basalt_engine::units::SetIndex;
use basalt_sets::error::Result;
use futures_util::future::LocalBoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};

use super::Converter;
use super::passes::{Found, SetConversion};
use super::progress::{Pass, Progress};

const LOOKUPS_IN_FLIGHT: usize = 32;

impl Converter {
    /// The stored bytes in the set's files, as far as the survey has counted them; `None` if it has no files.
    pub(crate) async fn unconverted_bytes(&self, set: SetIndex) -> Result<Option<u64>> {
        let minio = self.store.minio();
        if !minio.is_unconverted().await? || set.0 >= minio.deployment()?.set_count() {
            return Ok(None);
        }
        let progress = self.progress(set).await?;
        let total = progress.total.unwrap_or(progress.surveyed);
        Ok(Some(total.bytes.saturating_sub(progress.converted.bytes)))
    }

    /// Whether [`Self::unconverted_bytes`] includes all files.
    pub(crate) async fn has_counted_all(&self) -> Result<bool> {
        if self.store.minio().is_unconverted().await? {
            for set in (0..self.store.minio().deployment()?.set_count()).map(SetIndex) {
                if self.progress(set).await?.total.is_none() {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }
}

impl SetConversion {
    /// The `keys` for which this set is responsible, with their versions in all pools. The others count
    /// as deferred, since their sets may lose their files before they reach them.
    pub(super) fn own_keys<'a>(
        &'a self,
        keys: Vec<Found>,
        progress: &'a mut Progress,
    ) -> LocalBoxFuture<'a, Result<Vec<Found>>> {
        Box::pin(async move {
            let (minio, listed) = (self.converter.store.minio(), keys.len());
            let (deployment, bucket, pass) =
                (minio.deployment()?, progress.bucket.as_str(), progress.pass);
            if deployment.layout().pools.len() == 1 {
                return Ok(keys);
            }
            let join = async |(key, found): Found| -> Result<Option<Found>> {
                // A lookup would miss an unreadable directory, and files in the wrong set.
                if found.is_err() || !deployment.layout().sets_of(&key).contains(&self.set.0) {
                    return Ok(Some((key, found)));
                }
                let all = deployment.inspect(bucket, &key).await;
                let first =
                    all.as_ref().map(|all| all.files.iter().map(|(drive, _)| drive.set).min());
                // The files of a kept key stay, so no set can wait for their removal.
                let is_own = first.is_err()
                    || first == Ok(Some(self.set.0))
                    || pass == Pass::All && minio.finding((bucket, &key)).await?.is_some();
                Ok(is_own.then_some((key, all)))
            };
            let joined: Vec<_> =
                stream::iter(keys).map(join).buffered(LOOKUPS_IN_FLIGHT).try_collect().await?;
            let own: Vec<Found> = joined.into_iter().flatten().collect();
            progress.deferred += (listed - own.len()) as u64;
            Ok(own)
        })
    }
}
