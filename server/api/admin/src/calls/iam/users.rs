//! Admin calls for local users, each of whom has an access key, a secret key, policies and groups.

use basalt_admin_types::identities::UserInfo;
use basalt_encoding::admin::error::{AdminError, Reason};
use basalt_encoding::date::iso;
use basalt_encoding::secret::Secret;
use basalt_iam::identity::{AccessKey, Sessions, User};
use basalt_iam::policy::{USER_NAMES, is_user_name};
use serde::Deserialize;

use super::{Context, Result, parse, status, status_text};
use crate::calls::listing::{JsonItems, json};

const SECRET_CHARACTERS_MIN: usize = 8;

/// The body of an add-user request. A policy in it is ignored: otherwise users who may change their
/// own secret could grant themselves one.
#[derive(Deserialize)]
struct AddUserRequest {
    #[serde(default, rename = "secretKey")]
    secret: String,
    #[serde(default)]
    status: String,
}

pub(crate) fn check_secret(secret: &str) -> Result<(), AdminError> {
    match secret.chars().count() >= SECRET_CHARACTERS_MIN {
        true => Ok(()),
        false => {
            let what = format!("it must have at least {SECRET_CHARACTERS_MIN} characters");
            Err(AdminError::because(Reason::SecretInvalid, what))
        }
    }
}

pub(crate) fn check_access_key(name: &str) -> Result<(), AdminError> {
    if name.len() < 3 {
        let what = "it must have at least 3 characters";
        return Err(AdminError::because(Reason::AccessKeyInvalid, what));
    }
    match is_user_name(name) {
        true => Ok(()),
        false => {
            let what = format!("it must have {USER_NAMES}");
            Err(AdminError::because(Reason::AccessKeyInvalid, what))
        }
    }
}

/// Builds a new user, or the existing user with a new secret.
pub(super) fn put(
    before: Option<User>,
    secret: &str,
    state: &str,
    now_ms: u64,
    birth: u64,
) -> Result<User, AdminError> {
    check_secret(secret)?;
    let enabled = !state.is_empty() && status(state)?;
    // Temporary credentials of an earlier user of this name must not be valid.
    let new = || User { revoked_ms: now_ms, birth: Some(birth), ..User::default() };
    let secret = Secret::new(secret);
    Ok(User { secret, enabled, updated_ms: now_ms, ..before.unwrap_or_else(new) })
}

/// Fails if a service account has this name. Any user can choose such a name, so the error explains
/// how to reclaim it.
pub(super) async fn check_no_access_key(context: &Context<'_>, name: &str) -> Result<()> {
    let Some(key) = context.identities.read_even_if_locked::<AccessKey>(name).await? else {
        return Ok(());
    };
    let message = format!(
        "The name {name} is in use by an access key of {}. Remove that key (mc admin accesskey \
         rm), or choose another name.",
        key.parent
    );
    Err(basalt_encoding::admin::error::AdminError {
        reason: Reason::Reserved,
        message: message.into(),
    }
    .into())
}

pub(super) async fn add(context: &Context<'_>, body: &[u8]) -> Result<()> {
    let (name, asking) = (context.parameters.one("accessKey"), context.asking);
    let wanted: AddUserRequest = parse(body)?;
    check_access_key(name)?;
    // A further key of a user does not change the user's own secret.
    let is_of_own_user = asking.user == name && asking.access_key != name;
    if (context.is_reserved)(name) || is_of_own_user {
        return Err(Reason::Reserved.into());
    }
    check_no_access_key(context, name).await?;
    let put = |before: Option<User>| {
        // This core's cache may not yet show that the user was just locked out.
        let is_as_it_signed = |user: &User| user.enabled && user.secret == *context.secret;
        if asking.access_key == name && !before.as_ref().is_some_and(is_as_it_signed) {
            return Err(Reason::AccessDenied.into());
        }
        put(before, &wanted.secret, &wanted.status, context.now_ms, context.identities.new_birth())
            .map(Some)
    };
    context.change::<User>(name, put).await?;
    context.publish().await
}

/// Removes a user and invalidates its service accounts, including those created concurrently.
pub(super) async fn remove(context: &Context<'_>) -> Result<()> {
    let name = context.parameters.one("accessKey");
    if (context.is_reserved)(name) || name == context.asking.user {
        return Err(Reason::NotAllowed.into());
    }
    find(context, name).await?;
    remove_keys(context, name).await?;
    context.change::<Sessions>(name, |_| Ok(None)).await?;
    context.change::<User>(name, |_| Ok(None)).await?;
    remove_keys(context, name).await?;
    context.publish().await
}

