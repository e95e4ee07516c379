//! The response to `info`: nodes, drives and usage.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::drives::Drive;

#[derive(Default, Serialize, Deserialize)]
pub struct ServerInfo {
    pub mode: String,
    pub region: String,
    #[serde(rename = "deploymentID")]
    pub deployment_id: String,
    pub buckets: Count,
    pub objects: Count,
    pub versions: Count,
    pub deletemarkers: Count,
    pub usage: Size,
    pub backend: Backend,
    pub servers: Vec<Server>,
    pub pools: Value,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub services: Option<Value>,
    #[serde(rename = "sqsARN", skip_serializing_if = "Option::is_none")]
    pub event_targets: Option<Vec<String>>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub warnings: BTreeMap<String, String>,
    #[serde(rename = "lockedSecrets", skip_serializing_if = "Option::is_none")]
    pub locked_secrets: Option<Value>,
}

#[derive(Default, Serialize, Deserialize)]
pub struct Count {
    pub count: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

#[derive(Default, Serialize, Deserialize)]
pub struct Size {
    pub size: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Backend {
    pub backend_type: String,
    pub online_disks: usize,
    pub offline_disks: usize,
    #[serde(rename = "standardSCParity")]
    pub standard_parity: u8,
    #[serde(rename = "rrSCParity")]
    pub reduced_parity: u8,
    pub total_sets: Vec<usize>,
    pub total_drives_per_set: Vec<usize>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Server {
    pub state: String,
    pub endpoint: String,
    pub scheme: String,
    pub drives: Vec<Drive>,
    pub pool_numbers: Vec<usize>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pool_number: Option<usize>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uptime: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    #[serde(rename = "commitID", skip_serializing_if = "Option::is_none")]
    pub commit_id: Option<String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub network: BTreeMap<String, String>,
}
