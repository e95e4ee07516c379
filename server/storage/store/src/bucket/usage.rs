//! Bucket usage, read from counters that drives update as keys change. No key scan is needed.
//!
//! The drives of a set agree once all keys are settled. Until then some may lag, so the median of a
//! few drives is used.

use std::collections::BTreeMap;

use basalt_engine::request::{Reply, Request};
use basalt_engine::seam::Clock;
use basalt_engine::units::{DriveIndex, Incarnation, SetIndex};
use basalt_engine::usage::Usage;
use basalt_sets::api::Bucket;
use basalt_sets::error::{Error, Result};
use basalt_sets::register::cluster::Consistency;
use basalt_sets::sets::query::STEP_DEADLINE;
use futures_util::future::{LocalBoxFuture, join_all};
use futures_util::{StreamExt, stream};

use super::Buckets;

/// Buckets per page of a drive's usage report.
const PAGE_BUCKETS: u32 = 1000;
const DRIVES_ASKED: usize = 3;
/// Bounds the memory for reports of many buckets.
const SETS_AT_ONCE: usize = 16;

type Page = (Vec<(Incarnation, Usage)>, bool);

impl Buckets {
    /// All buckets with their usage.
    pub fn list_with_usage(&self) -> LocalBoxFuture<'_, Result<Vec<(Bucket, Usage)>>> {
        Box::pin(async move {
            let buckets = self.registers().read_buckets(Consistency::Acknowledged).await?;
            let mut usages = BTreeMap::<Incarnation, Usage>::new();
            let reports = stream::iter(self.sets().indexes()).map(|set| self.usage_of_set(set));
            let mut reports = reports.buffered(SETS_AT_ONCE);
            while let Some(report) = reports.next().await {
                for (bucket, usage) in report? {
                    let sum = usages.entry(bucket).or_default();
                    *sum = sum.plus(usage);
                }
            }
            let used = |bucket: Bucket| {
                let usage = usages.remove(&bucket.incarnation).unwrap_or_default();
                (bucket, usage)
            };
            Ok(buckets.into_iter().map(used).collect())
        })
    }

    /// The usage of each bucket on one set.
    pub fn usage_of_set(
        &self,
        set: SetIndex,
    ) -> LocalBoxFuture<'_, Result<BTreeMap<Incarnation, Usage>>> {
        Box::pin(async move {
            let (mut usages, mut after) = (BTreeMap::new(), None);
            loop {
                let (page, more) = self.usage_on_drives(set, after, PAGE_BUCKETS).await?;
                after = page.last().map(|(bucket, _)| *bucket);
                usages.extend(page);
                if !more {
                    break;
                }
            }
            for (bucket, in_files) in self.minio().usage(set, None).await? {
                let usage: &mut Usage = usages.entry(bucket).or_default();
                *usage = usage.plus(in_files);
            }
            Ok(usages)
        })
    }

    /// The usage of one bucket over all sets.
    pub async fn usage(&self, bucket: Incarnation) -> Result<Usage> {
        let mut sets = self.usage_by_set(bucket).await.into_iter();
        sets.try_fold(Usage::default(), |sum, usage| Ok(sum.plus(usage?)))
    }

    /// The usage of one bucket, by set number.
    pub(super) async fn usage_by_set(&self, bucket: Incarnation) -> Vec<Result<Usage>> {
        let before = bucket.0.checked_sub(1).map(Incarnation);
        let on_set = async |set| {
            if !self.sets().is_in_use(set) {
                return Ok(Usage::default());
            }
            let (found, _) = self.usage_on_drives(set, before, 1).await?;
            let own = found.into_iter().find(|(found, _)| *found == bucket);
            let all = self.minio().usage(set, Some(bucket)).await?.into_iter().chain(own);
            Ok(all.fold(Usage::default(), |sum, (_, usage)| sum.plus(usage)))
        };
        join_all((0..self.sets().count()).map(SetIndex).map(on_set)).await
    }

    async fn usage_on_drives(
        &self,
        set: SetIndex,
        after: Option<Incarnation>,
        limit: u32,
    ) -> Result<Page> {
        let drives = (0..self.sets().mailbox().drive_count(set) as u8).map(DriveIndex);
        let voting: Vec<DriveIndex> =
            drives.filter(|&drive| self.sets().is_voting(set, drive)).collect();
        for asked in voting.chunks(DRIVES_ASKED) {
            let request = Request::Usage { after, limit };
            let requests = asked.iter().map(|&drive| (drive, request.clone())).collect();
            let mut replies = self.sets().mailbox().send(set, requests);
            let deadline = self.runtime().now().plus(STEP_DEADLINE);
            let mut reports = Vec::new();
            while let Some((_, reply)) = self.sets().next_before(&mut replies, deadline).await {
                // Nodes of earlier releases say how their drives are instead.
                if let Reply::Usage { buckets, more } = reply {
                    reports.push((buckets, more));
                }
            }
            reports.sort_by_key(|(buckets, _)| {
                buckets.iter().map(|(_, usage)| (usage.versions, usage.bytes)).max()
            });
            if !reports.is_empty() {
                return Ok(reports.swap_remove(reports.len() / 2));
            }
        }
        Err(Error::Unavailable { set, action: "report bucket usage", short_by: 1 })
    }
}
