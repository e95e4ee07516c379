//! Admin calls that list and describe access keys.

use std::collections::{BTreeMap, BTreeSet};

use basalt_admin_types::access_keys::{KeyInfo, UserKeys};
use basalt_encoding::admin::error::{AdminError, Reason};
use basalt_encoding::date::iso;
use basalt_iam::identity::{AccessKey, SessionFilter, User};
use basalt_iam::policy::{Action, DENIAL, Json, combined};
use basalt_iam::providers::FederatedUser;
use serde_json::value::RawValue;

use super::{no_such_key, temporary};
use crate::calls::iam::policies::{self, indented, read};
use crate::calls::iam::{Context, Result, groups, users};
use crate::calls::listing::{JsonItems, json};

const NO_POLICY: &str = "{\n \"Version\": \"\",\n \"Statement\": null\n}";

/// `mc admin accesskey info`, under the call's older name.
pub(crate) async fn service_account(context: &Context<'_>) -> Result<String> {
    let name = context.parameters.one("accessKey");
    let key =
        context.identities.read_even_if_locked::<AccessKey>(name).await?.ok_or_else(no_such_key)?;
    context.asking.check_about(&key.parent, Action::ListServiceAccounts)?;
    Ok(json(&whole(context, &key).await?))
}

pub(crate) async fn access_key(context: &Context<'_>) -> Result<String> {
    let asking = context.asking;
    let name = match context.parameters.one("accessKey") {
        "" => asking.access_key,
        name => name,
    };
    let (key, kind) = match context.identities.read_even_if_locked::<AccessKey>(name).await? {
        Some(key) => (Some(key), "Service Account"),
        None => (temporary::find(context, name).await?, "STS"),
    };
    let Some(key) = key else {
        // A caller who may not list keys must not learn which exist.
        asking.check(&[Action::ListServiceAccounts])?;
        let what = "Specified access key does not exist";
        return Err(AdminError::because(Reason::NoSuchAccessKey, what).into());
    };
    asking.check_about(&key.parent, Action::ListServiceAccounts)?;
    let mut info = whole(context, &key).await?;
    info.access_key = name.to_owned();
    info.user_type = kind.to_owned();
    info.user_provider = "builtin".to_owned();
    Ok(json(&info))
}

/// `mc admin user sts info`.
pub(crate) async fn temporary_key(context: &Context<'_>) -> Result<String> {
    let key = temporary::find(context, context.parameters.one("accessKey")).await?;
    Ok(json(&whole(context, &key.ok_or(Reason::NoSuchAccessKey)?).await?))
}

