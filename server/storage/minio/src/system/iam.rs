//! Decodes users, service accounts, groups, policies and their mappings.

use std::collections::{BTreeMap, BTreeSet};

use aws_lc_rs::hmac;
use basalt_encoding::date::parse_iso_ns;
use basalt_encoding::secret::Secret;
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use serde::Deserialize;
use serde_json::{Map, Value};

use super::json;
use crate::error::damaged;
use crate::text::from_base64;
use crate::{Error, Keys, Result};

pub const FOLDER: &str = "config/iam/";

/// The access key in the path of temporary credentials.
pub fn session_name(path: &str) -> &str {
    let name = path.strip_prefix("config/iam/sts/").unwrap_or(path);
    name.strip_suffix("/identity.json").unwrap_or(name)
}

/// Whether the document holds temporary credentials, which [`Documents::add_session`] decodes.
pub fn is_temporary(name: &str) -> bool {
    name.strip_prefix(FOLDER).is_some_and(|name| name.starts_with("sts/"))
}

/// The sorted names of policies, by their holder.
pub type Mappings = BTreeMap<String, Vec<String>>;

#[derive(Default)]
pub struct Documents {
    pub users: BTreeMap<String, Credentials>,
    pub service_accounts: BTreeMap<String, ServiceAccount>,
    /// Temporary credentials, with their session tokens.
    pub sessions: BTreeMap<String, (ServiceAccount, Secret)>,
    pub groups: BTreeMap<String, Group>,
    pub policies: BTreeMap<String, Policy>,
    pub user_policies: Mappings,
    /// Of local and LDAP groups.
    pub group_policies: Mappings,
    /// Of LDAP and OpenID users.
    pub federated_policies: Mappings,
}

pub struct Credentials {
    pub secret: Secret,
    pub is_enabled: bool,
    pub updated_ms: Option<u64>,
}

pub struct ServiceAccount {
    pub credentials: Credentials,
    pub parent: String,
    /// `None` if it has all permissions of its parent.
    pub policy: Option<Vec<u8>>,
    pub expires_ms: Option<u64>,
    pub name: String,
    pub description: String,
    /// The groups and the token claims of a federated parent.
    pub groups: Vec<String>,
    pub claims: Map<String, Value>,
}

pub struct Group {
    pub is_enabled: bool,
    pub members: BTreeSet<String>,
    pub updated_ms: Option<u64>,
}

