//! The zip format of `mc admin cluster iam export`. [`export`] and [`import`] move identities
//! between servers, including to and from MinIO.
//!
//! The documents hold secrets in plain text. Input is untrusted: reading is bounded, and each item
//! must pass the same checks as the admin call that would create it.

pub(crate) mod export;
pub(crate) mod import;

use std::collections::BTreeMap;

use basalt_encoding::admin::error::AdminError;
use basalt_iam::policy::Json;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{Result, unreadable};
use crate::calls::archive;

const FOLDER: &str = "iam-assets/";

#[derive(Default)]
#[cfg_attr(test, derive(Debug, PartialEq, Eq))]
struct Documents {
    policies: BTreeMap<String, Json>,
    users: BTreeMap<String, UserEntry>,
    groups: BTreeMap<String, GroupEntry>,
    keys: BTreeMap<String, KeyEntry>,
    of_users: BTreeMap<String, Mapping>,
    of_groups: BTreeMap<String, Mapping>,
    /// Of people whom a directory or a provider knows.
    of_others: BTreeMap<String, Mapping>,
    /// What the export could not read, each with the reason. MinIO ignores these documents.
    omitted_users: BTreeMap<String, String>,
    omitted_keys: BTreeMap<String, String>,
}

#[derive(Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(Debug, PartialEq, Eq))]
#[serde(rename_all = "camelCase", default)]
struct UserEntry {
    secret_key: String,
    status: String,
}

#[derive(Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(Debug, PartialEq, Eq))]
#[serde(rename_all = "camelCase", default)]
struct GroupEntry {
    version: u32,
    status: String,
    members: Option<Vec<String>>,
    updated_at: String,
}

#[derive(Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(Debug, PartialEq, Eq))]
#[serde(rename_all = "camelCase", default)]
struct KeyEntry {
    parent: String,
    access_key: String,
    secret_key: String,
    session_policy: Option<Json>,
    status: String,
    name: String,
    description: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    expiration: Option<String>,
    /// Of its parent in a directory.
    groups: Option<Vec<String>>,
    claims: Option<Claims>,
}

/// The claims of a service account whose parent is an LDAP user; empty for other accounts.
#[derive(Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(Debug, PartialEq, Eq))]
#[serde(rename_all = "camelCase", default)]
struct Claims {
    ldap_user: String,
    ldap_actual_user: String,
    /// By which it signs in.
    ldap_username: String,
}

#[derive(Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(Debug, PartialEq, Eq))]
#[serde(rename_all = "camelCase", default)]
struct Mapping {
    version: u32,
    /// Names, separated by commas.
    policy: String,
    updated_at: String,
}

impl Mapping {
    fn names(&self) -> impl Iterator<Item = &str> {
        self.policy.split(',').map(str::trim).filter(|name| !name.is_empty())
    }
}

impl Documents {
    fn read(archive: &[u8]) -> Result<Self, AdminError> {
        let is_ours = |path: &str| path.starts_with(FOLDER);
        let documents = archive::read(archive, is_ours, archive::BYTES_MAX)?;
        let documents: BTreeMap<String, Vec<u8>> = documents.into_iter().collect();
        Ok(Self {
            policies: document(&documents, "policies")?,
            users: document(&documents, "users")?,
            groups: document(&documents, "groups")?,
            keys: document(&documents, "svcaccts")?,
            of_users: document(&documents, "user_mappings")?,
            of_groups: document(&documents, "group_mappings")?,
            of_others: document(&documents, "stsuser_mappings")?,
            omitted_users: document(&documents, "omitted_users")?,
            omitted_keys: document(&documents, "omitted_svcaccts")?,
        })
    }
}

/// One of the documents; one that is not there is empty.
fn document<T: DeserializeOwned>(
    documents: &BTreeMap<String, Vec<u8>>,
    name: &str,
) -> Result<BTreeMap<String, T>, AdminError> {
    let Some(text) = documents.get(&path(name)) else { return Ok(BTreeMap::new()) };
    let map: Option<_> = serde_json::from_slice(text)
        .map_err(|error| unreadable(&format!("{name}.json "), &error))?;
    Ok(map.unwrap_or_default())
}

fn path(name: &str) -> String {
    format!("{FOLDER}{name}.json")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::calls::archive;
    use crate::calls::listing::json;

    #[test]
    fn iam_documents_round_trip_through_an_archive() {
        let mapping = Mapping { version: 1, policy: "a,b".to_owned(), updated_at: String::new() };
        let user = UserEntry { secret_key: "secret".to_owned(), status: "enabled".to_owned() };
        let documents = Documents {
            policies: [("p".to_owned(), Json::Null)].into(),
            users: [("ann".to_owned(), user)].into(),
            of_users: [("ann".to_owned(), mapping)].into(),
            ..Documents::default()
        };
        let written = archive::write([
            (path("policies"), json(&documents.policies).into_bytes()),
            (path("users"), json(&documents.users).into_bytes()),
            (path("user_mappings"), json(&documents.of_users).into_bytes()),
        ]);
        assert_eq!(Documents::read(&written), Ok(documents));
    }

    fn archive(files: &[(&str, &[u8])]) -> Vec<u8> {
        archive::write(files.iter().map(|(name, text)| ((*name).to_owned(), text.to_vec())))
    }

    #[test]
    fn missing_documents_are_empty_and_malformed_archives_are_refused() {
        let others = archive(&[("other/users.json", b"{"), ("iam-assets/groups.json", b"null")]);
        assert_eq!(Documents::read(&others), Ok(Documents::default()));
        for strange in [&b"no zip"[..], b"", &archive(&[("iam-assets/users.json", b"[1]")])] {
            assert!(Documents::read(strange).is_err());
        }
        let whole = archive(&[("iam-assets/users.json", &[b' '; 4096])]);
        assert!(Documents::read(&whole[..whole.len() / 2]).is_err(), "cut");
    }
}
