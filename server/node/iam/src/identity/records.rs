//! The IAM record types and their stored format. Records are JSON objects, so later releases can
//! add fields. docs/internals/object-format.md, "Identities", has examples.

use std::num::NonZeroU64;

use basalt_encoding::secret::Secret;
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::providers::FederatedUser;

/// The field that only root's service accounts have.
pub(super) const OF_ROOT: &str = "of_root";

/// A record type that [`super::Identities`] stores by name.
pub trait IamRecord: Serialize + DeserializeOwned + 'static {
    /// Where the names of its values begin.
    const FOLDER: &'static str;
    fn secret(&self) -> Option<&Secret> {
        None
    }
    fn set_secret(&mut self, _secret: Secret) {}
    /// Receives root's current name whenever the record is read.
    fn name_root(&mut self, _root: &str) {}
}

/// A local user, stored under its access key.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct User {
    #[serde(skip)]
    pub secret: Secret,
    pub enabled: bool,
    /// Names of policies.
    pub policies: Vec<String>,
    pub groups: Vec<String>,
    pub updated_ms: u64,
    /// Temporary keys that were made before this are good no more.
    #[serde(default)]
    pub revoked_ms: u64,
    /// Distinguishes it from earlier records of the same name. An older user gets one when sites share it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub birth: Option<u64>,
}

impl User {
    /// Whether a key that was derived from this user at `made_ms` is valid.
    pub(super) fn accepts_key_of(&self, made_ms: u64) -> bool {
        self.enabled && made_ms > self.revoked_ms
    }
}

/// Policies that several users share. Membership is stored in the user records.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Group {
    pub enabled: bool,
    pub policies: Vec<String>,
    pub updated_ms: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct NamedPolicy {
    /// As it was put.
    pub document: String,
    pub created_ms: u64,
    pub updated_ms: u64,
}

/// A remote bucket that a local bucket replicates to, with its credentials. It is stored under
/// `<source bucket>/<id>`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RemoteTarget {
    #[serde(skip)]
    pub secret: Secret,
    pub access_key: String,
    pub arn: String,
    /// If the target is a site, how often the bucket has been deleted and created again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recreations: Option<NonZeroU64>,
    /// Host and port.
    pub endpoint: String,
    pub is_secure: bool,
    pub bucket: String,
    pub region: String,
    /// Whether the bucket is in the path rather than in the host name; without a value the endpoint decides.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path_style: Option<bool>,
    /// The longest pause between two tries while it takes nothing.
    pub pause_max_s: u64,
    /// The limit in bytes per second, for all nodes together.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bandwidth: Option<u64>,
    /// Whether the response to a write waits for its replica.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_synchronous: bool,
    /// The incarnation of the bucket that is replicated.
    pub source: u64,
}

impl IamRecord for RemoteTarget {
    const FOLDER: &'static str = "remote-target/";
    fn secret(&self) -> Option<&Secret> {
        Some(&self.secret)
    }
    fn set_secret(&mut self, secret: Secret) {
        self.secret = secret;
    }
}

/// A remote bucket that holds the data of transitioned versions, with its credentials.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Tier {
    #[serde(skip)]
    pub secret: Secret,
    pub access_key: String,
    /// As clients call it: `minio` or `s3`.
    pub kind: String,
    /// Host and port.
    pub endpoint: String,
    pub is_secure: bool,
    pub bucket: String,
    pub prefix: String,
    pub region: String,
    /// The storage class of the tier's chunks; empty for the remote default.
    pub storage_class: String,
}

impl Tier {
    /// The tier's connection details as a remote target.
    pub fn as_target(&self) -> RemoteTarget {
        let Self { secret, access_key, endpoint, is_secure, bucket, region, .. } = self.clone();
        let (arn, pause_max_s, source) = Default::default();
        RemoteTarget {
            secret,
            access_key,
            arn,
            recreations: None,
            endpoint,
            is_secure,
            bucket,
            region,
            path_style: None,
            pause_max_s,
            source,
            bandwidth: None,
            is_synchronous: false,
        }
    }
}

impl IamRecord for Tier {
    const FOLDER: &'static str = "tier/";
    fn secret(&self) -> Option<&Secret> {
        Some(&self.secret)
    }
    fn set_secret(&mut self, secret: Secret) {
        self.secret = secret;
    }
}

