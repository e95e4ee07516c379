//! The survey of MinIO's keys, which changes no file. It counts them, reports doubtful ones, and
//! imports those with work for lifecycle or replication, whose workers see only imported keys.

use basalt_engine::seam::Clock;
use basalt_engine::units::OperationId;
use basalt_engine::usage::Usage;
use basalt_minio::{Object, Version};
use basalt_sets::api::{Bucket, DAY_MS};
use basalt_sets::error::{Error, Result};
use basalt_sets::format::set_keys::REMOVALS;
use basalt_sets::rules::NS_PER_MS;
use basalt_sets::rules::lifecycle::Rules;
use basalt_sets::rules::lifecycle::succession::{ScannedVersion, VersionEvaluator};
use basalt_store::minio::kept::Finding;
use basalt_store::minio::usage::{from_array, to_array, usage_of};
use basalt_store::minio::{awaits_import, records};
use basalt_store::replication_queue::PendingRemoval;
use basalt_store::replication_queue::tasks::task_key;
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use futures_util::{StreamExt, stream};

use super::key::SourceBucket;
use super::passes::Found;
use super::progress::{Amount, Progress};
use super::verify::doubt;
use super::{Converter, JOB};

const KEYS_IN_FLIGHT: usize = 32;

impl Converter {
    pub(super) fn survey<'a>(
        &'a self,
        source: &'a SourceBucket,
        keys: Vec<Found>,
        progress: &'a mut Progress,
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            for found in keys.iter().filter_map(|(_, found)| found.as_ref().ok()) {
                progress.surveyed.add(Amount::of(found));
                // A drive that is offline at the moment may well have the key.
                progress.degraded += u64::from(found.is_unhealed);
            }
            let Some(bucket) = &source.now else { return Ok(()) };
            let rules = match self.store.buckets().rules(&bucket.name).await {
                Err(Error::RulesUnreadable) => None,
                rules => rules?.map(|(_, rules)| rules),
            };
            let survey = async |(key, found): Found| {
                let usage = self.survey_key((bucket, &key), found, rules.as_deref()).await;
                let report = |error: &_| {
                    self.store.registers().report_skipped(JOB, (&bucket.name, &key), error)
                };
                usage.inspect_err(report).unwrap_or_default()
            };
            let usages = stream::iter(keys).map(survey).buffer_unordered(KEYS_IN_FLIGHT);
            let usages: Vec<Usage> = usages.collect().await;
            let usage = usages.into_iter().fold(from_array(progress.bucket_usage), Usage::plus);
            progress.bucket_usage = to_array(usage);
            Ok(())
        })
    }

    /// Returns the usage that stays in the files.
    async fn survey_key(
        &self,
        (bucket, key): (&Bucket, &Bytes),
        found: basalt_minio::Result<Object>,
        lifecycle: Option<&Rules>,
    ) -> Result<Usage> {
        let at = (bucket.name.as_str(), &key[..]);
        let usage = found.as_ref().map(|found| usage_of(&found.versions)).unwrap_or_default();
        let found = found.map_err(Error::from);
        let damage = match &found {
            Ok(found) => found.doubt.as_deref().map(doubt),
            Err(error) => Some(error.clone()).filter(Error::is_of_minio_data),
        };
        if let Some(damage) = damage {
            self.store.minio().keep(at, &damage, Finding::DoubtfulVersions).await?;
        }
        let found = found?;
        self.queue_pending_deletes(bucket, key, &found).await?;
        if !awaits_import(&self.store.minio().read_log(&bucket.name, key).await?) {
            // With a doubt, only a minority of the drives may be left to vote on the order.
            if found.doubt.is_none() {
                self.store.objects().correct_minio_order(bucket, key, &found.versions).await?;
            }
            return Ok(Usage::default());
        }
        let replication = self.store.replication_queue().rules_for_key(bucket, key).await?;
        let is_pending =
            |one| !records::pending_targets(key, one, replication.as_deref()).is_empty();
        let tomorrow_ms = self.store.runtime().wall().0 + DAY_MS;
        if found.versions.iter().any(is_pending)
            || lifecycle.is_some_and(|rules| may_expire(rules, key, &found.versions, tomorrow_ms))
        {
            // This imports the key, so that replication and lifecycle find it.
            return self.store.objects().writable_key(bucket, key).await.map(|_| Usage::default());
        }
        Ok(usage)
    }

    /// Queues the deletes that MinIO had yet to replicate. Sending one twice does no harm.
    pub(super) async fn queue_pending_deletes(
        &self,
        bucket: &Bucket,
        key: &[u8],
        found: &Object,
    ) -> Result<()> {
        for version in &found.hidden {
            let targets = records::targets_of(&version.replication.pending_deletes);
            let Some(name) = version.id_text().filter(|_| !targets.is_empty()) else { continue };
            let removal = PendingRemoval {
                key: String::from_utf8_lossy(key).into_owned(),
                alias: name.clone(),
                name,
                pending: targets,
                asked_ms: self.store.runtime().wall().0,
                state: Default::default(),
                is_repeated: false,
            };
            let id = records::version_id((&bucket.name, key), version).0;
            let task = task_key(bucket.incarnation, &format!("{REMOVALS}{id:032x}"));
            let set = self.store.registers().place(&bucket.name, key).set;
            Box::pin(self.store.replication_queue().set_task(set, task, Some(&removal))).await?;
        }
        Ok(())
    }
}

/// Whether any version is due at `at_ms`. The lifecycle pass decides what really expires.
fn may_expire(rules: &Rules, key: &Bytes, versions: &[Version], at_ms: u64) -> bool {
    let mut evaluator = VersionEvaluator::default();
    let mut scanned = versions.iter().enumerate().map(|(index, version)| ScannedVersion {
        key: key.clone(),
        name: records::name_of(version),
        operation: OperationId(index as u128),
        modified_ms: version.time_ns / NS_PER_MS,
        size: (!version.is_marker).then_some(version.size),
        tags: version.tags.clone(),
        is_current: index == 0,
        is_protected: false,
        is_lost: false,
        is_on_tier: version.tier.is_some(),
    });
    scanned.any(|one| evaluator.see(rules, one, at_ms).is_some()) || evaluator.end().is_some()
}
