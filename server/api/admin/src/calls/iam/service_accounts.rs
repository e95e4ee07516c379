//! Further access keys of a user or of root, which MinIO calls service accounts. [`list`] says what there is,
//! [`ldap`] and [`openid`] are about those of federated users, [`temporary`] about those that end by themselves.
//!
//! Users may create, view and remove their own unless a policy denies it. A service account never
//! has more permissions than its parent or its creator. Only root creates service accounts for
//! root. If a key that is restricted by a policy creates one for its own user, the new key has the
//! same restriction and expires no later.

pub(super) mod ldap;
pub(super) mod list;
pub(super) mod openid;
pub(crate) mod temporary;

use basalt_admin_types::access_keys::{CreatedKey, Credentials};
use basalt_encoding::admin::error::{AdminError, Reason};
use basalt_encoding::date::iso;
use basalt_encoding::secret::{ACCESS_KEY_CHARACTERS, SECRET_CHARACTERS, Secret, random_text};
use basalt_iam::admin_caller::{ActionDetails, AdminCaller};
use basalt_iam::identity::{AccessKey, User};
use basalt_iam::policy::{Action, Json};
use basalt_iam::providers::FederatedUser;
use serde::Deserialize;

use super::policies::validate_identity_policy;
use super::users::{check_access_key, check_secret};
use super::{Context, Result, parse, status};
use crate::calls::listing::json;

const NAME_CHARACTERS_MAX: usize = 32;
const DESCRIPTION_BYTES_MAX: usize = 256;
const MINUTE_MS: u64 = 60 * 1000;
/// How long a key is good that is not good for ever.
const LIFE_MS_MIN: u64 = 15 * MINUTE_MS;
const LIFE_MS_MAX: u64 = 365 * 24 * 60 * MINUTE_MS;
#[derive(Deserialize, Default)]
#[serde(rename_all = "camelCase", default)]
struct AddServiceAccountRequest {
    target_user: String,
    access_key: String,
    secret_key: String,
    policy: Option<Json>,
    name: String,
    description: String,
    /// What the description was called once.
    comment: String,
    expiration: Option<String>,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "camelCase", default)]
struct UpdateServiceAccountRequest {
    #[serde(deserialize_with = "given")]
    new_policy: Option<Json>,
    new_secret_key: String,
    new_status: String,
    new_name: String,
    new_description: String,
    new_expiration: Option<String>,
}

/// Distinguishes `null` from an absent member.
fn given<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Option<Json>, D::Error> {
    Json::deserialize(deserializer).map(Some)
}

/// A service account's policy in stored form. An empty policy, which consoles send, means none.
pub(crate) fn policy(document: Json) -> Result<Option<String>, AdminError> {
    let is_empty = |value: &Json| match value {
        Json::Null => true,
        Json::Text(text) => text.is_empty(),
        Json::List(list) => list.is_empty(),
        _ => false,
    };
    match &document {
        Json::Null => Ok(None),
        Json::Object(members) if members.iter().all(|(_, value)| is_empty(value)) => Ok(None),
        _ => validate_identity_policy(document).map(|document| Some(document.to_string())),
    }
}

/// Parses an expiration time. The Unix epoch and Go's zero time both mean never.
pub(super) fn parse_key_expiration(text: Option<&str>) -> Result<Option<u64>, AdminError> {
    let Some(text) = text.filter(|text| !text.is_empty()) else { return Ok(None) };
    let ns = basalt_encoding::date::parse_iso_ns(text).ok_or_else(|| {
        AdminError::because(Reason::InvalidArgument, "the expiration is not an RFC 3339 timestamp")
    })?;
    let seconds = u64::try_from(ns / 1_000_000_000).unwrap_or(0);
    Ok((seconds > 0).then_some(seconds * 1000))
}

/// As [`parse_key_expiration`], of a key that is made or changed now.
fn expires(text: Option<&str>, now_ms: u64) -> Result<Option<u64>, AdminError> {
    let expires_ms = parse_key_expiration(text)?;
    // Clients count from their own clock and in whole seconds.
    let lives = now_ms + LIFE_MS_MIN - MINUTE_MS..=now_ms + LIFE_MS_MAX + MINUTE_MS;
    match expires_ms.is_none_or(|ms| lives.contains(&ms)) {
        true => Ok(expires_ms),
        false => {
            let what = "invalid service account expiration: must be 15 minutes to 365 days ahead";
            Err(AdminError::because(Reason::InvalidArgument, what))
        }
    }
}

