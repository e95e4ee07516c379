//! Lists policy attachments by user, group or policy (`mc admin policy entities`).

use std::collections::{BTreeMap, BTreeSet};

use basalt_admin_types::identities::{GroupMapping, PolicyEntities, PolicyMapping, UserMapping};
use basalt_encoding::admin::call::Parameters;
use basalt_encoding::date::iso;
use basalt_iam::identity::{Group, User};

use crate::calls::iam::{Context, Result};

pub(crate) async fn report(context: &Context<'_>) -> Result<String> {
    let (identities, asked) = (context.identities, context.parameters);
    let groups = context.load(identities.records::<Group>().await?).await?;
    let policies: Vec<&str> = asked.all("policy").collect();
    let asks_some = asked.all("user").chain(asked.all("group")).next().is_some();
    let mut users: BTreeMap<String, User> = match (&policies[..], asks_some) {
        ([], true) => BTreeMap::new(),
        ([], false) => context.load(identities.records().await?).await?.into_iter().collect(),
        (policies, _) => context
            .load(identities.records().await?.containing(policies))
            .await?
            .into_iter()
            .collect(),
    };
    for name in asked.all("user") {
        let user = identities.read_even_if_locked::<User>(name).await?;
        users.extend(user.map(|user| (name.to_owned(), user)));
    }
    let users: Vec<(String, User)> = users.into_iter().collect();
    Ok(report_on(context, asked, &users, &groups))
}

pub(crate) fn report_on(
    context: &Context<'_>,
    asked: &Parameters,
    users: &[(String, User)],
    groups: &[(String, Group)],
) -> String {
    let response = PolicyEntities { timestamp: iso(context.now_ms), ..of(asked, users, groups) };
    serde_json::to_string(&response).expect("texts")
}

/// Without any name, the query covers all policies.
fn of(asked: &Parameters, users: &[(String, User)], groups: &[(String, Group)]) -> PolicyEntities {
    let [of_users, of_groups, of_policies] =
        ["user", "group", "policy"].map(|name| asked.all(name).collect::<BTreeSet<&str>>());
    let asks_all = of_users.is_empty() && of_groups.is_empty() && of_policies.is_empty();
    let group = |(name, group): &(String, Group)| {
        let policies = sorted(&group.policies);
        (!policies.is_empty()).then(|| GroupMapping { group: name.clone(), policies })
    };
    let user = |(name, user): &(String, User)| {
        let its_groups = groups.iter().filter(|(group, _)| user.groups.contains(group));
        let member_of_mappings: Vec<GroupMapping> = its_groups.filter_map(group).collect();
        let policies = sorted(&user.policies);
        let has_any = !policies.is_empty() || !member_of_mappings.is_empty();
        has_any.then(|| UserMapping { user: name.clone(), policies, member_of_mappings })
    };
    let mut policies: BTreeMap<&str, PolicyMapping> = BTreeMap::new();
    let is_shown = |policy: &&String| asks_all || of_policies.contains(policy.as_str());
    for (name, user) in users {
        for policy in user.policies.iter().filter(is_shown) {
            policies.entry(policy).or_default().users.push(name.clone());
        }
    }
    for (name, group) in groups {
        for policy in group.policies.iter().filter(is_shown) {
            policies.entry(policy).or_default().groups.push(name.clone());
        }
    }
    let named =
        |(policy, of): (&str, PolicyMapping)| PolicyMapping { policy: policy.to_owned(), ..of };
    PolicyEntities {
        timestamp: String::new(),
        user_mappings: users
            .iter()
            .filter(|(name, _)| of_users.contains(name.as_str()))
            .filter_map(user)
            .collect(),
        group_mappings: groups
            .iter()
            .filter(|(name, _)| of_groups.contains(name.as_str()))
            .filter_map(group)
            .collect(),
        policy_mappings: policies.into_iter().map(named).collect(),
    }
}

fn sorted(names: &[String]) -> Vec<String> {
    let mut names = names.to_vec();
    names.sort_unstable();
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn mappings_are_listed_in_both_directions() {
        let user = |name: &str, policies, groups| {
            let (policies, groups) = (texts(policies), texts(groups));
            (name.to_owned(), User { policies, groups, ..User::default() })
        };
        let users = [user("alice", "q p", "team"), user("bob", "", "team"), user("carol", "", "")];
        let group = Group { policies: texts("p"), ..Group::default() };
        let groups = [("team".to_owned(), group)];
        let ask = |asked: &[(&str, &str)]| {
            let asked = asked.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
            serde_json::to_value(of(&Parameters::new(asked), &users, &groups)).expect("JSON")
        };
        let team = serde_json::json!([{"group": "team", "policies": ["p"]}]);
        let response =
            ask(&[("user", "alice"), ("user", "bob"), ("user", "carol"), ("group", "team")]);
        let alice = serde_json::json!(
            {"user": "alice", "policies": ["p", "q"], "memberOfMappings": team}
        );
        let bob = serde_json::json!({"user": "bob", "policies": [], "memberOfMappings": team});
        assert_eq!(response["userMappings"], serde_json::json!([alice, bob]));
        assert_eq!(response["groupMappings"], team);
        assert_eq!(response["policyMappings"], serde_json::Value::Null);
        let p = serde_json::json!({"policy": "p", "users": ["alice"], "groups": ["team"]});
        let q = serde_json::json!({"policy": "q", "users": ["alice"], "groups": []});
        assert_eq!(ask(&[("policy", "p")])["policyMappings"], serde_json::json!([p]));
        assert_eq!(ask(&[])["policyMappings"], serde_json::json!([p, q]));
    }
}
