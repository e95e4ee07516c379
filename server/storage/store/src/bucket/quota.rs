//! Bucket quotas, in bytes over all versions. A write that would exceed the quota is rejected
//! before it starts.
//!
//! A core adds its own writes to the usage that drives last reported. Writes on other cores since
//! that report can exceed the quota.
//!
//! The parts of unfinished uploads have a second allowance of twice the size, so that an upload still
//! fits beside an abandoned attempt, and a part beside its retry. They count towards the
//! first only at their completion, when it is known which of them are used and what they replace.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::record::Record;
use basalt_engine::seam::{Clock, Moment, Spawn};
use basalt_engine::units::{Incarnation, SetIndex};
use basalt_sets::api::Versioning;
use basalt_sets::api::bucket_config::Quota;
use basalt_sets::error::{Error, Result};
use basalt_sets::lru::Lru;
use basalt_sets::version::is_null;
use futures_util::future::join_all;

use super::Buckets;
use super::parts::PartUsage;

/// How long reported usage is trusted. After that it is refreshed in the background.
const FRESH: Duration = Duration::from_secs(1);
/// Usage older than this is not used: the write waits for a refresh.
const STALE: Duration = Duration::from_secs(5);
/// Drives count a write once they have its certificate, which waits for a late drive.
pub(super) const COUNTED_AFTER: Duration = Duration::from_millis(100);
const BUCKETS_REMEMBERED_MAX: u64 = 10_000;
/// A count of parts is trusted longer by this for each part, because it costs a listing.
const FRESH_PER_PART: Duration = Duration::from_millis(1);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Allowance {
    Versions,
    Parts,
}

/// This core's cached usage of buckets that have a quota.
#[derive(Clone)]
pub(crate) struct QuotaCache(Rc<RefCell<Lru<Incarnation, QuotaUsage, BUCKETS_REMEMBERED_MAX>>>);

impl Default for QuotaCache {
    fn default() -> Self {
        Self(Rc::new(RefCell::new(Lru::default().pinning(|used: &QuotaUsage| used.under_way > 0))))
    }
}

#[derive(Default)]
struct QuotaUsage {
    /// The last report of each set.
    reported_bytes: Vec<u64>,
    /// When the last usage query began, and when the last one ended.
    asked: Option<Moment>,
    answered: Option<Moment>,
    /// How much longer than usual the report is trusted.
    extension: Duration,
    /// The bytes of this core's writes that are in progress, and of all that have ended.
    under_way: u64,
    ended: u64,
    /// The bytes of finished writes at the time when drives were asked for their usage.
    ended_at_report: u64,
}

impl QuotaUsage {
    /// Records that drives had `reported_bytes` when `ended` bytes of writes had ended. Of
    /// overlapping queries, the later one counts.
    /// A set without a report keeps its previous one.
    fn tell(&mut self, reported_bytes: &[Option<u64>], ended: u64) {
        if ended >= self.ended_at_report && reported_bytes.iter().any(Option::is_some) {
            self.reported_bytes.resize(reported_bytes.len(), 0);
            for (known, reported) in self.reported_bytes.iter_mut().zip(reported_bytes) {
                *known = reported.unwrap_or(*known);
            }
            // The entry may have been evicted meanwhile, which restarts its count.
            self.ended_at_report = ended.min(self.ended);
        }
    }

    fn bytes(&self) -> u64 {
        let reported: u64 = self.reported_bytes.iter().sum();
        reported + self.under_way + (self.ended - self.ended_at_report)
    }
}

/// Quota reserved for the duration of one write.
pub(crate) struct QuotaReservation {
    known: QuotaCache,
    bucket: Incarnation,
    bytes: u64,
    is_written: bool,
}

impl QuotaReservation {
    /// The write is decided.
    pub(crate) fn written(mut self) {
        self.is_written = true;
    }
}

impl Drop for QuotaReservation {
    fn drop(&mut self) {
        self.known.with(self.bucket, |used| {
            used.under_way -= self.bytes;
            used.ended += if self.is_written { self.bytes } else { 0 };
        });
    }
}

impl QuotaCache {
    fn with<T>(&self, bucket: Incarnation, look: impl FnOnce(&mut QuotaUsage) -> T) -> T {
        look(self.0.borrow_mut().get_or_insert_with(&bucket, QuotaUsage::default))
    }

    /// Notes the start of a usage query, and returns the bytes of ended writes. The drives' replies
    /// include those, except for writes that they are only just learning of.
    fn ask(&self, bucket: Incarnation, now: Moment) -> u64 {
        self.with(bucket, |used| {
            used.asked = Some(now);
            used.ended
        })
    }

    fn claim(&self, bucket: Incarnation, bytes: u64, bytes_max: u64) -> Option<QuotaReservation> {
        self.with(bucket, |used| {
            (used.bytes().saturating_add(bytes) <= bytes_max).then(|| used.under_way += bytes)
        })?;
        Some(QuotaReservation { known: self.clone(), bucket, bytes, is_written: false })
    }
}

impl Buckets {
    /// Reserves `bytes` of a bucket's quota. No drive is asked if it has no quota.
    pub(crate) async fn reserve_quota(
        &self,
        quota: Quota,
        bytes: u64,
    ) -> Result<Option<QuotaReservation>> {
        self.reserve(Allowance::Versions, quota, bytes).await
    }