/// The duration for policy conditions: a key without expiry exceeds every limit.
fn lasting(expires_ms: Option<u64>, now_ms: u64) -> ActionDetails {
    ActionDetails::Lasting(
        expires_ms.map_or(i64::MAX, |ms| ms.saturating_sub(now_ms).div_ceil(1000) as i64),
    )
}

fn check_texts(name: &str, description: &str) -> Result<(), AdminError> {
    let is_named = name.is_empty() || name.starts_with(|first: char| first.is_ascii_alphabetic());
    if !is_named || name.chars().count() > NAME_CHARACTERS_MAX {
        let what = "the name must begin with a letter and have at most 32 characters";
        return Err(AdminError::because(Reason::InvalidArgument, what));
    }
    if description.len() > DESCRIPTION_BYTES_MAX {
        let what = "the description must have at most 256 bytes";
        return Err(AdminError::because(Reason::InvalidArgument, what));
    }
    Ok(())
}

impl AddServiceAccountRequest {
    /// Whose the key is to be.
    fn user<'a>(&'a self, asking: &'a AdminCaller<'_>) -> &'a str {
        match self.target_user.as_str() {
            "" => asking.user,
            itself if itself == asking.access_key => asking.user,
            other => other,
        }
    }

    /// The key's name and secret: made where neither is given.
    fn credentials(&self) -> Result<(String, String), AdminError> {
        match (self.access_key.as_str(), self.secret_key.as_str()) {
            ("", "") => Ok((random_text(ACCESS_KEY_CHARACTERS), random_text(SECRET_CHARACTERS))),
            ("", _) => Err(Reason::AccessKeyMissing.into()),
            (_, "") => Err(Reason::SecretMissing.into()),
            (access_key, secret) => {
                check_access_key(access_key)?;
                check_secret(secret)?;
                Ok((access_key.to_owned(), secret.to_owned()))
            }
        }
    }
}

/// Fails if managing a key of `parent` would let the caller escalate its privileges.
pub(super) fn check_no_escalation(
    asking: &AdminCaller<'_>,
    parent: &str,
    is_root: bool,
) -> Result<(), AdminError> {
    if is_root && !asking.is_root {
        let what = "only root can manage root's access keys";
        return Err(AdminError::because(Reason::AccessDenied, what));
    }
    if asking.is_bound && parent == asking.user {
        let what = "an access key that is restricted by a policy cannot loosen or issue other keys of \
             its user";
        return Err(AdminError::because(Reason::AccessDenied, what));
    }
    Ok(())
}

pub(super) async fn add(context: &Context<'_>, body: &[u8]) -> Result<String> {
    let wanted: AddServiceAccountRequest = parse(body)?;
    let parent = wanted.user(context.asking);
    // A federated caller can own keys too. Other federated users are unknown here.
    let federated_user =
        context.asking.federated_user.filter(|federated_user| federated_user.name == parent);
    make(context, &wanted, parent, ldap::refresh_ldap_user(context, federated_user).await?.as_ref())
        .await
}

/// Creates a service account for a stored or federated user.
async fn make(
    context: &Context<'_>,
    wanted: &AddServiceAccountRequest,
    parent: &str,
    federated_user: Option<&FederatedUser>,
) -> Result<String> {
    let (asking, identities) = (context.asking, context.identities);
    let own = identities.read_even_if_locked::<AccessKey>(asking.access_key).await?;
    let own_end = own.as_ref().and_then(|key| key.expires_ms).filter(|_| parent == asking.user);
    let wanted_end = expires(wanted.expiration.as_deref(), context.now_ms)?;
    let expires_ms = wanted_end.into_iter().chain(own_end).min();
    asking.check_for(parent, Action::CreateServiceAccount, lasting(expires_ms, context.now_ms))?;
    let is_roots = federated_user.is_none() && identities.is_root(parent);
    let mut policy = match wanted.policy.clone() {
        Some(document) => policy(document)?,
        None => None,
    };
    match own.and_then(|key| key.policy) {
        // Made by one that is bound, for the same user: by the same bounds.
        Some(bounds) if policy.is_none() && asking.is_bound && parent == asking.user => {
            policy = Some(bounds);
        }
        _ => check_no_escalation(asking, parent, is_roots)?,
    }
    let is_user = !is_roots && federated_user.is_none();
    if is_user && identities.read_even_if_locked::<User>(parent).await?.is_none() {
        return Err(no_such_parent(parent).into());
    }
    let description = match wanted.description.as_str() {
        "" => &wanted.comment,
        description => description,
    };
    check_texts(&wanted.name, description)?;
    let (access_key, secret) = wanted.credentials()?;
    if (context.is_reserved)(&access_key) {
        return Err(Reason::Reserved.into());
    }
    if identities.read_even_if_locked::<User>(&access_key).await?.is_some() {
        return Err(Reason::AccessKeyTaken.into());
    }
    let key = AccessKey {
        parent: parent.to_owned(),
        of_root: is_roots,
        secret: Secret::new(secret.as_str()),
        enabled: true,
        policy,
        expires_ms,
        name: wanted.name.clone(),
        description: description.to_owned(),
        created_ms: context.now_ms,
        federated_user: federated_user.cloned(),
    };
    let put = |before: Option<AccessKey>| match before {
        None => Ok(Some(key.clone())),
        Some(_) => Err(Reason::AccessKeyTaken.into()),
    };
    context.change(&access_key, put).await?;
    // A user who was removed concurrently must leave no key to the next user of that name.
    if is_user && identities.read_even_if_locked::<User>(parent).await?.is_none() {
        context.change::<AccessKey>(&access_key, |_| Ok(None)).await?;
        return Err(no_such_parent(parent).into());
    }
    context.publish().await?;
    let expiration = iso(expires_ms.unwrap_or(0));
    let credentials = Credentials { access_key, secret_key: secret, expiration };
    Ok(json(&CreatedKey { credentials }))
}

