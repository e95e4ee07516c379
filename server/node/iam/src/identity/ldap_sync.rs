//! Synchronises the service accounts and temporary credentials of LDAP users with the directory.
//! They follow their owner's group memberships. When the owner leaves the directory, service
//! accounts are disabled and temporary credentials are revoked.
//!
//! Invariants: an unreachable directory changes nothing. The sync never removes or enables a key.

use std::convert::Infallible;

use basalt_sets::lru::Lru;
use basalt_sets::shared_memory::Purpose;
use futures_util::future::LocalBoxFuture;

use super::records::AccessKey;
use super::{Identities, IdentityUpdateError, Result};
use crate::providers::ldap::Client;
use crate::providers::{FederatedUser, Source};

/// The result of one synchronisation.
#[derive(Default)]
pub struct LdapSynced {
    /// The number of lookups that the directory has answered.
    pub users: u64,
    /// Why some users, or all, were left unchanged.
    pub failure: Option<String>,
}

impl Identities {
    /// Boxed, so that it is compiled in this crate only.
    pub fn sync_ldap<'a>(&'a self, client: &'a Client) -> LocalBoxFuture<'a, Result<LdapSynced>> {
        Box::pin(self.follow_directory(client))
    }

    async fn follow_directory(&self, client: &Client) -> Result<LdapSynced> {
        let mut synced = LdapSynced::default();
        let (providers, signed_in_users) = (self.providers().await?, self.signed_in_users().await?);
        let Some(directory) = providers.checked_ldap()? else { return Ok(synced) };
        if !client.is_whole(directory).await {
            tracing::warn!(
                "the LDAP server is unreachable or lacks a search base: access keys and sessions \
                 of users removed from the directory stay valid"
            );
            let failure = "the LDAP server is unreachable or lacks a search base";
            return Ok(LdapSynced { failure: Some(failure.to_owned()), ..synced });
        }
        let mut people =
            Lru::<_, _, { u64::MAX }>::charged(&self.store.shared_memory(), Purpose::WorkerLists);
        let (mut sign_ins, mut keys) =
            (signed_in_users.into_iter(), self.records::<AccessKey>().await?);
        loop {
            let (was, key) = match sign_ins.next() {
                Some(user) => (user, None),
                None => match keys.next().await? {
                    Some((name, AccessKey { federated_user: Some(user), enabled, .. })) => {
                        (user, Some((name, enabled)))
                    }
                    Some(_) => continue,
                    None => break,
                },
            };
            let was = &was;
            let Source::Ldap { directory: signed_in_at, user, .. } = &was.source else { continue };
            if providers.standing(was).is_none() {
                continue;
            }
            if people.get(user).is_none() {
                let known = client.known(directory, user).await.inspect_err(|error| {
                    tracing::warn!(user, %error, "LDAP sync failed for a user, whose access keys and sessions are unchanged");
                    synced.failure = Some(format!("{user}: {error}"));
                });
                synced.users += u64::from(known.is_ok());
                let found = known.as_ref().ok().and_then(Option::as_ref);
                let bytes = found.unwrap_or(was).memory_bytes();
                people.insert_weighted(user.clone(), known, bytes);
            }
            let Some(Ok(known)) = people.get(user) else { continue };
            // The login name may belong to another user by now.
            let mut now = known.clone().filter(|now| now.name == was.name);
            // Tokens find their user's record by the address that the directory had at the sign-in.
            if key.is_none()
                && let Some(FederatedUser { source: Source::Ldap { directory, .. }, .. }) = &mut now
            {
                directory.clone_from(signed_in_at);
            }
            let now = now.as_ref();
            match key {
                _ if now == Some(was) => {}
                Some((_, false)) if now.is_none() => {}
                Some((name, _)) => self.let_follow(&name, was, now).await?,
                None => self.update_sign_in(was, now).await?,
            }
        }
        Ok(synced)
    }

    /// Does nothing if the key has changed since it belonged to `was`.
    async fn let_follow(
        &self,
        name: &str,
        was: &FederatedUser,
        now: Option<&FederatedUser>,
    ) -> Result<()> {
        let follow = |key: AccessKey| match now {
            _ if key.federated_user.as_ref() != Some(was) => key,
            Some(now) => AccessKey { federated_user: Some(now.clone()), ..key },
            None => AccessKey { enabled: false, ..key },
        };
        match self.change::<_, Infallible>(name, |key| Ok(key.map(follow))).await {
            Ok(()) => {}
            Err(IdentityUpdateError::Failed(error)) => return Err(error),
            Err(IdentityUpdateError::Refused(never)) => match never {},
        }
        if now.is_none() {
            tracing::warn!(
                access_key = name,
                owner = was.name,
                "access key disabled because its owner is no longer in the LDAP directory; \
                 `mc idp ldap accesskey enable` enables it again"
            );
        }
        self.publish().await
    }
}
