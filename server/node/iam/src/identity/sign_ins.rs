//! Stored sign-ins of federated users, which session tokens refer to by a sign-in ID (`visit`).
//!
//! Every LDAP user is stored, and its tokens follow the directory's latest response ([`super::ldap_sync`]). An OpenID
//! user is stored only if its claims do not fit into a token; the user in that record never changes.
//!
//! Invariant: a token whose sign-in is not on its issuer's drives is invalid there, so losing a
//! record never grants access.

use std::collections::BTreeMap;
use std::convert::Infallible;

use basalt_encoding::secret::random_text;
use basalt_engine::seam::{Clock, Spawn};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use futures_util::FutureExt;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::records::IamRecord;
use super::sessions::RECORD_TIMEOUT;
use super::{Error, Identities, IdentityUpdateError, Result};
use crate::providers::{FederatedUser, Source};

/// The maximum lifetime of a token whose sign-in could not be stored, and which therefore does not
/// follow the directory. It equals the shortest lifetime that a client may request.
pub(super) const UNRECORDED_LIFETIME_SECONDS: u64 = 900;
/// How long a record is kept after its last token expires, so that repeated sign-ins need no write.
const SPARE_MS: u64 = 6 * 3_600_000;
const VISIT_CHARACTERS: usize = 20;

#[derive(Clone, Serialize, Deserialize)]
struct StoredSignIn {
    #[serde(rename = "guest")]
    federated_user: FederatedUser,
    /// The sign-in ID. For an LDAP user it is random, so that a user who leaves and returns gets a
    /// new one. Otherwise it is the record's name.
    visit: String,
    until_ms: u64,
}

impl IamRecord for StoredSignIn {
    const FOLDER: &'static str = "visitor/";
}

/// The name of a federated user's record. An LDAP user has one for each login name, since policies
/// may test that name. An OpenID user has one for each set of claims.
fn name_of(federated_user: &FederatedUser) -> String {
    let who = match &federated_user.source {
        Source::Ldap { directory, user, .. } => {
            serde_json::to_vec(&[directory, &federated_user.name, user])
        }
        Source::OpenId { .. } => serde_json::to_vec(federated_user),
    };
    BASE64.encode(Sha256::digest(who.expect("texts")))
}

/// The part of a stored federated user that a token carries: with the sign-in ID, enough to find
/// the record.
pub(super) fn abridged(federated_user: &FederatedUser) -> FederatedUser {
    let mut source = federated_user.source.clone();
    match &mut source {
        Source::Ldap { groups, .. } => groups.clear(),
        Source::OpenId { policies, .. } => policies.clear(),
    }
    FederatedUser { name: federated_user.name.clone(), source, says: BTreeMap::new() }
}

/// Whether `new` differs from `stored` in more than lacking some groups.
fn may_grant_more(new: &FederatedUser, stored: &FederatedUser) -> bool {
    match (&new.source, &stored.source) {
        (Source::Ldap { groups, .. }, Source::Ldap { groups: stored_groups, .. }) => {
            new.says != stored.says || groups.iter().any(|group| !stored_groups.contains(group))
        }
        _ => new != stored,
    }
}

impl Identities {
    /// Stores a sign-in whose token expires at `expires_ms` and returns its ID. `None` if the write
    /// fails: sign-in must work without write quorum.
    pub(super) async fn record_sign_in(
        &self,
        federated_user: &FederatedUser,
        expires_ms: u64,
    ) -> Option<String> {
        let name = name_of(federated_user);
        let is_current = |stored: &Option<StoredSignIn>| {
            stored.as_ref().is_some_and(|one| {
                one.until_ms >= expires_ms && one.federated_user == *federated_user
            })
        };
        if let Some(Ok(stored)) =
            self.store.runtime().timeout(RECORD_TIMEOUT, self.cached_if(&name, is_current)).await
            && is_current(&stored)
        {
            return stored.map(|stored| stored.visit);
        }
        let (this, user) = (self.clone(), federated_user.clone());
        let writing = async move { this.write_sign_in(&name, &user, expires_ms).await };
        let (this, writing) = (self.clone(), writing.boxed_local().shared());
        // A later sign-in finds nothing to change, so a write that outlasts this one is published too.
        let publishing = writing.clone().then(async move |(_, has_changed)| {
            if has_changed && let Err(error) = this.publish().await {
                tracing::debug!(%error, "existing sessions will use the new groups within a minute");
            }
        });
        let publishing = publishing.boxed_local().shared();
        self.store.runtime().spawn(publishing.clone());
        let Some((Some(visit), _)) = self.store.runtime().timeout(RECORD_TIMEOUT, writing).await
        else {
            tracing::warn!(
                owner = federated_user.name,
                "a sign-in could not be written to the drives: it gets credentials for {UNRECORDED_LIFETIME_SECONDS} s only, or none if its groups do not fit into a session token"
            );
            return None;
        };
        publishing.await;
        Some(visit)
    }