pub struct Policy {
    pub document: String,
    pub created_ms: Option<u64>,
    pub updated_ms: Option<u64>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct StoredIdentity {
    credentials: StoredCredentials,
    updated_at: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct StoredCredentials {
    secret_key: String,
    status: String,
    session_token: String,
    parent_user: String,
    expiration: Option<String>,
    groups: Option<Vec<String>>,
    name: String,
    description: Option<String>,
    /// The earlier name of `description`.
    comment: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct StoredGroup {
    status: String,
    members: Option<BTreeSet<String>>,
    updated_at: Option<String>,
}

#[derive(Deserialize)]
struct StoredMapping {
    policy: String,
}

impl Documents {
    /// Adds temporary credentials, unless MinIO refuses them because the root password has changed.
    pub fn add_session(&mut self, path: &str, bytes: &[u8], keys: &Keys) -> Result<()> {
        let stored: StoredIdentity = json(bytes)?;
        let (credentials, stored) = (credentials(&stored)?, stored.credentials);
        let token = &stored.session_token;
        let unclear = || damaged("its session token cannot be decoded");
        let (signed, signature) = token.rsplit_once('.').ok_or_else(unclear)?;
        let decode = |part: &str| BASE64_URL_SAFE_NO_PAD.decode(part).map_err(|_| unclear());
        let key = hmac::Key::new(hmac::HMAC_SHA512, keys.root_password().as_bytes());
        if hmac::verify(&key, signed.as_bytes(), &decode(signature)?).is_err() {
            return Ok(());
        }
        let claims: Map<String, Value> =
            json(&decode(signed.split_once('.').ok_or_else(unclear)?.1)?)?;
        let policy = claims.get("sessionPolicy");
        let policy = policy.map(|it| it.as_str().and_then(from_base64).ok_or_else(unclear));
        let account = ServiceAccount {
            credentials,
            parent: stored.parent_user,
            policy: policy.transpose()?,
            expires_ms: time_ms(stored.expiration.as_deref())?,
            name: String::new(),
            description: String::new(),
            groups: stored.groups.unwrap_or_default(),
            claims,
        };
        self.sessions.insert(session_name(path).to_owned(), (account, Secret::new(token.as_str())));
        Ok(())
    }

    /// Adds a decrypted document. `path` is its key in `.minio.sys`.
    pub fn add(&mut self, path: &str, bytes: &[u8]) -> Result<()> {
        let root: Value = json(bytes)?;
        if let Some(version @ 2..) = root["version"].as_u64().or(root["Version"].as_u64()) {
            return Err(Error::Unsupported(format!("the document has version {version}")));
        }
        let path = path.strip_prefix(FOLDER).unwrap_or_default();
        let between = |folder: &str, end: &str| {
            Some(path.strip_prefix(folder)?.strip_suffix(end)?.to_owned())
        };
        if let Some(name) = between("users/", "/identity.json") {
            self.users.insert(name, credentials(&json(bytes)?)?);
        } else if let Some(name) = between("service-accounts/", "/identity.json") {
            self.service_accounts.insert(name, service_account(json(bytes)?)?);
        } else if let Some(name) = between("groups/", "/members.json") {
            self.groups.insert(name, group(json(bytes)?)?);
        } else if let Some(name) = between("policies/", "/policy.json") {
            self.policies.insert(name, policy(&root)?);
        } else if let Some(name) = between("policydb/users/", ".json") {
            self.user_policies.insert(name, policy_names(&json(bytes)?));
        } else if let Some(name) = between("policydb/groups/", ".json") {
            self.group_policies.insert(name, policy_names(&json(bytes)?));
        } else if let Some(name) = between("policydb/sts-users/", ".json") {
            self.federated_policies.insert(name, policy_names(&json(bytes)?));
        } else if path != "format.json" {
            return Err(Error::Unsupported("unknown kind of IAM document".to_owned()));
        }
        Ok(())
    }
}

fn credentials(stored: &StoredIdentity) -> Result<Credentials> {
    Ok(Credentials {
        secret: Secret::new(stored.credentials.secret_key.as_str()),
        is_enabled: is_enabled(&stored.credentials.status)?,
        updated_ms: time_ms(stored.updated_at.as_deref())?,
    })
}

/// The restriction is only in the session token, so an unclear token never means "unrestricted".
fn service_account(stored: StoredIdentity) -> Result<ServiceAccount> {
    let (credentials, stored) = (credentials(&stored)?, stored.credentials);
    let unclear = || damaged("its session token does not say whether a policy restricts it");
    let payload = stored.session_token.split('.').nth(1).ok_or_else(unclear)?;
    let claims: Map<String, Value> =
        json(&BASE64_URL_SAFE_NO_PAD.decode(payload).map_err(|_| unclear())?)?;
    let claim = |name| claims.get(name).and_then(Value::as_str);
    let policy = match claim("sa-policy") {
        Some("inherited-policy") => None,
        Some("embedded-policy") => {
            Some(claim("sessionPolicy").and_then(from_base64).ok_or_else(unclear)?)
        }
        _ => return Err(unclear()),
    };
    Ok(ServiceAccount {
        credentials,
        parent: stored.parent_user,
        policy,
        expires_ms: time_ms(stored.expiration.as_deref())?,
        name: stored.name,
        description: stored.description.unwrap_or(stored.comment),
        groups: stored.groups.unwrap_or_default(),
        claims,
    })
}

fn group(stored: StoredGroup) -> Result<Group> {
    Ok(Group {
        is_enabled: is_enabled(&stored.status)?,
        members: stored.members.unwrap_or_default(),
        updated_ms: time_ms(stored.updated_at.as_deref())?,
    })
}

/// Older releases store the bare policy.
fn policy(root: &Value) -> Result<Policy> {
    Ok(Policy {
        document: root.get("Policy").unwrap_or(root).to_string(),
        created_ms: time_ms(root["CreateDate"].as_str())?,
        updated_ms: time_ms(root["UpdateDate"].as_str())?,
    })
}

fn policy_names(stored: &StoredMapping) -> Vec<String> {
    let names: BTreeSet<&str> = stored.policy.split(',').map(str::trim).collect();
    names.into_iter().filter(|name| !name.is_empty()).map(str::to_owned).collect()
}

fn is_enabled(status: &str) -> Result<bool> {
    match status {
        "on" | "enabled" => Ok(true),
        "off" | "disabled" => Ok(false),
        _ => Err(damaged("its status is neither enabled nor disabled")),
    }
}

/// The year 1 and the start of 1970 both mean that no time is set.
fn time_ms(text: Option<&str>) -> Result<Option<u64>> {
    let Some(text) = text else { return Ok(None) };
    let ns = parse_iso_ns(text).ok_or_else(|| damaged("a time is not in RFC 3339 format"))?;
    Ok(u64::try_from(ns / 1_000_000).ok().filter(|ms| *ms > 0))
}
