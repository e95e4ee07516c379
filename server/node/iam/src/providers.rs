//! Identity providers (OpenID Connect and LDAP) and the federated users who sign in through them.
//!
//! A [`FederatedUser`] has no user record. Its session token identifies it, and its permissions are
//! resolved on each use from the enabled providers.

pub mod ldap;
pub mod openid;

use std::collections::BTreeMap;

use basalt_config::environment::Environment;
use basalt_config::error::CommandError;
use serde::{Deserialize, Serialize};

use crate::identity;
use crate::policy::{ConditionValue, ConditionValues, Key, Kind, Name};

/// The enabled identity providers.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Providers {
    pub openid: Vec<openid::Provider>,
    pub ldap: Option<ldap::Directory>,
    /// Why a provider was left out. Its users must not be taken for those of a removed one.
    unusable: Option<String>,
    is_ldap_unusable: bool,
}

/// A user who has signed in through an identity provider.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FederatedUser {
    /// By which policies and access keys know it.
    pub name: String,
    pub source: Source,
    /// What policies may ask about it, by their keys.
    pub says: BTreeMap<String, ClaimValue>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Source {
    OpenId {
        /// Its fingerprint.
        provider: String,
        subject: String,
        /// Named by a claim, where no role decides.
        policies: Vec<String>,
    },
    Ldap {
        /// Its fingerprint.
        directory: String,
        /// By which it has signed in.
        user: String,
        /// By their distinguished names.
        groups: Vec<String>,
    },
}

/// The source of a federated user's policies.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PolicySource {
    /// Those of these names.
    Policies(Vec<String>),
    /// Those that entries of the directory have, by their distinguished names.
    Entries(Vec<String>),
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub enum ClaimValue {
    Text(String),
    Texts(Vec<String>),
}

/// Why a sign-in failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Error {
    #[error("the token has expired: get a new one from the identity provider")]
    Expired,
    #[error("{0}")]
    Refused(String),
    /// For the log only: unauthenticated clients must not learn the provider's address.
    #[error("{0}")]
    Unanswered(String),
}

fn invalid_settings(reason: &str) -> identity::Error {
    let what = "the identity provider settings".to_owned();
    identity::Error::Unclear { what, reason: reason.to_owned() }
}

impl Providers {
    /// Reads and validates the provider settings without contacting the providers.
    pub fn decide(environment: &Environment) -> Result<Self, CommandError> {
        let (openid, ldap) =
            (openid::providers(environment)?, ldap::Directory::decide(environment)?);
        Ok(Self { openid, ldap, unusable: None, is_ldap_unusable: false })
    }

    /// As [`Self::decide`], but leaves out the providers whose settings are invalid.
    pub fn usable(environment: &Environment) -> Self {
        let mut unusable = None;
        let mut reject = |error: CommandError| unusable = Some(error.one_line());
        let openid = openid::usable_providers(environment, &mut reject);
        let ldap = ldap::Directory::decide(environment).map_err(reject);
        Self { openid, is_ldap_unusable: ldap.is_err(), ldap: ldap.ok().flatten(), unusable }
    }

    /// Leaves out a directory whose password is still encrypted. An anonymous bind may find no users,
    /// and the sync would then disable their access keys.
    pub(crate) fn leave_out_locked(&mut self, stored: &basalt_config::stored::Stored) {
        let is_locked = stored.sealed().any(|(section, ..)| section == ldap::SUBSYSTEM);
        if self.ldap.take_if(|directory| is_locked && !directory.has_password()).is_some() {
            self.unusable =
                Some("the LDAP lookup_bind_password is locked; set it again".to_owned());
            self.is_ldap_unusable = true;
        }
    }

    /// The LDAP directory, if one is configured. Fails if it was left out.
    pub fn checked_ldap(&self) -> identity::Result<Option<&ldap::Directory>> {
        match self.unusable.as_ref().filter(|_| self.is_ldap_unusable) {
            Some(reason) => Err(invalid_settings(reason)),
            None => Ok(self.ldap.as_ref()),
        }
    }