async fn remove_keys(context: &Context<'_>, parent: &str) -> Result<()> {
    let is_its = |key: &AccessKey| key.parent == parent;
    let keys = context.identities.records().await?.containing(&[parent]);
    for access_key in &keys.names(is_its).await? {
        context.change(access_key, |before| Ok(before.filter(|key| !is_its(key)))).await?;
    }
    Ok(())
}

pub(super) async fn set_status(context: &Context<'_>) -> Result<()> {
    let name = context.parameters.one("accessKey");
    if name == context.asking.user {
        let what = "users cannot enable or disable themselves";
        return Err(AdminError::because(Reason::InvalidArgument, what).into());
    }
    let enabled = status(context.parameters.one("status"))?;
    let set = |before: Option<User>| {
        let user = before.ok_or_else(no_such_user)?;
        Ok(Some(User { enabled, updated_ms: context.now_ms, ..user }))
    };
    context.change(name, set).await?;
    context.publish().await
}

pub(super) async fn info(context: &Context<'_>) -> Result<String> {
    let user = find(context, context.parameters.one("accessKey")).await?;
    Ok(json(&user_info(&user)))
}

pub(super) async fn list(context: &Context<'_>) -> Result<String> {
    let (mut users, mut all) = (context.identities.records().await?, JsonItems::default());
    while let Some((name, user)) = users.next().await? {
        all.insert(&name, &user_info(&user), context.memory)?;
    }
    Ok(all.into_object())
}

/// The user of that name.
pub(super) async fn find(context: &Context<'_>, name: &str) -> Result<User> {
    match context.identities.read_even_if_locked::<User>(name).await? {
        Some(user) => Ok(user),
        None if context.identities.read_even_if_locked::<AccessKey>(name).await?.is_some() => {
            Err(Reason::NotAllowed.into())
        }
        None => Err(no_such_user().into()),
    }
}

pub(super) fn no_such_user() -> AdminError {
    AdminError::because(Reason::NoSuchUser, "Specified user does not exist")
}

fn user_info(user: &User) -> UserInfo {
    UserInfo {
        status: status_text(user.enabled).to_owned(),
        updated_at: iso(user.updated_ms),
        policy_name: user.policies.join(","),
        member_of: user.groups.clone(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn changing_a_secret_keeps_the_users_policies_and_groups() {
        let before = put(None, "longenough", "enabled", 1, 7).expect("a user");
        assert!(before.enabled && before.policies.is_empty() && before.groups.is_empty());
        let before = User { policies: vec!["p".into()], groups: vec!["g".into()], ..before };
        let after = put(Some(before.clone()), "another-one", "disabled", 2, 7);
        let secret = Secret::new("another-one");
        assert_eq!(after, Ok(User { secret, enabled: false, updated_ms: 2, ..before }));
    }

    #[test]
    fn secrets_access_keys_and_statuses_are_validated() {
        let refused = |secret, state| put(None, secret, state, 1, 7).expect_err("refused").reason;
        assert_eq!(refused("7777777", "enabled"), Reason::SecretInvalid);
        assert_eq!(refused("longenough", "perhaps"), Reason::InvalidArgument);
        let unsaid = put(None, "longenough", "", 1, 7).expect("a user");
        assert!(!unsaid.enabled, "who does not say so switches nobody on");
        for (name, is_good) in [("abc", true), ("a@b.c", true), ("ab", false), ("a/b/c", false)] {
            assert_eq!(check_access_key(name).is_ok(), is_good, "{name}");
        }
    }

    /// A known class: users gave themselves a policy where they may change their own secret.
    #[test]
    fn a_policy_in_the_add_user_body_is_ignored() {
        let body = br#"{"secretKey": "longenough", "status": "enabled", "policy": "consoleAdmin"}"#;
        let AddUserRequest { secret, status } = parse(body).expect("read");
        assert!(put(None, &secret, &status, 1, 7).expect("a user").policies.is_empty());
    }

    #[test]
    fn user_info_has_the_format_clients_expect() {
        let user = put(None, "longenough", "enabled", 0, 7).expect("a user");
        let at = "1970-01-01T00:00:00.000Z";
        assert_eq!(json!(user_info(&user)), json!({"status": "enabled", "updatedAt": at}));
        let policies = vec!["a".to_owned(), "b".to_owned()];
        let user = User { enabled: false, policies, groups: vec!["g".into()], ..user };
        let expected = json!({
            "status": "disabled", "updatedAt": at, "policyName": "a,b", "memberOf": ["g"],
        });
        assert_eq!(json!(user_info(&user)), expected);
    }
}
