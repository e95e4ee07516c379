//! The response to `service`, which restarts, stops or freezes the nodes.

use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ServiceResult {
    pub action: String,
    pub dry_run: bool,
    pub results: Vec<NodeResult>,
}

#[derive(Serialize, Deserialize)]
pub struct NodeResult {
    pub host: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub err: Option<String>,
}
