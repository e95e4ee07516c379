//! The responses to `background-heal/status`, and to the start and the polls of a heal sequence.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::drives::Drive;

#[derive(Serialize, Deserialize)]
pub struct HealStatus {
    pub offline_nodes: Vec<String>,
    #[serde(rename = "ScannedItemsCount")]
    pub scanned_items: u64,
    #[serde(rename = "HealDisks")]
    pub healing_drives: Vec<String>,
    pub sets: Vec<SetStatus>,
    pub mrf: Value,
    pub sc_parity: Value,
}

#[derive(Serialize, Deserialize)]
pub struct SetStatus {
    pub id: String,
    pub pool_index: usize,
    pub set_index: usize,
    pub heal_status: String,
    pub heal_priority: String,
    pub total_objects: u64,
    pub disks: Vec<Drive>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HealStart {
    pub client_token: String,
    pub client_address: String,
    pub start_time: String,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct HealPage {
    pub summary: String,
    pub detail: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start_time: Option<String>,
    pub settings: Value,
    pub items: Vec<HealItem>,
}

/// The result for a bucket, or for a version of an object.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HealItem {
    pub result_id: u64,
    #[serde(rename = "type")]
    pub kind: String,
    pub bucket: String,
    pub object: String,
    pub version_id: String,
    pub detail: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub parity_blocks: Option<u8>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub data_blocks: Option<u8>,
    pub disk_count: usize,
    pub set_count: usize,
    pub before: ItemDrives,
    pub after: ItemDrives,
    pub object_size: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recoded: Option<bool>,
}

#[derive(Default, Serialize, Deserialize)]
pub struct ItemDrives {
    /// A list of [`ItemDrive`].
    pub drives: Value,
}

#[derive(Serialize, Deserialize)]
pub struct ItemDrive {
    pub uuid: String,
    pub endpoint: String,
    pub state: String,
}
