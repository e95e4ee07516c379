//! Lists the service accounts of OpenID users (`mc idp openid accesskey ls`). The list is built
//! from the accounts, so it omits users who have none.

use std::collections::BTreeMap;

use basalt_encoding::admin::error::Reason;
use basalt_iam::identity::AccessKey;
use basalt_iam::policy::Action;
use basalt_iam::providers::Source;

use super::list::{conflicting_user_filters, short};
use crate::calls::iam::{Context, Result};
use crate::calls::listing::{JsonItems, json};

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
    let mut listed = JsonItems::default();
    for provider in &context.identities.providers().await?.openid {
        let name = called(&provider.name);
        if parameters.one("allConfigs") != "true" && name != called(parameters.one("configName")) {
            continue;
        }
        let people = match parameters.one("listType") {
            "sts-only" => JsonItems::default(),
            _ => people_of(context, &provider.fingerprint(), is_meant).await?,
        };
        let (name, people) = (json(&name), people.into_list());
        listed.push_text(&format!(r#"{{"configName":{name},"users":{people}}}"#));
    }
    if listed.is_empty() {
        return Err(Reason::NoSuchTarget.into());
    }
    Ok(listed.into_list())
}

/// The users of one provider that `is_meant` selects by name and subject, each with its keys.
async fn people_of(
    context: &Context<'_>,
    fingerprint: &str,
    is_meant: impl Fn(&str, &str) -> bool,
) -> Result<JsonItems> {
    let mut people: BTreeMap<(String, String), JsonItems> = BTreeMap::new();
    let mut records = context.identities.records::<AccessKey>().await?;
    while let Some((access_key, key)) = records.next().await? {
        if let Some(federated_user) = &key.federated_user
            && let Source::OpenId { provider, subject, .. } = &federated_user.source
            && provider == fingerprint
            && is_meant(&federated_user.name, subject)
        {
            let keys = people.entry((federated_user.name.clone(), subject.clone())).or_default();
            if keys.is_empty() {
                context.memory.add_entry(federated_user.name.len() + subject.len())?;
            }
            keys.push(&short(&access_key, &key), context.memory)?;
        }
    }
    let (mut all, with_keys) =
        (JsonItems::default(), context.parameters.one("listType") != "users-only");
    for ((name, subject), keys) in people {
        let keys = if with_keys { keys } else { JsonItems::default() }.into_list_or_null();
        let (name, subject) = (json(&name), json(&subject));
        all.push_text(&format!(
            r#"{{"ID":{subject},"minioAccessKey":{name},"serviceAccounts":{keys}}}"#
        ));
    }
    Ok(all)
}

fn called(provider: &str) -> &str {
    if provider.is_empty() { "_" } else { provider }
}