    pub(crate) async fn reserve(
        &self,
        allowance: Allowance,
        quota: Quota,
        bytes: u64,
    ) -> Result<Option<QuotaReservation>> {
        let Some(bytes_max) = quota.bytes_max else { return Ok(None) };
        let (known, now) = (self.quota_cache(allowance), self.runtime().now());
        let (asked, answered, extension) =
            known.with(quota.bucket, |used| (used.asked, used.answered, used.extension));
        let is_within =
            |limit, then: Option<Moment>| then.is_some_and(|at| now.since(at) < limit + extension);
        if !is_within(STALE, answered) {
            Box::pin(self.ask_for_usage(allowance, quota.bucket)).await;
        } else if !is_within(FRESH, asked) {
            let this = self.clone();
            self.runtime().spawn(async move { this.ask_for_usage(allowance, quota.bucket).await });
        }
        // An upload may have a part that its completion leaves out, so one part may pass the limit.
        let limit = match allowance {
            Allowance::Versions => bytes_max,
            Allowance::Parts => bytes_max.saturating_mul(2).saturating_add(bytes),
        };
        if let Some(claimed) = known.claim(quota.bucket, bytes, limit) {
            return Ok(Some(claimed));
        }
        // Objects may have been deleted since, so cached usage never rejects a write. The new report
        // must not miss the latest writes and deletes.
        Box::pin(self.await_new_usage(allowance, quota.bucket)).await;
        known.claim(quota.bucket, bytes, limit).map(Some).ok_or(match allowance {
            Allowance::Versions => Error::QuotaExceeded { bytes_max },
            Allowance::Parts => Error::PartsExceedQuota { bytes_max },
        })
    }

    /// Waits for a report that is asked for after [`COUNTED_AFTER`]. Refused parts share their listings,
    /// which follow each other at a distance that grows with their cost.
    async fn await_new_usage(&self, allowance: Allowance, bucket: Incarnation) {
        let (known, clock) = (self.quota_cache(allowance), self.runtime());
        let earliest = Some(clock.now().plus(COUNTED_AFTER));
        loop {
            clock.sleep(COUNTED_AFTER).await;
            let (asked, answered, extension) =
                known.with(bucket, |used| (used.asked, used.answered, used.extension));
            if asked.is_none_or(|at| clock.now().since(at) >= extension.min(STALE)) {
                return self.ask_for_usage(allowance, bucket).await;
            } else if asked >= earliest && answered > asked {
                return;
            }
        }
    }

    fn quota_cache(&self, allowance: Allowance) -> &QuotaCache {
        match allowance {
            Allowance::Versions => &self.state.quotas,
            Allowance::Parts => &self.state.part_quotas,
        }
    }

    /// Refreshes the usage. It stays unchanged if no drive reports it, as when all other nodes run
    /// an earlier release.
    async fn ask_for_usage(&self, allowance: Allowance, bucket: Incarnation) {
        let known = self.quota_cache(allowance);
        let (ended, mut parts) = (known.ask(bucket, self.runtime().now()), 0);
        let bytes: Vec<_> = match allowance {
            Allowance::Versions => {
                let sets = self.usage_by_set(bucket).await.into_iter();
                sets.map(|usage| Some(usage.ok()?.bytes)).collect()
            }
            Allowance::Parts => {
                let on_set = async |set| match self.sets().is_in_use(set) {
                    true => self.part_usage_on(set, bucket).await.ok(),
                    false => Some(PartUsage::default()),
                };
                let sets = join_all((0..self.sets().count()).map(SetIndex).map(&on_set)).await;
                parts = sets.iter().flatten().map(|usage| usage.parts).sum();
                sets.into_iter().map(|usage| Some(usage?.bytes)).collect()
            }
        };
        known.with(bucket, |used| {
            used.answered = Some(self.runtime().now());
            used.extension = FRESH_PER_PART.saturating_mul(parts.try_into().unwrap_or(u32::MAX));
            used.tell(&bytes, ended);
        });
    }
}

/// The bytes of the version that a write replaces; 0 if that version is kept.
pub(crate) fn replaced_bytes(versioning: Versioning, head: Option<&Record>) -> u64 {
    let replaced = head.filter(|head| versioning != Versioning::Enabled && is_null(head));
    replaced.map_or(0, Record::size)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_since_a_usage_query_are_counted_even_if_queries_overlap() {
        let mut used = QuotaUsage { ended: 100, ..QuotaUsage::default() };
        // Two queries start now, and 50 more bytes are written before they are answered.
        used.ended += 50;
        used.tell(&[Some(100)], 100);
        assert_eq!(used.bytes(), 150);
        used.tell(&[Some(100)], 100);
        assert_eq!(used.bytes(), 150);
        used.tell(&[Some(150)], 150);
        used.tell(&[Some(100)], 100);
        assert_eq!(used.bytes(), 150, "the earlier question was answered last");
    }

    #[test]
    fn an_offline_set_keeps_its_last_count_while_the_others_are_refreshed() {
        let mut used = QuotaUsage::default();
        used.tell(&[None, Some(20)], 0);
        assert_eq!(used.bytes(), 20);
        used.tell(&[Some(100), Some(20)], 0);
        used.tell(&[None, Some(5)], 0);
        assert_eq!(used.bytes(), 105);
    }
}
