//! The features that nodes of earlier releases would misread or ignore, and the level of each.

use basalt_engine::level::FeatureLevel::{
    self, ClusterRecords, Compression, Generations, KeyReplacement, Migrations, TrainingData,
};

/// A feature that is available from a [`FeatureLevel`] on.
#[derive(Clone, Copy, Debug)]
pub struct Feature {
    pub(super) level: FeatureLevel,
    /// The subject of the error message that rejects the feature.
    pub name: &'static str,
    /// Whether enabling the feature lets later requests store its data on any erasure set.
    pub(super) needs_all_sets: bool,
}

impl Feature {
    pub const DRIVE_KEYS: Self = Self::new(Generations, "a drive key");
    pub const ENCRYPTION: Self = Self::new(Generations, "encryption");
    pub const EVENT_LISTENERS: Self = Self::new(Generations, "listening for events");
    pub const EVENT_RULES: Self = Self::new(Generations, "an event notification rule");
    pub const EXTENDED_METADATA: Self = Self::new(Generations, "a version with extended metadata");
    pub const LIFECYCLE_RULES: Self = Self::new(Generations, "a lifecycle rule");
    pub const MINIO_OBJECT_CHANGES: Self =
        Self::new(Generations, "changing an object that MinIO wrote");
    pub const QUOTAS_AND_EXCLUSIONS: Self =
        Self::new(Generations, "a quota or versioning exclusion");
    pub const REPLICATION_TARGETS: Self = Self::new(Generations, "replication");
    pub const RETENTION: Self = Self::new(Generations, "retention or legal hold");
    pub const SITE_REPLICATION: Self = Self::new(Generations, "site replication");
    pub const TIERS: Self = Self::new(Generations, "a tier");
    pub const TRANSITIONS: Self = Self::new(Generations, "a transition");
    pub const UPLOAD_CHECKSUMS: Self = Self::new(Generations, "an upload with that checksum");

    pub const DEFAULT_ENCRYPTION: Self = Self::on_all_sets("encryption");
    pub const MINIO_BUCKETS: Self = Self::on_all_sets("the import of MinIO's buckets");
    pub const OBJECT_LOCK: Self = Self::on_all_sets("object lock");
    pub const RECORD_COPIES: Self = Self::on_all_sets("the replication of cluster records");
    pub const REPLICATION_RULES: Self = Self::on_all_sets("replication");

    pub const CACHED_SETTINGS: Self = Self::new(ClusterRecords, "caching bucket settings");
    pub const DURABLE_EVENTS: Self = Self::new(ClusterRecords, "a durable event");
    pub const EXTENDED_EVENT_TYPES: Self = Self::new(ClusterRecords, "this event type");
    pub const RECEIVED_TOTALS: Self = Self::new(ClusterRecords, "counting received replicas");
    pub const RECREATION_COUNTS: Self = Self::new(ClusterRecords, "counting bucket recreations");
    pub const REPEATED_TASKS: Self = Self::new(ClusterRecords, "repeating a delete or scan");
    pub const REPLICA_MERGING: Self = Self::new(ClusterRecords, "merging replicas");
    pub const RESTORE: Self = Self::new(ClusterRecords, "RestoreObject");
    pub const RESYNC: Self = Self::new(ClusterRecords, "a resync");
    pub const SITE_TOKENS: Self = Self::new(ClusterRecords, "a token for all sites");
    pub const SITE_UPDATE: Self = Self::new(ClusterRecords, "`mc admin replicate update`");
    pub const TARGET_OPTIONS: Self =
        Self::new(ClusterRecords, "a target with --sync or --bandwidth");
    pub const TASKS_PER_SET: Self = Self::new(ClusterRecords, "a task on each set");

    pub const DECOMMISSION: Self = Self::new(Migrations, "decommissioning");
    pub const REBALANCE_STOP: Self = Self::new(Migrations, "stopping a rebalance");

    pub const BROKER_RULES: Self = Self::new(Compression, "a notification rule for a broker");
    pub const CATALOG: Self = Self::new(Compression, "the Iceberg catalog");
    pub const COMPRESSION: Self = Self::new(Compression, "compression");
    pub const KEY_SERVICES: Self = Self::new(Compression, "a key service");

    pub const KEY_REPLACEMENT: Self = Self::new(KeyReplacement, "replacing a lost key");
    pub const RECODING: Self = Self::new(KeyReplacement, "changing the parity of existing objects");
    pub const RESHAPE: Self = Self::new(KeyReplacement, "reshaping");

    pub const TRAINING_DATA: Self = Self::new(TrainingData, "marking a bucket as training data");

    const fn new(level: FeatureLevel, name: &'static str) -> Self {
        Self { level, name, needs_all_sets: false }
    }

    /// Only [`Generations`] is reached set by set.
    const fn on_all_sets(name: &'static str) -> Self {
        Self { level: Generations, name, needs_all_sets: true }
    }
}
