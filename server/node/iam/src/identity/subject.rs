//! Resolves an access key to its identity and all policies that apply to it.
//!
//! A user has its own policies and those of its groups; while the user or one of its groups is
//! disabled, it may do nothing. A service account has its parent's permissions, optionally
//! restricted by its own policy. The parent may be root, a local user or a federated user.

use std::rc::Rc;

use basalt_encoding::secret::Secret;
use futures_util::future::{LocalBoxFuture, try_join};

use super::records::{AccessKey, Group, NamedPolicy, User};
use super::{Error, Identities, Result, VendedAccess};
use crate::policy::{BUILTIN, ConditionValue, ConditionValues, DENIAL, Key, Policy, PolicyOwner};
use crate::providers::FederatedUser;

#[derive(Debug, Clone)]
pub struct Subject {
    /// The user; root's name where the key is one of root's.
    pub name: String,
    pub secret: Secret,
    pub rights: Rights,
    /// Has to allow things as well.
    pub bounds: Option<Rc<Policy>>,
    /// When the credentials expire.
    pub expires_ms: Option<u64>,
    /// Where a provider knows the user, not the store.
    pub federated_user: Option<Rc<FederatedUser>>,
    /// What policies may ask about it, whatever the request.
    pub facts: ConditionValues,
    /// Set for credentials that the catalog has vended. The other fields then allow nothing.
    pub vended: Option<Rc<VendedAccess>>,
}

/// The identity that access keys belong to.
pub struct Owner {
    /// The name of a stored user, a federated user or root.
    pub(super) name: String,
    pub(super) rights: Rights,
    pub(super) federated_user: Option<Rc<FederatedUser>>,
}

impl Owner {
    /// The subject for requests signed with the owner's own secret.
    pub(super) fn by(self, secret: Secret) -> Subject {
        let Self { name, rights, federated_user } = self;
        let facts = federated_user
            .as_ref()
            .map(|federated_user| federated_user.facts())
            .unwrap_or_default();
        Subject {
            name,
            secret,
            rights,
            bounds: None,
            expires_ms: None,
            federated_user,
            facts,
            vended: None,
        }
    }

    /// The subject for requests signed with a service account or temporary credentials. Policies
    /// can distinguish these from the owner's own secret.
    pub(super) fn by_derived_key(
        self,
        secret: Secret,
        bounds: Option<Rc<Policy>>,
        expires_ms: Option<u64>,
    ) -> Subject {
        let kind = if matches!(self.rights, Rights::All) { "Account" } else { "AssumedRole" };
        let mut subject = Subject { bounds, expires_ms, ..self.by(secret) };
        subject.facts.set(Key::TypeOfCredentials, ConditionValue::Text(kind.into()));
        subject
    }
}

/// An identity's own permissions. Bucket policies may add to them.
#[derive(Debug, Clone)]
pub enum Rights {
    /// Root's: everything.
    All,
    Of(Vec<Rc<Policy>>),
}

impl Identities {
    /// Resolves an access key; `None` if it is unknown or disabled.
    pub fn look_up<'a>(
        &'a self,
        access_key: &'a str,
    ) -> LocalBoxFuture<'a, Result<Option<Subject>>> {
        Box::pin(async move {
            if let Some(site) = self.look_up_site(access_key).await? {
                return Ok(Some(site));
            }
            let (user, further) =
                try_join(self.read::<User>(access_key), self.read::<AccessKey>(access_key)).await?;
            if let Some(user) = user {
                let rights = match user.enabled {
                    true => Rights::Of(self.policies_of(&user).await?),
                    false => return Ok(None),
                };
                let owner = Owner { name: access_key.to_owned(), rights, federated_user: None };
                return Ok(Some(owner.by(user.secret)));
            }
            let Some(AccessKey {
                parent,
                of_root,
                secret,
                enabled: true,
                policy,
                expires_ms,
                federated_user,
                ..
            }) = further
            else {
                return Ok(None);
            };
            let owner = match federated_user {
                Some(federated_user) => self.federated_owner(&federated_user).await?,
                None if of_root => Some(self.root_as_owner()),
                // Where root has taken the name of a user, that one's keys do not become root's.
                None if self.is_root(&parent) => self
                    .read_even_if_locked::<User>(&parent)
                    .await?
                    .is_none()
                    .then(|| self.root_as_owner()),
                None => self.parent(&parent, u64::MAX).await?,
            };
            let Some(owner) = owner else { return Ok(None) };
            let bounds = match policy {
                Some(document) => Some(Rc::new(parse(access_key, &document)?)),
                None => None,
            };
            Ok(Some(owner.by_derived_key(secret, bounds, expires_ms)))
        })
    }

    pub(super) fn root_as_owner(&self) -> Owner {
        Owner { name: self.root().to_owned(), rights: Rights::All, federated_user: None }
    }

    /// The parent user of a key created at `made_ms`. Never root.
    pub fn parent<'a>(
        &'a self,
        name: &'a str,
        made_ms: u64,
    ) -> LocalBoxFuture<'a, Result<Option<Owner>>> {
        Box::pin(async move {
            let rights = if self.is_root(name) {
                return Ok(None);
            } else if let Some(subject) = self.declared.get(name) {
                subject.rights.clone()
            } else {
                match self.cached_if::<User>(name, Option::is_some).await? {
                    Some(user) if user.accepts_key_of(made_ms) => {
                        Rights::Of(self.policies_of(&user).await?)
                    }
                    _ => return Ok(None),
                }
            };
            Ok(Some(Owner { name: name.to_owned(), rights, federated_user: None }))
        })
    }

    async fn policies_of(&self, user: &User) -> Result<Vec<Rc<Policy>>> {
        let mut names = user.policies.clone();
        for group in &user.groups {
            match self.cached::<Group>(group).await? {
                Some(group) if group.enabled => names.extend(group.policies),
                Some(_) => return Ok(vec![Rc::new(parse(group, DENIAL)?)]),
                None => {}
            }
        }
        self.policies_named(names).await
    }

    /// Loads the named policies and skips those that do not exist.
    pub(super) async fn policies_named(&self, mut names: Vec<String>) -> Result<Vec<Rc<Policy>>> {
        names.sort_unstable();
        names.dedup();
        let mut policies = Vec::with_capacity(names.len());
        for name in names {
            policies.extend(self.policy(&name).await?);
        }
        Ok(policies)
    }

    async fn policy(&self, name: &str) -> Result<Option<Rc<Policy>>> {
        if let Some(policy) = self.known.policy(name) {
            return Ok(policy);
        }
        let generation = self.known.generation();
        let kept = self.read::<NamedPolicy>(name).await?.map(|kept| kept.document);
        let builtin = BUILTIN.iter().find(|(there, _)| *there == name);
        let document = kept.or_else(|| builtin.map(|(_, text)| (*text).to_owned()));
        let policy = document.map(|document| parse(name, &document)).transpose()?.map(Rc::new);
        self.known.keep_policy(generation, name, &policy);
        Ok(policy)
    }
}

/// Parses a stored policy. An invalid one is an error and is not skipped: it may contain denials,
/// so the other policies cannot be used alone.
pub(super) fn parse(of: &str, document: &str) -> Result<Policy> {
    Policy::parse(document.as_bytes(), PolicyOwner::User)
        .map_err(|reason| Error::Unclear { what: format!("the policy {of}"), reason })
}