/// A service account: an additional key of a user or of root, with at most its parent's
/// permissions.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct AccessKey {
    /// Whose it is: a user's access key, or root's.
    pub parent: String,
    /// It is root's, whatever that is called by now.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub of_root: bool,
    #[serde(skip)]
    pub secret: Secret,
    pub enabled: bool,
    /// A policy that has to allow things as well.
    pub policy: Option<String>,
    pub expires_ms: Option<u64>,
    pub name: String,
    pub description: String,
    pub created_ms: u64,
    /// Whose it is, where a provider knows the parent and not the store.
    #[serde(rename = "guest", default, skip_serializing_if = "Option::is_none")]
    pub federated_user: Option<FederatedUser>,
}

/// The policies attached to an LDAP entry, stored under its distinguished name.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct DirectoryEntry {
    /// A group's, whose members have them.
    pub is_group: bool,
    pub policies: Vec<String>,
    pub updated_ms: u64,
}

impl IamRecord for DirectoryEntry {
    const FOLDER: &'static str = "directory/";
}

impl IamRecord for User {
    const FOLDER: &'static str = "user/";
    fn secret(&self) -> Option<&Secret> {
        Some(&self.secret)
    }
    fn set_secret(&mut self, secret: Secret) {
        self.secret = secret;
    }
}

impl IamRecord for Group {
    const FOLDER: &'static str = "group/";
}

impl IamRecord for NamedPolicy {
    const FOLDER: &'static str = "policy/";
}

impl IamRecord for AccessKey {
    const FOLDER: &'static str = "access-key/";
    fn name_root(&mut self, root: &str) {
        if self.of_root {
            root.clone_into(&mut self.parent);
        }
    }
    fn secret(&self) -> Option<&Secret> {
        Some(&self.secret)
    }
    fn set_secret(&mut self, secret: Secret) {
        self.secret = secret;
    }
}

#[derive(Serialize)]
struct RecordToEncode<'a, T> {
    #[serde(flatten)]
    value: &'a T,
    #[serde(skip_serializing_if = "Option::is_none")]
    sealed: Option<String>,
}

#[derive(Deserialize)]
struct DecodedRecord<T> {
    #[serde(flatten)]
    value: T,
    sealed: Option<String>,
}

/// Encodes a record. `sealed` is its encrypted secret, if it has one.
pub(super) fn encode<T: IamRecord>(value: &T, sealed: Option<String>) -> Bytes {
    assert_eq!(value.secret().is_some(), sealed.is_some(), "every secret is sealed");
    serde_json::to_vec(&RecordToEncode { value, sealed }).expect("texts, numbers and lists").into()
}

pub(super) fn decode<T: IamRecord>(bytes: &[u8]) -> Result<(T, Option<String>), String> {
    let DecodedRecord { value, sealed } =
        serde_json::from_slice::<DecodedRecord<T>>(bytes).map_err(|error| error.to_string())?;
    match value.secret().is_some() == sealed.is_some() {
        true => Ok((value, sealed)),
        false => Err("the record has a missing or unexpected secret".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_is_stored_in_the_documented_format() {
        let user = User {
            secret: Secret::new("never shown"),
            enabled: true,
            policies: vec!["readwrite".to_owned()],
            groups: vec!["staff".to_owned()],
            updated_ms: 1_700_000_000_000,
            revoked_ms: 0,
            birth: None,
        };
        let encoded = encode(&user, Some("00000000…".to_owned()));
        let text = std::str::from_utf8(&encoded).expect("text");
        let shown = format!("```user\n{text}\n```");
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/internals/object-format.md");
        let page = std::fs::read_to_string(path).unwrap();
        assert!(page.contains(&shown), "{shown}");
        let (read, sealed) = decode::<User>(&encoded).expect("understood");
        assert_eq!(sealed.as_deref(), Some("00000000…"));
        assert_eq!(read, User { secret: Secret::default(), ..user });
        let later = text.replace("\"enabled\"", "\"of a later release\":1,\"enabled\"");
        assert!(decode::<User>(later.as_bytes()).is_ok());
        assert!(decode::<User>(text.replace(",\"sealed\":\"00000000…\"", "").as_bytes()).is_err());
    }
}
