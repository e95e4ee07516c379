//! Routes requests of MinIO's admin API (version 3) and builds the JSON of its status reports.
//!
//! The caller has already authorised the request. Reports use the drive state that the core already
//! has, and one query to each connected peer. No wait exceeds a second, except for the bucket list
//! where a report needs it.

use basalt_services::sites::calls;
use basalt_wire::admin::paths::{KMS_PATH_PREFIX, PREFIX, VERSION, VERSION_OF_MASTER_KEYS};

use crate::calls::streams::StreamKind;
use crate::calls::unsupported::UnsupportedCall;
use crate::calls::{buckets, iam, kms, providers, settings, targets, tiers};
use crate::status::StatusQuery;

/// What a request asks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum AdminRoute<'a> {
    Known(StatusQuery),
    /// About something that there is none of.
    OfUnset(UnsupportedCall),
    /// To look at what happens, for as long as it does.
    ToLookOn(StreamKind),
    /// What the background is at, as often as the query says.
    OfScanning,
    /// For degraded objects: the query says which page.
    OfDegraded,
    /// About one pool: the query says which.
    OfPool,
    /// About keys that move to a new pool. That needs nobody who `starts` it: who asks for it is told how far it is.
    OfRebalance {
        starts: bool,
    },
    /// That something is done to the nodes: the query says what.
    OfService,
    /// That versions are looked at: path, query and body say which, and how.
    OfWalk,
    OfSettings(settings::Call),
    /// About what buckets are set to.
    OfBuckets(buckets::Call),
    /// About where buckets are replicated to.
    OfTargets(targets::Call),
    OfSites(calls::Call),
    OfTiers(tiers::Call<'a>),
    OfProviders(providers::Call<'a>),
    /// About users, groups, policies or access keys.
    OfIdentities(iam::Call),
    OfMasterKeys(kms::Call),
    /// What whoever asks may do itself: anybody may know that.
    OfAccount,
    Unknown,
    /// Of a version that is not spoken here.
    OtherVersion(&'a str),
}

impl<'a> AdminRoute<'a> {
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
            ("POST", "service") => Self::OfService,
            ("POST", "background-heal/status") => Self::Known(StatusQuery::Healing),
            ("POST", operation) if operation.starts_with("heal/") => Self::OfWalk,
            ("GET", "degraded-objects") => Self::OfDegraded,
            ("GET", "workers") => Self::Known(StatusQuery::Workers),
            ("GET", "pools/list") => Self::Known(StatusQuery::Pools),
            ("GET", "pools/status") => Self::OfPool,
            ("GET", "rebalance/status") => Self::OfRebalance { starts: false },
            ("POST", "rebalance/start") => Self::OfRebalance { starts: true },
            ("GET", "datausageinfo") => Self::Known(StatusQuery::DataUsageInfo),
            ("GET", "accountinfo") => Self::OfAccount,
            ("GET", _) if let Some(bucket) = operation.strip_prefix("scanner/status/") => {
                Self::Known(StatusQuery::ScanningOf(bucket.to_owned()))
            }
            ("GET", "metrics") => Self::OfScanning,
            _ => {
                let of_settings = settings::Call::of(method, operation).map(Self::OfSettings);
                let of_identities = iam::Call::of(method, operation).map(Self::OfIdentities);
                let of_buckets = buckets::Call::of(method, operation).map(Self::OfBuckets);
                let of_providers = providers::Call::of(method, operation).map(Self::OfProviders);
                let of_unset = UnsupportedCall::of(method, operation).map(Self::OfUnset);
                let to_look_on = StreamKind::of(method, operation).map(Self::ToLookOn);
                let of_master_keys = kms::Call::of_older(method, operation).map(Self::OfMasterKeys);
                let known = of_settings.or(of_identities).or(of_buckets).or(of_providers);
                let known = known
                    .or(of_master_keys)
                    .or(targets::Call::of(method, operation).map(Self::OfTargets))
                    .or(calls::Call::of(method, operation).map(Self::OfSites))
                    .or(tiers::Call::of(method, operation).map(Self::OfTiers));
                known.or(to_look_on).or(of_unset).unwrap_or(Self::Unknown)
            }
        }
    }
}
