//! Lists the service accounts of OpenID users (`mc idp openid accesskey ls`). The list is built
//! from the accounts, so it omits users who have none.

use std::collections::BTreeMap;

use basalt_iam::identity::AccessKey;
use basalt_iam::policy::Action;
use basalt_iam::providers::Source;
use basalt_wire::admin::error::Reason;
use serde_json::{Value, json};

use super::list::{conflicting_user_filters, short};
use crate::calls::iam::{Context, Result};

/// Lists the keys of the named users, of all users, or of the caller, by provider.
pub(crate) async fn list(context: &Context<'_>) -> Result<String> {
    let (asking, parameters) = (context.asking, context.parameters);
    let named: Vec<&str> = parameters.all("users").collect();
    let asks_all = parameters.one("all") == "true";
    let asks_own = !asks_all && named.iter().all(|name| *name == asking.user);
    if asks_all && !named.is_empty() {
        return Err(conflicting_user_filters().into());
    }
    if asks_all {
        asking.check_for_all(&[Action::ListUsers])?;
    }
    match asks_own {
        true => asking.check_about(asking.user, Action::ListServiceAccounts)?,
        false => asking.check_for_all(&[Action::ListServiceAccounts])?,
    }
    // A stored user may have the same name as a different user of a provider.
    let is_meant = |name: &str, subject: &str| match asks_own {
        true => name == asking.user,
        false => asks_all || named.contains(&name) || named.contains(&subject),
    };
    let keys = match parameters.one("listType") {
        "sts-only" => Vec::new(),
        _ => context.identities.list::<AccessKey>().await?,
    };
    let mut told = Vec::new();
    for provider in &context.identities.providers().await?.openid {
        let name = called(&provider.name);
        if parameters.one("allConfigs") != "true" && name != called(parameters.one("configName")) {
            continue;
        }
        let fingerprint = provider.fingerprint();
        let mut people: BTreeMap<(&str, &str), Vec<Value>> = BTreeMap::new();
        for (access_key, key) in &keys {
            if let Some(guest) = &key.guest
                && let Source::OpenId { provider, subject, .. } = &guest.source
                && *provider == fingerprint
                && is_meant(&guest.name, subject)
            {
                people.entry((&guest.name, subject)).or_default().push(short(access_key, key));
            }
        }
        let people = people.into_iter().map(|((name, subject), keys)| {
            let keys = (parameters.one("listType") != "users-only").then_some(keys);
            json!({ "minioAccessKey": name, "ID": subject, "serviceAccounts": keys })
        });
        told.push(json!({ "configName": name, "users": people.collect::<Value>() }));
    }
    if told.is_empty() {
        return Err(Reason::NoSuchTarget.into());
    }
    Ok(Value::from(told).to_string())
}

fn called(provider: &str) -> &str {
    if provider.is_empty() { "_" } else { provider }
}
