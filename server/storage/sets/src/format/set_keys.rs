//! The names of the system keys that belong to one erasure set. All others are cluster records.

use basalt_engine::units::{Incarnation, Key};

/// No bucket has this incarnation. Its keys are the set's undelivered events.
pub const EVENTS_INCARNATION: Incarnation = Incarnation::EVENTS;

pub const MAPS: &str = "map/";
pub(crate) const WATERMARKS: &str = "watermark/";
pub const COMPARISON: &str = "comparison";
pub const SWEEP_POSITIONS: &str = "sweep-position/";
pub const LIFECYCLE_POSITIONS: &str = "lifecycle-position/";
pub const RESTORES: &str = "tier-restore/";
/// Starts with [`RESTORES`], so that release 0.2.0 moves these keys in a decommission.
pub const SET_TIER_REFERENCES: &str = "tier-restore/references/";
pub const MINIO_PROGRESS: &str = "minio-progress";
pub const MINIO_USAGE: &str = "minio-usage/";
pub(crate) const RECORD_MEMBERS: &str = "record-members";
/// Starts with [`RECORD_MEMBERS`], so that release 0.2.0 does not copy these keys between sets.
pub const RESTRICTIONS: &str = "record-members/restriction/";
/// As [`RESTRICTIONS`].
pub(crate) const OVERFLOW: &str = "record-members/overflow/";
/// As [`RESTRICTIONS`].
pub const RECEIPTS: &str = "record-members/receipt/";
pub const REMOVALS: &str = "replication-removal/";
/// Sorts after all other replication tasks.
pub const REPEATED_REMOVALS: &str = "replication-verify-removal/";
pub const CATCHING_UP: &str = "replication-existing";
pub const RESCAN: &str = "replication-rescan";
pub const RESYNCS: &str = "replication-resync/";
pub const REPLICA_UPLOADS: &str = "replication-upload/";
pub const REPLICATION_STATISTICS: &str = "replication-statistics/";

/// These are cluster records.
pub const TIER_REFERENCES: &str = "tiered/";

pub fn belongs_to_set(key: &Key) -> bool {
    let prefixes = [
        MAPS,
        WATERMARKS,
        COMPARISON,
        SWEEP_POSITIONS,
        LIFECYCLE_POSITIONS,
        RESTORES,
        MINIO_PROGRESS,
        MINIO_USAGE,
        RECORD_MEMBERS,
        REMOVALS,
        REPEATED_REMOVALS,
        CATCHING_UP,
        RESCAN,
        RESYNCS,
        REPLICA_UPLOADS,
        REPLICATION_STATISTICS,
    ];
    prefixes.iter().any(|prefix| key.name().starts_with(prefix.as_bytes()))
}

/// Whether the key is queued work, which has to outlive its set. Other keys only describe the set.
pub fn is_task(key: &Key) -> bool {
    let prefixes =
        [RESTORES, REMOVALS, REPEATED_REMOVALS, CATCHING_UP, RESCAN, RESYNCS, REPLICA_UPLOADS];
    key.bucket() == EVENTS_INCARNATION
        || prefixes.iter().any(|prefix| key.name().starts_with(prefix.as_bytes()))
}
