//! The responses to `pools/list`, `pools/status` and `rebalance/status`.

use std::ops::Range;

use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PoolStatus {
    pub id: usize,
    pub sets: Range<u16>,
    pub cmdline: String,
    pub last_update: String,
    pub decommission_info: DecommissionInfo,
    /// `old` or `new`, for the two pools of a reshape.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reshape: Option<String>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DecommissionInfo {
    pub start_time: String,
    pub start_size: u64,
    pub total_size: u64,
    /// The free space.
    pub current_size: u64,
    /// Unlike the used space, this excludes journals, indexes and freed segments. MinIO lacks it.
    pub bytes_left: Option<u64>,
    pub complete: bool,
    pub failed: bool,
    pub canceled: bool,
    pub objects_decommissioned: u64,
    pub objects_decommissioned_failed: u64,
    pub bytes_decommissioned: u64,
    pub bytes_decommissioned_failed: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub versions_lost: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stalled: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<String>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RebalanceStatus {
    #[serde(rename = "ID")]
    pub id: String,
    pub pools: Vec<PoolRebalance>,
    pub stopped_at: String,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PoolRebalance {
    pub id: usize,
    pub status: String,
    /// The used share of the capacity, from 0 to 1.
    pub used: f64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub progress: Option<RebalanceProgress>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub versions_lost: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stalled: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<String>,
}

/// The times are in nanoseconds.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub struct RebalanceProgress {
    pub objects: u64,
    pub versions: u64,
    pub bytes: u64,
    pub elapsed: u64,
    pub eta: u64,
}
