//! The passes over MinIO's keys on one erasure set: the survey, the degraded keys, and then all keys
//! until none is left. Each step handles one page. A step can stop at any point, and several nodes
//! can run steps concurrently.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_engine::seam::{Clock, Moment};
use basalt_engine::units::{OBJECT_KEY_BYTES_MAX, SetIndex};
use basalt_minio::{After, Entry, ListQuery, Object};
use basalt_sets::api::{DAY_MS, ListUploads, ListedUpload};
use basalt_sets::error::{Error, Result};
use basalt_store::minio::usage::from_array;
use basalt_store::minio::{Phase, Removal, Takeover, is_too_long};
use bytes::Bytes;
use futures_util::future::{LocalBoxFuture, try_join_all};

use super::Converter;
use super::limits::{Throttle, needs_all_drives};
use super::progress::{Pass, Progress};

/// The hashes of a page's keys must fit into the progress record.
const PAGE_KEYS: usize = 256;
const POLL: Duration = Duration::from_secs(1);
const RETRY_MIN: Duration = Duration::from_secs(5);
const RETRY_MAX: Duration = Duration::from_secs(3600);
const SURVEY_INTERVAL_MS: u64 = DAY_MS / 2;

pub(super) type Found = (Bytes, basalt_minio::Result<Object>);

/// The result of one step.
#[derive(Clone, Copy, Default, Debug)]
pub struct ConversionStep {
    /// Keys whose files were removed.
    pub converted: u64,
    /// The keys that the set has converted, and their total once it is known.
    pub position: Option<(u64, u64)>,
    /// How long to wait before the next step.
    pub rest: Duration,
}

/// The conversion of one erasure set on this node.
pub struct SetConversion {
    pub(super) converter: Converter,
    pub(super) set: SetIndex,
    pub(super) throttle: Throttle,
    /// See [`Converter::free_space`].
    pub(super) free: BTreeMap<SetIndex, u64>,
    free_measured: Option<Moment>,
    /// Dropped after an error or a wait, since another node may have continued.
    progress: Option<Progress>,
    buckets: Option<Vec<String>>,
    is_confirmed: bool,
    has_removed_uploads: bool,
    /// When the first set next retries the kept keys.
    kept_due: Moment,
}

impl SetConversion {
    /// `None` if the set never had MinIO's files.
    pub fn new(converter: Converter, set: SetIndex) -> Option<Self> {
        (set.0 < converter.store.minio().deployment().ok()?.set_count()).then(|| Self {
            throttle: Throttle::new(&converter),
            kept_due: converter.store.runtime().now(),
            converter,
            set,
            free: BTreeMap::new(),
            free_measured: None,
            progress: None,
            buckets: None,
            is_confirmed: false,
            has_removed_uploads: false,
        })
    }