pub(super) fn no_such_parent(name: &str) -> AdminError {
    AdminError {
        reason: Reason::NoSuchUser,
        message: format!("Specified target user {name} does not exist").into(),
    }
}

pub(super) async fn update(context: &Context<'_>, body: &[u8]) -> Result<()> {
    let changes: UpdateServiceAccountRequest = parse(body)?;
    check_texts(&changes.new_name, &changes.new_description)?;
    let expires_ms = match &changes.new_expiration {
        None => None,
        Some(text) => Some(expires(Some(text), context.now_ms)?),
    };
    let new_policy = match changes.new_policy {
        None => None,
        Some(document) => Some(policy(document)?),
    };
    if !changes.new_secret_key.is_empty() {
        check_secret(&changes.new_secret_key)?;
    }
    let enabled = match changes.new_status.as_str() {
        "" => None,
        text => Some(status(text)?),
    };
    if enabled == Some(true) {
        ldap::refresh_ldap_user(context, context.asking.federated_user).await?;
    }
    let own =
        context.identities.read_even_if_locked::<AccessKey>(context.asking.access_key).await?;
    let own_end = own.and_then(|key| key.expires_ms);
    let gives_time = expires_ms.is_some() || !changes.new_secret_key.is_empty();
    let put = |before: Option<AccessKey>| {
        let mut key = before.ok_or_else(no_such_key)?;
        check_no_escalation(context.asking, &key.parent, context.identities.is_root(&key.parent))?;
        if let Some(expires_ms) = expires_ms {
            let lasting = lasting(expires_ms, context.now_ms);
            context.asking.check_for(&key.parent, Action::UpdateServiceAccount, lasting)?;
        }
        if !changes.new_secret_key.is_empty() {
            key.secret = Secret::new(changes.new_secret_key.as_str());
        }
        for (there, new) in
            [(&mut key.name, &changes.new_name), (&mut key.description, &changes.new_description)]
        {
            if !new.is_empty() {
                there.clone_from(new);
            }
        }
        key.enabled = enabled.unwrap_or(key.enabled);
        key.expires_ms = expires_ms.unwrap_or(key.expires_ms);
        let outlasts = own_end.is_some_and(|own| key.expires_ms.is_none_or(|end| end > own));
        if gives_time && outlasts && key.parent == context.asking.user {
            let what = "an expiring access key cannot extend or take over a key that expires later; use the \
             parent user's credentials";
            return Err(AdminError::because(Reason::AccessDenied, what));
        }
        // What is not spoken of stays: a new name loosens nothing.
        if let Some(policy) = &new_policy {
            key.policy.clone_from(policy);
        }
        Ok(Some(key))
    };
    context.change(context.parameters.one("accessKey"), put).await?;
    context.publish().await
}

/// Removes a service account. Another user's key is reported as missing if the caller may not
/// remove it.
pub(super) async fn remove(context: &Context<'_>) -> Result<()> {
    let missing = || AdminError::from(Reason::NoSuchServiceAccount);
    let remove = |before: Option<AccessKey>| {
        let key = before.ok_or_else(missing)?;
        let allowed = context.asking.check_about(&key.parent, Action::RemoveServiceAccount);
        allowed.map_err(|_| missing())?;
        Ok(None)
    };
    context.change(context.parameters.one("accessKey"), remove).await?;
    context.publish().await
}

fn no_such_key() -> AdminError {
    AdminError::because(Reason::NoSuchServiceAccount, "Specified service account does not exist")
}

#[cfg(test)]
mod tests;
