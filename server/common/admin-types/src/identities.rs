//! The responses that describe users and groups, and who has which policies.

use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct UserInfo {
    pub status: String,
    pub updated_at: String,
    /// Names, separated by commas.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub policy_name: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub member_of: Vec<String>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct GroupInfo {
    pub name: String,
    pub status: String,
    pub members: Vec<String>,
    /// Names, separated by commas.
    pub policy: String,
    pub updated_at: String,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PolicyEntities {
    pub timestamp: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub user_mappings: Vec<UserMapping>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub group_mappings: Vec<GroupMapping>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub policy_mappings: Vec<PolicyMapping>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct UserMapping {
    pub user: String,
    pub policies: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub member_of_mappings: Vec<GroupMapping>,
}

#[derive(Serialize, Deserialize)]
pub struct GroupMapping {
    pub group: String,
    pub policies: Vec<String>,
}

#[derive(Default, Serialize, Deserialize)]
pub struct PolicyMapping {
    pub policy: String,
    pub users: Vec<String>,
    pub groups: Vec<String>,
}