    pub fn step(&mut self) -> LocalBoxFuture<'_, Result<ConversionStep>> {
        Box::pin(async move {
            let resting = |rest| Ok(ConversionStep { rest, ..ConversionStep::default() });
            if self.buckets.is_none() && self.converter.store.minio().state().await?.is_none() {
                return resting(POLL);
            }
            let (cached, takeover) =
                (self.progress.take(), self.throttle.takeover(&self.converter).await?);
            match takeover.phase {
                Phase::Importing | Phase::Reverted => return resting(POLL),
                Phase::Converted => return resting(self.clean_up(takeover).await?),
                Phase::Converting if takeover.is_paused => return resting(POLL),
                Phase::Converting if !self.is_confirmed => {
                    self.converter.store.minio().confirm_conversion().await?;
                    self.is_confirmed = true;
                }
                Phase::Serving | Phase::Converting => {}
            }
            let mut progress = match cached {
                Some(progress) => progress,
                None => self.converter.progress(self.set).await?,
            };
            let before = progress.converted.keys;
            let rest = self.advance(&mut progress).await;
            if let Err(error @ (Error::Takeover(_) | Error::Minio(_))) = &rest {
                Box::pin(self.converter.note_stall(self.set, error)).await?;
            }
            let rest = rest?;
            let position = progress.total.map(|total| (progress.converted.keys, total.keys));
            let step =
                ConversionStep { converted: progress.converted.keys - before, position, rest };
            if self.is_confirmed
                && !rest.is_zero()
                && self.converter.store.runtime().now() >= self.kept_due
            {
                self.review_kept().await?;
            }
            self.progress = rest.is_zero().then_some(progress);
            Ok(step)
        })
    }

    async fn advance(&mut self, progress: &mut Progress) -> Result<Duration> {
        let now_ms = self.converter.store.runtime().wall().0;
        match progress.pass {
            Pass::Survey if self.is_confirmed && progress.total.is_some() => {
                progress.begin(Pass::Degraded, now_ms);
            }
            Pass::Survey => {}
            Pass::Surveyed if self.is_confirmed => {
                progress
                    .begin(if progress.degraded > 0 { Pass::Degraded } else { Pass::All }, now_ms);
            }
            Pass::Surveyed
                if progress.demand.is_none()
                    || now_ms.abs_diff(progress.saved_ms) > SURVEY_INTERVAL_MS =>
            {
                progress.begin(Pass::Survey, now_ms);
            }
            Pass::Degraded | Pass::All if self.is_confirmed => {}
            Pass::Done => return self.finish().await,
            Pass::Surveyed | Pass::Degraded | Pass::All => return Ok(POLL),
        }
        if progress.pass != Pass::Survey {
            self.measure_free_space().await?;
            Box::pin(self.resume_removal(progress)).await?;
        }
        if progress.bucket.is_empty() {
            return self.next_bucket(progress).await;
        }
        let (began, bucket) = (self.converter.store.runtime().now(), progress.bucket.clone());
        let (keys, next) = self.page(&bucket, progress.after.as_deref()).await?;
        let Some(last) = next.or(keys.last().map(|(key, _)| key.clone())) else {
            return self.next_bucket(progress).await;
        };
        let bucket = match self.converter.source_bucket(&bucket).await {
            Err(Error::Takeover(reason)) => {
                progress.defer(reason);
                return self.next_bucket(progress).await;
            }
            bucket => bucket?,
        };
        let keys = self.own_keys(keys, progress).await?;
        if progress.pass == Pass::Survey {
            self.converter.add_demand(self.set, &keys, progress);
            self.converter.survey(&bucket, keys, progress).await?;
            progress.after = Some(last.to_vec());
            self.converter.save(self.set, progress).await?;
            // Until the conversion is confirmed, the survey leaves most of the time to clients.
            let took = self.converter.store.runtime().now().since(began);
            return Ok(if self.is_confirmed { Duration::ZERO } else { took * 3 });
        }
        self.convert_page(&bucket, (keys, last), progress, began).await.map(|()| Duration::ZERO)
    }

    /// Fails while a drive of this set is offline, since its files could not be removed.
    async fn measure_free_space(&mut self) -> Result<()> {
        let now = self.converter.store.runtime().now();
        if self.free_measured.is_none_or(|at| now.since(at) > POLL) {
            (self.free, self.free_measured) = (self.converter.free_space().await, Some(now));
        }
        if self.free.contains_key(&self.set) { Ok(()) } else { Err(needs_all_drives(self.set)) }
    }

    /// The set's next keys, and the end of the page unless it is the last.
    pub(super) async fn page(
        &self,
        bucket: &str,
        after: Option<&[u8]>,
    ) -> Result<(Vec<Found>, Option<Bytes>)> {
        let query = ListQuery {
            bucket: bucket.to_owned(),
            prefix: Bytes::new(),
            after: after
                .map(Bytes::copy_from_slice)
                .map(|key| if is_too_long(&key) { After::Prefix(key) } else { After::Key(key) }),
            folders: false,
            only_set: Some(self.set.0),
            limit: PAGE_KEYS,
        };
        let page = self.converter.store.minio().deployment()?.list(&query).await?;
        assert!(page.entries.len() <= PAGE_KEYS);
        if page.may_lack_keys {
            return Err(needs_all_drives(self.set));
        }
        // Paths that are too long are reported and passed by their beginning.
        let cut = |key: Bytes| key.slice(..key.len().min(OBJECT_KEY_BYTES_MAX + 1));
        let keys = page.entries.into_iter().filter_map(|entry| match entry {
            Entry::Key(key, _) if is_too_long(&key) => {
                let reason = "the path is longer than any key".to_owned();
                Some((cut(key), Err(basalt_minio::Error::Unsupported(reason))))
            }
            Entry::Key(key, found) => Some((key, found)),
            Entry::Folder(_) => None,
        });
        Ok((keys.collect(), page.next.map(|(After::Key(key) | After::Prefix(key))| cut(key))))
    }

    async fn next_bucket(&mut self, progress: &mut Progress) -> Result<Duration> {
        let minio = self.converter.store.minio();
        let is_counted =
            progress.pass == Pass::Survey || progress.pass == Pass::All && progress.deferred == 0;
        let usage = from_array(std::mem::take(&mut progress.bucket_usage));
        if is_counted && !progress.bucket.is_empty() {
            minio.change_usage((self.set, &progress.bucket), usage, |_, new| new).await?;
            if progress.pass == Pass::All {
                let drives = minio.deployment()?.drives_of(self.set.0).into_iter();
                let prune = |drive| {
                    self.remove_from(drive, Removal::EmptyDirectories(progress.bucket.clone()))
                };
                try_join_all(drives.map(prune)).await?;
            }
        }
        if self.buckets.is_none() {
            self.buckets = Some(minio.buckets().await?);
        }
        let mut rest = Duration::ZERO;
        match self.buckets.iter().flatten().find(|name| **name > progress.bucket) {
            Some(next) => (progress.bucket, progress.after) = (next.clone(), None),
            None => rest = self.next_pass(progress),
        }
        self.converter.save(self.set, progress).await.map(|()| rest)
    }

    fn next_pass(&self, progress: &mut Progress) -> Duration {
        let now_ms = self.converter.store.runtime().wall().0;
        let took = Duration::from_millis(now_ms.saturating_sub(progress.pass_started_ms));
        let (pass, rest) = match progress.pass {
            Pass::Survey => {
                progress.total = Some(progress.surveyed);
                (Pass::Surveyed, Duration::ZERO)
            }
            Pass::All if progress.deferred == 0 => (Pass::Done, Duration::ZERO),
            Pass::All => {
                progress.recent = Default::default();
                (Pass::All, took.clamp(RETRY_MIN, 12 * RETRY_MIN))
            }
            _ => (Pass::All, Duration::ZERO),
        };
        if progress.deferred == 0 {
            progress.obstacle = None;
        }
        progress.begin(pass, now_ms);
        rest
    }

    /// The first set ends the conversion once all sets are done.
    async fn finish(&self) -> Result<Duration> {
        if self.set.0 > 0 {
            return Ok(RETRY_MIN);
        }
        for set in 0..self.converter.store.minio().deployment()?.set_count() {
            if self.converter.progress(SetIndex(set)).await?.pass != Pass::Done {
                return Ok(POLL);
            }
        }
        let kept = self.retry_kept().await?;
        self.converter.store.minio().finish_conversion().await?;
        tracing::info!(
            kept,
            "conversion from MinIO has finished; `basalt minio convert status` lists any skipped keys"
        );
        Ok(RETRY_MIN)
    }

    /// Retries the kept keys, and removes MinIO's unfinished uploads a day after the takeover.
    async fn clean_up(&mut self, takeover: Takeover) -> Result<Duration> {
        let (minio, runtime) = (self.converter.store.minio(), self.converter.store.runtime());
        if !self.has_removed_uploads && runtime.confirmed_wall().0 > takeover.uploads_expire_ms() {
            if Box::pin(self.has_resumed_upload(&takeover)).await? {
                return self.review_kept().await;
            }
            for drive in minio.deployment()?.drives_of(self.set.0) {
                self.remove_from(drive, Removal::Uploads).await?;
            }
            if self.set.0 == 0 {
                minio.forget_spent_ranges().await?;
            }
            self.has_removed_uploads = true;
        }
        self.review_kept().await
    }

    /// Whether an upload that began on MinIO, and that a client has named since, is still open.
    async fn has_resumed_upload(&self, takeover: &Takeover) -> Result<bool> {
        let store = &self.converter.store;
        let is_resumed = |entry: &ListedUpload| matches!(entry, ListedUpload::Upload(upload) if upload.begun_ms == takeover.started_ms);
        for bucket in store.buckets().list().await? {
            let mut next =
                (bucket.incarnation == store.minio().incarnation(&bucket.name)).then_some(None);
            while let Some(after) = next {
                let (bucket, prefix) = (bucket.name.clone(), Bytes::new());
                let list = ListUploads { bucket, prefix, delimiter: None, after, limit: 1000 };
                let page = store.uploads().list(list).await?;
                if page.entries.iter().any(is_resumed) {
                    return Ok(true);
                }
                next = page.next.map(Some);
            }
        }
        Ok(false)
    }

    /// Returns how long to wait before the next retry, which may read all the kept data again.
    async fn review_kept(&mut self) -> Result<Duration> {
        let began = self.converter.store.runtime().now();
        let remaining = if self.set.0 == 0 { self.retry_kept().await? } else { 0 };
        self.converter.clear_warning_unless_kept().await?;
        let now = self.converter.store.runtime().now();
        let rest = (now.since(began) * 100).max(6 * RETRY_MIN);
        self.kept_due = now.plus(rest);
        Ok(if remaining == 0 { RETRY_MAX } else { rest })
    }
}
