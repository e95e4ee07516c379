//! The progress of a conversion, summed over the erasure sets.

use std::fmt;

use basalt_engine::units::SetIndex;
use basalt_sets::error::Result;
use basalt_store::minio::Phase;
use futures_util::future::{LocalBoxFuture, join_all};
use serde::{Deserialize, Serialize};

use super::Converter;
use super::limits::needs_all_drives;
use super::progress::{Amount, Pass, Progress};

/// In the estimate of the time left, each key weighs as much as this many bytes.
const KEY_WEIGHT_BYTES: u64 = 64 << 10;

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ConversionStatus {
    pub phase: Phase,
    pub is_paused: bool,
    pub limit_bytes_per_second: Option<u64>,
    /// Until the survey has ended, the totals are what it has counted so far.
    pub is_counting: bool,
    pub total_keys: u64,
    pub total_bytes: u64,
    /// Keys that some drive lacked during the survey.
    pub degraded_keys: u64,
    pub converted_keys: u64,
    pub converted_bytes: u64,
    pub kept_keys: u64,
    pub keys_per_second: f64,
    pub bytes_per_second: f64,
    pub seconds_left: Option<u64>,
    /// Why sets wait or have left keys for another pass.
    pub obstacles: Vec<String>,
}

/// The keys of one erasure set that are still in MinIO's files.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Unconverted {
    /// Those that the survey found on too few drives.
    pub degraded_keys: u64,
}

impl Converter {
    /// `None` if one of MinIO's erasure sets has no key left to convert, or never had one.
    pub fn unconverted(&self, set: SetIndex) -> LocalBoxFuture<'_, Result<Option<Unconverted>>> {
        Box::pin(async move {
            let progress = self.progress(set).await?;
            let is_empty = progress.total.is_some_and(|total| total.keys == 0);
            let has_keys = progress.pass != Pass::Done && !is_empty;
            Ok(has_keys.then(|| Unconverted { degraded_keys: progress.degraded_keys() }))
        })
    }

    pub fn status(&self) -> LocalBoxFuture<'_, Result<ConversionStatus>> {
        Box::pin(async move {
            let takeover = self.store.minio().takeover("report the conversion").await?;
            let mut status = ConversionStatus {
                phase: takeover.phase,
                is_paused: takeover.is_paused,
                limit_bytes_per_second: takeover.bytes_per_second,
                is_counting: false,
                total_keys: 0,
                total_bytes: 0,
                degraded_keys: 0,
                converted_keys: 0,
                converted_bytes: 0,
                kept_keys: self.count_kept().await?,
                keys_per_second: 0.0,
                bytes_per_second: 0.0,
                seconds_left: (takeover.phase == Phase::Converting).then_some(0),
                obstacles: Vec::new(),
            };
            let count =
                self.store.minio().deployment().map_or(0, |deployment| deployment.set_count());
            let sets: Vec<SetIndex> =
                self.store.sets().indexes().filter(|set| set.0 < count).collect();
            let (whole, is_converting) =
                (self.free_space().await, takeover.phase == Phase::Converting);
            for (set, progress) in
                sets.iter().zip(join_all(sets.iter().map(|set| self.progress(*set))).await)
            {
                let is_whole = whole.contains_key(set);
                if is_converting && !is_whole {
                    status.obstacles.push(needs_all_drives(*set).to_string());
                }
                match progress {
                    Ok(progress) => {
                        status.add(progress, is_converting && is_whole && !takeover.is_paused)
                    }
                    Err(error) => {
                        status.obstacles.push(error.to_string());
                        status.seconds_left = None;
                    }
                }
            }
            status.obstacles.dedup();
            Ok(status)
        })
    }
}

impl ConversionStatus {
    fn add(&mut self, progress: Progress, is_running: bool) {
        let (total, converted) = (progress.total.unwrap_or(progress.surveyed), progress.converted);
        // A survey by release 0.2.0 has not measured the space that conversion needs, and is repeated.
        self.is_counting |= progress.total.is_none() && self.phase != Phase::Converted
            || progress.demand.is_none() && self.phase == Phase::Serving;
        self.total_keys += total.keys.max(converted.keys);
        self.total_bytes += total.bytes.max(converted.bytes);
        self.degraded_keys += progress.degraded;
        self.converted_keys += converted.keys;
        self.converted_bytes += converted.bytes;
        self.obstacles.extend(progress.obstacle);
        let weight = |amount: Amount| amount.bytes + amount.keys * KEY_WEIGHT_BYTES;
        let (recent, seconds) = (progress.recent.0, progress.recent.1 as f64 / 1000.0);
        if progress.pass == Pass::Done {
            return;
        } else if !is_running || weight(recent) == 0 || seconds == 0.0 {
            self.seconds_left = None;
            return;
        }
        self.keys_per_second += recent.keys as f64 / seconds;
        self.bytes_per_second += recent.bytes as f64 / seconds;
        let left = weight(total).saturating_sub(weight(converted)) as f64 / weight(recent) as f64;
        self.seconds_left =
            self.seconds_left.map(|others| others.max((left * seconds).ceil() as u64));
    }
}

impl fmt::Display for ConversionStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let size = basalt_encoding::size::text;
        let Self { total_keys, converted_keys, degraded_keys, kept_keys, .. } = self;
        let (total, converted) = (size(self.total_bytes), size(self.converted_bytes));
        let phase = match self.phase {
            Phase::Importing => return f.write_str("importing users and settings"),
            Phase::Reverted => return f.write_str("returning the drives to MinIO"),
            Phase::Serving => "not started",
            Phase::Converting if self.is_paused => "paused",
            Phase::Converting => "converting",
            Phase::Converted => "finished",
        };
        write!(f, "{phase}: {converted_keys} of {total_keys} keys, {converted} of {total}")?;
        if self.is_counting {
            f.write_str(" (still counting)")?;
        }
        if self.keys_per_second > 0.0 {
            write!(
                f,
                ", {:.1} keys/s, {}/s",
                self.keys_per_second,
                size(self.bytes_per_second as u64)
            )?;
        }
        if let Some(limit) = self.limit_bytes_per_second.filter(|_| self.phase == Phase::Converting)
        {
            write!(f, ", limit {}/s", size(limit))?;
        }
        if let Some(left) = self.seconds_left {
            write!(f, ", {}:{:02}:{:02} left", left / 3600, left / 60 % 60, left % 60)?;
        }
        if self.phase == Phase::Serving && *degraded_keys > 0 {
            write!(f, "; {degraded_keys} keys stay degraded until they are converted")?;
        }
        if *kept_keys > 0 {
            write!(f, "; skipped keys: {kept_keys}")?;
        }
        self.obstacles.iter().try_for_each(|obstacle| write!(f, "\n  {obstacle}"))
    }
}
