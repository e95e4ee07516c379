//! The statistics of a replication target, and how samples and senders add up. This module does no I/O.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Amount, ReplicationCounts};

/// From this size, `mc` shows a transfer as large.
pub const LARGE_OBJECT_BYTES: u64 = 128 << 20;
const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
/// A sender whose last sample is older than this is idle or has stopped.
const STALE_MS: u64 = 10_000;

/// An amount accumulated within a bounded time window.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RecentAmount {
    since_ms: u64,
    pub amount: Amount,
}

impl RecentAmount {
    fn within(self, span_ms: u64, now_ms: u64) -> Self {
        let fresh = Self { since_ms: now_ms, amount: Amount::default() };
        if self.amount.count > 0 && now_ms < self.since_ms + span_ms { self } else { fresh }
    }
}

/// The latest, mean and highest value of a series of samples.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Gauge {
    pub current: u64,
    pub max: u64,
    sum: u128,
    samples: u64,
}

impl Gauge {
    pub fn record(&mut self, value: u64) {
        self.pool(Self { current: value, max: value, sum: value.into(), samples: 1 });
        self.current = value;
    }

    pub fn mean(&self) -> u64 {
        self.sum.div_ceil(self.samples.max(1).into()) as u64
    }

    /// Combines with more samples of the same quantity.
    fn pool(&mut self, other: Self) {
        self.current = self.current.max(other.current);
        self.max = self.max.max(other.max);
        self.sum += other.sum;
        self.samples += other.samples;
    }

    /// Combines with another part of a total.
    fn add(&mut self, other: Self) {
        self.current += other.current;
        self.max += other.max;
        (self.sum, self.samples) = ((self.mean() + other.mean()).into(), 1);
    }
}

/// What a sender has measured for one target since its previous sample.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Sample {
    pub replicated: ReplicationCounts,
    /// The result of the last attempt, if there was one.
    pub is_down: Option<bool>,
    /// Why that attempt failed.
    pub error: Option<String>,
    /// Includes the bytes of unfinished transfers.
    pub streamed_bytes: u64,
    /// The part of them that belongs to large objects.
    pub large_bytes: u64,
    pub latency_us: Gauge,
    /// The highest number of concurrent transfers.
    pub workers: u64,
    /// The backlog of the whole bucket.
    pub queued: Amount,
}

#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct TargetStatistics {
    pub sent: Amount,
    pub failed: Amount,
    pub failed_in_minute: RecentAmount,
    pub failed_in_hour: RecentAmount,
    pub down_since_ms: Option<u64>,
    /// Why the latest attempt failed. A target that rejects transfers is still online.
    pub error: Option<String>,
    down_before_ms: u64,
    attempted_ms: u64,
    sampled_ms: u64,
    pub bytes_per_second: Gauge,
    pub small_bytes_per_second: Gauge,
    pub large_bytes_per_second: Gauge,
    pub latency_us: Gauge,
    pub workers: Gauge,
    pub queued_count: Gauge,
    pub queued_bytes: Gauge,
}

/// The statistics of one bucket and target on this node.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct TargetMetrics {
    pub bucket: String,
    pub arn: String,
    pub endpoint: String,
    pub statistics: TargetStatistics,
}

impl TargetStatistics {
    pub fn down_ms(&self, now_ms: u64) -> u64 {
        self.down_before_ms + self.down_since_ms.map_or(0, |since| now_ms.saturating_sub(since))
    }

    /// Adds a sample that covers the last `period`.
    pub fn record(&mut self, sample: &Sample, period: Duration, now_ms: u64) {
        *self = Self { sampled_ms: now_ms, ..std::mem::take(self).at(now_ms) };
        let ReplicationCounts { sent, failed } = sample.replicated;
        self.add_amounts([sent, failed, failed, failed]);
        if let Some(is_down) = sample.is_down {
            self.attempted_ms = now_ms;
            self.error.clone_from(&sample.error);
            match is_down {
                true => self.down_since_ms = self.down_since_ms.or(Some(now_ms)),
                false => (self.down_before_ms, self.down_since_ms) = (self.down_ms(now_ms), None),
            }
        }
        if sample.latency_us.samples > 0 {
            self.latency_us.pool(sample.latency_us);
            self.latency_us.current = sample.latency_us.mean();
        }
        let rate = |bytes: u64| bytes * 1000 / period.as_millis().max(1) as u64;
        self.bytes_per_second.record(rate(sample.streamed_bytes));
        self.small_bytes_per_second.record(rate(sample.streamed_bytes - sample.large_bytes));
        self.large_bytes_per_second.record(rate(sample.large_bytes));
        self.workers.record(sample.workers);
        self.queued_count.record(sample.queued.count);
        self.queued_bytes.record(sample.queued.bytes);
    }

    /// One sender's statistics without the values that have expired by `now_ms`.
    #[must_use]
    pub fn at(mut self, now_ms: u64) -> Self {
        self.failed_in_minute = self.failed_in_minute.within(MINUTE_MS, now_ms);
        self.failed_in_hour = self.failed_in_hour.within(HOUR_MS, now_ms);
        if now_ms > self.sampled_ms + STALE_MS {
            (self.bytes_per_second.current, self.workers.current) = (0, 0);
            (self.small_bytes_per_second.current, self.large_bytes_per_second.current) = (0, 0);
        }
        self
    }

    /// Adds the statistics of another set or bucket. The latest attempt decides whether the target is online.
    pub fn add(&mut self, other: &Self) {
        self.add_transfers(other);
        self.queued_count.add(other.queued_count);
        self.queued_bytes.add(other.queued_bytes);
    }

    /// Adds another target of the same bucket, which reports the same backlog.
    pub fn add_target(&mut self, other: &Self) {
        self.add_transfers(other);
        self.queued_count.pool(other.queued_count);
        self.queued_bytes.pool(other.queued_bytes);
    }

    fn add_transfers(&mut self, other: &Self) {
        self.add_amounts([
            other.sent,
            other.failed,
            other.failed_in_minute.amount,
            other.failed_in_hour.amount,
        ]);
        if self.attempted_ms <= other.attempted_ms {
            (self.attempted_ms, self.down_since_ms) = (other.attempted_ms, other.down_since_ms);
            self.error.clone_from(&other.error);
        }
        self.down_before_ms = self.down_before_ms.max(other.down_before_ms);
        self.latency_us.pool(other.latency_us);
        self.bytes_per_second.add(other.bytes_per_second);
        self.small_bytes_per_second.add(other.small_bytes_per_second);
        self.large_bytes_per_second.add(other.large_bytes_per_second);
        self.workers.add(other.workers);
    }

    fn add_amounts(&mut self, [sent, failed, in_minute, in_hour]: [Amount; 4]) {
        self.sent.add(sent.count, sent.bytes);
        self.failed.add(failed.count, failed.bytes);
        self.failed_in_minute.amount.add(in_minute.count, in_minute.bytes);
        self.failed_in_hour.amount.add(in_hour.count, in_hour.bytes);
    }
}