    /// As [`Self::standing`], but fails if the user's provider may be one that was left out.
    pub fn checked_standing(
        &self,
        federated_user: &FederatedUser,
    ) -> identity::Result<Option<PolicySource>> {
        match (self.standing(federated_user), &self.unusable) {
            (None, Some(reason)) => Err(invalid_settings(reason)),
            (standing, _) => Ok(standing),
        }
    }

    /// The source of the user's policies; `None` if its provider no longer exists.
    pub fn standing(&self, federated_user: &FederatedUser) -> Option<PolicySource> {
        match &federated_user.source {
            Source::OpenId { provider, policies, .. } => {
                let provider = self.openid.iter().find(|one| one.fingerprint() == *provider)?;
                Some(PolicySource::Policies(match &provider.grants {
                    openid::Grants::Role { policies, .. } => policies.clone(),
                    openid::Grants::Claim(_) => policies.clone(),
                }))
            }
            Source::Ldap { directory, groups, .. } => {
                self.ldap
                    .as_ref()
                    .filter(|there| there.has_user(directory, &federated_user.name))?;
                let entries = std::iter::once(&federated_user.name).chain(groups);
                Some(PolicySource::Entries(entries.cloned().collect()))
            }
        }
    }
}

impl Source {
    /// The user's identifier at the provider.
    pub fn subject(&self) -> &str {
        match self {
            Self::OpenId { subject, .. } => subject,
            Self::Ldap { user, .. } => user,
        }
    }
}

impl FederatedUser {
    /// The distinguished names of the user's LDAP groups.
    pub fn groups(&self) -> &[String] {
        match &self.source {
            Source::OpenId { .. } => &[],
            Source::Ldap { groups, .. } => groups,
        }
    }

    /// An estimate for caches.
    pub(crate) fn memory_bytes(&self) -> u64 {
        const BYTES_PER_TEXT: usize = 64;
        let claims = self.says.values().flat_map(|claim| match claim {
            ClaimValue::Text(text) => std::slice::from_ref(text),
            ClaimValue::Texts(texts) => texts.as_slice(),
        });
        let (Source::OpenId { policies: names, .. } | Source::Ldap { groups: names, .. }) =
            &self.source;
        let texts = claims.chain(names).chain(self.says.keys()).chain([&self.name]);
        (size_of::<Self>() + texts.map(|text| BYTES_PER_TEXT + text.len()).sum::<usize>()) as u64
    }

    pub fn facts(&self) -> ConditionValues {
        let mut facts = ConditionValues::default();
        for (name, said) in &self.says {
            let Some(key) = Key::parse(name) else { continue };
            let fact = match (key.kind(), said) {
                (Kind::Text, ClaimValue::Text(text)) => ConditionValue::Text(text.clone().into()),
                (Kind::Texts, ClaimValue::Texts(texts)) if !texts.is_empty() => {
                    ConditionValue::Texts(texts.clone())
                }
                _ => continue,
            };
            facts.set(key, fact);
        }
        if let Source::Ldap { user, groups, .. } = &self.source {
            facts.set_text(Name::LdapUser, self.name.as_str());
            facts.set_text(Name::LdapUserName, user.as_str());
            if !groups.is_empty() {
                facts.set(Key::Named(Name::LdapGroups), ConditionValue::Texts(groups.clone()));
            }
        }
        let named = [Name::TokenGroups, Name::LdapGroups].map(Key::Named);
        if let Some(groups) = named.iter().find_map(|key| facts.get(key)).cloned() {
            facts.set(Key::Named(Name::Groups), groups);
        }
        facts
    }
}

fn misconfigured(section: &str, cause: impl Into<String>, remedy: &str) -> CommandError {
    CommandError::usage(format!("the settings of {section} cannot be used"), cause, remedy)
}
