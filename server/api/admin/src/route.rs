//! Routes requests of MinIO's admin API (version 3) and builds the JSON of its status reports.
//!
//! The caller has already authorised the request. Reports use the drive state that the core already
//! has, and one query to each connected peer. No wait exceeds a second, except for the bucket list
//! where a report needs it.

use basalt_encoding::admin::paths::{KMS_PATH_PREFIX, PREFIX, VERSION, VERSION_OF_MASTER_KEYS};
use basalt_services::sites::calls;

use crate::bench;
use crate::calls::streams::StreamKind;
use crate::calls::unsupported::UnsupportedCall;
use crate::calls::{buckets, iam, kms, providers, settings, targets, tiers};
use crate::status::StatusQuery;

/// The call that a request names.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum AdminRoute<'a> {
    Known(StatusQuery),
    /// A call for a feature that this server lacks.
    Unsupported(UnsupportedCall),
    /// A stream of traces or log lines.
    Stream(StreamKind),
    /// Progress of the scanner or a site resync, repeated as often as the query says.
    OfScanning,
    /// For degraded objects: the query says which page.
    OfDegraded,
    /// About one pool: the query says which.
    OfPool,
    OfPools(PoolCall),
    /// Restarts, stops or freezes the nodes, as the query says.
    OfService,
    ConfirmClock,
    /// The query says which drive.
    Drive {
        is_offline: bool,
    },
    /// A heal sequence, described by path, query and body.
    HealSequence,
    /// An operation of `basalt minio`.
    Takeover(&'a str),
    /// An operation of `basalt admin reshape`.
    Reshape(&'a str),
    /// An operation of `basalt backup`.
    Backup(&'a str),
    /// A probe of `basalt bench`.
    Bench(bench::Call),
    OfSettings(settings::Call),
    /// Bucket configuration.
    OfBuckets(buckets::Call),
    /// Replication targets.
    OfTargets(targets::Call),
    OfSites(calls::Call),
    OfTiers(tiers::Call<'a>),
    OfProviders(providers::Call<'a>),
    /// About users, groups, policies or access keys.
    OfIdentities(iam::Call),
    OfMasterKeys(kms::Call),
    /// The caller's own permissions, which every user may read.
    OfAccount,
    Unknown,
    /// An unsupported API version.
    OtherVersion(&'a str),
}

/// The calls that rebalance or decommission pools.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PoolCall {
    RebalanceStatus,
    StartRebalance,
    StopRebalance,
    MarkLost,
    Decommission,
    Cancel,
}

impl<'a> AdminRoute<'a> {
    /// Whether the call may take long and can report a late error, because clients parse its response as
    /// plain JSON. White space would corrupt an encrypted response or an archive.
    pub(crate) fn is_kept_alive(&self) -> bool {
        use calls::Call as Sites;
        matches!(
            self,
            Self::OfBuckets(buckets::Call::Import)
                | Self::OfIdentities(
                    iam::Call::ImportAndTell | iam::Call::ListGroups | iam::Call::ListPolicies
                )
                | Self::OfSites(
                    Sites::Add | Sites::Status | Sites::Remove | Sites::Update | Sites::Resync
                )
        )
    }

    pub fn of(method: &str, path: &'a str) -> Self {
        if let Some(below) = path.strip_prefix(KMS_PATH_PREFIX) {
            let operation = below.strip_prefix(VERSION_OF_MASTER_KEYS).unwrap_or_default();
            let call = kms::Call::of(method, operation);
            return call.map_or(Self::Unknown, Self::OfMasterKeys);
        }
        let below = path.strip_prefix(PREFIX).unwrap_or_default();
        let (version, operation) = below.split_once('/').unwrap_or((below, ""));
        if version != VERSION {
            return Self::OtherVersion(version);
        }
        match (method, operation) {
            ("GET", "info") => Self::Known(StatusQuery::Info),
            ("GET", "storageinfo") => Self::Known(StatusQuery::StorageInfo),
            ("POST", "activate") => Self::Known(StatusQuery::Activate),
            ("POST", "confirm-clock") => Self::ConfirmClock,
            ("POST", "drive/offline") => Self::Drive { is_offline: true },
            ("POST", "drive/online") => Self::Drive { is_offline: false },
            ("POST", "service") => Self::OfService,
            ("POST", "background-heal/status") => Self::Known(StatusQuery::Healing),
            ("POST", operation) if operation.starts_with("heal/") => Self::HealSequence,
            ("GET", "degraded-objects") => Self::OfDegraded,
            ("GET", "workers") => Self::Known(StatusQuery::Workers),
            ("GET", "activity") => Self::Known(StatusQuery::Activity),
            ("GET", "pools/list") => Self::Known(StatusQuery::Pools),
            ("GET", "pools/status") => Self::OfPool,
            ("GET", "rebalance/status") => Self::OfPools(PoolCall::RebalanceStatus),
            ("POST", "rebalance/start") => Self::OfPools(PoolCall::StartRebalance),
            ("POST", "rebalance/stop") => Self::OfPools(PoolCall::StopRebalance),
            ("POST", "rebalance/mark-lost") => Self::OfPools(PoolCall::MarkLost),
            ("POST", "pools/decommission") => Self::OfPools(PoolCall::Decommission),
            ("POST", "pools/cancel") => Self::OfPools(PoolCall::Cancel),
            ("GET", "datausageinfo") => Self::Known(StatusQuery::DataUsageInfo),
            ("GET", "accountinfo") => Self::OfAccount,
            ("GET", _) if let Some(bucket) = operation.strip_prefix("scanner/status/") => {
                Self::Known(StatusQuery::ScanningOf(bucket.to_owned()))
            }
            _ if let Some(operation) = operation.strip_prefix("takeover/") => {
                Self::Takeover(operation)
            }
            _ if let Some(operation) = operation.strip_prefix("reshape/") => {
                Self::Reshape(operation)
            }
            ("POST", _) if let Some(operation) = operation.strip_prefix("backup/") => {
                Self::Backup(operation)
            }
            ("GET", "metrics") => Self::OfScanning,
            _ => {
                let of_settings = settings::Call::of(method, operation).map(Self::OfSettings);
                let of_identities = iam::Call::of(method, operation).map(Self::OfIdentities);
                let of_buckets = buckets::Call::of(method, operation).map(Self::OfBuckets);
                let of_providers = providers::Call::of(method, operation).map(Self::OfProviders);
                let unsupported = UnsupportedCall::of(method, operation).map(Self::Unsupported);
                let stream = StreamKind::of(method, operation).map(Self::Stream);
                let of_master_keys = kms::Call::of_older(method, operation).map(Self::OfMasterKeys);
                let known = of_settings.or(of_identities).or(of_buckets).or(of_providers);
                let known = known
                    .or(of_master_keys)
                    .or(bench::Call::of(method, operation).map(Self::Bench))
                    .or(targets::Call::of(method, operation).map(Self::OfTargets))
                    .or(calls::Call::of(method, operation).map(Self::OfSites))
                    .or(tiers::Call::of(method, operation).map(Self::OfTiers));
                known.or(stream).or(unsupported).unwrap_or(Self::Unknown)
            }
        }
    }
}