pub(crate) async fn list(context: &Context<'_>) -> Result<String> {
    let asking = context.asking;
    let user = match context.parameters.one("user") {
        "" => asking.user,
        itself if itself == asking.access_key => asking.user,
        other => other,
    };
    asking.check_about(user, Action::ListServiceAccounts)?;
    Ok(format!(r#"{{"accounts":{}}}"#, keys_of_one(context, user).await?.into_list()))
}

/// The service accounts of one user, in their [`short`] form.
pub(super) async fn keys_of_one(context: &Context<'_>, user: &str) -> Result<JsonItems> {
    let mut keys = context.identities.records::<AccessKey>().await?.containing(&[user]);
    let mut found = JsonItems::default();
    while let Some((name, key)) = keys.next().await? {
        if key.parent == user {
            found.push(&short(&name, &key), context.memory)?;
        }
    }
    Ok(found)
}

/// `mc admin accesskey list`: for the named users, all users, or the caller.
pub(crate) async fn of_users(context: &Context<'_>) -> Result<String> {
    let (asking, identities) = (context.asking, context.identities);
    let named: Vec<&str> = context.parameters.all("users").collect();
    let asks_all = context.parameters.one("all") == "true";
    let mut listed_users = BTreeSet::new();
    match (asks_all, &named[..]) {
        (true, []) => {
            asking.check_for_all(&[Action::ListUsers])?;
            asking.check_for_all(&[Action::ListServiceAccounts])?;
            listed_users.extend(identities.records::<User>().await?.names(|_| true).await?);
            listed_users.insert(identities.root().to_owned());
        }
        (true, _) => {
            return Err(conflicting_user_filters().into());
        }
        (false, []) => {
            asking.check_about(asking.user, Action::ListServiceAccounts)?;
            listed_users.insert(asking.user.to_owned());
        }
        (false, named) => {
            for name in named {
                let user = if *name == asking.access_key { asking.user } else { name };
                asking.check_about(user, Action::ListServiceAccounts)?;
                let is_itself = asking.federated_user.is_some() && user == asking.user;
                if is_itself
                    || identities.is_root(user)
                    || identities.read_even_if_locked::<User>(user).await?.is_some()
                {
                    listed_users.insert(user.to_owned());
                }
            }
        }
    }
    keys_of(context, listed_users).await
}

pub(super) fn conflicting_user_filters() -> AdminError {
    AdminError::because(Reason::InvalidRequest, "specify either all users or named users, not both")
}

/// The access keys of these users, filtered by the requested list type.
pub(super) async fn keys_of(context: &Context<'_>, users: BTreeSet<String>) -> Result<String> {
    let (with_keys, with_temporary, with_empty) = match context.parameters.one("listType") {
        "users-only" => (false, false, true),
        "all" => (true, true, true),
        "svcacc-only" => (true, false, false),
        "sts-only" => (false, true, false),
        _ => return Err(AdminError::because(Reason::InvalidRequest, "invalid list type").into()),
    };
    let (identities, memory) = (context.identities, context.memory);
    users.iter().try_for_each(|user| memory.add_entry(user.len()))?;
    let mut by_user: BTreeMap<String, [JsonItems; 2]> =
        users.into_iter().map(|user| (user, Default::default())).collect();
    if with_keys {
        let mut records = identities.records::<AccessKey>().await?;
        if by_user.len() <= 2 {
            records = records.containing(&by_user.keys().map(String::as_str).collect::<Vec<_>>());
        }
        while let Some((name, key)) = records.next().await? {
            if let Some([keys, _]) = by_user.get_mut(&key.parent) {
                keys.push(&short(&name, &key), memory)?;
            }
        }
    }
    if with_temporary {
        let holder = by_user.keys().next().filter(|_| by_user.len() == 1).cloned();
        let filter = SessionFilter { holder, access_key: None };
        for (name, key) in temporary::keys(context, &filter).await? {
            if let Some([_, keys]) = by_user.get_mut(&key.parent) {
                keys.push(&short(&name, &key), memory)?;
            }
        }
    }
    let mut all = JsonItems::default();
    for (user, keys) in by_user {
        if with_empty || !keys.iter().all(JsonItems::is_empty) {
            let list = |keys: JsonItems| RawValue::from_string(keys.into_list_or_null());
            let [service_accounts, sts_keys] =
                keys.map(|it| list(it).expect("it was written here"));
            let keys = UserKeys { service_accounts, sts_keys };
            all.push_text(&format!("{}:{}", json(&user), json(&keys)));
        }
    }
    Ok(all.into_object())
}

pub(super) fn short(name: &str, key: &AccessKey) -> KeyInfo {
    let expiration = iso(key.expires_ms.unwrap_or(0));
    KeyInfo { access_key: name.to_owned(), expiration, ..common(key) }
}

async fn whole(context: &Context<'_>, key: &AccessKey) -> Result<KeyInfo> {
    let policy = match (&key.policy, &key.federated_user) {
        (Some(document), _) => read(document),
        (None, Some(federated_user)) => of_federated_user(context, federated_user).await?,
        (None, None) => of_parent(context, &key.parent).await?,
    };
    let policy = match key.policy.is_none() && policy == combined([]) {
        // MinIO's document for no policy. Tools compare it with the one they would set.
        true => NO_POLICY.to_owned(),
        false => indented(&policy),
    };
    let expiration = key.expires_ms.map(iso).unwrap_or_default();
    Ok(KeyInfo { policy, expiration, ..common(key) })
}

fn common(key: &AccessKey) -> KeyInfo {
    KeyInfo {
        parent_user: key.parent.clone(),
        account_status: if key.enabled { "on" } else { "off" }.to_owned(),
        implied_policy: key.policy.is_none(),
        name: key.name.clone(),
        description: key.description.clone(),
        ..KeyInfo::default()
    }
}

/// The policy that applies to a key without its own.
pub(crate) async fn of_parent(context: &Context<'_>, parent: &str) -> Result<Json> {
    let mut names = Vec::new();
    if context.identities.is_root(parent) {
        names.push("consoleAdmin".to_owned());
    } else {
        let user = users::find(context, parent).await?;
        names.extend(user.policies);
        for group in &user.groups {
            let group = groups::find(context, group).await?;
            if !group.enabled {
                return Ok(read(DENIAL));
            }
            names.extend(group.policies);
        }
    }
    together(context, names).await
}

/// As [`of_parent`]; of a provider that is gone, nothing.
pub(crate) async fn of_federated_user(
    context: &Context<'_>,
    federated_user: &FederatedUser,
) -> Result<Json> {
    let names = context.identities.federated_policy_names(federated_user).await?;
    together(context, names.unwrap_or_default()).await
}

async fn together(context: &Context<'_>, mut names: Vec<String>) -> Result<Json> {
    names.sort_unstable();
    names.dedup();
    let mut documents = Vec::with_capacity(names.len());
    for name in names {
        documents.extend(policies::find(context, &name).await?.map(|kept| read(&kept.document)));
    }
    Ok(combined(documents))
}
