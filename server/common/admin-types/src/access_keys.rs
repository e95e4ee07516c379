//! The responses that create, describe and list access keys.

use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
pub struct CreatedKey {
    pub credentials: Credentials,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Credentials {
    pub access_key: String,
    pub secret_key: String,
    pub expiration: String,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct KeyInfo {
    pub parent_user: String,
    pub account_status: String,
    pub implied_policy: bool,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub description: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub access_key: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub expiration: String,
    /// The text of a JSON document.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub policy: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub user_type: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub user_provider: String,
}

/// The keys of one user. `List` is the JSON of a list of [`KeyInfo`], or null.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct UserKeys<List> {
    pub service_accounts: List,
    pub sts_keys: List,
}