    /// Returns the sign-in's ID if it is stored, and whether the user's groups may have changed.
    async fn write_sign_in(
        &self,
        name: &str,
        federated_user: &FederatedUser,
        expires_ms: u64,
    ) -> (Option<String>, bool) {
        let new = match federated_user.source {
            Source::Ldap { .. } => random_text(VISIT_CHARACTERS),
            Source::OpenId { .. } => name.to_owned(),
        };
        let (mut visit, mut has_changed, mut is_late) = (new.clone(), false, false);
        let began = self.store.runtime().now();
        let writing = self.change(name, |before: Option<StoredSignIn>| {
            visit.clone_from(before.as_ref().map_or(&new, |before| &before.visit));
            has_changed =
                before.as_ref().is_some_and(|before| before.federated_user != *federated_user);
            // The stored groups may be from a later sign-in, or from LDAP sync.
            is_late = self.store.runtime().now().since(began) >= RECORD_TIMEOUT
                && before
                    .as_ref()
                    .is_some_and(|before| may_grant_more(federated_user, &before.federated_user));
            let until_ms = before.map_or(0, |before| before.until_ms);
            if is_late || until_ms >= expires_ms && !has_changed {
                return Err(());
            }
            let until_ms = until_ms.max(expires_ms + SPARE_MS);
            Ok(Some(StoredSignIn {
                federated_user: federated_user.clone(),
                visit: visit.clone(),
                until_ms,
            }))
        });
        let is_stored = matches!(writing.await, Ok(()) | Err(IdentityUpdateError::Refused(())));
        ((is_stored && !is_late).then_some(visit), has_changed && !is_late)
    }

    /// The current state of the user of a sign-in; `None` if the sign-in has ended.
    pub(crate) async fn signed_in_user(
        &self,
        federated_user: &FederatedUser,
        visit: &str,
    ) -> Result<Option<FederatedUser>> {
        let name = match federated_user.source {
            Source::Ldap { .. } => name_of(federated_user),
            Source::OpenId { .. } => visit.to_owned(),
        };
        // A new sign-in is not published.
        let is_meant =
            |stored: &Option<StoredSignIn>| stored.as_ref().is_some_and(|one| one.visit == visit);
        let visitor = self.cached_if(&name, is_meant).await?;
        Ok(visitor.filter(|visitor| visitor.visit == visit).map(|visitor| visitor.federated_user))
    }

    /// The current state of an LDAP user who signed in at another site. This site asks the
    /// directory once and stores a sign-in of its own, which LDAP sync then keeps current.
    pub(super) async fn signed_in_at_peer(
        &self,
        federated_user: &FederatedUser,
        expires_ms: u64,
    ) -> Result<Option<FederatedUser>> {
        let providers = self.providers().await?;
        if expires_ms <= self.store.runtime().wall().0
            || providers.checked_standing(federated_user)?.is_none()
        {
            return Ok(None);
        }
        if let Some(stored) =
            self.cached_if::<StoredSignIn>(&name_of(federated_user), Option::is_some).await?
        {
            return Ok(Some(stored.federated_user));
        }
        let (Some(client), Some(directory)) = (&self.ldap, &providers.ldap) else {
            return Ok(None);
        };
        let known =
            client.known(directory, federated_user.source.subject()).await.map_err(|error| {
                let what = format!("the LDAP entry of {}", federated_user.name);
                Error::Unclear { what, reason: error.to_string() }
            })?;
        // The login name may belong to another user by now.
        let known = known.filter(|known| known.name == federated_user.name);
        if let Some(known) = &known {
            self.record_sign_in(known, expires_ms).await;
        }
        Ok(known)
    }

    /// The federated users who may still have a valid token. Removes the records of the others.
    pub(super) async fn signed_in_users(&self) -> Result<Vec<FederatedUser>> {
        let (now_ms, mut present) = (self.store.runtime().confirmed_wall().0, Vec::new());
        let stays = |visitor: &StoredSignIn| visitor.until_ms >= now_ms;
        for (name, visitor) in self.list::<StoredSignIn>().await? {
            match stays(&visitor) {
                true => present.push(visitor.federated_user),
                false => self.change_sign_in(&name, |one| Some(one).filter(stays)).await?,
            }
        }
        Ok(present)
    }

