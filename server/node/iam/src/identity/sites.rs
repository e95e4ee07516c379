//! The stored records of site replication peers, and their authentication.
//!
//! Invariant: a site can authenticate as long as its record exists, under a name that no user can
//! have, and has no admin permissions.

use std::collections::BTreeSet;
use std::rc::Rc;

use basalt_encoding::secret::Secret;
use serde::{Deserialize, Serialize};

use super::records::{IamRecord, RemoteTarget};
use super::subject::{Owner, Rights, Subject, parse};
use super::{Identities, Result};

/// What the access key of a site begins with; its ticket follows.
const ACCESS_KEY_PREFIX: &str = "site-";
/// The longest pause between two tries while a site takes no versions.
const PAUSE_MAX_S: u64 = 10;
const RIGHTS: &str = r#"{"Version": "2012-10-17", "Statement": [
    {"Effect": "Deny", "Action": "admin:*"},
    {"Effect": "Allow", "Resource": "arn:aws:s3:::*", "Action": [
        "s3:AbortMultipartUpload", "s3:BypassGovernanceRetention", "s3:DeleteObject", "s3:GetBucketVersioning", "s3:GetObject", "s3:ListBucket",
        "s3:PutObject", "s3:PutObjectLegalHold", "s3:PutObjectRetention", "s3:ReplicateDelete", "s3:ReplicateObject"]}]}"#;

/// A site's name and endpoint.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Address {
    pub name: String,
    pub deployment: String,
    /// Host and port.
    pub endpoint: String,
    pub is_secure: bool,
    pub region: String,
    /// 0 of the first site.
    pub joined_ms: u64,
    /// When an operator last changed the endpoint. Sites adopt the latest one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub updated_ms: Option<u64>,
}

impl Address {
    pub fn url(&self) -> String {
        format!("{}://{}", if self.is_secure { "https" } else { "http" }, self.endpoint)
    }

    /// Whether this address of a site replaces the `known` one.
    pub fn supersedes(&self, known: &Self) -> bool {
        self.updated_ms.is_some() && (self.updated_ms, self.url()) > (known.updated_ms, known.url())
    }

    /// A replication target for one of the site's buckets, without a source bucket yet.
    pub fn target(&self, bucket: &str, access_key: String, secret: Secret) -> RemoteTarget {
        RemoteTarget {
            secret,
            access_key,
            arn: String::new(),
            recreations: None,
            endpoint: self.endpoint.clone(),
            is_secure: self.is_secure,
            bucket: bucket.to_owned(),
            region: self.region.clone(),
            path_style: None,
            pause_max_s: PAUSE_MAX_S,
            bandwidth: None,
            is_synchronous: false,
            source: 0,
        }
    }
}

/// This deployment's membership in a site group.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Membership {
    /// The same at all of its sites.
    pub league: String,
    /// Names it among them, until it is removed.
    pub ticket: String,
    pub address: Address,
    /// The site metadata does not yet include everything that this site had before it joined.
    pub is_newcomer: bool,
    /// It is none any more, and has still to clear away.
    pub has_left: bool,
    /// Tickets of sites that were removed.
    pub removed: BTreeSet<String>,
}

impl Membership {
    /// The name of the only membership record.
    pub const OWN: &str = "own";

    /// The access key with which this site signs requests to other sites.
    pub fn access_key(&self) -> String {
        format!("{ACCESS_KEY_PREFIX}{}", self.ticket)
    }
}

impl IamRecord for Membership {
    const FOLDER: &'static str = "site-membership/";
}

/// A peer site, stored under its site ID, with the secret that only this pair of sites shares.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Site {
    #[serde(skip)]
    pub secret: Secret,
    pub address: Address,
    #[serde(default)]
    pub link: LinkOptions,
}

/// How this site sends versions to a peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct LinkOptions {
    pub is_synchronous: bool,
    /// The limit for each bucket; 0 for none.
    pub bytes_per_second: u64,
}

impl IamRecord for Site {
    const FOLDER: &'static str = "site/";
    fn secret(&self) -> Option<&Secret> {
        Some(&self.secret)
    }
    fn set_secret(&mut self, secret: Secret) {
        self.secret = secret;
    }
}

impl Subject {
    pub fn is_site(&self) -> bool {
        self.site().is_some()
    }

    /// The site ID, if the subject is a peer site.
    pub fn site(&self) -> Option<&str> {
        self.name.strip_prefix(Site::FOLDER).filter(|_| self.federated_user.is_none())
    }
}

/// A site metadata entry. It may hold a secret, so all of it is encrypted.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EncryptedSiteEntry {
    #[serde(skip)]
    pub text: Secret,
}

impl EncryptedSiteEntry {
    /// Whether it could not be decrypted.
    pub fn is_locked(&self) -> bool {
        self.text.reveal().is_empty()
    }
}

impl IamRecord for EncryptedSiteEntry {
    const FOLDER: &'static str = "site-ledger/";
    fn secret(&self) -> Option<&Secret> {
        Some(&self.text)
    }
    fn set_secret(&mut self, secret: Secret) {
        self.text = secret;
    }
}

impl Identities {
    /// Looks up the site with this access key. The subject is named after the value that stores the
    /// site.
    pub(super) async fn look_up_site(&self, access_key: &str) -> Result<Option<Subject>> {
        let Some(ticket) = access_key.strip_prefix(ACCESS_KEY_PREFIX) else { return Ok(None) };
        let Some(site) = self.read::<Site>(ticket).await? else { return Ok(None) };
        let rights = Rights::Of(vec![Rc::new(parse("of sites", RIGHTS)?)]);
        let owner = Owner { name: super::name_of::<Site>(ticket), rights, federated_user: None };
        Ok(Some(owner.by(site.secret)))
    }

    /// Visits the records of a kind whose names have a prefix, one at a time, with secrets
    /// decrypted. A locked secret is left empty.
    pub async fn for_each_decrypted<T: IamRecord>(
        &self,
        beginning: &str,
        mut show: impl FnMut(String, T),
    ) -> Result<()> {
        let mut values = self.store.values().scan(&super::name_of::<T>(beginning));
        while let Some((rest, bytes)) = values.next(&self.store.values()).await? {
            let name = format!("{beginning}{rest}");
            let (one, _) = self.open_to_change(&name, &bytes).await?;
            show(name, one);
        }
        Ok(())
    }
}
