//! What is kept of the sites that this deployment replicates with, and who these are when they ask here.
//!
//! Invariant: a site is let in for as long as it is kept here, under a name that no user can have, and administers nothing.

use std::collections::BTreeSet;
use std::rc::Rc;

use basalt_engine::seam::{Aside, Clock, Random, Runtime, Spawn};
use basalt_net::mailbox::Mailbox;
use basalt_wire::secret::Secret;
use serde::{Deserialize, Serialize};

use super::records::{Kept, RemoteTarget};
use super::subject::{Owner, Rights, Subject, parse};
use super::{Identities, Result};

/// What the access key of a site begins with; its ticket follows.
const ACCESS_KEY_PREFIX: &str = "site-";
/// The longest pause between two tries while a site takes no versions.
const PAUSE_MAX_S: u64 = 10;
const RIGHTS: &str = r#"{"Version": "2012-10-17", "Statement": [
    {"Effect": "Deny", "Action": "admin:*"},
    {"Effect": "Allow", "Resource": "arn:aws:s3:::*", "Action": [
        "s3:AbortMultipartUpload", "s3:DeleteObject", "s3:GetBucketVersioning", "s3:GetObject", "s3:ListBucket",
        "s3:PutObject", "s3:PutObjectLegalHold", "s3:PutObjectRetention", "s3:ReplicateDelete", "s3:ReplicateObject"]}]}"#;

/// What a site is called, and where it is.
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
}

impl Address {
    pub fn url(&self) -> String {
        format!("{}://{}", if self.is_secure { "https" } else { "http" }, self.endpoint)
    }

    /// One of its buckets, of no source yet.
    pub fn target(&self, bucket: &str, access_key: String, secret: Secret) -> RemoteTarget {
        RemoteTarget {
            secret,
            access_key,
            arn: String::new(),
            endpoint: self.endpoint.clone(),
            is_secure: self.is_secure,
            bucket: bucket.to_owned(),
            region: self.region.clone(),
            path_style: None,
            pause_max_s: PAUSE_MAX_S,
            source: 0,
        }
    }
}

/// That this deployment is a site.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Membership {
    /// The same at all of its sites.
    pub league: String,
    /// Names it among them, until it is removed.
    pub ticket: String,
    pub address: Address,
    /// What it has brought along is not all in its ledger yet.
    pub is_newcomer: bool,
    /// It is none any more, and has still to clear away.
    pub has_left: bool,
    /// Tickets of sites that were removed.
    pub removed: BTreeSet<String>,
}

impl Membership {
    /// The name of the only one.
    pub const OWN: &str = "own";

    /// By which it signs at other sites.
    pub fn access_key(&self) -> String {
        format!("{ACCESS_KEY_PREFIX}{}", self.ticket)
    }
}

impl Kept for Membership {
    const FOLDER: &'static str = "site-membership/";
}

/// Another site, by its ticket, with the secret that only these two have.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Site {
    #[serde(skip)]
    pub secret: Secret,
    pub address: Address,
}

impl Kept for Site {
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
        self.guest.is_none() && self.name.starts_with(Site::FOLDER)
    }
}

/// An entry of the ledger. It may hold a secret, and is sealed whole.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SealedEntry {
    #[serde(skip)]
    pub text: Secret,
}

impl Kept for SealedEntry {
    const FOLDER: &'static str = "site-ledger/";
    fn secret(&self) -> Option<&Secret> {
        Some(&self.text)
    }
    fn set_secret(&mut self, secret: Secret) {
        self.text = secret;
    }
}

impl Identities {
    /// Its name is that of the value that it is kept in.
    pub(super) async fn look_up_site(&self, access_key: &str) -> Result<Option<Subject>> {
        let Some(ticket) = access_key.strip_prefix(ACCESS_KEY_PREFIX) else { return Ok(None) };
        let Some(site) = self.read::<Site>(ticket).await? else { return Ok(None) };
        let rights = Rights::Of(vec![Rc::new(parse("of sites", RIGHTS)?)]);
        let owner = Owner { name: super::name_of::<Site>(ticket), rights, guest: None };
        Ok(Some(owner.by(site.secret)))
    }

    /// Shows those of a kind whose names begin so, with their secrets, one at a time.
    pub async fn each_opened<T: Kept>(
        &self,
        beginning: &str,
        mut show: impl FnMut(String, T),
    ) -> Result<()> {
        let mut values = self.store.each_value(&super::name_of::<T>(beginning));
        while let Some((rest, bytes)) = values.next(&self.store).await? {
            let name = format!("{beginning}{rest}");
            let one = self.open(&name, &bytes).await?;
            show(name, one);
        }
        Ok(())
    }
}
