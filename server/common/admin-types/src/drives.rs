//! The description of a drive in `info`, `storageinfo` and `background-heal/status`.

use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
pub struct Drive {
    pub endpoint: String,
    pub path: String,
    /// One of the states that MinIO's clients know. `condition` is Basalt's own.
    pub state: String,
    pub condition: String,
    pub local: bool,
    pub major: u64,
    pub minor: u64,
    pub used_inodes: u64,
    pub pool_index: usize,
    pub set_index: usize,
    pub disk_index: u8,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uuid: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub healing: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub totalspace: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub usedspace: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub availspace: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub heal_info: Option<HealProgress>,
    #[serde(rename = "offlineReason", skip_serializing_if = "Option::is_none")]
    pub offline_reason: Option<String>,
    #[serde(rename = "replaceCommand", skip_serializing_if = "Option::is_none")]
    pub replace_command: Option<String>,
}

/// The progress of a drive's healing, from which clients estimate the remaining time.
#[derive(Serialize, Deserialize)]
pub struct HealProgress {
    pub id: String,
    pub endpoint: String,
    pub path: String,
    pub pool_index: usize,
    pub set_index: usize,
    pub disk_index: u8,
    pub started: String,
    pub last_update: String,
    pub objects_total_size: u64,
    pub bytes_done: u64,
}
