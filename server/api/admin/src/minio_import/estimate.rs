//! Estimates the free space and the time that conversion needs. A check must not write, so the
//! time is extrapolated from reads.

use basalt_cluster::takeover::space::FileSystemShare;
use basalt_engine::handle::RuntimeHandle;
use basalt_engine::seam::Clock;
use basalt_minio::{Deployment, DriveId, Version};
use basalt_store::minio::space::{Room, SetForecast, shortage};
use futures_util::{StreamExt, stream};
use serde::Serialize;

use super::Finding;
use super::scan::{Scan, SetUsage, SizeClass};

/// Conversion reads the data, writes it, and reads it back.
pub(super) const PASSES: f64 = 3.0;
pub(super) const READS_AT_ONCE: usize = 8;
/// Of one version in the sample.
const READ_BYTES_MAX: u64 = 32 << 20;

/// Bytes on each drive of an erasure set.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
pub struct SetSpace {
    /// Counted from 1.
    pub set: u16,
    /// The shards alone, before and after conversion.
    pub bytes_before: u64,
    pub bytes_after: u64,
    /// With all overheads.
    pub free_bytes_needed: u64,
    /// On the drive with the least to spare.
    pub free_bytes: Option<u64>,
}

impl SetSpace {
    pub fn is_short(&self) -> bool {
        self.free_bytes.is_some_and(|free| free < self.free_bytes_needed)
    }
}

pub(super) fn space(sets: &[SetUsage], drives: &[(DriveId, FileSystemShare)]) -> Vec<SetSpace> {
    let drives_of = |set| drives.iter().filter(move |(id, _)| id.set == set).map(|(_, it)| *it);
    // The takeover weights the sets by their usable capacity.
    let forecast = |(set, SetUsage { coding, demand, .. }): (u16, &SetUsage)| {
        let drive_bytes = drives_of(set).map(|drive| drive.total_bytes).min().unwrap_or(0);
        let weight = drive_bytes * coding.data_shards();
        SetForecast { coding: *coding, weight, demand: demand.clone() }
    };
    let forecasts: Vec<SetForecast> = (0..).zip(sets).map(forecast).collect();
    let of_set = |(set, usage): (u16, &SetUsage)| {
        let shortages = drives_of(set).map(|FileSystemShare { total_bytes, free_bytes }| {
            let room = Room::of_file_system(total_bytes, free_bytes);
            (shortage(&forecasts, set.into(), room), free_bytes)
        });
        let worst = shortages.max();
        SetSpace {
            set: set + 1,
            bytes_before: usage.before,
            bytes_after: usage.after,
            free_bytes_needed: worst.map_or(0, |(lack, free)| free.saturating_add_signed(lack)),
            free_bytes: worst.map(|(_, free)| free),
        }
    };
    (0..).zip(sets).map(of_set).collect()
}

/// The reads of one sample that succeeded.
#[derive(Clone, Copy, Default, PartialEq, Debug, Serialize)]
pub struct Measurement {
    pub versions: u64,
    pub bytes: u64,
    pub seconds: f64,
}

#[derive(Clone, Copy, PartialEq, Debug, Serialize)]
pub struct TimeEstimate {
    /// `None` if no version of a sample could be read.
    pub seconds: Option<f64>,
    pub small_sample: Measurement,
    pub large_sample: Measurement,
}

/// Reads the samples, and adds the versions that fail to the scan's problems.
pub(super) async fn time(
    runtime: &RuntimeHandle,
    minio: &Deployment,
    scan: &mut Scan,
) -> TimeEstimate {
    let small_sample = measure(runtime, minio, &scan.small, &mut scan.problems).await;
    let large_sample = measure(runtime, minio, &scan.large, &mut scan.problems).await;
    let small = extrapolate(small_sample.seconds, small_sample.versions, scan.small.versions);
    let large = extrapolate(large_sample.seconds, large_sample.bytes, scan.large.stored_bytes);
    let seconds = small
        .zip(large)
        .map(|(small, large)| PASSES * (scan.elapsed.as_secs_f64() + small + large));
    TimeEstimate { seconds, small_sample, large_sample }
}

fn extrapolate(seconds: f64, sampled: u64, total: u64) -> Option<f64> {
    match (sampled, total) {
        (_, 0) => Some(0.0),
        (0, _) => None,
        _ => Some(seconds * total as f64 / sampled as f64),
    }
}

async fn measure(
    runtime: &RuntimeHandle,
    minio: &Deployment,
    class: &SizeClass,
    problems: &mut Vec<Finding>,
) -> Measurement {
    let (began, mut measured) = (runtime.now(), Measurement::default());
    let reads = class.sample.iter().map(async |(name, version)| (name, read(minio, version).await));
    let mut reads = stream::iter(reads).buffer_unordered(READS_AT_ONCE);
    while let Some((name, read)) = reads.next().await {
        match read {
            Ok(bytes) => {
                measured.versions += 1;
                measured.bytes += bytes;
            }
            Err(error) => {
                let reason =
                    format!("its data is unreadable, or was deleted during the check: {error}");
                problems.push(Finding::new(name, reason));
            }
        }
    }
    Measurement { seconds: runtime.now().since(began).as_secs_f64(), ..measured }
}

async fn read(minio: &Deployment, version: &Version) -> basalt_minio::Result<u64> {
    if !version.has_local_data {
        return Ok(0);
    }
    let length = version.encoding.stored_size().min(READ_BYTES_MAX);
    let mut reader = minio.read(version, 0..length);
    while reader.next().await?.is_some() {}
    Ok(length)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_is_extrapolated_only_from_a_nonempty_sample() {
        assert_eq!(extrapolate(2.0, 10, 50), Some(10.0));
        assert_eq!(extrapolate(2.0, 0, 50), None);
    }
}