    /// Updates a stored user from `was` to `now`, unless it has since signed in with other groups.
    pub(super) async fn update_sign_in(
        &self,
        was: &FederatedUser,
        now: Option<&FederatedUser>,
    ) -> Result<()> {
        // Under another name the next round would not find it.
        let now = now.filter(|now| name_of(now) == name_of(was));
        let follow = |visitor: StoredSignIn| match visitor.federated_user == *was {
            true => now.map(|now| StoredSignIn { federated_user: now.clone(), ..visitor }),
            false => Some(visitor),
        };
        let name = name_of(was);
        let before = self.read::<StoredSignIn>(&name).await?;
        self.change_sign_in(&name, follow).await?;
        if now.is_none() {
            tracing::info!(
                owner = was.name,
                "temporary credentials revoked because their owner is no longer in the LDAP \
                 directory"
            );
        }
        self.publish().await?;
        if let Some(before) = before
            && self.signed_in_user(was, &before.visit).await?.is_none()
            && let Err(error) = self.revoke_at_peers(&before.visit, before.until_ms).await
        {
            tracing::warn!(owner = was.name, %error, "could not record a revocation for the other sites; they revoke the credentials at their own next LDAP sync");
        }
        Ok(())
    }

    async fn change_sign_in(
        &self,
        name: &str,
        change: impl Fn(StoredSignIn) -> Option<StoredSignIn>,
    ) -> Result<()> {
        match self.change::<_, Infallible>(name, |visitor| Ok(visitor.and_then(&change))).await {
            Ok(()) => Ok(()),
            Err(IdentityUpdateError::Failed(error)) => Err(error),
            Err(IdentityUpdateError::Refused(never)) => match never {},
        }
    }
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;
    use std::sync::Arc;
    use std::time::Duration;

    use basalt_sets::wrapping::WrappingKeys;
    use basalt_store::Store;
    use basalt_store::testing::{TestStore, WALL_START_MS};
    use futures_util::future::join;

    use super::*;

    const EXPIRES_MS: u64 = WALL_START_MS as u64 + 3_600_000;

    fn core(store: Store) -> Identities {
        let wrapping = WrappingKeys::new([7; 32], Vec::new());
        Identities::new(store, "root", Rc::default(), wrapping, Arc::default())
    }

    fn member_of(groups: &[&str]) -> FederatedUser {
        let (directory, user) = ("directory".into(), "ann".into());
        let groups = groups.iter().map(|group| group.to_string()).collect();
        let source = Source::Ldap { directory, user, groups };
        FederatedUser { name: "uid=ann".into(), source, says: BTreeMap::new() }
    }

    #[test]
    fn a_sign_in_that_has_timed_out_does_not_restore_its_older_groups() {
        let world = TestStore::new(1, WALL_START_MS).upgraded();
        let near = core(world.store.clone());
        let slow = core(world.distant_core(Duration::from_secs(3)));
        let runtime = world.runtime.clone();
        world.simulation.block_on(&world.runtime, async move {
            let (old, new) = (member_of(&["admins"]), member_of(&["readers"]));
            let later = async {
                runtime.sleep(RECORD_TIMEOUT).await;
                near.record_sign_in(&new, EXPIRES_MS).await.unwrap()
            };
            let (first, visit) = Box::pin(join(slow.record_sign_in(&old, EXPIRES_MS), later)).await;
            assert_eq!(first, None);
            runtime.sleep(Duration::from_secs(120)).await;
            assert_eq!(near.signed_in_user(&new, &visit).await.unwrap(), Some(new));
        });
    }

    #[test]
    fn a_sign_in_that_has_timed_out_still_removes_groups_from_existing_sessions() {
        let world = TestStore::new(1, WALL_START_MS).upgraded();
        let near = core(world.store.clone());
        let slow = core(world.distant_core(Duration::from_secs(2)));
        let runtime = world.runtime.clone();
        world.simulation.block_on(&world.runtime, async move {
            let (old, new) = (member_of(&["admins", "readers"]), member_of(&["readers"]));
            let visit = near.record_sign_in(&old, EXPIRES_MS).await.unwrap();
            assert_eq!(near.signed_in_user(&old, &visit).await.unwrap(), Some(old));
            assert_eq!(slow.record_sign_in(&new, EXPIRES_MS).await, None);
            // Less than the minute after which the cache expires anyway.
            runtime.sleep(Duration::from_secs(45)).await;
            assert_eq!(near.signed_in_user(&new, &visit).await.unwrap(), Some(new));
        });
    }
}
