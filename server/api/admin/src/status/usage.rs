//! Builds the `datausageinfo` response and the usage totals of other responses.

use basalt_cluster::health::SetState;
use basalt_encoding::date::iso;
use basalt_engine::request::DriveStatus;
use basalt_engine::usage::Usage;
use basalt_store::Bucket;
use serde_json::{Map, Value, json};

use super::drives;
use super::usage_cache::UsageSnapshot;

/// The timestamp that clients read as "never".
pub(crate) const NEVER: &str = "0001-01-01T00:00:00Z";

pub(crate) fn message(sets: &[SetState], known: &UsageSnapshot) -> Value {
    let UsageSnapshot { used, counted_at, failure } = known;
    let sum = |figure: fn(&DriveStatus) -> u64| -> u64 {
        sets.iter().flat_map(|set| &set.drives).map(|(_, drive)| figure(drive)).sum()
    };
    let all = total(used);
    let buckets = used.iter().map(|(bucket, usage)| {
        let entry = json!({
            "size": usage.bytes,
            "objectsCount": usage.objects,
            "versionsCount": usage.versions + usage.markers,
            "deleteMarkersCount": usage.markers,
        });
        (bucket.name.clone(), entry)
    });
    let sizes = used.iter().map(|(bucket, usage)| (bucket.name.clone(), usage.bytes.into()));
    json!({
        "lastUpdate": counted_at.map_or_else(|| NEVER.to_owned(), |at| iso(at.0)),
        "error": failure.as_ref().map(ToString::to_string),
        "objectsCount": all.objects,
        "versionsCount": all.versions + all.markers,
        "deleteMarkersCount": all.markers,
        "objectsTotalSize": all.bytes,
        "bucketsCount": used.len(),
        "bucketsUsageInfo": buckets.collect::<Map<String, Value>>(),
        // As older clients read it.
        "bucketsSizes": sizes.collect::<Map<String, Value>>(),
        // Bytes of the drives that answer.
        "capacity": sum(|drive| drive.capacity_bytes),
        "freeCapacity": sum(|drive| drive.free_bytes),
        "usedCapacity": sum(drives::used_bytes),
    })
}

pub(crate) fn total(used: &[(Bucket, Usage)]) -> Usage {
    used.iter().fold(Usage::default(), |sum, (_, usage)| sum.plus(*usage))
}
