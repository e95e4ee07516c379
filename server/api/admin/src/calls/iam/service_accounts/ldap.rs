//! Service accounts of LDAP users (`mc idp ldap accesskey`).
//!
//! A signed-in user creates their own; an administrator creates them for others by login name.
//! Permissions come from the groups that the directory last reported and from the current policies.

use std::collections::BTreeSet;

use basalt_encoding::admin::error::{AdminError, Reason};
use basalt_iam::admin_caller::AdminCaller;
use basalt_iam::identity::{AccessKey, DirectoryEntry};
use basalt_iam::policy::Action;
use basalt_iam::providers::ldap::{Directory, Dn, Entry};
use basalt_iam::providers::{FederatedUser, Providers, Source};

use super::list::{conflicting_user_filters, keys_of, keys_of_one};
use super::{AddServiceAccountRequest, make};
use crate::calls::iam::{Context, Result, parse};
use crate::calls::listing::JsonItems;

/// The caller, if it is an LDAP user and `name` is empty or its access key, distinguished name or
/// login name. A stored user of the same name is a different identity.
fn itself<'a>(asking: &'a AdminCaller<'_>, name: &str) -> Option<&'a FederatedUser> {
    let federated_user = asking.federated_user?;
    let Source::Ldap { user, .. } = &federated_user.source else { return None };
    let names = ["", asking.access_key, &federated_user.name, user];
    names.contains(&name).then_some(federated_user)
}

fn directory(providers: &Providers) -> Result<&Directory, AdminError> {
    providers.ldap.as_ref().ok_or(Reason::DirectoryMissing.into())
}

fn unanswered(error: basalt_iam::providers::Error) -> AdminError {
    AdminError::because(Reason::DirectoryUnanswered, error)
}

fn unknown() -> AdminError {
    AdminError::because(Reason::NoSuchUser, "Specified user does not exist on LDAP server")
}

/// The directory's current entry with this distinguished name and the login name `user`.
pub(crate) async fn still_known(
    context: &Context<'_>,
    dn: &str,
    user: &str,
) -> Result<FederatedUser> {
    let providers = context.identities.providers().await?;
    let found =
        context.directories.known(directory(&providers)?, user).await.map_err(unanswered)?;
    let dn = Dn::parse(dn).map(|dn| dn.to_string());
    Ok(found.filter(|found| Some(&found.name) == dn.as_ref()).ok_or_else(unknown)?)
}

/// Looks the user up again, so that stale credentials cannot create a lasting key for a user who
/// has left the directory or a group.
pub(super) async fn refresh_ldap_user(
    context: &Context<'_>,
    federated_user: Option<&FederatedUser>,
) -> Result<Option<FederatedUser>> {
    match federated_user {
        Some(FederatedUser { name, source: Source::Ldap { user, .. }, .. }) => {
            still_known(context, name, user).await.map(Some)
        }
        other => Ok(other.cloned()),
    }
}

pub(crate) async fn add(context: &Context<'_>, body: &[u8]) -> Result<String> {
    let wanted: AddServiceAccountRequest = parse(body)?;
    let (asking, name) = (context.asking, wanted.target_user.as_str());
    let providers = context.identities.providers().await?;
    let directory = directory(&providers)?;
    if let Some(federated_user) = itself(asking, name) {
        let now = refresh_ldap_user(context, Some(federated_user)).await?;
        return make(context, &wanted, &federated_user.name, now.as_ref()).await;
    }
    asking.check(&[Action::CreateServiceAccount])?;
    if Dn::parse(name).is_some() {
        return Err(Reason::LoginNameExpected.into());
    }
    // The caller is not an LDAP user.
    if name.is_empty() || name == asking.access_key {
        return Err(unknown().into());
    }
    let found = context.directories.known(directory, name).await.map_err(unanswered)?;
    let federated_user = found.ok_or_else(unknown)?;
    if context.identities.federated_policies(&federated_user).await?.is_empty() {
        let (who, groups) = (&federated_user.name, federated_user.groups().join("`,`"));
        let what = format!("No policy set for user `{who}` or any of their groups: `{groups}`");
        return Err(AdminError::because(Reason::NoSuchUser, what).into());
    }
    make(context, &wanted, &federated_user.name, Some(&federated_user)).await
}

/// The distinguished name of the user whose keys are requested, if the caller may see them.
async fn named(context: &Context<'_>, directory: &Directory, name: &str) -> Result<Option<String>> {
    let asking = context.asking;
    if let Some(federated_user) = itself(asking, name) {
        asking.check_about(&federated_user.name, Action::ListServiceAccounts)?;
        return Ok(Some(federated_user.name.clone()));
    }
    asking.check(&[Action::ListServiceAccounts])?;
    if name.is_empty() {
        return Ok(None);
    }
    let found = context.directories.find(directory, Entry::User, name).await;
    Ok(found.map_err(unanswered)?)
}

/// Lists the keys of the named users, of all users, or of the caller.
pub(crate) async fn list(context: &Context<'_>) -> Result<String> {
    let (asking, identities) = (context.asking, context.identities);
    let providers = identities.providers().await?;
    let directory = directory(&providers)?;
    let asked: Vec<&str> = context.parameters.all("userDNs").collect();
    let mut people = BTreeSet::new();
    match (context.parameters.one("all") == "true", &asked[..]) {
        (true, []) => {
            asking.check_for_all(&[Action::ListUsers])?;
            asking.check_for_all(&[Action::ListServiceAccounts])?;
            let entries = identities.records::<DirectoryEntry>().await?;
            people.extend(entries.names(|entry| !entry.is_group).await?);
            let is_of_directory = |key: &AccessKey| {
                let federated_user = key.federated_user.as_ref();
                federated_user.is_some_and(|federated_user| {
                    matches!(federated_user.source, Source::Ldap { .. })
                })
            };
            let mut keys = identities.records().await?;
            while let Some((_, key)) = keys.next().await? {
                people.extend(is_of_directory(&key).then_some(key.parent));
            }
        }
        (true, _) => return Err(conflicting_user_filters().into()),
        (false, []) => people.extend(named(context, directory, "").await?),
        (false, names) => {
            for name in names {
                people.extend(named(context, directory, name).await?);
            }
        }
    }
    keys_of(context, people).await
}

/// As [`list`], as older clients ask.
pub(crate) async fn of_one(context: &Context<'_>) -> Result<String> {
    let providers = context.identities.providers().await?;
    let dn = named(context, directory(&providers)?, context.parameters.one("userDN")).await?;
    let dn = dn.ok_or_else(unknown)?;
    let keys = match context.parameters.one("listType") {
        "sts-only" => JsonItems::default(),
        _ => keys_of_one(context, &dn).await?,
    };
    Ok(format!(r#"{{"serviceAccounts":{},"stsKeys":null}}"#, keys.into_list_or_null()))
}
