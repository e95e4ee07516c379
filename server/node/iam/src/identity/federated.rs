//! Resolves the permissions of federated users from the current providers and policies. A user
//! whose provider was removed has no access.

use std::rc::Rc;

use futures_util::future::LocalBoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};

use super::records::DirectoryEntry;
use super::subject::{Owner, Rights};
use super::{Error, Identities, Result, stored_settings};
use crate::policy::Policy;
use crate::providers::{FederatedUser, PolicySource, Providers};

/// A user may be in thousands of groups, and each group's policies are one read.
const READS_AT_ONCE: usize = 64;

impl Identities {
    /// The enabled providers, reflecting all changes acknowledged before this call.
    pub async fn providers(&self) -> Result<Rc<Providers>> {
        self.revalidate_cache().await?;
        if let Some(providers) = self.known.providers() {
            return Ok(providers);
        }
        self.load_providers().await
    }

    fn load_providers(&self) -> LocalBoxFuture<'_, Result<Rc<Providers>>> {
        Box::pin(async move {
            let generation = self.known.generation();
            let unclear = |reason| Error::Unclear {
                what: "the identity provider settings".to_owned(),
                reason,
            };
            let mut stored =
                stored_settings::load_stored_settings(&self.store).await.map_err(|error| {
                    match error {
                        stored_settings::Error::Store(error) => error.into(),
                        other => unclear(format!("{other:?}")),
                    }
                })?;
            if stored.has_sealed() {
                match self.existing_keys().await {
                    Err(Error::Sealed) => {}
                    keys => stored.open(&*keys?),
                }
            }
            let environment = self.environment.over(stored.as_variables());
            let mut providers = Providers::usable(&environment);
            providers.leave_out_locked(&stored);
            let providers = Rc::new(providers);
            self.known.keep_providers(generation, &providers);
            Ok(providers)
        })
    }

    /// Resolves a federated user; `None` if its provider no longer exists.
    pub(crate) async fn federated_owner(
        &self,
        federated_user: &FederatedUser,
    ) -> Result<Option<Owner>> {
        let Some(names) = self.federated_policy_names(federated_user).await? else {
            return Ok(None);
        };
        let rights = Rights::Of(self.policies_named(names).await?);
        let (name, federated_user) =
            (federated_user.name.clone(), Some(Rc::new(federated_user.clone())));
        Ok(Some(Owner { name, rights, federated_user }))
    }

    /// The policies that apply to a federated user.
    pub async fn federated_policies(
        &self,
        federated_user: &FederatedUser,
    ) -> Result<Vec<Rc<Policy>>> {
        let names = self.federated_policy_names(federated_user).await?.unwrap_or_default();
        self.policies_named(names).await
    }

    /// The names of a federated user's policies, whether or not they exist.
    pub async fn federated_policy_names(
        &self,
        federated_user: &FederatedUser,
    ) -> Result<Option<Vec<String>>> {
        let entries = match self.providers().await?.checked_standing(federated_user)? {
            None => return Ok(None),
            Some(PolicySource::Policies(names)) => return Ok(Some(names)),
            Some(PolicySource::Entries(entries)) => entries,
        };
        let read = entries.iter().map(|dn| self.cached::<DirectoryEntry>(dn));
        let found: Vec<_> = stream::iter(read).buffered(READS_AT_ONCE).try_collect().await?;
        Ok(Some(found.into_iter().flatten().flat_map(|entry| entry.policies).collect()))
    }
}
